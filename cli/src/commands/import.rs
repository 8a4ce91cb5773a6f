//! The `import` command: creates tasks from a crontab. Tasks are matched by name, so a second import changes nothing.
//!
//! The whole file is validated by the API's rules before anything is written. Each task gets the crontab's name as a
//! label, so that a later import can find the tasks whose lines were removed.
//!
//! It can also translate a crontab or Kubernetes CronJobs ([`cronjob`]) into definition files ([`files`]).

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::{Client, Condition, DeleteTask, TaskQuery};
use campanile_model::api::{Change, TaskView};
use campanile_model::{
    Code, Counts, Dst, ExecTarget, QueueTarget, Target, TaskId, TaskName, TaskSpec, Timestamp, limits,
};
use campanile_server::{check_definition, hide_secrets, spread_of, unify_urls};
use campanile_timer::crontab::{self, Entry, Job, LineError};
use campanile_timer::{Anchors, Plan};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::connection::Connection;
use super::definition::switch_target_kind;
use super::examples;
use super::failure::{Exit, Failure};
use super::output::{Output, json_name, or_dash, table};
use super::words::{DST, words};
use campanile_definitions::documents::read_text;

mod cronjob;
mod files;

use files::{Destination, Translation};

#[derive(Debug, Subcommand)]
pub enum Import {
    /// Create a task from each line of a crontab: five fields or a nickname such as @daily, then [METHOD] URL or a
    /// command
    #[command(after_help = examples::IMPORT_CRONTAB)]
    Crontab(Crontab),
    /// Translate Kubernetes CronJobs into definition files for `apply`; needs no cluster
    #[command(visible_alias = "kubernetes", aliases = ["cronjobs", "k8s"], after_help = examples::IMPORT_CRONJOB)]
    Cronjob(cronjob::CronJobs),
}

impl Import {
    pub fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Crontab(crontab) if crontab.destination.is_given() => crontab.write_files(output),
            Self::Crontab(crontab) => crontab.run(connection, output),
            Self::Cronjob(cronjobs) => cronjobs.run(output),
        }
    }
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("commands").args(["exec", "output", "programs"]).multiple(true))]
pub struct Crontab {
    /// Path of the crontab, or - for standard input
    file: String,
    /// Time zone of the lines before the first CRON_TZ=; cron uses its machine's zone [default: UTC, with a warning]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// How to treat a time that a clock change skips or repeats
    #[arg(long, value_name = "POLICY", default_value = "vixie", value_parser = words::<Dst>(DST))]
    dst: Dst,
    /// Also import shell commands, which nodes run with --exec-shell; without this flag, --programs or --output
    /// they are errors
    #[arg(long)]
    exec: bool,
    /// With --programs: the queue that the agents claim the commands' runs from
    #[arg(long, value_name = "NAME", requires = "programs", conflicts_with = "exec")]
    queue: Option<String>,
    /// Run the commands as this user, who must be in the nodes' --exec-users [default: the first user listed there]
    #[arg(long, value_name = "NAME", requires = "commands", conflicts_with = "system")]
    user: Option<String>,
    /// Read the word before each command as its user, as in /etc/crontab
    #[arg(long, requires = "commands")]
    system: bool,
    /// Check the file and show what each line would do, without writing. If no cluster is reachable, only check the
    /// file
    #[arg(long, conflicts_with = "output")]
    dry_run: bool,
    /// Name of the crontab; its tasks get the label crontab=NAME [default: the path as given, or --user for standard
    /// input]
    #[arg(long, value_name = "NAME")]
    source: Option<String>,
    /// Delete tasks from an earlier import of this crontab whose lines were removed
    #[arg(long, conflicts_with = "output")]
    prune: bool,
    /// Overwrite existing tasks of the same name that are not from this crontab, and label them as part of it
    #[arg(long, conflicts_with = "output")]
    take_over: bool,
    #[command(flatten)]
    destination: Destination,
}

/// The label that names the crontab that a task was imported from.
const SOURCE_LABEL: &str = "crontab";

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

