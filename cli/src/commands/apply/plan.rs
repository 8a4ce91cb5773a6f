//! Compares the files with the cluster, and finds every fault that can be known beforehand. Changes nothing.

mod prune;
mod resources;
mod warnings;

use std::collections::BTreeSet;
use std::time::Duration;

use campanile_client::{BatchMode, Client, NamedTask};
use campanile_model::api::{Change, TaskView};
use campanile_model::{
    APPLIED_LABEL, CalendarRules, CalendarSpec, Code, FINISHED_KEPT, Json, Labels, QueueSettings, SET_LABEL, Schedule,
    TaskName, TaskSpec, TaskStatus, Timestamp, limits,
};
use campanile_timer::{Anchors, Calendars};
use clap::Args;
use serde::Serialize;

use super::super::failure::Failure;
use super::current::Current;
use super::writes;
use campanile_definitions::Faults;
use campanile_definitions::checks::{TriggerGraph, check_fires, check_keys, compile_calendars, has_secrets};
use campanile_definitions::documents::{Document, to_yaml};
use campanile_definitions::{Defined, Definitions, Kind, now};
pub use prune::{delete_or_pause, waiting_runs_warning};

/// How long to wait for the faults that only the cluster knows, when the files have others.
const FURTHER_FAULTS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, Args)]
pub struct SetOptions {
    /// Record that the definitions belong to this set
    #[arg(long, value_name = "NAME", value_parser = set_name)]
    pub set: Option<String>,

    /// Delete what belongs to the set and is no longer in the files
    #[arg(long, requires = "set")]
    pub prune: bool,

    /// Allow pruning more than a third of the set, and taking over definitions from another set
    #[arg(long)]
    pub force: bool,

    /// Treat warnings as faults
    #[arg(long)]
    pub strict: bool,
}

fn set_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-:/".contains(c);
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed);
    if !is_valid || name.len() > limits::LABEL_BYTES {
        let max = limits::LABEL_BYTES;
        return Err(format!("use up to {max} letters, digits and . _ - : / and start with a letter or digit"));
    }
    Ok(name.to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Create,
    Update,
    Delete,
}

impl Action {
    fn write(exists: bool) -> Self {
        if exists { Self::Update } else { Self::Create }
    }
}

/// A change of one definition.
#[derive(Clone, Debug, Serialize)]
pub struct Step {
    pub action: Action,
    pub kind: Kind,
    pub name: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Apply,
    /// The caller may lack the permission to write.
    Diff,
    /// Like `Diff`, and reads the tasks that only a changed calendar affects.
    Rehearse,
}

pub struct Plan {
    /// The definitions as they will be written, with their set.
    pub definitions: Definitions,
    pub current: Current,
    /// The writes, and then the deletions in the order of their execution.
    pub steps: Vec<Step>,
    pub unchanged: usize,
    pub warnings: Vec<String>,
}

impl Plan {
    /// Fails with all faults, if there is one.
    pub async fn make(
        client: &Client,
        mut definitions: Definitions,
        options: &SetOptions,
        purpose: Purpose,
    ) -> Result<Self, Failure> {
        let mut faults = std::mem::take(&mut definitions.faults);
        let consequence = if purpose == Purpose::Apply { ", so nothing was changed" } else { "" };
        if !faults.is_empty() {
            if !definitions.tasks.is_empty() {
                // What is missing because of a fault must not count as pruned.
                let options = SetOptions { prune: false, ..options.clone() };
                let compare = Self::compare(client, definitions, &options, purpose, &mut faults);
                // The known faults matter more than a cluster that does not answer.
                drop(tokio::time::timeout(FURTHER_FAULTS_TIMEOUT, compare).await);
            }
            return Err(Failure::of_faults(faults, consequence));
        }
        let plan = Self::compare(client, definitions, options, purpose, &mut faults).await?;
        plan.warnings.iter().filter(|_| options.strict).for_each(|warning| faults.push(warning));
        if faults.is_empty() { Ok(plan) } else { Err(Failure::of_faults(faults, consequence)) }
    }

