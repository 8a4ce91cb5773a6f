//! Tracks the worker workload's queues that have wait queues or rate limits. Records when their runs change stage, and
//! when the concurrency limits of their tasks change. Also records the leases that its claims confirm, in any queue.

use std::collections::BTreeMap;

use campanile_model::{BlockedOn, Command, QueueBinding, QueueStage, Run, RunId, TaskId, TaskState, Timestamp};
use campanile_seam::sim::{Applied, Row};

use crate::history::{Event, RunStage, StageChange, WorkEvent};
use crate::workload::recorder::Recorder;
use crate::workload::workers::{
    BURST_QUEUE, COMBINED_LIMITS_QUEUE, KEY_LIMITED_QUEUES, LIMIT_REMOVAL_QUEUE, NAMESPACE, RATE_QUEUE, REORDER_QUEUE,
};

/// The last recorded stage and priority of each run, and the last recorded concurrency limit of each task.
#[derive(Default)]
pub struct StageTracker {
    stages: BTreeMap<RunId, (RunStage, i8)>,
    limits: BTreeMap<TaskId, u32>,
}

impl StageTracker {
    /// Records the changes that a log entry made.
    pub fn record_changes(&mut self, recorder: &Recorder, applied: &Applied<'_>) {
        for row in &applied.rows {
            if let Row::Run(run) = row
                && is_confirmed_by_claim(run, applied)
            {
                recorder.record(Event::Work(WorkEvent::ConfirmedByClaim { run: run.id, token: run.token }));
            }
            let changed = match row {
                Row::Run(run) => self.stage_change(run, applied.entry.time),
                Row::Task(task) => self.limit_change(task),
                Row::Lapse(_) | Row::Node(_) | Row::TaskDeleted(_) | Row::Detail(_) => None,
            };
            if let Some(event) = changed {
                recorder.record(Event::Work(event));
            }
        }
    }

    fn stage_change(&mut self, run: &Run, at: Timestamp) -> Option<WorkEvent> {
        let work = run.work.as_ref().filter(|work| is_tracked(&work.route))?;
        let (route, to, priority) = (&work.route, stage_of(run), work.route.priority);
        let since = if let QueueStage::Waiting { since } = work.stage { Some(since) } else { None };
        let before = self.stages.insert(run.id, (to, priority));
        // In a wait queue, or in the rate-limited queue, a new priority also counts as a move.
        let is_ranked = to == RunStage::WaitQueue || (to == RunStage::Queue && route.queue == RATE_QUEUE);
        let has_moved = before.is_none_or(|before| before.0 != to || (is_ranked && before.1 != priority));
        has_moved.then(|| {
            WorkEvent::StageChanged(StageChange { run: run.id, queue: route.queue.clone(), priority, at, to, since })
        })
    }

    fn limit_change(&mut self, task: &TaskState) -> Option<WorkEvent> {
        let route = task.route.as_ref().filter(|route| is_tracked(route))?;
        let before = self.limits.get(&task.id).copied();
        // A limit that was removed is recorded as `u32::MAX`.
        let concurrency = task.flow.as_ref().and_then(|flow| flow.concurrency.as_ref());
        let limit = concurrency.map(|concurrency| concurrency.permits()).or(before.map(|_| u32::MAX))?;
        self.limits.insert(task.id, limit);
        (before != Some(limit)).then(|| WorkEvent::TaskLimit { task: task.id, queue: route.queue.clone(), limit })
    }
}

/// Returns whether this entry has granted the run's lease to a claim with `confirm`, and confirmed it.
fn is_confirmed_by_claim(run: &Run, applied: &Applied<'_>) -> bool {
    let Some(lease) = run.lease().filter(|it| it.confirmed && run.token.index() == applied.index) else { return false };
    applied.entry.commands.iter().any(|command| {
        let Command::Claim(claim) = command.inner() else { return false };
        claim.confirm && claim.worker.namespace == NAMESPACE && claim.worker.name == lease.worker
    })
}

fn is_tracked(route: &QueueBinding) -> bool {
    let mut tracked = KEY_LIMITED_QUEUES.into_iter().chain([
        LIMIT_REMOVAL_QUEUE,
        REORDER_QUEUE,
        COMBINED_LIMITS_QUEUE,
        RATE_QUEUE,
        BURST_QUEUE,
    ]);
    route.namespace == NAMESPACE && tracked.any(|queue| queue == route.queue)
}

fn stage_of(run: &Run) -> RunStage {
    if run.state.is_finished() {
        RunStage::Inactive
    } else if run.waits_for_limit() {
        let has_limit = run.flow.as_deref().is_some_and(|flow| flow.flow.concurrency.is_some());
        let waits_for_rate = run.waits_for_rate() || run.blocked_on() == Some(BlockedOn::Turn);
        if has_limit && waits_for_rate { RunStage::RateWait } else { RunStage::WaitQueue }
    } else if run.is_in_queue() {
        RunStage::Queue
    } else if run.lease().is_some() {
        RunStage::Worker
    } else {
        RunStage::Inactive
    }
}
