//! Reads scenario files. A scenario is TOML, and can load more tasks from a crontab or from definition files.
//!
//! A syntax or validation error is reported with its file, line and column. An error about an unknown name suggests the
//! closest known name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use campanile_definitions::{files, sanitize};
use campanile_model::{Millis, TaskSpec, Timestamp};
use serde::Deserialize;
use toml::de::{DeTable, DeValue};

use super::definitions::{Definitions, fits_a_scenario};
use super::jobs::{Job, Samples};
use super::validation::ValidationError;
use super::workflows::Scripts;
use super::{Expect, Scenario, Swarm, TimeScale, Workload, check, fault_entries, nearest};
use crate::plan::{Bounds, PlannedOperation};

#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    #[error("cannot read {}: {error}", file.display())]
    Unreadable { file: PathBuf, error: std::io::Error },
    #[error("{}:{line}:{column}: {message}", file.display())]
    At { file: PathBuf, line: usize, column: usize, message: String },
    /// The faults of the definition files or the crontab.
    #[error("{}", sanitize(&.0.join("\n"), true))]
    Definitions(Vec<String>),
}

/// Reads a scenario and the files that it references.
pub fn read(file: &Path) -> Result<Scenario, ScenarioError> {
    read_str(&read_text(file)?, file)
}

/// Parses the text of a scenario. Paths in it are relative to the directory of `file`.
pub fn read_str(text: &str, file: &Path) -> Result<Scenario, ScenarioError> {
    let source = Source { file, text };
    let document = DeTable::parse(text).map_err(|error| source.error(&error))?;
    let document = document.into_inner();
    let parsed: File = toml::from_str(text).map_err(|error| source.error(&error))?;
    let locate = |error: ValidationError| source.at(position(&document, &error.path), error.message);

    let FileWorkload {
        tasks,
        definitions,
        jobs,
        samples,
        fast_forward,
        crontab,
        tasks_dir,
        clients,
        operations_per_second,
        workers,
        auth,
        workflows,
        random_workflows,
        random_calendars,
        random_events,
        random_jobs,
        random_recovery,
        random_machines,
        random_functions,
        random_confirms,
        random_restores,
        random_definitions,
        random_deep,
        deep,
        random_rules,
        rules,
        operations,
    } = parsed.workload;
    let folder = file.parent().unwrap_or(Path::new(""));
    let crontab = crontab.map(|path| Definitions::of_crontab(&files::File::read(&folder.join(path)), "UTC", false));
    let crontab = crontab.map(|read| read.map(|(tasks, _)| tasks.with_short_timeouts()));
    let from_dir = tasks_dir.map(|path| read_definitions(&folder.join(path)));
    // Those in `definitions` stay there, so that a scenario which was written out runs the same.
    let stay: Vec<String> = definitions.tasks.keys().cloned().collect();
    let inline: Vec<String> = tasks.keys().cloned().collect();
    let mut all = Definitions::of_tasks(tasks);
    for (key, more) in [("definitions", Some(Ok(definitions))), ("crontab", crontab), ("tasks_dir", from_dir)] {
        let Some(more) = more.transpose().map_err(ScenarioError::Definitions)? else { continue };
        all.merge(more).map_err(|message| locate(ValidationError::new(["workload", key], message)))?;
    }
    let plain = all.plain_tasks();
    let is_for_clients = |name: &String, spec: &mut TaskSpec| {
        let is_scripted =
            jobs.iter().any(|job| job.task == *name) || samples.0.contains_key(name) || fast_forward.is_some();
        let is_plain = plain.contains(name) && (inline.contains(name) || fits_a_scenario(spec)) && !is_scripted;
        !stay.contains(name) && (is_plain || operations.iter().any(|planned| planned.action.task_name() == Some(name)))
    };
    let tasks = all.tasks.extract_if(.., is_for_clients).collect();

    let default = Scenario::default();
    let stem = || file.file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
    let mut scenario = Scenario {
        name: parsed.name.unwrap_or_else(stem),
        about: parsed.about,
        nodes: parsed.nodes.unwrap_or(default.nodes),
        preferred_zone: parsed.preferred_zone,
        start: parsed.start.unwrap_or(default.start),
        warm_up: parsed.warm_up,
        span: parsed.span.unwrap_or(default.span),
        time_scale: parsed.time_scale,
        seed: parsed.seed,
        random_worlds: parsed.random_worlds,
        world: parsed.world,
        zones: parsed.zones,
        settings: parsed.settings,
        workload: Workload {
            tasks,
            definitions: all,
            jobs,
            samples,
            fast_forward,
            clients,
            operations_per_second,
            workers,
            auth,
            workflows,
            random_workflows,
            random_calendars,
            random_events,
            random_jobs,
            random_recovery,
            random_machines,
            random_functions,
            random_confirms,
            random_restores,
            random_definitions,
            random_deep,
            deep,
            random_rules,
            rules,
            operations,
        },
        faults: Vec::new(),
        swarm: parsed.swarm,
        bounds: parsed.bounds,
        final_phase: parsed.final_phase,
        expect: parsed.expect,
    };
    // An error is reported at the entry that a fault comes from.
    let mut entry_of_fault = Vec::new();
    for (position, entry) in parsed.faults.iter().enumerate() {
        let faults = fault_entries::parse(&scenario, position, entry).map_err(locate)?;
        scenario.faults.extend(faults);
        entry_of_fault.resize(scenario.faults.len(), position);
    }
    check::validate(&scenario).map_err(|error| locate(error.at_entry(&entry_of_fault)))?;
    Ok(scenario)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    name: Option<String>,
    #[serde(default)]
    about: String,
    #[serde(default, deserialize_with = "super::size::optional")]
    nodes: Option<u32>,
    preferred_zone: Option<String>,
    start: Option<Timestamp>,
    warm_up: Option<Millis>,
    span: Option<Millis>,
    #[serde(default)]
    time_scale: TimeScale,
    seed: Option<u64>,
    #[serde(default)]
    random_worlds: u32,
    #[serde(default)]
    world: super::world::World,
    #[serde(default)]
    zones: super::zones::Zones,
    #[serde(default)]
    settings: super::settings::Settings,
    #[serde(default)]
    workload: FileWorkload,
    /// Parsed separately, because a flattened enum would lose the position of an error.
    #[serde(default)]
    faults: Vec<toml::Table>,
    swarm: Option<Swarm>,
    #[serde(default)]
    bounds: Bounds,
    #[serde(default)]
    final_phase: bool,
    #[serde(default)]
    expect: Expect,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct FileWorkload {
    tasks: BTreeMap<String, TaskSpec>,
    definitions: Definitions,
    jobs: Vec<Job>,
    samples: Samples,
    fast_forward: Option<Millis>,
    crontab: Option<PathBuf>,
    tasks_dir: Option<PathBuf>,
    clients: u32,
    operations_per_second: u32,
    workers: bool,
    auth: bool,
    workflows: Scripts,
    random_workflows: u32,
    random_calendars: u32,
    random_events: u32,
    random_jobs: u32,
    random_recovery: u32,
    random_machines: u32,
    random_functions: u32,
    random_confirms: u32,
    random_restores: u32,
    random_definitions: u32,
    random_deep: u32,
    deep: bool,
    random_rules: u32,
    rules: bool,
    operations: Vec<PlannedOperation>,
}

fn read_text(file: &Path) -> Result<String, ScenarioError> {
    let text = std::fs::read_to_string(file).map_err(|error| ScenarioError::Unreadable { file: file.into(), error })?;
    Ok(campanile_model::text::without_bom(&text).to_owned())
}

/// Reads what `campanile apply` would. Unlike there, a task without a name gets that of its file.
fn read_definitions(path: &Path) -> Result<Definitions, Vec<String>> {
    let files = files::read_all(&[path.to_owned()]);
    if files.is_empty() {
        return Err(vec![format!("{} has no .yaml, .yml, .json or .toml file", path.display())]);
    }
    Definitions::of(campanile_definitions::Definitions::parse_with_file_names(&files))
}

/// The path and text of a file, used to give errors a line and column.
struct Source<'s> {
    file: &'s Path,
    text: &'s str,
}

