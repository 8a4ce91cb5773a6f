//! The `workflow` command: checks and draws workflows, and starts, watches and steers their runs.

use std::path::Path;

use campanile_client::{Client, Condition, NamedTask, SubmitOptions};
use campanile_model::api::{JobRequest, RetryFrom, RetryRequest, SignalRequest, StepView, Triggered};
use campanile_model::{Code, RunId, RunState, Timestamp, limits};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::connection::Connection;
use super::definition::{self, FileTask, read_tasks};
use super::examples;
use super::failure::{Failure, Locate};
use super::output::{Output, or_dash};
use super::{graph, run, steps, task};

mod approvals;
mod follow;

#[derive(Debug, Subcommand)]
pub enum Workflow {
    /// Check the workflows and other tasks in files; needs no cluster
    #[command(after_help = examples::WORKFLOW_VALIDATE)]
    Validate {
        /// YAML, JSON or TOML files, or - for standard input
        #[arg(value_name = "FILE", required_unless_present = "file")]
        files: Vec<String>,
        /// The same as FILE; repeatable
        #[arg(short, long, value_name = "FILE")]
        file: Vec<String>,
    },
    /// Draw the steps of a file, a task or a run; a file needs no cluster
    #[command(after_help = examples::WORKFLOW_GRAPH)]
    Graph(Graph),
    #[command(flatten)]
    Runs(Runs),
}

#[derive(Debug, Args)]
pub struct Graph {
    /// An existing file, a run's id, or a task's name or id; with --file, the name of a workflow in that file
    #[arg(value_name = "FILE|RUN|NAME", required_unless_present = "file")]
    source: Option<String>,
    /// Read the workflow from this file, or from standard input (-)
    #[arg(short, long, value_name = "FILE")]
    file: Option<String>,
    /// How to draw the steps
    #[arg(long, value_enum, default_value_t)]
    format: graph::Format,
}

/// The commands that act on workflow runs.
#[derive(Debug, Subcommand)]
pub enum Runs {
    /// Start a run of a workflow
    #[command(after_help = examples::WORKFLOW_RUN)]
    Run {
        /// Task name or id [default: the workflow in --file]
        #[arg(required_unless_present = "file")]
        name: Option<String>,
        /// First create or replace the tasks in this file, or in standard input (-)
        #[arg(short, long, value_name = "FILE")]
        file: Option<String>,
        /// Use this JSON instead of the task's payload
        #[arg(long, value_name = "JSON")]
        payload: Option<String>,
        /// Key that makes it safe to repeat this command [default: a random key, used for internal retries]
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
        #[command(flatten)]
        follow: Follow,
    },
    /// Show the steps of a run
    #[command(alias = "get", after_help = examples::WORKFLOW_SHOW)]
    Show {
        /// The run's id, such as r81923
        id: RunId,
        /// Show only this step or, if it has for_each, its items
        #[arg(long, value_name = "NAME")]
        step: Option<String>,
        #[command(flatten)]
        follow: Follow,
    },
    /// List the steps that wait for a signal, oldest run first
    Approvals(approvals::Approvals),
    /// Send a signal, such as an approval, to a step
    #[command(after_help = examples::WORKFLOW_SIGNAL)]
    Signal {
        /// The run's id, such as r81923
        id: RunId,
        /// The step's name
        step: String,
        /// The step's output
        #[arg(value_name = "JSON", allow_negative_numbers = true)]
        value: Option<String>,
        /// The same as JSON
        #[arg(long, value_name = "JSON", conflicts_with = "value", allow_negative_numbers = true)]
        output: Option<String>,
        /// Keep this text with the step, beside your name
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
        /// Tell this message to a function from an equal one; a repeat with the same key is dropped
        #[arg(long, value_name = "TEXT")]
        key: Option<String>,
    },
    /// Reject a step that takes a signal, which fails it and stops its run; --reason becomes part of its error
    ///
    /// In a durable function that has ended, it fails a stored step, so that a retry cleans up.
    Reject {
        /// The run's id, such as r81923
        id: RunId,
        /// The step's name
        step: String,
    },
    /// Retry a finished run, as a new run that keeps the results of the steps that succeeded
    #[command(after_help = examples::WORKFLOW_RETRY)]
    Retry {
        /// The run's id, such as r81923
        id: RunId,
        /// Also run this step and its descendants again; repeatable
        #[arg(long, value_name = "STEP", default_value = run::FROM_FAILED)]
        from: Vec<String>,
        /// Accept this step's result although its input has changed; repeatable
        #[arg(long, value_name = "STEP", conflicts_with = "undo")]
        keep: Vec<String>,
        /// Use the workflow's current version instead of the run's
        #[arg(long)]
        latest: bool,
        /// Use this JSON instead of the original payload
        #[arg(long, value_name = "JSON")]
        payload: Option<String>,
        /// Run no step, and only try again the undos that failed or never ran
        #[arg(long, conflicts_with_all = ["from", "payload"])]
        undo: bool,
        /// Send at_most_once work in doubt again; with --undo, send work in doubt again, and then undo it
        #[arg(long)]
        resend: bool,
        /// Print what the retry would do with each step, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Retry the run although it has been retried before, which may repeat work
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        follow: Follow,
    },
    /// Pause a run: its running steps may end, and no others start
    Pause {
        /// The run's id, such as r81923
        id: RunId,
    },
    /// Resume a paused run
    Resume {
        /// The run's id, such as r81923
        id: RunId,
    },
    /// Cancel a run; its undos and `finally` steps still run
    Cancel {
        /// The run's id, such as r81923
        id: RunId,
        /// End the run at once, without its undos and `finally` steps
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub struct Follow {
    /// Show progress until the run ends, and fail unless it succeeds; Ctrl-C does not stop the run
    #[arg(long)]
    follow: bool,
}

impl Workflow {
    pub fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Validate { files, file } => validate(&[files, file].concat(), output),
            Self::Graph(graph) => graph.run(connection, output),
            Self::Runs(runs) => connection.block_on(async |client| runs.run(client, connection.reason(), output).await),
        }
    }
}

