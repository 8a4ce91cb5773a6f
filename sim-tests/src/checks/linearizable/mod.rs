//! Checks that the requests about each task name are linearizable: some order consistent with their send and response
//! times explains every response. Each item of a list counts as a read of its task.
//!
//! The search is Wing and Gong's, with Lowe's memoization. Each name is checked separately, which keeps the histories
//! short. An unanswered request may take effect at any time after it was sent, or never. A task may also change on its
//! own where its definition allows (see [`model`]). The search is bounded; if it gives up, the finding is "not
//! applicable" rather than a pass.

mod model;

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{FINISHED_KEPT, TaskSpec, limits};
use campanile_seam::sim::Bound;

use super::operations::{Operation, is_repeat, operations, same_response};
use super::{finding, violation};
use crate::history::{Action, Event, History, Outcome};
use crate::verdict::Finding;
use model::{Model, State};

pub const NAME: &str = "linearizable";

/// The most states explored for one name.
const MAX_STATES: usize = 200_000;

pub fn check(history: &History) -> Finding {
    let mut by_name: BTreeMap<&str, Vec<Operation>> = BTreeMap::new();
    for operation in operations(history) {
        if let Some(name) = operation.name() {
            by_name.entry(name).or_default().push(operation);
        }
    }
    let listed = listed_tasks(history);
    for (list, name, read) in &listed {
        by_name.entry(name).and_modify(|operations| operations.push(Operation { outcome: Some(read), ..*list }));
    }
    by_name.values_mut().for_each(|operations| operations.sort_by_key(|operation| operation.id));
    if by_name.is_empty() {
        return Finding::NotApplicable { needs: "requests about tasks" };
    }
    let model = Model {
        saw_410: history.events.iter().any(|timed| matches!(timed.event, Event::Answer { status: 410, .. })),
        expires: history.end() / 1000 >= history.header.time(Bound::FinishedKept, FINISHED_KEPT).0,
        deletes_in_steps: history.header.bounds.contains_key(Bound::CancelsPerEntry.name()),
    };
    let mut violations = Vec::new();
    let mut checked = 0;
    let mut given_up = false;
    for (name, operations) in &by_name {
        checked += operations.len() as u64;
        match search(&model, &calls(operations, min_key_ttl(history)), MAX_STATES) {
            SearchResult::Linearizable => {}
            SearchResult::GaveUp => given_up = true,
            SearchResult::NoOrder { furthest, stuck } => {
                let message = format!(
                    "no order explains the responses about task {name:?}: {furthest} fit, but then not {}",
                    stuck.join(", nor ")
                );
                violations.push(violation(NAME, last_answer(operations), message));
            }
        }
    }
    if violations.is_empty() && given_up {
        return Finding::NotApplicable { needs: "fewer unanswered requests: the search gave up" };
    }
    finding(checked, violations)
}

/// Returns each item of a list that did not ask for a stale read: the list, the task's name, and a read of that task.
fn listed_tasks(history: &History) -> Vec<(Operation<'_>, &str, Outcome)> {
    let mut listed = Vec::new();
    for list in operations(history) {
        if let (Action::ListTasks { filter, .. }, Some(Outcome::Tasks { items, .. })) = (list.action, list.outcome)
            && !filter.stale
        {
            listed.extend(
                items.iter().map(|task| (list, task.name.as_str(), Outcome::Read { task: Box::new(task.clone()) })),
            );
        }
    }
    listed
}

fn last_answer(operations: &[Operation]) -> u64 {
    operations.iter().filter_map(|operation| operation.returned).max().unwrap_or(0)
}

/// One effect to linearize: a request, or several that share an idempotency key.
struct Call<'h> {
    id: u64,
    invoked: u64,
    /// `None` if the call need not have taken effect.
    returned: Option<u64>,
    action: &'h Action,
    outcome: Option<&'h Outcome>,
}

/// Returns how long an idempotency key is certainly remembered, in microseconds. Two leaders' clocks may be off in
/// opposite directions.
fn min_key_ttl(history: &History) -> u64 {
    let ttl = history.header.time(Bound::IdempotencyTtl, limits::IDEMPOTENCY_TTL).0;
    ttl.saturating_sub(2 * history.header.clock_error_ms.unsigned_abs()) * 1000
}

