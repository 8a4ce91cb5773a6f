//! Timers that ring become decisions.
//!
//! What is on time, or overdue by no more than its task's grace, takes the short way: a one-shot, and a task that recurs
//! after always the same time, fire without reading a row; others need only their compiled plan. What is later is
//! decided from its row by the task's policies; what is later still goes to the backlog, so that it never comes ahead of
//! what is on time (P8).

use campanile_model::{
    AttemptAction, AttemptLine, CatchUpPolicy, Decision, FireLine, Lease, LogPlace, Millis, Next, Run, RunId, TaskId,
    TaskState, TaskStatus, Timer, Timestamp, Token, limits,
};
use campanile_seam::{self as seam, bound, planted};
use campanile_store::{StoreError, TaskTimer, TimerKey, View};
use campanile_timer::following;
use rand::Rng;

use super::Context;
use super::proposals::{Made, Of, Proposals, Undecided};
use super::rung::{Rang, Rung};
use super::window::{Armed, Window};
use crate::plans::PlanError;
use crate::policy::attempt::{after_lease, when_due};
use crate::policy::occurrence::{Decided, decide};

/// Overdue by more than this: the backlog's.
pub(crate) fn late_after() -> Millis {
    bound!(LateAfter, Millis::from_secs(10))
}

/// Plans read together. Far fewer than are kept.
const PLAN_AT_ONCE: usize = 512;

/// Decides what has rung, as far as there is room for decisions. Returns what is too late to be decided here, or too early,
/// and removals that find no room.
pub(crate) fn ring(
    context: &Context,
    rung: &mut Rung,
    now: Timestamp,
    proposals: &mut Proposals,
) -> Result<Vec<Rang>, StoreError> {
    let mut late = Vec::new();
    let mut view = None;
    let decided_at = context.clock.instant();
    for place in 0.. {
        let first = rung.passes();
        let waits = !rung.pause(decided_at).is_zero();
        if !proposals.has_room(first) || (waits && !is_pressed(context, &mut view, rung.iter().next(), now)?) {
            break;
        }
        if place % bound!(PlansTogether, PLAN_AT_ONCE) == 0 {
            plan_together(context, &mut view, rung, now)?;
        }
        let Some((wake_at, armed)) = rung.pop() else { break };
        if matches!(armed, Armed::Task(_, timer) if now.since(timer.next.due_at) > late_after()) {
            late.push((wake_at, armed));
            continue;
        }
        if first {
            rung.pace.passed(decided_at);
        } else {
            rung.pace.decided(decided_at);
        }
        let made = Made { of: wake_at, at: decided_at, first };
        match armed {
            // Of a paused task more may be due than the one that the timer names.
            Armed::Task(task, timer) if !timer.paused && now.since(timer.next.due_at) <= timer.grace => {
                let line = match on_time(context, task, &timer) {
                    Some(line) => Some(line),
                    None => {
                        let view = view.get_or_insert_with(|| context.replica.store().view());
                        plan_first(context, view, task, &timer)?
                    }
                };
                proposals.fire(line, made);
            }
            Armed::Task(task, timer) => {
                let view = view.get_or_insert_with(|| context.replica.store().view());
                if let Some(state) = view.task(task)? {
                    let decided = decide_task(context, view, &state, Some(&timer), now)?;
                    proposals.fire(decided.lines, made);
                }
            }
            Armed::Retry(run, token) => {
                let view = view.get_or_insert_with(|| context.replica.store().view());
                proposals.attempt(retry(context, view, (wake_at, run, token), now)?, made);
            }
            Armed::Expire(_) if proposals.room_for_expiries() == 0 => late.push((wake_at, armed)),
            Armed::Expire(task) => proposals.expire(task, wake_at),
            Armed::Leases(place) => {
                let view = view.get_or_insert_with(|| context.replica.store().view());
                match after_leases(context, view, wake_at, place, now)? {
                    Some(lines) => proposals.attempt(lines, made),
                    None => late.push((wake_at, armed)),
                }
            }
        }
    }
    Ok(late)
}

