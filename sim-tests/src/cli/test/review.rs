//! Reads from the definitions what short simulations with stand-ins cannot show.

use std::collections::{BTreeMap, BTreeSet};

use campanile_definitions::{Kind, Resource};
use campanile_model::{Join, Millis, Overlap, Step, Target, TaskSpec, Timestamp};
use campanile_timer::{Anchors, Plan};

use crate::scenario::definitions::Definitions;
use crate::scenario::definitions::is_for_own_events;
use crate::scenario::jobs::{step_label, steps_of};

/// Returns the limits that a workflow's own sleeps exceed, so that it can never succeed.
pub fn errors(all: &Definitions) -> Vec<String> {
    let mut errors = Vec::new();
    let mut check = |what: &str, least: Millis, field: &str, limit: Option<Millis>| {
        let limit = limit.filter(|limit| *limit < least);
        errors.extend(limit.map(|limit| format!("{what} sleeps for at least {least}, but its `{field}` is {limit}")));
    };
    for (name, spec) in &all.tasks {
        check(name, least_time(all, name), "deadline", spec.deadline);
        for (step_name, step) in steps_of(spec) {
            let least = step.task.as_ref().map_or(Millis(0), |child| least_time(all, child));
            check(&step_label(name, step_name), least, "timeout", step.timeout);
        }
    }
    errors
}

/// Returns what can wait for ever, and the workflows whose next occurrence cancels them.
pub fn warnings(all: &Definitions, from: Timestamp) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, spec) in &all.tasks {
        warnings.extend(endless_waits(name, spec, spec.deadline.is_some() || parents_have_limits(all, name)));
        let least = least_time(all, name);
        if spec.overlap == Overlap::CancelOther && interval(spec, from).is_some_and(|interval| interval < least) {
            warnings.push(format!("{name} sleeps for at least {least}, so its next occurrence cancels it (`overlap`)"));
        }
    }
    let paused = all.queues.iter().filter(|(_, queue)| queue.paused).map(|(name, _)| name);
    warnings.extend(paused.map(|name| format!("queue {name} is paused, so its runs can wait for ever")));
    warnings
}

/// Returns what the stand-ins leave untested.
pub fn gaps(all: &Definitions) -> BTreeSet<String> {
    let (mut gaps, mut brokers) = (BTreeSet::new(), Vec::new());
    let missing = all.triggered().into_iter().filter(|name| !all.tasks.contains_key(*name));
    gaps.extend(missing.map(|name| format!("task {name:?} is not in the files; a stand-in took its runs")));
    for (name, spec) in &all.tasks {
        for target in spec.targets() {
            match target {
                Target::Publish(publish) => brokers.push(&publish.broker),
                Target::Exec(exec) if exec.templates => {
                    _ = gaps.insert(format!("the placeholders in a command of task {name:?}"))
                }
                _ => {}
            }
        }
        let own = spec.triggers.iter().filter(|trigger| is_for_own_events(trigger));
        gaps.extend(own.map(|trigger| format!("the trigger of task {name:?} for {}", trigger.event.kind)));
    }
    for ((kind, name), resource) in &all.resources {
        match resource {
            Resource::Source(source) => brokers.push(&source.broker),
            Resource::Hook(_) | Resource::Alert(_) => _ = gaps.insert(format!("{kind} {name:?} was only created")),
            Resource::Broker(_) => {}
        }
    }
    brokers.retain(|name| !all.resources.contains_key(&(Kind::Broker, (*name).clone())));
    gaps.extend(brokers.iter().map(|name| format!("broker {name:?} is not in the files; a stand-in took its place")));
    gaps
}

