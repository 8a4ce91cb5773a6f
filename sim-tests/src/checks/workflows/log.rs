//! Indexes the workflow events of a history, and checks each start of a step's run against the log before it.

use std::collections::BTreeMap;

use campanile_model::api::{RunView, StepContext, StepView};
use campanile_model::{Join, RunId, RunState, Step, Workflow};
use serde_json::Value;

use super::value;
use crate::checks::report::Report;
use crate::history::{Event, History, RunRequest, WorkflowEvent};
use crate::scenario::workflows::label;

#[derive(Default)]
pub(super) struct Log<'h> {
    /// The runs of workflows and of their steps.
    pub runs: BTreeMap<RunId, RunFacts<'h>>,
    pub workflows: BTreeMap<RunId, WorkflowFacts<'h>>,
    /// The accepted requests about each workflow run so far.
    requests: BTreeMap<RunId, Vec<&'h RunRequest>>,
}

/// Positions are those of events in the history.
#[derive(Default)]
pub(super) struct RunFacts<'h> {
    pub step: Option<&'h StepContext>,
    pub start: usize,
    pub end: Option<(usize, RunState)>,
    /// The payload that the run had and the output that it has if it succeeds, if they were seen.
    pub data: Option<(Value, Value)>,
}

pub(super) struct WorkflowFacts<'h> {
    pub definition: &'h Workflow,
    pub has_deadline: bool,
    pub only_undoes: bool,
    /// The runs that its steps, items and undos started, by label.
    pub runs: BTreeMap<String, RunId>,
    /// How many runs each step and item has started. `runs` has the last.
    pub starts: BTreeMap<String, u32>,
    /// The runs of undos that began before any step had a run. A retry may finish those first, and need them again.
    first_undos: Vec<RunId>,
    /// Whether a cancel was accepted while one of the `steps` had a live run.
    pub was_interrupted: bool,
    /// Whether the run of one of the `steps` has failed that is not optional.
    has_failure: bool,
    /// Whether one of the `steps` was rejected after they had begun.
    has_rejection: bool,
    /// The first read of the finished run: its time, the run and the steps.
    pub read: Option<(u64, &'h RunView, &'h [StepView])>,
}

impl WorkflowFacts<'_> {
    /// Returns the definition of one of the `steps`, or `None` for an undo or a `finally` step.
    fn main_step(&self, context: &StepContext) -> Option<&Step> {
        self.definition.steps.iter().find(|(name, _)| *name == context.step && !context.undo).map(|(_, step)| step)
    }

    /// Returns the step with `join: first` that needs this one.
    pub fn race_of(&self, name: &str) -> Option<&(String, Step)> {
        let mut races = self.definition.all_steps().filter(|(_, step)| step.join == Join::First);
        races.find(|(_, step)| step.needs.iter().any(|need| need == name))
    }
}

/// Returns how many items of a step may fail.
pub(super) fn tolerated_failures(step: &Step) -> usize {
    step.for_each.as_ref().map_or(0, |for_each| for_each.max_failures as usize)
}

