//! Describes the steps of a workflow run: their states and outputs, and what each one waits for.

use campanile_model::api::StepView;
use campanile_model::{
    ActionKind, Code, CompiledStep, Items, Json, Phase, Run, StepCounts, StepKey, StepPart, StepRow, StepStage,
    StepState, WorkState, WorkflowRun, limits,
};
use campanile_seam::knob;
use campanile_store::View;

use super::{ServiceError, ServiceResult};
use crate::workflows::retry_plan::OUTLIVED;

/// The most needs that are looked up to explain a waiting step, and the most that the explanation names.
const MAX_NEEDS_READ: usize = 16;
const MAX_NEEDS_NAMED: usize = 3;
const NO_ROOM: &str = "it waits for room in the namespace's quota of live runs";

/// Selects a page of steps.
pub struct StepQuery {
    /// Lists this step's items or, if it has no `for_each`, the step itself.
    pub step: Option<String>,
    pub max: usize,
    /// The position that the previous page returned.
    pub after: Option<Vec<u8>>,
}

impl StepQuery {
    /// Returns the position at which the page begins.
    pub(super) fn first(&self) -> ServiceResult<u32> {
        let invalid = |_| ServiceError::new(Code::InvalidPageToken, "the page token is not one of this list");
        self.after.as_deref().map_or(Ok(0), |after| after.try_into().map(u32::from_be_bytes)).map_err(invalid)
    }
}

pub(crate) struct StepReader<'a> {
    view: &'a View,
    pub run: WorkflowRun,
    /// Whether the run or a run above it is paused.
    pub is_paused: bool,
}

impl<'a> StepReader<'a> {
    pub fn new(view: &'a View, run: &Run) -> ServiceResult<Self> {
        if !run.is_workflow() {
            return Err(run.not_a_workflow().into());
        }
        let removed =
            || ServiceError::new(Code::RunNotFound, format!("retention has removed the steps of run {}", run.id));
        let run = view.workflow_run(run.id)?.filter(|run| run.phase <= Phase::Done).ok_or_else(removed)?;
        let mut is_paused = run.paused;
        for ancestor in &run.ancestors {
            is_paused |= view.workflow_run(*ancestor)?.is_some_and(|ancestor| ancestor.paused);
        }
        Ok(Self { view, run, is_paused })
    }

    pub fn number(&self, name: &str) -> ServiceResult<u32> {
        let version = self.run.context.version;
        let missing =
            || ServiceError::new(Code::StepNotFound, format!("version {version} of the workflow has no step {name:?}"));
        self.view.step_number(&self.run, name)?.ok_or_else(missing)
    }

    /// Reads a page. It ends early with the step whose output reaches the limit on a page's size.
    pub fn page(&self, query: &StepQuery) -> ServiceResult<(Vec<StepView>, Option<Vec<u8>>)> {
        let first = query.first()?;
        let step = query.step.as_deref().map(|name| self.number(name)).transpose()?;
        let total = match step {
            None => self.run.graph.all_steps,
            Some(step) if self.view.compiled_step(&self.run, step)?.for_each.is_none() => {
                return Ok((vec![self.view(StepKey::whole(step))?], None));
            }
            Some(step) => {
                self.view.step_row(self.run.id, StepKey::whole(step))?.items.map_or(0, |items| items.counts.total)
            }
        };
        let mut page = Vec::new();
        let mut bytes = 0;
        for position in first..total {
            if page.len() == query.max || bytes >= knob!(PageBytes, limits::PAGE_BYTES) {
                return Ok((page, Some(position.to_be_bytes().to_vec())));
            }
            let view = self.view(step.map_or(StepKey::whole(position), |step| StepKey::item(step, position)))?;
            bytes += view.output.iter().chain(&view.data).map(Json::len).sum::<usize>()
                + view.prompt.iter().chain(&view.comment).map(String::len).sum::<usize>()
                + view.needs.iter().map(String::len).sum::<usize>();
            page.push(view);
        }
        Ok((page, None))
    }

