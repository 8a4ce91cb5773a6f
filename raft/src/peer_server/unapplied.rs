//! Limits the committed entries that a follower has not applied yet.
//!
//! openraft reads all of them into memory at once. A follower that catches up receives faster than it applies, so it must
//! stop taking entries now and then.

use std::collections::VecDeque;

pub const MAX_BYTES: usize = 16 << 20;

/// The last index of each append request that is not applied yet, with the bytes of all requests up to it.
#[derive(Default)]
pub struct Unapplied(VecDeque<(u64, usize)>);

impl Unapplied {
    /// Records a request with the entries from `first` to `last`. It replaces earlier requests for them.
    pub fn add(&mut self, first: u64, last: u64, bytes: usize) {
        self.0.truncate(self.0.partition_point(|(index, _)| *index < first));
        let before = self.0.back().map_or(0, |(_, total)| *total);
        self.0.push_back((last, before + bytes));
    }

    /// Returns an entry that must be applied before more are taken. It is always committed, so the wait ends without the
    /// leader's help.
    pub fn must_wait_for(&mut self, applied: u64, committed: u64, max_bytes: usize) -> Option<u64> {
        self.0.drain(..self.0.partition_point(|(index, _)| *index <= applied));
        let newest = self.0.partition_point(|(index, _)| *index <= committed).checked_sub(1)?;
        let (oldest, total_at_oldest) = self.0[0];
        (self.0[newest].1 - total_at_oldest > max_bytes).then_some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_committed_entries_that_are_not_applied_count() {
        let mut unapplied = Unapplied::default();
        for first in [1, 11, 21, 31] {
            unapplied.add(first, first + 9, 100);
        }
        assert_eq!(unapplied.must_wait_for(0, 20, 150), None);
        assert_eq!(unapplied.must_wait_for(0, 40, 150), Some(10));
        assert_eq!(unapplied.must_wait_for(10, 40, 150), Some(20));
        unapplied.add(21, 25, 1);
        assert_eq!(unapplied.must_wait_for(10, 40, 150), None, "a new leader has replaced the last two requests");
    }
}
