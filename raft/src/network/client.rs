//! The client side of the peer network, which openraft calls.
//!
//! Each peer has four connections: for heartbeats and votes, for log replication, for snapshots, and for the output of
//! commands. So bulk traffic never delays the messages that keep a leader elected.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use campanile_model::NodeId;
use campanile_seam::{self as seam, clock};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory};
use openraft::raft::{
    SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkV2};
use tokio::sync::oneshot;

use super::channel::{CallError, Channel};
use super::commit_notices::{AwaitedCommits, thin_out};
use super::empty_appends::EmptyAppends;
use super::snapshot::send_snapshot;
use super::stream::{self as frames, AppendRequest, AppendResult, FrameReader};
use super::wire::{self, Call, PeerVoteRequest, PeerVoteResponse, TransferRequest, TransferResponse};
use crate::config::Timing;
use crate::election_timeout::ElectionTimeout;
use crate::encoding::StoredVote;
use crate::identity::Identity;
use crate::metrics::Metrics;
use crate::state_machine::{Snapshot, SnapshotData};
use crate::types::{PeerNode, TypeConfig, Vote};

type Rpc = RPCError<TypeConfig>;

/// The delay between attempts to open an append stream to an unreachable node.
const APPEND_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The append stream is reopened if a follower acknowledges none of the sent entries for this long.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay after a peer has found a snapshot too large for its disk, or damaged.
const REFUSED_SNAPSHOT_DELAY: Duration = Duration::from_secs(5);

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Votes, Raft and node heartbeats, and proposals: small and urgent.
    Control,
    Log,
    Snapshot,
    /// Calls that may wait or be large, such as queries for the output of a command.
    Output,
}

/// The state of a snapshot that a peer needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transfer {
    Sending,
    /// The peer has refused the last one, for this reason.
    Refused(String),
}

/// The connections to all peers. Clones share them.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    identity: Identity,
    metrics: Arc<Metrics>,
    timing: Timing,
    election_timeout: ElectionTimeout,
    channels: Mutex<BTreeMap<(NodeId, Traffic), Channel>>,
    transfers: Mutex<BTreeMap<NodeId, Transfer>>,
    awaited_commits: AwaitedCommits,
}

impl Peers {
    pub fn new(identity: Identity, metrics: Arc<Metrics>, timing: Timing, election_timeout: ElectionTimeout) -> Self {
        Self {
            inner: Arc::new(Inner {
                identity,
                metrics,
                timing,
                election_timeout,
                channels: Mutex::default(),
                transfers: Mutex::default(),
                awaited_commits: AwaitedCommits::default(),
            }),
        }
    }

    /// Returns the shared channel to a node for one kind of traffic.
    pub fn channel(&self, to: NodeId, address: &str, traffic: Traffic) -> Channel {
        let mut channels = self.channels();
        if let Some(channel) = channels.get(&(to, traffic)).filter(|channel| channel.address() == address) {
            return channel.clone();
        }
        let inner = &self.inner;
        let identity = inner.identity.clone();
        let metrics = inner.metrics.clone();
        let channel = Channel::new(identity, metrics, to, address.to_owned(), inner.timing.keep_alive);
        channels.insert((to, traffic), channel.clone());
        channel
    }

    /// Returns the recent TLS trust error between this node and another one, if any.
    pub fn tls_error(&self, node: NodeId) -> Option<String> {
        self.channels().get(&(node, Traffic::Control))?.tls_error()
    }

    /// Whether another node's API requires authentication, as it last reported.
    pub fn auth_enabled(&self, node: NodeId) -> Option<bool> {
        self.channels().get(&(node, Traffic::Control))?.auth_enabled()
    }

    /// The snapshots that this node sends, or has last tried to send, as the leader.
    pub fn transfers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Transfer>> {
        self.inner.transfers.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    pub fn awaited_commits(&self) -> &AwaitedCommits {
        &self.inner.awaited_commits
    }

    pub fn timing(&self) -> &Timing {
        &self.inner.timing
    }

    /// Returns the typical round trip to a node, as last measured.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.channels().get(&(node, Traffic::Control)).map_or(Duration::ZERO, |channel| channel.round_trip().typical())
    }