/// Whether the next one of a flood is not to wait for others, because it would soon be too late to fire.
fn is_pressed(
    context: &Context,
    view: &mut Option<View>,
    next: Option<&Rang>,
    now: Timestamp,
) -> Result<bool, StoreError> {
    let Some((_, Armed::Task(task, timer))) = next else { return Ok(false) };
    let soon = now.since(timer.next.due_at).0 * 2;
    if timer.paused || soon < timer.grace.0 {
        return Ok(false);
    }
    let view = view.get_or_insert_with(|| context.replica.store().view());
    let spec = view.spec(*task, timer.version)?;
    Ok(spec.is_some_and(|spec| spec.catch_up.policy == CatchUpPolicy::Skip || spec.catch_up.window.0 < soon))
}

/// Decides anew what was decided and not committed in time: all that is due of its tasks by now. Returns what is too
/// late to be decided here.
pub(crate) fn decide_again(
    context: &Context,
    mut undecided: Vec<Undecided>,
    proposals: &mut Proposals,
    window: &mut Window,
) -> Result<Vec<Undecided>, StoreError> {
    let (now, decided_at) = (context.clock.now(), context.clock.instant());
    let view = context.replica.store().view();
    let (mut late, mut fires, mut attempts) = (Vec::new(), Vec::new(), Vec::new());
    // The decisions about one task are neighbours, and are made anew together.
    undecided.dedup_by_key(|undecided| undecided.of);
    undecided.retain(|undecided| {
        let is_late = now.since(undecided.wake_at) > late_after();
        if is_late {
            late.push(*undecided);
        }
        !is_late
    });
    let first_due = undecided.iter().map(|undecided| undecided.wake_at).fold(now, Timestamp::min);
    let tasks: Vec<TaskId> = undecided.iter().filter_map(|undecided| undecided.of.task()).collect();
    for state in view.tasks(&tasks)?.into_iter().flatten() {
        let lines = decide_task(context, &view, &state, None, now)?.lines;
        if lines.is_empty() {
            arm_again(&state, None, now, window);
        }
        fires.extend(lines);
    }
    for undecided in undecided {
        if let Of::Retry(run, token) = undecided.of {
            attempts.extend(retry(context, &view, (undecided.wake_at, run, token), now)?);
        }
    }
    let made = Made { of: first_due, at: decided_at, first: true };
    proposals.attempt(attempts, made);
    proposals.fire(fires, made);
    Ok(late)
}

/// The decision about an occurrence that is on time and of a task that is not paused, if it can be made without reading.
fn on_time(context: &Context, task: TaskId, timer: &TaskTimer) -> Option<FireLine> {
    let next = match timer.period {
        _ if timer.one_shot => None,
        Some(period) => following(timer.next, period),
        None => context.plans.cached(task, timer.version)?.plan.next(timer.next.scheduled_at),
    };
    Some(fire(task, timer, next))
}

fn fire(task: TaskId, timer: &TaskTimer, next: Option<Next>) -> FireLine {
    let scheduled_at = timer.next.scheduled_at;
    FireLine { task, version: timer.version, scheduled_at, decision: Decision::Fire, next }
}

/// Puts the plans at hand that the next timers need.
fn plan_together(context: &Context, view: &mut Option<View>, rung: &Rung, now: Timestamp) -> Result<(), StoreError> {
    let missing = rung.iter().take(bound!(PlansTogether, PLAN_AT_ONCE)).filter_map(|(_, armed)| match armed {
        Armed::Task(task, timer) => {
            let wanted = !timer.one_shot && timer.period.is_none() && now.since(timer.next.due_at) <= late_after();
            (wanted && context.plans.cached(*task, timer.version).is_none()).then_some(*task)
        }
        Armed::Retry(..) | Armed::Expire(_) | Armed::Leases(_) => None,
    });
    let missing: Vec<TaskId> = missing.collect();
    if missing.len() > 1 {
        let view = view.get_or_insert_with(|| context.replica.store().view());
        context.plans.load(view, &missing)?;
    }
    Ok(())
}

/// Compiles the task's plan, then decides.
fn plan_first(context: &Context, view: &View, task: TaskId, timer: &TaskTimer) -> Result<Option<FireLine>, StoreError> {
    let Some(state) = view.task(task)?.filter(|state| state.version == timer.version) else { return Ok(None) };
    match context.plans.of(view, &state) {
        Ok(planned) => Ok(Some(fire(task, timer, planned.plan.next(timer.next.scheduled_at)))),
        Err(error) => unusable(error),
    }
}

