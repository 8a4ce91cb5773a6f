//! What a test found: its failures, what it covered, and warnings about the definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use campanile_definitions::sanitize;
use campanile_model::{RunState, StepState};
use serde::Serialize;

use super::trials::{Purpose, Trial};
use super::{events, hidden, review};
use crate::cli::child::TrialResult;
use crate::history::EndedRun;
use crate::report::tasks::{self, JobOutcome, TaskLine};
use crate::report::{Case, Summary};
use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::{Job, Sample, Samples, step_label, steps_of};

#[derive(Default, Serialize)]
pub struct Findings {
    pub held: bool,
    pub tasks: Vec<TaskLine>,
    /// What the definitions allow, although the cluster works as it should.
    pub warnings: Vec<String>,
    /// What stood in for the real thing.
    replaced: Vec<String>,
    /// What the test left out.
    not_exercised: Vec<String>,
    /// The failures that belong to no trial, such as a task that never ran.
    errors: Vec<String>,
    pub trials: Vec<TrialLine>,
    #[serde(skip)]
    jobs: Vec<JobOutcome>,
    /// The runs of the trials without faults or changed samples.
    #[serde(skip)]
    runs: Vec<EndedRun>,
    /// The first trial in which a task lost work, for each way of losing it.
    #[serde(skip)]
    losses: BTreeMap<(String, &'static str), String>,
}

#[derive(Serialize)]
pub struct TrialLine {
    about: String,
    seconds: f64,
    /// What went in and what came out, so that the trial can be repeated on a real cluster.
    jobs: Vec<Job>,
    samples: BTreeMap<String, Sample>,
    runs: Vec<RunLine>,
    #[serde(flatten)]
    failure: Option<Failure>,
}

#[derive(Serialize)]
struct RunLine {
    task: String,
    state: RunState,
    steps: BTreeMap<String, StepState>,
    undos: BTreeMap<String, StepState>,
}

impl RunLine {
    fn of(run: &EndedRun) -> Self {
        let steps = run.steps.iter().map(|view| (view.step.clone(), view.state)).collect();
        let undos = run.steps.iter().filter_map(|view| Some((view.step.clone(), view.undo.as_ref()?.state))).collect();
        Self { task: run.task.clone(), state: run.state, steps, undos }
    }
}

/// Returns whether a trial's result fails the test. The findings tell of a run that may fail, and of an event that
/// started none.
pub fn is_failure(trial: &Trial, result: &TrialResult) -> bool {
    let is_idle = matches!(result, TrialResult::Completed(summary) if summary.tasks.iter().all(|line| line.fired == 0));
    let is_unmatched = is_idle && trial.scenario.workload.jobs.iter().any(|job| job.trigger.is_some());
    result.failed_checks().iter().any(|check| match check.as_str() {
        "none_fail" => !trial.only_warns && !is_unmatched,
        "none_stuck" => !is_unmatched,
        _ => true,
    })
}

#[derive(Serialize)]
pub struct Failure {
    pub why: String,
    pub scenario: PathBuf,
    pub replay: String,
}

impl Findings {
    pub fn add(&mut self, trial: &Trial, result: &TrialResult, failure: Option<Failure>) {
        let about = trial.scenario.about.clone();
        let mut seconds = 0.0;
        let mut runs = Vec::new();
        if let TrialResult::Completed(summary) = result {
            seconds = summary.facts.real_ms.unwrap_or_default() as f64 / 1000.0;
            runs = summary.runs.iter().map(RunLine::of).collect();
            let excused = summary.violations().next().filter(|_| trial.only_warns && failure.is_none());
            self.warnings.extend(excused.map(|violation| format!("a run fails if {about}: {}", violation.what)));
            self.add_losses(trial, summary);
            self.add_gaps(trial, summary);
            tasks::merge(&mut self.tasks, summary.tasks.clone());
            match trial.purpose {
                Purpose::Calm => {
                    self.runs.extend(summary.runs.clone());
                    let mut merges = hidden::merges(&trial.scenario.workload.definitions, summary);
                    merges.retain(|merge| !self.warnings.contains(merge));
                    self.warnings.extend(merges);
                }
                Purpose::Stop(_) => self.jobs.extend(summary.jobs.clone()),
                _ => {}
            }
        }
        let workload = &trial.scenario.workload;
        let jobs = workload.jobs.clone();
        let samples = workload.samples.0.clone();
        self.trials.push(TrialLine { about, seconds, jobs, samples, runs, failure });
    }

