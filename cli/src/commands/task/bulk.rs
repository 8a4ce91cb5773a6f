//! Pauses, resumes, triggers or deletes one task, or all tasks with some labels.
//!
//! Only the tasks in the preview are changed: they are addressed by id, and deleted only at the version that was shown.

use std::cell::Cell;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use campanile_client::{Client, DeleteTask, Error, ErrorKind, RunsOnDelete, SubmitOptions, TaskFilter, TaskQuery};
use campanile_model::api::{BatchLine, Change, DeleteTasks, JobRequest, SelectedTask, TaskView, TaskWritten};
use campanile_model::{RunId, TaskId, TaskStatus, limits};
use clap::Args;
use futures::{StreamExt, stream};
use serde::Serialize;

use super::super::failure::Failure;
use super::super::output::{Output, json_name, table};
use super::super::terminal::{Progress, confirm};
use super::super::times::{Clock, When};
use super::super::words::{self, plural};
use super::{print_triggered, print_written, show};

const CONCURRENT_REQUESTS: usize = 16;
/// The most tasks that a confirmation or an error lists.
const MAX_LISTED: usize = 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The tasks that a command acts on.
#[derive(Debug, Args)]
pub struct Selection {
    /// Task name or id
    #[arg(required_unless_present = "label", conflicts_with_all = ["label", "dry_run"])]
    name: Option<String>,
    /// Act on all tasks with this label, after a preview and a confirmation; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
    /// With --label, do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// With --label, list the tasks and change nothing
    #[arg(long, visible_alias = "preview")]
    dry_run: bool,
}

pub enum Action {
    Pause,
    Resume {
        skip: bool,
    },
    /// Each task reads `at` in its own zone.
    Trigger {
        job: Box<JobRequest>,
        at: Option<When>,
        options: SubmitOptions,
    },
    Delete(DeleteTask),
}

/// A selected task, and what became of it.
#[derive(Serialize)]
struct Item {
    name: String,
    id: TaskId,
    version: u32,
    /// The state before the action.
    state: TaskStatus,
    #[serde(skip)]
    schedule: String,
    #[serde(skip)]
    clock: Clock,
    done: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<RunId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Failure>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<campanile_model::api::Warning>,
}

impl From<TaskView> for Item {
    fn from(TaskView { name, id, version, state, spec, .. }: TaskView) -> Self {
        Self {
            name,
            id,
            version,
            state,
            schedule: show::schedules(&spec),
            clock: Clock::of(&spec),
            done: false,
            run: None,
            error: None,
            warnings: Vec::new(),
        }
    }
}

#[derive(Serialize)]
struct Report<'a> {
    items: &'a [Item],
}

impl Selection {
    /// Returns the task's name, unless the tasks are selected by labels.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub async fn apply(self, action: Action, client: &Client, output: &mut Output) -> Result<(), Failure> {
        if let Some(name) = &self.name {
            return action.apply_to_named(client, name, output).await;
        }
        let (verb, past) = action.verbs();
        let mut items = select(client, self.label, action.required_state()).await?;
        let count = plural(items.len() as u64, "task");
        if items.is_empty() {
            let state = action.required_state().map(|state| json_name(state) + " ").unwrap_or_default();
            return output.print(&Report { items: &items }, |_| format!("no {state}task has these labels"));
        }
        if self.dry_run {
            return output.print(&Report { items: &items }, |_| format!("{}\nwould {verb} {count}", preview(&items)));
        }
        if !self.yes {
            if !io::stdin().is_terminal() {
                let failure = Failure::usage(format!("this would {verb} {count}, and there is no terminal to ask on"));
                return Err(failure.with_hint("list them with --dry-run, and confirm with --yes"));
            }
            let (listed, rest) = items.split_at(items.len().min(MAX_LISTED));
            let more = if rest.is_empty() { String::new() } else { format!("and {} more\n", rest.len()) };
            if !confirm(&format!("{}{more}\n{verb} {count}?", preview(listed))) {
                return Err(Failure::failed("not confirmed; nothing was changed"));
            }
        }
        if let Action::Delete(options) = &action {
            for items in items.chunks_mut(limits::BATCH_TASKS) {
                delete_together(client, items, *options).await?;
            }
        } else {
            action.apply_to_all(client, &mut items).await;
        }
        for item in &items {
            item.warnings.iter().for_each(|it| output.note(&format!("warning: task {}: {}", item.name, it.message)));
        }
        let done = items.iter().filter(|item| item.done).count();
        output.print(&Report { items: &items }, |_| format!("{past} {done} of {count}"))?;
        output.flush()?;
        if done == items.len() { Ok(()) } else { Err(action.failure(&items)) }
    }
}

