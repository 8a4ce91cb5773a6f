//! Accepted work runs once, whatever happens to its task, its keys or its limits.

use campanile_model::api::RetryAsked;
use campanile_model::*;
use serde_json::json;

use crate::apply::testing::*;

fn submit(m: &mut Machine, task: &str, key: Option<&str>) -> Reply {
    let idempotency = key.map(|key| Idempotency { key: key.into(), fingerprint: 1 });
    m.run(Command::TriggerTask(TriggerTask { task: named(task), idempotency }))
}

fn claim_all(m: &mut Machine) -> Vec<(RunId, Token)> {
    m.claim(claim_of("w", None, 100)).iter().map(|leased| (leased.run, leased.token)).collect()
}

fn ids(leases: &[(RunId, Token)]) -> Vec<RunId> {
    leases.iter().map(|(run, _)| *run).collect()
}

fn succeed(m: &mut Machine, lease: (RunId, Token)) {
    m.complete("w", lease, Completion::Succeeded { output: None });
    assert_eq!(m.get_run(lease.0).state, RunState::Succeeded);
}

fn give_up(m: &mut Machine, lease: (RunId, Token)) {
    let prepared = Some(Outcome::Failed);
    m.complete("w", lease, Completion::Failed { error: "boom".into(), retry: RetryAsked::Never, prepared });
    assert_eq!(m.get_run(lease.0).state, RunState::Failed);
}

fn cancel(m: &mut Machine, run: RunId) {
    assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None);
}

fn assert_intact(m: &Machine) {
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn an_idempotency_key_lasts_while_its_run_is_live() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let first = submit(&mut m, "a", Some("k"));
    m.now = at(3 * 86_400);
    assert_eq!(submit(&mut m, "a", Some("k")), Reply::Repeated(Box::new(first.clone())));
    let [lease] = claim_all(&mut m)[..] else { panic!("one run should wait") };
    succeed(&mut m, lease);
    assert!(matches!(submit(&mut m, "a", Some("k")), Reply::Run(new) if new.run != lease.0));
    assert_intact(&m);
}

#[test]
fn a_dedup_key_is_shared_only_if_it_names_the_namespace() {
    for (key, is_shared) in [("order", false), ("{{ namespace }}-order", true)] {
        let mut m = Machine::new();
        for name in ["receipt", "ship"] {
            m.create(name, task_with(json!({"dedup": {"key": key, "ttl": "10m"}})), None);
        }
        let receipt = m.trigger("receipt");
        assert_eq!(m.trigger("ship") == receipt, is_shared, "{key}");
        assert_eq!(m.trigger("receipt"), receipt, "{key}");
    }
}

#[test]
fn a_dedup_key_from_before_the_upgrade_lasts_its_time() {
    let mut m = Machine::at_level(Level::V19).with_node();
    m.create("a", task_with(json!({"dedup": {"key": "k", "ttl": "10m"}})), None);
    let first = m.trigger("a");
    m.run(Command::RaiseLevel { to: Level::V20 });
    assert_eq!(m.trigger("a"), first);
    m.now = at(601);
    assert_ne!(m.trigger("a"), first);
}

#[test]
fn a_retry_takes_over_a_dedup_key_from_before_the_upgrade() {
    let mut m = Machine::at_level(Level::V19).with_node();
    m.create("a", task_with(json!({"dedup": {"key": "k", "ttl": "10m"}})), None);
    let first = m.trigger("a");
    let lease = claim_all(&mut m)[0];
    give_up(&mut m, lease);
    m.run(Command::RaiseLevel { to: Level::V20 });
    let retry = RetryRun { namespace: "default".into(), run: first, payload: None, idempotency: None };
    m.run(Command::RetryRun(Box::new(retry)));
    let lease = claim_all(&mut m)[0];
    give_up(&mut m, lease);
    let job = m.trigger("a");
    assert_eq!(ids(&claim_all(&mut m)), [job], "the retry has freed the key");
    assert_intact(&m);
}

