//! Writes the scenarios of a test: one without faults for each moment at which tasks are due and for each task that is
//! triggered, and those that follow from them. They keep every wait of the definitions.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use campanile_definitions::checks::compile_calendars;
use campanile_model::{DEFAULT_NAMESPACE, Millis, Overlap, Target, TaskName, TaskStatus, Timestamp};

use super::windows::{self, Times};
use crate::plan::{Fault, NodeRole, NodeSelector, PlannedFault};
use crate::scenario::definitions::is_for_own_events;
use crate::scenario::definitions::{Definitions, fits_a_scenario};
use crate::scenario::jobs::{Job, Samples};
use crate::scenario::{Expect, Scenario, Workload};
use crate::workload::definitions::NAMESPACE;

/// The time in which the cluster starts.
const WARM_UP: Millis = Millis::from_secs(5);
/// The time in which the tasks are created: this much, and more for each of them.
const CREATION: Millis = Millis::from_secs(2);
const CREATION_OF_TASK: u64 = 30;
/// How long the workload goes on after the moment that is tested, and how long a fault lasts.
const AFTER_MOMENT: Millis = Millis::from_secs(8);
const FAULT_TIME: Millis = Millis::from_secs(6);
/// The most jitter of an occurrence that faults are aimed at. Consecutive occurrences have the task's own.
const AIMED_JITTER: Millis = Millis::from_secs(2);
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
    pub purpose: Purpose,
    /// A run that fails is a warning: its definition may accept that, or the trial may be impossible.
    pub only_warns: bool,
}

/// How to make a job take one way through its steps.
#[derive(Clone)]
pub struct Path {
    /// The task whose steps are explored. `task` may be a child of it that gets a payload of its own.
    pub root: String,
    pub task: String,
    /// How it differs from the first path.
    pub changes: Vec<String>,
    pub samples: Samples,
    pub withheld: Vec<String>,
    /// The values of conditions that no data could change, by their texts.
    pub forced: BTreeMap<String, bool>,
}

pub enum Purpose {
    /// Tasks are due or are triggered, and nothing goes wrong.
    Calm,
    /// The leader fails meanwhile.
    Fault,
    Consecutive,
    /// Jobs are submitted at the same time.
    Together,
    /// A workflow takes this path, and must succeed.
    Path(Path),
    /// A run on this path is made to fail, or is cancelled.
    Stop(Path),
    /// Work is done, and its result does not reach the cluster.
    Loss,
}

impl Trial {
    /// Trials have different seeds, so that they differ in which node leads and which one delivers.
    pub fn seed(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.scenario.about.as_bytes()) % 1000
    }

    fn with_fault(&self, about: &str, fault: Fault, distance: i64) -> Self {
        let at = Millis(self.lead.0.saturating_add_signed(distance));
        let about = format!("{}; {about}", self.scenario.about);
        let faults = vec![PlannedFault { at, duration: Some(FAULT_TIME), fault }];
        // A fault may fail a run that has a single attempt. The findings warn about that.
        let scenario = Scenario { about, faults, expect: Expect::default(), ..self.scenario.clone() };
        Self { scenario, lead: self.lead, purpose: Purpose::Fault, only_warns: false }
    }

    pub fn under_faults(&self) -> [Self; 3] {
        FAULTS.map(|(about, fault, distance)| self.with_fault(about, fault, distance))
    }
}

pub struct Planner<'d> {
    /// The definitions, with no queue paused.
    pub all: Definitions,
    pub samples: &'d Samples,
    /// The tasks that every checker judges.
    plain: BTreeSet<String>,
    /// The first moment.
    from: Timestamp,
    /// The tasks to test at each moment: those that are due, and those that a clock change concerns.
    due: BTreeMap<Timestamp, BTreeSet<String>>,
    clock_changes: BTreeMap<Timestamp, BTreeSet<String>>,
    /// The first and the last of the consecutive occurrences to test, by task.
    consecutive: BTreeMap<String, (Timestamp, Timestamp)>,
    /// Why tasks are not tested, by their names.
    pub notes: BTreeMap<String, &'static str>,
}

