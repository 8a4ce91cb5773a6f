//! Tests of what a deploy meets: unreadable payloads, strict priorities, and runs that kill their node.

use campanile_model::api::{MachineReport, RetryAsked};
use campanile_model::*;

use crate::apply::testing::*;

fn about(name: &str) -> AboutWorker {
    let labels = [(WORKER_LABEL.to_owned(), worker_tag(name))].into();
    AboutWorker { queues: vec!["mail".into()], labels, ..AboutWorker::default() }
}

fn hear(m: &mut Machine, names: &[&str]) {
    m.run(Command::HearWorkers { workers: names.iter().map(|name| (worker(name), about(name))).collect() });
}

fn claim(m: &mut Machine, name: &str) -> Option<(RunId, Token)> {
    m.claim(Claim { about: about(name), ..claim_of(name, None, 1) }).first().map(|it| (it.run, it.token))
}

/// Claims a run and cannot read it. Returns the run's state, after checking that a repeated report gets the same.
fn refuse(m: &mut Machine, name: &str) -> RunState {
    let held = claim(m, name).expect("a run");
    m.heartbeat(name, held, None);
    let result =
        Completion::Failed { error: "no sms".into(), retry: RetryAsked::Unreadable, prepared: Some(Outcome::Failed) };
    let replies = [(); 2].map(|()| m.complete(name, held, result.clone()));
    let state = m.get_run(held.0).state;
    assert_eq!(replies, [CompleteReply::Taken(state); 2]);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    state
}

fn with_job(workers: &[&str]) -> (Machine, RunId) {
    let mut m = Machine::new();
    m.create("a", TaskSpec { delivery: Delivery::AtMostOnce, ..queue_task() }, None);
    hear(&mut m, workers);
    let run = m.trigger("a");
    (m, run)
}

#[test]
fn an_unreadable_payload_waits_for_another_worker() {
    let (mut m, run) = with_job(&["old", "new"]);
    assert_eq!(refuse(&mut m, "old"), RunState::Pending);
    let mut m = m.reloaded();
    assert_eq!(claim(&mut m, "old"), None);
    let held = claim(&mut m, "new").unwrap();
    m.complete("new", held, Completion::Succeeded { output: None });
    assert_eq!((m.get_run(run).state, m.get_run(run).attempts.len()), (RunState::Succeeded, 1));
}

#[test]
fn it_fails_when_all_workers_have_refused_it() {
    let (mut m, run) = with_job(&["a", "b"]);
    assert_eq!(["a", "b"].map(|name| refuse(&mut m, name)), [RunState::Pending, RunState::Failed]);
    assert_eq!(m.get_run(run).attempts[0].error, "no sms");
    assert_eq!(refuse(&mut with_job(&[]).0, "alone"), RunState::Failed);
}

#[test]
fn it_fails_when_the_other_worker_is_gone_or_has_had_an_hour() {
    for (others, fails_within) in [(&[][..], 60..=75), (&["busy"], 3600..=3615)] {
        let (mut m, run) = with_job(&["busy"]);
        while refuse(&mut m, "old") == RunState::Pending {
            assert!(!m.attempt(run, Token::default(), AttemptAction::Retry), "the refusal still holds");
            m.now = m.get_run(run).refusals_expire_at().unwrap();
            hear(&mut m, others);
            assert!(m.attempt(run, Token::default(), AttemptAction::Retry));
        }
        assert!(fails_within.contains(&(m.now.since(at(0)).0 / 1000)), "{}", m.now);
    }
}

#[test]
fn a_run_with_attempts_left_waits_for_workers_that_have_not_started() {
    for (level, is_deployed, state, ends_within) in [
        (Level::V19, true, RunState::Succeeded, 60..=75),
        (Level::V19, false, RunState::Failed, 300..=375),
        (Level::V18, true, RunState::Failed, 0..=0),
    ] {
        let mut m = Machine::at_level(level).with_node();
        m.create("a", queue_task(), None);
        let run = m.trigger("a");
        while refuse(&mut m, "old") == RunState::Pending {
            if is_deployed && m.now >= at(60) {
                let held = claim(&mut m, "new").unwrap();
                m.complete("new", held, Completion::Succeeded { output: None });
                break;
            }
            m.now = m.get_run(run).refusals_expire_at().unwrap();
            assert!(m.attempt(run, Token::default(), AttemptAction::Retry));
        }
        assert_eq!((m.get_run(run).state, m.get_run(run).attempts.len()), (state, 1));
        assert!(ends_within.contains(&(m.now.since(at(0)).0 / 1000)), "{}", m.now);
    }
}

