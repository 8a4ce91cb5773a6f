//! Tests of journals that need control of time, of entries or of a worker's every write.

use campanile_model::api::SettleRequest;
use campanile_model::*;

use crate::apply::testing::*;

mod signals;

type Held = (RunId, Token);

const SUCCEEDED: Completion = Completion::Succeeded { output: None };

fn function() -> TaskSpec {
    TaskSpec { durable: Some(Durable::calling(["child"])), ..queue_task() }
}

fn function_without_calls() -> TaskSpec {
    TaskSpec { durable: Some(Durable::default()), ..queue_task() }
}

/// Creates a function and its child, and claims a run of the function.
fn start(spec: TaskSpec, child: TaskSpec) -> (Machine, Held) {
    let mut m = Machine::new();
    m.create("child", child, None);
    m.create("f", spec, None);
    m.trigger("f");
    let held = claim(&mut m).unwrap();
    (m, held)
}

fn claim(m: &mut Machine) -> Option<Held> {
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    let mut claim = claim_of("w", None, 1);
    claim.about.labels.insert(DURABLE_LABEL.into(), String::new());
    let held = m.claim(claim).pop().map(|it| (it.run, it.token))?;
    m.heartbeat("w", held, None);
    Some(held)
}

fn store_all(m: &mut Machine, (run, token): Held, steps: impl IntoIterator<Item = (String, StepChange)>) -> StepsReply {
    let write = |(name, change)| StepWrite { name, key: "k".into(), took: Millis(0), change };
    let steps = steps.into_iter().map(write).collect();
    match m.run(Command::StoreSteps(Box::new(StoreSteps { worker: worker("w"), run, token, steps }))) {
        Reply::Steps(reply) => *reply,
        other => panic!("{other:?}"),
    }
}

fn store(m: &mut Machine, held: Held, name: &str, change: StepChange) -> Result<JournalRow, Code> {
    let mut reply = store_all(m, held, [(name.to_owned(), change)]);
    reply.rows.pop().ok_or_else(|| reply.refusal.unwrap().code)
}

fn output(number: u32) -> StepChange {
    StepChange::Output(Some(Json::from_value(&number.into())))
}

fn call() -> StepChange {
    StepChange::Call { task: "child".into(), payload: None }
}

fn wait(secs: u64) -> StepChange {
    StepChange::Wait { prompt: Some("Ship it?".into()), data: None, timeout: Some(Millis::from_secs(secs)) }
}

fn park(m: &mut Machine, held: Held, name: &str, change: StepChange) -> JournalRow {
    let row = store(m, held, name, change).unwrap();
    m.complete("w", held, Completion::Released);
    row
}

fn wake(m: &mut Machine, run: RunId, secs: i64) -> Option<Held> {
    m.now = at(secs);
    m.attempt(run, m.get_run(run).token, AttemptAction::Retry);
    claim(m)
}

fn fail(m: &mut Machine, held: Held, outcome: Outcome) {
    m.complete(
        "w",
        held,
        Completion::Failed { error: "why".into(), retry: Default::default(), prepared: Some(outcome) },
    );
}

fn give_up(m: &mut Machine, held: Held, error: &str) {
    let error = error.into();
    let retry = api::RetryAsked::Never;
    m.complete("w", held, Completion::Failed { error, retry, prepared: Some(Outcome::Failed) });
}

fn cancel(m: &mut Machine, run: RunId) {
    assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None);
}

fn retry(m: &mut Machine, run: RunId, payload: Option<&str>) -> Option<Code> {
    let payload = payload.map(|text| text.parse().unwrap());
    code(&m.run(Command::RetryRun(Box::new(RetryRun { namespace: "default".into(), run, payload, idempotency: None }))))
}

fn act(m: &mut Machine, run: RunId, action: WorkflowAction) -> Option<Code> {
    code(&m.run(Command::Workflow(Box::new(WorkflowCommand { namespace: "default".into(), run, action }))))
}

fn signal(m: &mut Machine, run: RunId, step: &str) -> Option<Code> {
    act(m, run, WorkflowAction::Signal { step: step.into(), output: None })
}