/// The planned write for one line.
struct Step<'e> {
    entry: &'e Entry,
    /// The existing task with the line's name.
    current: Option<TaskView>,
    spec: TaskSpec,
}

impl Step<'_> {
    /// Returns whether the existing task equals the new definition, ignoring secrets, which cannot be read back.
    fn seems_unchanged(&self) -> bool {
        let redacted = |spec: &TaskSpec| {
            let mut spec = spec.clone();
            hide_secrets(&mut spec);
            spec
        };
        self.current.as_ref().is_some_and(|task| redacted(&task.spec) == redacted(&self.spec))
    }

    /// Returns why the cluster would reject the line once it is merged with its existing task.
    fn validation_error(&self, now: Timestamp) -> Option<String> {
        let rejection = check_definition(&self.entry.name, &self.spec, now).err();
        // Only a new task must have a future occurrence, and the lines were already checked for that.
        let rejection = rejection.filter(|rejection| rejection.code != Code::NeverOccurs)?;
        Some(format!("line {}: {}", self.entry.line, rejection.message))
    }
}

impl Crontab {
    fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let now = Timestamp::from_jiff(jiff::Timestamp::now());
        let source = self.source()?;
        let (entries, errors) = self.read_entries(&source, now)?;
        let errors: Vec<String> = errors.iter().map(LineError::to_string).collect();
        self.fail_on_errors(Code::InvalidSchedule, &errors)?;
        for entry in &entries {
            entry.warnings.iter().for_each(|warning| output.note(&format!("warning: line {}: {warning}", entry.line)));
        }
        let mut lines = Vec::with_capacity(entries.len());
        connection.block_on(async |client| {
            let import = self.import(client, &entries, &source, now, &mut lines, output).await;
            match import {
                Err(failure) if self.dry_run && failure.exit() == Exit::Unreachable => {
                    let why = failure.detail();
                    output.note(&format!("warning: checked only the file, because no cluster is reachable: {why}"));
                    let valid = |entry: &Entry| {
                        let spec = self.build_spec(entry, None, &source);
                        preview(client, entry, &spec, Outcome::Valid, now)
                    };
                    lines = entries.iter().map(valid).collect();
                    Ok(())
                }
                import => import,
            }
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

    /// Writes a definition for each valid line, and reports the others.
    fn write_files(self, output: &mut Output) -> Result<(), Failure> {
        // Piped input needs no name here, because nothing is pruned by it.
        let source = self.source().unwrap_or_else(|_| "-".into());
        let (entries, errors) = self.read_entries(&source, Timestamp::from_jiff(jiff::Timestamp::now()))?;
        let mut translation = Translation::default();
        translation.programs = programs_of(&entries);
        for entry in entries {
            let spec = self.build_spec(&entry, None, &source);
            translation.add(format!("{}:{}", self.file, entry.line), entry.name, &spec, false, entry.warnings);
        }
        for error in errors {
            translation.leave_out(format!("{}:{}", self.file, error.line), error.message);
        }
        self.destination.find_left_over(&mut translation, (SOURCE_LABEL, &source));
        self.destination.write(translation, output)
    }

    /// Writes the task of each line, or in a dry run only determines what would change.
    async fn import(
        &self,
        client: &Client,
        entries: &[Entry],
        source: &str,
        now: Timestamp,
        lines: &mut Vec<LineResult>,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let mut steps = self.plan(client, entries, source, now).await?;
        if !self.dry_run {
            self.destination.write_programs(&programs_of(entries), output)?;
        }
        // Commands need an extra permission. Write them first, so that a caller who lacks it fails before any change.
        steps.sort_by_key(|step| matches!(step.entry.job, Job::Webhook { .. }));
        for step in steps {
            let entry = step.entry;
            let written = self.write(client, step, now).await;
            let line = written.unwrap_or_else(|error| LineResult {
                error: Some(error.into()),
                ..line_result(entry, Outcome::Failed)
            });
            let is_first = lines.iter().all(|line| line.result == Outcome::Unchanged);
            if let Some(error) = line.error.as_ref().filter(|error| is_first && error.has_code(Code::Forbidden)) {
                self.fail_on_errors(Code::Forbidden, &[format!("line {}: {}", entry.line, error.detail())])?;
            }
            let stop = line.error.as_ref().is_some_and(|error| error.exit() == Exit::Unreachable);
            lines.push(line);
            if stop {
                break;
            }
        }
        lines.sort_by_key(|line| line.line);
        // Look for leftover tasks only after every line was written.
        if lines.iter().all(|line| line.error.is_none()) {
            self.handle_leftovers(client, entries, source, lines).await?;
        }
        Ok(())
    }

    async fn write(&self, client: &Client, step: Step<'_>, now: Timestamp) -> campanile_client::Result<LineResult> {
        let is_unchanged = self.dry_run && step.seems_unchanged();
        let Step { entry, current, spec } = step;
        if let Some(task) = current.as_ref().filter(|task| is_unchanged || task.spec == spec) {
            let next = task.next.map(|next| next.scheduled_at);
            let mut line = LineResult { id: Some(task.id), next, ..line_result(entry, Outcome::Unchanged) };
            line.warnings.extend((task.spec != spec).then(|| HIDDEN_VALUES_WARNING.to_owned()));
            return Ok(line);
        }
        if self.dry_run {
            let result = if current.is_some() { Outcome::WouldUpdate } else { Outcome::WouldCreate };
            return Ok(LineResult { id: current.map(|task| task.id), ..preview(client, entry, &spec, result, now) });
        }
        let condition = current.map_or(Condition::Absent, |task| Condition::Version(task.version));
        let written = client.put_task(&entry.name, &spec, condition).await?;
        let result = match written.change {
            Change::Created => Outcome::Created,
            Change::Unchanged => Outcome::Unchanged,
            _ => Outcome::Updated,
        };
        let next = written.next.map(|next| next.scheduled_at);
        let mut line = LineResult { id: Some(written.id), next, ..line_result(entry, result) };
        // The line has its own warnings about its schedule.
        let about_target = written.warnings.into_iter().filter(|warning| warning.field.as_deref() == Some("target"));
        line.warnings.extend(about_target.map(|warning| warning.message));
        Ok(line)
    }

    /// Returns the name that identifies this crontab, and so the tasks that `--prune` may delete. Piped input has no
    /// path to use.
    fn source(&self) -> Result<String, Failure> {
        let is_piped = self.file == "-" || self.file.starts_with("/dev/");
        let default_name = if is_piped { self.user.as_ref() } else { Some(&self.file) };
        let default_name = default_name.filter(|name| name.len() <= limits::LABEL_BYTES);
        self.source.as_ref().or(default_name).cloned().ok_or_else(|| {
            let why =
                format!("standard input, or a path longer than {} bytes, cannot name a crontab", limits::LABEL_BYTES);
            Failure::usage(format!("{why}: give a name with --source"))
        })
    }

    /// Parses and validates all lines. Returns the valid ones, and an error for each of the others.
    fn read_entries(&self, source: &str, now: Timestamp) -> Result<(Vec<Entry>, Vec<LineError>), Failure> {
        let tz = self.tz.as_deref().unwrap_or("UTC");
        campanile_timer::zone::find(tz)?;
        let text = read_text(&self.file)?;
        let mut entries = Vec::new();
        let mut errors = Vec::new();
        let lines = match &self.user {
            Some(user) => crontab::parse_for_user(user, &text, tz, self.dst),
            None if self.system => crontab::parse_system(&text, tz, self.dst),
            None => {
                crontab::parse(&text, tz, self.dst, self.exec || self.queue.is_some() || self.destination.is_given())
            }
        };
        for parsed in lines {
            match parsed {
                Ok(entry) => match check_definition(&entry.name, &self.build_spec(&entry, None, source), now) {
                    Ok(()) => entries.push(entry),
                    Err(rejection) => errors.push(LineError { line: entry.line, message: rejection.message }),
                },
                Err(error) => errors.push(error),
            }
        }
        if self.tz.is_none()
            && let Some(first) = entries.iter_mut().find(|entry| !entry.has_own_zone)
        {
            let warning = "lines before the first CRON_TZ= are read as UTC, but cron uses its machine's zone: set it with \
                 --tz";
            first.warnings.push(warning.into());
        }
        Ok((entries, errors))
    }

    /// Builds the definition for a line. An existing task keeps the fields that a crontab cannot express, such as labels
    /// and policies.
    fn build_spec(&self, entry: &Entry, current: Option<&TaskSpec>, source: &str) -> TaskSpec {
        let mut new = campanile_definitions::crontab::task_of(entry);
        if let (Target::Exec(_), Some(queue)) = (&new.target, &self.queue) {
            new.target = Target::Queue(QueueTarget::new(queue));
        }
        let mut spec = current.unwrap_or(&new).clone();
        switch_target_kind(&mut spec, new.target);
        match (&mut spec.target, &entry.job) {
            (Target::Http(http), Job::Webhook { method, url }) => {
                (http.url, http.method) = (url.clone(), *method);
            }
            (Target::Queue(existing), Job::Command { .. }) => {
                (existing.name, spec.payload) = (self.queue.clone().unwrap_or_default(), new.payload);
            }
            (Target::Exec(existing), Job::Command { exec, .. }) => {
                let ExecTarget { argv, shell, env, cwd, user, .. } = (**exec).clone();
                (existing.argv, existing.shell, existing.env, existing.cwd, existing.user) =
                    (argv, shell, env, cwd, user);
                spec.payload = new.payload;
            }
            _ => {}
        }
        spec.schedules = vec![entry.schedule.clone()];
        spec.labels.insert(SOURCE_LABEL.into(), source.into());
        unify_urls(&mut spec);
        spec
    }

    fn fail_on_errors(&self, code: Code, errors: &[String]) -> Result<(), Failure> {
        if errors.is_empty() {
            return Ok(());
        }
        Err(Failure::rejected(code, format!("{}: nothing was imported\n  {}", self.file, errors.join("\n  "))))
    }

    /// Plans the write for each line, or fails if the import cannot succeed as a whole. Without `--take-over`, a task
    /// that has a line's name but is not from this crontab is an error, because a later import could prune it.
    async fn plan<'e>(
        &self,
        client: &Client,
        entries: &'e [Entry],
        source: &str,
        now: Timestamp,
    ) -> Result<Vec<Step<'e>>, Failure> {
        let mut steps = Vec::with_capacity(entries.len());
        let mut conflicts = Vec::new();
        for entry in entries {
            let current = match client.get_task(&entry.name).await {
                Ok(task) => Some(task),
                Err(error) if error.code() == Some("task_not_found") => None,
                Err(error) => return Err(error.into()),
            };
            let is_foreign = |task: &TaskView| task.spec.labels.get(SOURCE_LABEL).is_none_or(|label| label != source);
            if !self.take_over && current.as_ref().is_some_and(is_foreign) {
                conflicts.push(format!("line {}: the task {:?} is not from this crontab", entry.line, entry.name));
            }
            let spec = self.build_spec(entry, current.as_ref().map(|task| &task.spec), source);
            steps.push(Step { entry, current, spec });
        }
        let hint =
            "rename the task with `# name: NAME` above its line, or overwrite the existing task with --take-over";
        self.fail_on_errors(Code::TaskExists, &conflicts).map_err(|rejection| rejection.with_hint(hint))?;
        let to_write: Vec<&Step<'_>> = steps.iter().filter(|step| !step.seems_unchanged()).collect();
        let errors: Vec<String> = to_write.iter().filter_map(|step| step.validation_error(now)).collect();
        self.fail_on_errors(Code::InvalidSchedule, &errors)?;
        self.check_quota(client, &to_write).await?;
        Ok(steps)
    }

