//! Decides whether a node is ready, for `/readyz` and gRPC's health service.

use std::sync::atomic::Ordering;
use std::time::Duration;

use campanile_model::Code;
use campanile_seam as seam;

use super::Api;
use crate::service::{ServiceError, ServiceResult, is_registered};

/// How long `/readyz` waits for the read barrier. Load balancers have short timeouts.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// The shorter wait when the leader is not responding. It is not zero, because a newly elected leader may not have made
/// contact yet.
const READY_TIMEOUT_SILENT_LEADER: Duration = Duration::from_millis(200);

/// Checks that the node can take writes: there is a leader, its committed entries are applied here, and the log lists
/// this node as up.
pub async fn check_ready(api: &Api) -> ServiceResult<()> {
    let not_ready = |message: &str| Err(ServiceError::new(Code::NotReady, message));
    if api.draining.load(Ordering::Relaxed) {
        return Err(ServiceError::new(Code::ShuttingDown, "this node is shutting down"));
    }
    if api.service.replica.is_removed() {
        let node = api.service.node;
        return not_ready(&format!(
            "node {node} was removed from the cluster permanently; stop it and delete its data"
        ));
    }
    if let Some(why) = api.service.replica.levels().why_data_waits() {
        return not_ready(&why);
    }
    if api.service.replica.leadership().borrow().leader.is_none() {
        return not_ready("this node knows of no leader");
    }
    let leader_responds = api.service.replica.status().leader.is_some();
    let timeout = if leader_responds { READY_TIMEOUT } else { READY_TIMEOUT_SILENT_LEADER };
    match seam::timeout(api.service.replica.stretched(timeout), api.service.replica.read_barrier()).await {
        Some(Ok(())) if is_registered(&api.service.replica) => Ok(()),
        Some(Ok(())) => not_ready("this node is new, and the leader has not registered it yet"),
        Some(Err(error)) => not_ready(&error.to_string()),
        None => not_ready("a majority did not confirm the leader in time"),
    }
}
