//! Imports a crontab into a cluster. The whole file is validated by the API's rules before anything is written.

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::{Client, Condition, NamedTask, TaskQuery};
use campanile_definitions::crontab::{Job, LineError};
use campanile_model::CRONTAB_LABEL;
use campanile_model::api::{Change, TaskView};
use campanile_model::{Code, Counts, Target, TaskId, TaskName, TaskSpec, TaskStatus, Timestamp};
use campanile_server::{check_definition, hide_secrets, spread_of};
use campanile_timer::{Anchors, Plan};
use serde::Serialize;

use super::super::apply::{delete_or_pause, waiting_runs_warning};
use super::super::connection::Connection;
use super::super::failure::{Exit, Failure};
use super::super::output::{Output, json_name, or_dash, table};
use super::super::task::random_key;
use super::plan::{Existing, Line, Planner, programs_of};
use super::{Crontab, Input};

/// The result for one crontab line, or for a task whose line was removed.
#[derive(Debug, Serialize)]
struct LineResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<usize>,
    name: String,
    result: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<TaskId>,
    next: Option<Timestamp>,
    /// The fields of the line's program that change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    program_changes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Failure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Created,
    Updated,
    Unchanged,
    /// Dry run without a cluster: the line is valid, but the existing tasks are unknown.
    Valid,
    WouldCreate,
    WouldUpdate,
    /// Dry run with `--prune`: the task's line was removed.
    WouldDelete,
    Failed,
    /// The task's line was removed, and the task still exists.
    LeftOver,
    /// The task's line was removed, and `--prune` deleted the task.
    Deleted,
}

/// The warning of a dry run for a task with secrets. Most environment variables of commands count as secrets.
const HIDDEN_VALUES_WARNING: &str = "hidden values are not compared: only a real import detects whether they changed";

/// Tasks by name.
type Tasks = BTreeMap<String, TaskView>;

/// The planned write for one line.
struct Step<'a> {
    line: &'a Line<'a>,
    current: Option<&'a TaskView>,
}

impl Step<'_> {
    /// Returns whether the existing task equals the new definition, ignoring secrets, which cannot be read back.
    fn seems_unchanged(&self) -> bool {
        let redacted = |spec: &TaskSpec| {
            let mut spec = spec.clone();
            hide_secrets(&mut spec);
            spec
        };
        self.current.is_some_and(|task| redacted(&task.spec) == redacted(&self.line.spec))
    }

    /// Returns why the cluster would reject the line once it is merged with its existing task.
    fn validation_error(&self, now: Timestamp) -> Option<String> {
        let rejection = check_definition(&self.line.name, &self.line.spec, now).err();
        // Only a new task must have a future occurrence, and the lines were already checked for that.
        let rejection = rejection.filter(|rejection| rejection.code != Code::NeverOccurs)?;
        Some(format!("line {}: {}", self.line.entry.line, rejection.message))
    }
}

