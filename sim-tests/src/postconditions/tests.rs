//! Takes one queue run through a claim, a heartbeat and its completion as `apply` would, and then with one error at a
//! time. The simulator shows that the product meets all postconditions and that planted bugs do not.

use campanile_model::codec::Trailing;
use campanile_model::*;
use campanile_seam::sim::{Detail, Hint, Row};

use campanile_store::engine::Family;
use campanile_store::schema::{self, NAMES, Subspace};

use super::Tracker;
use super::stored::key_of;

mod raw_rows;

const NOW: Timestamp = Timestamp::from_millis(100_000);
const INDEX: u64 = 9;

/// A command, its reply, the resulting run, its effects and its other rows.
struct Applied {
    command: Command,
    reply: Reply,
    run: Option<Run>,
    effects: Vec<Hint>,
    others: Vec<Detail>,
}

fn stored<T: codec::Versioned>(family: Family, key: Vec<u8>, row: &T) -> Detail {
    Detail::Stored(family.name, key, Some(codec::encode(row, Level::NEWEST)))
}

fn after(secs: u64) -> Timestamp {
    NOW.saturating_add(Millis::from_secs(secs))
}

fn position(index: u64) -> LogPosition {
    LogPosition::new(index, 0)
}

fn worker() -> WorkerName {
    WorkerName { namespace: "default".into(), name: "w".into() }
}

fn worker_row() -> WorkerState {
    WorkerState {
        since: NOW,
        heard_at: NOW,
        about: AboutWorker::default(),
        order: WorkerOrder::Work,
        claims: Vec::new(),
        machine: Default::default(),
        next_claim: 0,
        spares_backups: Default::default(),
        lost_after: Trailing(None),
        weak_after: Trailing(None),
        other_queues: Trailing(None),
    }
}

fn waiting() -> Run {
    let route =
        QueueBinding::of("default", &TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("mail")))).unwrap();
    let route = QueueBinding { timeout: Millis::from_secs(60), ..route };
    let work = QueuedRun {
        returns: 0,
        route,
        stage: QueueStage::Waiting { since: NOW },
        checkpoint: false,
        released: None,
        begun: false,
    };
    Run {
        id: RunId::at(position(5)),
        task: TaskId::at(position(4)),
        version: 1,
        scheduled_at: NOW,
        origin: Origin::Schedule,
        due_at: NOW,
        fired_at: NOW,
        state: RunState::Pending,
        attempt: 0,
        token: Token::default(),
        owner: NodeId::default(),
        epoch: 0,
        retry_at: None,
        finished_at: None,
        attempts: Vec::new(),
        work: Some(Box::new(work)),
        retry_of: None,
        details: Default::default(),
        own_payload: false,
        flow: Trailing(None),
    }
}

fn lease(run: &mut Run) -> &mut Lease {
    match &mut run.work.as_mut().unwrap().stage {
        QueueStage::Leased(lease) => lease,
        stage => panic!("{stage:?}"),
    }
}

fn leased(confirmed: bool) -> Run {
    let mut run = Run { state: RunState::Running, attempt: 1, token: Token::at(position(INDEX)), ..waiting() };
    run.work.as_mut().unwrap().stage = QueueStage::Leased(Lease {
        worker: "w".into(),
        period: Millis::from_secs(3),
        renewed_at: NOW,
        until: after(4),
        times_out: after(60),
        confirmed,
        progress: None,
        waited_since: NOW,
    });
    run
}

fn succeeded() -> Run {
    let Run { token, .. } = leased(true);
    let node = NodeId::default();
    let result = AttemptResult::Succeeded;
    let record = AttemptRecord {
        number: 1,
        token,
        node,
        ended_at: NOW,
        result,
        status: None,
        error: String::new(),
        failure: None,
    };
    Run { state: RunState::Succeeded, finished_at: Some(NOW), attempts: vec![record], ..leased(true) }
}

fn claim() -> Applied {
    let run = leased(false);
    let runs = vec![LeasedRun { run: run.id, token: run.token, task: run.task, version: 1 }];
    let remembered = ClaimRow { runs: vec![(run.id, run.token)], since: Trailing(Some(Box::new(NOW))) };
    Applied {
        command: Command::Claim(Box::new(Claim::new(worker(), "mail", Millis::from_secs(3)))),
        reply: Reply::Claimed(ClaimReply { runs, again_in: None }),
        effects: vec![Hint::RunChanged(run.id, RunState::Running, 1), Hint::LeasesArmed(after(4))],
        others: vec![
            Detail::Worker(worker(), Some(Box::new(WorkerState { claims: vec![String::new()], ..worker_row() }))),
            stored(NAMES, schema::claim_key(&key_of(Subspace::Worker, "default", "w"), 0), &remembered),
        ],
        run: Some(run),
    }
}