/// Decides all that is due of a task, from its row in this view. Nothing, if there is a timer and it is stale.
pub(crate) fn decide_task(
    context: &Context,
    view: &View,
    state: &TaskState,
    timer: Option<&TaskTimer>,
    now: Timestamp,
) -> Result<Decided, StoreError> {
    let is_decided = matches!(state.status, TaskStatus::Active | TaskStatus::Paused) && !state.is_held(view.level());
    if !is_current(state, timer) || !is_decided {
        return Ok(Decided::default());
    }
    match context.plans.of(view, state) {
        Ok(planned) => Ok(decide(state, &planned.spec, &planned.plan, now)),
        Err(error) => unusable(error),
    }
}

/// Whether a timer is the task's, and not of an earlier occurrence or definition. No timer stands for whatever it has.
fn is_current(state: &TaskState, timer: Option<&TaskTimer>) -> bool {
    timer.is_none_or(|timer| state.version == timer.version && state.next == Some(timer.next))
}

/// A timer that rang and is not due any more, because the clock has gone back, is to ring again. Others are stale.
pub(crate) fn arm_again(state: &TaskState, timer: Option<&TaskTimer>, now: Timestamp, window: &mut Window) {
    let next = state.next.filter(|next| next.due_at > now && is_current(state, timer));
    if let Some(next) = next {
        window.arm_task(state.id, next.due_at, TaskTimer::of(state, next));
    }
}

/// The attempt a retry timer asks for that rang at `wake_at`. None, if the timer is stale.
pub(crate) fn retry(
    context: &Context,
    view: &View,
    (wake_at, run, token): (Timestamp, RunId, Token),
    now: Timestamp,
) -> Result<Option<AttemptLine>, StoreError> {
    // A lease has no such timer: one that comes here has been decided before, and is to be decided anew.
    let rang_at = now.max(wake_at);
    let is_due = |row: &Run| {
        let is_late = row.given_up_at().is_some_and(|at| at <= rang_at);
        row.retry_at.is_some() || row.is_slowed() || row.lease().is_some() || is_late || row.goes_on_by_itself()
    };
    let row = view.run(run)?.filter(|row| row.token == token && is_due(row));
    row.map_or(Ok(None), |row| following_attempt(context, view, &row, (now, rang_at)))
}

/// What becomes of the runs whose leases end with a timer, those that were renewed since aside. `None` while a worker may
/// still count on one of them: then all of this is to be decided later.
pub(crate) fn after_leases(
    context: &Context,
    view: &View,
    wake_at: Timestamp,
    place: LogPlace,
    now: Timestamp,
) -> Result<Option<Vec<AttemptLine>>, StoreError> {
    let mut lines = Vec::new();
    let runs = view.leases_ending(TimerKey { wake_at, timer: Timer::Leases(place) })?;
    // The clock may have gone back since it rang: by its own time, the log arms again what is not due.
    let has_ended = |run: &Run| run.lease().is_some_and(|lease| lease.until <= now.max(wake_at));
    for run in view.live_among(&runs)?.iter().filter(|run| has_ended(run)) {
        if run.lease().is_some_and(|lease| is_counted_on(context, lease)) {
            return Ok(None);
        }
        lines.extend(following_attempt(context, view, run, (now, now))?);
    }
    Ok(Some(lines))
}

/// Whether a worker may still count on a lease that is over by the log's time. Workers go by how much time has passed: if the
/// wall clock has jumped ahead, what they were given before lasts as long as it would have. Beats may have said since that
/// the attempt has taken too long, so all the time counts that a worker has from one to the next.
fn is_counted_on(context: &Context, lease: &Lease) -> bool {
    let distrusted_until = context.replica.clock_distrusted_until().filter(|_| !planted!(JumpEndsLeases));
    let lasts = lease.may_be_silent(bound!(ConfirmWithin, limits::CONFIRM_WITHIN)).to_std();
    distrusted_until.is_some_and(|until| context.clock.instant() < until + lasts)
}

