//! What a checker writes its finding into.

use std::fmt::Display;

use crate::verdict::{Finding, Violation};

/// Violations kept of one invariant: a broken promise is broken a thousand times, and the first tell as much as all.
const MAX_VIOLATIONS: usize = 50;

pub(super) struct Report {
    invariant: &'static str,
    checked: u64,
    violations: Vec<Violation>,
    omitted: u64,
}

impl Report {
    pub fn new(invariant: &'static str) -> Self {
        Self { invariant, checked: 0, violations: Vec::new(), omitted: 0 }
    }

    /// Something was looked at.
    pub fn count_check(&mut self) {
        self.checked += 1;
    }

    /// So many things were, by somebody else.
    pub fn count_checks(&mut self, count: u64) {
        self.checked += count;
    }

    /// Something was looked at, and must hold; `what` is made only if it does not.
    pub fn check<W: Display>(&mut self, passed: bool, t: u64, message: impl FnOnce() -> W) {
        self.checked += 1;
        if !passed {
            self.violated(t, message());
        }
    }

    pub fn violated(&mut self, t: u64, message: impl Display) {
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(Violation { invariant: self.invariant.into(), t, what: message.to_string() });
        } else {
            self.omitted += 1;
        }
    }

    /// In the order of time.
    pub fn finish(mut self) -> Finding {
        if self.violations.is_empty() {
            return Finding::Held { checked: self.checked };
        }
        self.violations.sort_by_key(|violation| violation.t);
        if self.omitted > 0
            && let Some(last) = self.violations.last_mut()
        {
            last.what.push_str(&format!(" (and {} more)", self.omitted));
        }
        Finding::Violated(self.violations)
    }

    /// As [`Self::finish`], but a history in which there was nothing to look at does not have the facts.
    pub fn finish_if_any(self, needs: &'static str) -> Finding {
        if self.checked == 0 && self.violations.is_empty() { Finding::NotApplicable { needs } } else { self.finish() }
    }
}
