//! Writes the scenarios of a test: one without faults for each moment at which tasks are due and for each task that is
//! triggered, and the variants of those with faults.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use campanile_definitions::checks::compile_calendars;
use campanile_model::{DEFAULT_NAMESPACE, Millis, TaskName, TaskStatus, Timestamp};

use super::windows::{self, Times};
use crate::plan::{Fault, NodeRole, NodeSelector, PlannedFault};
use crate::scenario::definitions::is_for_own_events;
use crate::scenario::definitions::{Definitions, fits_a_scenario};
use crate::scenario::jobs::{Job, Samples, step_label, steps_of};
use crate::scenario::{Expect, Scenario};
use crate::workload::definitions::NAMESPACE;

/// The time in which the cluster starts.
const WARM_UP: Millis = Millis::from_secs(5);
/// The time in which the tasks are created: this much, and more for each of them.
const CREATION: Millis = Millis::from_secs(2);
const CREATION_OF_TASK: u64 = 30;
/// How long the workload goes on after the moment that is tested, and how long a fault lasts.
const AFTER_MOMENT: Millis = Millis::from_secs(8);
const FAULT_TIME: Millis = Millis::from_secs(6);
const KILL: Fault = Fault::Kill { node: NodeSelector::Role(NodeRole::Leader) };
/// The faults of the variants, each with its distance from the moment in milliseconds.
const FAULTS: [(&str, Fault, i64); 3] = [
    ("the leader is killed just before", KILL, -100),
    ("the leader is killed during the work", KILL, 30),
    ("the leader is cut off", Fault::LeaderInMinority, -300),
];

pub struct Trial {
    pub scenario: Scenario,
    /// The offset of the moment that is tested.
    lead: Millis,
    purpose: Purpose,
}

#[derive(Clone)]
enum Purpose {
    /// These tasks are due.
    Due(BTreeSet<String>),
    ClockChange,
    /// This task is triggered.
    Triggered(String),
}

impl Trial {
    /// Trials have different seeds, so that they differ in which node leads and which one delivers.
    pub fn seed(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.scenario.about.as_bytes()) % 1000
    }

    fn with_fault(&self, (about, fault, distance): (&str, Fault, i64)) -> Self {
        let at = Millis(self.lead.0.saturating_add_signed(distance));
        let (about, faults) =
            (format!("{}; {about}", self.scenario.about), vec![PlannedFault { at, duration: Some(FAULT_TIME), fault }]);
        // A fault may fail a run that has a single attempt. The findings warn about that.
        let scenario = Scenario { about, faults, expect: Expect::default(), ..self.scenario.clone() };
        Self { scenario, lead: self.lead, purpose: self.purpose.clone() }
    }
}

pub struct Planner<'d> {
    /// The definitions, with short waits.
    all: Definitions,
    samples: &'d Samples,
    /// The tasks that every checker judges.
    plain: BTreeSet<String>,
    /// The first moment.
    from: Timestamp,
    /// The tasks to test at each moment: those that are due, and those that a clock change concerns.
    due: BTreeMap<Timestamp, BTreeSet<String>>,
    clock_changes: BTreeMap<Timestamp, BTreeSet<String>>,
    /// Why tasks are not tested, by their names.
    notes: BTreeMap<String, &'static str>,
}

impl<'d> Planner<'d> {
    pub fn new(definitions: &Definitions, samples: &'d Samples, from: Timestamp) -> Result<Self> {
        let mut all = definitions.clone();
        all.tasks.values_mut().for_each(windows::shorten_waits);
        for queue in all.queues.values_mut() {
            queue.paused = false;
            queue.rate.iter_mut().for_each(windows::raise);
        }
        let mut plain = all.plain_tasks();
        plain.retain(|name| !all.tasks[name].schedules.is_empty() && fits_a_scenario(&all.tasks[name]));
        let (from, calendars) = (from.minute().saturating_add(Millis::from_mins(1)), compile_calendars(&all.calendars));
        let (mut due, mut clock_changes, mut notes) =
            <(BTreeMap<_, BTreeSet<_>>, BTreeMap<_, BTreeSet<_>>, BTreeMap<_, _>)>::default();
        for (name, spec) in &all.tasks {
            if let Some(calendar) = spec.calendars().into_iter().find(|name| !all.calendars.contains_key(*name)) {
                bail!(
                    "task {name:?} cannot be simulated without its calendar {calendar:?}; add the file that defines it"
                );
            }
            if let Some(state) = all.states.get(name) {
                notes
                    .insert(name.clone(), if *state == TaskStatus::Paused { "it is paused" } else { "it is finished" });
            } else if !spec.schedules.is_empty() {
                let namespace = if plain.contains(name) { DEFAULT_NAMESPACE } else { NAMESPACE }.into();
                let spread = campanile_server::spread_of(&TaskName { namespace, name: name.clone() });
                let Some((next, times)) =
                    Times::new(spec, from, spread, &calendars).and_then(|it| Some((it.next()?, it)))
                else {
                    notes.insert(name.clone(), "it is never due again");
                    continue;
                };
                due.entry(next).or_default().insert(name.clone());
                times
                    .around_clock_changes()
                    .into_iter()
                    .for_each(|at| _ = clock_changes.entry(at).or_default().insert(name.clone()));
            }
        }
        Ok(Self { all, samples, plain, from, due, clock_changes, notes })
    }

