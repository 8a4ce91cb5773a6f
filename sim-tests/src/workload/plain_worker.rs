//! The worker of the calendar and event workloads. It completes every run, and releases some with a delay first.

use campanile_client::Client;
use campanile_model::Millis;
use campanile_model::api::{ClaimRequest, ClaimedAttempt, CompleteRequest, RetryAsked, RunReport, WorkResult};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::generate::QUEUE;
use super::nodes::{Nodes, RETRY_DELAY};

const WORKER: &str = "worker";
const LEASE: Millis = Millis::from_secs(4);
const CLAIM_WAIT: Millis = Millis::from_secs(2);
const RUNS_PER_CLAIM: u32 = 16;

/// Claims and completes runs forever. The claims also keep the log's time moving, without which the cluster would not
/// trim its last timers.
pub async fn work(mut nodes: Nodes, mut rng: SmallRng) {
    let request = ClaimRequest::new(WORKER, vec![QUEUE.to_owned()]);
    let claim = &ClaimRequest { max: RUNS_PER_CLAIM, wait: CLAIM_WAIT, lease: LEASE, ..request };
    loop {
        if let Ok(claimed) = nodes.call_once(|client| async move { client.claim(claim).await }).await {
            let runs: Vec<_> = claimed.runs.iter().map(|run| completion(run, &mut rng)).collect();
            if !runs.is_empty() {
                let request = &CompleteRequest { worker: WORKER.to_owned(), runs };
                nodes.call_with_retry(|client: Client| async move { client.complete(request).await }).await.ok();
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

fn completion(claimed: &ClaimedAttempt, rng: &mut SmallRng) -> RunReport {
    let retry = rng.random_bool(0.15).then(|| RetryAsked::After(Millis(rng.random_range(1..2000))));
    let result = if retry.is_some() { WorkResult::Release } else { WorkResult::Succeed };
    RunReport { retry, ..RunReport::new(claimed.run, claimed.token, result) }
}
