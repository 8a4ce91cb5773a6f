//! Plans the pieces of a step in a retry: the step itself, or each of its items.

use std::collections::BTreeSet;

use campanile_model::api::PlannedStep;
use campanile_model::{
    EventKey, Json, NumberedStep, Plan, StepKey, StepRow, StepState, StopReason, WorkFacts, WorkKind, WorkState, plan,
};
use campanile_store::{Recorded, StoreResult};

use super::{OUTLIVED, Outlook, Planner, RELIED_ON, RETRY, Walk, describe, planned_step};
use crate::workflows::matching::{self, EarlierItem};

const CHILD_REPLACED: &str = "another task has taken the place of its child workflow, and starts from the beginning";
const ASKED_AGAIN: &str = "it was rejected, so it needs an answer although a step that it needs is skipped";

/// Whether a step or an item is in the retry's plan.
pub(super) enum Place {
    /// It is, with its index and its value if it is an item.
    In(Option<(usize, Json)>),
    /// It is not, and other work may take its place or not.
    Dropped { may_be_replaced: bool },
    /// Its step's list has no value yet.
    Unknown,
}

/// A step or an item, with its key in the retried run and its record, if it has one.
type Piece = (Place, Option<(StepKey, Recorded)>);

/// What the plan says of a piece.
struct Decision {
    planned: Plan,
    /// The plan if its input turns out to differ from the recorded one.
    with_other_input: Plan,
    work: WorkFacts,
    /// `None` if it has no value yet.
    input: Option<Option<Json>>,
    is_dropped: bool,
    has_effect: bool,
    /// It is sent again, and then runs under a new id.
    runs_again: bool,
}

