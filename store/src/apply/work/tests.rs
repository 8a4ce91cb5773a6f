//! Tests of claims, heartbeats and completions. The ways in which leases end are tested in `lease_tests`.

use campanile_model::*;

use super::super::testing::*;
use crate::{Effect, RunBlob};

pub(super) const SUCCEEDED: Completion = Completion::Succeeded { output: None };

pub(super) fn failed(outcome: Outcome) -> Completion {
    Completion::Failed { error: "why".into(), retry: Default::default(), prepared: Some(outcome) }
}

pub(super) fn lease_of(claimed: &LeasedRun) -> (RunId, Token) {
    (claimed.run, claimed.token)
}

pub(super) fn queue(m: &Machine) -> Queue {
    m.view().queue("default", "mail").unwrap().expect("the queue exists")
}

/// Creates a machine with one queue task that was triggered `runs` times.
pub(super) fn machine_with_runs(runs: usize) -> (Machine, Vec<RunId>) {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let runs = (0..runs).map(|_| m.trigger("a")).collect();
    (m, runs)
}

#[test]
fn run_is_queued_claimed_and_completed() {
    let (mut m, runs) = machine_with_runs(1);
    assert!(m.ready_attempts().is_empty(), "no node delivers it");
    assert!(m.effects.iter().any(|effect| matches!(effect, Effect::QueueReady { .. })));
    assert_eq!((m.get_run(runs[0]).state, queue(&m).waiting, queue(&m).leased), (RunState::Pending, 1, 0));
    let claimed = m.claim(claim_of("w", None, 9));
    assert_eq!(claimed.iter().map(|claimed| claimed.run).collect::<Vec<_>>(), runs);
    assert!(m.claim(claim_of("x", None, 9)).is_empty(), "the run is already leased");
    let run = m.get_run(runs[0]);
    assert_eq!((run.state, run.attempt, run.token), (RunState::Running, 1, claimed[0].token));
    assert_eq!((queue(&m).waiting, queue(&m).leased), (0, 1));
    let output: Option<Json> = r#"{"sent":1,"to":"ann"}"#.parse().ok();
    let done = Completion::Succeeded { output: output.clone() };
    assert_eq!(m.complete("w", lease_of(&claimed[0]), done.clone()), CompleteReply::Taken(RunState::Succeeded));
    assert_eq!(
        m.complete("w", lease_of(&claimed[0]), done),
        CompleteReply::Taken(RunState::Succeeded),
        "a duplicate completion gets the same reply"
    );
    let rewritten = Completion::Succeeded { output: r#"{"to":"ann","sent":1.0}"#.parse().ok() };
    assert_eq!(m.complete("w", lease_of(&claimed[0]), rewritten), CompleteReply::Taken(RunState::Succeeded));
    let conflicting = m.complete("w", lease_of(&claimed[0]), failed(Outcome::Failed));
    assert_eq!(conflicting, CompleteReply::Otherwise(RunState::Succeeded));
    let other_output = m.complete("w", lease_of(&claimed[0]), SUCCEEDED);
    assert_eq!(
        other_output,
        CompleteReply::Otherwise(RunState::Succeeded),
        "a different output is a conflicting completion"
    );
    assert_eq!(m.view().run_blob(runs[0], RunBlob::Output).unwrap(), output);
    assert_eq!((queue(&m).waiting, queue(&m).leased), (0, 0));
    assert_eq!(m.view().counts().unwrap().live_runs, 0);
}

#[test]
fn caller_cannot_complete_runs_of_other_workers_or_nodes() {
    let mut m = Machine::new();
    m.create("mail", queue_task(), None);
    m.create("handler", TaskSpec::plain(Vec::new(), Target::Handler(HandlerTarget::new("h"))), None);
    let complete = |m: &mut Machine, by: &str, (run, token): (RunId, Token), name: &str| {
        let lines = vec![CompleteItem::new(run, token, SUCCEEDED)];
        let command = Command::Complete(Box::new(Complete { worker: worker(name), lines }));
        let acting = Authenticated { by: Actor { name: by.into(), ..Actor::default() }, command };
        match m.run(Command::By(Box::new(acting))) {
            Reply::Completed { lines } => lines[0],
            reply => panic!("{reply:?}"),
        }
    };
    m.trigger("mail");
    let mail = lease_of(&m.claim(claim_of("w", None, 1))[0]);
    assert_eq!(complete(&mut m, "token:x", mail, "x"), CompleteReply::Lost, "the token alone is not enough");
    assert_eq!(complete(&mut m, "token:w", mail, "w"), CompleteReply::Taken(RunState::Succeeded));
    m.trigger("handler");
    let queues = vec![format!("{HANDLER_QUEUE}h")];
    let handler = lease_of(&m.claim(Claim { queues, ..claim_of("node-1", None, 1) })[0]);
    assert_eq!(complete(&mut m, "token:x", handler, "node-1"), CompleteReply::Lost, "a caller cannot pose as a node");
    assert_eq!(complete(&mut m, "cluster", handler, "node-1"), CompleteReply::Taken(RunState::Succeeded));
}

#[test]
fn repeated_claim_gets_the_same_runs() {
    let (mut m, runs) = machine_with_runs(3);
    let first = m.claim(claim_of("w", Some("1"), 2));
    assert_eq!(m.claim(claim_of("w", Some("1"), 2)), first);
    let second = m.claim(claim_of("w", Some("2"), 2));
    assert_eq!(second.iter().map(|claimed| claimed.run).collect::<Vec<_>>(), runs[2..]);
    m.complete("w", lease_of(&first[0]), SUCCEEDED);
    let more = m.trigger("a");
    assert_eq!(m.claim(claim_of("w", Some("1"), 2)), first[1..], "a completed run is left out and not replaced");
    let others = m.claim(claim_of("x", Some("1"), 2));
    assert_eq!(others.iter().map(|claimed| claimed.run).collect::<Vec<_>>(), [more], "claim ids are per worker");
}

#[test]
fn repeated_claim_restarts_the_timeout_of_an_unconfirmed_run() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { timeout: Millis::from_secs(10), ..queue_task() }, None);
    let run = m.trigger("a");
    let first = m.claim(claim_of("w", Some("1"), 1));
    // There was no leader in the meantime.
    m.now = at(12);
    assert_eq!(m.claim(claim_of("w", Some("1"), 1)), first);
    assert!(!m.attempt(run, first[0].token, AttemptAction::Return), "the lease was renewed");
    assert_eq!(m.heartbeat("w", lease_of(&first[0]), None), HeartbeatReply::Leased(Millis::from_secs(10)));
    m.now = at(40);
    assert!(m.claim(claim_of("w", Some("1"), 1)).is_empty(), "the confirmed attempt has timed out");
}

