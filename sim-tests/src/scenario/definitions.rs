//! The definitions of a scenario, as `campanile apply` takes them. See [`crate::workload::definitions`].

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::NamedTask;
use campanile_definitions::checks::{TriggerGraph, check_fires, check_keys, compile_calendars, triggers};
use campanile_definitions::documents::to_yaml;
use campanile_definitions::files::File;
use campanile_definitions::{self as reader, Kind, Resource, Resources, crontab};
use campanile_model::secrets::has_only_references;
use campanile_model::{
    CalendarSpec, HttpTarget, Json, Level, Millis, QueueSettings, Rejection, Step, Target, TaskName, TaskSpec,
    TaskStatus, Timestamp, Trigger,
};
use campanile_server::check_definition;
use campanile_timer::Anchors;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::scenario::receiver_paths::has_scripted_path;

pub const NAMESPACE: &str = "definitions";
/// The value of every secret. It is also a valid signing secret.
pub const SECRET: &str = "whsec_dGhlIHNpbXVsYXRvcidzIG93biB2YWx1ZQ==";

/// What an export has in place of a secret.
const HIDDEN: &str = "whsec_***";
/// A cluster must become idle soon after the faults end, so a plain webhook from a file may not wait longer than this.
const LONGEST_PLAIN_WAIT: Millis = Millis::from_secs(30);

/// In a scenario file, this is the text of a definition file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Definitions {
    pub tasks: BTreeMap<String, TaskSpec>,
    /// The tasks that do not begin as active.
    pub states: BTreeMap<String, TaskStatus>,
    pub queues: BTreeMap<String, QueueSettings>,
    pub calendars: BTreeMap<String, CalendarSpec>,
    pub resources: Resources,
}

impl Definitions {
    /// Takes what the reader found, or returns its faults. Secrets are replaced, because scenarios and histories are
    /// kept and shared.
    pub fn of(read: reader::Definitions) -> Result<Self, Vec<String>> {
        if !read.faults.is_empty() {
            return Err(read.faults.into_lines());
        }
        let mut all = Self {
            queues: read.queues.into_iter().map(|(name, queue)| (name, queue.value.settings)).collect(),
            calendars: read.calendars.into_iter().map(|(name, calendar)| (name, calendar.value)).collect(),
            resources: read.resources.into_iter().map(|(key, resource)| (key, resource.value)).collect(),
            ..Self::default()
        };
        for resource in all.resources.values_mut() {
            // The path of such a URL is often its secret.
            if let Resource::Alert(alert) = resource
                && let Some(notify) = &mut alert.notify
            {
                notify.url = "http://receiver/".into();
                notify.headers = BTreeMap::new();
            }
        }
        for (name, task) in read.tasks {
            let NamedTask { state, mut spec, .. } = task.value;
            all.states.extend(state.filter(|state| *state != TaskStatus::Active).map(|state| (name.clone(), state)));
            replace_secrets(&mut spec, |_| true);
            all.tasks.insert(name, spec);
        }
        Ok(all)
    }

    /// Reads a crontab into the tasks that `campanile import crontab --exec` would create. A system crontab has a
    /// column of users. Also returns the warnings about its lines.
    pub fn of_crontab(file: &File, time_zone: &str, is_system: bool) -> Result<(Self, Vec<String>), Vec<String>> {
        let text = file.text().map_err(|fault| vec![fault])?;
        let name = file.path.display();
        let mut all = Self::default();
        let mut faults = Vec::new();
        let mut warnings = Vec::new();
        let entries = match is_system {
            true => crontab::parse_system(&text, time_zone, Default::default()),
            false => crontab::parse(&text, time_zone, Default::default(), true),
        };
        for entry in entries {
            match entry {
                Ok(entry) => {
                    let mut spec = crontab::task_of(&entry);
                    replace_secrets(&mut spec, |_| true);
                    let own = campanile_server::definition_warnings(&spec).into_iter().map(|warning| warning.message);
                    let own: BTreeSet<String> = own.chain(entry.sandbox_warnings()).chain(entry.warnings).collect();
                    warnings.extend(own.iter().map(|warning| format!("{name}:{}:1: {warning}", entry.line)));
                    all.tasks.insert(entry.name, spec);
                }
                Err(error) => faults.push(format!("{name}:{}:1: {}", error.line, error.message)),
            }
        }
        if faults.is_empty() && all.tasks.is_empty() {
            faults.push(format!("{name} defines no task"));
        }
        if faults.is_empty() { Ok((all, warnings)) } else { Err(faults) }
    }