impl Crontab {
    pub(super) fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let input = self.read(self.source()?, output)?;
        let errors: Vec<String> = input.errors.iter().map(LineError::to_string).collect();
        let hint = "correct or remove these lines, and import again";
        self.fail_on_errors(Code::InvalidSchedule, &errors).map_err(|failure| failure.with_hint(hint))?;
        let entries = &input.entries;
        for entry in entries {
            entry.warnings.iter().for_each(|warning| output.note(&format!("warning: line {}: {warning}", entry.line)));
        }
        let mut lines: Vec<LineResult> = Vec::new();
        connection.block_on(async |client| {
            let import = self.import(client, &input, output).await;
            lines = match import {
                Err(failure) if self.dry_run && failure.exit() == Exit::Unreachable => {
                    let why = failure.detail();
                    output.note(&format!("warning: checked only the file, because no cluster is reachable: {why}"));
                    let planned = Planner::new(&self, &input)?.lines()?;
                    planned.iter().map(|line| preview(client, line, Outcome::Valid, input.now)).collect()
                }
                import => import?,
            };
            Ok(())
        })?;
        let mut seen: BTreeSet<&str> = entries.iter().flat_map(|entry| &entry.warnings).map(String::as_str).collect();
        seen.insert(HIDDEN_VALUES_WARNING);
        for warning in lines.iter().flat_map(|line| &line.warnings).filter(|warning| seen.insert(warning)) {
            output.note(&format!("warning: {warning}"));
        }
        output.print(lines.as_slice(), describe)?;
        // The worst line sets the exit status. An unknown outcome is worse than a rejection.
        let worst = lines.into_iter().filter_map(|line| line.error).max_by_key(|error| error.exit() as u8);
        match worst {
            None => Ok(()),
            Some(worst) => {
                output.flush()?;
                Err(worst.with_hint("the lines that were written are kept; run the import again to write the rest"))
            }
        }
    }

    /// Writes the task of each line, or in a dry run only determines what would change.
    async fn import(&self, client: &Client, input: &Input, output: &mut Output) -> Result<Vec<LineResult>, Failure> {
        let mut planner = Planner::new(self, input)?;
        let mut tasks = Tasks::new();
        let is_listed = planner.needs_all_tasks();
        if is_listed {
            list_tasks(client, &input.source, &mut tasks).await?;
        }
        for source in self.other_spellings() {
            list_tasks(client, &source, &mut tasks).await?;
        }
        let mut names: Vec<String> = input.entries.iter().flat_map(|entry| planner.names_to_read(entry)).collect();
        names.retain(|name| !tasks.contains_key(name));
        for name in names {
            match client.get_task(&name).await {
                Ok(task) if task.state == campanile_model::TaskStatus::Deleted => {}
                Ok(task) => drop(tasks.insert(name, task)),
                Err(error) if error.code() == Some("task_not_found") => {}
                Err(error) => return Err(error.into()),
            }
        }
        planner.tasks = existing(&tasks);
        let lines = planner.lines()?;
        planner.check_complete(&lines)?;

        let steps: Vec<Step<'_>> = lines.iter().map(|line| Step { line, current: tasks.get(&line.name) }).collect();
        let to_write: Vec<&Step<'_>> = steps.iter().filter(|step| !step.seems_unchanged()).collect();
        let errors: Vec<String> = to_write.iter().filter_map(|step| step.validation_error(input.now)).collect();
        self.fail_on_errors(Code::InvalidSchedule, &errors)?;
        self.check_quota(client, &to_write).await?;

        if !self.dry_run {
            self.destination.write_programs(&programs_of(&lines), self.queue.as_deref(), client.namespace(), output)?;
        }
        output.notes(&planner.suggestions(&lines));
        let mut results = self.write_all(client, steps, input.now).await?;
        // Look for leftover tasks only after every line was written.
        if results.iter().all(|result| result.error.is_none()) {
            if !is_listed {
                list_tasks(client, &input.source, &mut tasks).await?;
                planner.tasks = existing(&tasks);
            }
            for name in planner.left_over(&lines) {
                results.push(self.handle_leftover(client, &tasks[name], planner.why_kept(name)).await);
            }
        }
        Ok(results)
    }

    /// Checks the namespace's quota in advance, by the cluster's own rules, so that the import does not stop halfway.
    async fn check_quota(&self, client: &Client, to_write: &[&Step<'_>]) -> Result<(), Failure> {
        if to_write.is_empty() {
            return Ok(());
        }
        let namespace = client.get_namespace(client.namespace()).await?;
        let quota = namespace.quota.unwrap_or_default();
        let too_long = |step: &&Step<'_>| {
            let why = quota.payload_error(&namespace.name, step.line.spec.payload.as_ref())?;
            Some(format!("line {}: {why}", step.line.entry.line))
        };
        let mut errors: Vec<String> = to_write.iter().filter_map(too_long).collect();
        let tasks = |tasks| Counts { tasks, ..Counts::default() };
        let new = to_write.iter().filter(|step| step.current.is_none()).count() as u64;
        errors.extend(quota.exceeded(&namespace.name, tasks(namespace.tasks), tasks(new)));
        self.fail_on_errors(Code::QuotaExceeded, &errors)
    }

    async fn write_all(
        &self,
        client: &Client,
        mut steps: Vec<Step<'_>>,
        now: Timestamp,
    ) -> Result<Vec<LineResult>, Failure> {
        // Commands need an extra permission. Write them first, so that a caller who lacks it fails before any change.
        steps.sort_by_key(|step| matches!(step.line.entry.job, Job::Webhook { .. }));
        let mut results: Vec<LineResult> = Vec::new();
        for step in &steps {
            let written = self.write(client, step, now).await;
            let result = written
                .unwrap_or_else(|error| LineResult { error: Some(error), ..line_result(step.line, Outcome::Failed) });
            let is_first = results.iter().all(|earlier| earlier.result == Outcome::Unchanged);
            if let Some(error) = result.error.as_ref().filter(|error| is_first && error.has_code(Code::Forbidden)) {
                self.fail_on_errors(Code::Forbidden, &[format!("line {}: {}", step.line.entry.line, error.detail())])?;
            }
            let stop = result.error.as_ref().is_some_and(|error| error.exit() == Exit::Unreachable);
            results.push(result);
            if stop {
                break;
            }
        }
        results.sort_by_key(|result| result.line);
        Ok(results)
    }

    async fn write(&self, client: &Client, step: &Step<'_>, now: Timestamp) -> Result<LineResult, Failure> {
        let Step { line, current } = *step;
        let updated = if self.dry_run { Outcome::WouldUpdate } else { Outcome::Updated };
        let same_task = if line.program_changes.is_empty() { Outcome::Unchanged } else { updated };
        if let Some(task) = current.filter(|task| (self.dry_run && step.seems_unchanged()) || task.spec == line.spec) {
            let next = task.next.map(|next| next.scheduled_at);
            let mut result = LineResult { id: Some(task.id), next, ..line_result(line, same_task) };
            result.warnings.extend((task.spec != line.spec).then(|| HIDDEN_VALUES_WARNING.to_owned()));
            return Ok(result);
        }
        if self.dry_run {
            let outcome = if current.is_some() { updated } else { Outcome::WouldCreate };
            return Ok(LineResult { id: current.map(|task| task.id), ..preview(client, line, outcome, now) });
        }
        let written = match current {
            Some(task) => client.put_task(&line.name, &line.spec, Condition::Version(task.version)).await?,
            None if line.is_paused => {
                let state = Some(TaskStatus::Paused);
                let task =
                    NamedTask { name: Some(line.name.clone()), state, decided_until: None, spec: line.spec.clone() };
                client.create_task(&task, Some(&random_key())).await?
            }
            None => client.put_task(&line.name, &line.spec, Condition::Absent).await?,
        };
        let outcome = match written.change {
            Change::Created => Outcome::Created,
            Change::Unchanged => same_task,
            _ => updated,
        };
        let next = written.next.map(|next| next.scheduled_at);
        let mut result = LineResult { id: Some(written.id), next, ..line_result(line, outcome) };
        // The line has its own warnings about its schedule.
        let about_target = written.warnings.into_iter().filter(|warning| warning.field.as_deref() == Some("target"));
        result.warnings.extend(about_target.map(|warning| warning.message));
        Ok(result)
    }

    /// Reports a task that the crontab no longer has, and deletes it if `--prune` is given.
    async fn handle_leftover(&self, client: &Client, task: &TaskView, why_kept: Option<&str>) -> LineResult {
        let mut leftover = LineResult {
            line: None,
            name: task.name.clone(),
            result: Outcome::LeftOver,
            id: Some(task.id),
            next: task.next.map(|next| next.scheduled_at),
            program_changes: Vec::new(),
            warnings: Vec::new(),
            error: None,
        };
        if let Some(why) = why_kept {
            leftover
                .warnings
                .push(format!("the task {:?} {why}, so --prune deletes it only with --take-over", task.name));
        }
        if why_kept.is_some() || !self.prune {
            return leftover;
        }
        let result = if self.dry_run { Outcome::WouldDelete } else { Outcome::Deleted };
        match self.delete(client, task).await {
            Ok(warning) => LineResult { result, next: None, warnings: Vec::from_iter(warning), ..leftover },
            Err(error) if error.has_code(Code::RunLive) => {
                let warning = format!("task {:?} is only paused, and not pruned, while it has work", task.name);
                LineResult { next: None, warnings: vec![warning], ..leftover }
            }
            Err(error) => LineResult { result: Outcome::Failed, error: Some(error), ..leftover },
        }
    }

    /// Returns a warning if runs of the task still wait.
    async fn delete(&self, client: &Client, task: &TaskView) -> Result<Option<String>, Failure> {
        // Webhooks wait in no queue.
        let is_webhook = matches!(task.spec.target, Target::Http(_));
        let warning = if is_webhook { None } else { waiting_runs_warning(client, &task.name).await? };
        if self.dry_run {
            return Ok(warning);
        }
        match delete_or_pause(client, task.id).await {
            // A resent deletion does not find the task any more.
            Err(error) if error.code() != Some(Code::TaskNotFound.as_str()) => Err(error.into()),
            _ => Ok(warning),
        }
    }
}

