//! The `task` command: manages tasks, and lists their runs and ledgers.

use campanile_client::{Client, Condition, DeleteTask, LedgerQuery, NamedTask, RunQuery, RunsOnDelete, TaskQuery};
use campanile_model::api::{BatchLine, LedgerView, Problem, RunView, TaskView, TaskWritten, TriggerRequest, Triggered};
use campanile_model::{Kind, RunState, TaskStatus, Timestamp, limits};
use clap::{Args, Subcommand};

use super::definition::{self, Definition};
use super::examples;
use super::failure::{Exit, Failure};
use super::output::{Output, json_name, or_dash, table};
use super::words::{self, words};

mod batch;
pub mod show;

#[derive(Debug, Subcommand)]
pub enum Task {
    /// Create a task, or all tasks in a file, such as one from `task list --json`; fails if the name is in use
    #[command(after_help = examples::TASK_CREATE)]
    Create {
        /// Name of the task; with no name here or in the file, the task has only an id
        name: Option<String>,
        /// Key that makes it safe to repeat this command for ten minutes [default: a random key, used for internal
        /// retries]
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
        #[command(flatten)]
        definition: Definition,
    },
    /// Show a task
    #[command(alias = "show")]
    Get {
        /// Task name or id
        name: String,
    },
    /// List tasks, sorted by name
    #[command(after_help = examples::TASK_LIST)]
    List(List),
    /// Update single fields of a task with flags, or replace its definition with a file
    #[command(after_help = examples::TASK_UPDATE)]
    Update {
        /// Task name or id
        name: String,
        /// Only if the task is at this version
        #[arg(long, value_name = "NUMBER")]
        version: Option<u32>,
        #[command(flatten)]
        definition: Definition,
    },
    /// Delete a task; its live runs finish unless they are cancelled
    #[command(after_help = examples::TASK_DELETE)]
    Delete {
        /// Task name or id
        name: String,
        /// Cancel its live runs
        #[arg(long)]
        cancel_runs: bool,
        /// Only if the task is at this version
        #[arg(long, value_name = "NUMBER")]
        version: Option<u32>,
    },
    /// Stop firing a task until it is resumed; a one-time task is held until then
    #[command(after_help = examples::TASK_PAUSE)]
    Pause {
        /// Task name or id
        name: String,
    },
    /// Resume a paused task
    Resume {
        /// Task name or id
        name: String,
        /// If a one-time occurrence came due during the pause, record it as paused instead of firing it
        #[arg(long)]
        skip: bool,
    },
    /// Start a run of a task now, in addition to its schedules
    #[command(after_help = examples::TASK_TRIGGER)]
    Trigger {
        /// Task name or id
        name: String,
        /// Use this JSON instead of the task's payload
        #[arg(long, value_name = "JSON")]
        payload: Option<String>,
        /// Key that makes it safe to repeat this command [default: a random key, used for internal retries]
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
    },
    /// Show the upcoming occurrences of a task, or of a definition that is not saved yet
    Preview(Preview),
    /// List a task's runs, newest first
    #[command(after_help = examples::TASK_RUNS)]
    Runs(Runs),
    /// Show the outcome of each occurrence of a task, oldest first
    #[command(after_help = examples::TASK_LEDGER)]
    Ledger(Ledger),
}

/// The pagination flags of a list.
#[derive(Clone, Debug, Args)]
pub struct Paging {
    /// Maximum items per page
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Continue a previous listing from this token
    #[arg(long, value_name = "TOKEN")]
    page_token: Option<String>,
    /// Fetch all pages
    #[arg(long)]
    all: bool,
}

