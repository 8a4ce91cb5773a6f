//! The `run` command, which lists the runs of all tasks and acts on runs.

use campanile_client::{Client, EventQuery};
use campanile_model::api::{
    EventId, Page, PartsView, RescheduleRequest, RetryFrom, RetryRequest, RetryVersion, RunView, StepContext, WhyView,
};
use campanile_model::{AttemptStart, Millis, RunId, RunState, Timestamp};
use clap::Subcommand;

use super::definition;
use super::examples;
use super::failure::Failure;
use super::output::{Output, excerpt, json_name, key_values, or_dash, pairs, table};
use super::recovery;
use super::steps::{self, describe_state};
use super::task::logs::{self, LONG_POLL_WAIT};
use super::task::trigger::{delay_or_time, wait_for_end};
use super::task::{executed_by, origin, print_triggered};
use super::times::{Clock, When};
use super::words::{self, words};
use selection::{Action, Selection};

mod erase;
mod list;
mod selection;

/// The value of `--from` that names no step besides those that did not succeed.
pub const FROM_FAILED: &str = "failed";

#[derive(Debug, Subcommand)]
pub enum Run {
    /// List the runs of all tasks, newest first
    #[command(after_help = examples::RUN_LIST)]
    List(list::List),
    /// Count the runs of the last day by how they ended
    Counts(list::Counts),
    /// Show a run and its attempts
    #[command(alias = "show", after_help = examples::RUN_GET)]
    Get {
        /// The run's id, such as r81923
        id: RunId,
        /// First wait this long for the run to end
        #[arg(long, value_name = "SPAN")]
        wait: Option<Millis>,
    },
    /// List the parts of a run (--shards, --broadcast), with the output or error of each
    Parts {
        /// The run's id, such as r81923
        id: RunId,
    },
    /// Explain what a run is waiting for
    #[command(after_help = examples::RUN_WHY)]
    Why {
        /// The run's id, such as r81923
        id: RunId,
        /// Explain this step of a workflow run
        #[arg(long, value_name = "NAME")]
        step: Option<String>,
    },
    /// Print the log of a run's latest attempt: a command's output, or what a worker or handler has logged
    #[command(after_help = examples::RUN_LOGS)]
    Logs {
        /// The run's id, such as r81923
        id: RunId,
        /// Print all attempts, and keep printing until the run ends
        #[arg(short, long)]
        follow: bool,
        /// Print this attempt, counted from 1; with --follow, start at it
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
        attempt: Option<u32>,
    },
    /// Stream run events, one per line, until Ctrl-C
    Follow {
        /// Only runs of this task
        #[arg(long, value_name = "NAME")]
        task: Option<String>,
        /// Only runs that enter this state
        #[arg(long, value_parser = words::<RunState>(words::RUN_STATES))]
        state: Option<RunState>,
        /// Resume after this event id, such as 81923-0, or after this log index [default: from now]
        #[arg(long, value_name = "ID")]
        after: Option<EventId>,
    },
    /// Retry a finished run, or all failed runs that match a filter, as new runs of the task's current definition
    #[command(after_help = examples::RUN_RETRY)]
    Retry {
        /// The run's id, such as r81923
        #[arg(required_unless_present = "filter", conflicts_with = "filter")]
        id: Option<RunId>,
        /// Use this JSON instead of the original payload
        #[arg(long, value_name = "JSON", conflicts_with = "filter")]
        payload: Option<String>,
        /// For a workflow run: keep the results of steps that succeeded, except this step and its descendants; `failed`
        /// keeps them all, and for a fan-out the parts that succeeded; repeatable
        #[arg(long, value_name = "STEP", conflicts_with = "filter")]
        from: Vec<String>,
        /// Accept this step's result although its input has changed; repeatable
        #[arg(long, value_name = "STEP", conflicts_with = "filter")]
        keep: Vec<String>,
        /// With --from, use the workflow's current version instead of the run's
        #[arg(long, requires = "from")]
        latest: bool,
        /// Repeat work on purpose: also if the run has been retried before and, without --from, every step of a workflow
        #[arg(long, conflicts_with = "filter")]
        force: bool,
        #[command(flatten)]
        runs: Selection,
    },
    /// Record whether work that is in doubt, or an undo that is owed, had its effect
    Settle(recovery::Settle),
    /// Start the next attempt of a retrying run now, skipping its backoff
    RetryNow {
        /// The run's id, such as r81923
        id: RunId,
    },
    /// Cancel a live run, or all that match a filter; an attempt that was already sent cannot be recalled
    #[command(after_help = examples::RUN_CANCEL)]
    Cancel {
        /// The run's id, such as r81923
        #[arg(required_unless_present = "filter", conflicts_with = "filter")]
        id: Option<RunId>,
        /// Give the run's worker this long to stop by itself
        #[arg(long, value_name = "SPAN", default_value = "0s", conflicts_with = "filter")]
        grace: Millis,
        /// End a workflow run at once, without its undos and `finally` steps
        #[arg(long, conflicts_with_all = ["grace", "filter"])]
        force: bool,
        #[command(flatten)]
        runs: Selection,
    },
    /// Move the live runs that match a filter to the queue that their task has now
    Move(Selection),
    /// Erase the payloads, results, errors, steps and logs of the runs with given labels, and cancel the live ones
    #[command(after_help = examples::RUN_ERASE)]
    Erase(erase::Erase),
    /// Change when a delayed job is due
    Reschedule {
        /// The run's id, such as r81923
        id: RunId,
        /// Start it this long from now
        #[arg(long, value_name = "SPAN", required_unless_present = "at")]
        delay: Option<Millis>,
        /// Start it at this time: a date or a time in the task's zone, an instant, or `now`
        #[arg(long, value_name = "TIME", conflicts_with = "delay")]
        at: Option<When>,
    },
    /// Set the priority of a waiting run
    Prioritize {
        /// The run's id, such as r81923
        id: RunId,
        /// From -100 to 100; higher goes first
        #[arg(allow_negative_numbers = true, value_parser = clap::value_parser!(i8).range(-100..=100))]
        priority: i8,
    },
}

