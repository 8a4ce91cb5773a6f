//! The overlap policy: whether a new run starts, is buffered or is skipped, and what becomes of buffered runs.
//!
//! A task that tracks its runs lists the live ones in log order. Buffered runs (`overlap: buffer_*`) are always at the
//! end of that list, because a run starts at once only if none is buffered.

use campanile_model::{Millis, Origin, Overlap, Reason, Rule, Run, RunId, RunState, TaskState, Token, limits};
use campanile_seam::{knob, sometimes};

use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::{lookups, schema};

/// What the overlap policy decides for a new occurrence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::apply) enum OverlapDecision {
    StartNow,
    /// Wait until the live runs have ended.
    Buffer,
    Skip(Reason),
}

/// Whether another run may be added to the task's list of live runs. Only `allow` and `skip` need a cap: the other
/// overlap policies need the complete list, and bound it themselves.
pub(super) fn can_track_run(task: &TaskState) -> bool {
    let needs_full_list = !matches!(task.overlap, Overlap::Allow | Overlap::Skip);
    needs_full_list || task.live.len() < knob!(TrackedRuns, limits::TRACKED_RUNS)
}

impl Apply<'_> {
    /// Applies the overlap policy before a new run is created. The policy may cancel live runs.
    pub fn apply_overlap(&mut self, task: &mut TaskState, origin: Origin) -> StoreResult<OverlapDecision> {
        if task.live.is_empty() {
            return Ok(OverlapDecision::StartNow);
        }
        let starts_beside = task.overlap == Overlap::Skip && matches!(origin, Origin::Manual(_));
        if self.backfill_delay(task)? > 0 && !starts_beside {
            return Ok(OverlapDecision::Buffer);
        }
        Ok(match task.overlap {
            Overlap::Allow => OverlapDecision::StartNow,
            Overlap::Skip if !starts_beside => OverlapDecision::Skip(Reason::Overlap),
            Overlap::Skip if self.has_runs_behind_backfill(task)? => OverlapDecision::Buffer,
            Overlap::Skip => OverlapDecision::StartNow,
            Overlap::BufferOne => {
                self.cancel_buffered_runs(task)?;
                OverlapDecision::Buffer
            }
            Overlap::BufferAll if self.buffer_is_full(task)? => {
                sometimes!(BufferFull);
                OverlapDecision::Skip(Reason::BufferFull)
            }
            Overlap::BufferAll => OverlapDecision::Buffer,
            Overlap::CancelOther => {
                // A workflow run stays live for its undos and `finally` steps, unless too many already do.
                let has_room = task.live.len() < knob!(TrackedRuns, limits::TRACKED_RUNS);
                for id in std::mem::take(&mut task.live) {
                    let run = schema::required_live_run(&self.read(), id)?;
                    if has_room && self.cancel_workflow(&run, None) {
                        task.live.push(id);
                    } else {
                        self.end_run_as_cancelled(run, &task.namespace)?;
                    }
                }
                let awaits_cleanup = !task.live.is_empty() && self.level().has(Rule::OverlapAwaitsCleanup);
                if awaits_cleanup { OverlapDecision::Buffer } else { OverlapDecision::StartNow }
            }
        })
    }

    /// Returns whether runs of a task with `overlap: skip` are buffered, and the list has room for another.
    fn has_runs_behind_backfill(&self, task: &TaskState) -> StoreResult<bool> {
        let last = task.live.last().filter(|_| task.history.backfills > 0 && can_track_run(task));
        last.map_or(Ok(false), |last| Ok(schema::required_live_run(&self.read(), *last)?.is_buffered()))
    }

    /// Whether the task has the maximum number of buffered runs. They are at the end of the list, so one lookup is
    /// enough.
    pub fn buffer_is_full(&self, task: &TaskState) -> StoreResult<bool> {
        let Some(index) = task.live.len().checked_sub(knob!(BufferedRuns, limits::BUFFERED_RUNS)) else {
            return Ok(false);
        };
        let run = schema::required_live_run(&self.read(), task.live[index])?;
        Ok(run.is_buffered())
    }

    /// See [`lookups::live_runs_of`].
    pub fn find_live_runs(&self, task: &TaskState, max: usize) -> StoreResult<Vec<RunId>> {
        lookups::live_runs_of(&self.read(), task, max)
    }

    /// Cancels the task's buffered runs, and returns their number.
    pub fn cancel_buffered_runs(&mut self, task: &mut TaskState) -> StoreResult<u32> {
        let mut cancelled = 0;
        while let Some(id) = task.live.last() {
            let run = schema::required_live_run(&self.read(), *id)?;
            if !run.is_buffered() {
                break;
            }
            task.live.pop();
            self.end_run_as_cancelled(run, &task.namespace)?;
            cancelled += 1;
        }
        Ok(cancelled)
    }

    /// Cancels the buffered runs that a schedule has fired, because their task is changed, paused or deleted. Returns
    /// their number. Jobs and the runs of events stay, because nothing would repeat them.
    pub fn cancel_buffered_occurrences(&mut self, task: &mut TaskState) -> StoreResult<u32> {
        if !self.level().has(Rule::Jobs) {
            return self.cancel_buffered_runs(task);
        }
        let mut cancelled = 0;
        for run in self.buffered_runs(task)?.into_iter().filter(|run| run.origin == Origin::Schedule) {
            task.live.retain(|id| *id != run.id);
            self.end_run_as_cancelled(run, &task.namespace)?;
            cancelled += 1;
        }
        Ok(cancelled)
    }

    /// Lets all buffered runs start, because the task no longer buffers. Timers start them, which bounds this entry.
    pub fn release_buffered_runs(&mut self, task: &mut TaskState) -> StoreResult<()> {
        let runs = self.buffered_runs(task)?;
        if !runs.is_empty() {
            task.live.truncate(knob!(TrackedRuns, limits::TRACKED_RUNS));
        }
        runs.into_iter().try_for_each(|run| self.wait_for_attempt(run, RunState::Pending, Millis(0)))
    }

    /// Returns the task's buffered runs, newest first.
    fn buffered_runs(&self, task: &TaskState) -> StoreResult<Vec<Run>> {
        let runs = task.live.iter().rev().map(|id| schema::required_live_run(&self.read(), *id));
        runs.take_while(|run| run.as_ref().map_or(true, Run::is_buffered)).collect()
    }

    /// Starts the first buffered run if no other run is live.
    pub fn start_next_buffered_run(&mut self, task: &mut TaskState) -> StoreResult<()> {
        let Some(first) = task.live.first() else { return Ok(()) };
        let run = schema::required_live_run(&self.read(), *first)?;
        if run.is_buffered() {
            let token = Token::at(self.next_log_position());
            self.start_attempt(run, token)?;
        }
        Ok(())
    }
}
