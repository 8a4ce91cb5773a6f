//! Explains why a run waits for a concurrency limit, a rate limit or a breaker.

use campanile_model::api::Why;
use campanile_model::{Admission, Concurrency, Run, RunId, RunPolicyState, TaskSpec, Timestamp, effective_wait_start};
use campanile_store::{RunKind, RunScope, View};

use super::ServiceResult;

/// Live runs scanned, oldest first, to find those that block a run.
const MAX_SCANNED: usize = 10_000;
/// Runs or workers listed in an explanation.
pub(super) const MAX_LISTED: usize = 3;

pub(super) fn describe_line_wait(run: &Run) -> (Why, String, Option<Timestamp>) {
    if run.flow.as_ref().is_some_and(|flow| matches!(flow.gate, Admission::Behind { .. })) {
        return (Why::InLine, "an earlier run with its fair key waits for the same limit".into(), None);
    }
    let queue = run.work.as_ref().map_or("", |work| &work.route.queue);
    (
        Why::RateReached,
        format!("its rate limit admits it when workers have claimed the earlier runs in queue {queue:?}"),
        None,
    )
}

/// Describes what blocks a run that waits for a concurrency permit.
pub(super) fn describe_concurrency_wait(view: &View, run: &Run) -> ServiceResult<String> {
    let flow = run.flow.as_deref();
    let Some((flow, concurrency)) = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?))) else {
        return Ok(String::new());
    };
    let wait_queue = view.concurrency_wait_queue(&flow.namespace, &concurrency.key)?;
    let is_active = |other: &Run| {
        let Some(other) = other.flow.as_deref().filter(|other| other.namespace == flow.namespace) else { return false };
        let is_of_key = other.flow.concurrency.as_ref().is_some_and(|own| own.key == concurrency.key);
        is_of_key && other.holds_permit()
    };
    let holders =
        list_matching_runs(view, RunScope::new(&flow.namespace, &RunKind::LIVE), wait_queue.under_way, is_active)?;
    let limit = concurrency_limit(view, run, concurrency)?;
    let has_capacity = wait_queue.under_way < u64::from(limit);
    let behind = if has_capacity {
        blocking_head(view, run, &flow.namespace, &concurrency.key, wait_queue.under_way)?
    } else {
        None
    };
    let behind = behind
        .map_or_else(String::new, |next| format!(", behind runs whose tasks have a lower limit{}", list_runs([next])));
    let order =
        if concurrency.is_ordered() { "; the key is ordered, so a run stays active between its attempts" } else { "" };
    Ok(format!(
        "{} runs with key {:?} are active{holders}, and the limit is {}; {} are waiting, \
         including this one{behind}{order}",
        wait_queue.under_way, concurrency.key, limit, wait_queue.waiting
    ))
}

/// Returns the run at the head of the wait queue, if it is another run and its own limit is reached.
fn blocking_head(view: &View, run: &Run, namespace: &str, key: &str, active: u64) -> ServiceResult<Option<RunId>> {
    let first = view.wait_queue_heads(namespace, key)?;
    let Some(next) = next_admitted(&first).filter(|next| next.id != run.id) else { return Ok(None) };
    let Some(own) = next.flow.as_deref().and_then(|flow| flow.flow.concurrency.as_ref()) else { return Ok(None) };
    Ok((u64::from(concurrency_limit(view, next, own)?) <= active).then_some(next.id))
}

/// Picks the next run to be admitted from the first run of each priority.
pub(super) fn next_admitted(first: &[Run]) -> Option<&Run> {
    first.iter().reduce(|next, other| if is_ahead_of(other, next) { other } else { next })
}

/// Returns whether `run` is ahead of `other` in their wait queue.
fn is_ahead_of(run: &Run, other: &Run) -> bool {
    let position = |run: &Run| match run.flow.as_deref() {
        Some(RunPolicyState { flow, gate: Admission::InLine { since } | Admission::Both { since, .. }, .. }) => {
            Some((flow.priority, *since))
        }
        _ => None,
    };
    let (Some((priority, since)), Some((other_priority, other_since))) = (position(run), position(other)) else {
        return false;
    };
    if priority == other_priority {
        return run.turn() < other.turn();
    }
    effective_wait_start(priority, since) < effective_wait_start(other_priority, other_since)
}