#[test]
fn a_failure_frees_an_extended_dedup_key_from_before_the_upgrade() {
    let mut m = Machine::at_level(Level::V19).with_node();
    m.create("a", task_with(json!({"dedup": {"key": "k", "ttl": "10m", "mode": "extend"}})), None);
    let first = m.trigger("a");
    m.run(Command::RaiseLevel { to: Level::V20 });
    assert_eq!(m.trigger("a"), first);
    let lease = claim_all(&mut m)[0];
    give_up(&mut m, lease);
    let job = m.trigger("a");
    assert_eq!(ids(&claim_all(&mut m)), [job]);
    assert_intact(&m);
}

#[test]
fn a_failure_frees_its_dedup_key() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"dedup": {"key": "k", "ttl": "10m"}})), None);
    let first = m.trigger("a");
    let lease = claim_all(&mut m)[0];
    give_up(&mut m, lease);
    assert_ne!(m.trigger("a"), first);
    assert_intact(&m);
}

#[test]
fn under_replace_a_job_that_comes_after_the_start_runs_too() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"dedup": {"key": "k", "ttl": "10m", "mode": "replace"}})), None);
    m.trigger("a");
    let first = claim_all(&mut m)[0];
    m.heartbeat("w", first, None);
    let second = m.trigger("a");
    succeed(&mut m, first);
    assert_eq!(ids(&claim_all(&mut m)), [second]);
}

#[test]
fn a_task_with_a_dead_letter_is_deleted_only_with_its_runs() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    m.trigger("a");
    let lease = claim_all(&mut m)[0];
    give_up(&mut m, lease);
    assert_eq!(code(&m.delete("a", false)), Some(Code::RunLive));
    assert_eq!(code(&m.delete("a", true)), None);
    assert_intact(&m);
}

#[test]
fn the_dead_letter_of_a_one_time_task_still_counts_after_an_update() {
    for (update, occurrence) in [(one_shot(600), next(600)), (recurring(), next(600))] {
        let mut m = Machine::new();
        let task = m.create("a", one_shot(60), next(60));
        let run = m.fire(task, None).unwrap();
        assert!(m.outcome(run, Outcome::Failed));
        assert_eq!(code(&m.put("a", update, occurrence)), None);
        assert_eq!(code(&m.delete("a", false)), Some(Code::RunLive));
        m.run(Command::ForgetDead { namespace: "default".into(), runs: vec![run] });
        assert_eq!(code(&m.delete("a", false)), None);
    }
}

#[test]
fn a_retry_cancels_no_other_run() {
    for source in [RunSource::Again, RunSource::Forced] {
        let mut m = Machine::new();
        m.create("a", task_with(json!({"overlap": "cancel_other"})), None);
        let failed = m.trigger("a");
        let lease = claim_all(&mut m)[0];
        give_up(&mut m, lease);
        let other = m.trigger("a");
        let retry = Command::StartRun(Box::new(StartRun {
            namespace: "default".into(),
            what: source(failed),
            payload: None,
            carried: RunContext::default(),
            idempotency: None,
            options: None,
        }));
        assert_eq!(code(&m.run(retry.clone())), Some(Code::RunLive));
        assert_eq!(m.get_run(other).state, RunState::Pending);
        cancel(&mut m, other);
        assert_eq!(code(&m.run(retry)), None);
    }
}

#[test]
fn a_run_that_fails_after_its_task_was_deleted_can_be_replayed() {
    let mut m = Machine::new();
    let task = m.create("a", queue_task(), None);
    let run = m.trigger("a");
    m.delete("a", false);
    let lease = claim_all(&mut m)[0];
    give_up(&mut m, lease);
    m.now = at(86_400);
    m.run(Command::ExpireTask { task, max_lines: 9 });
    assert!(m.view().is_dead_letter("default", "mail", run).unwrap());
    let deletion = Command::DeleteQueue { namespace: "default".into(), queue: "mail".into() };
    assert_eq!(code(&m.run(deletion)), Some(Code::QueueNotEmpty));

    let retry = RetryRun { namespace: "default".into(), run, payload: None, idempotency: None };
    assert_eq!(code(&m.run(Command::RetryRun(Box::new(retry)))), None);
    let lease = claim_all(&mut m)[0];
    succeed(&mut m, lease);
    assert_intact(&m);
    m.run(Command::ExpireTask { task, max_lines: 9 });
    assert_eq!(m.view().task(task).unwrap(), None);
}