impl<'h> Log<'h> {
    pub fn follow(history: &'h History, report: &mut Report) -> Self {
        let mut log = Self::default();
        let mut definitions = BTreeMap::new();
        for (position, timed) in history.events.iter().enumerate() {
            let (t, Event::Workflow(event)) = (timed.t, &timed.event) else { continue };
            match event {
                WorkflowEvent::Defined { task, version, workflow, has_deadline } => {
                    definitions.insert((task, version), (&**workflow, *has_deadline));
                }
                WorkflowEvent::WorkflowStarted { run, task, version, step } => {
                    // The `recovery` checker judges a child workflow that undoes its results.
                    let undoes_child = step.as_ref().is_some_and(|step| step.undo && !log.has_undo_task(step));
                    if undoes_child {
                        log.runs.insert(*run, RunFacts { step: step.as_ref(), start: position, ..RunFacts::default() });
                    } else {
                        log.start(t, position, *run, step.as_ref(), report);
                    }
                    let Some(&(definition, has_deadline)) = definitions.get(&(task, version)) else {
                        report.violated(t, format!("run {run} has version {version}, which was never written"));
                        continue;
                    };
                    let facts = WorkflowFacts {
                        definition,
                        has_deadline,
                        only_undoes: undoes_child,
                        runs: BTreeMap::new(),
                        starts: BTreeMap::new(),
                        was_interrupted: false,
                        has_failure: false,
                        has_rejection: false,
                        first_undos: Vec::new(),
                        read: None,
                    };
                    log.workflows.insert(*run, facts);
                }
                WorkflowEvent::StepStarted { run, step } => log.start(t, position, *run, Some(step), report),
                WorkflowEvent::Ended { run, state, .. } => log.end(position, *run, *state),
                WorkflowEvent::Accepted { run, request } => log.accept(*run, request),
                WorkflowEvent::Received { run, payload, output, .. } => {
                    let data = (value(payload.as_ref()), value(Some(output)));
                    let is_same =
                        log.runs.get_mut(run).is_some_and(|run| *run.data.get_or_insert(data.clone()) == data);
                    report.check(is_same, t, || format!("run {run} is unknown, or had another payload before"));
                }
                WorkflowEvent::Read { run, steps } => {
                    if let Some((workflow, facts)) = log.workflows.get_mut(&run.id).zip(log.runs.get_mut(&run.id)) {
                        workflow.read.get_or_insert((t, run, steps));
                        let first: Vec<_> = steps.iter().filter_map(|step| step.undone_first.as_ref()?.run).collect();
                        workflow.runs.retain(|_, run| !(first.contains(run) && workflow.first_undos.contains(run)));
                        facts.data = Some((value(run.payload.as_ref()), value(run.output.as_ref())));
                    }
                }
                WorkflowEvent::Deleted { .. } | WorkflowEvent::StepRemoved { .. } | WorkflowEvent::Advanced { .. } => {}
            }
        }
        log
    }

    fn has_undo_task(&self, context: &StepContext) -> bool {
        let mut steps = self.workflows.get(&context.run).into_iter().flat_map(|run| run.definition.all_steps());
        steps.any(|(name, step)| *name == context.step && step.undo.as_ref().is_some_and(|undo| undo.task.is_some()))
    }