fn heartbeat(token: Token, reply: HeartbeatReply) -> Applied {
    let lines = vec![HeartbeatItem::new(waiting().id, token)];
    Applied {
        command: Command::Beat(Box::new(Beat { worker: worker(), lines })),
        reply: Reply::Beaten { lines: vec![reply] },
        run: matches!(reply, HeartbeatReply::Leased(_)).then(|| leased(true)),
        effects: Vec::new(),
        others: Vec::new(),
    }
}

fn complete(token: Token) -> Applied {
    let run = succeeded();
    let lines = vec![CompleteItem::new(run.id, token, Completion::Succeeded { output: None })];
    Applied {
        command: Command::Complete(Box::new(Complete { worker: worker(), lines })),
        reply: Reply::Completed { lines: vec![CompleteReply::Taken(RunState::Succeeded)] },
        effects: vec![Hint::RunChanged(run.id, RunState::Succeeded, 1), Hint::RunEnded(run.id)],
        others: Vec::new(),
        run: Some(run),
    }
}

/// Returns the violations when this command is applied to this run.
fn violations(before: Run, Applied { command, reply, run, effects, others }: Applied) -> Vec<String> {
    let runs = [(before.id, before)].into();
    let workers = [(worker(), worker_row())].into();
    let mut tracker = Tracker { level: Some(Level::NEWEST), runs, workers, ..Tracker::default() };
    let queue = Queue { waiting: 1, ..Queue::new(NOW, QueueSettings::default()) };
    tracker.stored.write(NAMES, key_of(Subspace::Queue, "default", "mail"), Some(codec::encode(&queue, Level::NEWEST)));
    let details = effects.into_iter().map(Detail::Hint).chain(others).chain([Detail::CommandEnd]).map(Row::Detail);
    let rows = run.map(|run| Row::Run(Box::new(run))).into_iter().chain(details).collect();
    let result = tracker.check_entry(INDEX, &Entry { time: NOW, commands: vec![command] }, &[reply], rows);
    assert!(result.held > 0 || !result.violations.is_empty(), "no postcondition was checked");
    result.violations
}

#[track_caller]
fn assert_violates(condition: &str, before: Run, applied: Applied) {
    let found = violations(before, applied);
    assert!(found.iter().any(|violation| violation.contains(condition)), "{condition:?} is not among {found:?}");
}

fn with_run_changed(mut applied: Applied, change: impl FnOnce(&mut Run)) -> Applied {
    change(applied.run.as_mut().unwrap());
    applied
}

#[test]
fn a_claim_leases_the_runs_in_its_reply() {
    assert_eq!(violations(waiting(), claim()), [""; 0]);
    assert_violates(
        "includes the leased run",
        waiting(),
        Applied { reply: Reply::Claimed(ClaimReply::default()), ..claim() },
    );
    assert_violates("lists every run", waiting(), Applied { run: None, ..claim() });
    assert_violates(
        "attempt's timeout follows",
        waiting(),
        with_run_changed(claim(), |run| lease(run).times_out = after(61)),
    );
    assert_violates("is recorded", waiting(), with_run_changed(claim(), |run| run.attempt = 2));
    assert_violates("set at the fire", waiting(), with_run_changed(claim(), |run| run.version = 2));
    assert_violates("the claim is remembered", waiting(), Applied { others: Vec::new(), ..claim() });
    assert_violates(
        "the queue's settings",
        waiting(),
        with_run_changed(claim(), |run| lease(run).period = Millis::from_secs(2)),
    );
    let nothing = Applied { reply: Reply::Claimed(ClaimReply::default()), run: None, ..claim() };
    assert_violates("leaves no run", waiting(), nothing);
}

#[test]
fn a_missing_effect_is_a_violation() {
    for (omitted, condition) in [(0, "event for subscribers"), (1, "the lease's expiry")] {
        let mut applied = claim();
        applied.effects.remove(omitted);
        assert_violates(condition, waiting(), applied);
    }
}

#[test]
fn a_heartbeat_renews_only_its_own_attempt() {
    let own = leased(true).token;
    let other = Token::at(position(7));
    let renewed = HeartbeatReply::Leased(Millis::from_secs(3));
    let ended = HeartbeatReply::Ended(RunState::Succeeded);
    assert_eq!(violations(leased(false), heartbeat(own, renewed)), [""; 0]);
    assert_eq!(violations(leased(false), heartbeat(other, HeartbeatReply::Lost)), [""; 0]);
    assert_eq!(violations(succeeded(), heartbeat(own, ended)), [""; 0]);
    assert_violates("is Leased", leased(false), heartbeat(other, renewed));
    assert_violates("is lost", leased(false), heartbeat(own, HeartbeatReply::Lost));
    assert_violates("is Ended", succeeded(), heartbeat(other, ended));
    assert_violates(
        "the lease is confirmed",
        leased(false),
        with_run_changed(heartbeat(own, renewed), |run| lease(run).confirmed = false),
    );
}