/// Adds the tasks of all crontabs of this name.
async fn list_tasks(client: &Client, source: &str, tasks: &mut Tasks) -> Result<(), Failure> {
    let mut query = TaskQuery { label: Some((CRONTAB_LABEL.into(), source.into())), ..TaskQuery::default() };
    loop {
        let page = client.list_tasks(&query).await?;
        tasks.extend(page.items.into_iter().map(|task| (task.name.clone(), task)));
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(());
        }
    }
}

fn existing(tasks: &Tasks) -> BTreeMap<String, Existing> {
    let existing = |task: &TaskView| Existing {
        spec: task.spec.clone(),
        created_at: task.created_at,
        is_paused: task.state == TaskStatus::Paused,
    };
    tasks.iter().map(|(name, task)| (name.clone(), existing(task))).collect()
}

/// Returns the dry-run result for a valid line, with the time at which its task would next be due.
fn preview(client: &Client, line: &Line<'_>, result: Outcome, now: Timestamp) -> LineResult {
    let task = TaskName { namespace: client.namespace().to_owned(), name: line.name.clone() };
    let plan = Plan::compile(&line.spec, Anchors::new(now, spread_of(&task)));
    LineResult { next: plan.ok().and_then(|plan| plan.next_after(now)), ..line_result(line, result) }
}

