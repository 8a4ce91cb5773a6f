//! A version of a workflow, split into rows so that no step has to decode the whole definition.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};

use super::step_set::ReadySteps;
use crate::internal::codec::{Versioned, extended_layout};
use crate::{
    EventWait, ForEach, Graph, Join, Json, Level, Millis, Rejection, Repeat, Retry, Rule, Signal, Step, TaskSpec,
    Workflow,
};

/// The settings of a workflow, and where its runs begin. Steps are numbered as in [`Graph`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GraphHeader {
    /// The number of `steps`. The `finally` steps have the numbers from this one up to `all_steps`.
    pub steps: u32,
    pub all_steps: u32,
    pub parallel: Option<u32>,
    pub fail_fast: bool,
    pub has_output: bool,
    /// The steps without needs.
    pub roots: ReadySteps,
    pub finally_roots: ReadySteps,
    /// The start of the list that [`CompiledStep::next_undo`] continues.
    pub first_undo: Option<u32>,
    /// The steps that wait for events.
    pub event_steps: Vec<u32>,
    /// Whether the list of undos also has the steps that may start child workflows. It does from level 17 on.
    pub undoes_children: bool,
    pub cleanup_timeout: Option<Millis>,
    /// Whether a step waits for a signal. It is set from level 17 on.
    pub has_signals: bool,
}

extended_layout! {
    GraphHeader, [steps, all_steps, parallel, fail_fast, has_output, roots, finally_roots, first_undo], [event_steps],
    [undoes_children, cleanup_timeout, has_signals]
}

impl Versioned for GraphHeader {
    const NAME: &'static str = "workflow header";
}

/// A step without its edges, with the workflow's defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompiledStep {
    pub name: String,
    pub priority: i8,
    pub optional: bool,
    pub condition: Option<String>,
    pub for_each: Option<ForEach>,
    pub action: Action,
    pub undo: Option<Action>,
    /// The next step that has an undo, in reverse graph order.
    pub next_undo: Option<u32>,
    /// See [`crate::Undo::per_item`].
    pub undoes_per_item: bool,
    /// Whether a step with [`Join::First`] needs it, so that its failure does not fail the run.
    pub races: bool,
    /// See [`Step::repeatable`].
    pub is_repeatable: bool,
}

extended_layout! {
    CompiledStep, [name, priority, optional, condition, for_each, action, undo, next_undo], [undoes_per_item, races],
    [is_repeatable]
}

/// A step with its number in its workflow.
#[derive(Clone, Copy, Debug)]
pub struct NumberedStep<'s> {
    pub number: u32,
    definition: &'s CompiledStep,
}

impl std::ops::Deref for NumberedStep<'_> {
    type Target = CompiledStep;

    fn deref(&self) -> &CompiledStep {
        self.definition
    }
}

impl CompiledStep {
    pub fn numbered(&self, number: u32) -> NumberedStep<'_> {
        NumberedStep { number, definition: self }
    }

    /// Returns whether the step's undo runs once for all its items.
    pub fn undoes_items_at_once(&self) -> bool {
        self.for_each.is_some() && self.undo.is_some() && !self.undoes_per_item
    }

    /// Returns whether the step starts runs, rather than waits.
    pub fn does_work(&self) -> bool {
        matches!(self.action.kind, ActionKind::Target(_) | ActionKind::Task(_))
    }

    /// Returns whether a result of the same step in another version can stand for this one.
    pub fn accepts_result_of(&self, other: &Self) -> bool {
        let is_same_kind = std::mem::discriminant(&self.action.kind) == std::mem::discriminant(&other.action.kind);
        (is_same_kind || (self.does_work() && other.does_work())) && self.for_each.is_some() == other.for_each.is_some()
    }

    /// Returns whether the step waits for a signal, or may start a child workflow that does.
    pub fn may_have_approval(&self) -> bool {
        self.signal().is_some() || self.task().is_some()
    }

    /// Returns whether its expressions may read other steps. `apply` parses none, so this errs towards yes.
    pub fn may_read_steps(&self) -> bool {
        let templates = self.action.with.iter().chain(self.for_each.as_ref().map(|for_each| &for_each.items));
        let texts = templates.map(Json::as_str).chain(self.condition.as_deref());
        let mut words = texts.flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_'));
        words.any(|word| word == "steps" || word == "first")
    }

    /// Like [`Self::may_read_steps`] for one step. With `only_conditions`, its `with` does not count.
    pub fn may_read(&self, name: &str, only_conditions: bool) -> bool {
        let with = self.action.with.iter().filter(|_| !only_conditions);
        let templates = with.chain(self.for_each.as_ref().map(|for_each| &for_each.items));
        let mut texts = templates.map(Json::as_str).chain(self.condition.as_deref());
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        texts.any(|text| {
            let is_whole = |at: usize| !text[..at].ends_with(is_word) && !text[at + name.len()..].starts_with(is_word);
            text.contains("steps") && text.match_indices(name).any(|(at, _)| is_whole(at))
        })
    }

    /// Returns whether the step has items, and can succeed although some fail.
    pub fn tolerates_failures(&self) -> bool {
        self.for_each.as_ref().is_some_and(|for_each| for_each.max_failures > 0)
    }

    /// Returns the name of the task that the step triggers, if any.
    pub fn task(&self) -> Option<&str> {
        if let ActionKind::Task(name) = &self.action.kind { Some(name) } else { None }
    }

    /// Returns the step's undo if `is_undo`, and otherwise its action.
    pub fn action(&self, is_undo: bool) -> &Action {
        self.undo.as_ref().filter(|_| is_undo).unwrap_or(&self.action)
    }

    /// Returns the event that the step waits for, if any.
    pub fn event(&self) -> Option<&EventWait> {
        if let ActionKind::Event(event) = &self.action.kind { Some(event) } else { None }
    }

    /// Returns the signal that the step waits for, if any.
    pub fn signal(&self) -> Option<&Signal> {
        if let ActionKind::Signal(signal) = &self.action.kind { Some(signal) } else { None }
    }
}