#[test]
fn repeating_a_claim_cannot_hold_an_unconfirmed_run_forever() {
    for is_confirmed in [true, false] {
        let (mut m, runs) = machine_with_runs(1);
        let first = m.claim(claim_of("w", Some("1"), 1));
        for secs in [4, 8, 12, 14] {
            m.now = at(secs);
            assert_eq!(m.claim(claim_of("w", Some("1"), 1)), first);
        }
        if is_confirmed {
            m.heartbeat("w", lease_of(&first[0]), None);
        }
        m.now = at(15);
        assert_eq!(m.claim(claim_of("w", Some("1"), 1)).len(), usize::from(is_confirmed));
        m.now = at(20);
        assert_eq!(
            m.attempt(runs[0], first[0].token, AttemptAction::Return),
            !is_confirmed,
            "an unconfirmed lease was not renewed"
        );
    }
}

#[test]
fn most_urgent_run_goes_first_and_fair_keys_take_turns() {
    let mut m = Machine::new();
    let with = |priority, fair_key: &str| TaskSpec {
        priority,
        target: Target::Queue(QueueTarget { fair_key: Some(fair_key.into()), ..QueueTarget::new("mail") }),
        ..queue_task()
    };
    for (name, priority, key) in [("low", -10, "a"), ("flood", 0, "a"), ("small", 0, "b"), ("high", 5, "a")] {
        m.create(name, with(priority, key), None);
    }
    let runs: Vec<RunId> = ["low", "flood", "flood", "flood", "small", "high"].map(|name| m.trigger(name)).into();
    let order = |m: &mut Machine, by, max| {
        m.claim(claim_of(by, None, max)).iter().map(|claimed| claimed.run).collect::<Vec<_>>()
    };
    let first = order(&mut m, "w", 3);
    assert_eq!(first[0], runs[5], "the highest priority goes first");
    assert!(first.contains(&runs[1]) && first.contains(&runs[4]), "one run of each fair key: {first:?} of {runs:?}");
    m.now = at(60);
    let late = m.trigger("high");
    assert_eq!(order(&mut m, "x", 9), [runs[2], runs[3], late, runs[0]], "a minute's wait is worth twelve points");
}

