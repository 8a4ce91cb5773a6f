//! The last step before a command is written to the log, on the leader only. Everything that needs a clock, a schedule
//! or a random number is computed here and travels in the entry, because `apply` may use none of these.
//!
//! Before a definition changes (update, pause, resume, delete), the occurrences that are already due are *settled*:
//! decided by the old definition in the same entry, ahead of the change. So none is lost, and none fires under the old
//! definition after the change is acknowledged (P7).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::api::RetryAsked;
use campanile_model::{
    Claim, Code, Command, Complete, CompleteItem, Completion, FIRST_NAME_LABEL, FireItem, HttpTarget, Idempotency,
    Json, Level, Millis, PreparedPut, PutMode, PutTask, Rejection, Restored, RetryRun, Run, RunContext, RunSource,
    Schedule, StartRun, Target, TaskName, TaskSpec, TaskState, TaskStatus, Timestamp, limits, templates,
};
use campanile_raft::{Prepare, Prepared};
use campanile_seam::{knob, planted};
use campanile_store::{StoreError, View};
use campanile_timer::{Anchors, Plan, unify_zone};
use rand::{Rng, rngs::SmallRng};

use crate::auth::Auth;
use crate::definition::plan_cache::{CompiledTask, PlanCache, PlanError};
use crate::definition::unify_urls;
use crate::node_commands::node_commands;
use crate::policy::attempt::{self, ResultKind, SendResult};
use crate::policy::occurrence::{count_overdue, covered_after_update, decide, decided_until, uses_up_fires};
use crate::policy::{zone_change, zone_data};
use crate::secrets::redact;
use crate::secrets::vault::Vault;

pub struct Preparer {
    plans: Arc<PlanCache>,
    access: Auth,
    vault: Vault,
    rng: Mutex<SmallRng>,
    /// The index of the view with which the last job was prepared. That view does not show the job.
    job_prepared_at: AtomicU64,
}

impl Preparer {
    pub fn new(plans: Arc<PlanCache>, access: Auth, vault: Vault, rng: SmallRng) -> Self {
        Self { plans, access, vault, rng: Mutex::new(rng), job_prepared_at: AtomicU64::new(u64::MAX) }
    }

    /// Returns whether two definitions are equal, whichever keys sealed their secrets. It normalizes the stored one
    /// first, because earlier builds stored URLs and time zones as submitted.
    fn is_equivalent(&self, new: &TaskSpec, stored: &TaskSpec, level: Level) -> bool {
        let mut stored = stored.clone();
        self.vault.renew(&mut stored, level);
        unify_urls(&mut stored);
        stored.schedules.iter_mut().for_each(unify_zone);
        *new == stored
    }

