//! Formats tasks as text.

use campanile_model::api::{TaskView, TaskWritten, Triggered};
use campanile_model::{Broadcast, Ratio, RunState, Schedule, Tally, Target, TaskSpec, TaskStatus};

use super::super::graph::{Drawing, Format, count_steps, target_of};
use super::super::output::{json_name, key_values, or_dash, pairs};
use super::super::times::Clock;

/// The most steps of a workflow that are shown with its task.
const MAX_STEPS_SHOWN: usize = 50;
/// The most live runs of a deleted task that are named.
const MAX_RUNS_SHOWN: usize = 10;

/// Formats the result of a write as one line.
pub fn written(written: &TaskWritten) -> String {
    let next = match written.next {
        Some(_) if written.state == TaskStatus::Paused => "fires again when it is resumed".to_owned(),
        Some(next) => format!("next at {}", next.scheduled_at),
        None if written.fired == Some(false) => "it had not fired".into(),
        None if written.fired == Some(true) && written.live_runs.is_empty() => "it had fired; no run is live".into(),
        None if written.live_runs.len() > MAX_RUNS_SHOWN => format!(
            "it had fired; at least {} runs are live, and `campanile run cancel --task {}` cancels them",
            written.live_runs.len(),
            written.id
        ),
        None if written.fired == Some(true) => {
            let live: Vec<String> = written.live_runs.iter().map(ToString::to_string).collect();
            format!("it had fired; live runs: {}", live.join(" "))
        }
        None => "no scheduled occurrence".into(),
    };
    format!(
        "{} {} ({}), version {}, {}, {next}",
        json_name(written.change),
        written.name,
        written.id,
        written.version,
        json_name(written.state)
    )
}

/// Formats a run that a trigger or a retry started.
pub fn triggered(triggered: &Triggered) -> String {
    let kept = triggered.kept.map(|kept| format!(", keeping the results of {}", count_steps(kept as usize)));
    let due = triggered
        .due_at
        .filter(|_| !triggered.state.is_some_and(RunState::is_finished))
        .map(|at| format!(", due at {at}"));
    let state = triggered.state.map(|state| format!(": {}", state.as_str()));
    let result = triggered.output.as_ref().map(|output| output.as_str()).or(triggered.error.as_deref());
    let details: String =
        [kept, due, state, result.map(|result| format!("\n{result}"))].into_iter().flatten().collect();
    format!("run {} of occurrence {}{details}", triggered.run, triggered.occurrence_id)
}

/// Formats a task, omitting unset fields and most defaults.
pub fn task(task: &TaskView) -> String {
    let spec = &task.spec;
    let fields = key_values([state_fields(task), target_fields(spec), run_fields(spec), flow_fields(spec)].concat());
    let workflow = spec.target.workflow();
    match workflow.filter(|workflow| workflow.all_steps().count() <= MAX_STEPS_SHOWN).map(Drawing::of) {
        Some(Ok(drawing)) => format!("{fields}\n{}", drawing.render(Format::Tree)),
        _ if workflow.is_some() => format!("{fields}\n`campanile workflow graph {}` shows the steps", task.name),
        _ => fields,
    }
}

