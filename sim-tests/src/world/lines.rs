//! What the log does to the lines of the workshop, and to its queues that have a rate: where the runs come that wait there, and how
//! many may go at one time.

use std::collections::BTreeMap;

use campanile_model::{Lack, Route, Run, RunId, Stage, TaskId, TaskState, Timestamp};
use campanile_seam::sim::{Applied, Row};

use crate::drive::recorder::Recorder;
use crate::drive::workshop::{COUNTER, DESK, LINED, NAMESPACE, RACK, SCALES, SLOW};
use crate::history::{Event, Moved, Stop, Work};

/// As it was told last.
#[derive(Default)]
pub struct Lines {
    stops: BTreeMap<RunId, (Stop, i8)>,
    limits: BTreeMap<TaskId, u32>,
}

impl Lines {
    /// Records what an entry changes.
    pub fn follow(&mut self, recorder: &Recorder, applied: &Applied<'_>) {
        for row in &applied.rows {
            let changed = match row {
                Row::Run(run) => self.moved(run, applied.entry.time),
                Row::Task(task) => self.widened(task),
                Row::Lapse(_) | Row::Node(_) | Row::Gone(_) | Row::Detail(_) => None,
            };
            if let Some(work) = changed {
                recorder.record(Event::Work(work));
            }
        }
    }

    fn moved(&mut self, run: &Run, at: Timestamp) -> Option<Work> {
        let work = run.work.as_ref().filter(|work| is_followed(&work.route))?;
        let (route, to, priority) = (&work.route, stop(run), work.route.priority);
        let since = if let Stage::Waiting { since } = work.stage { Some(since) } else { None };
        let before = self.stops.insert(run.id, (to, priority));
        // In line it moves when it has another priority, too, and so it does in the slow queue.
        let is_ranked = to == Stop::Line || (to == Stop::Queue && route.queue == SLOW);
        let has_moved = before.is_none_or(|before| before.0 != to || (is_ranked && before.1 != priority));
        has_moved.then(|| Work::Moved(Moved { run: run.id, queue: route.queue.clone(), priority, at, to, since }))
    }

    fn widened(&mut self, task: &TaskState) -> Option<Work> {
        let route = task.route.as_ref().filter(|route| is_followed(route))?;
        let before = self.limits.get(&task.id).copied();
        // Where there is none any more, all may go.
        let limited = task.flow.as_ref().and_then(|flow| flow.concurrency.as_ref());
        let limit = limited.map(|it| it.limit).or(before.map(|_| u32::MAX))?;
        self.limits.insert(task.id, limit);
        (before != Some(limit)).then(|| Work::Width { task: task.id, queue: route.queue.clone(), limit })
    }
}

fn is_followed(route: &Route) -> bool {
    let mut followed = LINED.into_iter().chain([DESK, COUNTER, SCALES, SLOW, RACK]);
    route.namespace == NAMESPACE && followed.any(|queue| queue == route.queue)
}

fn stop(run: &Run) -> Stop {
    if run.state.is_finished() {
        Stop::Away
    } else if run.is_in_line() {
        let has_limit = run.flow.as_deref().is_some_and(|flow| flow.flow.concurrency.is_some());
        let is_slowed = run.is_slowed() || run.lacks() == Some(Lack::Turn);
        if has_limit && is_slowed { Stop::Slowed } else { Stop::Line }
    } else if run.is_in_queue() {
        Stop::Queue
    } else if run.lease().is_some() {
        Stop::Worker
    } else {
        Stop::Away
    }
}
