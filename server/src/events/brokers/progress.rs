//! Tells whether a source keeps up with its broker now. A busy source may never reach the end of its topic, so it is
//! enough that it has read what the broker had a moment ago.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use campanile_model::{SourcePartition, limits};

/// Twice the interval at which readers ask their brokers for the end.
const MAX_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Progress {
    /// The end of each partition at an earlier time, and that time.
    target: Option<(BTreeMap<u32, u64>, Instant)>,
    /// The source has read what the broker had at this time.
    read_until: Option<Instant>,
}

impl Progress {
    /// Takes the latest position, and returns whether the source keeps up.
    pub fn keeps_up(&mut self, partitions: &[SourcePartition], now: Instant) -> bool {
        let has_reached = |ends: &BTreeMap<u32, u64>| {
            partitions.iter().all(|it| it.lag == 0 || ends.get(&it.id).is_none_or(|end| it.next >= *end))
        };
        if let Some((_, at)) = self.target.take_if(|(ends, _)| has_reached(ends)) {
            self.read_until = Some(at);
        }
        self.target.get_or_insert_with(|| (partitions.iter().map(|it| (it.id, it.next + it.lag)).collect(), now));
        let lag: u64 = partitions.iter().map(|partition| partition.lag).sum();
        if lag == 0 {
            self.read_until = Some(now);
        }
        let is_recent = self.read_until.is_some_and(|at| now.saturating_duration_since(at) <= MAX_DELAY);
        is_recent && lag <= limits::EVENT_BATCH as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the next offset and the lag of one partition, a second apart.
    fn judge(positions: &[(u64, u64)]) -> Vec<bool> {
        let mut progress = Progress::default();
        let start = campanile_seam::clock::instant();
        let keeps_up = |(&(next, lag), second)| {
            progress.keeps_up(&[SourcePartition { id: 0, next, lag }], start + Duration::from_secs(second))
        };
        positions.iter().zip(0..).map(keeps_up).collect()
    }

    #[test]
    fn a_burst_puts_a_source_behind_at_once() {
        assert_eq!(judge(&[(0, 0), (1000, 199_000), (150_000, 50_000), (200_000, 0)]), [true, false, false, true]);
    }

    #[test]
    fn a_source_that_is_stuck_behind_a_few_records_falls_behind() {
        assert_eq!(judge(&[(9, 0), (9, 1), (9, 500), (9, 500), (509, 0)]), [true, true, true, false, true]);
    }

    #[test]
    fn a_busy_source_keeps_up_without_reaching_the_end() {
        assert_eq!(judge(&[(0, 50), (900, 50), (1800, 50), (2700, 50)]), [false, true, true, true]);
    }
}