impl Run {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let run = match self {
            Self::List(list) => return list.run(client, output).await,
            Self::Counts(counts) => return counts.run(client, output).await,
            Self::Why { id, step: None } => return output.print(&client.why(id).await?, describe_why),
            Self::Why { id, step: Some(step) } => return steps::explain(client, id, &step, output).await,
            Self::Retry { id: None, runs, .. } => return runs.apply(Action::Retry, client, output).await,
            Self::Cancel { id: None, runs, .. } => return runs.apply(Action::Cancel, client, output).await,
            Self::Retry { id: Some(id), payload, from, keep, latest, force, runs } => {
                let request = RetryRequest { force, keep, ..retry_request(payload, from, latest)? };
                let started = recovery::retry(client, id, &request, runs.dry_run, output).await?;
                return started.map_or(Ok(()), |started| print_triggered(output, &started));
            }
            Self::Settle(settle) => settle.run(client, output).await?,
            Self::Follow { task, state, after } => {
                let mut query = EventQuery { task, state, after };
                // The first request returns at once, with a position that is valid on every node.
                let mut wait = Millis(0);
                loop {
                    let page = client.run_events(&query, wait).await?;
                    wait = LONG_POLL_WAIT;
                    for event in &page.items {
                        output.line(event, |event| {
                            let workflow = event.workflow_run.map(|run| format!(" in workflow run {run}"));
                            format!(
                                "{}  {}  {} of {}{}, attempt {}  {}",
                                event.at,
                                event.run,
                                event.state.as_str(),
                                event.task,
                                workflow.unwrap_or_default(),
                                event.attempt,
                                event.id
                            )
                        })?;
                    }
                    query.after = Some(page.next);
                }
            }
            Self::Logs { id, follow: true, attempt } => return logs::follow(client, id, attempt, output).await,
            Self::Logs { id, follow: false, attempt } => return logs::print_attempt(client, id, attempt, output).await,
            Self::Parts { id } => return print_parts(client, id, output).await,
            Self::Get { id, wait } => {
                let run = wait_for_end(client, id, wait.unwrap_or_default()).await?;
                let clock = Clock::of_task(client, &run.task_id.to_string()).await?;
                return output.print(&run, |run| describe_in(run, &clock));
            }
            Self::Cancel { runs, .. } if runs.dry_run => {
                return Err(Failure::usage("--dry-run cannot be used with the id of a run to cancel"));
            }
            Self::Move(runs) => return runs.apply(Action::Move, client, output).await,
            Self::Erase(erase) => return erase.run(client, output).await,
            Self::RetryNow { id } => client.retry_run_now(id).await?,
            Self::Cancel { id: Some(id), force: true, .. } => client.force_cancel_run(id).await?,
            Self::Cancel { id: Some(id), grace, force: false, .. } => client.cancel_run_within(id, grace).await?,
            Self::Reschedule { id, delay, at } => {
                let clock = async { Clock::of_task(client, &client.get_run(id).await?.task_id.to_string()).await };
                let (delay, instant) = match at {
                    Some(at) => delay_or_time(at, clock).await?,
                    None => (delay, None),
                };
                client.reschedule_run(id, &RescheduleRequest::new(delay, instant)).await?
            }
            Self::Prioritize { id, priority } => client.prioritize_run(id, priority).await?,
        };
        output.print(&run, describe)
    }
}

