//! The checkers that count from outside, as a user would: occurrences against runs, arrivals, jobs in and out, and
//! effects against undos. They judge every task of a scenario, whatever its target and fields.

pub(super) mod arrivals;
pub(super) mod due_and_run;
pub(super) mod in_and_out;
#[cfg(test)]
mod tests;
pub(super) mod undos;

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Reason, RunId, RunState, TaskId, Timestamp};

use crate::history::{
    CreatedTask, DefinitionEvent, EndedRun, Event, History, Owner, RunCause, StartedRun, WorkflowEvent,
};
use crate::oracle::calendars::Calendars;
use crate::scenario::jobs::{Job, step_label};

/// What happened to a scenario's own tasks.
pub struct Account<'h> {
    pub history: &'h History,
    pub tasks: BTreeMap<TaskId, OwnTask<'h>>,
    pub runs: BTreeMap<RunId, OwnRun<'h>>,
    /// The arrivals of every run in the history, in order.
    pub arrivals: BTreeMap<RunId, Vec<Arrival>>,
    /// The jobs, by their first runs.
    pub jobs: BTreeMap<RunId, &'h Job>,
    /// The tasks and steps that jobs have stopped, and the runs that this has reached.
    pub stopped: BTreeSet<&'h str>,
    stopped_runs: BTreeSet<RunId>,
    calendars: Calendars<'h>,
    /// The events up to the end of the observation, each with its time.
    events: Vec<(u64, &'h DefinitionEvent)>,
}

pub struct OwnTask<'h> {
    pub created: &'h CreatedTask,
    /// When the task was first paused, resumed, updated or deleted.
    pub changed_at: Option<u64>,
    pub skipped: Vec<SkippedRange>,
    /// The runs of the task, of its `target` steps and of their parts.
    pub runs: Vec<RunId>,
}

pub struct SkippedRange {
    pub t: u64,
    pub first: Timestamp,
    pub last: Timestamp,
    pub count: u64,
    pub reason: Reason,
}

pub struct OwnRun<'h> {
    pub t: u64,
    pub started: &'h StartedRun,
    /// When and how it ended, and its error.
    pub end: Option<(u64, RunState, &'h str)>,
}

pub struct Arrival {
    pub t: u64,
    key: String,
    /// Whether the receiver did the work or refused it. `None` if it gave no answer.
    pub is_done: Option<bool>,
}

impl OwnRun<'_> {
    pub fn state(&self) -> Option<RunState> {
        self.end.map(|(_, state, _)| state)
    }

    /// Returns whether this is a run of the task itself, and not of a `target` step, a part or a callback.
    pub fn is_listed(&self) -> bool {
        !matches!(self.started.cause, RunCause::TargetStep(_) | RunCause::PartOf(_) | RunCause::CallbackOf(_))
    }
}

impl<'h> Account<'h> {
    pub fn new(history: &'h History) -> Self {
        let mut account = Self {
            history,
            tasks: BTreeMap::new(),
            runs: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            jobs: BTreeMap::new(),
            stopped: BTreeSet::new(),
            stopped_runs: BTreeSet::new(),
            calendars: Calendars::default(),
            events: Vec::new(),
        };
        // The run and position of each arrival, by whether it went to a stand-in and by its number.
        let mut numbered: BTreeMap<(bool, u64), (RunId, usize)> = BTreeMap::new();
        let mut is_draining = false;
        let mut is_finished = false;
        for timed in &history.events {
            if let Event::Definition(event) = &timed.event {
                is_draining |= *event == DefinitionEvent::Draining;
                is_finished |= *event == DefinitionEvent::Finished;
                // What the final pause and the deletion of the namespace do is not the definitions' work.
                let is_pause = is_draining && matches!(event, DefinitionEvent::Skipped { reason: Reason::Paused, .. });
                if (is_pause || is_finished) && !account.is_of_other_workload(event) {
                    continue;
                }
            }
            let mut arrive = |number, run, key, is_done| {
                let arrivals = account.arrivals.entry(run).or_default();
                numbered.extend(Option::zip(number, Some((run, arrivals.len()))));
                arrivals.push(Arrival { t: timed.t, key, is_done });
                None
            };
            let answer = match &timed.event {
                Event::Deliver(it) => arrive(Some((false, it.delivery)), it.run, it.occurrence.to_string(), None),
                Event::Answer { delivery, status, .. } => Some(((false, *delivery), *status < 300)),
                Event::Workflow(WorkflowEvent::Received { run, is_refused, .. }) => {
                    arrive(None, *run, run.to_string(), Some(!is_refused))
                }
                Event::Definition(DefinitionEvent::Arrived { arrival, run, key }) => {
                    arrive(Some((true, *arrival)), *run, key.clone(), None)
                }
                Event::Definition(DefinitionEvent::Answered { arrival, is_done }) => Some(((true, *arrival), *is_done)),
                Event::Definition(event) => {
                    account.add(timed.t, event);
                    None
                }
                _ => None,
            };
            if let Some((number, is_done)) = answer
                && let Some((run, index)) = numbered.get(&number)
            {
                account.arrivals.entry(*run).or_default()[*index].is_done = Some(is_done);
            }
        }
        account
    }