impl Versioned for CompiledStep {
    const NAME: &'static str = "workflow step";
}

/// What a step, each of its items, or its undo does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub kind: ActionKind,
    /// The template of the payload or, for a step that waits, of the event's key or of the time.
    pub with: Option<Json>,
    /// The longest wait for a task's run, a signal or an event.
    pub timeout: Option<Millis>,
    pub repeat: Option<Repeat>,
    /// How the run of a `task` is retried. A target's definition has its own policy.
    pub retry: Option<Retry>,
}

extended_layout! { Action, [kind, with, timeout], [repeat, retry] }

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ActionKind {
    /// Starts a run with this definition.
    Target(Box<TaskSpec>),
    Task(String),
    Sleep(Millis),
    Signal(Signal),
    Event(EventWait),
    SleepUntil,
}

impl Action {
    /// Compiles a step of `workflow`, which is the target of `task`.
    pub fn of(step: &Step, workflow: &Workflow, task: &TaskSpec) -> Self {
        let wait = |kind, expression: Option<&str>| {
            let with = expression.map(|expression| Json::from_value(&expression.into()));
            Self { kind, with, timeout: step.timeout, repeat: None, retry: None }
        };
        if let Some(event) = &step.event {
            return wait(ActionKind::Event(event.clone()), event.key.as_deref());
        }
        if let Some(time) = &step.sleep_until {
            return wait(ActionKind::SleepUntil, Some(time));
        }
        let kind = match (&step.target, &step.task, &step.signal) {
            (Some(target), _, _) => {
                let defaults = &workflow.defaults;
                let plain = TaskSpec::plain(Vec::new(), target.clone());
                ActionKind::Target(Box::new(TaskSpec {
                    priority: step.priority.or(defaults.priority).unwrap_or(task.priority),
                    retry: step.retry.or(defaults.retry).unwrap_or_default(),
                    timeout: step.timeout.or(defaults.timeout).unwrap_or(plain.timeout),
                    concurrency: step.concurrency.as_ref().or(defaults.concurrency.as_ref()).cloned(),
                    rate_limit: step.rate_limit.as_ref().or(defaults.rate_limit.as_ref()).cloned(),
                    delivery: task.delivery,
                    labels: task.labels.clone(),
                    ..plain
                }))
            }
            (None, Some(name), _) => ActionKind::Task(name.clone()),
            (None, None, Some(signal)) => ActionKind::Signal(signal.clone()),
            (None, None, None) => ActionKind::Sleep(step.sleep.unwrap_or_default()),
        };
        let repeat = step.repeat.clone();
        let retry = step.retry.filter(|_| step.task.is_some());
        let mut action = Self { kind, with: step.with.clone(), timeout: step.timeout, repeat, retry };
        // The labels are needed only by templates.
        if let ActionKind::Target(spec) = &mut action.kind
            && !crate::templates::has_placeholders(spec)
            && !spec.target.has_templates()
        {
            spec.labels.clear();
        }
        action
    }