#[derive(Debug, Args)]
pub struct List {
    /// Only tasks whose name starts with this
    #[arg(long)]
    prefix: Option<String>,
    /// Only tasks in this state
    #[arg(long, value_parser = words::<TaskStatus>(words::TASK_STATES))]
    state: Option<TaskStatus>,
    /// Only tasks due at or after this instant
    #[arg(long, value_name = "INSTANT")]
    due_after: Option<Timestamp>,
    /// Only tasks due before this instant
    #[arg(long, value_name = "INSTANT")]
    due_before: Option<Timestamp>,
    /// Only tasks with this label
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Option<(String, String)>,
    /// Read from any node, and accept a slightly stale result
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Debug, Args)]
pub struct Preview {
    /// Task name or id, previewed with the given changes; omit it to preview a new definition
    #[arg(required_unless_present_any = ["file", "url", "queue", "exec", "shell", "handler"])]
    name: Option<String>,
    /// How many occurrences to show
    #[arg(long, value_name = "N", default_value_t = 5)]
    count: usize,
    /// Show occurrences after this instant [default: now]
    #[arg(long, value_name = "INSTANT")]
    after: Option<Timestamp>,
    #[command(flatten)]
    definition: Definition,
}

#[derive(Debug, Args)]
pub struct Runs {
    /// Task name or id
    name: String,
    /// Only runs in this state
    #[arg(long, value_parser = words::<RunState>(words::RUN_STATES))]
    state: Option<RunState>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Debug, Args)]
pub struct Ledger {
    /// Task name or id
    name: String,
    /// Only occurrences at or after this instant
    #[arg(long, value_name = "INSTANT")]
    after: Option<Timestamp>,
    /// Only occurrences before this instant
    #[arg(long, value_name = "INSTANT")]
    before: Option<Timestamp>,
    #[command(flatten)]
    paging: Paging,
}

impl Task {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Create { name, idempotency_key, definition } => {
                // The key lets the client retry safely if a response is lost.
                let key = idempotency_key.unwrap_or_else(random_key);
                create(client, output, &definition, name, &key).await
            }
            Self::Update { name, version, definition } => {
                let current = client.get_task(&name).await?;
                let version = version.unwrap_or(current.version);
                let spec = definition.update(&current.name, current.spec.clone())?;
                let task = NamedTask { name: Some(current.name), state: None, decided_until: None, spec };
                let written = client.put_task(&name, &task.spec, Condition::Version(version)).await;
                let written = written.map_err(|error| definition.locate(0, &task, error))?;
                output.notes(&definition::diff_specs(&current.spec, &task.spec));
                print_written(output, &written)
            }
            Self::Get { name } => output.print(&client.get_task(&name).await?, show::task),
            Self::List(list) => list.run(client, output).await,
            Self::Delete { name, cancel_runs, version } => {
                let runs = if cancel_runs { RunsOnDelete::Cancel } else { RunsOnDelete::Keep };
                print_written(output, &client.delete_task(&name, DeleteTask { runs, version }).await?)
            }
            Self::Pause { name } => print_written(output, &client.pause_task(&name, None).await?),
            Self::Resume { name, skip: false } => print_written(output, &client.resume_task(&name, None).await?),
            Self::Resume { name, skip: true } => {
                print_written(output, &client.resume_task_skipping(&name, None).await?)
            }
            Self::Trigger { name, payload, idempotency_key } => {
                let key = idempotency_key.unwrap_or_else(random_key);
                let triggered = match payload.as_deref().map(definition::parse_payload).transpose()? {
                    None => client.trigger_task(&name, Some(&key)).await?,
                    payload => client.trigger_task_with(&name, &TriggerRequest { payload }, Some(&key)).await?,
                };
                print_triggered(output, &triggered)
            }
            Self::Preview(preview) => preview.run(client, output).await,
            Self::Runs(runs) => runs.run(client, output).await,
            Self::Ledger(ledger) => ledger.run(client, output).await,
        }
    }
}

/// Prints the run that was started, or the existing run that the trigger was deduplicated against.
pub(super) fn print_triggered(output: &mut Output, triggered: &Triggered) -> Result<(), Failure> {
    note_deduplicated(output, triggered);
    output.print(triggered, show::triggered)
}

pub fn note_deduplicated(output: &mut Output, triggered: &Triggered) {
    if triggered.deduplicated {
        output.note("no new run was started: the run below has the same dedup key");
    }
}