/// Builds the request for a retry from the flags of that name.
pub fn retry_request(payload: Option<String>, from: Vec<String>, latest: bool) -> Result<RetryRequest, Failure> {
    let from = match &from[..] {
        [] => None,
        [only] if only == FROM_FAILED => Some(RetryFrom::Failed),
        _ => Some(RetryFrom::Steps(from)),
    };
    let payload = payload.as_deref().map(definition::parse_payload).transpose()?;
    Ok(RetryRequest { payload, from, version: latest.then_some(RetryVersion::Latest), ..RetryRequest::default() })
}

/// Prints all parts of a run, from every page. A run has at most a thousand parts.
async fn print_parts(client: &Client, id: RunId, output: &mut Output) -> Result<(), Failure> {
    let mut all = Page { items: Vec::new(), next_page_token: None };
    loop {
        let page = client.run_parts(id, all.next_page_token.as_deref()).await?;
        all.items.extend(page.items);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_none() {
            if !output.is_json()
                && let Some(left_out) = client.get_run(id).await?.left_out
            {
                output.note(&format!("the broadcast left out {}", steps::describe_left_out(&left_out)));
            }
            return output.print(&all, |all| describe_parts(&all.items));
        }
    }
}

fn describe_parts(parts: &[RunView]) -> String {
    let rows = parts.iter().map(|run| {
        let error = run.attempts.last().map(|attempt| attempt.error.as_str());
        let result = run.output.as_ref().map(|output| output.as_str()).or(error).unwrap_or_default();
        vec![
            or_dash(run.part.map(|part| part.index)),
            run.id.to_string(),
            run.state.as_str().into(),
            executed_by(run),
            excerpt(result),
        ]
    });
    table(&["PART", "RUN", "STATE", "BY", "OUTPUT"], rows)
}

fn describe_why(why: &WhyView) -> String {
    key_values(vec![
        ("state", why.state.as_str().into()),
        ("why", json_name(why.why)),
        ("detail", why.detail.clone()),
        ("until", why.until.map(|until| until.to_string()).unwrap_or_default()),
    ])
}

fn describe_part_counts(parts: PartsView) -> String {
    let PartsView { total, needed, succeeded, failed } = parts;
    if total == 0 {
        return "one for each worker that is present when the run starts".into();
    }
    format!("{total}, of which {needed} must succeed; {succeeded} succeeded, {failed} failed")
}

fn describe_step(context: &StepContext) -> String {
    let item = context.item.map(|item| format!("item {item} of ")).unwrap_or_default();
    let undo = if context.undo { "the undo of " } else { "" };
    format!("{undo}{item}step {} of {}, run {}", context.step, context.task, context.run)
}

pub fn describe(run: &RunView) -> String {
    describe_in(run, &Clock::utc())
}

