//! Tests of how expired timers become decisions.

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
    for (name, schedule, next) in [("every", every, next), ("once", Schedule::At(at(60)), None), ("cron", cron, next)] {
        let task = node.put(name, webhook(vec![schedule])).await;
        lines.push(FireItem {
            task,
            version: 1,
            scheduled_at: at(60),
            decision: Decision::Fire,
            next,
            calendars: Default::default(),
            covered: Default::default(),
            offsets: Vec::new(),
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
async fn timers_past_their_grace_follow_their_own_policies() {
    let node = OneNode::start().await;
    let cases = [
        (CatchUpPolicy::FireOnce, 60, None),
        (CatchUpPolicy::Skip, 60, Some(Reason::PolicySkip)),
        (CatchUpPolicy::FireAll, 1, Some(Reason::BeyondWindow)),
        (CatchUpPolicy::FireAll, 2, None),
    ];
    let mut expected = Vec::new();
    for (number, (policy, window, reason)) in cases.into_iter().enumerate() {
        let catch_up = CatchUp { grace: Millis::from_secs(1), window: Millis::from_secs(window), policy };
        node.put(&format!("task-{number}"), TaskSpec { catch_up, ..webhook(vec![Schedule::At(at(1))]) }).await;
        expected.push(reason.map_or(Decision::Fire, |reason| Decision::Lapse { last: at(1), count: 1, reason }));
    }
    node.clock.shift(3000);
    let decisions = decide_all(&leader_context(&node)).0.into_iter().flat_map(|command| match command {
        Command::Fire { lines } => lines.into_iter().map(|line| line.decision),
        command => panic!("{command:?}"),
    });
    assert_eq!(decisions.collect::<Vec<_>>(), expected);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn occurrences_that_came_due_during_a_slow_commit_share_an_entry() {
    let node = OneNode::start().await;
    node.put("a", webhook(vec![Schedule::Every(Millis(100))])).await;
    node.clock.shift(450);
    let [fire] = decide_all(&leader_context(&node)).0.try_into().unwrap();
    assert_eq!(node.write(fire).await, Reply::Lines { done: 4 });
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
            offsets: Vec::new(),
        })
    );
    assert_eq!(node.write(Command::Fire { lines }).await, Reply::Lines { done: 1 });
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_timer_follows_its_policy_then_goes_to_the_backlog() {
    let node = OneNode::start().await;
    let grace = Millis::from_secs(1);
    let window = Millis::from_hours(1);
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
    let skip = CatchUpPolicy::Skip;
    let fire = CatchUpPolicy::FireAll;
    for (name, policy, window, expected) in
        [("a", skip, 3600, [false, true, true]), ("b", fire, 3600, [false; 3]), ("c", fire, 12, [false, false, true])]
    {
        let catch_up = CatchUp { grace: Millis::from_secs(10), window: Millis::from_secs(window), policy };
        let task = node.put(name, TaskSpec { catch_up, ..webhook(vec![Schedule::At(at(10))]) }).await;
        let state = node.replica.store().view().task(task).expect("a disk").expect("the task exists");
        let next = state.next.expect("the task has a next occurrence");
        let expired = (at(10), WheelTimer::Task(task, TaskTimer::of(&state, next)));
        let misfires_soon = |secs| is_about_to_misfire(&context, &mut None, Some(&expired), at(secs)).expect("a disk");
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
    let context = leader_context(&node);
    let latency = Duration::from_millis(50);
    let mut queue = DueQueue::new(at(1));
    queue.extend(burst(3000, at(1)), at(1));
    queue.extend(burst(3001, at(1)).split_off(3000), at(1));
    queue.throttle.record_latency(latency);
    assert_eq!(decided_tasks(&context, &mut queue, at(1)), [TaskId(3000)]);

    let start = context.clock.instant();
    let mut queue = DueQueue::new(at(1));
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
    let retry = Some(AttemptAction::Retry);
    let expire = Some(AttemptAction::Expire);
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
    let queues = vec!["mail".into()];
    let lease = Millis::from_secs(30);
    let about = AboutWorker::default();
    let claim = Claim { worker: worker.clone(), id: None, queues, max: 1, lease, about, confirm: false, ahead: 0 };
    node.write(Command::Claim(Box::new(claim))).await;
    let context = leader_context(&node);
    let leading_since = |secs| Context { leader_since: at(secs), ..Context::clone(&context) };
    node.clock.shift(5000);
    assert_eq!(actions(&context), []);
    node.clock.shift(6000);
    assert_eq!(actions(&context), [AttemptAction::Return], "the worker never confirmed the claim");
    assert_eq!(actions(&leading_since(0)), [AttemptAction::Return]);
    assert_eq!(actions(&leading_since(1)), [AttemptAction::Extend], "the lease was granted under another leader");
    let lines = vec![HeartbeatItem::new(run, node.run(run).token)];
    node.write(Command::Beat(Box::new(Beat { worker, lines }))).await;
    node.clock.shift(36_000);
    assert_eq!(actions(&context), [], "the lease was renewed");
    node.clock.shift(37_000);
    assert_eq!(actions(&context), [AttemptAction::Repeat]);
    assert_eq!(actions(&leading_since(7)), [AttemptAction::Extend]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_waits_one_lease_before_it_times_an_attempt_out() {
    for (deadline, verdict_at) in [(None, 48_000), (Some(Millis::from_secs(25)), 25_000)] {
        let node = OneNode::start().await;
        node.put("a", TaskSpec { timeout: Millis::from_secs(15), deadline, ..queue_task() }).await;
        let run = node.trigger("a").await;
        let worker = WorkerName { namespace: "default".into(), name: "w".into() };
        let queues = vec!["mail".into()];
        let lease = Millis::from_secs(30);
        let about = AboutWorker::default();
        let claim = Claim { worker: worker.clone(), id: None, queues, max: 1, lease, about, confirm: false, ahead: 0 };
        node.write(Command::Claim(Box::new(claim))).await;
        let lines = vec![HeartbeatItem::new(run, node.run(run).token)];
        node.write(Command::Beat(Box::new(Beat { worker, lines }))).await;
        let context = leader_context(&node);
        let after_outage = Context { leader_since: at(18), ..Context::clone(&context) };
        let times_out = |context: &Context| matches!(actions(context).last(), Some(AttemptAction::TimeOut { .. }));
        node.clock.shift(verdict_at - 1);
        assert_eq!((times_out(&context), times_out(&after_outage)), (true, false));
        node.clock.shift(verdict_at);
        assert!(times_out(&after_outage));
        node.clock.shift(4_000_000);
        assert!(times_out(&Context { leader_since: at(3999), ..Context::clone(&context) }));
        node.stop().await;
    }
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
    let context = leader_context(&node);
    let mut proposals = Proposals::default();
    let line = |task| {
        let version = 1;
        let scheduled_at = at(8);
        let decision = Decision::Fire;
        FireItem {
            task,
            version,
            scheduled_at,
            decision,
            next: None,
            calendars: Default::default(),
            covered: Default::default(),
            offsets: Vec::new(),
        }
    };
    proposals
        .fire([line(TaskId(7))], DecisionInfo { wake_at: at(15), decided_at: context.clock.instant(), urgent: false });
    let late = decide_again(&context, all, &mut proposals, &mut window).unwrap();
    assert_eq!(late, [undecided(2, 0)], "the oldest goes to the backlog");
    assert_eq!(proposals.first_due(), Some(at(8)));
    let lines = vec![line(tasks[1]), line(TaskId(7))];
    assert_eq!(drain_commands(&context, &mut proposals), [Command::Fire { lines }], "the redone decision goes first");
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
    let context = leader_context(&node);
    let expected = node.run(run).token;
    let lines = vec![AttemptItem { run, expected, action: AttemptAction::Retry }];
    let earlier = Token(expected.0 - 1);
    for (token, commands) in [(expected, vec![Command::Attempts { lines }]), (earlier, Vec::new())] {
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(12));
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
        let expression = "* * * * *".into();
        let time_zone = "UTC".into();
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
    let task = named("a");
    let spec = every_minute(2);
    let mode = PutMode::Upsert;
    let begins = TaskStatus::Active;
    let put = PutTask { task, spec, mode, begins, idempotency: None, prepared: None, author: None, rollback_of: None };
    node.write(Command::PutTask(Box::new(put))).await;
    for (case, now) in [("on time", at(60)), ("late", at(65))] {
        for (timer, expected) in [(old, 0), (timer(), 1)] {
            let context = Context { plans: Arc::default(), ..leader_context(&node) };
            let mut queue = DueQueue::new(now);
            let mut proposals = Proposals::default();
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
    let context = leader_context(&node);
    let mut proposals = Proposals::default();
    let mut queue = DueQueue::new(at(1));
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
