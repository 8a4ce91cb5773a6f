//! Writes translated tasks as definition files, and reports what was not translated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use campanile_client::NamedTask;
use campanile_model::{Code, DEFAULT_NAMESPACE, Defaults, Json, Level, TaskSpec};
use serde::Serialize;
use serde_json::{Value, json};

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::terminal::sanitize;
use super::destination::Destination;
use super::programs::{self, Programs};
use campanile_definitions::documents::to_yaml;
use campanile_definitions::{Defined, Definitions, files};

/// The result of translating some files.
#[derive(Debug, Default, Serialize)]
pub struct Translation {
    tasks: Vec<Task>,
    left_out: Vec<LeftOut>,
    /// The files that were written.
    files: Vec<String>,
    /// The files of an earlier import whose lines have changed or are gone.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub left_over: BTreeSet<String>,
    /// Warnings about what an earlier import wrote.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The commands that agents run, by task.
    #[serde(skip)]
    pub programs: Programs,
}

#[derive(Debug, Serialize)]
struct Task {
    name: String,
    /// The position in the input.
    source: String,
    /// What the definition lacks, or does differently.
    warnings: Vec<String>,
    definition: Value,
}

/// A crontab line or a CronJob that has no definition.
#[derive(Debug, Serialize)]
struct LeftOut {
    source: String,
    reason: String,
}

impl Translation {
    pub fn add(&mut self, source: String, name: String, spec: &TaskSpec, is_paused: bool, warnings: Vec<String>) {
        let mut definition = json!({"name": name});
        if is_paused {
            definition["state"] = "paused".into();
        }
        let mut defaults = TaskSpec::plain(Vec::new(), spec.target.clone());
        defaults.set_defaults(Defaults::of(spec, Level::NEWEST));
        let mut defaults = json!(defaults);
        defaults["target"] = Value::Null;
        let mut fields = json!(spec);
        remove_defaults(&mut fields, &defaults);
        for (field, value) in fields.as_object().into_iter().flatten() {
            definition[field.as_str()] = value.clone();
        }
        self.tasks.push(Task { name, source, warnings, definition });
    }

    pub fn has_task(&self, name: &str) -> bool {
        self.tasks.iter().any(|task| task.name == name)
    }

    pub fn leave_out(&mut self, source: String, reason: String) {
        self.left_out.push(LeftOut { source, reason });
    }
}

fn remove_defaults(value: &mut Value, defaults: &Value) {
    if let (Value::Object(fields), Value::Object(defaults)) = (value, defaults) {
        fields.retain(|name, field| defaults.get(name) != Some(&*field));
        for (name, field) in fields.iter_mut() {
            remove_defaults(field, defaults.get(name).unwrap_or(&Value::Null));
        }
    }
}

/// Returns the tasks as YAML documents, each after its warnings as comments.
fn documents<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> String {
    let document = |task: &Task| {
        let comments: String = task.warnings.iter().map(|text| format!("# {}\n", sanitize(text, false))).collect();
        let yaml = to_yaml(&Json::from_value(&task.definition));
        format!("{comments}{yaml}{}", if yaml.ends_with('\n') { "" } else { "\n" })
    };
    tasks.into_iter().map(document).collect::<Vec<_>>().join("---\n")
}

impl Destination {
    /// Returns the valid tasks that the output already has.
    pub fn read_tasks(&self) -> BTreeMap<String, Defined<NamedTask>> {
        let path = self.path().filter(|path| path.is_dir() || path.is_file());
        path.map(|path| Definitions::parse(&files::read_all(&[path.to_owned()])).tasks).unwrap_or_default()
    }

    /// Returns the files for the tasks, each with its text.
    pub fn files(&self, translation: &Translation) -> Vec<(PathBuf, String)> {
        let Some(path) = self.path() else { return Vec::new() };
        let mut by_file: BTreeMap<PathBuf, Vec<&Task>> = BTreeMap::new();
        for task in &translation.tasks {
            // Names that some file systems cannot tell apart share a file.
            let name = format!("{}.yaml", task.name.to_ascii_lowercase().replace(['/', ':'], "_"));
            by_file.entry(if self.is_one_file() { path.to_owned() } else { path.join(name) }).or_default().push(task);
        }
        by_file.into_iter().map(|(file, tasks)| (file, documents(tasks))).collect()
    }

    /// Writes the tasks, and then fails if anything was left out. Without `--output`, writes to standard output.
    pub fn write(&self, mut translation: Translation, queue: Option<&str>, output: &mut Output) -> Result<(), Failure> {
        for (name, old) in self.read_programs()?.programs {
            let changes = translation.programs.get(&name).map(|new| programs::changes(&old, new)).unwrap_or_default();
            if !changes.is_empty() {
                translation.warnings.push(format!("{name}: program changes: {}", changes.join(", ")));
            }
        }
        translation.warnings.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
        for task in &translation.tasks {
            for warning in &task.warnings {
                output.note(&format!("warning: {}: {}: {warning}", task.source, task.name));
            }
        }
        for file in &translation.left_over {
            output.note(&format!(
                "warning: {file} is left over from a line that has changed or is gone; delete it, or its job runs too"
            ));
        }
        let files = self.files(&translation);
        files.iter().try_for_each(|(file, _)| self.check_not_programs(file))?;
        files.iter().try_for_each(|(file, text)| self.check_overwrite(file, text))?;
        self.write_programs(&translation.programs, queue, DEFAULT_NAMESPACE, output)?;
        for (file, text) in files {
            let name = file.display().to_string();
            let directory = file.parent().map_or(Ok(()), std::fs::create_dir_all);
            directory.and_then(|()| std::fs::write(&file, text)).map_err(|error| Failure::unreadable(&name, &error))?;
            translation.files.push(name);
        }
        output.print(&translation, |all| match self.path() {
            Some(_) => all.files.iter().map(|file| format!("wrote {file}\n")).collect(),
            None => documents(&all.tasks),
        })?;
        if translation.left_out.is_empty() {
            return Ok(());
        }
        output.flush()?;
        let left_out = &translation.left_out;
        let count = translation.left_out.len();
        let line = |entry: &LeftOut| format!("\n  {}: {}", entry.source, sanitize(&entry.reason, false));
        let lines: String = left_out.iter().map(line).collect();
        let why = format!("{count} of {} could not be translated{lines}", count + translation.tasks.len());
        Err(Failure::rejected(Code::InvalidField, why))
    }
}