/// A task that `validate` accepts.
#[derive(Serialize)]
struct ValidTask {
    file: String,
    name: Option<String>,
    target: String,
}

/// Prints the valid tasks of all files. The error names the first problem of each other task.
fn validate(files: &[String], output: &mut Output) -> Result<(), Failure> {
    let mut valid = Vec::new();
    let mut errors = Vec::new();
    for file in files {
        let tasks = read_tasks(file).unwrap_or_else(|failure| {
            errors.push(failure);
            Vec::new()
        });
        for FileTask { task, document } in tasks {
            match check(&task) {
                Ok(()) => {
                    for warning in campanile_server::definition_warnings(&task.spec) {
                        output.note(&format!(
                            "warning: {file}: {}: {}",
                            warning.field.unwrap_or_default(),
                            warning.message
                        ));
                    }
                    valid.push(ValidTask {
                        file: file.clone(),
                        target: task::show::target(&task.spec),
                        name: task.name,
                    });
                }
                Err(failure) => errors.push(document.locate(failure)),
            }
        }
    }
    if errors.is_empty() || !valid.is_empty() {
        let line = |task: &ValidTask| {
            format!("{}: {} is valid: {}\n", task.file, task.name.as_deref().unwrap_or("the task"), task.target)
        };
        output.print(&valid, |valid| valid.iter().map(line).collect())?;
        output.flush()?;
    }
    if errors.len() > 1 {
        let lines: Vec<String> = errors.iter().map(Failure::summary).collect();
        return Err(Failure::rejected(Code::InvalidField, format!("{} errors\n  {}", lines.len(), lines.join("\n  "))));
    }
    errors.pop().map_or(Ok(()), Err)
}

/// Makes the checks that need no cluster.
fn check(task: &NamedTask) -> Result<(), Failure> {
    campanile_server::check_definition(task.name.as_deref().unwrap_or("unnamed"), &task.spec, now())?;
    let bytes = serde_json::to_vec(task).map_or(0, |body| body.len());
    if bytes > limits::WORKFLOW_BYTES {
        let why = format!("the definition has {bytes} bytes as JSON, the limit is {}", limits::WORKFLOW_BYTES);
        return Err(Failure::rejected(Code::BodyTooLarge, why));
    }
    Ok(())
}

