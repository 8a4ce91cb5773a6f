//! Keeps a flood of clients' writes from delaying fires.
//!
//! A lane's priority ends at the log: a fire waits for every entry before it, on the node that delivers it too. A commit
//! needs only the followers' logs, so under a flood they would fall ever further behind with applying. A large entry of
//! writes therefore holds a slot until the followers have applied it, and while tasks fire there are fewer slots.

use std::time::{Duration, Instant};

use campanile_model::NodeId;
use futures::future::{BoxFuture, join_all};
use openraft::async_runtime::WatchReceiver;

use super::Deps;
use crate::leadership::address_of;
use crate::network::client::Traffic;
use crate::network::wire::{self, AppliedRequest, AppliedResponse};

/// An entry with this many writes is large.
pub const LARGE_ENTRY_WRITES: usize = 128;
/// The longest wait for a follower to apply an entry, so that a slow follower only slows large writes down.
pub const MAX_APPLY_WAIT: Duration = Duration::from_millis(100);
const SLOTS: usize = 4;
/// Under threefold overload, the p99 lateness of webhooks was almost three times as high with two slots.
const SLOTS_WHILE_FIRING: usize = 1;
/// Tasks count as firing for this long after a fire.
const FIRING_FOR: Duration = Duration::from_secs(1);
/// A follower whose log lacks more entries than this is down or catching up, and is not waited for.
const MAX_LAG_ENTRIES: u64 = 64;

/// The slots for large entries of writes.
#[derive(Default)]
pub struct WriteWindow {
    fired_at: Option<Instant>,
    taken: usize,
}

impl WriteWindow {
    pub fn record_fire(&mut self, now: Instant) {
        self.fired_at = Some(now);
    }

    pub fn acquire(&mut self) {
        self.taken += 1;
    }

    pub fn release(&mut self) {
        self.taken -= 1;
    }

    /// Returns whether clients' writes must wait for a slot.
    pub fn is_full(&self, now: Instant) -> bool {
        let is_firing = self.fired_at.is_some_and(|at| now < at + FIRING_FOR);
        self.taken >= if is_firing { SLOTS_WHILE_FIRING } else { SLOTS }
    }
}

/// Completes when the followers that keep up with the log have applied an entry, or have had their time for it.
pub fn applied_by_followers(deps: &Deps, index: u64) -> BoxFuture<'static, ()> {
    let matched = deps.raft.data_metrics().borrow_watched().replication.clone().unwrap_or_default();
    let leader = deps.leadership.borrow().leader;
    let channels: Vec<_> = matched
        .into_iter()
        .filter(|(_, matched)| matched.is_some_and(|id| id.index + MAX_LAG_ENTRIES >= index))
        .map(|(node, _)| NodeId(node))
        .filter(|node| Some(*node) != leader)
        .inspect(|node| deps.peers.awaited_commits().record(*node))
        .filter_map(|node| Some(deps.peers.channel(node, &address_of(&deps.raft, node)?, Traffic::Output)))
        .collect();
    Box::pin(async move {
        let request = AppliedRequest { index };
        let calls = channels.iter().map(|to| to.call::<_, AppliedResponse>(wire::APPLIED, &request, MAX_APPLY_WAIT));
        // A failed call frees the slot too.
        drop(join_all(calls).await);
    })
}

#[cfg(test)]
mod tests {
    use campanile_seam::clock::instant;

    use super::*;

    #[test]
    fn there_are_fewer_slots_while_tasks_fire() {
        let mut window = WriteWindow::default();
        let now = instant();
        (0..SLOTS_WHILE_FIRING).for_each(|_| window.acquire());
        assert!(!window.is_full(now));
        window.record_fire(now);
        assert!(window.is_full(now));
        assert!(!window.is_full(now + FIRING_FOR));
        (SLOTS_WHILE_FIRING..SLOTS).for_each(|_| window.acquire());
        assert!(window.is_full(now + FIRING_FOR));
        window.release();
        assert!(!window.is_full(now + FIRING_FOR));
    }
}