    fn random(&self) -> u64 {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner).next_u64()
    }

    fn prepare_put(&self, proposal: &mut Preparation<'_>, put: &mut PutTask) -> Result<(), Rejection> {
        let current =
            if put.task.name.is_empty() { None } else { proposal.view.find_task(&put.task).map_err(storage_error)? };
        let time = proposal.time;
        let level = proposal.view.level();
        let restored = put.prepared.take();
        if is_replay(proposal, &put.task.namespace, put.idempotency.as_ref())? {
            return Ok(());
        }
        let restored_until = restored.map_or(Timestamp::MIN, |restored| restored.since.min(time));
        resolve_task_keys(put, level)?;
        let Some(current) = current else {
            return self.prepare_creation(proposal, put, restored_until);
        };
        if put.mode == PutMode::Create {
            // The name is taken. `apply` rejects the command, so nothing needs settling.
            return Ok(());
        }
        let compiled = self.plans.get_or_empty(proposal.view, &current).map_err(plan_error)?;
        let row = reload_if_has_secrets(proposal.view, &current, &compiled.spec)?;
        let stored = row.as_ref().unwrap_or(&compiled.spec);
        redact::restore(&mut put.spec, Some(stored))?;
        self.vault.renew(&mut put.spec, level);
        // The trace context is not part of the definition, so compare without it.
        let trace_of = |spec: &TaskSpec| spec.carried.as_ref().and_then(|carried| carried.trace.clone());
        let trace = trace_of(&put.spec);
        set_trace(&mut put.spec, trace_of(&compiled.spec));
        let is_same = put.spec == *stored || self.is_equivalent(&put.spec, stored, level);
        set_trace(&mut put.spec, trace);
        if is_same {
            let expected = Some((current.id, current.version));
            let TaskState { since, next, period, spread, .. } = current;
            put.prepared =
                Some(PreparedPut { expected, unchanged: true, since, next, period, spread, ..PreparedPut::default() });
            return Ok(());
        }
        self.prepare_update(proposal, put, &current, &compiled)
    }

    /// Finds the first occurrence of a new task after `restored_until`.
    fn prepare_creation(
        &self,
        proposal: &Preparation<'_>,
        put: &mut PutTask,
        restored_until: Timestamp,
    ) -> Result<(), Rejection> {
        let time = proposal.time;
        let level = proposal.view.level();
        redact::restore(&mut put.spec, None)?;
        // Seal again under the active key: the receiving node may not know that key yet.
        self.vault.renew(&mut put.spec, level);
        let spread = match put.spec.labels.get(FIRST_NAME_LABEL) {
            _ if put.task.name.is_empty() => self.random(),
            Some(first) => spread_of(&TaskName { namespace: put.task.namespace.clone(), name: first.clone() }),
            None => spread_of(&put.task),
        };
        let anchors = Anchors::new(time, spread);
        let is_finished = put.begins == TaskStatus::Finished;
        let plan = self.plan_of(proposal.view, put, anchors, !is_finished)?;
        let next = plan.first(restored_until).filter(|_| !is_finished);
        let offsets = zone_data::offsets(&plan, next);
        put.prepared = Some(PreparedPut { since: time, next, spread, offsets, ..prepared_from(&plan) });
        Ok(())
    }

    /// Settles the overdue occurrences of a changed task's old definition, and finds the first of its new one.
    fn prepare_update(
        &self,
        proposal: &mut Preparation<'_>,
        put: &mut PutTask,
        current: &TaskState,
        compiled: &CompiledTask,
    ) -> Result<(), Rejection> {
        let time = proposal.time;
        let level = proposal.view.level();
        let expected = Some((current.id, current.version));
        // In the gap of a restore, overdue occurrences wait for the resume if the times stay. Otherwise `apply` records
        // them together with the update, which it may still reject.
        let is_waiting = proposal.waits_for_resume(current);
        let keeps_times = compiled.spec.has_same_times(&put.spec) && put.spec.remaining != Some(0);
        let keeps_overdue = is_waiting && keeps_times;
        let dropped = (is_waiting && !keeps_times).then(|| count_overdue(current, &compiled.plan, time)).flatten();
        if !is_waiting {
            proposal.settle(compiled, current)?;
        }
        // `apply` records a held occurrence as paused if the update does not keep it.
        let skipped = current.overdue_held(level, time).filter(|_| !keeps_times);
        let decided_until = skipped
            .map(|occurrence| occurrence.scheduled_at)
            .or(dropped.map(|(last, _)| last))
            .unwrap_or(current.decided_until)
            .max(decided_until(current, &proposal.settled));
        // With new zone data, the last occurrence may come again before the next one.
        let kept = zone_data::kept_by_update(current, &compiled.plan, &proposal.settled).filter(|_| keeps_times);
        let moved = zone_data::moved(current, &compiled.plan, proposal.view.restored());
        let moved = moved.filter(|_| keeps_times && kept.is_none());
        let decided_until =
            moved.map_or(decided_until, |next| decided_until.max(next.scheduled_at.saturating_sub(Millis(1))));
        let is_used_up = uses_up_fires(current, &proposal.settled);
        let jittered = pending_occurrence(current, compiled, &put.spec, decided_until)
            .filter(|jittered| *jittered <= time && !is_used_up);
        let delay_start = delay_anchor(current, compiled, &put.spec, decided_until).filter(|_| !is_used_up);
        let TaskState { created_at, spread, .. } = *current;
        let since = delay_start.or_else(|| jittered.map(|jittered| jittered.saturating_sub(Millis(1)))).unwrap_or(time);
        let at_update = Anchors { created_at, version_at: time, since, spread };
        let since = zone_change::since(&compiled.spec, &put.spec, at_update, decided_until).unwrap_or(since);
        // An earlier change of zone may have put off the task's occurrences.
        let is_put_off = current.since > time.max(current.version_at)
            && compiled.spec.schedules.iter().map(Schedule::base).eq(put.spec.schedules.iter().map(Schedule::base));
        let since = if keeps_overdue || is_put_off { current.since } else { since };
        let is_in_gap = proposal.view.restored().is_some_and(Restored::is_in_gap);
        let anchors = Anchors { created_at, version_at: if is_in_gap { since } else { time }, since, spread };
        // Unchanged schedules are allowed to have no occurrences left.
        let same_schedules = put.spec.schedules == compiled.spec.schedules;
        let plan = self.plan_of(proposal.view, put, anchors, !same_schedules)?;
        let covered = covered_after_update(current, &proposal.settled, &compiled.spec, &put.spec);
        let plan = plan.with_covered(&covered);
        let is_counted_out = current.remaining == Some(0) && compiled.spec.has_same_fires(&put.spec);
        let is_finished = is_counted_out || stays_finished(current, &compiled.spec, &put.spec, &proposal.settled);
        let next = kept.as_ref().map(|(next, _)| *next).or_else(|| plan.first(decided_until)).filter(|_| !is_finished);
        let offsets = kept.map_or_else(|| zone_data::offsets(&plan, next), |(_, offsets)| offsets);
        put.prepared =
            Some(PreparedPut { expected, since, next, spread, dropped, covered, offsets, ..prepared_from(&plan) });
        Ok(())
    }

    /// Compiles the definition of a put. With `must_occur`, its schedules need an occurrence that can fire.
    fn plan_of(&self, view: &View, put: &PutTask, anchors: Anchors, must_occur: bool) -> Result<Plan, Rejection> {
        let compile = if must_occur { Plan::compile } else { Plan::compile_existing };
        let plan = compile(&put.spec, anchors)?;
        let plan = self.plans.with_calendars(view, &put.task.namespace, &put.spec, plan).map_err(storage_error)??;
        if must_occur { plan.require_firing() } else { Ok(plan) }
    }

    /// Prepares a put as the leader would at `time`, without proposing anything.
    pub fn dry_run(&self, view: &View, time: Timestamp, put: &mut PutTask) -> Result<(), Rejection> {
        self.prepare_put(&mut Preparation { view, time, settled: Vec::new() }, put)
    }

    fn prepare_command(&self, proposal: &mut Preparation<'_>, command: &mut Command) -> Result<(), Rejection> {
        let index = proposal.view.index();
        if matches!(command, Command::StartRun(_) | Command::TriggerTask(_)) {
            self.job_prepared_at.store(index, Ordering::Relaxed);
        }
        match command {
            Command::PutTask(put) => self.prepare_put(proposal, put),
            Command::PauseTask(pause) => self.settle_named(proposal, &pause.task, false),
            Command::ResumeTask(resume) | Command::ResumeSkipping(resume) => {
                self.settle_named(proposal, &resume.task, false)
            }
            Command::DeleteTask(delete) => self.settle_named(proposal, &delete.task, true),
            Command::Complete(complete) => self.prepare_complete(proposal, complete),
            Command::Claim(claim) if claim.confirm && self.job_prepared_at.load(Ordering::Relaxed) == index => Ok(()),
            Command::Claim(claim) => reject_empty_claim(proposal.view, proposal.time, claim),
            Command::StartRun(start) => self
                .prepare_start(proposal, start)
                .or_else(|rejection| unless_replay(rejection, proposal, &start.namespace, start.idempotency.as_ref())),
            Command::TriggerTask(trigger) => self.check_keys(proposal, &trigger.task, trigger.idempotency.as_ref()),
            Command::RetryRun(retry) => self.check_retry(proposal, retry),
            Command::PutSecret { secret, .. } => {
                // The receiving node may not know the new key yet, and the old key may be removed soon.
                self.vault.renew_secret(secret);
                Ok(())
            }
            Command::By(acting) => self.prepare_command(proposal, &mut acting.command),
            Command::CancelRun { .. }
            | Command::CreateNamespace { .. }
            | Command::DeleteNamespace { .. }
            | Command::PutQueue { .. }
            | Command::DeleteQueue { .. }
            | Command::Beat(_)
            | Command::StoreSteps(_)
            | Command::EraseRuns { .. }
            | Command::ForgetDead { .. }
            | Command::OrderWorker { .. }
            | Command::StopRun { .. }
            | Command::PrioritizeRun { .. }
            | Command::RescheduleRun { .. }
            | Command::MoveRun { .. }
            | Command::ReportMachine { .. }
            | Command::ForgetWorker { .. }
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::DeleteSecret { .. }
            | Command::SetQuota { .. }
            | Command::PutRole { .. }
            | Command::DeleteRole { .. }
            | Command::SetNetworks { .. }
            | Command::RetryNow { .. }
            | Command::Workflow(_)
            | Command::PutCalendar { .. }
            | Command::DeleteCalendar { .. }
            | Command::StartBackfill(_)
            | Command::CancelBackfill { .. }
            | Command::AddQueueToSet { .. }
            | Command::EventAction { .. }
            | Command::SetBroker { .. }
            | Command::ResumeCluster
            | Command::ReplaceFileToken { .. }
            | node_commands!() => Ok(()),
        }
    }

    /// Resolves the keys of a manual run, from its own payload or from its task's.
    fn prepare_start(&self, proposal: &Preparation<'_>, start: &mut StartRun) -> Result<(), Rejection> {
        let name = match &start.what {
            RunSource::Task(name) => name.clone(),
            RunSource::Again(run) | RunSource::Letter(run) | RunSource::Forced(run) => {
                let run = proposal.view.run(*run).map_err(storage_error)?;
                // If the run inherits the original run's own payload, `apply` resolves the keys.
                let run = run.filter(|run| start.payload.is_some() || !has_own_retry_payload(proposal.view, run));
                let task = run.map_or(Ok(None), |run| proposal.view.task(run.task)).map_err(storage_error)?;
                // `apply` rejects the command if the task does not exist.
                let Some(task) = task else { return Ok(()) };
                task.id.to_string()
            }
        };
        let task = TaskName { namespace: start.namespace.clone(), name };
        let trace = start.carried.trace.take();
        let keys = self.resolve_keys(proposal, &task, start.payload.as_ref())?.filter(|_| start.payload.is_some());
        start.carried = RunContext { trace, ..keys.unwrap_or_default() };
        Ok(())
    }

    /// Rejects a run without a payload if its task's key templates need one and the task has none either.
    fn check_keys(
        &self,
        proposal: &Preparation<'_>,
        task: &TaskName,
        idempotency: Option<&Idempotency>,
    ) -> Result<(), Rejection> {
        self.resolve_keys(proposal, task, None)
            .map(drop)
            .or_else(|rejection| unless_replay(rejection, proposal, &task.namespace, idempotency))
    }

    /// Checks the keys of a retry that uses its task's payload. If it has a payload of its own,
    /// `apply` resolves the keys.
    fn check_retry(&self, proposal: &Preparation<'_>, retry: &RetryRun) -> Result<(), Rejection> {
        let run = proposal.view.run(retry.run).map_err(storage_error)?;
        let Some(run) = run.filter(|run| !has_own_retry_payload(proposal.view, run) && retry.payload.is_none()) else {
            return Ok(());
        };
        let task = TaskName { namespace: retry.namespace.clone(), name: run.task.to_string() };
        self.check_keys(proposal, &task, retry.idempotency.as_ref())
    }

    /// Resolves a task's key templates for a manual run. Returns `None` if the task does not exist.
    fn resolve_keys(
        &self,
        proposal: &Preparation<'_>,
        task: &TaskName,
        payload: Option<&Json>,
    ) -> Result<Option<RunContext>, Rejection> {
        let Some(task) = proposal.view.find_task(task).map_err(storage_error)? else { return Ok(None) };
        let compiled = self.plans.get(proposal.view, &task).map_err(plan_error)?;
        let name = TaskName { name: task.display_name(), namespace: task.namespace };
        templates::keys(&compiled.spec, &name, payload, proposal.view.level()).map(Some)
    }

    /// Computes the outcome, retry or final, of each attempt that a worker reports as failed.
    fn prepare_complete(&self, proposal: &Preparation<'_>, complete: &mut Complete) -> Result<(), Rejection> {
        for CompleteItem { run, token, result, .. } in &mut complete.lines {
            let Completion::Failed { error, retry, prepared } = result else { continue };
            let run = proposal
                .view
                .run(*run)
                .map_err(storage_error)?
                .filter(|run| run.token == *token && run.lease().is_some());
            let Some(run) = run else { continue };
            let Some(spec) = proposal.view.run_spec(&run).map_err(storage_error)? else { continue };
            let kind = match retry {
                // If no other node can take the run, this is an ordinary failure.
                RetryAsked::Auto | RetryAsked::Elsewhere => ResultKind::Failed { wait: None },
                RetryAsked::Never | RetryAsked::Unreadable => ResultKind::Permanent,
                RetryAsked::After(wait) => ResultKind::RetryAfter { wait: *wait },
                RetryAsked::TimedOut => ResultKind::TimedOut,
            };
            let attempt_result = SendResult::without_response(kind, std::mem::take(error));
            let outcome = attempt::report(&run, &spec, attempt_result, proposal.time, self.random());
            *error = outcome.error;
            *prepared = Some(outcome.result);
        }
        Ok(())
    }

    /// Settles the due occurrences of a task that is about to be paused, resumed or deleted.
    fn settle_named(&self, proposal: &mut Preparation<'_>, task: &TaskName, is_delete: bool) -> Result<(), Rejection> {
        let current = proposal.view.find_task(task).map_err(storage_error)?;
        let current = current.filter(|current| proposal.is_due(current) && !proposal.waits_for_resume(current));
        // `apply` rejects the command if the task does not exist.
        let Some(current) = current else { return Ok(()) };
        let compiled = if is_delete {
            self.plans.get_or_empty(proposal.view, &current)
        } else {
            self.plans.get(proposal.view, &current)
        };
        let compiled = compiled.map_err(plan_error)?;
        proposal.settle(&compiled, &current)
    }
}

