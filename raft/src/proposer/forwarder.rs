//! Takes the proposals of a node that does not lead to the one that does.
//!
//! Those of a lane and a namespace that wait together go in one call, and few calls are under way at a time, so that more
//! come together the more there is to do. What was sent may have been appended: it is answered by what the leader says, or
//! as of unknown outcome, and never sent again.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::NodeId;
use campanile_seam::{self as seam, knob, planted, sometimes};
use rand::RngExt;
use tokio::sync::watch;

use super::lanes::{Answer, Job, Lane, Lanes};
use super::{Deps, OUTCOME_TIMEOUT};
use crate::leadership::{Leadership, address_of};
use crate::metrics::Metrics;
use crate::network::channel::{CallError, Channel};
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, ForwardedProposal, ProposeRequest, ProposeResponses};
use crate::state_machine::Raft;

/// Calls under way at one time, of each lane and namespace. Each costs both nodes as much as some small proposals do, and
/// what it brings waits at the leader for the next entry anyway: with more calls, fewer proposals share one. But it is
/// answered when all that it holds is: so nobody shares one with another namespace, whose proposals may wait for long.
const CALLS_PER_NAMESPACE: usize = 2;
/// The same of all namespaces. The connection has 512 for everything, heartbeats among them.
const CALLS_PER_LANE: usize = 64;
/// Proposals in one call, together at most about so large. What a call holds waits at the leader beside what came there
/// directly: with less in a call the clients of other nodes would wait longer than the leader's own.
const CALL_BYTES: usize = 1 << 20;
const CALL_COMMANDS: usize = 4096;

struct Forwarder {
    waiting: Arc<Lanes>,
    raft: Raft,
    peers: Peers,
    metrics: Arc<Metrics>,
    /// This life, for the leader, and how many proposals it has been sent.
    origin: u64,
    sent: AtomicU64,
}

/// Forwards what waits, until the node stops.
pub fn start(waiting: Arc<Lanes>, deps: &Deps) {
    // Calls outlive the node by a little, and must not hold its store open.
    let (raft, peers, metrics) = (deps.raft.clone(), deps.peers.clone(), deps.metrics.clone());
    let origin = seam::rng().random_range(1..u64::MAX);
    let forwarder = Arc::new(Forwarder { waiting, raft, peers, metrics, origin, sent: AtomicU64::new(0) });
    let running = forwarder.run(deps.leadership.clone(), deps.stopping.clone());
    deps.supervisor.start("the forwarder", running);
}

/// The namespaces that calls to a leader are under way for, of one lane. Clones are the same.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<Arc<str>>>>);

/// One of them, until it is dropped.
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
    /// Asks the leader. The call is no longer under way for the others when its connection is given up: after an outage it
    /// may hang for as long again, while what waits behind it could go over the next connection.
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
                // Calls to a leader that has gone may hang: they are not to hold up what goes to the next.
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
        self.waiting.take_all().into_iter().for_each(|job| job.refuse(Answer::NotLeader));
    }

    /// Sends what waits, as far as there are calls for it.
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
        // The call has ended before the answers are given: a caller that has one may propose again.
        let responses = self.call_leader(leader, term, lane, &jobs, permit).await;
        self.waiting.wake();
        match responses {
            Ok(responses) => jobs.into_iter().zip(responses).for_each(|(job, response)| job.respond(response)),
            Err(response) => jobs.into_iter().for_each(|job| job.respond(response.clone())),
        }
    }

    /// One answer for each job, or one for all.
    async fn call_leader(
        &self,
        leader: NodeId,
        term: u64,
        lane: Lane,
        jobs: &[Job],
        permit: CallPermit,
    ) -> Result<Vec<Answer>, Answer> {
        let address = address_of(&self.raft, leader).ok_or(Answer::NotLeader)?;
        let count = jobs.len() as u64;
        self.metrics.proposals_forwarded.add(count);
        let first = self.sent.fetch_add(count, Ordering::Relaxed) + 1;
        let proposals =
            (first..).zip(jobs).map(|(sequence, job)| ForwardedProposal { sequence, commands: job.pending() });
        let request = ProposeRequest { term, origin: self.origin, lane: lane.number(), proposals: proposals.collect() };
        let channel = self.peers.channel(leader, &address, Traffic::Control);
        match permit.send(&channel, &request, &self.waiting).await {
            Ok(ProposeResponses(responses)) if responses.len() == jobs.len() => Ok(responses),
            Err(error) if error.had_no_effect() => Err(Answer::NotLeader),
            // What was sent may have been appended: said so, never sent again.
            _ if planted!(UnknownIsRetried) => Err(Answer::NotLeader),
            _ => {
                sometimes!(ForwardedOutcomeUnknown);
                Err(Answer::OutcomeUnknown)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_namespace_does_not_block_others() {
        let (calls, [one, other]) = (Calls::default(), ["a", "b"].map(Arc::<str>::from));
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
        let (metrics, timing) = (Arc::<Metrics>::default(), Timing::default());
        let peers = Peers::new(mock_follower::leader(), metrics, timing, ElectionTimeout::default());
        let channel = peers.channel(NodeId(2), &address, Traffic::Control);
        let (calls, namespace, waiting) = (Calls::default(), Arc::<str>::from("a"), Lanes::new(&Limits::default()));
        let in_flight: Vec<CallPermit> = (1..CALLS_PER_NAMESPACE).map(|_| calls.acquire(namespace.clone())).collect();
        let request = ProposeRequest { term: 1, origin: 1, lane: Lane::Api.number(), proposals: Vec::new() };
        let call = calls.acquire(namespace.clone()).send(&channel, &request, &waiting);
        let others = async {
            let _unanswered = received.recv().await.expect("the call");
            assert!(!calls.has_capacity(&namespace));
            channel.reconnect();
            seam::timeout(TIMEOUT, waiting.arrived()).await.expect("a reason to look again");
            assert!(calls.has_capacity(&namespace));
        };
        tokio::select! {
            _ = call => panic!("nobody has answered"),
            () = others => {}
        }
        drop(in_flight);
    }
}
