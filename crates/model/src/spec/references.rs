//! What a task's definition needs from its namespace and from the nodes. Every check of references starts here.

use std::borrow::Cow;

use crate::api::Warning;
use crate::{ExecTarget, PluginTarget, Target, TaskSpec, Workflow};

/// The label that names the set of a definition.
pub const SET_LABEL: &str = "campanile/set";
/// Marks the tasks that an app's sync may replace.
pub const APP_LABEL: &str = "campanile/app";
/// The label of a one-time task that `apply` has written without a set.
pub const APPLIED_LABEL: &str = "campanile/applied";
/// The label that names the crontab that a task was imported from.
pub const CRONTAB_LABEL: &str = "crontab";
/// The label of a callback's task. Its value is the run that it reports.
pub const CALLBACK_LABEL: &str = "campanile/callback-of";
/// The label that names the app of a task.
pub const APP_NAME_LABEL: &str = "campanile/app-name";
/// The label of a task that an app has renamed. Its value takes the place of the task's name in its limits and its spread.
pub const FIRST_NAME_LABEL: &str = "campanile/app-first-name";
/// The label of a schedule that an SDK has stored for a task.
pub const SCHEDULE_LABEL: &str = "campanile/schedule-of";
/// The label that names the app that has stored such a schedule.
pub const SCHEDULE_APP_LABEL: &str = "campanile/schedule-app";

/// Something that a definition needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need<'a> {
    Successor(&'a str),
    /// The task of a step or an undo.
    Step(&'a str),
    Queue(&'a str),
    Calendar(&'a str),
    Secret(&'a str),
    Plugin(&'a PluginTarget),
    /// A node that runs this command.
    Command(&'a ExecTarget),
    /// A node that writes backups.
    Backups,
}

/// A need, and the field that has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    pub need: Need<'a>,
    pub field: Cow<'static, str>,
}

impl<'a> Reference<'a> {
    /// Returns the task that is triggered.
    pub fn task(&self) -> Option<&'a str> {
        if let Need::Successor(name) | Need::Step(name) = self.need { Some(name) } else { None }
    }

    /// Warns if this names a successor, with the definition `next`, whose keys cannot be made from a run's outcome.
    pub fn unusable_successor(&self, next: &TaskSpec) -> Option<Warning> {
        let Need::Successor(name) = self.need else { return None };
        let why = crate::templates::not_in_outcome(next)?;
        let message = format!("task {name:?} will fail as a successor: {why}");
        Some(Warning::new("successor_key", message).with_field(self.field.clone()))
    }

    /// Returns the warning for a need that is not met. A queue is created by its first task, and a task without its
    /// calendar is refused.
    pub fn unmet(&self) -> Option<Warning> {
        let (code, message) = match self.need {
            Need::Successor(name) => (
                "unknown_successor",
                format!("task {name:?} does not exist; until it is created, each run leaves failed work in its place"),
            ),
            Need::Step(name) => (
                "unknown_task",
                format!("task {name:?} does not exist; a step that triggers it fails until it is created"),
            ),
            Need::Secret(name) => {
                ("no_secret", format!("there is no secret {name:?}; attempts will fail until it is set"))
            }
            Need::Plugin(PluginTarget { name, version, .. }) => {
                let version = version.as_ref().map(|version| format!("version {version:?} of ")).unwrap_or_default();
                ("no_plugin", format!("{version}plug-in {name:?} is not installed; attempts will fail until it is"))
            }
            Need::Command(exec) if !exec.shell && exec.argv.first().is_some_and(|program| program.contains(' ')) => (
                "no_command_node",
                format!(
                    "no node allows {:?}, which is one path; give each argument on its own, with --arg or in `argv`",
                    exec.argv[0]
                ),
            ),
            Need::Command(exec) => {
                let (what, flag) = match exec.argv.first().filter(|_| !exec.shell) {
                    Some(program) => (program.as_str(), "--exec-allow"),
                    None => ("shell commands", "--exec-shell"),
                };
                (
                    "no_command_node",
                    format!("no node allows {what}, so the command cannot run; start a node with {flag}"),
                )
            }
            Need::Backups => (
                "no_backup_node",
                "no node writes backups, so its runs will wait; an embedded node needs the crate's feature `backup`"
                    .to_owned(),
            ),
            Need::Queue(_) | Need::Calendar(_) => return None,
        };
        Some(Warning::new(code, message).with_field(self.field.clone()))
    }
}

impl TaskSpec {
    /// Returns what the definition needs.
    #[doc(hidden)]
    pub fn references(&self) -> Vec<Reference<'_>> {
        let reference = |need, field: &'static str| Reference { need, field: field.into() };
        let mut all: Vec<_> = self.successors().map(|(field, name)| reference(Need::Successor(name), field)).collect();
        all.extend(self.calls().iter().map(|name| reference(Need::Step(name), "durable.calls")));
        let workflows = self.target.workflow().into_iter();
        for (is_finally, steps) in workflows.flat_map(|workflow| [(false, &workflow.steps), (true, &workflow.finally)])
        {
            for (name, step) in steps.iter() {
                let undo = step.undo.as_ref().and_then(|undo| undo.task.as_ref());
                for (field, task) in [("task", step.task.as_ref()), ("undo.task", undo)] {
                    let Some(task) = task else { continue };
                    let field = format!("{}.{field}", Workflow::step_path(name, is_finally));
                    all.push(Reference { need: Need::Step(task), field: field.into() });
                }
            }
        }
        for target in self.targets() {
            match target {
                Target::Queue(queue) => all.push(reference(Need::Queue(&queue.name), "target")),
                Target::Plugin(plugin) => all.push(reference(Need::Plugin(plugin), "target")),
                Target::Exec(exec) => all.push(reference(Need::Command(exec), "target")),
                Target::Backup(_) => all.push(reference(Need::Backups, "target")),
                _ => {}
            }
        }
        all.extend(self.named_secrets().into_iter().map(|name| reference(Need::Secret(name), "target")));
        all.extend(self.calendars().into_iter().map(|name| reference(Need::Calendar(name), "schedules")));
        all
    }
}
