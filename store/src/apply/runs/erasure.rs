//! Erases what users have given to finished runs, and what their work has returned. The runs themselves stay.
//!
//! A run is marked before any of its steps is erased, so that no retry continues from half of them.

use campanile_model::{
    ERASURE_STEP, Erasure, Json, Millis, Origin, Reply, Run, RunId, StepRow, TaskState, TaskStatus, limits,
};
use campanile_seam::{planted, sometimes};

use crate::apply::context::{Apply, ApplyError, ApplyResult};
use crate::chains::Chains;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, ErasableRow, RunBlob};
use crate::{erasure, lookups};

/// What a run's own rows count as.
const RUN_ROWS: usize = 4;

/// What is left of the rows and bytes that one command may go through.
struct Budget {
    rows: usize,
    bytes: usize,
}

impl Budget {
    fn spend(&mut self, rows: usize, bytes: usize) {
        self.rows = self.rows.saturating_sub(rows);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    fn is_spent(&self) -> bool {
        self.rows == 0 || self.bytes == 0
    }
}

impl Apply<'_> {
    /// Applies `EraseRuns`. Ignores the runs of other namespaces.
    pub fn erase_runs(&mut self, namespace: &str, cancel: &[RunId], erase: &[RunId]) -> ApplyResult {
        self.check_namespace(namespace)?;
        for id in cancel {
            // The run may have ended since it was selected.
            if let Err(failed @ ApplyError::Failed(_)) = self.cancel_run(namespace, *id) {
                return Err(failed);
            }
        }
        let mut budget = Budget { rows: ERASURE_STEP, bytes: limits::COPIED_BYTES };
        let mut done = 0;
        for id in erase {
            if budget.is_spent() || !self.erase_run(namespace, *id, &mut budget)? {
                break;
            }
            done += 1;
        }
        if !erase.is_empty() {
            self.emit(Effect::RunsErased);
        }
        Ok(Reply::Lines { done })
    }

    /// Returns false if steps are left for another command.
    fn erase_run(&mut self, namespace: &str, id: RunId, budget: &mut Budget) -> ApplyResult<bool> {
        budget.spend(RUN_ROWS, 0);
        let Some(mut run) = schema::finished_run(&self.read(), id)? else { return Ok(true) };
        let task = schema::required_task(&self.read(), run.task)?;
        let cursor = match run.details.erasure.take() {
            _ if task.namespace != namespace => return Ok(true),
            Some(Erasure::Done) => return Ok(true),
            Some(Erasure::Steps(cursor)) => cursor,
            None if erasure::obstacle(&self.read(), &run, namespace)?.is_some() => return Ok(true),
            None => {
                self.erase_own_data(&mut run, &task)?;
                self.erase_copied_payload(&run, &task, budget)?;
                Vec::new()
            }
        };
        let next = if run.is_workflow() {
            self.erase_workflow(id, &cursor, budget)?
        } else {
            self.erase_journal(&run, &cursor, budget)?
        };
        let is_done = next.is_none();
        run.details.erasure = Some(next.map_or(Erasure::Done, Erasure::Steps));
        schema::put_finished_run(self.overlay, &run);
        Ok(is_done)
    }

    /// Erases a run's errors and blobs. It stops being a dead letter, because it cannot be replayed.
    fn erase_own_data(&mut self, run: &mut Run, task: &TaskState) -> StoreResult<()> {
        sometimes!(RunErased);
        if task.status == TaskStatus::Finished && self.may_expire(task) && self.is_kept_failure(run, task)? {
            self.arm_expiry(task.id, Millis(0));
        }
        self.remove_dead_letter(run, &task.namespace)?;
        // Without a payload of its own, the run would show that of its task.
        run.own_payload = true;
        schema::put_run_blob(self.overlay, run.id, RunBlob::Payload, &Json::null());
        let details = &mut *run.details;
        let blobs = [
            (RunBlob::Stack, std::mem::take(&mut details.has_stack)),
            (RunBlob::OutputTail, std::mem::take(&mut details.has_output_tail)),
            (RunBlob::Progress, std::mem::take(&mut details.has_progress_data)),
            (RunBlob::Output, run.may_have_output() && !planted!(OutputSurvivesErasure)),
        ];
        for (kind, _) in blobs.into_iter().filter(|(_, may_exist)| *may_exist) {
            schema::delete_run_blob(self.overlay, run.id, kind);
        }
        run.details.error.iter_mut().for_each(String::clear);
        run.attempts.iter_mut().for_each(|attempt| attempt.error.clear());
        Ok(())
    }

