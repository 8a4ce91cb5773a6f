//! One life of a node, from start to whatever ends it, and what is seen of it meanwhile.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::{Level, NodeId};
use campanile_raft::{Replica, Role, Status};
use campanile_seam::bound;
use campanile_server::Node;
use campanile_store::{Census, StoreResult, View};

use super::{Ended, Life, Seen};
use crate::drive::recorder::Recorder;
use crate::history::{ASKED_TO, Event, Members, NodeEvent, RaftState, Rows, TaskRows};
use crate::world::standstill;

/// After so many looks at least its state is digested, if it has changed; and after a twentieth of those it has had, as
/// digesting reads the whole of a state that grows.
const DIGEST_AFTER: u32 = 40;
/// A port for peers that none of them knows.
const ELSEWHERE: u16 = 7811;
/// After so many looks a leader's rows are counted.
const COUNT_EVERY: u32 = 100;
/// What a node has to do gets so long when it is told to stop.
const DRAIN: Duration = Duration::from_secs(30);

/// One life of a node, from start to whatever ends it.
pub(super) async fn live(mut life: Life) {
    let node = life.config.replica.node;
    life.terminate.mark_unchanged();
    if life.elsewhere.load(Ordering::Relaxed) {
        life.config.replica.peer_listen = format!("10.0.0.{node}:{ELSEWHERE}");
    }
    life.config.replica.max_level = Level(life.build.load(Ordering::Relaxed));
    let (what, asked) = match Node::start(life.config.clone(), life.disk.attach(), life.clock.clone()).await {
        Err(error) => (error.to_string(), false),
        Ok(running) => {
            life.recorder.record(Event::Node { node, what: NodeEvent::Started });
            let looking = tokio::spawn(look(
                running.replica().clone(),
                life.recorder.clone(),
                life.seen.clone(),
                life.look_every,
            ));
            let fatal = tokio::select! {
                biased;
                error = running.failed() => Some(error.to_string()),
                _ = life.terminate.changed() => None,
            };
            let how = match fatal {
                Some(error) => (error, false),
                None => match running.shutdown(bound!(DrainTimeout, DRAIN)).await {
                    Ok(()) => (ASKED_TO.to_owned(), true),
                    Err(error) => (error.to_string(), false),
                },
            };
            looking.abort();
            how
        }
    };
    life.recorder.record(Event::Node { node, what: NodeEvent::Stopped { reason: what } });
    // The world may be gone already; then nobody needs to know.
    let _ = life.ended.send(Ended { node, asked });
}

/// Counts the rows of a state, and holds them against each other.
fn rows(node: NodeId, view: &View) -> StoreResult<Rows> {
    let Census { tasks, runs, first_key, first_timer, is_lease_first } = view.census()?;
    let mut shards: BTreeMap<NodeId, u64> = BTreeMap::new();
    for shard in view.shards()?.shards {
        *shards.entry(shard.owner).or_default() += 1;
    }
    let tasks = tasks.into_iter().map(|(task, rows)| TaskRows {
        task,
        fired: rows.fired,
        ranges: rows.ranges,
        versions: rows.versions,
    });
    Ok(Rows {
        node,
        index: view.index(),
        tasks: tasks.collect(),
        runs,
        first_key,
        first_timer,
        is_lease_first,
        shards: shards.into_iter().collect(),
        contradictions: view.contradictions()?,
    })
}

fn untold(node: NodeId, what: &str, error: &impl ToString) -> Event {
    Event::Untold { node, what: what.to_owned(), error: error.to_string() }
}

/// Those who vote, and those who do not yet.
fn members(node: NodeId, status: &Status) -> Members {
    let (learners, voters): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|member| member.role == Role::Learner);
    let ids = |of: Vec<&campanile_raft::NodeStatus>| of.into_iter().map(|member| member.id).collect();
    let (term, index) = status.members_since;
    Members { node, term, index, joint: status.joint, voters: ids(voters), learners: ids(learners) }
}

/// Says how the node is, as often as it changes.
async fn look(replica: Replica, recorder: Recorder, seen: Arc<Mutex<BTreeMap<NodeId, Seen>>>, every: Duration) {
    let node = replica.node_id();
    let (mut said, mut said_members) = (None, None);
    let mut led = 0;
    let (mut digested, mut digest_at) = (0, DIGEST_AFTER);
    for round in 1_u32.. {
        standstill::note(recorder.now());
        let status = replica.status();
        let leadership = *replica.leadership().borrow();
        let view = replica.store().view();
        let live_runs = view.counts().map_or(0, |counts| counts.live_runs);
        let now = Seen {
            term: leadership.term,
            leads: leadership.is_leader,
            ready: leadership.ready,
            leader: leadership.leader,
            applied: status.applied,
            live_runs,
            members: status.nodes.iter().map(|member| member.id).collect(),
        };
        seen.lock().unwrap_or_else(PoisonError::into_inner).insert(node, now);
        let state = RaftState {
            node,
            term: status.term,
            voted_for: Some(status.voted_for).filter(|node| node.0 != 0),
            elected: status.elected,
            leads: leadership.is_leader,
            last: status.last_log,
            committed: status.committed,
            applied: status.applied,
            snapshot: status.snapshot,
            purged: status.purged,
        };
        if said.as_ref() != Some(&state) {
            recorder.record(Event::Raft(state.clone()));
            said = Some(state);
        }
        let members = members(node, &status);
        if said_members.as_ref() != Some(&members) {
            recorder.record(Event::Members(members.clone()));
            said_members = Some(members);
        }
        if leadership.ready && led != leadership.term {
            led = leadership.term;
            recorder.record(Event::Node { node, what: NodeEvent::Leads { term: led } });
        }
        if round % COUNT_EVERY == 0 && leadership.ready {
            recorder.record(match rows(node, &view) {
                Ok(rows) => Event::Rows(rows),
                Err(error) => untold(node, "its rows", &error),
            });
        }
        if round >= digest_at && view.index() != digested {
            digested = view.index();
            digest_at = round + DIGEST_AFTER.max(round / 20);
            recorder.record(match view.digest() {
                Ok(digest) => Event::Digest { node, index: digested, digest: digest.to_string() },
                Err(error) => untold(node, "its digest", &error),
            });
        }
        // Not in step with what happens every so often: it would see always, or never, what is so for a moment.
        tokio::time::sleep(every + Duration::from_millis(u64::from(round % 7))).await;
    }
}
