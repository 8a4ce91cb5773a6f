//! Deduplicates forwarded proposals, so that each takes effect once even if the network delivers it twice.
//!
//! Every forwarded proposal names the leader's term, the sender's start (`origin`) and a sequence number. A leader
//! accepts each number once in its term. A proposal for an earlier term is rejected, and a restarted leader has a new
//! term. So only the current term is tracked, and only the latest numbers of each sender.

use std::collections::{BTreeMap, BTreeSet};

use campanile_seam::{knob, probe_fill};

/// The sequence numbers kept for each sender. Older ones count as seen.
const MAX_PER_SENDER: usize = 16_384;
/// The sequence numbers kept for all senders together. Each restart of a node counts as a new sender.
const MAX_TOTAL: usize = 8 * MAX_PER_SENDER;

/// The sequence numbers seen in a term.
#[derive(Debug, Default)]
pub struct Dedup {
    term: u64,
    senders: BTreeMap<u64, SeenNumbers>,
    /// The count of numbers above the floors, over all senders.
    remembered: usize,
}

#[derive(Debug, Default)]
struct SeenNumbers {
    /// All numbers up to this one count as seen.
    floor: u64,
    above: BTreeSet<u64>,
}

impl SeenNumbers {
    fn forget_oldest(&mut self) {
        self.floor = self.above.pop_first().unwrap_or(self.floor);
    }
}

impl Dedup {
    /// Records a proposal, and returns whether it is new. Call this even for a proposal that will be rejected: its
    /// duplicate must not be accepted later.
    pub fn insert(&mut self, term: u64, origin: u64, sequence: u64) -> bool {
        if term < self.term {
            return false;
        }
        if term > self.term {
            *self = Self { term, ..Self::default() };
        }
        let seen = self.senders.entry(origin).or_default();
        if sequence <= seen.floor || !seen.above.insert(sequence) {
            return false;
        }
        if seen.above.len() > knob!(ForwardedRemembered, MAX_PER_SENDER) {
            seen.forget_oldest();
        } else {
            self.remembered += 1;
        }
        probe_fill!("forwarded proposals remembered", seen.above.len(), knob!(ForwardedRemembered, MAX_PER_SENDER));
        if self.remembered > 8 * knob!(ForwardedRemembered, MAX_TOTAL / 8)
            && let Some(longest) = self.senders.values_mut().max_by_key(|seen| seen.above.len())
        {
            longest.forget_oldest();
            self.remembered -= 1;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_accepted_once_in_a_term() {
        let mut dedup = Dedup::default();
        assert!(
            dedup.insert(3, 7, 1) && dedup.insert(3, 7, 2) && dedup.insert(3, 8, 1),
            "each sender has its own numbers"
        );
        assert!(!dedup.insert(3, 7, 1) && !dedup.insert(3, 8, 1));
        assert!(dedup.insert(4, 7, 1) && !dedup.insert(4, 7, 1));
        assert!(!dedup.insert(3, 7, 9), "a proposal for an earlier term is rejected");
    }

    #[test]
    fn memory_is_bounded_and_forgotten_numbers_are_rejected() {
        let mut dedup = Dedup::default();
        let limit = MAX_PER_SENDER as u64;
        assert!((1..=2 * limit).all(|sequence| dedup.insert(1, 7, sequence)));
        assert_eq!(dedup.senders[&7].above.len(), MAX_PER_SENDER);
        assert!((1..=2 * limit).all(|sequence| !dedup.insert(1, 7, sequence)));
    }
    #[test]
    fn memory_is_bounded_across_sender_restarts() {
        let mut dedup = Dedup::default();
        for origin in 0..20 {
            assert!((1..=MAX_PER_SENDER as u64).all(|sequence| dedup.insert(1, origin, sequence)));
        }
        let remembered: usize = dedup.senders.values().map(|seen| seen.above.len()).sum();
        assert_eq!((remembered, dedup.remembered), (MAX_TOTAL, MAX_TOTAL));
        assert!((0..20).all(|origin| !dedup.insert(1, origin, 1)), "forgotten numbers are rejected");
    }
}
