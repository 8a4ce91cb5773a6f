//! Commits the outcomes of attempts to the log. Outcomes accumulate while earlier batches commit, so that one entry
//! carries many, and a batch is retried until the log answers. The log rejects an outcome by its fencing token if the
//! attempt has been reassigned.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::{Command, OutcomeItem, Reply};
use campanile_raft::{Lane, ProposeError, Replica};
use campanile_seam::{Clock, knob, probe_fill};
use tokio::sync::{mpsc, oneshot};

use crate::telemetry::metrics::Metrics;

/// Outcomes that may be queued. When the queue is full, deliveries wait.
const MAX_QUEUED: usize = 8192;
/// Maximum outcomes in one command.
const MAX_BATCH: usize = 1000;
/// A batch ends with the item whose error or output reaches this total.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Commits in flight.
const IN_FLIGHT: usize = 2;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The handle through which the dispatcher submits outcomes.
pub(crate) struct Reporter {
    inbox: mpsc::Sender<OutcomeItem>,
    idle: oneshot::Receiver<()>,
}

impl Reporter {
    pub fn start(replica: Replica, clock: Clock, metrics: Arc<Metrics>) -> Self {
        let (inbox, reports) = mpsc::channel(knob!(OutcomesWaiting, MAX_QUEUED));
        let (done, idle) = oneshot::channel();
        replica.supervisor().clone().spawn("outcome-reports", async move {
            run(reports, replica, clock, metrics).await;
            let _ = done.send(());
        });
        Self { inbox, idle }
    }

    pub fn sender(&self) -> mpsc::Sender<OutcomeItem> {
        self.inbox.clone()
    }

    /// Reserves a slot for one outcome, if the queue is not full.
    pub fn try_reserve(&self) -> Option<mpsc::Permit<'_, OutcomeItem>> {
        self.inbox.try_reserve().ok()
    }

    /// Waits until the log has answered every outcome.
    pub async fn close(self) {
        drop(self.inbox);
        let _ = self.idle.await;
    }
}

async fn run(mut inbox: mpsc::Receiver<OutcomeItem>, replica: Replica, clock: Clock, metrics: Arc<Metrics>) {
    let permits = Arc::new(tokio::sync::Semaphore::new(IN_FLIGHT));
    while let Some(first) = inbox.recv().await {
        // More outcomes accumulate while this waits for a permit.
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let size = |item: &OutcomeItem| item.error.len() + item.output.as_ref().map_or(0, |output| output.len());
        let mut bytes = size(&first);
        let mut items = vec![first];
        while items.len() < knob!(OutcomeItems, MAX_BATCH) && bytes < MAX_BATCH_BYTES {
            let Ok(item) = inbox.try_recv() else { break };
            bytes += size(&item);
            items.push(item);
        }
        probe_fill!("outcome lines", items.len(), knob!(OutcomeItems, MAX_BATCH));
        let replica = replica.clone();
        let clock = clock.clone();
        let metrics = metrics.clone();
        replica.supervisor().clone().spawn("outcome-reports", async move {
            commit(items, &replica, &clock, &metrics).await;
            drop(permit);
        });
    }
    // Holding all permits means that no commit is in flight.
    let _ = permits.acquire_many(IN_FLIGHT as u32).await;
}

async fn commit(items: Vec<OutcomeItem>, replica: &Replica, clock: &Clock, metrics: &Metrics) {
    let command = Command::Outcomes { lines: items };
    loop {
        match replica.propose(Lane::Outcome, vec![command.clone()]).await {
            Ok(replies) => {
                for reply in replies {
                    if let Reply::Outcomes { accepted } = reply {
                        let refused = accepted.iter().filter(|accepted| !**accepted).count();
                        metrics.outcomes_refused.inc_by(refused as u64);
                    }
                }
                return;
            }
            Err(ProposeError::ShuttingDown) => return,
            Err(error) => {
                tracing::debug!(%error, "outcomes were not committed; trying again");
                clock.sleep(RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{Outcome, RunId, RunState};

    use super::*;
    use crate::testing::{OneNode, webhook};

    /// Starts a run of task `a` and reports its success.
    async fn report_new_run(node: &OneNode, reports: &mpsc::Sender<OutcomeItem>) -> RunId {
        let run = node.trigger("a").await;
        let token = node.run(run).token;
        let result = Outcome::Succeeded;
        reports.try_send(OutcomeItem::new(run, token, result)).unwrap();
        run
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn queued_outcomes_share_one_entry() {
        let node = OneNode::start().await;
        node.put("a", webhook(Vec::new())).await;
        let (sender, inbox) = mpsc::channel(9);
        let mut runs = Vec::new();
        for _ in 0..5 {
            runs.push(report_new_run(&node, &sender).await);
        }
        drop(sender);
        let before = node.replica.store().view().index();
        run(inbox, node.replica.clone(), node.clock.clone(), Arc::default()).await;
        assert_eq!(node.replica.store().view().index(), before + 1, "one entry has them all");
        let reporter = Reporter::start(node.replica.clone(), node.clock.clone(), Arc::default());
        runs.push(report_new_run(&node, &reporter.sender()).await);
        reporter.close().await;
        assert!(runs.into_iter().all(|run| node.run(run).state == RunState::Succeeded), "all have been answered");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rejected_outcomes_are_counted() {
        let node = OneNode::start().await;
        node.put("a", webhook(Vec::new())).await;
        let run = node.trigger("a").await;
        let token = node.run(run).token;
        let result = Outcome::Succeeded;
        let item = OutcomeItem::new(run, token, result);
        let metrics = Metrics::default();
        commit(vec![item; 3], &node.replica, &node.clock, &metrics).await;
        assert_eq!(metrics.outcomes_refused.get(), 2, "a run ends once");
        node.stop().await;
    }
}
