//! The warnings of a plan: missing references, ignored settings and calendar problems.

use std::collections::BTreeSet;

use campanile_client::{BatchMode, Client, NamedTask};
use campanile_definitions::{Defined, Kind, now};
use campanile_model::api::Warning;
use campanile_model::{APP_LABEL, CRONTAB_LABEL, Code, Labels, SET_LABEL, TaskStatus};

use super::super::super::failure::Failure;
use super::super::writes;
use super::{Action, Plan};

/// Returns whether a warning says that a task is missing. The cluster does not know the other tasks of the files.
pub fn is_about_other_task(warning: &Warning) -> bool {
    matches!(warning.code.as_str(), "unknown_successor" | "unknown_task")
}

impl Plan {
    /// Adds the warnings that the cluster has not given for the tasks in `checked`.
    pub(super) async fn add_warnings(&mut self, client: &Client, checked: &BTreeSet<String>) -> Result<(), Failure> {
        let Self { definitions, current, warnings, steps, .. } = self;
        // One task is enough to ask the cluster about each secret, plug-in and command.
        let mut asked = BTreeSet::new();
        let mut samples = Vec::new();
        for (name, task) in &definitions.tasks {
            let mut is_sample = false;
            for reference in task.value.spec.references() {
                match reference.task() {
                    Some(other) if let Some(next) = definitions.tasks.get(other) => {
                        let warning = reference.unusable_successor(&next.value.spec);
                        warnings.extend(warning.map(|warning| task.document.describe(&warning)));
                    }
                    Some(other) if current.task(other).is_some() => {}
                    Some(_) => warnings.extend(reference.unmet().map(|warning| task.document.describe(&warning))),
                    None => is_sample |= reference.unmet().is_some_and(|warning| asked.insert(warning.message)),
                }
            }
            samples.extend((is_sample && !checked.contains(name)).then_some(task));
            warnings.extend(current.tasks.get(name).and_then(|old| ignored_state(name, task, old.state)));
        }
        for step in steps.iter().filter(|step| step.kind == Kind::Task && step.action == Action::Update) {
            let old = &current.tasks[&step.name].spec.labels;
            warnings.extend(other_writer(&step.name, &definitions.tasks[&step.name], old));
        }
        let sent: Vec<&NamedTask> = samples.iter().map(|task| &task.value).collect();
        let outcomes = match writes::send(client, &sent, BatchMode::DryRun).await {
            Err(failure) if failure.has_code(Code::Forbidden) => Vec::new(),
            outcomes => outcomes?,
        };
        for (task, outcome) in samples.into_iter().zip(outcomes) {
            let found = outcome.and_then(Result::ok).into_iter().flat_map(|written| written.warnings);
            let unmet = found.filter(|warning| asked.contains(&warning.message));
            warnings.extend(unmet.map(|warning| task.document.describe(&warning)));
        }

        warnings.extend(definitions.calendar_warnings(now()));
        for step in steps.iter().filter(|step| step.kind == Kind::Calendar && step.action == Action::Update) {
            let Defined { value, document } = &definitions.calendars[&step.name];
            // The write reports a refusal.
            let found = client.check_calendar(&step.name, value).await.into_iter().flat_map(|written| written.warnings);
            warnings.extend(found.map(|warning| document.describe(&warning)));
        }
        let mut seen = BTreeSet::new();
        warnings.retain(|warning| seen.insert(warning.clone()));
        Ok(())
    }
}

/// Warns that an update overwrites a task that something else keeps up to date.
fn other_writer(name: &str, task: &Defined<NamedTask>, old: &Labels) -> Option<String> {
    let writers = [(APP_LABEL, "an app's sync"), (CRONTAB_LABEL, "`campanile import`")];
    let (_, writer) = writers.iter().find(|(label, _)| old.contains_key(*label) && !old.contains_key(SET_LABEL))?;
    let position = task.document.position("name");
    Some(format!(
        "{position}: task {name:?} was written by {writer}; if that still maintains it, remove this definition"
    ))
}

/// Warns that a file's `state` differs from that of the existing task.
fn ignored_state(name: &str, task: &Defined<NamedTask>, state: TaskStatus) -> Option<String> {
    let (state, verb) = match (task.value.state?, state) {
        (TaskStatus::Paused, TaskStatus::Active) => ("active", "pause"),
        (TaskStatus::Active, TaskStatus::Paused) => ("paused", "resume"),
        _ => return None,
    };
    let position = task.document.position("state");
    Some(format!(
        "{position}: task {name:?} stays {state}, because `state` counts only when a task is created; use \
         `campanile task {verb} {name}`"
    ))
}
