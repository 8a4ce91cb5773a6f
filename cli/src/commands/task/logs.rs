//! Prints the output of runs, for `task logs` and `run logs`.

use std::time::Duration;

use campanile_client::{Client, RunQuery};
use campanile_model::api::{RunLog, RunView};
use campanile_model::{EXEC_QUEUE, Millis, RunId, RunState};

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::times::Clock;
use super::list::get_with_status;

/// How often `--follow` polls for a run's next attempt.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a long poll waits. Kept short, because an unresponsive node is noticed only after this time.
pub const LONG_POLL_WAIT: Millis = Millis::from_secs(2);

/// Prints what a task's latest run printed, if it ran a command, and otherwise its output or error.
pub async fn print_latest(client: &Client, name: &str, following: bool, output: &mut Output) -> Result<(), Failure> {
    let task = get_with_status(client, name).await?;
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
    } else if run.queue.as_deref() == Some(EXEC_QUEUE) && (following || run.attempt > 0) {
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
    print_lines(&log, 0, output)
}

/// Prints every attempt from `first` on, until the run has ended.
pub async fn follow(client: &Client, id: RunId, first: Option<u32>, output: &mut Output) -> Result<(), Failure> {
    let mut run = client.get_run(id).await?;
    let mut attempt = first.or(run.attempts.first().map(|oldest| oldest.number)).unwrap_or(1);
    let (mut next, mut has_no_output) = (0, true);
    while attempt <= run.attempt || !run.state.is_finished() {
        let is_past = attempt < run.attempt || run.state.is_finished();
        match client.attempt_logs(id, Some(attempt), next, LONG_POLL_WAIT).await {
            Ok(log) => {
                if next == 0 && attempt > 1 && !log.items.is_empty() {
                    output.note(&format!("--- attempt {attempt}"));
                }
                print_lines(&log, next, output)?;
                (next, has_no_output) = (log.next, has_no_output && log.items.is_empty());
                if !log.ended {
                    continue;
                }
                (attempt, next) = (attempt + 1, 0);
            }
            Err(error) if run.queue.as_deref() != Some(EXEC_QUEUE) => return Err(error.into()),
            // The attempt's node is down or gone.
            Err(error) if is_past && (error.code() == Some("log_not_found") || error.is_retryable()) => {
                output.note(&format!("--- attempt {attempt} cannot be shown: {}", error.message()));
                (attempt, next, has_no_output) = (attempt + 1, 0, false);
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
        if line.number > next {
            output.gap()?;
        }
        output.log(line)?;
        next = line.number + 1;
    }
    Ok(())
}