impl Source<'_> {
    fn error(&self, error: &toml::de::Error) -> ScenarioError {
        self.at(error.span().map_or(0, |span| span.start), with_hint(error.message()))
    }

    fn at(&self, offset: usize, message: String) -> ScenarioError {
        let before = self.text.get(..offset).unwrap_or_default();
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        ScenarioError::At {
            file: self.file.into(),
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            message,
        }
    }
}

/// Returns the byte offset of a path of keys and indices, or of its longest prefix that exists.
fn position(document: &DeTable<'_>, path: &[String]) -> usize {
    fn in_value(value: &DeValue<'_>, path: &[String], offset: usize) -> usize {
        let Some((step, rest)) = path.split_first() else { return offset };
        if let Some(table) = value.as_table() {
            return in_table(table, step, rest, offset);
        }
        let element = step.parse().ok().and_then(|i: usize| value.as_array()?.get(i));
        element.map_or(offset, |element| in_value(element.get_ref(), rest, element.span().start))
    }
    fn in_table(table: &DeTable<'_>, step: &str, rest: &[String], offset: usize) -> usize {
        let entry = table.iter().find(|(key, _)| key.get_ref() == step);
        entry.map_or(offset, |(key, value)| in_value(value.get_ref(), rest, key.span().start))
    }
    path.split_first().map_or(0, |(step, rest)| in_table(document, step, rest, 0))
}

/// Appends a "did you mean" suggestion to a message about an unknown field or variant.
fn with_hint(message: &str) -> String {
    let mut names = message.split('`').skip(1).step_by(2);
    let is_unknown_name = message.starts_with("unknown field") || message.starts_with("unknown variant");
    let near = names.next().filter(|_| is_unknown_name).and_then(|given| nearest(given, names));
    // Some errors quote the source line with a caret. Keep only the first line.
    let message = message.lines().next().unwrap_or_default();
    near.map_or_else(|| message.to_string(), |near| format!("{message}; did you mean `{near}`?"))
}

#[cfg(test)]
#[path = "read_tests.rs"]
mod tests;
