//! Tests of the scheduler's loop within one term: ticks, effects, and stale decisions.

use campanile_model::Millis;

use super::*;

/// Timeout for everything that these tests wait for.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Handles proposal results until no timer is being decided.
async fn finish_proposals(term: &mut LeaderTerm) {
    while term.proposals.first_due().is_some() {
        let finished = campanile_seam::timeout(TIMEOUT, term.proposals.next_result()).await;
        term.on_proposal_finished(finished.flatten().expect("a proposal is in flight")).unwrap();
    }
}

#[test]
fn previous_leader_is_known_only_for_the_preceding_term() {
    let seen = Some((NodeId(2), 5));
    assert_eq!(previous_leader(seen, 6), Some(NodeId(2)));
    assert_eq!(previous_leader(seen, 7), None);
    assert_eq!(previous_leader(None, 6), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn effects_arm_timers_unless_already_read_from_the_tables() {
    use campanile_model::{LogPosition, Next, RunId, TaskId, Token};
    use campanile_store::TaskTimer;

    use super::window::WheelTimer;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    // Leave no earlier timers for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    term.fill(at(0)).unwrap();
    let next = Next { scheduled_at: at(1), due_at: at(1) };
    let timer = TaskTimer { version: 1, next, one_shot: true, period: None, paused: false, grace: Millis(0) };
    let list = vec![
        Effect::TaskArmed { task: TaskId(1), wake_at: at(1), timer },
        Effect::RunTimerArmed { run: RunId(2), token: Token(3), wake_at: at(2) },
        Effect::ExpiryArmed { task: TaskId(4), wake_at: at(3) },
        Effect::LeasesArmed { position: LogPosition(5), wake_at: at(4) },
    ];
    let already_read = term.read_index;
    let new = term.read_index + 1;
    for (index, timers) in [(already_read, 0), (new, 4)] {
        let effects = Effects { index, time: at(9), list: list.clone() };
        term.handle_event(EffectEvent::Effects(Arc::new(effects))).unwrap();
        assert_eq!(term.window.len(), timers);
    }
    // For timers further ahead, the wheel only tells when to poll it again.
    let just_before = at(1).saturating_sub(Millis(5));
    assert!(term.window.advance(just_before).is_empty());
    assert_eq!(term.until_due(just_before), Duration::from_millis(5));
    assert_eq!([0, 9].map(|secs| term.undecided_since(at(secs))), [at(0), at(1)]);
    let expired = term.window.advance(at(9)).into_iter().map(|(wake_at, armed)| match armed {
        WheelTimer::Task(task, _) | WheelTimer::Expire(task) => (wake_at, task.0),
        WheelTimer::Retry(run, _) => (wake_at, run.0),
        WheelTimer::Leases(position) => (wake_at, position.0),
    });
    assert_eq!(expired.collect::<Vec<_>>(), [(at(1), 1), (at(2), 2), (at(3), 4), (at(4), 5)]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_timers_wait_for_the_clock_and_for_capacity() {
    use campanile_model::{Decision, FireItem, TaskId};

    use super::proposals::DecisionInfo;
    use super::window::WheelTimer;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    // Leave no earlier timers for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    assert_eq!(term.undecided_since(at(9)), Timestamp::MIN, "the tables have not been read yet");
    term.fill(at(0)).unwrap();
    term.seen_until = at(9);
    let second = Duration::from_secs(1);
    assert_eq!((term.until_due(at(0)), term.undecided_since(at(9))), (second, at(9)), "nothing is due");
    term.due_queue.extend(vec![(at(3), WheelTimer::Expire(TaskId(1)))], at(5));
    let waits = [3, 5, 6].map(|secs| term.until_due(at(secs)));
    assert_eq!(waits, [2 * second, Duration::ZERO, Duration::ZERO], "the clock may have gone back since");
    assert_eq!(term.undecided_since(at(9)), at(3));
    let line = FireItem {
        task: TaskId(1),
        version: 1,
        scheduled_at: at(2),
        decision: Decision::Fire,
        next: None,
        calendars: Default::default(),
        covered: Default::default(),
        offsets: Vec::new(),
    };
    let info = DecisionInfo { wake_at: at(2), decided_at: node.clock.instant(), urgent: false };
    while term.proposals.has_capacity(false) {
        term.proposals.fire([line.clone()], info);
    }
    assert_eq!((term.until_due(at(5)), term.undecided_since(at(9))), (second, at(2)), "the proposal queue is full");
    term.backlog.add(vec![(at(1), WheelTimer::Expire(TaskId(1)))], at(9));
    assert_eq!(term.backlog.first_due(), Some(at(1).saturating_sub(Millis(1))));
    term.handle_event(EffectEvent::Lagged { until: 0 }).unwrap();
    assert_eq!(term.backlog.first_due(), None);
    assert_eq!((term.due_queue.len(), term.window.len()), (0, 0), "all timers are reloaded");
    assert_eq!(term.read_index, node.replica.store().view().index());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undecided_since_covers_entries_with_unseen_effects() {
    use campanile_model::TaskId;

    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    // Leave no earlier timers for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    term.fill(at(0)).unwrap();
    node.clock.shift(5000);
    node.put("a", webhook(Vec::new())).await;
    assert_eq!(term.undecided_since(at(9)), at(0), "that entry may have armed a timer at its own time");
    let list = vec![Effect::ExpiryArmed { task: TaskId(1), wake_at: at(5) }];
    let effects = Effects { index: term.read_index + 1, time: at(5), list };
    term.handle_event(EffectEvent::Effects(Arc::new(effects))).unwrap();
    assert!(term.undecided_since(at(9)) <= at(5), "the timer is armed and has not expired yet");
    assert_eq!(term.window.advance(at(9)).len(), 1);
    assert_eq!(term.undecided_since(at(9)), at(5), "the next entry may have the same time");
    term.handle_event(EffectEvent::Lagged { until: 0 }).unwrap();
    assert_eq!(term.seen_until, at(5), "the time of the tables");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduler_is_idle_when_no_work_is_pending() {
    use campanile_model::TaskId;

    use super::window::WheelTimer;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    // Leave no earlier timers for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    term.recovery.needs_scan = false;
    assert!(!term.is_idle(), "the shard owners are not known yet");
    term.placement.tick(&term.context, &mut term.proposals).unwrap();
    assert!(term.is_idle());
    term.recovery.request_scan();
    assert!(!term.is_idle());
    term.recovery.needs_scan = false;
    term.backlog.add(vec![(at(1), WheelTimer::Expire(TaskId(1)))], at(9));
    assert!(!term.is_idle());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_timers_go_to_the_backlog_and_none_is_decided_early() {
    use campanile_model::{Next, TaskId};
    use campanile_store::TaskTimer;

    use super::window::WheelTimer;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    // Leave no earlier timers for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    term.placement.tick(&term.context, &mut term.proposals).unwrap();
    term.fill(at(0)).unwrap();
    let next = Next { scheduled_at: at(2), due_at: at(2) };
    let timer = TaskTimer { version: 1, next, one_shot: true, period: None, paused: false, grace: Millis(0) };
    term.window.arm_task(TaskId(1), at(2), timer);
    node.clock.shift(20_000);
    term.decide_due().unwrap();
    assert_eq!((term.backlog.first_due(), term.due_queue.len()), (Some(at(2)), 0));
    term.due_queue.extend(vec![(at(21), WheelTimer::Expire(TaskId(1)))], at(21));
    for (millis, left) in [(20_999, 1), (21_000, 0)] {
        node.clock.shift(millis);
        term.decide_due().unwrap();
        assert_eq!(term.due_queue.len(), left, "the clock had gone back");
    }
    let pinned_to_lost = ["@exec@node-9", "@exec@node-1", "mail"].map(|queue| term.targets_lost_node(queue));
    assert_eq!(pinned_to_lost, [true, false, false]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn overtaking_timer_has_capacity_and_pauses_the_burst() {
    use campanile_model::{Decision, FireItem, TaskId};

    use super::proposals::DecisionInfo;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    assert_eq!(term.context.leader_since, at(0), "earlier worker heartbeats may have been missed");
    term.placement.tick(&term.context, &mut term.proposals).unwrap();
    let latency = Duration::from_millis(20);
    let version = 1;
    let decision = Decision::Fire;
    let line = FireItem {
        task: TaskId(1),
        version,
        scheduled_at: at(0),
        decision,
        next: None,
        calendars: Default::default(),
        covered: Default::default(),
        offsets: Vec::new(),
    };
    let info = DecisionInfo { wake_at: at(0), decided_at: node.clock.instant() - latency, urgent: false };
    while term.proposals.has_capacity(false) {
        term.proposals.fire([line.clone()], info);
    }
    assert!(term.may_fire());
    term.submit().unwrap();
    finish_proposals(&mut term).await;
    let now = node.clock.instant();
    term.due_queue.throttle.record_overtake(now);
    assert!(term.due_queue.throttle.remaining_pause(now) >= latency);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timer_becomes_a_run_once_every_shard_has_an_owner() {
    use campanile_model::Schedule;

    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    node.put("a", webhook(vec![Schedule::At(at(1))])).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    node.clock.shift(1000);
    term.decide_due().unwrap();
    assert!(!term.may_fire() && term.window.len() == 0, "the tables have not been read yet");
    term.placement.tick(&term.context, &mut term.proposals).unwrap();
    assert!(term.may_fire());
    // The first call loads the timer, and the second decides it.
    for timers in [1, 0] {
        term.decide_due().unwrap();
        assert_eq!(term.window.len(), timers);
    }
    assert_eq!(term.context.metrics.timers_expired.get(), 1);
    finish_proposals(&mut term).await;
    assert_eq!(node.replica.store().view().live_runs(None, 9).unwrap().len(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_jump_does_not_shorten_a_workers_lease() {
    use campanile_model::{AttemptAction, Beat, Claim, HeartbeatItem, WorkerName};

    use crate::testing::{OneNode, queue_task};

    let node = OneNode::with_clock_guard().await;
    node.write(Command::NodeUp { node: NodeId(1), incarnation: 1, shards: Vec::new() }).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    term.placement.tick(&term.context, &mut term.proposals).unwrap();
    node.put("a", queue_task()).await;
    let worker = WorkerName { namespace: "default".into(), name: "w".into() };
    let claim_run = async || {
        let run = node.trigger("a").await;
        node.write(Command::Claim(Box::new(Claim::new(worker.clone(), "mail", Millis::from_mins(1))))).await;
        run
    };
    // Until its first heartbeat, a lease lasts only a few seconds.
    let brief = claim_run().await;
    let long = claim_run().await;
    let lines = vec![HeartbeatItem::new(long, node.run(long).token)];
    node.write(Command::Beat(Box::new(Beat { worker, lines }))).await;
    term.fill(node.clock.now()).unwrap();
    node.clock.shift(3_600_000);
    while node.run(brief).lease().is_some() {
        term.decide_due().unwrap();
        term.tick().unwrap();
        finish_proposals(&mut term).await;
        node.clock.sleep(Duration::from_millis(10)).await;
    }
    let leased = node.run(long);
    let now = node.clock.now();
    assert!(leased.lease().is_some_and(|lease| lease.until < now), "the lease has ended only by the wall clock");
    let timer = (now, long, leased.token);
    let line = super::decide::decide_retry(&term.context, &node.replica.store().view(), timer.0, timer.1, timer.2, now)
        .unwrap();
    assert_eq!(
        line.map(|line| line.action).collect::<Vec<_>>(),
        [AttemptAction::Extend],
        "the decision predates the clock jump"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attempts_of_a_lost_node_are_repeated_without_a_tick() {
    use crate::testing::{OneNode, webhook};

    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let run = node.trigger("a").await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    term.placement.tick(&term.context, &mut term.proposals).unwrap();
    node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
    node.write(Command::NodeLost { node: NodeId(1), shards: Vec::new() }).await;
    while node.run(run).attempt == 1 {
        let event = campanile_seam::timeout(TIMEOUT, term.effects.next()).await;
        term.handle_event(event.flatten().expect("the attempt is repeated")).unwrap();
    }
    assert_eq!(node.run(run).owner, NodeId(2));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tick_fills_the_window_decides_the_backlog_and_runs_gc() {
    use campanile_model::{Outcome, Retention, Schedule, TaskSpec};

    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    for secs in [5, 80] {
        node.put(&format!("at-{secs}"), webhook(vec![Schedule::At(at(secs))])).await;
    }
    let retention = Retention { runs: 1, age: Millis(0) };
    let task = node.put("by-hand", TaskSpec { retention, ..webhook(Vec::new()) }).await;
    for _ in 0..2 {
        let run = node.trigger("by-hand").await;
        node.end(run, Outcome::Succeeded).await;
    }
    node.clock.shift(60_000);
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    let effects = Effects { index: term.read_index + 1, time: at(60), list: vec![Effect::TrimDue { task }] };
    term.handle_event(EffectEvent::Effects(Arc::new(effects))).unwrap();
    node.clock.shift(61_000);
    term.tick().unwrap();
    assert_eq!((term.window.len(), term.context.metrics.window_timers.get()), (1, 1), "one timer is in the future");
    assert_eq!(term.proposals.first_due(), Some(at(5)), "the overdue timer is decided");
    finish_proposals(&mut term).await;
    assert_eq!(node.replica.store().view().live_runs(None, 9).unwrap().len(), 1);
    let trimmed = async {
        while node.replica.store().view().task(task).unwrap().is_some_and(|state| state.lines > 1) {
            node.clock.sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(campanile_seam::timeout(TIMEOUT, trimmed).await.is_some(), "the task retains one run");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn spilled_timers_of_a_burst_become_runs() {
    use campanile_model::{Schedule, TaskId};

    use super::window::{CAPACITY, WheelTimer};
    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    // A full wheel loads this many timers in one step.
    let loaded = CAPACITY / 400;
    let spilled = 50;
    let puts = (0..loaded + spilled).map(|number| {
        let node = &node;
        let name = format!("t-{number}");
        let spec = webhook(vec![Schedule::At(at(10))]);
        async move { node.put(&name, spec).await }
    });
    futures::future::join_all(puts).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    term.placement.tick(&term.context, &mut term.proposals).unwrap();
    term.due_queue.extend(vec![(at(0), WheelTimer::Expire(TaskId(1))); CAPACITY], at(0));
    term.fill(at(0)).unwrap();
    term.due_queue.clear();
    assert_eq!(term.window.len(), loaded);
    node.clock.shift(10_000);
    term.decide_due().unwrap();
    assert_eq!(term.context.metrics.timers_expired.get(), (loaded + spilled) as u64);
    finish_proposals(&mut term).await;
    assert_eq!(node.replica.store().view().live_runs(None, 9999).unwrap().len(), loaded + spilled);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_decisions_are_redone_or_sent_to_the_backlog() {
    use campanile_model::{Decision, FireItem, Schedule, TaskId};

    use super::proposals::DecisionInfo;
    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    // Leave no earlier timers for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let task = node.put("a", webhook(vec![Schedule::At(at(15))])).await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    term.placement.tick(&term.context, &mut term.proposals).unwrap();
    node.clock.shift(20_000);
    let long_ago = node.clock.instant() - Duration::from_secs(10);
    let line = |task, due| {
        let version = 1;
        let decision = Decision::Fire;
        FireItem {
            task,
            version,
            scheduled_at: due,
            decision,
            next: None,
            calendars: Default::default(),
            covered: Default::default(),
            offsets: Vec::new(),
        }
    };
    term.proposals.fire([line(task, at(15))], DecisionInfo { wake_at: at(15), decided_at: long_ago, urgent: false });
    term.proposals.push(Proposal {
        lane: Lane::Backlog,
        commands: vec![Command::Fire { lines: vec![line(TaskId(99), at(2))] }],
        source: Source::Backlog,
        first_due: Some(at(2)),
        due_times: Vec::new(),
        decided_at: Some(long_ago),
    });
    term.submit().unwrap();
    assert_eq!((term.proposals.first_due(), term.backlog.first_due()), (Some(at(15)), Some(at(2))));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn effects_that_can_strand_runs_request_a_recovery_scan() {
    use campanile_model::Token;

    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    let mut term = LeaderTerm::begin(&Arc::new(super::testing::leader_context(&node)), None).unwrap();
    let ready = |queue: &str| {
        let namespace = "default".into();
        let queue = queue.into();
        Effect::QueueReady { namespace, queue, selectors: Vec::new() }
    };
    let cases = [
        (Effect::NodeFenced { node: NodeId(2), fence: Token(1) }, true),
        (Effect::LimitRaised, true),
        (ready("@exec@node-9"), true),
        (ready("@exec@node-1"), false),
        (ready("mail"), false),
    ];
    for (effect, expected) in cases {
        term.recovery.needs_scan = false;
        let effects = Effects { index: term.read_index + 1, time: at(0), list: vec![effect.clone()] };
        term.handle_event(EffectEvent::Effects(Arc::new(effects))).unwrap();
        assert_eq!(term.recovery.needs_scan, expected, "{effect:?}");
    }
    term.handle_event(EffectEvent::Lagged { until: 0 }).unwrap();
    assert!(term.recovery.needs_scan, "such an effect may have been missed");
    node.stop().await;
}