    pub fn requests(&self, run: RunId) -> impl DoubleEndedIterator<Item = &'h RunRequest> {
        self.requests.get(&run).into_iter().flatten().copied()
    }

    /// Returns a workflow run and the runs above it.
    pub fn ancestry(&self, run: RunId) -> impl Iterator<Item = RunId> {
        std::iter::successors(Some(run), |run| Some(self.runs.get(run)?.step?.run))
    }

    pub fn is_cancelled(&self, run: RunId) -> bool {
        self.requests(run).any(|request| matches!(request, RunRequest::Cancel | RunRequest::ForceCancel))
    }

    pub fn is_rejected(&self, run: RunId, name: &str) -> bool {
        self.requests(run).any(|request| matches!(request, RunRequest::Reject { step } if step == name))
    }

    /// Returns whether a run is certainly paused. A cancel or a deadline lifts a pause.
    fn is_paused(&self, run: RunId) -> bool {
        let last = self.requests(run).rfind(|request| matches!(request, RunRequest::Pause | RunRequest::Resume));
        let has_deadline = self.workflows.get(&run).is_some_and(|workflow| workflow.has_deadline);
        last == Some(&RunRequest::Pause) && !self.is_cancelled(run) && !has_deadline
    }

    /// Returns the steps, items and undos of a workflow run that have a live run.
    fn live(&self, workflow: &WorkflowFacts<'h>) -> Vec<&'h StepContext> {
        let runs = workflow.runs.values().filter_map(|run| self.runs.get(run));
        runs.filter(|run| run.end.is_none()).filter_map(|run| run.step).collect()
    }

    fn start(&mut self, t: u64, start: usize, run: RunId, step: Option<&'h StepContext>, report: &mut Report) {
        self.runs.insert(run, RunFacts { step, start, ..RunFacts::default() });
        let Some(context) = step else { return };
        let id = context.run;
        let name = label(&context.step, context.item, context.undo);
        let Some(workflow) = self.workflows.get(&id) else {
            return report.violated(t, format!("{name} starts in the unknown run {id}"));
        };
        let step = workflow.definition.all_steps().find(|(name, _)| *name == context.step).map(|(_, step)| step);
        let live = self.live(workflow);
        let is_main = workflow.main_step(context).is_some();
        let has_room = |running: usize, max: Option<u32>| max.is_none_or(|max| running < max as usize);
        let items = live.iter().filter(|other| other.step == context.step).count();
        // A retry may send work in doubt under its old id, and then repeat it. The interpreter checks the doubt.
        let may_be_retry =
            self.ancestry(id).flat_map(|run| self.requests(run)).any(|it| matches!(it, RunRequest::Retry { .. }));
        let repeats = step.is_some_and(|step| step.repeat.is_some() || (may_be_retry && step.undo.is_none()));
        let may_follow = |earlier: &RunId| {
            let end = self.runs.get(earlier).and_then(|run| run.end);
            workflow.first_undos.contains(earlier) || (repeats && matches!(end, Some((_, RunState::Succeeded))))
        };
        for (holds, problem) in [
            (step.is_some(), "although the run's version has no such step"),
            (workflow.runs.get(&name).is_none_or(may_follow), "twice"),
            (self.runs.get(&id).is_some_and(|run| run.end.is_none()), "after the run has ended"),
            (!self.ancestry(id).any(|run| self.is_paused(run)), "during a pause"),
            (!is_main || !self.is_cancelled(id), "after a cancel"),
            (!is_main || !workflow.has_rejection, "after a rejection"),
            (!is_main || !workflow.definition.fail_fast || !workflow.has_failure, "after a failure, with fail_fast"),
            (has_room(live.len(), workflow.definition.parallel), "beyond the workflow's `parallel`"),
            (has_room(items, step.and_then(|step| step.for_each.as_ref()?.parallel)), "beyond the step's `parallel`"),
            (!context.undo || live.is_empty(), "while something else runs"),
        ] {
            report.check(holds, t, || format!("{name} of run {id} starts {problem}"));
        }
        self.workflows.entry(id).and_modify(|workflow| {
            let is_first = context.undo && workflow.runs.len() == workflow.first_undos.len();
            *workflow.starts.entry(name.clone()).or_default() += 1;
            let is_new = workflow.runs.insert(name, run).is_none();
            workflow.first_undos.extend((is_first && is_new).then_some(run));
        });
    }

    fn end(&mut self, position: usize, run: RunId, state: RunState) {
        let Some(run) = self.runs.get_mut(&run) else { return };
        run.end.get_or_insert((position, state));
        if let Some((context, workflow)) = run.step.and_then(|step| Some((step, self.workflows.get_mut(&step.run)?))) {
            let is_required = workflow.race_of(&context.step).is_none()
                && workflow.main_step(context).is_some_and(|step| !step.optional && tolerated_failures(step) == 0);
            workflow.has_failure |= is_required && !matches!(state, RunState::Succeeded | RunState::Cancelled);
        }
    }

    fn accept(&mut self, run: RunId, request: &'h RunRequest) {
        self.requests.entry(run).or_default().push(request);
        if let (RunRequest::Reject { step }, Some(workflow)) = (request, self.workflows.get_mut(&run)) {
            let is_main = workflow.definition.steps.iter().any(|(name, _)| name == step);
            workflow.has_rejection |= is_main && workflow.runs.len() > workflow.first_undos.len();
        }
        let is_busy =
            |workflow| self.live(workflow).iter().any(|step| WorkflowFacts::main_step(workflow, step).is_some());
        if *request == RunRequest::Cancel && self.workflows.get(&run).is_some_and(is_busy) {
            self.workflows.entry(run).and_modify(|workflow| workflow.was_interrupted = true);
        }
    }
}
