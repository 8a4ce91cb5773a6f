//! The last step before a command is written to the log, on the leader only: everything that needs a clock, a schedule
//! or a random draw is computed here and travels in the entry, because `apply` may use none of these.
//!
//! Before a definition changes (update, pause, resume, delete) the occurrences that are already due are *settled*:
//! decided by the old definition in the same entry, in front of the change. So none is lost, and none fires under the
//! old definition after the change is acknowledged (P7).

use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::api::RetryAsked;
use campanile_model::{
    Carried, Claim, Code, Command, Complete, CompleteLine, Completion, FireLine, HttpTarget, Idempotency, Json, Level,
    Millis, PreparedPut, PutMode, PutTask, Queue, Rejection, RetryRun, Schedule, StartRun, Started, Target, TaskName,
    TaskSpec, TaskState, TaskStatus, Timestamp, WorkerOrder, limits, templates,
};
use campanile_raft::{Prepare, Prepared};
use campanile_seam::{bound, planted};
use campanile_store::{StoreError, View};
use campanile_timer::{Anchors, Plan, unify_zone};
use rand::{Rng, rngs::SmallRng};

use crate::access::Access;
use crate::definition::unify_urls;
use crate::plans::{PlanError, Planned, Plans};
use crate::policy::attempt::{self, Ended, How};
use crate::policy::occurrence::{decide, decided_until, is_spent};
use crate::secret;
use crate::vault::Vault;

pub struct Preparer {
    plans: Arc<Plans>,
    access: Access,
    vault: Vault,
    rng: Mutex<SmallRng>,
}

impl Preparer {
    pub fn new(plans: Arc<Plans>, access: Access, vault: Vault, rng: SmallRng) -> Self {
        Self { plans, access, vault, rng: Mutex::new(rng) }
    }

    /// Whether a definition says what the task's does, whichever keys have sealed what is secret in them.
    /// Earlier builds kept URLs and zones as they came.
    fn is_same(&self, new: &TaskSpec, known: &TaskSpec, level: Level) -> bool {
        let mut known = known.clone();
        self.vault.renew(&mut known, level);
        unify_urls(&mut known);
        known.schedules.iter_mut().for_each(unify_zone);
        *new == known
    }