#[test]
fn a_completion_ends_its_own_attempt() {
    let own = leased(true).token;
    assert_eq!(violations(leased(true), complete(own)), [""; 0]);
    assert_violates("only the lease holder", leased(true), complete(Token::at(position(7))));
    assert_violates("completion takes effect", leased(true), Applied { run: None, ..complete(own) });
    assert_violates(
        "matches its outcome",
        leased(true),
        with_run_changed(complete(own), |run| run.attempts[0].error = "oh".into()),
    );
    assert_violates("a finished run never changes", succeeded(), complete(own));
}

#[test]
fn a_lease_holds_until_it_expires() {
    let Run { id: run, token: expected, .. } = leased(false);
    let returned = || Applied {
        command: Command::Attempts { lines: vec![AttemptItem { run, expected, action: AttemptAction::Return }] },
        reply: Reply::Lines { done: 1 },
        run: Some(waiting()),
        effects: vec![
            Hint::RunChanged(run, RunState::Pending, 0),
            Hint::QueueReady("default".into(), "mail".into(), Vec::new()),
        ],
        others: Vec::new(),
    };
    let expired = |confirmed| {
        let mut run = leased(confirmed);
        lease(&mut run).until = NOW;
        run
    };
    assert_eq!(violations(expired(false), returned()), [""; 0]);
    assert_violates("until it expires", leased(false), returned());
    assert_violates("a started run is not requeued", expired(true), returned());
    let flow = Trailing(Some(Box::new(RunPolicyState { cancelled_by: Some(after(60)), ..RunPolicyState::default() })));
    assert_violates("a cancellation overrides", Run { flow, ..expired(false) }, returned());
}

#[test]
fn a_rejected_command_must_write_nothing() {
    let rejected = || Applied { reply: Reply::Rejected(Rejection::new(Code::Conflict, "no")), ..claim() };
    assert_eq!(violations(waiting(), Applied { run: None, others: Vec::new(), ..rejected() }), [""; 0]);
    assert_violates("rejected but wrote rows", waiting(), rejected());
}

#[test]
fn a_rejection_must_have_a_cause() {
    let namespace = String::from("default");
    let run = waiting().id;
    let rejected = |command, code| Applied {
        command,
        reply: Reply::Rejected(Rejection::new(code, "no")),
        run: None,
        effects: Vec::new(),
        others: Vec::new(),
    };
    let cancel = || rejected(Command::CancelRun { namespace: namespace.clone(), run }, Code::RunFinished);
    assert_eq!(violations(succeeded(), cancel()), [""; 0]);
    assert_violates("without a cause", waiting(), cancel());
    let again = RetryRun { namespace: namespace.clone(), run, payload: None, idempotency: None };
    let retry = || rejected(Command::RetryRun(Box::new(again.clone())), Code::RunLive);
    assert_eq!(violations(waiting(), retry()), [""; 0]);
    assert_violates("without a cause", succeeded(), retry());
}

#[test]
fn a_workflow_run_is_live_only_until_it_has_nothing_left_to_do() {
    let run = waiting().id;
    let retry = RetryRun { namespace: "default".into(), run, payload: None, idempotency: None };
    let commands = vec![Command::Evaluations { items: Vec::new() }, Command::RetryRun(Box::new(retry))];
    let entry = Entry { time: NOW, commands };
    let replies = [Reply::Done, Reply::Rejected(Rejection::new(Code::RunLive, "no"))];
    let mut tracker = Tracker { level: Some(Level::NEWEST), ..Tracker::default() };
    for (is_done, expected) in [(false, 0), (true, 1)] {
        let rows = [Detail::Workflow(run, is_done), Detail::CommandEnd].map(Row::Detail).into();
        assert_eq!(tracker.check_entry(INDEX, &entry, &replies, rows).violations.len(), expected);
    }
}

#[test]
fn child_runs_are_cancelled_with_their_parent() {
    let parent = |tasks| {
        let parts = Trailing(Some(Box::new(Parts { tasks, ..Parts::default() })));
        let flow = Trailing(Some(Box::new(RunPolicyState { parts, ..RunPolicyState::default() })));
        Run {
            id: RunId::at(position(3)),
            task: TaskId::at(position(2)),
            state: RunState::Cancelled,
            flow,
            ..succeeded()
        }
    };
    for (part, expected) in [(succeeded(), 0), (waiting(), 1)] {
        let before = parent(vec![(part.task, 1)]);
        let lines = vec![AttemptItem { run: before.id, expected: before.token, action: AttemptAction::Parts }];
        let runs = [(before.id, before), (part.id, part)].into();
        let entry = Entry { time: NOW, commands: vec![Command::Attempts { lines }] };
        let rows = vec![Row::Detail(Detail::Ended(Box::new(parent(Vec::new()))))];
        let mut tracker = Tracker { level: Some(Level::NEWEST), runs, ..Tracker::default() };
        assert_eq!(tracker.check_entry(INDEX, &entry, &[Reply::Lines { done: 1 }], rows).violations.len(), expected);
    }
}
