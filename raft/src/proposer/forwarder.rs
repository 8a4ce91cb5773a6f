//! Takes the proposals of a node that does not lead to the one that does.
//!
//! Those of a lane and a namespace that wait together go in one call, and few calls are under way at a time, so that more
//! come together the more there is to do. What was sent may have been appended: it is answered by what the leader says, or
//! as of unknown outcome, and never sent again.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::NodeId;
use campanile_seam::{self as seam, bound, planted, sometimes};
use rand::RngExt;
use tokio::sync::watch;

use super::lanes::{Answer, Job, Lane, Lanes};
use super::{OUTCOME, Parts};
use crate::leadership::{Leadership, address_of};
use crate::metrics::Metrics;
use crate::network::channel::{CallError, Channel};
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, ForwardedProposal, ProposeAnswers, ProposeMessage};
use crate::state_machine::Raft;

/// Calls under way at one time, of each lane and namespace. Each costs both nodes as much as some small proposals do, and
/// what it brings waits at the leader for the next entry anyway: with more calls, fewer proposals share one. But it is
/// answered when all that it holds is: so nobody shares one with another namespace, whose proposals may wait for long.
const CALLS: usize = 2;
/// The same of all namespaces. The connection has 512 for everything, heartbeats among them.
const ALL_CALLS: usize = 64;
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
pub fn start(waiting: Arc<Lanes>, parts: &Parts) {
    // Calls outlive the node by a little, and must not hold its store open.
    let (raft, peers, metrics) = (parts.raft.clone(), parts.peers.clone(), parts.metrics.clone());
    let origin = seam::rng().random_range(1..u64::MAX);
    let forwarder = Arc::new(Forwarder { waiting, raft, peers, metrics, origin, sent: AtomicU64::new(0) });
    let running = forwarder.run(parts.leadership.clone(), parts.stopping.clone());
    parts.supervisor.start("the forwarder", running);
}

/// The namespaces that calls to a leader are under way for, of one lane. Clones are the same.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<Arc<str>>>>);

/// One of them, until it is dropped.
struct Call {
    calls: Calls,
    namespace: Arc<str>,
}

impl Calls {
    fn under_way(&self) -> MutexGuard<'_, Vec<Arc<str>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_room_for(&self, namespace: &Arc<str>) -> bool {
        let under_way = self.under_way();
        under_way.len() < ALL_CALLS && under_way.iter().filter(|other| *other == namespace).count() < CALLS
    }

    fn begin(&self, namespace: Arc<str>) -> Call {
        self.under_way().push(namespace.clone());
        Call { calls: self.clone(), namespace }
    }
}

impl Call {
    /// Asks the leader. The call is no longer under way for the others when its connection is given up: after an outage it
    /// may hang for as long again, while what waits behind it could go over the next connection.
    async fn ask(
        self,
        channel: &Channel,
        message: &ProposeMessage,
        waiting: &Lanes,
    ) -> Result<ProposeAnswers, CallError> {
        let given_up = channel.given_up();
        let mut asking = pin!(channel.call(wire::PROPOSE, message, OUTCOME));
        tokio::select! {
            biased;
            answer = &mut asking => answer,
            () = given_up => {
                drop(self);
                waiting.look_again();
                asking.await
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut under_way = self.calls.under_way();
        if let Some(place) = under_way.iter().position(|other| *other == self.namespace) {
            under_way.swap_remove(place);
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
        let most = bound!(ForwardedCommands, CALL_COMMANDS);
        for (lane, calls) in Lane::ALL.into_iter().zip(calls) {
            let next = || self.waiting.take_of_one(lane, CALL_BYTES, most, |namespace| calls.has_room_for(namespace));
            for (namespace, jobs) in std::iter::from_fn(next).filter(|(_, jobs)| !jobs.is_empty()) {
                seam::spawn(self.clone().send(leader, term, lane, jobs, calls.begin(namespace)));
            }
        }
    }

    async fn send(self: Arc<Self>, leader: NodeId, term: u64, lane: Lane, jobs: Vec<Job>, call: Call) {
        // The call has ended before the answers are given: a caller that has one may propose again.
        let answers = self.ask(leader, term, lane, &jobs, call).await;
        self.waiting.look_again();
        match answers {
            Ok(answers) => jobs.into_iter().zip(answers).for_each(|(job, answer)| job.answer(answer)),
            Err(refused) => jobs.into_iter().for_each(|job| job.answer(refused.clone())),
        }
    }

    /// One answer for each job, or one for all.
    async fn ask(
        &self,
        leader: NodeId,
        term: u64,
        lane: Lane,
        jobs: &[Job],
        call: Call,
    ) -> Result<Vec<Answer>, Answer> {
        let address = address_of(&self.raft, leader).ok_or(Answer::NotLeader)?;
        let count = jobs.len() as u64;
        self.metrics.proposals_forwarded.add(count);
        let first = self.sent.fetch_add(count, Ordering::Relaxed) + 1;
        let proposals =
            (first..).zip(jobs).map(|(sequence, job)| ForwardedProposal { sequence, commands: job.pending() });
        let message = ProposeMessage { term, origin: self.origin, lane: lane.number(), proposals: proposals.collect() };
        let channel = self.peers.channel(leader, &address, Traffic::Control);
        match call.ask(&channel, &message, &self.waiting).await {
            Ok(ProposeAnswers(answers)) if answers.len() == jobs.len() => Ok(answers),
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
    fn a_namespace_with_calls_under_way_keeps_nobody_else_waiting() {
        let (calls, [one, other]) = (Calls::default(), ["a", "b"].map(Arc::<str>::from));
        let mut under_way: Vec<Call> = (0..CALLS).map(|_| calls.begin(one.clone())).collect();
        assert!(!calls.has_room_for(&one) && calls.has_room_for(&other));
        under_way.pop();
        assert!(calls.has_room_for(&one));
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn a_call_on_a_connection_that_is_given_up_keeps_nobody_waiting() {
        use crate::config::{Limits, Timing};
        use crate::elections::Elections;
        use crate::network::follower_by_hand::{self, PATIENCE};

        let (address, mut received) = follower_by_hand::start().await;
        let (metrics, timing) = (Arc::<Metrics>::default(), Timing::default());
        let peers = Peers::new(follower_by_hand::leader(), metrics, timing, Elections::default());
        let channel = peers.channel(NodeId(2), &address, Traffic::Control);
        let (calls, namespace, waiting) = (Calls::default(), Arc::<str>::from("a"), Lanes::new(&Limits::default()));
        let under_way: Vec<Call> = (1..CALLS).map(|_| calls.begin(namespace.clone())).collect();
        let message = ProposeMessage { term: 1, origin: 1, lane: Lane::Api.number(), proposals: Vec::new() };
        let asking = calls.begin(namespace.clone()).ask(&channel, &message, &waiting);
        let others = async {
            let _unanswered = received.recv().await.expect("the call");
            assert!(!calls.has_room_for(&namespace));
            channel.reconnect();
            seam::timeout(PATIENCE, waiting.arrived()).await.expect("a reason to look again");
            assert!(calls.has_room_for(&namespace));
        };
        tokio::select! {
            _ = asking => panic!("nobody has answered"),
            () = others => {}
        }
        drop(under_way);
    }
}
