//! Tests each expectation against histories that meet it and histories that violate it.

use campanile_model::{
    AttemptRecord, LogPosition, Millis, NodeId, OccurrenceId, Origin, Reason, RunId, TaskId, Timestamp, Token,
};

use super::*;
use crate::history::{Delivery, FORMAT, Header, Source, Timed};
use crate::scenario::Expect;
use crate::scenario::Scenario;

const EPOCH: i64 = 1_767_571_200_000;

fn history(events: Vec<(u64, Event)>) -> History {
    History {
        header: Header {
            format: FORMAT,
            version: "0".into(),
            source: Source::Simulated,
            scenario: "s".into(),
            seed: Some(1),
            planted: None,
            epoch_ms: EPOCH,
            nodes: vec![NodeId(1), NodeId(2), NodeId(3)],
            clock_error_ms: 0,
            lateness_bound_ms: 5000,
            world: Default::default(),
            bounds: Default::default(),
            webhook_secret: None,
            namespace: campanile_model::DEFAULT_NAMESPACE.to_owned(),
            left_out: Vec::new(),
            clock_steps: Vec::new(),
            asked: None,
        },
        events: events.into_iter().map(|(ms, event)| Timed { t: ms * 1000, event }).collect(),
    }
}

/// Builds the row that log entry `index` wrote for the run fired by entry `fire`. The run is due one second after the
/// start.
fn row(index: u64, fire: u64, state: RunState) -> Event {
    let due_at = Timestamp::from_millis(EPOCH + 1000);
    let run = RunId::at(LogPosition::new(fire, 0));
    Event::Run(RunRow {
        index,
        run,
        occurrence: OccurrenceId { task: TaskId(1), scheduled_at: due_at, origin: Origin::Schedule },
        version: 1,
        due_at,
        fired_at: due_at,
        state,
        attempt: 1,
        token: Token(run.0),
        owner: NodeId(1),
        epoch: 1,
        retry_at: None,
        finished_at: None,
        last: None,
    })
}

/// Builds the row of a run in its second attempt, whose first attempt ended with `result`.
fn second_attempt(result: AttemptResult) -> Event {
    let Event::Run(mut row) = row(7, 5, RunState::Running) else { unreachable!("`row` returns a run row") };
    let token = row.token;
    let node = row.owner;
    let ended_at = row.due_at;
    row.last = Some(AttemptRecord {
        number: 1,
        token,
        node,
        ended_at,
        result,
        status: None,
        error: String::new(),
        failure: None,
    });
    row.attempt = 2;
    Event::Run(row)
}

fn delivery(number: u64, attempt: u32) -> Event {
    let scheduled_at = Timestamp::from_millis(EPOCH + 1000);
    Event::Deliver(Delivery {
        delivery: number,
        node: NodeId(1),
        task: TaskId(1),
        run: RunId(1),
        occurrence: OccurrenceId { task: TaskId(1), scheduled_at, origin: Origin::Schedule },
        scheduled_at,
        attempt,
        token: Token(1),
        signed: None,
        request: None,
    })
}

fn refused(delivery: u64) -> Event {
    Event::Answer { delivery, status: 503, retry_after: None }
}

fn skipped(reason: Reason) -> Event {
    let first = Timestamp::from_millis(EPOCH);
    Event::Skipped { index: 9, task: TaskId(1), version: 1, first, last: first, count: 3, reason }
}

/// Returns the names of the violated expectations.
fn violated(expect: Expect, events: Vec<(u64, Event)>) -> Vec<String> {
    let scenario = Scenario { expect, ..Scenario::default() };
    match check(&scenario.expect, &history(events)) {
        Finding::Violated(violations) => violations.into_iter().map(|violation| violation.invariant).collect(),
        Finding::Held { .. } => Vec::new(),
        Finding::NotApplicable { needs } => panic!("needs {needs}"),
    }
}

