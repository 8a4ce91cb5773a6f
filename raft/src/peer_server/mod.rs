//! The peer listener: accepts calls from other nodes and routes them to their handlers.
//!
//! No input may harm the node. A call with mismatched headers is refused before its body is read. Bodies have size
//! limits and timeouts, invalid HTTP/2 closes only its own connection, and the number of connections is limited.

mod connections;
mod unapplied;

use campanile_model::{Level, NodeId, Partition};
use campanile_seam::tls::{PeerCertificate, node_name};
use campanile_seam::{self as seam, planted, sometimes};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use campanile_model::codec::{self, Versioned};
use futures::{StreamExt, stream};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::watch;

use crate::cluster_id::ClusterId;
use crate::encoding::{StoredLogId, StoredVote, record_bytes};
use crate::leadership::address_of;
use crate::levels::LevelRange;
use crate::network::channel::{Body, CONNECTION_WINDOW, MAX_FRAME, STREAM_WINDOW};
use crate::network::client::Traffic;
use crate::network::snapshot::receive_snapshot;
use crate::network::stream as frames;
use crate::network::stream::FrameReader;
use crate::network::wire;
use crate::network::wire::{
    Call, HEADER_AUTH_ENABLED, HEADER_CLUSTER, HEADER_FROM, HEADER_LEVELS, HEADER_PARTITION, HEADER_REPLACED_BY,
    HEADER_TO,
};
use crate::running::Components;
use crate::types::{Entry, Vote};
use connections::{Connection, Connections};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest, VoteRequest};
use unapplied::Unapplied;

/// The maximum number of concurrent calls on one connection.
const CALLS_PER_CONNECTION: u32 = 512;
/// How long a connection may be open without one valid call.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the body of a small call may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of distinct rejections that are logged. Further ones are only counted.
const MAX_LOGGED: usize = 64;
/// The same limit for one host, so that a host that varies its certificate cannot hide the rejections of others.
const MAX_LOGGED_PER_HOST: usize = 8;

/// The status and reason with which a call is rejected.
#[derive(Debug)]
struct PeerError {
    status: StatusCode,
    reason: String,
}

impl PeerError {
    fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self { status, reason: reason.into() }
    }
}

/// The rejections logged so far, so that each is logged once.
#[derive(Default)]
struct RejectionLog(Mutex<BTreeSet<String>>);

impl RejectionLog {
    /// Records a rejection, and returns whether to log it.
    fn should_log(&self, from: IpAddr, reason: &str) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let host = format!("{from} ");
        let host_count = logged.range(host.clone()..).take_while(|entry| entry.starts_with(&host)).count();
        logged.len() < MAX_LOGGED && host_count < MAX_LOGGED_PER_HOST && logged.insert(host + reason)
    }
}

struct Server {
    node: Arc<Components>,
    rejections: RejectionLog,
    unapplied: Mutex<Unapplied>,
}

/// Accepts connections until `stop`.
pub async fn serve(listener: seam::Listener, node: Arc<Components>, mut stop: watch::Receiver<bool>) {
    let connections = Connections::default();
    let server = Arc::new(Server { node, rejections: RejectionLog::default(), unapplied: Mutex::default() });
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Most likely out of file descriptors: wait for some to be released.
                tracing::warn!(%error, "cannot accept a peer's connection");
                server.node.clock.sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let slot = Arc::new(connections.admit());
        let server = server.clone();
        let stop = stop.clone();
        seam::spawn(async move {
            tokio::select! {
                biased;
                () = slot.evicted() => tracing::debug!(%from, "evicted a peer connection that made no call"),
                () = server.connection(stream, from, slot.clone(), stop) => {}
            }
        });
    }
}