    /// Returns whether the action may start more than one run, and so needs its payload until it has ended.
    pub fn may_restart(&self) -> bool {
        self.repeat.is_some() || matches!(self.kind, ActionKind::Task(_))
    }

    /// Returns whether the payload is kept once the action has started: to start again, or to show what is approved.
    pub fn keeps_payload(&self) -> bool {
        self.may_restart() || matches!(self.kind, ActionKind::Signal(_))
    }

    /// Returns the definition of the action's run, if the action has a target.
    pub fn spec(&self) -> Option<&TaskSpec> {
        if let ActionKind::Target(spec) = &self.kind { Some(spec) } else { None }
    }
}

/// The edges of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Edges {
    pub needs: Vec<String>,
    pub successors: Vec<Successor>,
}

impl Versioned for Edges {
    const NAME: &'static str = "workflow edges";
}

/// A step that needs another, with everything that decides its join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Successor {
    pub step: u32,
    /// How many steps it needs.
    pub needs: u32,
    pub join: Join,
    pub priority: i8,
}

/// All rows of one version of a workflow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompiledWorkflow {
    pub header: GraphHeader,
    pub steps: Vec<(CompiledStep, Edges)>,
    /// The tasks that steps trigger.
    pub calls: BTreeSet<String>,
}

impl CompiledWorkflow {
    /// Compiles `workflow`, which is the target of `task`. Fails only if the steps do not form a graph.
    pub fn of(workflow: &Workflow, task: &TaskSpec, level: Level) -> Result<Self, Rejection> {
        let graph = Graph::of(workflow)?;
        let definitions: Vec<&(String, Step)> = workflow.all_steps().collect();
        let mut steps: Vec<_> = definitions.iter().map(|(name, step)| compile(name, step, workflow, task)).collect();
        let mut header = GraphHeader {
            steps: workflow.steps.len() as u32,
            all_steps: steps.len() as u32,
            parallel: workflow.parallel,
            fail_fast: workflow.fail_fast,
            has_output: workflow.output.is_some(),
            roots: ReadySteps::default(),
            finally_roots: ReadySteps::default(),
            first_undo: None,
            event_steps: (0..).zip(&steps).filter_map(|(number, (step, _))| step.event().and(Some(number))).collect(),
            undoes_children: level.has(Rule::CompleteUndos),
            has_signals: level.has(Rule::Approvals) && workflow.all_steps().any(|(_, step)| step.signal.is_some()),
            cleanup_timeout: workflow.cleanup_timeout,
        };
        for number in graph.order {
            let step = number as u32;
            let needs = &graph.needs[number];
            let join = definitions[number].1.join;
            let priority = steps[number].0.priority;
            for need in needs {
                steps[*need].1.successors.push(Successor { step, needs: needs.len() as u32, join, priority });
                steps[*need].0.races |= join == Join::First;
            }
            if needs.is_empty() {
                let roots = if step < header.steps { &mut header.roots } else { &mut header.finally_roots };
                roots.insert(step, priority);
            }
            let may_have_child = header.undoes_children && step < header.steps && steps[number].0.task().is_some();
            if steps[number].0.undo.is_some() || may_have_child {
                steps[number].0.next_undo = header.first_undo.replace(step);
            }
        }
        let undos = definitions.iter().filter_map(|(_, step)| step.undo.as_ref()?.task.clone());
        let calls = definitions.iter().filter_map(|(_, step)| step.task.clone()).chain(undos).collect();
        Ok(Self { header, steps, calls })
    }

    /// Returns the definitions of the runs that steps and undos start.
    pub fn specs(&self) -> impl Iterator<Item = &TaskSpec> {
        self.steps.iter().flat_map(|(step, _)| std::iter::once(&step.action).chain(&step.undo)).filter_map(Action::spec)
    }
}

fn compile(name: &str, step: &Step, workflow: &Workflow, task: &TaskSpec) -> (CompiledStep, Edges) {
    let action = Action::of(step, workflow, task);
    let compiled = CompiledStep {
        name: name.to_owned(),
        priority: action.spec().map_or(step.priority.unwrap_or(task.priority), |spec| spec.priority),
        optional: step.optional,
        condition: step.condition.clone(),
        for_each: step.for_each.clone(),
        action,
        undo: step.undo_step().map(|undo| Action::of(&undo, workflow, task)),
        next_undo: None,
        undoes_per_item: step.undo.as_ref().is_some_and(|undo| undo.per_item),
        races: false,
        is_repeatable: step.repeatable,
    };
    (compiled, Edges { needs: step.needs.clone(), successors: Vec::new() })
}
