//! Raft heartbeats: appends without entries, which keep a leader elected. (Node heartbeats are in
//! [`crate::heartbeat`].)
//!
//! All heartbeats to one follower share a long-lived call, because a call for each would be most of an idle cluster's
//! work. Abandoning a heartbeat drops the call, so a late response is never mistaken for the response to the next one.

use std::io;
use std::time::Instant;

use bytes::Bytes;
use campanile_seam::clock::instant;
use futures::stream;
use tokio::sync::mpsc;

use super::channel::{CallError, Channel};
use super::stream::{self as frames, AppendRequest, AppendResult, FrameReader};
use super::wire;

/// Sends Raft heartbeats to one follower.
pub struct EmptyAppends {
    channel: Channel,
    open: Option<OpenCall>,
    /// When the outstanding heartbeat was sent.
    sent_at: Option<Instant>,
}

struct OpenCall {
    requests: mpsc::Sender<Bytes>,
    responses: FrameReader,
}

impl EmptyAppends {
    pub fn new(channel: Channel) -> Self {
        Self { channel, open: None, sent_at: None }
    }

    /// Sends a heartbeat and waits for its response. To time out, the caller drops the future.
    pub async fn send(&mut self, request: &AppendRequest) -> Result<AppendResult, CallError> {
        let began = instant();
        if let Some(abandoned) = self.sent_at.replace(began) {
            self.channel.metrics().heartbeats.add(began.saturating_duration_since(abandoned));
        }
        let response = self.round_trip(request).await;
        self.sent_at = None;
        // A failed heartbeat says nothing about the follower's load.
        if response.is_ok() {
            self.channel.metrics().heartbeats.add(instant().saturating_duration_since(began));
        }
        response
    }

    async fn round_trip(&mut self, request: &AppendRequest) -> Result<AppendResult, CallError> {
        let request = frames::encode_append(request, self.channel.level());
        #[cfg(madsim)]
        campanile_seam::links::record_call(self.channel.address(), wire::APPEND.path);
        if let Some(call) = self.open.take()
            && call.requests.try_send(request.clone()).is_ok()
        {
            let sent = instant();
            if let Ok(response) = self.receive(call).await {
                self.channel.round_trip().add(instant().saturating_duration_since(sent));
                return Ok(response);
            }
        }
        // No call is open, or the follower has ended it. Sending a heartbeat twice is harmless.
        let call = self.open_call(request).await?;
        self.receive(call).await.map_err(|error| CallError::Lost(error.to_string()))
    }

    /// Sends the first heartbeat with the headers, which saves a new leader a round trip.
    async fn open_call(&self, first: Bytes) -> Result<OpenCall, CallError> {
        let (requests, receiver) = mpsc::channel(1);
        requests.try_send(first).expect("a new channel has room");
        let body = stream::unfold(receiver, async |mut requests: mpsc::Receiver<Bytes>| {
            let request = requests.recv().await?;
            Some((Ok(request), requests))
        });
        let response = self.channel.send(wire::APPEND, frames::body(body)).await?;
        Ok(OpenCall { requests, responses: FrameReader::new(response.into_body()) })
    }

    async fn receive(&mut self, mut call: OpenCall) -> io::Result<AppendResult> {
        let response = call.responses.next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let response = frames::decode_response(&response)?;
        self.channel.record_response();
        // The follower ends the call after it has refused a request.
        if response.is_ok() {
            self.open = Some(call);
        }
        Ok(response)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::Arc;

    use campanile_model::NodeId;
    use campanile_seam as seam;

    use super::*;
    use crate::encoding::StoredVote;
    use crate::metrics::Metrics;
    use crate::network::mock_follower::{self, Call, TIMEOUT};
    use crate::types::log_id;

    /// Starts a mock follower. Returns a sender of heartbeats to it, and the calls that it receives.
    async fn follower() -> (EmptyAppends, mpsc::UnboundedReceiver<Call>) {
        let (address, calls) = mock_follower::start().await;
        let channel = Channel::new(mock_follower::leader(), Arc::<Metrics>::default(), NodeId(2), address, TIMEOUT);
        (EmptyAppends::new(channel), calls)
    }

    /// Sends a heartbeat with `index`, and returns the index in the response.
    async fn heartbeat(heartbeats: &mut EmptyAppends, index: u64) -> u64 {
        let request = AppendRequest {
            vote: StoredVote { term: 1, node: 1, committed: true }.into(),
            prev_log_id: Some(log_id(1, index)),
            leader_commit: None,
            entries: Vec::new(),
        };
        heartbeats.send(&request).await.unwrap().unwrap().unwrap().index
    }

    /// Accepts the next call, and responds to its first heartbeat.
    async fn accept_and_respond(calls: &mut mpsc::UnboundedReceiver<Call>, index: u64) -> Call {
        let mut call = seam::timeout(TIMEOUT, calls.recv()).await.expect("a new call").unwrap();
        assert_eq!(call.next_index().await, index);
        call.respond(index);
        call
    }

    #[tokio::test]
    async fn heartbeats_share_a_call_until_it_ends() {
        let (mut heartbeats, mut calls) = follower().await;
        let (first, mut call) = tokio::join!(heartbeat(&mut heartbeats, 1), accept_and_respond(&mut calls, 1));
        let (second, ()) = tokio::join!(heartbeat(&mut heartbeats, 2), async {
            assert_eq!(call.next_index().await, 2);
            call.respond(2);
        });
        assert_eq!((first, second), (1, 2));
        assert!(calls.try_recv().is_err(), "one call carries them all");
        drop(call);
        let (third, _call) = tokio::join!(heartbeat(&mut heartbeats, 3), accept_and_respond(&mut calls, 3));
        assert_eq!(third, 3);
    }

    #[tokio::test]
    async fn a_late_response_is_not_matched_to_the_next_heartbeat() {
        let (mut heartbeats, mut calls) = follower().await;
        let mut first = tokio::select! {
            _ = heartbeat(&mut heartbeats, 1) => panic!("the follower has not responded"),
            call = async {
                let mut call = calls.recv().await.unwrap();
                call.next_index().await;
                call
            } => call,
        };
        // The response arrives after the leader has abandoned the heartbeat.
        first.respond(1);
        let (second, _call) = tokio::join!(heartbeat(&mut heartbeats, 2), accept_and_respond(&mut calls, 2));
        assert_eq!(second, 2);
        assert!(first.next().await.is_none(), "the first call has ended");
    }
}
