//! Runs a component's work only while its node leads.

use std::time::Duration;

use campanile_model::{ClusterStep, Command};
use campanile_raft::{Lane, Replica};
use campanile_store::StoreResult;

/// How often a held cluster is checked for its resume.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts `work` whenever this node becomes the leader, and drops it when the leadership changes. Returns when the work
/// does, or the node stops.
pub async fn while_leading<F>(replica: &Replica, mut work: impl FnMut() -> F) -> StoreResult<()>
where
    F: Future<Output = StoreResult<()>>,
{
    let mut leadership = replica.leadership();
    loop {
        let current = *leadership.borrow_and_update();
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return Ok(()) },
            result = work(), if current.is_leader && current.ready => return result,
        }
    }
}

/// Waits until a restored cluster may fire, and starts its firing unless that is left to an operator. Returns at once
/// in any other cluster.
pub async fn wait_for_resume(replica: &Replica) {
    while let Some(restored) = replica.store().view().restored().filter(|restored| restored.resumed_at.is_none()) {
        if restored.resumes_itself() {
            // The loop repeats a proposal that has failed.
            let start = Command::ClusterStep(Box::new(ClusterStep::StartFiring));
            drop(replica.propose_as_leader(Lane::Backlog, vec![start]).await);
        }
        replica.clock().sleep(HOLD_POLL_INTERVAL).await;
    }
}
