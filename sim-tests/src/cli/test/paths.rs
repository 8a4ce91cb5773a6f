//! Follows each trial with the ways that its runs did not take: the other value of an `if`, an empty list, a timeout, and
//! another winner of a race. Each step is failed, cancelled and left without an answer on the first path that reaches it.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::StepView;
use campanile_model::{Join, Json, Step, StepState};

use super::data::RunData;
use super::trials::{Path, Planner, Purpose, Trial};
use crate::history::EndedRun;
use crate::report::Summary;
use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::{Job, step_label, steps_of};

/// The `why` of a step that its own condition has skipped.
const IF_WAS_FALSE: &str = "if was false";

/// What can happen to a step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Case {
    Works,
    IsUndone,
    If(bool),
    IsEmpty(bool),
    Waits,
}

/// Returns what happened to a step in a run.
fn cases_of(view: &StepView) -> Vec<Case> {
    let has_run = matches!(view.state, StepState::Succeeded | StepState::Failed);
    let is_empty = view.items.as_ref().filter(|_| has_run).map(|items| items.total == 0);
    let waited = view.finished_at.zip(view.started_at).is_some_and(|(end, start)| end.since(start).0 > 100);
    let cases = [
        (view.state == StepState::Succeeded && is_empty != Some(true)).then_some(Case::Works),
        view.undo.as_ref().filter(|undo| undo.finished_at.is_some()).map(|_| Case::IsUndone),
        has_run.then_some(Case::If(true)),
        (view.why.as_deref() == Some(IF_WAS_FALSE)).then_some(Case::If(false)),
        is_empty.map(Case::IsEmpty),
        waited.then_some(Case::Waits),
    ];
    cases.into_iter().flatten().collect()
}

/// Returns the condition that decides a case of a step, and the value that it must have.
fn condition_for(step: &Step, case: Case) -> Option<(String, bool)> {
    let (condition, value) = match case {
        Case::If(value) => (step.condition.clone()?, value),
        Case::IsEmpty(value) => {
            let items: String = serde_json::from_str(step.for_each.as_ref()?.items.as_str()).ok()?;
            (format!("size({items}\n) == 0"), value)
        }
        _ => return None,
    };
    ["payload", "steps", "first", "run"].iter().any(|name| condition.contains(name)).then_some((condition, value))
}

pub struct Explorer<'p> {
    planner: &'p Planner<'p>,
    all: &'p Definitions,
    /// The tasks that have their own trials.
    roots: BTreeSet<String>,
    /// The cases that a root's paths have had or have tried, by root and label.
    tried: BTreeSet<(String, String, Case)>,
    /// The cases that any trial has had.
    seen: BTreeSet<(String, Case)>,
    /// The descriptions of the trials so far.
    planned: BTreeSet<String>,
}

impl<'p> Explorer<'p> {
    pub fn new(planner: &'p Planner<'p>) -> Self {
        Self {
            planner,
            all: &planner.all,
            roots: BTreeSet::new(),
            tried: BTreeSet::new(),
            seen: BTreeSet::new(),
            planned: BTreeSet::new(),
        }
    }

    pub fn observe(&mut self, summary: &Summary) {
        for run in &summary.runs {
            for view in &run.steps {
                self.seen.extend(cases_of(view).into_iter().map(|case| (step_label(&run.task, &view.step), case)));
            }
        }
    }

    /// Returns the trials that follow from one that passed.
    pub fn after(&mut self, trial: &Trial, summary: &Summary) -> Vec<Trial> {
        let mut trials = Vec::new();
        // A task's own trials get the payload that it really had: that of its event, or its predecessor's outcome.
        let top_level = summary.runs.iter().filter(|run| run.parent.is_none());
        let plain = trial.scenario.workload.tasks.keys().map(|task| (task, None));
        let steered = if let Purpose::Path(path) | Purpose::Stop(path) = &trial.purpose { Some(path) } else { None };
        if matches!(trial.purpose, Purpose::Calm) || steered.is_some() {
            for (task, payload) in top_level.map(|run| (&run.task, run.payload.clone())).chain(plain) {
                let is_new = steered.is_none_or(|path| path.task != *task) && self.roots.insert(task.clone());
                if is_new && !self.planner.notes.contains_key(task) {
                    trials.extend(self.first_trials(task, payload));
                }
            }
        }
        match &trial.purpose {
            Purpose::Calm => trials.extend(trial.under_faults()),
            Purpose::Path(path) => trials.extend(self.explore(path, &family(path, summary))),
            Purpose::Stop(path) => trials.extend(self.lose_undos(path, trial, &family(path, summary))),
            _ => {}
        }
        trials.retain(|trial| self.planned.insert(trial.scenario.about.clone()));
        trials
    }