fn describe_in(run: &RunView, clock: &Clock) -> String {
    let optional = |at: Option<Timestamp>| at.map(|at| clock.show(at)).unwrap_or_default();
    // A run has no node if a worker executes it, or if it is split into parts.
    let node = if run.node.0 > 0 { format!(" on node {}", run.node) } else { String::new() };
    let mut text = key_values(vec![
        ("run", run.id.to_string()),
        ("task", run.task.clone().unwrap_or_else(|| run.task_id.to_string())),
        ("occurrence", run.occurrence_id.to_string()),
        ("work id", run.work_id.map(|id| id.to_string()).unwrap_or_default()),
        ("webhook-id", run.webhook_id.clone().unwrap_or_default()),
        ("version", run.version.to_string()),
        ("origin", origin(run)),
        ("state", describe_state(run)),
        ("error", run.error.clone().unwrap_or_default()),
        ("labels", pairs(&run.labels, "=")),
        ("steps", run.steps.map(steps::describe_counts).unwrap_or_default()),
        (
            "event",
            run.event
                .as_ref()
                .map(|event| format!("{} {} from {}", event.kind, event.id, event.source))
                .unwrap_or_default(),
        ),
        ("workflow", run.workflow.as_ref().map(describe_step).unwrap_or_default()),
        ("scheduled at", clock.show(run.scheduled_at)),
        ("due at", clock.show(run.due_at)),
        (if run.delayed { "accepted at" } else { "fired at" }, clock.show(run.fired_at)),
        ("started at", optional(run.starts.first().map(|start| start.at))),
        ("waited", steps::waited(run).map(steps::format_duration).unwrap_or_default()),
        ("retry at", optional(run.retry_at.filter(|_| !run.durable || run.state == RunState::Retrying))),
        ("finished at", optional(run.finished_at)),
        ("ends by", optional(run.cancelled_by)),
        ("queue", run.queue.clone().unwrap_or_default()),
        ("priority", run.priority.map(|priority| priority.to_string()).unwrap_or_default()),
        ("worker", run.worker.clone().unwrap_or_default()),
        ("attempt", format!("{}{node}, fencing token {}", run.attempt, run.fencing_token)),
        ("progress", run.progress.map(|done| format!("{} %", f64::from(done.0) / 10.0)).unwrap_or_default()),
        ("progress data", run.progress_data.as_ref().map(|data| data.as_str().to_owned()).unwrap_or_default()),
        ("erased", if run.erased { "yes".to_owned() } else { String::new() }),
        ("parts", run.parts.map(describe_part_counts).unwrap_or_default()),
        ("left out", run.left_out.as_ref().map(steps::describe_left_out).unwrap_or_default()),
        (
            "part",
            run.part.map(|part| format!("{} of {}, of run {}", part.index, part.total, part.of)).unwrap_or_default(),
        ),
        ("payload", run.payload.as_ref().map(|payload| payload.as_str().into()).unwrap_or_default()),
        ("output", run.output.as_ref().map(|output| output.as_str().into()).unwrap_or_default()),
        ("retry of", run.retry_of.map(|run| run.to_string()).unwrap_or_default()),
        ("retried as", run.retried_as.map(|run| run.to_string()).unwrap_or_default()),
        (
            "failed undos",
            Some(run.failed_undos).filter(|count| *count > 0).map(|count| count.to_string()).unwrap_or_default(),
        ),
        ("replaced by", run.replaced_by.map(|run| run.to_string()).unwrap_or_default()),
        ("called by", run.called_by.as_ref().map(|it| format!("step {:?} of {}", it.step, it.run)).unwrap_or_default()),
        (
            "durable",
            if run.durable { format!("`campanile workflow show {}` lists its steps", run.id) } else { String::new() },
        ),
        ("caused by", run.caused_by.map(|run| run.to_string()).unwrap_or_default()),
        ("successors", run.followed_by.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
        ("callback", run.callback.map(|task| format!("by task {task}")).unwrap_or_default()),
    ]);
    text += &recovery::describe_unsettled(run);
    text += &attempt_tables(run, clock);
    for details in run.output_tail.iter().chain(&run.stack) {
        text.push_str(&format!("\n{details}"));
    }
    text
}

/// Formats the attempts that have ended, and the workers that have started the run.
fn attempt_tables(run: &RunView, clock: &Clock) -> String {
    let mut text = String::new();
    if !run.attempts.is_empty() {
        let rows = run.attempts.iter().map(|attempt| {
            vec![
                attempt.number.to_string(),
                json_name(attempt.result),
                or_dash(attempt.status),
                or_dash(Some(attempt.node).filter(|node| node.0 > 0)),
                clock.local(attempt.ended_at),
                attempt.error.clone(),
            ]
        });
        text.push('\n');
        text.push_str(&table(&["ATTEMPT", "RESULT", "STATUS", "NODE", "ENDED", "ERROR"], rows));
    }
    if run.starts.len() > 1 || run.starts.iter().any(|start| run.worker.as_ref() != Some(&start.worker)) {
        let rows = run.starts.iter().map(|AttemptStart { attempt, worker, at, released, .. }| {
            let note = if *released { "stopped and given back; not counted" } else { "" };
            vec![attempt.to_string(), worker.clone(), clock.local(*at), note.into()]
        });
        text.push('\n');
        text.push_str(&table(&["ATTEMPT", "WORKER", "STARTED", ""], rows));
    }
    text
}