/// Writes each kind of row.
pub(crate) fn script_functions() -> Machine {
    let (mut m, held) = start(function(), queue_task());
    signal(&mut m, held.0, "c");
    let changes = [output(1), StepChange::Error("no".into()), wait(1), StepChange::Doubt("lost".into()), call()];
    assert_eq!(
        store_all(&mut m, held, ["a", "b", "c", "d", "e"].map(String::from).into_iter().zip(changes)).rows.len(),
        5
    );
    assert_eq!(store(&mut m, held, "f", StepChange::Sleep(Millis(1))), Err(Code::InvalidField));
    claim(&mut m);
    cancel(&mut m, held.0);
    m
}

#[test]
fn a_result_stands_and_renews_the_attempts_but_a_doubt_does_not() {
    let (mut m, first) = start(function(), queue_task());
    fail(&mut m, first, Outcome::Retry { after: Millis(0), timed_out: true });
    let held = wake(&mut m, first.0, 1).unwrap();
    let replies =
        [StepChange::Doubt("lost".into()), output(1), output(2)].map(|it| store_all(&mut m, held, [("a".into(), it)]));
    assert_eq!(replies.each_ref().map(|it| (it.attempts_left, it.is_in_doubt)), [(2, true), (3, false), (3, false)]);
    assert_eq!(replies[1].rows, replies[2].rows);
    let stale = StoreSteps { worker: worker("w"), run: first.0, token: first.1, steps: Vec::new() };
    assert_eq!(code(&m.run(Command::StoreSteps(Box::new(stale)))), Some(Code::LeaseLost));
}

#[test]
fn a_run_with_an_open_step_cannot_succeed_and_is_parked_after_a_crash() {
    let (mut m, held) = start(function(), queue_task());
    store(&mut m, held, "a", wait(1000)).unwrap();
    assert_eq!(m.complete("w", held, SUCCEEDED), CompleteReply::HasOpenSteps);
    m.now = at(100);
    assert!(m.attempt(held.0, held.1, AttemptAction::Repeat));
    assert_eq!((claim(&mut m), m.get_run(held.0).retry_at), (None, Some(at(1000))));
    assert_eq!(signal(&mut m, held.0, "a"), None);
    assert_eq!(m.claim(claim_of("old", None, 1)), []);
    assert!(claim(&mut m).is_some());
}

#[test]
fn a_sleep_keeps_its_end_in_a_retry_and_a_wait_begins_again() {
    for (change, until) in [(StepChange::Sleep(Millis::from_secs(60)), 60), (wait(60), 70)] {
        let (mut m, held) = start(function(), queue_task());
        park(&mut m, held, "a", change.clone());
        cancel(&mut m, held.0);
        m.now = at(10);
        assert_eq!(retry(&mut m, held.0, Some("1")), Some(Code::RetryRefused));
        assert_eq!(retry(&mut m, held.0, None), None);
        let next = claim(&mut m).unwrap();
        assert_eq!(m.get_run(next.0).work_id(), m.get_run(held.0).work_id());
        assert_eq!(park(&mut m, next, "a", change).until, Some(at(until)));
    }
}

#[test]
fn a_restore_extends_a_wait_but_no_sleep() {
    for (change, until) in [(StepChange::Sleep(Millis::from_secs(60)), None), (wait(60), Some(at(1060)))] {
        let (mut m, held) = start(function(), queue_task());
        park(&mut m, held, "a", change);
        m.run(Command::ClusterStep(Box::new(ClusterStep::Restore { hold: true, catch_up: None })));
        m.now = at(1000);
        m.run(Command::ResumeCluster);
        wake(&mut m, held.0, 1000);
        assert_eq!(m.get_run(held.0).retry_at, until);
    }
}

#[test]
fn a_wrong_clock_does_not_lengthen_a_sleep() {
    let (mut m, held) = start(function(), queue_task());
    m.now = at(1_000_000);
    park(&mut m, held, "a", StepChange::Sleep(Millis::from_secs(60)));
    let (mut m, _) = m.set_time_back(at(10));
    m.run(Command::ResumeCluster);
    assert_eq!((wake(&mut m, held.0, 69).is_some(), wake(&mut m, held.0, 70).is_some()), (false, true));
}