#[test]
fn higher_priority_wins_a_tie_in_urgency() {
    // Five seconds of waiting equal one priority point.
    for (secs, winner) in [(5, "high"), (6, "low")] {
        let mut m = Machine::new();
        for (name, priority) in [("low", 0), ("high", 1)] {
            m.create(name, TaskSpec { priority, ..queue_task() }, None);
        }
        let low = m.trigger("low");
        m.now = at(secs);
        let high = m.trigger("high");
        let first = m.claim(claim_of("w", None, 1))[0].run;
        assert_eq!(first, if winner == "high" { high } else { low }, "after {secs} seconds");
    }
}

#[test]
fn only_workers_with_the_labels_get_a_run() {
    let mut m = Machine::new();
    let labels = |value: &str| Labels::from([("gpu".to_owned(), value.to_owned())]);
    let target_with = |labels| Target::Queue(QueueTarget { labels, ..QueueTarget::new("mail") });
    m.create("new", TaskSpec { target: target_with(labels("new")), ..queue_task() }, None);
    m.create("any", queue_task(), None);
    m.create("old", TaskSpec { target: target_with(labels("old")), ..queue_task() }, None);
    let runs = ["new", "any", "old", "new", "any"].map(|task| m.trigger(task));
    let mut claim = |labels: Labels, max| {
        let about = AboutWorker { labels, ..AboutWorker::default() };
        let claimed = m.claim(Claim { about, ..claim_of("w", None, max) });
        claimed.iter().map(|claimed| claimed.run).collect::<Vec<_>>()
    };
    assert_eq!(claim(Labels::new(), 1), [runs[1]], "the older run requires labels");
    assert_eq!(claim(labels("new"), 2), [runs[0], runs[3]], "the oldest matching runs go first");
    assert_eq!(claim(labels("new"), 9), [runs[4]]);
    assert_eq!(queue(&m).waiting, 1);
    let unused = 100;
    let many = (0..unused + limits::QUEUE_LABELS).map(|number| target_with(labels(&number.to_string())));
    let rejected = many.enumerate().find_map(|(number, target)| {
        let spec = TaskSpec { target, ..queue_task() };
        let put = m.prepared_put(&format!("t{number}-"), spec, PutMode::Create, None);
        let rejection = code(&m.run(Command::PutTask(Box::new(put))));
        if rejection.is_none() && number >= unused {
            m.trigger(&format!("t{number}-"));
        }
        rejection.map(|code| (number, code))
    });
    assert_eq!(rejected, Some((unused + limits::QUEUE_LABELS - 1, Code::LimitExceeded)));
    assert_eq!(queue(&m).selectors().len(), limits::QUEUE_LABELS);
    for (name, labels) in [("plain", Labels::new()), ("known", labels("105"))] {
        // `create` panics if the put is rejected.
        m.create(name, TaskSpec { target: target_with(labels), ..queue_task() }, None);
    }
}