fn now() -> Timestamp {
    Timestamp::from_jiff(jiff::Timestamp::now())
}

/// Returns the only workflow of a file, or the one that has `name`. A workflow without a name matches any name.
fn select<'a>(
    file: &str,
    tasks: &'a [FileTask],
    name: Option<&str>,
) -> Result<(&'a FileTask, &'a campanile_model::Workflow), Failure> {
    let workflows = || tasks.iter().filter_map(|task| Some((task, task.task.spec.target.workflow()?)));
    let is_selected = |task: &NamedTask| name.is_none() || task.name.is_none() || task.name.as_deref() == name;
    let selected: Vec<_> = workflows().filter(|(task, _)| is_selected(&task.task)).collect();
    let names = || workflows().map(|(task, _)| or_dash(task.task.name.as_ref())).collect::<Vec<_>>().join(", ");
    match selected[..] {
        [only] => Ok(only),
        [] if workflows().next().is_none() => {
            Err(Failure::usage(format!("{file} has no task whose target is a workflow")))
        }
        [] => Err(Failure::usage(format!("{file} has no workflow {:?}, only: {}", name.unwrap_or_default(), names()))),
        _ => Err(Failure::usage(format!("{file} has several workflows; name one of them: {}", names()))),
    }
}

impl Graph {
    fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let mut print = |drawing: graph::Drawing| output.print(&drawing, |drawing| drawing.render(self.format));
        let source = self.source.as_deref().unwrap_or_default();
        let is_file = source == "-" || Path::new(source).is_file();
        if let Some(file) = self.file.as_deref().or(is_file.then_some(source)) {
            let tasks = read_tasks(file)?;
            let (task, workflow) = select(file, &tasks, self.file.as_ref().and(self.source.as_deref()))?;
            return print(graph::Drawing::of(workflow).map_err(|rejection| task.document.locate(rejection))?);
        }
        connection.block_on(async |client| {
            if let Ok(id) = source.parse::<RunId>() {
                return print(graph::Drawing::of_run(&client.all_steps(id, None).await?)?);
            }
            let hint = format!("there is no file named {source:?}, so it was taken for the name of a task");
            let task = client.get_task(source).await.map_err(|error| match Failure::from(error) {
                failure if source.contains(['.', '/']) => failure.with_hint(hint),
                failure => failure,
            })?;
            match task.spec.target.workflow() {
                Some(workflow) => print(graph::Drawing::of(workflow)?),
                None => Err(Failure::rejected(Code::NotAWorkflow, format!("task {source:?} is not a workflow"))),
            }
        })
    }
}

