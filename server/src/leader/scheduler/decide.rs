//! Turns expired timers into decisions.
//!
//! A timer that is on time, or that its task's catch-up policy still fires, takes the fast path: one-shot and fixed-period
//! tasks fire without reading their rows, and others need only their compiled plan. Any other timer, like that of a task
//! with calendars, is decided from the task's row. A timer that an outage has made late goes to the backlog, so that it
//! never delays those that are on time (P8).

use std::collections::BTreeMap;

use campanile_model::{
    AttemptAction, AttemptItem, CatchUp, CatchUpPolicy, Decision, FireItem, Lease, LogPosition, Next, Run, RunId,
    TaskId, TaskState, TaskStatus, Timer, Timestamp, Token, limits,
};
use campanile_seam::{self as seam, knob, planted};
use campanile_store::{StoreError, TaskTimer, TimerKey, View};
use campanile_timer::{Plan, following};
use rand::Rng;

use super::Context;
use super::busy_period::late_after;
use super::due_queue::{DueQueue, Expired};
use super::proposals::{DecisionInfo, Proposals, Redo, Subject};
use super::window::{WheelTimer, Window};
use crate::definition::plan_cache::PlanError;
use crate::policy::attempt::{after_lease, when_due};
use crate::policy::occurrence::{Decisions, decide};
use crate::policy::zone_data;

/// Plans loaded in one batch. Far fewer than the plan cache holds.
const PLAN_BATCH: usize = 512;

/// Decides expired timers while the proposal queue has capacity. Returns the timers for the backlog: those that are too
/// late, leases that cannot be ended yet, and task expiries that do not fit in their queue.
pub(crate) fn decide_expired(
    context: &Context,
    queue: &mut DueQueue,
    now: Timestamp,
    proposals: &mut Proposals,
) -> Result<Vec<Expired>, StoreError> {
    let mut late = Vec::new();
    let mut view = None;
    let mut catch_ups = CatchUps::default();
    let decided_at = context.clock.instant();
    for index in 0.. {
        let urgent = queue.next_overtakes();
        let throttled = !queue.throttle_delay(decided_at).is_zero();
        if !proposals.has_capacity(urgent)
            || (throttled && !is_about_to_misfire(context, &mut view, queue.iter().next(), now)?)
        {
            break;
        }
        if index % knob!(PlansPerBatch, PLAN_BATCH) == 0 {
            prefetch_plans(context, &mut view, queue, now)?;
        }
        let fires_late = catch_ups.fires_next(context, &mut view, queue, now)?;
        let Some((wake_at, armed)) = queue.pop() else { break };
        if matches!(armed, WheelTimer::Task(_, timer) if queue.is_for_backlog(timer.next.due_at, now)) {
            late.push((wake_at, armed));
            continue;
        }
        if urgent {
            queue.record_overtake(decided_at);
        } else {
            queue.throttle.record_decision(decided_at);
        }
        let info = DecisionInfo { wake_at, decided_at, urgent };
        match armed {
            // A paused task may have more occurrences due than the one that the timer names.
            WheelTimer::Task(task, timer)
                if !timer.paused && (fires_late || !is_past_grace(&timer, now)) && !is_in_gap(context, &timer) =>
            {
                if let Some(line) = decide_without_read(context, task, &timer).filter(|line| is_last_due(line, now)) {
                    proposals.fire([line], info);
                } else {
                    let view = view.get_or_insert_with(|| context.replica.store().view());
                    proposals.fire(compile_and_decide(context, view, task, &timer, now.max(timer.next.due_at))?, info);
                }
            }
            WheelTimer::Task(task, timer) => {
                let view = view.get_or_insert_with(|| context.replica.store().view());
                if let Some(state) = view.task(task)? {
                    let decisions = decide_task(context, view, &state, Some(&timer), now)?;
                    proposals.fire(decisions.lines, info);
                }
            }
            WheelTimer::Retry(run, token) => {
                let view = view.get_or_insert_with(|| context.replica.store().view());
                proposals.attempt(decide_retry(context, view, wake_at, run, token, now)?, info);
            }
            WheelTimer::Expire(_) if proposals.expiry_capacity() == 0 => late.push((wake_at, armed)),
            WheelTimer::Expire(task) => proposals.expire(task, wake_at),
            WheelTimer::Leases(position) => {
                let view = view.get_or_insert_with(|| context.replica.store().view());
                match decide_leases(context, view, wake_at, position, now)? {
                    Some(lines) => proposals.attempt(lines, info),
                    None => late.push((wake_at, armed)),
                }
            }
        }
    }
    Ok(late)
}