#[test]
fn suspect_worker_with_leases_gets_only_one_run() {
    let (mut m, _) = machine_with_runs(9);
    let settings = QueueSettings { lost_after: Some(Millis::from_secs(8)), ..Default::default() };
    m.run(Command::PutQueue { namespace: "default".into(), queue: "mail".into(), settings });
    let first = m.claim(claim_of("w", Some("1"), 2));
    assert_eq!(m.heartbeat("w", lease_of(&first[0]), None), HeartbeatReply::Leased(Millis::from_secs(8)));
    m.now = at(6);
    assert_eq!(m.claim(claim_of("w", Some("2"), 3)).len(), 1);
    assert_eq!(m.claim(claim_of("w", Some("3"), 3)).len(), 3, "the previous claim counts as contact");
    assert_eq!(m.claim(claim_of("x", Some("1"), 3)).len(), 3, "other workers are not affected");
}

#[test]
fn weak_after_of_the_queue_decides_when_claims_are_capped() {
    for ids in [[Some("1"), Some("2"), Some("3")], [None; 3]] {
        let (mut m, _) = machine_with_runs(9);
        let settings = QueueSettings { weak_after: Some(Millis::from_secs(4)), ..Default::default() };
        m.run(Command::PutQueue { namespace: "default".into(), queue: "mail".into(), settings });
        let first = m.claim(claim_of("w", ids[0], 2));
        m.heartbeat("w", lease_of(&first[0]), None);
        m.now = at(3);
        assert_eq!(m.claim(claim_of("w", ids[1], 2)).len(), 2);
        m.now = at(7);
        assert_eq!(m.claim(claim_of("w", ids[2], 2)).len(), 1, "{ids:?}");
    }
}

#[test]
fn claims_respect_the_pause_concurrency_and_rate_of_a_queue() {
    let (mut m, _) = machine_with_runs(9);
    let set = |m: &mut Machine, settings| {
        let namespace = "default".into();
        let queue = "mail".into();
        assert_eq!(m.run(Command::PutQueue { namespace, queue, settings }), Reply::Done);
    };
    set(&mut m, QueueSettings { paused: true, ..Default::default() });
    assert!(m.claim(claim_of("w", None, 9)).is_empty());
    set(&mut m, QueueSettings { concurrency: Some(2), ..Default::default() });
    let two = m.claim(claim_of("w", None, 9));
    assert_eq!(two.len(), 2);
    m.complete("w", lease_of(&two[0]), SUCCEEDED);
    assert!(m.effects.iter().any(|effect| matches!(effect, Effect::QueueReady { .. })), "a slot is free again");
    assert_eq!(m.claim(claim_of("w", None, 9)).len(), 1);
    set(&mut m, QueueSettings { rate: Some("1/s".parse().unwrap()), ..Default::default() });
    assert_eq!(m.claim(claim_of("w", None, 9)).len(), 1);
    let reply = m.run(Command::Claim(Box::new(claim_of("w", None, 9))));
    assert_eq!(reply, Reply::Claimed(ClaimReply { runs: Vec::new(), again_in: Some(Millis(1000)) }));
    m.now = at(1);
    assert_eq!(m.claim(claim_of("w", None, 9)).len(), 1);
}

#[test]
fn buffered_runs_enter_the_queue_one_at_a_time() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { overlap: Overlap::BufferAll, ..queue_task() }, None);
    let runs = [m.trigger("a"), m.trigger("a"), m.trigger("a")];
    assert_eq!(queue(&m).waiting, 1);
    let first = m.claim(claim_of("w", None, 9));
    assert_eq!(first.len(), 1);
    m.complete("w", lease_of(&first[0]), SUCCEEDED);
    assert_eq!(queue(&m).waiting, 1);
    m.pause("a");
    assert_eq!(m.get_run(runs[1]).state, RunState::Pending, "it has left the buffer");
    assert_eq!(m.get_run(runs[2]).state, RunState::Pending, "a pause cancels no accepted job");
}

