//! The leader's checks in each heartbeat interval: it steps down without a quorum, and transfers leadership if its
//! clock is wrong.

use std::time::Instant;

use campanile_model::NodeId;
use campanile_seam::sometimes;
use openraft::async_runtime::WatchReceiver;

use super::{Inner, MEASUREMENT_INTERVALS, STEP_DOWN_INTERVALS, State, TRANSFER_INTERVAL};
use crate::leadership::Leadership;
use crate::liveness::{ClockVerdict, judge_clock};

impl Inner {
    pub(super) async fn tick_as_leader(&self, leadership: &Leadership) {
        let now = self.clock.instant();
        self.refresh_leader_state(leadership, now);
        self.check_quorum(leadership.term, now).await;
        let (verdict, transfer_to) = {
            let mut state = self.state();
            state.liveness.measured = None;
            let Some(verdict) = self.clock_verdict(&state, now) else { return };
            let due =
                state.liveness.transferred_at.is_none_or(|at| now.saturating_duration_since(at) >= TRANSFER_INTERVAL);
            let transfer_to = verdict.successor.filter(|_| !verdict.trusted && due);
            if transfer_to.is_some() {
                state.liveness.transferred_at = Some(now);
            }
            (verdict, transfer_to)
        };
        if self.clock_guard.record_verdict(verdict.trusted) {
            if verdict.trusted {
                tracing::info!("the clock is within the allowed skew again; accepting writes");
            } else {
                tracing::error!(
                    off_ms = verdict.off_us / 1000,
                    "the clock is too far from the other voters' clocks; rejecting writes until it is corrected"
                );
            }
        }
        // Just after a jump, the verdict still rests on measurements from before it.
        if self.clock_guard.is_trusted() {
            self.correct_cluster_clock(0, now, self.clock.now_us());
        }
        if let Some(successor) = transfer_to {
            tracing::warn!(to = %successor, "transferring leadership to a node with a better clock");
            // This fails only if openraft has stopped.
            drop(self.transfer_leader(successor).await);
        }
    }

    /// Steps down if a quorum of the voters has sent no heartbeats, or no timely acknowledgements, for too long.
    async fn check_quorum(&self, term: u64, now: Instant) {
        let others = self.other_voters();
        let timeout = self.timing.beat * STEP_DOWN_INTERVALS;
        let is_confirmed = self.confirmed_until(self.timing.election_max, now) > now;
        {
            let mut state = self.state();
            state.confirmed_at = if is_confirmed { Some(now) } else { state.confirmed_at.max(state.leading_since) };
            // This is only sampled, so it gets more time.
            let could_append = state.confirmed_at.is_none_or(|at| now < at + timeout * 2);
            let live = state.liveness.count_live(&others, timeout, now);
            if could_append && is_quorum(1 + live, 1 + others.len()) || state.stepped_down == Some(term) {
                return;
            }
            state.stepped_down = Some(term);
        }
        sometimes!(LeaderGaveUp);
        let furthest = self.most_up_to_date(&others);
        tracing::warn!(term, to = ?furthest, "a majority of the voters does not answer in time; stepping down as leader");
        // After the transfer request this node sends no Raft heartbeats and accepts no writes in this term. The target,
        // or any other node that reaches a quorum, can then be elected. The request fails only if openraft has stopped.
        if let Some(to) = furthest {
            drop(self.transfer_leader(to).await);
        }
    }

    /// Returns the voter that has acknowledged the most log entries.
    fn most_up_to_date(&self, voters: &[NodeId]) -> Option<NodeId> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let matched =
            |voter: &NodeId| metrics.replication.as_ref().and_then(|all| all.get(&voter.0).copied().flatten());
        voters.iter().copied().max_by_key(|voter| (matched(voter).map(|id| id.index), std::cmp::Reverse(*voter)))
    }

    /// Judges this leader's clock by the measurements of the other voters.
    ///
    /// Returns `None` if no other voter has reported: the previous verdict stands, and nothing can be committed anyway.
    /// Also returns `None` if the first reports to a new leader disagree with it, because the missing ones will show
    /// which clock is wrong.
    fn clock_verdict(&self, state: &State, now: Instant) -> Option<ClockVerdict> {
        let measured_within = self.timing.beat * MEASUREMENT_INTERVALS;
        let others = self.other_voters();
        let ahead = state.liveness.clock_offsets(&others, measured_within, now);
        if ahead.is_empty() && !others.is_empty() {
            return None;
        }
        let verdict = judge_clock(&ahead, self.max_skew_us);
        let is_new = state.leading_since.is_some_and(|since| now.saturating_duration_since(since) < measured_within);
        (verdict.trusted || ahead.len() == others.len() || !is_new).then_some(verdict)
    }
}

/// Whether `count` is a majority of `voters`.
fn is_quorum(count: usize, voters: usize) -> bool {
    count > voters / 2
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