    /// Takes tasks that are written in a scenario.
    pub fn of_tasks(mut tasks: BTreeMap<String, TaskSpec>) -> Self {
        tasks.values_mut().for_each(|spec| replace_secrets(spec, |text| text == HIDDEN));
        Self { tasks, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds other definitions. Fails if both have a task of one name.
    pub fn merge(&mut self, other: Self) -> Result<(), String> {
        if let Some(name) = other.tasks.keys().find(|name| self.tasks.contains_key(*name)) {
            return Err(format!("the task {name:?} is defined twice"));
        }
        self.tasks.extend(other.tasks);
        self.states.extend(other.states);
        self.queues.extend(other.queues);
        self.calendars.extend(other.calendars);
        self.resources.extend(other.resources);
        Ok(())
    }

    /// Returns the names of the tasks that are successors or steps of others.
    pub fn triggered(&self) -> BTreeSet<&str> {
        self.tasks.values().flat_map(triggers).map(|trigger| trigger.task).collect()
    }

    /// Returns these tasks, and those that they trigger directly or indirectly.
    pub fn with_triggered<'a>(&'a self, names: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut pending = Vec::from_iter(names);
        while let Some(name) = pending.pop() {
            if let Some(spec) = self.tasks.get(name).filter(|_| found.insert(name)) {
                pending.extend(triggers(spec).iter().map(|trigger| trigger.task));
            }
        }
        found
    }

    /// Returns the child workflow that a step runs, with its name.
    pub fn child_of(&self, step: &Step) -> Option<(&String, &TaskSpec)> {
        self.tasks.get_key_value(step.task.as_ref()?).filter(|(_, spec)| spec.target.workflow().is_some())
    }

    /// Gives webhooks the timeout of those that are written in a scenario, which a crontab's line cannot state.
    pub fn with_short_timeouts(mut self) -> Self {
        for spec in self.tasks.values_mut().filter(|spec| matches!(spec.target, Target::Http(_))) {
            spec.timeout = LONGEST_PLAIN_WAIT;
        }
        self
    }

    /// Returns the tasks that every checker can judge: active plain webhooks that no other definition reacts to or
    /// triggers.
    pub fn plain_tasks(&self) -> BTreeSet<String> {
        let mut events = self.tasks.values().flat_map(|spec| &spec.triggers);
        if self.resources.keys().any(|(kind, _)| *kind == Kind::Alert) || events.any(is_for_own_events) {
            return BTreeSet::new();
        }
        let triggered = self.triggered();
        let is_alone = |name: &String| !triggered.contains(name.as_str()) && !self.states.contains_key(name);
        self.tasks
            .iter()
            .filter(|(name, spec)| is_alone(name) && is_plain(spec))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Checks that a cluster would create every task at the time `start`. An error has the task's name.
    pub fn check(&self, start: Timestamp) -> Result<(), (&str, String)> {
        let graph = TriggerGraph::new(&self.tasks);
        for (name, spec) in &self.tasks {
            let fail = |message: String| Err((name.as_str(), message));
            if let Some(calendar) = spec.calendars().into_iter().find(|name| !self.calendars.contains_key(*name)) {
                return fail(format!("calendar {calendar:?} is not among the definitions, so it cannot be simulated"));
            }
            if graph.is_in_cycle(name) {
                return fail("it would trigger itself".into());
            }
            if self.states.get(name) != Some(&TaskStatus::Finished) {
                self.check_task(name, spec, start).or_else(|rejection| fail(super::validation::describe(rejection)))?;
            }
        }
        Ok(())
    }

    fn check_task(&self, name: &str, spec: &TaskSpec, start: Timestamp) -> Result<(), Rejection> {
        check_definition(name, spec, start)?;
        if !spec.calendars().is_empty() {
            check_fires(spec, Anchors::new(start, 0), &compile_calendars(&self.calendars))?;
        }
        check_keys(spec, &TaskName { namespace: NAMESPACE.into(), name: name.into() })
    }

    pub fn named_task(&self, name: &str, spec: TaskSpec) -> NamedTask {
        NamedTask { name: Some(name.to_owned()), state: self.states.get(name).copied(), decided_until: None, spec }
    }

    fn documents(&self) -> serde_json::Result<Vec<String>> {
        #[derive(Serialize)]
        struct Named<'a, T> {
            /// A broker has a `kind` of its own.
            #[serde(skip_serializing_if = "Option::is_none")]
            kind: Option<Kind>,
            name: &'a str,
            #[serde(flatten)]
            fields: T,
        }
        fn named(kind: Kind, name: &str, fields: impl Serialize) -> serde_json::Result<String> {
            serde_json::to_string(&Named { kind: Some(kind).filter(|kind| *kind != Kind::Broker), name, fields })
        }
        let tasks = self.tasks.iter().map(|(name, spec)| serde_json::to_string(&self.named_task(name, spec.clone())));
        tasks
            .chain(self.queues.iter().map(|(name, queue)| named(Kind::Queue, name, queue)))
            .chain(self.calendars.iter().map(|(name, calendar)| named(Kind::Calendar, name, calendar)))
            .chain(self.resources.iter().map(|((kind, name), resource)| named(*kind, name, resource)))
            .collect()
    }
}

impl Serialize for Definitions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let documents = self.documents().map_err(ser::Error::custom)?;
        let documents: Result<Vec<_>, _> = documents.iter().map(|text| text.parse::<Json>()).collect();
        let documents: Vec<String> = documents.map_err(ser::Error::custom)?.iter().map(to_yaml).collect();
        serializer.serialize_str(&documents.join("---\n"))
    }
}

