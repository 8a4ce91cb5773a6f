//! Requests and what became of them, paired.

use std::collections::BTreeMap;

use crate::history::{Action, Event, History, Outcome};

/// A request of a client.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'h> {
    pub id: u64,
    pub action: &'h Action,
    pub invoked: u64,
    /// When its outcome was known; never, for one that is unknown.
    pub returned: Option<u64>,
    /// Absent: unknown.
    pub outcome: Option<&'h Outcome>,
}

/// Codes that do not say that nothing was written, whatever the recorder made of them.
const INDETERMINATE_CODES: [&str; 3] = ["outcome_unknown", "internal", "request_timeout"];

impl<'h> Operation<'h> {
    /// The task's name that it is about. One that was left to the cluster is known by the answer only.
    pub fn name(&self) -> Option<&'h str> {
        task_name_of(self.action, self.outcome)
    }

    pub fn key(&self) -> Option<&'h str> {
        match self.action {
            Action::Put { idempotency_key, .. } | Action::Trigger { idempotency_key, .. } => idempotency_key.as_deref(),
            _ => None,
        }
    }

    /// The code of its refusal, if it was refused.
    pub fn refusal_code(&self) -> Option<&'h str> {
        match self.outcome {
            Some(Outcome::Refused { code, .. }) => Some(code),
            _ => None,
        }
    }
}

/// The task's name that a request is about.
pub fn task_name_of<'h>(action: &'h Action, outcome: Option<&'h Outcome>) -> Option<&'h str> {
    match (action.task_name(), outcome) {
        (Some(""), Some(Outcome::Written { task })) => Some(&task.name),
        (Some(""), _) => None,
        (name, _) => name,
    }
}

/// What a request asks for, one by one: a batch asks for as much as it has lines.
pub fn batch_items(action: &Action) -> &[Action] {
    match action {
        Action::Batch { items: lines } => lines,
        single => std::slice::from_ref(single),
    }
}

/// The part of an answer that is about one line. A batch that is refused or unknown as a whole is so in each.
pub fn item_outcome(outcome: &Outcome, item: usize) -> Option<&Outcome> {
    match outcome {
        Outcome::Batch { items: lines } => lines.get(item),
        single => Some(single),
    }
}

/// All requests in the order in which they were sent, each line of a batch as one.
pub fn operations(history: &History) -> Vec<Operation<'_>> {
    let mut operations: Vec<Operation> = Vec::new();
    let mut positions = BTreeMap::new();
    for timed in &history.events {
        match &timed.event {
            Event::Invoke { op, action, .. } => {
                let items = batch_items(action);
                positions.insert(*op, operations.len()..operations.len() + items.len());
                let (id, invoked) = (*op, timed.t);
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

/// Whether an answer is the one before, given again. Advice (`warnings`) is no part of it: it goes by the clock and the
/// build of the node that is asked.
pub fn same_response(a: &Outcome, b: &Outcome) -> bool {
    match (a, b) {
        (Outcome::Written { task: a }, Outcome::Written { task: b }) => {
            (a.id, a.version, a.state, a.change, &a.next) == (b.id, b.version, b.state, b.change, &b.next)
        }
        _ => a == b,
    }
}

fn is_known(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Unknown { .. } => false,
        Outcome::Refused { code, .. } => !INDETERMINATE_CODES.contains(&code.as_str()),
        _ => true,
    }
}
