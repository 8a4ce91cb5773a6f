//! Tests of erasure. They search every stored row for the erased text.

use campanile_model::api::RetryAsked;
use campanile_model::*;
use serde_json::json;

use crate::apply::testing::*;

const ADDRESS: &str = "ada@example.com";

fn address() -> Option<Json> {
    Some(Json::from_value(&ADDRESS.into()))
}

/// Counts the stored rows that have the address.
fn rows_with_address(m: &Machine) -> usize {
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    let has_address = |bytes: &[u8]| bytes.windows(ADDRESS.len()).any(|window| window == ADDRESS.as_bytes());
    let pages = std::iter::successors(m.view().dump_page(&[]).unwrap(), |page| {
        m.view().dump_page(page.next.as_ref()?).unwrap()
    });
    pages.flat_map(|page| page.rows).filter(|(key, value)| has_address(key) || has_address(value)).count()
}

fn start(m: &mut Machine, task: &str) -> RunId {
    let start = StartRun {
        namespace: "default".into(),
        what: RunSource::Task(task.into()),
        payload: address(),
        carried: RunContext::default(),
        idempotency: None,
        options: None,
    };
    match m.run(Command::StartRun(Box::new(start))) {
        Reply::Run(reply) => reply.run,
        other => panic!("{other:?}"),
    }
}

fn claim(m: &mut Machine) -> (RunId, Token) {
    let mut claim = claim_of("w", None, 1);
    claim.about.labels.insert(DURABLE_LABEL.into(), String::new());
    let leased = m.claim(claim).remove(0);
    (leased.run, leased.token)
}

/// Applies one command, and returns how many of the runs it has passed.
fn erase(m: &mut Machine, namespace: &str, runs: &[RunId]) -> u32 {
    match m.run(Command::EraseRuns { namespace: namespace.into(), cancel: Vec::new(), erase: runs.to_vec() }) {
        Reply::Lines { done } => done,
        other => panic!("{other:?}"),
    }
}

/// Returns a dead letter that has the address wherever a worker can put it.
fn dead_letter(m: &mut Machine) -> RunId {
    start(m, "a");
    let (run, token) = claim(m);
    let beat = HeartbeatItem { checkpoint: address(), progress_data: address(), ..HeartbeatItem::new(run, token) };
    m.run(Command::Beat(Box::new(Beat { worker: worker("w"), lines: vec![beat] })));
    let failure =
        Completion::Failed { error: ADDRESS.into(), retry: RetryAsked::Never, prepared: Some(Outcome::Failed) };
    let mut item = CompleteItem::new(run, token, failure);
    item.stack = Some(ADDRESS.into());
    item.output_tail = Some(ADDRESS.into());
    m.run(Command::Complete(Box::new(Complete { worker: worker("w"), lines: vec![item] })));
    run
}

#[test]
fn an_erased_job_keeps_its_state_and_cannot_be_retried() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let failed = dead_letter(&mut m);
    let succeeded = start(&mut m, "a");
    let lease = claim(&mut m);
    m.complete("w", lease, Completion::Succeeded { output: address() });

    assert_eq!(erase(&mut m, "default", &[failed, succeeded]), 2);
    assert_eq!(rows_with_address(&m), 0);
    assert_eq!([failed, succeeded].map(|run| m.get_run(run).state), [RunState::Failed, RunState::Succeeded]);
    let retry = RetryRun { namespace: "default".into(), run: failed, payload: None, idempotency: None };
    assert_eq!(code(&m.run(Command::RetryRun(Box::new(retry)))), Some(Code::RetryRefused));
}

#[test]
fn live_runs_and_those_of_other_namespaces_keep_their_data() {
    let mut m = Machine::new();
    m.run(Command::CreateNamespace { namespace: "other".into() });
    m.create("a", queue_task(), None);
    let failed = dead_letter(&mut m);
    let live = start(&mut m, "a");
    let rows = rows_with_address(&m);
    erase(&mut m, "other", &[failed]);
    erase(&mut m, "default", &[live]);
    assert_eq!(rows_with_address(&m), rows);
}

