//! The checks of tasks that involve other definitions: calendars, and the tasks that they trigger.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use campanile_client::NamedTask;
use campanile_model::secrets::has_only_references;
use campanile_model::{CalendarSpec, Level, Need, Rejection, TaskName, TaskSpec, limits, templates};
use campanile_timer::{Anchors, Calendar, Calendars, Plan};

use crate::{Defined, Faults};

/// The most tasks that the search for a cycle visits from one task.
const MAX_VISITED: usize = 1000;

/// Compiles valid calendars. Of two with one name, the later counts.
pub fn compile_calendars<'a>(specs: impl IntoIterator<Item = (&'a String, &'a CalendarSpec)>) -> Calendars {
    let mut calendars = Calendars::default();
    for (name, spec) in specs {
        calendars.by_name.extend(Calendar::compile(spec).ok().map(|calendar| (name.clone(), Arc::new(calendar))));
    }
    calendars
}

/// Checks that a task's calendars exist, and that it has an occurrence that they allow.
pub fn check_fires(spec: &TaskSpec, anchors: Anchors, calendars: &Calendars) -> Result<(), Rejection> {
    Plan::compile(spec, anchors)?.with_calendars(&spec.schedules, calendars)?.require_firing().map(drop)
}

/// Checks the placeholders in a task's keys. Without a payload and schedules, each run may bring its own payload.
pub fn check_keys(spec: &TaskSpec, task: &TaskName) -> Result<(), Rejection> {
    if spec.payload.is_none() && spec.schedules.is_empty() {
        return templates::check_static_placeholders(spec, task);
    }
    templates::keys(spec, task, None, Level::NEWEST).map(drop)
}

/// Returns whether a definition has secrets of its own, and not only references to the namespace's.
pub fn has_secrets(spec: &mut TaskSpec) -> bool {
    spec.secrets_mut(Level::NEWEST).iter().any(|(_, text)| !has_only_references(text))
}

/// A reference to a task that another one triggers.
pub struct Trigger<'a> {
    pub task: &'a str,
    field: String,
    is_step: bool,
}

/// Returns a task's successors, and the tasks that its steps run.
pub fn triggers(spec: &TaskSpec) -> Vec<Trigger<'_>> {
    let triggers = spec.references().into_iter().filter_map(|reference| {
        let is_step = matches!(reference.need, Need::Step(_));
        Some(Trigger { task: reference.task()?, field: reference.field.into_owned(), is_step })
    });
    triggers.collect()
}

/// Which tasks each task triggers, once the files are applied.
pub struct TriggerGraph<'a>(BTreeMap<&'a str, Vec<Trigger<'a>>>);

impl<'a> TriggerGraph<'a> {
    /// Of two tasks with one name, the later counts.
    pub fn new(tasks: impl IntoIterator<Item = (&'a String, &'a TaskSpec)>) -> Self {
        let mut graph = BTreeMap::new();
        for (name, spec) in tasks {
            graph.insert(name.as_str(), triggers(spec));
        }
        Self(graph)
    }

    /// Returns up to `max` tasks that a task triggers directly or indirectly, each with the field that leads to it.
    fn reachable(&self, from: &str, with_steps: bool, max: usize) -> BTreeMap<&str, &str> {
        let edges = |name: &str| self.0.get(name).into_iter().flatten().filter(|edge| with_steps || !edge.is_step);
        let mut pending: VecDeque<(&str, &str)> = edges(from).map(|edge| (edge.task, edge.field.as_str())).collect();
        let mut found = BTreeMap::new();
        while let Some((name, field)) = pending.pop_front().filter(|_| found.len() < max) {
            if let Entry::Vacant(entry) = found.entry(name) {
                entry.insert(field);
                pending.extend(edges(name).map(|edge| (edge.task, field)));
            }
        }
        found
    }

    /// Returns a number that is larger for a task than for those that it triggers.
    pub fn rank(&self, task: &str) -> usize {
        self.reachable(task, true, MAX_VISITED).len()
    }

    pub fn is_in_cycle(&self, task: &str) -> bool {
        self.reachable(task, true, MAX_VISITED).contains_key(task)
    }

    /// Reports the tasks that would trigger themselves, or too many successors.
    pub fn check(&self, tasks: &BTreeMap<String, Defined<NamedTask>>, faults: &mut Faults) {
        for (name, Defined { document, .. }) in tasks {
            let max = limits::FOLLOWING_TASKS;
            let successors = self.reachable(name, false, max + 1);
            if let Some(field) = self.reachable(name, true, MAX_VISITED).get(name.as_str()) {
                faults.add_field(document, field, format!("tasks form a cycle: task {name:?} would trigger itself"));
            } else if let Some(field) = successors.values().nth(max) {
                let message = format!("a task may have at most {max} direct and indirect successors");
                faults.add_field(document, field, message);
            }
        }
    }
}
