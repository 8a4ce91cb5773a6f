//! Tests of fan-out: how parts are created, what they inherit, and how their results end the parent run.

use campanile_model::*;

use crate::apply::testing::*;
use crate::{Effect, TaskQuery};

fn sharded(shards: u32, ratio: u32) -> TaskSpec {
    TaskSpec { shards: Some(shards), success_ratio: Some(Ratio(ratio)), ..manual_task() }
}

/// Returns the task ids of a run's parts, in order.
fn parts_of(m: &Machine, run: RunId) -> Vec<TaskId> {
    let flow = m.get_run(run).flow;
    let tasks = flow.as_ref().unwrap().parts.as_ref().unwrap().tasks.clone();
    tasks.into_iter().flat_map(|(first, count)| (0..u64::from(count)).map(move |n| TaskId(first.0 + n))).collect()
}

/// Applies `action` to a run until it has no more effect, as the leader would, and returns the number of steps. Checks
/// that each step arms a timer exactly if another step is needed.
fn drive(m: &mut Machine, run: RunId, action: AttemptAction) -> u32 {
    let token = m.get_run(run).token;
    let mut steps = 0;
    while m.attempt(run, token, action) {
        steps += 1;
        assert!(steps < 99, "{action:?} of run {run} never finishes");
        let is_armed = m.effects.contains(&Effect::RunTimerArmed { run, token, wake_at: m.now });
        assert_eq!(is_armed, m.get_run(run).has_immediate_step(), "after {steps} steps of {action:?}");
    }
    steps
}

/// Fires a part, ends its run with `outcome`, and applies the follow-up that counts it in the parent.
fn finish_part(m: &mut Machine, part: TaskId, outcome: Outcome) -> RunId {
    let run = m.fire(part, None).unwrap();
    assert!(m.outcome(run, outcome));
    assert_eq!(drive(m, run, AttemptAction::Follow), 1);
    run
}

