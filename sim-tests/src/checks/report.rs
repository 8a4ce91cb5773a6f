//! Collects a checker's count of checks and its violations, and turns them into a finding.

use std::fmt::Display;

use crate::verdict::{Finding, Violation};

/// The most violations kept for one checker. One bug often causes thousands, and the first few are enough.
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

    /// Counts one check.
    pub fn count_check(&mut self) {
        self.checked += 1;
    }

    /// Counts checks that were made elsewhere.
    pub fn count_checks(&mut self, count: u64) {
        self.checked += count;
    }

    /// Counts one check, and records a violation at time `t` if it failed. The message is built only then.
    pub fn check<W: Display>(&mut self, passed: bool, t: u64, message: impl FnOnce() -> W) {
        self.checked += 1;
        if !passed {
            self.violated(t, message());
        }
    }

    pub fn violated(&mut self, t: u64, message: impl Display) {
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(Violation::new(self.invariant, t, message.to_string()));
        } else {
            self.omitted += 1;
        }
    }

    /// Returns the finding, with violations in time order.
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

    /// Like [`Self::finish`], but reports the checker as not applicable if nothing was checked. `needs` names what the
    /// history lacks.
    pub fn finish_if_any(self, needs: &'static str) -> Finding {
        if self.checked == 0 && self.violations.is_empty() { Finding::NotApplicable { needs } } else { self.finish() }
    }
}
