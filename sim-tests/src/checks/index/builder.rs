//! Builds the index of a history, one event at a time.

use std::collections::BTreeMap;
use std::ops::Range;

use campanile_model::{NodeId, RunId};

use super::{At, Delivered, EntryFact, Facts, FenceFact, Operation, ReplicaEvent};
use crate::checks::operations;
use crate::checks::spans::Span;
use crate::history::{Action, Event, FinalRead, NodeEvent, Outcome};

impl<'h> Facts<'h> {
    pub(super) fn add_event(&mut self, t: u64, event: &'h Event, builder: &mut IndexBuilder) {
        match event {
            Event::Invoke { op, node, action, .. } => {
                let parts = operations::batch_items(action);
                let from = self.operations.len();
                builder.operations.insert(*op, from..from + parts.len());
                let id = *op;
                let node = *node;
                let items = parts.iter().map(|action| Operation { id, node, action, invoked: t, returned: None });
                self.operations.extend(items);
            }
            Event::Return { op, outcome } => {
                for (item, position) in builder.operations.get(op).cloned().into_iter().flatten().enumerate() {
                    self.operations[position].returned =
                        operations::item_outcome(outcome, item).map(|outcome| (t, outcome));
                }
            }
            Event::Entry { index, term, time } => {
                let fact = EntryFact { t, index: *index, term: *term, time: *time };
                self.entries.push(fact);
                self.entry_of.entry(*index).or_insert(fact);
            }
            Event::Task(row) => self.tasks.entry(row.task).or_default().rows.push(At { t, value: row }),
            Event::Run(row) => self.runs.entry(row.run).or_default().rows.push(At { t, value: row }),
            Event::NodeRow { index, node, incarnation, fence, up } => {
                let fact = FenceFact { t, index: *index, incarnation: *incarnation, fence: *fence, up: *up };
                self.fences.entry(*node).or_default().push(fact);
            }
            Event::Apply { node, index, hash } => {
                self.add_replica_event(t, *node, ReplicaEvent::Apply { index: *index, hash: *hash });
            }
            Event::Digest { node, index, digest } => {
                self.add_replica_event(t, *node, ReplicaEvent::Digest { index: *index, digest })
            }
            Event::Raft(state) => self.add_replica_event(t, state.node, ReplicaEvent::Raft(state)),
            Event::Deliver(delivery) => {
                let run = self.runs.entry(delivery.run).or_default();
                builder.deliveries.insert(delivery.delivery, (delivery.run, run.deliveries.len()));
                run.deliveries.push(Delivered { t, event: delivery, answer: None, retry_after: None, reset: None });
            }
            Event::Answer { delivery, status, retry_after } => {
                if let Some((run, position)) = builder.deliveries.get(delivery)
                    && let Some(run) = self.runs.get_mut(run)
                {
                    run.deliveries[*position].answer = Some((t, *status));
                    run.deliveries[*position].retry_after = retry_after.as_deref();
                }
            }
            Event::FaultBegins { id, planned, .. } => {
                builder.faults.insert(*id, (t, planned.fault.name()));
            }
            Event::FaultEnds { id } => {
                if let Some((from, name)) = builder.faults.remove(id) {
                    self.add_fault(name, Span { from, to: t });
                }
            }
            Event::Node { node, what } => self.add_node_event(t, *node, what, builder),
            Event::Healed { .. } => self.healed = Some(t),
            Event::Converged => self.converged = Some(t),
            Event::FinalPhase => self.final_phase = Some(t),
            Event::FinalTask { task } => {
                self.has_final = true;
                self.tasks.entry(task.id).or_default().final_view = Some(task);
                self.specs.insert((task.id, task.version), &task.spec);
            }
            Event::FinalRun { run } => {
                self.has_final = true;
                let t = self.final_begun.unwrap_or(t);
                self.runs.entry(run.id).or_default().final_view = Some(At { t, value: run });
            }
            Event::FinalLedger { ledger } => {
                self.has_final = true;
                let t = self.final_begun.unwrap_or(t);
                self.tasks.entry(ledger.task_id).or_default().ledger = Some(At { t, value: ledger });
            }
            Event::FinalState { read: FinalRead::Begun, .. } => self.final_begun = Some(t),
            Event::FinalState { read, .. } => self.final_read = Some((t, read)),
            Event::Reset { delivery } => {
                if let Some((run, position)) = builder.deliveries.get(delivery)
                    && let Some(run) = self.runs.get_mut(run)
                {
                    run.deliveries[*position].reset = Some(t);
                }
            }
            Event::NotSent { .. }
            | Event::ChangeRequested { .. }
            | Event::ChangeReturned { .. }
            | Event::ChangeAbandoned { .. }
            | Event::Members(_)
            | Event::Stray { .. }
            | Event::ObservationFailed { .. }
            | Event::NamespaceDeleted(_)
            | Event::UnrecordedRows { .. }
            | Event::Work(_)
            | Event::Access(_)
            | Event::Workflow(_)
            | Event::Calendar(_)
            | Event::Inbox(_)
            | Event::Job(_)
            | Event::Machine(_)
            | Event::Order(_)
            | Event::Restore(_)
            | Event::Definition(_)
            | Event::LevelRaised { .. }
            | Event::Links { .. }
            | Event::Rows(_)
            | Event::Skipped { .. }
            | Event::Lease { .. }
            | Event::Bound { .. }
            | Event::CommandCount { .. }
            | Event::PostconditionFailed { .. }
            | Event::PostconditionsHeld { .. }
            | Event::Guard { .. }
            | Event::Sometimes { .. }
            | Event::Message { .. } => {}
        }
    }