impl<'de> Deserialize<'de> for Definitions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let file = File { path: "definitions".into(), content: Ok(String::deserialize(deserializer)?.into()) };
        Self::of(reader::Definitions::parse(&[file])).map_err(|faults| de::Error::custom(faults.join("; ")))
    }
}

fn replace_secrets(spec: &mut TaskSpec, is_replaced: impl Fn(&str) -> bool) {
    for (_, text) in spec.secrets_mut(Level::NEWEST) {
        if is_replaced(text) && !has_only_references(text) {
            SECRET.clone_into(text);
        }
    }
}

/// Returns whether a task is a webhook with only the fields that all checkers know. They are listed, so a new field
/// makes a task not plain.
fn is_plain(spec: &TaskSpec) -> bool {
    let Target::Http(http) = spec.target.clone() else { return false };
    let is_own_header = |name: &String| {
        let name = name.to_ascii_lowercase();
        name.starts_with("x-") || name == "authorization"
    };
    let has_own_headers = http.headers.keys().all(is_own_header);
    let HttpTarget { url, method, headers, signing_secret, follow_redirects, .. } = http;
    let http = HttpTarget { method, headers, signing_secret, follow_redirects, ..HttpTarget::new(url) };
    let known = TaskSpec {
        payload: spec.payload.clone(),
        labels: spec.labels.clone(),
        priority: spec.priority,
        timeout: spec.timeout,
        deadline: spec.deadline,
        overlap: spec.overlap,
        catch_up: spec.catch_up,
        retry: spec.retry,
        delivery: spec.delivery,
        jitter: spec.jitter,
        start_at: spec.start_at,
        end_at: spec.end_at,
        remaining: spec.remaining,
        pause_on_failure: spec.pause_on_failure,
        retention: spec.retention,
        on_finish: spec.on_finish,
        ..TaskSpec::plain(spec.schedules.clone(), Target::Http(http))
    };
    known == *spec && has_own_headers && spec.calendars().is_empty() && spec.named_secrets().is_empty()
}

/// Returns whether a plain webhook from a file behaves the same when it is written in a scenario.
pub fn fits_a_scenario(spec: &TaskSpec) -> bool {
    let from_toml = toml::to_string(spec).ok().and_then(|text| toml::from_str::<TaskSpec>(&text).ok());
    from_toml.as_ref() == Some(spec)
        && spec.timeout.max(spec.retry.initial) <= LONGEST_PLAIN_WAIT
        && spec.receivers().into_iter().flatten().all(|http| !has_scripted_path(&http.url))
}

/// Returns whether a trigger selects the cluster's own events.
pub fn is_for_own_events(trigger: &Trigger) -> bool {
    trigger.event.kind.starts_with("campanile.")
}