#[test]
fn a_call_that_succeeds_after_the_cancel_is_kept() {
    let (mut m, held) = start(function(), queue_task());
    park(&mut m, held, "a", call());
    let child = claim(&mut m).unwrap();
    cancel(&mut m, held.0);
    assert_eq!((retry(&mut m, held.0, None), m.get_run(held.0).in_doubt()), (Some(Code::RunLive), 1));
    m.complete("w", child, SUCCEEDED);
    assert_eq!((m.get_run(held.0).in_doubt(), retry(&mut m, held.0, None)), (0, None));
    let next = claim(&mut m).unwrap();
    assert_eq!(
        store(&mut m, next, "a", call()).map(|row| (row.state, row.child)),
        Ok((StepState::Succeeded, Some(child.0)))
    );
}

#[test]
fn only_its_caller_retries_a_call_in_doubt_under_its_id() {
    let (mut m, held) = start(function(), queue_task());
    park(&mut m, held, "a", call());
    let child = claim(&mut m).unwrap();
    fail(&mut m, child, Outcome::TimedOut);
    assert_eq!(retry(&mut m, child.0, None), Some(Code::RetryRefused));
    let held = claim(&mut m).unwrap();
    let row = store(&mut m, held, "a", StepChange::Error("caught".into())).unwrap();
    assert_eq!((row.is_in_doubt, row.is_handled), (true, false));
    fail(&mut m, held, Outcome::Failed);
    retry(&mut m, held.0, None);
    let held = claim(&mut m).unwrap();
    let again = park(&mut m, held, "a", call()).child.map(|run| m.get_run(run)).unwrap();
    assert_eq!((again.retry_of, again.work_id()), (Some(child.0), m.get_run(child.0).work_id()));
}

#[test]
fn a_settled_step_ends_the_doubt_and_is_kept() {
    let (mut m, held) = start(function(), queue_task());
    store(&mut m, held, "a", StepChange::Doubt("lost".into())).unwrap();
    fail(&mut m, held, Outcome::TimedOut);
    let mut request = SettleRequest::new(true);
    request.step = Some("a".into());
    request.output = "7".parse().ok();
    assert_eq!(m.get_run(held.0).in_doubt(), 1);
    assert_eq!((act(&mut m, held.0, WorkflowAction::Settle(request)), m.get_run(held.0).in_doubt()), (None, 0));
    retry(&mut m, held.0, None);
    let next = claim(&mut m).unwrap();
    assert_eq!(store(&mut m, next, "a", output(1)).unwrap().output, "7".parse().ok());
}

#[test]
fn a_settlement_skips_no_step_and_can_be_corrected_until_it_is_used() {
    let (mut m, mut held) = start(function(), queue_task());
    store(&mut m, held, "a", StepChange::Doubt("lost".into())).unwrap();
    for (number, expected) in [(1, None), (2, None), (3, Some(Code::InvalidField))] {
        if number == 3 {
            store(&mut m, held, "b", output(0)).unwrap();
        }
        fail(&mut m, held, Outcome::Failed);
        let mut request = SettleRequest::new(true);
        assert_eq!(act(&mut m, held.0, WorkflowAction::Settle(request.clone())), Some(Code::InvalidField));
        request.step = Some("a".into());
        request.output = Some(Json::from_value(&number.into()));
        assert_eq!(act(&mut m, held.0, WorkflowAction::Settle(request)), expected);
        retry(&mut m, held.0, None);
        held = claim(&mut m).unwrap();
    }
}

#[test]
fn a_call_shares_an_ordered_key_and_one_exceeds_the_quota() {
    let concurrency = Some(Concurrency { key: "k".into(), limit: 0 });
    let (mut m, held) =
        start(TaskSpec { concurrency: concurrency.clone(), ..function() }, TaskSpec { concurrency, ..queue_task() });
    m.run(Command::SetQuota { namespace: "default".into(), quota: Quota { live_runs: Some(1), ..Quota::default() } });
    let child = store(&mut m, held, "a", call()).unwrap().child;
    assert_eq!(store(&mut m, held, "b", call()), Err(Code::Overloaded));
    assert_eq!(claim(&mut m).map(|(run, _)| run), child);
}

#[test]
fn calls_beyond_the_limit_wait_for_room() {
    let (mut m, held) = start(function(), queue_task());
    let reply = store_all(&mut m, held, (0..=limits::OPEN_CALLS).map(|number| (number.to_string(), call())));
    assert_eq!((reply.rows.len(), reply.refusal.unwrap().code), (limits::OPEN_CALLS, Code::Overloaded));
}

