//! How the index is built: event by event.

use std::collections::BTreeMap;
use std::ops::Range;

use campanile_model::{NodeId, RunId};

use super::{At, Delivered, EntryFact, Facts, FenceFact, Operation, Shown, WrongClocks};
use crate::history::{Action, Event, FinalRead, NodeEvent, Outcome};
use crate::invariants::operations;
use crate::invariants::spans::Span;
use crate::plan::Fault;

impl<'h> Facts<'h> {
    pub(super) fn take(&mut self, t: u64, event: &'h Event, building: &mut Building) {
        match event {
            Event::Invoke { op, node, action, .. } => {
                let (parts, from) = (operations::parts(action), self.operations.len());
                building.operations.insert(*op, from..from + parts.len());
                let (id, node) = (*op, *node);
                let asked = parts.iter().map(|action| Operation { id, node, action, invoked: t, returned: None });
                self.operations.extend(asked);
            }
            Event::Return { op, outcome } => {
                for (line, place) in building.operations.get(op).cloned().into_iter().flatten().enumerate() {
                    self.operations[place].returned = operations::part(outcome, line).map(|outcome| (t, outcome));
                }
            }
            Event::Entry { index, term, time } => {
                let fact = EntryFact { t, index: *index, term: *term, time: *time };
                self.entries.push(fact);
                self.entry_of.entry(*index).or_insert(fact);
            }
            Event::Task(row) => self.tasks.entry(row.task).or_default().rows.push(At { t, it: row }),
            Event::Run(row) => self.runs.entry(row.run).or_default().rows.push(At { t, it: row }),
            Event::NodeRow { index, node, incarnation, fence, up } => {
                let fact = FenceFact { t, index: *index, incarnation: *incarnation, fence: *fence, up: *up };
                self.fences.entry(*node).or_default().push(fact);
            }
            Event::Apply { node, index, hash } => {
                self.show(t, *node, Shown::Apply { index: *index, hash: *hash });
            }
            Event::Digest { node, index, digest } => self.show(t, *node, Shown::Digest { index: *index, digest }),
            Event::Raft(state) => self.show(t, state.node, Shown::Raft(state)),
            Event::Deliver(delivery) => {
                let run = self.runs.entry(delivery.run).or_default();
                building.deliveries.insert(delivery.delivery, (delivery.run, run.deliveries.len()));
                run.deliveries.push(Delivered { t, it: delivery, answer: None, retry_after: None, reset: None });
            }
            Event::Answer { delivery, status, retry_after } => {
                if let Some((run, place)) = building.deliveries.get(delivery)
                    && let Some(run) = self.runs.get_mut(run)
                {
                    run.deliveries[*place].answer = Some((t, *status));
                    run.deliveries[*place].retry_after = retry_after.as_deref();
                }
            }
            Event::FaultBegins { id, planned, nodes } => {
                building.faults.insert(*id, (t, planned.fault.name()));
                let fault = &planned.fault;
                if matches!(fault, Fault::ClockJump { .. } | Fault::ClockDrift { .. } | Fault::ClockFreeze { .. }) {
                    building.clocks.insert(*id, self.wrong_clocks.len());
                    self.wrong_clocks.push(WrongClocks { nodes, fault, begun: t, ended: u64::MAX });
                }
            }
            Event::FaultEnds { id } => {
                if let Some(place) = building.clocks.get(id) {
                    self.wrong_clocks[*place].ended = t;
                }
                if let Some((from, name)) = building.faults.remove(id) {
                    self.trouble(name, Span { from, to: t });
                }
            }
            Event::Node { node, what } => self.take_node(t, *node, what, building),
            Event::Healed { .. } => self.healed = Some(t),
            Event::Converged => self.converged = Some(t),
            Event::Closing => self.closing = Some(t),
            Event::FinalTask { task } => {
                self.has_final = true;
                self.tasks.entry(task.id).or_default().in_the_end = Some(task);
                self.specs.insert((task.id, task.version), &task.spec);
            }
            Event::FinalRun { run } => {
                self.has_final = true;
                let t = self.final_begun.unwrap_or(t);
                self.runs.entry(run.id).or_default().in_the_end = Some(At { t, it: run });
            }
            Event::FinalLedger { ledger } => {
                self.has_final = true;
                let t = self.final_begun.unwrap_or(t);
                self.tasks.entry(ledger.task_id).or_default().ledger = Some(At { t, it: ledger });
            }
            Event::FinalState { read: FinalRead::Begun, .. } => self.final_begun = Some(t),
            Event::FinalState { read, .. } => self.final_read = Some((t, read)),
            Event::Reset { delivery } => {
                if let Some((run, place)) = building.deliveries.get(delivery)
                    && let Some(run) = self.runs.get_mut(run)
                {
                    run.deliveries[*place].reset = Some(t);
                }
            }
            Event::NotSent { .. }
            | Event::Ask { .. }
            | Event::Told { .. }
            | Event::GaveUp { .. }
            | Event::Members(_)
            | Event::Stray { .. }
            | Event::Untold { .. }
            | Event::Emptied(_)
            | Event::Neighbour { .. }
            | Event::Work(_)
            | Event::Access(_)
            | Event::Links { .. }
            | Event::Rows(_)
            | Event::Lapse { .. }
            | Event::Lease { .. }
            | Event::Bound { .. }
            | Event::Commanded { .. }
            | Event::Unmet { .. }
            | Event::Met { .. }
            | Event::Sometimes { .. }
            | Event::Message { .. } => {}
        }
    }

