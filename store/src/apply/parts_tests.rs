//! Runs in parts: how they are made, what each gets, and how their ends are joined.

use campanile_model::*;

use super::super::testing::*;
use crate::{Effect, TaskQuery};

fn in_parts(shards: u32, ratio: u32) -> TaskSpec {
    TaskSpec { shards: Some(shards), success_ratio: Some(Ratio(ratio)), ..by_hand() }
}

/// The parts' tasks, in their order.
fn parts_of(m: &Machine, run: RunId) -> Vec<TaskId> {
    let flow = m.get_run(run).flow;
    let tasks = flow.as_ref().unwrap().parts.as_ref().unwrap().tasks.clone();
    tasks.into_iter().flat_map(|(first, count)| (0..u64::from(count)).map(move |n| TaskId(first.0 + n))).collect()
}

/// Lets the leader do what is armed for a run, as often as it takes. Each time it is told whether there is more.
fn go_on(m: &mut Machine, run: RunId, action: AttemptAction) -> u32 {
    let (token, mut done) = (m.get_run(run).token, 0);
    while m.attempt(run, token, action) {
        done += 1;
        assert!(done < 99, "{action:?} of run {run} has no end");
        let is_told = m.effects.contains(&Effect::RetryArmed { run, token, wake_at: m.now });
        assert_eq!(is_told, m.get_run(run).goes_on_by_itself(), "after {done} times {action:?}");
    }
    done
}

/// The part's run ends so, and is followed.
fn end(m: &mut Machine, part: TaskId, outcome: Outcome) -> RunId {
    let run = m.fire(part, None).unwrap();
    assert!(m.outcome(run, outcome));
    assert_eq!(go_on(m, run, AttemptAction::Follow), 1);
    run
}

#[test]
fn a_run_ends_with_its_last_part() {
    for (ratio, expected) in [(1000, RunState::Failed), (600, RunState::Succeeded)] {
        let mut m = Machine::new();
        m.create("a", in_parts(3, ratio), None);
        let whole = m.trigger("a");
        assert!(m.handed_out().is_empty(), "nobody delivers the whole");
        assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
        let parts = parts_of(&m, whole);
        for (index, part) in parts.iter().enumerate() {
            assert_eq!(m.get_run(whole).state, RunState::Running);
            let run = end(&mut m, *part, if index == 1 { Outcome::Failed } else { Outcome::Succeeded });
            assert_eq!(m.get_run(run).part(), Some(Part { of: whole, index: index as u32, total: 3 }));
            assert_eq!(m.view().is_dead_letter("default", HTTP_QUEUE, run).unwrap(), index == 1);
            // A second time it does not count.
            m.run(Command::TriggerTask(TriggerTask { task: named(&part.to_string()), idempotency: None }));
            let again = m.handed_out()[0];
            m.outcome(again, Outcome::Succeeded);
            assert_eq!(go_on(&mut m, again, AttemptAction::Follow), 1);
        }
        assert_eq!(parts.len(), 3);
        assert!(!m.view().is_dead_letter("default", HTTP_QUEUE, whole).unwrap(), "its part is one");
        let whole = m.get_run(whole);
        assert_eq!((whole.state, whole.attempts.len(), whole.goes_on_by_itself()), (expected, 1, false));
        assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    }
}

#[test]
fn many_parts_are_made_in_steps_and_all_taken_back() {
    let mut m = Machine::new();
    m.create("a", in_parts(2 * PARTS_AT_ONCE + 1, 1000), None);
    let whole = m.trigger("a");
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 3);
    let parts = parts_of(&m, whole);
    assert_eq!(parts.len() as u32, 2 * PARTS_AT_ONCE + 1);
    let query = TaskQuery { no_parts: true, ..TaskQuery::default() };
    assert_eq!(m.view().list_tasks(&query).unwrap().items.len(), 1, "a list is not to be full of them");
    let (done, running) = (end(&mut m, parts[0], Outcome::Succeeded), m.fire(parts[1], None).unwrap());
    m.run(Command::CancelRun { namespace: "default".into(), run: whole });
    let (token, wake_at) = (m.get_run(whole).token, m.now);
    assert!(m.effects.contains(&Effect::RetryArmed { run: whole, token, wake_at }), "they are to go at once");
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 3);
    assert_eq!((m.get_run(done).state, m.get_run(running).state), (RunState::Succeeded, RunState::Cancelled));
    assert_eq!(m.view().live_runs(None, usize::MAX).unwrap(), []);
    let left = parts.iter().filter(|part| m.task(**part).next.is_some()).count();
    assert_eq!((left, m.get_run(whole).is_to_be_followed()), (0, false));
    let has_begun = |part: &&TaskId| m.task(**part).one_shot_run.is_some_and(|(_, run)| m.get_run(run).attempt > 0);
    assert_eq!(parts.iter().filter(has_begun).count(), 2, "no other is begun to be cancelled");
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
}