    /// Describes a step, an item or an undo.
    pub fn view(&self, key: StepKey) -> ServiceResult<StepView> {
        let definition = self.view.compiled_step(&self.run, key.step)?;
        let row = self.view.step_row(self.run.id, key)?;
        let state = self.shown_state(key, &row)?;
        let mut view = StepView::new(definition.name.clone(), state);
        if key.part == StepPart::Whole {
            view.needs = self.view.step_edges(&self.run, key.step)?.needs;
            view.optional = definition.optional;
            view.finally = key.step >= self.run.graph.steps;
            view.rounds = definition.action.repeat.as_ref().map(|_| row.rounds);
        }
        if let Some(signal) = definition.signal().filter(|_| key.part == StepPart::Whole) {
            view.prompt.clone_from(&signal.prompt);
            view.data = self.view.step_input(self.run.id, key.step)?;
            view.fail_unless.clone_from(&signal.fail_unless);
        }
        let may_have_undo = !key.is_undo() && (definition.undo.is_some() || definition.task().is_some());
        if may_have_undo && self.view.step_row(self.run.id, key.own_undo())? != StepRow::default() {
            view.undo = Some(Box::new(self.view(key.own_undo())?));
        }
        let first_undo = (may_have_undo && self.run.retry.is_some()).then(|| key.own_undo().first_undo());
        if let Some(undo) = first_undo
            && self.view.step_row(self.run.id, undo)? != StepRow::default()
        {
            view.undone_first = Some(Box::new(self.view(undo)?));
        }
        if row.output_size() <= limits::PAGE_BYTES as u64 {
            view.output = self.view.step_output(self.run.id, key, &row)?;
        }
        view.why = Some(self.why(key, &view, &definition, &row)?).filter(|why| !why.is_empty());
        view.item = key.item_index();
        view.run = row.run;
        view.kept = row.kept;
        view.started_at = row.started_at;
        view.finished_at = row.finished_at.filter(|_| state.has_ended() || key.is_undo());
        view.until = row.until;
        view.stale = row.history.is_stale && state == StepState::Succeeded;
        view.work_id = row.work.id;
        if view.stale {
            view.why = Some("it keeps a result that was made from another input".to_owned());
        } else if state == StepState::Succeeded && !key.is_undo() && self.is_outlived(key, &definition, &row)? {
            view.stale = true;
            view.why = Some(OUTLIVED.to_owned());
        } else if row.history.is_settled && row.items.is_none() {
            let not = if row.work.state == WorkState::Made { "" } else { "not " };
            view.why = Some(
                view.why.into_iter().fold(format!("it was settled as {not}made"), |text, why| format!("{why}; {text}")),
            );
        }
        view.outcome_unknown = row.is_in_doubt() && state.has_ended();
        if view.outcome_unknown {
            view.why = Some(format!("{}; it is in doubt, and may have had its effect", view.why.unwrap_or_default()));
        }
        view.items = row.items.filter(|_| row.stage != StepStage::Waiting || key.is_undo()).map(|items| items.counts);
        view.awaits_signal = row.stage == StepStage::AwaitingSignal;
        view.signalled_by = row.signalled_by.filter(|caller| !caller.is_empty());
        view.comment = Some(row.comment).filter(|comment| !comment.is_empty());
        Ok(view)
    }

    fn shown_state(&self, key: StepKey, row: &StepRow) -> ServiceResult<StepState> {
        Ok(match key.part {
            StepPart::Whole => self.run.state_of(key.step, row),
            StepPart::Item(_) if row.stage == StepStage::Waiting => {
                let step = self.view.step_row(self.run.id, StepKey::whole(key.step))?;
                if self.run.state_of(key.step, &step).has_ended() { StepState::Cancelled } else { StepState::Waiting }
            }
            // The row only counts the undos of the step's items.
            StepPart::Undo if let Some(Items { counts, .. }) = row.items => match counts {
                _ if self.run.undoing.is_some_and(|undoing| undoing.step == key.step) => StepState::Running,
                StepCounts { failed: 1.., .. } => StepState::Failed,
                StepCounts { cancelled: 1.., .. } => StepState::Cancelled,
                _ => StepState::Succeeded,
            },
            StepPart::Item(_) | StepPart::Undo | StepPart::ItemUndo(_) => row.stage.state(),
        })
    }

