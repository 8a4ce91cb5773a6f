//! Claims runs, and confirms them with a first heartbeat.
//!
//! Unless the claim itself has confirmed a run, no handler may see it before that heartbeat succeeds. Until then the
//! worker cannot know that it holds the run: the claim may have waited a long time, and the cluster takes back runs
//! that are not confirmed in time. This guarantees that an attempt that is not counted never started.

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
/// Leaves time to repeat a short claim on another node before the runs that it has confirmed are lost.
const SHORT_CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

/// A finished claim call: when it was sent, the request, and the response.
pub(super) type ClaimExchange = (Instant, ClaimRequest, Result<ClaimResponse>);

/// The result of a claim, and of its first heartbeat if it needed one.
#[derive(Debug)]
pub(super) struct ConfirmedClaim {
    /// The runs that the worker holds, with their timeouts if the worker enforces those.
    pub runs: Vec<(ClaimedAttempt, Lease, Option<Millis>)>,
    /// Runs claimed earlier that have since been cancelled.
    pub cancelled: Vec<Held>,
    pub order: WorkerOrder,
    /// Queues that the cluster rejected.
    pub refused: Vec<RefusedQueue>,
    pub cluster_tag: Option<Arc<str>>,
}

impl ConfirmedClaim {
    /// Keeps the runs that have a lease. `leases` has an item for each run.
    pub fn new(claimed: ClaimResponse, leases: Vec<Option<Lease>>) -> Self {
        let mut timeouts = claimed.timeouts.into_iter();
        let runs = claimed.runs.into_iter().zip(leases).filter_map(|(run, lease)| {
            let timeout = timeouts.next();
            Some((run, lease?, timeout))
        });
        Self {
            runs: runs.collect(),
            cancelled: claimed.cancelled,
            order: claimed.order,
            refused: claimed.refused,
            cluster_tag: claimed.cluster_tag.map(Arc::from),
        }
    }
}

/// Waits for runs. Returns `None` if the worker starts to drain or its filter changes during the wait. After that or
/// an error, the next claim must have the same id: the cluster may have assigned runs to it.
pub(super) async fn long_poll(
    client: Client,
    request: ClaimRequest,
    drain: watch::Receiver<Option<Instant>>,
    filters: Option<watch::Receiver<JobFilter>>,
) -> Option<ClaimExchange> {
    tokio::select! {
        biased;
        () = drain_requested(drain) => None,
        exchange = send(client, request, Duration::MAX) => Some(exchange),
        Some(()) = filter_changed(filters) => None,
    }
}

/// Like [`long_poll`], for a claim that hardly waits. It is never aborted.
pub(super) async fn send_short(client: Client, request: ClaimRequest) -> Option<ClaimExchange> {
    Some(send(client, request, SHORT_CLAIM_TIMEOUT).await)
}

async fn send(client: Client, request: ClaimRequest, limit: Duration) -> ClaimExchange {
    let sent_at = Instant::now();
    let response = client.claim_within(&request, limit).await;
    (sent_at, request, response)
}

/// Sends the first heartbeat for all runs of a claim. After an error, the next claim must have the same id.
pub(super) async fn confirm(
    client: Client,
    request: ClaimRequest,
    claimed: ClaimResponse,
    on_error: OnError,
) -> Result<ConfirmedClaim> {
    let give_up_at = Instant::now() + request.lease.to_std();
    let item = |run: &ClaimedAttempt| BeatRun::new(run.run, run.token);
    let heartbeat = BeatRequest { worker: request.worker, runs: claimed.runs.iter().map(item).collect() };
    loop {
        let sent_at = Instant::now();
        // Leave time for three unresponsive nodes before the cluster takes the runs back.
        match client.heartbeat_within(&heartbeat, claimed.beat_within.to_std() / 3).await {
            Ok(response) => {
                let leases = response.runs.into_iter().map(|item_result| {
                    let duration = item_result.expires_in.filter(|_| item_result.state == Holding::Ok)?;
                    Some(Lease::new(sent_at, duration.to_std()))
                });
                return Ok(ConfirmedClaim::new(claimed, leases.collect()));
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