#[test]
fn failed_run_is_a_dead_letter_until_retried_or_purged() {
    let (mut m, runs) = machine_with_runs(2);
    let query =
        crate::DeadLetterQuery { namespace: "default".into(), queue: "mail".into(), task: None, after: None, max: 9 };
    let dead = |m: &Machine| m.view().dead_letters(&query).unwrap().items.iter().map(|run| run.id).collect::<Vec<_>>();
    let retry = |run| {
        let payload = Some(Json::from_value(&"other".into()));
        Command::RetryRun(Box::new(RetryRun { namespace: "default".into(), run, payload, idempotency: None }))
    };
    assert_eq!(code(&m.run(retry(runs[0]))), Some(Code::RunLive));
    for claimed in m.claim(claim_of("w", None, 9)) {
        m.complete("w", lease_of(&claimed), failed(Outcome::Failed));
    }
    assert_eq!(dead(&m), runs);
    let is_dead = |m: &Machine, run| m.view().is_dead_letter("default", "mail", run).unwrap();
    assert!(is_dead(&m, runs[0]) && is_dead(&m, runs[1]) && !is_dead(&m, RunId(5)));
    let Reply::Run(RunReply { run, .. }) = m.run(retry(runs[0])) else { panic!("the retry should start") };
    let retried = m.get_run(run);
    assert_eq!((retried.retry_of, retried.own_payload, retried.state), (Some(runs[0]), true, RunState::Pending));
    assert_eq!(dead(&m), runs[1..]);
    assert!(!is_dead(&m, runs[0]) && is_dead(&m, runs[1]));
    assert_eq!([runs[0], runs[1], run].map(|run| m.view().replay_of(run).unwrap()), [Some(run), None, None]);
    m.run(Command::ForgetDead { namespace: "default".into(), runs: runs.clone() });
    assert!(dead(&m).is_empty());
    assert_eq!(m.get_run(runs[1]).state, RunState::Failed, "the run stays");
    assert_eq!(code(&m.run(retry(RunId(5)))), Some(Code::RunNotFound));
}

#[test]
fn paused_or_draining_worker_gets_no_new_runs() {
    let (mut m, runs) = machine_with_runs(3);
    let order = |m: &mut Machine, name: &str, order| {
        m.run(Command::OrderWorker { worker: worker(name), spares_backups: Default::default(), order })
    };
    assert_eq!(code(&order(&mut m, "w", WorkerOrder::Pause)), Some(Code::WorkerNotFound));
    let first = m.claim(claim_of("w", Some("1"), 1));
    for mode in [WorkerOrder::Pause, WorkerOrder::Drain] {
        assert_eq!(order(&mut m, "w", mode), Reply::Done);
        assert!(m.effects.contains(&Effect::WorkerModeChanged { worker: worker("w") }));
        assert!(m.claim(claim_of("w", Some("2"), 1)).is_empty());
        assert_eq!(m.claim(claim_of("w", Some("1"), 1)), first, "the worker keeps the runs that it holds");
    }
    assert_eq!(m.claim(claim_of("x", None, 1))[0].run, runs[1], "other workers still get runs");
    order(&mut m, "w", WorkerOrder::Work);
    assert_eq!(m.claim(claim_of("w", Some("2"), 1))[0].run, runs[2]);
}

