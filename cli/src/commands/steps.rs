//! Reads the steps of a workflow run, and formats them as text.

use campanile_client::{Client, StepQuery};
use campanile_model::api::{RunView, StepView, WhyView};
use campanile_model::{LeftOut, Millis, RunId, StepCounts, StepState, Timestamp};
use serde::Serialize;

use super::failure::Failure;
use super::output::{Output, excerpt, json_name, key_values, or_dash, table};

/// A run with its steps, or with the items of one step.
#[derive(PartialEq, Serialize)]
pub struct Progress {
    pub run: RunView,
    pub items: Vec<StepView>,
}

/// A step, an item or an undo.
#[derive(Serialize)]
pub struct Row<'a> {
    /// The step's name, with the item's index or a mark for an undo.
    #[serde(skip)]
    pub label: String,
    #[serde(flatten)]
    pub step: &'a StepView,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_undo: bool,
}

impl<'a> Row<'a> {
    pub fn of(step: &'a StepView) -> Self {
        let label = match step.item {
            Some(item) => format!("{}[{item}]", step.step),
            None => format!("{}{}", step.step, if step.finally { " (finally)" } else { "" }),
        };
        Self { label, step, is_undo: false }
    }
}

impl Progress {
    /// Reads the run first, so that the steps are final if the run has ended.
    pub async fn read(client: &Client, id: RunId, step: Option<&str>) -> campanile_client::Result<Self> {
        let run = client.get_run(id).await?;
        let items = if run.steps.is_some() || run.durable { client.all_steps(id, step).await? } else { Vec::new() };
        Ok(Self { run, items })
    }

    /// Returns a row for each step or item, followed by one for its undo if that has begun.
    pub fn rows(&self) -> Vec<Row<'_>> {
        let mut rows = Vec::new();
        for step in &self.items {
            rows.push(Row::of(step));
            let undo = |undo| Row { label: format!("{} (undo)", Row::of(step).label), step: undo, is_undo: true };
            rows.extend(step.undo.as_deref().map(undo));
        }
        rows
    }

    pub fn describe(&self, now: Timestamp) -> String {
        let run = &self.run;
        let summary = key_values(vec![
            ("run", run.id.to_string()),
            ("task", format!("{}, version {}", run.task.clone().unwrap_or(run.task_id.to_string()), run.version)),
            ("state", describe_state(run)),
            ("steps", run.steps.map(describe_counts).unwrap_or_default()),
            ("duration", format_duration(run.finished_at.unwrap_or(now).since(run.fired_at))),
            ("retry of", run.retry_of.map(|run| run.to_string()).unwrap_or_default()),
            ("retried as", run.retried_as.map(|run| run.to_string()).unwrap_or_default()),
            ("error", error_of(run).unwrap_or_default().to_owned()),
            ("output", run.output.as_ref().map(|output| output.as_str().to_owned()).unwrap_or_default()),
        ]);
        format!("{summary}\n{}", describe_rows(&self.rows(), now))
    }
}

/// Returns why a run did not succeed.
pub fn error_of(run: &RunView) -> Option<&str> {
    run.attempts.last().map(|attempt| attempt.error.as_str()).filter(|error| !error.is_empty())
}

pub fn describe_rows(rows: &[Row<'_>], now: Timestamp) -> String {
    let cells = |Row { label, step, .. }: &Row<'_>| {
        vec![label.clone(), step.state.as_str().into(), or_dash(duration(step, now)), or_dash(step.run), detail(step)]
    };
    table(&["STEP", "STATE", "DURATION", "RUN", "DETAIL"], rows.iter().map(cells))
}

/// Formats how long a step took, or has been running.
pub fn duration(step: &StepView, now: Timestamp) -> Option<String> {
    let end = step.finished_at.or((step.state == StepState::Running).then_some(now))?;
    Some(format_duration(end.since(step.started_at?)))
}

pub fn format_duration(Millis(millis): Millis) -> String {
    let seconds = millis / 1000;
    let minutes = millis / 60_000;
    let hours = millis / 3_600_000;
    match seconds {
        0 => format!("{millis}ms"),
        1..60 => format!("{seconds}.{}s", millis % 1000 / 100),
        60..3600 => format!("{minutes}m{:02}s", seconds % 60),
        3600..86_400 => format!("{hours}h{:02}m", minutes % 60),
        _ => format!("{}d{:02}h", hours / 24, hours % 24),
    }
}

