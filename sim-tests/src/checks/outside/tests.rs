//! Shows each checker a history that it accepts, and changed ones that it refuses.

use campanile_model::api::StepContext;
use campanile_model::{OccurrenceId, Origin, TaskStatus};
use serde_json::{Value, json};

use super::*;
use crate::checks::OUTSIDE;
use crate::checks::testing::{Script, run, second};
use crate::verdict::Finding;

const TASK: TaskId = TaskId(1 << 16);

fn created(mut spec: Value) -> DefinitionEvent {
    if spec["target"].is_null() {
        spec["target"] = json!({"queue": {"name": "q"}});
    }
    let name = "mine".into();
    let namespace = "definitions".into();
    let spec = serde_json::from_str(&spec.to_string()).unwrap();
    let owner = Owner::Definitions;
    let status = TaskStatus::Active;
    DefinitionEvent::Created(Box::new(CreatedTask { task: TASK, name, namespace, owner, status, at: second(0), spec }))
}

fn started(id: u64, at: i64, cause: RunCause, change: impl FnOnce(&mut StartedRun)) -> DefinitionEvent {
    let occurrence = OccurrenceId { task: TASK, scheduled_at: second(at), origin: Origin::Schedule };
    let mut run = StartedRun {
        run: run(id),
        occurrence,
        version: 1,
        due_at: second(at),
        cause,
        is_parent: false,
        retry_of: None,
    };
    change(&mut run);
    DefinitionEvent::Started(Box::new(run))
}

fn fired(id: u64, at: i64) -> DefinitionEvent {
    started(id, at, RunCause::Schedule, |_| {})
}

fn ended(id: u64, state: RunState) -> DefinitionEvent {
    DefinitionEvent::Ended { run: run(id), state, error: String::new() }
}

fn arrived(arrival: u64, id: u64, key: &str) -> Vec<DefinitionEvent> {
    let arrived = DefinitionEvent::Arrived { arrival, run: run(id), key: key.into() };
    vec![arrived, DefinitionEvent::Answered { arrival, is_done: true }]
}

/// Returns a checker's first violation. The faults end at once, and the events happen after 25 seconds.
fn violation(name: &str, events: Vec<DefinitionEvent>) -> Option<String> {
    let script = Script::new().healed().at(25_000);
    let history = events.into_iter().map(Event::Definition).fold(script, Script::event).done();
    let (_, check) = OUTSIDE.iter().find(|(other, _)| *other == name).unwrap();
    match check(&Account::new(&history)) {
        Finding::Held { .. } => None,
        Finding::Violated(violations) => Some(violations[0].what.clone()),
        Finding::NotApplicable { needs } => panic!("{name} needs {needs}"),
    }
}

#[track_caller]
fn refuses(name: &str, events: Vec<DefinitionEvent>, message: &str) {
    let found = violation(name, events);
    assert!(found.as_ref().is_some_and(|what| what.contains(message)), "{found:?}");
}

#[test]
fn every_occurrence_has_one_run_or_a_reason() {
    let with =
        |more: &[DefinitionEvent]| [&[created(json!({"schedules": [{"every": "10s"}]})), fired(1, 10)], more].concat();
    let skipped =
        |reason| DefinitionEvent::Skipped { task: TASK, first: second(20), last: second(20), count: 1, reason };
    assert_eq!(violation(due_and_run::NAME, with(&[fired(2, 20)])), None);
    assert_eq!(violation(due_and_run::NAME, with(&[skipped(Reason::Coalesced)])), None);
    refuses(due_and_run::NAME, with(&[]), "has no run");
    refuses(due_and_run::NAME, with(&[fired(2, 20), fired(3, 20)]), "already has a run");
    refuses(due_and_run::NAME, with(&[fired(2, 15), fired(3, 20)]), "none of its occurrences");
    refuses(due_and_run::NAME, with(&[fired(2, 20), fired(3, 30)]), "before that time");
    refuses(due_and_run::NAME, with(&[skipped(Reason::Overlap)]), "does not allow");
}

#[test]
fn a_success_has_arrived_under_an_id_of_its_own() {
    let with = |arrivals: &[Vec<DefinitionEvent>]| {
        let start = vec![created(json!({"delivery": "at_most_once"})), fired(1, 10), fired(2, 20)];
        [start, arrivals.concat(), vec![ended(1, RunState::Succeeded)]].concat()
    };
    assert_eq!(violation(arrivals::NAME, with(&[arrived(1, 1, "a"), arrived(2, 2, "b")])), None);
    refuses(arrivals::NAME, with(&[arrived(2, 2, "b")]), "no receiver did its work");
    refuses(arrivals::NAME, with(&[arrived(1, 1, "a"), arrived(2, 2, "a")]), "with the id a of run");
    refuses(arrivals::NAME, with(&[arrived(1, 1, "a"), arrived(2, 1, "a")]), "at_most_once");
}

#[test]
fn a_run_has_its_parts_and_one_callback() {
    let with = |more: &[DefinitionEvent]| {
        let task = created(json!({"shards": 1, "callback": {"url": "http://a/"}}));
        [&[task, fired(1, 10), started(2, 10, RunCause::PartOf(run(1)), |_| {}), ended(1, RunState::Succeeded)], more]
            .concat()
    };
    let part = ended(2, RunState::Succeeded);
    let callback = |id| started(id, 10, RunCause::CallbackOf(run(1)), |_| {});
    assert_eq!(violation(in_and_out::NAME, with(&[part.clone(), callback(3)])), None);
    refuses(in_and_out::NAME, with(&[callback(3)]), "0 of its 1 parts");
    refuses(in_and_out::NAME, with(std::slice::from_ref(&part)), "its callback 0 times");
    refuses(in_and_out::NAME, with(&[part, callback(3), callback(4)]), "its callback 2 times");
    let waiting = DefinitionEvent::Waiting { run: run(9), why: "no worker".into(), may_wait: false };
    refuses(in_and_out::NAME, vec![waiting], "does not end");
}

#[test]
fn an_effect_is_made_once_and_undone_once() {
    let queue = json!({"queue": {"name": "q"}});
    let task =
        created(json!({"target": {"workflow": {"steps": {"charge": {"target": queue, "undo": {"target": queue}}}}}}));
    let step = |id, of, undo| {
        let mut context = StepContext::default();
        context.task = "mine".into();
        context.run = run(of);
        context.step = "charge".into();
        context.undo = undo;
        vec![started(id, 0, RunCause::TargetStep(context), |_| {}), ended(id, RunState::Succeeded)]
    };
    let read = DefinitionEvent::Read { run: run(1), failed_undos: 0, errors: Vec::new(), has_failed_finally: false };
    let failed = vec![ended(1, RunState::Failed), read];
    let retry = vec![started(5, 0, RunCause::Hand, |it| it.retry_of = Some(run(1)))];
    let with =
        |more: &[Vec<DefinitionEvent>]| [vec![task.clone(), fired(1, 0)], step(2, 1, false), more.concat()].concat();
    assert_eq!(
        violation(undos::NAME, with(&[step(3, 1, true), failed.clone(), retry.clone(), step(6, 5, false)])),
        None
    );
    refuses(undos::NAME, with(&[failed]), "was not undone");
    refuses(undos::NAME, with(&[step(3, 1, true), step(4, 1, true)]), "second undo");
    refuses(undos::NAME, with(&[retry, step(6, 5, false)]), "repeats work");
}
