//! Tests of what only the state machine can show: single entries, bounded work, and the rows that are left. Workflows
//! with expressions are tested against running nodes.

use campanile_model::api::RetryAsked;
use campanile_model::{
    AttemptAction, Code, Command, Complete, CompleteItem, Completion, Evaluation, Json, LeasedRun, Level, Millis,
    Outcome, Phase, Reply, RetrySteps, RunId, RunState, StepKey, StepStart, StepState, TaskId, TaskSpec, Timestamp,
    WorkflowAction, WorkflowCommand, WorkflowRun,
};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::apply::testing::{Machine, at, claim_of, code, worker};
use crate::engine::Read;
use crate::schema;

/// A step that waits in the queue `mail`.
fn work(needs: &[&str]) -> Value {
    json!({"target": {"queue": {"name": "mail"}}, "needs": needs})
}

fn spec(workflow: Value) -> TaskSpec {
    serde_json::from_value(json!({"target": {"workflow": workflow}})).unwrap()
}

fn diamond() -> Value {
    json!({"steps": {"a": work(&[]), "b": work(&["a"]), "c": work(&["a"]), "d": work(&["b", "c"])}})
}

fn start(workflow: Value) -> (Machine, TaskId, RunId) {
    let mut m = Machine::new();
    let task = m.create("flow", spec(workflow), None);
    let run = m.trigger("flow");
    (m, task, run)
}

impl Machine {
    fn workflow(&self, run: RunId) -> WorkflowRun {
        self.view().workflow_run(run).unwrap().unwrap()
    }

    /// Fires the run's timer until it has no work left that is due. Returns the number of entries that it took.
    fn drain(&mut self, run: RunId) -> usize {
        let mut entries = 0;
        while self.view().workflow_run(run).unwrap().and_then(|run| run.wake_at).is_some_and(|at| at <= self.now) {
            assert!(self.attempt(run, self.get_run(run).token, AttemptAction::Steps));
            entries += 1;
        }
        assert_eq!(self.view().check_integrity().unwrap(), [""; 0]);
        entries
    }

    /// Claims all waiting runs, and returns each with the name of its step.
    fn claim_steps(&mut self) -> Vec<(String, LeasedRun)> {
        let runs = self.claim(claim_of("w", None, 1000));
        runs.into_iter().map(|leased| (self.get_run(leased.run).step().unwrap().step.clone(), leased)).collect()
    }

    /// Ends all waiting runs in one entry, those of `failing` with a failure. Returns the names of their steps.
    fn finish_steps(&mut self, failing: &[&str]) -> Vec<String> {
        let steps = self.claim_steps();
        let item = |(step, leased): &(String, LeasedRun)| {
            let failure =
                Completion::Failed { error: "no".into(), retry: RetryAsked::Never, prepared: Some(Outcome::Failed) };
            let output = Some(Json::from_value(&json!(step)));
            let result = if failing.contains(&step.as_str()) { failure } else { Completion::Succeeded { output } };
            CompleteItem::new(leased.run, leased.token, result)
        };
        self.run(Command::Complete(Box::new(Complete {
            worker: worker("w"),
            lines: steps.iter().map(item).collect(),
        })));
        steps.into_iter().map(|(step, _)| step).collect()
    }

    fn command(&mut self, run: RunId, action: WorkflowAction) -> Reply {
        self.run(Command::Workflow(Box::new(WorkflowCommand { namespace: "default".into(), run, action })))
    }

    fn retry_from(&mut self, run: RunId, from: &[&str]) -> RunId {
        let from = from.iter().map(ToString::to_string).collect();
        match self.command(
            run,
            WorkflowAction::Retry(RetrySteps {
                from,
                latest: false,
                payload: None,
                idempotency: None,
                ..RetrySteps::default()
            }),
        ) {
            Reply::Run(reply) => reply.run,
            reply => panic!("{reply:?}"),
        }
    }

    fn evaluate_list(&mut self, run: RunId, total: u32) {
        let list = Json::from_value(&(0..total).collect());
        let result = Ok(StepStart::Items { list, total, payloads: Vec::new() });
        self.run(Command::Evaluations { items: vec![(run, Evaluation::Start { key: StepKey::whole(0), result })] });
    }

    fn rows(&self, family: crate::engine::Family) -> usize {
        Read::scan(self.view().read(), family, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded, false).count()
    }
}

fn map_reduce() -> Value {
    let mut map = work(&[]);
    map["for_each"] = json!({"items": "payload"});
    json!({"steps": {"map": map, "reduce": work(&["map"])}})
}