/// Says what a step waits for, why it did not succeed, or what its output is.
pub fn detail(step: &StepView) -> String {
    let until = step.until.filter(|_| !step.state.has_ended()).map(|until| format!(" until {until}"));
    let is_rejected = step.why.as_ref().is_some_and(|why| why.starts_with("it was rejected"));
    let parts = [
        step.kept.then(|| "kept".to_owned()),
        step.handled.then(|| "handled, so a retry keeps the failure".to_owned()),
        step.key.as_ref().filter(|_| step.outcome_unknown).map(|key| format!("in doubt under the key {key}")),
        (step.optional && step.state == StepState::Failed).then(|| "optional".to_owned()),
        step.rounds.map(|rounds| format!("rounds: {rounds}")),
        step.items.map(|items| format!("items: {}", describe_counts(items))),
        step.why.as_ref().map(|why| format!("{why}{}", until.unwrap_or_default())),
        step.signalled_by.as_ref().filter(|_| !is_rejected).map(|caller| format!("signalled by {caller}")),
        step.comment.as_deref().map(|comment| format!("comment: {}", excerpt(comment))),
        step.prompt.as_deref().filter(|_| step.awaits_signal).map(excerpt),
        step.output.as_ref().filter(|output| output.as_str() != "null").map(|output| excerpt(output.as_str())),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Formats the counts of steps or items by state, omitting zeros.
pub fn describe_counts(counts: StepCounts) -> String {
    let others = [
        (counts.failed, StepState::Failed),
        (counts.cancelled, StepState::Cancelled),
        (counts.skipped, StepState::Skipped),
        (counts.blocked, StepState::Blocked),
        (counts.running, StepState::Running),
        (counts.waiting, StepState::Waiting),
    ];
    let others = others.iter().filter(|(count, _)| *count > 0);
    let others: String = others.map(|(count, state)| format!(", {count} {}", state.as_str())).collect();
    format!("{} of {} succeeded{others}", counts.succeeded, counts.total)
}

/// The explanation of one step.
#[derive(Serialize)]
struct StepWhy {
    step: StepView,
    /// The step's first running item.
    #[serde(skip_serializing_if = "Option::is_none")]
    item: Option<StepView>,
    /// The run of that item, of the step's undo, or of the step.
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<RunId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    run_why: Option<WhyView>,
}

/// Explains what a step waits for, and what its run waits for.
pub async fn explain(client: &Client, id: RunId, name: &str, output: &mut Output) -> Result<(), Failure> {
    let mut query = StepQuery::default();
    query.step = Some(name.to_owned());
    query.limit = Some(1);
    let mut step = client.list_steps(id, &query).await?.items.pop().filter(|step| step.item.is_none());
    let mut item = None;
    if step.is_none() {
        // For a step with `for_each`, that query lists the items instead.
        step = client.all_steps(id, None).await?.into_iter().find(|step| step.step == name);
        item = client.all_steps(id, Some(name)).await?.into_iter().find(|item| item.state == StepState::Running);
    }
    let step = step.ok_or_else(|| Failure::failed(format!("run {id} has no step {name:?}")))?;
    let active = item.as_ref().or(step.undo.as_deref()).unwrap_or(&step);
    let run = active.run.filter(|_| active.state == StepState::Running);
    let run_why = match run {
        Some(run) => Some(client.why(run).await?),
        None => None,
    };
    output.print(&StepWhy { step, item, run, run_why }, |StepWhy { step, item, run, run_why }| {
        let state_and_detail = |step: &StepView| match detail(step) {
            detail if detail.is_empty() => step.state.as_str().to_owned(),
            detail => format!("{}: {detail}", step.state.as_str()),
        };
        let item = item.as_ref().map(|item| format!("{}, {}", or_dash(item.item), state_and_detail(item)));
        key_values(vec![
            ("step", step.step.clone()),
            ("state", state_and_detail(step)),
            ("item", item.unwrap_or_default()),
            ("undo", step.undo.as_deref().map(state_and_detail).unwrap_or_default()),
            ("run", run.or(step.run).map(|run| run.to_string()).unwrap_or_default()),
            ("why", run_why.as_ref().map(|why| json_name(why.why)).unwrap_or_default()),
            ("detail", run_why.as_ref().map(|why| why.detail.clone()).unwrap_or_default()),
            ("until", run_why.as_ref().and_then(|why| why.until).map(|until| until.to_string()).unwrap_or_default()),
        ])
    })
}

/// Formats a run's state, and whether a workflow run is paused or ending.
pub fn describe_state(run: &RunView) -> String {
    let ending = run.ending.map(|state| format!(", ending as {}", state.as_str())).unwrap_or_default();
    format!("{}{}{ending}", state_with_doubt(run), if run.paused { ", paused" } else { "" })
}

/// Returns a run's state, and what it has left unsettled.
pub fn state_with_doubt(run: &RunView) -> String {
    let marks = [
        (run.in_doubt > 0, ", in doubt"),
        (run.undo_owed, ", undo owed"),
        (run.settled_as_made, ", settled as made"),
        (run.left_out.is_some(), ", workers left out"),
    ];
    marks.iter().filter(|(holds, _)| *holds).fold(run.state.as_str().to_owned(), |text, (_, mark)| text + mark)
}

/// Names a run's task, and the workflow run whose step it is.
pub fn task_with_parent(run: &RunView) -> String {
    let task = run.task.clone().unwrap_or_else(|| run.task_id.to_string());
    run.workflow.iter().fold(task, |task, step| format!("{task} (in {})", step.run))
}

/// Returns how long a run waited for its first start.
pub fn waited(run: &RunView) -> Option<Millis> {
    run.starts.first().map(|start| start.at.since(run.fired_at))
}

pub fn describe_left_out(LeftOut { count, workers, .. }: &LeftOut) -> String {
    let named = workers.iter().map(|it| format!("{} ({})", it.worker, json_name(it.reason).replace('_', " ")));
    let more = (*count as usize).saturating_sub(workers.len());
    named.chain((more > 0).then(|| format!("and {more} more"))).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_down() {
        let formatted = [999, 59_999, 61_000, 3_660_000, 90_000_000].map(|millis| format_duration(Millis(millis)));
        assert_eq!(formatted, ["999ms", "59.9s", "1m01s", "1h01m", "1d01h"]);
    }
}