    fn draw(&self) -> u64 {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner).next_u64()
    }

    fn put(&self, work: &mut Work<'_>, put: &mut PutTask) -> Result<(), Rejection> {
        let current = if put.task.name.is_empty() { None } else { work.view.find_task(&put.task).map_err(storage)? };
        let (time, level) = (work.time, work.view.level());
        let restored = put.prepared.take();
        if was_answered(work, &put.task.namespace, put.idempotency.as_ref())? {
            return Ok(());
        }
        let was_decided = restored.map_or(Timestamp::MIN, |restored| restored.since.min(time));
        carry_keys(put, level)?;
        let Some(current) = current else {
            secret::keep(&mut put.spec, None)?;
            // As with a named secret below.
            self.vault.renew(&mut put.spec, level);
            let spread = if put.task.name.is_empty() { self.draw() } else { spread_of(&put.task) };
            let (anchors, is_over) = (Anchors::new(time, spread), put.begins == TaskStatus::Finished);
            let plan = if is_over { Plan::of_known(&put.spec, anchors) } else { Plan::compile(&put.spec, anchors) }?;
            let next = plan.first(was_decided).filter(|_| !is_over);
            let period = plan.period();
            put.prepared = Some(PreparedPut { expected: None, unchanged: false, since: time, next, period, spread });
            return Ok(());
        };
        if put.mode == PutMode::Create {
            // The name is taken: `apply` says so, and nothing of that task has to be decided for it.
            return Ok(());
        }
        let expected = Some((current.id, current.version));
        let planned = self.plans.replaced(work.view, &current).map_err(plan)?;
        let row = with_secrets(work.view, &current, &planned.spec)?;
        let known = row.as_ref().unwrap_or(&planned.spec);
        secret::keep(&mut put.spec, Some(known))?;
        self.vault.renew(&mut put.spec, level);
        // Who submitted it is no part of what it says.
        let trace_of = |spec: &TaskSpec| spec.carried.as_ref().and_then(|carried| carried.trace.clone());
        let trace = trace_of(&put.spec);
        set_trace(&mut put.spec, trace_of(&planned.spec));
        let is_same = put.spec == *known || self.is_same(&put.spec, known, level);
        set_trace(&mut put.spec, trace);
        if is_same {
            let TaskState { since, next, period, spread, .. } = current;
            put.prepared = Some(PreparedPut { expected, unchanged: true, since, next, period, spread });
            return Ok(());
        }
        work.settle(&planned, &current)?;
        // `apply` records a held occurrence as paused if the update does not keep it.
        let keeps_held = planned.spec.has_same_times(&put.spec) && put.spec.remaining != Some(0);
        let skipped = current.overdue_held(level, time).filter(|_| !keeps_held);
        let decided_until =
            skipped.map_or(current.decided_until, |held| held.scheduled_at).max(decided_until(&current, &work.lines));
        let spent = is_spent(&current, &work.lines);
        let held = held_back(&current, &planned, &put.spec, decided_until).filter(|held| *held <= time && !spent);
        let begun = delays_since(&current, &planned, &put.spec, decided_until).filter(|_| !spent);
        let TaskState { created_at, spread, .. } = current;
        let since = begun.or_else(|| held.map(|held| held.saturating_sub(Millis(1)))).unwrap_or(time);
        let anchors = Anchors { created_at, version_at: time, since, spread };
        // Of schedules that stay as they were, nothing may be left.
        let is_known = put.spec.schedules == planned.spec.schedules;
        let plan = if is_known { Plan::of_known(&put.spec, anchors) } else { Plan::compile(&put.spec, anchors) }?;
        let is_over = stays_over(&current, &planned.spec, &put.spec, &work.lines);
        let (next, period) = (plan.first(decided_until).filter(|_| !is_over), plan.period());
        put.prepared = Some(PreparedPut { expected, unchanged: false, since, next, period, spread });
        Ok(())
    }

    fn fill_in(&self, work: &mut Work<'_>, command: &mut Command) -> Result<(), Rejection> {
        match command {
            Command::PutTask(put) => self.put(work, put),
            Command::PauseTask(pause) => self.settle_named(work, &pause.task, false),
            Command::ResumeTask(resume) | Command::ResumeSkipping(resume) => {
                self.settle_named(work, &resume.task, false)
            }
            Command::DeleteTask(delete) => {
                if delete.cancel_runs {
                    check_ledger(work, &delete.task)?;
                }
                self.settle_named(work, &delete.task, true)
            }
            Command::Complete(complete) => self.complete(work, complete),
            Command::Claim(claim) => claim_finds_something(work, claim),
            Command::StartRun(start) => self.start(work, start),
            Command::TriggerTask(trigger) => self.check_keys(work, &trigger.task, trigger.idempotency.as_ref()),
            Command::RetryRun(retry) => self.check_retry(work, retry),
            Command::PutSecret { secret, .. } => {
                // The node that was asked may not have heard of the new key yet, and the old one may go soon.
                self.vault.renew_secret(secret);
                Ok(())
            }
            Command::By(acting) => self.fill_in(work, &mut acting.command),
            _ => Ok(()),
        }
    }

    /// The keys of a run that is given a payload, or has that of its task.
    fn start(&self, work: &Work<'_>, start: &mut StartRun) -> Result<(), Rejection> {
        if was_answered(work, &start.namespace, start.idempotency.as_ref())? {
            return Ok(());
        }
        let name = match &start.what {
            Started::Task(name) => name.clone(),
            Started::Again(run) | Started::Letter(run) => {
                let run = work.view.run(*run).map_err(storage)?;
                // Where it gets the payload that the other one had of its own, `apply` makes the keys.
                let run = run.filter(|run| start.payload.is_some() || !run.own_payload);
                let task = run.map_or(Ok(None), |run| work.view.task(run.task)).map_err(storage)?;
                // If there is none, `apply` answers that.
                let Some(task) = task else { return Ok(()) };
                task.id.to_string()
            }
        };
        let task = TaskName { namespace: start.namespace.clone(), name };
        let trace = start.carried.trace.take();
        let keys = self.keys_of(work, &task, start.payload.as_ref())?.filter(|_| start.payload.is_some());
        start.carried = Carried { trace, ..keys.unwrap_or_default() };
        Ok(())
    }

    /// Refuses a run without a payload of its own if its task makes keys of one and has none either.
    fn check_keys(&self, work: &Work<'_>, task: &TaskName, idempotency: Option<&Idempotency>) -> Result<(), Rejection> {
        if was_answered(work, &task.namespace, idempotency)? {
            return Ok(());
        }
        self.keys_of(work, task, None).map(drop)
    }

    /// A run that had the payload of its task gets that again, and its task may say something else by now. Where a run had
    /// its own, `apply` makes the keys.
    fn check_retry(&self, work: &Work<'_>, retry: &RetryRun) -> Result<(), Rejection> {
        let run = work.view.run(retry.run).map_err(storage)?;
        let Some(run) = run.filter(|run| !run.own_payload && retry.payload.is_none()) else { return Ok(()) };
        let task = TaskName { namespace: retry.namespace.clone(), name: run.task.to_string() };
        self.check_keys(work, &task, retry.idempotency.as_ref())
    }

    /// What the templates of a task come to for a run that is started by hand; nothing, if it is not there.
    fn keys_of(&self, work: &Work<'_>, task: &TaskName, payload: Option<&Json>) -> Result<Option<Carried>, Rejection> {
        let Some(task) = work.view.find_task(task).map_err(storage)? else { return Ok(None) };
        let planned = self.plans.of(work.view, &task).map_err(plan)?;
        let name = TaskName { name: task.display_name(), namespace: task.namespace };
        templates::keys(&planned.spec, &name, payload, work.view.level()).map(Some)
    }

    /// What follows the attempts that workers say have failed.
    fn complete(&self, work: &Work<'_>, complete: &mut Complete) -> Result<(), Rejection> {
        for CompleteLine { run, token, result } in &mut complete.lines {
            let Completion::Failed { error, retry, prepared } = result else { continue };
            let run = work.view.run(*run).map_err(storage)?.filter(|run| run.token == *token && run.lease().is_some());
            let Some(run) = run else { continue };
            let Some(spec) = work.view.spec(run.task, run.version).map_err(storage)? else { continue };
            let how = match retry {
                // If no other node may do it, it has failed like any other.
                RetryAsked::Auto | RetryAsked::Elsewhere => How::Failed { wait: None },
                RetryAsked::Never => How::Refused,
                RetryAsked::After(wait) => How::FailedFor { wait: *wait },
                RetryAsked::TimedOut => How::TimedOut,
            };
            let ended = Ended { how, status: None, error: std::mem::take(error) };
            let line = attempt::report(&run, &spec, ended, work.time, self.draw());
            (*error, *prepared) = (line.error, Some(line.result));
        }
        Ok(())
    }

    fn settle_named(&self, work: &mut Work<'_>, task: &TaskName, goes: bool) -> Result<(), Rejection> {
        let current = work.view.find_task(task).map_err(storage)?.filter(|current| work.is_due(current));
        // If there is none, `apply` answers that.
        let Some(current) = current else { return Ok(()) };
        let planned = if goes { self.plans.replaced(work.view, &current) } else { self.plans.of(work.view, &current) };
        let planned = planned.map_err(plan)?;
        work.settle(&planned, &current)
    }
}