impl Prepare for Preparer {
    fn prepare(&self, view: &View, time: Timestamp, commands: Vec<Command>) -> Result<Prepared, Rejection> {
        let mut proposal = Preparation { view, time, settled: Vec::new() };
        let is_indivisible = is_group(&commands)? || commands.len() == 1;
        let mut ready = Vec::with_capacity(commands.len() + 1);
        let mut rejected = Vec::new();
        for (index, mut command) in commands.into_iter().enumerate() {
            let allowed = self.access.authorize(view, time, &command);
            let prepared = allowed.and_then(|()| self.prepare_command(&mut proposal, &mut command));
            self.access.spare_backups(view, time, &mut command);
            match prepared {
                Ok(()) => ready.push(command),
                Err(rejection) if is_indivisible => return Err(rejection),
                // The other commands of a batch are independent.
                Err(rejection) => rejected.push((index, rejection)),
            }
        }
        let settling = usize::from(!proposal.settled.is_empty());
        if settling == 1 {
            ready.insert(0, Command::Fire { lines: proposal.settled });
        }
        let replies = settling..ready.len();
        Ok(Prepared { commands: ready, replies, rejected })
    }

    fn is_quick(&self, command: &Command) -> bool {
        let computes_occurrences = matches!(
            command.inner(),
            Command::PutTask(_)
                | Command::PauseTask(_)
                | Command::ResumeTask(_)
                | Command::ResumeSkipping(_)
                | Command::DeleteTask(_)
        );
        !computes_occurrences
    }
}