    pub fn notes(&self) -> &BTreeMap<String, &'static str> {
        &self.notes
    }

    /// Returns the trials of the tasks with schedules or triggers, and of those that no other task starts.
    pub fn first_trials(&self) -> Vec<Trial> {
        let triggered = self.all.triggered();
        let due = self.due.iter().map(|(moment, tasks)| self.window(*moment, tasks, Purpose::Due(tasks.clone())));
        let changes =
            self.clock_changes.iter().map(|(moment, tasks)| self.window(*moment, tasks, Purpose::ClockChange));
        let mut others = Vec::new();
        for (name, spec) in self.all.tasks.iter().filter(|(name, _)| !self.notes.contains_key(*name)) {
            let triggers = spec.triggers.iter().enumerate().filter(|(_, trigger)| !is_for_own_events(trigger));
            let by_events: Vec<Trial> = triggers.map(|(index, _)| self.triggered(name, Some(index))).collect();
            let is_idle = spec.schedules.is_empty() && !(triggered.contains(name.as_str()) && spec.triggers.is_empty());
            others.extend((is_idle && by_events.is_empty()).then(|| self.triggered(name, None)));
            others.extend(by_events);
        }
        let [_, kill, _] = FAULTS;
        due.chain(others).chain(changes.map(|it| it.with_fault(kill.clone()))).collect()
    }

    /// Returns the trials of the tasks that others could have started, but have not.
    pub fn trials_for_rest(&self, has_run: &BTreeSet<String>) -> Vec<Trial> {
        let is_left = |name: &&str| {
            let is_idle =
                self.all.tasks.get(*name).is_some_and(|spec| spec.schedules.is_empty() && spec.triggers.is_empty());
            is_idle && !has_run.contains(*name) && !self.notes.contains_key(*name)
        };
        self.all.triggered().into_iter().filter(is_left).map(|name| self.triggered(name, None)).collect()
    }

    /// Returns a trial under each fault, and the trials that fail and cancel its workflows at each step.
    pub fn variants(&self, calm: &Trial) -> Vec<Trial> {
        let tasks = match &calm.purpose {
            Purpose::ClockChange => return Vec::new(),
            Purpose::Due(tasks) => Vec::from_iter(tasks),
            Purpose::Triggered(task) => vec![task],
        };
        let stopped = tasks.into_iter().flat_map(|task| self.stops(task)).map(|job| {
            let about = match (&job.fail, &job.cancel) {
                (Some(label), _) => format!("{} is triggered, {label} fails, and the run is retried", job.task),
                (_, label) => format!(
                    "{} is triggered, cancelled at {}, and retried",
                    job.task,
                    label.as_deref().unwrap_or_default()
                ),
            };
            self.with_jobs(about, &job.task.clone(), vec![job])
        });
        FAULTS.map(|fault| calm.with_fault(fault)).into_iter().chain(stopped).collect()
    }

    /// Returns the jobs that fail and cancel a workflow at each step, including those of its child workflows. Any other
    /// task fails once if it has an `on_failure`.
    fn stops(&self, task: &str) -> Vec<Job> {
        let job = || Job { task: task.to_owned(), retry: true, ..Job::default() };
        let (spec, mut jobs) = (&self.all.tasks[task], Vec::new());
        if spec.target.workflow().is_none() && spec.on_failure.is_some() {
            jobs.push(Job { fail: Some(task.to_owned()), ..job() });
        }
        let (mut pending, mut seen) = (vec![task], BTreeSet::new());
        while let Some(name) = pending.pop() {
            for (step_name, step) in steps_of(&self.all.tasks[name]) {
                let label = Some(step_label(name, step_name));
                let child = step
                    .task
                    .as_deref()
                    .filter(|child| self.all.tasks.get(*child).is_some_and(|it| it.target.workflow().is_some()));
                if let Some(child) = child {
                    pending.extend(seen.insert(child).then_some(child));
                    continue;
                }
                if step.target.is_some() || step.task.is_some() || step.signal.is_some() {
                    jobs.push(Job { fail: label.clone(), ..job() });
                }
                jobs.push(Job { cancel: label, ..job() });
            }
        }
        jobs
    }

    fn window(&self, moment: Timestamp, tasks: &BTreeSet<String>, purpose: Purpose) -> Trial {
        let names = match tasks.len() {
            0..=3 => Vec::from_iter(tasks.clone()).join(", "),
            count => format!("{} and {} more", tasks.first().map_or("", String::as_str), count - 1),
        };
        let about = match purpose {
            Purpose::ClockChange => format!("{names} at {moment}, around a clock change"),
            _ => format!("{names} due at {moment}"),
        };
        let mut trial = self.trial(about, moment, tasks.iter().map(String::as_str), purpose);
        let workload = &mut trial.scenario.workload;
        for name in tasks {
            let spec = windows::anchored(&self.all.tasks[name], moment);
            if self.plain.contains(name) {
                workload.definitions.tasks.remove(name);
                workload.samples.0.remove(name);
                workload.tasks.insert(name.clone(), spec);
            } else {
                workload.definitions.tasks.insert(name.clone(), spec);
            }
        }
        if workload.definitions.tasks.is_empty() {
            workload.definitions = Definitions::default();
        }
        trial
    }

    /// Sends an event for one of a task's triggers, if given, and triggers the task by hand.
    fn triggered(&self, task: &str, trigger: Option<usize>) -> Trial {
        let by_hand = Job { task: task.to_owned(), ..Job::default() };
        match trigger {
            None => self.with_jobs(format!("{task} is triggered"), task, vec![by_hand]),
            Some(index) => {
                let about = format!("{task} gets an event for triggers[{index}]");
                self.with_jobs(about, task, vec![Job { trigger, ..by_hand.clone() }, by_hand])
            }
        }
    }

    fn with_jobs(&self, about: String, task: &str, mut jobs: Vec<Job>) -> Trial {
        let mut trial = self.trial(about, self.from, [task], Purpose::Triggered(task.to_owned()));
        // A job by hand comes after the events, so that it cannot keep them from starting runs.
        let has_events = jobs.len() > 1;
        for job in &mut jobs {
            job.at = Millis(trial.lead.0 + if has_events && job.trigger.is_none() { FAULT_TIME.0 } else { 0 });
        }
        trial.scenario.workload.jobs = jobs;
        trial
    }

    /// Returns a trial with these tasks and those that they trigger, all without their schedules.
    fn trial<'a>(
        &'a self,
        about: String,
        moment: Timestamp,
        tasks: impl IntoIterator<Item = &'a str>,
        purpose: Purpose,
    ) -> Trial {
        let names = self.all.with_triggered(tasks);
        let lead = Millis(
            CREATION.0
                + CREATION_OF_TASK
                    * (names.len() + self.all.queues.len() + self.all.calendars.len() + self.all.resources.len())
                        as u64,
        );
        let mut scenario = Scenario {
            name: "test".into(),
            about,
            start: moment.saturating_sub(lead).saturating_sub(WARM_UP),
            warm_up: Some(WARM_UP),
            span: Millis(lead.0 + AFTER_MOMENT.0),
            expect: Expect { none_fail: true, none_stuck: true, ..Expect::default() },
            ..Scenario::default()
        };
        let Definitions { tasks, states, queues, calendars, resources } = &self.all;
        scenario.workload.definitions = Definitions {
            tasks: names.iter().map(|name| ((*name).to_owned(), windows::without_schedules(&tasks[*name]))).collect(),
            states: states
                .iter()
                .filter(|(name, state)| names.contains(name.as_str()) && **state == TaskStatus::Paused)
                .map(|(name, state)| (name.clone(), *state))
                .collect(),
            queues: queues.clone(),
            calendars: calendars.clone(),
            resources: resources.clone(),
        };
        let samples = names.iter().filter_map(|name| self.samples.0.get_key_value(*name));
        scenario.workload.samples = Samples(samples.map(|(name, sample)| (name.clone(), sample.clone())).collect());
        Trial { scenario, lead, purpose }
    }
}
