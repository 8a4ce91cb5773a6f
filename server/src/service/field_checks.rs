//! Checks of single fields that several operations share.

use campanile_model::{Code, Json, limits, parse_node_worker};

use super::{ServiceError, ServiceResult};

/// Validates a worker name. The names of nodes are reserved, so that a worker cannot be mistaken for a node.
pub fn check_worker(name: &str) -> ServiceResult<()> {
    if name.is_empty() || name.contains(char::is_control) {
        return Err(ServiceError::field(
            Code::InvalidField,
            "worker",
            "the worker name must not be empty or contain control characters",
        ));
    }
    if parse_node_worker(name).is_some() {
        let message = format!("the name {name} is reserved for a node of the cluster");
        return Err(ServiceError::field(Code::InvalidField, "worker", message));
    }
    check_bytes("worker", name, limits::WORKER_BYTES)
}

pub fn check_bytes(field: &str, text: &str, max: usize) -> ServiceResult<()> {
    if text.len() > max {
        let message = format!("it has {} bytes, the limit is {max}", text.len());
        return Err(ServiceError::field(Code::LimitExceeded, field, message));
    }
    Ok(())
}

pub fn check_json_bytes(field: &str, value: Option<&Json>, max: usize) -> ServiceResult<()> {
    check_bytes(field, value.map_or("", Json::as_str), max)
}

/// Checks that a list has at most `max` items. The field `queues` must also have at least one.
pub fn check_count(field: &str, count: usize, max: usize) -> ServiceResult<()> {
    if count > max {
        return Err(ServiceError::field(Code::LimitExceeded, field, format!("there are {count}, the limit is {max}")));
    }
    if count == 0 && field == "queues" {
        return Err(ServiceError::field(Code::InvalidField, field, "a claim needs at least one queue"));
    }
    Ok(())
}
