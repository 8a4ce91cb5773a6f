//! Finds the runs and occurrences that violations name, so that the timeline can mark them.

use std::collections::BTreeMap;

use crate::verdict::Violation;

/// The texts of the violations, by their times.
pub struct Offences<'v>(BTreeMap<u64, Vec<&'v str>>);

impl<'v> Offences<'v> {
    pub fn new(violations: &[&'v Violation]) -> Self {
        let mut by_time: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for violation in violations {
            by_time.entry(violation.t).or_default().push(&violation.what);
        }
        Self(by_time)
    }

    /// Returns whether a violation at time `t` names this run or occurrence.
    pub fn name(&self, t: u64, id: impl ToString) -> bool {
        self.0.get(&t).is_some_and(|texts| texts.iter().any(|text| text.contains(&id.to_string())))
    }
}
