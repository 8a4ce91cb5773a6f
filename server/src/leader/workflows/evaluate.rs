//! Evaluates what a workflow run waits for: the `if`, `for_each` and `with` of steps, `fail_unless`, and `output`.

use std::collections::BTreeMap;

use campanile_model::json::Text;
use campanile_model::{
    Evaluation, Json, Phase, RunId, RunState, StepKey, StepPart, StepRow, StepStage, StepStart, StepState, WorkflowRun,
    limits,
};
use campanile_seam::knob;
use campanile_store::{StoreError, StoreResult, View};

use crate::expression::{Engine, Scope, Template, Variable};

/// The results of one proposal. One step may add as many items again.
const MAX_RESULTS: usize = 500;
const MAX_BYTES: usize = 512 << 10;
/// Reading this many bytes of input costs 1.
const INPUT_BYTES_PER_COST: usize = 8;

enum Failure {
    /// The step fails with this message.
    Expression(String),
    Store(StoreError),
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// Prefixes an expression's error with the field that has the expression.
fn in_field(field: &str) -> impl Fn(String) -> Failure {
    move |error| Failure::Expression(format!("{field}: {error}"))
}

/// Separates errors of the store, which stop the node, from errors of expressions, which fail a step.
fn settle<T>(result: Result<T, Failure>) -> StoreResult<Result<T, String>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Failure::Expression(error)) => Ok(Err(error)),
        Err(Failure::Store(error)) => Err(error),
    }
}

/// The results for one proposal, bounded in number, size and cost.
pub(super) struct Batch {
    engine: Engine,
    view: View,
    pub items: Vec<(RunId, Evaluation)>,
    results: usize,
    bytes: usize,
    cost: u64,
}

impl Batch {
    pub fn new(engine: Engine, view: View) -> Self {
        Self { engine, view, items: Vec::new(), results: 0, bytes: 0, cost: 0 }
    }

    pub fn is_full(&self) -> bool {
        self.results >= knob!(EvaluationsPerEntry, MAX_RESULTS)
            || self.bytes >= MAX_BYTES
            || self.cost >= limits::EXPRESSION_COST
    }

    /// Adds results for a run until the batch is full. Adds at least one, if the run waits for any.
    pub fn add_run(&mut self, id: RunId) -> StoreResult<()> {
        let Some(run) = self.view.workflow_run(id)? else { return Ok(()) };
        if run.phase == Phase::Output {
            let output = self.view.workflow_output(&run)?.unwrap_or_else(Json::null);
            let result = settle(self.evaluate(&run, "output", &output))?;
            self.push(id, Evaluation::Output(result));
        }
        for step in run.evaluating.iter() {
            let key = run.active_key(step);
            let row = self.view.step_row(id, key)?;
            let evaluation = match (row.stage, row.items) {
                (StepStage::CheckingSignal, _) => {
                    Evaluation::Signal { step, result: settle(self.check_signal(&run, key, &row))? }
                }
                (StepStage::Items, Some(items)) => {
                    let list = self.view.step_items(id, step)?.unwrap_or_else(Json::null);
                    let with = self.view.compiled_step(&run, step)?.action.with.unwrap_or_else(Json::null);
                    let payloads = self.item_payloads(&run, &with, &list, items.evaluated)?;
                    Evaluation::Items { step, first: items.evaluated, payloads }
                }
                _ => Evaluation::Start { key, result: settle(self.start(&run, key))? },
            };
            self.push(id, evaluation);
            if self.is_full() {
                break;
            }
        }
        Ok(())
    }

    fn push(&mut self, run: RunId, evaluation: Evaluation) {
        let (results, bytes) = evaluation.size();
        (self.results, self.bytes) = (self.results + results, self.bytes + bytes);
        self.items.push((run, evaluation));
    }

    /// Evaluates `if`, then `for_each`, then `with`.
    fn start(&mut self, run: &WorkflowRun, key: StepKey) -> Result<StepStart, Failure> {
        let (step, is_undo) = (self.view.compiled_step(run, key.step)?, key.part == StepPart::Undo);
        let with = step.action(is_undo).with.as_ref();
        if let Some(condition) = step.condition.as_deref().filter(|_| !is_undo)
            && !self.with_scope(run, "if", &Json::from_value(&condition.into()), Scope::is_true)?
        {
            return Ok(StepStart::Skip);
        }
        let Some(for_each) = step.for_each.as_ref().filter(|_| !is_undo) else {
            let field = if step.event().is_some() && !is_undo { "event.key" } else { "with" };
            return Ok(StepStart::Run(with.map(|with| self.evaluate(run, field, with)).transpose()?));
        };
        let (list, total) = self.with_scope(run, "for_each", &for_each.items, Scope::list)?;
        let payloads = with.map(|with| self.item_payloads(run, with, &list, 0)).transpose()?.unwrap_or_default();
        Ok(StepStart::Items { list, total, payloads })
    }

