//! How the record in a [`StepRow`] changes, and which combinations of its fields are legal.
//!
//! A row has fields from three feature levels, and their bytes are frozen. A run uses those of the level at which it began:
//!
//! | Level | Fields | What a retry knows |
//! |---|---|---|
//! | 16 | `resumes` | The rows of the one run before it |
//! | 17 | `record`, `is_unknown` | Which results stand, from any run of the chain |
//! | 18 and later | Also `work` and `history` | The id, the input and the state of each piece of work |
//!
//! From level 18 on, a piece of work is in one of these states. [`StepRow::contradiction`] checks that.
//!
//! | State | `work.state` | `record.stands` | `is_unknown` | Reached by |
//! |---|---|---|---|---|
//! | Not made | `NotMade` or `Refused` | No | No | [`StepRow::record_outcome`], [`StepRow::settle`] |
//! | In doubt | `InDoubt` | No | If this run has sent it | [`StepRow::record_outcome`] |
//! | Made in this run | `Made` | No | No | [`StepRow::record_success`] |
//! | Made earlier | Any but `Undone` | Yes | No | [`StepRow::carried_record`], [`StepRow::take_result_back`] |
//! | Undone or given up | `Undone` | No | No | [`StepRow::drop_result`] |
//!
//! A step whose child workflow goes on is the exception: its earlier result may stand while the child is in doubt.

use super::compiled::CompiledStep;
use super::record::{StepHistory, WorkRecord, WorkState};
use super::step::{StepRecord, StepRow, StepState};
use crate::{Level, Rule};
use crate::{OccurrenceId, RunId};

impl StepRow {
    /// Returns whether the work may have had its effect, although it did not succeed.
    pub fn is_in_doubt(&self) -> bool {
        self.is_unknown || self.work.is_in_doubt()
    }

    /// Records what the work's run has ended with. Work that was in doubt keeps the id that it had.
    pub fn record_outcome(&mut self, state: WorkState, id: Option<OccurrenceId>) {
        if !self.work.is_in_doubt() {
            self.work.id = id;
        }
        self.work.state = state;
        self.is_unknown = self.work.is_in_doubt();
    }

    pub fn record_success(&mut self, run: RunId) {
        self.work.state = WorkState::Made;
        self.work.since = Some(run);
        self.history.was_rejected = false;
    }

    /// Records a person's word on the work.
    pub fn settle(&mut self, work: WorkRecord) {
        self.work = work;
        self.is_unknown = false;
        self.history.is_settled = true;
    }

    /// Lets an undone result stand again, because a person has asked to keep it.
    pub fn take_result_back(&mut self) {
        self.record.stands = true;
        self.work.state = WorkState::Made;
    }

    /// Returns the record that a retry takes over from this row of `step`, as it was before any undo.
    pub fn carried_record(&self, step: &CompiledStep) -> StepRecord {
        let record = &self.record;
        let has_succeeded = self.stage.state() == StepState::Succeeded;
        StepRecord {
            stands: self.stands(),
            output_bytes: if has_succeeded { self.output_bytes } else { record.output_bytes },
            run: self.run.filter(|_| has_succeeded).or(record.run),
            // A row from below level 17 has no record, and a step that was stopped has not seen the end of its run.
            latest: record.latest.or(self.run.filter(|_| step.task().is_some() && !self.owns_run)),
            holds_latest: false,
            ..record.clone()
        }
    }

    /// Gives up the result. Its output stays for the undos of other steps. The caller releases a child workflow.
    pub fn drop_result(&mut self) {
        self.record = StepRecord { output_bytes: self.record.output_bytes, ..StepRecord::default() };
        self.work = WorkRecord { state: WorkState::Undone, id: None, ..self.work };
        let StepHistory { newest_before, event, item, is_unneeded, .. } = self.history;
        self.history = StepHistory { newest_before, event, item, is_unneeded, ..StepHistory::default() };
    }

    /// Returns whether a retry needs the record of an item.
    pub fn is_worth_carrying(&self, step: &CompiledStep, level: Level) -> bool {
        let may_keep_failure = level.has(Rule::GuardedResults) && step.tolerates_failures() && self.has_failed();
        self.stands() || self.record.latest.is_some() || self.work.may_be_resent() || may_keep_failure
    }

    /// Returns whether the work was tried, and has had no result since.
    pub fn has_failed(&self) -> bool {
        !self.stands() && self.work.run.is_some() && self.work.state != WorkState::Undone
    }

    /// Returns the error of a step that keeps the failure of this row, or of a run before it.
    pub fn kept_error(&self) -> &str {
        if self.stage.state() == StepState::Failed { &self.detail } else { "it failed in an earlier run" }
    }

    /// Says how the fields contradict each other, if they do. `has_records` is [`crate::WorkflowRun::has_records`].
    pub fn contradiction(&self, has_records: bool) -> Option<&'static str> {
        let Self { record, work, history, .. } = self;
        let is_child = record.holds_latest;
        let contradictions = [
            (is_child && record.latest.is_none(), "it holds no run"),
            (has_records && self.resumes.is_some(), "it has a field of level 16"),
            (record.stands && work.state == WorkState::Undone, "its result stands, and is undone"),
            (record.stands && work.is_in_doubt() && !is_child, "its result stands, and is in doubt"),
            (history.undoes_first && !record.stands && !is_child, "it is to be undone first, and has no result"),
        ];
        contradictions.into_iter().find(|(is_so, _)| *is_so).map(|(_, why)| why)
    }
}
