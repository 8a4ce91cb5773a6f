//! Records what the log does to the calendars, tasks and backfills of the calendar workload.

use std::collections::BTreeMap;

use campanile_model::{Command, Origin, Reply, RunId, TaskId, TaskName, TaskState, TaskStatus, Timestamp};
use campanile_seam::sim::{Applied, Detail, Lapse, Row};

use crate::history::{CalendarEvent, Event, StartedBackfill};
use crate::workload::calendars::NAMESPACE;
use crate::workload::recorder::Recorder;

#[derive(Default)]
pub struct CalendarLog {
    /// The last rows of the workload's tasks that are not deleted.
    tasks: BTreeMap<TaskId, TaskState>,
    /// The newest run of those tasks.
    newest_run: RunId,
    /// Their live runs.
    live: BTreeMap<RunId, LiveRun>,
}

struct LiveRun {
    task: TaskId,
    version: u32,
    is_buffered: bool,
}

impl CalendarLog {
    /// Records the changes that a log entry made.
    pub fn record_changes(&mut self, recorder: &Recorder, applied: &Applied<'_>) {
        let at = applied.entry.time;
        let mut events = Vec::new();
        let rows_by_command = applied.rows.split(|row| matches!(row, Row::Detail(Detail::CommandEnd)));
        for ((command, reply), rows) in applied.entry.commands.iter().zip(applied.replies).zip(rows_by_command) {
            events.extend(self.accepted(at, command.inner(), reply, rows));
            for row in rows {
                events.extend(self.row_change(at, row));
            }
        }
        events.into_iter().for_each(|event| recorder.record(Event::Calendar(event)));
    }

    fn find(&self, name: &TaskName) -> Option<&TaskState> {
        self.tasks.values().find(|task| task.namespace == name.namespace && task.name == name.name)
    }

    fn accepted(&self, at: Timestamp, command: &Command, reply: &Reply, rows: &[Row]) -> Option<CalendarEvent> {
        match (command, reply) {
            (Command::PutCalendar { namespace, name, calendar }, Reply::Lines { done: 1.. })
                if namespace == NAMESPACE =>
            {
                Some(CalendarEvent::Changed { at, name: name.clone(), spec: Some(calendar.clone()) })
            }
            (Command::DeleteCalendar { namespace, name }, Reply::Done) if namespace == NAMESPACE => {
                Some(CalendarEvent::Changed { at, name: name.clone(), spec: None })
            }
            (Command::PutTask(put), _) if put.task.namespace == NAMESPACE => rows.iter().find_map(|row| {
                let Row::Detail(Detail::Spec(task, version, spec)) = row else { return None };
                Some(CalendarEvent::Defined { at, task: *task, version: *version, spec: spec.clone() })
            }),
            (Command::StartBackfill(start), Reply::Lines { done: id }) => {
                // A repeated idempotency key returns an earlier backfill.
                let task = self.find(&start.task).filter(|task| task.history.backfills < *id)?;
                Some(CalendarEvent::BackfillStarted(StartedBackfill {
                    at,
                    task: task.id,
                    id: *id,
                    from: start.from,
                    to: start.to,
                    times: start.times.clone(),
                    rate: start.rate,
                    compacted_until: task.history.compacted_until,
                }))
            }
            (Command::CancelBackfill { task, id }, Reply::Done) => {
                Some(CalendarEvent::BackfillCancelled { task: self.find(task)?.id, id: *id })
            }
            _ => None,
        }
    }

    fn row_change(&mut self, at: Timestamp, row: &Row) -> Option<CalendarEvent> {
        match row {
            Row::Task(task) if task.status == TaskStatus::Deleted => {
                self.tasks.remove(&task.id).map(|_| CalendarEvent::Deleted { at, task: task.id })
            }
            Row::Task(task) if task.namespace == NAMESPACE => {
                let before = self.tasks.insert(task.id, TaskState::clone(task));
                let is_same = before.is_some_and(|before| (before.version, before.next) == (task.version, task.next));
                (!is_same)
                    .then(|| CalendarEvent::Armed { task: task.id, next: task.next.map(|next| next.scheduled_at) })
            }
            Row::Lapse(Lapse { task, first, last, count, reason, .. }) if self.tasks.contains_key(task) => {
                let task = *task;
                let first = *first;
                let last = *last;
                let count = *count;
                let reason = Some(*reason);
                Some(CalendarEvent::Decided { at, task, first, last, count, reason })
            }
            Row::Run(run) if run.id > self.newest_run && self.tasks.contains_key(&run.task) => {
                self.newest_run = run.id;
                let task = run.task;
                let first = run.scheduled_at;
                let is_paused = self.tasks[&task].status == TaskStatus::Paused;
                let of_version = self.live.values().filter(|other| other.task == task && other.version == run.version);
                let beside = of_version.filter(|other| !(is_paused && other.is_buffered)).count();
                if !run.state.is_finished() {
                    self.live.insert(run.id, LiveRun { task, version: run.version, is_buffered: run.is_buffered() });
                }
                Some(match run.origin {
                    Origin::Schedule => CalendarEvent::Decided { at, task, first, last: first, count: 1, reason: None },
                    // The workload triggers nothing else.
                    Origin::Manual(_) | Origin::Event(_) => {
                        CalendarEvent::BackfillRun { at, task, scheduled_at: first, beside }
                    }
                })
            }
            Row::Run(run) if run.state.is_finished() => self.live.remove(&run.id).and(None),
            Row::Run(run) => {
                self.live.get_mut(&run.id)?.is_buffered = run.is_buffered();
                None
            }
            _ => None,
        }
    }
}