    /// Evaluates `with` for the items from `first` on: at least one, and at most a batch.
    fn item_payloads(
        &mut self,
        run: &WorkflowRun,
        with: &Json,
        list: &Json,
        first: u32,
    ) -> StoreResult<Vec<Result<Json, String>>> {
        let items = Text::from(list).items().unwrap_or_default();
        let items = items.into_iter().skip(first as usize).take(knob!(EvaluationsPerEntry, MAX_RESULTS));
        let count = items.len();
        let payloads = self.with_scope(run, "with", with, |scope, template| {
            let (mut payloads, mut bytes) = (Vec::new(), 0);
            for item in items {
                scope.set(Variable::Item, item.as_str().parse().unwrap_or_else(|_| Json::null()));
                let payload = scope.evaluate(template).map_err(|error| format!("with: {error}"));
                bytes += payload.as_ref().map_or_else(String::len, Json::len);
                payloads.push(payload);
                if bytes >= MAX_BYTES || scope.cost >= limits::EXPRESSION_COST {
                    break;
                }
            }
            Ok(payloads)
        });
        Ok(settle(payloads)?.unwrap_or_else(|error| vec![Err(error); count]))
    }

    fn check_signal(&mut self, run: &WorkflowRun, key: StepKey, row: &StepRow) -> Result<(), Failure> {
        let step = self.view.compiled_step(run, key.step)?;
        let Some(condition) = step.signal().and_then(|signal| signal.fail_unless.as_deref()) else { return Ok(()) };
        let output = self.view.step_output(run.id, key, row)?.unwrap_or_else(Json::null);
        self.with_scope(run, "fail_unless", &Json::from_value(&condition.into()), |scope, template| {
            scope.set(Variable::Output, output);
            if scope.is_true(template)? { Ok(()) } else { Err(template.describe("it was false for the signal")) }
        })
    }

    fn evaluate(&mut self, run: &WorkflowRun, field: &str, template: &Json) -> Result<Json, Failure> {
        self.with_scope(run, field, template, Scope::evaluate)
    }

    /// Parses the template of a field, reads what it refers to, and calls `evaluate`.
    fn with_scope<T>(
        &mut self,
        run: &WorkflowRun,
        field: &str,
        template: &Json,
        evaluate: impl FnOnce(&mut Scope, &Template) -> Result<T, String>,
    ) -> Result<T, Failure> {
        let template = Template::parse(template).map_err(|error| in_field(field)(error.message))?;
        let references = template.references();
        let reads_payload = references.variables.contains(&Variable::Payload);
        let payload = if reads_payload { self.view.workflow_payload(run)? } else { None }.unwrap_or_else(Json::null);
        let (mut steps, mut bytes) = (BTreeMap::new(), payload.len() as u64);
        for name in references.steps {
            let Some(key) = self.view.step_number(run, &name)?.map(StepKey::whole) else { continue };
            let row = self.view.step_row(run.id, key)?;
            bytes += row.output_size() + row.detail.len() as u64;
            if bytes > limits::EXPRESSION_INPUT_BYTES as u64 {
                let max = limits::EXPRESSION_INPUT_BYTES;
                let problem = format!("with the output of step {name:?} it reads too much: the limit is {max} bytes");
                return Err(in_field(field)(template.describe(&problem)));
            }
            steps.insert(name, self.step_variable(run, key, &row)?);
        }
        let mut scope = Scope::new(&self.engine, steps);
        scope.set(Variable::Payload, payload);
        if references.variables.contains(&Variable::Run) {
            let state = run.outcome.filter(|_| run.phase > Phase::Output).unwrap_or(RunState::Running);
            let value = serde_json::json!({"id": run.id, "scheduled_at": run.context.scheduled_at, "state": state});
            scope.set(Variable::Run, Json::from_value(&value));
        }
        let result = evaluate(&mut scope, &template);
        self.cost += scope.cost + bytes / INPUT_BYTES_PER_COST as u64;
        result.map_err(in_field(field))
    }

    /// Returns the value of `steps.NAME`.
    fn step_variable(&self, run: &WorkflowRun, key: StepKey, row: &StepRow) -> StoreResult<Json> {
        #[derive(serde::Serialize)]
        struct StepVariable<'a> {
            state: StepState,
            output: Option<Json>,
            error: Option<&'a str>,
        }

        let (state, output) = (run.state_of(key.step, row), self.view.step_output(run.id, key, row)?);
        let error = (state == StepState::Failed).then_some(row.detail.as_str());
        Ok(Json::of(&StepVariable { state, output, error }).unwrap_or_else(|_| Json::null()))
    }
}