    fn is_of_other_workload(&self, event: &DefinitionEvent) -> bool {
        let task = match event {
            DefinitionEvent::Changed { task } | DefinitionEvent::Skipped { task, .. } => self.tasks.get(task),
            DefinitionEvent::Started(started) => {
                self.tasks.get(&started.occurrence.task).or_else(|| self.task_of(started.cause.parent()?))
            }
            DefinitionEvent::Ended { run, .. } => self.task_of(*run),
            _ => None,
        };
        task.is_some_and(|task| task.created.owner != Owner::Definitions)
    }

    fn add(&mut self, t: u64, event: &'h DefinitionEvent) {
        self.events.push((t, event));
        match event {
            DefinitionEvent::Created(created) => {
                self.tasks
                    .insert(created.task, OwnTask { created, changed_at: None, skipped: Vec::new(), runs: Vec::new() });
            }
            DefinitionEvent::Changed { task } => {
                self.tasks.entry(*task).and_modify(|task| _ = task.changed_at.get_or_insert(t));
            }
            DefinitionEvent::Calendar { name, spec } => _ = self.calendars.insert(name, spec),
            DefinitionEvent::Started(started) => {
                self.runs.insert(started.run, OwnRun { t, started, end: None });
                if let Some(task) = self.task_of(started.run).map(|task| task.created.task) {
                    self.tasks.entry(task).and_modify(|task| task.runs.push(started.run));
                }
            }
            DefinitionEvent::Ended { run, state, error } => {
                self.runs.entry(*run).and_modify(|run| run.end = Some((t, *state, error)));
            }
            &DefinitionEvent::Skipped { task, first, last, count, reason } => {
                self.tasks
                    .entry(task)
                    .and_modify(|task| task.skipped.push(SkippedRange { t, first, last, count, reason }));
            }
            DefinitionEvent::Stopped { label, run } => {
                self.stopped.insert(label);
                self.stopped_runs.extend(self.with_ancestors(*run).map(|run| run.started.run).collect::<Vec<_>>());
            }
            DefinitionEvent::Accepted { job, run } => _ = self.jobs.insert(*run, job),
            _ => {}
        }
    }