    async fn compare(
        client: &Client,
        definitions: Definitions,
        options: &SetOptions,
        purpose: Purpose,
        faults: &mut Faults,
    ) -> Result<Self, Failure> {
        let pruned_set = options.set.as_ref().filter(|_| options.prune);
        let needs_all = purpose == Purpose::Rehearse && !definitions.calendars.is_empty();
        let current = Current::read(client, &definitions, pruned_set, needs_all).await?;
        let mut plan = Self { definitions, current, steps: Vec::new(), unchanged: 0, warnings: Vec::new() };
        plan.compare_queues(options, faults);
        plan.compare_calendars(options, faults);
        plan.compare_resources(client, options, faults).await?;
        plan.leave_out_passed_tasks();
        for (name, Defined { value, document }) in &mut plan.definitions.tasks {
            let old = plan.current.tasks.get(name).map(|task| &task.spec.labels);
            options.label(&mut value.spec.labels, old, document, faults);
            // Without a label, the cluster would remove the finished task, and the next apply would run it again.
            if value.spec.is_one_shot() && !value.spec.is_deployed() {
                value.spec.labels.insert(APPLIED_LABEL.into(), "true".into());
            }
        }
        plan.trigger_graph().check(&plan.definitions.tasks, faults);
        let checked = plan.compare_tasks(client, purpose, faults).await?;
        plan.add_warnings(client, &checked).await?;
        if let Some(set) = pruned_set {
            let is_absent =
                |(kind, name): (Kind, &String)| kind == Kind::Task && !plan.definitions.tasks.contains_key(name);
            let prunes_tasks = plan.current.members(set).any(is_absent);
            let running = if prunes_tasks { plan.current.running(client).await? } else { Vec::new() };
            let excess = plan.prune(set, &running, faults).filter(|_| !options.force);
            match excess {
                Some(message) if purpose == Purpose::Apply => faults.push(&message),
                message => plan.warnings.extend(message),
            }
            plan.warn_of_waiting_runs(client).await?;
        }
        Ok(plan)
    }

