//! Works out what the retry of a workflow run would do, by asking the same plan that its steps will ask.
//!
//! An expression that reads a step which has yet to run has no value here. What depends on it is never a refusal.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use campanile_model::api::{PlannedStep, RetryPlan};
use campanile_model::{
    Chain, Earlier, EventKey, Join, Json, NumberedStep, Plan, RetryOptions, RetrySource, RetrySteps, RunId, RunState,
    StepKey, StepRow, StepSet, StepState, StopReason, WorkFacts, WorkKind, WorkState, WorkflowContext, WorkflowRun,
    limits, plan,
};
use campanile_store::{Recorded, Replaced, StoreResult, View};

use super::fallbacks::may_replace_failed_items;
use super::matching::{self, EarlierItem};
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
const CHILD_REPLACED: &str = "another task has taken the place of its child workflow, and starts from the beginning";

/// Plans the retry of `source` in a version, with the payload that it would have.
pub fn plan_steps(
    view: &View,
    source: &WorkflowRun,
    version: u32,
    payload: Option<Json>,
    retry: &RetrySteps,
) -> StoreResult<RetryPlan> {
    let (engine, plan, notes) = Default::default();
    let mut planner = Planner { view, retry, engine, plan, notes, failures: Vec::new(), cost: 0 };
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

/// Whether a step or an item is in the retry's plan.
enum Place {
    /// It is, with its index and its value if it is an item.
    In(Option<(usize, Json)>),
    /// It is not, and other work may take its place or not.
    Dropped { may_be_replaced: bool },
    /// Its step's list has no value yet.
    Unknown,
}

/// A step or an item, with its key in the retried run and its record, if it has one.
type Piece = (Place, Option<(StepKey, Recorded)>);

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

    /// Adds one line to the plan for each group of a step's pieces that get the same treatment.
    fn plan_pieces(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        pieces: Vec<Piece>,
        mut outlook: Outlook,
    ) -> StoreResult<Outlook> {
        let at = self.plan.steps.len();
        let mut lines = Vec::<PlannedStep>::new();
        let mut outputs = Some(Vec::new());
        for piece in pieces {
            let is_dropped = matches!(piece.0, Place::Dropped { .. });
            let (mut line, output) = self.piece(walk, step, piece, &mut outlook)?;
            if !is_dropped {
                outputs = outputs.zip(output).map(|(mut all, output)| {
                    all.push(output);
                    all
                });
            }
            line.items = step.for_each.as_ref().map(|_| 1);
            match lines.iter_mut().find(|other| (&other.action, &other.why) == (&line.action, &line.why)) {
                _ if is_dropped && line.action == "keep" => {}
                Some(other) => other.items = other.items.map(|count| count + 1),
                None => lines.push(line),
            }
        }
        if lines.is_empty() {
            lines.push(planned_step(
                walk.prefix.clone() + &step.name,
                if outlook.result.is_some() { "skip" } else { "run" },
                if step.may_have_approval() && !self.notes.stale.is_empty() {
                    "unless that lets a stale result past an approval"
                } else {
                    ""
                },
            ));
        }
        self.plan.steps.splice(at..at, lines);
        if let Some(mut outputs) = outputs.filter(|_| outlook.result.is_none() && outlook.is_certain) {
            let list = step.for_each.as_ref().map(|_| Json::list(outputs.iter().map(Option::as_ref)));
            outlook.result = Some((StepState::Succeeded, list.or_else(|| outputs.pop().flatten())));
        }
        Ok(outlook)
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

    /// Evaluates a step's `if` and its list, and gives each record its place.
    fn pieces(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        mut records: Vec<(StepKey, Recorded)>,
        outlook: &mut Outlook,
    ) -> StoreResult<Vec<Piece>> {
        let was_rejected = records.iter().any(|(_, found)| found.row.history.was_rejected);
        if let Some(condition) = step.condition.as_deref().filter(|_| outlook.result.is_none() && !was_rejected) {
            match self.evaluate(walk, &Json::from_value(&condition.into()), RETRY, None)?.as_ref().map(Json::as_str) {
                Some("true") => {}
                Some("false") if step.signal().is_none() || self.notes.stale.is_empty() => {
                    outlook.result = Some((StepState::Skipped, None))
                }
                _ => outlook.is_certain = false,
            }
        }
        if outlook.result.is_some() {
            return Ok(records
                .into_iter()
                .map(|record| (Place::Dropped { may_be_replaced: true }, Some(record)))
                .collect());
        }
        let Some(for_each) = &step.for_each else { return Ok(vec![(Place::In(None), records.pop())]) };
        let Some(list) =
            self.evaluate(walk, &for_each.items, RETRY, None)?.filter(|list| list.as_str().starts_with('['))
        else {
            outlook.is_certain = false;
            return Ok(records.into_iter().map(|record| (Place::Unknown, Some(record))).collect());
        };
        let pieces = self.items(walk, step, &list.items(), records)?;
        outlook.is_certain &= !pieces.iter().any(|(place, _)| matches!(place, Place::Unknown));
        Ok(pieces)
    }

    /// Gives the items of a list their records.
    fn items(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        list: &[Json],
        records: Vec<(StepKey, Recorded)>,
    ) -> StoreResult<Vec<Piece>> {
        let view = self.view;
        let source = walk.source.id;
        let old_list = records.first().map(|(key, _)| view.step_input(source, key.step)).transpose()?;
        let old_list = old_list.flatten().map(|list| list.items()).unwrap_or_default();
        let mut earlier = Vec::new();
        let mut carried = Vec::new();
        for (key, found) in records {
            let value = match key.item_index() {
                Some(index) => old_list.get(index as usize).cloned(),
                None => view.carried_item(source, key)?,
            };
            let input = found.row.work.input.filter(|_| found.row.is_worth_carrying(&step, view.level()));
            let input = input.map(|input| (input, walk.run.input_run(step, &found.row)));
            earlier.push(EarlierItem { value: EventKey::of(value.as_ref()), input });
            carried.push(Some((key, found)));
        }
        let mut matched = matching::by_value(list, &earlier);
        if let Some(with) = &step.action.with {
            let mut is_known = true;
            let pairs = matching::by_input(&matched, &earlier, usize::MAX, |index, id| {
                let input = self.evaluate(walk, with, id, Some(&(index, list[index].clone())))?;
                is_known &= input.is_some();
                Ok(input)
            })?;
            pairs.into_iter().for_each(|(index, position)| matched[index] = Some(position));
            if !is_known {
                return Ok(carried.into_iter().map(|record| (Place::Unknown, record)).collect());
            }
        }
        let old_values: BTreeSet<_> = old_list.iter().map(|item| EventKey::of(Some(item)).0).collect();
        let mut pieces = Vec::new();
        let mut has_new_item = false;
        for (index, (item, position)) in list.iter().zip(matched).enumerate() {
            let record = position.and_then(|position| carried[position].take());
            has_new_item |= record.is_none() && !old_values.contains(&EventKey::of(Some(item)).0);
            pieces.push((Place::In(Some((index, item.clone()))), record));
        }
        let may_be_replaced = has_new_item && !step.is_repeatable;
        pieces.extend(carried.into_iter().flatten().map(|record| (Place::Dropped { may_be_replaced }, Some(record))));
        Ok(pieces)
    }

    /// Plans a step or an item. Also returns its output, if it is certain to be kept.
    fn piece(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        (place, record): Piece,
        outlook: &mut Outlook,
    ) -> StoreResult<(PlannedStep, Option<Option<Json>>)> {
        let view = self.view;
        let run = &walk.run;
        let name = walk.prefix.clone() + &step.name;
        let (key, Recorded { row, child, output, .. }) = record.unwrap_or((StepKey::whole(0), Recorded::default()));
        let input = match (&place, &step.action.with) {
            (Place::In(item), Some(with)) => {
                self.evaluate(walk, with, run.input_run(step, &row), item.as_ref())?.map(Some)
            }
            (_, Some(_)) => None,
            (_, None) => Some(walk.payload.clone().filter(|_| step.does_work())),
        };
        let recorded = row.work.input.unwrap_or_default();
        let hash = input.as_ref().map_or(recorded, |input| EventKey::of(input.as_ref()));
        let is_asked_for = run.recovery.options.resends || run.recovery.options.is_forced;
        let waits_for_person =
            row.work.is_in_doubt() && !is_asked_for && view.chains().is_at_most_once(run, &step.action)?;
        let facts = |hash| WorkFacts { waits_for_person, ..WorkFacts::of(run, step, &row, hash) };
        let is_dropped = matches!(place, Place::Dropped { .. });
        let mut work = facts((!is_dropped).then_some(hash));
        let has_effect = view.chains().has_effect(&step, &row)?;
        let may_be_replaced = matches!(place, Place::Dropped { may_be_replaced: true });
        work.is_replaced = has_effect && may_be_replaced;
        let moved = view.chains().plan_moved(run, step.number, &step.action, &row)?.filter(|_| !is_dropped);
        let guard = if is_dropped { None } else { self.guard(walk, step, &row)? };
        if guard == Some(Plan::Keep) {
            return Ok((planned_step(name, "keep", RELIED_ON), None));
        }
        let planned =
            if row.history.undoes_first { Plan::UndoFirst } else { moved.or(guard).unwrap_or_else(|| plan(work)) };
        let is_given_up = outlook.gives_up_result && work.state == WorkState::Undone;
        let mut line = describe(&name, planned, if is_given_up { WorkState::Made } else { work.state });
        let is_kept = matches!(planned, Plan::Keep | Plan::KeepStale);
        let is_resend = planned == Plan::Resend && work.state == WorkState::InDoubt;
        let runs_again = is_resend && view.chains().runs_after_resend(run, step, &row)?;
        let is_repeat = is_resend && !runs_again;
        if !is_dropped && (is_kept || is_repeat) && run.is_outlived(&step, &row, row.history.newest_before) {
            self.notes.outlived.extend((!run.recovery.options.keep.contains(step.number)).then(|| name.clone()));
            if planned == Plan::Keep {
                OUTLIVED.clone_into(&mut line.why);
            }
        }
        if planned == Plan::KeepStale && !work.is_accepted && !is_dropped {
            self.notes.unaccepted.push(name.clone());
        }
        if is_kept && line.why.is_empty() && !outlook.is_certain {
            "if it is still needed".clone_into(&mut line.why);
        }
        match planned {
            Plan::Stop(_) if outlook.is_certain => {
                self.stop(&mut line, planned, &row.settle_arguments(walk.source.id, &step.name), true);
            }
            _ if is_dropped => self.notes.left_out.extend((is_kept && has_effect).then(|| name.clone())),
            Plan::Keep | Plan::KeepStale | Plan::Resend if input.is_none() && work.state != WorkState::NotMade => {
                self.notes.stale.extend((planned == Plan::KeepStale).then(|| name.clone()));
                let otherwise = describe(&name, plan(facts(Some(EventKey(!recorded.0)))), work.state);
                line.why = format!("if its input stays the same; otherwise {}: {}", otherwise.action, otherwise.why);
            }
            Plan::Keep | Plan::KeepStale => {
                self.notes.stale.extend((planned == Plan::KeepStale).then_some(name));
                outlook.newest = outlook.newest.max(row.work.since);
                let stored = || view.output_to_undo(walk.source.id, key, &row);
                let output = self
                    .can_read(row.record.output_bytes.into())
                    .then(|| output.map_or_else(stored, |it| Ok(Some(it))));
                return Ok((line, output.transpose()?));
            }
            _ => outlook.newest = Some(RETRY),
        }
        if step.races && matches!(planned, Plan::Run | Plan::Resend) {
            "unless another step is first".clone_into(&mut line.why);
        }
        if runs_again {
            line.why.push_str("; after that it runs again under a new id, because a step before it was undone");
        }
        if let Some(child) = child.filter(|_| planned == Plan::Run && work.kind == WorkKind::Child) {
            let task = view.chains().task_of(&run.context.namespace, &step.action)?;
            let is_replaced = task.is_some_and(|task| task.id != child.context.task);
            let why = if is_replaced { CHILD_REPLACED } else { "its child workflow goes on" };
            why.clone_into(&mut line.why);
            input.map_or(Ok(()), |payload| self.child(walk, step, &row, &child, payload, outlook.is_certain))?;
        }
        Ok((line, None))
    }

    /// Returns the plan for an item whose place other work has taken, or for work in doubt whose host has changed.
    fn guard(&self, walk: &Walk<'_>, step: NumberedStep<'_>, row: &StepRow) -> StoreResult<Option<Plan>> {
        let chains = self.view.chains();
        let replaced = chains.plan_replaced_item(&walk.run, step, walk.source, row, self.view.level())?;
        let is_redirected = chains.is_redirected(&walk.run, &step, false, row)?;
        Ok(replaced.or(is_redirected.then_some(Plan::Stop(StopReason::DoubtRedirected))))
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
            let Outlook { result, error, .. } = walk.steps.get(name)?;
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
