//! Reads scenario files. A scenario is TOML, and can load more tasks from a crontab or a directory of task files.
//!
//! A syntax or validation error is reported with its file, line and column. An error about an unknown name suggests the
//! closest known name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use campanile_model::api::READ_ONLY_FIELDS;
use campanile_model::{Dst, HttpTarget, Millis, Target, TaskSpec, Timestamp};
use campanile_timer::crontab::{self, Job};
use serde::Deserialize;
use toml::de::{DeTable, DeValue};

use super::check::{self, ValidationError};
use super::workflows::Scripts;
use super::{Expect, Scenario, Swarm, TimeScale, Workload, aliases, nearest};
use crate::plan::{Bounds, PlannedOperation};

#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    #[error("cannot read {}: {error}", file.display())]
    Unreadable { file: PathBuf, error: std::io::Error },
    #[error("{}:{line}:{column}: {message}", file.display())]
    At { file: PathBuf, line: usize, column: usize, message: String },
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

    let faults = parsed
        .faults
        .iter()
        .enumerate()
        .map(|(i, table)| check::parse_fault(i, table).map_err(locate))
        .collect::<Result<Vec<_>, _>>()?;
    let FileWorkload {
        mut tasks,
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
        operations,
    } = parsed.workload;
    let folder = file.parent().unwrap_or(Path::new(""));
    let mut add = |name: String, spec: TaskSpec, key: &str| match tasks.insert(name.clone(), spec) {
        None => Ok(()),
        Some(_) => Err(locate(ValidationError::new(["workload", key], format!("the task {name:?} is defined twice")))),
    };
    if let Some(path) = crontab {
        let entries =
            read_crontab(&folder.join(path), |message| locate(ValidationError::new(["workload", "crontab"], message)))?;
        entries.into_iter().try_for_each(|(name, spec)| add(name, spec, "crontab"))?;
    }
    if let Some(path) = tasks_dir {
        let dir_tasks =
            read_tasks(&folder.join(path), |message| locate(ValidationError::new(["workload", "tasks_dir"], message)))?;
        dir_tasks.into_iter().try_for_each(|(name, spec)| add(name, spec, "tasks_dir"))?;
    }

    let default = Scenario::default();
    let stem = || file.file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
    let scenario = Scenario {
        name: parsed.name.unwrap_or_else(stem),
        about: parsed.about,
        nodes: parsed.nodes.unwrap_or(default.nodes),
        preferred_zone: parsed.preferred_zone,
        start: parsed.start.unwrap_or(default.start),
        span: parsed.span.unwrap_or(default.span),
        time_scale: parsed.time_scale,
        seed: parsed.seed,
        workload: Workload {
            tasks,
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
            operations,
        },
        faults,
        swarm: parsed.swarm,
        bounds: parsed.bounds,
        final_phase: parsed.final_phase,
        expect: parsed.expect,
    };
    check::validate(&scenario).map_err(locate)?;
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
    span: Option<Millis>,
    #[serde(default, alias = "pace")]
    time_scale: TimeScale,
    seed: Option<u64>,
    #[serde(default)]
    workload: FileWorkload,
    /// Parsed separately, because a flattened enum would lose the position of an error.
    #[serde(default)]
    faults: Vec<toml::Table>,
    swarm: Option<Swarm>,
    #[serde(default, deserialize_with = "aliases::bounds")]
    bounds: Bounds,
    #[serde(default, alias = "closing")]
    final_phase: bool,
    #[serde(default)]
    expect: Expect,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct FileWorkload {
    tasks: BTreeMap<String, TaskSpec>,
    crontab: Option<PathBuf>,
    tasks_dir: Option<PathBuf>,
    clients: u32,
    operations_per_second: u32,
    #[serde(alias = "workshop")]
    workers: bool,
    #[serde(alias = "porter")]
    auth: bool,
    workflows: Scripts,
    random_workflows: u32,
    random_calendars: u32,
    random_events: u32,
    random_jobs: u32,
    random_recovery: u32,
    operations: Vec<PlannedOperation>,
}

fn read_text(file: &Path) -> Result<String, ScenarioError> {
    std::fs::read_to_string(file).map_err(|error| ScenarioError::Unreadable { file: file.into(), error })
}

/// Reads a crontab into the tasks that `campanile import crontab` would create.
fn read_crontab(
    file: &Path,
    locate: impl Fn(String) -> ScenarioError,
) -> Result<Vec<(String, TaskSpec)>, ScenarioError> {
    let text = read_text(file)?;
    let mut tasks = Vec::new();
    for entry in crontab::parse(&text, "UTC", Dst::default(), false) {
        let entry = entry.map_err(|error| ScenarioError::At {
            file: file.into(),
            line: error.line,
            column: 1,
            message: error.message,
        })?;
        let Job::Webhook { url, method } = entry.job else { continue };
        let target = HttpTarget { method, ..HttpTarget::new(url) };
        tasks.push((entry.name, TaskSpec::new(vec![entry.schedule], Target::Http(target))));
    }
    if tasks.is_empty() {
        return Err(locate(format!("{} defines no task", file.display())));
    }
    Ok(tasks)
}

/// Reads every `.toml` and `.json` task file in a directory, in order of file name. Ignores other files.
fn read_tasks(
    folder: &Path,
    locate: impl Fn(String) -> ScenarioError,
) -> Result<Vec<(String, TaskSpec)>, ScenarioError> {
    let unreadable = |error| ScenarioError::Unreadable { file: folder.into(), error };
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.extension().is_some_and(|extension| extension == "toml" || extension == "json") {
            files.push(path);
        }
    }
    if files.is_empty() {
        return Err(locate(format!("{} has no task file (.toml or .json)", folder.display())));
    }
    files.sort();
    files.iter().map(|file| read_task(file)).collect()
}

/// Reads a task definition in the format that `PUT` accepts. The name defaults to the file's stem. Ignores the
/// read-only fields that the cluster adds in its responses.
fn read_task(file: &Path) -> Result<(String, TaskSpec), ScenarioError> {
    let text = read_text(file)?;
    let source = Source { file, text: &text };
    let stem = file.file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
    if file.extension().is_some_and(|extension| extension == "json") {
        let at = |error: serde_json::Error| ScenarioError::At {
            file: file.into(),
            line: error.line().max(1),
            column: error.column().max(1),
            message: with_hint(&error.to_string()),
        };
        let mut fields: serde_json::Map<String, serde_json::Value> = serde_json::from_str(&text).map_err(at)?;
        let name = fields.get("name").and_then(|name| name.as_str()).unwrap_or(&stem).to_string();
        fields.retain(|field, _| !READ_ONLY_FIELDS.contains(&field.as_str()));
        return Ok((name, serde_json::from_value(fields.into()).map_err(at)?));
    }
    let mut document = DeTable::parse(&text).map_err(|error| source.error(&error))?;
    let name = document
        .get_ref()
        .iter()
        .find(|(key, _)| key.get_ref() == "name")
        .and_then(|(_, value)| value.get_ref().as_str().map(str::to_owned));
    let fields = std::mem::take(document.get_mut());
    *document.get_mut() =
        fields.into_iter().filter(|(key, _)| !READ_ONLY_FIELDS.contains(&key.get_ref().as_ref())).collect();
    let spec = <TaskSpec as Deserialize>::deserialize(toml::Deserializer::from(document))
        .map_err(|error| source.error(&error))?;
    Ok((name.unwrap_or(stem), spec))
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
        let entry = table.iter().find(|(key, _)| key.get_ref() == step || aliases::current(key.get_ref()) == step);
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
