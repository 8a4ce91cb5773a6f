//! Linearizable (RELIABILITY 7): the requests about each task name can be put in an order that fits when they were sent
//! and answered, and in which each answer is what a task by itself would have given.
//!
//! The search is Wing and Gong's, with Lowe's memo of what was tried. A name is a key of its own, so histories are
//! short. A request without an answer may take effect at any time after it was sent, or never. A task also changes by
//! itself where its definition permits (see [`model`]). The work on one name is bounded: where that is not enough the
//! finding says so and not that the name held.

mod model;

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{FINISHED_KEPT, TaskSpec, limits};
use campanile_seam::sim::Bound;

use super::operations::{Operation, operations, same_response};
use super::{finding, violation};
use crate::history::{Action, Event, History, Outcome};
use crate::verdict::Finding;
pub(super) use model::same_spec;
use model::{Model, State};

pub const NAME: &str = "linearizable";

/// States looked at for one name.
const MAX_STATES: usize = 200_000;

pub fn check(history: &History) -> Finding {
    let mut by_name: BTreeMap<&str, Vec<Operation>> = BTreeMap::new();
    for operation in operations(history) {
        if let Some(name) = operation.name() {
            by_name.entry(name).or_default().push(operation);
        }
    }
    if by_name.is_empty() {
        return Finding::NotApplicable { needs: "requests about tasks" };
    }
    let model = Model {
        saw_410: history.events.iter().any(|timed| matches!(timed.event, Event::Answer { status: 410, .. })),
        expires: history.end() / 1000 >= history.header.time(Bound::FinishedKept, FINISHED_KEPT).0,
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
                    "no order explains the answers about task {name:?}: {furthest} fit, but then not {}",
                    stuck.join(", nor ")
                );
                violations.push(violation(NAME, last_answer(operations), message));
            }
        }
    }
    if violations.is_empty() && given_up {
        return Finding::NotApplicable { needs: "fewer requests without an answer: the search was given up" };
    }
    finding(checked, violations)
}

fn last_answer(operations: &[Operation]) -> u64 {
    operations.iter().filter_map(|operation| operation.returned).max().unwrap_or(0)
}

/// An effect that a request, or several with one idempotency key, may have.
struct Call<'h> {
    id: u64,
    invoked: u64,
    /// Never, if it need not have happened.
    returned: Option<u64>,
    action: &'h Action,
    outcome: Option<&'h Outcome>,
}

/// How long an idempotency key is remembered for sure, in microseconds: two leaders' clocks may be off to different sides.
fn min_key_ttl(history: &History) -> u64 {
    let ttl = history.header.time(Bound::IdempotencyTtl, limits::IDEMPOTENCY_TTL).0;
    ttl.saturating_sub(2 * history.header.clock_error_ms.unsigned_abs()) * 1000
}

/// What the requests about one name ask of the task. Requests that say nothing of its state are left out (whether there
/// was a cause to refuse them is for [`super::refusals`] to say), and those that repeat one under its idempotency key are one with it.
fn calls<'h>(operations: &[Operation<'h>], key_ttl: u64) -> Vec<Call<'h>> {
    let mut calls: Vec<Call> = Vec::new();
    // Calls made under a key, by the place of the first.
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
                    _ => invoked < first.invoked + key_ttl,
                };
                answers_fit && first.action == action
            });
            if let Some(index) = same {
                // It took effect before the first of them that was answered.
                let first = &mut calls[index];
                first.outcome = first.outcome.or(outcome);
                first.returned = match (first.returned, returned) {
                    (Some(a), Some(b)) => Some(a.min(b)),
                    (a, b) => a.or(b),
                };
                continue;
            }
            // One that got no answer may have been taken late and be remembered still: then this is its answer.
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
    /// How many calls fit at most, and which could not follow.
    NoOrder {
        furthest: usize,
        stuck: Vec<String>,
    },
    GaveUp,
}

/// Which calls have happened: a bit for each.
type CallSet = Vec<u64>;

fn search(model: &Model, calls: &[Call], bound: usize) -> SearchResult {
    let specs = specs(calls);
    let answered = calls.iter().filter(|call| call.returned.is_some()).count();
    let mut visited: BTreeSet<(CallSet, State)> = BTreeSet::new();
    let start = (vec![0u64; calls.len().div_ceil(64)], State::absent());
    let mut stack = vec![(start, 0)];
    let (mut furthest, mut stuck) = (0, Vec::new());
    while let Some(((happened, state), done)) = stack.pop() {
        if done == answered {
            return SearchResult::Linearizable;
        }
        if visited.len() >= bound {
            return SearchResult::GaveUp;
        }
        let has = |index: usize| happened[index / 64] >> (index % 64) & 1 == 1;
        // What is next must have been sent before any that is left was answered.
        let remaining = calls.iter().enumerate().filter(|(index, _)| !has(*index));
        let horizon = remaining.clone().filter_map(|(_, call)| call.returned).min().unwrap_or(u64::MAX);
        let mut can_advance = false;
        let mut next = Vec::new();
        for (index, call) in remaining.filter(|(_, call)| call.invoked <= horizon) {
            for after in model.step(&state, call.action, call.outcome, &specs) {
                // Without an effect a guess may as well never have happened.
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
        // The last pushed is tried first: answered ones in the order they were sent, before any guess.
        let (answered_steps, unanswered_steps): (Vec<_>, Vec<_>) =
            next.into_iter().partition(|(_, reached)| *reached > done);
        stack.extend(unanswered_steps.into_iter().rev().chain(answered_steps.into_iter().rev()));
    }
    SearchResult::NoOrder { furthest, stuck }
}

fn action_name(action: &Action) -> &'static str {
    match action {
        Action::Put { .. } => "put",
        Action::PutInvalid { .. } => "put of what is to be refused",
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
        Action::CancelRunOf { .. } | Action::GetRunOf { .. } | Action::RetryNowOf { .. } => "of a plan",
    }
}

/// The definitions that are put, each once.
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
