//! Follows the definitions of the calendar workload's tasks and calendars through a history.

use std::collections::BTreeMap;

use campanile_model::{TaskId, TaskSpec, Timestamp};

use crate::history::{CalendarEvent, Event, History};
use crate::oracle::calendars::{self, Calendars, Occurrence, Reach};
use crate::oracle::{Anchors, ParseError};

type Occurrences = BTreeMap<Timestamp, Occurrence>;

/// Returns the workload's events, each with its time.
pub fn events(history: &History) -> impl Iterator<Item = (u64, &CalendarEvent)> {
    history.events.iter().filter_map(|timed| match &timed.event {
        Event::Calendar(event) => Some((timed.t, event)),
        _ => None,
    })
}

/// A version of a task with the calendars that were in force for a while.
#[derive(Clone)]
pub struct Definition<'h> {
    pub spec: &'h TaskSpec,
    calendars: Calendars<'h>,
    pub created_at: Timestamp,
    /// When the version was written or, if that is later, when a calendar last changed.
    pub changed_at: Timestamp,
}

impl Definition<'_> {
    /// Lists the occurrences in `(since, until]`.
    pub fn occurrences(&self, since: Timestamp, until: Timestamp) -> Result<Occurrences, ParseError> {
        self.reaching(Reach::Creation, since, until)
    }

    /// Like [`Self::occurrences`], with a choice of where `every` schedules begin.
    pub fn reaching(&self, reach: Reach, since: Timestamp, until: Timestamp) -> Result<Occurrences, ParseError> {
        // The workload's schedules have no jitter and no `~`.
        let anchors = Anchors { created_at: self.created_at, version_at: since, since, spread: 0 };
        calendars::occurrences(self.spec, anchors, reach, &self.calendars, until)
    }
}

pub struct Task<'h> {
    /// Oldest first, and never empty.
    pub definitions: Vec<Definition<'h>>,
    /// The task's occurrences up to this time are decided, or belong to earlier schedules.
    pub decided_until: Timestamp,
    /// The next occurrence, according to the task's row.
    pub next: Option<Timestamp>,
}

impl<'h> Task<'h> {
    pub fn current(&self) -> &Definition<'h> {
        &self.definitions[self.definitions.len() - 1]
    }
}

/// The tasks that are not deleted, after the events so far.
#[derive(Default)]
pub struct Tasks<'h> {
    calendars: Calendars<'h>,
    tasks: BTreeMap<TaskId, Task<'h>>,
}

impl<'h> Tasks<'h> {
    pub fn get(&self, task: &TaskId) -> Option<&Task<'h>> {
        self.tasks.get(task)
    }

    pub fn apply(&mut self, event: &'h CalendarEvent) {
        match event {
            CalendarEvent::Changed { at, name, spec } => {
                match spec.as_deref() {
                    Some(spec) => self.calendars.insert(name.as_str(), spec),
                    None => self.calendars.remove(name.as_str()),
                };
                for task in self.tasks.values_mut() {
                    let calendars = self.calendars.clone();
                    let definition = Definition { calendars, changed_at: *at, ..task.current().clone() };
                    task.definitions.push(definition);
                }
            }
            CalendarEvent::Defined { at, task, spec, .. } => self.define(*task, spec, *at),
            CalendarEvent::Armed { task, next } => _ = self.tasks.entry(*task).and_modify(|task| task.next = *next),
            CalendarEvent::Decided { task, last, .. } => {
                self.tasks.entry(*task).and_modify(|task| task.decided_until = task.decided_until.max(*last));
            }
            CalendarEvent::Deleted { task, .. } => _ = self.tasks.remove(task),
            _ => {}
        }
    }

    fn define(&mut self, id: TaskId, spec: &'h TaskSpec, at: Timestamp) {
        let task = self.tasks.entry(id).or_insert(Task { definitions: Vec::new(), decided_until: at, next: None });
        let before = task.definitions.last();
        let created_at = before.map_or(at, |before| before.created_at);
        if before.is_some_and(|before| before.spec.schedules != spec.schedules) {
            task.decided_until = task.decided_until.max(at);
            task.next = None;
        }
        task.definitions.push(Definition { spec, calendars: self.calendars.clone(), created_at, changed_at: at });
    }
}