fn stop(run: RunId) -> Command {
    Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(10) }
}

/// In more parts than one entry makes. They have begun to wait for workers.
fn for_many_workers(m: &mut Machine) -> (RunId, Vec<RunId>) {
    m.create("a", TaskSpec { shards: Some(PARTS_AT_ONCE + 1), ..for_workers() }, None);
    let whole = m.trigger("a");
    assert_eq!(go_on(m, whole, AttemptAction::Parts), 2);
    let parts = parts_of(m, whole);
    (whole, parts.into_iter().map(|part| m.fire(part, None).unwrap()).collect())
}

#[test]
fn a_cancelled_run_ends_with_the_last_of_its_parts_that_has_time() {
    let mut m = Machine::new();
    let (whole, parts) = for_many_workers(&mut m);
    let claimed = m.claim(claim_of("w", None, 2));
    assert_eq!(code(&m.run(stop(whole))), None);
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 2);
    let live = parts.iter().filter(|part| !m.get_run(**part).state.is_finished()).count();
    assert_eq!((live, m.get_run(whole).state), (2, RunState::Running), "workers have two of them");
    for (it, result) in claimed.iter().zip([Completion::Succeeded { output: None }, Completion::Released]) {
        m.complete("w", (it.run, it.token), result);
    }
    for part in parts {
        assert_eq!(m.get_run(whole).state, RunState::Running);
        assert_eq!(go_on(&mut m, part, AttemptAction::Follow), 1);
    }
    let ended = m.get_run(whole);
    let counted = ended.parts().map(|parts| (parts.succeeded, parts.failed));
    assert_eq!((ended.state, counted), (RunState::Cancelled, Some((1, PARTS_AT_ONCE))));
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
}

#[test]
fn a_second_cancel_of_a_run_in_parts_waits_only_with_a_grace() {
    let mut m = Machine::new();
    let (whole, parts) = for_many_workers(&mut m);
    m.claim(claim_of("w", None, 2));
    m.run(stop(whole));
    go_on(&mut m, whole, AttemptAction::Parts);
    m.run(stop(whole));
    assert_eq!(m.get_run(whole).state, RunState::Running);
    m.run(Command::CancelRun { namespace: "default".into(), run: whole });
    assert_eq!(m.get_run(whole).state, RunState::Cancelled);
    go_on(&mut m, whole, AttemptAction::Parts);
    assert!(parts.iter().all(|part| m.get_run(*part).state == RunState::Cancelled));
    // Nobody has begun with one whose parts have yet to be made.
    let whole = m.trigger("a");
    m.run(stop(whole));
    assert_eq!(m.get_run(whole).state, RunState::Cancelled);
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
}

#[test]
fn who_cancels_a_run_waits_only_for_parts_that_are_under_way() {
    let concurrency = Some(Concurrency { key: "k".into(), limit: 9 });
    let cases = [
        (Level::ROOM, in_parts(2, 1000), RunState::Running),
        // Not all members know how parts end by themselves.
        (Level::TENANCY, in_parts(2, 1000), RunState::Cancelled),
        (Level::ROOM, TaskSpec { concurrency, ..by_hand() }, RunState::Cancelled),
        // It waits for workers.
        (Level::ROOM, for_each_worker(), RunState::Cancelled),
    ];
    for (number, (level, spec, expected)) in cases.into_iter().enumerate() {
        let mut m = Machine::at_level(level).with_node();
        m.create("a", spec, None);
        let run = m.trigger("a");
        go_on(&mut m, run, AttemptAction::Parts);
        assert_eq!(code(&m.run(stop(run))), None);
        assert_eq!(m.get_run(run).state, expected, "{number}");
        assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    }
}