    /// Erases the payload of an unnamed one-time task that has fired the run. For a part, a callback or a missing
    /// successor, that is a copy of another run's data.
    fn erase_copied_payload(&mut self, run: &Run, task: &TaskState, budget: &mut Budget) -> ApplyResult<()> {
        if !(task.one_shot && task.name.is_empty() && run.origin == Origin::Schedule) || run.owned_step().is_some() {
            return Ok(());
        }
        for version in task.version.saturating_sub(limits::VERSIONS_MAX)..=task.version {
            if let Some(mut spec) = schema::spec(&self.read(), task.id, version)?
                && let Some(payload) = spec.payload.take()
            {
                budget.spend(1, payload.len());
                schema::put_spec(self.overlay, task.id, version, &spec);
                self.recompile_workflow((task.id, version), &spec)?;
            }
        }
        Ok(())
    }

    /// Erases the steps of a workflow run that come after a key. Returns the last key, if more may follow.
    fn erase_workflow(&mut self, id: RunId, after: &[u8], budget: &mut Budget) -> StoreResult<Option<Vec<u8>>> {
        if let Some(mut workflow) = schema::workflow_run(&self.read(), id)? {
            workflow.error.clear();
            workflow.undo_error.clear();
            workflow.rejection.clear();
            schema::put_workflow_run(self.overlay, &workflow);
        }
        let mut rows = Vec::new();
        for row in schema::erasable_step_rows(&self.read(), id, after) {
            let (key, bytes, row) = row?;
            rows.push((key, row));
            budget.spend(1, bytes);
            if budget.is_spent() {
                break;
            }
        }
        let last = rows.last().map(|(key, _)| key.clone()).filter(|_| budget.is_spent());
        for (key, row) in rows {
            match row {
                ErasableRow::Step(step, row) => schema::put_step_row(self.overlay, id, step, &erased_step(*row)),
                ErasableRow::Value => self.overlay.delete(schema::STEPS, key),
                ErasableRow::Other => {}
            }
        }
        Ok(last)
    }

    /// Erases a function's steps from a position on. Returns the next position, if there is one. A journal goes with the
    /// newest of its runs, which a retry would continue.
    fn erase_journal(&mut self, run: &Run, from: &[u8], budget: &mut Budget) -> StoreResult<Option<Vec<u8>>> {
        let Some(mut journal) = Chains(&self.read()).journal(run)? else { return Ok(None) };
        if journal.run != run.id && lookups::run(&self.read(), journal.run)?.is_some() {
            return Ok(None);
        }
        let mut position = from.try_into().map_or(0, u32::from_be_bytes);
        while position < journal.rows && !budget.is_spent() {
            let row = schema::journal_row(&self.read(), journal.id, position)?;
            budget.spend(1, row.bytes() as usize);
            self.replace_row(&mut journal, Some(&row), &row.erased());
            position += 1;
        }
        schema::put_journal(self.overlay, &journal);
        Ok((position < journal.rows).then(|| position.to_be_bytes().to_vec()))
    }
}

fn erased_step(mut row: StepRow) -> StepRow {
    row.detail.clear();
    row.comment.clear();
    row.output_bytes = 0;
    row.record.output_bytes = 0;
    row.items.iter_mut().for_each(|items| items.output_bytes = 0);
    row
}

#[cfg(test)]
#[path = "erasure_tests.rs"]
mod tests;