impl Runs {
    async fn run(self, client: &Client, reason: &str, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Run { name, file, payload, idempotency_key, follow } => {
                let payload = payload.as_deref().map(definition::parse_payload).transpose()?;
                let name = match file {
                    Some(file) => write_tasks(client, &file, name.as_deref(), output).await?,
                    None => name.unwrap_or_default(),
                };
                let options = SubmitOptions::with_key(idempotency_key.unwrap_or_else(task::random_key));
                let started = client.submit_job(&name, &JobRequest::new(payload), &options).await?;
                follow.report(client, &started, RunState::Succeeded, output).await
            }
            Self::Show { id, step, follow } => {
                // An unreachable cluster is an error here. Only once it has answered does `--follow` wait for it.
                let progress = steps::Progress::read(client, id, step.as_deref()).await?;
                // A durable function may have stored no step yet.
                if progress.run.steps.is_none() && !progress.run.durable && client.all_steps(id, None).await.is_err() {
                    return Err(Failure::rejected(Code::NotAWorkflow, format!("run {id} is not a workflow run")));
                }
                if follow.follow {
                    return follow::follow(client, id, step.as_deref(), RunState::Succeeded, output).await;
                }
                output.print(&progress, |progress| progress.describe(now()))
            }
            Self::Approvals(approvals) => approvals.run(client, output).await,
            Self::Signal { id, step, value, output: flag, comment, key } => {
                let value = value.or(flag).map(|text| definition::parse_json("the signal's output", &text));
                let mut request = SignalRequest::new(value.transpose()?).comment(comment.unwrap_or_default());
                request.key = key;
                let signalled = client.signal_step_with(id, &step, &request).await?;
                output.print(&signalled, |step| {
                    // The same signal from someone else may have come first.
                    let by = step.signalled_by.as_ref().map(|caller| format!(", and it has the signal of {caller}"));
                    describe_answer("signalled", id, step, &by.unwrap_or_default())
                })
            }
            Self::Reject { id, step } => output
                .print(&client.reject_step(id, &step, reason).await?, |step| describe_answer("rejected", id, step, "")),
            Self::Retry { id, from, latest, payload, keep, undo, resend, dry_run, force, follow } => {
                let mut request = RetryRequest { force, keep, resend, ..run::retry_request(payload, from, latest)? };
                request.from = if undo { Some(RetryFrom::Undo) } else { request.from };
                let Some(started) = super::recovery::retry(client, id, &request, dry_run, output).await? else {
                    return Ok(());
                };
                follow
                    .report(client, &started, if undo { RunState::Cancelled } else { RunState::Succeeded }, output)
                    .await
            }
            Self::Pause { id } => output.print(&client.pause_run(id).await?, run::describe),
            Self::Resume { id } => output.print(&client.resume_run(id).await?, run::describe),
            Self::Cancel { id, force } => {
                let run = if force { client.force_cancel_run(id).await? } else { client.cancel_run(id).await? };
                output.print(&run, run::describe)
            }
        }
    }
}

/// Creates or replaces the tasks of a file, and returns the name of the workflow to run.
async fn write_tasks(client: &Client, file: &str, name: Option<&str>, output: &mut Output) -> Result<String, Failure> {
    let tasks = read_tasks(file)?;
    let (selected, _) = select(file, &tasks, name)?;
    // All tasks are checked first, so that a mistake in the file changes nothing.
    let mut names = Vec::new();
    for task in &tasks {
        check(&task.task).map_err(|failure| task.document.locate(failure))?;
        let Some(name) = task.task.name.as_deref().or(name.filter(|_| std::ptr::eq(task, selected))) else {
            return Err(task.document.locate(Failure::usage("the task has no name: add a `name` field")));
        };
        names.push(name);
    }
    for (task, name) in tasks.iter().zip(names) {
        let written = client.put_task(name, &task.task.spec, Condition::None).await;
        let written = written.map_err(|error| task.locate(&task.task, error))?;
        task::note_warnings(output, &written);
        output.note(&task::show::written(&written));
    }
    Ok(selected.task.name.as_deref().or(name).unwrap_or_default().to_owned())
}

impl Follow {
    /// Prints a new run, and follows it if the flag is set.
    async fn report(
        self,
        client: &Client,
        started: &Triggered,
        wanted: RunState,
        output: &mut Output,
    ) -> Result<(), Failure> {
        if !self.follow {
            return task::print_triggered(output, started);
        }
        task::note_deduplicated(output, started);
        output.line(started, task::show::triggered)?;
        follow::follow(client, started.run, None, wanted, output).await
    }
}

/// Says what has become of a signal or a rejection. A repeat shows the wait that has taken the first.
fn describe_answer(verb: &str, run: RunId, step: &StepView, by: &str) -> String {
    let name = &step.step;
    if step.kind.as_deref() == Some("message") {
        let fate = step.why.as_deref().filter(|_| step.state.has_ended()).unwrap_or("no wait has taken it yet");
        return format!("sent the message to {name} of run {run}; {fate}");
    }
    let is_early = step.kind.is_some() && !step.state.has_ended();
    let note = if is_early { ". The function has not reached a wait of that name" } else { "" };
    format!("{verb} step {name} of run {run}; its state is {}{by}{note}", step.state.as_str())
}