/// What follows, now that it is due: the run's next attempt, the end of the one that a worker has, or whatever is to follow
/// the run.
fn following_attempt(
    context: &Context,
    view: &View,
    row: &Run,
    (now, rang_at): (Timestamp, Timestamp),
) -> Result<Option<AttemptLine>, StoreError> {
    let lease = row.lease();
    let line = |action| Some(AttemptLine { run: row.id, expected: row.token, action });
    if row.has_parts_to_go() {
        return Ok(line(AttemptAction::Parts));
    }
    if row.is_to_be_followed() {
        return Ok(line(AttemptAction::Follow));
    }
    let Some(spec) = view.spec(row.task, row.version)? else {
        tracing::error!(run = %row.id, task = %row.task, "a run's version is gone; it goes no further");
        return Ok(line(if lease.is_some() { AttemptAction::GiveUp } else { AttemptAction::Expire }));
    };
    let action = match lease {
        // This was decided before the clock jumped, or just then.
        Some(lease) if is_counted_on(context, lease) => AttemptAction::Extend,
        // The leader before may have heard its beats, or nobody.
        Some(lease) if !lease.is_last() && lease.renewed_at < context.began => AttemptAction::Extend,
        Some(lease) => after_lease(row, lease, &spec, now, seam::rng().next_u64()),
        None if row.given_up_at().is_some_and(|at| at <= rang_at) => AttemptAction::Expire,
        None => when_due(row, &spec, now),
    };
    context.metrics.retries.inc_by(u64::from(action == AttemptAction::Retry));
    Ok(line(action))
}

