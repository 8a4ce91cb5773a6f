//! What a leader does at each beat beside hearing others: it gives up when too few are heard, and hands over when its clock is wrong.

use std::time::Instant;

use campanile_model::NodeId;
use campanile_seam::sometimes;
use openraft::async_runtime::WatchReceiver;

use super::{HAND_OVER_EVERY, Inner, MEASURED_BEATS, State, UNHEARD_BEATS};
use crate::leadership::Leadership;
use crate::presence::{Verdict, judge};

impl Inner {
    pub(super) async fn beat_as_leader(&self, leadership: &Leadership) {
        let now = self.clock.instant();
        self.lead(leadership, now);
        self.perhaps_give_up(leadership.term, now).await;
        let (verdict, hand_over) = {
            let mut state = self.state();
            state.presence.measured = None;
            let Some(verdict) = self.judge(&state, now) else { return };
            let due = state.presence.handed_over.is_none_or(|at| now.saturating_duration_since(at) >= HAND_OVER_EVERY);
            let hand_over = verdict.successor.filter(|_| !verdict.allowed && due);
            if hand_over.is_some() {
                state.presence.handed_over = Some(now);
            }
            (verdict, hand_over)
        };
        if self.stamping.compared(verdict.allowed) {
            if verdict.allowed {
                tracing::info!("clock is inside the bound again; stamping goes on");
            } else {
                tracing::error!(
                    off_ms = verdict.off_us / 1000,
                    "clock is too far from the other voters'; stamping stops"
                );
            }
        }
        if let Some(successor) = hand_over {
            tracing::warn!(to = %successor, "handing leadership to a node with a better clock");
            // If openraft has stopped there is nothing to hand over.
            drop(self.hand_over(successor).await);
        }
    }

    /// Gives up the term if too few voters have been heard for too long.
    async fn perhaps_give_up(&self, term: u64, now: Instant) {
        let others = self.other_voters();
        let unheard_after = self.timing.beat * UNHEARD_BEATS;
        {
            let mut state = self.state();
            let heard = state.presence.count_heard(&others, unheard_after, now);
            if is_quorum(1 + heard, 1 + others.len()) || state.given_up == Some(term) {
                return;
            }
            state.given_up = Some(term);
        }
        sometimes!(LeaderGaveUp);
        let furthest = self.furthest(&others);
        tracing::warn!(term, to = ?furthest, "too few voters are heard; giving up leadership");
        // From here on it sends no heartbeats and takes no writes in this term: a node that hears the others can be elected,
        // the one that is asked or another. If openraft has stopped there is nothing to give up.
        if let Some(to) = furthest {
            drop(self.hand_over(to).await);
        }
    }

    /// Of these voters the one that is known to have most of the log.
    fn furthest(&self, voters: &[NodeId]) -> Option<NodeId> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let matched =
            |voter: &NodeId| metrics.replication.as_ref().and_then(|all| all.get(&voter.0).copied().flatten());
        voters.iter().copied().max_by_key(|voter| (matched(voter).map(|id| id.index), std::cmp::Reverse(*voter)))
    }

    /// What the voters that are heard say of this leader's clock. `None` while there are others and none is heard: then
    /// what was said before goes on to count, and nothing can be committed anyway. `None` as well where the first to say
    /// something to a new leader disagree with it: who of them is wrong, those that are still to be heard will tell.
    fn judge(&self, state: &State, now: Instant) -> Option<Verdict> {
        let measured_within = self.timing.beat * MEASURED_BEATS;
        let others = self.other_voters();
        let ahead = state.presence.clocks(&others, measured_within, now);
        if ahead.is_empty() && !others.is_empty() {
            return None;
        }
        let verdict = judge(&ahead, self.max_skew_us);
        let is_new = state.leading_since.is_some_and(|since| now.saturating_duration_since(since) < measured_within);
        (verdict.allowed || ahead.len() == others.len() || !is_new).then_some(verdict)
    }
}

/// Whether so many of the voters are more than half of them.
fn is_quorum(some: usize, voters: usize) -> bool {
    some > voters / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_more_than_half() {
        for (voters, quorum) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4), (7, 4)] {
            assert!(is_quorum(quorum, voters) && !is_quorum(quorum - 1, voters), "{voters}");
        }
    }
}