    fn first_trials(&self, task: &String, payload: Option<Json>) -> Vec<Trial> {
        let mut samples = self.planner.samples.clone();
        let sample = samples.0.entry(task.clone()).or_default();
        sample.payload = sample.payload.take().or(payload);
        let path = Path {
            root: task.clone(),
            task: task.clone(),
            changes: Vec::new(),
            samples,
            withheld: Vec::new(),
            forced: BTreeMap::new(),
        };
        let spec = &self.all.tasks[task];
        let mut trials = self.planner.repeated(&path);
        if spec.target.workflow().is_some() {
            trials.push(self.planner.along(path));
        } else {
            trials.push(self.planner.losing(&path, task));
            let has_successor = spec.on_failure.is_some() || spec.on_end.is_some();
            trials.extend(has_successor.then(|| self.planner.failing(&path, task, false)));
        }
        trials
    }

    fn is_first_try(&mut self, path: &Path, label: &str, case: Case) -> bool {
        self.tried.insert((path.root.clone(), label.to_owned(), case))
    }

    fn is_fixed(&self, task: &str, step: &String) -> bool {
        self.planner.samples.0.get(task).is_some_and(|sample| sample.one_path.contains(step))
    }

    fn explore(&mut self, path: &Path, runs: &[&EndedRun]) -> Vec<Trial> {
        let all = self.all;
        let mut trials = Vec::new();
        for run in runs {
            for (name, step) in steps_of(&all.tasks[&run.task]) {
                let label = step_label(&run.task, name);
                for case in run.step(name).map(cases_of).unwrap_or_default() {
                    if case == Case::IsUndone || !self.is_first_try(path, &label, case) {
                        continue;
                    }
                    let others = match case {
                        Case::If(value) => self.other_data(path, runs[0], run, &label, step, Case::If(!value)),
                        Case::IsEmpty(value) => {
                            self.other_data(path, runs[0], run, &label, step, Case::IsEmpty(!value))
                        }
                        Case::Works => {
                            trials.extend(self.stops(path, &label, step));
                            self.other_ends(path, run, &label, step)
                        }
                        _ => Vec::new(),
                    };
                    let others = others.into_iter().filter(|_| !self.is_fixed(&run.task, name));
                    trials.extend(others.map(|path| self.planner.along(path)));
                }
            }
        }
        trials
    }

    /// Returns the trials that end a run at a step. A child workflow is stopped at its own steps.
    fn stops(&self, path: &Path, label: &str, step: &Step) -> Vec<Trial> {
        if self.all.child_of(step).is_some() {
            return Vec::new();
        }
        let has_run = step.target.is_some() || step.task.is_some();
        let times_out = (step.signal.is_some() || step.event.is_some()) && step.timeout.is_some();
        let trials = [
            (has_run && !step.optional || step.signal.is_some()).then(|| self.planner.failing(path, label, false)),
            (times_out && !step.optional).then(|| self.planner.failing(path, label, true)),
            Some(self.planner.cancelling(path, label)),
            has_run.then(|| self.planner.losing(path, label)),
        ];
        trials.into_iter().flatten().collect()
    }

    /// Returns the paths on which an optional step fails, and on which another need wins a step's race.
    fn other_ends(&self, path: &Path, run: &EndedRun, label: &str, step: &Step) -> Vec<Path> {
        let withholding = |change: String, labels: Vec<String>| {
            let mut path = path.clone();
            path.changes.push(change);
            path.withheld.extend(labels);
            path
        };
        let mut paths = Vec::new();
        let failing = if step.optional { self.work_of(label, step, false) } else { Vec::new() };
        if !failing.is_empty() {
            let verb = if step.signal.is_some() || step.event.is_some() { "times out" } else { "fails" };
            paths.push(withholding(format!("{label} {verb}"), failing));
        }
        let needs = steps_of(&self.all.tasks[&run.task]).filter(|(name, _)| step.needs.contains(name));
        let needs: Vec<_> = needs.filter(|_| step.join == Join::First).collect();
        for (winner, _) in needs.iter().filter(|(name, _)| run.step(name).is_some_and(took_part)) {
            let losers = needs.iter().filter(|(name, _)| name != winner);
            let losers = losers.flat_map(|(name, step)| self.work_of(&step_label(&run.task, name), step, true));
            paths.push(withholding(format!("{} ends first", step_label(&run.task, winner)), losers.collect()));
        }
        paths
    }

    /// Returns what to withhold so that a step does not succeed. Unless it `may_wait`, it must then end.
    fn work_of(&self, label: &str, step: &Step, may_wait: bool) -> Vec<String> {
        let may_wait = may_wait || step.timeout.is_some();
        if let Some((child, spec)) = self.all.child_of(step) {
            let steps = spec.target.workflow().into_iter().flat_map(|workflow| workflow.steps.iter());
            return steps.flat_map(|(name, step)| self.work_of(&step_label(child, name), step, may_wait)).collect();
        }
        let waits = step.signal.is_some() || step.event.is_some();
        Vec::from_iter((step.target.is_some() || step.task.is_some() || waits && may_wait).then(|| label.to_owned()))
    }