async fn select(client: &Client, labels: Vec<(String, String)>, state: Option<TaskStatus>) -> Result<Vec<Item>, Error> {
    let mut query = TaskQuery { state, limit: Some(limits::PAGE_ITEMS), ..TaskQuery::default() };
    let mut filter = TaskFilter::default();
    filter.labels = labels;
    let mut items = Vec::new();
    loop {
        let page = client.find_tasks(&query, &filter).await?;
        items.extend(page.items.into_iter().map(Item::from));
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(items);
        }
    }
}

/// Deletes tasks in one request, so that the cancelled runs of one start none of another.
async fn delete_together(client: &Client, items: &mut [Item], options: DeleteTask) -> Result<(), Error> {
    let tasks = items.iter().map(|item| SelectedTask { id: item.id, version: Some(item.version) }).collect();
    let request = DeleteTasks { tasks, cancel_runs: options.runs == RunsOnDelete::Cancel };
    let lines = match client.delete_tasks(&request).await {
        Err(error) if error.kind() == ErrorKind::OutcomeUnknown => {
            Action::Delete(options).apply_to_all(client, items).await;
            return Ok(());
        }
        answer => answer?.items,
    };
    for (item, line) in items.iter_mut().zip(lines) {
        match line {
            BatchLine::Written { task, .. } => {
                item.done = true;
                item.warnings = task.warnings;
            }
            BatchLine::Refused { error, .. } => item.error = Some(error.into()),
        }
    }
    Ok(())
}