/// Returns how long a task's run sleeps on a path of steps that it must take.
fn least_time(all: &Definitions, task: &str) -> Millis {
    fn until_end_of<'d>(
        all: &'d Definitions,
        steps: &BTreeMap<&'d String, &'d Step>,
        name: &'d String,
        known: &mut BTreeMap<&'d String, u64>,
    ) -> u64 {
        let Some(step) = steps.get(name).filter(|_| !known.contains_key(name)) else {
            return known.get(name).copied().unwrap_or(0);
        };
        let needs: Vec<u64> = step.needs.iter().map(|need| until_end_of(all, steps, need, known)).collect();
        let waits_for_all = matches!(step.join, Join::All | Join::Strict | Join::Always);
        let start = if waits_for_all { needs.iter().max() } else { needs.iter().min() };
        let own = step.sleep.or_else(|| Some(least_time(all, step.task.as_ref()?))).filter(|_| is_certain(steps, step));
        let end = start.unwrap_or(&0).saturating_add(own.unwrap_or_default().0);
        known.insert(name, end);
        end
    }
    let Some(workflow) = all.tasks.get(task).and_then(|spec| spec.target.workflow()) else { return Millis(0) };
    let (steps, mut known): (BTreeMap<_, _>, _) =
        (workflow.steps.iter().map(|(name, step)| (name, step)).collect(), BTreeMap::new());
    let needed: BTreeSet<&String> = steps.values().flat_map(|step| &step.needs).collect();
    let last = steps.keys().filter(|name| !needed.contains(*name));
    Millis(last.map(|name| until_end_of(all, &steps, name, &mut known)).max().unwrap_or(0))
}

/// Returns whether no condition or empty list can leave a step out.
fn is_certain(steps: &BTreeMap<&String, &Step>, step: &Step) -> bool {
    let (mut pending, mut seen) = (vec![step], BTreeSet::new());
    while let Some(step) = pending.pop() {
        if step.condition.is_some() || step.for_each.is_some() {
            return false;
        }
        pending.extend(step.needs.iter().filter(|need| seen.insert(*need)).filter_map(|need| steps.get(need)));
    }
    true
}

/// Returns the time between a task's next two occurrences.
fn interval(spec: &TaskSpec, from: Timestamp) -> Option<Millis> {
    let plan = Plan::compile(spec, Anchors::new(from, 0)).ok()?;
    let first = plan.next_after(from)?;
    Some(plan.next_after(first)?.since(first))
}

/// Returns whether steps run a task, and each of them has a `timeout`, or a workflow with a `deadline`.
fn parents_have_limits(all: &Definitions, child: &String) -> bool {
    let steps = all.tasks.values().flat_map(|spec| steps_of(spec).map(move |(_, step)| (spec, step)));
    let mut parents = steps.filter(|(_, step)| step.task.as_ref() == Some(child)).peekable();
    parents.peek().is_some() && parents.all(|(spec, step)| spec.deadline.is_some() || step.timeout.is_some())
}

/// Returns a warning for each step that waits for a signal or an event without any limit.
fn endless_waits(task: &str, spec: &TaskSpec, has_deadline: bool) -> Vec<String> {
    let Some(workflow) = spec.target.workflow() else { return Vec::new() };
    let waits_for = |step: &Step| {
        let what = step.signal.as_ref().map(|_| "a signal").or(step.event.as_ref().map(|_| "an event"));
        what.filter(|_| step.timeout.is_none())
    };
    let ends = |name: &String| steps_of(spec).any(|(other, step)| other == name && waits_for(step).is_none());
    let is_raced = |name| {
        steps_of(spec).any(|(_, it)| it.join == Join::First && it.needs.contains(name) && it.needs.iter().any(ends))
    };
    let steps = workflow.steps.iter().filter(|_| !has_deadline).map(|step| (step, "deadline"));
    let finally = workflow.finally.iter().filter(|_| workflow.cleanup_timeout.is_none());
    let all = steps.chain(finally.map(|step| (step, "cleanup_timeout"))).filter(|((name, _), _)| !is_raced(name));
    all.filter_map(|((name, step), limit)| {
        let (what, label) = (waits_for(step)?, step_label(task, name));
        Some(format!("{label} can wait for ever for {what}: it has no `timeout`, and its workflow no `{limit}`"))
    })
    .collect()
}
