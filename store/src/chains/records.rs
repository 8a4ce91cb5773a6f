//! Reads the record of a step or an item as it is now: after its run's undos, and after whatever a caller has retried
//! or settled since. A row from below level 18 gets a record from its runs.

use campanile_model::{
    CompiledStep, EventKey, Json, NumberedStep, Phase, Run, RunId, RunState, StepHistory, StepKey, StepRecord, StepRow,
    StepStage, StepState, WorkRecord, WorkState, WorkflowRun,
};

use super::reader::Chains;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, RunBlob, StepValue};

/// The [`WorkRecord::since`] of a result that has come after its workflow run ended.
pub(crate) const NEXT_RUN: RunId = RunId(u64::MAX);

/// What a chain knows about a step or an item.
#[derive(Debug, Default)]
pub struct Recorded {
    /// A row that has not started, with the record.
    pub row: StepRow,
    /// The newest run of its child workflow.
    pub child: Option<Box<WorkflowRun>>,
    /// The output, if a caller's retry has made it. Any other is stored with the step.
    pub output: Option<Json>,
    /// The inputs of the work and of its undo, if they are in doubt and are not a payload of the workflow.
    pub(crate) sent: Option<Json>,
    pub(crate) undo_sent: Option<Json>,
    /// For a result that is undone: the run and the `dedup` key that it had, and the events that it took.
    pub(crate) freed_key: Option<(RunId, String)>,
    pub(crate) spent_events: Vec<u64>,
}

impl Recorded {
    pub(super) fn drop_result(&mut self) {
        self.spent_events = self.child.take().map(|child| child.events.taken).unwrap_or_default();
        self.row.drop_result();
    }
}

/// A piece of work as the newest of its runs has left it.
#[derive(Default)]
struct Latest {
    work: WorkRecord,
    sent: Option<Json>,
    /// A caller's retry that has ended.
    retry: Option<Run>,
}

