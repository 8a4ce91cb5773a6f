//! Ranges of the near future that stay on disk because they hold more timers than fit in the wheel. Timers due after
//! such a range are still loaded into the wheel, so they do not wait for the range to be decided.

use std::collections::VecDeque;

use campanile_model::{Millis, Timestamp};
use campanile_store::TimerKey;

/// Length of one range. It is short because its timers wait until the range is read.
const RANGE_LENGTH: Millis = Millis(100);

/// Rows of the time index after a key and before an instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpilledRange {
    pub after: TimerKey,
    pub until: Timestamp,
}

/// The spilled ranges, earliest first.
#[derive(Default)]
pub(crate) struct SpilledRanges(VecDeque<SpilledRange>);

impl SpilledRanges {
    /// Spills the range after row `last` if the page from `first` to `last` is dense, that is, spans less than one
    /// range. Returns the instant at which to resume reading.
    pub fn spill_if_dense(&mut self, first: Timestamp, last: TimerKey) -> Option<Timestamp> {
        if last.wake_at.since(first) >= RANGE_LENGTH {
            return None;
        }
        let until = last.wake_at.saturating_add(RANGE_LENGTH);
        self.0.push_back(SpilledRange { after: last, until });
        Some(until)
    }

    pub fn contains(&self, key: TimerKey) -> bool {
        let ended = self.0.partition_point(|range| range.until <= key.wake_at);
        self.0.get(ended).is_some_and(|range| key > range.after)
    }

    /// Returns the start of the first range.
    pub fn first_due(&self) -> Option<Timestamp> {
        self.0.front().map(|range| range.after.wake_at)
    }

    /// Returns the first range, if it has started.
    pub fn due(&self, now: Timestamp) -> Option<SpilledRange> {
        self.0.front().copied().filter(|range| range.after.wake_at <= now)
    }

    /// Cuts the ranges off at `until`, because the window will read everything from there on again.
    pub fn truncate(&mut self, until: Timestamp) {
        self.0.truncate(self.0.partition_point(|range| range.after.wake_at < until));
        if let Some(last) = self.0.back_mut() {
            last.until = last.until.min(until);
        }
    }

    /// Advances the first range past the row `last_read`, or removes the range if that is `None`.
    pub fn advance(&mut self, last_read: Option<TimerKey>) {
        match (last_read, self.0.front_mut()) {
            (Some(after), Some(range)) => range.after = after,
            _ => drop(self.0.pop_front()),
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{TaskId, Timer};

    use super::*;

    fn key(millis: i64, task: u64) -> TimerKey {
        TimerKey { wake_at: Timestamp::from_millis(millis), timer: Timer::Task(TaskId(task)) }
    }

    #[test]
    fn only_dense_pages_are_spilled() {
        let mut ranges = SpilledRanges::default();
        assert_eq!(ranges.spill_if_dense(Timestamp::from_millis(0), key(100, 1)), None);
        assert_eq!(
            ranges.spill_if_dense(Timestamp::from_millis(1000), key(1000, 5)),
            Some(Timestamp::from_millis(1100))
        );
        let contained = [key(1000, 5), key(1000, 6), key(1099, 1), key(1100, 1)].map(|key| ranges.contains(key));
        assert_eq!(contained, [false, true, true, false]);
    }

    #[test]
    fn truncate_cuts_ranges_at_the_given_instant() {
        let mut ranges = SpilledRanges::default();
        for at in [1000, 2000, 3000] {
            ranges.spill_if_dense(Timestamp::from_millis(at), key(at, 1));
        }
        ranges.truncate(Timestamp::from_millis(2050));
        let contained = [key(1099, 1), key(2049, 1), key(2050, 1), key(3050, 1)].map(|key| ranges.contains(key));
        assert_eq!(contained, [true, true, false, false]);
        ranges.truncate(Timestamp::from_millis(2000));
        assert_eq!([key(1099, 1), key(2000, 2)].map(|key| ranges.contains(key)), [true, false]);
        ranges.truncate(Timestamp::from_millis(1000));
        assert_eq!(ranges.first_due(), None, "a range that starts at the cut is removed");
    }

    #[test]
    fn ranges_are_read_in_order_once_they_start() {
        let mut ranges = SpilledRanges::default();
        for at in [1000, 2000] {
            ranges.spill_if_dense(Timestamp::from_millis(at), key(at, 1));
        }
        assert_eq!(ranges.due(Timestamp::from_millis(999)), None);
        let now = Timestamp::from_millis(1000);
        assert_eq!(ranges.due(now).map(|range| range.after), Some(key(1000, 1)));
        ranges.advance(Some(key(1050, 9)));
        assert!(!ranges.contains(key(1050, 8)));
        assert_eq!(ranges.first_due(), Some(Timestamp::from_millis(1050)));
        ranges.advance(None);
        assert_eq!(ranges.due(now), None);
        assert_eq!(ranges.first_due(), Some(Timestamp::from_millis(2000)));
    }
}
