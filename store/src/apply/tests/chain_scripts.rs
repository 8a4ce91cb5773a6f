//! Random retry chains for the recorded logs of a release. Their rules have more branches than a written script reaches.

use campanile_model::api::RetryAsked;
use campanile_model::*;
use serde_json::json;

use crate::apply::testing::{Machine, claim_of};

/// Fails, rejects, cancels and retries an order with items, an approval, a child workflow and undos.
pub(super) fn script_chain(seed: u64) -> Machine {
    let mut state = seed;
    let mut draw = |bound: u64| {
        state = xxhash_rust::xxh3::xxh3_64(&state.to_le_bytes());
        state % bound
    };
    let mut m = Machine::new();
    let work = json!({"queue": {"name": "mail"}});
    let undo = (!seed.is_multiple_of(3)).then(|| json!({"target": work}));
    let child = json!({"steps": {"pack": {"target": work, "undo": undo}, "send": {"needs": ["pack"], "target": work}}});
    let order = json!({
        "steps": {
            "reserve": {"for_each": {"items": "payload"}, "target": work, "undo": undo},
            "approve": {"signal": {}},
            "charge": {"needs": ["reserve", "approve"], "target": work, "undo": undo},
            "ship": {"needs": ["charge"], "task": "child"},
        },
        "finally": {"notify": {"target": work}},
    });
    m.create("makes-the-queue", crate::apply::testing::queue_task(), None);
    for (name, workflow) in [("child", child), ("order", order)] {
        m.create(name, serde_json::from_value(json!({"target": {"workflow": workflow}})).unwrap(), None);
    }
    let act = |m: &mut Machine, run, action| {
        m.run(Command::Workflow(Box::new(WorkflowCommand { namespace: "default".into(), run, action })))
    };
    let mut run = m.trigger("order");
    for _ in 0..4 {
        let list = Json::from_value(&json!([0, 1 + draw(2)]));
        let result = Ok(StepStart::Items { list, total: 2, payloads: Vec::new() });
        m.run(Command::Evaluations { items: vec![(run, Evaluation::Start { key: StepKey::whole(0), result })] });
        let answer = match draw(6) {
            0 => WorkflowAction::Reject { step: "approve".into(), reason: "no".into() },
            _ => WorkflowAction::Signal { step: "approve".into(), output: None },
        };
        act(&mut m, run, answer);
        while let [leased] = &m.claim(claim_of("w", None, 1))[..] {
            let result = match draw(5) {
                0 => {
                    Completion::Failed { error: "no".into(), retry: RetryAsked::Never, prepared: Some(Outcome::Failed) }
                }
                _ => Completion::Succeeded { output: Some(Json::from_value(&json!(m.index))) },
            };
            m.complete("w", (leased.run, leased.token), result);
            if draw(30) == 0 {
                act(&mut m, run, WorkflowAction::ForceCancel);
            }
        }
        let mut retry = RetrySteps::default();
        match draw(6) {
            0 => retry.from = vec!["charge".into()],
            1 => retry.from = vec!["reserve".into()],
            2 => retry.payload = Some(Json::from_value(&json!([m.index]))),
            3 => retry.only_undoes = true,
            _ => {}
        }
        if let Reply::Run(reply) = act(&mut m, run, WorkflowAction::Retry(retry)) {
            run = reply.run;
        }
    }
    m
}

#[test]
fn the_chains_have_retries_and_leave_a_consistent_state() {
    let mut retries = 0;
    for m in (0..6).map(script_chain) {
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
        let evaluated = m.log.iter().filter_map(|(_, entry)| match &entry.commands[..] {
            [Command::Evaluations { items }] => Some(items[0].0),
            _ => None,
        });
        retries += evaluated.collect::<std::collections::BTreeSet<_>>().len() - 1;
    }
    assert!(retries >= 6, "only {retries} retries were accepted");
}