#[test]
fn parent_ends_with_its_last_part() {
    for (ratio, expected) in [(1000, RunState::Failed), (600, RunState::Succeeded)] {
        let mut m = Machine::new();
        m.create("a", sharded(3, ratio), None);
        let parent = m.trigger("a");
        assert!(m.ready_attempts().is_empty(), "the parent is not delivered");
        assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
        let parts = parts_of(&m, parent);
        for (index, part) in parts.iter().enumerate() {
            assert_eq!(m.get_run(parent).state, RunState::Running);
            let run = finish_part(&mut m, *part, if index == 1 { Outcome::Failed } else { Outcome::Succeeded });
            assert_eq!(m.get_run(run).part(), Some(Part { of: parent, index: index as u32, total: 3 }));
            assert_eq!(m.view().is_dead_letter("default", HTTP_QUEUE, run).unwrap(), index == 1);
            // A second run of the part is not counted.
            m.run(Command::TriggerTask(TriggerTask { task: named(&part.to_string()), idempotency: None }));
            let rerun = m.ready_attempts()[0];
            m.outcome(rerun, Outcome::Succeeded);
            assert_eq!(drive(&mut m, rerun, AttemptAction::Follow), 1);
        }
        assert_eq!(parts.len(), 3);
        assert!(
            !m.view().is_dead_letter("default", HTTP_QUEUE, parent).unwrap(),
            "only the failed part is a dead letter"
        );
        let parent = m.get_run(parent);
        assert_eq!((parent.state, parent.attempts.len(), parent.has_immediate_step()), (expected, 1, false));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}

#[test]
fn many_parts_are_created_and_cancelled_in_batches() {
    let mut m = Machine::new();
    m.create("a", sharded(2 * PARTS_AT_ONCE + 1, 1000), None);
    let parent = m.trigger("a");
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 3);
    let parts = parts_of(&m, parent);
    assert_eq!(parts.len() as u32, 2 * PARTS_AT_ONCE + 1);
    let query = TaskQuery { exclude_parts: true, ..TaskQuery::default() };
    assert_eq!(m.view().list_tasks(&query).unwrap().items.len(), 1, "the list leaves out parts");
    let steps = finish_part(&mut m, parts[0], Outcome::Succeeded);
    let running = m.fire(parts[1], None).unwrap();
    m.run(Command::CancelRun { namespace: "default".into(), run: parent });
    let token = m.get_run(parent).token;
    let wake_at = m.now;
    assert!(
        m.effects.contains(&Effect::RunTimerArmed { run: parent, token, wake_at }),
        "cancelling the parts starts at once"
    );
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 3);
    assert_eq!((m.get_run(steps).state, m.get_run(running).state), (RunState::Succeeded, RunState::Cancelled));
    assert_eq!(m.view().live_runs(None, usize::MAX).unwrap(), []);
    let unfired = parts.iter().filter(|part| m.task(**part).next.is_some()).count();
    assert_eq!((unfired, m.get_run(parent).is_on_end_due()), (0, false));
    let has_started = |part: &&TaskId| m.task(**part).one_shot_run.is_some_and(|(_, run)| m.get_run(run).attempt > 0);
    assert_eq!(parts.iter().filter(has_started).count(), 2, "cancelling a part does not start it");
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn a_part_that_may_have_arrived_keeps_its_id_for_a_late_retry() {
    let mut m = Machine::new();
    let task = m.create("a", sharded(3, 1000), None);
    let parent = m.trigger("a");
    drive(&mut m, parent, AttemptAction::Parts);
    let parts = parts_of(&m, parent);
    finish_part(&mut m, parts[0], Outcome::Succeeded);
    let sent = m.fire(parts[1], None).unwrap();
    m.run(Command::CancelRun { namespace: "default".into(), run: parent });
    drive(&mut m, parent, AttemptAction::Parts);
    drive(&mut m, sent, AttemptAction::Follow);
    let (_, unsent) = m.task(parts[2]).one_shot_run.unwrap();
    drive(&mut m, unsent, AttemptAction::Follow);
    let id = m.get_run(sent).work_id();

    m.now = m.now.saturating_add(Millis::from_days(2));
    let stays = |m: &mut Machine, task| {
        m.run(Command::ExpireTask { task, max_lines: 9 });
        m.view().task(task).unwrap().is_some()
    };
    assert_eq!([0, 1, 2].map(|index| stays(&mut m, parts[index])), [false, true, false]);
    let retry = RetryRun { namespace: "default".into(), run: parent, payload: None, idempotency: None };
    let Reply::Run(retry) = m.run(Command::RetryRun(Box::new(retry))) else { panic!("the retry did not start") };
    drive(&mut m, retry.run, AttemptAction::Parts);
    let resent = m.fire(parts_of(&m, retry.run)[0], None).unwrap();
    assert_eq!(m.get_run(resent).work_id(), id);

    m.run(Command::TrimLedger { task, before: m.now, max_lines: 9 });
    assert!(!stays(&mut m, parts[1]), "the part goes after its parent");
}

fn stop(run: RunId) -> Command {
    Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(10) }
}

/// Starts a run with more parts than one log entry creates, and fires them all into the queue.
fn queued_fan_out(m: &mut Machine) -> (RunId, Vec<RunId>) {
    m.create("a", TaskSpec { shards: Some(PARTS_AT_ONCE + 1), ..queue_task() }, None);
    let parent = m.trigger("a");
    assert_eq!(drive(m, parent, AttemptAction::Parts), 2);
    let parts = parts_of(m, parent);
    (parent, parts.into_iter().map(|part| m.fire(part, None).unwrap()).collect())
}

