//! Checks that few log entries change nothing. A component that proposes in a loop breaks no other promise, but wears
//! out every disk.
//!
//! For each calm ten-second window, the checker counts the entries that wrote no row. It compares that with a budget
//! for garbage collection, refused requests and stale timers. The history lacks the rows of workflow steps, so the
//! entries that advance workflow runs have a budget of their own, for the whole history.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::Millis;
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use crate::history::{DefinitionEvent, Event, InboxEvent, OrderEvent, WorkEvent, WorkflowEvent};
use crate::verdict::Finding;

/// The length of a window, in microseconds.
const WINDOW: u64 = 10_000_000;
/// The default interval of garbage collection.
const GC_INTERVAL: Millis = Millis::from_secs(10);
/// Entries allowed for each garbage collection pass: a few steps each for keys, timers and ledgers.
const PER_GC_PASS: u64 = 6;
/// Requests that it takes to delete a namespace with its contents; some find it already gone.
const PER_NAMESPACE_DELETE: u64 = 10;
/// Entries allowed for deleting a task, run or ledger entry of a scenario's definitions. They write no recorded row.
const PER_DELETED_ROW: u64 = 2;
/// Entries allowed for stale timers and similar causes.
const SLACK: u64 = 20;
/// With workers, at most one in this many requests is a duplicate or is refused.
const WORKER_NOOP_RATIO: u64 = 20;
/// After the worker workload ends, deleting its namespace takes this many microseconds, in many small steps that write
/// no recorded row.
const TEARDOWN: u64 = 5_000_000;
/// Entries allowed for each workflow run, step and item. With small bounds, one step takes several.
const PER_STEP: u64 = 10;
/// A run of an order has at most this many steps and items, with those of its children.
const ORDER_STEPS: u64 = 32;
/// The signals, settlements and refused retries that an operator sends for one run of an order.
const PER_ORDER_RUN: u64 = 3;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("idle_log");
    let (mut wrote, mut closed, mut has_workers) = (BTreeSet::new(), None, false);
    // When the deletion of the scenario's definitions or of orders began, and how many entries it may still take.
    let mut deleted_from = u64::MAX;
    let mut deletion_budget = PER_NAMESPACE_DELETE;
    let (mut advanced, mut steps, mut sizes) = (0, 0, BTreeMap::new());
    for timed in &facts.history.events {
        match &timed.event {
            Event::Task(row) => drop(wrote.insert(row.index)),
            Event::Run(row) => drop(wrote.insert(row.index)),
            Event::Skipped { index, .. } | Event::NodeRow { index, .. } | Event::UnrecordedRows { index } => {
                wrote.insert(*index);
            }
            Event::Work(WorkEvent::Finished) => closed = Some(timed.t),
            Event::Definition(DefinitionEvent::Finished) | Event::Order(OrderEvent::Finished) => {
                deleted_from = deleted_from.min(timed.t);
            }
            Event::Work(_) => has_workers = true,
            Event::Workflow(WorkflowEvent::Advanced { index }) => advanced += u64::from(wrote.insert(*index)),
            Event::Workflow(WorkflowEvent::Defined { task, workflow, .. }) => {
                sizes.insert(task, workflow.all_steps().count() as u64);
            }
            Event::Workflow(WorkflowEvent::WorkflowStarted { task, .. }) => steps += 1 + sizes.get(task).unwrap_or(&0),
            Event::Definition(DefinitionEvent::Created(created)) => {
                deletion_budget += PER_DELETED_ROW;
                sizes.insert(&created.task, crate::scenario::jobs::steps_of(&created.spec).count() as u64);
            }
            Event::Definition(DefinitionEvent::Started(run)) => {
                deletion_budget += PER_DELETED_ROW;
                steps += 1 + sizes.get(&run.occurrence.task).unwrap_or(&0)
            }
            Event::Definition(DefinitionEvent::Skipped { .. }) => deletion_budget += PER_DELETED_ROW,
            // The event workload's workflow has two steps.
            Event::Inbox(InboxEvent::WorkflowEnded { .. }) => steps += 3,
            Event::Order(OrderEvent::Ended { .. }) => {
                steps += ORDER_STEPS;
                deletion_budget += ORDER_STEPS;
            }
            Event::Workflow(WorkflowEvent::Read { steps: views, .. }) => {
                steps += views.iter().filter(|view| view.item.is_some()).count() as u64;
            }
            _ => {}
        }
    }
    if advanced > 0 {
        report.check(advanced <= steps * PER_STEP, facts.history.end(), || {
            format!("{advanced} entries advanced {steps} workflow runs, steps and items without changing a run")
        });
    }
    // For each window: entries that wrote nothing, requests that may cause such entries, and entries that wrote a row.
    let mut windows: BTreeMap<u64, (u64, u64, u64)> = BTreeMap::new();
    for entry in &facts.entries {
        let window = windows.entry(entry.t / WINDOW).or_default();
        let count = if wrote.contains(&entry.index) { &mut window.2 } else { &mut window.0 };
        *count += 1;
    }
    for timed in &facts.history.events {
        let requests = match timed.event {
            Event::NamespaceDeleted(_) => PER_NAMESPACE_DELETE,
            Event::Order(OrderEvent::Ended { .. }) => PER_ORDER_RUN,
            Event::Workflow(WorkflowEvent::Accepted { .. }) => 1,
            _ => continue,
        };
        windows.entry(timed.t / WINDOW).or_default().1 += requests;
    }
    for operation in &facts.operations {
        windows.entry(operation.invoked / WINDOW).or_default().1 += 1;
    }
    let every = facts.history.header.time(Bound::GcInterval, GC_INTERVAL).0.max(1) * 1000;
    for (window, (idle, requests, useful)) in windows {
        let (from, to) = (window * WINDOW, (window + 1) * WINDOW);
        if facts.is_calm(from, to) && closed.is_none_or(|t| t >= to || t + TEARDOWN <= from) {
            let refused = if has_workers { useful / WORKER_NOOP_RATIO } else { 0 };
            let budget = (WINDOW / every + 1) * PER_GC_PASS + 2 * requests + SLACK + refused;
            let for_deletion = if to > deleted_from { idle.saturating_sub(budget).min(deletion_budget) } else { 0 };
            deletion_budget -= for_deletion;
            let budget = budget + for_deletion;
            report.check(idle <= budget, to, || {
                format!("{idle} entries changed nothing in ten seconds; at most {budget} are allowed")
            });
        }
    }
    report.finish_if_any("a calm period of ten seconds")
}