#[test]
fn a_broadcast_has_a_part_for_each_worker_that_is_there_now() {
    let mut m = Machine::new();
    let labels = |zone: &str| Labels::from([("zone".to_owned(), zone.to_owned())]);
    let with = |labels| TaskSpec { broadcast: Some(Broadcast { labels }), ..for_workers() };
    m.create("a", with(labels("eu")), None);
    let whole = m.trigger("a");
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
    let run = m.get_run(whole);
    assert_eq!(run.state, RunState::Retrying, "there is nobody yet");
    assert!(run.attempts[0].error.contains("with the labels wanted"), "{:?}", run.attempts);
    let about = |zone, queue: &str| AboutWorker {
        labels: labels(zone),
        queues: vec![queue.to_owned()],
        ..AboutWorker::default()
    };
    let workers =
        [("a", "eu", "mail"), ("b", "eu", "mail"), ("c", "eu", "post"), ("d", "us", "mail"), ("e", "eu", "mail")];
    let workers = workers.map(|(name, zone, queue)| (worker(name), about(zone, queue)));
    m.run(Command::HearWorkers { workers: workers.to_vec() });
    m.run(Command::OrderWorker { worker: worker("e"), order: WorkerOrder::Pause });
    let whole = m.trigger("a");
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
    let parts = parts_of(&m, whole);
    assert_eq!(m.get_run(whole).shards(), Some((2, 2)), "a and b");
    let runs: Vec<RunId> = parts.iter().map(|part| m.fire(*part, None).unwrap()).collect();
    let claim = |m: &mut Machine, name: &str, own: &str| {
        let queues = vec![own_queue("mail", own), "mail".to_owned()];
        let claimed = m.claim(Claim { queues, ..claim_of(name, None, 9) });
        claimed.iter().map(|claimed| (claimed.run, claimed.token)).collect::<Vec<_>>()
    };
    assert_eq!(claim(&mut m, "d", "a"), [], "it is not its own");
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    for (name, run) in ["b", "a"].into_iter().zip(runs.iter().rev()) {
        let held = claim(&mut m, name, name);
        assert_eq!(held.iter().map(|(run, _)| *run).collect::<Vec<_>>(), [*run]);
        m.complete(name, held[0], Completion::Succeeded { output: None });
        assert_eq!(go_on(&mut m, *run, AttemptAction::Follow), 1);
    }
    assert_eq!(m.get_run(whole).state, RunState::Succeeded);
    assert_eq!(m.view().first_queues(9).unwrap().len(), 1, "what was for one worker alone goes with its last run");
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
}

#[test]
fn who_claims_from_each_queue_by_itself_has_a_part_of_what_is_for_any() {
    let mut m = Machine::new();
    for (name, queue) in [("a", "mail"), ("b", "post")] {
        let target = Target::Queue(QueueTarget::new(queue));
        m.create(name, TaskSpec { broadcast: Some(Broadcast::default()), target, ..for_workers() }, None);
    }
    let parts = |m: &mut Machine| {
        ["a", "b"].map(|task| {
            let whole = m.trigger(task);
            go_on(m, whole, AttemptAction::Parts);
            m.get_run(whole).shards().map_or(0, |(parts, _)| parts)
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
        assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    }
}

#[test]
fn every_node_that_is_up_has_a_part() {
    let mut m = Machine::new();
    let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
    m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::new(Vec::new(), target) }, None);
    let (namespace, queue) = ("default".to_owned(), EXEC_QUEUE.to_owned());
    assert!(m.effects.contains(&Effect::QueueReady { namespace, queue, wanted: Vec::new() }), "nodes want to know");
    let begins = |m: &Machine, second| {
        let due = at(second);
        m.effects.iter().any(|it| matches!(it, Effect::RetryArmed { wake_at, .. } if *wake_at == due))
    };
    m.now = at(1);
    m.trigger("a");
    assert!(begins(&m, 2), "they have yet to say that they do it");
    m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
    let about = AboutWorker { queues: vec![EXEC_QUEUE.to_owned()], ..AboutWorker::default() };
    let workers = ["node-1", "node-2"].map(|name| (worker(name), about.clone()));
    m.run(Command::HearWorkers { workers: workers.into() });
    for (second, expected) in [(3600, 2), (3601, 1)] {
        m.now = at(second);
        let whole = m.trigger("a");
        assert!(begins(&m, second));
        assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
        assert_eq!(m.get_run(whole).shards(), Some((expected, expected)));
        m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
    }
}