impl Planner<'_> {
    /// Evaluates a step's `if` and its list, and gives each record its place.
    pub(super) fn pieces(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        mut records: Vec<(StepKey, Recorded)>,
        outlook: &mut Outlook,
    ) -> StoreResult<Vec<Piece>> {
        let was_rejected = records.iter().any(|(_, found)| found.row.history.was_rejected);
        outlook.is_asked_again = was_rejected && outlook.result.is_some() && walk.run.recovery.options.may_be_stale;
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

    /// Adds one line to the plan for each group of a step's pieces that get the same treatment.
    pub(super) fn plan_pieces(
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
        if outlook.is_asked_again {
            lines.push(planned_step(walk.prefix.clone() + &step.name, "run", ASKED_AGAIN));
        } else if lines.is_empty() {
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

    /// Plans a step or an item. Also returns its output, if it is certain to be kept.
    fn piece(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        piece: Piece,
        outlook: &mut Outlook,
    ) -> StoreResult<(PlannedStep, Option<Option<Json>>)> {
        let view = self.view;
        let run = &walk.run;
        let name = walk.prefix.clone() + &step.name;
        let (place, record) = piece;
        let (key, Recorded { row, child, output, .. }) = record.unwrap_or((StepKey::whole(0), Recorded::default()));
        let Some(decision) = self.decide(walk, step, &place, &row)? else {
            return Ok((planned_step(name, "keep", RELIED_ON), None));
        };
        let mut line = self.explain(walk, step, &row, &decision, outlook);
        let Decision { planned, work, input, .. } = decision;
        match planned {
            Plan::Stop(_) if outlook.is_certain => {
                self.stop(&mut line, planned, &row.settle_arguments(walk.source.id, &step.name), true);
            }
            Plan::Keep | Plan::KeepStale if decision.is_dropped && decision.has_effect => {
                self.notes.left_out.push(name)
            }
            _ if decision.is_dropped => {}
            Plan::Keep | Plan::KeepStale | Plan::Resend if input.is_none() && work.state != WorkState::NotMade => {
                self.notes.stale.extend((planned == Plan::KeepStale).then(|| name.clone()));
                let otherwise = describe(&name, decision.with_other_input, work.state);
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
        if decision.runs_again {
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

    /// Asks the plan about a piece. Returns `None` if it stays failed, because a later result relies on that.
    fn decide(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        place: &Place,
        row: &StepRow,
    ) -> StoreResult<Option<Decision>> {
        let chains = self.view.chains();
        let run = &walk.run;
        let input = match (place, &step.action.with) {
            (Place::In(item), Some(with)) => {
                self.evaluate(walk, with, run.input_run(step, row), item.as_ref())?.map(Some)
            }
            (_, Some(_)) => None,
            (_, None) => Some(walk.payload.clone().filter(|_| step.does_work())),
        };
        let recorded = row.work.input.unwrap_or_default();
        let hash = input.as_ref().map_or(recorded, |input| EventKey::of(input.as_ref()));
        let is_asked_for = run.recovery.options.resends || run.recovery.options.is_forced;
        let waits_for_person = row.work.is_in_doubt() && !is_asked_for && chains.is_at_most_once(run, &step.action)?;
        let facts = |hash| WorkFacts { waits_for_person, ..WorkFacts::of(run, step, row, hash) };
        let is_dropped = matches!(place, Place::Dropped { .. });
        let has_effect = chains.has_effect(&step, row)?;
        let mut work = facts((!is_dropped).then_some(hash));
        work.is_replaced = has_effect && matches!(place, Place::Dropped { may_be_replaced: true });
        let moved = chains.plan_moved(run, step.number, &step.action, row)?.filter(|_| !is_dropped);
        let guard = if is_dropped { None } else { self.guard(walk, step, row)? };
        if guard == Some(Plan::Keep) {
            return Ok(None);
        }
        let planned =
            if row.history.undoes_first { Plan::UndoFirst } else { moved.or(guard).unwrap_or_else(|| plan(work)) };
        let is_resend = planned == Plan::Resend && work.state == WorkState::InDoubt;
        Ok(Some(Decision {
            planned,
            with_other_input: plan(facts(Some(EventKey(!recorded.0)))),
            work,
            input,
            is_dropped,
            has_effect,
            runs_again: is_resend && chains.runs_after_resend(run, step, row)?,
        }))
    }

    /// Returns the line for a decision, and notes a stale result that the request has not accepted.
    fn explain(
        &mut self,
        walk: &Walk<'_>,
        step: NumberedStep<'_>,
        row: &StepRow,
        decision: &Decision,
        outlook: &Outlook,
    ) -> PlannedStep {
        let run = &walk.run;
        let name = walk.prefix.clone() + &step.name;
        let Decision { planned, work, is_dropped, runs_again, .. } = *decision;
        let is_given_up = outlook.gives_up_result && work.state == WorkState::Undone;
        let mut line = describe(&name, planned, if is_given_up { WorkState::Made } else { work.state });
        let is_kept = matches!(planned, Plan::Keep | Plan::KeepStale);
        let is_repeat = planned == Plan::Resend && work.state == WorkState::InDoubt && !runs_again;
        if !is_dropped && (is_kept || is_repeat) && run.is_outlived(&step, row, row.history.newest_before) {
            self.notes.outlived.extend((!run.recovery.options.keep.contains(step.number)).then(|| name.clone()));
            if planned == Plan::Keep {
                OUTLIVED.clone_into(&mut line.why);
            }
        }
        if planned == Plan::KeepStale && !work.is_accepted && !is_dropped {
            self.notes.unaccepted.push(name);
        }
        if is_kept && line.why.is_empty() && !outlook.is_certain {
            "if it is still needed".clone_into(&mut line.why);
        }
        line
    }

    /// Returns the plan for an item whose place other work has taken, or for work in doubt whose host has changed.
    fn guard(&self, walk: &Walk<'_>, step: NumberedStep<'_>, row: &StepRow) -> StoreResult<Option<Plan>> {
        let chains = self.view.chains();
        let replaced = chains.plan_replaced_item(&walk.run, step, walk.source, row, self.view.level())?;
        let is_redirected = chains.is_redirected(&walk.run, &step, false, row)?;
        Ok(replaced.or(is_redirected.then_some(Plan::Stop(StopReason::DoubtRedirected))))
    }
}
