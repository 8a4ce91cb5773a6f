//! Membership changes and leadership transfers. Any node accepts the request, and forwards it to the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use campanile_model::{Command, NodeId};
use campanile_seam::{self as seam, clock, planted, sometimes};
use campanile_store::Store;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, EntryPayload, Precondition, ServerState};
use tokio::sync::{Mutex, watch};

use crate::error::{MembershipError, ProposeError};
use crate::heartbeat::Heartbeats;
use crate::identity::Identity;
use crate::leadership::{CONFIRMATION_POLL_INTERVAL, Leadership, address_of, awaits_confirmation};
use crate::network::channel::CallError;
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, HelloResponse, MembersRequest, MembersResponse};
use crate::proposer::{Lane, Proposer};
use crate::state_machine::Raft;
use crate::types::{Membership, PeerNode, StoredMembership, TypeConfig, members};

const HELLO_TRIES: u32 = 8;
const HELLO_RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a new node may take to catch up, snapshot included.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a change may take to be committed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay between attempts to finish an interrupted change.
const FINISH_RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a transfer of leadership may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Changes the membership. Clones share the state.
#[derive(Clone)]
pub struct Members {
    inner: Arc<Inner>,
}

struct Inner {
    identity: Identity,
    raft: Raft,
    peers: Peers,
    heartbeats: Heartbeats,
    leadership: watch::Receiver<Leadership>,
    store: Store,
    proposer: Proposer,
    /// Serializes changes of the voters.
    change_lock: Mutex<()>,
}

/// The arguments of [`Members::new`].
pub struct Deps {
    pub identity: Identity,
    pub raft: Raft,
    pub peers: Peers,
    pub heartbeats: Heartbeats,
    pub leadership: watch::Receiver<Leadership>,
    pub store: Store,
    pub proposer: Proposer,
}

impl Members {
    pub fn new(deps: Deps) -> Self {
        let Deps { identity, raft, peers, heartbeats, leadership, store, proposer } = deps;
        let change_lock = Mutex::default();
        Self { inner: Arc::new(Inner { identity, raft, peers, heartbeats, leadership, store, proposer, change_lock }) }
    }

    /// Finishes interrupted changes of the voters while this node leads, until it stops.
    ///
    /// A change has two steps, and between them both the old and the new voters must form a majority (joint consensus,
    /// §6 of the Raft paper). The second step is missed if the leader is lost, the step is rejected, or the caller is
    /// cancelled.
    pub async fn finish_changes(self, mut stopping: watch::Receiver<bool>) {
        let inner = self.inner;
        let mut metrics = inner.raft.server_metrics();
        loop {
            let finishing = async {
                metrics.borrow_and_update();
                if !inner.finish_change().await {
                    clock::sleep(FINISH_RETRY_DELAY).await;
                } else if metrics.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = finishing => {}
            }
        }
    }

    /// Makes the change, here or on the leader.
    pub async fn change(&self, request: MembersRequest) -> Result<(), MembershipError> {
        let leadership = *self.inner.leadership.borrow();
        let leader = leadership.leader.ok_or(MembershipError::NoLeader)?;
        if leadership.is_leader {
            return self.inner.change(request).await;
        }
        let address = address_of(&self.inner.raft, leader).ok_or(MembershipError::NoLeader)?;
        let channel = self.inner.peers.channel(leader, &address, Traffic::Control);
        match channel.call(wire::MEMBERS, &request, CATCH_UP_TIMEOUT + CHANGE_TIMEOUT).await {
            Ok(MembersResponse::Done) => Ok(()),
            Ok(MembersResponse::Failed(error)) => Err(error),
            Err(error) if error.had_no_effect() => Err(MembershipError::NoLeader),
            Err(_) => Err(MembershipError::TimedOut),
        }
    }

    /// Handles a request that another node forwarded. It is never forwarded again.
    pub async fn serve(&self, request: MembersRequest) -> MembersResponse {
        if !self.inner.leadership.borrow().is_leader {
            return MembersResponse::Failed(MembershipError::NoLeader);
        }
        match self.inner.change(request).await {
            Ok(()) => MembersResponse::Done,
            Err(error) => MembersResponse::Failed(error),
        }
    }
}

