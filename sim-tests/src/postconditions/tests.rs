//! One run in a queue, taken through a claim, a beat and its end as `apply` would, and then with one thing wrong each time. That
//! the product meets all postconditions, and that planted bugs do not, the simulator shows.

use campanile_model::codec::Later;
use campanile_model::*;
use campanile_seam::sim::{Detail, Hint, Row};

use campanile_store::engine::Family;
use campanile_store::keys::{self, Beside, NAMES};

use super::Known;
use super::stored::key_of;

mod others;

const NOW: Timestamp = Timestamp::from_millis(100_000);
const INDEX: u64 = 9;

/// A command, its reply, the run as it leaves it, and its effects.
struct Done {
    command: Command,
    reply: Reply,
    run: Option<Run>,
    hints: Vec<Hint>,
    others: Vec<Detail>,
}

fn stored<T: codec::Versioned>(family: Family, key: Vec<u8>, row: &T) -> Detail {
    Detail::Stored(family.0, key, Some(codec::encode(row, Level::NEWEST)))
}

fn after(secs: u64) -> Timestamp {
    NOW.saturating_add(Millis::from_secs(secs))
}

fn place(index: u64) -> LogPlace {
    LogPlace::new(Partition::FIRST, index, 0)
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
        next_claim: 0,
        lost_after: Later(None),
        weak_after: Later(None),
        other_queues: Later(None),
    }
}

fn waiting() -> Run {
    let route = Route::of("default", &TaskSpec::new(Vec::new(), Target::Queue(QueueTarget::new("mail")))).unwrap();
    let route = Route { timeout: Millis::from_secs(60), ..route };
    let work = Work {
        returns: 0,
        route,
        stage: Stage::Waiting { since: NOW },
        checkpoint: false,
        released: None,
        begun: false,
    };
    Run {
        id: RunId::at(place(5)),
        task: TaskId::at(place(4)),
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
        own_payload: false,
        flow: Later(None),
    }
}

fn lease(run: &mut Run) -> &mut Lease {
    match &mut run.work.as_mut().unwrap().stage {
        Stage::Leased(lease) => lease,
        stage => panic!("{stage:?}"),
    }
}