fn is_past_grace(timer: &TaskTimer, now: Timestamp) -> bool {
    now.since(timer.next.due_at) > timer.grace
}

/// The catch-up policies of the next timers that are past their grace, by task and version.
#[derive(Default)]
struct CatchUps(BTreeMap<(TaskId, u32), Option<CatchUp>>);

impl CatchUps {
    /// Returns whether the next timer is past its grace, and fires unless a later occurrence is due too.
    fn fires_next(
        &mut self,
        context: &Context,
        view: &mut Option<View>,
        queue: &DueQueue,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let late = |(_, armed): &Expired| match *armed {
            WheelTimer::Task(task, timer) if is_past_grace(&timer, now) => {
                (!queue.is_for_backlog(timer.next.due_at, now)).then_some(((task, timer.version), timer.next.due_at))
            }
            _ => None,
        };
        let Some((version, due_at)) = queue.iter().next().and_then(late) else { return Ok(false) };
        if !self.0.contains_key(&version) {
            // The batches grow, because the caller may have room for only a few decisions.
            let count = (2 * self.0.len()).clamp(1, PLAN_BATCH);
            let versions: Vec<_> = queue.iter().take(count).filter_map(late).map(|(version, _)| version).collect();
            let specs = view.get_or_insert_with(|| context.replica.store().view()).specs(&versions)?;
            self.0 = versions.into_iter().zip(specs.iter().map(|spec| Some(spec.as_ref()?.catch_up))).collect();
        }
        let fires = |catch_up: CatchUp| catch_up.policy != CatchUpPolicy::Skip && now.since(due_at) <= catch_up.window;
        Ok(self.0[&version].is_some_and(fires))
    }
}

/// Returns whether a restore may set the policy for the timer's occurrence.
fn is_in_gap(context: &Context, timer: &TaskTimer) -> bool {
    context.restored.is_some_and(|restored| restored.covers(timer.next.due_at))
}

/// Returns whether the burst's next timer must bypass the throttle, because it would soon be too late to fire.
fn is_about_to_misfire(
    context: &Context,
    view: &mut Option<View>,
    next: Option<&Expired>,
    now: Timestamp,
) -> Result<bool, StoreError> {
    let Some((_, WheelTimer::Task(task, timer))) = next else { return Ok(false) };
    let twice_overdue = now.since(timer.next.due_at).0 * 2;
    if timer.paused || twice_overdue < timer.grace.0 {
        return Ok(false);
    }
    let view = view.get_or_insert_with(|| context.replica.store().view());
    let spec = view.spec(*task, timer.version)?;
    Ok(spec.is_some_and(|spec| spec.catch_up.policy == CatchUpPolicy::Skip || spec.catch_up.window.0 < twice_overdue))
}

