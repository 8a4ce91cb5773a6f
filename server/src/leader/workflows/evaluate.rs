//! Evaluates what a workflow run waits for: the `if`, `for_each` and `with` of steps, `fail_unless`, `until`, and
//! `output`.

use campanile_model::json::Text;
use campanile_model::{
    ActionKind, Evaluation, EventKey, Json, Phase, RunId, StepKey, StepRow, StepStage, StepStart, WorkflowRun, limits,
};
use campanile_seam::knob;
use campanile_store::{StoreError, StoreResult, View};

use super::waits::Waits;
use crate::executor::output::MASK;
use crate::expression::{Engine, Scope, Template, Variable};
use crate::workflows::matching::{self, EarlierItem};
use crate::workflows::variables::{Variables, run_variable};
use crate::workflows::{masked, stale};

/// The results of one proposal. One step may add as many items again.
const MAX_RESULTS: usize = 500;
const MAX_BYTES: usize = 512 << 10;
const MAX_MATCHING_COST: u64 = 10 * limits::EXPRESSION_COST;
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
    pub waits: Waits,
    results: usize,
    bytes: usize,
    cost: u64,
}

impl Batch {
    pub fn new(engine: Engine, view: View, waits: Waits) -> Self {
        Self { engine, view, waits, items: Vec::new(), results: 0, bytes: 0, cost: 0 }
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
            let result = settle(self.with_scope(&run, None, "output", &output, Scope::evaluate))?;
            self.push(id, Evaluation::Output(result));
        }
        for step in run.evaluating.iter() {
            let key = run.active_key(step);
            let row = self.view.step_row(id, key)?;
            let evaluation = match (row.stage, row.items) {
                (StepStage::CheckingSignal, _) => {
                    Evaluation::Signal { step, result: settle(self.check_signal(&run, key, &row))? }
                }
                (StepStage::CheckingRound, _) => {
                    Evaluation::Round { step, rounds: row.rounds, result: settle(self.check_round(&run, key, &row))? }
                }
                (StepStage::AwaitingEvent(value), _) => {
                    match self.waits.check(&self.view, &self.engine, &run, step, &row, value)? {
                        Some(evaluation) => evaluation,
                        None => continue,
                    }
                }
                (StepStage::Items, Some(items)) => {
                    let list = self.view.step_input(id, step)?.unwrap_or_else(Json::null);
                    let with = self.view.compiled_step(&run, step)?.action.with.unwrap_or_else(Json::null);
                    let payloads = self.item_payloads(&run, key, &with, &list, items.evaluated)?;
                    Evaluation::Items { step, first: items.evaluated, payloads }
                }
                _ => {
                    let result = settle(self.start(&run, key))?;
                    let items = match &result {
                        Ok(StepStart::Items { list, .. }) => self.match_items(&run, key, &row, list)?,
                        _ => Vec::new(),
                    };
                    if items.is_empty() {
                        Evaluation::Start { key, result }
                    } else {
                        Evaluation::Matches { step, items }
                    }
                }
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
        self.results += results;
        self.bytes += bytes;
        self.items.push((run, evaluation));
    }

    /// Evaluates `if`, then `for_each`, then `with`.
    fn start(&mut self, run: &WorkflowRun, key: StepKey) -> Result<StepStart, Failure> {
        let step = self.view.compiled_step(run, key.step)?;
        let is_undo = key.is_undo();
        let action = step.action(is_undo);
        let with = action.with.as_ref();
        let is_unneeded = run.recovery.options.may_be_stale && self.view.step_row(run.id, key)?.history.is_unneeded;
        let condition = step.condition.as_deref().filter(|_| !is_undo && !is_unneeded);
        let holds = condition
            .map(|text| self.with_scope(run, Some(key), "if", &Json::from_value(&text.into()), Scope::is_true));
        if is_unneeded || holds.transpose()? == Some(false) {
            if stale::skips_approval(&self.view, run, step.numbered(key.step))? {
                return Ok(StepStart::PassesApproval);
            }
            if step.signal().is_none() || !self.must_ask(run, key, condition.unwrap_or_default())? {
                return Ok(StepStart::Skip);
            }
            // Its `with` was not written for this case, and must not keep a person from answering.
            let shown = with.map(|with| settle(self.with_scope(run, Some(key), "with", with, Scope::evaluate)));
            return Ok(StepStart::Run(match shown.transpose()? {
                Some(Err(_)) => self.view.workflow_payload(run)?,
                shown => shown.and_then(Result::ok),
            }));
        }
        let Some(for_each) = step.for_each.as_ref().filter(|_| !is_undo) else {
            let field = match action.kind {
                ActionKind::Event(_) => "event.key",
                ActionKind::SleepUntil => "sleep_until",
                _ => "with",
            };
            let payload = with.map(|with| self.with_scope(run, Some(key), field, with, Scope::evaluate));
            return Ok(StepStart::Run(payload.transpose()?));
        };
        let (list, total) = self.with_scope(run, Some(key), "for_each", &for_each.items, Scope::list)?;
        let payloads = with.map(|with| self.item_payloads(run, key, with, &list, 0)).transpose()?.unwrap_or_default();
        Ok(StepStart::Items { list, total, payloads })
    }

    /// Returns carried items that the list has under other values, each with its new value.
    fn match_items(
        &mut self,
        run: &WorkflowRun,
        key: StepKey,
        whole: &StepRow,
        list: &Json,
    ) -> StoreResult<Vec<(StepKey, Json)>> {
        let step = self.view.compiled_step(run, key.step)?;
        let has_records = whole.carried_items > 0 && run.has_records();
        let with = step.action.with.as_ref().filter(|_| has_records);
        let Some(template) = with.and_then(|with| Template::parse(with).ok()) else { return Ok(Vec::new()) };
        let carried = |position: usize| StepKey::item(key.step, StepKey::FIRST_CARRIED + position as u32);
        let mut earlier = Vec::new();
        for key in (0..whole.carried_items as usize).map(carried) {
            let mut row = self.view.step_row(run.id, key)?;
            row.history.newest_before = whole.history.newest_before;
            let value = EventKey::of(self.view.carried_item(run.id, key)?.as_ref());
            let input = row.work.input.map(|input| (input, run.input_run(step.numbered(key.step), &row)));
            earlier.push(EarlierItem { value, input });
        }
        let list = list.items();
        let references = template.references();
        let mut variables = Variables { view: &self.view, run, key: Some(key), bytes: 0 };
        let Ok(mut scope) = variables.scope(&self.engine, &references)? else { return Ok(Vec::new()) };
        let max = knob!(EvaluationsPerEntry, MAX_RESULTS);
        let pairs = matching::by_input(&matching::by_value(&list, &earlier), &earlier, max, |index, id| {
            // An item that stays without its record stops the retry.
            if scope.cost > MAX_MATCHING_COST {
                return Ok(None);
            }
            scope.set(Variable::Run, run_variable(&self.view, run, id, &references)?);
            scope.set(Variable::Index, Json::from_value(&index.into()));
            scope.set(Variable::Item, list[index].clone());
            Ok(scope.evaluate(&template).ok())
        })?;
        self.cost += scope.cost;
        Ok(pairs.into_iter().map(|(index, position)| (carried(position), list[index].clone())).collect())
    }

    /// Returns whether an approval is asked for although its `if` or its join skips it.
    fn must_ask(&self, run: &WorkflowRun, key: StepKey, condition: &str) -> StoreResult<bool> {
        if !run.has_records() {
            return self.reads_kept_result(run, condition);
        }
        Ok(self.view.step_row(run.id, key)?.history.was_rejected
            || !stale::read_behind(&self.view, run, key.step)?.is_empty())
    }

    /// For a run that began below level 18: returns whether a condition reads a result that may have been made for another payload.
    fn reads_kept_result(&self, run: &WorkflowRun, condition: &str) -> StoreResult<bool> {
        let template =
            Template::expression(condition).ok().filter(|_| run.chain.is_some_and(|chain| chain.had_other_payload));
        for name in template.into_iter().flat_map(|template| template.references().steps) {
            let Some(step) = self.view.step_number(run, &name)? else { continue };
            if self.view.step_row(run.id, StepKey::whole(step))?.record.stands {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Evaluates `with` for the items from `first` on: at least one, and at most a batch.
    fn item_payloads(
        &mut self,
        run: &WorkflowRun,
        key: StepKey,
        with: &Json,
        list: &Json,
        first: u32,
    ) -> StoreResult<Vec<Result<Json, String>>> {
        let items = Text::from(list).items().unwrap_or_default();
        let items = items.into_iter().enumerate().skip(first as usize).take(knob!(EvaluationsPerEntry, MAX_RESULTS));
        let count = items.len();
        let runs = self.run_variables(run, key, with, items.clone().map(|(_, item)| item))?;
        let payloads = self.with_scope(run, Some(key), "with", with, |scope, template| {
            let mut runs = runs.iter().cloned();
            let mut payloads = Vec::new();
            let mut bytes = 0;
            for (index, item) in items.clone() {
                scope.set(Variable::Index, Json::from_value(&index.into()));
                scope.set(Variable::Item, item.as_str().parse().unwrap_or_else(|_| Json::null()));
                runs.next().into_iter().for_each(|run| scope.set(Variable::Run, run));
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

    /// Returns the value of `run` for each item, if `with` reads it and earlier runs have made some of them.
    fn run_variables<'t>(
        &self,
        run: &WorkflowRun,
        key: StepKey,
        with: &Json,
        items: impl Iterator<Item = Text<'t>>,
    ) -> StoreResult<Vec<Json>> {
        let view = &self.view;
        let references = run.retry.as_ref().and_then(|_| Some(Template::parse(with).ok()?.references()));
        let Some(references) = references.filter(|it| it.variables.contains(&Variable::Run)) else {
            return Ok(Vec::new());
        };
        let step = view.compiled_step(run, key.step)?;
        let whole = view.step_row(run.id, key)?;
        let variable = |item: Text<'_>| {
            let item = item.as_str().parse().unwrap_or_else(|_| Json::null());
            let mut row = view.carried_row(run.id, key.step, &item)?.unwrap_or_default();
            row.history.newest_before = whole.history.newest_before;
            run_variable(view, run, run.input_run(step.numbered(key.step), &row), &references)
        };
        items.map(variable).collect()
    }

    fn check_signal(&mut self, run: &WorkflowRun, key: StepKey, row: &StepRow) -> Result<(), Failure> {
        let step = self.view.compiled_step(run, key.step)?;
        let condition = step.signal().and_then(|signal| signal.fail_unless.as_deref());
        self.fail_unless(run, key, row, condition, "it was false for the signal")
    }

    fn check_round(&mut self, run: &WorkflowRun, key: StepKey, row: &StepRow) -> Result<bool, Failure> {
        let Some(repeat) = self.view.compiled_step(run, key.step)?.action.repeat else { return Ok(true) };
        let output = self.view.step_output(run.id, key, row)?.unwrap_or_else(Json::null);
        let until = Json::from_value(&repeat.until.into());
        let is_last = self.with_scope(run, Some(key), "repeat.until", &until, |scope, template| {
            scope.set(Variable::Output, output.clone());
            scope.is_true(template)
        })?;
        let condition = repeat.fail_unless.as_deref().filter(|_| is_last);
        self.fail_unless(run, key, row, condition, "it was false for the last round").map(|()| is_last)
    }

    /// Fails with `problem` if a condition is false for the step's output.
    fn fail_unless(
        &mut self,
        run: &WorkflowRun,
        key: StepKey,
        row: &StepRow,
        condition: Option<&str>,
        problem: &str,
    ) -> Result<(), Failure> {
        let Some(condition) = condition else { return Ok(()) };
        let output = self.view.step_output(run.id, key, row)?.unwrap_or_else(Json::null);
        self.with_scope(run, Some(key), "fail_unless", &Json::from_value(&condition.into()), |scope, template| {
            scope.set(Variable::Output, output.clone());
            if scope.is_true(template)? { Ok(()) } else { Err(template.describe(problem)) }
        })
    }

    /// Parses the template of a field of the step `key`, reads what it refers to, and calls `evaluate`.
    fn with_scope<T: PartialEq>(
        &mut self,
        run: &WorkflowRun,
        key: Option<StepKey>,
        field: &str,
        template: &Json,
        evaluate: impl Fn(&mut Scope, &Template) -> Result<T, String>,
    ) -> Result<T, Failure> {
        let template = Template::parse(template).map_err(|error| in_field(field)(error.message))?;
        let mut variables = Variables { view: &self.view, run, key, bytes: 0 };
        let mut scope = match variables.scope(&self.engine, &template.references())? {
            Ok(scope) => scope,
            Err(problem) => return Err(in_field(field)(template.describe(&problem))),
        };
        let result = evaluate(&mut scope, &template);
        self.cost += scope.cost + variables.bytes / INPUT_BYTES_PER_COST as u64;
        let result = result.map_err(in_field(field))?;
        // Only a step acts on what it reads. The run's output may show a mask.
        if key.is_some()
            && let Some((step, mut unmasked)) = self.without_masked_text(run, &scope)?
            && evaluate(&mut unmasked, &template).ok().as_ref() != Some(&result)
        {
            return Err(in_field(field)(template.describe(&format!(
                "it reads the output of step {step:?}, in which a hidden value became {MASK}; if that value is no \
                 secret, move it from `env` to `vars`"
            ))));
        }
        Ok(result)
    }

    /// Returns a step whose output has masked text, if the scope has one, and the scope without such text.
    fn without_masked_text(&self, run: &WorkflowRun, scope: &Scope) -> StoreResult<Option<(String, Scope)>> {
        let mut found = None;
        for (name, value) in scope.steps() {
            if value.as_str().contains(MASK) && masked::masks_output(&self.view, run, name)? {
                let (_, steps) = found.get_or_insert_with(|| (name.clone(), scope.steps().clone()));
                steps.insert(name.clone(), masked::without_masked_fields(value));
            }
        }
        Ok(found.map(|(name, steps)| (name, scope.with_steps(&self.engine, steps))))
    }
}