    fn add_node_event(&mut self, t: u64, node: NodeId, what: &NodeEvent, builder: &mut IndexBuilder) {
        match what {
            NodeEvent::Started | NodeEvent::Resumed => {
                if let Some(from) = builder.down.remove(&node) {
                    self.add_failure(Span { from, to: t });
                }
            }
            NodeEvent::Killed | NodeEvent::PowerCut | NodeEvent::Stopped { .. } | NodeEvent::Paused => {
                builder.down.entry(node).or_insert(t);
            }
            NodeEvent::Crashed { .. } | NodeEvent::Leads { .. } => {}
        }
        // A paused process keeps its in-memory state.
        let same_process = matches!(
            what,
            NodeEvent::Paused | NodeEvent::Resumed | NodeEvent::Crashed { .. } | NodeEvent::Leads { .. }
        );
        if !same_process {
            self.add_replica_event(t, node, ReplicaEvent::StartOrStop);
        }
    }

    fn add_replica_event(&mut self, t: u64, node: NodeId, value: ReplicaEvent<'h>) {
        self.replicas.entry(node).or_default().push(At { t, value });
    }

    fn add_failure(&mut self, span: Span) {
        self.disruptions.add(span);
        self.failures.add(span);
    }

    fn add_fault(&mut self, fault: &str, span: Span) {
        // An occasional wrong or late response delays only its own run, and by at most its timeout.
        if fault == "receiver_flaky" {
            return;
        }
        let receiver = fault.starts_with("receiver_");
        if matches!(fault, "add_node" | "remove_node" | "transfer_leader") {
            self.disruptions.add(span);
        } else if !receiver {
            self.add_failure(span);
        }
        // Partitions between nodes do not affect receivers.
        let link = matches!(fault, "loss" | "delay" | "clog" | "pause" | "clock_drift");
        if receiver || link {
            self.receiver_faults.add(span);
        }
        if link {
            self.link_faults.add(span);
        }
    }

    pub(super) fn finish(&mut self, builder: IndexBuilder) {
        // A fault without an end lasts until a quorum is healed. After that it excuses nothing.
        let end = self.healed.unwrap_or(u64::MAX);
        for (from, name) in builder.faults.values() {
            self.add_fault(name, Span { from: *from, to: end });
        }
        for from in builder.down.values() {
            self.add_failure(Span { from: *from, to: end });
        }
        for spans in [&mut self.disruptions, &mut self.failures] {
            if let Some(healed) = self.healed {
                spans.truncate_at(healed);
            }
            spans.normalize();
        }
        self.receiver_faults.normalize();
        self.link_faults.normalize();
        // Rows may be observed out of order, so sort them by log index.
        for run in self.runs.values_mut() {
            run.rows.sort_by_key(|row| row.value.index);
        }
        for task in self.tasks.values_mut() {
            task.rows.sort_by_key(|row| row.value.index);
        }
        for rows in self.fences.values_mut() {
            rows.sort_by_key(|row| row.index);
        }
        for operation in self.operations.iter().filter(|operation| operation.may_have_happened()) {
            if let Action::RetryNow { run } = operation.action
                && let Some(run) = self.runs.get_mut(run)
            {
                run.retry_now_requests.push(*operation);
            }
        }
        for operation in &self.operations {
            match (operation.action, operation.acknowledged()) {
                (Action::Put { spec, .. }, Some((_, Outcome::Written { task }))) => {
                    // Prefer the definition as it was written, because reads redact secrets.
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

/// The pending requests, deliveries and faults while a history is being indexed.
#[derive(Default)]
pub(super) struct IndexBuilder {
    /// The positions of each request's items in `Facts::operations`.
    operations: BTreeMap<u64, Range<usize>>,
    deliveries: BTreeMap<u64, (RunId, usize)>,
    faults: BTreeMap<usize, (u64, &'static str)>,
    down: BTreeMap<NodeId, u64>,
}
