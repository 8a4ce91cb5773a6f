//! The `task` command: manages tasks, and shows their runs, ledgers and history.

use std::collections::BTreeMap;

use campanile_client::{Client, Condition, DeleteTask, LedgerQuery, NamedTask, RunQuery, RunsOnDelete};
use campanile_model::api::{BatchLine, LedgerView, OriginView, Problem, RunView, TaskWritten, Triggered};
use campanile_model::{Kind, RunId, RunState, limits};
use clap::{Args, Subcommand};

use super::definition::{self, Definition};
use super::examples;
use super::failure::{Exit, Failure};
use super::output::{Output, json_name, or_dash, table};
use super::times::{Clock, When};
use super::words::{self, words};
use bulk::{Action, Selection};

mod backfill;
mod batch;
mod bulk;
mod history;
mod list;
pub mod logs;
pub mod show;
pub mod trigger;
mod why;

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
        /// Create nothing if there is a warning
        #[arg(long)]
        strict: bool,
        #[command(flatten)]
        definition: Definition,
    },
    /// Show a task
    #[command(alias = "show")]
    Get {
        /// Task name or id
        name: String,
        /// With --json, include the results of the latest runs
        #[arg(long)]
        status: bool,
    },
    /// List tasks with their latest results, sorted by name
    #[command(after_help = examples::TASK_LIST)]
    List(list::List),
    /// Update single fields of a task with flags, or replace its definition with a file
    ///
    /// A schedule flag replaces the schedules of its own kind, and keeps the others.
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
        #[command(flatten)]
        tasks: Selection,
        /// Cancel its live runs and delayed jobs
        #[arg(long)]
        cancel_runs: bool,
        /// Only if the task is at this version
        #[arg(long, value_name = "NUMBER", conflicts_with = "label")]
        version: Option<u32>,
    },
    /// Stop firing a task until it is resumed; a one-time task is held until then
    #[command(after_help = examples::TASK_PAUSE)]
    Pause {
        #[command(flatten)]
        tasks: Selection,
    },
    /// Resume a paused task
    Resume {
        #[command(flatten)]
        tasks: Selection,
        /// If a one-time occurrence came due during the pause, record it as paused instead of firing it
        #[arg(long)]
        skip: bool,
    },
    /// Submit a job: start a run of a task, now or later, in addition to its schedules
    #[command(after_help = examples::TASK_TRIGGER)]
    Trigger(trigger::Trigger),
    /// Show the upcoming occurrences of a task, or of a definition that is not saved yet
    Preview(Preview),
    /// List a task's runs, newest first
    #[command(after_help = examples::TASK_RUNS)]
    Runs(Runs),
    /// Show the outcome of each occurrence of a task, oldest first
    #[command(after_help = examples::TASK_LEDGER)]
    Ledger(Ledger),
    /// Explain why a task ran or did not run
    #[command(after_help = examples::TASK_WHY)]
    Why(why::Why),
    /// Print the output of a task's latest run
    Logs {
        /// Task name or id
        name: String,
        /// If the run is a command, print all its attempts, and keep printing until it ends
        #[arg(short, long)]
        follow: bool,
    },
    /// List a task's versions with who wrote them, when and why, or show one version
    History {
        /// Task name or id
        name: String,
        /// Show the definition of this version
        version: Option<u32>,
    },
    /// Compare two versions of a task, field by field
    #[command(after_help = examples::TASK_DIFF)]
    Diff {
        /// Task name or id
        name: String,
        /// The old version [default: the previous one]
        from: Option<u32>,
        /// The new version [default: the current one]
        to: Option<u32>,
    },
    /// Remove a task's finished runs now, to free disk space; dead letters stay
    Purge(super::storage::Purge),
    /// Restore the definition of an earlier version, as a new version
    #[command(after_help = examples::TASK_ROLLBACK)]
    Rollback {
        /// Task name or id
        name: String,
        /// The version to restore
        #[arg(value_name = "VERSION")]
        to: u32,
        /// Only if the task is at this version
        #[arg(long = "if-version", value_name = "NUMBER")]
        version: Option<u32>,
        /// Show what it would do, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Run a task's past occurrences
    #[command(after_help = examples::TASK_BACKFILL)]
    Backfill(backfill::Backfill),
}

/// The pagination flags of a list.
#[derive(Clone, Debug, Args)]
pub struct Paging {
    /// Maximum items per page
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Continue a previous listing from this token
    #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
    page_token: Option<String>,
    /// Fetch all pages
    #[arg(long)]
    all: bool,
}

#[derive(Debug, Args)]
pub struct Preview {
    /// Task name or id, previewed with the given changes; omit it to preview a new definition
    #[arg(required_unless_present_any = ["file", "url", "queue", "exec", "shell", "handler"])]
    name: Option<String>,
    /// How many occurrences to show
    #[arg(long, value_name = "N", default_value_t = 5)]
    count: usize,
    /// Show occurrences after this time: a duration from now, a date in the task's zone, or an instant [default: now]
    #[arg(long, value_name = "TIME")]
    after: Option<When>,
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
    /// Only occurrences at or after this time: a duration before now, a date in the task's zone, or an instant
    #[arg(long, visible_alias = "since", value_name = "TIME")]
    after: Option<When>,
    /// Only occurrences before this time
    #[arg(long, value_name = "TIME")]
    before: Option<When>,
    #[command(flatten)]
    paging: Paging,
}

