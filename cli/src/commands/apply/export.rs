//! The `export` command: writes a namespace's definitions as files that `apply` takes unchanged.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use campanile_client::{Client, NamedTask};
use campanile_model::api::TaskView;
use campanile_model::json::Text;
use campanile_model::{APPLIED_LABEL, Defaults, Json, Level, QueueSettings, Schedule, Target, TaskSpec, TaskStatus};
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::words::plural;
use super::current::{Current, for_each_named_task};
use campanile_definitions::checks::has_secrets;
use campanile_definitions::documents::to_yaml;
use campanile_definitions::{Kind, to_object};
use campanile_model::SET_LABEL;

#[derive(Debug, Args)]
pub struct Export {
    /// Write one file for each definition into this directory, instead of to standard output
    #[arg(short = 'o', long = "output", visible_alias = "dir", value_name = "DIR")]
    directory: Option<PathBuf>,

    /// Format of the files
    #[arg(long, value_enum, default_value = "yaml")]
    format: Format,

    /// Export only what belongs to this set
    #[arg(long, value_name = "NAME")]
    set: Option<String>,

    /// Write into a directory that is not empty, replacing files of the same name
    #[arg(long, requires = "directory")]
    force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Yaml,
    Json,
}

#[derive(Serialize)]
struct Tagged<'a, T> {
    kind: Kind,
    name: &'a str,
    #[serde(flatten)]
    spec: T,
}

impl Export {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Current { queues, calendars, resources, .. } = Current::without_tasks(client).await?;
        if let Some(directory) = self.directory.as_ref().filter(|_| !self.force)
            && fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some())
        {
            let failure = Failure::failed(format!("{} is not empty", directory.display()));
            return Err(failure.with_hint("add --force to write into it"));
        }
        let format = if output.is_json() && self.directory.is_none() { Format::Json } else { self.format };
        let mut writer = Writer { directory: self.directory, format, output, count: 0, paths: BTreeSet::new() };
        let is_wanted = |set: Option<&String>| self.set.is_none() || self.set.as_ref() == set;
        for (name, mut spec) in calendars {
            if is_wanted(spec.labels.remove(SET_LABEL).as_ref()) {
                writer.write(Kind::Calendar, &name, Json::of(&Tagged { kind: Kind::Calendar, name: &name, spec }))?;
            }
        }
        let mut used_queues = BTreeSet::new();
        let mut redacted = 0;
        let write_task = |mut task: TaskView| {
            used_queues.extend(task.spec.targets().filter_map(Target::queue));
            redacted += u64::from(has_secrets(&mut task.spec));
            let name = task.name.clone();
            writer.write(Kind::Task, &name, task_document(&portable(task)))
        };
        let label = self.set.clone().map(|set| (SET_LABEL.to_owned(), set));
        let has_unnamed = for_each_named_task(client, label, write_task).await?;
        for (name, queue) in queues {
            // Writing a task creates its queue.
            let is_implied = queue.set.is_none() && (used_queues.contains(&name) || name.starts_with('@'));
            let spec = queue.settings();
            if is_wanted(queue.set.as_ref()) && !(is_implied && spec == QueueSettings::default()) {
                let json = Json::of(&Tagged { kind: Kind::Queue, name: &name, spec });
                // With `paused: false`, applying the file would resume the queue.
                let json =
                    json.and_then(|json| without_fields(&json, |name, value| (name, value) == ("paused", "false")));
                writer.write(Kind::Queue, &name, json)?;
            }
        }
        for ((kind, name), mut spec) in resources {
            if is_wanted(spec.labels_mut().remove(SET_LABEL).as_ref()) {
                let json = Json::of(&Tagged { kind, name: &name, spec });
                writer.write(kind, &name, json)?;
            }
        }
        writer.finish()?;
        if has_unnamed {
            output.note("tasks without a name are left out");
        }
        if redacted > 0 {
            let why = "applying whsec_*** keeps a task's secret, but cannot create the task elsewhere";
            output.note(&format!("warning: the secrets of {} are redacted: {why}", plural(redacted, "task")));
        }
        Ok(())
    }
}