    pub fn longest_round_trip(&self) -> Duration {
        self.channels().values().map(|channel| channel.round_trip().typical()).max().unwrap_or_default()
    }

    /// Returns how much longer this node must let the last election go on.
    fn election_time_left(&self) -> Duration {
        let inner = &self.inner;
        let expected = self.longest_round_trip() * 2 + inner.metrics.syncs.last() * 4;
        inner.election_timeout.time_left(inner.timing.election_max, expected, clock::instant())
    }

    /// Drops the channels to nodes that are no longer members.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.channels().retain(|(node, _), _| is_member(*node));
    }

    fn channels(&self) -> MutexGuard<'_, BTreeMap<(NodeId, Traffic), Channel>> {
        self.inner.channels.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> Peer {
        self.peer(target, node, Traffic::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &PeerNode) -> Peer {
        // Each leadership begins with new clients.
        self.transfers().remove(&NodeId(target));
        let peer = self.peer(target, node, Traffic::Control);
        Peer { heartbeats: Some(EmptyAppends::new(peer.channel.clone())), ..peer }
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &PeerNode) -> Peer {
        self.peer(target, node, Traffic::Snapshot)
    }
}

impl Peers {
    fn peer(&self, target: u64, node: &PeerNode, traffic: Traffic) -> Peer {
        Peer {
            channel: self.channel(NodeId(target), &node.peer, traffic),
            control: self.channel(NodeId(target), &node.peer, Traffic::Control),
            node: NodeId(target),
            heartbeats: None,
            peers: self.clone(),
        }
    }
}

/// One peer, as openraft sees it.
pub struct Peer {
    node: NodeId,
    channel: Channel,
    /// Votes are urgent, so they always use the control channel.
    control: Channel,
    /// Set if this client sends Raft heartbeats. openraft sends each as a stream of one append request.
    heartbeats: Option<EmptyAppends>,
    peers: Peers,
}

fn rpc_error(error: CallError) -> Rpc {
    match error {
        CallError::Unreachable(_) | CallError::Refused { .. } | CallError::Replaced(_) => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        CallError::Lost(_) | CallError::TimedOut(_) => RPCError::Network(NetworkError::new(&error)),
    }
}

fn network_error(error: io::Error) -> Rpc {
    RPCError::Network(NetworkError::new(&error))
}