impl Task {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Create { name, idempotency_key, strict, mut definition } => {
                // The key lets the client retry safely if a response is lost.
                let key = idempotency_key.unwrap_or_else(random_key);
                let mut tasks = definition.new_tasks(name.clone())?;
                if let Some(level) = definition::older_level(client).await? {
                    definition.use_level(level)?;
                    tasks = definition.new_tasks(name)?;
                }
                if strict {
                    super::apply::references::refuse_warnings(client, &tasks).await?;
                }
                create(client, output, &definition, tasks, &key).await
            }
            Self::Update { name, version, mut definition } => {
                let current = client.get_task(&name).await?;
                let version = version.unwrap_or(current.version);
                let mut spec = definition.update(&current.name, current.spec.clone())?;
                if let Some(level) = definition::older_level(client).await? {
                    definition.use_level(level)?;
                    spec = definition.update(&current.name, current.spec.clone())?;
                }
                let warning = definition::update_warning(&current.name, &current.spec, &spec);
                let task = NamedTask { name: Some(current.name), state: None, decided_until: None, spec };
                let written = client.put_task(&name, &task.spec, Condition::Version(version)).await;
                let written = written.map_err(|error| definition.locate(0, &task, error))?;
                output.notes(&definition::diff_specs(&current.spec, &task.spec));
                warning.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
                print_written(output, &written)
            }
            Self::Get { name, status } if status || !output.is_json() => {
                let task = client.get_task_with_status(&name).await?;
                output.print(&task, show::task)?;
                if !output.is_json()
                    && let Some(matches) = super::matches::summary(client, &task).await?
                {
                    output.flush()?;
                    output.note(&format!("events without a run: {matches}"));
                }
                Ok(())
            }
            Self::Get { name, .. } => output.print(&client.get_task(&name).await?, show::task),
            Self::List(list) => list.run(client, output).await,
            Self::Delete { tasks, cancel_runs, version } => {
                let runs = if cancel_runs { RunsOnDelete::Cancel } else { RunsOnDelete::Keep };
                tasks.apply(Action::Delete(DeleteTask { runs, version }), client, output).await
            }
            Self::Pause { tasks } => tasks.apply(Action::Pause, client, output).await,
            Self::Resume { tasks, skip } => tasks.apply(Action::Resume { skip }, client, output).await,
            Self::Purge(purge) => purge.run(client, output).await,
            Self::Trigger(trigger) => trigger.run(client, output).await,
            Self::History { name, version: None } => history::list(client, &name, output).await,
            Self::History { name, version: Some(version) } => history::show(client, &name, version, output).await,
            Self::Diff { name, from, to } => history::diff(client, &name, from, to, output).await,
            Self::Rollback { name, to, version, dry_run: true } => {
                print_written(output, &client.plan_rollback(&name, to, version).await?)?;
                output.flush()?;
                output.note("this was a dry run; nothing has changed");
                Ok(())
            }
            Self::Rollback { name, to, version, dry_run: false } => {
                print_written(output, &client.rollback_task(&name, to, version).await?)
            }
            Self::Why(why) => why.run(client, output).await,
            Self::Logs { name, follow } => logs::print_latest(client, &name, follow, output).await,
            Self::Backfill(backfill) => backfill.run(client, output).await,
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
    let why = match triggered {
        Triggered { deduplicated: true, .. } => "dedup key",
        Triggered { repeated: true, .. } => "idempotency key",
        _ => return,
    };
    let state = triggered.state.filter(|state| state.is_finished());
    let ended = state.map(|state| format!(", and has ended ({})", state.as_str())).unwrap_or_default();
    output.note(&format!("no new run was started: the run below has the same {why}{ended}"));
}

async fn create(
    client: &Client,
    output: &mut Output,
    definition: &Definition,
    tasks: Vec<NamedTask>,
    key: &str,
) -> Result<(), Failure> {
    if let [task] = &tasks[..] {
        let written = client.create_task(task, Some(key)).await;
        return print_written(output, &written.map_err(|error| definition.locate(0, task, error))?);
    }
    if tasks.is_empty() {
        output.note("nothing to create: the list is empty");
    }
    let mut written = Vec::new();
    let mut rejected = Vec::new();
    let mut failed = None;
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

/// Tells the user how to get the next page, if there is one.
pub fn note_more(output: &mut Output, token: Option<&str>) {
    if let Some(token) = token {
        output.note(&format!("more results: --page-token {token}, or --all"));
    }
}

impl Preview {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let (name, spec, is_saved) = match &self.name {
            Some(name) => {
                let task = client.get_task(name).await?;
                let spec = self.definition.update(&task.name, task.spec.clone())?;
                let is_saved = spec == task.spec;
                (Some(task.name), spec, is_saved)
            }
            None => (None, self.definition.new_spec()?, false),
        };
        let clock = Clock::of(&spec);
        let after = self.after.map(|after| clock.future(after));
        let task = NamedTask { name, state: None, decided_until: None, spec };
        let preview = match &self.name {
            Some(name) if is_saved => client.preview_task(name, self.count, after).await?,
            _ => {
                let preview = client.preview_named(&task, self.count, after).await;
                preview.map_err(|error| self.definition.locate(0, &task, error))?
            }
        };
        output.print(&preview, |preview| {
            let rows = preview.items.iter().map(|next| {
                vec![clock.local(next.scheduled_at), clock.local(next.due_at), clock.relative(next.due_at)]
            });
            table(&["SCHEDULED", "DUE", "WHEN"], rows)
        })
    }
}

