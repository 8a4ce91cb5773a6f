//! What a test found: its failures, what it covered, and warnings about the definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use campanile_definitions::sanitize;
use campanile_model::Timestamp;
use serde::Serialize;

use super::review;
use super::trials::Trial;
use crate::cli::child::TrialResult;
use crate::report::Case;
use crate::report::tasks::{self, JobOutcome, TaskLine};
use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::{Samples, step_label, steps_of};

#[derive(Default, Serialize)]
pub struct Findings {
    pub held: bool,
    pub tasks: Vec<TaskLine>,
    /// What the definitions allow, although the cluster works as it should.
    warnings: Vec<String>,
    /// What the test left out.
    not_exercised: Vec<String>,
    /// The failures that belong to no trial, such as a task that never ran.
    errors: Vec<String>,
    pub trials: Vec<TrialLine>,
    #[serde(skip)]
    jobs: Vec<JobOutcome>,
    /// The first trial in which a task lost work, for each way of losing it.
    #[serde(skip)]
    losses: BTreeMap<(String, &'static str), String>,
}

#[derive(Serialize)]
pub struct TrialLine {
    about: String,
    seconds: f64,
    #[serde(flatten)]
    failure: Option<Failure>,
}

#[derive(Serialize)]
pub struct Failure {
    pub why: String,
    pub scenario: PathBuf,
    pub replay: String,
}

impl Findings {
    pub fn add(&mut self, trial: &Trial, result: TrialResult, failure: Option<Failure>) {
        let (about, mut seconds) = (trial.scenario.about.clone(), 0.0);
        if let TrialResult::Completed(summary) = result {
            seconds = summary.facts.real_ms.unwrap_or_default() as f64 / 1000.0;
            let is_calm = trial.scenario.faults.is_empty();
            for line in &summary.tasks {
                let losses = match is_calm {
                    true => vec![(line.cancelled, "cancels its own runs"), (line.missed, "misses an occurrence")],
                    false => vec![(line.missed, "misses an occurrence"), (line.failed, "has a run fail")],
                };
                for (_, what) in losses.into_iter().filter(|(count, _)| *count > 0) {
                    self.losses.entry((line.name.clone(), what)).or_insert_with(|| about.clone());
                }
            }
            for job in trial.scenario.workload.jobs.iter().filter(|_| is_calm) {
                let has_fired = summary.tasks.iter().any(|line| line.name == job.task && line.fired_by_events > 0);
                self.not_exercised.extend(job.trigger.filter(|_| !has_fired).map(|index| {
                    format!(
                        "triggers[{index}] of task {:?} started no run; check it, or give a sample `event`",
                        job.task
                    )
                }));
            }
            self.not_exercised.extend(
                summary.absent_faults.iter().map(|fault| format!("the fault {fault} never took place: {about}")),
            );
            tasks::merge(&mut self.tasks, summary.tasks);
            self.jobs.extend(summary.jobs);
        }
        self.trials.push(TrialLine { about, seconds, failure });
    }

    /// Draws the conclusions from all trials. `notes` says why tasks were left out.
    pub fn conclude(
        &mut self,
        all: &Definitions,
        samples: &Samples,
        notes: &BTreeMap<String, &str>,
        from: Timestamp,
        is_strict: bool,
    ) {
        tasks::merge(
            &mut self.tasks,
            all.tasks.keys().map(|name| TaskLine { name: name.clone(), ..TaskLine::default() }),
        );
        self.warn_of_what_stays_done(all, samples);
        self.errors.extend(review::errors(all));
        self.warnings.extend(review::warnings(all, from));
        self.warnings
            .extend(self.losses.iter().map(|((task, what), about)| format!("{task} {what} in the trial: {about}")));
        self.not_exercised.extend(review::gaps(all));
        for line in &self.tasks {
            let name = &line.name;
            self.warnings.extend(
                line.waiting.first().map(|why| format!("a run of {name} had not ended after two minutes: {why}")),
            );
            match notes.get(name) {
                Some(why) => self.not_exercised.push(format!("task {name:?} was not tested by itself, because {why}")),
                None if line.fired == 0 => self.errors.push(format!("task {name:?} never ran")),
                None => {}
            }
        }
        let reached: BTreeSet<&String> =
            self.jobs.iter().filter(|job| job.is_reached).map(|job| &job.stops_at).collect();
        let unreached: BTreeSet<&String> =
            self.jobs.iter().map(|job| &job.stops_at).filter(|label| !reached.contains(label)).collect();
        self.not_exercised
            .extend(unreached.into_iter().map(|label| format!("step {label} was not reached with these samples")));
        self.errors.extend(self.trials.is_empty().then(|| "no task ran".to_owned()));
        let has_failed = self.failures().next().is_some() || !self.errors.is_empty();
        self.held = !has_failed && (!is_strict || self.warnings.is_empty());
    }

