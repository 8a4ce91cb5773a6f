//! Records what the log does to the tasks and runs of the workflow workload.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Command, Reply, Run, RunId, TaskId, TaskStatus, WorkflowAction};
use campanile_seam::sim::{Applied, Detail, Row};
use campanile_store::schema::{self, RUNS};

use crate::history::{Event, OrderEvent, RunRequest, WorkflowEvent};
use crate::postconditions::advances_workflows;
use crate::workload::recorder::Recorder;
use crate::workload::recovery;
use crate::workload::workflows::NAMESPACE;

#[derive(Default)]
pub struct WorkflowLog {
    /// The workload's tasks that are not deleted.
    tasks: BTreeSet<TaskId>,
    started: BTreeSet<RunId>,
    /// The stored runs of steps that have a `target`, by the keys of their rows.
    step_runs: BTreeMap<Vec<u8>, RunId>,
    /// The same for the finished ones of the recovery workload.
    order_runs: BTreeMap<Vec<u8>, RunId>,
}

impl WorkflowLog {
    /// Records the changes that a log entry made. Requests come first, because steps start after the last command.
    pub fn record_changes(&mut self, recorder: &Recorder, applied: &Applied<'_>) {
        let index = applied.index;
        let mut events = Vec::new();
        let commands = applied.entry.commands.iter().zip(applied.replies);
        events.extend(commands.filter_map(|(command, reply)| accepted_request(command.inner(), reply)));
        for row in &applied.rows {
            let Row::Task(task) = row else { continue };
            if task.namespace == NAMESPACE && task.status != TaskStatus::Deleted {
                self.tasks.insert(task.id);
            } else if self.tasks.remove(&task.id) {
                events.push(WorkflowEvent::Deleted { task: task.id });
            }
        }
        for row in &applied.rows {
            self.order_change(index, row).into_iter().for_each(|event| recorder.record(Event::Order(event)));
            match row {
                Row::Run(run) => events.extend(self.run_changes(index, run)),
                Row::Detail(Detail::Spec(task, version, spec)) if self.tasks.contains(task) => {
                    events.extend(spec.target.workflow().map(|workflow| WorkflowEvent::Defined {
                        task: *task,
                        version: *version,
                        workflow: Box::new(workflow.clone()),
                        has_deadline: spec.deadline.is_some(),
                    }));
                }
                Row::Detail(Detail::Stored(family, key, None)) if *family == RUNS.name => {
                    events.extend(self.step_runs.remove(key).map(|run| WorkflowEvent::StepRemoved { index, run }));
                }
                _ => {}
            }
        }
        if advances_workflows(applied.entry, &applied.rows) {
            events.push(WorkflowEvent::Advanced { index });
        }
        events.into_iter().for_each(|event| recorder.record(Event::Workflow(event)));
    }

    fn order_change(&mut self, index: u64, row: &Row) -> Option<OrderEvent> {
        match row {
            Row::Run(run) if run.state.is_finished() && run.owned_step().is_some() => {
                run.flow.as_ref().filter(|flow| flow.namespace == recovery::NAMESPACE)?;
                self.order_runs.insert(schema::run_key(run.id).to_vec(), run.id);
                Some(OrderEvent::StepEnded { index, run: run.id })
            }
            Row::Detail(Detail::Stored(family, key, None)) if *family == RUNS.name => {
                self.order_runs.remove(key).map(|run| OrderEvent::StepRemoved { index, run })
            }
            _ => None,
        }
    }

    fn run_changes(&mut self, index: u64, row: &Run) -> Vec<WorkflowEvent> {
        let run = row.id;
        let mut events = Vec::new();
        if row.flow.as_ref().is_none_or(|flow| flow.namespace != NAMESPACE) {
            return events;
        }
        if self.started.insert(run) {
            events.push(match row.owned_step() {
                Some(link) => {
                    self.step_runs.insert(schema::run_key(run).to_vec(), run);
                    WorkflowEvent::StepStarted { run, step: link.into() }
                }
                None => {
                    let step = row.step().map(Into::into);
                    WorkflowEvent::WorkflowStarted { run, task: row.task, version: row.version, step }
                }
            });
        }
        events.extend(row.state.is_finished().then_some(WorkflowEvent::Ended { index, run, state: row.state }));
        events
    }
}

fn accepted_request(command: &Command, reply: &Reply) -> Option<WorkflowEvent> {
    let (run, request) = match (command, reply) {
        (_, Reply::Rejected(_)) => return None,
        (Command::CancelRun { namespace, run } | Command::StopRun { namespace, run, .. }, _)
            if namespace == NAMESPACE =>
        {
            (*run, RunRequest::Cancel)
        }
        (Command::Workflow(command), _) => match (command.action.clone(), reply) {
            (WorkflowAction::Pause, _) => (command.run, RunRequest::Pause),
            (WorkflowAction::Resume, _) => (command.run, RunRequest::Resume),
            (WorkflowAction::ForceCancel, _) => (command.run, RunRequest::ForceCancel),
            (
                WorkflowAction::Signal { step, output }
                | WorkflowAction::SignalWithComment { step, output, .. }
                | WorkflowAction::SignalWithKey { step, output, .. },
                _,
            ) => (command.run, RunRequest::Signal { step, output }),
            (WorkflowAction::Retry(retry), Reply::Run(new)) => (new.run, RunRequest::Retry { from: retry.from }),
            (WorkflowAction::Reject { step, .. }, _) => (command.run, RunRequest::Reject { step }),
            (WorkflowAction::Retry(_) | WorkflowAction::Settle(_) | WorkflowAction::FailStep { .. }, _) => return None,
        },
        _ => return None,
    };
    Some(WorkflowEvent::Accepted { run, request })
}