/// The names and values of a task's fields. An empty value is not shown.
type Fields = Vec<(&'static str, String)>;

fn unless_default(is_changed: bool, text: String) -> String {
    if is_changed { text } else { String::new() }
}

fn optional(value: Option<String>) -> String {
    value.unwrap_or_default()
}

fn state_fields(task: &TaskView) -> Fields {
    let spec = &task.spec;
    let clock = Clock::of(spec);
    let status = task.status.clone().unwrap_or_default();
    let last = status.last_result.zip(status.last_run).zip(status.last_finished_at);
    let failures = status.consecutive_failures;
    vec![
        ("name", task.name.clone()),
        ("id", task.id.to_string()),
        ("namespace", task.namespace.clone()),
        ("state", json_name(task.state)),
        ("problem", optional(task.problem.clone())),
        ("version", format!("{}, written {}", task.version, clock.show(task.updated_at))),
        ("created", clock.show(task.created_at)),
        ("schedule", schedules(spec)),
        ("next", next_time(task, &clock)),
        ("due", optional(task.next.filter(|next| next.due_at != next.scheduled_at).map(|n| clock.show(n.due_at)))),
        ("decided until", or_dash(task.decided_until.map(|at| clock.local(at)))),
        ("fires left", optional(task.remaining_fires.map(|left| left.to_string()))),
        ("occurrences", tally(&task.tally)),
        (
            "last result",
            optional(last.map(|((state, run), at)| format!("{}, run {run}, {}", state.as_str(), clock.show(at)))),
        ),
        ("last success", optional(status.last_success.map(|at| clock.show(at)))),
        ("failures", unless_default(failures > 0, format!("{failures} in a row"))),
        ("description", optional(spec.description.clone())),
    ]
}

fn target_fields(spec: &TaskSpec) -> Fields {
    let (headers, is_signed, fair_key) = match &spec.target {
        Target::Http(http) => (pairs(&http.headers, ": "), http.signing_secret.is_some(), None),
        Target::Queue(queue) => (String::new(), false, queue.fair_key.clone()),
        Target::Exec(_)
        | Target::Handler(_)
        | Target::Workflow(_)
        | Target::Publish(_)
        | Target::Backup(_)
        | Target::Plugin(_) => (String::new(), false, None),
    };
    let worker_labels = spec.target.labels().map(|labels| pairs(labels, "=")).unwrap_or_default();
    let exec = if let Target::Exec(exec) = &spec.target { Some(exec) } else { None };
    let workflow = spec.target.workflow();
    vec![
        ("target", target(spec)),
        ("parallel", optional(workflow.and_then(|workflow| workflow.parallel).map(|max| format!("{max} at a time")))),
        ("fail fast", unless_default(workflow.is_some_and(|workflow| workflow.fail_fast), "yes".into())),
        ("capture", unless_default(spec.target.captures(), "yes".into())),
        ("headers", headers),
        ("signed", unless_default(is_signed, "with the task's own secret".into())),
        ("fair key", optional(fair_key)),
        ("worker labels", worker_labels),
        ("variables", exec.map(|exec| pairs(&exec.env, "=")).unwrap_or_default()),
        ("plain variables", exec.map(|exec| pairs(&exec.vars, "=")).unwrap_or_default()),
        ("directory", optional(exec.and_then(|exec| exec.cwd.clone()))),
        ("user", optional(exec.and_then(|exec| exec.user.clone()))),
    ]
}

fn run_fields(spec: &TaskSpec) -> Fields {
    let defaults = TaskSpec::new(Vec::new(), spec.target.clone());
    let workflow = spec.target.workflow();
    let clock = Clock::of(spec);
    let attempts = match spec.delivery {
        campanile_model::Delivery::AtMostOnce => "1".to_owned(),
        _ => format!("up to {}", spec.retry.max_attempts),
    };
    vec![
        ("payload", optional(spec.payload.as_ref().map(|payload| payload.as_str().into()))),
        ("labels", pairs(&spec.labels, "=")),
        ("run labels", pairs(&spec.run_labels, "=")),
        ("priority", unless_default(spec.priority != defaults.priority, spec.priority.to_string())),
        ("timeout", unless_default(workflow.is_none(), spec.timeout.to_string())),
        ("deadline", optional(spec.deadline.map(|span| span.to_string()))),
        ("overlap", json_name(spec.overlap)),
        ("catch-up", format!("{} within {}", json_name(spec.catch_up.policy), spec.catch_up.window)),
        ("attempts", unless_default(workflow.is_none(), attempts)),
        ("delivery", unless_default(spec.delivery != defaults.delivery, json_name(spec.delivery))),
        ("jitter", unless_default(spec.jitter != defaults.jitter, spec.jitter.to_string())),
        ("starts", optional(spec.start_at.map(|at| clock.show(at)))),
        ("ends", optional(spec.end_at.map(|at| clock.show(at)))),
        ("pauses after", optional(spec.pause_on_failure.map(|runs| format!("{runs} failed runs in a row")))),
    ]
}

fn flow_fields(spec: &TaskSpec) -> Fields {
    let defaults = TaskSpec::new(Vec::new(), spec.target.clone());
    vec![
        (
            "concurrency",
            optional(spec.concurrency.as_ref().map(|policy| {
                let order = if policy.is_ordered() { ", in order" } else { "" };
                format!("{} at a time{order}, key {}", policy.permits(), policy.key)
            })),
        ),
        ("rate limit", optional(spec.rate_limit.as_ref().map(|policy| format!("{}, key {}", policy.rate, policy.key)))),
        (
            "breaker",
            optional(
                spec.breaker
                    .as_ref()
                    .map(|it| format!("after {} failures, probe {}, key {}", it.after, it.probe, it.key)),
            ),
        ),
        (
            "dedup",
            optional(
                spec.dedup.as_ref().map(|dedup| format!("{} {} for {}", json_name(dedup.mode), dedup.key, dedup.ttl)),
            ),
        ),
        ("start by", optional(spec.start_by.map(|span| span.to_string()))),
        ("parts", optional(parts(spec))),
        (
            "absent workers",
            unless_default(spec.absent_workers != defaults.absent_workers, json_name(spec.absent_workers)),
        ),
        ("durable", unless_default(spec.durable.is_some(), "a function with stored steps".into())),
        ("calls", unless_default(!spec.calls().is_empty(), spec.calls().join(", "))),
        ("coalesce", unless_default(spec.coalesce, "at most one occurrence waits".into())),
        ("on success", optional(spec.on_success.clone())),
        ("on failure", optional(spec.on_failure.clone())),
        ("on end", optional(spec.on_end.clone())),
        ("callback", optional(spec.callback.as_ref().map(|receiver| receiver.url.clone()))),
        ("on finish", unless_default(spec.on_finish != defaults.on_finish, json_name(spec.on_finish))),
    ]
}

/// Formats a task's next occurrence. That of a paused task will not fire, so it gets no countdown.
pub fn next_time(task: &TaskView, clock: &Clock) -> String {
    let format = if task.state == TaskStatus::Paused { Clock::local } else { Clock::show };
    or_dash(task.next.map(|next| format(clock, next.scheduled_at)))
}

fn parts(spec: &TaskSpec) -> Option<String> {
    let for_each = |broadcast: &Broadcast| match pairs(&broadcast.labels, "=") {
        labels if labels.is_empty() => "one for each worker".to_owned(),
        labels => format!("one for each worker with {labels}"),
    };
    let count = spec.shards.map(|shards| shards.to_string()).or(spec.broadcast.as_ref().map(for_each))?;
    let required = |ratio: Ratio| format!(", of which {} % must succeed", f64::from(ratio.0) / 10.0);
    Some(count + &spec.success_ratio.map(required).unwrap_or_default())
}

/// Formats all schedules and triggers on one line.
pub fn schedules(spec: &TaskSpec) -> String {
    let all: Vec<_> = spec.schedules.iter().map(schedule).chain(spec.triggers.iter().map(trigger)).collect();
    if all.is_empty() { "manual".into() } else { all.join("; ") }
}

/// Describes a trigger in one line.
pub fn trigger(trigger: &campanile_model::Trigger) -> String {
    let clauses = [
        Some(format!("on {}", trigger.event.kind)),
        trigger.event.source.as_ref().map(|source| format!("from {source}")),
        trigger.event.condition.as_ref().map(|condition| format!("if {}", condition.trim())),
        trigger.debounce.as_ref().map(|debounce| format!("debounced for {}", debounce.wait)),
        trigger.debounce.as_ref().and_then(|debounce| debounce.max_wait).map(|max| format!("(at most {max})")),
        trigger.delay.map(|delay| format!("after {delay}")),
        trigger.unless.as_ref().map(|unless| format!("unless {}", unless.kind)),
    ];
    clauses.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn schedule(given: &Schedule) -> String {
    match given {
        Schedule::At(at) => format!("at {at}"),
        Schedule::Delay(span) => format!("after {span}"),
        Schedule::Every(span) => format!("every {span}"),
        Schedule::Cron { expression, time_zone, .. } => format!("{expression} {time_zone}"),
        Schedule::Repeat(repeat) => repeat.clone(),
        Schedule::OnCalendars(base, rules) => {
            let clause = |words: &str, names: &[String]| {
                if names.is_empty() { String::new() } else { format!(", {words} {}", names.join(" or ")) }
            };
            let only = clause("only in", &rules.only_in);
            let except = clause("except in", &rules.except_in);
            let shift = rules.shift.map(|shift| format!(", shift {}", json_name(shift))).unwrap_or_default();
            format!("{}{only}{except}{shift}", schedule(base))
        }
    }
}

pub fn target(spec: &TaskSpec) -> String {
    target_of(&spec.target)
}

/// Formats the counts of occurrences by outcome, omitting zeros.
pub fn tally(tally: &Tally) -> String {
    let parts = [
        (tally.fired, "fired"),
        (tally.overlap, "skipped by overlap"),
        (tally.buffer_full, "skipped with a full buffer"),
        (tally.calendar, "excluded by a calendar"),
        (tally.beyond_window, "missed beyond the window"),
        (tally.policy_skip, "missed by policy"),
        (tally.coalesced, "coalesced into a later one"),
        (tally.paused, "paused"),
        (tally.deduplicated, "deduplicated"),
        (tally.debounced, "debounced"),
        (tally.withdrawn, "withdrawn"),
        (tally.filter_error, "with an error in a filter"),
        (tally.chain_too_deep, "at the end of a chain"),
        (tally.rejected, "rejected"),
        (tally.not_started, "fired but not started in time"),
    ];
    let texts: Vec<String> =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, outcome)| format!("{count} {outcome}")).collect();
    if texts.is_empty() { "no occurrence".into() } else { texts.join(", ") }
}