fn leased(confirmed: bool) -> Run {
    let mut run = Run { state: RunState::Running, attempt: 1, token: Token::at(place(INDEX)), ..waiting() };
    run.work.as_mut().unwrap().stage = Stage::Leased(Lease {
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
    let (node, result) = (NodeId::default(), AttemptResult::Succeeded);
    let record = AttemptRecord { number: 1, token, node, ended_at: NOW, result, status: None, error: String::new() };
    Run { state: RunState::Succeeded, finished_at: Some(NOW), attempts: vec![record], ..leased(true) }
}

fn claim() -> Done {
    let (run, lease) = (leased(false), Millis::from_secs(3));
    let (queues, about) = (vec!["mail".to_owned()], AboutWorker::default());
    let runs = vec![Claimed { run: run.id, token: run.token, task: run.task, version: 1 }];
    let remembered = ClaimRow { runs: vec![(run.id, run.token)], since: Later(Some(Box::new(NOW))) };
    Done {
        command: Command::Claim(Box::new(Claim { worker: worker(), id: None, queues, max: 1, lease, about })),
        reply: Reply::Claimed(Claiming { runs, again_in: None }),
        hints: vec![Hint::RunChanged(run.id, RunState::Running, 1), Hint::LeasesArmed(after(4))],
        others: vec![
            Detail::Worker(worker(), Some(Box::new(WorkerState { claims: vec![String::new()], ..worker_row() }))),
            stored(NAMES, keys::claim(&key_of(Beside::Worker, "default", "w"), 0), &remembered),
        ],
        run: Some(run),
    }
}

fn beat(token: Token, told: Beating) -> Done {
    let lines = vec![BeatLine { run: waiting().id, token, progress: None, checkpoint: None }];
    Done {
        command: Command::Beat(Box::new(Beat { worker: worker(), lines })),
        reply: Reply::Beaten { lines: vec![told] },
        run: matches!(told, Beating::Leased(_)).then(|| leased(true)),
        hints: Vec::new(),
        others: Vec::new(),
    }
}

fn complete(token: Token) -> Done {
    let run = succeeded();
    let lines = vec![CompleteLine { run: run.id, token, result: Completion::Succeeded { output: None } }];
    Done {
        command: Command::Complete(Box::new(Complete { worker: worker(), lines })),
        reply: Reply::Completed { lines: vec![Completing::Taken(RunState::Succeeded)] },
        hints: vec![Hint::RunChanged(run.id, RunState::Succeeded, 1), Hint::RunEnded(run.id)],
        others: Vec::new(),
        run: Some(run),
    }
}

/// What is unmet when that is done to this run.
fn unmet(before: Run, Done { command, reply, run, hints, others }: Done) -> Vec<String> {
    let (runs, workers) = ([(before.id, before)].into(), [(worker(), worker_row())].into());
    let mut known = Known { level: Some(Level::NEWEST), runs, workers, ..Known::default() };
    let queue = Queue { waiting: 1, ..Queue::new(NOW, QueueSettings::default()) };
    known.stored.write(NAMES, key_of(Beside::Queue, "default", "mail"), Some(codec::encode(&queue, Level::NEWEST)));
    let details = hints.into_iter().map(Detail::Hint).chain(others).chain([Detail::Answered]).map(Row::Detail);
    let rows = run.map(|run| Row::Run(Box::new(run))).into_iter().chain(details).collect();
    let judged = known.judge(INDEX, &Entry { time: NOW, commands: vec![command] }, &[reply], rows);
    assert!(judged.held > 0 || !judged.unmet.is_empty(), "nothing was judged");
    judged.unmet
}

#[track_caller]
fn is_unmet(condition: &str, before: Run, done: Done) {
    let unmet = unmet(before, done);
    assert!(unmet.iter().any(|what| what.contains(condition)), "{condition:?} is not among {unmet:?}");
}

fn but(mut done: Done, change: impl FnOnce(&mut Run)) -> Done {
    change(done.run.as_mut().unwrap());
    done
}

#[test]
fn a_claim_gives_what_it_answers() {
    assert_eq!(unmet(waiting(), claim()), [""; 0]);
    is_unmet("is told that it has it", waiting(), Done { reply: Reply::Claimed(Claiming::default()), ..claim() });
    is_unmet("is told of", waiting(), Done { run: None, ..claim() });
    is_unmet("it has its time", waiting(), but(claim(), |run| lease(run).times_out = after(61)));
    is_unmet("on record", waiting(), but(claim(), |run| run.attempt = 2));
    is_unmet("what it was fired as", waiting(), but(claim(), |run| run.version = 2));
    is_unmet("it is remembered", waiting(), Done { others: Vec::new(), ..claim() });
    is_unmet("its queue say", waiting(), but(claim(), |run| lease(run).period = Millis::from_secs(2)));
    let nothing = Done { reply: Reply::Claimed(Claiming::default()), run: None, ..claim() };
    is_unmet("leaves nothing that it may have", waiting(), nothing);
}

#[test]
fn effects_tell_what_has_changed() {
    for (left_out, condition) in [(0, "who follows events"), (1, "when its lease ends")] {
        let mut done = claim();
        done.hints.remove(left_out);
        is_unmet(condition, waiting(), done);
    }
}

#[test]
fn a_beat_is_about_one_attempt() {
    let (own, other) = (leased(true).token, Token::at(place(7)));
    let (renewed, ended) = (Beating::Leased(Millis::from_secs(3)), Beating::Ended(RunState::Succeeded));
    assert_eq!(unmet(leased(false), beat(own, renewed)), [""; 0]);
    assert_eq!(unmet(leased(false), beat(other, Beating::Lost)), [""; 0]);
    assert_eq!(unmet(succeeded(), beat(own, ended)), [""; 0]);
    is_unmet("is Leased", leased(false), beat(other, renewed));
    is_unmet("is lost", leased(false), beat(own, Beating::Lost));
    is_unmet("is Ended", succeeded(), beat(other, ended));
    is_unmet("it has begun", leased(false), but(beat(own, renewed), |run| lease(run).confirmed = false));
}

#[test]
fn a_completion_ends_its_own_attempt() {
    let own = leased(true).token;
    assert_eq!(unmet(leased(true), complete(own)), [""; 0]);
    is_unmet("only its own worker", leased(true), complete(Token::at(place(7))));
    is_unmet("its worker is heard", leased(true), Done { run: None, ..complete(own) });
    is_unmet("as it has ended", leased(true), but(complete(own), |run| run.attempts[0].error = "oh".into()));
    is_unmet("stays as it is", succeeded(), complete(own));
}

#[test]
fn a_lease_holds_until_it_has_ended() {
    let Run { id: run, token: expected, .. } = leased(false);
    let returned = || Done {
        command: Command::Attempts { lines: vec![AttemptLine { run, expected, action: AttemptAction::Return }] },
        reply: Reply::Lines { done: 1 },
        run: Some(waiting()),
        hints: vec![
            Hint::RunChanged(run, RunState::Pending, 0),
            Hint::QueueReady("default".into(), "mail".into(), Vec::new()),
        ],
        others: Vec::new(),
    };
    let over = |confirmed| {
        let mut run = leased(confirmed);
        lease(&mut run).until = NOW;
        run
    };
    assert_eq!(unmet(over(false), returned()), [""; 0]);
    is_unmet("until it has ended", leased(false), returned());
    is_unmet("what was begun", over(true), returned());
    let flow = Later(Some(Box::new(RunFlow { cancelled_by: Some(after(60)), ..RunFlow::default() })));
    is_unmet("a cancel holds", Run { flow, ..over(false) }, returned());
}

#[test]
fn what_is_refused_has_changed_nothing() {
    let refused = || Done { reply: Reply::Rejected(Rejection::new(Code::Conflict, "no")), ..claim() };
    assert_eq!(unmet(waiting(), Done { run: None, others: Vec::new(), ..refused() }), [""; 0]);
    is_unmet("it is refused", waiting(), refused());
}

#[test]
fn a_refusal_has_its_cause() {
    let (namespace, run) = (String::from("default"), waiting().id);
    let refused = |command, code| Done {
        command,
        reply: Reply::Rejected(Rejection::new(code, "no")),
        run: None,
        hints: Vec::new(),
        others: Vec::new(),
    };
    let cancel = || refused(Command::CancelRun { namespace: namespace.clone(), run }, Code::RunFinished);
    assert_eq!(unmet(succeeded(), cancel()), [""; 0]);
    is_unmet("without a cause", waiting(), cancel());
    let again = RetryRun { namespace: namespace.clone(), run, payload: None, idempotency: None };
    let retry = || refused(Command::RetryRun(Box::new(again.clone())), Code::RunLive);
    assert_eq!(unmet(waiting(), retry()), [""; 0]);
    is_unmet("without a cause", succeeded(), retry());
}

#[test]
fn the_parts_of_a_cancelled_run_are_taken_back() {
    let whole = |tasks| {
        let parts = Later(Some(Box::new(Parts { tasks, ..Parts::default() })));
        let flow = Later(Some(Box::new(RunFlow { parts, ..RunFlow::default() })));
        Run { id: RunId::at(place(3)), task: TaskId::at(place(2)), state: RunState::Cancelled, flow, ..succeeded() }
    };
    for (part, unmet) in [(succeeded(), 0), (waiting(), 1)] {
        let before = whole(vec![(part.task, 1)]);
        let lines = vec![AttemptLine { run: before.id, expected: before.token, action: AttemptAction::Parts }];
        let runs = [(before.id, before), (part.id, part)].into();
        let entry = Entry { time: NOW, commands: vec![Command::Attempts { lines }] };
        let rows = vec![Row::Detail(Detail::Ended(Box::new(whole(Vec::new()))))];
        let mut known = Known { level: Some(Level::NEWEST), runs, ..Known::default() };
        assert_eq!(known.judge(INDEX, &entry, &[Reply::Lines { done: 1 }], rows).unmet.len(), unmet);
    }
}
