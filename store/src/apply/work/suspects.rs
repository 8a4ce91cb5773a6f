//! Keeps apart the runs that were lost with their workers twice in a row. One of them may be what kills the worker, and
//! would otherwise take the others with it until all are dead letters. So a worker holds only one such run at a time.

use campanile_model::{HANDLER_QUEUE, Millis, Rule, Run, RunState, WorkerName};

use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema;

/// How long a suspect run stays out of its queue after it met a worker that holds another.
const SUSPECT_DELAY: Millis = Millis::from_secs(1);

impl Apply<'_> {
    /// Returns a dequeued run if the worker may have it. Otherwise the run waits, and then returns to its queue.
    pub(super) fn admit_suspect(&mut self, run: Run, worker: &WorkerName) -> StoreResult<Option<Run>> {
        let queue = run.work.as_ref().map(|work| &work.route.queue).filter(|queue| {
            !queue.starts_with('@') || (queue.starts_with(HANDLER_QUEUE) && self.level().has(Rule::HandlersAsWorkers))
        });
        let Some(queue) = queue.filter(|_| run.may_kill_workers() && self.level().has(Rule::CrashLoopGuard)) else {
            return Ok(Some(run));
        };
        let namespace = worker.namespace.as_str();
        let holder = worker.name.as_str();
        if schema::suspect_run(&self.read(), namespace, holder)?.is_none() {
            schema::set_suspect_run(self.overlay, namespace, holder, Some(run.id));
            return Ok(Some(run));
        }
        self.free_lease_slot(&worker.namespace, queue);
        self.wait_for_attempt(run, RunState::Pending, SUSPECT_DELAY)?;
        Ok(None)
    }

    /// Lets a worker take another suspect run, if this lease, which ends, was for one.
    pub(super) fn forget_suspect(&mut self, run: &Run) -> StoreResult<()> {
        let Some((work, lease)) = run.work.as_ref().zip(run.lease()).filter(|_| run.attempt > 2) else { return Ok(()) };
        let namespace = work.route.namespace.as_str();
        let holder = lease.worker.as_str();
        if schema::suspect_run(&self.read(), namespace, holder)? == Some(run.id) {
            schema::set_suspect_run(self.overlay, namespace, holder, None);
        }
        Ok(())
    }
}
