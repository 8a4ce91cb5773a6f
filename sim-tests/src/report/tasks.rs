//! What a verdict covered: a line for each of the scenario's own tasks, and the outcome of each job.

use std::collections::BTreeSet;
use std::fmt::Write;

use campanile_definitions::sanitize;
use campanile_model::{Kind, Overlap, Reason, RunState};
use serde::{Deserialize, Serialize};

use crate::checks::{Account, OwnRun, OwnTask};
use crate::history::{Owner, RunCause};
use crate::scenario::jobs::Job;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskLine {
    pub name: String,
    /// The occurrences of its schedules that its calendars allow.
    pub due: u64,
    /// Its runs, whatever started them, and those of them that events did.
    pub fired: u64,
    pub fired_by_events: u64,
    /// The runs, steps and parts that reached a receiver, and how often one came again without having been refused.
    pub arrived: u64,
    pub repeated: u64,
    /// The occurrences that a policy of the task left out, and those that came too late.
    pub skipped: u64,
    pub missed: u64,
    /// The runs that failed or timed out, and those that were cancelled, other than on purpose.
    pub failed: u64,
    pub cancelled: u64,
    pub worst_lateness_ms: Option<i64>,
    pub worst_arrival_lateness_ms: Option<i64>,
    /// Each scheduled run ended longer after its due time than the one before it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub falls_behind: bool,
    /// The checkers that judged it.
    pub judged_by: BTreeSet<Judges>,
    /// Why runs were still waiting at the end.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub waiting: BTreeSet<String>,
}

/// A group of checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Judges {
    /// [`crate::checks::OUTSIDE`].
    Outside,
    /// The checkers of schedules, attempts and requests, which know plain webhooks.
    Webhooks,
    /// The checker `workflows`.
    Workflows,
}

/// How a run ended that a job was to fail or cancel.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobOutcome {
    pub task: String,
    pub stops_at: String,
    pub is_cancelled: bool,
    /// Whether the task or step was reached.
    pub is_reached: bool,
    /// The steps whose effects stand although the run did not succeed.
    pub left_done: BTreeSet<String>,
}

impl TaskLine {
    /// Returns a line for each task that the scenario defines.
    pub fn all(account: &Account) -> Vec<Self> {
        let names = account.history.header.asked.iter().flat_map(|asked| &asked.tasks);
        let mut lines: Vec<Self> = names.map(|name| Self { name: name.clone(), ..Self::default() }).collect();
        merge(&mut lines, account.tasks.values().map(|task| Self::of(account, task)));
        lines
    }

    fn of(account: &Account, task: &OwnTask) -> Self {
        let is_work = |run: &&OwnRun| !matches!(run.started.cause, RunCause::CallbackOf(_));
        let runs = || task.runs.iter().map(|run| &account.runs[run]).filter(is_work);
        let count = |is_counted: &dyn Fn(&OwnRun) -> bool| runs().filter(|run| is_counted(run)).count() as u64;
        let has_failed = |run: &OwnRun| matches!(run.state(), Some(RunState::Failed | RunState::TimedOut));
        let skipped = |is_missed| {
            let ranges =
                task.skipped.iter().filter(|range| !matches!(range.reason, Reason::Calendar | Reason::NotStarted));
            ranges
                .filter(|range| (range.reason.kind() == Kind::Missed) == is_missed)
                .map(|range| range.count)
                .sum::<u64>()
        };
        // A step's run is also cancelled when another step wins or fails.
        let is_own_end =
            |run: &OwnRun| run.started.cause.parent().is_none() && !account.is_stopped_on_purpose(run.started.run);
        // The final pause cancels the occurrences that `overlap` has buffered.
        let paused_at = task.changed_at.filter(|_| task.created.owner == Owner::Definitions).unwrap_or(u64::MAX);
        let is_dropped = |run: &OwnRun| {
            run.started.cause == RunCause::Schedule
                && matches!(task.created.spec.overlap, Overlap::BufferOne | Overlap::BufferAll)
                && run.end.is_some_and(|(t, state, _)| state == RunState::Cancelled && t >= paused_at)
        };
        let scheduled = runs().filter(|run| run.started.cause == RunCause::Schedule && !is_dropped(run));
        let took: Vec<i64> = scheduled
            .filter_map(|run| Some(account.history.wall_ms(run.end?.0) - run.started.due_at.as_millis()))
            .collect();
        let is_slowing = took.windows(2).all(|pair| pair[1] > pair[0] + 500);
        let others = match task.created.owner {
            Owner::Clients => Some(Judges::Webhooks),
            Owner::Workflows => Some(Judges::Workflows),
            Owner::Definitions => None,
        };
        Self {
            name: task.created.name.clone(),
            due: account.due(task).map_or(0, |due| due.values().filter(|it| it.is_allowed).count() as u64),
            fired: count(&|run| run.is_listed()),
            fired_by_events: count(&|run| run.started.cause == RunCause::Event),
            arrived: count(&|run| !account.arrivals_of(run.started.run).is_empty()),
            repeated: runs().map(|run| account.repeats_of(run.started.run).count() as u64).sum(),
            skipped: skipped(false),
            missed: count(&|run| run.is_listed() && run.state() == Some(RunState::Missed)) + skipped(true),
            cancelled: count(&|run| is_own_end(run) && !is_dropped(run) && run.state() == Some(RunState::Cancelled)),
            failed: count(&|run| run.is_listed() && has_failed(run) && !account.is_stopped_on_purpose(run.started.run)),
            worst_lateness_ms: runs().filter_map(|run| account.fire_lateness(run)).max(),
            worst_arrival_lateness_ms: runs().filter_map(|run| Some(account.arrival_lateness(run)?.1)).max(),
            falls_behind: is_slowing && took.len() as u64 + count(&is_dropped) > 3,
            judged_by: others.into_iter().chain([Judges::Outside]).collect(),
            waiting: account.waiting().filter(|(run, _)| task.runs.contains(run)).map(|(_, why)| why.into()).collect(),
        }
    }
}