impl Chains<'_> {
    /// Reads the record of the step or item that has this key and row.
    pub fn recorded(
        self,
        run: &WorkflowRun,
        step: &CompiledStep,
        key: StepKey,
        row: &StepRow,
    ) -> StoreResult<Recorded> {
        let mut record = row.carried_record(step);
        record.stands |= row.history.is_settled && row.work.state == WorkState::Made;
        let Latest { mut work, sent, retry } = self.latest(run, key, row, record.latest.filter(|_| !record.stands))?;
        let mut output = None;
        if let Some(retry) = retry.filter(|retry| retry.state == RunState::Succeeded) {
            output = schema::run_blob(self.0, retry.id, RunBlob::Output)?;
            record.output_bytes = output.as_ref().map_or(0, |output| output.len() as u32);
            record.stands = true;
            record.run = Some(retry.id);
            record.latest = Some(retry.id);
            work.since = Some(NEXT_RUN);
        }
        let mut history = StepHistory { is_settled: false, undoes_first: false, is_resent: false, ..row.history };
        if step.signal().is_some() && row.signalled_by.is_some() && row.stage.state() == StepState::Failed {
            history.was_rejected = true;
        }
        if step.event().is_some() && record.stands {
            history.event = history.event.or(row.events.last().copied());
        }
        history.item = key.item_index().or(history.item);
        let events = row.events.clone();
        let mut found = Recorded {
            row: StepRow { record, work, history, events, ..StepRow::default() },
            output,
            sent,
            ..Recorded::default()
        };
        self.add_child(&mut found)?;
        self.add_undo(run, step, key, &mut found)?;
        Ok(found)
    }

    /// Reads the work of a row. `task_run` is the run of its task, which a caller may have retried.
    fn latest(self, run: &WorkflowRun, key: StepKey, row: &StepRow, task_run: Option<RunId>) -> StoreResult<Latest> {
        let mut found = Latest { work: row.work, ..Latest::default() };
        if !run.has_records() && row.work == WorkRecord::default() {
            self.add_unrecorded(run, row, &mut found)?;
        } else if row.work.is_in_doubt() {
            found.sent = schema::step_value(self.0, run.id, key, StepValue::Sent)?;
        }
        let newest = task_run.map(|run| self.newest(run)).transpose()?.and_then(|(_, newest)| newest);
        if let Some(retry) = newest.filter(|newest| Some(newest.id) != task_run && newest.step().is_none()) {
            self.add_run(&retry, &mut found)?;
            found.retry = Some(retry);
        }
        Ok(found)
    }

    /// Makes the record of a row from below level 18.
    fn add_unrecorded(self, run: &WorkflowRun, row: &StepRow, found: &mut Latest) -> StoreResult<()> {
        let Some(id) = row.run.or(row.record.run).or(row.record.latest).or(row.stands().then_some(run.id)) else {
            return Ok(());
        };
        let own = lookups::run(self.0, id)?.filter(|own| own.id != run.id);
        let maker = own.as_ref().and_then(Run::for_step).filter(|_| !row.record.is_shared).map_or(run.id, |(id, _)| id);
        let state = if row.is_unknown { WorkState::InDoubt } else { WorkState::NotMade };
        found.work = WorkRecord { state, id: None, input: row.record.event_key, run: Some(maker), since: Some(maker) };
        match own {
            _ if row.stands() => found.work.state = WorkState::Made,
            Some(own) => self.add_run(&own, found)?,
            None => {}
        }
        Ok(())
    }

    fn add_run(self, run: &Run, found: &mut Latest) -> StoreResult<()> {
        let input = lookups::own_payload(self.0, run)?;
        let work = &mut found.work;
        work.state = match run.work_state() {
            _ if !run.state.is_finished() => WorkState::InDoubt,
            WorkState::NotMade if run.is_workflow() => work.state,
            state => state,
        };
        work.id = (!run.is_workflow()).then(|| run.work_id());
        work.input = Some(EventKey::of(input.as_ref()));
        found.sent = input.filter(|_| work.is_in_doubt());
        Ok(())
    }

    /// Adds what only the newest run of a step's task knows.
    fn add_child(self, found: &mut Recorded) -> StoreResult<()> {
        let StepRow { record, work, history, .. } = &mut found.row;
        let Some(latest) = record.latest else { return Ok(()) };
        if record.is_shared && schema::finished_run(self.0, latest)?.is_some_and(|run| run.details.is_undone) {
            found.drop_result();
            return Ok(());
        }
        record.holds_latest = self.workflow(latest)?.is_some();
        if !record.holds_latest || (record.is_shared && record.stands) {
            return Ok(());
        }
        let Some(child) = self.workflow(self.newest(latest)?.0)? else { return Ok(()) };
        history.is_dependent |= child.recovery.is_dependent || child.graph.has_signals;
        // Once the child has begun to undo its results, only its own chain knows which of them stand.
        record.stands &= !child.only_undoes();
        let payload = schema::run_blob(self.0, latest, RunBlob::Payload)?;
        let has_succeeded = schema::finished_run(self.0, latest)?.is_some_and(|run| run.state == RunState::Succeeded);
        // No input has this hash, so a child that has failed since it made the result is continued.
        work.input = Some(if record.stands && !has_succeeded { EventKey(1) } else { EventKey::of(payload.as_ref()) });
        if !record.stands {
            work.state = if self.doubts(&child)? > 0 { WorkState::InDoubt } else { WorkState::NotMade };
        }
        found.child = Some(Box::new(child));
        found.sent = None;
        Ok(())
    }

    fn add_undo(self, run: &WorkflowRun, step: &CompiledStep, key: StepKey, found: &mut Recorded) -> StoreResult<()> {
        if step.undo.is_none() || !found.row.is_undoable() {
            return Ok(());
        }
        let is_shared = step.undoes_items_at_once();
        let (undo, task_run, sent) = self.undo_of(run, if is_shared { StepKey::whole(key.step) } else { key })?;
        if is_shared && !undo.covers(&found.row.work) {
            found.row.history.undo = WorkRecord::default();
        } else if undo.state == WorkState::Made {
            found.freed_key = found.row.record.latest.zip(found.row.record.dedup.clone());
            found.drop_result();
        } else {
            found.row.history.undo = undo;
            (found.row.record.undo_run, found.undo_sent) = if is_shared { (None, None) } else { (task_run, sent) };
        }
        Ok(())
    }

    /// Reads the record of the undo of a step or an item, the run of its task, and its input if it is in doubt.
    pub(crate) fn undo_of(
        self,
        run: &WorkflowRun,
        key: StepKey,
    ) -> StoreResult<(WorkRecord, Option<RunId>, Option<Json>)> {
        let mut undo = schema::step_row(self.0, run.id, key.own_undo())?;
        if undo.stage.state() == StepState::Succeeded {
            let since = undo.work.since.or(Some(run.id));
            return Ok((WorkRecord { state: WorkState::Made, since, ..undo.work }, None, None));
        }
        if undo.stage == StepStage::Waiting {
            let result = schema::step_row(self.0, run.id, key)?;
            undo.work = result.history.undo;
            undo.record = StepRecord { latest: result.record.undo_run, ..StepRecord::default() };
        }
        let Latest { work, sent, .. } = self.latest(run, key.own_undo(), &undo, undo.record.latest)?;
        Ok((work, undo.record.latest, sent))
    }

    /// Reads the records of a step, or of its items.
    pub fn records(self, run: &WorkflowRun, step: NumberedStep<'_>) -> StoreResult<Vec<(StepKey, Recorded)>> {
        let key = StepKey::whole(step.number);
        let whole = schema::step_row(self.0, run.id, key)?;
        if step.for_each.is_none() {
            return Ok(vec![(key, self.recorded(run, &step, key, &whole)?)]);
        }
        let read = |key| Ok((key, self.recorded(run, &step, key, &schema::step_row(self.0, run.id, key)?)?));
        (0..whole.item_rows()).map(|position| read(whole.item_key(step.number, position))).collect()
    }

    /// Returns how many pieces of a workflow run's work are in doubt. One that has not ended counts as one.
    pub fn doubts(self, run: &WorkflowRun) -> StoreResult<u32> {
        match run.has_records() {
            _ if run.phase < Phase::Done => Ok(1),
            true => Ok(run.recovery.in_doubt),
            false => (0..run.graph.steps).map(|step| self.doubts_of(run, step)).sum(),
        }
    }

    /// Counts the pieces in doubt among a step, its items, their undos and their child workflows.
    pub(crate) fn doubts_of(self, run: &WorkflowRun, number: u32) -> StoreResult<u32> {
        let step = schema::compiled_step(self.0, run.version(), number)?;
        let mut count = 0;
        let mut undos = 0;
        for (_, Recorded { row, child, .. }) in self.records(run, step.numbered(number))? {
            count += child.map_or(Ok(row.work.is_in_doubt().into()), |child| self.doubts(&child))?;
            undos += u32::from(row.history.undo.is_in_doubt());
        }
        Ok(count + if step.undoes_items_at_once() { undos.min(1) } else { undos })
    }
}
