//! When a node holds back its own candidacy, so that an election on slow links or disks can finish. None of this changes
//! for how long voters refuse candidates, so safety does not depend on it.
//!
//! A candidate syncs its vote before it requests votes, each voter syncs before it responds, and the winner syncs again
//! before it announces itself. openraft's timeouts are fixed, and may be shorter than that. Therefore:
//!
//! - After a vote or a transfer, a node waits for as long as those steps take by its own measurements.
//! - Each consecutive election also gets twice the time of the previous one, up to a limit.
//! - Of two nodes whose pre-votes cross, one gives way. Otherwise both would stand, and split the vote.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The maximum number of times that the timeout is doubled.
const MAX_DOUBLINGS: u32 = 2;
const MAX_FACTOR: u32 = 1 << MAX_DOUBLINGS;

/// Tracks this node's recent votes, to compute the election timeout. Clones share the state.
///
/// In all methods, `base` is the timeout of a first election.
#[derive(Clone, Default)]
pub struct ElectionTimeout(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Consecutive elections that have not produced a leader yet.
    undecided: u32,
    last: Option<Election>,
    rival: Option<Rival>,
}

/// The election that this node last took part in.
#[derive(Clone, Copy)]
struct Election {
    at: Instant,
    /// The number of consecutive elections, including this one.
    round: u32,
}

/// When this node granted pre-votes to better candidates.
#[derive(Clone, Copy)]
struct Rival {
    first: Instant,
    last: Instant,
}

impl ElectionTimeout {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a vote that is about to be persisted: for a candidate, or for an elected leader.
    pub fn record_vote(&self, is_elected: bool, now: Instant) {
        let mut state = self.state();
        let round = state.undecided.saturating_add(u32::from(!is_elected));
        // A new leader keeps its election's timeout, until the other nodes have learned of it.
        state.last = Some(Election { at: now, round });
        state.undecided = if is_elected { 0 } else { round };
        state.rival = None;
    }

    /// Records that the leader has asked a node to take over.
    pub fn record_transfer(&self, now: Instant) {
        let mut state = self.state();
        state.last = Some(Election { at: now, round: state.undecided });
    }

    /// Records a pre-vote for a candidate with a longer log than this node, or with the same log and a lower id.
    pub fn record_rival(&self, base: Duration, now: Instant) {
        let mut state = self.state();
        let earlier = state.rival.filter(|rival| now < rival.last + base * MAX_FACTOR);
        state.rival = Some(Rival { first: earlier.map_or(now, |rival| rival.first), last: now });
    }

    /// Whether this node gives way to a rival whose pre-vote crossed its own, which it sent at `sent`. It does not for
    /// long, because the rival may be unable to reach a majority.
    pub fn gives_way(&self, base: Duration, sent: Instant, now: Instant) -> bool {
        self.state().rival.is_some_and(|rival| rival.last >= sent && now < rival.first + base * MAX_FACTOR)
    }

    /// Returns how much longer this node must let the last election go on before it starts another. `expected` is the
    /// measured time of an election's round trips and syncs.
    pub fn time_left(&self, base: Duration, expected: Duration, now: Instant) -> Duration {
        let Some(Election { at, round }) = self.state().last else { return Duration::ZERO };
        // A first election has openraft's own timeout.
        let backoff = if round > 1 { base * (1 << (round - 1).min(MAX_DOUBLINGS)) } else { Duration::ZERO };
        (at + backoff + expected.min(base * MAX_FACTOR)).saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Duration = Duration::from_millis(400);

    #[test]
    fn failed_elections_double_the_timeout() {
        let elections = ElectionTimeout::default();
        let now = campanile_seam::clock::instant();
        let left = |at| elections.time_left(BASE, Duration::from_millis(30), at).as_millis();
        assert_eq!(left(now), 0);
        for expected in [30, 830, 1630, 1630] {
            elections.record_vote(false, now);
            assert_eq!(left(now), expected);
        }
        elections.record_vote(true, now);
        assert_eq!(left(now), 1630, "other nodes may not know the leader yet");
        let later = now + Duration::from_millis(1630);
        assert_eq!(left(later), 0);
        elections.record_vote(false, later);
        assert_eq!(left(later), 30, "the timeout resets after a leader is elected");
    }

    #[test]
    fn one_stalled_sync_delays_an_election_only_so_long() {
        let elections = ElectionTimeout::default();
        let now = campanile_seam::clock::instant();
        elections.record_transfer(now);
        assert_eq!(elections.time_left(BASE, Duration::from_secs(60), now), BASE * 4);
    }

    #[test]
    fn a_node_stops_giving_way_to_a_rival_that_never_wins() {
        let elections = ElectionTimeout::default();
        let start = campanile_seam::clock::instant();
        let gave_way = [0, 1, 2, 3, 4, 5, 20].map(|round| {
            let now = start + BASE * round;
            elections.record_rival(BASE, now);
            assert!(!elections.gives_way(BASE, now + BASE, now + BASE), "the pre-votes did not cross");
            elections.gives_way(BASE, now, now)
        });
        assert_eq!(gave_way, [true, true, true, true, false, false, true]);
    }
}