    fn take_node(&mut self, t: u64, node: NodeId, what: &NodeEvent, building: &mut Building) {
        match what {
            NodeEvent::Started | NodeEvent::Resumed => {
                if let Some(from) = building.down.remove(&node) {
                    self.nodes_trouble(Span { from, to: t });
                }
            }
            NodeEvent::Killed | NodeEvent::PowerCut | NodeEvent::Stopped { .. } | NodeEvent::Paused => {
                building.down.entry(node).or_insert(t);
            }
            NodeEvent::Broke { .. } | NodeEvent::Leads { .. } => {}
        }
        // A paused process goes on with all it knew.
        let lives =
            matches!(what, NodeEvent::Paused | NodeEvent::Resumed | NodeEvent::Broke { .. } | NodeEvent::Leads { .. });
        if !lives {
            self.show(t, node, Shown::Life);
        }
    }

    fn show(&mut self, t: u64, node: NodeId, it: Shown<'h>) {
        self.replicas.entry(node).or_default().push(At { t, it });
    }

    fn nodes_trouble(&mut self, span: Span) {
        self.troubles.add(span);
        self.mishaps.add(span);
    }

    fn trouble(&mut self, fault: &str, span: Span) {
        // An answer now and then that is wrong or late holds up its own run only, and no longer than its timeout.
        if fault == "receiver_moody" {
            return;
        }
        let receiver = fault.starts_with("receiver_");
        if matches!(fault, "add_node" | "remove_node" | "transfer_leader") {
            self.troubles.add(span);
        } else if !receiver {
            self.nodes_trouble(span);
        }
        // Cuts between nodes leave the way to receivers open.
        let link = matches!(fault, "loss" | "delay" | "clog" | "pause" | "clock_drift");
        if receiver || link {
            self.receiver_troubles.add(span);
        }
        if link {
            self.link_troubles.add(span);
        }
    }

    pub(super) fn finish(&mut self, building: Building) {
        // What has not ended lasts; but once a quorum is healed, what still is broken is no excuse.
        let end = self.healed.unwrap_or(u64::MAX);
        for (from, name) in building.faults.values() {
            self.trouble(name, Span { from: *from, to: end });
        }
        for from in building.down.values() {
            self.nodes_trouble(Span { from: *from, to: end });
        }
        for troubles in [&mut self.troubles, &mut self.mishaps] {
            if let Some(healed) = self.healed {
                troubles.end_by(healed);
            }
            troubles.settle();
        }
        self.receiver_troubles.settle();
        self.link_troubles.settle();
        // The log's order is the truth, whatever the order in which it was seen.
        for run in self.runs.values_mut() {
            run.rows.sort_by_key(|row| row.it.index);
        }
        for task in self.tasks.values_mut() {
            task.rows.sort_by_key(|row| row.it.index);
        }
        for rows in self.fences.values_mut() {
            rows.sort_by_key(|row| row.index);
        }
        for operation in self.operations.iter().filter(|operation| operation.may_have_happened()) {
            if let Action::RetryNow { run } = operation.action
                && let Some(run) = self.runs.get_mut(run)
            {
                run.hurried.push(*operation);
            }
        }
        for operation in &self.operations {
            match (operation.action, operation.acknowledged()) {
                (Action::Put { spec, .. }, Some((_, Outcome::Written { task }))) => {
                    // The definition in its writer's words: what is read has its secret hidden.
                    self.specs.insert((task.id, task.version), spec);
                }
                (_, Some((_, Outcome::Read { task }))) => {
                    self.specs.entry((task.id, task.version)).or_insert(&task.spec);
                }
                (_, Some((_, Outcome::Tasks { items, .. }))) => {
                    for task in items {
                        self.specs.entry((task.id, task.version)).or_insert(&task.spec);
                    }
                }
                _ => {}
            }
        }
    }
}

/// What is open while a history is read.
#[derive(Default)]
pub(super) struct Building {
    /// Places of a request's parts.
    operations: BTreeMap<u64, Range<usize>>,
    deliveries: BTreeMap<u64, (RunId, usize)>,
    faults: BTreeMap<usize, (u64, &'static str)>,
    /// Places of clocks' faults.
    clocks: BTreeMap<usize, usize>,
    down: BTreeMap<NodeId, u64>,
}