    /// Returns whether a result, or one of its items, is older than a step before it that was undone.
    fn is_outlived(&self, key: StepKey, definition: &CompiledStep, row: &StepRow) -> ServiceResult<bool> {
        let is_outlived = |it: &StepRow| it.stands() && self.run.is_outlived(definition, it, row.history.newest_before);
        let Some(items) = row.items.filter(|_| self.run.follows_undo) else { return Ok(is_outlived(row)) };
        for item in 0..items.started {
            if is_outlived(&self.view.step_row(self.run.id, StepKey::item(key.step, item))?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn why(&self, key: StepKey, view: &StepView, definition: &CompiledStep, row: &StepRow) -> ServiceResult<String> {
        let has_permit = self.run.graph.parallel.is_none_or(|max| self.run.permits < max);
        let why = match (view.state, row.stage) {
            (_, StepStage::Ended(_)) if !row.detail.is_empty() => &row.detail,
            (_, StepStage::Waiting) if key.is_undo() => &row.detail,
            (StepState::Blocked, _) if self.run.retry.is_some() && !self.run.graph.fail_fast => "the retry was stopped",
            (StepState::Blocked, _) => "another step failed, and the workflow has fail_fast",
            (StepState::Cancelled, _) if self.run.only_undoes() && !key.is_undo() => "this run only undoes results",
            (StepState::Cancelled, _) => "the workflow run was stopped",
            (_, StepStage::Ended(_)) => "",
            (_, StepStage::Waiting | StepStage::Evaluated) if self.is_paused => "the workflow run is paused",
            (_, StepStage::Waiting) if self.run.recovery.undoes_first => "the undos of earlier results come first",
            (_, StepStage::Waiting) if self.run.token.is_none() => "the workflow run has not started",
            (_, StepStage::Evaluated | StepStage::Items) if self.run.held_back.contains(key.step) => NO_ROOM,
            (_, StepStage::Items)
                if self.run.ready.contains(key.step, definition.priority) && has_permit && !self.is_paused =>
            {
                NO_ROOM
            }
            (_, StepStage::Waiting) if key.part != StepPart::Whole => "earlier items are ahead of it",
            (_, StepStage::Waiting) if view.finally && self.run.phase < Phase::Finally => "it runs last",
            (_, StepStage::Waiting) if self.run.ready.contains(key.step, definition.priority) => {
                let Some(max) = self.run.graph.parallel.filter(|_| !has_permit) else {
                    return Ok(if self.run.live_runs > 0 { NO_ROOM } else { "it is about to start" }.to_owned());
                };
                return Ok(format!("it is ready, but the workflow runs at most {max} steps at one time"));
            }
            (_, StepStage::Waiting) => return self.describe_needs(&view.needs, row),
            (_, StepStage::Evaluating | StepStage::Evaluated) => "its expressions are being evaluated",
            (_, StepStage::Sleeping) => "it sleeps",
            (_, StepStage::AwaitingSignal) => "it waits for a signal",
            (_, StepStage::AwaitingEvent(_)) if row.finished_at.is_some() => {
                "its time is up, and it waits for sources to catch up"
            }
            (_, StepStage::AwaitingEvent(_)) => {
                let kind = definition.event().map_or("", |event| &event.kind);
                return Ok(format!("it waits for an event of type {kind}"));
            }
            (_, StepStage::CheckingRound) => "its output is being checked",
            (_, StepStage::Delayed) => return Ok(format!("{}; it waits to start again", row.detail)),
            (_, StepStage::Deduplicated) if !row.record.is_shared && row.record.latest.is_some() => {
                "it waits for the retry of its earlier run"
            }
            (_, StepStage::Started) if key.is_undo() && definition.undo.is_none() => {
                "its child workflow is undoing its results"
            }
            (_, StepStage::CheckingSignal) => "its signal is being checked",
            (_, StepStage::Deduplicated) => "it was deduplicated, and waits for the run that holds the key",
            (_, StepStage::Started) => match &definition.action(key.is_undo()).kind {
                ActionKind::Task(name) => return Ok(format!("it waits for its run of task {name:?}")),
                _ => "",
            },
            (_, StepStage::Items) => "",
        };
        Ok(why.to_owned())
    }

    /// Names the needs that a step still waits for.
    fn describe_needs(&self, needs: &[String], row: &StepRow) -> ServiceResult<String> {
        let mut names = Vec::new();
        for name in needs.iter().take(MAX_NEEDS_READ) {
            let need = self.view.step_row(self.run.id, StepKey::whole(self.number(name)?))?;
            if !need.stage.state().has_ended() && names.len() < MAX_NEEDS_NAMED {
                names.push(name.as_str());
            }
        }
        let others = (needs.len() - row.needs.ended() as usize).saturating_sub(names.len());
        let names = names.join(", ");
        Ok(match (names.is_empty(), others) {
            (true, _) => format!("it waits for {others} of its {} needs", needs.len()),
            (false, 0) => format!("it waits for {names}"),
            (false, _) => format!("it waits for {names} and {others} more"),
        })
    }
}
