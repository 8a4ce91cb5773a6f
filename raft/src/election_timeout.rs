//! An election timeout that grows after failed elections.
//!
//! A candidate syncs its vote before it requests votes, each voter syncs before it responds, and the winner syncs again
//! before it announces itself. openraft's timeouts are fixed, so on a disk that slow no election would ever finish.
//! Therefore each consecutive election gets twice the time of the previous one, up to a limit, and a node that has
//! voted in it starts no other meanwhile.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The maximum number of times that the timeout is doubled.
const MAX_DOUBLINGS: u32 = 2;

/// Tracks this node's recent votes, to compute the election timeout. Clones share the state.
#[derive(Clone, Default)]
pub struct ElectionTimeout(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Consecutive elections that have not produced a leader yet.
    undecided: u32,
    last: Option<Vote>,
}

/// The last vote that was persisted.
#[derive(Clone, Copy)]
struct Vote {
    at: Instant,
    /// The number of consecutive elections, including this one.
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

    /// Records a vote that is about to be persisted: for a candidate, or for an elected leader.
    pub fn record_vote(&self, is_elected: bool, now: Instant) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let round = state.undecided.saturating_add(u32::from(!is_elected));
        // A new leader keeps its election's timeout, until the other nodes have learned of it.
        state.last = Some(Vote { at: now, round });
        state.undecided = if is_elected { 0 } else { round };
    }

    /// Returns how much longer the last election accepts votes. `base` is the timeout of a first election.
    pub fn time_left(&self, base: Duration, now: Instant) -> Duration {
        self.last().map_or(Duration::ZERO, |vote| vote.deadline(base).saturating_duration_since(now))
    }

    /// Whether this node must let the last election finish before it starts another. After a first election, openraft's
    /// own timeouts suffice.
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
        assert_eq!(observe(now), (1600, true), "other nodes may not know the leader yet");
        let later = now + Duration::from_millis(1600);
        assert_eq!(observe(later), (0, false));
        elections.record_vote(false, later);
        assert_eq!(observe(later), (400, false), "the timeout resets after a leader is elected");
    }
}