    pub fn trigger_graph(&self) -> TriggerGraph<'_> {
        let old = self.current.tasks.iter().map(|(name, task)| (name, &task.spec));
        TriggerGraph::new(old.chain(self.definitions.tasks.iter().map(|(name, task)| (name, &task.value.spec))))
    }

    /// Returns the calendars as they will be.
    pub fn new_calendars(&self) -> Calendars {
        let new = self.definitions.calendars.iter().map(|(name, calendar)| (name, &calendar.value));
        compile_calendars(self.current.calendars.iter().chain(new))
    }

    /// Returns the names of the calendars that are created, updated or deleted.
    pub fn changed_calendars(&self) -> BTreeSet<&str> {
        self.steps.iter().filter(|step| step.kind == Kind::Calendar).map(|step| step.name.as_str()).collect()
    }

    fn compare_queues(&mut self, options: &SetOptions, faults: &mut Faults) {
        let mut count = self.current.queues.len();
        for (name, Defined { value, document }) in &mut self.definitions.queues {
            let old = self.current.queues.get(name);
            let old_set = old.and_then(|old| old.set.as_ref());
            options.check_owner(options.set.as_ref(), old_set, document, faults);
            if !value.has_paused {
                value.settings = QueueSettings { paused: old.is_some_and(|old| old.paused), ..value.settings };
            }
            count += usize::from(old.is_none());
            if old.is_none() && count > limits::QUEUES {
                faults.add_field(document, "name", format!("a namespace has at most {} queues", limits::QUEUES));
            }
            let keeps_set = options.set.is_none() || options.set.as_ref() == old_set;
            if keeps_set && old.is_some_and(|old| old.settings() == value.settings) {
                self.unchanged += 1;
            } else {
                self.steps.push(Step { action: Action::write(old.is_some()), kind: Kind::Queue, name: name.clone() });
            }
        }
    }

    fn compare_calendars(&mut self, options: &SetOptions, faults: &mut Faults) {
        let mut count = self.current.calendars.len();
        for (name, Defined { value, document }) in &mut self.definitions.calendars {
            let old = self.current.calendars.get(name);
            options.label(&mut value.labels, old.map(|old| &old.labels), document, faults);
            count += usize::from(old.is_none());
            if old.is_none() && count > limits::CALENDARS {
                faults.add_field(document, "name", format!("a namespace has at most {} calendars", limits::CALENDARS));
            }
            if old == Some(&without_titles(value)) {
                self.unchanged += 1;
            } else {
                let action = Action::write(old.is_some());
                self.steps.push(Step { action, kind: Kind::Calendar, name: name.clone() });
            }
        }
    }

    /// Keeps a one-time task from firing again after the cluster has removed it.
    fn leave_out_passed_tasks(&mut self) {
        let now = now();
        self.definitions.tasks.retain(|name, Defined { value, document }| {
            let is_new = !self.current.tasks.contains_key(name) && value.state != Some(TaskStatus::Finished);
            let has_passed = is_new && may_have_been_removed(&value.spec, now);
            if has_passed {
                let why = "is left out: its time has passed, and it may have fired and been removed";
                self.warnings.push(format!("{}: task {name:?} {why}", document.position("schedules")));
            }
            !has_passed
        });
    }

    /// Finds the tasks that change, and has the cluster check them. Returns the names of those that it has checked.
    async fn compare_tasks(
        &mut self,
        client: &Client,
        purpose: Purpose,
        faults: &mut Faults,
    ) -> Result<BTreeSet<String>, Failure> {
        let mut checked = BTreeSet::new();
        let calendars = self.new_calendars();
        let changed_calendars = self.changed_calendars();
        let mut candidates = Vec::new();
        let mut unchanged = 0;
        for (name, defined) in &self.definitions.tasks {
            let spec = &defined.value.spec;
            let old = self.current.tasks.get(name);
            let mut shown = spec.clone();
            campanile_server::hide_secrets(&mut shown);
            let looks_same = old.is_some_and(|old| is_same(&old.spec, &shown));
            let names = spec.calendars();
            if looks_same && shown == *spec {
                unchanged += 1;
            } else if names.is_empty() || !self.definitions.may_lack_calendars {
                let has_new_schedules = old.is_none_or(|old| old.spec.schedules != spec.schedules);
                let needs_new_calendars = has_new_schedules && !names.is_disjoint(&changed_calendars);
                let stand_in = needs_new_calendars.then(|| without_calendars(&defined.value));
                // A rehearsal may cover every task, and the local checks suffice for an update without secrets.
                let is_sent = purpose != Purpose::Rehearse || old.is_none() || has_secrets(&mut shown);
                candidates.push(Candidate { name, defined, old, looks_same, has_new_schedules, is_sent, stand_in });
            }
        }
        let sent = candidates.iter().filter(|task| task.is_sent);
        let sent: Vec<&NamedTask> = sent.map(|task| task.stand_in.as_ref().unwrap_or(&task.defined.value)).collect();
        let outcomes = match writes::send(client, &sent, BatchMode::DryRun).await {
            Err(failure) if purpose != Purpose::Apply && failure.has_code(Code::Forbidden) => vec![None; sent.len()],
            outcomes => outcomes?,
        };
        let mut outcomes = outcomes.into_iter();
        let mut steps = Vec::new();
        let mut unverified = 0;
        for task in &candidates {
            let outcome = if task.is_sent { outcomes.next().flatten() } else { None };
            let change = match outcome {
                Some(Ok(written)) => {
                    let own = written.warnings.iter().filter(|warning| !warnings::is_about_other_task(warning));
                    self.warnings.extend(own.map(|warning| task.defined.document.describe(warning)));
                    checked.insert(written.name);
                    task.stand_in.is_none().then_some(written.change)
                }
                Some(Err(problem)) if purpose == Purpose::Apply || problem.code != Code::Forbidden.as_str() => {
                    faults.add(&task.defined.document, problem);
                    continue;
                }
                _ => None,
            };
            if change.is_none() {
                task.check_locally(client.namespace(), &calendars, faults);
            }
            let is_assumed_same = change.is_none() && task.looks_same && purpose != Purpose::Apply;
            unverified += usize::from(is_assumed_same);
            if is_assumed_same || change == Some(Change::Unchanged) {
                unchanged += 1;
            } else {
                steps.push(Step {
                    action: Action::write(task.old.is_some()),
                    kind: Kind::Task,
                    name: task.name.into(),
                });
            }
        }
        if unverified > 0 {
            let why = "only a caller that may write a task can compare its secrets";
            self.warnings.push(format!("the secrets of {unverified} of the tasks were not compared: {why}"));
        }
        self.unchanged += unchanged;
        self.steps.append(&mut steps);
        Ok(checked)
    }
}

impl SetOptions {
    /// Adds the set's label. Without `--set`, a definition stays in the set that it is in.
    fn label(&self, labels: &mut Labels, old: Option<&Labels>, document: &Document, faults: &mut Faults) {
        let own = labels.get(SET_LABEL);
        let old = old.and_then(|labels| labels.get(SET_LABEL));
        if let Some((own, set)) = own.zip(self.set.as_ref()).filter(|(own, set)| own != set) {
            let message = format!("the label names set {own:?}, but --set names {set:?}; remove the label");
            faults.add_field(document, &format!("labels.{SET_LABEL}"), message);
        }
        let Some(set) = self.set.as_ref().or(own).or(old).cloned() else { return };
        self.check_owner(Some(&set), old, document, faults);
        labels.insert(SET_LABEL.into(), set);
        if labels.len() > limits::LABELS {
            let message = format!("the set needs a label, and the limit is {} labels", limits::LABELS);
            faults.add_field(document, "labels", message);
        }
    }