impl Inner {
    async fn change(&self, request: MembersRequest) -> Result<(), MembershipError> {
        match request {
            MembersRequest::Add { node, peer } => self.add(node, peer, true).await,
            MembersRequest::AddLearner { node, peer } => self.add(node, peer, false).await,
            MembersRequest::Remove { node } => self.remove(node).await,
            MembersRequest::Transfer { to } => self.transfer(to).await,
        }
    }

    fn membership(&self) -> Arc<StoredMembership> {
        self.raft.server_metrics().borrow_watched().membership_config.clone()
    }

    async fn wait_for_confirmation(&self) {
        while awaits_confirmation(&self.raft, self.peers.timing()) {
            clock::sleep(CONFIRMATION_POLL_INTERVAL).await;
        }
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.membership().voter_ids().any(|voter| voter == node.0)
    }

    /// Adds a node as a learner, and promotes it, if requested, only after it has caught up. So a new node never
    /// weakens the quorum.
    async fn add(&self, node: NodeId, peer: String, as_voter: bool) -> Result<(), MembershipError> {
        let is_member = self.membership().get_node(&node.0).is_some();
        if self.is_voter(node) || is_member && !as_voter {
            return Err(MembershipError::AlreadyMember(node));
        }
        if !is_member && self.has_node_row(node)? {
            let reason = format!("node {node} was a member before; node ids cannot be reused");
            return Err(MembershipError::Refused(reason));
        }
        let hello = self.hello_new_node(node, &peer).await;
        let hello = hello.map_err(|error| {
            MembershipError::Refused(match error {
                CallError::Refused { status: 404, .. } => {
                    format!("{peer} is not a node's peer address (--peer); it may be the API address")
                }
                error => format!("node {node} at {peer}: {error}"),
            })
        })?;
        let ours = self.identity.cluster().map(|cluster| cluster.0);
        if hello.cluster != ours {
            let reason = format!("node {node} does not belong to this cluster; start it with --join first");
            return Err(MembershipError::Refused(reason));
        }
        if !is_member && !hello.empty {
            let reason = format!("node {node} has data from an earlier membership; node ids cannot be reused");
            return Err(MembershipError::Refused(reason));
        }
        let level = self.identity.levels().current();
        if hello.max_level < level {
            let reason = format!(
                "node {node} supports feature levels up to {}, but the cluster is at {level}; upgrade the node \
                 first",
                hello.max_level
            );
            return Err(MembershipError::Refused(reason));
        }
        let member = PeerNode { peer, api: hello.api };
        let catch_up = async {
            self.wait_for_confirmation().await;
            let added = self.raft.add_learner(node.0, member, true).await;
            if as_voter && added.is_ok() {
                self.wait_for_learner(node).await;
            }
            added
        };
        change_result(seam::timeout(CATCH_UP_TIMEOUT, catch_up).await)?;
        if !as_voter {
            return Ok(());
        }
        self.change_voters(ChangeMembers::AddVoterIds(BTreeSet::from([node.0])), true).await
    }

