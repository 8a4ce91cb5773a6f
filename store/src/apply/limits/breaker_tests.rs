//! Tests of breakers: which runs are held, which attempts are probes, and what a probe costs.

use campanile_model::api::RetryAsked;
use campanile_model::*;
use serde_json::json;

use super::super::tests::run_timers_until;
use crate::apply::testing::*;

const RETRY: Outcome = Outcome::Retry { after: Millis::from_secs(1), timed_out: false };

fn webhook(key: &str) -> TaskSpec {
    TaskSpec { breaker: Some(Breaker::after(2).probe(Millis::from_secs(10)).key(key)), ..manual_task() }
}

/// Fails a webhook's attempt. The receiver asks for a pause of this many seconds.
fn fail(m: &mut Machine, run: RunId, pause: u64) {
    let item = OutcomeItem::new(run, m.get_run(run).token, RETRY);
    m.run(Command::Outcomes { lines: vec![OutcomeItem { breaker_delay: Some(Millis::from_secs(pause)), ..item }] });
}

/// Opens the breaker of the webhook task `a` at second 0, and returns the two runs that have failed.
fn open(m: &mut Machine) -> [RunId; 2] {
    [m.trigger("a"), m.trigger("a")].map(|run| {
        fail(m, run, 0);
        run
    })
}

fn started_until(m: &mut Machine, secs: i64) -> Vec<RunId> {
    let started = run_timers_until(m, at(secs));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    started.into_iter().map(|(_, run)| run).collect()
}

fn claim(m: &mut Machine) -> Vec<(RunId, Token)> {
    m.claim(claim_of("w", None, 100)).iter().map(|leased| (leased.run, leased.token)).collect()
}

fn fail_job(m: &mut Machine, lease: (RunId, Token), retry: RetryAsked, outcome: Outcome) {
    m.complete("w", lease, Completion::Failed { error: "down".into(), retry, prepared: Some(outcome) });
}

#[test]
fn an_open_breaker_starts_one_probe_in_each_interval_and_closes_with_a_success() {
    let mut m = Machine::new();
    m.create("a", webhook("k"), None);
    let failed = open(&mut m);
    let held = m.trigger("a");
    assert_eq!(started_until(&mut m, 9), []);
    assert_eq!(m.view().count_held_runs("default").unwrap(), 3);

    assert_eq!(started_until(&mut m, 10), [failed[0]]);
    fail(&mut m, failed[0], 0);
    assert_eq!(started_until(&mut m, 19), []);
    assert_eq!(started_until(&mut m, 20), [failed[1]], "another run is the next probe");
    assert_eq!(started_until(&mut m, 30), [held], "a probe without a result blocks nothing");

    m.outcome(held, Outcome::Succeeded);
    assert_eq!(started_until(&mut m, 30), [failed[0]]);
    let later = m.trigger("a");
    assert_eq!(m.ready_attempts(), [later]);
    assert_eq!(m.view().count_held_runs("default").unwrap(), 0);
}

#[test]
fn a_probe_costs_no_attempt_unless_the_run_may_start_only_once() {
    for (delivery, counted) in [(Delivery::AtLeastOnce, 0), (Delivery::AtMostOnce, 1)] {
        let mut m = Machine::new();
        m.create("a", webhook("k"), None);
        m.create("b", TaskSpec { delivery, priority: 9, ..webhook("k") }, None);
        open(&mut m);
        let probe = m.trigger("b");
        assert_eq!(started_until(&mut m, 10), [probe]);
        assert_eq!(m.get_run(probe).counted_attempts(), counted);
    }
}

#[test]
fn a_success_resets_the_count_of_failures() {
    let mut m = Machine::new();
    m.create("a", webhook("k"), None);
    let runs = [m.trigger("a"), m.trigger("a"), m.trigger("a")];
    fail(&mut m, runs[0], 0);
    m.outcome(runs[1], Outcome::Succeeded);
    fail(&mut m, runs[2], 0);
    assert_eq!(started_until(&mut m, 1), [runs[0], runs[2]]);
}