/// Redoes decisions that were not committed in time, covering every occurrence of their tasks that is due by now.
/// Returns those that are too late, for the backlog.
pub(crate) fn decide_again(
    context: &Context,
    mut undecided: Vec<Redo>,
    proposals: &mut Proposals,
    window: &mut Window,
) -> Result<Vec<Redo>, StoreError> {
    let now = context.clock.now();
    let decided_at = context.clock.instant();
    let view = context.replica.store().view();
    let mut late = Vec::new();
    let mut fires = Vec::new();
    let mut attempts = Vec::new();
    // Decisions about one task are adjacent, and are redone together.
    undecided.dedup_by_key(|undecided| undecided.subject);
    undecided.retain(|undecided| {
        let is_late = now.since(undecided.wake_at) > late_after();
        if is_late {
            late.push(*undecided);
        }
        !is_late
    });
    let first_due = undecided.iter().map(|undecided| undecided.wake_at).fold(now, Timestamp::min);
    let tasks: Vec<TaskId> = undecided.iter().filter_map(|undecided| undecided.subject.task()).collect();
    for state in view.tasks(&tasks)?.into_iter().flatten() {
        let lines = decide_task(context, &view, &state, None, now)?.lines;
        if lines.is_empty() {
            rearm(&state, None, now, window);
        }
        fires.extend(lines);
    }
    for undecided in undecided {
        if let Subject::Retry(run, token) = undecided.subject {
            attempts.extend(decide_retry(context, &view, undecided.wake_at, run, token, now)?);
        }
    }
    let info = DecisionInfo { wake_at: first_due, decided_at, urgent: true };
    proposals.attempt(attempts, info);
    proposals.fire(fires, info);
    Ok(late)
}

/// Decides an on-time occurrence of an active task, if that needs no read from the store.
fn decide_without_read(context: &Context, task: TaskId, timer: &TaskTimer) -> Option<FireItem> {
    match timer.period {
        _ if timer.one_shot => Some(fire(task, timer, None)),
        Some(period) => Some(fire(task, timer, following(timer.next, period))),
        None => {
            let compiled = context.plans.cached(task, timer.version)?;
            (!compiled.needs_row(timer.next.scheduled_at)).then(|| fire_by_plan(task, timer, &compiled.plan))
        }
    }
}

/// Returns whether no later occurrence is due. If one is, it must share the entry: the next timer is armed only by the
/// commit, so a task whose period is shorter than a commit would fall further and further behind.
fn is_last_due(line: &FireItem, now: Timestamp) -> bool {
    line.next.is_none_or(|next| next.due_at > now)
}

fn fire_by_plan(task: TaskId, timer: &TaskTimer, plan: &Plan) -> FireItem {
    let next = plan.next(timer.next.scheduled_at);
    FireItem { offsets: zone_data::offsets(plan, next), ..fire(task, timer, next) }
}

fn fire(task: TaskId, timer: &TaskTimer, next: Option<Next>) -> FireItem {
    let scheduled_at = timer.next.scheduled_at;
    FireItem {
        task,
        version: timer.version,
        scheduled_at,
        decision: Decision::Fire,
        next,
        calendars: Default::default(),
        covered: Default::default(),
        offsets: Vec::new(),
    }
}

/// Loads the plans that the next timers need into the cache, in one batch.
fn prefetch_plans(
    context: &Context,
    view: &mut Option<View>,
    queue: &DueQueue,
    now: Timestamp,
) -> Result<(), StoreError> {
    let missing = queue.iter().take(knob!(PlansPerBatch, PLAN_BATCH)).filter_map(|(_, armed)| match armed {
        WheelTimer::Task(task, timer) => {
            let needs_plan = !timer.one_shot && timer.period.is_none() && !queue.is_for_backlog(timer.next.due_at, now);
            (needs_plan && context.plans.cached(*task, timer.version).is_none()).then_some(*task)
        }
        WheelTimer::Retry(..) | WheelTimer::Expire(_) | WheelTimer::Leases(_) => None,
    });
    let missing: Vec<TaskId> = missing.collect();
    if missing.len() > 1 {
        let view = view.get_or_insert_with(|| context.replica.store().view());
        context.plans.load(view, &missing)?;
    }
    Ok(())
}

