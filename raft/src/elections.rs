//! How long an election may take.
//!
//! A candidate syncs its vote before it asks for others, each voter syncs its own before it answers, and the one who is elected
//! syncs once more before anybody hears of it. openraft waits for votes for a fixed time, and stands again after another: where
//! a disk takes as long, no election would ever end. So each one that follows on others without a leader has twice the time of
//! the one before, up to a bound, and nobody who knows of it stands for another meanwhile.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The time is doubled so many times at most.
const DOUBLED: u32 = 2;

/// What this node has seen of elections. Clones are the same.
#[derive(Clone, Default)]
pub struct Elections(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// Elections in a row that have brought no leader yet.
    in_vain: u32,
    last: Option<Vote>,
}

/// The last vote that was written down.
#[derive(Clone, Copy)]
struct Vote {
    at: Instant,
    /// How many elections in a row that makes.
    of: u32,
}

impl Vote {
    fn counts_until(self, usual: Duration) -> Instant {
        let times: u32 = 1 << self.of.saturating_sub(1).min(DOUBLED);
        self.at + usual * times
    }
}

impl Elections {
    fn last(&self) -> Option<Vote> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).last
    }

    /// A vote is about to be written: for a candidate, or for one that has been elected.
    pub fn vote(&self, is_elected: bool, now: Instant) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let of = seen.in_vain.saturating_add(u32::from(!is_elected));
        // A new leader has the time that its election had, until the others have heard it.
        seen.last = Some(Vote { at: now, of });
        seen.in_vain = if is_elected { 0 } else { of };
    }

    /// How long votes still count in the last election, where the first one of a row has the usual time.
    pub fn time_left(&self, usual: Duration, now: Instant) -> Duration {
        self.last().map_or(Duration::ZERO, |vote| vote.counts_until(usual).saturating_duration_since(now))
    }

    /// Whether the last election is to have its time before this node stands for another. After the first one of a row
    /// openraft's own time-outs are enough.
    pub fn must_wait(&self, usual: Duration, now: Instant) -> bool {
        self.last().is_some_and(|vote| vote.of > 1 && now < vote.counts_until(usual))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_in_vain_give_the_next_one_more_time() {
        let (elections, usual) = (Elections::default(), Duration::from_millis(400));
        let now = campanile_seam::clock::instant();
        let seen = |at| (elections.time_left(usual, at).as_millis(), elections.must_wait(usual, at));
        assert_eq!(seen(now), (0, false));
        for expected in [(400, false), (800, true), (1600, true), (1600, true)] {
            elections.vote(false, now);
            assert_eq!(seen(now), expected);
        }
        elections.vote(true, now);
        assert_eq!(seen(now), (1600, true), "not all have heard the leader yet");
        let later = now + Duration::from_millis(1600);
        assert_eq!(seen(later), (0, false));
        elections.vote(false, later);
        assert_eq!(seen(later), (400, false), "it begins anew after a leader");
    }
}