    /// Returns the path on which a step of `run` has another case, unless that was tried. `top` is the job's own run.
    fn other_data(
        &mut self,
        path: &Path,
        top: &EndedRun,
        run: &EndedRun,
        label: &str,
        step: &Step,
        case: Case,
    ) -> Vec<Path> {
        let wanted = condition_for(step, case).filter(|_| self.is_first_try(path, label, case));
        let Some((condition, value)) = wanted else { return Vec::new() };
        let mut path = path.clone();
        // Such a condition is decided by what happens to other steps, which has its own trials.
        let is_guard = [".state", ".error", "first.step", "null", "has("].iter().any(|word| condition.contains(word));
        match RunData::new(self.all, run).making(step, &condition, value) {
            Some(other) => {
                if other.payload.is_some() && run.payload != top.payload {
                    path.task.clone_from(&run.task);
                    let own = self.all.with_triggered([run.task.as_str()]);
                    path.withheld.retain(|label| own.iter().any(|task| label.starts_with(&step_label(task, ""))));
                }
                let sample = path.samples.0.entry(path.task.clone()).or_default();
                sample.payload = other.payload.or(sample.payload.take());
                path.samples.0.entry(run.task.clone()).or_default().steps.extend(other.steps);
                path.changes.push(other.about);
            }
            None if case == Case::If(value) && !is_guard => {
                path.changes.push(format!("`{}` is taken as {value}", condition.trim()));
                path.forced.insert(condition, value);
            }
            None => return Vec::new(),
        }
        vec![path]
    }

    /// Returns a trial again for each undo that it was the first to reach, with that undo's answer lost.
    fn lose_undos(&mut self, path: &Path, trial: &Trial, runs: &[&EndedRun]) -> Vec<Trial> {
        let mut trials = Vec::new();
        for run in runs {
            for view in run.steps.iter().filter(|view| cases_of(view).contains(&Case::IsUndone)) {
                let label = step_label(&run.task, &view.step);
                // A cancel ends the job's hold on its run before the undos begin.
                let job = trial.scenario.workload.jobs.first().filter(|job| job.fail.is_some());
                if let Some(job) = job.filter(|_| self.is_first_try(path, &label, Case::IsUndone)) {
                    let about = format!("a crash or a lost answer hits the undo of {label}");
                    let job = Job { lose: Some(label), ..job.clone() };
                    trials.push(self.planner.steered(path, Some(about), job, Purpose::Loss));
                }
            }
        }
        trials
    }

    /// Returns what happened in no trial.
    pub fn gaps(&self) -> Vec<String> {
        let mut gaps = Vec::new();
        for (task, spec) in self.all.tasks.iter().filter(|(task, _)| !self.planner.notes.contains_key(*task)) {
            for (name, step) in steps_of(spec) {
                let label = step_label(task, name);
                let is_missing = |case| !self.seen.contains(&(label.clone(), case));
                let is_open = |case| is_missing(case) && condition_for(step, case).is_some();
                if is_missing(Case::Works) {
                    gaps.push(format!("step {label} never succeeded with these samples"));
                    continue;
                }
                let found = [
                    (is_open(Case::If(false)), "was never skipped by its `if`"),
                    (is_open(Case::IsEmpty(true)) && step.condition.is_none(), "never had an empty list"),
                    (step.undo.is_some() && is_missing(Case::IsUndone), "was never undone"),
                    (
                        step.sleep_until.is_some() && is_missing(Case::Waits),
                        "never waited; give a sample with a later time",
                    ),
                ];
                gaps.extend(found.iter().filter(|(is_gap, _)| *is_gap).map(|(_, what)| format!("step {label} {what}")));
                gaps.extend(self.is_fixed(task, name).then(|| format!("other paths at step {label} (`one_path`)")));
            }
        }
        gaps
    }
}

/// Returns whether a need of a race won it, or was stopped because another had.
fn took_part(view: &StepView) -> bool {
    view.state == StepState::Succeeded || view.why.as_ref().is_some_and(|why| why.contains("first"))
}

/// Returns the first run of a path's job, followed by those of its child workflows.
fn family<'s>(path: &Path, summary: &'s Summary) -> Vec<&'s EndedRun> {
    let mut all: Vec<&EndedRun> = summary.runs.iter().collect();
    all.sort_by_key(|run| run.run);
    let mut family: Vec<&EndedRun> = Vec::new();
    for run in all {
        let belongs = match &run.parent {
            Some(step) => !step.undo && family.iter().any(|other| other.run == step.run),
            None => family.is_empty() && run.task == path.task,
        };
        family.extend(belongs.then_some(run));
    }
    family
}