pub(super) fn describe_breaker_wait(
    view: &View,
    run: &Run,
    now: Timestamp,
) -> ServiceResult<(Why, String, Option<Timestamp>)> {
    let Some((flow, breaker)) = run.flow.as_deref().zip(run.breaker()) else {
        return Ok((Why::BreakerOpen, String::new(), None));
    };
    let key = &breaker.key;
    let state = view.breaker_state(&flow.namespace, key, now)?;
    let until = state.holds_until(now);
    let cause = match until {
        _ if state.probe_at.is_some() => {
            format!(
                "the breaker of key {key:?} is open after {} failures in a row, and lets only probes start",
                state.failures
            )
        }
        Some(_) => format!("a receiver or a handler has asked the runs of key {key:?} to wait"),
        None => format!("the breaker of key {key:?} has closed, and its runs are starting"),
    };
    let waiting = view.breaker_wait_queue(&flow.namespace, key)?.waiting;
    Ok((Why::BreakerOpen, format!("{cause}; {waiting} are held"), until))
}

/// Describes a run that waits for a rate limit. Gives a time only if it waits alone, because slots are not assigned
/// ahead.
pub(super) fn describe_rate_wait(view: &View, run: &Run) -> ServiceResult<(Why, String, Option<Timestamp>)> {
    let flow = run.flow.as_deref();
    let Some((flow, rate_limit)) = flow.and_then(|flow| Some((flow, flow.flow.rate.as_ref()?))) else {
        return Ok((Why::RateReached, String::new(), None));
    };
    let rate = current_limit(view, run, rate_limit.rate, |spec| spec.rate_limit.map(|limit| (limit.key, limit.rate)))?;
    let wait_queue = view.rate_wait_queue(&flow.namespace, &rate_limit.key)?;
    let next = wait_queue.bell.as_ref().map(|bell| bell.at);
    let key = &rate_limit.key;
    let (others, until) = match wait_queue.waiting {
        0 | 1 => (String::new(), next),
        waiting => {
            let next = next.map_or_else(String::new, |at| format!("; the next begins at {at}"));
            (format!("; {waiting} are waiting, including this one{next}"), None)
        }
    };
    Ok((Why::RateReached, format!("attempts are limited to {rate} for key {key:?}{others}"), until))
}

fn concurrency_limit(view: &View, run: &Run, own: &Concurrency) -> ServiceResult<u32> {
    current_limit(view, run, own.permits(), |spec| spec.concurrency.map(|limit| (limit.key.clone(), limit.permits())))
}

/// Returns the limit from the task's current version. Returns the run's `own` limit if the task is unchanged or now
/// uses a different key.
fn current_limit<T>(view: &View, run: &Run, own: T, extract: fn(TaskSpec) -> Option<(String, T)>) -> ServiceResult<T> {
    let Some((task, fired_under)) = view.updated_task_of(run)? else { return Ok(own) };
    let limit_at =
        |version| -> ServiceResult<Option<(String, T)>> { Ok(view.spec(task.id, version)?.and_then(extract)) };
    let before = limit_at(fired_under)?;
    let now = limit_at(task.version)?.filter(|(key, _)| before.is_some_and(|(before, _)| before == *key));
    Ok(now.map_or(own, |(_, limit)| limit))
}

/// Lists a few live runs that match `predicate`. `max` is an upper bound on the matches, which lets the scan stop
/// early.
pub(super) fn list_matching_runs(
    view: &View,
    scope: RunScope<'_>,
    max: u64,
    predicate: impl Fn(&Run) -> bool,
) -> ServiceResult<String> {
    let mut found = Vec::new();
    let mut runs = view.runs_in(scope, None)?;
    for run in runs.by_ref().take(MAX_SCANNED) {
        found.extend(Some(run?).filter(&predicate).map(|run| run.id));
        if found.len() as u64 >= max.min(MAX_LISTED as u64) {
            break;
        }
    }
    let was_cut_short = found.is_empty() && max > 0 && runs.next().is_some();
    Ok(if was_cut_short { format!(" (not among the {MAX_SCANNED} oldest live runs)") } else { list_runs(found) })
}

/// Formats up to [`MAX_LISTED`] run ids in parentheses.
pub(super) fn list_runs(runs: impl IntoIterator<Item = RunId>) -> String {
    let ids: Vec<String> = runs.into_iter().take(MAX_LISTED).map(|run| run.to_string()).collect();
    if ids.is_empty() { String::new() } else { format!(" ({})", ids.join(", ")) }
}
