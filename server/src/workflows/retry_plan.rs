//! Works out what the retry of a workflow run would do, by asking the same plan that its steps will ask.
//!
//! An expression that reads a step which has yet to run has no value here. What depends on it is never a refusal.

mod pieces;

use std::collections::{BTreeMap, VecDeque};

use campanile_model::api::{PlannedStep, RetryPlan};
use campanile_model::{
    Chain, Earlier, EventKey, Join, Json, NumberedStep, Plan, RetryOptions, RetrySource, RetrySteps, RunId, RunState,
    StepKey, StepRow, StepSet, StepState, StopReason, WorkState, WorkflowContext, WorkflowRun, limits,
};
use campanile_store::{Replaced, StoreResult, View};

use super::fallbacks::may_replace_failed_items;
use super::plan_warnings::{Notes, read_by_finally};
use super::variables::run_variable;
use crate::expression::{Engine, Scope, Template, Variable};

/// Stands for the id of the retry, which is later than any other.
const RETRY: RunId = RunId(u64::MAX - 1);
/// Beyond this cost, expressions have no value.
const MAX_COST: u64 = 10 * limits::EXPRESSION_COST;
/// Why a kept result is stale although its input is the same.
pub const OUTLIVED: &str = "its result is stale, because a step before it was undone and has run again";

const RELIED_ON: &str = "it has failed, and a later result relies on that";

/// Plans the retry of `source` in a version, with the payload that it would have.
pub fn plan_steps(
    view: &View,
    source: &WorkflowRun,
    version: u32,
    payload: Option<Json>,
    retry: &RetrySteps,
) -> StoreResult<RetryPlan> {
    let mut planner = Planner {
        view,
        retry,
        engine: Engine::default(),
        plan: RetryPlan::default(),
        notes: Notes::default(),
        failures: Vec::new(),
        cost: 0,
    };
    let Ok((from, options)) = view.chains().request((source.context.task, version), retry)? else {
        return Ok(planner.plan);
    };
    let has_succeeded = source.outcome == Some(RunState::Succeeded);
    let mut walk = Walk::new(view, source, version, payload, from, options, has_succeeded)?;
    walk.run.retry.iter_mut().for_each(|it| it.repeats_optional = has_succeeded && retry.from.is_empty());
    planner.walk(walk, true)?;
    if !retry.force && planner.plan.refusal.is_none() {
        planner.plan.refusal = planner.notes.refusal();
    }
    planner.plan.warnings = planner.notes.warnings(view, source, version)?;
    Ok(planner.plan)
}

pub fn planned_step(step: String, action: &str, why: impl Into<String>) -> PlannedStep {
    let mut planned = PlannedStep::default();
    planned.step = step;
    planned.action = action.to_owned();
    planned.why = why.into();
    planned
}

/// Describes the plan for work in this state. `name` is how `from` and `keep` name it.
pub fn describe(name: &str, planned: Plan, state: WorkState) -> PlannedStep {
    let (action, why) = match (planned, state) {
        (Plan::Stop(reason), _) => return planned_step(name.to_owned(), "stop", reason.describe(name)),
        (Plan::Keep, _) => ("keep", ""),
        (Plan::KeepStale, _) => ("keep", "its result was made from another input"),
        (Plan::UndoFirst, _) => ("undo_first", "its undo is owed; after that it runs again, if it is still needed"),
        (Plan::Resend, WorkState::InDoubt) => ("resend", "it is in doubt, so it keeps its id and its input"),
        (Plan::Run, WorkState::Made) => ("run", "it succeeded, and is repeated"),
        (Plan::Run, WorkState::Undone) => ("run", "it has no result that stands"),
        (Plan::Resend | Plan::Run, _) => ("run", ""),
    };
    planned_step(name.to_owned(), action, why)
}