impl Prepare for Preparer {
    fn prepare(&self, view: &View, time: Timestamp, commands: Vec<Command>) -> Result<Prepared, Rejection> {
        let mut work = Work { view, time, lines: Vec::new() };
        let is_alone = commands.len() == 1;
        let (mut ready, mut refused) = (Vec::with_capacity(commands.len() + 1), Vec::new());
        for (place, mut command) in commands.into_iter().enumerate() {
            let allowed = self.access.check(view, time, &command);
            let prepared = allowed.and_then(|()| self.fill_in(&mut work, &mut command));
            match prepared {
                Ok(()) => ready.push(command),
                Err(rejection) if is_alone => return Err(rejection),
                // The others of a batch stand for themselves.
                Err(rejection) => refused.push((place, rejection)),
            }
        }
        let settling = usize::from(!work.lines.is_empty());
        if settling == 1 {
            ready.insert(0, Command::Fire { lines: work.lines });
        }
        let replies = settling..ready.len();
        Ok(Prepared { commands: ready, replies, refused })
    }
}

/// Whether a request was answered before: then `apply` does it again, whatever would be said of the request by now.
fn was_answered(work: &Work<'_>, namespace: &str, idempotency: Option<&Idempotency>) -> Result<bool, Rejection> {
    let Some(Idempotency { key, .. }) = idempotency else { return Ok(false) };
    let known = work.view.idempotency(namespace, key).map_err(storage)?;
    Ok(known.is_some_and(|row| row.expires_at > work.time) && !planted!(IdempotencyForgotten))
}

