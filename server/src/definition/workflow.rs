//! Validates a workflow: its graph, each step, and what its expressions refer to.

use campanile_model::{
    Action, Graph, Join, Json, Millis, QueueTarget, Rejection, Repeat, Step, Target, TaskId, TaskSpec, Workflow, limits,
};

use super::ancestors::Ancestors;
use super::{check_limits, check_max, check_name, check_range, invalid, limit};
use crate::expression::{Template, Variable};

pub(super) fn check_workflow(task: &TaskSpec, workflow: &Workflow) -> Result<(), Rejection> {
    for (field, is_set) in [("shards", task.shards.is_some()), ("broadcast", task.broadcast.is_some())] {
        if is_set {
            return Err(invalid(
                field,
                format!("a workflow cannot have {field}; use a step with for_each, or a task step"),
            ));
        }
    }
    let field = "target.workflow.steps";
    if workflow.steps.is_empty() {
        return Err(invalid(field, "the workflow is empty: it needs at least one step"));
    }
    check_max(field, "the number of steps", workflow.all_steps().count(), limits::WORKFLOW_STEPS)?;
    let needs = workflow.all_steps().map(|(_, step)| step.needs.len()).sum();
    check_max(field, "the total number of needs", needs, limits::WORKFLOW_NEEDS)?;
    check_parallel("target.workflow.parallel", workflow.parallel)?;
    let event_steps = workflow.all_steps().filter(|(_, step)| step.event.is_some()).count();
    check_max(field, "the number of steps that wait for events", event_steps, limits::EVENT_STEPS)?;
    if let Some(timeout) = workflow.cleanup_timeout {
        check_range("target.workflow.cleanup_timeout", timeout, Millis(1), limits::STEP_WAIT_MAX)?;
    }
    let graph = Graph::of(workflow)?;
    let checker = Checker { task, workflow, ancestors: Ancestors::new(workflow, &graph), graph: &graph };
    for (number, (name, step)) in workflow.all_steps().enumerate() {
        checker.check_step(number, name, step)?;
    }
    let output = workflow.output.as_ref();
    output.map_or(Ok(()), |output| checker.check_template("target.workflow.output", output, Reader::AfterSteps, &[]))
}

fn check_parallel(field: &str, parallel: Option<u32>) -> Result<(), Rejection> {
    if parallel == Some(0) {
        return Err(invalid(field, "parallel must be at least 1; omit it for no limit"));
    }
    Ok(())
}

fn check_repeat(field: &str, step: &Step, repeat: &Repeat) -> Result<(), Rejection> {
    if step.target.is_none() || step.for_each.is_some() || step.undo.is_some() {
        let message = "repeat needs a step with a target, and without for_each and undo; to poll for each item, put the \
                       step into a child workflow";
        return Err(invalid(field, message));
    }
    let is_webhook = matches!(step.target, Some(Target::Http(_)));
    if repeat.while_status.len() > 300
        || repeat.while_status.iter().any(|status| !is_webhook || !(300..600).contains(status))
    {
        return Err(invalid(
            format!("{field}.while_status"),
            "this needs an http target, and statuses from 300 to 599",
        ));
    }
    if !(1..=limits::STEP_ROUNDS).contains(&repeat.max) {
        return Err(limit(
            format!("{field}.max"),
            format!("{} is not between 1 and {}", repeat.max, limits::STEP_ROUNDS),
        ));
    }
    check_range(&format!("{field}.every"), repeat.every, limits::REPEAT_EVERY_MIN, limits::STEP_WAIT_MAX)
}

fn check_step_name(path: &str, name: &str) -> Result<(), Rejection> {
    check_max(path, "the length of the step's name in bytes", name.len(), limits::STEP_NAME_BYTES)?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-:/".contains(c);
    if !name.chars().all(is_allowed) || !name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') {
        let allowed = "use letters, digits and . _ - : / and start with a letter, a digit or _";
        return Err(invalid(path, format!("{name:?} is not a valid step name: {allowed}")));
    }
    Ok(())
}