#[test]
fn until_all_members_know_better_a_node_is_a_worker_like_others() {
    for (level, begins, expected) in [(Level::TENANCY, 0, 2), (Level::ROOM, 2, 1)] {
        let mut m = Machine::at_level(level).with_node();
        let (broadcast, target) = (Some(Broadcast::default()), ExecTarget::new(vec!["/bin/true".into()]));
        m.create("a", TaskSpec { broadcast, ..TaskSpec::new(Vec::new(), Target::Exec(target)) }, None);
        m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
        let about = AboutWorker { queues: vec![EXEC_QUEUE.to_owned()], ..AboutWorker::default() };
        let workers = ["node-1", "node-2"].map(|name| (worker(name), about.clone()));
        m.run(Command::HearWorkers { workers: workers.into() });
        m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
        let run = m.trigger("a");
        let armed = Effect::RetryArmed { run, token: m.get_run(run).token, wake_at: at(begins) };
        assert!(m.effects.contains(&armed), "{level}: {:?}", m.effects);
        assert_eq!(go_on(&mut m, run, AttemptAction::Parts), 1);
        assert_eq!(m.get_run(run).shards(), Some((expected, expected)), "{level}");
    }
}

#[test]
fn a_lost_node_holds_up_no_broadcast() {
    // The first one that knows nodes from other workers.
    let mut m = Machine::at_level(Level::ROOM).with_node();
    let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
    m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::new(Vec::new(), target) }, None);
    m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
    let about = AboutWorker { queues: vec![EXEC_QUEUE.to_owned()], ..AboutWorker::default() };
    m.run(Command::HearWorkers { workers: vec![(worker("node-2"), about)] });
    let whole = m.trigger("a");
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
    let part = parts_of(&m, whole)[0];
    let run = m.fire(part, None).unwrap();
    let is_over = |m: &mut Machine, retry_after| {
        let token = m.get_run(run).token;
        m.attempt(run, token, AttemptAction::TimeOut { retry_after })
    };
    assert!(!is_over(&mut m, None), "the node is there");
    m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
    assert!(is_over(&mut m, Some(Millis::from_secs(1))));
    let retrying = m.get_run(run);
    assert_eq!((retrying.state, retrying.attempt), (RunState::Retrying, 1));
    let record = (retrying.attempts[0].result, retrying.attempts[0].error.as_str());
    assert_eq!(record, (AttemptResult::Failed, "node-2 was lost before it began"));
    assert!(!is_over(&mut m, None), "it does not wait for the node now");
    m.now = at(60);
    assert!(m.attempt(run, retrying.token, AttemptAction::Retry));
    assert!(is_over(&mut m, None));
    assert_eq!(m.get_run(run).state, RunState::Failed);
    assert_eq!(go_on(&mut m, run, AttemptAction::Follow), 1);
    assert_eq!(m.get_run(whole).state, RunState::Failed);
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
}

#[test]
fn the_loss_of_a_node_is_nothing_to_a_whole() {
    let mut m = Machine::new();
    m.create("a", in_parts(2, 1000), None);
    let whole = m.trigger("a");
    let token = m.get_run(whole).token;
    for action in [AttemptAction::Repeat, AttemptAction::GiveUp, AttemptAction::Follow] {
        assert!(!m.attempt(whole, token, action), "{action:?}");
    }
    assert!(!m.outcome(whole, Outcome::Succeeded));
}

#[test]
fn a_part_is_done_as_its_whole_says_of_every_run() {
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
        ..by_hand()
    };
    let of_whole = TaskSpec {
        labels: [("of".to_owned(), "whole".to_owned())].into(),
        overlap: Overlap::Skip,
        pause_on_failure: Some(5),
        retention: Retention { runs: 3, age: Millis(0) },
        dedup: Some(Dedup { key: "d".into(), ttl: Millis::from_secs(5), mode: DedupMode::Reject }),
        on_end: Some("after".into()),
        shards: Some(2),
        ..spec.clone()
    };
    m.create("a", of_whole, None);
    let whole = m.trigger("a");
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
    let inherited = Some(Box::new(campanile_model::Inherited { task: "a".into(), scheduled_at: m.now }));
    let carried = Carried { concurrency: Some("k".into()), rate: Some("r".into()), inherited, ..Carried::default() };
    let expected = TaskSpec {
        schedules: vec![Schedule::At(m.now)],
        labels: [("campanile/part-of".to_owned(), whole.to_string())].into(),
        catch_up: super::ALWAYS,
        carried: Some(Box::new(carried)),
        part: Some(Part { of: whole, index: 1, total: 2 }),
        ..spec
    };
    assert_eq!(m.view().spec(parts_of(&m, whole)[1], 1).unwrap(), Some(expected));
}

