//! The results of checking a history.

use serde::{Deserialize, Serialize};

/// A broken invariant or expectation, with the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// Name of the invariant, or of the expectation.
    pub invariant: String,
    /// When the violation appeared, in microseconds since the start.
    pub t: u64,
    /// A one-sentence description that includes the relevant ids.
    pub what: String,
}

/// The result of one checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// No violation was found in `checked` checks.
    Held {
        checked: u64,
    },
    Violated(Vec<Violation>),
    /// The history lacks the facts that the checker needs.
    NotApplicable {
        needs: &'static str,
    },
}

/// The findings of all checkers for one history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub findings: Vec<(&'static str, Finding)>,
}

impl Verdict {
    pub fn violations(&self) -> impl Iterator<Item = &Violation> {
        self.findings.iter().flat_map(|(_, finding)| match finding {
            Finding::Violated(violations) => violations.as_slice(),
            _ => &[],
        })
    }

    pub fn holds(&self) -> bool {
        self.violations().next().is_none()
    }
}