fn check_one_kind(path: &str, name: &str, step: &Step) -> Result<(), Rejection> {
    let kinds = [
        step.target.is_some(),
        step.task.is_some(),
        step.sleep.is_some(),
        step.sleep_until.is_some(),
        step.signal.is_some(),
        step.event.is_some(),
    ];
    if kinds.into_iter().filter(|is_set| *is_set).count() != 1 {
        let message = format!(
            "step {name:?} must have exactly one of target, task, sleep, sleep_until, event and signal (as in `signal: {{}}`)"
        );
        return Err(invalid(path, message));
    }
    Ok(())
}

/// When an expression is evaluated, which decides the steps that it may read.
#[derive(Clone, Copy)]
enum Reader {
    /// When the join of this step holds.
    Step(usize),
    /// When all `steps` have ended.
    AfterSteps,
}

struct Checker<'a> {
    task: &'a TaskSpec,
    workflow: &'a Workflow,
    graph: &'a Graph<'a>,
    ancestors: Ancestors<'a>,
}

impl Checker<'_> {
    fn check_step(&self, number: usize, name: &str, step: &Step) -> Result<(), Rejection> {
        let is_finally = number >= self.workflow.steps.len();
        let path = Workflow::step_path(name, is_finally);
        let field = |name: &str| format!("{path}.{name}");
        check_step_name(&path, name)?;
        check_one_kind(&path, name, step)?;
        if let Join::Count(count) = step.join
            && !(1..=step.needs.len()).contains(&(count as usize))
        {
            return Err(invalid(
                field("join"),
                format!("join is {count}, but step {name:?} has {} needs", step.needs.len()),
            ));
        }
        if step.join == Join::First {
            self.check_race(&field("join"), number)?;
        }
        self.check_action(&path, step)?;
        self.check_options(&path, number, step)?;
        self.check_undo(&path, step, is_finally)
    }

    /// Checks a step's optional fields, and the expressions in them.
    fn check_options(&self, path: &str, number: usize, step: &Step) -> Result<(), Rejection> {
        let field = |name: &str| format!("{path}.{name}");
        let reader = Reader::Step(number);
        let text = |expression: &String| Json::from_value(&expression.as_str().into());
        let items: &[Variable] = if step.for_each.is_some() { &[Variable::Item, Variable::Index] } else { &[] };
        if let Some(condition) = &step.condition {
            self.check_template(&field("if"), &text(condition), reader, &[])?;
        }
        if let Some(time) = &step.sleep_until {
            if step.with.is_some() {
                return Err(invalid(field("with"), "a step that sleeps until a time cannot have with"));
            }
            self.check_template(&field("sleep_until"), &text(time), reader, items)?;
        }
        if let Some(repeat) = &step.repeat {
            check_repeat(&field("repeat"), step, repeat)?;
            self.check_template(&field("repeat.until"), &text(&repeat.until), reader, &[Variable::Output])?;
            if let Some(condition) = &repeat.fail_unless {
                self.check_template(&field("repeat.fail_unless"), &text(condition), reader, &[Variable::Output])?;
            }
        }
        if let Some(event) = &step.event {
            let others = [("for_each", step.for_each.is_some()), ("with", step.with.is_some())];
            if let Some((other, _)) = others.into_iter().find(|(_, is_set)| *is_set) {
                return Err(invalid(field(other), format!("a step that waits for an event cannot have {other}")));
            }
            super::triggers::check_wait(&field("event"), event)?;
            event.key.iter().try_for_each(|key| self.check_template(&field("event.key"), &text(key), reader, &[]))?;
        }
        if let Some(for_each) = &step.for_each {
            if step.signal.is_some() {
                return Err(invalid(field("for_each"), "a step that waits for a signal cannot have for_each"));
            }
            if !for_each.items.as_str().starts_with(['"', '[']) {
                return Err(invalid(
                    field("for_each.items"),
                    "items must be a list, or an expression that gives a list",
                ));
            }
            check_parallel(&field("for_each.parallel"), for_each.parallel)?;
            self.check_template(&field("for_each.items"), &for_each.items, reader, &[])?;
        }
        if let Some(with) = &step.with {
            self.check_template(&field("with"), with, reader, items)?;
        }
        if let Some(prompt) = step.signal.as_ref().and_then(|signal| signal.prompt.as_ref()) {
            check_max(&field("signal.prompt"), "the length in bytes", prompt.len(), limits::APPROVAL_TEXT_BYTES)?;
        }
        if let Some(condition) = step.signal.as_ref().and_then(|signal| signal.fail_unless.as_ref()) {
            self.check_template(&field("signal.fail_unless"), &text(condition), reader, &[Variable::Output])?;
        }
        Ok(())
    }

    fn check_undo(&self, path: &str, step: &Step, is_finally: bool) -> Result<(), Rejection> {
        let field = |name: &str| format!("{path}.{name}");
        let Some(undo) = step.undo_step() else { return Ok(()) };
        if is_finally {
            return Err(invalid(field("undo"), "a finally step cannot have an undo, because it runs after the undos"));
        }
        if undo.target.is_some() == undo.task.is_some() {
            return Err(invalid(field("undo"), "an undo must have either a target or a task"));
        }
        self.check_action(&field("undo"), &undo)?;
        let is_per_item = step.undo.as_ref().is_some_and(|undo| undo.per_item);
        if is_per_item && step.for_each.is_none() {
            return Err(invalid(field("undo.per_item"), "per_item needs a step with for_each"));
        }
        let extra: &[Variable] = if is_per_item { &[Variable::Item, Variable::Index, Variable::Output] } else { &[] };
        undo.with.map_or(Ok(()), |with| self.check_template(&field("undo.with"), &with, Reader::AfterSteps, extra))
    }

    /// Checks the needs of a step with `join: first`, all but one of which are stopped.
    fn check_race(&self, field: &str, number: usize) -> Result<(), Rejection> {
        let needs = &self.graph.needs[number];
        if needs.is_empty() {
            return Err(invalid(field, "join is first, but the step has no needs"));
        }
        check_max(field, "the number of needs of a step with join first", needs.len(), limits::FIRST_NEEDS)?;
        for (other, (name, step)) in self.workflow.all_steps().enumerate() {
            if needs.contains(&other) && step.for_each.is_some() {
                return Err(invalid(field, format!("step {name:?} has for_each; put it into a child workflow")));
            }
            if other != number && self.graph.needs[other].iter().any(|need| needs.contains(need)) {
                let message =
                    format!("step {name:?} needs one of the same steps, which may be stopped; let it need this one");
                return Err(invalid(field, message));
            }
        }
        Ok(())
    }

    /// Checks what a step or an undo does, and the policies that go with it.
    fn check_action(&self, path: &str, step: &Step) -> Result<(), Rejection> {
        let field = |name: &str| format!("{path}.{name}");
        if let Some(Target::Workflow(_)) = step.target {
            let message = "a step's target cannot be a workflow; create that workflow as a task, and use `task`";
            return Err(invalid(field("target"), message));
        }
        let policies = [
            ("retry", step.retry.is_some()),
            ("concurrency", step.concurrency.is_some()),
            ("rate_limit", step.rate_limit.is_some()),
        ];
        if let Some(spec) = Action::of(step, self.workflow, self.task).spec() {
            let own = [("target", true), ("timeout", step.timeout.is_some()), ("priority", step.priority.is_some())];
            return check_limits(spec).map_err(|rejection| {
                let name = rejection.field.clone().unwrap_or_default();
                let is_own = own.iter().chain(&policies).any(|(own, is_set)| *is_set && name.starts_with(own));
                rejection.with_field(if is_own { field(&name) } else { format!("target.workflow.defaults.{name}") })
            });
        }
        if let Some(retry) = step.retry.filter(|_| step.task.is_some()) {
            let spec = TaskSpec { retry, ..TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("any"))) };
            check_limits(&spec).map_err(|rejection| {
                let name = field(rejection.field.as_deref().unwrap_or("retry"));
                rejection.with_field(name)
            })?;
        }
        let mut policies = policies.into_iter().filter(|(name, _)| *name != "retry" || step.task.is_none());
        if let Some((name, _)) = policies.find(|(_, is_set)| *is_set) {
            let hint = if step.task.is_some() { "; set it in the task that the step triggers" } else { "" };
            return Err(invalid(field(name), format!("{name} applies only to a step with a target{hint}")));
        }
        if let Some(priority) = step.priority.filter(|priority| !(-100..=100).contains(priority)) {
            return Err(limit(field("priority"), format!("{priority} is not between -100 and 100")));
        }
        if let Some(task) = step.task.as_ref().filter(|task| task.parse::<TaskId>().is_err()) {
            check_name(task).map_err(|rejection| rejection.with_field(field("task")))?;
        }
        match (step.sleep, step.timeout) {
            (sleep, Some(_)) if sleep.is_some() || step.sleep_until.is_some() => {
                Err(invalid(field("timeout"), "a step that sleeps cannot have a timeout"))
            }
            (Some(sleep), _) => check_range(&field("sleep"), sleep, Millis(0), limits::STEP_WAIT_MAX),
            (None, Some(timeout)) => check_range(&field("timeout"), timeout, Millis(1), limits::STEP_WAIT_MAX),
            (None, None) => Ok(()),
        }
    }

    /// Checks a template's expressions. `extra` has the variables that they may use besides `payload`, `run` and `steps`.
    fn check_template(&self, field: &str, json: &Json, reader: Reader, extra: &[Variable]) -> Result<(), Rejection> {
        check_max(field, "the length in bytes", json.len(), limits::PAYLOAD_BYTES)?;
        let template =
            Template::parse(json).map_err(|error| invalid(format!("{field}{}", error.path), error.message))?;
        let references = template.references();
        let reject = |problem: String| Err(invalid(field, template.describe(&problem)));
        let places = [
            (Variable::Item, "`item` exists only in the `with` of a step that has for_each"),
            (
                Variable::Event,
                "`event` exists only in `match`; the data of the event that started the run is `payload`",
            ),
            (
                Variable::Output,
                "`output` exists only in `fail_unless`, `until` and an undo with per_item; a step's \
                 output is steps.NAME.output",
            ),
            (Variable::Index, "`index` exists only in the `with` of a step that has for_each"),
        ];
        let has_winner = |step| self.workflow.all_steps().nth(step).is_some_and(|(_, step)| step.join == Join::First);
        if references.variables.contains(&Variable::First) && !matches!(reader, Reader::Step(step) if has_winner(step))
        {
            return reject("`first` exists only in a step that has `join: first`".to_owned());
        }
        if let Some((_, place)) =
            places.iter().find(|(variable, _)| references.variables.contains(variable) && !extra.contains(variable))
        {
            return reject((*place).to_owned());
        }
        for name in &references.steps {
            let Some(other) = self.graph.numbers.get(name.as_str()).copied() else {
                return reject(format!("there is no step {name:?}"));
            };
            let is_main = |step: usize| step < self.workflow.steps.len();
            match reader {
                Reader::AfterSteps if is_main(other) => {}
                Reader::AfterSteps => return reject(format!("step {name:?} is a finally step, which runs later")),
                Reader::Step(step) if (is_main(other) && !is_main(step)) || self.ancestors.has_ended(other, step) => {}
                Reader::Step(_) => {
                    return reject(format!(
                        "step {name:?} is not an ancestor that has certainly ended; add it to `needs`, with a join that waits for it"
                    ));
                }
            }
        }
        Ok(())
    }
}