/// Adds the lines of another simulation to those of the same names, and keeps all in the order of their names.
pub fn merge(lines: &mut Vec<TaskLine>, others: impl IntoIterator<Item = TaskLine>) {
    lines.sort_by(|a, b| a.name.cmp(&b.name));
    for other in others {
        let line = match lines.binary_search_by(|line| line.name.cmp(&other.name)) {
            Ok(index) => &mut lines[index],
            Err(index) => {
                lines.insert(index, other);
                continue;
            }
        };
        line.due += other.due;
        line.fired += other.fired;
        line.fired_by_events += other.fired_by_events;
        line.arrived += other.arrived;
        line.repeated += other.repeated;
        line.skipped += other.skipped;
        line.missed += other.missed;
        line.failed += other.failed;
        line.cancelled += other.cancelled;
        line.worst_lateness_ms = line.worst_lateness_ms.max(other.worst_lateness_ms);
        line.worst_arrival_lateness_ms = line.worst_arrival_lateness_ms.max(other.worst_arrival_lateness_ms);
        line.falls_behind |= other.falls_behind;
        line.judged_by.extend(other.judged_by);
        line.waiting.extend(other.waiting);
    }
}

/// Returns a phrase for each task that never ran.
pub fn never_ran(lines: &[TaskLine]) -> impl Iterator<Item = String> {
    lines.iter().filter(|line| line.fired == 0).map(|line| format!("task {:?} never ran", line.name))
}

/// Renders the lines as a table, or as nothing if there are none.
pub fn table(lines: &[TaskLine]) -> String {
    let Some(width) = lines.iter().map(|line| line.name.chars().count().max(4)).max() else { return String::new() };
    let mut out = format!(
        "  {:width$}    due  fired  arrived  repeated  skipped  missed  failed  cancelled  fired late  arrived late  \
         judged by\n",
        "task"
    );
    let late = |ms: Option<i64>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
    for line in lines {
        let TaskLine { due, fired, arrived, repeated, skipped, missed, failed, cancelled, .. } = line;
        let name = sanitize(&line.name, false);
        let fire = late(line.worst_lateness_ms);
        let arrival = late(line.worst_arrival_lateness_ms);
        let judges: Vec<String> = line.judged_by.iter().map(|judges| format!("{judges:?}").to_lowercase()).collect();
        let judges = if *fired == 0 { "NEVER RAN".to_owned() } else { judges.join(", ") };
        // Writing to a string does not fail.
        let _ = writeln!(
            out,
            "  {name:width$}  {due:5}  {fired:5}  {arrived:7}  {repeated:8}  {skipped:7}  {missed:6}  {failed:6}  \
             {cancelled:9}  {fire:>10}  {arrival:>12}  {judges}"
        );
    }
    for line in lines {
        for why in line.waiting.iter().take(3) {
            let _ = writeln!(out, "  A run of {:?} still waits: {}", line.name, sanitize(why, false));
        }
    }
    out
}

impl JobOutcome {
    pub fn all(account: &Account) -> Vec<Self> {
        let mut left_done = account.left_done();
        let outcome = |(run, job): (_, &&Job)| {
            let stops_at = job.stops_at()?.clone();
            let is_reached = account.stopped.contains(stops_at.as_str());
            let task = job.task.clone();
            let left_done = left_done.remove(run).unwrap_or_default();
            Some(Self { task, stops_at, is_cancelled: job.fail.is_none(), is_reached, left_done })
        };
        account.jobs.iter().filter_map(outcome).collect()
    }
}