/// Returns whether a proposal is a group. Rejects a group that has lost a command, which would take in the next proposal.
fn is_group(proposal: &[Command]) -> Result<bool, Rejection> {
    match proposal.first().map(Command::inner) {
        Some(Command::Group { commands }) if commands + 1 == proposal.len() => Ok(true),
        Some(Command::Group { .. }) => {
            let message = "one of these changes has a token in place of a name, so none of them is made";
            Err(Rejection::new(Code::InvalidField, message))
        }
        _ => Ok(false),
    }
}

/// Returns the fields of a prepared put that come from its plan alone.
fn prepared_from(plan: &Plan) -> PreparedPut {
    let calendars = plan.calendar_change().unwrap_or_default().revision;
    PreparedPut { period: plan.period(), calendars, ..PreparedPut::default() }
}

/// Returns whether the idempotency key has a stored response. `apply` then replays it, even if the request is no longer
/// valid.
fn is_replay(
    proposal: &Preparation<'_>,
    namespace: &str,
    idempotency: Option<&Idempotency>,
) -> Result<bool, Rejection> {
    let Some(Idempotency { key, .. }) = idempotency else { return Ok(false) };
    let row = proposal.view.idempotency(namespace, key).map_err(storage_error)?;
    let is_in_use = row.map_or(Ok(false), |row| proposal.view.is_key_in_use(&row, proposal.time));
    Ok(is_in_use.map_err(storage_error)? && !planted!(IdempotencyForgotten))
}