#[test]
fn a_workflow_continues_the_function_of_its_step() {
    let (mut m, workflow, held) = start_in_workflow(r#"{"task": "f"}"#);
    let stored = store(&mut m, held, "a", output(1));
    give_up(&mut m, held, "no");
    assert_eq!(retry(&mut m, workflow, None), None);
    let next = claim(&mut m).unwrap();
    assert_eq!(
        (store(&mut m, next, "a", output(2)), m.get_run(next.0).work_id()),
        (stored, m.get_run(held.0).work_id())
    );
}

#[test]
fn a_full_journal_takes_only_results_and_goes_with_its_last_run_in_steps() {
    let (mut m, held) = start(function(), queue_task());
    assert!(
        store_all(&mut m, held, (0..limits::JOURNAL_ROWS).map(|number| (number.to_string(), output(number)))).is_full
    );
    assert_eq!(store(&mut m, held, "a", call()), Err(Code::LimitExceeded));
    assert!(store(&mut m, held, "a", output(1)).is_ok());
    cancel(&mut m, held.0);
    retry(&mut m, held.0, None);
    let last = claim(&mut m).unwrap();
    let task = m.get_run(held.0).task;
    m.delete("f", true);
    m.run(Command::ExpireTask { task, max_lines: 10 });
    let mut entries = 0;
    while m.view().workflow_wake_at(&m.get_run(last.0)).unwrap().is_some() {
        entries += u32::from(m.attempt(last.0, last.1, AttemptAction::Steps));
    }
    m.run(Command::ExpireTask { task, max_lines: 10 });
    assert_eq!((entries, m.view().task(task).unwrap(), claim(&mut m)), (5, None, None));
}

#[test]
fn a_function_is_no_dead_letter_once_its_journal_is_being_removed() {
    let (mut m, held) = start(function(), queue_task());
    store(&mut m, held, "a", output(1)).unwrap();
    give_up(&mut m, held, "no");
    let failed = m.get_run(held.0);
    let compact = m.compaction_of(&failed);
    for (age, is_listed) in [(Millis(0), true), (limits::DEAD_LETTER_AGE, false)] {
        m.now = m.now.saturating_add(age);
        assert_eq!(m.run(compact.clone()), Reply::Lines { done: 0 });
        assert_eq!(m.view().awaits_retry("default", &failed).unwrap(), is_listed);
    }
    assert_eq!(m.run(compact), Reply::Lines { done: 1 });
    assert_eq!((m.view().job_counts("default").unwrap().expired, claim(&mut m)), (1, None));
}

#[test]
fn a_called_function_that_is_made_in_part_is_continued_or_stops_the_retry() {
    let child = function_without_calls();
    let (mut m, held) = start(function(), child.clone());
    park(&mut m, held, "a", call());
    let called = claim(&mut m).unwrap();
    store(&mut m, called, "charge", output(1)).unwrap();
    fail(&mut m, called, Outcome::Failed);
    cancel(&mut m, held.0);
    retry(&mut m, held.0, None);
    let held = claim(&mut m).unwrap();
    assert_eq!(store(&mut m, held, "renamed", call()), Err(Code::RetryRefused));
    m.delete("child", false);
    m.create("child", child, None);
    assert_eq!(store(&mut m, held, "a", call()), Err(Code::RetryRefused));
}

#[test]
fn a_called_function_that_is_interrupted_after_an_effect_is_in_doubt() {
    type End = fn(&mut Machine, Held);
    let ends: [(End, bool); 4] = [
        (|m, held| give_up(m, held, "no stock"), false),
        (|m, held| give_up(m, held, "the function cannot go on: the name is used twice"), true),
        (|m, held| fail(m, held, Outcome::Failed), true),
        (|m, held| cancel(m, held.0), true),
    ];
    for (number, (end, is_interrupted)) in ends.into_iter().enumerate() {
        for has_effect in [true, false] {
            let (mut m, held) = start(function(), function_without_calls());
            park(&mut m, held, "a", call());
            let called = claim(&mut m).unwrap();
            store(&mut m, called, "post", if has_effect { output(1) } else { StepChange::Error("no".into()) }).unwrap();
            // A cancel in the middle of an attempt is a doubt by itself.
            if number == 3 {
                park(&mut m, called, "pickup", wait(60));
            }
            end(&mut m, called);
            let held = claim(&mut m).unwrap();
            let row = store(&mut m, held, "a", call()).unwrap();
            assert_eq!(row.is_in_doubt, is_interrupted && has_effect, "{number}, {has_effect}");
        }
    }
}

#[test]
fn a_call_whose_output_is_unusable_is_in_doubt() {
    for error in ["invalid output: too large", "the cluster rejected the output: why", "the output is not JSON: why"] {
        let (mut m, held) = start(function(), queue_task());
        park(&mut m, held, "a", call());
        let called = claim(&mut m).unwrap();
        give_up(&mut m, called, error);
        let held = claim(&mut m).unwrap();
        assert!(store(&mut m, held, "a", call()).unwrap().is_in_doubt, "{error}");
    }
}

#[test]
fn a_call_in_doubt_can_be_settled_after_its_task_is_deleted() {
    let (mut m, held) = start(function(), function_without_calls());
    park(&mut m, held, "a", call());
    let called = claim(&mut m).unwrap();
    store(&mut m, called, "post", StepChange::Doubt("lost".into())).unwrap();
    fail(&mut m, called, Outcome::Failed);
    cancel(&mut m, held.0);
    m.delete("child", false);
    for (run, step) in [(called.0, "post"), (held.0, "a")] {
        let mut request = SettleRequest::new(true);
        request.step = Some(step.into());
        assert_eq!(act(&mut m, run, WorkflowAction::Settle(request)), None);
    }
    retry(&mut m, held.0, None);
    let held = claim(&mut m).unwrap();
    assert_eq!(store(&mut m, held, "a", call()).unwrap().state, StepState::Succeeded);
}

/// Creates a workflow with one step for the function `f`, and claims that step's run.
fn start_in_workflow(step: &str) -> (Machine, RunId, Held) {
    let (mut m, alone) = start(function(), queue_task());
    m.complete("w", alone, SUCCEEDED);
    let spec = format!(r#"{{"target": {{"workflow": {{"steps": {{"a": {step}}}}}}}}}"#);
    m.create("w", serde_json::from_str(&spec).unwrap(), None);
    let workflow = m.trigger("w");
    let held = claim(&mut m).unwrap();
    (m, workflow, held)
}

#[test]
fn a_step_with_an_undo_is_in_doubt_if_its_function_is_interrupted() {
    let (mut m, workflow, held) = start_in_workflow(r#"{"task": "f", "undo": {"task": "child"}}"#);
    store(&mut m, held, "post", output(1)).unwrap();
    fail(&mut m, held, Outcome::Failed);
    assert_eq!(m.get_run(workflow).in_doubt(), 1);
}

#[test]
fn a_workflow_does_not_begin_a_replaced_function_again_unless_asked_to() {
    for is_removed in [false, true] {
        let (mut m, workflow, held) = start_in_workflow(r#"{"task": "f"}"#);
        let task = m.get_run(held.0).task;
        let id = m.get_run(held.0).work_id();
        store(&mut m, held, "refund", output(1)).unwrap();
        give_up(&mut m, held, "no");
        m.delete("f", true);
        for _ in 0..if is_removed { 3 } else { 0 } {
            m.now = m.now.saturating_add(Millis::from_days(30));
            m.run(Command::ExpireTask { task, max_lines: 10 });
        }
        assert_eq!(m.view().task(task).unwrap().is_none(), is_removed);
        m.create("f", function(), None);
        assert_eq!(retry(&mut m, workflow, None), None);
        assert_eq!(claim(&mut m), None);
        let stopped = m.get_run(workflow).details.retried_as.unwrap();
        let again = RetrySteps { from: vec!["a".into()], ..RetrySteps::default() };
        assert_eq!(act(&mut m, stopped, WorkflowAction::Retry(again)), None);
        let next = claim(&mut m).unwrap();
        assert_ne!(m.get_run(next.0).work_id(), id);
        store(&mut m, next, "refund", output(1)).unwrap();
    }
}

#[test]
fn a_caller_waits_until_the_calls_of_its_call_have_stopped() {
    let (mut m, held) = start(function(), TaskSpec { durable: Some(Durable::calling(["leaf"])), ..queue_task() });
    m.create("leaf", queue_task(), None);
    park(&mut m, held, "a", call());
    let called = claim(&mut m).unwrap();
    park(&mut m, called, "b", StepChange::Call { task: "leaf".into(), payload: None });
    let leaf = claim(&mut m).unwrap();
    cancel(&mut m, called.0);
    assert_eq!(claim(&mut m), None);
    m.complete("w", leaf, SUCCEEDED);
    let held = claim(&mut m).unwrap();
    assert_eq!(
        store(&mut m, held, "a", call()).map(|row| (row.state, row.is_in_doubt)),
        Ok((StepState::Cancelled, true))
    );
}

#[test]
fn a_call_takes_no_result_and_no_payload_of_another_input() {
    for (is_forced, expected) in [(true, Err(Code::RetryRefused)), (false, Ok(Some(Json::null())))] {
        let (mut m, held) = start(function(), queue_task());
        let first = StepChange::Call { task: "child".into(), payload: "10".parse().ok() };
        let child = park(&mut m, held, "a", first.clone()).child.unwrap();
        cancel(&mut m, held.0);
        if is_forced {
            let namespace = "default".into();
            let what = RunSource::Forced(child);
            let payload = "99".parse().ok();
            let carried = Default::default();
            m.run(Command::StartRun(Box::new(StartRun {
                namespace,
                what,
                payload,
                carried,
                idempotency: None,
                options: None,
            })));
            let forced = claim(&mut m).unwrap();
            m.complete("w", forced, SUCCEEDED);
        }
        retry(&mut m, held.0, None);
        let held = claim(&mut m).unwrap();
        let row = store(&mut m, held, "a", if is_forced { first } else { call() });
        assert_eq!(row.map(|row| m.view().own_payload(&m.get_run(row.child.unwrap())).unwrap()), expected);
    }
}

#[test]
fn at_level_18_an_early_signal_does_not_pass_to_a_retry() {
    let mut m = Machine::at_level(Level::V18);
    m.create("f", function_without_calls(), None);
    m.trigger("f");
    let held = claim(&mut m).unwrap();
    signal(&mut m, held.0, "a");
    fail(&mut m, held, Outcome::Failed);
    retry(&mut m, held.0, None);
    let held = claim(&mut m).unwrap();
    assert!(store(&mut m, held, "a", wait(60)).unwrap().awaits_signal());
}

#[test]
fn a_doubt_outlasts_a_handled_failure_and_a_success() {
    let (mut m, held) = start(function(), queue_task());
    store(&mut m, held, "a", StepChange::Doubt("lost".into())).unwrap();
    store(&mut m, held, "a", StepChange::Error("refused".into())).unwrap();
    m.complete("w", held, SUCCEEDED);
    assert_eq!(m.get_run(held.0).in_doubt(), 1);
}

#[test]
fn calls_cannot_form_a_cycle() {
    let (mut m, _) = start(function(), queue_task());
    let back = TaskSpec { durable: Some(Durable::calling(["f"])), ..queue_task() };
    assert_eq!(code(&m.put("child", back, None)), Some(Code::InvalidField));
}

/// Ends the lease of a run whose worker sends no more heartbeats.
fn lose(m: &mut Machine, held: Held, action: AttemptAction) {
    m.now = m.get_run(held.0).lease().unwrap().until;
    assert!(m.attempt(held.0, held.1, action));
}

fn claim_as_old_worker(m: &mut Machine) -> Option<Held> {
    let held = m.claim(claim_of("w", None, 1)).pop().map(|it| (it.run, it.token))?;
    m.heartbeat("w", held, None);
    Some(held)
}

#[test]
fn a_run_that_may_have_sent_its_first_step_stays_a_function() {
    let ends: [fn(&mut Machine, Held); 4] = [
        |m, held| lose(m, held, AttemptAction::Repeat),
        |m, held| _ = m.complete("w", held, Completion::Released),
        |m, held| {
            lose(m, held, AttemptAction::GiveUp);
            assert_eq!(retry(m, held.0, None), None);
        },
        |m, held| {
            cancel(m, held.0);
            assert_eq!(retry(m, held.0, None), None);
        },
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let (mut m, held) = start(function(), queue_task());
        let seed = m.get_run(held.0).work_id();
        end(&mut m, held);
        m.put("f", queue_task(), None);
        assert_eq!(claim_as_old_worker(&mut m), None, "{number}");
        let held = claim(&mut m).unwrap();
        assert_eq!(m.get_run(held.0).work_id(), seed, "{number}");
        store(&mut m, held, "charge", output(1)).unwrap();
    }
}

#[test]
fn a_run_that_no_handler_has_begun_can_become_a_job_again() {
    let (mut m, held) = start(function(), queue_task());
    m.complete("w", held, Completion::Declined);
    m.put("f", queue_task(), None);
    assert_eq!(claim_as_old_worker(&mut m).map(|(run, _)| run), Some(held.0));
}

#[test]
fn a_job_in_doubt_sends_no_step_until_it_is_settled() {
    fn make_durable(m: &mut Machine) {
        m.put("f", function_without_calls(), None);
    }
    let histories: [fn(&mut Machine, RunId); 4] = [
        |m, _| {
            let held = claim(m).unwrap();
            make_durable(m);
            lose(m, held, AttemptAction::Repeat);
        },
        |m, run| {
            make_durable(m);
            assert_eq!(signal(m, run, "early"), None);
            let held = claim_as_old_worker(m).unwrap();
            lose(m, held, AttemptAction::Repeat);
        },
        |m, run| {
            let held = claim(m).unwrap();
            lose(m, held, AttemptAction::Repeat);
            make_durable(m);
            assert_eq!(signal(m, run, "early"), None);
        },
        |m, run| {
            let held = claim(m).unwrap();
            lose(m, held, AttemptAction::GiveUp);
            assert_eq!(retry(m, run, None), None);
            make_durable(m);
        },
    ];
    for (number, history) in histories.into_iter().enumerate() {
        let mut m = Machine::new();
        m.create("f", queue_task(), None);
        let first = m.trigger("f");
        history(&mut m, first);
        // The refusal also outlasts the loss of a worker that has not got it yet.
        let held = claim(&mut m).unwrap();
        lose(&mut m, held, AttemptAction::Repeat);
        let (run, token) = claim(&mut m).unwrap();
        let change = StepChange::Doubt("".into());
        let write = StepWrite { name: "a".into(), key: "k".into(), took: Millis(0), change };
        let steps = StoreSteps { worker: worker("w"), run, token, steps: vec![write] };
        assert_eq!(code(&m.run(Command::StoreSteps(Box::new(steps)))), Some(Code::RetryRefused), "{number}");
        give_up(&mut m, (run, token), "refused");
        assert_eq!((m.get_run(run).in_doubt(), retry(&mut m, run, None)), (1, Some(Code::RetryRefused)), "{number}");
        assert_eq!(act(&mut m, run, WorkflowAction::Settle(SettleRequest::new(false))), None);
        assert_eq!(retry(&mut m, run, None), None);
        let held = claim(&mut m).unwrap();
        store(&mut m, held, "a", output(1)).unwrap();
    }
}

#[test]
fn a_function_in_doubt_goes_on_in_its_retry() {
    let (mut m, held) = start(function(), queue_task());
    m.run(Command::StopRun { namespace: "default".into(), run: held.0, within: Millis::from_secs(3600) });
    lose(&mut m, held, AttemptAction::Cancel);
    assert_eq!((m.get_run(held.0).in_doubt(), retry(&mut m, held.0, None)), (1, None));
    assert_eq!(claim_as_old_worker(&mut m), None);
    let held = claim(&mut m).unwrap();
    store(&mut m, held, "a", output(1)).unwrap();
}

#[test]
fn a_function_calls_a_backup_task_only_if_its_author_may() {
    let backup = serde_json::from_str(r#"{"target": {"backup": {"to": "/backups"}}}"#).unwrap();
    let (mut m, held) = start(function_without_calls(), backup);
    for (unchanged, spares_backups, refusal) in
        [(false, true, Some(Code::Forbidden)), (true, true, Some(Code::Forbidden)), (true, false, None)]
    {
        let mut put = m.prepared_put("f", function(), PutMode::Upsert, None);
        put.prepared = put.prepared.map(|prepared| PreparedPut { unchanged, spares_backups, ..prepared });
        assert_eq!(code(&m.run(Command::PutTask(Box::new(put)))), None);
        assert_eq!(store(&mut m, held, "a", call()).err(), refusal);
    }
}
