//! Sets log time back after the clocks were ahead.
//!
//! What has started is never repeated. What was missed or released too early, and has not started, waits for its time
//! again. Times that only describe, as in the audit log, stay as they were written.

mod runs;
mod tasks;
#[cfg(test)]
mod tests;

use campanile_model::codec::Versioned;
use campanile_model::{
    AccessToken, AlertRule, DelayedJob, IdempotencyRow, Next, Notification, RunId, RunState, Secret, StoredEvent,
    TaskState, Timestamp, WorkerState, limits,
};
use serde::Serialize;

use super::Repair;
use crate::apply::context::{Apply, ApplyResult};
use crate::apply::correction::Correction;
use crate::engine::{Family, Read};
use crate::schema::{self, CalendarKey, InboxKey, NamedRow, Subspace, TtlKeyKind};
use crate::{StoreError, StoreResult, View};

/// Returns a task's first occurrence after an instant. The view has its definition and its calendars.
pub type NextOccurrence<'a> = &'a dyn Fn(&View, &TaskState, Timestamp) -> StoreResult<Option<Next>>;

/// What a repair of the clock has found and done.
#[derive(Debug, Default, Serialize)]
pub struct ClockReport {
    pub fired_early: Vec<EarlyRun>,
    pub skipped: Vec<SkippedSpan>,
    /// The occurrences and jobs that wait for their time again.
    pub reopened: u64,
    /// Jobs that were accepted by the wrong clock, and are not known to have had a `delay`.
    pub unchanged_jobs: Vec<RunId>,
}

/// A run that has started or ended before its time.
#[derive(Debug, Serialize)]
pub struct EarlyRun {
    pub namespace: String,
    pub task: String,
    pub run: RunId,
    pub state: RunState,
    pub due_at: Timestamp,
}

/// Coming occurrences that will be skipped. Retention has removed the record of which of them fired early.
#[derive(Debug, Serialize)]
pub struct SkippedSpan {
    pub namespace: String,
    pub task: String,
    pub first: Timestamp,
    pub last: Timestamp,
}

impl Repair {
    /// Makes `now` the log's time. It must be earlier, and the state must have level 18.
    pub fn set_time_back(&mut self, now: Timestamp, next: NextOccurrence<'_>) -> StoreResult<ClockReport> {
        let clock = Correction { wrong: self.time, now };
        let outages = schema::outages(self.store.view().read())?;
        // The jump was recorded as an outage if any task came due in it.
        let (from, to) = outages.0.iter().copied().find(|(_, until)| *until > now).unwrap_or((now, now));
        let jump = tasks::Jump { clock, from: from.min(now), to };
        let mut report = ClockReport::default();
        self.time = now;
        self.step(|apply| apply.correct_cluster(clock))?;
        self.correct_named_rows(clock)?;
        self.each(schema::IDEM, &[], |apply, key, row| apply.correct_key(key, row, clock))?;
        for namespace in self.store.view().namespaces()?.keys() {
            self.correct_inbox(InboxKey { namespace }, clock)?;
        }
        self.each(schema::DELAYED, &schema::delayed_job_prefix(), |apply, _, job: DelayedJob| {
            report.unchanged_jobs.extend((job.submitted_at > now && job.delayed_at.is_none()).then_some(job.id));
            apply.correct_delayed_job(job, clock);
            Ok(())
        })?;
        // The passes after these may start runs, whose times are right.
        for family in [schema::LIVE, schema::RUNS] {
            self.each_run(family, |apply, run| Ok(apply.correct_workflow(&run, clock)?))?;
        }
        self.each_run(schema::RUNS, |apply, run| apply.correct_finished_run(run, clock, &mut report))?;
        self.each_run(schema::LIVE, |apply, run| apply.correct_live_run(run, clock, &mut report))?;
        let view = self.store.view();
        self.each(schema::TASKS, &[], |apply, _, task| {
            Ok(apply.correct_task(task, jump, &|task, after| next(&view, task, after), &mut report)?)
        })?;
        self.step(|apply| apply.refill_sets())?;
        report.fired_early.sort_by_key(|early| early.run);
        Ok(report)
    }

    /// Changes each row with a prefix in place.
    fn rewrite<T: Versioned>(&mut self, family: Family, prefix: &[u8], change: impl Fn(&mut T)) -> StoreResult<()> {
        self.each(family, prefix, |apply, key, mut row| {
            change(&mut row);
            schema::put(apply.overlay, family, key, &row);
            Ok(())
        })
    }