/// Returns whether the retry of a run has a payload other than its task's. `apply` reports a failed read.
fn has_own_retry_payload(view: &View, run: &Run) -> bool {
    let task = view.task(run.task).ok().flatten();
    run.own_payload || task.is_some_and(|task| matches!(view.retry_payload(run, &task), Ok(Some(_))))
}

/// Rejects a request unless it is a replay. Valid requests skip this lookup, whose cost grows with the stored keys.
fn unless_replay(
    rejection: Rejection,
    proposal: &Preparation<'_>,
    namespace: &str,
    idempotency: Option<&Idempotency>,
) -> Result<(), Rejection> {
    if is_replay(proposal, namespace, idempotency)? { Ok(()) } else { Err(rejection) }
}

fn set_trace(spec: &mut TaskSpec, trace: Option<String>) {
    let keys = spec.carried.take().map(|carried| *carried).unwrap_or_default();
    let carried = RunContext { trace, ..keys };
    spec.carried = (carried != RunContext::default()).then(|| Box::new(carried));
}

/// Resolves a definition's key templates and stores the keys in it. A task without a payload or schedules may leave
/// them unresolved, because each run can bring its own payload.
fn resolve_task_keys(put: &mut PutTask, level: Level) -> Result<(), Rejection> {
    let trace = put.spec.carried.take().and_then(|carried| carried.trace);
    let keys = match templates::keys(&put.spec, &put.task, None, level) {
        Err(_) if put.spec.payload.is_none() && put.spec.schedules.is_empty() => {
            templates::check_static_placeholders(&put.spec, &put.task)?;
            RunContext::default()
        }
        keys => keys?,
    };
    put.spec.carried = Some(Box::new(keys));
    set_trace(&mut put.spec, trace);
    Ok(())
}

