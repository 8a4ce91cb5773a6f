//! Operations on workers: listing them, setting their mode, and recording when they were last seen.

use std::time::Duration;

use campanile_model::api::WorkerView;
use campanile_model::{Code, Command, Level, Millis, NodeId, WorkerName, WorkerOrder, WorkerState, limits};
use campanile_raft::Lane;
use campanile_seam::{self as seam, knob};
use campanile_store::{StoreError, View, WorkerQuery};

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, machines, op};
use crate::leader::scheduler::deregistration::{WORKER_BATCH, deregistration_commands};

/// The longest time between two reports of the workers waiting on this node.
const MAX_TOUCH_INTERVAL: Duration = Duration::from_secs(20);

impl Service {
    /// Lists workers by name.
    pub async fn list_workers(
        &self,
        by: &Principal,
        query: WorkerQuery,
        consistency: Consistency,
    ) -> ServiceResult<Listed<WorkerView>> {
        self.authorize(&op::LIST_WORKERS, by, Some(&query.namespace)).await?;
        check_page_size(query.max)?;
        self.barrier(consistency).await?;
        let now = self.clock.now();
        let namespace = query.namespace.clone();
        let page = self.read(&namespace, move |view| {
            check_namespace(view, &query.namespace)?;
            let page = view.list_workers(&query)?;
            let items = page.items.into_iter().map(|(name, row)| machines::describe(view, name, row, now));
            Ok((items.collect::<ServiceResult<_>>()?, page.next))
        });
        page.await
    }

    /// Pauses, drains or resumes a worker.
    pub async fn set_worker_mode(
        &self,
        by: &Principal,
        worker: WorkerName,
        mode: WorkerOrder,
    ) -> ServiceResult<WorkerView> {
        let operation = match mode {
            WorkerOrder::Pause => &op::PAUSE_WORKER,
            WorkerOrder::Drain => &op::DRAIN_WORKER,
            WorkerOrder::Work => &op::RESUME_WORKER,
        };
        self.authorize(operation, by, Some(&worker.namespace)).await?;
        self.write(
            by,
            Command::OrderWorker { worker: worker.clone(), spares_backups: Default::default(), order: mode },
        )
        .await?;
        self.barrier(Consistency::Linearizable).await?;
        let row = self.view().worker(&worker)?;
        let gone =
            || ServiceError::new(Code::WorkerNotFound, format!("worker {:?} was forgotten meanwhile", worker.name));
        machines::describe(&self.view(), worker.name.clone(), row.ok_or_else(gone)?, self.clock.now())
    }

    /// Registers new workers, and periodically records the waiting ones as seen. On the leader, also forgets workers
    /// that have long been silent. Never returns.
    pub async fn run_worker_registry(self) -> Result<(), StoreError> {
        let retention = knob!(WorkerForgotten, limits::WORKER_FORGOTTEN_AFTER);
        let mut last_sweep = self.clock.instant();
        let mut last_touch = last_sweep;
        loop {
            let interval = touch_interval(&self.view(), self.waiters.queues())?;
            let next = (last_touch + interval).saturating_duration_since(self.clock.instant());
            let mut workers = match seam::timeout(next, self.waiters.pending_registrations()).await {
                Some(workers) => workers,
                None => {
                    last_touch = self.clock.instant();
                    self.waiters.take_seen()
                }
            };
            while !workers.is_empty() {
                let others = workers.split_off(workers.len().min(WORKER_BATCH));
                self.propose_best_effort(Command::HearWorkers { workers }).await;
                workers = others;
            }
            if self.clock.instant() - last_sweep >= retention.to_std() / 100
                && self.replica.leadership().borrow().is_leader
            {
                last_sweep = self.clock.instant();
                self.forget_workers(retention).await?;
            }
        }
    }

    async fn forget_workers(&self, retention: Millis) -> Result<(), StoreError> {
        for namespace in self.view().namespaces()?.into_keys() {
            let mut query = WorkerQuery { namespace, after: None, max: WORKER_BATCH };
            loop {
                let view = self.view();
                let now = self.clock.now();
                let page = view.list_workers(&query)?;
                let silent = page.items.iter().filter(|(_, row)| row.has_expired(retention, now, Level::NEWEST));
                let name = |(name, _): &(String, WorkerState)| WorkerName {
                    namespace: query.namespace.clone(),
                    name: name.clone(),
                };
                let workers: Vec<WorkerName> = silent.map(name).collect();
                if !workers.is_empty() {
                    self.propose_best_effort(Command::ForgetWorkers { workers }).await;
                }
                if page.next.is_none() {
                    break;
                }
                query.after = page.next;
            }
        }
        Ok(())
    }

    /// Deregisters a removed node as a worker, so that no run waits for it.
    pub(super) async fn deregister_node(&self, node: NodeId) {
        for command in self.read("", move |view| Ok(deregistration_commands(view, node)?)).await.unwrap_or_default() {
            self.propose_best_effort(command).await;
        }
    }

    /// Proposes a command in the backlog lane, and only logs a failure.
    async fn propose_best_effort(&self, command: Command) {
        if let Err(error) = self.replica.propose(Lane::Backlog, vec![command]).await {
            tracing::debug!(%error, "cannot record workers in the log");
        }
    }
}

/// Returns an interval short enough that no worker waiting on these queues is considered weak or lost, even if it has
/// just moved from another node.
fn touch_interval(view: &View, queues: Vec<(String, String)>) -> Result<Duration, StoreError> {
    let mut interval = MAX_TOUCH_INTERVAL;
    for (namespace, queue) in queues {
        if let Some(queue) = view.queue(&namespace, &queue)? {
            let lost_after = queue.settings.lost_after();
            let weak_after = queue.settings.weak_after();
            interval = interval.min(lost_after.to_std() / 3).min(weak_after.to_std() / 2);
        }
    }
    Ok(interval)
}

#[cfg(test)]
mod tests {
    use campanile_model::QueueSettings;

    use super::*;
    use crate::testing::OneNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn waiters_are_touched_before_they_count_as_weak() {
        let node = OneNode::start().await;
        let queues = [("mail", None, Some(8)), ("post", Some(9), None), ("slow", None, None)];
        for (queue, lost_after, weak_after) in queues {
            let [lost_after, weak_after] = [lost_after, weak_after].map(|secs| secs.map(Millis::from_secs));
            let settings = QueueSettings { lost_after, weak_after, ..QueueSettings::default() };
            node.write(Command::PutQueue { namespace: "default".into(), queue: queue.into(), settings }).await;
        }
        let interval = |queues: &[&str]| {
            let queues = queues.iter().map(|queue| ("default".to_owned(), (*queue).to_owned()));
            touch_interval(&node.replica.store().view(), queues.collect()).unwrap().as_secs()
        };
        assert_eq!(
            [interval(&[]), interval(&["slow"]), interval(&["mail"]), interval(&["slow", "mail", "post"])],
            [20, 20, 4, 3]
        );
        node.stop().await;
    }
}