/// Compiles the task's plan, then decides.
fn compile_and_decide(
    context: &Context,
    view: &View,
    task: TaskId,
    timer: &TaskTimer,
    now: Timestamp,
) -> Result<Vec<FireItem>, StoreError> {
    let Some(state) = view.task(task)?.filter(|state| state.version == timer.version) else { return Ok(Vec::new()) };
    match context.plans.get(view, &state) {
        Ok(compiled) => {
            let line = fire_by_plan(task, timer, &compiled.plan);
            if !compiled.needs_row(timer.next.scheduled_at) && is_last_due(&line, now) {
                return Ok(vec![line]);
            }
            Ok(decide_task(context, view, &state, Some(timer), now)?.lines)
        }
        Err(error) => skip_unusable(error),
    }
}

/// Decides all due occurrences of a task from its row. Decides nothing if `timer` is given and stale.
pub(crate) fn decide_task(
    context: &Context,
    view: &View,
    state: &TaskState,
    timer: Option<&TaskTimer>,
    now: Timestamp,
) -> Result<Decisions, StoreError> {
    let is_decidable = matches!(state.status, TaskStatus::Active | TaskStatus::Paused) && !state.is_held(view.level());
    if !is_current(state, timer) || !is_decidable {
        return Ok(Decisions::default());
    }
    match context.plans.get(view, state) {
        Ok(compiled) => Ok(decide(state, &compiled.spec, &compiled.plan, now, view.restored())),
        Err(error) => skip_unusable(error),
    }
}

/// Returns whether `timer` matches the task's current version and next occurrence. `None` always matches.
fn is_current(state: &TaskState, timer: Option<&TaskTimer>) -> bool {
    timer.is_none_or(|timer| state.version == timer.version && state.next == Some(timer.next))
}

/// Arms a task's timer again if it expired but is no longer due, because the clock went back. Ignores stale timers.
pub(crate) fn rearm(state: &TaskState, timer: Option<&TaskTimer>, now: Timestamp, window: &mut Window) {
    let next = state.next.filter(|next| next.due_at > now && is_current(state, timer));
    if let Some(next) = next {
        window.arm_task(state.id, next.due_at, TaskTimer::of(state, next));
    }
}

/// Decides a run timer that expired at `wake_at`. Returns `None` if the timer is stale.
pub(crate) fn decide_retry(
    context: &Context,
    view: &View,
    wake_at: Timestamp,
    run: RunId,
    token: Token,
    now: Timestamp,
) -> Result<impl DoubleEndedIterator<Item = AttemptItem> + use<>, StoreError> {
    // Leases have no run timer. A leased run gets here only when an earlier decision is redone.
    let expired_at = now.max(wake_at);
    let is_due = |row: &Run| {
        let is_late = row.expires_at().into_iter().chain(row.refusals_expire_at()).any(|at| at <= expired_at);
        row.retry_at.is_some() || row.waits_for_wakeup() || row.lease().is_some() || is_late || row.has_immediate_step()
    };
    let mut items = [None, None];
    if let Some(row) = view.run(run)?.filter(|row| row.token == token) {
        // The steps of a workflow run share the timer with its other purposes.
        let has_steps_due = view.workflow_wake_at(&row)?.is_some_and(|at| at <= expired_at);
        items[0] = has_steps_due.then_some(AttemptItem { run, expected: token, action: AttemptAction::Steps });
        if is_due(&row) {
            items[1] = next_action(context, view, &row, now, expired_at)?;
        }
    }
    Ok(items.into_iter().flatten())
}

/// Decides the runs whose leases end with this timer, skipping leases that were renewed since. Returns `None` while a
/// worker may still rely on one of them, or report its result: the whole timer must then be decided later.
pub(crate) fn decide_leases(
    context: &Context,
    view: &View,
    wake_at: Timestamp,
    position: LogPosition,
    now: Timestamp,
) -> Result<Option<Vec<AttemptItem>>, StoreError> {
    let mut lines = Vec::new();
    let runs = view.lease_timer_runs(TimerKey { wake_at, timer: Timer::Leases(position) })?;
    // The clock may have gone back since the timer expired. `apply` arms again what is not due by the log's time.
    let has_ended = |run: &Run| run.lease().is_some_and(|lease| lease.until <= now.max(wake_at));
    for run in view.live_among(&runs)?.iter().filter(|run| has_ended(run)) {
        if run.lease().is_some_and(|lease| worker_may_hold(context, lease) || awaits_result(context, run, lease, now)) {
            return Ok(None);
        }
        lines.extend(next_action(context, view, run, now, now)?);
    }
    Ok(Some(lines))
}