impl Server {
    async fn connection(
        self: Arc<Self>,
        stream: seam::Stream,
        from: SocketAddr,
        slot: Arc<Connection>,
        mut stop: watch::Receiver<bool>,
    ) {
        let (stream, certificate) = match self.accept_tls(stream).await {
            Ok(secured) => secured,
            Err(error) => {
                let reason = format!("the caller failed to authenticate as a node of this cluster: {error}");
                return self.record_rejection(from, &PeerError::new(StatusCode::FORBIDDEN, reason));
            }
        };
        let service = {
            let server = self.clone();
            let slot = slot.clone();
            service_fn(move |request| {
                let server = server.clone();
                let slot = slot.clone();
                let certificate = certificate.clone();
                async move { Ok::<_, Infallible>(server.respond(request, from, &certificate, &slot).await) }
            })
        };
        let connection = http2::Builder::new(seam::Executor)
            .timer(seam::Timer)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(MAX_FRAME)
            .max_concurrent_streams(CALLS_PER_CONNECTION)
            .max_header_list_size(16 << 10)
            .keep_alive_interval(self.node.keep_alive)
            .keep_alive_timeout(self.node.keep_alive)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);
        let first_call = self.node.clock.sleep(FIRST_CALL_TIMEOUT);
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            result = &mut connection => return self.log_end(from, result),
            () = first_call => {}
        }
        if !slot.is_verified() {
            tracing::debug!(%from, "peer connection closed: it made no call");
            return;
        }
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => {}
            result = &mut connection => self.log_end(from, result),
        }
    }

    /// Performs the TLS handshake, if TLS is on. Returns the stream and the peer's certificate.
    async fn accept_tls(&self, stream: seam::Stream) -> io::Result<(seam::Stream, PeerCertificate)> {
        let Some(tls) = self.node.identity.tls() else { return Ok((stream, PeerCertificate::default())) };
        seam::timeout(FIRST_CALL_TIMEOUT, tls.accept(stream)).await.ok_or(io::ErrorKind::TimedOut)?
    }

    fn log_end(&self, from: SocketAddr, result: hyper::Result<()>) {
        if let Err(error) = result {
            tracing::debug!(%from, %error, "peer connection ended");
        }
    }

    async fn respond(
        self: &Arc<Self>,
        request: Request<Incoming>,
        from: SocketAddr,
        certificate: &PeerCertificate,
        slot: &Connection,
    ) -> Response<Body> {
        let theirs = request.headers().get(HEADER_CLUSTER).and_then(|id| id.to_str().ok()?.parse::<ClusterId>().ok());
        let result = match self.admit(&request, certificate) {
            Ok((call, caller)) if slot.try_verify() => self.dispatch(call, caller, request.into_body()).await,
            Ok(_) => Err(PeerError::new(StatusCode::SERVICE_UNAVAILABLE, "this node has too many peer connections")),
            Err(error) => Err(error),
        };
        let mut response = match result {
            Ok(body) => {
                let mut response = Response::new(body);
                let auth_enabled = HeaderValue::from_static(if self.node.auth_enabled { "true" } else { "false" });
                response.headers_mut().insert(HEADER_AUTH_ENABLED, auth_enabled);
                response
            }
            Err(error) => {
                self.record_rejection(from, &error);
                let reason = Full::new(Bytes::from(error.reason)).map_err(|never| match never {});
                let mut response = Response::new(reason.boxed_unsync());
                *response.status_mut() = error.status;
                response
            }
        };
        let identity = &self.node.identity;
        if let (Some(ours), Some(theirs)) = (identity.cluster(), theirs)
            && ours != theirs
        {
            self.node.foreign_caller.send_replace(Some((theirs, self.node.clock.instant())));
            // Also with a refusal, because the caller's member may have had another id at this address.
            if identity.replaces(theirs)
                && let Ok(ours) = HeaderValue::try_from(ours.to_string())
            {
                response.headers_mut().insert(HEADER_REPLACED_BY, ours);
            }
        }
        response
    }

    fn record_rejection(&self, from: SocketAddr, error: &PeerError) {
        self.node.metrics.peer_calls_refused.add(1);
        if self.rejections.should_log(from.ip(), &error.reason) {
            tracing::warn!(%from, reason = %error.reason, "peer call refused (logged once)");
        }
    }

    /// Checks everything that can be checked before the body is read. Returns the call and its sender.
    fn admit(&self, request: &Request<Incoming>, certificate: &PeerCertificate) -> Result<(Call, NodeId), PeerError> {
        let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
        let this_node = self.node.identity.node();
        let theirs = header(HEADER_LEVELS);
        let ours = self.node.identity.levels().range();
        if !theirs.parse::<LevelRange>().is_ok_and(|theirs| theirs.overlaps(ours)) {
            let reason = format!("the sender supports feature levels {theirs:?}, but this node supports {ours}");
            return Err(PeerError::new(StatusCode::UPGRADE_REQUIRED, reason));
        }
        sometimes!(MixedBuilds, !theirs.ends_with(&ours.to.to_string()));
        let theirs = header(HEADER_PARTITION);
        let ours = Partition::FIRST;
        if theirs != ours.to_string() {
            let reason = format!("the call is for partition {theirs:?}, but this replica belongs to partition {ours}");
            return Err(PeerError::new(StatusCode::MISDIRECTED_REQUEST, reason));
        }
        let call = wire::CALLS.into_iter().find(|call| call.path == request.uri().path());
        let Some(call) = call.filter(|_| request.method() == Method::POST) else {
            return Err(PeerError::new(StatusCode::NOT_FOUND, "no such peer call"));
        };
        let to = header(HEADER_TO);
        if to != this_node.0.to_string() {
            return Err(PeerError::new(
                StatusCode::MISDIRECTED_REQUEST,
                format!("this is node {this_node}, not node {to:?}"),
            ));
        }
        let Ok(from) = header(HEADER_FROM).parse::<u64>() else {
            return Err(PeerError::new(StatusCode::BAD_REQUEST, "the call does not name the sending node"));
        };
        if !certificate.is_valid_for(&node_name(from)) {
            let names = certificate.names();
            let reason = format!("the sender claims to be node {from}, but its certificate is for {names}");
            return Err(PeerError::new(StatusCode::FORBIDDEN, reason));
        }
        let theirs = header(HEADER_CLUSTER);
        let from = NodeId(from);
        match self.node.identity.cluster() {
            _ if call.outside_cluster => Ok((call, from)),
            // A removed node may still ask whether it was removed.
            Some(ours) if ours.to_string() == theirs && call.path == wire::SELF_CHECK.path => Ok((call, from)),
            Some(ours) if ours.to_string() == theirs => self.check_not_removed(from).map(|()| (call, from)),
            Some(ours) => {
                let reason = format!("this node belongs to cluster {ours}, but the sender to {theirs:?}");
                Err(PeerError::new(StatusCode::CONFLICT, reason))
            }
            None => Err(PeerError::new(StatusCode::CONFLICT, "this node is not in a cluster yet")),
        }
    }

    /// Rejects a node that was removed and has nothing left to deliver, even if its certificate is still valid.
    fn check_not_removed(&self, from: NodeId) -> Result<(), PeerError> {
        if address_of(&self.node.raft, from).is_some() {
            return Ok(());
        }
        // A new member that this node has not learned of yet has no row.
        let rows = self.node.store.view().nodes();
        let rows = rows.map_err(|error| PeerError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
        if rows.iter().any(|row| row.id == from && !row.up) {
            sometimes!(RemovedRefused);
            return Err(PeerError::new(StatusCode::FORBIDDEN, format!("node {from} was removed from this cluster")));
        }
        Ok(())
    }

    async fn dispatch(self: &Arc<Self>, call: Call, from: NodeId, body: Incoming) -> Result<Body, PeerError> {
        let node = &self.node;
        let level = node.identity.levels().current();
        if call == wire::APPEND {
            return Ok(self.append(body));
        }
        if call == wire::SNAPSHOT {
            let frames = FrameReader::new(body);
            let vote = receive_snapshot(&node.raft, &node.store, &node.receiving, frames).await;
            let vote = vote.map_err(|error| match error.get_ref().and_then(|error| error.downcast_ref()) {
                Some(campanile_store::StoreError::SnapshotRejected(why)) => {
                    PeerError::new(StatusCode::INSUFFICIENT_STORAGE, format!("snapshot: {why}"))
                }
                _ => PeerError::new(StatusCode::BAD_REQUEST, format!("snapshot: {error}")),
            })?;
            return Ok(encoded(&wire::PeerSnapshotResponse { vote: StoredVote::from(&vote) }, level));
        }
        let body = read_small(call, body).await?;
        if call == wire::PROPOSE || call == wire::READ_INDEX {
            node.peers.awaited_commits().record(from);
        }
        Ok(match call.path {
            path if path == wire::VOTE.path => encoded(&self.vote(decoded(&body)?, false).await?, level),
            path if path == wire::PRE_VOTE.path => encoded(&self.vote(decoded(&body)?, true).await?, level),
            path if path == wire::TRANSFER.path => encoded(&self.transfer(decoded(&body)?).await?, level),
            path if path == wire::PROPOSE.path => encoded(&node.proposer.serve(decoded(&body)?).await, level),
            path if path == wire::READ_INDEX.path => encoded(&node.reads.serve().await, level),
            path if path == wire::HEARTBEAT.path => encoded(&node.heartbeats.serve(decoded(&body)?), level),
            path if path == wire::MEMBERS.path => encoded(&node.members.serve(decoded(&body)?).await, level),
            path if path == wire::BOOTSTRAP.path => encoded(&node.bootstrap.serve(decoded(&body)?).await, level),
            path if path == wire::SELF_CHECK.path => encoded(&node.self_check.serve(decoded(&body)?), level),
            path if path == wire::RUN_QUERY.path => {
                let wire::RunQueryRequest { run, query } = decoded(&body)?;
                let unavailable = |reason: String| PeerError::new(StatusCode::SERVICE_UNAVAILABLE, reason);
                let handler =
                    node.run_query_handler.get().ok_or_else(|| unavailable("the node is still starting".to_owned()))?;
                encoded(&handler(run, query).await.map_err(unavailable)?, level)
            }
            path if path == wire::END_CLAIM.path => {
                let wire::EndClaimRequest { worker, claim_id } = decoded(&body)?;
                if let Some(end) = node.end_claim_handler.get() {
                    end(&worker, &claim_id);
                }
                encoded(&wire::EndClaimResponse, level)
            }
            path if path == wire::LOAD.path => encoded(&wire::LoadResponse(node.load.borrow().clone()), level),
            path if path == wire::APPLIED.path => {
                let wire::AppliedRequest { index } = decoded(&body)?;
                node.reads.wait_applied(index, crate::proposer::MAX_APPLY_WAIT).await;
                encoded(&wire::AppliedResponse, level)
            }
            path if path == wire::FETCH_SNAPSHOT.path => {
                let wire::AppliedRequest { index } = decoded(&body)?;
                let vote = node.raft.metrics().borrow_watched().vote;
                let served = crate::network::snapshot::serve_snapshot(node.store.clone(), vote, index, level).await;
                served.map_err(|error| PeerError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?
            }
            // `admit` lets no other call in.
            _ => encoded(&node.bootstrap.hello(), level),
        })
    }

    /// Feeds the leader's requests to openraft and streams its responses back, until either side ends.
    fn append(self: &Arc<Self>, body: Incoming) -> Body {
        // A frame that does not decode just ends the stream. The leader sees its call end, and retries.
        let requests = stream::unfold((FrameReader::new(body), self.clone()), |(mut frames, server)| async move {
            match frames.next().await {
                Ok(Some(frame)) => match frames::decode_append(frame) {
                    Ok(request) => {
                        server.wait_for_room(&request.entries).await;
                        let log = &server.node.log;
                        let entries = request.entries.iter().map(|entry| entry.log_id);
                        let ids = request.prev_log_id.into_iter().chain(entries).collect();
                        // A conflict or a read error has already stopped the node.
                        let is_consistent =
                            log.conflicts_with_committed(&request.vote, ids).await.is_ok_and(|conflicts| !conflicts);
                        is_consistent.then_some((request, (frames, server)))
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot decode an append request");
                        None
                    }
                },
                Ok(None) | Err(_) => None,
            }
        });
        let responses = self.node.raft.stream_append(requests);
        let levels = self.node.identity.levels().clone();
        frames::body(responses.map(move |response| match response {
            Ok(result) => Ok(frames::encode_response(&result, levels.current())),
            Err(fatal) => Err(io::Error::other(fatal.to_string())),
        }))
    }

    /// Waits until few enough entries are unapplied, and then counts these among them.
    async fn wait_for_room(&self, entries: &[Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        let node = &self.node;
        let unapplied = || self.unapplied.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        loop {
            let committed = node.log.committed_index();
            let Some(index) = unapplied().must_wait_for(node.reads.applied_index(), committed, unapplied::MAX_BYTES)
            else {
                break;
            };
            // Only a failed disk takes this long, and that stops the node.
            if !node.reads.wait_applied(index, BODY_TIMEOUT).await {
                break;
            }
        }
        unapplied().add(first.log_id.index, last.log_id.index, entries.iter().map(record_bytes).sum());
    }

    async fn vote(
        &self,
        mut message: wire::PeerVoteRequest,
        pre_vote: bool,
    ) -> Result<wire::PeerVoteResponse, PeerError> {
        if planted!(LogsNotCompared) {
            message.last = Some(StoredLogId { term: u64::MAX, index: u64::MAX });
        }
        let mut request = VoteRequest::new(message.vote.into(), message.last.map(Into::into));
        let raft = &self.node.raft;
        if message.leadership_transfer {
            let own_vote = raft.metrics().borrow_watched().vote;
            request.leadership_transfer_from = transferring_leader(own_vote, message.vote.term);
        }
        if pre_vote {
            self.check_reachable(NodeId(message.vote.node)).await?;
        }
        let response = if pre_vote { raft.pre_vote(request).await } else { raft.vote(request).await };
        let response = response.map_err(|error| stopped(&error))?;
        let own_rank = (response.last_log_id, Reverse(self.node.identity.node().0));
        if pre_vote && response.vote_granted && (message.last.map(Into::into), Reverse(message.vote.node)) > own_rank {
            let base = self.node.peers.timing().election_max;
            self.node.log.election_timeout().record_rival(base, self.node.clock.instant());
        }
        let always = planted!(VoteAlwaysGranted);
        Ok(wire::PeerVoteResponse {
            // A candidate counts only responses that carry its own vote.
            vote: if always { message.vote } else { StoredVote::from(&response.vote) },
            granted: response.vote_granted || always,
            last: response.last_log_id.map(Into::into),
        })
    }

    /// Rejects a candidate that this node cannot reach. As the leader, it would prevent elections with its Raft
    /// heartbeats, but receive neither node heartbeats nor proposals. A candidate with an unknown address passes: it
    /// may be a voter that this node has not learned of yet.
    async fn check_reachable(&self, candidate: NodeId) -> Result<(), PeerError> {
        let node = &self.node;
        let Some(address) = address_of(&node.raft, candidate) else { return Ok(()) };
        let channel = node.peers.channel(candidate, &address, Traffic::Control);
        match channel.call_empty::<wire::HelloResponse>(wire::HELLO, node.peers.timing().call_timeout()).await {
            Ok(_) => Ok(()),
            Err(error) => {
                sometimes!(CandidateNotReached);
                let reason = format!("node {candidate} requests a vote, but cannot be reached: {error}");
                Err(PeerError::new(StatusCode::SERVICE_UNAVAILABLE, reason))
            }
        }
    }

    async fn transfer(&self, message: wire::TransferRequest) -> Result<wire::TransferResponse, PeerError> {
        let last = message.last.map(Into::into);
        let request = TransferLeaderRequest::new(message.from_leader.into(), message.to, last);
        let node = &self.node;
        let began = node.clock.instant();
        node.log.election_timeout().record_transfer(began);
        let response = loop {
            let response = node.raft.handle_transfer_leader(request.clone()).await.map_err(|error| stopped(&error))?;
            // openraft waits only `election_min` for the leader's last entries to be synced here.
            let is_syncing = matches!(response, Err(TransferLeaderError::LogNotFlushed { .. }));
            if !is_syncing || node.clock.instant() >= began + node.peers.timing().call_timeout() {
                break response;
            }
        };
        Ok(match response {
            Ok(()) => wire::TransferResponse::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => wire::TransferResponse::VoteChanged {
                expected: StoredVote::from(&expected),
                actual: StoredVote::from(&actual),
            },
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => wire::TransferResponse::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            },
        })
    }
}

/// Returns the vote of the leader that asked a candidate to stand in `term`, if this node follows that leader. The
/// request does not name it, but the target of a transfer stands in the next term, and a term has one leader.
fn transferring_leader(own_vote: Vote, term: u64) -> Option<Vote> {
    let stored = StoredVote::from(&own_vote);
    (stored.committed && stored.term.checked_add(1) == Some(term)).then_some(own_vote)
}

fn stopped(error: &dyn std::fmt::Display) -> PeerError {
    PeerError::new(StatusCode::SERVICE_UNAVAILABLE, format!("raft has stopped: {error}"))
}

async fn read_small(call: Call, body: Incoming) -> Result<Bytes, PeerError> {
    match seam::timeout(BODY_TIMEOUT, Limited::new(body, call.max_request_bytes).collect()).await {
        Some(Ok(body)) => Ok(body.to_bytes()),
        Some(Err(error)) => Err(PeerError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("{}: {error}", call.path))),
        None => Err(PeerError::new(
            StatusCode::REQUEST_TIMEOUT,
            format!("{}: body took more than {BODY_TIMEOUT:?}", call.path),
        )),
    }
}