#[test]
fn a_held_run_takes_no_permit_from_another_key() {
    let mut m = Machine::new();
    let concurrency = Some(Concurrency { key: "shared".into(), limit: 2 });
    m.create("a", TaskSpec { concurrency: concurrency.clone(), ..webhook("dead") }, None);
    m.create("b", TaskSpec { concurrency, ..webhook("alive") }, None);
    let runs: Vec<RunId> = (0..9).map(|_| m.trigger("a")).collect();
    let other = m.trigger("b");
    fail(&mut m, runs[0], 0);
    fail(&mut m, runs[1], 0);
    started_until(&mut m, 1);
    assert_eq!(m.get_run(other).state, RunState::Running);
    assert_eq!(m.view().count_held_runs("default").unwrap(), 8, "one had started before the second failure");
}

#[test]
fn a_receiver_holds_the_key_for_the_time_that_it_asks() {
    let mut m = Machine::new();
    m.create("a", webhook("k"), None);
    let first = m.trigger("a");
    fail(&mut m, first, 25);
    let second = m.trigger("a");
    assert_eq!(started_until(&mut m, 24), []);
    assert_eq!(started_until(&mut m, 25), [first, second]);
}

#[test]
fn removing_the_breaker_frees_its_runs_within_an_interval() {
    let mut m = Machine::new();
    m.create("a", webhook("k"), None);
    let failed = open(&mut m);
    started_until(&mut m, 2);
    m.put("a", manual_task(), None);
    assert_eq!(started_until(&mut m, 10), failed);
}

#[test]
fn a_shorter_interval_applies_within_a_minute() {
    let mut m = Machine::new();
    let breaker = Some(Breaker::after(2).probe(Millis::from_hours(1)).key("k"));
    m.create("a", TaskSpec { breaker, ..manual_task() }, None);
    let failed = open(&mut m);
    started_until(&mut m, 2);
    m.put("a", webhook("k"), None);
    assert_eq!(started_until(&mut m, 71), [failed[0]]);
}

#[test]
fn after_a_day_the_probes_of_a_run_count() {
    let mut m = Machine::new();
    m.create("a", webhook("k"), None);
    let failed = open(&mut m);
    m.now = at(86_399);
    assert_eq!(started_until(&mut m, 86_409), failed);
    assert_eq!(failed.map(|run| m.get_run(run).counted_attempts()), [1, 2]);
}

#[test]
fn a_cancelled_run_passes_the_timer_of_its_key_on() {
    let mut m = Machine::new();
    m.create("a", webhook("k"), None);
    let failed = open(&mut m);
    started_until(&mut m, 2);
    m.run(Command::CancelRun { namespace: "default".into(), run: failed[0] });
    assert_eq!(started_until(&mut m, 10), [failed[1]]);
}

#[test]
fn a_claim_holds_the_runs_that_were_queued_before_the_breaker_opened() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"breaker": {"after": 1, "key": "dead"}})), None);
    m.create("b", task_with(json!({"breaker": {"after": 1, "key": "alive"}})), None);
    m.trigger("a");
    let lease = claim(&mut m)[0];
    let queued = m.trigger("a");
    let other = m.trigger("b");
    fail_job(&mut m, lease, RetryAsked::Auto, RETRY);
    assert_eq!(claim(&mut m).iter().map(|lease| lease.0).collect::<Vec<_>>(), [other]);
    assert!(m.get_run(queued).waits_for_breaker());
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn a_permanent_failure_does_not_count() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"breaker": {"after": 1, "key": "k"}})), None);
    m.trigger("a");
    let lease = claim(&mut m)[0];
    fail_job(&mut m, lease, RetryAsked::Never, Outcome::Failed);
    m.trigger("a");
    assert_eq!(claim(&mut m).len(), 1);
}

#[test]
fn a_throttled_release_holds_the_key_only_with_a_breaker() {
    for (fields, claimed) in [(json!({"breaker": {"after": 5, "key": "k"}}), 0), (json!({}), 1)] {
        let mut m = Machine::new();
        m.create("a", task_with(fields), None);
        m.trigger("a");
        let (run, token) = claim(&mut m)[0];
        let release = CompleteItem::new(run, token, Completion::Postponed(Millis::from_secs(5)));
        let lines = vec![CompleteItem { is_throttled: true, ..release }];
        m.run(Command::Complete(Box::new(Complete { worker: worker("w"), lines })));
        m.trigger("a");
        assert_eq!(claim(&mut m).len(), claimed);
        started_until(&mut m, 5);
        assert_eq!(claim(&mut m).len(), 2 - claimed);
        assert_eq!(m.get_run(run).counted_attempts(), 1);
    }
}
