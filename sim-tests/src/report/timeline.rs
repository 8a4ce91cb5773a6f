//! The data that the HTML page draws: a lane per node, a band per fault and a tick per event. Times are in microseconds
//! since the start.

use std::collections::BTreeMap;

use campanile_model::{Kind, NodeId, RunId, RunState, TaskId};
use serde::Serialize;

use super::Summary;
use super::node_lanes::{NodeLane, node_lanes};
use super::offences::Offences;
use super::work_lanes::{WorkLane, work_lanes};
use crate::checks::Account;
use crate::expectations::{fires, lateness_ms};
use crate::history::{Action, ChangeOutcome, ClockStep, Event, FaultPeriod, History, Outcome};
use crate::verdict::Violation;

/// Messages are drawn for this many microseconds before and after the first violation.
const MESSAGE_WINDOW: u64 = 3_000_000;
/// The maximum number of messages drawn. More would be unreadable.
const MAX_MESSAGES: usize = 5000;

#[derive(Serialize)]
pub struct Timeline<'h> {
    held: bool,
    scenario: &'h str,
    seed: Option<u64>,
    planted: Option<&'h str>,
    replay: Option<&'h str>,
    end: u64,
    epoch_ms: i64,
    clock_steps: &'h [ClockStep],
    bound_ms: i64,
    violations: Vec<&'h Violation>,
    nodes: Vec<NodeLane>,
    faults: Vec<Band>,
    /// Task names. Fires and lapses refer to a task by its index here.
    tasks: Vec<String>,
    fires: Vec<Fire>,
    lapses: Vec<Lapse>,
    work: Vec<WorkLane>,
    deliveries: Vec<DeliveryTick>,
    operations: Vec<Operation>,
    messages: Vec<Message<'h>>,
    healed: Vec<u64>,
    converged: Vec<u64>,
}

/// The period during which a fault was active.
#[derive(Serialize)]
struct Band {
    name: &'static str,
    from: u64,
    to: u64,
    nodes: Vec<NodeId>,
    /// The fault as it was planned.
    detail: String,
}

#[derive(Serialize)]
struct Fire {
    t: u64,
    task: usize,
    late_ms: i64,
    run: RunId,
    occurrence: String,
    node: NodeId,
    /// The run's last state in the history.
    state: &'static str,
    attempts: u32,
    /// Whether a violation is about this fire.
    offends: bool,
}

/// Occurrences that did not fire.
#[derive(Serialize)]
struct Lapse {
    t: u64,
    task: usize,
    count: u64,
    reason: String,
    missed: bool,
}

#[derive(Serialize)]
struct DeliveryTick {
    t: u64,
    node: NodeId,
    run: RunId,
    attempt: u32,
    status: Option<u16>,
    /// Whether the run had arrived before, and was not refused then.
    repeats: bool,
    offends: bool,
}

#[derive(Serialize)]
struct Operation {
    t: u64,
    to: u64,
    node: NodeId,
    what: String,
    /// `done`, `refused`, `unavailable` for a refusal with a 5xx status, or `unknown`.
    outcome: &'static str,
}

#[derive(Serialize)]
struct Message<'h> {
    t: u64,
    from: NodeId,
    to: NodeId,
    what: &'h str,
    dropped: bool,
}

impl<'h> Timeline<'h> {
    pub fn new(history: &'h History, summary: &'h Summary) -> Self {
        let end = history.end().max(1);
        let mut violations: Vec<&Violation> = summary.violations().collect();
        violations.sort_by_key(|violation| violation.t);
        let offences = Offences::new(&violations);
        let account = Account::new(history);
        let names = task_names(history);
        let task_index: BTreeMap<TaskId, usize> = names.keys().copied().zip(0..).collect();
        let mut timeline = Self {
            held: summary.held,
            scenario: &summary.scenario,
            seed: summary.seed,
            planted: summary.planted.as_deref(),
            replay: summary.facts.replay.as_deref(),
            end,
            epoch_ms: history.header.epoch_ms,
            bound_ms: history.header.lateness_bound_ms,
            nodes: node_lanes(history, end),
            faults: history.fault_periods().into_iter().map(band).collect(),
            tasks: names.into_values().collect(),
            fires: fire_ticks(history, &task_index, &offences),
            lapses: Vec::new(),
            work: work_lanes(&account, &offences),
            clock_steps: &history.header.clock_steps,
            deliveries: Vec::new(),
            operations: operations(history, end),
            messages: messages(history, violations.first().map(|first| first.t)),
            healed: Vec::new(),
            converged: Vec::new(),
            violations,
        };
        let mut delivery_index = BTreeMap::new();
        for timed in &history.events {
            let t = timed.t;
            match &timed.event {
                Event::Skipped { task, count, reason, .. } => timeline.lapses.push(Lapse {
                    t,
                    task: task_index.get(task).copied().unwrap_or_default(),
                    count: *count,
                    reason: format!("{reason:?}"),
                    missed: reason.kind() == Kind::Missed,
                }),
                Event::Deliver(delivery) => {
                    delivery_index.insert(delivery.delivery, timeline.deliveries.len());
                    timeline.deliveries.push(DeliveryTick {
                        t,
                        node: delivery.node,
                        run: delivery.run,
                        attempt: delivery.attempt,
                        status: None,
                        repeats: account.repeats_of(delivery.run).any(|arrival| arrival.t == t),
                        offends: offences.name(t, delivery.run),
                    });
                }
                Event::Answer { delivery, status, .. } => {
                    if let Some(delivered) = delivery_index.get(delivery) {
                        timeline.deliveries[*delivered].status = Some(*status);
                    }
                }
                Event::Healed { .. } => timeline.healed.push(t),
                Event::Converged => timeline.converged.push(t),
                _ => {}
            }
        }
        timeline
    }
}

