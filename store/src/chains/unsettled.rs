//! Lists the work that a finished workflow run has left in doubt, and the undos that it owes.

use campanile_model::api::UnsettledWork;
use campanile_model::{RunState, WorkRecord, WorkflowRun};

use super::reader::Chains;
use super::records::Recorded;
use crate::error::StoreResult;
use crate::schema;

impl Chains<'_> {
    /// Returns at most `max` pieces, also of child workflows.
    pub fn unsettled(self, run: &WorkflowRun, max: usize) -> StoreResult<Vec<UnsettledWork>> {
        let mut found = Vec::new();
        self.add_unsettled(run, false, max, &mut found)?;
        found.truncate(max);
        Ok(found)
    }

    /// Returns all pieces that a retry from `undo` would meet, also if the run does not owe those undos.
    pub fn to_undo(self, run: &WorkflowRun) -> StoreResult<Vec<UnsettledWork>> {
        let mut found = Vec::new();
        self.add_unsettled(run, run.outcome != Some(RunState::Succeeded), usize::MAX, &mut found)?;
        Ok(found)
    }

    /// `is_owed` says that the parent has to undo the run's results even if the run has succeeded.
    fn add_unsettled(
        self,
        run: &WorkflowRun,
        is_owed: bool,
        max: usize,
        found: &mut Vec<UnsettledWork>,
    ) -> StoreResult<()> {
        let is_owed = is_owed || run.must_undo();
        for number in 0..run.graph.steps {
            let step = schema::compiled_step(self.0, run.version(), number)?;
            let piece = |item, undo, work: WorkRecord| {
                let mut piece = UnsettledWork::default();
                piece.run = run.id;
                piece.step = step.name.clone();
                piece.item = item;
                piece.undo = undo;
                piece.in_doubt = work.is_in_doubt();
                piece.work_id = work.id;
                piece
            };
            let mut undo_of_all = None;
            for (_, Recorded { row, child, .. }) in self.records(run, step.numbered(number))? {
                if found.len() >= max {
                    return Ok(());
                }
                let is_owed = is_owed && row.record.is_own();
                let has_undo = row.stands() && step.undo.is_some();
                match child {
                    Some(child) => self.add_unsettled(&child, is_owed && !has_undo, max, found)?,
                    None => found.extend(row.work.is_in_doubt().then(|| piece(row.history.item, false, row.work))),
                }
                if is_owed && has_undo && step.undoes_items_at_once() {
                    undo_of_all = undo_of_all.filter(WorkRecord::is_in_doubt).or(Some(row.history.undo));
                } else if is_owed && has_undo {
                    found.push(piece(row.history.item, true, row.history.undo));
                }
            }
            found.extend(undo_of_all.map(|undo| piece(None, true, undo)));
        }
        Ok(())
    }
}