#[test]
fn join_starts_once_in_the_entry_in_which_both_needs_end() {
    let (mut m, task, run) = start(diamond());
    for expected in [&["a"][..], &["b", "c"], &["d"], &[]] {
        assert_eq!(m.drain(run), 0, "no entry is needed in between");
        assert_eq!(m.finish_steps(&[]), expected);
    }
    assert_eq!((m.get_run(run).state, m.task(task).tally.fired), (RunState::Succeeded, 1));
}

#[test]
fn ready_steps_start_by_priority_and_then_in_order() {
    let mut urgent = work(&[]);
    urgent["priority"] = 5.into();
    let (mut m, ..) = start(json!({"parallel": 1, "steps": {"z": work(&[]), "a": work(&[]), "urgent": urgent}}));
    assert_eq!([(); 3].map(|()| m.finish_steps(&[])), [["urgent"], ["z"], ["a"]]);
}

#[test]
fn many_items_start_once_over_several_entries_and_a_restart() {
    let (mut m, _, run) = start(map_reduce());
    m.evaluate_list(run, 3000);
    let started = m.view().counts().unwrap().live_runs;
    assert!((2..3000).contains(&started), "{started}");
    // A repeated result is ignored.
    let mut m = m.reloaded();
    m.evaluate_list(run, 3000);
    assert!(m.drain(run) > 0);
    assert_eq!(m.view().counts().unwrap().live_runs, 3001);
    let steps: Vec<String> = (0..4).flat_map(|_| m.finish_steps(&[])).collect();
    assert_eq!((steps.len(), steps.last().unwrap().as_str()), (3001, "reduce"));
    assert_eq!(m.get_run(run).state, RunState::Succeeded);
}

#[test]
fn forced_cancel_ends_the_run_first_and_its_steps_in_later_entries() {
    let (mut m, _, run) = start(map_reduce());
    m.evaluate_list(run, 3000);
    m.drain(run);
    m.command(run, WorkflowAction::ForceCancel);
    assert_eq!(m.get_run(run).state, RunState::Cancelled);
    let retry =
        RetrySteps { from: Vec::new(), latest: false, payload: None, idempotency: None, ..RetrySteps::default() };
    assert_eq!(code(&m.command(run, WorkflowAction::Retry(retry))), Some(Code::RunLive));
    assert!(m.drain(run) > 0);
    assert_eq!((m.view().counts().unwrap().live_runs, m.workflow(run).step_counts().cancelled), (0, 2));
}

#[test]
fn an_item_in_doubt_is_sent_again_and_then_undone() {
    for max_failures in [0, 1] {
        let mut workflow = map_reduce();
        workflow["steps"]["map"]["for_each"]["max_failures"] = max_failures.into();
        workflow["steps"]["map"]["undo"] = json!({"target": work(&[])["target"], "per_item": true});
        let (mut m, _, run) = start(workflow);
        m.evaluate_list(run, 1);
        let (_, item) = m.claim_steps().remove(0);
        let lost =
            Completion::Failed { error: "".into(), retry: Default::default(), prepared: Some(Outcome::TimedOut) };
        m.complete("w", (item.run, item.token), lost);
        m.finish_steps(&["reduce"]);
        assert_eq!(m.get_run(run).in_doubt(), 1);
        let undo = RetrySteps { only_undoes: true, resend: true, ..RetrySteps::default() };
        let Reply::Run(retry) = m.command(run, WorkflowAction::Retry(undo)) else { panic!("no retry") };
        for expected in [&["map"][..], &["map"], &[]] {
            m.drain(retry.run);
            assert_eq!(m.finish_steps(&[]), expected, "{max_failures}");
        }
        let retry = m.get_run(retry.run);
        assert_eq!((retry.state, retry.in_doubt(), retry.owes_undo()), (RunState::Cancelled, 0, false));
    }
}

#[test]
fn sleep_needs_no_entry_until_it_ends() {
    let (mut m, _, run) = start(json!({"steps": {"rest": {"sleep": "1h"}}}));
    assert_eq!(m.workflow(run).wake_at, Some(at(3600)));
    m.now = at(3599);
    assert!(!m.attempt(run, m.get_run(run).token, AttemptAction::Steps));
    m.now = at(3600);
    assert_eq!((m.drain(run), m.get_run(run).state), (1, RunState::Succeeded));
}

#[test]
fn cancel_other_lets_the_earlier_run_clean_up() {
    let mut m = Machine::new();
    let workflow = json!({"steps": {"a": work(&[])}, "finally": {"last": work(&[])}});
    m.create("flow", TaskSpec { overlap: campanile_model::Overlap::CancelOther, ..spec(workflow) }, None);
    let first = m.trigger("flow");
    let second = m.trigger("flow");
    assert_eq!(m.finish_steps(&[]), ["last"], "the second run begins after the cleanup");
    assert_eq!(m.finish_steps(&[]), ["a"]);
    m.drain(second);
    assert_eq!((m.get_run(first).state, m.workflow(second).phase), (RunState::Cancelled, Phase::Finally));
}

