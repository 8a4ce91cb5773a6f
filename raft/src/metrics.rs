//! Counters, to be exported. Plain atomics: counting never waits.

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

/// Bounds of the buckets of [`Histogram`], in milliseconds.
const BOUNDS_MS: [u64; 11] = [1, 2, 5, 10, 15, 20, 50, 100, 200, 500, 1000];

/// How long something took each time, as a histogram.
#[derive(Debug, Default)]
pub struct Histogram {
    /// Each bucket by itself, and the last for what took longer than all bounds.
    buckets: [Counter; BOUNDS_MS.len() + 1],
    micros: Counter,
}

impl Histogram {
    pub fn add(&self, duration: Duration) {
        let bucket = BOUNDS_MS.partition_point(|bound| Duration::from_millis(*bound) < duration);
        self.buckets[bucket].add(1);
        self.micros.add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    /// Of each bound, in seconds, how many took no longer; then how many there are, and their sum in seconds.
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

/// Everything this crate counts, since the process started.
macro_rules! metrics {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[doc = $doc])* pub $name: Counter,)*
            /// From a heartbeat of this node as the leader to its follower's answer, or until it was given up on.
            pub heartbeats: Spans,
        }

        impl Metrics {
            /// Name, what it counts, and its value.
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
    /// Proposals taken in on this node.
    proposals,
    /// Proposals forwarded to the leader.
    proposals_forwarded,
    /// Proposals refused because a lane was full.
    proposals_overloaded,
    /// Proposals prepared again after a conflict.
    proposals_conflicted,
    /// Log entries proposed.
    entries_proposed,
    /// Linearizable reads served.
    reads,
    /// Confirmations of leadership made for reads.
    read_rounds,
    /// Snapshots taken.
    snapshots_taken,
    /// Microseconds spent taking snapshots.
    snapshot_micros,
    /// Snapshots received and installed.
    snapshots_installed,
    /// Snapshots sent.
    snapshots_sent,
    /// Peer calls refused: other cluster, other protocol version, or meant for another node.
    peer_calls_refused,
    /// Connections to peers made.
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