impl Peer {
    async fn request_vote(
        &self,
        call: Call,
        request: VoteRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let message = PeerVoteRequest {
            vote: StoredVote::from(&request.vote),
            last: request.last_log_id.map(Into::into),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        };
        let response: PeerVoteResponse = self.control.call(call, &message, timeout).await.map_err(rpc_error)?;
        Ok(VoteResponse::new(Vote::from(response.vote), response.last.map(Into::into), response.granted))
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    /// Sends one request over its own stream. Unused by openraft, which always streams.
    async fn append_entries(&mut self, request: AppendRequest, option: RPCOption) -> Result<AppendResult, Rpc> {
        let mut responses = self.stream_append(stream::iter([request]), option).await?;
        responses.next().await.unwrap_or_else(|| Err(network_error(io::ErrorKind::UnexpectedEof.into())))
    }

    /// Opens one full-duplex call: requests go out as openraft makes them, and responses come back in order.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, Rpc>>, Rpc>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        if let Some(heartbeats) = &mut self.heartbeats {
            // openraft sends no further heartbeat to this node until this one has ended. It counts a late response from
            // the time of the request.
            let timeout = self.peers.timing().call_timeout();
            let channel = &self.channel;
            let responses = stream::unfold((heartbeats, input), move |(heartbeats, mut input)| async move {
                let request = input.next().await?;
                let response = seam::timeout(timeout, heartbeats.send(&request)).await;
                if response.is_none() {
                    channel.reconnect_if_silent();
                }
                let response = response.unwrap_or(Err(CallError::TimedOut(timeout))).map_err(rpc_error);
                Some((response, (heartbeats, input)))
            });
            return Box::pin(async move { Ok(responses.boxed()) });
        }
        let channel = self.channel.clone();
        let input = thin_out(input, self.node, self.peers.awaited_commits().clone());
        Box::pin(async move {
            let sent = Arc::new(AtomicU64::new(0));
            let counter = sent.clone();
            let level = channel.level();
            #[cfg(madsim)]
            let address = channel.address().to_owned();
            // hyper keeps polling the body of an abandoned call, and would consume requests meant for the next call.
            let (cancel_on_drop, cancelled) = oneshot::channel::<()>();
            let has_ended = Arc::new(AtomicBool::new(false));
            let ends = has_ended.clone();
            let end = stream::poll_fn(move |_| {
                ends.store(true, Ordering::Release);
                Poll::Ready(None)
            });
            let requests = input.chain(end).take_until(cancelled).map(move |request| {
                counter.fetch_add(1, Ordering::AcqRel);
                #[cfg(madsim)]
                campanile_seam::links::record_call(&address, wire::APPEND.path);
                Ok(frames::encode_append(&request, level))
            });
            let opening = seam::timeout(APPEND_TIMEOUT, channel.send(wire::APPEND, frames::body(requests))).await;
            let response = match opening.unwrap_or(Err(CallError::TimedOut(APPEND_TIMEOUT))) {
                Ok(response) => response,
                Err(error) => {
                    // openraft backs off only where it makes requests, and it was not asked for one. Without this delay
                    // it would retry at once, and a dead follower would cost its leader a core.
                    clock::sleep(APPEND_RETRY_DELAY).await;
                    return Err(rpc_error(error));
                }
            };
            let frames = FrameReader::new(response.into_body());
            let responses =
                AppendResponses { channel, frames, sent, has_ended, received: 0, _cancel_on_drop: cancel_on_drop };
            let responses = stream::unfold(Some(responses), |responses| async move {
                let mut responses = responses?;
                match responses.next().await {
                    Ok(None) => None,
                    Ok(Some(response)) => Some((Ok(response), Some(responses))),
                    Err(error) => Some((Err(network_error(error)), None)),
                }
            });
            Ok(responses.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let timeout = self.peers.election_time_left().max(self.peers.timing().call_timeout());
        self.request_vote(wire::VOTE, request, timeout).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let Inner { timing, election_timeout, .. } = &*self.peers.inner;
        let sent = clock::instant();
        if self.peers.election_time_left().is_zero() {
            // The voter makes a call of its own before it responds.
            let response = self.request_vote(wire::PRE_VOTE, request, timing.call_timeout() * 2).await?;
            if !response.vote_granted || !election_timeout.gives_way(timing.election_max, sent, clock::instant()) {
                return Ok(response);
            }
        }
        // Reject the pre-vote locally, with a response that carries no vote or log position.
        Ok(VoteResponse::new(Vote::from(StoredVote { term: 0, node: 0, committed: false }), None, false))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sending = async {
            self.peers.transfers().insert(self.node, Transfer::Sending);
            let result = send_snapshot(&self.channel, vote, snapshot).await;
            self.peers.transfers().remove(&self.node);
            if let Err(CallError::Refused { status: 507, reason }) = &result {
                self.peers.transfers().insert(self.node, Transfer::Refused(reason.clone()));
                clock::sleep(REFUSED_SNAPSHOT_DELAY).await;
            }
            result
        };
        match futures::future::select(std::pin::pin!(sending), std::pin::pin!(cancel)).await {
            futures::future::Either::Left((result, _)) => {
                let vote = result.map_err(|error| StreamingError::from(rpc_error(error)))?;
                self.peers.inner.metrics.snapshots_sent.add(1);
                Ok(SnapshotResponse::new(vote))
            }
            futures::future::Either::Right((closed, _)) => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Rpc> {
        let message = TransferRequest {
            from_leader: StoredVote::from(request.from_leader()),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(Into::into),
        };
        self.peers.inner.election_timeout.record_transfer(clock::instant());
        let response =
            self.control.call(wire::TRANSFER, &message, self.peers.timing().call_timeout()).await.map_err(rpc_error)?;
        Ok(match response {
            TransferResponse::Accepted => Ok(()),
            TransferResponse::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            TransferResponse::LogNotFlushed { expected, actual } => Err(TransferLeaderError::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            }),
        })
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(200))))
    }
}

