//! How long an election may take.
//!
//! A candidate syncs its vote before it asks for others, each voter syncs its own before it answers, and the one who is elected
//! syncs once more before anybody hears of it. openraft waits for votes for a fixed time, and stands again after another: where
//! a disk takes as long, no election would ever end. So each one that follows on others without a leader has twice the time of
//! the one before, up to a bound, and nobody who knows of it stands for another meanwhile.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The time is doubled so many times at most.
const MAX_DOUBLINGS: u32 = 2;

/// What this node has seen of elections. Clones are the same.
#[derive(Clone, Default)]
pub struct ElectionTimeout(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Elections in a row that have brought no leader yet.
    undecided: u32,
    last: Option<Vote>,
}

/// The last vote that was written down.
#[derive(Clone, Copy)]
struct Vote {
    at: Instant,
    /// How many elections in a row that makes.
    round: u32,
}

impl Vote {
    fn deadline(self, base: Duration) -> Instant {
        let factor: u32 = 1 << self.round.saturating_sub(1).min(MAX_DOUBLINGS);
        self.at + base * factor
    }
}

impl ElectionTimeout {
    fn last(&self) -> Option<Vote> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).last
    }

    /// A vote is about to be written: for a candidate, or for one that has been elected.
    pub fn record_vote(&self, is_elected: bool, now: Instant) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let round = state.undecided.saturating_add(u32::from(!is_elected));
        // A new leader has the time that its election had, until the others have heard it.
        state.last = Some(Vote { at: now, round });
        state.undecided = if is_elected { 0 } else { round };
    }

    /// How long votes still count in the last election, where the first one of a row has the usual time.
    pub fn time_left(&self, base: Duration, now: Instant) -> Duration {
        self.last().map_or(Duration::ZERO, |vote| vote.deadline(base).saturating_duration_since(now))
    }

    /// Whether the last election is to have its time before this node stands for another. After the first one of a row
    /// openraft's own time-outs are enough.
    pub fn must_wait(&self, base: Duration, now: Instant) -> bool {
        self.last().is_some_and(|vote| vote.round > 1 && now < vote.deadline(base))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_elections_double_the_timeout() {
        let (elections, base) = (ElectionTimeout::default(), Duration::from_millis(400));
        let now = campanile_seam::clock::instant();
        let observe = |at| (elections.time_left(base, at).as_millis(), elections.must_wait(base, at));
        assert_eq!(observe(now), (0, false));
        for expected in [(400, false), (800, true), (1600, true), (1600, true)] {
            elections.record_vote(false, now);
            assert_eq!(observe(now), expected);
        }
        elections.record_vote(true, now);
        assert_eq!(observe(now), (1600, true), "not all have heard the leader yet");
        let later = now + Duration::from_millis(1600);
        assert_eq!(observe(later), (0, false));
        elections.record_vote(false, later);
        assert_eq!(observe(later), (400, false), "it begins anew after a leader");
    }
}