fn decoded<M: Versioned>(body: &[u8]) -> Result<M, PeerError> {
    codec::decode(body).map_err(|error| PeerError::new(StatusCode::BAD_REQUEST, error.to_string()))
}

fn encoded<M: Versioned>(message: &M, level: Level) -> Body {
    Full::new(Bytes::from(codec::encode(message, level))).map_err(|never| match never {}).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_of_the_previous_term_authorizes_a_transfer() {
        let vote = |term, committed| Vote::from(StoredVote { term, node: 1, committed });
        assert_eq!(transferring_leader(vote(4, true), 5), Some(vote(4, true)));
        assert_eq!(transferring_leader(vote(5, true), 5), None, "a delayed transfer must not unseat a newer leader");
        assert_eq!(transferring_leader(vote(4, false), 5), None);
    }

    #[test]
    fn rejections_of_one_host_do_not_hide_those_of_others() {
        let rejections = RejectionLog::default();
        let host = |last: u8| IpAddr::from([10, 0, 0, last]);
        let logged = (0..99).filter(|number| rejections.should_log(host(1), &number.to_string())).count();
        assert_eq!(logged, MAX_LOGGED_PER_HOST);
        let others = [host(2), host(2), host(10)].map(|from| rejections.should_log(from, "0"));
        assert_eq!(others, [true, false, true]);
        assert!((20..=255).filter(|last| rejections.should_log(host(*last), "0")).count() < MAX_LOGGED);
    }
}