#[test]
fn cancelled_parent_ends_after_its_leased_parts() {
    let mut m = Machine::new();
    let (parent, parts) = queued_fan_out(&mut m);
    let claimed = m.claim(claim_of("w", None, 2));
    assert_eq!(code(&m.run(stop(parent))), None);
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 2);
    let live = parts.iter().filter(|part| !m.get_run(**part).state.is_finished()).count();
    assert_eq!((live, m.get_run(parent).state), (2, RunState::Running), "two parts are leased");
    for (claimed_run, result) in claimed.iter().zip([Completion::Succeeded { output: None }, Completion::Released]) {
        m.complete("w", (claimed_run.run, claimed_run.token), result);
    }
    for part in parts {
        assert_eq!(m.get_run(parent).state, RunState::Running);
        assert_eq!(drive(&mut m, part, AttemptAction::Follow), 1);
    }
    let ended = m.get_run(parent);
    let counted = ended.parts().map(|parts| (parts.succeeded, parts.failed));
    assert_eq!((ended.state, counted), (RunState::Cancelled, Some((1, PARTS_AT_ONCE))));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn second_cancel_of_a_parent_waits_only_with_a_grace_period() {
    let mut m = Machine::new();
    let (parent, parts) = queued_fan_out(&mut m);
    m.claim(claim_of("w", None, 2));
    m.run(stop(parent));
    drive(&mut m, parent, AttemptAction::Parts);
    m.run(stop(parent));
    assert_eq!(m.get_run(parent).state, RunState::Running);
    m.run(Command::CancelRun { namespace: "default".into(), run: parent });
    assert_eq!(m.get_run(parent).state, RunState::Cancelled);
    drive(&mut m, parent, AttemptAction::Parts);
    assert!(parts.iter().all(|part| m.get_run(*part).state == RunState::Cancelled));
    // A run whose parts do not exist yet has nothing to wait for.
    let parent = m.trigger("a");
    m.run(stop(parent));
    assert_eq!(m.get_run(parent).state, RunState::Cancelled);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn graceful_cancel_waits_only_for_existing_parts() {
    let concurrency = Some(Concurrency { key: "k".into(), limit: 9 });
    let cases = [
        (sharded(2, 1000), RunState::Running),
        (TaskSpec { concurrency, ..manual_task() }, RunState::Cancelled),
        // The broadcast has found no workers yet.
        (broadcast_spec(), RunState::Cancelled),
    ];
    for (number, (spec, expected)) in cases.into_iter().enumerate() {
        let mut m = Machine::new();
        m.create("a", spec, None);
        let run = m.trigger("a");
        drive(&mut m, run, AttemptAction::Parts);
        assert_eq!(code(&m.run(stop(run))), None);
        assert_eq!(m.get_run(run).state, expected, "{number}");
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}

#[test]
fn broadcast_has_a_part_for_each_available_worker() {
    let mut m = Machine::new();
    let labels = |zone: &str| Labels::from([("zone".to_owned(), zone.to_owned())]);
    let with = |labels| TaskSpec { broadcast: Some(Broadcast { labels }), ..queue_task() };
    m.create("a", with(labels("eu")), None);
    let parent = m.trigger("a");
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
    let run = m.get_run(parent);
    assert_eq!(run.state, RunState::Retrying, "no worker has registered yet");
    assert!(run.attempts[0].error.contains("with the required labels"), "{:?}", run.attempts);
    let about = |zone, queue: &str| AboutWorker {
        labels: labels(zone),
        queues: vec![queue.to_owned()],
        ..AboutWorker::default()
    };
    let workers = [("a", "eu", "mail"), ("b", "eu", "mail"), ("c", "eu", "post"), ("d", "us", "mail")];
    let workers = workers.map(|(name, zone, queue)| (worker(name), about(zone, queue)));
    m.run(Command::HearWorkers { workers: workers.to_vec() });
    let parent = m.trigger("a");
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
    let parts = parts_of(&m, parent);
    assert_eq!(m.get_run(parent).shards(), Some((2, 2)), "a and b");
    let runs: Vec<RunId> = parts.iter().map(|part| m.fire(*part, None).unwrap()).collect();
    let claim = |m: &mut Machine, name: &str, own: &str| {
        let queues = vec![private_queue("mail", own), "mail".to_owned()];
        let claimed = m.claim(Claim { queues, ..claim_of(name, None, 9) });
        claimed.iter().map(|claimed| (claimed.run, claimed.token)).collect::<Vec<_>>()
    };
    assert_eq!(claim(&mut m, "d", "a"), [], "a worker cannot claim from another's private queue");
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    for (name, run) in ["b", "a"].into_iter().zip(runs.iter().rev()) {
        let held = claim(&mut m, name, name);
        assert_eq!(held.iter().map(|(run, _)| *run).collect::<Vec<_>>(), [*run]);
        m.complete(name, held[0], Completion::Succeeded { output: None });
        assert_eq!(drive(&mut m, *run, AttemptAction::Follow), 1);
    }
    assert_eq!(m.get_run(parent).state, RunState::Succeeded);
    assert_eq!(m.view().first_queues(9).unwrap().len(), 1, "a private queue is removed with its last run");
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn a_broadcast_counts_a_paused_worker() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..queue_task() }, None);
    let about = AboutWorker { queues: vec!["mail".to_owned()], ..AboutWorker::default() };
    m.run(Command::HearWorkers { workers: ["a", "b"].map(|name| (worker(name), about.clone())).into() });
    m.run(Command::OrderWorker { worker: worker("b"), spares_backups: Default::default(), order: WorkerOrder::Pause });
    let parent = m.trigger("a");
    drive(&mut m, parent, AttemptAction::Parts);
    assert_eq!(m.get_run(parent).shards(), Some((2, 2)));
}

