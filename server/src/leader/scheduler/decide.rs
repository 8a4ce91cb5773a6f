//! Turns expired timers into decisions.
//!
//! A timer that is on time, or overdue by no more than its task's grace, takes the fast path: one-shot and fixed-period
//! tasks fire without reading a row, and others need only their compiled plan. A later timer, like that of a task with
//! calendars, is decided from the task's row, by its catch-up policy. A timer that an outage has made later still goes to
//! the backlog, so that it never delays those that are on time (P8).

use campanile_model::{
    AttemptAction, AttemptItem, CatchUpPolicy, Decision, FireItem, Lease, LogPosition, Next, Run, RunId, TaskId,
    TaskState, TaskStatus, Timer, Timestamp, Token, limits,
};
use campanile_seam::{self as seam, knob, planted};
use campanile_store::{StoreError, TaskTimer, TimerKey, View};
use campanile_timer::following;
use rand::Rng;

use super::Context;
use super::busy_period::late_after;
use super::due_queue::{DueQueue, Expired};
use super::proposals::{DecisionInfo, Proposals, Redo, Subject};
use super::window::{WheelTimer, Window};
use crate::definition::plan_cache::PlanError;
use crate::policy::attempt::{after_lease, when_due};
use crate::policy::occurrence::{Decisions, decide};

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
                if !timer.paused && now.since(timer.next.due_at) <= timer.grace && !is_in_gap(context, &timer) =>
            {
                if let Some(line) = decide_without_read(context, task, &timer) {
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
    let (now, decided_at) = (context.clock.now(), context.clock.instant());
    let view = context.replica.store().view();
    let (mut late, mut fires, mut attempts) = (Vec::new(), Vec::new(), Vec::new());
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
    let next = match timer.period {
        _ if timer.one_shot => None,
        Some(period) => following(timer.next, period),
        None => {
            let compiled = context.plans.cached(task, timer.version);
            compiled.filter(|compiled| compiled.plan.calendar_change().is_none())?.plan.next(timer.next.scheduled_at)
        }
    };
    Some(fire(task, timer, next))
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
        Ok(compiled) if compiled.plan.calendar_change().is_some() => {
            Ok(decide_task(context, view, &state, Some(timer), now)?.lines)
        }
        Ok(compiled) => Ok(vec![fire(task, timer, compiled.plan.next(timer.next.scheduled_at))]),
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
        Ok(compiled) => Ok(decide(state, &compiled.spec, &compiled.plan, now, view.restored(), view.level())),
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
        let is_late = row.expires_at().is_some_and(|at| at <= expired_at);
        row.retry_at.is_some() || row.waits_for_rate() || row.lease().is_some() || is_late || row.has_immediate_step()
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
/// worker may still rely on one of them: the whole timer must then be decided later.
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
        if run.lease().is_some_and(|lease| worker_may_hold(context, lease)) {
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
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use campanile_model::*;

    use super::super::testing::{decide_all, drain_commands, leader_context};
    use super::*;
    use crate::testing::{OneNode, at, named, queue_task, webhook};

    /// Returns the attempt actions that are due, without consecutive duplicates.
    fn actions(context: &Context) -> Vec<AttemptAction> {
        let lines = decide_all(context).0.into_iter().flat_map(|command| match command {
            Command::Attempts { lines } => lines,
            command => panic!("{command:?}"),
        });
        let mut actions: Vec<AttemptAction> = lines.map(|line| line.action).collect();
        actions.dedup();
        actions
    }

    /// Returns timers of `count` tasks, all due at once. The tasks need not exist.
    fn burst(count: u64, due: Timestamp) -> Vec<Expired> {
        let next = Next { scheduled_at: due, due_at: due };
        let timer = TaskTimer { version: 1, next, one_shot: true, period: None, paused: false, grace: Millis(0) };
        (0..count).map(|task| (due, WheelTimer::Task(TaskId(task), timer))).collect()
    }

    /// Returns the tasks decided until the proposal queue is full or the throttle pauses.
    fn decided_tasks(context: &Context, queue: &mut DueQueue, now: Timestamp) -> Vec<TaskId> {
        let mut proposals = Proposals::default();
        assert!(decide_expired(context, queue, now, &mut proposals).unwrap().is_empty());
        let lines = drain_commands(context, &mut proposals).into_iter().flat_map(|command| match command {
            Command::Fire { lines } => lines,
            command => panic!("{command:?}"),
        });
        lines.map(|line| line.task).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn due_timer_fires_and_names_the_next_occurrence() {
        let node = OneNode::start().await;
        let every = Schedule::Every(Millis::from_secs(60));
        let cron = Schedule::Cron { expression: "* * * * *".into(), time_zone: "UTC".into(), dst: Dst::default() };
        let next = Some(Next { scheduled_at: at(120), due_at: at(120) });
        let mut lines = Vec::new();
        for (name, schedule, next) in
            [("every", every, next), ("once", Schedule::At(at(60)), None), ("cron", cron, next)]
        {
            let task = node.put(name, webhook(vec![schedule])).await;
            lines.push(FireItem {
                task,
                version: 1,
                scheduled_at: at(60),
                decision: Decision::Fire,
                next,
                calendars: Default::default(),
                covered: Default::default(),
            });
        }
        let context = leader_context(&node);
        node.clock.shift(59_999);
        assert_eq!(decide_all(&context), (Vec::new(), 0));
        node.clock.shift(60_000);
        let fire = Command::Fire { lines };
        assert_eq!(decide_all(&context), (vec![fire.clone()], 0));
        assert_eq!(node.write(fire).await, Reply::Lines { done: 3 });
        for again in decide_all(&context).0 {
            assert_eq!(node.write(again).await, Reply::Lines { done: 0 }, "the timers are stale");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn occurrences_of_a_paused_task_are_skipped_in_one_item() {
        let node = OneNode::start().await;
        let task = node.put("a", webhook(vec![Schedule::Every(Millis(100))])).await;
        node.write(Command::PauseTask(PauseTask { task: named("a"), if_version: None, author: None })).await;
        node.clock.shift(5000);
        let lines = decide_all(&leader_context(&node)).0.into_iter().flat_map(|command| match command {
            Command::Fire { lines } => lines,
            command => panic!("{command:?}"),
        });
        let lines: Vec<FireItem> = lines.collect();
        // The timer armed before the pause has expired too, and decides nothing.
        let decision = Decision::Lapse { last: at(5), count: 50, reason: Reason::Paused };
        let next_at = at(5).saturating_add(Millis(100));
        let next = Some(Next { scheduled_at: next_at, due_at: next_at });
        let scheduled_at = at(0).saturating_add(Millis(100));
        assert_eq!(
            lines.last(),
            Some(&FireItem {
                task,
                version: 1,
                scheduled_at,
                decision,
                next,
                calendars: Default::default(),
                covered: Default::default(),
            })
        );
        assert_eq!(node.write(Command::Fire { lines }).await, Reply::Lines { done: 1 });
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn late_timer_follows_its_policy_then_goes_to_the_backlog() {
        let node = OneNode::start().await;
        let (grace, window) = (Millis::from_secs(1), Millis::from_hours(1));
        let catch_up = CatchUp { grace, window, policy: CatchUpPolicy::Skip };
        node.put("a", TaskSpec { catch_up, ..webhook(vec![Schedule::At(at(10))]) }).await;
        let skipped = Some(Decision::Lapse { last: at(10), count: 1, reason: Reason::PolicySkip });
        let fires = Some(Decision::Fire);
        for (late, decision) in [(0, fires), (1000, fires), (1001, skipped), (10_000, skipped), (10_001, None)] {
            node.clock.shift(10_000 + late);
            let (commands, left) = decide_all(&leader_context(&node));
            let decided = commands.first().map(|command| match command {
                Command::Fire { lines } => lines[0].decision,
                command => panic!("{command:?}"),
            });
            assert_eq!((decided, left), (decision, usize::from(decision.is_none())), "{late} ms late");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn throttle_does_not_cause_misfires() {
        let node = OneNode::start().await;
        let context = leader_context(&node);
        let (skip, fire) = (CatchUpPolicy::Skip, CatchUpPolicy::FireAll);
        for (name, policy, window, expected) in [
            ("a", skip, 3600, [false, true, true]),
            ("b", fire, 3600, [false; 3]),
            ("c", fire, 12, [false, false, true]),
        ] {
            let catch_up = CatchUp { grace: Millis::from_secs(10), window: Millis::from_secs(window), policy };
            let task = node.put(name, TaskSpec { catch_up, ..webhook(vec![Schedule::At(at(10))]) }).await;
            let state = node.replica.store().view().task(task).expect("a disk").expect("the task exists");
            let next = state.next.expect("the task has a next occurrence");
            let expired = (at(10), WheelTimer::Task(task, TaskTimer::of(&state, next)));
            let misfires_soon =
                |secs| is_about_to_misfire(&context, &mut None, Some(&expired), at(secs)).expect("a disk");
            assert_eq!([misfires_soon(14), misfires_soon(16), misfires_soon(17)], expected, "{name}");
            assert_eq!(misfires_soon(15), policy == skip, "{name}: half of its grace has passed");
            if policy == skip {
                let mut queue = DueQueue::new(at(15));
                queue.extend([vec![expired], burst(3000, at(15))].concat(), at(15));
                queue.throttle.record_overtake(context.clock.instant() + Duration::from_secs(3600));
                assert_eq!(decided_tasks(&context, &mut queue, at(15)), [task], "the others wait");
            }
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn burst_pauses_after_an_overtake_and_after_each_batch() {
        let node = OneNode::start().await;
        let (context, latency) = (leader_context(&node), Duration::from_millis(50));
        let mut queue = DueQueue::new(at(1));
        queue.extend(burst(3000, at(1)), at(1));
        queue.extend(burst(3001, at(1)).split_off(3000), at(1));
        queue.throttle.record_latency(latency);
        assert_eq!(decided_tasks(&context, &mut queue, at(1)), [TaskId(3000)]);

        let (start, mut queue) = (context.clock.instant(), DueQueue::new(at(1)));
        queue.extend(burst(3000, at(1)), at(1));
        // Keep the throttle on for an hour. One batch has been decided, and its pause is over.
        queue.throttle.record_overtake(start + Duration::from_secs(3600));
        (0..100).for_each(|_| queue.throttle.record_decision(start));
        queue.throttle.record_latency(latency);
        assert_eq!(decided_tasks(&context, &mut queue, at(1)).len(), 100);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_retry_is_made_when_it_is_due_and_not_after_the_deadline() {
        let node = OneNode::start().await;
        node.put("a", TaskSpec { deadline: Some(Millis::from_secs(30)), ..webhook(Vec::new()) }).await;
        let run = node.trigger("a").await;
        node.end(run, Outcome::Retry { after: Millis::from_secs(10), timed_out: false }).await;
        let expected = node.run(run).token;
        let (retry, expire) = (Some(AttemptAction::Retry), Some(AttemptAction::Expire));
        for (millis, action) in [(9999, None), (10_000, retry), (30_000, retry), (30_001, expire)] {
            node.clock.shift(millis);
            let lines = action.map(|action| vec![AttemptItem { run, expected, action }]);
            let commands: Vec<Command> = lines.into_iter().map(|lines| Command::Attempts { lines }).collect();
            assert_eq!(decide_all(&leader_context(&node)), (commands, 0), "after {millis} ms");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unclaimed_run_expires_after_start_by() {
        let node = OneNode::start().await;
        node.put("a", TaskSpec { start_by: Some(Millis::from_secs(5)), ..queue_task() }).await;
        node.trigger("a").await;
        for (millis, expected) in [(5000, vec![]), (5001, vec![AttemptAction::Expire])] {
            node.clock.shift(millis);
            assert_eq!(actions(&leader_context(&node)), expected, "after {millis} ms");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lease_expiry_depends_on_heartbeats_and_leader_changes() {
        let node = OneNode::start().await;
        node.put("a", queue_task()).await;
        let run = node.trigger("a").await;
        let worker = WorkerName { namespace: "default".into(), name: "w".into() };
        let (queues, lease, about) = (vec!["mail".into()], Millis::from_secs(30), AboutWorker::default());
        let claim = Claim { worker: worker.clone(), id: None, queues, max: 1, lease, about };
        node.write(Command::Claim(Box::new(claim))).await;
        let context = leader_context(&node);
        let leading_since = |secs| Context { leader_since: at(secs), ..Context::clone(&context) };
        node.clock.shift(5000);
        assert_eq!(actions(&context), []);
        node.clock.shift(6000);
        assert_eq!(actions(&context), [AttemptAction::Return], "the worker never confirmed the claim");
        assert_eq!(actions(&leading_since(0)), [AttemptAction::Return]);
        assert_eq!(actions(&leading_since(1)), [AttemptAction::Extend], "the lease was granted under another leader");
        let lines = vec![HeartbeatItem { run, token: node.run(run).token, progress: None, checkpoint: None }];
        node.write(Command::Beat(Box::new(Beat { worker, lines }))).await;
        node.clock.shift(36_000);
        assert_eq!(actions(&context), [], "the lease was renewed");
        node.clock.shift(37_000);
        assert_eq!(actions(&context), [AttemptAction::Repeat]);
        assert_eq!(actions(&leading_since(7)), [AttemptAction::Extend]);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn child_runs_and_successors_start_at_once() {
        let node = OneNode::start().await;
        node.put("whole", TaskSpec { shards: Some(2), ..webhook(Vec::new()) }).await;
        node.put("followed", TaskSpec { on_end: Some("whole".into()), ..webhook(Vec::new()) }).await;
        node.trigger("whole").await;
        let run = node.trigger("followed").await;
        node.end(run, Outcome::Succeeded).await;
        assert_eq!(actions(&leader_context(&node)), [AttemptAction::Parts, AttemptAction::Follow]);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn uncommitted_fire_is_redone_from_the_current_state() {
        let node = OneNode::start().await;
        let mut tasks = Vec::new();
        for secs in [2, 8, 20] {
            tasks.push(node.put(&format!("at-{secs}"), webhook(vec![Schedule::At(at(secs))])).await);
        }
        node.clock.shift(15_000);
        let mut window = Window::new(at(15));
        window.fill(&node.replica.store().view(), at(15), at(15), 0).unwrap();
        assert_eq!(window.advance(at(20)).len(), 1, "the last timer expired, then the clock was set back");
        let undecided = |secs, index: usize| Redo { wake_at: at(secs), subject: Subject::Task(tasks[index]) };
        let all = vec![undecided(2, 0), undecided(8, 1), undecided(8, 1), undecided(20, 2)];
        let (context, mut proposals) = (leader_context(&node), Proposals::default());
        let line = |task| {
            let (version, scheduled_at, decision) = (1, at(8), Decision::Fire);
            FireItem {
                task,
                version,
                scheduled_at,
                decision,
                next: None,
                calendars: Default::default(),
                covered: Default::default(),
            }
        };
        proposals.fire(
            [line(TaskId(7))],
            DecisionInfo { wake_at: at(15), decided_at: context.clock.instant(), urgent: false },
        );
        let late = decide_again(&context, all, &mut proposals, &mut window).unwrap();
        assert_eq!(late, [undecided(2, 0)], "the oldest goes to the backlog");
        assert_eq!(proposals.first_due(), Some(at(8)));
        let lines = vec![line(tasks[1]), line(TaskId(7))];
        assert_eq!(
            drain_commands(&context, &mut proposals),
            [Command::Fire { lines }],
            "the redone decision goes first"
        );
        assert_eq!(window.advance(at(20)).len(), 1, "the timer is armed again");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn uncommitted_retry_is_redone_from_the_current_state() {
        let node = OneNode::start().await;
        node.put("a", webhook(Vec::new())).await;
        let run = node.trigger("a").await;
        node.end(run, Outcome::Retry { after: Millis::from_secs(10), timed_out: false }).await;
        node.clock.shift(12_000);
        let (context, expected) = (leader_context(&node), node.run(run).token);
        let lines = vec![AttemptItem { run, expected, action: AttemptAction::Retry }];
        let earlier = Token(expected.0 - 1);
        for (token, commands) in [(expected, vec![Command::Attempts { lines }]), (earlier, Vec::new())] {
            let (mut proposals, mut window) = (Proposals::default(), Window::new(at(12)));
            let undecided = vec![Redo { wake_at: at(10), subject: Subject::Retry(run, token) }];
            assert_eq!(decide_again(&context, undecided, &mut proposals, &mut window).unwrap(), []);
            assert_eq!(drain_commands(&context, &mut proposals), commands);
        }
        assert_eq!(context.metrics.retries.get(), 1);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_timer_of_an_earlier_definition_decides_nothing() {
        let node = OneNode::start().await;
        let every_minute = |timeout| {
            let (expression, time_zone) = ("* * * * *".into(), "UTC".into());
            let schedule = Schedule::Cron { expression, time_zone, dst: Dst::default() };
            let catch_up = CatchUp { grace: Millis::from_secs(1), ..CatchUp::default() };
            TaskSpec { timeout: Millis::from_secs(timeout), catch_up, ..webhook(vec![schedule]) }
        };
        let id = node.put("a", every_minute(1)).await;
        let timer = || {
            let state = node.replica.store().view().task(id).unwrap().expect("the task exists");
            TaskTimer::of(&state, state.next.expect("the task fires every minute"))
        };
        let old = timer();
        let (task, spec, mode, begins) = (named("a"), every_minute(2), PutMode::Upsert, TaskStatus::Active);
        let put =
            PutTask { task, spec, mode, begins, idempotency: None, prepared: None, author: None, rollback_of: None };
        node.write(Command::PutTask(Box::new(put))).await;
        for (case, now) in [("on time", at(60)), ("late", at(65))] {
            for (timer, expected) in [(old, 0), (timer(), 1)] {
                let context = Context { plans: Arc::default(), ..leader_context(&node) };
                let (mut queue, mut proposals) = (DueQueue::new(now), Proposals::default());
                queue.extend(vec![(at(60), WheelTimer::Task(id, timer))], now);
                decide_expired(&context, &mut queue, now, &mut proposals).unwrap();
                assert_eq!(drain_commands(&context, &mut proposals).len(), expected, "{case}: {timer:?}");
            }
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_current_future_timers_are_rearmed() {
        let node = OneNode::start().await;
        let id = node.put("a", webhook(vec![Schedule::At(at(20))])).await;
        let view = node.replica.store().view();
        let state = view.task(id).unwrap().expect("the task exists");
        let current = TaskTimer::of(&state, state.next.expect("the task has a next occurrence"));
        let old = TaskTimer { version: 0, ..current };
        for (timer, secs, expected) in [(None, 19, 1), (None, 20, 0), (Some(current), 19, 1), (Some(old), 19, 0)] {
            let mut window = Window::new(at(0));
            window.fill(&view, at(0), at(0), 0).unwrap();
            let read = window.len();
            rearm(&state, timer.as_ref(), at(secs), &mut window);
            assert_eq!(window.len() - read, expected, "second {secs}, {timer:?}");
        }
        node.stop().await;
    }

    #[test]
    fn only_a_failing_disk_stops_the_node() {
        let damaged = PlanError::Store(StoreError::Corrupt("a row".into()));
        assert!(skip_unusable::<Option<FireItem>>(damaged).is_err());
        let unknown = PlanError::Missing { task: TaskId(1), version: 1 };
        assert_eq!(skip_unusable::<Option<FireItem>>(unknown).unwrap(), None);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn timers_stay_queued_when_the_proposal_queue_is_full() {
        let node = OneNode::start().await;
        let (context, mut proposals, mut queue) = (leader_context(&node), Proposals::default(), DueQueue::new(at(1)));
        queue.extend(burst(5000, at(1)), at(1));
        assert!(decide_expired(&context, &mut queue, at(1), &mut proposals).unwrap().is_empty());
        assert!(!proposals.has_capacity(false) && !queue.is_empty());
        let decided = drain_commands(&context, &mut proposals).into_iter().map(|command| match command {
            Command::Fire { lines } => lines.len(),
            command => panic!("{command:?}"),
        });
        assert_eq!(decided.sum::<usize>() + queue.len(), 5000, "no timer is lost");
        node.stop().await;
    }
}