#[test]
fn nothing_of_a_closed_task_is_claimed() {
    let mut m = Machine::new();
    let task = m.create("a", queue_task(), None);
    let run = m.trigger("a");
    m.run(Command::DeleteTask(DeleteTask { task: named("a"), if_version: None, cancel_runs: true, only_closes: true }));
    let mut m = m.reloaded();
    assert_eq!(claim_all(&mut m), []);
    assert_intact(&m);
    while m.run(Command::ContinueDeletion { task }) != Reply::Done {}
    assert_eq!(m.get_run(run).state, RunState::Cancelled);
    assert_intact(&m);
}

#[test]
fn a_second_cancel_frees_the_permit_that_the_first_has_left() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"concurrency": {"key": "k", "limit": 1}})), None);
    let first = m.trigger("a");
    let second = m.trigger("a");
    let lease = claim_all(&mut m)[0];
    m.heartbeat("w", lease, None);
    cancel(&mut m, first);
    assert_eq!(claim_all(&mut m), []);
    cancel(&mut m, first);
    assert_eq!(ids(&claim_all(&mut m)), [second]);
    assert_intact(&m);
}

#[test]
fn a_cancelled_run_that_reports_success_is_cancelled() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"concurrency": {"key": "k", "limit": 1}})), None);
    let run = m.trigger("a");
    let lease = claim_all(&mut m)[0];
    cancel(&mut m, run);
    assert!(matches!(m.heartbeat("w", lease, None), HeartbeatReply::ToStopNow(_)));
    let reply = m.complete("w", lease, Completion::Succeeded { output: None });
    assert_eq!(reply, CompleteReply::Taken(RunState::Cancelled));
    assert_intact(&m);
}

#[test]
fn the_release_of_a_cancelled_run_can_be_repeated() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"concurrency": {"key": "k", "limit": 1}})), None);
    let run = m.trigger("a");
    let lease = claim_all(&mut m)[0];
    cancel(&mut m, run);
    for _ in 0..2 {
        assert_eq!(m.complete("w", lease, Completion::Released), CompleteReply::Taken(RunState::Cancelled));
    }
}

#[test]
fn a_rate_admits_only_a_burst_while_no_worker_claims() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"rate_limit": {"key": "k", "rate": "2/s"}})), None);
    for second in 0..30 {
        m.now = at(second);
        m.trigger("a");
    }
    assert_intact(&m);
    assert_eq!(claim_all(&mut m).len(), 1);
    assert_intact(&m);
}

#[test]
fn every_run_has_the_run_labels_of_its_task() {
    let mut m = Machine::new();
    let run_labels: Labels = [("customer".to_owned(), "7".to_owned())].into();
    let task = m.create("a", TaskSpec { run_labels: run_labels.clone(), ..recurring() }, next(60));
    for run in [m.fire(task, next(120)).unwrap(), m.trigger("a")] {
        assert_eq!(m.get_run(run).details.labels, run_labels);
    }
    assert_intact(&m);
}

#[test]
fn a_run_that_is_put_off_before_its_first_attempt_keeps_its_start_deadline() {
    let mut m = Machine::new();
    m.create("a", task_with(json!({"start_by": "1s"})), None);
    let run = m.trigger("a");
    let lease = claim_all(&mut m)[0];
    // The deadline's timer expires while a worker has the run.
    m.now = at(5);
    m.complete("w", lease, Completion::Postponed(Millis::from_secs(60)));
    let token = m.get_run(run).token;
    assert!(m.effects.contains(&crate::Effect::RunTimerArmed { run, token, wake_at: at(5) }), "{:?}", m.effects);
}
