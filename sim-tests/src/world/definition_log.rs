//! Records what the log does to a scenario's own tasks and their runs.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{CALLBACK_LABEL, Origin, Run, RunId, TaskId, TaskState, TaskStatus};
use campanile_seam::sim::{Applied, Detail, Row};
use campanile_store::schema::{RUNS, run_key};

use crate::history::{CreatedTask, DefinitionEvent, Event, Owner, RunCause, StartedRun};
use crate::scenario::Scenario;
use crate::scenario::jobs::step_label;
use crate::workload::definitions::{self, StandIns};
use crate::workload::recorder::Recorder;
use crate::workload::workflows;

pub struct DefinitionLog {
    /// The owner of each of the scenario's tasks, by namespace and name.
    owners: BTreeMap<(String, String), Owner>,
    stand_ins: StandIns,
    /// The version and status of each task that is followed, including the unnamed ones for parts and callbacks.
    tasks: BTreeMap<TaskId, (u32, TaskStatus)>,
    /// The tasks of the definitions.
    defined: BTreeSet<TaskId>,
    callbacks: BTreeMap<TaskId, RunId>,
    started: BTreeSet<RunId>,
    ended: BTreeSet<RunId>,
    /// The stored, finished runs of `target` steps, by the keys of their rows.
    step_runs: BTreeMap<Vec<u8>, RunId>,
}

impl DefinitionLog {
    /// Returns `None` if the scenario has no tasks of its own. `namespace` is that of the clients.
    pub fn new(scenario: &Scenario, namespace: &str, stand_ins: StandIns) -> Option<Self> {
        let own = |namespace: &str, name: &String, owner| ((namespace.to_owned(), name.clone()), owner);
        let workload = &scenario.workload;
        let owners: BTreeMap<_, _> = (workload.tasks.keys().map(|name| own(namespace, name, Owner::Clients)))
            .chain(workload.definitions.tasks.keys().map(|name| own(definitions::NAMESPACE, name, Owner::Definitions)))
            .chain(workload.workflows.keys().map(|name| own(workflows::NAMESPACE, name, Owner::Workflows)))
            .collect();
        (!owners.is_empty()).then_some(Self {
            owners,
            stand_ins,
            tasks: BTreeMap::new(),
            defined: BTreeSet::new(),
            callbacks: BTreeMap::new(),
            started: BTreeSet::new(),
            ended: BTreeSet::new(),
            step_runs: BTreeMap::new(),
        })
    }

    pub fn record_changes(&mut self, recorder: &Recorder, applied: &Applied<'_>) {
        let mut events = Vec::new();
        for row in &applied.rows {
            let Row::Task(task) = row else { continue };
            events.extend(self.task_change(task, applied));
        }
        for row in &applied.rows {
            match row {
                Row::Run(run) if self.tasks.contains_key(&run.task) => self.add_run_changes(run, &mut events),
                Row::Lapse(lapse) if self.tasks.contains_key(&lapse.task) && lapse.version == 1 => {
                    let task = lapse.task;
                    let first = lapse.first;
                    let last = lapse.last;
                    let count = lapse.count;
                    let reason = lapse.reason;
                    events.push(DefinitionEvent::Skipped { task, first, last, count, reason });
                }
                Row::Detail(Detail::Stored(family, key, None)) if *family == RUNS.name => {
                    let index = applied.index;
                    events.extend(self.step_runs.remove(key).map(|run| DefinitionEvent::StepRemoved { index, run }));
                }
                _ => {}
            }
        }
        events.into_iter().for_each(|event| recorder.record(Event::Definition(event)));
    }

    fn task_change(&mut self, row: &TaskState, applied: &Applied<'_>) -> Option<DefinitionEvent> {
        let task = row.id;
        let state = (row.version, row.status);
        if let Some(before) = self.tasks.get_mut(&task) {
            let has_changed = std::mem::replace(before, state) != state && row.status != TaskStatus::Finished;
            return (has_changed && !row.name.is_empty()).then_some(DefinitionEvent::Changed { task });
        }
        let owner = self.owners.get(&(row.namespace.clone(), row.name.clone())).copied();
        if owner.is_none() && row.namespace != definitions::NAMESPACE {
            return None;
        }
        self.tasks.insert(task, state);
        self.defined.extend((owner == Some(Owner::Definitions)).then_some(task));
        let spec = applied.rows.iter().find_map(|row| match row {
            Row::Detail(Detail::Spec(other, _, spec)) if *other == task => Some(spec),
            _ => None,
        })?;
        self.callbacks.extend(spec.labels.get(CALLBACK_LABEL).and_then(|run| Some((task, run.parse().ok()?))));
        let name = row.name.clone();
        let namespace = row.namespace.clone();
        let spec = (**spec).clone();
        let created =
            CreatedTask { task, name, namespace, owner: owner?, status: row.status, at: row.created_at, spec };
        Some(DefinitionEvent::Created(Box::new(created)))
    }

    fn add_run_changes(&mut self, row: &Run, events: &mut Vec<DefinitionEvent>) {
        let run = row.id;
        if self.started.insert(run) {
            if let Some(link) = row.step().filter(|link| row.target_kind() == "publish" && !link.key.is_undo()) {
                self.stand_ins.note_step(run, step_label(&link.workflow, &link.step));
            }
            let occurrence = row.occurrence();
            let cause = self.cause(row);
            let is_parent = row.is_parent();
            let version = row.version;
            let due_at = row.due_at;
            let retry_of = row.retry_of;
            let started = StartedRun { run, occurrence, version, due_at, cause, is_parent, retry_of };
            events.push(DefinitionEvent::Started(Box::new(started)));
        }
        if row.state.is_finished() && self.ended.insert(run) {
            self.step_runs.extend(row.owned_step().map(|_| (run_key(run).to_vec(), run)));
            if row.owned_step().is_none() && row.part().is_none() && self.defined.contains(&row.task) {
                self.stand_ins.note_end(row.task, run);
            }
            let error = row.details.error.as_ref().or(row.attempts.last().map(|last| &last.error));
            events.push(DefinitionEvent::Ended { run, state: row.state, error: error.cloned().unwrap_or_default() });
        } else if row.retry_at.is_some() {
            events.push(DefinitionEvent::Delayed { run });
        }
    }

    fn cause(&self, run: &Run) -> RunCause {
        let part = run.part().map(|part| RunCause::PartOf(part.of));
        let callback = || self.callbacks.get(&run.task).map(|of| RunCause::CallbackOf(*of));
        let step = || {
            let link = run.step()?;
            Some(if link.is_owned { RunCause::TargetStep(link.into()) } else { RunCause::TaskStep(link.into()) })
        };
        let successor = || run.flow.as_ref()?.caused_by.map(RunCause::SuccessorOf);
        part.or_else(callback).or_else(step).or_else(successor).unwrap_or(match run.origin {
            Origin::Schedule => RunCause::Schedule,
            Origin::Manual(_) => RunCause::Hand,
            Origin::Event(_) => RunCause::Event,
        })
    }
}