    /// Checks the namespace's quota in advance, by the cluster's own rules, so that the import does not stop halfway.
    async fn check_quota(&self, client: &Client, to_write: &[&Step<'_>]) -> Result<(), Failure> {
        if to_write.is_empty() {
            return Ok(());
        }
        let namespace = client.get_namespace(client.namespace()).await?;
        let quota = namespace.quota.unwrap_or_default();
        let too_long = |step: &&Step<'_>| {
            let why = quota.payload_error(&namespace.name, step.spec.payload.as_ref())?;
            Some(format!("line {}: {why}", step.entry.line))
        };
        let mut errors: Vec<String> = to_write.iter().filter_map(too_long).collect();
        let tasks = |tasks| Counts { tasks, ..Counts::default() };
        let new = to_write.iter().filter(|step| step.current.is_none()).count() as u64;
        errors.extend(quota.exceeded(&namespace.name, tasks(namespace.tasks), tasks(new)));
        self.fail_on_errors(Code::QuotaExceeded, &errors)
    }

    /// Lists the tasks from an earlier import that the file no longer has, and deletes them if `--prune` is given.
    async fn handle_leftovers(
        &self,
        client: &Client,
        entries: &[Entry],
        source: &str,
        lines: &mut Vec<LineResult>,
    ) -> campanile_client::Result<()> {
        let names: BTreeSet<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
        let mut query = TaskQuery { label: Some((SOURCE_LABEL.into(), source.into())), ..TaskQuery::default() };
        loop {
            let page = client.list_tasks(&query).await?;
            for task in page.items.into_iter().filter(|task| !names.contains(task.name.as_str())) {
                let leftover = LineResult {
                    line: None,
                    name: task.name.clone(),
                    result: match (self.prune, self.dry_run) {
                        (false, _) => Outcome::LeftOver,
                        (true, true) => Outcome::WouldDelete,
                        (true, false) => Outcome::Deleted,
                    },
                    id: Some(task.id),
                    next: task.next.filter(|_| !self.prune).map(|next| next.scheduled_at),
                    warnings: Vec::new(),
                    error: None,
                };
                let deleted = match leftover.result {
                    Outcome::Deleted => client.delete_task(&task.name, DeleteTask::default()).await.map(drop),
                    _ => Ok(()),
                };
                lines.push(match deleted {
                    Ok(()) => leftover,
                    Err(error) => LineResult { result: Outcome::Failed, error: Some(error.into()), ..leftover },
                });
            }
            match page.next_page_token {
                Some(token) => query.page_token = Some(token),
                None => return Ok(()),
            }
        }
    }
}

