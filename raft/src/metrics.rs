//! This crate's metrics. They are plain atomics, so recording never blocks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, by: u64) {
        self.0.fetch_add(by, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The upper bounds of the buckets of [`Histogram`], in milliseconds.
const BOUNDS_MS: [u64; 11] = [1, 2, 5, 10, 15, 20, 50, 100, 200, 500, 1000];

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    /// Non-cumulative counts. The last bucket holds durations above all bounds.
    buckets: [Counter; BOUNDS_MS.len() + 1],
    micros: Counter,
}

impl Histogram {
    pub fn add(&self, duration: Duration) {
        let bucket = BOUNDS_MS.partition_point(|bound| Duration::from_millis(*bound) < duration);
        self.buckets[bucket].add(1);
        self.micros.add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns the cumulative count for each bound (in seconds), the total count, and the sum in seconds.
    pub fn snapshot(&self) -> (Vec<(f64, u64)>, u64, f64) {
        let mut count = 0;
        let mut cumulative = Vec::new();
        for (bound, bucket) in BOUNDS_MS.iter().zip(&self.buckets) {
            count += bucket.get();
            cumulative.push((*bound as f64 / 1000.0, count));
        }
        count += self.buckets[BOUNDS_MS.len()].get();
        (cumulative, count, self.micros.get() as f64 / 1e6)
    }
}

/// Declares this crate's counters, which count from the start of the process. Each doc comment is the metric's help
/// text.
macro_rules! metrics {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[doc = $doc])* pub $name: Counter,)*
            /// The round-trip times of this leader's Raft heartbeats. An abandoned heartbeat counts until the next one
            /// is sent.
            pub heartbeats: Histogram,
            /// How long synced writes of the log take.
            pub syncs: crate::latency::Latency,
        }

        impl Metrics {
            /// Returns the name, help text and value of each counter.
            pub fn all(&self) -> Vec<(&'static str, &'static str, u64)> {
                vec![$((stringify!($name), concat!($($doc),*).trim_ascii(), self.$name.get()),)*]
            }
        }
    };
}

metrics! {
    /// Log entries written.
    log_entries,
    /// Bytes of log entries written.
    log_bytes,
    /// Fsyncs of the log.
    log_syncs,
    /// Log entries applied.
    applied_entries,
    /// State batches committed.
    applied_batches,
    /// Proposals submitted on this node.
    proposals,
    /// Proposals forwarded to the leader.
    proposals_forwarded,
    /// Proposals refused because a lane was full.
    proposals_overloaded,
    /// Proposals prepared again after a conflict.
    proposals_conflicted,
    /// Log entries proposed.
    entries_proposed,
    /// Commands in the log entries proposed.
    commands_proposed,
    /// Linearizable reads served.
    reads,
    /// Quorum checks made for linearizable reads.
    read_rounds,
    /// Snapshots taken.
    snapshots_taken,
    /// Microseconds spent taking snapshots.
    snapshot_micros,
    /// Snapshots received and installed.
    snapshots_installed,
    /// Snapshots sent.
    snapshots_sent,
    /// Peer calls refused, for example from another cluster or an incompatible build.
    peer_calls_refused,
    /// Connections opened to peers.
    peer_connects,
    /// Effects dropped because a subscriber was too slow.
    effects_lagged,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_include_their_upper_bounds() {
        let histogram = Histogram::default();
        for millis in [1, 2, 20, 21, 5000] {
            histogram.add(Duration::from_millis(millis));
        }
        let (cumulative, count, sum) = histogram.snapshot();
        let counts: Vec<u64> = cumulative.iter().map(|(_, count)| *count).collect();
        assert_eq!(counts, [1, 2, 2, 2, 2, 3, 4, 4, 4, 4, 4]);
        assert_eq!((cumulative[5].0, count, sum), (0.02, 5, 5.044));
    }
}
