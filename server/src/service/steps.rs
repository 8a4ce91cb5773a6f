//! Describes the steps of a workflow run: their states and outputs, and what each one waits for.

use campanile_model::api::StepView;
use campanile_model::{
    ActionKind, Code, CompiledStep, Phase, Run, StepKey, StepPart, StepRow, StepStage, StepState, WorkflowRun, limits,
};
use campanile_seam::knob;
use campanile_store::View;

use super::{ServiceError, ServiceResult};

/// The most needs that are looked up to explain a waiting step, and the most that the explanation names.
const MAX_NEEDS_READ: usize = 16;
const MAX_NEEDS_NAMED: usize = 3;

/// Selects a page of steps.
pub struct StepQuery {
    /// Lists this step's items or, if it has no `for_each`, the step itself.
    pub step: Option<String>,
    pub max: usize,
    /// The position that the previous page returned.
    pub after: Option<Vec<u8>>,
}

pub(super) struct StepReader<'a> {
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
        let invalid = |_| ServiceError::new(Code::InvalidPageToken, "the page token is not one of this list");
        let first =
            query.after.as_deref().map_or(Ok(0), |after| after.try_into().map(u32::from_be_bytes)).map_err(invalid)?;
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
        let (mut page, mut bytes) = (Vec::new(), 0);
        for position in first..total {
            if page.len() == query.max || bytes >= knob!(PageBytes, limits::PAGE_BYTES) {
                return Ok((page, Some(position.to_be_bytes().to_vec())));
            }
            let view = self.view(step.map_or(StepKey::whole(position), |step| StepKey::item(step, position)))?;
            bytes += view.output.as_ref().map_or(0, |output| output.len())
                + view.needs.iter().map(String::len).sum::<usize>();
            page.push(view);
        }
        Ok((page, None))
    }

    /// Describes a step, an item or an undo.
    pub fn view(&self, key: StepKey) -> ServiceResult<StepView> {
        let (definition, row) = (self.view.compiled_step(&self.run, key.step)?, self.view.step_row(self.run.id, key)?);
        let state = match key.part {
            StepPart::Whole => self.run.state_of(key.step, &row),
            StepPart::Item(_) if row.stage == StepStage::Waiting => {
                let step = self.view.step_row(self.run.id, StepKey::whole(key.step))?;
                if self.run.state_of(key.step, &step).has_ended() { StepState::Cancelled } else { StepState::Waiting }
            }
            StepPart::Item(_) | StepPart::Undo => row.stage.state(),
        };
        let mut view = StepView::new(definition.name.clone(), state);
        if key.part == StepPart::Whole {
            view.needs = self.view.step_edges(&self.run, key.step)?.needs;
            (view.optional, view.finally) = (definition.optional, key.step >= self.run.graph.steps);
            let undo = StepKey::undo(key.step);
            if definition.undo.is_some() && self.view.step_row(self.run.id, undo)?.stage != StepStage::Waiting {
                view.undo = Some(Box::new(self.view(undo)?));
            }
        }
        if row.output_size() <= limits::PAGE_BYTES as u64 {
            view.output = self.view.step_output(self.run.id, key, &row)?;
        }
        view.why = Some(self.why(key, &view, &definition, &row)?).filter(|why| !why.is_empty());
        (view.item, view.run, view.kept) = (key.item_index(), row.run, row.kept);
        (view.started_at, view.finished_at, view.until) = (row.started_at, row.finished_at, row.until);
        view.items = row.items.filter(|_| row.stage != StepStage::Waiting).map(|items| items.counts);
        view.awaits_signal = row.stage == StepStage::AwaitingSignal;
        view.signalled_by = row.signalled_by.filter(|caller| !caller.is_empty());
        Ok(view)
    }

    fn why(&self, key: StepKey, view: &StepView, definition: &CompiledStep, row: &StepRow) -> ServiceResult<String> {
        let why = match (view.state, row.stage) {
            (_, StepStage::Ended(_)) if !row.detail.is_empty() => &row.detail,
            (StepState::Blocked, _) => "another step failed, and the workflow has fail_fast",
            (StepState::Cancelled, _) => "the workflow run was stopped",
            (_, StepStage::Ended(_)) => "",
            (_, StepStage::Waiting | StepStage::Evaluated) if self.is_paused => "the workflow run is paused",
            (_, StepStage::Waiting) if self.run.token.is_none() => "the workflow run has not started",
            (_, StepStage::Waiting) if key.part != StepPart::Whole => "earlier items are ahead of it",
            (_, StepStage::Waiting) if view.finally && self.run.phase < Phase::Finally => "it runs last",
            (_, StepStage::Waiting) if self.run.ready.contains(key.step, definition.priority) => {
                let Some(max) = self.run.graph.parallel else { return Ok("it is about to start".to_owned()) };
                return Ok(format!("it is ready, but the workflow runs at most {max} steps at one time"));
            }
            (_, StepStage::Waiting) => return self.describe_needs(&view.needs, row),
            (_, StepStage::Evaluating | StepStage::Evaluated) => "its expressions are being evaluated",
            (_, StepStage::Sleeping) => "it sleeps",
            (_, StepStage::AwaitingSignal) => "it waits for a signal",
            (_, StepStage::AwaitingEvent(_)) => {
                let kind = definition.event().map_or("", |event| &event.kind);
                return Ok(format!("it waits for an event of type {kind}"));
            }
            (_, StepStage::CheckingSignal) => "its signal is being checked",
            (_, StepStage::Deduplicated) => "it was deduplicated, and waits for the run that holds the key",
            (_, StepStage::Started) => match &definition.action(key.part == StepPart::Undo).kind {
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
        let (names, others) =
            (names.join(", "), (needs.len() - row.needs.ended() as usize).saturating_sub(names.len()));
        Ok(match (names.is_empty(), others) {
            (true, _) => format!("it waits for {others} of its {} needs", needs.len()),
            (false, 0) => format!("it waits for {names}"),
            (false, _) => format!("it waits for {names} and {others} more"),
        })
    }
}