#[test]
fn queues_and_workers_are_deleted_with_their_namespace() {
    let (mut m, _) = machine_with_runs(1);
    let in_other = |name: &str| ("other".to_owned(), name.to_owned());
    let put = |(namespace, queue)| Command::PutQueue { namespace, queue, settings: Default::default() };
    assert_eq!(code(&m.run(put(in_other("mail")))), Some(Code::NamespaceNotFound));
    m.run(Command::CreateNamespace { namespace: "other".into() });
    m.run(put(in_other("mail")));
    let about = AboutWorker::default();
    let workers = ["x", "y"].map(|name| (WorkerName { namespace: "other".into(), name: name.into() }, about.clone()));
    assert_eq!(m.run(Command::HearWorkers { workers: workers.to_vec() }), Reply::Lines { done: 2 });
    let mut m = m.reloaded();
    let delete = || Command::DeleteNamespace { namespace: "other".into(), force: false, max_keys: 1 };
    assert_eq!(m.run(delete()), Reply::Namespace(NamespaceChange::Closing));
    assert_eq!(m.run(delete()), Reply::Namespace(NamespaceChange::Deleted));
    assert!(m.view().queues("other").unwrap().is_empty());
    let delete_queue = |(namespace, queue)| Command::DeleteQueue { namespace, queue };
    m.run(Command::CreateNamespace { namespace: "other".into() });
    assert_eq!(
        code(&m.run(delete_queue(in_other("mail")))),
        Some(Code::QueueNotFound),
        "a recreated namespace starts empty"
    );
    let in_default = |name: &str| ("default".to_owned(), name.to_owned());
    assert_eq!(code(&m.run(delete_queue(in_default("mail")))), Some(Code::QueueNotEmpty));
    assert_eq!(code(&m.run(delete_queue(in_default("post")))), Some(Code::QueueNotFound));
    let claimed = m.claim(claim_of("w", None, 1));
    m.complete("w", lease_of(&claimed[0]), SUCCEEDED);
    assert_eq!(m.run(delete_queue(in_default("mail"))), Reply::Done);
    m.trigger("a");
    assert_eq!(queue(&m).waiting, 1, "the task recreates its queue");
    let workers = vec![worker("w")];
    assert_eq!(m.run(Command::ForgetWorkers { workers: workers.clone() }), Reply::Lines { done: 0 });
    m.now = at(86_400);
    assert_eq!(m.run(Command::ForgetWorkers { workers }), Reply::Lines { done: 1 });
}

/// Creates a machine with two runs in each of two queues.
fn two_queues() -> (Machine, Vec<RunId>) {
    let (mut m, mut runs) = machine_with_runs(2);
    m.create("b", TaskSpec { target: Target::Queue(QueueTarget::new("post")), ..queue_task() }, None);
    runs.extend([m.trigger("b"), m.trigger("b")]);
    (m, runs)
}

pub(super) fn claim_from(queues: &[&str], max: u32) -> Claim {
    Claim { queues: queues.iter().map(|queue| (*queue).to_owned()).collect(), ..claim_of("w", None, max) }
}

#[test]
fn claim_takes_from_its_queues_in_order() {
    let (mut m, runs) = two_queues();
    let unknown = Command::Claim(Box::new(claim_from(&["mail", "none"], 9)));
    assert_eq!(code(&m.run(unknown)), Some(Code::QueueNotFound));
    let claimed: Vec<RunId> = m.claim(claim_from(&["post", "mail"], 3)).iter().map(|claimed| claimed.run).collect();
    assert_eq!(claimed, [runs[2], runs[3], runs[0]]);
    assert_eq!((queue(&m).waiting, queue(&m).leased), (1, 1));
}

#[test]
fn claim_returns_the_shortest_retry_delay_of_its_queues() {
    for queues in [["mail", "post"], ["post", "mail"]] {
        let (mut m, _) = two_queues();
        for (queue, rate) in [("mail", "1/s"), ("post", "1/5s")] {
            let settings = QueueSettings { rate: Some(rate.parse().unwrap()), ..QueueSettings::default() };
            m.run(Command::PutQueue { namespace: "default".into(), queue: queue.into(), settings });
        }
        let reply = m.run(Command::Claim(Box::new(claim_from(&queues, 9))));
        let Reply::Claimed(claiming) = &reply else { panic!("{reply:?}") };
        assert_eq!((claiming.runs.len(), claiming.again_in), (2, Some(Millis(1000))));
    }
}

