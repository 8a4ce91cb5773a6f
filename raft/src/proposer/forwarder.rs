//! Forwards a follower's proposals to the leader.
//!
//! Waiting proposals of one lane and namespace share a call. Few calls are in flight at a time, so batches grow with
//! the load. A proposal that was sent may have been appended: it gets the leader's response or an unknown outcome, and
//! is never resent.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::NodeId;
use campanile_seam::{self as seam, knob, planted, sometimes};
use rand::RngExt;
use tokio::sync::watch;

use super::lanes::{Job, Lane, Lanes, ProposeResponse};
use super::{Deps, OUTCOME_TIMEOUT};
use crate::leadership::{Leadership, address_of};
use crate::metrics::Metrics;
use crate::network::channel::{CallError, Channel};
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, ForwardedProposal, ProposeRequest, ProposeResponses};
use crate::state_machine::Raft;

/// The maximum calls in flight for each lane and namespace. A call costs both nodes as much as several small proposals,
/// and its content waits at the leader for the next entry anyway, so more calls would only mean smaller batches.
/// Namespaces never share a call, because a call returns only when its slowest proposal has finished.
const CALLS_PER_NAMESPACE: usize = 2;
/// The maximum calls in flight for each lane. The connection allows 512 for all traffic, including heartbeats.
const CALLS_PER_LANE: usize = 64;
/// The approximate maximum size of a call. Forwarded proposals queue at the leader together with its local ones, so
/// with smaller calls a follower's clients would wait longer than the leader's.
const CALL_BYTES: usize = 1 << 20;
const CALL_COMMANDS: usize = 4096;

struct Forwarder {
    waiting: Arc<Lanes>,
    raft: Raft,
    peers: Peers,
    metrics: Arc<Metrics>,
    /// A random number that identifies this start of the node to the leader, and the number of proposals sent under it.
    origin: u64,
    sent: AtomicU64,
}

/// Starts the task that forwards waiting proposals until the node stops.
pub fn start(waiting: Arc<Lanes>, deps: &Deps) {
    // Calls briefly outlive the node, and must not hold its store open.
    let raft = deps.raft.clone();
    let peers = deps.peers.clone();
    let metrics = deps.metrics.clone();
    let origin = seam::rng().random_range(1..u64::MAX);
    let forwarder = Arc::new(Forwarder { waiting, raft, peers, metrics, origin, sent: AtomicU64::new(0) });
    let running = forwarder.run(deps.leadership.clone(), deps.stopping.clone());
    deps.supervisor.start("forwarder", running);
}

/// The namespace of each call in flight for one lane. Clones share the list.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<Arc<str>>>>);

/// Counts one call as in flight, until it is dropped.
struct CallPermit {
    calls: Calls,
    namespace: Arc<str>,
}

impl Calls {
    fn in_flight(&self) -> MutexGuard<'_, Vec<Arc<str>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_capacity(&self, namespace: &Arc<str>) -> bool {
        let in_flight = self.in_flight();
        in_flight.len() < CALLS_PER_LANE
            && in_flight.iter().filter(|other| *other == namespace).count() < CALLS_PER_NAMESPACE
    }

    fn acquire(&self, namespace: Arc<str>) -> CallPermit {
        self.in_flight().push(namespace.clone());
        CallPermit { calls: self.clone(), namespace }
    }
}

impl CallPermit {
    /// Sends the request to the leader. Releases the permit early if the connection is abandoned: after an outage the
    /// call may hang for as long again, while the proposals behind it could use the next connection.
    async fn send(
        self,
        channel: &Channel,
        request: &ProposeRequest,
        waiting: &Lanes,
    ) -> Result<ProposeResponses, CallError> {
        let abandoned = channel.abandoned();
        let mut call = pin!(channel.call(wire::PROPOSE, request, OUTCOME_TIMEOUT));
        tokio::select! {
            biased;
            response = &mut call => response,
            () = abandoned => {
                drop(self);
                waiting.wake();
                call.await
            }
        }
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let mut in_flight = self.calls.in_flight();
        if let Some(index) = in_flight.iter().position(|other| *other == self.namespace) {
            in_flight.swap_remove(index);
        }
    }
}