    /// Waits until a learner has the whole current log. openraft considers a learner caught up while it lacks thousands
    /// of entries, which may be all of them.
    async fn wait_for_learner(&self, learner: NodeId) {
        let mut metrics = self.raft.data_metrics();
        let last = metrics.borrow_watched().last_log;
        loop {
            let is_caught_up = {
                let metrics = metrics.borrow_and_update();
                // If the learner was removed or the leader changed, the next step reports it.
                let matching = metrics.replication.as_ref().and_then(|all| all.get(&learner.0).copied());
                matching.is_none_or(|matching| matching >= last)
            };
            if is_caught_up || metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Makes both steps of a change of voters.
    async fn change_voters(&self, change: ChangeMembers<u64, PeerNode>, retain: bool) -> Result<(), MembershipError> {
        let _guard = self.change_lock.lock().await;
        let before = self.membership();
        let steps = async {
            // openraft would skip the joint step. Every release makes it, so all leaders follow the same rules.
            if let Some(joint) = joint_membership(before.membership(), &change) {
                let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *before.log_id() };
                self.wait_for_confirmation().await;
                self.raft.append_membership(joint, EntryPayload::Blank, [unchanged]).await?;
            }
            self.wait_for_confirmation().await;
            self.raft.change_membership(change, retain).await
        };
        let result = change_result(seam::timeout(CHANGE_TIMEOUT, steps).await);
        // Once the first step is in the log, the change may still complete despite the error.
        result.map_err(
            |error| if self.membership().log_id() == before.log_id() { error } else { MembershipError::TimedOut },
        )
    }

    /// Makes the second step of an interrupted change. Returns true if nothing is left for this node to finish.
    async fn finish_change(&self) -> bool {
        let is_joint = || {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            metrics.state == ServerState::Leader && metrics.membership_config.membership().get_joint_config().len() > 1
        };
        if !is_joint() || planted!(ChangeLeftHalfMade) {
            return true;
        }
        let _guard = self.change_lock.lock().await;
        if !is_joint() {
            return true;
        }
        // An empty change moves to the newer voter set, and drops the nodes that are only in the older one.
        let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
        let result = change_result(seam::timeout(CHANGE_TIMEOUT, self.raft.change_membership(no_change, false)).await);
        match &result {
            Ok(()) => {
                sometimes!(ChangeFinished);
                tracing::info!("finished an interrupted membership change");
            }
            Err(error) => tracing::debug!(%error, "cannot finish an interrupted membership change; retrying"),
        }
        result.is_ok()
    }

    /// Whether the state has a row for the node, which means that it is or was a member of this cluster.
    fn has_node_row(&self, node: NodeId) -> Result<bool, MembershipError> {
        if !self.leadership.borrow().ready {
            return Err(MembershipError::NoLeader);
        }
        let rows = self.store.view().nodes().map_err(|error| MembershipError::Refused(error.to_string()))?;
        Ok(rows.iter().any(|row| row.id == node && row.incarnation != campanile_model::RESTORED_INCARNATION))
    }

    async fn record_removal(&self, node: NodeId) -> Result<(), MembershipError> {
        match self.proposer.propose(Lane::Api, vec![Command::NodeRemoved { node }]).await {
            Ok(_) => Ok(()),
            Err(ProposeError::OutcomeUnknown) => Err(MembershipError::TimedOut),
            Err(ProposeError::NoLeader | ProposeError::ShuttingDown) => Err(MembershipError::NoLeader),
            Err(error) => Err(MembershipError::Refused(error.to_string())),
        }
    }

    /// Sends a hello call to a new node. Retries a few times, because a node that has just started may not know its
    /// cluster yet.
    async fn hello_new_node(&self, node: NodeId, peer: &str) -> Result<HelloResponse, CallError> {
        let channel = self.peers.channel(node, peer, Traffic::Control);
        let mut tries = 0;
        loop {
            tries += 1;
            let result = channel.call_empty::<HelloResponse>(wire::HELLO, self.peers.timing().probe_timeout()).await;
            // A starting node listens before it answers, and a hello call has no effect.
            let result = result.map_err(|error| match error {
                CallError::TimedOut(_) => CallError::Unreachable(error.to_string()),
                error => error,
            });
            let is_starting = match &result {
                Ok(hello) => hello.cluster.is_none(),
                Err(error) => matches!(error, CallError::Unreachable(_)),
            };
            if !is_starting || tries == HELLO_TRIES {
                return result;
            }
            clock::sleep(HELLO_RETRY_DELAY).await;
        }
    }

    async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        let membership = self.membership();
        if membership.get_node(&node.0).is_none() {
            return Err(MembershipError::NotMember(node));
        }
        if self.is_voter(node) && membership.voter_ids().count() == 1 {
            return Err(MembershipError::LastVoter(node));
        }
        if self.is_voter(node) {
            self.check_quorum_without(node).await?;
        }
        if !self.has_node_row(node)? {
            // Record the id first, so that it cannot be reused even if this leader fails in between.
            self.record_removal(node).await?;
        }
        let change = if self.is_voter(node) {
            ChangeMembers::RemoveVoters(BTreeSet::from([node.0]))
        } else {
            ChangeMembers::RemoveNodes(BTreeSet::from([node.0]))
        };
        self.change_voters(change, false).await?;
        let remaining: BTreeMap<u64, PeerNode> = crate::types::members(self.membership().membership());
        self.peers.retain(|member| remaining.contains_key(&member.0));
        Ok(())
    }

