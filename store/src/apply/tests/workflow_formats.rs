//! A script that writes every kind of workflow row, for the fixtures of stored formats.

use campanile_model::{
    Command, Evaluation, Json, Outcome, OutcomeItem, Reply, RetrySteps, RunId, StepKey, StepStart, WorkflowAction,
    WorkflowCommand,
};
use serde_json::json;

use crate::apply::testing::Machine;

pub(super) fn script_workflows() -> Machine {
    let mut m = Machine::new();
    let hook = json!({"http": {"url": "http://127.0.0.1:9000/hook", "capture": true}});
    let workflow = json!({
        "parallel": 4,
        "defaults": {"retry": {"max_attempts": 2}, "timeout": "5m"},
        "steps": {
            "map": {"for_each": {"items": "payload", "parallel": 1}, "with": "item", "target": hook},
            "hook": {"target": hook, "undo": {"target": {"exec": {"argv": ["/bin/true"], "capture": true}}}},
            "approve": {"signal": {"fail_unless": "output.ok"}, "timeout": "3d", "optional": true},
            "child": {"needs": ["map", "hook"], "join": 2, "if": "true", "task": "other"},
        },
        "finally": {"rest": {"sleep": "1h"}},
        "output": {"all": "steps.map.output"},
    });
    m.create(
        "flow",
        serde_json::from_value(json!({"payload": [1, 2], "target": {"workflow": workflow}})).unwrap(),
        None,
    );
    let command = |m: &mut Machine, run: RunId, action| {
        m.run(Command::Workflow(Box::new(WorkflowCommand { namespace: "default".into(), run, action })))
    };
    let json = |value| Json::from_value(&value);
    let run = m.trigger("flow");
    let hook = m.get_run(m.ready_attempts()[0]);
    let output = Some(json(json!({"id": 7})));
    let result = Outcome::Succeeded;
    let status = Some(200);
    let error = String::new();
    m.run(Command::Outcomes {
        lines: vec![OutcomeItem {
            run: hook.id,
            token: hook.token,
            result,
            status,
            error,
            output,
            failure: None,
            breaker_delay: None,
        }],
    });
    let start = StepStart::Items { list: json(json!([1, 2])), total: 2, payloads: vec![Ok(json(json!(1)))] };
    let items = vec![
        (run, Evaluation::Start { key: StepKey::whole(0), result: Ok(start) }),
        (run, Evaluation::Items { step: 0, first: 1, payloads: vec![Err("no".into())] }),
        (run, Evaluation::Signal { step: 2, result: Ok(()) }),
        (run, Evaluation::Output(Ok(json(json!(null))))),
    ];
    m.run(Command::Evaluations { items });
    let signal = WorkflowAction::Signal { step: "approve".into(), output: Some(json(json!({"ok": true}))) };
    let retry = RetrySteps {
        from: vec!["child".into()],
        latest: true,
        payload: None,
        idempotency: None,
        ..RetrySteps::default()
    };
    for action in [
        signal,
        WorkflowAction::Pause,
        WorkflowAction::Resume,
        WorkflowAction::ForceCancel,
        WorkflowAction::Retry(retry),
    ] {
        let reply = command(&mut m, run, action);
        assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
    }
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    m
}