/// Rejects a claim that would return nothing. Otherwise the log would grow with the number of waiting workers.
pub(crate) fn reject_empty_claim(view: &View, time: Timestamp, claim: &Claim) -> Result<(), Rejection> {
    let Claim { worker, id, queues, about, .. } = claim;
    let worker_row = view.worker(worker).map_err(storage_error)?;
    if id.as_ref().is_some_and(|id| worker_row.as_ref().is_some_and(|row| row.claims.contains(id))) {
        return Ok(());
    }
    let may_work = worker_row.is_none_or(|row| queues.iter().all(|queue| row.may_claim_from(queue)));
    for queue in queues.iter().filter(|_| may_work) {
        let claimable = view.claimable(&worker.namespace, queue, Some(&about.labels), time);
        // `apply` rejects the claim if the queue does not exist.
        if claimable.map_err(storage_error)?.is_none_or(|claimable| claimable.runs > 0) {
            return Ok(());
        }
    }
    Err(Rejection::new(Code::Conflict, "there is nothing to claim"))
}

/// Returns the old definition's first undecided occurrence, if the update leaves the schedules unchanged. Jitter can
/// delay an occurrence past its scheduled time, and it must survive the update, or a task that is updated repeatedly
/// would never fire. New schedules drop it, like all future occurrences.
fn pending_occurrence(
    task: &TaskState,
    old: &CompiledTask,
    new: &TaskSpec,
    decided_until: Timestamp,
) -> Option<Timestamp> {
    let has_next = matches!(task.status, TaskStatus::Active | TaskStatus::Paused) && task.next.is_some();
    let same = old.spec.schedules == new.schedules && old.spec.start_at == new.start_at;
    if has_next && same { old.plan.next_after(decided_until) } else { None }
}