/// What is known of a step before the retry runs.
#[derive(Clone, Default)]
struct Outlook {
    /// Its state and its output, unless it has to run for them.
    result: Option<(StepState, Option<Json>)>,
    /// The error that goes with a failure in `result`.
    error: Option<String>,
    /// It ends alike, and so do all steps before it.
    is_copied: bool,
    /// No condition that has no value yet can change whether it is skipped.
    is_certain: bool,
    /// The request gives up a result that no undo takes back.
    gives_up_result: bool,
    /// Its join skips it, but it is an approval that was rejected. Only the joins of its successors see the skip.
    is_asked_again: bool,
    /// See [`campanile_model::StepHistory::newest_before`]. This includes the step itself.
    newest: Option<RunId>,
}

/// One workflow run of the retry: the top-level one, or a child's.
struct Walk<'s> {
    source: &'s WorkflowRun,
    run: WorkflowRun,
    payload: Option<Json>,
    /// What precedes the names of its steps.
    prefix: String,
    steps: BTreeMap<String, Outlook>,
}

impl<'s> Walk<'s> {
    fn new(
        view: &View,
        source: &'s WorkflowRun,
        version: u32,
        payload: Option<Json>,
        from: StepSet,
        options: RetryOptions,
        seals: bool,
    ) -> StoreResult<Self> {
        let context = WorkflowContext { version, ..source.context.clone() };
        let mut run = WorkflowRun::new(RETRY, context, view.graph_header(source.context.task, version)?);
        let payload = if payload.is_some() { payload } else { view.workflow_payload(&run)? };
        run.recovery.payload = EventKey::of(payload.as_ref());
        run.recovery.options = options;
        let has_new_payload = run.recovery.payload != EventKey::of(view.workflow_payload(source)?.as_ref());
        run.chain = Some(Chain { has_new_payload, seals, only_undoes: false, ..source.chain.unwrap_or_default() });
        run.retry =
            Some(RetrySource { run: source.id, version: source.context.version, from, repeats_optional: false });
        view.chains().continue_chain(&mut run, source, view.level())?;
        Ok(Self { source, run, payload, prefix: String::new(), steps: BTreeMap::new() })
    }
}

/// A step that has failed, and that the request tries again.
struct Failure {
    /// As in `from`.
    name: String,
    /// The step itself has not failed, but some of its items have.
    is_tolerated: bool,
}

struct Planner<'v> {
    view: &'v View,
    retry: &'v RetrySteps,
    engine: Engine,
    plan: RetryPlan,
    notes: Notes,
    failures: Vec<Failure>,
    cost: u64,
}