/// Returns whether a worker may still rely on a lease that has ended by the log's time. Workers measure elapsed time,
/// so a lease granted before the wall clock jumped ahead keeps its full length for them. Heartbeat responses may have
/// reported a timeout since, so the whole allowed interval between heartbeats counts.
fn worker_may_hold(context: &Context, lease: &Lease) -> bool {
    let distrusted_until = context.replica.clock_distrusted_until().filter(|_| !planted!(JumpEndsLeases));
    let max_silence = lease.max_silence(knob!(ConfirmWithin, limits::CONFIRM_WITHIN)).to_std();
    distrusted_until.is_some_and(|until| context.clock.instant() < until + max_silence)
}

/// Returns whether an attempt that is past its timeout may have ended in time, while no leader could take its result. Its
/// worker gets one lease from the start of this term to report. A deadline and a cancellation do not wait.
fn awaits_result(context: &Context, run: &Run, lease: &Lease, now: Timestamp) -> bool {
    let started_at = run.details.starts.last().map_or(lease.renewed_at, |start| start.at);
    let spans_outage = started_at < context.leader_since && now < context.leader_since.saturating_add(lease.period);
    // No worker keeps a result longer. This also ends the wait if one leader follows another.
    let may_have_result = now < lease.until.saturating_add(limits::LEASE_MAX);
    let is_cancelled = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
    let is_past_deadline = run.ends_by().is_some_and(|deadline| deadline <= now);
    let has_timed_out = lease.confirmed && lease.ends_at_timeout();
    has_timed_out && spans_outage && may_have_result && !is_cancelled && !is_past_deadline
}

/// Decides the next action for a run whose timer is due: start an attempt, end a worker's attempt, create child runs,
/// or start successors.
fn next_action(
    context: &Context,
    view: &View,
    row: &Run,
    now: Timestamp,
    expired_at: Timestamp,
) -> Result<Option<AttemptItem>, StoreError> {
    let lease = row.lease();
    let line = |action| Some(AttemptItem { run: row.id, expected: row.token, action });
    if row.has_pending_parts() {
        return Ok(line(AttemptAction::Parts));
    }
    if row.is_on_end_due() {
        return Ok(line(AttemptAction::Follow));
    }
    let Some(spec) = view.run_spec(row)? else {
        tracing::error!(run = %row.id, task = %row.task, "the run's task version no longer exists; ending the run");
        return Ok(line(if lease.is_some() { AttemptAction::GiveUp } else { AttemptAction::Expire }));
    };
    let action = match lease {
        // This decision was first made before or during the clock jump.
        Some(lease) if worker_may_hold(context, lease) => AttemptAction::Extend,
        // The worker's heartbeats may have gone to the previous leader, or to no leader.
        Some(lease) if !lease.ends_at_timeout() && lease.renewed_at < context.leader_since => AttemptAction::Extend,
        Some(lease) => after_lease(row, lease, &spec, now, seam::rng().next_u64()),
        None if row.expires_at().is_some_and(|at| at <= expired_at) => AttemptAction::Expire,
        None => when_due(row, &spec, now),
    };
    context.metrics.retries.inc_by(u64::from(action == AttemptAction::Retry));
    Ok(line(action))
}

/// Logs an unusable definition and leaves its task undecided. Only a storage error stops the node.
fn skip_unusable<T: Default>(error: PlanError) -> Result<T, StoreError> {
    match error {
        PlanError::Store(error) => Err(error),
        error => {
            tracing::error!(%error, "cannot schedule a task: this build cannot use its definition");
            Ok(T::default())
        }
    }
}

#[cfg(test)]
#[path = "decide_tests.rs"]
mod tests;