#[test]
fn worker_claiming_queues_separately_gets_a_part_in_each() {
    let mut m = Machine::new();
    for (name, queue) in [("a", "mail"), ("b", "post")] {
        let target = Target::Queue(QueueTarget::new(queue));
        m.create(name, TaskSpec { broadcast: Some(Broadcast::default()), target, ..queue_task() }, None);
    }
    let parts = |m: &mut Machine| {
        ["a", "b"].map(|task| {
            let parent = m.trigger(task);
            drive(m, parent, AttemptAction::Parts);
            m.get_run(parent).shards().map_or(0, |(parts, _)| parts)
        })
    };
    let claim = |m: &mut Machine, queue: &str| {
        let queues = vec![queue.to_owned()];
        let about = AboutWorker { queues: queues.clone(), ..AboutWorker::default() };
        m.claim(Claim { queues, about, ..claim_of("w", None, 1) });
    };
    for (secs, queue, expected) in
        [(0, "mail", [1, 0]), (9, "post", [1, 1]), (68, "post", [1, 1]), (69, "post", [0, 1])]
    {
        m.now = at(secs);
        claim(&mut m, queue);
        assert_eq!(parts(&mut m), expected, "after {secs} s");
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}

#[test]
fn every_node_has_a_part_even_if_it_is_lost() {
    let mut m = Machine::new();
    let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
    m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::plain(Vec::new(), target) }, None);
    let namespace = "default".to_owned();
    let queue = EXEC_QUEUE.to_owned();
    assert!(
        m.effects.contains(&Effect::QueueReady { namespace, queue, selectors: Vec::new() }),
        "nodes are notified of the new queue"
    );
    let is_armed_at = |m: &Machine, second| {
        let due = at(second);
        m.effects.iter().any(|effect| matches!(effect, Effect::RunTimerArmed { wake_at, .. } if *wake_at == due))
    };
    m.now = at(1);
    m.trigger("a");
    assert!(is_armed_at(&m, 2), "nodes need time to register for the new queue");
    m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
    let about = AboutWorker { queues: vec![EXEC_QUEUE.to_owned()], ..AboutWorker::default() };
    let workers = ["node-1", "node-2"].map(|name| (worker(name), about.clone()));
    m.run(Command::HearWorkers { workers: workers.into() });
    for second in [3600, 3601] {
        m.now = at(second);
        let parent = m.trigger("a");
        assert!(is_armed_at(&m, second));
        assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
        assert_eq!(m.get_run(parent).shards(), Some((2, 2)));
        m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
    }
}

#[test]
fn broadcast_waits_for_nodes_to_register() {
    let mut m = Machine::new();
    let broadcast = Some(Broadcast::default());
    let target = ExecTarget::new(vec!["/bin/true".into()]);
    m.create("a", TaskSpec { broadcast, ..TaskSpec::plain(Vec::new(), Target::Exec(target)) }, None);
    m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
    let about = AboutWorker { queues: vec![EXEC_QUEUE.to_owned()], ..AboutWorker::default() };
    let workers = ["node-1", "node-2"].map(|name| (worker(name), about.clone()));
    m.run(Command::HearWorkers { workers: workers.into() });
    m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
    let run = m.trigger("a");
    let armed = Effect::RunTimerArmed { run, token: m.get_run(run).token, wake_at: at(2) };
    assert!(m.effects.contains(&armed), "{:?}", m.effects);
    assert_eq!(drive(&mut m, run, AttemptAction::Parts), 1);
    assert_eq!(m.get_run(run).shards(), Some((2, 2)));
}