impl Planner<'_> {
    /// Plans the steps of a run, each after its needs.
    fn walk(&mut self, mut walk: Walk<'_>, is_certain: bool) -> StoreResult<()> {
        let mut ready: VecDeque<_> = walk.run.graph.roots.iter().map(|step| (step, Join::All)).collect();
        let mut ended_needs = BTreeMap::<u32, u32>::new();
        let first = self.plan.steps.len();
        while let Some((number, join)) = ready.pop_front() {
            let step = self.view.compiled_step(&walk.run, number)?;
            let edges = self.view.step_edges(&walk.run, number)?;
            let needs: Vec<&Outlook> = edges.needs.iter().filter_map(|need| walk.steps.get(need)).collect();
            let skipped = needs.iter().filter(|need| matches!(need.result, Some((StepState::Skipped, _)))).count();
            let is_skipped = skipped > 0 && (join == Join::Strict || (join == Join::All && skipped == needs.len()));
            let before = Outlook {
                result: is_skipped.then_some((StepState::Skipped, None)),
                error: None,
                is_copied: needs.iter().all(|need| need.is_copied),
                is_certain: is_certain && !step.races && needs.iter().all(|need| need.is_certain),
                gives_up_result: false,
                is_asked_again: false,
                newest: needs.iter().filter_map(|need| need.newest).max(),
            };
            // A step whose join can never hold fails before its `if` is read, and its successors may then run.
            let may_fail_join = match join {
                Join::Count(count) => needs.len() - skipped < count as usize,
                Join::First => needs.len() == skipped,
                _ => false,
            };
            let mut outlook = self.step(&walk, step.numbered(number), before)?;
            if may_fail_join && !outlook.is_copied {
                outlook.result = None;
                outlook.is_certain = false;
            }
            walk.steps.insert(step.name, outlook);
            for next in edges.successors {
                walk.run
                    .retry
                    .iter_mut()
                    .filter(|it| it.from.contains(number))
                    .for_each(|it| it.from.insert(next.step));
                let ended = ended_needs.entry(next.step).or_default();
                *ended += 1;
                ready.extend((*ended == next.needs).then_some((next.step, next.join)));
            }
        }
        let lines = &self.plan.steps[first..];
        if lines.iter().any(|line| line.action == "run" || line.action == "resend") {
            let read = read_by_finally(self.view, walk.source)?.into_iter().map(|name| walk.prefix.clone() + &name);
            let is_kept = |name: &String| lines.iter().any(|line| line.step == *name && line.action == "keep");
            self.notes.read_by_finally.extend(read.filter(is_kept));
        }
        for number in walk.run.graph.steps..walk.run.graph.all_steps {
            let name = walk.prefix.clone() + &self.view.compiled_step(&walk.run, number)?.name;
            self.plan.steps.push(planned_step(name, "run", "it runs last in every retry"));
        }
        Ok(())
    }

    /// Plans a step. `outlook` has what its needs decide.
    fn step(&mut self, walk: &Walk<'_>, step: NumberedStep<'_>, mut outlook: Outlook) -> StoreResult<Outlook> {
        let view = self.view;
        let source = walk.source;
        let name = walk.prefix.clone() + &step.name;
        let mut records = Vec::new();
        let mut has_effect = false;
        let mut is_fallback = false;
        let is_repeated = walk.run.retry.as_ref().is_some_and(|retry| retry.from.contains(step.number));
        if let Some(number) = view.step_number(source, &step.name)?
            && let Some(old) = Some(view.compiled_step(source, number)?).filter(|old| step.accepts_result_of(old))
        {
            if outlook.is_copied && self.copy(walk, step, old.numbered(number), &mut outlook)? {
                return Ok(outlook);
            }
            if self.replaced(walk, step, number, &mut outlook)? {
                return Ok(outlook);
            }
            records = view.chains().records(source, old.numbered(number))?;
            for (_, found) in &records {
                has_effect |= view.chains().has_effect(&old, &found.row)?;
            }
            if has_effect || records.iter().any(|(_, found)| found.row.work.is_in_doubt()) {
                is_fallback = self.is_unaccepted_fallback(walk, step, old.numbered(number))?;
            }
            if records.iter().any(|(_, found)| found.row.has_failed()) {
                let is_tolerated = !view.chains().has_failed(source, number)?;
                if is_repeated || (is_tolerated && walk.run.repeats_optional()) {
                    self.failures.push(Failure { name: name.clone(), is_tolerated });
                }
            }
            for (_, found) in &mut records {
                let had_result = found.row.stands();
                found.carry_into(&walk.run, step, step.expected_input(&old, outlook.is_copied));
                outlook.gives_up_result |= had_result && !found.row.stands();
                found.row.history.newest_before = outlook.newest;
            }
        }
        outlook.is_copied = false;
        let is_undone = step.undo.is_some() && walk.run.chain.is_none_or(|chain| !chain.seals);
        if is_fallback && !is_undone {
            let planned = Plan::Stop(StopReason::MadeDropped);
            let mut line = describe(&name, planned, WorkState::Made);
            self.stop(&mut line, planned, "", true);
            self.plan.steps.push(line);
            return Ok(outlook);
        }
        let pieces = self.pieces(walk, step, records, &mut outlook)?;
        // `from` has given up the result, and no other may take its place.
        let may_be_skipped = outlook.result.is_some() || (step.condition.is_some() && !outlook.is_certain);
        if has_effect && is_repeated && may_be_skipped && !is_undone {
            self.notes.left_out.push(name);
        }
        self.plan_pieces(walk, step, pieces, outlook)
    }

    /// Returns whether a step depends on a failure that the request tries again, and the request does not say what
    /// becomes of it. For example, `from` names `card`, after whose failure `invoice` was made.
    fn is_unaccepted_fallback(
        &self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        old: NumberedStep<'_>,
    ) -> StoreResult<bool> {
        let is_named = self.retry.from.iter().any(|name| name.strip_prefix(&walk.prefix) == Some(&step.name));
        if is_named
            || walk.run.recovery.options.keep.contains(step.number)
            || self.retry.force
            || self.retry.repeats_all
        {
            return Ok(false);
        }
        for failure in &self.failures {
            let Some(name) = failure.name.strip_prefix(&walk.prefix) else { continue };
            if old.may_read(name, true)
                && (!failure.is_tolerated || may_replace_failed_items(self.view, &self.engine, walk.source, old, name)?)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Plans a step if other work has taken its place. `earlier` is its number in the retried run.
    fn replaced(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        earlier: u32,
        outlook: &mut Outlook,
    ) -> StoreResult<bool> {
        let view = self.view;
        let source = walk.source;
        let key = StepKey::whole(earlier);
        if outlook.result.is_some() {
            return Ok(false);
        }
        let line = match view.chains().plan_replaced(&walk.run, step.number, source, earlier, view.level())? {
            None => return Ok(false),
            Some(Replaced::Failed) => {
                let row = view.step_row(source.id, key)?;
                outlook.result = Some((StepState::Failed, view.step_output(source.id, key, &row)?));
                outlook.error = Some(row.kept_error().to_owned());
                planned_step(walk.prefix.clone() + &step.name, "keep", RELIED_ON)
            }
            Some(Replaced::Lost) => planned_step(walk.prefix.clone() + &step.name, "skip", "another step was first"),
            Some(Replaced::Stop(number, reason)) => {
                let name = view.compiled_step(&walk.run, number)?.name;
                let planned = Plan::Stop(reason);
                let mut line = describe(&(walk.prefix.clone() + &name), planned, WorkState::NotMade);
                self.stop(
                    &mut line,
                    planned,
                    &StepRow::default().settle_arguments(source.id, &name),
                    outlook.is_certain,
                );
                line
            }
        };
        outlook.is_copied = false;
        self.plan.steps.push(line);
        Ok(true)
    }

    /// Completes the line of a step that stops the retry. `work` is how `settle` names it.
    fn stop(&mut self, line: &mut PlannedStep, planned: Plan, work: &str, is_certain: bool) {
        if let Plan::Stop(reason) = planned
            && is_certain
        {
            self.plan.refusal.get_or_insert(format!("step {:?}: {}{}", line.step, line.why, reason.advice(work)));
        }
    }

    /// Keeps a step whose needs are all kept, if it ends alike. Returns whether it does.
    fn copy(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        old: NumberedStep<'_>,
        outlook: &mut Outlook,
    ) -> StoreResult<bool> {
        let view = self.view;
        let source = walk.source;
        let key = StepKey::whole(old.number);
        let row = view.step_row(source.id, key)?;
        let state = row.stage.state();
        let is_unchanged = match old.for_each {
            Some(_) => view.step_row(source.id, key.own_undo())? == StepRow::default(),
            None => {
                state == StepState::Skipped
                    || view.chains().recorded(source, &old, key, &row)?.keep_in(&walk.run, state, view.level())
            }
        };
        if !is_unchanged || !walk.run.ends_alike(step, Earlier { run: source, step: &old, row: &row }, view.level()) {
            return Ok(false);
        }
        let name = walk.prefix.clone() + &old.name;
        self.notes.stale.extend(row.history.is_stale.then(|| name.clone()));
        let is_outlived = row.stands() && walk.run.is_outlived(&step, &row, outlook.newest);
        let is_accepted = walk.run.recovery.options.keep.contains(step.number);
        self.notes.outlived.extend((is_outlived && !is_accepted).then(|| name.clone()));
        self.plan.steps.push(match state {
            StepState::Succeeded if is_outlived => planned_step(name, "keep", OUTLIVED),
            StepState::Succeeded => {
                describe(&name, if row.history.is_stale { Plan::KeepStale } else { Plan::Keep }, WorkState::Made)
            }
            StepState::Skipped => planned_step(name, "skip", ""),
            _ => planned_step(name, "keep", "it has failed, and is optional"),
        });
        if self.can_read(row.output_size()) {
            outlook.result = Some((state, view.step_output(source.id, key, &row)?));
            outlook.error = (state == StepState::Failed).then(|| row.detail.clone());
        }
        outlook.newest = outlook.newest.max(row.work.since);
        Ok(true)
    }

    fn child(
        &mut self,
        parent: &Walk<'_>,
        step: NumberedStep<'_>,
        row: &StepRow,
        child: &WorkflowRun,
        payload: Option<Json>,
        is_certain: bool,
    ) -> StoreResult<()> {
        let chains = self.view.chains();
        let run = &parent.run;
        let task = chains.task_of(&run.context.namespace, &step.action)?;
        let Some(task) = task.filter(|it| it.id == child.context.task && it.flow.iter().any(|it| it.is_workflow))
        else {
            return Ok(());
        };
        let Ok((from, options)) =
            chains.child_request(run, step.number, (task.id, task.version), row.history.is_repeated)?
        else {
            return Ok(());
        };
        let seals = row.record.is_sealed || (row.stands() && step.undo.is_some());
        let mut walk = Walk::new(self.view, child, task.version, payload, from, options, seals)?;
        let newest = &mut walk.run.recovery.newest_before;
        *newest = (*newest).max(row.history.newest_before).max(run.recovery.newest_before);
        walk.run.newest_in_parents = run.newest_for_child(row);
        walk.run.follows_undo |= walk.run.newest_in_parents.is_some();
        walk.prefix = format!("{}{}/", parent.prefix, step.name);
        let first = self.plan.steps.len();
        self.walk(walk, is_certain)?;
        if step.for_each.is_some() {
            self.plan.steps.truncate(first);
        }
        Ok(())
    }

    /// Counts the cost of keeping an output in memory, and returns whether that is within the bound.
    fn can_read(&mut self, bytes: u64) -> bool {
        self.cost += bytes / 8;
        self.cost <= MAX_COST
    }

    /// Returns the value of a template, if all that it reads is known and it has no error. `id` is its `run.id`.
    fn evaluate(
        &mut self,
        walk: &Walk<'_>,
        template: &Json,
        id: RunId,
        item: Option<&(usize, Json)>,
    ) -> StoreResult<Option<Json>> {
        #[derive(serde::Serialize)]
        struct Step<'o> {
            state: StepState,
            output: &'o Option<Json>,
            error: &'o Option<String>,
        }

        let Some(template) = Template::parse(template).ok().filter(|_| self.cost <= MAX_COST) else { return Ok(None) };
        let references = template.references();
        let known = |name: &String| {
            let Outlook { result, error, .. } = walk.steps.get(name).filter(|outlook| !outlook.is_asked_again)?;
            let (state, output) = result.as_ref().filter(|_| !references.items.contains(name))?;
            Some((name.clone(), Json::of(&Step { state: *state, output, error }).ok()?))
        };
        let steps: Option<BTreeMap<_, _>> = references.steps.iter().map(known).collect();
        let Some(steps) = steps.filter(|_| !references.variables.contains(&Variable::First)) else { return Ok(None) };
        self.can_read(steps.values().chain(&walk.payload).map(|value| value.len() as u64).sum());
        let mut scope = Scope::new(&self.engine, steps);
        scope.set(Variable::Payload, walk.payload.clone().unwrap_or_else(Json::null));
        scope.set(Variable::Run, run_variable(self.view, &walk.run, id, &references)?);
        if let Some((index, item)) = item {
            scope.set(Variable::Index, Json::from_value(&(*index).into()));
            scope.set(Variable::Item, item.clone());
        }
        let value = scope.evaluate(&template).ok();
        self.cost += scope.cost;
        Ok(value)
    }
}
