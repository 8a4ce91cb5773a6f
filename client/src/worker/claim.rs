//! Takes runs: a claim, and the first beat for what it brings.
//!
//! Until that beat is answered nobody knows whose the runs are: the claim may have waited long for them, and the
//! cluster takes back what is not confirmed in time. So no handler may see a run before. It costs one more round trip,
//! and in return an attempt that is not counted has never begun.

use std::time::Duration;

use campanile_model::WorkerOrder;
use campanile_model::api::{BeatRequest, BeatRun, ClaimRequest, ClaimedRun, Held, Holding, RefusedQueue};
use tokio::sync::watch;
use tokio::time::Instant;

use super::OnError;
use super::lease::Lease;
use crate::client::Client;
use crate::error::Result;

/// Between two beats for the same runs, if the first one fails.
pub(super) const HEARTBEAT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// What a claim has brought.
#[derive(Debug, Default)]
pub(super) struct ConfirmedClaim {
    /// The worker's own for certain.
    pub runs: Vec<(ClaimedRun, Lease)>,
    /// Not the worker's any more.
    pub cancelled: Vec<Held>,
    pub order: WorkerOrder,
    /// Queues that it does not serve.
    pub refused: Vec<RefusedQueue>,
}

/// Waits for runs, until the worker is to drain. After an error the same request has to be made again: it may have
/// runs.
pub(super) async fn claim_and_confirm(
    client: Client,
    request: ClaimRequest,
    drain: watch::Receiver<Option<Instant>>,
    on_error: OnError,
) -> Result<ConfirmedClaim> {
    let claimed = tokio::select! {
        biased;
        // What the cluster gives to nobody goes back by itself.
        () = drain_requested(drain) => return Ok(ConfirmedClaim::default()),
        claimed = client.claim(&request) => claimed?,
    };
    let confirmed = ConfirmedClaim {
        runs: Vec::new(),
        cancelled: claimed.cancelled,
        order: claimed.order,
        refused: claimed.refused,
    };
    let Some(give_up_at) = (!claimed.runs.is_empty()).then(|| Instant::now() + request.lease.to_std()) else {
        return Ok(confirmed);
    };
    let item = |run: &ClaimedRun| BeatRun { run: run.run, token: run.token, progress: None, checkpoint: None };
    let heartbeat = BeatRequest { worker: request.worker, runs: claimed.runs.iter().map(item).collect() };
    loop {
        let sent_at = Instant::now();
        // Three silent nodes may be asked before the runs go back.
        match client.heartbeat_within(&heartbeat, claimed.beat_within.to_std() / 3).await {
            Ok(response) => {
                let runs = claimed.runs.into_iter().zip(response.runs).filter_map(|(run, item_result)| {
                    let duration = item_result.expires_in.filter(|_| item_result.state == Holding::Ok)?;
                    Some((run, Lease::new(sent_at, duration.to_std())))
                });
                return Ok(ConfirmedClaim { runs: runs.collect(), ..confirmed });
            }
            Err(error) if sent_at >= give_up_at => return Err(error),
            // It may have made them the worker's, without an answer.
            Err(error) => on_error(&error),
        }
        tokio::time::sleep(HEARTBEAT_RETRY_DELAY).await;
    }
}

async fn drain_requested(mut drain: watch::Receiver<Option<Instant>>) {
    let _ = drain.wait_for(Option::is_some).await;
}
