//! Pairs each client request in a history with its response.

use std::collections::BTreeMap;

use crate::history::{Action, Event, History, Outcome};

/// A client request and its outcome.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'h> {
    pub id: u64,
    pub action: &'h Action,
    pub invoked: u64,
    /// When the response arrived. `None` if the outcome is unknown.
    pub returned: Option<u64>,
    /// `None` if the outcome is unknown.
    pub outcome: Option<&'h Outcome>,
}

/// Error codes after which the write may still have happened, even if the history records a refusal.
const INDETERMINATE_CODES: [&str; 3] = ["outcome_unknown", "internal", "request_timeout"];

impl<'h> Operation<'h> {
    /// Returns the name of the task that the request concerns. A name that the cluster generates is known only from the
    /// response.
    pub fn name(&self) -> Option<&'h str> {
        task_name_of(self.action, self.outcome)
    }

    pub fn key(&self) -> Option<&'h str> {
        match self.action {
            Action::Put { idempotency_key, .. } | Action::Trigger { idempotency_key, .. } => idempotency_key.as_deref(),
            _ => None,
        }
    }

    /// Returns the error code if the request was refused.
    pub fn refusal_code(&self) -> Option<&'h str> {
        match self.outcome {
            Some(Outcome::Refused { code, .. }) => Some(code),
            _ => None,
        }
    }
}

/// Returns the name of the task that a request concerns, from the response if the cluster generated it.
pub fn task_name_of<'h>(action: &'h Action, outcome: Option<&'h Outcome>) -> Option<&'h str> {
    match (action.task_name(), outcome) {
        (Some(""), Some(Outcome::Written { task })) => Some(&task.name),
        (Some(""), _) => None,
        (name, _) => name,
    }
}

/// Returns the items of a batch, or any other request as a single item.
pub fn batch_items(action: &Action) -> &[Action] {
    match action {
        Action::Batch { items: lines } => lines,
        single => std::slice::from_ref(single),
    }
}

/// Returns the outcome of one batch item. If the whole batch was refused or its outcome is unknown, that applies to
/// every item.
pub fn item_outcome(outcome: &Outcome, item: usize) -> Option<&Outcome> {
    match outcome {
        Outcome::Batch { items: lines } => lines.get(item),
        single => Some(single),
    }
}

/// Returns all requests in the order in which they were sent, with one operation for each batch item.
pub fn operations(history: &History) -> Vec<Operation<'_>> {
    let mut operations: Vec<Operation> = Vec::new();
    let mut positions = BTreeMap::new();
    for timed in &history.events {
        match &timed.event {
            Event::Invoke { op, action, .. } => {
                let items = batch_items(action);
                positions.insert(*op, operations.len()..operations.len() + items.len());
                let id = *op;
                let invoked = timed.t;
                let pending =
                    items.iter().map(|action| Operation { id, action, invoked, returned: None, outcome: None });
                operations.extend(pending);
            }
            Event::Return { op, outcome } => {
                for (item, position) in positions.get(op).cloned().into_iter().flatten().enumerate() {
                    if let Some(outcome) = item_outcome(outcome, item).filter(|outcome| is_known(outcome)) {
                        operations[position].returned = Some(timed.t);
                        operations[position].outcome = Some(outcome);
                    }
                }
            }
            _ => {}
        }
    }
    operations
}

/// Returns whether one response is a replay of the other. `warnings` are ignored, because they depend on the clock and
/// the build of the node that responds.
pub fn same_response(a: &Outcome, b: &Outcome) -> bool {
    match (a, b) {
        (Outcome::Written { task: a }, Outcome::Written { task: b }) => {
            (a.id, a.version, a.state, a.change, &a.next) == (b.id, b.version, b.state, b.change, &b.next)
        }
        (Outcome::Triggered { triggered: a }, Outcome::Triggered { triggered: b }) => {
            (a.run, a.occurrence_id, a.deduplicated, a.due_at) == (b.run, b.occurrence_id, b.deduplicated, b.due_at)
        }
        _ => a == b,
    }
}

/// Returns whether a response says that its request has repeated an earlier one.
pub fn is_repeat(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Triggered { triggered } if triggered.repeated)
}

pub fn is_known(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Unknown { .. } => false,
        Outcome::Refused { code, .. } => !INDETERMINATE_CODES.contains(&code.as_str()),
        _ => true,
    }
}
