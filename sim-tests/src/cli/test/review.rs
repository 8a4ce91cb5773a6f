//! Reads from the definitions what short simulations with stand-ins cannot show.

use std::collections::BTreeSet;

use campanile_definitions::{Kind, Resource};
use campanile_model::{Join, Step, Target, TaskSpec};

use crate::scenario::definitions::Definitions;
use crate::scenario::definitions::is_for_own_events;
use crate::scenario::jobs::{Samples, step_label, steps_of};
use crate::workload::definitions::guess;

/// Returns what can wait for ever, or for too long.
pub fn warnings(all: &Definitions) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, spec) in &all.tasks {
        warnings.extend(endless_waits(name, spec, spec.deadline.is_some() || parents_have_limits(all, name)));
        for (step_name, step) in steps_of(spec) {
            let label = step_label(name, step_name);
            if step.repeat.as_ref().zip(spec.deadline).is_some_and(|(repeat, deadline)| repeat.every >= deadline) {
                warnings.push(format!("a second round of {label} would come after its run's `deadline`"));
            }
            let called = step.task.as_ref().and_then(|task| all.tasks.get(task)?.concurrency.as_ref());
            if let Some((held, wanted)) = spec.concurrency.as_ref().zip(step.concurrency.as_ref().or(called))
                && may_cross(&held.key, &wanted.key)
            {
                let held = &held.key;
                let wanted = &wanted.key;
                warnings.push(format!(
                    "two runs can wait for each other: {name} holds {held:?} while {label} needs {wanted:?}"
                ));
            }
        }
    }
    let paused = all.queues.iter().filter(|(_, queue)| queue.paused).map(|(name, _)| name);
    warnings.extend(paused.map(|name| format!("queue {name} is paused, so its runs can wait for ever")));
    warnings
}

/// Returns whether two key templates differ only in their placeholders, so that two runs can fill them crosswise.
fn may_cross(held: &str, wanted: &str) -> bool {
    let text = |key: &str| Vec::from_iter(key.split("{{").map(|part| part.rsplit("}}").next().map(str::to_owned)));
    held.replace(' ', "") != wanted.replace(' ', "") && text(held) == text(wanted)
}

/// Returns the ways through a task that no trial aims at.
fn other_ways(task: &str, spec: &TaskSpec) -> Vec<String> {
    let mut ways = Vec::new();
    let mut conditions = BTreeSet::new();
    for (name, step) in steps_of(spec) {
        conditions.extend(&step.condition);
        let found = [
            (step.for_each.as_ref().is_some_and(|list| list.max_failures > 0), "a tolerated failure of some items of"),
            (step.repeat.is_some(), "the later rounds of"),
            (step.with.as_ref().is_some_and(|with| with.as_str().contains(" ? ")), "both sides of `? :` in"),
        ];
        ways.extend(
            found.iter().filter(|(is_gap, _)| *is_gap).map(|(_, what)| format!("{what} {}", step_label(task, name))),
        );
    }
    let found = [
        (spec.durable.is_some(), "the steps, which only `campanile chaos` can test, of"),
        (conditions.len() > 1, "all combinations of the conditions of"),
        (
            spec.rate_limit.is_some() && !spec.schedules.is_empty(),
            "more than six occurrences under the `rate_limit` of",
        ),
    ];
    ways.extend(found.iter().filter(|(is_gap, _)| *is_gap).map(|(_, what)| format!("{what} task {task:?}")));
    ways
}

/// Returns what the stand-ins leave untested.
pub fn gaps(all: &Definitions) -> BTreeSet<String> {
    let mut gaps = BTreeSet::new();
    let mut brokers = Vec::new();
    let missing = all.triggered().into_iter().filter(|name| !all.tasks.contains_key(*name));
    gaps.extend(missing.map(|name| format!("task {name:?} is not in the files; a stand-in took its runs")));
    for (name, spec) in &all.tasks {
        gaps.extend(other_ways(name, spec));
        for target in spec.targets() {
            let is_replaced = matches!(target, Target::Handler(_) | Target::Plugin(_) | Target::Backup(_));
            let queue = target.queue().filter(|queue| is_replaced && all.queues.contains_key(queue));
            gaps.extend(queue.map(|queue| format!("the limits of queue {queue}")));
            if let Target::Publish(publish) = target {
                brokers.push(&publish.broker);
            }
        }
        let withdrawn = spec.triggers.iter().filter_map(|trigger| trigger.unless.as_ref());
        gaps.extend(withdrawn.map(|unless| format!("the `unless` of task {name:?} for {}", unless.kind)));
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

/// Returns what the simulations had in place of the real thing.
pub fn replacements(all: &Definitions, samples: &Samples) -> Vec<String> {
    let mut work = BTreeSet::new();
    let mut answered = BTreeSet::new();
    let mut guessed = BTreeSet::new();
    for (name, spec) in &all.tasks {
        work.extend(spec.targets().map(|target| {
            match target {
                Target::Http(_) => "webhooks",
                Target::Queue(_) | Target::Workflow(_) => "workers",
                Target::Exec(_) => "commands",
                Target::Handler(_) => "handlers",
                Target::Plugin(_) => "plug-ins",
                Target::Backup(_) => "backups",
                Target::Publish(_) => "brokers",
            }
            .to_owned()
        }));
        let sample = samples.0.get(name).cloned().unwrap_or_default();
        let has_payload = sample.payload.is_some() || sample.event.is_some() || spec.payload.is_some();
        let is_passed = all.triggered().contains(name.as_str());
        guessed.extend((!has_payload && !is_passed && guess::payload(all, name).is_some()).then(|| name.clone()));
        for (step_name, step) in steps_of(spec) {
            let label = step_label(name, step_name);
            answered.extend((step.signal.is_some() || step.event.is_some()).then(|| label.clone()));
            let is_read = guess::step_output(all, name, step_name).as_str().starts_with(['{', '[']);
            guessed.extend((is_read && step.task.is_none() && !sample.steps.contains_key(step_name)).then_some(label));
        }
    }
    let secrets = all.tasks.values().flat_map(TaskSpec::named_secrets).map(str::to_owned).collect();
    let lines = [
        (work, "", ", by stand-ins that take 40 ms; `campanile chaos` tests your code"),
        (answered, "the signals and events of ", ", which came at once or never"),
        (secrets, "the secrets ", ", by made-up values"),
        (guessed, "the data of ", ", by guesses; --samples gives yours"),
    ];
    let lines = lines.into_iter().filter(|(names, ..)| !names.is_empty());
    lines.map(|(names, before, after)| format!("{before}{}{after}", Vec::from_iter(names).join(", "))).collect()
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
        let what = waits_for(step)?;
        let label = step_label(task, name);
        Some(format!("{label} can wait for ever for {what}: it has no `timeout`, and its workflow no `{limit}`"))
    })
    .collect()
}
