//! Supplies the UTC offsets that release 0.5 did not record.
//!
//! This zone data puts Havana's winter an hour earlier than the data of 0.5 did. In the middle of `0 9-17 * * *`, the
//! instants are the same under both, so only the task's history shows whether the day began an hour late.

use campanile_model::{Millis, Timestamp};
use jiff::tz::TimeZone;

use super::moves::later_by;
use super::{Plan, Rule};
use crate::filter::just_before;

const HAVANA_IN_RELEASE_0_5: &str = "CST5CDT,M3.2.0/0,M11.1.0/1";
const DAY: Millis = Millis::from_days(1);

/// Two occurrences that release 0.5 did not have, with none between them that it lacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewOccurrences {
    /// If this one was never decided, the task still has the old offsets.
    pub last: Timestamp,
    /// From this one on, it can have the new offsets.
    pub next: Timestamp,
}

impl Rule {
    fn offset_in_release_0_5(&self, at: Timestamp) -> i32 {
        let is_havana = self.zone().is_some_and(|zone| matches!(zone.iana_name(), Some("America/Havana" | "Cuba")));
        let old_zone = is_havana.then(|| TimeZone::posix(HAVANA_IN_RELEASE_0_5).ok()).flatten();
        old_zone.zip(at.to_jiff()).map_or_else(|| self.offset_at(at), |(zone, at)| zone.to_offset(at).seconds())
    }
}

impl Plan {
    /// Returns the occurrences around `decided_until` that release 0.5 did not have, if the last is at most a day old.
    pub fn new_occurrences(&self, decided_until: Timestamp) -> Option<NewOccurrences> {
        let moved = |rule: &Rule| rule.offset_in_release_0_5(decided_until) - rule.offset_at(decided_until);
        if self.rules.iter().all(|rule| moved(rule) == 0) {
            return None;
        }
        let moves: Vec<i32> = self.rules.iter().map(moved).collect();
        let from = decided_until.saturating_sub(DAY);
        let until = decided_until.saturating_add(DAY);
        let plan = self.clone().reaching_back_to(from.saturating_sub(DAY));
        let is_new = |at: &Timestamp| {
            let mut local_times = moves.iter().map(|seconds| later_by(*at, *seconds)).enumerate();
            local_times.all(|(index, at)| plan.next_of_rule(index, just_before(at)) != Some(at))
        };
        let after = |start: Timestamp| std::iter::successors(plan.next_after(start), |at| plan.next_after(*at));
        let last = after(from).take_while(|at| *at <= decided_until).filter(is_new).last()?;
        let next = after(decided_until).take_while(|at| *at < until).find(is_new).unwrap_or(until);
        Some(NewOccurrences { last, next })
    }

    /// Says that the task's occurrences before `until` have the offsets of release 0.5, and `until` has the new ones.
    pub fn with_old_offsets(self, until: Timestamp) -> Self {
        Self { old_offsets_until: until, ..self }
    }

    /// Returns the offsets of the occurrence `at`, if [`Self::with_old_offsets`] has told them.
    pub fn known_offsets(&self, at: Timestamp) -> Option<Vec<i32>> {
        let offset = if at < self.old_offsets_until { Rule::offset_in_release_0_5 } else { Rule::offset_at };
        (at <= self.old_offsets_until).then(|| self.rules.iter().map(|rule| offset(rule, at)).collect())
    }
}
