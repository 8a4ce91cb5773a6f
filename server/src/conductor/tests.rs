//! What a reign does at each tick, and with what waited too long.

use super::*;

/// What is awaited comes within this time.
const SOON: Duration = Duration::from_secs(20);

/// Until no timer is being decided.
async fn settle_all(reign: &mut Reign) {
    while reign.proposals.first_due().is_some() {
        let finished = campanile_seam::timeout(SOON, reign.proposals.finished()).await;
        reign.settle(finished.flatten().expect("something is in flight")).unwrap();
    }
}

#[test]
fn only_of_the_term_before_it_is_known_who_led() {
    let seen = Some((NodeId(2), 5));
    assert_eq!(previous_leader(seen, 6), Some(NodeId(2)));
    assert_eq!(previous_leader(seen, 7), None);
    assert_eq!(previous_leader(None, 6), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_the_log_arms_rings_unless_it_was_read() {
    use campanile_model::{LogPlace, Next, RunId, TaskId, Token};
    use campanile_store::TaskTimer;

    use super::window::Armed;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    // There is nothing from before for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    reign.fill(at(0)).unwrap();
    let next = Next { scheduled_at: at(1), due_at: at(1) };
    let timer = TaskTimer { version: 1, next, one_shot: true, period: None, paused: false, grace: Millis(0) };
    let list = vec![
        Effect::TaskArmed { task: TaskId(1), wake_at: at(1), timer },
        Effect::RetryArmed { run: RunId(2), token: Token(3), wake_at: at(2) },
        Effect::ExpiryArmed { task: TaskId(4), wake_at: at(3) },
        Effect::LeasesArmed { place: LogPlace(5), wake_at: at(4) },
    ];
    let (known, new) = (reign.read_until, reign.read_until + 1);
    for (index, timers) in [(known, 0), (new, 4)] {
        let effects = Effects { index, time: at(9), list: list.clone() };
        reign.follow(Delivery::Effects(Arc::new(effects))).unwrap();
        assert_eq!(reign.window.len(), timers);
    }
    // Further ahead the wheel says no more than when to look again.
    let just_before = at(1).saturating_sub(Millis(5));
    assert!(reign.window.advance(just_before).is_empty());
    assert_eq!(reign.until_due(just_before), Duration::from_millis(5));
    assert_eq!([0, 9].map(|secs| reign.undecided_since(at(secs))), [at(0), at(1)]);
    let rung = reign.window.advance(at(9)).into_iter().map(|(wake_at, armed)| match armed {
        Armed::Task(task, _) | Armed::Expire(task) => (wake_at, task.0),
        Armed::Retry(run, _) => (wake_at, run.0),
        Armed::Leases(place) => (wake_at, place.0),
    });
    assert_eq!(rung.collect::<Vec<_>>(), [(at(1), 1), (at(2), 2), (at(3), 4), (at(4), 5)]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_has_rung_waits_for_the_clock_and_for_room() {
    use campanile_model::{Decision, FireLine, TaskId};

    use super::proposals::Made;
    use super::window::Armed;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    // There is nothing from before for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    assert_eq!(reign.undecided_since(at(9)), Timestamp::MIN, "the tables have yet to be read");
    reign.fill(at(0)).unwrap();
    reign.seen_until = at(9);
    let second = Duration::from_secs(1);
    assert_eq!((reign.until_due(at(0)), reign.undecided_since(at(9))), (second, at(9)), "nothing is due");
    reign.rung.extend(vec![(at(3), Armed::Expire(TaskId(1)))], at(5));
    let waits = [3, 5, 6].map(|secs| reign.until_due(at(secs)));
    assert_eq!(waits, [2 * second, Duration::ZERO, Duration::ZERO], "the clock may have gone back since");
    assert_eq!(reign.undecided_since(at(9)), at(3));
    let line = FireLine { task: TaskId(1), version: 1, scheduled_at: at(2), decision: Decision::Fire, next: None };
    let made = Made { of: at(2), at: node.clock.instant(), first: false };
    while reign.proposals.has_room(false) {
        reign.proposals.fire([line.clone()], made);
    }
    assert_eq!((reign.until_due(at(5)), reign.undecided_since(at(9))), (second, at(2)), "there is no room");
    reign.backlog.add(vec![(at(1), Armed::Expire(TaskId(1)))], at(9));
    assert_eq!(reign.backlog.first_due(), Some(at(1).saturating_sub(Millis(1))));
    reign.follow(Delivery::Lagged { until: 0 }).unwrap();
    assert_eq!(reign.backlog.first_due(), None);
    assert_eq!((reign.rung.len(), reign.window.len()), (0, 0), "all is read again");
    assert_eq!(reign.read_until, node.replica.store().view().index());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_timer_has_rung_that_an_entry_arms_which_is_yet_to_be_heard_of() {
    use campanile_model::TaskId;

    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    // There is nothing from before for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    reign.fill(at(0)).unwrap();
    node.clock.shift(5000);
    node.put("a", webhook(Vec::new())).await;
    assert_eq!(reign.undecided_since(at(9)), at(0), "that entry may have armed one for its own time");
    let list = vec![Effect::ExpiryArmed { task: TaskId(1), wake_at: at(5) }];
    let effects = Effects { index: reign.read_until + 1, time: at(5), list };
    reign.follow(Delivery::Effects(Arc::new(effects))).unwrap();
    assert!(reign.undecided_since(at(9)) <= at(5), "it is heard of, and has yet to ring");
    assert_eq!(reign.window.advance(at(9)).len(), 1);
    assert_eq!(reign.undecided_since(at(9)), at(5), "the next entry may have the same time");
    reign.follow(Delivery::Lagged { until: 0 }).unwrap();
    assert_eq!(reign.seen_until, at(5), "as far as the tables go");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_at_rest_when_nothing_is_left_to_do() {
    use campanile_model::TaskId;

    use super::window::Armed;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    // There is nothing from before for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    reign.orphans.wanted = false;
    assert!(!reign.is_at_rest(), "it does not know yet who delivers");
    reign.placement.tick(&reign.context, &mut reign.proposals).unwrap();
    assert!(reign.is_at_rest());
    reign.orphans.look_again();
    assert!(!reign.is_at_rest());
    reign.orphans.wanted = false;
    reign.backlog.add(vec![(at(1), Armed::Expire(TaskId(1)))], at(9));
    assert!(!reign.is_at_rest());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_rings_too_late_is_the_backlogs_and_nothing_rings_before_its_time() {
    use campanile_model::{Next, TaskId};
    use campanile_store::TaskTimer;

    use super::window::Armed;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    // There is nothing from before for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    reign.placement.tick(&reign.context, &mut reign.proposals).unwrap();
    reign.fill(at(0)).unwrap();
    let next = Next { scheduled_at: at(2), due_at: at(2) };
    let timer = TaskTimer { version: 1, next, one_shot: true, period: None, paused: false, grace: Millis(0) };
    reign.window.arm_task(TaskId(1), at(2), timer);
    node.clock.shift(20_000);
    reign.ring().unwrap();
    assert_eq!((reign.backlog.first_due(), reign.rung.len()), (Some(at(2)), 0));
    reign.rung.extend(vec![(at(21), Armed::Expire(TaskId(1)))], at(21));
    for (millis, left) in [(20_999, 1), (21_000, 0)] {
        node.clock.shift(millis);
        reign.ring().unwrap();
        assert_eq!(reign.rung.len(), left, "the clock had gone back");
    }
    let in_vain = ["@exec@node-9", "@exec@node-1", "mail"].map(|queue| reign.is_in_vain(queue));
    assert_eq!(in_vain, [true, false, false]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_passes_finds_room_and_leaves_the_log_alone_for_as_long_as_it_took() {
    use campanile_model::{Decision, FireLine, TaskId};

    use super::proposals::Made;
    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    assert_eq!(reign.context.began, at(0), "nobody has heard the beats of workers before");
    reign.placement.tick(&reign.context, &mut reign.proposals).unwrap();
    let (took, (version, decision)) = (Duration::from_millis(20), (1, Decision::Fire));
    let line = FireLine { task: TaskId(1), version, scheduled_at: at(0), decision, next: None };
    let made = Made { of: at(0), at: node.clock.instant() - took, first: false };
    while reign.proposals.has_room(false) {
        reign.proposals.fire([line.clone()], made);
    }
    assert!(reign.may_fire());
    reign.submit().unwrap();
    settle_all(&mut reign).await;
    let now = node.clock.instant();
    reign.rung.pace.passed(now);
    assert!(reign.rung.pace.pause(now) >= took);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timer_becomes_a_run_once_every_shard_has_an_owner() {
    use campanile_model::Schedule;

    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    node.put("a", webhook(vec![Schedule::At(at(1))])).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    node.clock.shift(1000);
    reign.ring().unwrap();
    assert!(!reign.may_fire() && reign.window.len() == 0, "the tables have yet to be read");
    reign.placement.tick(&reign.context, &mut reign.proposals).unwrap();
    assert!(reign.may_fire());
    // It is read, and then it rings.
    for timers in [1, 0] {
        reign.ring().unwrap();
        assert_eq!(reign.window.len(), timers);
    }
    assert_eq!(reign.context.metrics.timers_rung.get(), 1);
    settle_all(&mut reign).await;
    assert_eq!(node.replica.store().view().live_runs(None, 9).unwrap().len(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_keeps_its_run_for_as_long_as_it_was_told_when_the_clock_jumps() {
    use campanile_model::{AboutWorker, AttemptAction, Beat, BeatLine, Claim, WorkerName};

    use crate::testing::{OneNode, for_workers};

    let node = OneNode::wary().await;
    node.write(Command::NodeUp { node: NodeId(1), incarnation: 1, shards: Vec::new() }).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    reign.placement.tick(&reign.context, &mut reign.proposals).unwrap();
    node.put("a", for_workers()).await;
    let worker = WorkerName { namespace: "default".into(), name: "w".into() };
    let claimed = async || {
        let run = node.trigger("a").await;
        let (worker, queues, about) = (worker.clone(), vec!["mail".into()], AboutWorker::default());
        let lease = Millis::from_mins(1);
        node.write(Command::Claim(Box::new(Claim { worker, id: None, queues, max: 1, lease, about }))).await;
        run
    };
    // Whoever has never beaten was told of a few seconds only.
    let (brief, long) = (claimed().await, claimed().await);
    let lines = vec![BeatLine { run: long, token: node.run(long).token, progress: None, checkpoint: None }];
    node.write(Command::Beat(Box::new(Beat { worker, lines }))).await;
    reign.fill(node.clock.now()).unwrap();
    node.clock.shift(3_600_000);
    while node.run(brief).lease().is_some() {
        reign.ring().unwrap();
        reign.tick().unwrap();
        settle_all(&mut reign).await;
        node.clock.sleep(Duration::from_millis(10)).await;
    }
    let (kept, now) = (node.run(long), node.clock.now());
    assert!(kept.lease().is_some_and(|lease| lease.until < now), "it is over by the clock alone");
    let asked_again = (now, long, kept.token);
    let line = super::ring::retry(&reign.context, &node.replica.store().view(), asked_again, now).unwrap();
    assert_eq!(line.map(|line| line.action), Some(AttemptAction::Extend), "that was decided before the clock jumped");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_lost_node_had_waits_for_no_tick() {
    use crate::testing::{OneNode, webhook};

    let node = OneNode::start().await;
    node.put("a", webhook(Vec::new())).await;
    let run = node.trigger("a").await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    reign.placement.tick(&reign.context, &mut reign.proposals).unwrap();
    node.write(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() }).await;
    node.write(Command::NodeLost { node: NodeId(1), shards: Vec::new() }).await;
    while node.run(run).attempt == 1 {
        let event = campanile_seam::timeout(SOON, reign.effects.next()).await;
        reign.follow(event.flatten().expect("the attempt is repeated")).unwrap();
    }
    assert_eq!(node.run(run).owner, NodeId(2));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tick_reads_ahead_decides_what_is_overdue_and_has_removed_what_is_not_kept() {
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
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    let effects = Effects { index: reign.read_until + 1, time: at(60), list: vec![Effect::TrimDue { task }] };
    reign.follow(Delivery::Effects(Arc::new(effects))).unwrap();
    node.clock.shift(61_000);
    reign.tick().unwrap();
    assert_eq!((reign.window.len(), reign.context.metrics.window_timers.get()), (1, 1), "one is to come");
    assert_eq!(reign.proposals.first_due(), Some(at(5)), "the other one is decided");
    settle_all(&mut reign).await;
    assert_eq!(node.replica.store().view().live_runs(None, 9).unwrap().len(), 1);
    let trimmed = async {
        while node.replica.store().view().task(task).unwrap().is_some_and(|state| state.lines > 1) {
            node.clock.sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(campanile_seam::timeout(SOON, trimmed).await.is_some(), "it keeps one run");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_of_a_flood_was_left_on_disk_becomes_runs_as_well() {
    use campanile_model::{Schedule, TaskId};

    use super::window::{Armed, CAPACITY};
    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    // A wheel that is full takes so many of them in one step.
    let (taken, left) = (CAPACITY / 400, 50);
    let puts = (0..taken + left).map(|number| {
        let (node, name, spec) = (&node, format!("t-{number}"), webhook(vec![Schedule::At(at(10))]));
        async move { node.put(&name, spec).await }
    });
    futures::future::join_all(puts).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    reign.placement.tick(&reign.context, &mut reign.proposals).unwrap();
    reign.rung.extend(vec![(at(0), Armed::Expire(TaskId(1))); CAPACITY], at(0));
    reign.fill(at(0)).unwrap();
    reign.rung.clear();
    assert_eq!(reign.window.len(), taken);
    node.clock.shift(10_000);
    reign.ring().unwrap();
    assert_eq!(reign.context.metrics.timers_rung.get(), (taken + left) as u64);
    settle_all(&mut reign).await;
    assert_eq!(node.replica.store().view().live_runs(None, 9999).unwrap().len(), taken + left);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_waited_too_long_for_the_log_is_decided_anew_or_left_to_the_backlog() {
    use campanile_model::{Decision, FireLine, Schedule, TaskId};

    use super::proposals::Made;
    use crate::testing::{OneNode, at, webhook};

    let node = OneNode::start().await;
    // There is nothing from before for the backlog.
    node.write(Command::TrimTimers { before: at(0) }).await;
    let task = node.put("a", webhook(vec![Schedule::At(at(15))])).await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    reign.placement.tick(&reign.context, &mut reign.proposals).unwrap();
    node.clock.shift(20_000);
    let long_ago = node.clock.instant() - Duration::from_secs(10);
    let line = |task, due| {
        let (version, decision) = (1, Decision::Fire);
        FireLine { task, version, scheduled_at: due, decision, next: None }
    };
    reign.proposals.fire([line(task, at(15))], Made { of: at(15), at: long_ago, first: false });
    reign.proposals.push(Proposal {
        lane: Lane::Backlog,
        commands: vec![Command::Fire { lines: vec![line(TaskId(99), at(2))] }],
        from: From::Backlog,
        first_due: Some(at(2)),
        dues: Vec::new(),
        decided_at: Some(long_ago),
    });
    reign.submit().unwrap();
    assert_eq!((reign.proposals.first_due(), reign.backlog.first_due()), (Some(at(15)), Some(at(2))));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn live_runs_are_gone_through_when_some_may_have_been_left_behind() {
    use campanile_model::Token;

    use crate::testing::{OneNode, at};

    let node = OneNode::start().await;
    let mut reign = Reign::begin(&Arc::new(super::testing::conducting(&node)), None).unwrap();
    let ready = |queue: &str| {
        let (namespace, queue) = ("default".into(), queue.into());
        Effect::QueueReady { namespace, queue, wanted: Vec::new() }
    };
    let cases = [
        (Effect::NodeFenced { node: NodeId(2), fence: Token(1) }, true),
        (Effect::LimitEased, true),
        (ready("@exec@node-9"), true),
        (ready("@exec@node-1"), false),
        (ready("mail"), false),
    ];
    for (effect, expected) in cases {
        reign.orphans.wanted = false;
        let effects = Effects { index: reign.read_until + 1, time: at(0), list: vec![effect.clone()] };
        reign.follow(Delivery::Effects(Arc::new(effects))).unwrap();
        assert_eq!(reign.orphans.wanted, expected, "{effect:?}");
    }
    reign.follow(Delivery::Lagged { until: 0 }).unwrap();
    assert!(reign.orphans.wanted, "one of these may have been missed");
    node.stop().await;
}