fn line_result(line: &Line<'_>, result: Outcome) -> LineResult {
    LineResult {
        line: Some(line.entry.line),
        name: line.name.clone(),
        result,
        id: None,
        next: None,
        program_changes: line.program_changes.clone(),
        warnings: line.entry.warnings.iter().chain(&line.warnings).cloned().collect(),
        error: None,
    }
}

fn describe(lines: &[LineResult]) -> String {
    let rows = lines.iter().map(|line| {
        vec![
            or_dash(line.line),
            json_name(line.result),
            line.name.clone(),
            or_dash(line.next),
            match &line.error {
                Some(error) => error.detail().to_owned(),
                None if line.program_changes.is_empty() => String::new(),
                None => format!("program changes: {}", line.program_changes.join(", ")),
            },
        ]
    });
    let mut text = table(&["LINE", "RESULT", "NAME", "NEXT", ""], rows);
    let count = |result| lines.iter().filter(|line| line.result == result).count();
    let counts: Vec<String> = [
        Outcome::Created,
        Outcome::Updated,
        Outcome::Unchanged,
        Outcome::Valid,
        Outcome::WouldCreate,
        Outcome::WouldUpdate,
        Outcome::WouldDelete,
        Outcome::Failed,
        Outcome::LeftOver,
        Outcome::Deleted,
    ]
    .into_iter()
    .map(|result| (count(result), json_name(result)))
    .filter(|(count, _)| *count > 0)
    .map(|(count, result)| format!("{count} {result}"))
    .collect();
    text.push_str(&format!("\n{}\n", if counts.is_empty() { "no tasks".into() } else { counts.join(", ") }));
    if lines.iter().any(|line| line.result == Outcome::LeftOver && line.warnings.is_empty()) {
        text.push_str("The leftover tasks are no longer in the file; --prune deletes them.\n");
    }
    if lines.iter().flat_map(|line| &line.warnings).any(|warning| warning == HIDDEN_VALUES_WARNING) {
        text.push_str(&format!("For unchanged tasks, {HIDDEN_VALUES_WARNING}.\n"));
    }
    text
}
