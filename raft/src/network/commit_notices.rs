//! Tells a follower of commits less often while nobody there waits for them.
//!
//! openraft follows each commit with an append that has no entries, and the follower then applies that entry alone. Here
//! such a follower learns of commits once in [`INTERVAL`], and applies them together. Entries are never delayed, and a
//! commit that comes later than it could is no different from a slow network.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::NodeId;
use campanile_seam::clock;
use futures::{Stream, StreamExt, stream};

use super::stream::AppendRequest;
use crate::types::LogId;

const INTERVAL: Duration = Duration::from_millis(10);
/// A follower learns of each commit at once for this long after a sign that somebody waits there.
const AWAITED_FOR: Duration = Duration::from_secs(1);

/// When each follower last had a caller that waits for commits. Clones share the times.
#[derive(Clone, Default)]
pub struct AwaitedCommits(Arc<Mutex<BTreeMap<NodeId, Instant>>>);

impl AwaitedCommits {
    fn times(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record(&self, follower: NodeId) {
        let now = clock::instant();
        let mut times = self.times();
        times.retain(|_, at| now < *at + AWAITED_FOR);
        times.insert(follower, now);
    }

    fn includes(&self, follower: NodeId, now: Instant) -> bool {
        self.times().get(&follower).is_some_and(|at| now < *at + AWAITED_FOR)
    }
}

/// What one call has told its follower, and what it holds back.
#[derive(Default)]
struct Notices {
    told: Option<LogId>,
    /// Until when later commits are held back.
    quiet_until: Option<Instant>,
    /// A request without entries that has the latest commit, while the follower has not been told.
    held: Option<AppendRequest>,
}

impl Notices {
    /// Returns what to send of a request now.
    fn pass(&mut self, mut request: AppendRequest, is_awaited: bool, now: Instant) -> Option<AppendRequest> {
        self.held = None;
        if request.leader_commit <= self.told {
            return Some(request);
        }
        if is_awaited || self.quiet_until.is_none_or(|until| until <= now) {
            return Some(self.tell(request, now));
        }
        self.held = Some(AppendRequest {
            vote: request.vote,
            prev_log_id: request.entries.last().map(|last| last.log_id).or(request.prev_log_id),
            leader_commit: request.leader_commit,
            entries: Vec::new(),
        });
        request.leader_commit = self.told;
        (!request.entries.is_empty()).then_some(request)
    }

    fn tell(&mut self, request: AppendRequest, now: Instant) -> AppendRequest {
        self.told = request.leader_commit;
        self.quiet_until = Some(now + INTERVAL);
        request
    }

    fn release(&mut self) -> Option<AppendRequest> {
        let held = self.held.take()?;
        Some(self.tell(held, clock::instant()))
    }
}

/// Thins out the commits in the requests of one call to a follower.
pub fn thin_out(
    requests: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
    follower: NodeId,
    awaited: AwaitedCommits,
) -> impl Stream<Item = AppendRequest> + Send + 'static {
    let state = (requests.fuse(), Notices::default(), awaited);
    stream::unfold(state, move |(mut requests, mut notices, awaited)| async move {
        let request = loop {
            let next = match notices.quiet_until.filter(|_| notices.held.is_some()) {
                None => requests.next().await,
                Some(until) => tokio::select! {
                    biased;
                    next = requests.next() => next,
                    () = clock::timer_until(until) => None,
                },
            };
            let Some(next) = next else { break notices.release()? };
            let now = clock::instant();
            if let Some(request) = notices.pass(next, awaited.includes(follower, now), now) {
                break request;
            }
        };
        Some((request, (requests, notices, awaited)))
    })
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::encoding::StoredVote;
    use crate::types::{Entry, log_id};

    /// A request as the index before its entries, the number of those, and its commit.
    type Shape = (u64, u64, u64);

    fn request((prev, entries, commit): Shape) -> AppendRequest {
        let entry = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
        AppendRequest {
            vote: StoredVote { term: 1, node: 1, committed: true }.into(),
            prev_log_id: Some(log_id(1, prev)),
            leader_commit: Some(log_id(1, commit)),
            entries: (prev + 1..=prev + entries).map(entry).collect(),
        }
    }

    fn shape(request: AppendRequest) -> Shape {
        (request.prev_log_id.unwrap().index, request.entries.len() as u64, request.leader_commit.unwrap().index)
    }

    /// Three entries, each followed by its commit.
    const LONE_ENTRIES: [Shape; 6] = [(4, 1, 4), (5, 0, 5), (5, 1, 5), (6, 0, 6), (6, 1, 6), (7, 0, 7)];

    fn pass_all(notices: &mut Notices, is_awaited: bool, now: Instant) -> Vec<Shape> {
        LONE_ENTRIES.into_iter().filter_map(|next| notices.pass(request(next), is_awaited, now)).map(shape).collect()
    }

    #[test]
    fn entries_go_at_once_and_their_commits_together() {
        let now = clock::instant();
        let mut notices = Notices::default();
        assert_eq!(pass_all(&mut notices, false, now), [(4, 1, 4), (5, 1, 4), (6, 1, 4)]);
        assert_eq!(notices.pass(request((7, 1, 7)), false, now + INTERVAL).map(shape), Some((7, 1, 7)));
        assert!(notices.release().is_none(), "the entry has carried the commit");
    }

    #[test]
    fn a_follower_with_callers_gets_every_commit() {
        assert_eq!(pass_all(&mut Notices::default(), true, clock::instant()), LONE_ENTRIES);
    }

    #[tokio::test]
    async fn the_last_commit_arrives_whether_or_not_the_call_ends() {
        let requests = || stream::iter([(4, 1, 4), (5, 1, 5)].map(request));
        let ending = thin_out(requests(), NodeId(2), AwaitedCommits::default()).boxed();
        let open = thin_out(requests().chain(stream::pending()), NodeId(2), AwaitedCommits::default()).boxed();
        for sent in [ending, open] {
            let mut sent = sent.map(shape).skip_while(|(_, _, commit)| std::future::ready(*commit < 5));
            let (prev, entries, commit) = sent.next().await.unwrap();
            assert_eq!((prev + entries, commit), (6, 5));
        }
    }
}