#[test]
fn retry_keeps_its_version_and_its_source_until_it_ends() {
    let (mut m, task, first) = start(diamond());
    (0..2).for_each(|_| drop(m.finish_steps(&["b"])));
    m.put("flow", spec(json!({"steps": {"other": work(&[])}})), None);
    let second = m.retry_from(first, &[]);
    assert_eq!((m.get_run(second).version, m.workflow(second).kept), (1, 2));
    let trim = Command::TrimLedger { task, before: Timestamp::LAST, max_lines: 10 };
    m.run(trim.clone());
    assert_eq!(m.workflow(first).phase, Phase::Done);
    assert_eq!([(); 2].map(|()| m.finish_steps(&[])), [["b"], ["d"]]);
    m.drain(second);
    let row = m.view().step_row(second, StepKey::whole(2)).unwrap();
    assert_eq!((row.kept, row.stage.state()), (true, StepState::Succeeded));
    assert_eq!(m.view().step_output(second, StepKey::whole(2), &row).unwrap().unwrap().as_str(), r#""c""#);
    assert_eq!([(); 2].map(|()| m.run(trim.clone())), [Reply::Lines { done: 0 }, Reply::Lines { done: 2 }]);
    assert_eq!((m.rows(schema::STEPS), m.rows(schema::RUNS)), (0, 0));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
}

#[test]
fn expiry_of_a_task_leaves_no_row_of_a_large_run() {
    let (mut m, task, run) = start(map_reduce());
    m.evaluate_list(run, 5000);
    m.drain(run);
    (0..6).for_each(|_| drop(m.finish_steps(&[])));
    m.delete("flow", false);
    m.now = m.now.saturating_add(Millis::from_days(1));
    m.run(Command::ExpireTask { task, max_lines: 100 });
    assert!(m.drain(run) > 0, "removal takes several entries");
    m.run(Command::ExpireTask { task, max_lines: 100 });
    assert_eq!([schema::STEPS, schema::GRAPHS, schema::RUNS, schema::TASKS].map(|family| m.rows(family)), [0; 4]);
}

#[test]
fn large_graph_is_deleted_with_its_version() {
    let steps: serde_json::Map<_, _> = (0..200).map(|step| (format!("s{step}"), work(&[]))).collect();
    let mut m = Machine::new();
    m.create("flow", spec(json!({"steps": steps})), None);
    m.put("flow", crate::apply::testing::queue_task(), None);
    assert_eq!(m.rows(schema::GRAPHS), 0);
}

#[test]
fn step_whose_run_is_replaced_waits_for_the_replacement() {
    let mut m = Machine::new();
    let task = json!({"target": {"queue": {"name": "mail"}}, "dedup": {"key": "k", "ttl": "1h", "mode": "replace"}});
    m.create("mail", serde_json::from_value(task).unwrap(), None);
    m.create(
        "flow",
        spec(json!({"steps": {"a": {"task": "mail"}, "b": {"task": "mail"}, "c": {"task": "mail"}}})),
        None,
    );
    let run = m.trigger("flow");
    assert_eq!(m.finish_steps(&[]), ["c"]);
    let holder = m.get_run(m.view().step_row(run, StepKey::whole(0)).unwrap().run.unwrap());
    assert!(m.attempt(holder.id, holder.token, AttemptAction::Follow));
    assert_eq!((m.drain(run), m.get_run(run).state), (0, RunState::Succeeded));
}

#[test]
fn workflows_that_call_each_other_are_refused() {
    let calls = |task: &str| spec(json!({"steps": {"call": {"task": task}}}));
    let mut m = Machine::new();
    m.create("a", calls("b"), None);
    m.create("b", calls("c"), None);
    let follows_a = TaskSpec { on_success: Some("a".into()), ..crate::apply::testing::queue_task() };
    for definition in [calls("a"), calls("c"), follows_a] {
        assert_eq!(code(&m.put("c", definition, None)), Some(Code::InvalidField));
    }
}

impl Machine {
    fn approvals(&self) -> Vec<(RunId, u32)> {
        assert_eq!(self.view().check_integrity().unwrap(), [""; 0]);
        self.view().approvals("default", &[]).collect::<Result<_, _>>().unwrap()
    }
}

#[test]
fn descendants_of_a_named_step_run_again_if_its_join_ends_it() {
    let mut named = work(&["skipped"]);
    let mut after = work(&["named"]);
    let skipped = json!({"if": "false", "signal": {}});
    named["join"] = json!(1);
    after["join"] = json!("always");
    let (mut m, _, run) =
        start(json!({"steps": {"skipped": skipped, "named": named, "after": after, "last": work(&["after"])}}));
    let step = m.view().step_number(&m.workflow(run), "skipped").unwrap().unwrap();
    let evaluation = Evaluation::Start { key: StepKey::whole(step), result: Ok(StepStart::Skip) };
    m.run(Command::Evaluations { items: vec![(run, evaluation)] });
    assert_eq!([m.finish_steps(&[]), m.finish_steps(&[])], [["after"], ["last"]]);
    let retry = m.retry_from(run, &["named"]);
    m.drain(retry);
    assert_eq!([m.finish_steps(&[]), m.finish_steps(&[])].concat(), ["after", "last"]);
}

#[test]
fn descendants_of_a_named_step_run_again_behind_a_join_that_cannot_hold() {
    for (level, expected) in [(Level::V18, &["named"][..]), (Level::NEWEST, &["after", "named"])] {
        let mut both = work(&["named", "skipped"]);
        let mut after = work(&["both"]);
        both["join"] = json!(2);
        after["join"] = json!("always");
        let steps = json!({"skipped": {"if": "false", "signal": {}}, "named": work(&[]), "both": both, "after": after});
        let mut m = Machine::at_level(level).with_node();
        m.create("flow", spec(json!({"steps": steps})), None);
        let run = m.trigger("flow");
        let step = m.view().step_number(&m.workflow(run), "skipped").unwrap().unwrap();
        let evaluation = Evaluation::Start { key: StepKey::whole(step), result: Ok(StepStart::Skip) };
        m.run(Command::Evaluations { items: vec![(run, evaluation)] });
        assert_eq!(m.finish_steps(&[]), ["named", "after"]);
        let retry = m.retry_from(run, &["named"]);
        m.drain(retry);
        let mut repeated = m.finish_steps(&[]);
        repeated.sort();
        assert_eq!(repeated, expected, "level {level}");
    }
}

#[test]
fn a_failed_optional_child_is_continued_if_its_results_were_undone() {
    for (level, expected) in [(Level::V18, "last"), (Level::NEWEST, "book")] {
        let mut book = work(&[]);
        book["undo"] = json!({"target": work(&[])["target"]});
        let mut m = Machine::at_level(level).with_node();
        m.create("child", spec(json!({"steps": {"book": book}, "finally": {"report": work(&[])}})), None);
        let steps = json!({"child": {"task": "child", "optional": true}, "last": work(&["child"])});
        m.create("flow", spec(json!({"steps": steps})), None);
        let run = m.trigger("flow");
        // The child fails with its result in place. The parent's failure then undoes that result.
        for (step, failing) in [("book", &[][..]), ("report", &["report"]), ("last", &["last"]), ("book", &[])] {
            assert_eq!(m.finish_steps(failing), [step]);
        }
        let retry = m.retry_from(run, &[]);
        m.drain(retry);
        assert_eq!(m.finish_steps(&[]), [expected], "level {level}");
    }
}

#[test]
fn a_failed_run_is_no_dead_letter_once_its_steps_are_being_removed() {
    for (level, is_listed) in [(Level::V18, true), (Level::NEWEST, false)] {
        let mut m = Machine::at_level(level).with_node();
        let task = m.create("flow", spec(diamond()), None);
        let run = m.trigger("flow");
        m.finish_steps(&["a"]);
        m.now = m.now.saturating_add(campanile_model::limits::DEAD_LETTER_AGE);
        let failed = m.get_run(run);
        let compact = m.compaction_of(&failed);
        assert_eq!(m.run(compact.clone()), Reply::Lines { done: 0 });
        assert_eq!(m.view().awaits_retry("default", &failed).unwrap(), is_listed, "level {level}");
        assert_eq!(m.run(compact), Reply::Lines { done: 1 });
        assert_eq!((m.view().job_counts("default").unwrap().expired, m.task(task).lines), (1, 0));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }
}

fn two_approvals() -> Value {
    json!({"steps": {"a": {"signal": {}}, "b": {"signal": {}, "timeout": "1s"}}})
}

#[test]
fn a_step_is_an_approval_exactly_while_it_waits() {
    let (mut m, _, first) = start(two_approvals());
    let [second, third] = [m.trigger("flow"), m.trigger("flow")];
    assert_eq!(m.approvals(), [first, second, third].map(|run| [(run, 0), (run, 1)]).concat());
    let after = schema::approval_position(third, 0);
    assert_eq!(m.view().approvals("default", &after).next().transpose().unwrap(), Some((third, 1)));
    m.command(first, WorkflowAction::Signal { step: "a".into(), output: None });
    m.command(second, WorkflowAction::ForceCancel);
    m.command(third, WorkflowAction::Reject { step: "b".into(), reason: String::new() });
    assert_eq!(m.approvals(), [(first, 1)]);
    m.now = m.now.saturating_add(Millis::from_secs(1));
    m.drain(first);
    assert_eq!(m.approvals(), []);
}

#[test]
fn a_second_comment_is_refused_rather_than_dropped() {
    let (mut m, _, run) = start(two_approvals());
    let signal =
        |comment: &str| WorkflowAction::SignalWithComment { step: "a".into(), output: None, comment: comment.into() };
    for action in [signal("fine"), signal("fine"), WorkflowAction::Signal { step: "a".into(), output: None }] {
        assert_eq!(m.command(run, action), Reply::Done);
    }
    assert_eq!(code(&m.command(run, signal("also fine"))), Some(Code::SignalRefused));
    assert_eq!(m.view().step_row(run, StepKey::whole(0)).unwrap().comment, "fine");
}

#[test]
fn approvals_from_before_level_17_are_listed_in_steps() {
    let mut m = Machine::at_level(Level::V16);
    m.create("flow", spec(two_approvals()), None);
    let [first, second, third] = [(); 3].map(|()| m.trigger("flow"));
    m.run(Command::RaiseLevel { to: Level::V17 });
    m.command(second, WorkflowAction::Signal { step: "a".into(), output: None });
    for listed in [0, 2, 3, 5] {
        assert_eq!((m.approvals().len(), m.view().has_approvals_to_index().unwrap()), (listed, true));
        m.run(Command::IndexRuns { max_runs: 2 });
    }
    assert_eq!(m.approvals(), [(first, 0), (first, 1), (second, 1), (third, 0), (third, 1)]);
    assert!(!m.view().has_approvals_to_index().unwrap());
}

/// Builds a graph from each step's kind, its needs as a mask of earlier steps, its join, and whether it is optional.
fn random_graph(steps: &[(u8, u8, u8, bool)]) -> Value {
    let step = |(number, (kind, mask, join, optional)): (usize, &(u8, u8, u8, bool))| {
        let needs: Vec<_> = (0..number).filter(|need| mask & 1 << need != 0).map(|need| format!("s{need}")).collect();
        let mut step = match kind {
            0 => work(&[]),
            1 => json!({"signal": {}}),
            _ => json!({"task": "child", "retry": {"max_attempts": 2, "initial": "0s"}}),
        };
        step["join"] =
            [json!("all"), json!("always"), json!(1)][if needs.is_empty() { 0 } else { *join as usize }].clone();
        step["needs"] = json!(needs);
        step["optional"] = json!(optional);
        (format!("s{number}"), step)
    };
    json!({"steps": steps.iter().enumerate().map(step).collect::<serde_json::Map<_, _>>()})
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn nothing_starts_after_a_rejection(
        steps in prop::collection::vec((0..3u8, any::<u8>(), 0..3u8, any::<bool>()), 2..7),
        actions in prop::collection::vec((0..4u8, 0..6usize), 1..12),
    ) {
        let mut m = Machine::new();
        m.create("makes-the-queue", spec(diamond()), None);
        m.create("child", spec(json!({"steps": {"s0": {"signal": {}}}})), None);
        m.create("flow", spec(random_graph(&steps)), None);
        let run = m.trigger("flow");
        for (action, choice) in actions {
            let waiting = m.approvals().into_iter().cycle().nth(choice);
            let name = |step: u32| format!("s{step}");
            let reject = |step| WorkflowAction::Reject { step: name(step), reason: String::new() };
            let is_rejected = match (action, waiting) {
                (0, Some((run, step))) => m.command(run, reject(step)) == Reply::Done,
                (1, _) => m.command(run, reject(choice as u32)) == Reply::Done,
                (2, Some((run, step))) => {
                    prop_assert_eq!(m.command(run, WorkflowAction::Signal { step: name(step), output: None }), Reply::Done);
                    false
                }
                _ => {
                    m.finish_steps(&[&name(choice as u32)]);
                    false
                }
            };
            m.drain(run);
            if is_rejected {
                prop_assert_eq!((m.finish_steps(&[]), m.approvals()), (Vec::new(), Vec::new()));
                prop_assert_eq!(m.get_run(run).state, RunState::Failed);
                break;
            }
        }
    }
}