    fn check_owner(&self, new: Option<&String>, old: Option<&String>, document: &Document, faults: &mut Faults) {
        if let Some((new, old)) = new.zip(old).filter(|(new, old)| new != old && !self.force) {
            faults.add_field(document, "name", format!("this belongs to set {old:?}; --force moves it to set {new:?}"));
        }
    }
}

/// A task that differs from the cluster's, or whose secrets may.
struct Candidate<'a> {
    name: &'a str,
    defined: &'a Defined<NamedTask>,
    old: Option<&'a TaskView>,
    /// Apart from its secrets, the task is unchanged.
    looks_same: bool,
    has_new_schedules: bool,
    /// The cluster is asked to check the task.
    is_sent: bool,
    /// What the cluster checks instead of a task whose calendars are yet to be written.
    stand_in: Option<NamedTask>,
}

impl Candidate<'_> {
    fn check_locally(&self, namespace: &str, calendars: &Calendars, faults: &mut Faults) {
        let NamedTask { spec, state, .. } = &self.defined.value;
        let task = TaskName { namespace: namespace.into(), name: self.name.into() };
        let now = now();
        let created_at = self.old.map_or(now, |old| old.created_at);
        let anchors = Anchors { created_at, ..Anchors::new(now, campanile_server::spread_of(&task)) };
        let is_created_finished = self.old.is_none() && *state == Some(TaskStatus::Finished);
        let must_fire = self.has_new_schedules && !is_created_finished;
        let fires = if must_fire { check_fires(spec, anchors, calendars) } else { Ok(()) };
        if let Err(rejection) = fires.and_then(|()| check_keys(spec, &task)) {
            faults.add(&self.defined.document, rejection);
        }
    }
}

/// Returns a calendar as a list shows it. Titles alone are no change.
pub fn without_titles(calendar: &CalendarSpec) -> CalendarSpec {
    let mut calendar = calendar.clone();
    calendar.titles.clear();
    calendar
}

fn without_calendars(task: &NamedTask) -> NamedTask {
    let mut task = task.clone();
    for schedule in &mut task.spec.schedules {
        *schedule = schedule.clone().with_calendars(CalendarRules::default());
    }
    task
}

/// Returns whether two definitions differ at most in how their strings are escaped, which YAML does not keep.
pub fn is_same(old: &TaskSpec, new: &TaskSpec) -> bool {
    let has_json = old.payload.is_some() || old.target.workflow().is_some();
    let has_same_text = || match (Json::of(old), Json::of(new)) {
        (Ok(old), Ok(new)) => {
            [&old, &new].iter().any(|json| json.as_str().contains('\\')) && to_yaml(&old) == to_yaml(&new)
        }
        _ => false,
    };
    old == new || (has_json && has_same_text())
}

/// Returns whether a task with only `at` schedules would be gone by now, had it been applied in time.
fn may_have_been_removed(spec: &TaskSpec, now: Timestamp) -> bool {
    let has_passed =
        |schedule: &Schedule| matches!(schedule, Schedule::At(at) if at.saturating_add(FINISHED_KEPT) < now);
    spec.can_finish() && spec.schedules.iter().all(has_passed)
}

#[cfg(test)]
mod tests {
    use campanile_model::{Millis, OnFinish, QueueTarget, Target};

    use super::*;

    #[test]
    fn a_past_task_is_left_out_only_after_the_cluster_would_have_removed_it() {
        let now = Timestamp::from_millis(1_800_000_000_000);
        for on_finish in [OnFinish::Keep, OnFinish::Delete] {
            let is_left_out = |ago: Millis| {
                let schedules = vec![Schedule::At(now.saturating_sub(ago))];
                let spec = TaskSpec { on_finish, ..TaskSpec::new(schedules, Target::Queue(QueueTarget::new("mail"))) };
                may_have_been_removed(&spec, now)
            };
            let ages = [Millis::from_secs(1), Millis::from_hours(23), Millis::from_hours(25)];
            assert_eq!(ages.map(is_left_out), [false, false, true], "{on_finish:?}");
        }
    }
}