/// Returns the commands of the lines, by task.
fn programs_of(entries: &[Entry]) -> BTreeMap<String, ExecTarget> {
    let command = |entry: &Entry| match &entry.job {
        Job::Command { exec, .. } => Some((entry.name.clone(), (**exec).clone())),
        Job::Webhook { .. } => None,
    };
    entries.iter().filter_map(command).collect()
}

/// Returns the dry-run result for a valid line, with the time at which its task would next be due.
fn preview(client: &Client, entry: &Entry, spec: &TaskSpec, result: Outcome, now: Timestamp) -> LineResult {
    let task = TaskName { namespace: client.namespace().to_owned(), name: entry.name.clone() };
    let plan = Plan::compile(spec, Anchors::new(now, spread_of(&task)));
    LineResult { next: plan.ok().and_then(|plan| plan.next_after(now)), ..line_result(entry, result) }
}

fn line_result(entry: &Entry, result: Outcome) -> LineResult {
    let (name, warnings) = (entry.name.clone(), entry.warnings.clone());
    LineResult { line: Some(entry.line), name, result, id: None, next: None, warnings, error: None }
}

fn describe(lines: &[LineResult]) -> String {
    let rows = lines.iter().map(|line| {
        vec![
            or_dash(line.line),
            json_name(line.result),
            line.name.clone(),
            or_dash(line.next),
            line.error.as_ref().map(|error| error.detail().to_owned()).unwrap_or_default(),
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
    if count(Outcome::LeftOver) > 0 {
        text.push_str("The leftover tasks are no longer in the file; --prune deletes them.\n");
    }
    if lines.iter().flat_map(|line| &line.warnings).any(|warning| warning == HIDDEN_VALUES_WARNING) {
        text.push_str(&format!("For unchanged tasks, {HIDDEN_VALUES_WARNING}.\n"));
    }
    text
}