fn set_trace(spec: &mut TaskSpec, trace: Option<String>) {
    let keys = spec.carried.take().map(|carried| *carried).unwrap_or_default();
    let carried = Carried { trace, ..keys };
    spec.carried = (carried != Carried::default()).then(|| Box::new(carried));
}

/// What a definition's templates come to. One without a payload may get that with each of its runs.
fn carry_keys(put: &mut PutTask, level: Level) -> Result<(), Rejection> {
    let trace = put.spec.carried.take().and_then(|carried| carried.trace);
    let keys = match templates::keys(&put.spec, &put.task, None, level) {
        Err(_) if put.spec.payload.is_none() && put.spec.schedules.is_empty() => {
            templates::check_own_places(&put.spec, &put.task, level)?;
            Carried::default()
        }
        keys => keys?,
    };
    put.spec.carried = Some(Box::new(keys));
    set_trace(&mut put.spec, trace);
    Ok(())
}

/// Where a delete cancels runs, they are looked for in the whole ledger. One that is much too long has to be shortened first: see
/// [`crate::service::Service::delete_task`].
fn check_ledger(work: &Work<'_>, task: &TaskName) -> Result<(), Rejection> {
    let lines = work.view.find_task(task).map_err(storage)?.map_or(0, |task| task.lines);
    if lines > 2 * limits::LEDGER_LINES {
        let message = format!("the runs of task {:?} are still being cancelled: it has {lines} of them", task.name);
        return Err(Rejection::new(Code::Overloaded, message));
    }
    Ok(())
}

/// A claim that would get nothing is not written: the log would else grow with the number of workers that wait.
fn claim_finds_something(work: &Work<'_>, claim: &Claim) -> Result<(), Rejection> {
    let Claim { worker, id, queues, about, .. } = claim;
    let known = work.view.worker(worker).map_err(storage)?;
    if id.as_ref().is_some_and(|id| known.as_ref().is_some_and(|row| row.claims.contains(id))) {
        return Ok(());
    }
    let is_to_work = known.is_none_or(|row| row.order == WorkerOrder::Work);
    for queue in queues.iter().filter(|_| is_to_work) {
        let row = work.view.claimed_queue(&worker.namespace, queue).map_err(storage)?;
        // Of one that is not there, `apply` says so.
        let is_open = |row: Queue| {
            let waiting = row.waiting_for(&about.labels);
            waiting > 0 && row.allows(work.time) > 0
        };
        if row.is_none_or(is_open) {
            return Ok(());
        }
    }
    Err(Rejection::new(Code::Conflict, "there is nothing to claim"))
}

