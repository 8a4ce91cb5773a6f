//! The `queue` command: queue settings, queued runs and dead letters.
//!
//! An update changes only the settings that are named: it reads the others and writes them back.

use std::fmt::Display;
use std::str::FromStr;

use campanile_client::Client;
use campanile_model::api::{DeadAnswer, DeadRequest, DeadRun, Page, QueueView, RunView};
use campanile_model::{Millis, Need, QueueSettings, Rate, RunId};
use clap::{Args, Subcommand};

use super::apply::references::warn_about_users;
use super::definition;
use super::failure::Failure;
use super::output::{Output, or_dash, table};

#[derive(Debug, Subcommand)]
pub enum Queue {
    /// List queues
    List,
    /// Show a queue
    #[command(alias = "get")]
    Show {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Change the named settings of a queue; creates the queue if it is missing
    Set(Set),
    /// Stop workers from claiming from a queue until it is resumed
    Pause {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Let workers claim from a paused queue again
    Resume {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List the waiting and leased runs of a queue, oldest first
    Runs {
        #[arg(value_name = "NAME")]
        name: String,
        /// Continue a previous listing from this token
        #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
        page_token: Option<String>,
    },
    /// List dead letters (runs that failed permanently), oldest first
    Dead {
        /// A queue, or @http for webhooks
        #[arg(value_name = "NAME")]
        name: String,
        /// Only dead letters of this task
        #[arg(long, value_name = "NAME")]
        task: Option<String>,
        /// Continue a previous listing from this token
        #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
        page_token: Option<String>,
    },
    /// Run dead letters again, oldest first
    Replay {
        #[command(flatten)]
        dead: DeadLetterFilter,
        /// Use this JSON instead of the original payload
        #[arg(long, value_name = "JSON")]
        payload: Option<String>,
    },
    /// Remove dead letters from the list; the runs stay in their tasks' history
    Purge(DeadLetterFilter),
    /// Delete a queue that has no waiting or leased runs
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct DeadLetterFilter {
    /// A queue, or @http for webhooks
    #[arg(value_name = "NAME")]
    name: String,
    /// Only dead letters of this task
    #[arg(long, value_name = "NAME", conflicts_with = "run")]
    task: Option<String>,
    /// Only this run; repeatable
    #[arg(long, value_name = "ID")]
    run: Vec<RunId>,
    /// Maximum number of dead letters
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    max: u32,
    /// Show the matching dead letters without changing anything
    #[arg(long)]
    dry_run: bool,
}

impl DeadLetterFilter {
    fn request(&self) -> DeadRequest {
        let Self { task, run, max, dry_run, .. } = self;
        let runs = (!run.is_empty()).then(|| run.clone());
        DeadRequest { task: task.clone(), runs, max: *max, dry_run: *dry_run, payload: None }
    }
}

#[derive(Debug, Args)]
pub struct Set {
    #[arg(value_name = "NAME")]
    name: String,
    /// Maximum rate of claimed runs, such as 1000/s, 10/m or 5/15m; `none` for no limit
    #[arg(long, value_name = "RATE", value_parser = limit::<Rate>)]
    rate: Option<Limit<Rate>>,
    /// Maximum number of runs leased at once; `none` for no limit
    #[arg(long, value_name = "COUNT", value_parser = limit::<u32>)]
    concurrency: Option<Limit<u32>>,
    /// How long a worker may be silent before it loses its runs, whatever its lease; `none` for the default of 1m
    #[arg(long, value_name = "TIME", value_parser = limit::<Millis>)]
    lost_after: Option<Limit<Millis>>,
    /// How long a worker with runs may be silent before it is suspected dead and gets few new ones; `none` for three
    /// quarters of --lost-after
    #[arg(long, value_name = "TIME", value_parser = limit::<Millis>)]
    weak_after: Option<Limit<Millis>>,
    /// Minimum time to keep dead letters, such as 30d; `none` to keep them as long as their tasks' other runs
    #[arg(long, value_name = "TIME", value_parser = limit::<Millis>)]
    retention: Option<Limit<Millis>>,
    /// Whether a higher priority always goes first, however long other runs have waited
    #[arg(long, value_name = "BOOL")]
    strict_priority: Option<bool>,
    /// Stop workers from claiming
    #[arg(long, conflicts_with = "resume")]
    pause: bool,
    /// Let workers claim again
    #[arg(long)]
    resume: bool,
}

/// A limit, where `None` means no limit. An alias, because clap gives a literal `Option<Option<T>>` a special meaning.
pub type Limit<T> = Option<T>;

pub fn limit<T: FromStr<Err: Display>>(text: &str) -> Result<Limit<T>, String> {
    match text {
        "none" => Ok(None),
        limit => limit.parse().map(Some).map_err(|error: T::Err| error.to_string()),
    }
}

impl Queue {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let queue = match self {
            Self::List => {
                let all = Page { items: client.list_queues().await?, next_page_token: None };
                return output.print(&all, |all| describe(&all.items));
            }
            Self::Delete { name } => {
                client.delete_queue(&name).await?;
                output.note(&format!("deleted queue {name}"));
                let is_deleted = |need: Need<'_>| matches!(need, Need::Queue(used) if used == name);
                warn_about_users(
                    client,
                    output,
                    is_deleted,
                    "it returns with their next run, active and without limits",
                )
                .await;
                return Ok(());
            }
            Self::Runs { name, page_token } => {
                let mut page = client.list_queued(&name, page_token.as_deref()).await?;
                // A page can be empty if the scan met only runs of other queues.
                while page.items.is_empty()
                    && let Some(token) = page.next_page_token.take()
                {
                    page = client.list_queued(&name, Some(&token)).await?;
                }
                note_more(output, &page);
                return output.print(&page, |page| describe_runs(&page.items));
            }
            Self::Dead { name, task, page_token } => {
                let mut page = client.list_dead(&name, task.as_deref(), page_token.as_deref()).await?;
                // A page can be empty if the scan met only dead letters of deleted tasks.
                while page.items.is_empty()
                    && let Some(token) = page.next_page_token.take()
                {
                    page = client.list_dead(&name, task.as_deref(), Some(&token)).await?;
                }
                note_more(output, &page);
                return output.print(&page, |page| describe_dead(&page.items));
            }
            Self::Replay { dead, payload } => {
                let payload = payload.as_deref().map(definition::parse_payload).transpose()?;
                let request = DeadRequest { payload, ..dead.request() };
                let replayed = client.replay_dead(&dead.name, &request).await?;
                print_dead_letter_results(output, &replayed)?;
                output.flush()?;
                let is_rejected = |run: &&DeadRun| run.code.is_some() && run.replayed_as.is_none() && !request.dry_run;
                return match replayed.runs.iter().filter(is_rejected).count() {
0 => Ok(()),
rejected => Err(Failure::failed(format!("{rejected} of {} dead letters were not replayed", replayed.runs.len()))
.with_hint("a rejected dead letter stays in its queue; after `run_live` or `deduplicated`, replay it again once the \
     live run has ended")),
};
            }
            Self::Purge(dead) => {
                return print_dead_letter_results(output, &client.purge_dead(&dead.name, &dead.request()).await?);
            }
            Self::Show { name } => client.get_queue(&name).await?,
            Self::Set(set) => set.run(client, output).await?,
            Self::Pause { name } => pause(client, &name, true).await?,
            Self::Resume { name } => pause(client, &name, false).await?,
        };
        output.print(&queue, |queue| describe(std::slice::from_ref(queue)))
    }
}

impl Set {
    async fn run(self, client: &Client, output: &mut Output) -> campanile_client::Result<QueueView> {
        let current = match client.get_queue(&self.name).await {
            Ok(queue) => queue.settings(),
            Err(error) if error.code() == Some("queue_not_found") => {
                output.note(&format!("there is no queue {:?} yet, so this creates it", self.name));
                QueueSettings::default()
            }
            Err(error) => return Err(error),
        };
        let settings = QueueSettings {
            paused: self.pause || (current.paused && !self.resume),
            rate: self.rate.unwrap_or(current.rate),
            concurrency: self.concurrency.unwrap_or(current.concurrency),
            lost_after: self.lost_after.unwrap_or(current.lost_after),
            weak_after: self.weak_after.unwrap_or(current.weak_after),
            retention: self.retention.unwrap_or(current.retention),
            strict_priority: self.strict_priority.unwrap_or(current.strict_priority),
        };
        let queue = client.put_queue(&self.name, &settings).await?;
        output.notes(&definition::diff_settings(&current, &queue.settings()));
        Ok(queue)
    }
}

/// Pauses or resumes a queue. Fails if the queue does not exist, so that a typo does not create one.
async fn pause(client: &Client, name: &str, paused: bool) -> campanile_client::Result<QueueView> {
    let current = client.get_queue(name).await?.settings();
    client.put_queue(name, &QueueSettings { paused, ..current }).await
}

fn describe(queues: &[QueueView]) -> String {
    let rows = queues.iter().map(|queue| {
        vec![
            queue.name.clone(),
            if queue.paused { "paused" } else { "active" }.into(),
            queue.waiting.to_string(),
            queue.leased.to_string(),
            or_dash(queue.rate),
            or_dash(queue.concurrency),
            or_dash(queue.weak_after),
            or_dash(queue.lost_after),
            or_dash(queue.retention),
        ]
    });
    let headers =
        ["NAME", "STATE", "WAITING", "LEASED", "RATE", "CONCURRENCY", "WEAK AFTER", "LOST AFTER", "RETENTION"];
    table(&headers, rows)
}

fn note_more(output: &mut Output, page: &Page<RunView>) {
    if let Some(token) = &page.next_page_token {
        output.note(&format!("more results: --page-token {token}"));
    }
}

fn describe_runs(runs: &[RunView]) -> String {
    let rows = runs.iter().map(|run| {
        vec![
            run.id.to_string(),
            run.task.clone().unwrap_or_else(|| run.task_id.to_string()),
            run.state.as_str().into(),
            or_dash(run.priority),
            run.due_at.to_string(),
            run.attempt.to_string(),
            or_dash(run.worker.as_ref()),
        ]
    });
    table(&["RUN", "TASK", "STATE", "PRIORITY", "DUE", "ATTEMPT", "WORKER"], rows)
}

fn describe_dead(runs: &[RunView]) -> String {
    let rows = runs.iter().map(|run| {
        let last = run.attempts.last();
        vec![
            run.id.to_string(),
            super::steps::task_with_parent(run),
            or_dash(run.finished_at),
            format!("{}{}", run.attempt, if run.in_doubt > 0 { ", in doubt" } else { "" }),
            last.map(|attempt| attempt.error.clone())
                .filter(|error| !error.is_empty())
                .or(run.error.clone())
                .unwrap_or_default(),
        ]
    });
    table(&["RUN", "TASK", "ENDED", "ATTEMPTS", "ERROR"], rows)
}

fn print_dead_letter_results(output: &mut Output, response: &DeadAnswer) -> Result<(), Failure> {
    if response.more {
        output.note("more dead letters match");
    }
    response.runs.iter().filter_map(|run| run.detail.as_ref()).for_each(|detail| output.note(detail));
    let row = |run: &DeadRun| vec![run.run.to_string(), or_dash(run.replayed_as), or_dash(run.code.as_ref())];
    output.print(response, |response| table(&["RUN", "AGAIN AS", "REFUSED"], response.runs.iter().map(row)))
}