#[test]
fn a_strict_queue_does_not_age_its_runs() {
    for strict_priority in [false, true] {
        let (mut m, old) = with_job(&[]);
        let settings = QueueSettings { strict_priority, ..QueueSettings::default() };
        m.run(Command::PutQueue { namespace: "default".into(), queue: "mail".into(), settings });
        m.create("urgent", TaskSpec { priority: 10, ..queue_task() }, None);
        m.now = at(56);
        let urgent = m.trigger("urgent");
        assert_eq!(claim(&mut m, "w").unwrap().0, if strict_priority { urgent } else { old });
    }
}

#[test]
fn a_node_holds_one_of_the_handler_runs_that_it_lost_twice() {
    for (level, third) in [(Level::V17, 3), (Level::V18, 1)] {
        let mut m = Machine::at_level(level).with_node();
        m.create("a", TaskSpec::plain(Vec::new(), Target::Handler(HandlerTarget::new("h"))), None);
        (0..3).for_each(|_| _ = m.trigger("a"));
        let counts = [100, 200, 300].map(|crash| {
            let held = m.claim(Claim { queues: vec!["@handler.h".into()], ..claim_of("node-1", None, 9) });
            m.now = at(crash);
            held.iter().filter(|it| m.attempt(it.run, it.token, AttemptAction::Repeat)).count()
        });
        assert_eq!(counts, [3, 3, third]);
    }
}

/// Writes the commands and rows that deploys use.
pub(super) fn script_deploys() -> Machine {
    let (mut m, _) = with_job(&["new"]);
    refuse(&mut m, "old");
    let start = StartRun {
        namespace: "default".into(),
        what: RunSource::Task("a".into()),
        payload: None,
        carried: RunContext::default(),
        idempotency: Some(Idempotency { key: "list-0".into(), fingerprint: 1 }),
        options: Some(Box::new(JobOptions {
            content_key: Some(ContentKey { key: 7, task: 8 }),
            ..JobOptions::default()
        })),
    };
    let Reply::Run(RunReply { run, .. }) = m.run(Command::StartRun(Box::new(start))) else { panic!("no run") };
    let settings = QueueSettings { strict_priority: true, ..QueueSettings::default() };
    m.run(Command::PutQueue { namespace: "default".into(), queue: "new".into(), settings });
    m.put("a", TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("new"))), None);
    m.run(Command::MoveRun { namespace: "default".into(), run });
    assert_eq!(m.view().queue("default", "new").unwrap().unwrap().waiting, 1);
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    m
}

/// A rename's group is rejected, and then takes effect.
pub(super) fn script_rename() -> Machine {
    let mut m = Machine::new();
    m.create("old", recurring(), next(60));
    for version in [2, 1] {
        let stop = PauseTask { task: named("old"), if_version: Some(version), author: None };
        let start = m.prepared_put("new", recurring(), PutMode::Create, next(60));
        m.run_all(vec![Command::Group { commands: 2 }, Command::PauseTask(stop), Command::PutTask(Box::new(start))]);
    }
    m
}

/// A machine reports and takes a run, signs off, and is left out of a broadcast. Another is forgotten.
pub(super) fn script_machines() -> Machine {
    let (mut m, run) = with_job(&[]);
    let report = |name: &str, signs_off| {
        let mut report = Box::<MachineReport>::default();
        report.instance = "1".into();
        report.queues = vec!["mail".into()];
        report.signs_off = signs_off;
        Command::ReportMachine { worker: worker(name), report }
    };
    m.run_all(vec![report("a", false), report("b", false)]);
    let (_, token) = claim(&mut m, "a").unwrap();
    let item = CompleteItem { outlasts: true, ..CompleteItem::new(run, token, Completion::Succeeded { output: None }) };
    m.run(Command::Complete(Box::new(Complete { worker: worker("a"), lines: vec![item] })));
    let forget = || Command::ForgetWorker { worker: worker("b") };
    assert_eq!(code(&m.run(forget())), Some(Code::InvalidField));
    m.run_all(vec![report("a", true), report("b", true)]);
    assert_eq!(m.run(forget()), Reply::Done);
    let broadcast = TaskSpec { broadcast: Some(Default::default()), ..queue_task() };
    m.create("patient", TaskSpec { absent_workers: AbsentWorkers::Wait, ..broadcast.clone() }, None);
    m.create("once", TaskSpec { coalesce: true, ..queue_task() }, None);
    m.create("all", broadcast, None);
    m.trigger("all");
    let zoned = m.create("zoned", recurring(), next(60));
    m.now = m.now.max(at(60));
    let item = FireItem { offsets: vec![3600], ..m.fire_item(zoned, Decision::Fire, next(120)) };
    m.run(Command::Fire { lines: vec![item] });
    m
}
