//! Shows a workflow run's progress until it ends: as a table that is redrawn on a terminal, and otherwise as one line
//! for each change.
//!
//! It polls the steps, because run events cover only steps that have a run. A step that changes twice between two polls
//! is shown in its later state only.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use campanile_client::Client;
use campanile_model::api::RunView;
use campanile_model::{RunId, RunState, StepCounts, StepState};

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::steps::{Progress, Row, describe_counts, describe_rows, describe_state, detail, duration, error_of};
use super::now;

/// The time between polls doubles from the first to the second while nothing changes.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the cluster may be unavailable.
const MAX_OUTAGE: Duration = Duration::from_secs(300);
/// The lines of a terminal that show no step: the header, the omitted steps, the summary and the cursor.
const RESERVED_LINES: usize = 4;

/// Follows a run, or the items of one of its steps. Fails unless the run ends in the state `wanted`.
pub async fn follow(
    client: &Client,
    id: RunId,
    step: Option<&str>,
    wanted: RunState,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut previous = None;
    let mut printed = Printed::default();
    let mut interval = MIN_POLL_INTERVAL;
    loop {
        let (progress, read_time) = read_with_retries(client, id, step, output).await?;
        let run = &progress.run;
        match output.terminal_height() {
            Some(height) => output.redraw(&frame(&progress, height))?,
            None => printed.print_changes(&progress, output)?,
        }
        match run.state {
            state if state == wanted => return Ok(()),
            state if state.is_finished() => {
                let why = error_of(run).map(|error| format!(": {error}")).unwrap_or_default();
                let failure = Failure::failed(format!("run {id} ended as {}{why}", state.as_str()));
                let undo = if run.failed_undos > 0 { ", and with `--undo` the undos that failed" } else { "" };
                return Err(
                    failure.with_hint(format!("`campanile workflow retry {id}` runs the remaining steps{undo}"))
                );
            }
            _ => {}
        }
        let is_changed = previous.as_ref() != Some(&progress);
        interval = if is_changed { MIN_POLL_INTERVAL } else { MAX_POLL_INTERVAL.min(interval * 2) };
        previous = Some(progress);
        // A large workflow takes longer to read, and must not keep a node busy.
        tokio::time::sleep(interval + MAX_POLL_INTERVAL.min(read_time) * 2).await;
    }
}

/// Reads the progress, waiting for the cluster if it has no leader or cannot be reached. Also returns how long the
/// successful read took.
async fn read_with_retries(
    client: &Client,
    id: RunId,
    step: Option<&str>,
    output: &mut Output,
) -> Result<(Progress, Duration), Failure> {
    let first_try = Instant::now();
    let mut is_reported = false;
    loop {
        let start = Instant::now();
        match Progress::read(client, id, step).await {
            Ok(progress) => return Ok((progress, start.elapsed())),
            Err(error) if !error.is_retryable() => return Err(error.into()),
            Err(error) if first_try.elapsed() > MAX_OUTAGE => {
                let failure = Failure::failed(format!("stopped following run {id}: {error}"));
                return Err(failure.with_hint(format!("`campanile workflow show {id} --follow` continues")));
            }
            Err(error) if !std::mem::replace(&mut is_reported, true) => {
                output.note(&format!("waiting for the cluster: {error}"));
            }
            Err(_) => {}
        }
        tokio::time::sleep(MAX_POLL_INTERVAL).await;
    }
}

fn summary(run: &RunView) -> String {
    let steps = run.steps.map(|steps| format!("; steps: {}", describe_counts(steps))).unwrap_or_default();
    let output = run.output.as_ref().map(|output| format!("; output: {}", output.as_str())).unwrap_or_default();
    format!("run {} {}{steps}{output}", run.id, describe_state(run))
}

/// Formats the progress for a terminal of `height` lines.
fn frame(progress: &Progress, height: usize) -> String {
    let mut rows = progress.rows();
    let omitted = keep_most_relevant(&mut rows, height.saturating_sub(RESERVED_LINES));
    let omitted = if omitted > 0 { format!("({omitted} more)\n") } else { String::new() };
    format!("{}{omitted}{}\n", describe_rows(&rows, now()), summary(&progress.run))
}

/// Keeps at most `max` rows, in their order: those that failed, then those that run, then those that ended last, then
/// those that wait. Returns how many it removed.
fn keep_most_relevant(rows: &mut Vec<Row<'_>>, max: usize) -> usize {
    let rank = |Row { step, .. }: &Row<'_>| match step.state {
        StepState::Failed => (0, Reverse(None)),
        StepState::Running => (1, Reverse(None)),
        StepState::Waiting => (3, Reverse(None)),
        _ => (2, Reverse(step.finished_at)),
    };
    let mut ranked: Vec<_> = rows.drain(..).enumerate().collect();
    ranked.sort_by_key(|(_, row)| rank(row));
    let removed = ranked.drain(max.min(ranked.len())..).count();
    ranked.sort_by_key(|(position, _)| *position);
    rows.extend(ranked.into_iter().map(|(_, row)| row));
    removed
}

/// What the lines so far have reported.
#[derive(Default)]
struct Printed {
    /// By label: the state, the counts of items, and whether the step waits for a signal.
    rows: BTreeMap<String, (StepState, Option<StepCounts>, bool)>,
    run_state: String,
}

impl Printed {
    /// Prints the rows that have changed, oldest change first, and then the run if its state has changed.
    fn print_changes(&mut self, progress: &Progress, output: &mut Output) -> Result<(), Failure> {
        let now = now();
        let changed_at = |row: &Row<'_>| row.step.finished_at.or(row.step.started_at).unwrap_or(now);
        let mut rows = progress.rows();
        rows.retain(|Row { label, step, .. }| {
            let state = (step.state, step.items, step.awaits_signal);
            step.state != StepState::Waiting && self.rows.insert(label.clone(), state) != Some(state)
        });
        rows.sort_by_key(|row| (changed_at(row), !row.step.state.has_ended()));
        for row in &rows {
            output.line(row, |row| {
                let took = duration(row.step, now).filter(|_| row.step.state.has_ended());
                let state =
                    row.step.state.as_str().to_owned() + &took.map_or_else(String::new, |took| format!(" in {took}"));
                format!("{}  {}  {state}  {}", changed_at(row), row.label, detail(row.step)).trim_end().to_owned()
            })?;
        }
        let run_state = describe_state(&progress.run);
        if self.run_state != run_state {
            self.run_state = run_state;
            output.line(&progress.run, summary)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::StepView;

    use super::*;

    #[test]
    fn a_small_terminal_shows_failed_and_running_steps() {
        let state = |number| match number {
            1500 => StepState::Failed,
            1000 => StepState::Running,
            0..1000 => StepState::Succeeded,
            _ => StepState::Waiting,
        };
        let steps: Vec<StepView> = (0..2000).map(|number| StepView::new(format!("s{number}"), state(number))).collect();
        let mut rows: Vec<Row<'_>> = steps.iter().map(Row::of).collect();
        assert_eq!(keep_most_relevant(&mut rows, 3), 1997);
        assert_eq!(rows.iter().map(|row| row.label.as_str()).collect::<Vec<_>>(), ["s0", "s1000", "s1500"]);
        assert_eq!(keep_most_relevant(&mut rows, 20), 0);
    }
}
