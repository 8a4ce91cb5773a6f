//! Prints the output of runs, for `task logs` and `run logs`.

use std::time::Duration;

use campanile_client::{Client, RunQuery};
use campanile_model::api::{LINES_PER_START, RunLog, RunView};
use campanile_model::{Code, EXEC_QUEUE, HANDLER_QUEUE, Millis, RunId, RunState};

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::times::Clock;

/// How often `--follow` polls for a run's next attempt.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a long poll waits. Kept short, because an unresponsive node is noticed only after this time.
pub const LONG_POLL_WAIT: Millis = Millis::from_secs(2);

/// Prints the log of a task's latest run, if it has one, and otherwise its output or error.
pub async fn print_latest(client: &Client, name: &str, following: bool, output: &mut Output) -> Result<(), Failure> {
    let task = client.get_task_with_status(name).await?;
    let runs = client.list_runs(name, &RunQuery::default()).await?.items;
    let Some(newest) = runs.iter().map(|run| run.id).max() else {
        let why = if task.tally.fired == 0 { "has not run yet" } else { "has no run that retention still keeps" };
        output.note(&format!("no output: task {} {why}", task.name));
        return Ok(());
    };
    // Runs are listed by their scheduled time, so the latest run of a backfill may be on a later page.
    let started = runs.iter().filter(|run| run.state != RunState::Pending).map(|run| run.id);
    let latest = started.chain(task.status.and_then(|status| status.last_run)).max().unwrap_or(newest);
    let run = client.get_run(latest).await?;
    let at = Clock::of(&task.spec).show(run.finished_at.unwrap_or(run.fired_at));
    output.note(&format!("run {latest}: {}, {at}", run.state.as_str()));
    if run.steps.is_some() {
        output.note(&format!("`campanile workflow show {latest}` lists its steps and their runs"));
    } else if run.parts.is_some() {
        output.note(&format!("`campanile run parts {latest}` lists its parts"));
    } else if can_log(&run) && (following || (run.attempt > 0 && has_log(client, &run).await)) {
        if let Some(error) = last_error(&run) {
            output.note(&format!("error: {error}"));
        }
        if following {
            return follow(client, latest, None, output).await;
        }
        return print_attempt(client, latest, None, output).await;
    }
    let result = run.output.as_ref().map(|output| output.as_str()).or(last_error(&run));
    if result.is_none() {
        output.note(&format!("run {latest} has no output{}", if run.state.is_finished() { "" } else { " yet" }));
    }
    output.print(&run, |_| result.unwrap_or_default().to_owned())
}

/// Returns whether the run is of a kind that has logs.
fn can_log(run: &RunView) -> bool {
    let can_log = |queue: &str| queue == EXEC_QUEUE || queue.starts_with(HANDLER_QUEUE) || !queue.starts_with('@');
    run.parts.is_none() && run.queue.as_deref().is_some_and(can_log)
}

/// Returns whether there is a log to show instead of the run's result. A command always has one.
async fn has_log(client: &Client, run: &RunView) -> bool {
    run.queue.as_deref() == Some(EXEC_QUEUE)
        || client.run_logs(run.id, 0, Millis(0)).await.is_ok_and(|log| !log.items.is_empty())
}

fn last_error(run: &RunView) -> Option<&str> {
    run.attempts.last().map(|attempt| attempt.error.as_str()).filter(|error| !error.is_empty())
}

/// Prints the output of one attempt. The command's standard error goes to standard error.
pub async fn print_attempt(
    client: &Client,
    id: RunId,
    attempt: Option<u32>,
    output: &mut Output,
) -> Result<(), Failure> {
    let log = client.attempt_logs(id, attempt, 0, Millis(0)).await?;
    if log.items.is_empty() {
        output.note(&format!("run {id} has printed nothing{}", if log.ended { "" } else { " yet" }));
    }
    print_lines(&log, 0, output)?;
    note_unreachable(&log, output);
    Ok(())
}

/// Prints every attempt from `first` on, until the run has ended.
pub async fn follow(client: &Client, id: RunId, first: Option<u32>, output: &mut Output) -> Result<(), Failure> {
    let mut run = client.get_run(id).await?;
    let mut attempt = first.or(run.attempts.first().map(|oldest| oldest.number)).unwrap_or(1);
    let mut next = 0;
    let mut has_no_output = true;
    while attempt <= run.attempt || !run.state.is_finished() {
        let is_past = attempt < run.attempt || run.state.is_finished();
        match client.attempt_logs(id, Some(attempt), next, LONG_POLL_WAIT).await {
            Ok(log) => {
                if next == 0 && attempt > 1 && !log.items.is_empty() {
                    output.note(&format!("--- attempt {attempt}"));
                }
                print_lines(&log, next, output)?;
                next = log.next;
                has_no_output = has_no_output && log.items.is_empty();
                if !log.ended {
                    continue;
                }
                note_unreachable(&log, output);
                attempt += 1;
                next = 0;
            }
            Err(error) if !can_log(&run) => return Err(error.into()),
            // The attempt has logged nothing.
            Err(error)
                if error.code() == Some(Code::LogNotFound.as_str()) && run.queue.as_deref() != Some(EXEC_QUEUE) =>
            {
                if is_past || run.attempts.iter().any(|ended| ended.number == attempt) {
                    attempt += 1;
                    next = 0;
                } else {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            // The attempt's node is down or gone.
            Err(error) if is_past && (error.code() == Some("log_not_found") || error.is_retryable()) => {
                output.note(&format!("--- attempt {attempt} cannot be shown: {}", error.message()));
                attempt += 1;
                next = 0;
                has_no_output = false;
            }
            Err(error) if error.code() == Some("log_not_found") || error.is_retryable() => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            Err(error) => return Err(error.into()),
        }
        run = client.get_run(id).await?;
    }
    if has_no_output {
        output.note(&format!("run {id} has printed nothing"));
    }
    Ok(())
}

/// Prints a page of output that was requested from line `next`, and marks any gaps.
fn print_lines(log: &RunLog, mut next: u64, output: &mut Output) -> Result<(), Failure> {
    for line in &log.items {
        let start = line.number - line.number % LINES_PER_START;
        if start > next {
            output.note("--- the attempt was released, and started again");
        }
        if line.number > next.max(start) {
            output.gap()?;
        }
        output.log(line)?;
        next = line.number + 1;
    }
    Ok(())
}

fn note_unreachable(log: &RunLog, output: &mut Output) {
    for node in &log.unreachable {
        output.note(&format!("warning: node {node} does not respond, and may have more lines"));
    }
}
