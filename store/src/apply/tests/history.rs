//! Tests of a task's history: versions, pauses, results and outages.

use campanile_model::*;

use crate::apply::testing::*;

fn with_payload(number: u32, keep_versions: Option<u32>) -> TaskSpec {
    TaskSpec { payload: Some(Json::from_value(&number.into())), keep_versions, ..manual_task() }
}

/// Returns the versions that have a record, and those that have a definition.
fn kept(m: &Machine, id: TaskId) -> (Vec<u32>, Vec<u32>) {
    let view = m.view();
    let task = m.task(id);
    assert_eq!(view.check_integrity().unwrap(), [""; 0]);
    let recorded = (1..=task.version).filter(|version| view.version_record(&task, *version).unwrap().is_some());
    (recorded.collect(), (1..=task.version).filter(|version| view.spec(id, *version).unwrap().is_some()).collect())
}

#[test]
fn history_keeps_the_latest_versions_and_a_run_keeps_its_own() {
    let mut m = Machine::new();
    let id = m.create("a", with_payload(1, None), None);
    let run = m.trigger("a");
    (2..=5).for_each(|number| drop(m.put("a", with_payload(number, None), None)));
    assert_eq!(kept(&m, id), (vec![1, 2, 3, 4, 5], vec![1, 2, 3, 4, 5]));
    m.put("a", with_payload(6, Some(2)), None);
    assert_eq!(kept(&m, id), (vec![5, 6], vec![1, 5, 6]));
    m.outcome(run, Outcome::Succeeded);
    m.run(Command::TrimLedger { task: id, before: at(1), max_lines: 9 });
    assert_eq!(kept(&m, id), (vec![5, 6], vec![5, 6]));

    m.pause("a");
    m.delete("a", false);
    m.run(Command::ExpireTask { task: id, max_lines: 9 });
    assert_eq!((m.view().task(id).unwrap(), m.view().check_integrity().unwrap()), (None, Vec::new()));
}

#[test]
fn one_shot_has_no_history_until_it_is_updated() {
    let mut m = Machine::new();
    let id = m.create("a", one_shot(60), next(60));
    assert_eq!(*m.task(id).history, TaskHistory::default());
    m.now = at(5);
    m.put("a", one_shot(90), next(90));
    assert_eq!(kept(&m, id), (vec![1, 2], vec![1, 2]));
    assert_eq!(m.view().version_record(&m.task(id), 1).unwrap().unwrap().at, at(0));

    let run = m.fire(id, None).unwrap();
    m.outcome(run, Outcome::Failed);
    assert_eq!(m.task(id).history.results, Results::default(), "the end of its run does not write the task");
    assert_eq!(m.view().results(&m.task(id)).unwrap().failures, 1);
}

#[test]
fn nothing_is_recorded_below_level_16() {
    let mut m = Machine::at_level(Level::BASELINE).with_node();
    let id = m.create("a", with_payload(1, None), None);
    m.put("a", with_payload(2, None), None);
    m.pause("a");
    for outcome in [Outcome::Succeeded, Outcome::Failed] {
        let run = m.trigger("a");
        m.now = m.now.saturating_add(Millis(1));
        m.outcome(run, outcome);
    }
    assert_eq!((*m.task(id).history, kept(&m, id)), (TaskHistory::default(), (vec![2], vec![2])));
    let results = m.view().results(&m.task(id)).unwrap();
    assert_eq!((results.failures, results.last_success.is_some()), (1, true), "they are read from the ledger");
}

#[test]
fn failures_count_until_a_success_and_an_automatic_pause_names_its_cause() {
    let mut m = Machine::new();
    let id = m.create("a", TaskSpec { pause_on_failure: Some(2), ..manual_task() }, None);
    for (outcome, failures) in
        [(Outcome::Failed, 1), (Outcome::Succeeded, 0), (Outcome::TimedOut, 1), (Outcome::Failed, 2)]
    {
        let run = m.trigger("a");
        m.outcome(run, outcome);
        assert_eq!(m.task(id).history.results.failures, failures);
    }
    m.now = at(9);
    m.resume("a");
    assert_eq!(m.task(id).history.results.failures, 2, "a resume is no success");
    let [(pause, Some(resume))] = &m.view().pauses(id).unwrap().0[..] else { panic!("expected one ended pause") };
    assert_eq!((pause.reason(), resume.at), (Some("2 runs in a row have failed"), at(9)));
}

#[test]
fn a_paused_task_records_each_reason_once_and_a_resume_ends_them_all() {
    let mut m = Machine::new();
    let id = m.create("a", manual_task(), None);
    for reason in [Some("a deploy"), None, Some("a deploy"), None] {
        let author = Author { name: "ops".into(), from: None, reason: reason.map(str::to_owned) };
        m.run(Command::PauseTask(PauseTask { task: named("a"), if_version: None, author: Some(Box::new(author)) }));
    }
    let pauses = m.view().pauses(id).unwrap();
    assert_eq!(Vec::from_iter(pauses.open().map(StatusChange::reason)), [None, Some("a deploy")]);
    m.resume("a");
    let pauses = m.view().pauses(id).unwrap();
    assert_eq!(Vec::from_iter(pauses.0.iter().map(|(_, resume)| resume.is_some())), [true, true]);
}

#[test]
fn gap_in_the_log_is_an_outage_only_if_a_task_was_overdue() {
    let mut m = Machine::new();
    m.create("deleted", recurring(), next(30));
    m.delete("deleted", false);
    let id = m.create("a", recurring(), next(60));
    m.fire(id, next(120));
    assert_eq!(m.view().outages().unwrap().0, [], "the cluster was idle, and fired on time");
    for secs in [200, 300] {
        m.now = at(secs);
        m.run(Command::UseTokens { names: Vec::new() });
        assert_eq!(m.view().outages().unwrap().0, [(at(60), at(secs))], "an entry in between does not split it");
    }
}

#[test]
fn released_run_waits_for_its_delay_but_not_past_its_deadline() {
    for (deadline, wakes_at) in [(None, at(30)), (Some(Millis::from_secs(10)), at(10).saturating_add(Millis(1)))] {
        let mut m = Machine::new();
        m.create("a", TaskSpec { deadline, ..queue_task() }, None);
        let run = m.trigger("a");
        let lease = (run, m.claim(claim_of("w", None, 1))[0].token);
        for _ in ["first", "repeated"] {
            let reply = m.complete("w", lease, Completion::Postponed(Millis::from_secs(30)));
            assert_eq!(reply, CompleteReply::Taken(RunState::Pending));
        }
        let waiting = m.get_run(run);
        assert_eq!(
            (waiting.attempt, waiting.retry_at, m.claim(claim_of("w", None, 1))),
            (0, Some(wakes_at), Vec::new())
        );
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}
