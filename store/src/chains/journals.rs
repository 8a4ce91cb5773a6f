//! Reads the journal that the runs of a durable function share.

use campanile_model::{
    Journal, JournalRow, Json, Level, Rule, Run, RunId, RunState, StepsReply, TaskSpec, WorkState, limits,
};

use super::reader::Chains;
use crate::error::StoreResult;
use crate::{lookups, schema};

impl<'a> Chains<'a> {
    /// Returns a run's journal, unless retention has begun to remove it.
    pub fn journal(self, run: &Run) -> StoreResult<Option<Journal>> {
        Ok(self.stored_journal(run)?.filter(|journal| !journal.is_being_removed()))
    }

    pub(crate) fn stored_journal(self, run: &Run) -> StoreResult<Option<Journal>> {
        run.details.journal.map_or(Ok(None), |link| schema::journal(self.0, link.id))
    }

    /// Returns the run that a signal to `id` is for: the newest that continues the same function, or else `id`.
    pub fn signalled_run(self, id: RunId, namespace: &str, level: Level) -> StoreResult<RunId> {
        if !level.has(Rule::JournalSignals) {
            return Ok(id);
        }
        let run = lookups::run(self.0, id)?;
        // Retention may have removed the first run of a journal.
        let link = run.as_ref().and_then(|run| run.details.journal).map_or(id, |link| link.id);
        if let Some(journal) = schema::journal(self.0, link)? {
            return Ok(if journal.namespace == namespace && !journal.is_being_removed() { journal.run } else { id });
        }
        // A run that has failed before its first step has no journal, but its retry has the same keys.
        let Some(run) = run.filter(|run| run.details.retried_as.is_some()) else { return Ok(id) };
        let Some(newest) = self.newest(id)?.1.filter(|newest| newest.work_id() == run.work_id()) else { return Ok(id) };
        let is_visible = schema::required_task(self.0, newest.task)?.namespace == namespace;
        Ok(if is_visible && self.is_function(&newest, level)? { newest.id } else { id })
    }

    /// Iterates over a journal's rows from a position on.
    pub fn rows(self, journal: &Journal, from: u32) -> impl Iterator<Item = StoreResult<JournalRow>> + use<'a> {
        let id = journal.id;
        (from..journal.rows).map(move |position| schema::journal_row(self.0, id, position))
    }

    pub fn find_row(self, journal: &Journal, name: &str) -> StoreResult<Option<JournalRow>> {
        schema::find_journal_row(self.0, journal.id, name)
    }

    /// Returns the sleep or the wait that is open, or the first open call.
    pub fn first_open(self, journal: &Journal) -> StoreResult<Option<JournalRow>> {
        journal.open.first().map(|position| schema::journal_row(self.0, journal.id, *position)).transpose()
    }

    pub(crate) fn has_open_steps(self, run: &Run) -> StoreResult<bool> {
        Ok(self.journal(run)?.is_some_and(|journal| journal.run == run.id && !journal.open.is_empty()))
    }

    /// Returns whether a function has ended halfway: steps have had their effects, and its code could not take them back.
    pub(crate) fn was_interrupted(self, run: &Run) -> StoreResult<bool> {
        let may_be = run.work_state() != WorkState::Made && !run.has_given_up();
        Ok(may_be && self.journal(run)?.is_some_and(|journal| journal.effects > 0))
    }

    /// Returns the step with which a run waits for a signal.
    pub fn open_wait(self, run: &Run) -> StoreResult<Option<JournalRow>> {
        let open = self.journal(run)?.map(|journal| self.first_open(&journal)).transpose()?.flatten();
        Ok(open.filter(|row| row.awaits_signal() && row.run == run.id && !run.state.is_finished()))
    }

    /// Returns the definition that a run's task has now. It says what is durable, because old runs meet new code.
    pub(crate) fn current_spec(self, run: &Run) -> StoreResult<TaskSpec> {
        schema::required_spec(self.0, run.task, schema::required_task(self.0, run.task)?.version)
    }

    /// Returns whether a run has a journal, or may begin one.
    pub fn is_function(self, run: &Run, level: Level) -> StoreResult<bool> {
        let may_be = level.has(Rule::Functions) && run.work.is_some() && run.is_listed();
        Ok(run.details.journal.is_some() || (may_be && self.current_spec(run)?.durable.is_some()))
    }

    /// Returns a run's own payload, or else that of its version.
    pub fn payload(self, run: &Run) -> StoreResult<Option<Json>> {
        Ok(match lookups::own_payload(self.0, run)? {
            None => schema::spec(self.0, run.task, run.version)?.and_then(|spec| spec.payload),
            own => own,
        })
    }

    /// Returns a run and the workflow runs and durable functions above it, nearest first.
    pub fn with_ancestors(self, run: Run) -> StoreResult<Vec<Run>> {
        let mut runs = Vec::new();
        let mut next = Some(run);
        // The deepest function may call the deepest workflow.
        while let Some(run) = next.filter(|_| runs.len() <= 2 * limits::WORKFLOW_DEPTH + 1) {
            next = run.started_by().map(|id| lookups::run(self.0, id)).transpose()?.flatten();
            runs.push(run);
        }
        Ok(runs)
    }

    /// Returns whether retention must keep a run, because the retry of a run above it would continue it.
    pub(crate) fn may_be_continued(self, run: &Run, level: Level) -> StoreResult<bool> {
        let has_parts = run.shards().is_some() && level.has(Rule::PartsStayForRetries);
        let has_records = has_parts || run.details.journal.is_some();
        Ok(match (&run.details.called_by, run.for_step().filter(|_| has_records)) {
            _ if run.state == RunState::Succeeded => false,
            (Some(link), _) => schema::journal(self.0, link.journal)?.is_some(),
            (None, Some((workflow, _))) => self.newest(workflow)?.1.is_some(),
            (None, None) => false,
        })
    }

    /// Builds the reply to the worker that holds a run.
    pub fn steps_reply(
        self,
        run: &Run,
        journal: &Journal,
        rows: Vec<JournalRow>,
        level: Level,
    ) -> StoreResult<StepsReply> {
        let max_attempts = schema::required_spec(self.0, run.task, run.version)?.retry.max_attempts;
        Ok(StepsReply {
            rows,
            refusal: None,
            attempts_left: max_attempts.saturating_sub(run.counted_attempts()),
            is_full: journal.has_reached(1, level),
            is_cancelled: run.is_stopping(),
            is_in_doubt: run.work_state() == WorkState::InDoubt,
        })
    }
}