#[test]
fn what_a_run_is_given_goes_to_its_parts() {
    let text = |text: &str| Some(Json::from_value(&text.into()));
    for (payload, expected) in [(None, text("the task's")), (text("its own"), text("its own"))] {
        let mut m = Machine::new();
        m.create("a", TaskSpec { payload: text("the task's"), ..in_parts(2, 1000) }, None);
        let (namespace, what) = ("default".into(), Started::Task("a".into()));
        let carried = Carried { fair: Some("b".into()), ..Carried::default() };
        let start = StartRun { namespace, what, payload, carried, idempotency: None };
        let Reply::Run(started) = m.run(Command::StartRun(Box::new(start))) else { panic!("it starts") };
        assert_eq!(go_on(&mut m, started.run, AttemptAction::Parts), 1);
        for part in parts_of(&m, started.run) {
            let spec = m.view().spec(part, 1).unwrap().unwrap();
            let fair = spec.carried.as_ref().and_then(|carried| carried.fair.clone());
            assert_eq!((&spec.payload, fair.as_deref()), (&expected, Some("b")));
        }
    }
}

fn for_each_worker() -> TaskSpec {
    TaskSpec { broadcast: Some(Broadcast::default()), timeout: Millis::from_secs(5), ..for_workers() }
}

#[test]
fn a_worker_that_never_begins_its_part_holds_up_no_broadcast() {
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
        m.create("a", TaskSpec { start_by, deadline, ..for_each_worker() }, None);
        let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
        m.run(Command::HearWorkers { workers: vec![(worker("w"), about)] });
        let whole = m.trigger("a");
        assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
        let part = m.view().spec(parts_of(&m, whole)[0], 1).unwrap().unwrap();
        assert_eq!((part.start_by, part.deadline), expected);
        assert_eq!((part.for_worker.as_deref(), part.labels["campanile/worker"].as_str()), (Some("w"), "w"));
    }
}