#[test]
fn lost_node_does_not_block_a_broadcast() {
    let mut m = Machine::new();
    let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
    m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::plain(Vec::new(), target) }, None);
    m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
    let about = AboutWorker { queues: vec![EXEC_QUEUE.to_owned()], ..AboutWorker::default() };
    m.run(Command::HearWorkers { workers: vec![(worker("node-2"), about)] });
    let parent = m.trigger("a");
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
    let part = parts_of(&m, parent)[0];
    let run = m.fire(part, None).unwrap();
    let times_out = |m: &mut Machine, retry_after| {
        let token = m.get_run(run).token;
        m.attempt(run, token, AttemptAction::TimeOut { retry_after })
    };
    assert!(!times_out(&mut m, None), "the node is up");
    m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
    assert!(times_out(&mut m, Some(Millis::from_secs(1))));
    let retrying = m.get_run(run);
    assert_eq!((retrying.state, retrying.attempt), (RunState::Retrying, 1));
    let record = (retrying.attempts[0].result, retrying.attempts[0].error.as_str());
    assert_eq!(record, (AttemptResult::Failed, "node-2 was lost before it started the run"));
    assert!(!times_out(&mut m, None), "the run waits for its retry, not for the node");
    m.now = at(60);
    assert!(m.attempt(run, retrying.token, AttemptAction::Retry));
    assert!(times_out(&mut m, None));
    assert_eq!(m.get_run(run).state, RunState::Failed);
    assert_eq!(drive(&mut m, run, AttemptAction::Follow), 1);
    assert_eq!(m.get_run(parent).state, RunState::Failed);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn parent_ignores_delivery_recovery_and_outcomes() {
    let mut m = Machine::new();
    m.create("a", sharded(2, 1000), None);
    let parent = m.trigger("a");
    let token = m.get_run(parent).token;
    for action in [AttemptAction::Repeat, AttemptAction::GiveUp, AttemptAction::Follow] {
        assert!(!m.attempt(parent, token, action), "{action:?}");
    }
    assert!(!m.outcome(parent, Outcome::Succeeded));
}

#[test]
fn part_inherits_only_the_per_run_settings() {
    let mut m = Machine::new();
    let spec = TaskSpec {
        payload: Some(Json::from_value(&7.into())),
        priority: 3,
        timeout: Millis::from_secs(7),
        deadline: Some(Millis::from_secs(900)),
        retry: Retry { max_attempts: 2, ..Retry::default() },
        delivery: Delivery::AtMostOnce,
        concurrency: Some(Concurrency { key: "k".into(), limit: 9 }),
        rate_limit: Some(RateLimit { key: "r".into(), rate: "1000/s".parse().unwrap() }),
        start_by: Some(Millis::from_secs(60)),
        ..manual_task()
    };
    let parent_spec = TaskSpec {
        labels: [("of".to_owned(), "whole".to_owned())].into(),
        overlap: Overlap::Skip,
        pause_on_failure: Some(5),
        retention: Retention { runs: 3, age: Millis(0) },
        dedup: Some(Dedup { key: "d".into(), ttl: Millis::from_secs(5), mode: DedupMode::Reject }),
        on_end: Some("after".into()),
        shards: Some(2),
        ..spec.clone()
    };
    m.create("a", parent_spec, None);
    let parent = m.trigger("a");
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
    let inherited = Some(Box::new(campanile_model::Inherited { task: "a".into(), scheduled_at: m.now, step: None }));
    let carried =
        RunContext { concurrency: Some("k".into()), rate: Some("r".into()), inherited, ..RunContext::default() };
    let expected = TaskSpec {
        schedules: vec![Schedule::At(m.now)],
        labels: [("campanile/part-of".to_owned(), parent.to_string())].into(),
        catch_up: super::ALWAYS_CATCH_UP,
        carried: Some(Box::new(carried)),
        part: Some(Part { of: parent, index: 1, total: 2 }),
        ..spec
    };
    assert_eq!(m.view().spec(parts_of(&m, parent)[1], 1).unwrap(), Some(expected));
}

#[test]
fn parts_inherit_the_payload_and_fair_key_of_the_run() {
    let text = |text: &str| Some(Json::from_value(&text.into()));
    for (payload, expected) in [(None, text("the task's")), (text("its own"), text("its own"))] {
        let mut m = Machine::new();
        m.create("a", TaskSpec { payload: text("the task's"), ..sharded(2, 1000) }, None);
        let namespace = "default".into();
        let what = RunSource::Task("a".into());
        let carried = RunContext { fair: Some("b".into()), ..RunContext::default() };
        let start = StartRun { namespace, what, payload, carried, idempotency: None, options: None };
        let Reply::Run(started) = m.run(Command::StartRun(Box::new(start))) else { panic!("the run should start") };
        assert_eq!(drive(&mut m, started.run, AttemptAction::Parts), 1);
        for part in parts_of(&m, started.run) {
            let spec = m.view().spec(part, 1).unwrap().unwrap();
            let fair = spec.carried.as_ref().and_then(|carried| carried.fair.clone());
            assert_eq!((&spec.payload, fair.as_deref()), (&expected, Some("b")));
        }
    }
}