/// The first occurrence that has come by the old definition and is not due yet, because of its jitter: it stays an
/// occurrence of an update that leaves the schedules as they are. Otherwise a task that is updated again and again would
/// never fire. By other schedules nothing of it is left, as of all that was to come.
fn held_back(task: &TaskState, old: &Planned, new: &TaskSpec, decided_until: Timestamp) -> Option<Timestamp> {
    let lives = matches!(task.status, TaskStatus::Active | TaskStatus::Paused) && task.next.is_some();
    let same = old.spec.schedules == new.schedules && old.spec.start_at == new.start_at;
    if lives && same { old.plan.next_after(decided_until) } else { None }
}

/// Since when a task's delays run, if an update leaves them alone: they begin anew with other schedules, and not because of a label. Of a
/// task that was finished although more was to come, all begins anew.
fn delays_since(task: &TaskState, old: &Planned, new: &TaskSpec, decided_until: Timestamp) -> Option<Timestamp> {
    let has_delay = new.schedules.iter().any(|schedule| matches!(schedule, Schedule::Delay(_)));
    if !has_delay || !old.spec.has_same_times(new) {
        return None;
    }
    let goes_on = task.next.is_some() || old.plan.next_after(decided_until).is_none();
    goes_on.then_some(task.since)
}

/// Whether all has come that a task was due by once, and an update leaves it at that.
fn stays_over(task: &TaskState, old: &TaskSpec, new: &TaskSpec, decided: &[FireLine]) -> bool {
    // It may have come just now.
    let last = decided.iter().rfind(|line| line.task == task.id);
    old.has_same_times(new) && old.comes_once() && last.map_or(task.next, |line| line.next).is_none()
}

/// One proposal being prepared.
struct Work<'a> {
    view: &'a View,
    time: Timestamp,
    /// Decisions to be written in front of the commands.
    lines: Vec<FireLine>,
}

impl Work<'_> {
    fn is_due(&self, task: &TaskState) -> bool {
        task.next.is_some_and(|next| next.due_at <= self.time)
            && !planted!(ChangeOvertakes)
            && !task.is_held(self.view.level())
    }

    fn settle(&mut self, planned: &Planned, task: &TaskState) -> Result<(), Rejection> {
        if !self.is_due(task) {
            return Ok(());
        }
        let decided = decide(task, &planned.spec, &planned.plan, self.time);
        let most = bound!(CatchUpPerEntry, limits::CATCH_UP_PER_ENTRY);
        if decided.more || self.lines.len() + decided.lines.len() > most {
            return Err(Rejection::new(
                Code::CatchingUp,
                format!("task {} has more than {most} occurrences still to decide", task.id),
            ));
        }
        self.lines.extend(decided.lines);
        Ok(())
    }
}

/// The task's stable hash: it spreads jitter and cron's `~`, and is the same wherever the name is the same.
pub(crate) fn spread_of(task: &TaskName) -> u64 {
    let mut text = Vec::with_capacity(task.namespace.len() + 1 + task.name.len());
    text.extend_from_slice(task.namespace.as_bytes());
    text.push(0);
    text.extend_from_slice(task.name.as_bytes());
    xxhash_rust::xxh3::xxh3_64(&text)
}

/// A definition with secrets of its own as its row has it. The plan may be at hand for longer than the key that has sealed them.
fn with_secrets(view: &View, current: &TaskState, spec: &TaskSpec) -> Result<Option<TaskSpec>, Rejection> {
    let may_send = |http: &HttpTarget| http.signing_secret.is_some() || !http.headers.is_empty();
    let has_variables = matches!(&spec.target, Target::Exec(exec) if !exec.env.is_empty());
    let may_have_some = has_variables || spec.receivers().into_iter().flatten().any(may_send);
    if may_have_some { view.spec(current.id, current.version).map_err(storage) } else { Ok(None) }
}

fn storage(error: StoreError) -> Rejection {
    tracing::error!(%error, "reading state for a proposal failed");
    Rejection::new(Code::Internal, "reading state failed; see the node's log")
}

fn plan(error: PlanError) -> Rejection {
    tracing::error!(%error, "a stored definition cannot be used");
    Rejection::new(Code::Internal, "a stored definition cannot be used; see the node's log")
}

#[cfg(test)]
#[path = "prepare_tests.rs"]
mod tests;