    /// Returns the task that a run belongs to. A part, a `target` step and a callback belong to that of their run.
    pub fn task_of(&self, run: RunId) -> Option<&OwnTask<'h>> {
        let started = self.runs.get(&run)?.started;
        match &started.cause {
            RunCause::PartOf(other) | RunCause::CallbackOf(other) => self.task_of(*other),
            RunCause::TargetStep(step) => self.task_of(step.run),
            _ => self.tasks.get(&started.occurrence.task),
        }
    }

    /// Returns a run, followed by the runs whose work it does.
    pub fn with_ancestors(&self, run: RunId) -> impl Iterator<Item = &OwnRun<'h>> {
        std::iter::successors(self.runs.get(&run), |run| self.runs.get(&run.started.cause.parent()?))
    }

    /// Names a run for a message.
    pub fn describe(&self, run: RunId) -> String {
        let task = self.task_of(run).map(|task| format!(" of task {:?}", task.created.name)).unwrap_or_default();
        match self.runs.get(&run).map(|run| &run.started.cause) {
            Some(RunCause::TargetStep(step)) => format!("run {run} of step {:?}", step_label(&step.task, &step.step)),
            Some(RunCause::CallbackOf(_)) => format!("callback {run}{task}"),
            _ => format!("run {run}{task}"),
        }
    }

    pub fn arrivals_of(&self, run: RunId) -> &[Arrival] {
        self.arrivals.get(&run).map_or(&[], Vec::as_slice)
    }

    /// Returns the arrivals of a run that follow one which its receiver did not refuse.
    pub fn repeats_of(&self, run: RunId) -> impl Iterator<Item = &Arrival> {
        self.arrivals_of(run).iter().skip_while(|arrival| arrival.is_done == Some(false)).skip(1)
    }

    /// Returns by how many milliseconds the first arrival that a receiver accepted was late, and its time.
    pub fn arrival_lateness(&self, run: &OwnRun) -> Option<(u64, i64)> {
        let t = self.arrivals_of(run.started.run).iter().find(|arrival| arrival.is_done == Some(true))?.t;
        Some((t, self.history.wall_ms(t) - run.started.due_at.as_millis()))
    }

    /// Returns by how many milliseconds a scheduled run fired late.
    pub fn fire_lateness(&self, run: &OwnRun) -> Option<i64> {
        let is_scheduled = run.started.cause == RunCause::Schedule;
        is_scheduled.then(|| self.history.wall_ms(run.t) - run.started.due_at.as_millis())
    }

    /// Returns whether a job made this run, or one that it works for, fail or be cancelled.
    pub fn is_stopped_on_purpose(&self, run: RunId) -> bool {
        self.with_ancestors(run).any(|run| self.stopped_runs.contains(&run.started.run))
    }

    /// Returns how long before the end of the observation a run of the definitions last started or ended, in
    /// microseconds. Runs are not idle if the simulation gave up on their timer.
    pub fn idle_time(&self) -> u64 {
        let is_own = |run: &RunId| self.task_of(*run).is_none_or(|task| task.created.owner == Owner::Definitions);
        let times = self.runs.iter().filter(|(id, _)| is_own(id)).map(|(_, run)| run.end.map_or(run.t, |(t, ..)| t));
        let unskipped = self.events.iter().filter(|(_, event)| **event == DefinitionEvent::NotSkipped);
        let times = times.chain(unskipped.map(|(t, _)| *t));
        let finished = self.events.iter().rfind(|(_, event)| matches!(event, DefinitionEvent::Waiting { .. }));
        finished.map_or(0, |(t, _)| t.saturating_sub(times.max().unwrap_or(0)))
    }

    /// Returns the runs that had not ended when the observation did, each with the cluster's reason.
    pub fn waiting(&self) -> impl Iterator<Item = (RunId, &'h str)> {
        self.events.iter().filter_map(|(_, event)| match event {
            DefinitionEvent::Waiting { run, why, .. } => Some((*run, why.as_str())),
            _ => None,
        })
    }

    pub fn inspected(&self) -> impl Iterator<Item = &'h EndedRun> {
        self.events.iter().filter_map(|(_, event)| match event {
            DefinitionEvent::Inspected(run) => Some(&**run),
            _ => None,
        })
    }

    /// Returns the jobs' runs that have failures which their states hide, each with the time and the reasons.
    pub fn hidden_errors(&self) -> impl Iterator<Item = (u64, RunId, String)> {
        self.events.iter().filter_map(|(t, event)| match event {
            DefinitionEvent::Read { run, errors, .. } if !errors.is_empty() => Some((*t, *run, errors.join("; "))),
            DefinitionEvent::Read { run, failed_undos: 1.., .. } => {
                Some((*t, *run, "an undo in a child workflow".into()))
            }
            _ => None,
        })
    }
}