/// Turns the requests about one name into calls. Repeats under an idempotency key merge into one call. Requests that
/// reveal nothing about the task's state are dropped, so a refused write that had an effect leaves no order.
fn calls<'h>(operations: &[Operation<'h>], key_ttl: u64) -> Vec<Call<'h>> {
    let mut calls: Vec<Call> = Vec::new();
    // The indexes in `calls` of the calls made under each key.
    let mut keyed: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for operation in operations {
        let Operation { id, action, mut invoked, returned, outcome } = *operation;
        match outcome {
            Some(Outcome::Refused { code, .. }) if !model::STATE_ERRORS.contains(&code.as_str()) => continue,
            None if action.is_read() || matches!(action, Action::PutInvalid { .. }) => continue,
            _ => {}
        }
        let refused = operation.refusal_code().is_some();
        if let Some(key) = operation.key().filter(|_| !refused) {
            let indexes = keyed.entry(key).or_default();
            let same = indexes.iter().copied().find(|index| {
                let first = &calls[*index];
                let answers_fit = match (first.outcome, outcome) {
                    (Some(a), Some(b)) => same_response(a, b),
                    _ => invoked < first.invoked + key_ttl || outcome.is_some_and(is_repeat),
                };
                answers_fit && first.action == action
            });
            if let Some(index) = same {
                // The call took effect before its earliest response.
                let first = &mut calls[index];
                first.outcome = first.outcome.or(outcome);
                first.returned = match (first.returned, returned) {
                    (Some(a), Some(b)) => Some(a.min(b)),
                    (a, b) => a.or(b),
                };
                continue;
            }
            // An unanswered request may have been accepted late, so this response may be a replay of it.
            let lost = indexes.iter().map(|index| &calls[*index]);
            let lost = lost.filter(|first| first.outcome.is_none() && first.action == action);
            invoked = lost.map(|first| first.invoked).fold(invoked, u64::min);
            indexes.push(calls.len());
        }
        calls.push(Call { id, invoked, returned, action, outcome });
    }
    calls
}

enum SearchResult {
    Linearizable,
    /// No order exists: the most calls that fit, and those that could not come next.
    NoOrder {
        furthest: usize,
        stuck: Vec<String>,
    },
    GaveUp,
}

/// A bit set of the calls that have taken effect.
type CallSet = Vec<u64>;

fn search(model: &Model, calls: &[Call], bound: usize) -> SearchResult {
    let specs = specs(calls);
    let answered = calls.iter().filter(|call| call.returned.is_some()).count();
    let mut visited: BTreeSet<(CallSet, State)> = BTreeSet::new();
    let start = (vec![0u64; calls.len().div_ceil(64)], State::absent());
    let mut stack = vec![(start, 0)];
    let mut furthest = 0;
    let mut stuck = Vec::new();
    while let Some(((happened, state), done)) = stack.pop() {
        if done == answered {
            return SearchResult::Linearizable;
        }
        if visited.len() >= bound {
            return SearchResult::GaveUp;
        }
        let has = |index: usize| happened[index / 64] >> (index % 64) & 1 == 1;
        // The next call must have been sent before any remaining call was answered.
        let remaining = calls.iter().enumerate().filter(|(index, _)| !has(*index));
        let horizon = remaining.clone().filter_map(|(_, call)| call.returned).min().unwrap_or(u64::MAX);
        let mut can_advance = false;
        let mut next = Vec::new();
        for (index, call) in remaining.filter(|(_, call)| call.invoked <= horizon) {
            for after in model.step(&state, call.action, call.outcome, &specs) {
                // An unanswered call that changes nothing may as well never have happened.
                if call.returned.is_none() && after == state {
                    continue;
                }
                can_advance |= call.returned.is_some();
                let mut happened = happened.clone();
                happened[index / 64] |= 1 << (index % 64);
                let step = (happened, after);
                if visited.insert(step.clone()) {
                    next.push((step, done + usize::from(call.returned.is_some())));
                }
            }
        }
        if !can_advance && done >= furthest {
            furthest = done;
            stuck = calls
                .iter()
                .enumerate()
                .filter(|(index, call)| !has(*index) && call.returned.is_some() && call.invoked <= horizon)
                .map(|(_, call)| {
                    format!("operation {} ({:?} answered {:?})", call.id, action_name(call.action), call.outcome)
                })
                .collect();
        }
        // The stack pops answered calls first, in the order they were sent, and unanswered ones after them.
        let (answered_steps, unanswered_steps): (Vec<_>, Vec<_>) =
            next.into_iter().partition(|(_, reached)| *reached > done);
        stack.extend(unanswered_steps.into_iter().rev().chain(answered_steps.into_iter().rev()));
    }
    SearchResult::NoOrder { furthest, stuck }
}

fn action_name(action: &Action) -> &'static str {
    match action {
        Action::Put { .. } => "put",
        Action::PutInvalid { .. } => "invalid put",
        Action::Batch { .. } => "batch",
        Action::Pause { .. } => "pause",
        Action::Resume { .. } => "resume",
        Action::Delete { .. } => "delete",
        Action::Trigger { .. } => "trigger",
        Action::Get { .. } => "get",
        Action::CancelRun { .. } => "cancel run",
        Action::GetRun { .. } => "get run",
        Action::RetryNow { .. } => "retry now",
        Action::ListTasks { .. } => "list tasks",
        Action::ListRuns { .. } => "list runs",
        Action::Ledger { .. } => "ledger",
        Action::Preview { .. } | Action::PreviewSpec { .. } => "preview",
        Action::CancelRunOf { .. } | Action::GetRunOf { .. } | Action::RetryNowOf { .. } => "unresolved run operation",
    }
}

/// Returns the distinct definitions that the calls put.
fn specs<'h>(calls: &[Call<'h>]) -> Vec<&'h TaskSpec> {
    let mut found: Vec<&TaskSpec> = Vec::new();
    for call in calls {
        if let Action::Put { spec, .. } = call.action
            && !found.iter().any(|known| **known == **spec)
        {
            found.push(spec);
        }
    }
    found
}

#[cfg(test)]
mod tests;