/// Deletes a task. If cancelling its runs outlasts the request, reports the progress until the task is gone.
async fn delete(client: &Client, name: &str, options: DeleteTask) -> Result<TaskWritten, Error> {
    let before = if options.runs == RunsOnDelete::Cancel { client.get_task(name).await.ok() } else { None };
    let unknown = match client.delete_task(name, options).await {
        Err(error) if error.kind() == ErrorKind::OutcomeUnknown => error,
        answer => return answer,
    };
    let Some(mut task) = before else { return Err(unknown) };
    loop {
        match client.get_task(&task.id.to_string()).await {
            Err(error) if error.code() == Some("task_not_found") => break,
            Ok(now) if now.state == TaskStatus::Deleted => task = now,
            _ => return Err(unknown),
        }
        // Lost progress must not fail the command.
        let _ = writeln!(io::stderr(), "task {}: {}", task.id, task.problem.as_deref().unwrap_or_default());
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
    task.state = TaskStatus::Deleted;
    let TaskView { id, namespace, name, version, state, tally, .. } = task;
    let change = Change::Deleted;
    let fired = Some(tally.fired > 0);
    Ok(TaskWritten {
        id,
        namespace,
        name,
        version,
        state,
        change,
        next: None,
        warnings: Vec::new(),
        fired,
        live_runs: Vec::new(),
    })
}

fn preview(items: &[Item]) -> String {
    let rows = items.iter().map(|item| vec![item.name.clone(), json_name(item.state), item.schedule.clone()]);
    table(&["NAME", "STATE", "SCHEDULE"], rows)
}

impl Action {
    fn verbs(&self) -> (&'static str, &'static str) {
        match self {
            Self::Pause => ("pause", "paused"),
            Self::Resume { .. } => ("resume", "resumed"),
            Self::Trigger { .. } => ("trigger", "triggered"),
            Self::Delete(_) => ("delete", "deleted"),
        }
    }

    /// Returns the state of the tasks that the action changes, unless it applies to all.
    fn required_state(&self) -> Option<TaskStatus> {
        match self {
            Self::Pause => Some(TaskStatus::Active),
            Self::Resume { .. } => Some(TaskStatus::Paused),
            Self::Trigger { .. } | Self::Delete(_) => None,
        }
    }

    async fn apply_to_named(self, client: &Client, name: &str, output: &mut Output) -> Result<(), Failure> {
        let written = match self {
            Self::Pause => client.pause_task(name, None).await?,
            Self::Resume { skip: false } => client.resume_task(name, None).await?,
            Self::Resume { skip: true } => client.resume_task_skipping(name, None).await?,
            Self::Delete(options) => delete(client, name, options).await?,
            Self::Trigger { job, options, .. } => {
                return print_triggered(output, &client.submit_job(name, &job, &options).await?);
            }
        };
        print_written(output, &written)
    }

    /// Records each outcome in its item. Sends no more requests once the cluster is unreachable.
    async fn apply_to_all(&self, client: &Client, items: &mut [Item]) {
        let total = items.len();
        let is_reachable = &Cell::new(true);
        let requests = items.iter_mut().take_while(|_| is_reachable.get()).map(|item| async move {
            match self.apply_to_item(client, item).await {
                Ok(run) => {
                    item.done = true;
                    item.run = run;
                }
                Err(error) => {
                    is_reachable.set(is_reachable.get() && error.kind() != ErrorKind::Unreachable);
                    item.error = Some(error.into());
                }
            }
        });
        let mut answered = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS).enumerate();
        let mut progress = Progress::default();
        while let Some((index, ())) = answered.next().await {
            progress.show(index + 1, total, "tasks");
        }
    }

    async fn apply_to_item(&self, client: &Client, item: &Item) -> Result<Option<RunId>, Error> {
        let id = item.id.to_string();
        let version = item.version;
        let written = match self {
            Self::Pause => client.pause_task(&id, None).await,
            Self::Resume { skip: false } => client.resume_task(&id, None).await,
            Self::Resume { skip: true } => client.resume_task_skipping(&id, None).await,
            // This repeats a deletion whose answer was lost.
            Self::Delete(options) => match delete(client, &id, DeleteTask { version: Some(version), ..*options }).await
            {
                Err(error) if error.code() == Some("task_not_found") => return Ok(None),
                written => written,
            },
            Self::Trigger { job, at, options } => {
                let mut job = job.clone();
                if let Some(at) = at {
                    (job.delay, job.at) = item.clock.delay_or_time(*at);
                }
                let mut options = options.clone();
                options.idempotency_key = options.idempotency_key.map(|key| format!("{key}-{id}"));
                return Ok(Some(client.submit_job(&id, &job, &options).await?.run));
            }
        };
        written.map(|_| None)
    }

    /// Describes the tasks that the action did not change.
    fn failure(&self, items: &[Item]) -> Failure {
        let left = items.iter().filter(|item| !item.done).count();
        let errors =
            items.iter().filter_map(|item| Some(format!("\n  {}: {}", item.name, item.error.as_ref()?.summary())));
        let listed: Vec<_> = errors.take(MAX_LISTED).collect();
        let more = if left > listed.len() { format!("\n  and {} more", left - listed.len()) } else { String::new() };
        let total = plural(items.len() as u64, "task");
        let failure =
            Failure::failed(format!("could not {} {left} of {total}{}{more}", self.verbs().0, listed.concat()));
        failure.with_hint(match self {
            Self::Trigger { options, .. } => {
                let ttl = options.idempotency_ttl.unwrap_or(limits::IDEMPOTENCY_TTL);
                let key = options.idempotency_key.as_deref().unwrap_or_default();
                format!("within {ttl}, repeat the command with --idempotency-key {key} to trigger only the rest")
            }
            _ => "repeat the command to try the rest again".to_owned(),
        })
    }
}