fn broadcast_spec() -> TaskSpec {
    TaskSpec { broadcast: Some(Broadcast::default()), timeout: Millis::from_secs(5), ..queue_task() }
}

#[test]
fn broadcast_part_always_has_a_deadline() {
    let [ten, one, hour] = [600, 60, 3600].map(Millis::from_secs);
    let with_timeout = |span: Millis| Some(Millis(span.0 + 5000));
    let cases = [
        ((None, None), (Some(ten), with_timeout(ten))),
        ((Some(one), None), (Some(one), with_timeout(one))),
        ((None, Some(hour)), (None, Some(hour))),
        ((Some(one), Some(hour)), (Some(one), Some(hour))),
    ];
    for ((start_by, deadline), expected) in cases {
        let mut m = Machine::new();
        m.create("a", TaskSpec { start_by, deadline, ..broadcast_spec() }, None);
        let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
        m.run(Command::HearWorkers { workers: vec![(worker("w"), about)] });
        let parent = m.trigger("a");
        assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
        let part = m.view().spec(parts_of(&m, parent)[0], 1).unwrap().unwrap();
        assert_eq!((part.start_by, part.deadline), expected);
        assert_eq!((part.for_worker.as_deref(), part.labels["campanile/worker"].as_str()), (Some("w"), "w"));
    }
}