    fn correct_named_rows(&mut self, clock: Correction) -> StoreResult<()> {
        self.rewrite(schema::NAMES, &schema::subspace_prefix(Subspace::Token), |token: &mut AccessToken| {
            // An expiry before the creation was computed by a clock that was right again.
            if let Some(end) = token.expires_at.filter(|end| *end > token.created_at) {
                token.expires_at = Some(clock.restart(end, token.created_at));
            }
            token.used_at.iter_mut().chain([&mut token.created_at]).for_each(|at| clock.clamp(at));
        })?;
        self.rewrite(schema::NAMES, &schema::subspace_prefix(Subspace::Secret), |secret: &mut Secret| {
            secret.before.iter_mut().for_each(|(_, until)| *until = clock.restart(*until, secret.changed_at));
            clock.clamp(&mut secret.changed_at);
        })?;
        self.rewrite(schema::NAMES, &schema::subspace_prefix(Subspace::Worker), |worker: &mut WorkerState| {
            clock.clamp(&mut worker.since);
            clock.clamp(&mut worker.heard_at);
            if let Some(machine) = worker.machine.as_mut() {
                machine.shared_at.iter_mut().chain(&mut machine.signed_off_at).for_each(|at| clock.clamp(at));
            }
            let queues = worker.other_queues.iter_mut().flat_map(|queues| queues.iter_mut());
            queues.for_each(|(_, until)| clock.shift(until));
        })?;
        self.rewrite(schema::SOURCES, &[schema::PARTITION, AlertRule::KIND], |rule: &mut AlertRule| {
            clock.clamp(&mut rule.created_at);
            rule.sending.given_up.iter_mut().for_each(|given_up| clock.clamp(&mut given_up.at));
            rule.silenced_until.iter_mut().for_each(|until| clock.shift(until));
        })?;
        self.rewrite(schema::SOURCES, &[schema::PARTITION, Notification::KIND], |notification: &mut Notification| {
            clock.clamp(&mut notification.at);
        })
    }

    fn correct_inbox(&mut self, inbox: InboxKey<'_>, clock: Correction) -> StoreResult<()> {
        self.rewrite(schema::EVENTS, &schema::event_prefix(inbox), |event: &mut StoredEvent| {
            clock.clamp(&mut event.accepted_at);
        })?;
        let view = self.store.view();
        let mut from = campanile_model::MatchId::first_at(clock.now);
        while let Some((id, delayed)) = view.next_delayed_match(inbox.namespace, from)? {
            if delayed.event.accepted_at > clock.now {
                self.step(|apply| Ok(apply.correct_delayed_match(inbox.namespace, id, delayed, clock)?))?;
            }
            from = id.successor();
        }
        Ok(())
    }
}

impl Apply<'_> {
    /// Corrects the tables that are small enough for one step.
    fn correct_cluster(&mut self, clock: Correction) -> ApplyResult<()> {
        clock.clamp(&mut self.cached.globals.timers_trimmed_until);
        if let Some(gap) = self.cached.globals.restored.0.as_mut().and_then(|restored| restored.gap.as_mut()) {
            gap.until.iter_mut().chain([&mut gap.from, &mut gap.stopped_at]).for_each(|at| clock.clamp(at));
        }
        let mut outages = schema::outages(&self.read())?;
        outages.0.retain(|(from, _)| *from < clock.now);
        outages.0.iter_mut().for_each(|(_, until)| clock.clamp(until));
        schema::put_outages(self.overlay, &outages);
        for (key, queue) in &mut self.cached.queues {
            clock.clamp(&mut queue.row.created_at);
            clock.clamp(&mut queue.row.bucket.at);
            self.cached.changed_queues.insert(key.clone());
        }
        for namespace in &self.cached.namespaces.keys().cloned().collect::<Vec<_>>() {
            self.update_job_counts(namespace, |counts| clock.clamp(&mut counts.failed_since))?;
            if let Some(mut change) = schema::calendar_change(&self.read(), namespace)? {
                clock.clamp(&mut change.at);
                schema::put_calendar_change(self.overlay, CalendarKey { namespace, name: "" }, &change);
            }
        }
        Ok(())
    }

    /// Returns when a dedup key ends, if its holder took it before the clocks jumped.
    fn dedup_end(&self, row: &IdempotencyRow, clock: Correction) -> StoreResult<Option<Timestamp>> {
        let campanile_model::Reply::Run(holder) = &row.reply else { return Ok(None) };
        let run = self.any_run(holder.run)?.filter(|run| run.fired_at <= clock.now);
        Ok(run.and_then(|run| Some(run.fired_at.saturating_add(run.flow.as_ref()?.flow.dedup.as_ref()?.ttl))))
    }

    fn correct_key(&mut self, key: Vec<u8>, mut row: IdempotencyRow, clock: Correction) -> ApplyResult<()> {
        let before = row.expires_at;
        clock.shift(&mut row.expires_at);
        match schema::ttl_key_kind(&key) {
            Some(TtlKeyKind::Dedup) if self.dedup_end(&row, clock)? == Some(before) => return Ok(()),
            // The next slot, or the lateness of the holder.
            Some(TtlKeyKind::Rate | TtlKeyKind::Dedup) => row.fingerprint = 0,
            Some(TtlKeyKind::Breaker) => {
                let breaker = &mut row.breaker;
                breaker.probe_at.iter_mut().chain(&mut breaker.throttled_until).for_each(|at| clock.clamp(at));
            }
            // A key that has expired only by the wrong clock must still stop a repeat.
            None | Some(TtlKeyKind::Content) if before <= clock.wrong => return Ok(()),
            None | Some(TtlKeyKind::Content) => {
                row.expires_at = before.min(row.expires_at.max(clock.now.saturating_add(limits::IDEMPOTENCY_TTL)))
            }
        }
        let expiry_key = schema::expiry_key(before, &key);
        let kind = self.read().get(schema::IDEM_EXPIRY, &expiry_key).map_err(StoreError::from)?;
        self.overlay.delete(schema::IDEM_EXPIRY, expiry_key);
        self.overlay.put(schema::IDEM_EXPIRY, schema::expiry_key(row.expires_at, &key), kind.unwrap_or_default());
        schema::put_idempotency(self.overlay, key, &row);
        Ok(())
    }
}