/// Returns a task with as much of its state as keeps a copy from firing what the task would not.
fn portable(task: TaskView) -> NamedTask {
    let TaskView { name, state, decided_until, mut spec, .. } = task;
    spec.labels.remove(SET_LABEL);
    spec.labels.remove(APPLIED_LABEL);
    let times = spec.schedules.iter().filter_map(|at| if let Schedule::At(at) = at { Some(*at) } else { None });
    let decided_until = times.filter(|at| Some(*at) <= decided_until && state != TaskStatus::Finished).max();
    NamedTask { name: Some(name), state: Some(state).filter(|state| *state != TaskStatus::Active), decided_until, spec }
}

/// Returns a task as JSON, without the fields that have their default.
pub fn task_document(task: &NamedTask) -> serde_json::Result<Json> {
    let mut task = task.clone();
    task.spec.spell_out_steps();
    let mut defaults = TaskSpec::plain(Vec::new(), Target::Workflow(Default::default()));
    defaults.set_defaults(Defaults::of(&task.spec, Level::NEWEST));
    let defaults = Json::of(&defaults)?;
    let defaults = Text::from(&defaults).fields().unwrap_or_default();
    let is_default = |name: &str, value: &str| defaults.get(name).is_some_and(|default| default.as_str() == value);
    without_fields(&Json::of(&task)?, is_default)
}

fn without_fields(json: &Json, is_omitted: impl Fn(&str, &str) -> bool) -> serde_json::Result<Json> {
    let mut fields = Text::from(json).entries().unwrap_or_default();
    fields.retain(|(name, value)| !is_omitted(name, value.as_str()));
    serde_json::from_str(&to_object(fields.iter().map(|(name, value)| (name, value))))
}

struct Writer<'a> {
    directory: Option<PathBuf>,
    format: Format,
    output: &'a mut Output,
    count: u64,
    /// The files written, in lower case, because some file systems ignore case.
    paths: BTreeSet<String>,
}

impl Writer<'_> {
    fn write(&mut self, kind: Kind, name: &str, json: serde_json::Result<Json>) -> Result<(), Failure> {
        let json = json.map_err(|error| Failure::failed(format!("{kind} {name:?}: {error}")))?;
        let (text, extension, first, separator) = match self.format {
            Format::Yaml => (to_yaml(&json), "yaml", "", "---\n"),
            Format::Json => (json.as_str().to_owned(), "json", "[\n", ",\n"),
        };
        self.count += 1;
        let Some(directory) = &self.directory else {
            self.output.bytes(if self.count == 1 { first } else { separator }.as_bytes())?;
            return self.output.bytes(text.as_bytes());
        };
        // Dots are replaced too, so that no name makes a file that `apply` skips.
        let stem = format!("{kind}s/{}", name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_"));
        let mut unique = stem.clone();
        let mut number = 1;
        while !self.paths.insert(unique.to_ascii_lowercase()) {
            number += 1;
            unique = format!("{stem}.{number}");
        }
        let path = directory.join(format!("{unique}.{extension}"));
        let result = fs::create_dir_all(directory.join(format!("{kind}s")))
            .and_then(|()| fs::write(&path, format!("{}\n", text.trim_end())));
        result.map_err(|error| Failure::unreadable(&path.to_string_lossy(), &error))
    }

    fn finish(self) -> Result<(), Failure> {
        let Self { directory, format, output, count, .. } = self;
        match (directory, format) {
            (Some(directory), _) => {
                let text = format!("wrote {} to {}", plural(count, "file"), directory.display());
                output.print(&serde_json::json!({ "files": count }), |_| text)?;
            }
            (None, Format::Json) => output.bytes(if count == 0 { "[]\n" } else { "\n]\n" }.as_bytes())?,
            (None, Format::Yaml) => {}
        }
        output.flush()
    }
}