/// Returns when the task's delay schedules started, if the update keeps them running. They restart when the schedules
/// change, but not for other changes such as a label. They also restart if the task was finished with occurrences left.
fn delay_anchor(task: &TaskState, old: &CompiledTask, new: &TaskSpec, decided_until: Timestamp) -> Option<Timestamp> {
    let has_delay = new.schedules.iter().any(|schedule| matches!(schedule, Schedule::Delay(_)));
    if !has_delay || !old.spec.has_same_times(new) {
        return None;
    }
    let continues = task.next.is_some() || old.plan.next_after(decided_until).is_none();
    continues.then_some(task.since)
}

/// Returns whether all of a task's one-time occurrences have passed, and the update keeps its schedules.
fn stays_finished(task: &TaskState, old: &TaskSpec, new: &TaskSpec, settled: &[FireItem]) -> bool {
    // The last occurrence may have been settled in this very entry.
    let last = settled.iter().rfind(|line| line.task == task.id);
    old.has_same_times(new) && old.has_only_one_time_schedules() && last.map_or(task.next, |line| line.next).is_none()
}

/// One proposal being prepared.
struct Preparation<'a> {
    view: &'a View,
    time: Timestamp,
    /// Settled occurrences, written ahead of the commands.
    settled: Vec<FireItem>,
}

impl Preparation<'_> {
    fn is_due(&self, task: &TaskState) -> bool {
        task.next.is_some_and(|next| next.due_at <= self.time)
            && !planted!(ChangeOvertakes)
            && !task.is_held(self.view.level())
    }

    /// Returns whether a task has overdue occurrences that only the resume of a restored cluster decides.
    fn waits_for_resume(&self, task: &TaskState) -> bool {
        self.view.restored().is_some_and(Restored::is_in_gap) && task.status == TaskStatus::Active && self.is_due(task)
    }

    fn settle(&mut self, compiled: &CompiledTask, task: &TaskState) -> Result<(), Rejection> {
        if !self.is_due(task) {
            return Ok(());
        }
        let decisions = decide(task, &compiled.spec, &compiled.plan, self.time, self.view.restored());
        let limit = knob!(CatchUpPerEntry, limits::CATCH_UP_PER_ENTRY);
        if decisions.more || self.settled.len() + decisions.lines.len() > limit {
            return Err(Rejection::new(
                Code::CatchingUp,
                format!("task {} is catching up on more than {limit} overdue occurrences; try again shortly", task.id),
            ));
        }
        self.settled.extend(decisions.lines);
        Ok(())
    }
}

/// Returns the task's stable hash, which spreads jitter and cron's `~`. It depends only on the namespace and the name.
pub(crate) fn spread_of(task: &TaskName) -> u64 {
    let mut text = Vec::with_capacity(task.namespace.len() + 1 + task.name.len());
    text.extend_from_slice(task.namespace.as_bytes());
    text.push(0);
    text.extend_from_slice(task.name.as_bytes());
    xxhash_rust::xxh3::xxh3_64(&text)
}

/// Reads the stored definition if it may contain secrets. A cached plan can outlive the key that sealed its copy of
/// them.
fn reload_if_has_secrets(view: &View, current: &TaskState, spec: &TaskSpec) -> Result<Option<TaskSpec>, Rejection> {
    let may_hold_secret =
        |http: &HttpTarget| http.signing_secret.is_some() || http.oauth2.is_some() || !http.headers.is_empty();
    let has_variables = matches!(&spec.target, Target::Exec(exec) if !exec.env.is_empty());
    let may_have_secrets = has_variables
        || spec.target.workflow().is_some()
        || spec.receivers().into_iter().flatten().any(may_hold_secret);
    if may_have_secrets { view.spec(current.id, current.version).map_err(storage_error) } else { Ok(None) }
}

fn storage_error(error: StoreError) -> Rejection {
    tracing::error!(%error, "reading state for a proposal failed");
    Rejection::new(Code::Internal, "reading state failed; see the node's log")
}

fn plan_error(error: PlanError) -> Rejection {
    tracing::error!(%error, "a stored definition cannot be used");
    Rejection::new(Code::Internal, "a stored definition cannot be used; see the node's log")
}

#[cfg(test)]
#[path = "prepare_tests.rs"]
mod tests;
