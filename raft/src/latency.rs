//! Recent measurements of a link or a disk. They lengthen waits and appear in warnings; no lease depends on them.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const SAMPLES: usize = 9;

#[derive(Debug, Default)]
pub struct Latency(Mutex<VecDeque<Duration>>);

impl Latency {
    fn samples(&self) -> MutexGuard<'_, VecDeque<Duration>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, took: Duration) {
        let mut samples = self.samples();
        samples.truncate(SAMPLES - 1);
        samples.push_front(took);
    }

    pub(crate) fn last(&self) -> Duration {
        self.samples().front().copied().unwrap_or_default()
    }

    /// Returns the median. Missing samples count as zero, so a few slow ones at the start say nothing.
    pub fn typical(&self) -> Duration {
        let mut sorted = [Duration::ZERO; SAMPLES];
        sorted.iter_mut().zip(self.samples().iter()).for_each(|(slot, sample)| *slot = *sample);
        sorted.sort_unstable();
        sorted[SAMPLES / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_change_moves_the_typical_value() {
        let latency = Latency::default();
        let typical = [90, 90, 90, 90, 90, 2, 2, 2, 2, 2].map(|millis| {
            latency.add(Duration::from_millis(millis));
            latency.typical().as_millis()
        });
        assert_eq!(typical, [0, 0, 0, 0, 90, 90, 90, 90, 90, 2]);
    }
}