async fn create(
    client: &Client,
    output: &mut Output,
    definition: &Definition,
    name: Option<String>,
    key: &str,
) -> Result<(), Failure> {
    let tasks = definition.new_tasks(name)?;
    if let [task] = &tasks[..] {
        let written = client.create_task(task, Some(key)).await;
        return print_written(output, &written.map_err(|error| definition.locate(0, task, error))?);
    }
    if tasks.is_empty() {
        output.note("nothing to create: the list is empty");
    }
    let (mut written, mut rejected, mut failed) = (Vec::new(), Vec::new(), None);
    for (number, batch) in batch::split(&tasks).into_iter().enumerate() {
        let results = match batch::create(client, batch, &format!("{key}-{number}")).await {
            Ok(results) => results,
            Err(error) => {
                failed = Some(Failure::from(error));
                break;
            }
        };
        for (task, result) in batch.iter().zip(results) {
            match result {
                BatchLine::Written { task, .. } => {
                    note_warnings(output, &task);
                    written.push(task);
                }
                BatchLine::Refused { error, .. } => {
                    let field = error.field.as_ref().map(|field| format!("{field}: ")).unwrap_or_default();
                    let detail = format!("{}: {field}{}", or_dash(task.name.as_ref()), error.detail);
                    let failure = definition.locate(written.len() + rejected.len(), task, Problem { detail, ..error });
                    rejected.push(format!("\n  {}", failure.detail()));
                }
            }
        }
    }
    // Print the created tasks even if others failed.
    output.print(&written[..], |written| written.iter().map(|task| show::written(task) + "\n").collect())?;
    let failure = match failed {
        Some(failure) => failure,
        None if rejected.is_empty() => return Ok(()),
        None => {
            Failure::failed(format!("{} of {} tasks were rejected{}", rejected.len(), tasks.len(), rejected.concat()))
        }
    };
    output.flush()?;
    if written.is_empty() && failure.exit() != Exit::OutcomeUnknown {
        return Err(failure);
    }
    // Without the key, a second try would create the unnamed tasks again.
    let hint = "resend the corrected list with this key; tasks that keep their position are not created twice";
    Err(failure.with_hint(format!("within {}, {hint}: --idempotency-key {key}", limits::IDEMPOTENCY_TTL)))
}

/// Returns a new random idempotency key.
pub fn random_key() -> String {
    format!("cli-{:032x}", rand::random::<u128>())
}

fn print_written(output: &mut Output, written: &TaskWritten) -> Result<(), Failure> {
    note_warnings(output, written);
    output.print(written, show::written)
}

pub fn note_warnings(output: &mut Output, written: &TaskWritten) {
    for warning in &written.warnings {
        output.note(&format!("warning: {}: {}", warning.code, warning.message));
    }
}

impl List {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let mut query = TaskQuery {
            prefix: self.prefix,
            state: self.state,
            due_after: self.due_after,
            due_before: self.due_before,
            label: self.label,
            limit: self.paging.limit,
            page_token: self.paging.page_token,
            stale: self.stale,
        };
        let mut page = client.list_tasks(&query).await?;
        while self.paging.all && page.next_page_token.is_some() {
            query.page_token = page.next_page_token.take();
            let next = client.list_tasks(&query).await?;
            page.items.extend(next.items);
            page.next_page_token = next.next_page_token;
        }
        note_more(output, page.next_page_token.as_deref());
        let row = |task: &TaskView| {
            vec![
                task.name.clone(),
                json_name(task.state),
                show::schedules(&task.spec),
                or_dash(task.next.map(|next| next.scheduled_at)),
                show::target(&task.spec),
                task.version.to_string(),
            ]
        };
        output.print(&page, |page| {
            table(&["NAME", "STATE", "SCHEDULE", "NEXT", "TARGET", "VERSION"], page.items.iter().map(row))
        })
    }
}

/// Tells the user how to get the next page, if there is one.
pub fn note_more(output: &mut Output, token: Option<&str>) {
    if let Some(token) = token {
        output.note(&format!("more results: --page-token {token}, or --all"));
    }
}

