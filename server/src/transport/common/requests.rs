//! Reads the run ids, task definitions and trace contexts of requests.

use campanile_model::{Code, RunId};
use http::HeaderMap;

use super::{Api, extract};
use crate::definition;
use crate::service::{ServiceError, ServiceResult};

pub fn parse_run(id: &str) -> ServiceResult<RunId> {
    id.parse().map_err(|_| ServiceError::new(Code::RunNotFound, format!("{id:?} is not a run id")))
}

/// Parses a definition. A large one, such as a workflow of many steps, is parsed off the threads that serve requests.
pub async fn read_definition(api: &Api, bytes: bytes::Bytes) -> ServiceResult<definition::Definition> {
    const LARGE_BYTES: usize = 64 << 10;
    let now = api.service.clock.now();
    if bytes.len() < LARGE_BYTES {
        return Ok(definition::read(&bytes, now)?);
    }
    let parsed = campanile_seam::run_blocking(move || definition::read(&bytes, now)).await;
    Ok(parsed.map_err(|error| ServiceError::new(Code::Internal, error.to_string()))??)
}

/// Returns the request's trace context.
pub fn trace(api: &Api, headers: &HeaderMap) -> Option<String> {
    extract::trace(headers, api.service.replica.levels().current())
}