#[test]
fn violated_expectations_are_reported_by_name() {
    use AttemptResult::{OutcomeUnknown, TimedOut};
    use RunState::{Failed, Running, Succeeded};
    let lateness = Expect { max_lateness: Some(Millis(100)), ..Expect::default() };
    let no_missed = Expect { no_missed: true, ..Expect::default() };
    let marks = Expect { marks: vec!["lane_full".into()], ..Expect::default() };
    let mark_hit = |mark: &str, count| Event::Sometimes { mark: mark.into(), count };
    let no_repeats = Expect { no_repeats: true, ..Expect::default() };
    let all_succeed = Expect { all_succeed: true, ..Expect::default() };
    for (expect, events, expected) in [
        (&lateness, vec![(1100, row(5, 5, Running))], None),
        (&lateness, vec![(1101, row(5, 5, Running))], Some("max_lateness")),
        // Only the run's first row counts as its fire.
        (&lateness, vec![(1001, row(5, 5, Running)), (9000, row(7, 5, Succeeded))], None),
        (&no_missed, vec![(1000, skipped(Reason::Paused)), (1000, skipped(Reason::Overlap))], None),
        (&no_missed, vec![(1000, skipped(Reason::Coalesced))], Some("no_missed")),
        (&no_missed, vec![(1000, skipped(Reason::BeyondWindow))], Some("no_missed")),
        (&no_repeats, vec![(1000, delivery(1, 1)), (1001, refused(1)), (2000, delivery(2, 2))], None),
        // The first attempt timed out, so the receiver may have done its work.
        (&no_repeats, vec![(1000, delivery(1, 1)), (2000, delivery(2, 2))], Some("no_repeats")),
        (&marks, vec![(1000, mark_hit("lane_full", 2))], None),
        (&marks, vec![(1000, mark_hit("lane_full", 0)), (1000, mark_hit("keys_full", 1))], Some("marks")),
        (&no_repeats, vec![(1000, delivery(1, 1)), (2000, delivery(2, 1))], Some("no_repeats")),
        // Retention may have removed the run by the end, so only the log shows the repeat.
        (&no_repeats, vec![(1000, row(5, 5, Running)), (2000, second_attempt(OutcomeUnknown))], Some("no_repeats")),
        (&no_repeats, vec![(1000, row(5, 5, Running)), (2000, second_attempt(TimedOut))], None),
        (&all_succeed, vec![(1000, row(5, 5, Running)), (1200, row(6, 5, Succeeded))], None),
        // The second run has just started here. In the next case it is overdue.
        (&all_succeed, vec![(1000, row(5, 5, Succeeded)), (1200, row(6, 6, Running))], None),
        (
            &all_succeed,
            vec![(1000, row(5, 5, Succeeded)), (1200, row(6, 6, Running)), (99_000, skipped(Reason::Overlap))],
            Some("all_succeed"),
        ),
        (&all_succeed, vec![(1000, row(5, 5, Running)), (1200, row(6, 5, Failed))], Some("all_succeed")),
        (&all_succeed, vec![(1000, row(5, 5, Running))], Some("all_succeed")),
        (&Expect::default(), vec![(9999, row(5, 5, Failed)), (9999, skipped(Reason::PolicySkip))], None),
    ] {
        let found = violated(expect.clone(), events.clone());
        assert_eq!(found.first().map(String::as_str), expected, "{expect:?} {events:?}");
    }
    // An expectation with nothing to check is violated.
    for (expect, name) in [
        (&lateness, "max_lateness"),
        (&no_missed, "no_missed"),
        (&no_repeats, "no_repeats"),
        (&all_succeed, "all_succeed"),
    ] {
        assert_eq!(violated(expect.clone(), vec![(9000, mark_hit("lane_full", 1))]), [name]);
    }
    let all =
        serde_json::to_value(Expect { max_lateness: Some(Millis(1)), max_arrival_lateness: Some(Millis(1)), ..marks })
            .unwrap();
    assert!(NAMES.iter().all(|name| all.get(name).is_some()));
}

#[test]
fn a_requested_final_phase_must_run() {
    let is_missing = |final_phase, events| {
        let scenario = Scenario { final_phase, ..Scenario::default() };
        missing_final_phase(scenario.final_phase, &history(events)).is_some()
    };
    let healed = || (1000, Event::Healed { nodes: vec![NodeId(1)] });
    let converged = |ms| (ms, Event::Converged);
    assert!(is_missing(true, vec![converged(1), healed(), converged(2000)]));
    assert!(!is_missing(false, vec![converged(1), healed(), converged(2000)]));
    assert!(!is_missing(true, vec![converged(1), healed(), converged(2000), (3000, Event::FinalPhase)]));
    // The cluster never converged, which `liveness` reports instead.
    assert!(!is_missing(true, vec![converged(1), healed()]));
}