#[cfg(test)]
mod tests {
    use campanile_model::TaskId;

    use super::super::testing::*;
    use super::*;
    use crate::plan::Fault;

    const NAME: &str = "idle_log";

    fn entries(script: Script, count: u64) -> Script {
        (0..count).fold(script.at(30_000), |script, nth| script.entry(10 + nth))
    }

    #[test]
    fn no_op_entries_are_limited() {
        let most = 2 * PER_GC_PASS + SLACK;
        accepts(NAME, entries(Script::new(), most));
        refuses(NAME, entries(Script::new(), most + 1));
        accepts(NAME, entries(Script::new().with_bound(Bound::GcInterval, 5000), most + 1));
        let written = entries(Script::new(), most + 1);
        accepts(NAME, written.task(10, 1, 0));
        not_applicable(NAME, entries(Script::new().begin(0, Fault::LeaderInMinority), most + 1));
        not_applicable(NAME, entries(Script::new(), most + 1).work(WorkEvent::Finished));
    }

    #[test]
    fn a_request_about_a_workflow_run_has_a_budget() {
        let paused = WorkflowEvent::Accepted { run: run(5), request: crate::history::RunRequest::Pause };
        let script = |count| entries(Script::new().at(30_000).event(Event::Workflow(paused.clone())), count);
        let most = 2 * PER_GC_PASS + SLACK + 2;
        accepts(NAME, script(most));
        refuses(NAME, script(most + 1));
    }

    #[test]
    fn deleting_the_definitions_has_a_budget() {
        let deleted = || Script::new().event(Event::Definition(DefinitionEvent::Finished));
        let most = 2 * PER_GC_PASS + SLACK + PER_NAMESPACE_DELETE;
        accepts(NAME, entries(deleted(), most));
        refuses(NAME, entries(deleted(), most + 1));
    }

    #[test]
    fn entries_that_advance_workflows_are_limited() {
        let advanced = |count| {
            let started = WorkflowEvent::WorkflowStarted { run: run(5), task: TaskId(7), version: 1, step: None };
            let events = (0..count).map(|index| WorkflowEvent::Advanced { index }).chain([started]);
            events.map(Event::Workflow).fold(Script::new(), Script::event)
        };
        accepts(NAME, advanced(PER_STEP));
        refuses(NAME, advanced(PER_STEP + 1));
    }

    #[test]
    fn workers_raise_the_budget() {
        let busy = || {
            let all = entries(Script::new(), 2 * PER_GC_PASS + SLACK + 1 + WORKER_NOOP_RATIO);
            (0..WORKER_NOOP_RATIO).fold(all, |script, nth| script.task(10 + nth, 1, 0))
        };
        refuses(NAME, busy());
        accepts(NAME, busy().work(WorkEvent::ConcurrencyLimit { queue: "q".into(), concurrency: 1 }));
    }
}