#[test]
fn worker_of_another_namespace_cannot_touch_a_run() {
    let (mut m, _) = machine_with_runs(1);
    m.run(Command::CreateNamespace { namespace: "other".into() });
    let (run, token) = lease_of(&m.claim(claim_of("w", None, 1))[0]);
    let foreign_worker = || WorkerName { namespace: "other".into(), name: "w".into() };
    let lines = vec![HeartbeatItem::new(run, token)];
    let reply = m.run(Command::Beat(Box::new(Beat { worker: foreign_worker(), lines })));
    assert_eq!(reply, Reply::Beaten { lines: vec![HeartbeatReply::Lost] });
    let lines = vec![CompleteItem::new(run, token, SUCCEEDED)];
    let completed = m.run(Command::Complete(Box::new(Complete { worker: foreign_worker(), lines })));
    assert_eq!(completed, Reply::Completed { lines: vec![CompleteReply::Lost] });
    m.complete("w", (run, token), failed(Outcome::Failed));
    for (namespace, done) in [("other", 0), ("default", 1)] {
        let purge = Command::ForgetDead { namespace: namespace.into(), runs: vec![run] };
        assert_eq!(m.run(purge), Reply::Lines { done });
    }
}

#[test]
fn released_run_returns_to_its_state_before_the_claim() {
    let (mut m, runs) = machine_with_runs(1);
    let first = m.claim(claim_of("w", None, 1));
    m.complete("w", lease_of(&first[0]), failed(Outcome::Retry { after: Millis::from_secs(3), timed_out: false }));
    m.now = at(3);
    assert!(m.attempt(runs[0], first[0].token, AttemptAction::Retry));
    let before = m.get_run(runs[0]);
    assert_eq!((before.state, before.retry_at), (RunState::Pending, None), "the retry is queued");
    let stage = before.work.as_ref().map(|work| work.stage.clone());
    assert_eq!((before.attempt, before.token, stage), (1, first[0].token, Some(QueueStage::Waiting { since: at(3) })));
    m.now = at(9);
    let second = m.claim(claim_of("w", None, 1));
    m.now = at(10);
    m.complete("w", lease_of(&second[0]), Completion::Released);
    let work = before.work.clone().map(|work| Box::new(QueuedRun { released: Some(second[0].token), ..*work }));
    assert_eq!(m.get_run(runs[0]), Run { work, ..before }, "only the release itself is recorded");
}

#[test]
fn last_checkpoint_is_kept_until_the_run_ends() {
    let (mut m, runs) = machine_with_runs(1);
    let claimed = lease_of(&m.claim(claim_of("w", None, 1))[0]);
    let stored = [Some("a"), Some("b"), None].map(|checkpoint| {
        m.heartbeat("w", claimed, checkpoint);
        m.view().run_blob(runs[0], RunBlob::Checkpoint).unwrap()
    });
    assert_eq!(stored, ["a", "b", "b"].map(|text| Some(Json::from_value(&text.into()))));
    m.complete("w", claimed, SUCCEEDED);
    assert_eq!(m.view().run_blob(runs[0], RunBlob::Checkpoint).unwrap(), None);
}

#[test]
fn caller_identity_does_not_leak_to_the_next_command() {
    let mut m = Machine::new();
    m.create("handler", TaskSpec::plain(Vec::new(), Target::Handler(HandlerTarget::new("h"))), None);
    let run = m.trigger("handler");
    let queues = vec![format!("{HANDLER_QUEUE}h")];
    let token = m.claim(Claim { queues, ..claim_of("node-1", None, 1) })[0].token;
    let command = Command::PauseTask(PauseTask { task: named("none"), if_version: None, author: None });
    let acting = Authenticated { by: Actor { name: "token:x".into(), ..Actor::default() }, command };
    let complete = Complete { worker: worker("node-1"), lines: vec![CompleteItem::new(run, token, SUCCEEDED)] };
    let replies = m.run_all(vec![Command::By(Box::new(acting)), Command::Complete(Box::new(complete))]);
    assert_eq!(replies[1], Reply::Completed { lines: vec![CompleteReply::Taken(RunState::Succeeded)] });
}