#[test]
fn a_step_is_erased_only_once_its_workflow_has_ended() {
    let mut m = Machine::new();
    let target = json!({"queue": {"name": "mail"}});
    let steps = json!({"a": {"target": target}, "b": {"target": target, "needs": ["a"]}});
    m.create("flow", task_with(json!({"target": {"workflow": {"steps": steps}}})), None);
    let workflow = start(&mut m, "flow");
    let first = claim(&mut m);
    m.complete("w", first, Completion::Succeeded { output: address() });
    erase(&mut m, "default", &[first.0]);
    assert!(!m.get_run(first.0).is_erased());

    let second = claim(&mut m);
    m.complete("w", second, Completion::Succeeded { output: address() });
    assert_eq!(erase(&mut m, "default", &[workflow, first.0, second.0]), 3);
    assert_eq!(rows_with_address(&m), 0);
}

#[test]
fn a_long_journal_takes_several_commands() {
    let mut m = Machine::new();
    m.create("f", TaskSpec { durable: Some(Durable::default()), ..queue_task() }, None);
    start(&mut m, "f");
    let (run, token) = claim(&mut m);
    m.heartbeat("w", (run, token), None);
    for number in 0..ERASURE_STEP + 1 {
        let change = StepChange::Output(address());
        let steps = vec![StepWrite { name: format!("step-{number}"), key: "k".into(), took: Millis(0), change }];
        m.run(Command::StoreSteps(Box::new(StoreSteps { worker: worker("w"), run, token, steps })));
    }
    m.complete("w", (run, token), Completion::Succeeded { output: address() });

    assert_eq!(erase(&mut m, "default", &[run]), 0);
    assert!(m.get_run(run).is_erased() && rows_with_address(&m) > 0);
    assert_eq!(erase(&mut m, "default", &[run]), 1);
    assert_eq!(rows_with_address(&m), 0);
}

#[test]
fn a_retry_does_not_continue_an_erased_child_workflow() {
    let mut m = Machine::new();
    let queued = serde_json::to_value(queue_task().target).unwrap();
    let child = serde_json::json!({"charge": {"target": queued}, "ship": {"needs": ["charge"], "target": queued}});
    m.create("makes-the-queue", queue_task(), None);
    let child_task = m.create("child", task_with(serde_json::json!({"target": {"workflow": {"steps": child}}})), None);
    let parent = serde_json::json!({"target": {"workflow": {"steps": {"only": {"task": "child"}}}}});
    m.create("parent", task_with(parent), None);
    let failed = m.trigger("parent");
    let refusal =
        Completion::Failed { error: "no".into(), retry: api::RetryAsked::Never, prepared: Some(Outcome::Failed) };
    for result in [Completion::Succeeded { output: None }, refusal] {
        let leased = m.claim(claim_of("w", None, 1))[0];
        m.complete("w", (leased.run, leased.token), result);
    }
    let child_run = m.view().ledger(child_task, &crate::LedgerQuery::default()).unwrap().items[0].run.unwrap();
    m.run(Command::EraseRuns { namespace: "default".into(), cancel: Vec::new(), erase: vec![child_run] });
    assert!(m.get_run(child_run).is_erased());

    let action = WorkflowAction::Retry(RetrySteps::default());
    let retry = Command::Workflow(Box::new(WorkflowCommand { namespace: "default".into(), run: failed, action }));
    let Reply::Run(retry) = m.run(retry) else { panic!("the retry should start") };
    assert_eq!(m.get_run(retry.run).state, RunState::Failed);
    assert_eq!(m.claim(claim_of("w", None, 1)).len(), 0);
}

#[test]
fn the_settlement_of_a_step_gives_its_erased_run_no_output() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    m.create("order", task_with(json!({"target": {"workflow": {"steps": {"charge": {"task": "a"}}}}})), None);
    let order = m.trigger("order");
    let lease = claim(&mut m);
    let failure = Completion::Failed { error: "no".into(), retry: RetryAsked::Never, prepared: Some(Outcome::Failed) };
    m.complete("w", lease, failure);
    erase(&mut m, "default", &[lease.0]);
    assert!(m.get_run(lease.0).is_erased());

    let mut request = api::SettleRequest::new(true);
    request.step = Some("charge".into());
    request.output = address();
    let action = WorkflowAction::Settle(request);
    let settle = Command::Workflow(Box::new(WorkflowCommand { namespace: "default".into(), run: order, action }));
    assert_eq!(m.run(settle), Reply::Done);
    assert_eq!(m.get_run(lease.0).work_state(), WorkState::Made);
    assert_eq!(rows_with_address(&m), 1, "only the workflow's step has the output");
}
