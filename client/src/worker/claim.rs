//! Claims runs, and confirms them with a first heartbeat.
//!
//! No handler may see a run before that heartbeat succeeds. Until then the worker cannot know that it holds the run:
//! the claim may have waited a long time, and the cluster takes back runs that are not confirmed in time. This costs
//! one more round trip, and guarantees that an attempt that is not counted never started.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, ClaimResponse, ClaimedAttempt, Held, Holding, RefusedQueue,
};
use campanile_model::{Millis, WorkerOrder};
use tokio::sync::watch;
use tokio::time::Instant;

use super::lease::Lease;
use super::{JobFilter, OnError};
use crate::client::Client;
use crate::error::Result;

/// The delay before a failed heartbeat is retried.
pub(super) const HEARTBEAT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The result of a claim and its first heartbeat.
#[derive(Debug)]
pub(super) struct ConfirmedClaim {
    /// Runs whose leases the heartbeat confirmed, with their timeouts if the worker enforces those.
    pub runs: Vec<(ClaimedAttempt, Lease, Option<Millis>)>,
    /// Runs claimed earlier that have since been cancelled.
    pub cancelled: Vec<Held>,
    pub order: WorkerOrder,
    /// Queues that the cluster rejected.
    pub refused: Vec<RefusedQueue>,
    pub cluster_tag: Option<Arc<str>>,
}

/// Waits for runs and confirms them. Returns `None` if the worker starts to drain or its filter changes during the
/// wait. After that or an error, the next claim must have the same id: the cluster may have assigned runs to it.
pub(super) async fn claim_and_confirm(
    client: Client,
    request: ClaimRequest,
    drain: watch::Receiver<Option<Instant>>,
    filters: Option<watch::Receiver<JobFilter>>,
    on_error: OnError,
) -> Result<Option<ConfirmedClaim>> {
    let claimed = tokio::select! {
        biased;
        // If the abandoned claim gets runs, the cluster takes them back when they are not confirmed.
        () = drain_requested(drain) => return Ok(None),
        claimed = client.send_claim(&request) => claimed?.json::<ClaimResponse<ClaimedAttempt>>()?,
        Some(()) = filter_changed(filters) => return Ok(None),
    };
    let confirmed = ConfirmedClaim {
        runs: Vec::new(),
        cancelled: claimed.cancelled,
        order: claimed.order,
        refused: claimed.refused,
        cluster_tag: claimed.cluster_tag.map(Arc::from),
    };
    let Some(give_up_at) = (!claimed.runs.is_empty()).then(|| Instant::now() + request.lease.to_std()) else {
        return Ok(Some(confirmed));
    };
    let item = |run: &ClaimedAttempt| BeatRun { run: run.run, token: run.token, progress: None, checkpoint: None };
    let heartbeat = BeatRequest { worker: request.worker, runs: claimed.runs.iter().map(item).collect() };
    loop {
        let sent_at = Instant::now();
        // Leave time for three unresponsive nodes before the cluster takes the runs back.
        match client.heartbeat_within(&heartbeat, claimed.beat_within.to_std() / 3).await {
            Ok(response) => {
                let mut timeouts = claimed.timeouts.into_iter();
                let runs = claimed.runs.into_iter().zip(response.runs).filter_map(|(run, item_result)| {
                    let timeout = timeouts.next();
                    let duration = item_result.expires_in.filter(|_| item_result.state == Holding::Ok)?;
                    Some((run, Lease::new(sent_at, duration.to_std()), timeout))
                });
                return Ok(Some(ConfirmedClaim { runs: runs.collect(), ..confirmed }));
            }
            Err(error) if sent_at >= give_up_at => return Err(error),
            // The heartbeat may have confirmed the runs although its response was lost, so keep trying.
            Err(error) => on_error(&error),
        }
        tokio::time::sleep(HEARTBEAT_RETRY_DELAY).await;
    }
}

async fn filter_changed(filters: Option<watch::Receiver<JobFilter>>) -> Option<()> {
    let mut filters = filters?;
    filters.changed().await.ok()
}

async fn drain_requested(mut drain: watch::Receiver<Option<Instant>>) {
    let _ = drain.wait_for(Option::is_some).await;
}
