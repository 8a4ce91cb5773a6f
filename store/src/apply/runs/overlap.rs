//! The overlap policy: whether a new run starts, is buffered or is skipped, and what becomes of buffered runs.
//!
//! A task that tracks its runs lists the live ones in log order. Buffered runs (`overlap: buffer_*`) are always at the
//! end of that list, because a run starts at once only if none is buffered.

use campanile_model::{
    Millis, Origin, Overlap, Reason, Rule, Run, RunId, RunState, TaskState, TaskStatus, Token, limits,
};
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
    /// Returns the policy that a submitted job meets. Nothing would repeat a job that was skipped, so it waits.
    pub fn overlap_of_jobs(&self, overlap: Overlap) -> Overlap {
        match overlap {
            Overlap::Skip if self.level().has(Rule::JobsWaitUnderSkip) => Overlap::BufferAll,
            _ => overlap,
        }
    }

    /// Applies the overlap policy before a new run is created. The policy may cancel live runs. `is_job` is false for
    /// an occurrence, an event's run, and a run that another waits for.
    pub fn apply_overlap(
        &mut self,
        task: &mut TaskState,
        origin: Origin,
        is_job: bool,
    ) -> StoreResult<OverlapDecision> {
        if task.live.is_empty() || lookups::only_holds_runs(&self.read(), self.level(), task)? {
            return Ok(OverlapDecision::StartNow);
        }
        let overlap = if is_job { self.overlap_of_jobs(task.overlap) } else { task.overlap };
        let starts_beside = overlap == Overlap::Skip && matches!(origin, Origin::Manual(_));
        if self.backfill_delay(task)? > 0 && !starts_beside {
            return Ok(OverlapDecision::Buffer);
        }
        Ok(match overlap {
            Overlap::Allow => OverlapDecision::StartNow,
            Overlap::Skip if !starts_beside => OverlapDecision::Skip(Reason::Overlap),
            Overlap::Skip if self.has_runs_behind_backfill(task)? => OverlapDecision::Buffer,
            Overlap::Skip => OverlapDecision::StartNow,
            Overlap::BufferOne => {
                // Several runs wait only after a change of the policy, which must not discard them.
                self.cancel_buffered_runs(task, if self.level().has(Rule::BufferedRunsStay) { 1 } else { u32::MAX })?;
                OverlapDecision::Buffer
            }
            Overlap::BufferAll if self.buffer_is_full(task)? => {
                sometimes!(BufferFull);
                OverlapDecision::Skip(Reason::BufferFull)
            }
            Overlap::BufferAll => OverlapDecision::Buffer,
            Overlap::CancelOther => {
                // A run stays live until it has stopped and cleaned up, unless too many already do.
                let has_room = task.live.len() < knob!(TrackedRuns, limits::TRACKED_RUNS);
                for id in std::mem::take(&mut task.live) {
                    let run = schema::required_live_run(&self.read(), id)?;
                    if has_room && (self.cancel_workflow(&run, None) || self.stop_permit_holder(&run, task)) {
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
        let may_wait = task.history.backfills > 0 && can_track_run(task) && !self.level().has(Rule::JobsWaitUnderSkip);
        let last = task.live.last().filter(|_| may_wait);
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

    /// Cancels at most `max` of the task's buffered runs, newest first, and returns their number.
    fn cancel_buffered_runs(&mut self, task: &mut TaskState, max: u32) -> StoreResult<u32> {
        let mut cancelled = 0;
        while let Some(id) = task.live.last().filter(|_| cancelled < max) {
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

    /// Below level 20, cancels the buffered runs that a schedule has fired, because their task is changed, paused or
    /// deleted. Returns their number.
    pub fn cancel_buffered_occurrences(&mut self, task: &mut TaskState) -> StoreResult<u32> {
        if self.level().has(Rule::BufferedRunsStay) {
            return Ok(0);
        }
        if !self.level().has(Rule::Jobs) {
            return self.cancel_buffered_runs(task, u32::MAX);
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

    pub fn has_buffered_runs(&self, task: &TaskState) -> StoreResult<bool> {
        let last = task.live.last().filter(|_| self.level().has(Rule::BufferedRunsStay));
        last.map_or(Ok(false), |last| Ok(schema::required_live_run(&self.read(), *last)?.is_buffered()))
    }

    /// Adds a new run to the task's live runs, if the task lists them. Buffered runs stay at the end.
    pub(super) fn track_run(&self, task: &mut TaskState, id: RunId, is_buffered: bool) -> StoreResult<()> {
        let must_track = is_buffered && self.overlap_of_jobs(task.overlap) == Overlap::BufferAll;
        if !task.tracks_runs() || !(must_track || can_track_run(task)) {
            return Ok(());
        }
        let may_pass = !is_buffered && self.level().has(Rule::BufferedRunsStay);
        let passed = if may_pass { self.buffered_runs(task)?.len() } else { 0 };
        task.live.insert(task.live.len() - passed, id);
        Ok(())
    }

    /// Starts the first buffered run if no other run is live. In a pause, jobs pass the scheduled runs.
    pub fn start_next_buffered_run(&mut self, task: &mut TaskState) -> StoreResult<()> {
        let is_paused = task.status == TaskStatus::Paused && self.level().has(Rule::BufferedRunsStay);
        for position in 0..task.live.len() {
            let run = schema::required_live_run(&self.read(), task.live[position])?;
            if !run.is_buffered() {
                break;
            }
            if !(is_paused && run.origin == Origin::Schedule) {
                task.live[..=position].rotate_right(1);
                let token = Token::at(self.next_log_position());
                return self.start_attempt(run, token);
            }
        }
        Ok(())
    }
}