    fn add_losses(&mut self, trial: &Trial, summary: &Summary) {
        let about = &trial.scenario.about;
        for line in &summary.tasks {
            let own = match trial.purpose {
                Purpose::Fault => Some((line.failed, "has a run fail")),
                // A second job is meant to cancel the first, under `cancel_other`.
                Purpose::Together => None,
                _ => Some((line.cancelled, "cancels its own runs")),
            };
            for (_, what) in
                own.into_iter().chain([(line.missed, "misses an occurrence")]).filter(|(count, _)| *count > 0)
            {
                self.losses.entry((line.name.clone(), what)).or_insert_with(|| about.clone());
            }
            if matches!(trial.purpose, Purpose::Consecutive) {
                let TaskLine { name, skipped, fired, .. } = line;
                let all = line.due.max(skipped + fired);
                let skips = format!("{name} skips {skipped} of {all} consecutive occurrences, by `overlap` or `dedup`");
                self.warnings.extend((*skipped > 0).then_some(skips));
                let behind = format!("{name} falls behind its schedule: each run takes longer than the one before");
                self.warnings.extend(line.falls_behind.then_some(behind));
            }
        }
    }

    fn add_gaps(&mut self, trial: &Trial, summary: &Summary) {
        let mut gaps = summary.departures.clone();
        for job in trial.scenario.workload.jobs.iter().filter(|_| matches!(trial.purpose, Purpose::Calm)) {
            let has_fired = summary.tasks.iter().any(|line| line.name == job.task && line.fired_by_events > 0);
            gaps.extend(job.trigger.filter(|_| !has_fired).map(|index| {
                format!("triggers[{index}] of task {:?} started no run; check it, or give a sample `event`", job.task)
            }));
        }
        let about = &trial.scenario.about;
        gaps.extend(summary.absent_faults.iter().map(|fault| format!("the fault {fault} never took place: {about}")));
        // A short sleep can end before its cancel is sent.
        let unreached = summary.jobs.iter().filter(|job| !job.is_reached && !job.is_cancelled);
        gaps.extend(unreached.map(|job| format!("a failure of {}", job.stops_at)));
        gaps.retain(|gap| !self.not_exercised.contains(gap));
        self.not_exercised.extend(gaps);
    }

    /// Draws the conclusions from all trials. `notes` says why tasks were left out, and `gaps` what no step did.
    pub fn conclude(
        &mut self,
        all: &Definitions,
        samples: &Samples,
        notes: &BTreeMap<String, &str>,
        gaps: Vec<String>,
        is_strict: bool,
    ) {
        tasks::merge(
            &mut self.tasks,
            all.tasks.keys().map(|name| TaskLine { name: name.clone(), ..TaskLine::default() }),
        );
        self.warn_of_what_stays_done(all, samples);
        let events = events::check(all, samples, &self.runs);
        self.errors.extend(events.errors.into_iter().chain(hidden::failures(all, &self.runs)));
        self.warnings.extend(events.warnings.into_iter().chain(review::warnings(all)));
        self.replaced = review::replacements(all, samples);
        self.warnings
            .extend(self.losses.iter().map(|((task, what), about)| format!("{task} {what} in the trial: {about}")));
        self.not_exercised.extend(review::gaps(all));
        for line in &self.tasks {
            let name = &line.name;
            self.warnings.extend(
                line.waiting.first().map(|why| format!("a run of {name} had not ended when its simulation did: {why}")),
            );
            match notes.get(name) {
                Some(why) => self.not_exercised.push(format!("task {name:?} was not tested by itself, because {why}")),
                None if line.fired == 0 => self.errors.push(format!("task {name:?} never ran")),
                None => {}
            }
        }
        self.not_exercised.extend(events.gaps.into_iter().chain(gaps));
        self.errors.extend(self.trials.is_empty().then(|| "no task ran".to_owned()));
        let has_failed = self.failures().next().is_some() || !self.errors.is_empty();
        self.held = !has_failed && (!is_strict || self.warnings.is_empty());
    }

    fn warn_of_what_stays_done(&mut self, all: &Definitions, samples: &Samples) {
        let mut needs_none = BTreeSet::new();
        let mut lists = BTreeSet::new();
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
        for ((task, step), [mut failures, cancels]) in causes {
            failures.dedup();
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
        lines.extend(self.replaced.iter().map(|what| format!("replaced: {what}")));
        lines.extend(self.not_exercised.iter().map(|gap| format!("not exercised: {gap}")));
        lines.extend(self.warnings.iter().map(|warning| format!("warning: {warning}")));
        lines.extend(self.errors.iter().map(|why| format!("FAILED: {why}")));
        for (about, Failure { why, replay, .. }) in self.failures() {
            lines.push(format!("FAILED: {about}\n  {why}\n  {replay}"));
        }
        if self.failures().any(|(_, failure)| failure.why.starts_with("none_fail")) {
            lines.push(
                "If a guess is wrong, give --samples. If a path cannot occur, name its step in `one_path` there."
                    .into(),
            );
        }
        let trials = self.trials.len();
        let failed = self.failures().count();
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
        let trials = self.trials.iter().map(|TrialLine { about, seconds, failure, .. }| Case {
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