/// The responses of one append stream.
struct AppendResponses {
    channel: Channel,
    frames: FrameReader,
    sent: Arc<AtomicU64>,
    /// openraft has no more requests for this call.
    has_ended: Arc<AtomicBool>,
    received: u64,
    /// Ends the request stream when dropped.
    _cancel_on_drop: oneshot::Sender<()>,
}

impl AppendResponses {
    /// Waits for the next response. The timeout applies only while requests are outstanding; an idle stream may stay
    /// silent.
    async fn next(&mut self) -> io::Result<Option<AppendResult>> {
        loop {
            let has_ended = self.has_ended.load(Ordering::Acquire);
            let was_outstanding = self.sent.load(Ordering::Acquire) > self.received;
            if has_ended && !was_outstanding {
                // The follower ends the call too, but the network may delay that while openraft has more to send.
                return Ok(None);
            }
            match self.frames.next_within(APPEND_TIMEOUT).await {
                Ok(None) => return Ok(None),
                Ok(Some(frame)) => {
                    self.received += 1;
                    return frames::decode_response(&frame).map(Some);
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut && !was_outstanding => {}
                Err(error) => {
                    self.channel.reconnect();
                    return Err(error);
                }
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::network::mock_follower::{self, TIMEOUT};
    use crate::types::{Entry, log_id};

    /// Returns a client that sends entries to a follower.
    async fn sender(address: String) -> Peer {
        let metrics = Arc::<Metrics>::default();
        let timing = Timing::default();
        let mut peers = Peers::new(mock_follower::leader(), metrics, timing, ElectionTimeout::default());
        peers.new_client(2, &PeerNode { peer: address, api: String::new() }).await
    }

    /// Returns a request with the entry `from`, following the entry `prev`.
    fn request(prev: u64, from: u64) -> AppendRequest {
        AppendRequest {
            vote: StoredVote { term: 1, node: 1, committed: true }.into(),
            prev_log_id: Some(log_id(1, prev)),
            leader_commit: None,
            entries: vec![Entry { log_id: log_id(1, from), payload: EntryPayload::Blank }],
        }
    }

    fn option() -> RPCOption {
        RPCOption::new(TIMEOUT)
    }

    #[tokio::test]
    async fn a_silent_follower_gets_a_new_connection() {
        let (address, mut calls) = mock_follower::start().await;
        let mut peer = sender(address).await;
        for connection in 1..=2 {
            // There may be more to send later.
            let requests = stream::iter([request(3, 4)]).chain(stream::pending());
            let (response, call) =
                tokio::join!(async { peer.stream_append(requests, option()).await.unwrap().next().await }, async {
                    let mut call = calls.recv().await.unwrap();
                    assert!(call.next().await.is_some());
                    call
                });
            assert!(response.is_some_and(|response| response.is_err()));
            assert_eq!(call.connection, connection);
        }
    }

    #[tokio::test]
    async fn a_call_ends_with_the_last_response() {
        let (address, mut calls) = mock_follower::start().await;
        let mut peer = sender(address).await;
        let (responses, call) = tokio::join!(
            async {
                let responses = peer.stream_append(stream::iter([request(3, 4)]), option()).await.unwrap();
                seam::timeout(TIMEOUT, responses.count()).await.expect("the stream ends in time")
            },
            async {
                let mut call = calls.recv().await.unwrap();
                assert!(call.next().await.is_some() && call.next().await.is_none());
                call.respond(4);
                // The follower keeps the call open.
                call
            }
        );
        assert_eq!(responses, 1);
        drop(call);
    }
}