/// Returns every task in the history with its name, or with its id if the history has no name for it.
fn task_names(history: &History) -> BTreeMap<TaskId, String> {
    let mut names: BTreeMap<TaskId, String> = BTreeMap::new();
    for timed in &history.events {
        let (task, name) = match &timed.event {
            Event::Task(row) => (row.task, Some(&row.name)),
            Event::FinalTask { task } => (task.id, Some(&task.name)),
            Event::Run(row) => (row.occurrence.task, None),
            Event::FinalRun { run } => (run.task_id, run.task.as_ref()),
            Event::Skipped { task, .. } => (*task, None),
            _ => continue,
        };
        let known = names.entry(task).or_default();
        if let Some(name) = name.filter(|_| known.is_empty()) {
            known.clone_from(name);
        }
    }
    for (task, name) in names.iter_mut().filter(|(_, name)| name.is_empty()) {
        *name = task.to_string();
    }
    names
}

fn fire_ticks(history: &History, task_index: &BTreeMap<TaskId, usize>, offences: &Offences) -> Vec<Fire> {
    let mut last: BTreeMap<RunId, (RunState, u32)> = BTreeMap::new();
    for timed in &history.events {
        match &timed.event {
            Event::Run(row) => _ = last.insert(row.run, (row.state, row.attempt)),
            Event::FinalRun { run } => _ = last.insert(run.id, (run.state, run.attempt)),
            _ => {}
        }
    }
    let tick = |(t, row): (u64, crate::history::RunRow)| {
        let (state, attempts) = last.get(&row.run).copied().unwrap_or((row.state, row.attempt));
        Fire {
            t,
            task: task_index.get(&row.occurrence.task).copied().unwrap_or_default(),
            late_ms: lateness_ms(history, t, &row),
            run: row.run,
            occurrence: row.occurrence.to_string(),
            node: row.owner,
            state: state.as_str(),
            attempts,
            offends: offences.name(t, row.run) || offences.name(t, row.occurrence),
        }
    };
    fires(history).into_iter().map(tick).collect()
}

fn band(fault: FaultPeriod) -> Band {
    let FaultPeriod { planned, nodes, from, to } = fault;
    let detail = serde_json::to_string(planned).unwrap_or_default();
    Band { name: planned.fault.name(), from, to, nodes: nodes.to_vec(), detail }
}

fn operations(history: &History, end: u64) -> Vec<Operation> {
    let mut operations: Vec<Operation> = Vec::new();
    let mut open: BTreeMap<u64, usize> = BTreeMap::new();
    let mut operator_calls: BTreeMap<u64, usize> = BTreeMap::new();
    for timed in &history.events {
        match &timed.event {
            Event::Invoke { op, client, node, action } => {
                open.insert(*op, operations.len());
                let what = format!("client {client}: {}", describe_action(action));
                operations.push(Operation { t: timed.t, to: end, node: *node, what, outcome: "unknown" });
            }
            Event::Return { op, outcome } => {
                if let Some(operation) = open.remove(op).map(|index| &mut operations[index]) {
                    operation.to = timed.t;
                    match outcome {
                        Outcome::Refused { status, code } => {
                            operation.outcome = if (400..500).contains(status) { "refused" } else { "unavailable" };
                            operation.what += &format!(" → {status} {code}");
                        }
                        Outcome::Unknown { reason } => operation.what += &format!(" → unknown: {reason}"),
                        _ => operation.outcome = "done",
                    }
                }
            }
            Event::NotSent { client, node, action, reason } => {
                let what = format!("client {client}: {} → not sent: {reason}", describe_action(action));
                operations.push(Operation { t: timed.t, to: timed.t, node: *node, what, outcome: "unknown" });
            }
            Event::ChangeRequested { call, node, request: wanted, .. } => {
                operator_calls.insert(*call, operations.len());
                let what = format!("operator: {wanted}");
                operations.push(Operation { t: timed.t, to: end, node: *node, what, outcome: "unknown" });
            }
            Event::ChangeReturned { call, outcome: answer } => {
                if let Some(operation) = operator_calls.remove(call).map(|index| &mut operations[index]) {
                    operation.to = timed.t;
                    operation.what += &format!(" → {answer}");
                    operation.outcome = match answer {
                        ChangeOutcome::Done => "done",
                        ChangeOutcome::Refused { .. } => "refused",
                        ChangeOutcome::Unknown { .. } => "unknown",
                    };
                }
            }
            _ => {}
        }
    }
    operations
}

/// Describes a request by its action and its task or run.
fn describe_action(action: &Action) -> String {
    // An action is plain data, so serializing it cannot fail.
    let action = serde_json::to_value(action).unwrap_or_default();
    let subject = action["name"].as_str().or(action["run"].as_str()).unwrap_or_default();
    format!("{} {subject}", action["do"].as_str().unwrap_or_default())
}

/// Returns the messages around the failure, or the first ones if nothing failed.
fn messages(history: &History, failure: Option<u64>) -> Vec<Message<'_>> {
    let window = failure.map_or(0..=u64::MAX, |t| t.saturating_sub(MESSAGE_WINDOW)..=t + MESSAGE_WINDOW);
    let messages = history.events.iter().filter(|timed| window.contains(&timed.t)).filter_map(|timed| {
        let Event::Message { from, to, what, dropped } = &timed.event else { return None };
        Some(Message { t: timed.t, from: *from, to: *to, what, dropped: *dropped })
    });
    messages.take(MAX_MESSAGES).collect()
}