impl Forwarder {
    async fn run(self: Arc<Self>, mut leadership: watch::Receiver<Leadership>, mut stopping: watch::Receiver<bool>) {
        let mut before = Leadership::default();
        let mut calls = <[Calls; Lane::ALL.len()]>::default();
        loop {
            let now = *leadership.borrow_and_update();
            if (now.leader, now.term) != (before.leader, before.term) {
                // Calls to the previous leader may hang, and must not block calls to the new one.
                calls = Default::default();
                before = now;
            }
            match now.leader {
                Some(leader) if !now.is_leader => self.send_waiting(leader, now.term, &calls),
                _ => self.refuse_waiting(),
            }
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => break,
                changed = leadership.changed() => if changed.is_err() { break },
                () = self.waiting.arrived() => {}
            }
        }
        self.refuse_waiting();
    }

    fn refuse_waiting(&self) {
        self.waiting.take_all().into_iter().for_each(|job| job.refuse(ProposeResponse::NotLeader));
    }

    /// Sends waiting proposals, as far as the limits on calls allow.
    fn send_waiting(self: &Arc<Self>, leader: NodeId, term: u64, calls: &[Calls; Lane::ALL.len()]) {
        let max_commands = knob!(ForwardedCommands, CALL_COMMANDS);
        for (lane, calls) in Lane::ALL.into_iter().zip(calls) {
            let next = || {
                self.waiting
                    .take_from_namespace(lane, CALL_BYTES, max_commands, |namespace| calls.has_capacity(namespace))
            };
            for (namespace, jobs) in std::iter::from_fn(next).filter(|(_, jobs)| !jobs.is_empty()) {
                seam::spawn(self.clone().send(leader, term, lane, jobs, calls.acquire(namespace)));
            }
        }
    }

    async fn send(self: Arc<Self>, leader: NodeId, term: u64, lane: Lane, jobs: Vec<Job>, permit: CallPermit) {
        // Release the permit before responding, because a caller may propose again at once.
        let responses = self.call_leader(leader, term, lane, &jobs, permit).await;
        self.waiting.wake();
        match responses {
            Ok(responses) => jobs.into_iter().zip(responses).for_each(|(job, response)| job.respond(response)),
            Err(response) => jobs.into_iter().for_each(|job| job.respond(response.clone())),
        }
    }

    /// Calls the leader. Returns one response for each job, or an `Err` with one response for all.
    async fn call_leader(
        &self,
        leader: NodeId,
        term: u64,
        lane: Lane,
        jobs: &[Job],
        permit: CallPermit,
    ) -> Result<Vec<ProposeResponse>, ProposeResponse> {
        let address = address_of(&self.raft, leader).ok_or(ProposeResponse::NotLeader)?;
        let count = jobs.len() as u64;
        self.metrics.proposals_forwarded.add(count);
        let first = self.sent.fetch_add(count, Ordering::Relaxed) + 1;
        let proposals =
            (first..).zip(jobs).map(|(sequence, job)| ForwardedProposal { sequence, commands: job.pending() });
        let request = ProposeRequest { term, origin: self.origin, lane: lane.number(), proposals: proposals.collect() };
        let channel = self.peers.channel(leader, &address, Traffic::Control);
        match permit.send(&channel, &request, &self.waiting).await {
            Ok(ProposeResponses(responses)) if responses.len() == jobs.len() => Ok(responses),
            Err(error) if error.had_no_effect() => Err(ProposeResponse::NotLeader),
            // The proposals may have been appended, so they must never be resent.
            _ if planted!(UnknownIsRetried) => Err(ProposeResponse::NotLeader),
            _ => {
                sometimes!(ForwardedOutcomeUnknown);
                Err(ProposeResponse::OutcomeUnknown)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_namespace_does_not_block_others() {
        let calls = Calls::default();
        let [one, other] = ["a", "b"].map(Arc::<str>::from);
        let mut in_flight: Vec<CallPermit> = (0..CALLS_PER_NAMESPACE).map(|_| calls.acquire(one.clone())).collect();
        assert!(!calls.has_capacity(&one) && calls.has_capacity(&other));
        in_flight.pop();
        assert!(calls.has_capacity(&one));
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn abandoning_a_connection_releases_its_call_permits() {
        use crate::config::{Limits, Timing};
        use crate::election_timeout::ElectionTimeout;
        use crate::network::mock_follower::{self, TIMEOUT};

        let (address, mut received) = mock_follower::start().await;
        let metrics = Arc::<Metrics>::default();
        let timing = Timing::default();
        let peers = Peers::new(mock_follower::leader(), metrics, timing, ElectionTimeout::default());
        let channel = peers.channel(NodeId(2), &address, Traffic::Control);
        let calls = Calls::default();
        let namespace = Arc::<str>::from("a");
        let waiting = Lanes::new(&Limits::default());
        let in_flight: Vec<CallPermit> = (1..CALLS_PER_NAMESPACE).map(|_| calls.acquire(namespace.clone())).collect();
        let request = ProposeRequest { term: 1, origin: 1, lane: Lane::Api.number(), proposals: Vec::new() };
        let call = calls.acquire(namespace.clone()).send(&channel, &request, &waiting);
        let others = async {
            let _unanswered = received.recv().await.expect("the call");
            assert!(!calls.has_capacity(&namespace));
            channel.reconnect();
            seam::timeout(TIMEOUT, waiting.arrived()).await.expect("the forwarder is woken");
            assert!(calls.has_capacity(&namespace));
        };
        tokio::select! {
            _ = call => panic!("the leader has not responded"),
            () = others => {}
        }
        drop(in_flight);
    }
}