    fn warn_of_what_stays_done(&mut self, all: &Definitions, samples: &Samples) {
        let (mut needs_none, mut lists) = (BTreeSet::new(), BTreeSet::new());
        for (task, spec) in &all.tasks {
            for (name, step) in steps_of(spec) {
                // A step with `repeat` cannot have an undo.
                if step.repeat.is_some() || samples.0.get(task).is_some_and(|sample| sample.no_undo.contains(name)) {
                    needs_none.insert(step_label(task, name));
                } else if step.for_each.is_some() && step.undo.is_none() && !step.optional {
                    lists.insert(step_label(task, name));
                }
            }
        }
        // The steps at which a failure, or else a cancel, leaves each step done.
        let mut causes: BTreeMap<(&String, &String), [Vec<&str>; 2]> = BTreeMap::new();
        for job in &self.jobs {
            // A job fails all items of a step. If only one fails, the others stay done.
            let items = lists.get(&job.stops_at).filter(|_| job.is_reached && !job.is_cancelled);
            for step in job.left_done.difference(&needs_none).chain(items.and(Some(&job.stops_at))) {
                causes.entry((&job.task, step)).or_default()[usize::from(job.is_cancelled)].push(&job.stops_at);
            }
        }
        for ((task, step), [failures, cancels]) in causes {
            let cause = match failures[..] {
                [] => format!("it is cancelled at {}", cancels.join(" or ")),
                _ => format!("{} fails", failures.join(" or ")),
            };
            self.warnings.push(format!("a failed run of {task} leaves {step} done and not undone, if {cause}"));
        }
    }

    fn failures(&self) -> impl Iterator<Item = (&String, &Failure)> {
        self.trials.iter().filter_map(|trial| Some((&trial.about, trial.failure.as_ref()?)))
    }

    pub fn text(&self) -> String {
        let mut lines = vec![tasks::table(&self.tasks)];
        if self.tasks.iter().any(|line| line.repeated > 0) {
            lines.push("A run can arrive again after a fault. Its receiver must deduplicate by its id.\n".into());
        }
        lines.extend(self.not_exercised.iter().map(|gap| format!("not exercised: {gap}")));
        lines.extend(self.warnings.iter().map(|warning| format!("warning: {warning}")));
        lines.extend(self.errors.iter().map(|why| format!("FAILED: {why}")));
        for (about, Failure { why, replay, .. }) in self.failures() {
            lines.push(format!("FAILED: {about}\n  {why}\n  {replay}"));
        }
        if self.failures().any(|(_, failure)| failure.why.starts_with("none_fail")) {
            lines
                .push("Payloads and outputs without a sample are guessed. If a guess is wrong, give --samples.".into());
        }
        let (trials, failed) = (self.trials.len(), self.failures().count());
        let counts = [(self.warnings.len(), "warnings"), (self.not_exercised.len(), "not exercised")];
        let counts: String =
            counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("; {what}: {count}")).collect();
        let verdict = match (self.held, failed + self.errors.len()) {
            (true, _) => "Held",
            (false, 0) => "FAILED under --strict",
            (false, _) => "FAILED",
        };
        lines.push(format!("\n{verdict}: {} of {trials} simulations passed{counts}.", trials - failed));
        sanitize(&lines.join("\n"), true)
    }

    /// Returns a case for each trial, warning and gap.
    pub fn junit_cases(&self, is_strict: bool) -> Vec<Case> {
        let trials = self.trials.iter().map(|TrialLine { about, seconds, failure }| Case {
            name: about.clone(),
            seconds: *seconds,
            failure: failure.as_ref().map(|Failure { why, replay, .. }| (why.clone(), format!("{why}\n{replay}"))),
            ..Case::default()
        });
        let case = |text: &String, fails: bool| Case {
            name: text.clone(),
            failure: fails.then(|| (text.clone(), String::new())),
            output: format!("warning: {text}"),
            ..Case::default()
        };
        trials
            .chain(self.errors.iter().map(|error| case(error, true)))
            .chain(self.warnings.iter().map(|warning| case(warning, is_strict)))
            .chain(self.not_exercised.iter().cloned().map(Case::skipped))
            .collect()
    }
}
