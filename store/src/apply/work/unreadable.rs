//! Leaves a run to other workers if the one that claimed it cannot read its payload, as during a rolling deploy. No
//! attempt is counted until every live worker has refused it, or [`limits::UNREADABLE_WAIT`] has passed. A run with attempts
//! left waits at least [`limits::UNREADABLE_WAIT_MIN`], because the new workers may not have started yet.
//!
//! Refusals expire, and the workers are then asked again: the others may be gone, or a name may have new code.

use campanile_model::{
    Delivery, EXCLUDED_WORKERS_LABEL, Millis, Refusals, Rule, Run, WorkerName, WorkerState, labels_match, limits,
    worker_tag,
};

use crate::apply::context::Apply;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema;

/// How long refusals last: a fraction of the time since the first, and at least a minimum.
const MIN_ROUND: Millis = Millis::from_secs(15);
const ROUND_DIVISOR: u64 = 4;
/// The most workers that a run remembers.
const MAX_REFUSALS: usize = 64;
/// How long a run stays out of its queue if it cannot be kept from the workers that have refused it.
const UNEXCLUDED_DELAY: Millis = Millis::from_secs(1);

/// The tags and rows of a namespace's live workers. `None` if it has too many workers to read.
pub(super) type LiveWorkers = Option<Vec<(String, WorkerState)>>;

impl Apply<'_> {
    pub(super) fn live_workers(&self, namespace: &str) -> StoreResult<LiveWorkers> {
        if self.cached.workers.get(namespace).is_some_and(|count| *count > limits::BROADCAST_WORKERS) {
            return Ok(None);
        }
        let prefix = schema::worker_key(namespace, "");
        let mut live = Vec::new();
        for row in schema::scan_names(&self.read(), &prefix) {
            let (key, row) = row?;
            let row: WorkerState = schema::decode(&row)?;
            if row.is_present(self.time) {
                live.extend(schema::parse_subspace_key(&key).map(|(_, name)| (worker_tag(name), row)));
            }
        }
        Ok(Some(live))
    }

    /// Returns how long a leased run waits for new workers. A function that has begun is refused for its journal, and
    /// the code that wrote that has gone.
    pub(super) fn least_unreadable_wait(&self, run: &Run) -> StoreResult<Millis> {
        if !self.level().has(Rule::UnreadablePayloadsWait) || run.details.journal.is_some() {
            return Ok(Millis(0));
        }
        let has_attempts_left = crate::lookups::run_spec(&self.read(), run.definition_key())?.is_some_and(|spec| {
            spec.delivery != Delivery::AtMostOnce && run.counted_attempts() < spec.retry.max_attempts
        });
        Ok(if has_attempts_left { limits::UNREADABLE_WAIT_MIN } else { Millis(0) })
    }

    /// Adds a worker to the `earlier` refusals of a leased run. Returns the delay with which the run goes back to its
    /// queue, or `None` if it fails.
    pub(super) fn refuse_payload(
        &self,
        run: &mut Run,
        earlier: Option<Box<Refusals>>,
        worker: &WorkerName,
        live: &LiveWorkers,
        least_wait: Millis,
    ) -> Option<Millis> {
        let mut refusals = earlier.unwrap_or_else(|| Box::new(Refusals { since: self.time, ..Refusals::default() }));
        let waited = self.time.since(refusals.since);
        let is_cancelled = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        let work = run.work.as_mut().filter(|work| work.route.worker.is_none() && !is_cancelled)?;
        if refusals.workers.is_empty() {
            let left = Millis(limits::UNREADABLE_WAIT.0.saturating_sub(waited.0));
            refusals.until = self.time.saturating_add(Millis(waited.0 / ROUND_DIVISOR).min(left).max(MIN_ROUND));
        }
        let is_added = refusals.workers.len() < MAX_REFUSALS && refusals.workers.insert(worker_tag(&worker.name));
        let may_read = |(tag, row): &(String, WorkerState)| {
            !refusals.workers.contains(tag)
                && row.about.queues.contains(&work.route.queue)
                && labels_match(&work.route.labels, &row.about.labels)
        };
        let have_all_refused = live.as_ref().is_some_and(|live| !live.iter().any(may_read));
        if waited >= if have_all_refused { least_wait } else { limits::UNREADABLE_WAIT } {
            return None;
        }
        let is_excluded = self.has_room_for_exclusion(&work.route);
        if is_excluded {
            let list: Vec<&str> = refusals.workers.iter().map(String::as_str).collect();
            work.route.labels.insert(EXCLUDED_WORKERS_LABEL.to_owned(), list.join(","));
        }
        work.released = Some(run.token);
        run.details.refusals = Some(refusals);
        Some(if is_excluded && is_added { Millis(0) } else { UNEXCLUDED_DELAY })
    }

    pub fn arm_refusals(&mut self, run: &Run) {
        if let Some(wake_at) = run.refusals_expire_at().map(|at| at.max(self.time)) {
            schema::put_retry_timer(self.overlay, wake_at, run.id, run.token);
            self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at });
        }
    }

    /// Opens a queued run to the workers that have refused it, if that is due. Returns whether it was.
    pub fn expire_refusals(&mut self, mut run: Run) -> StoreResult<bool> {
        if let Some(wake_at) = run.refusals_expire_at().filter(|at| *at > self.time) {
            // The leader's clock was ahead of log time.
            self.emit(Effect::RunTimerArmed { run: run.id, token: run.token, wake_at });
            return Ok(false);
        }
        run.details.refusals.iter_mut().for_each(|refusals| refusals.workers.clear());
        self.change_route(&mut run, |route| drop(route.labels.remove(EXCLUDED_WORKERS_LABEL)))?;
        schema::put_live_run(self.overlay, &run);
        Ok(true)
    }
}

/// Removes the refusals of a run that is not in its queue.
pub(super) fn take_refusals(run: &mut Run) -> Option<Box<Refusals>> {
    let refusals = run.details.refusals.take()?;
    run.work.as_mut()?.route.labels.remove(EXCLUDED_WORKERS_LABEL);
    Some(refusals)
}