    /// Refuses to remove a voter unless a majority of the remaining voters works. The change could never be committed,
    /// and nothing else after it.
    async fn check_quorum_without(&self, removed: NodeId) -> Result<(), MembershipError> {
        let remaining: Vec<NodeId> = self.membership().voter_ids().map(NodeId).filter(|id| *id != removed).collect();
        let works = join_all(remaining.iter().map(|node| self.is_working(*node))).await;
        let broken = remaining.iter().zip(works).filter(|(_, works)| !works);
        let broken: Vec<String> = broken.map(|(node, _)| node.to_string()).collect();
        if remaining.len() - broken.len() > remaining.len() / 2 {
            return Ok(());
        }
        Err(MembershipError::Refused(format!(
            "without node {removed} the cluster would have no majority: of the {} remaining voters, these are \
             unreachable or do not receive the log: {}. Repair or remove those first",
            remaining.len(),
            broken.join(", ")
        )))
    }

    /// Whether a member responds, has its data, and receives the log.
    async fn is_working(&self, node: NodeId) -> bool {
        let ours = self.identity.cluster().map(|cluster| cluster.0);
        let has_data = |hello: HelloResponse| hello.cluster == ours && !hello.empty;
        node == self.identity.node()
            || (self.hello_member(node).await.is_ok_and(has_data) && !self.heartbeats.is_stalled(node))
    }

    async fn transfer(&self, to: NodeId) -> Result<(), MembershipError> {
        if !self.is_voter(to) {
            let is_member = self.membership().get_node(&to.0).is_some();
            let not_a_voter = || MembershipError::Refused(format!("node {to} is not a voter, so it cannot lead"));
            return Err(if is_member { not_a_voter() } else { MembershipError::NotMember(to) });
        }
        if self.leadership.borrow().leader == Some(to) {
            return Ok(());
        }
        if let Some(skew_ms) = self.heartbeats.excessive_skew_ms(to) {
            // The target would lead, but would not be allowed to append.
            let reason = format!("the clock of node {to} differs from the leader's by {skew_ms} ms");
            return Err(MembershipError::Refused(reason));
        }
        let mut leadership = self.leadership.clone();
        let term = leadership.borrow().term;
        // An unreachable target cannot take over, and this node would have stepped down for nothing.
        let unreachable = |error: CallError| MembershipError::Refused(format!("node {to} does not respond: {error}"));
        self.hello_member(to).await.map_err(unreachable)?;
        self.heartbeats.transfer_leader(to).await.map_err(|_| MembershipError::NoLeader)?;
        let elected = async {
            let elected = leadership.wait_for(|now| now.term > term && now.leader.is_some()).await;
            elected.map(|now| now.leader)
        };
        let target_lost = async {
            while !matches!(self.hello_member(to).await, Err(CallError::Unreachable(_))) {
                clock::sleep(HELLO_RETRY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            elected = seam::timeout(TRANSFER_TIMEOUT, elected) => match elected {
                Some(Ok(leader)) if leader == Some(to) => Ok(()),
                Some(Ok(_)) => Err(MembershipError::Refused(format!("a node other than {to} was elected"))),
                Some(Err(_)) => Err(MembershipError::NoLeader),
                None => Err(MembershipError::TimedOut),
            },
            () = target_lost => Err(MembershipError::TimedOut),
        }
    }

    /// Sends a hello call to a member.
    async fn hello_member(&self, node: NodeId) -> Result<HelloResponse, CallError> {
        let address = address_of(&self.raft, node);
        let address = address.ok_or_else(|| CallError::Unreachable("it is no longer a member".into()))?;
        let channel = self.peers.channel(node, &address, Traffic::Control);
        channel.call_empty(wire::HELLO, self.peers.timing().probe_timeout()).await
    }
}

/// Converts openraft's result of a membership change. `None` is a timeout.
/// Returns the membership with the voters both before and after a change. Returns `None` if the change keeps the
/// voters, or if another change is half made.
fn joint_membership(current: &Membership, change: &ChangeMembers<u64, PeerNode>) -> Option<Membership> {
    let [before] = current.get_joint_config().as_slice() else { return None };
    let after = match change {
        ChangeMembers::AddVoterIds(added) => before | added,
        ChangeMembers::RemoveVoters(removed) => before - removed,
        _ => return None,
    };
    (after != *before).then(|| Membership::new(vec![before.clone(), after], members(current)).ok())?
}

fn change_result<T>(
    result: Option<Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
) -> Result<(), MembershipError> {
    match result {
        None => Err(MembershipError::TimedOut),
        Some(Ok(_)) => Ok(()),
        Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(MembershipError::NoLeader),
        Some(Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)))) => Err(MembershipError::TimedOut),
        Some(Err(error)) => Err(MembershipError::Refused(error.to_string())),
    }
}