impl<'d> Planner<'d> {
    pub fn new(definitions: &Definitions, samples: &'d Samples, from: Timestamp) -> Result<Self> {
        let mut all = definitions.clone();
        all.queues.values_mut().for_each(|queue| queue.paused = false);
        let mut consecutive = BTreeMap::new();
        let mut plain = all.plain_tasks();
        plain.retain(|name| !all.tasks[name].schedules.is_empty() && fits_a_scenario(&all.tasks[name]));
        let from = from.minute().saturating_add(Millis::from_mins(1));
        let calendars = compile_calendars(&all.calendars);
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
                consecutive.extend(times.consecutive().map(|range| (name.clone(), range)));
                times
                    .around_clock_changes()
                    .into_iter()
                    .for_each(|at| _ = clock_changes.entry(at).or_default().insert(name.clone()));
            }
        }
        Ok(Self { all, samples, plain, from, due, clock_changes, consecutive, notes })
    }

    /// Returns the trials of the tasks with schedules or triggers, and of those that no other task starts.
    pub fn first_trials(&self) -> Vec<Trial> {
        let triggered = self.all.triggered();
        let due = self.due.iter().flat_map(|(moment, tasks)| self.windows(*moment, tasks, format!("due at {moment}")));
        let changes = self
            .clock_changes
            .iter()
            .flat_map(|(moment, tasks)| self.windows(*moment, tasks, format!("at {moment}, around a clock change")));
        let mut others = Vec::new();
        for (name, spec) in self.all.tasks.iter().filter(|(name, _)| !self.notes.contains_key(*name)) {
            let triggers = spec.triggers.iter().enumerate().filter(|(_, trigger)| !is_for_own_events(trigger));
            let by_events: Vec<Trial> = triggers.map(|(index, _)| self.triggered(name, Some(index))).collect();
            let is_idle = spec.schedules.is_empty() && !(triggered.contains(name.as_str()) && spec.triggers.is_empty());
            others.extend((is_idle && by_events.is_empty()).then(|| self.triggered(name, None)));
            others.extend(by_events);
        }
        let [_, (about, kill, distance), _] = FAULTS;
        due.chain(others).chain(changes.map(|it| it.with_fault(about, kill.clone(), distance))).collect()
    }

    /// Returns the trials of the tasks that an event or another task could have started, but has not.
    pub fn trials_for_rest(&self, has_run: &BTreeSet<String>) -> Vec<Trial> {
        let triggered = self.all.triggered();
        let is_left = |name: &&String| {
            let spec = &self.all.tasks[*name];
            let has_other_start = triggered.contains(name.as_str()) || !spec.triggers.iter().all(is_for_own_events);
            spec.schedules.is_empty() && has_other_start && !has_run.contains(*name) && !self.notes.contains_key(*name)
        };
        self.all.tasks.keys().filter(is_left).map(|name| self.triggered(name, None)).collect()
    }

    /// Returns a trial that triggers all workflows which hold a permit, because they may wait for each other's.
    pub fn holders_together(&self) -> Option<Trial> {
        let holders = self.all.tasks.iter().filter(|(name, spec)| {
            spec.concurrency.is_some() && spec.target.workflow().is_some() && !self.notes.contains_key(*name)
        });
        let jobs: Vec<Job> = holders.map(|(name, _)| Job { task: name.clone(), ..Job::default() }).collect();
        let about = "all workflows with `concurrency` are triggered at once".to_owned();
        (jobs.len() > 1).then(|| self.with_jobs(about, jobs, self.samples, Purpose::Together))
    }

    /// Returns the trials with two jobs at once and with consecutive occurrences, if a task's runs can affect each other.
    pub fn repeated(&self, path: &Path) -> Vec<Trial> {
        let task = &path.task;
        let spec = &self.all.tasks[task];
        let queue = spec.target.queue().and_then(|queue| self.all.queues.get(&queue));
        let runs_meet = spec.target.workflow().is_some()
            || spec.successors().next().is_some()
            || spec.dedup.is_some()
            || spec.rate_limit.is_some()
            || spec.breaker.is_some()
            || spec.concurrency.is_some()
            || spec.overlap != Overlap::Allow
            || spec.jitter > AIMED_JITTER
            || queue.is_some_and(|queue| queue.rate.is_some());
        if !runs_meet {
            return Vec::new();
        }
        let mut trials = Vec::new();
        if spec.schedules.is_empty() || !spec.triggers.is_empty() {
            let jobs = vec![Job { task: task.clone(), ..Job::default() }; 2];
            trials.push(self.with_jobs(
                format!("{task} gets two jobs at once"),
                jobs,
                &path.samples,
                Purpose::Together,
            ));
        }
        if let Some(&(first, last)) = self.consecutive.get(task) {
            let about = format!("{task} runs on its schedule from {first} to {last}");
            let mut trial = self.trial(about, first, [task.as_str()], self.samples, Purpose::Consecutive);
            trial.scenario.workload.definitions.tasks.insert(task.clone(), windows::anchored(spec, first));
            trial.scenario.workload.fast_forward = Some(Millis(last.since(first).0 + spec.jitter.0));
            trials.push(trial);
        }
        trials
    }

    pub fn along(&self, path: Path) -> Trial {
        let about = path.changes.is_empty().then(|| "takes its first path".to_owned());
        self.steered(&path.clone(), about, Job::default(), Purpose::Path(path))
    }

    pub fn failing(&self, path: &Path, label: &str, by_timeout: bool) -> Trial {
        let about = format!("{label} {}, and the run is retried", if by_timeout { "times out" } else { "fails" });
        let withhold = Vec::from_iter(by_timeout.then(|| label.to_owned()));
        let job = Job { fail: Some(label.to_owned()), withhold, retry: true, ..Job::default() };
        self.steered(path, Some(about), job, Purpose::Stop(path.clone()))
    }

    pub fn cancelling(&self, path: &Path, label: &str) -> Trial {
        let job = Job { cancel: Some(label.to_owned()), retry: true, ..Job::default() };
        self.steered(path, Some(format!("cancelled at {label}, and retried")), job, Purpose::Stop(path.clone()))
    }

    pub fn losing(&self, path: &Path, label: &str) -> Trial {
        let job = Job { lose: Some(label.to_owned()), retry: true, ..Job::default() };
        self.steered(path, Some(format!("a crash or a lost answer hits {label}")), job, Purpose::Loss)
    }

    /// Returns a trial that sends a job along a path.
    pub fn steered(&self, path: &Path, about: Option<String>, mut job: Job, purpose: Purpose) -> Trial {
        let parts = [format!("{} is triggered", path.task)].into_iter().chain(path.changes.clone()).chain(about);
        job.task.clone_from(&path.task);
        job.withhold.extend(path.withheld.clone());
        let mut trial = self.with_jobs(parts.collect::<Vec<_>>().join(", "), vec![job], &path.samples, purpose);
        trial.only_warns |= !path.forced.is_empty();
        for spec in trial.scenario.workload.definitions.tasks.values_mut() {
            let Target::Workflow(workflow) = &mut spec.target else { continue };
            for (_, step) in workflow.steps.iter_mut().chain(workflow.finally.iter_mut()) {
                if let Some(value) = step.condition.as_ref().and_then(|condition| path.forced.get(condition)) {
                    step.condition = Some(value.to_string());
                }
            }
        }
        trial
    }

    /// Returns the trials of tasks that are due. Plain webhooks have their own, because their checkers know no skips.
    fn windows(&self, moment: Timestamp, tasks: &BTreeSet<String>, when: String) -> Vec<Trial> {
        let (plain, others): (Vec<&str>, Vec<&str>) =
            tasks.iter().map(String::as_str).partition(|name| self.plain.contains(*name));
        let window = |(tasks, is_plain): (Vec<&str>, bool)| {
            let names = match tasks.len() {
                0..=3 => tasks.join(", "),
                count => format!("{} and {} more", tasks[0], count - 1),
            };
            let mut trial = self.trial(format!("{names} {when}"), moment, tasks.clone(), self.samples, Purpose::Calm);
            let due = tasks.iter().map(|name| {
                let mut spec = windows::anchored(&self.all.tasks[*name], moment);
                spec.jitter = spec.jitter.min(AIMED_JITTER);
                ((*name).to_owned(), spec)
            });
            match is_plain {
                true => trial.scenario.workload = Workload { tasks: due.collect(), ..Workload::default() },
                false => trial.scenario.workload.definitions.tasks.extend(due),
            }
            trial
        };
        [(plain, true), (others, false)].into_iter().filter(|(tasks, _)| !tasks.is_empty()).map(window).collect()
    }

    /// Sends an event for one of a task's triggers, or else triggers the task by hand.
    fn triggered(&self, task: &str, trigger: Option<usize>) -> Trial {
        let about = match trigger {
            None => format!("{task} is triggered"),
            Some(index) => format!("{task} gets an event for triggers[{index}]"),
        };
        let job = Job { task: task.to_owned(), trigger, ..Job::default() };
        self.with_jobs(about, vec![job], self.samples, Purpose::Calm)
    }

    fn with_jobs(&self, about: String, mut jobs: Vec<Job>, samples: &Samples, purpose: Purpose) -> Trial {
        let mut trial = self.trial(about, self.from, jobs.iter().map(|job| job.task.as_str()), samples, purpose);
        jobs.iter_mut().for_each(|job| job.at = trial.lead);
        trial.scenario.workload.jobs = jobs;
        trial
    }

    /// Returns a trial with these tasks and those that they trigger, all without their schedules.
    fn trial<'a>(
        &'a self,
        about: String,
        moment: Timestamp,
        tasks: impl IntoIterator<Item = &'a str>,
        samples: &Samples,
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
        let samples = names.iter().filter_map(|name| samples.0.get_key_value(*name));
        scenario.workload.samples = Samples(samples.map(|(name, sample)| (name.clone(), sample.clone())).collect());
        scenario.workload.fast_forward = Some(Millis(0));
        Trial { scenario, lead, only_warns: matches!(purpose, Purpose::Loss | Purpose::Together), purpose }
    }
}