#[test]
fn a_broadcast_to_nobody_is_tried_again_as_often_as_it_may() {
    let mut m = Machine::new();
    let retry = Retry { max_attempts: 2, initial: Millis::from_secs(3), ..Retry::default() };
    m.create("a", TaskSpec { retry, ..for_each_worker() }, None);
    let whole = m.trigger("a");
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
    assert_eq!((m.get_run(whole).state, m.get_run(whole).retry_at), (RunState::Retrying, Some(at(3))));
    m.now = at(3);
    let token = m.get_run(whole).token;
    assert!(m.attempt(whole, token, AttemptAction::Retry));
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
    let run = m.get_run(whole);
    assert_eq!((run.state, run.attempt), (RunState::Failed, 2));
    assert_eq!(run.attempts[1].error, r#"no worker of queue "mail" was heard in the last minute, or all are paused"#);
    let nodes = [
        (Target::Exec(ExecTarget::new(vec!["/bin/true".into()])), "no node runs commands"),
        (Target::Handler(HandlerTarget::new("press")), r#"no node has a handler "press""#),
    ];
    for (target, why) in nodes {
        m.create(why, TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::new(Vec::new(), target) }, None);
        let whole = m.trigger(why);
        assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
        assert!(m.get_run(whole).attempts[0].error.starts_with(why), "{:?}", m.get_run(whole).attempts);
    }
}

#[test]
fn until_all_members_know_better_they_say_the_same_of_a_broadcast_to_nobody() {
    for (level, why) in [(Level::LETTERS, "has the labels wanted"), (Level::RETRY_NOW, "or all are paused")] {
        let mut m = Machine::at_level(level).with_node();
        m.create("a", for_each_worker(), None);
        let whole = m.trigger("a");
        assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
        assert!(m.get_run(whole).attempts[0].error.ends_with(why), "{level}: {:?}", m.get_run(whole).attempts);
    }
}

#[test]
fn a_broadcast_to_too_many_is_tried_again() {
    let (parts, known) = (u64::from(limits::SHARDS), limits::BROADCAST_WORKERS);
    let cases = [
        (parts, 0, RunState::Running),
        (parts + 1, 0, RunState::Retrying),
        (1, known - 1, RunState::Running),
        (1, known, RunState::Retrying),
    ];
    for (of_queue, others, state) in cases {
        let mut m = Machine::new();
        m.create("a", for_each_worker(), None);
        let workers = (0..of_queue + others).map(|number| {
            let queues = vec![if number < of_queue { "mail" } else { "post" }.to_owned()];
            (worker(&format!("w{number}")), AboutWorker { queues, ..AboutWorker::default() })
        });
        m.run(Command::HearWorkers { workers: workers.collect() });
        let whole = m.trigger("a");
        let token = m.get_run(whole).token;
        assert!(m.attempt(whole, token, AttemptAction::Parts));
        let whole = m.get_run(whole);
        assert_eq!(whole.state, state, "{of_queue} workers of its queue, {others} others");
        assert!(whole.attempts.iter().all(|record| record.result == AttemptResult::Failed));
    }
}

fn allow(m: &mut Machine, quota: Quota) {
    assert_eq!(m.run(Command::SetQuota { namespace: "default".into(), quota }), Reply::Done);
}

/// Makes some parts, and leaves no room for the last one.
fn made_in_part(m: &mut Machine, retry: Retry) -> (RunId, Vec<TaskId>) {
    m.create("a", TaskSpec { retry, ..in_parts(PARTS_AT_ONCE + 1, 1000) }, None);
    let whole = m.trigger("a");
    let token = m.get_run(whole).token;
    assert!(m.attempt(whole, token, AttemptAction::Parts));
    allow(m, Quota { tasks: Some(u64::from(PARTS_AT_ONCE) + 1), ..Quota::default() });
    assert!(m.attempt(whole, token, AttemptAction::Parts));
    assert!(m.get_run(whole).attempts[0].error.contains("are allowed"), "{:?}", m.get_run(whole).attempts);
    (whole, parts_of(m, whole))
}

#[test]
fn what_is_due_has_no_more_parts_than_there_is_room_for() {
    for (level, state) in [(Level::PACE, RunState::Running), (Level::ACCOUNTS, RunState::Retrying)] {
        for (room, state) in [(3, state), (4, RunState::Running)] {
            let mut m = Machine::at_level(level).with_node();
            let id = m.create("a", TaskSpec { shards: Some(3), ..recurring() }, next(60));
            allow(&mut m, Quota { tasks: Some(room), live_runs: Some(0), ..Quota::default() });
            let whole = m.fire(id, next(120)).unwrap();
            assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
            assert_eq!(m.get_run(whole).state, state, "{room} tasks at level {level}");
        }
    }
}

#[test]
fn parts_for_which_there_was_no_room_come_with_the_next_attempt() {
    let mut m = Machine::new();
    let (whole, made) = made_in_part(&mut m, Retry::default());
    end(&mut m, made[0], Outcome::Succeeded);
    let waits = m.get_run(whole);
    assert_eq!((waits.state, waits.parts().map(|parts| parts.succeeded)), (RunState::Retrying, Some(1)));
    allow(&mut m, Quota::default());
    m.now = waits.retry_at.unwrap();
    assert!(m.attempt(whole, waits.token, AttemptAction::Retry));
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
    let parts = parts_of(&m, whole);
    assert_eq!((parts.len() as u32, &parts[..made.len()]), (PARTS_AT_ONCE + 1, &made[..]));
    for part in &parts[1..] {
        end(&mut m, *part, Outcome::Succeeded);
    }
    assert_eq!(m.get_run(whole).state, RunState::Succeeded);
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
}

#[test]
fn no_part_stays_if_there_is_never_room_for_the_others() {
    let mut m = Machine::new();
    let (whole, made) = made_in_part(&mut m, Retry { max_attempts: 1, ..Retry::default() });
    assert_eq!(m.get_run(whole).state, RunState::Failed);
    assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
    assert!(made.iter().all(|part| m.task(*part).next.is_none()));
    assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
}

#[test]
fn a_broadcast_by_hand_needs_room_for_each_of_its_runs() {
    for (by_hand, state) in [(true, RunState::Retrying), (false, RunState::Running)] {
        let mut m = Machine::new();
        let schedules = vec![Schedule::Every(Millis::from_secs(60))];
        let id = m.create("a", TaskSpec { schedules, ..for_each_worker() }, next(60));
        m.now = at(60);
        let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
        m.run(Command::HearWorkers { workers: ["v", "w"].map(|name| (worker(name), about.clone())).into() });
        allow(&mut m, Quota { live_runs: Some(2), ..Quota::default() });
        let whole = if by_hand { m.trigger("a") } else { m.fire(id, next(120)).unwrap() };
        assert_eq!(go_on(&mut m, whole, AttemptAction::Parts), 1);
        assert_eq!(m.get_run(whole).state, state, "by hand: {by_hand}");
    }
}