impl Preview {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let preview = match &self.name {
            Some(name) => {
                let task = client.get_task(name).await?;
                let spec = self.definition.update(&task.name, task.spec.clone())?;
                if spec == task.spec {
                    client.preview_task(name, self.count, self.after).await?
                } else {
                    let changed = NamedTask { name: Some(task.name), state: None, decided_until: None, spec };
                    self.preview(client, changed).await?
                }
            }
            None => {
                let spec = self.definition.new_spec()?;
                self.preview(client, NamedTask { name: None, state: None, decided_until: None, spec }).await?
            }
        };
        output.print(&preview, |preview| {
            let rows = preview.items.iter().map(|next| vec![next.scheduled_at.to_string(), next.due_at.to_string()]);
            table(&["SCHEDULED", "DUE"], rows)
        })
    }

    async fn preview(&self, client: &Client, task: NamedTask) -> Result<campanile_model::api::Preview, Failure> {
        let preview = client.preview_named(&task, self.count, self.after).await;
        preview.map_err(|error| self.definition.locate(0, &task, error))
    }
}

impl Runs {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let mut query = RunQuery { state: self.state, limit: self.paging.limit, page_token: self.paging.page_token };
        let mut page = client.list_runs(&self.name, &query).await?;
        while self.paging.all && page.next_page_token.is_some() {
            query.page_token = page.next_page_token.take();
            let next = client.list_runs(&self.name, &query).await?;
            page.items.extend(next.items);
            page.next_page_token = next.next_page_token;
        }
        note_more(output, page.next_page_token.as_deref());
        output.print(&page, |page| {
            let rows = page.items.iter().map(|run| {
                vec![
                    run.id.to_string(),
                    run.scheduled_at.to_string(),
                    json_name(run.origin),
                    run.state.as_str().into(),
                    run.attempt.to_string(),
                    format!("{} ms", run.fired_at.millis_from(run.due_at)),
                    executed_by(run),
                ]
            });
            table(&["RUN", "SCHEDULED", "ORIGIN", "STATE", "ATTEMPT", "LATE", "BY"], rows)
        })
    }
}

/// Returns the node or worker that executes a run's current attempt, or executed its last one.
pub fn executed_by(run: &RunView) -> String {
    match &run.queue {
        None if run.node.0 > 0 => format!("node {}", run.node),
        // A run that is split into parts has neither a node nor a worker.
        _ => or_dash(run.worker.as_ref()),
    }
}

impl Ledger {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let mut query = LedgerQuery {
            after: self.after,
            before: self.before,
            limit: self.paging.limit,
            page_token: self.paging.page_token,
        };
        let mut ledger = client.ledger(&self.name, &query).await?;
        while self.paging.all && ledger.next_page_token.is_some() {
            query.page_token = ledger.next_page_token.take();
            let next = client.ledger(&self.name, &query).await?;
            // Use the totals of the last page, which are the most recent.
            let items = ledger.items.into_iter().chain(next.items).collect();
            ledger = LedgerView { items, ..next };
        }
        note_more(output, ledger.next_page_token.as_deref());
        output.print(&ledger, describe_ledger)
    }
}

fn describe_ledger(ledger: &LedgerView) -> String {
    let rows = ledger.items.iter().map(|entry| {
        vec![
            entry.scheduled_at.to_string(),
            if entry.last == entry.scheduled_at { String::new() } else { entry.last.to_string() },
            entry.count.to_string(),
            json_name(entry.kind),
            match (entry.kind, entry.reason) {
                (Kind::Fired, _) | (_, None) => or_dash(entry.run_state.map(RunState::as_str)),
                (_, Some(reason)) => json_name(reason),
            },
            or_dash(entry.run),
        ]
    });
    let mut text = table(&["SCHEDULED", "UNTIL", "COUNT", "KIND", "REASON", "RUN"], rows);
    text.push_str(&format!("\n{}; decided until {}", show::tally(&ledger.tally), or_dash(ledger.decided_until)));
    if ledger.folded.total() > 0 {
        text.push_str(&format!("\nof these, compacted into totals: {}", show::tally(&ledger.folded)));
    }
    text
}
