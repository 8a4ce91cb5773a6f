//! Validates a definition's policies: retries, catch-up, shared limits, fan-out and successors.

use campanile_model::templates::check_templates;
use campanile_model::{Delivery, Millis, Ratio, Rejection, Target, TaskId, TaskSpec, limits};

use super::webhook::check_http;
use super::{check_labels, check_name, check_range, invalid, limit};

pub(super) fn check_policies(spec: &TaskSpec) -> Result<(), Rejection> {
    if let Some(versions) = spec.keep_versions.filter(|versions| !(1..=limits::VERSIONS_MAX).contains(versions)) {
        return Err(limit("keep_versions", format!("{versions} is not between 1 and {}", limits::VERSIONS_MAX)));
    }
    if let Some(bytes) = spec.description.as_ref().map(String::len).filter(|bytes| *bytes > limits::DESCRIPTION_BYTES) {
        return Err(limit("description", format!("it has {bytes} bytes, the limit is {}", limits::DESCRIPTION_BYTES)));
    }
    let retry = &spec.retry;
    if !(1..=limits::MAX_ATTEMPTS).contains(&retry.max_attempts) {
        let message = format!("{} is not between 1 and {}", retry.max_attempts, limits::MAX_ATTEMPTS);
        return Err(limit("retry.max_attempts", message));
    }
    check_range("retry.initial", retry.initial, Millis(0), Millis::from_days(1))?;
    check_range("retry.max", retry.max, Millis(0), Millis::from_days(7))?;
    if retry.factor < Ratio::ONE || retry.factor > Ratio(100_000) {
        return Err(limit("retry.factor", "the factor must be between 1 and 100"));
    }
    if retry.jitter > Ratio::ONE {
        return Err(limit("retry.jitter", "the jitter must be between 0 and 1"));
    }
    check_range("catch_up.grace", spec.catch_up.grace, limits::GRACE_MIN, Millis::from_days(1))?;
    check_range("catch_up.window", spec.catch_up.window, Millis(0), Millis::from_days(366))?;
    if spec.remaining == Some(0) {
        return Err(invalid("remaining", "remaining must be at least 1; to stop a task from firing, pause it"));
    }
    if spec.pause_on_failure == Some(0) {
        return Err(invalid("pause_on_failure", "the number of failures must be at least 1"));
    }
    if spec.retention.runs > limits::LEDGER_LINES {
        let message = format!("{} runs, the limit is {}", spec.retention.runs, limits::LEDGER_LINES);
        return Err(limit("retention.runs", message));
    }
    if let (Some(start_at), Some(end_at)) = (spec.start_at, spec.end_at)
        && end_at <= start_at
    {
        return Err(invalid("end_at", "end_at is not after start_at"));
    }
    check_flow(spec)
}

/// Validates the limits that hold runs back, fan-out, successors and the callback.
fn check_flow(spec: &TaskSpec) -> Result<(), Rejection> {
    check_templates(spec)?;
    check_breaker(spec)?;
    check_labels("run_labels", &spec.run_labels)?;
    if let Some(dedup) = &spec.dedup {
        check_range("dedup.ttl", dedup.ttl, Millis(1), limits::DEDUP_TTL_MAX)?;
    }
    if let Some(start_by) = spec.start_by {
        check_range("start_by", start_by, Millis(1), Millis::from_days(365))?;
    }
    check_fan_out(spec)?;
    check_durable(spec)?;
    let successors = [("on_success", &spec.on_success), ("on_failure", &spec.on_failure), ("on_end", &spec.on_end)];
    for (field, name) in successors {
        if let Some(name) = name.as_ref().filter(|name| name.parse::<TaskId>().is_err()) {
            check_name(name).map_err(|rejection| rejection.with_field(field))?;
        }
    }
    if spec.callback.as_ref().is_some_and(|callback| callback.capture) {
        return Err(invalid("callback.capture", "the response to a callback cannot be captured"));
    }
    let Some(callback) = &spec.callback else { return Ok(()) };
    super::placeholders::check_callback(callback)?;
    check_http("callback", callback)
}

fn check_breaker(spec: &TaskSpec) -> Result<(), Rejection> {
    let Some(breaker) = &spec.breaker else { return Ok(()) };
    if spec.target.workflow().is_some() {
        return Err(invalid(
            "breaker",
            "a workflow makes no attempts itself; give the breaker to a task that a step runs",
        ));
    }
    if !(1..=limits::BREAKER_FAILURES).contains(&breaker.after) {
        let message = format!("{} is not between 1 and {}", breaker.after, limits::BREAKER_FAILURES);
        return Err(limit("breaker.after", message));
    }
    check_range("breaker.probe", breaker.probe, limits::PROBE_MIN, limits::PROBE_MAX)
}

fn check_durable(spec: &TaskSpec) -> Result<(), Rejection> {
    let Some(durable) = &spec.durable else { return Ok(()) };
    if !matches!(spec.target, Target::Queue(_) | Target::Handler(_)) {
        return Err(invalid("durable", "a durable function needs a queue or a handler as its target"));
    }
    if spec.delivery == Delivery::AtMostOnce || spec.shards.is_some() || spec.broadcast.is_some() {
        return Err(invalid(
            "durable",
            "a durable function cannot have at_most_once, shards or broadcast; call a task that has",
        ));
    }
    if durable.calls.len() > limits::CALLED_TASKS {
        return Err(limit(
            "durable.calls",
            format!("there are {}, the limit is {}", durable.calls.len(), limits::CALLED_TASKS),
        ));
    }
    durable
        .calls
        .iter()
        .try_for_each(|name| check_name(name).map_err(|rejection| rejection.with_field("durable.calls")))
}

fn check_fan_out(spec: &TaskSpec) -> Result<(), Rejection> {
    if let Some(shards) = spec.shards.filter(|shards| !(1..=limits::SHARDS).contains(shards)) {
        return Err(limit("shards", format!("{shards} is not between 1 and {}", limits::SHARDS)));
    }
    if let Some(broadcast) = &spec.broadcast {
        if let Target::Http(_) = &spec.target {
            return Err(invalid(
                "broadcast",
                "broadcast cannot be used with a webhook: it needs a target that workers or nodes run",
            ));
        }
        if let Target::Publish(_) = &spec.target {
            return Err(invalid("broadcast", "broadcast cannot be used with publish, which sends one message"));
        }
        if let Target::Backup(_) = &spec.target {
            return Err(invalid("broadcast", "broadcast cannot be used with a backup, which one node writes"));
        }
        if spec.shards.is_some() {
            return Err(invalid(
                "broadcast",
                "broadcast and shards cannot be combined: broadcast creates one part for each worker",
            ));
        }
        check_labels("broadcast.labels", &broadcast.labels)?;
    }
    if spec.absent_workers != Default::default() && spec.broadcast.is_none() {
        return Err(invalid("absent_workers", "absent_workers requires broadcast"));
    }
    if spec.coalesce && (spec.shards.is_some() || spec.broadcast.is_some() || spec.target.workflow().is_some()) {
        return Err(invalid("coalesce", "a workflow or a fan-out waits for no worker itself; use overlap instead"));
    }
    match spec.success_ratio {
        Some(_) if spec.shards.is_none() && spec.broadcast.is_none() => {
            Err(invalid("success_ratio", "success_ratio requires shards or broadcast"))
        }
        Some(ratio) if ratio > Ratio::ONE => Err(limit("success_ratio", "the ratio must be between 0 and 1")),
        _ => Ok(()),
    }
}