#[test]
fn broadcast_without_workers_retries_up_to_max_attempts() {
    let mut m = Machine::new();
    let retry = Retry { max_attempts: 2, initial: Millis::from_secs(3), ..Retry::default() };
    m.create("a", TaskSpec { retry, ..broadcast_spec() }, None);
    let parent = m.trigger("a");
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
    assert_eq!((m.get_run(parent).state, m.get_run(parent).retry_at), (RunState::Retrying, Some(at(3))));
    m.now = at(3);
    let token = m.get_run(parent).token;
    assert!(m.attempt(parent, token, AttemptAction::Retry));
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
    let run = m.get_run(parent);
    assert_eq!((run.state, run.attempt), (RunState::Failed, 2));
    assert_eq!(run.attempts[1].error, r#"no worker of queue "mail" was seen in the last minute, or all are paused"#);
    let nodes = [
        (Target::Exec(ExecTarget::new(vec!["/bin/true".into()])), "no node runs commands"),
        (Target::Handler(HandlerTarget::new("press")), r#"no node has a handler "press""#),
    ];
    for (target, error) in nodes {
        m.create(
            error,
            TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::plain(Vec::new(), target) },
            None,
        );
        let parent = m.trigger(error);
        assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
        assert!(m.get_run(parent).attempts[0].error.starts_with(error), "{:?}", m.get_run(parent).attempts);
    }
}

#[test]
fn attempt_errors_keep_their_released_text_at_level_15() {
    let cases = [
        (broadcast_spec(), r#"no worker of queue "mail" was heard in the last minute, or all are paused"#),
        (sharded(3, 1000), r#"namespace "default" has 1 tasks, 3 more are asked for, and 2 are allowed"#),
    ];
    for (spec, error) in cases {
        let mut m = Machine::at_level(Level::BASELINE).with_node();
        m.create("a", spec, None);
        let parent = m.trigger("a");
        set_quota(&mut m, Quota { tasks: Some(2), ..Quota::default() });
        assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
        assert_eq!(m.get_run(parent).attempts[0].error, error);
    }
}

#[test]
fn broadcast_to_too_many_workers_is_retried() {
    let parts = u64::from(limits::SHARDS);
    let max_workers = limits::BROADCAST_WORKERS;
    let cases = [
        (parts, 0, RunState::Running),
        (parts + 1, 0, RunState::Retrying),
        (1, max_workers - 1, RunState::Running),
        (1, max_workers, RunState::Retrying),
    ];
    for (in_queue, others, state) in cases {
        let mut m = Machine::new();
        m.create("a", broadcast_spec(), None);
        let workers = (0..in_queue + others).map(|number| {
            let queues = vec![if number < in_queue { "mail" } else { "post" }.to_owned()];
            (worker(&format!("w{number}")), AboutWorker { queues, ..AboutWorker::default() })
        });
        m.run(Command::HearWorkers { workers: workers.collect() });
        let parent = m.trigger("a");
        let token = m.get_run(parent).token;
        assert!(m.attempt(parent, token, AttemptAction::Parts));
        let parent = m.get_run(parent);
        assert_eq!(parent.state, state, "{in_queue} workers of its queue, {others} others");
        assert!(parent.attempts.iter().all(|record| record.result == AttemptResult::Failed));
    }
}

fn set_quota(m: &mut Machine, quota: Quota) {
    assert_eq!(m.run(Command::SetQuota { namespace: "default".into(), quota }), Reply::Done);
}

/// Creates the first batch of parts, then lowers the quota so that the last part does not fit.
fn fan_out_stopped_by_quota(m: &mut Machine, retry: Retry) -> (RunId, Vec<TaskId>) {
    m.create("a", TaskSpec { retry, ..sharded(PARTS_AT_ONCE + 1, 1000) }, None);
    let parent = m.trigger("a");
    let token = m.get_run(parent).token;
    assert!(m.attempt(parent, token, AttemptAction::Parts));
    set_quota(m, Quota { tasks: Some(u64::from(PARTS_AT_ONCE) + 1), ..Quota::default() });
    assert!(m.attempt(parent, token, AttemptAction::Parts));
    assert!(m.get_run(parent).attempts[0].error.contains("but its quota is"), "{:?}", m.get_run(parent).attempts);
    (parent, parts_of(m, parent))
}

#[test]
fn scheduled_fan_out_respects_the_task_quota() {
    for (max_tasks, state) in [(3, RunState::Retrying), (4, RunState::Running)] {
        let mut m = Machine::new();
        let id = m.create("a", TaskSpec { shards: Some(3), ..recurring() }, next(60));
        set_quota(&mut m, Quota { tasks: Some(max_tasks), live_runs: Some(0), ..Quota::default() });
        let parent = m.fire(id, next(120)).unwrap();
        assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
        assert_eq!(m.get_run(parent).state, state, "{max_tasks} tasks");
    }
}

#[test]
fn retry_creates_the_parts_that_exceeded_the_quota() {
    let mut m = Machine::new();
    let (parent, created) = fan_out_stopped_by_quota(&mut m, Retry::default());
    finish_part(&mut m, created[0], Outcome::Succeeded);
    let retrying = m.get_run(parent);
    assert_eq!((retrying.state, retrying.parts().map(|parts| parts.succeeded)), (RunState::Retrying, Some(1)));
    set_quota(&mut m, Quota::default());
    m.now = retrying.retry_at.unwrap();
    assert!(m.attempt(parent, retrying.token, AttemptAction::Retry));
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
    let parts = parts_of(&m, parent);
    assert_eq!((parts.len() as u32, &parts[..created.len()]), (PARTS_AT_ONCE + 1, &created[..]));
    for part in &parts[1..] {
        finish_part(&mut m, *part, Outcome::Succeeded);
    }
    assert_eq!(m.get_run(parent).state, RunState::Succeeded);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn parts_are_cancelled_if_the_rest_never_fit_the_quota() {
    let mut m = Machine::new();
    let (parent, created) = fan_out_stopped_by_quota(&mut m, Retry { max_attempts: 1, ..Retry::default() });
    assert_eq!(m.get_run(parent).state, RunState::Failed);
    assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
    assert!(created.iter().all(|part| m.task(*part).next.is_none()));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn manual_broadcast_needs_live_run_quota_for_every_part() {
    for (is_manual, state) in [(true, RunState::Retrying), (false, RunState::Running)] {
        let mut m = Machine::new();
        let schedules = vec![Schedule::Every(Millis::from_secs(60))];
        let id = m.create("a", TaskSpec { schedules, ..broadcast_spec() }, next(60));
        m.now = at(60);
        let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
        m.run(Command::HearWorkers { workers: ["v", "w"].map(|name| (worker(name), about.clone())).into() });
        set_quota(&mut m, Quota { live_runs: Some(2), ..Quota::default() });
        let parent = if is_manual { m.trigger("a") } else { m.fire(id, next(120)).unwrap() };
        assert_eq!(drive(&mut m, parent, AttemptAction::Parts), 1);
        assert_eq!(m.get_run(parent).state, state, "manual: {is_manual}");
    }
}