impl Runs {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let clock = Clock::of_task(client, &self.name).await?;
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
                    clock.local(run.scheduled_at),
                    origin(run),
                    super::steps::state_with_doubt(run),
                    run.attempt.to_string(),
                    format!("{} ms", run.fired_at.millis_from(run.due_at)),
                    executed_by(run),
                    clock.relative(run.scheduled_at),
                    or_dash(super::steps::waited(run).map(super::steps::format_duration)),
                ]
            });
            table(&["RUN", "SCHEDULED", "ORIGIN", "STATE", "ATTEMPT", "LATE", "BY", "WHEN", "WAITED"], rows)
        })
    }
}

/// Returns what started a run.
pub fn origin(run: &RunView) -> String {
    describe_origin(run.origin, run.backfill, run.caused_by)
}

fn describe_origin(origin: OriginView, backfill: bool, caused_by: Option<RunId>) -> String {
    match caused_by {
        _ if backfill => "backfill".into(),
        Some(cause) => format!("after:{cause}"),
        None => json_name(origin),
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
        let clock = Clock::of_task(client, &self.name).await?;
        let mut query = LedgerQuery {
            after: self.after.map(|after| clock.past(after)),
            before: self.before.map(|before| clock.past(before)),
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
        let causes = if output.is_json() { BTreeMap::new() } else { causes(client, &self.name, &ledger).await? };
        output.print(&ledger, |ledger| describe_ledger(ledger, &causes, &clock))
    }
}

/// Finds the successors among a ledger's runs, and the run that caused each. The ledger lists them as manual.
async fn causes(client: &Client, name: &str, ledger: &LedgerView) -> Result<BTreeMap<RunId, RunId>, Failure> {
    let mut causes = BTreeMap::new();
    let oldest = ledger.items.iter().find(|entry| entry.origin == OriginView::Manual && !entry.backfill);
    let Some(oldest) = oldest else { return Ok(causes) };
    let mut query = RunQuery { limit: Some(limits::PAGE_ITEMS), ..RunQuery::default() };
    loop {
        let page = client.list_runs(name, &query).await?;
        causes.extend(page.items.iter().filter_map(|run| Some((run.id, run.caused_by?))));
        query.page_token = page.next_page_token;
        if query.page_token.is_none() || page.items.last().is_some_and(|run| run.scheduled_at < oldest.scheduled_at) {
            return Ok(causes);
        }
    }
}

fn describe_ledger(ledger: &LedgerView, causes: &BTreeMap<RunId, RunId>, clock: &Clock) -> String {
    let rows = ledger.items.iter().map(|entry| {
        vec![
            clock.local(entry.scheduled_at),
            if entry.last == entry.scheduled_at { String::new() } else { clock.local(entry.last) },
            entry.count.to_string(),
            json_name(entry.kind),
            match (entry.kind, entry.reason) {
                (Kind::Fired, _) | (_, None) => or_dash(entry.run_state.map(RunState::as_str)),
                (_, Some(reason)) => json_name(reason),
            },
            or_dash(entry.run),
            describe_origin(entry.origin, entry.backfill, entry.run.and_then(|run| causes.get(&run).copied())),
            clock.relative(entry.scheduled_at),
        ]
    });
    let mut header = vec!["SCHEDULED", "UNTIL", "COUNT", "KIND", "REASON", "RUN", "ORIGIN", "WHEN"];
    header.extend(ledger.items.iter().any(|entry| entry.event.is_some()).then_some("EVENT"));
    let with_event = |(mut row, entry): (Vec<String>, &campanile_model::api::LedgerLineView)| {
        let detail = entry.detail.as_ref().map(|detail| format!(": {detail}")).unwrap_or_default();
        row.extend(entry.event.as_ref().map(|event| format!("{} {}{detail}", event.kind, event.id)));
        row
    };
    let mut text = table(&header, rows.zip(&ledger.items).map(with_event));
    let decided_until = or_dash(ledger.decided_until.map(|at| clock.local(at)));
    text.push_str(&format!("\n{}; decided until {decided_until}", show::tally(&ledger.tally)));
    if ledger.folded.total() > 0 {
        text.push_str(&format!("\nof these, compacted into totals: {}", show::tally(&ledger.folded)));
    }
    text
}