/// A definition this build cannot use leaves its task undecided, loudly; only a failing disk stops the node.
fn unusable<T: Default>(error: PlanError) -> Result<T, StoreError> {
    match error {
        PlanError::Store(error) => Err(error),
        error => {
            tracing::error!(%error, "a task cannot be decided");
            Ok(T::default())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use campanile_model::*;

    use super::super::testing::{conducting, proposed, ring_all};
    use super::*;
    use crate::testing::{OneNode, at, for_workers, named, webhook};

    /// What is to become of attempts, said once of each.
    fn actions(context: &Context) -> Vec<AttemptAction> {
        let lines = ring_all(context).0.into_iter().flat_map(|command| match command {
            Command::Attempts { lines } => lines,
            command => panic!("{command:?}"),
        });
        let mut actions: Vec<AttemptAction> = lines.map(|line| line.action).collect();
        actions.dedup();
        actions
    }

    /// Timers of so many tasks, due at one time. The tasks are not there, and nobody needs them to be.
    fn flood(count: u64, due: Timestamp) -> Vec<Rang> {
        let next = Next { scheduled_at: due, due_at: due };
        let timer = TaskTimer { version: 1, next, one_shot: true, period: None, paused: false, grace: Millis(0) };
        (0..count).map(|task| (due, Armed::Task(TaskId(task), timer))).collect()
    }

    /// The tasks that are decided while there is room.
    fn decided(context: &Context, rung: &mut Rung, now: Timestamp) -> Vec<TaskId> {
        let mut proposals = Proposals::default();
        assert!(ring(context, rung, now, &mut proposals).unwrap().is_empty());
        let lines = proposed(context, &mut proposals).into_iter().flat_map(|command| match command {
            Command::Fire { lines } => lines,
            command => panic!("{command:?}"),
        });
        lines.map(|line| line.task).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_is_due_is_decided_and_the_next_one_named() {
        let node = OneNode::start().await;
        let every = Schedule::Every(Millis::from_secs(60));
        let cron = Schedule::Cron { expression: "* * * * *".into(), time_zone: "UTC".into(), dst: Dst::default() };
        let next = Some(Next { scheduled_at: at(120), due_at: at(120) });
        let mut lines = Vec::new();
        for (name, schedule, next) in
            [("every", every, next), ("once", Schedule::At(at(60)), None), ("cron", cron, next)]
        {
            let task = node.put(name, webhook(vec![schedule])).await;
            lines.push(FireLine { task, version: 1, scheduled_at: at(60), decision: Decision::Fire, next });
        }
        let context = conducting(&node);
        node.clock.shift(59_999);
        assert_eq!(ring_all(&context), (Vec::new(), 0));
        node.clock.shift(60_000);
        let fire = Command::Fire { lines };
        assert_eq!(ring_all(&context), (vec![fire.clone()], 0));
        assert_eq!(node.write(fire).await, Reply::Lines { done: 3 });
        for again in ring_all(&context).0 {
            assert_eq!(node.write(again).await, Reply::Lines { done: 0 }, "the timers are stale");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_a_paused_task_was_due_lapses_in_one_line() {
        let node = OneNode::start().await;
        let task = node.put("a", webhook(vec![Schedule::Every(Millis(100))])).await;
        node.write(Command::PauseTask(PauseTask { task: named("a"), if_version: None })).await;
        node.clock.shift(5000);
        let lines = ring_all(&conducting(&node)).0.into_iter().flat_map(|command| match command {
            Command::Fire { lines } => lines,
            command => panic!("{command:?}"),
        });
        let lines: Vec<FireLine> = lines.collect();
        // Its timer of before the pause has rung as well, and decides nothing.
        let decision = Decision::Lapse { last: at(5), count: 50, reason: Reason::Paused };
        let in_a_while = at(5).saturating_add(Millis(100));
        let next = Some(Next { scheduled_at: in_a_while, due_at: in_a_while });
        let scheduled_at = at(0).saturating_add(Millis(100));
        assert_eq!(lines.last(), Some(&FireLine { task, version: 1, scheduled_at, decision, next }));
        assert_eq!(node.write(Command::Fire { lines }).await, Reply::Lines { done: 1 });
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_is_late_is_its_policys_business_and_then_the_backlogs() {
        let node = OneNode::start().await;
        let (grace, window) = (Millis::from_secs(1), Millis::from_hours(1));
        let catch_up = CatchUp { grace, window, policy: CatchUpPolicy::Skip };
        node.put("a", TaskSpec { catch_up, ..webhook(vec![Schedule::At(at(10))]) }).await;
        let skipped = Some(Decision::Lapse { last: at(10), count: 1, reason: Reason::PolicySkip });
        let fires = Some(Decision::Fire);
        for (late, decision) in [(0, fires), (1000, fires), (1001, skipped), (10_000, skipped), (10_001, None)] {
            node.clock.shift(10_000 + late);
            let (commands, left) = ring_all(&conducting(&node));
            let decided = commands.first().map(|command| match command {
                Command::Fire { lines } => lines[0].decision,
                command => panic!("{command:?}"),
            });
            assert_eq!((decided, left), (decision, usize::from(decision.is_none())), "{late} ms late");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_flood_is_not_held_back_until_it_lapses() {
        let node = OneNode::start().await;
        let context = conducting(&node);
        let (skip, fire) = (CatchUpPolicy::Skip, CatchUpPolicy::FireAll);
        for (name, policy, window, expected) in [
            ("a", skip, 3600, [false, true, true]),
            ("b", fire, 3600, [false; 3]),
            ("c", fire, 12, [false, false, true]),
        ] {
            let catch_up = CatchUp { grace: Millis::from_secs(10), window: Millis::from_secs(window), policy };
            let task = node.put(name, TaskSpec { catch_up, ..webhook(vec![Schedule::At(at(10))]) }).await;
            let state = node.replica.store().view().task(task).expect("a disk").expect("it is there");
            let next = state.next.expect("it is due once");
            let rang = (at(10), Armed::Task(task, TaskTimer::of(&state, next)));
            let pressed = |secs| is_pressed(&context, &mut None, Some(&rang), at(secs)).expect("a disk");
            assert_eq!([pressed(14), pressed(16), pressed(17)], expected, "{name}");
            assert_eq!(pressed(15), policy == skip, "{name}: half of its grace has passed");
            if policy == skip {
                let mut rung = Rung::new(at(15));
                rung.extend([vec![rang], flood(3000, at(15))].concat(), at(15));
                rung.pace.passed(context.clock.instant() + Duration::from_secs(3600));
                assert_eq!(decided(&context, &mut rung, at(15)), [task], "the others wait");
            }
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_flood_leaves_the_log_alone_after_who_passes_it_and_after_each_share() {
        let node = OneNode::start().await;
        let (context, took) = (conducting(&node), Duration::from_millis(50));
        let mut rung = Rung::new(at(1));
        rung.extend(flood(3000, at(1)), at(1));
        rung.extend(flood(3001, at(1)).split_off(3000), at(1));
        rung.pace.answered(took);
        assert_eq!(decided(&context, &mut rung, at(1)), [TaskId(3000)]);

        let (start, mut rung) = (context.clock.instant(), Rung::new(at(1)));
        rung.extend(flood(3000, at(1)), at(1));
        // Others are about for the next hour. A share has been decided beside them, and the log is free again.
        rung.pace.passed(start + Duration::from_secs(3600));
        (0..100).for_each(|_| rung.pace.decided(start));
        rung.pace.answered(took);
        assert_eq!(decided(&context, &mut rung, at(1)).len(), 100);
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
            let lines = action.map(|action| vec![AttemptLine { run, expected, action }]);
            let commands: Vec<Command> = lines.into_iter().map(|lines| Command::Attempts { lines }).collect();
            assert_eq!(ring_all(&conducting(&node)), (commands, 0), "after {millis} ms");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_run_that_nobody_begins_is_given_up_when_it_is_too_late() {
        let node = OneNode::start().await;
        node.put("a", TaskSpec { start_by: Some(Millis::from_secs(5)), ..for_workers() }).await;
        node.trigger("a").await;
        for (millis, expected) in [(5000, vec![]), (5001, vec![AttemptAction::Expire])] {
            node.clock.shift(millis);
            assert_eq!(actions(&conducting(&node)), expected, "after {millis} ms");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lease_ends_by_what_its_worker_has_said_and_who_could_hear_it() {
        let node = OneNode::start().await;
        node.put("a", for_workers()).await;
        let run = node.trigger("a").await;
        let worker = WorkerName { namespace: "default".into(), name: "w".into() };
        let (queues, lease, about) = (vec!["mail".into()], Millis::from_secs(30), AboutWorker::default());
        let claim = Claim { worker: worker.clone(), id: None, queues, max: 1, lease, about };
        node.write(Command::Claim(Box::new(claim))).await;
        let context = conducting(&node);
        let began = |secs| Context { began: at(secs), ..Context::clone(&context) };
        node.clock.shift(5000);
        assert_eq!(actions(&context), []);
        node.clock.shift(6000);
        assert_eq!(actions(&context), [AttemptAction::Return], "it never said that it has the run");
        assert_eq!(actions(&began(0)), [AttemptAction::Return]);
        assert_eq!(actions(&began(1)), [AttemptAction::Extend], "another led when it was given");
        let lines = vec![BeatLine { run, token: node.run(run).token, progress: None, checkpoint: None }];
        node.write(Command::Beat(Box::new(Beat { worker, lines }))).await;
        node.clock.shift(36_000);
        assert_eq!(actions(&context), [], "it was renewed");
        node.clock.shift(37_000);
        assert_eq!(actions(&context), [AttemptAction::Repeat]);
        assert_eq!(actions(&began(7)), [AttemptAction::Extend]);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn parts_are_made_and_tasks_follow_at_once() {
        let node = OneNode::start().await;
        node.put("whole", TaskSpec { shards: Some(2), ..webhook(Vec::new()) }).await;
        node.put("followed", TaskSpec { on_end: Some("whole".into()), ..webhook(Vec::new()) }).await;
        node.trigger("whole").await;
        let run = node.trigger("followed").await;
        node.end(run, Outcome::Succeeded).await;
        assert_eq!(actions(&conducting(&node)), [AttemptAction::Parts, AttemptAction::Follow]);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_was_not_committed_in_time_is_decided_as_it_is_by_then() {
        let node = OneNode::start().await;
        let mut tasks = Vec::new();
        for secs in [2, 8, 20] {
            tasks.push(node.put(&format!("at-{secs}"), webhook(vec![Schedule::At(at(secs))])).await);
        }
        node.clock.shift(15_000);
        let mut window = Window::new(at(15));
        window.fill(&node.replica.store().view(), at(15), at(15), 0).unwrap();
        assert_eq!(window.advance(at(20)).len(), 1, "the last one has rung, and then the clock was set back");
        let undecided = |secs, place: usize| Undecided { wake_at: at(secs), of: Of::Task(tasks[place]) };
        let all = vec![undecided(2, 0), undecided(8, 1), undecided(8, 1), undecided(20, 2)];
        let (context, mut proposals) = (conducting(&node), Proposals::default());
        let line = |task| {
            let (version, scheduled_at, decision) = (1, at(8), Decision::Fire);
            FireLine { task, version, scheduled_at, decision, next: None }
        };
        proposals.fire([line(TaskId(7))], Made { of: at(15), at: context.clock.instant(), first: false });
        let late = decide_again(&context, all, &mut proposals, &mut window).unwrap();
        assert_eq!(late, [undecided(2, 0)], "it is the backlog's");
        assert_eq!(proposals.first_due(), Some(at(8)));
        let lines = vec![line(tasks[1]), line(TaskId(7))];
        assert_eq!(proposed(&context, &mut proposals), [Command::Fire { lines }], "it goes before others");
        assert_eq!(window.advance(at(20)).len(), 1, "it rings again");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_retry_that_was_not_committed_in_time_is_decided_as_it_is_by_then() {
        let node = OneNode::start().await;
        node.put("a", webhook(Vec::new())).await;
        let run = node.trigger("a").await;
        node.end(run, Outcome::Retry { after: Millis::from_secs(10), timed_out: false }).await;
        node.clock.shift(12_000);
        let (context, expected) = (conducting(&node), node.run(run).token);
        let lines = vec![AttemptLine { run, expected, action: AttemptAction::Retry }];
        let earlier = Token(expected.0 - 1);
        for (token, commands) in [(expected, vec![Command::Attempts { lines }]), (earlier, Vec::new())] {
            let (mut proposals, mut window) = (Proposals::default(), Window::new(at(12)));
            let undecided = vec![Undecided { wake_at: at(10), of: Of::Retry(run, token) }];
            assert_eq!(decide_again(&context, undecided, &mut proposals, &mut window).unwrap(), []);
            assert_eq!(proposed(&context, &mut proposals), commands);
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
            let state = node.replica.store().view().task(id).unwrap().expect("it is there");
            TaskTimer::of(&state, state.next.expect("it fires every minute"))
        };
        let old = timer();
        let (task, spec, mode, begins) = (named("a"), every_minute(2), PutMode::Upsert, TaskStatus::Active);
        let put = PutTask { task, spec, mode, begins, idempotency: None, prepared: None };
        node.write(Command::PutTask(Box::new(put))).await;
        for (what, now) in [("on time", at(60)), ("late", at(65))] {
            for (timer, expected) in [(old, 0), (timer(), 1)] {
                let context = Context { plans: Arc::default(), ..conducting(&node) };
                let (mut rung, mut proposals) = (Rung::new(now), Proposals::default());
                rung.extend(vec![(at(60), Armed::Task(id, timer))], now);
                ring(&context, &mut rung, now, &mut proposals).unwrap();
                assert_eq!(proposed(&context, &mut proposals).len(), expected, "{what}: {timer:?}");
            }
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_what_is_to_come_and_is_the_tasks_own_rings_again() {
        let node = OneNode::start().await;
        let id = node.put("a", webhook(vec![Schedule::At(at(20))])).await;
        let view = node.replica.store().view();
        let state = view.task(id).unwrap().expect("it is there");
        let own = TaskTimer::of(&state, state.next.expect("it is due once"));
        let old = TaskTimer { version: 0, ..own };
        for (timer, secs, expected) in [(None, 19, 1), (None, 20, 0), (Some(own), 19, 1), (Some(old), 19, 0)] {
            let mut window = Window::new(at(0));
            window.fill(&view, at(0), at(0), 0).unwrap();
            let read = window.len();
            arm_again(&state, timer.as_ref(), at(secs), &mut window);
            assert_eq!(window.len() - read, expected, "second {secs}, {timer:?}");
        }
        node.stop().await;
    }

    #[test]
    fn only_a_failing_disk_stops_the_node() {
        let damaged = PlanError::Store(StoreError::Corrupt("a row".into()));
        assert!(unusable::<Option<FireLine>>(damaged).is_err());
        let unknown = PlanError::Missing { task: TaskId(1), version: 1 };
        assert_eq!(unusable::<Option<FireLine>>(unknown).unwrap(), None);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_finds_no_room_waits_for_its_decision() {
        let node = OneNode::start().await;
        let (context, mut proposals, mut rung) = (conducting(&node), Proposals::default(), Rung::new(at(1)));
        rung.extend(flood(5000, at(1)), at(1));
        assert!(ring(&context, &mut rung, at(1), &mut proposals).unwrap().is_empty());
        assert!(!proposals.has_room(false) && !rung.is_empty());
        let decided = proposed(&context, &mut proposals).into_iter().map(|command| match command {
            Command::Fire { lines } => lines.len(),
            command => panic!("{command:?}"),
        });
        assert_eq!(decided.sum::<usize>() + rung.len(), 5000, "none is lost");
        node.stop().await;
    }
}
