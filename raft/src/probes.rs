//! Regularly does what a failover would need: looks up each member's name, and opens a new connection to it.
//!
//! An open connection hides that the next one would fail, and two followers have none in use. The results are only
//! reported, with one exception: a node stops for good if a member's address says that its cluster was replaced.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::NodeId;
use campanile_seam::{self as seam, Supervisor, clock};
use futures::future::{join, join_all};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::cluster_id::ClusterId;
use crate::config::Timing;
use crate::error::StartError;
use crate::heartbeat::Heartbeats;
use crate::identity::Identity;
use crate::network::channel::{CallError, Channel};
use crate::network::wire::{self, HelloResponse};
use crate::state_machine::Raft;

/// The intervals after a success and after a failure, in heartbeat intervals of the nodes: about 10 s and 0.6 s.
const INTERVAL: u32 = 64;
const RETRY_INTERVAL: u32 = 4;
/// A working name server answers sooner.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);

/// What is wrong with the way to a member.
#[derive(Clone, Debug, Default)]
pub struct ProbeResult {
    /// Why a new connection fails.
    pub connect_error: Option<String>,
    /// Why the lookup of its name fails, or that it is slow.
    pub lookup_error: Option<String>,
}

pub struct Probes {
    identity: Identity,
    raft: Raft,
    heartbeats: Heartbeats,
    timing: Timing,
    supervisor: Supervisor,
    results: Mutex<BTreeMap<NodeId, ProbeResult>>,
}

impl Probes {
    pub fn new(identity: Identity, raft: Raft, heartbeats: Heartbeats, timing: Timing, supervisor: Supervisor) -> Self {
        Self { identity, raft, heartbeats, timing, supervisor, results: Mutex::default() }
    }

    pub fn result(&self, node: NodeId) -> ProbeResult {
        self.results().get(&node).cloned().unwrap_or_default()
    }

    fn results(&self) -> MutexGuard<'_, BTreeMap<NodeId, ProbeResult>> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Probes the current members, and keeps them in the identity file, until the node stops.
    pub async fn run(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        loop {
            let members = self.members();
            self.results().retain(|node, _| members.contains_key(node));
            let others = members.iter().filter(|(node, _)| **node != self.identity.node());
            let probes = others.map(|(node, peer)| join(self.connect_to(*node, peer), self.look_up(*node, peer)));
            let probing = async {
                self.record_members().await;
                join_all(probes).await;
                // There are no other members.
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = self.members_differ_from(&members) => {}
                () = probing => {}
            }
        }
    }

    fn members(&self) -> BTreeMap<NodeId, String> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(id, node)| (NodeId(*id), node.peer.clone())).collect()
    }

    async fn members_differ_from(&self, members: &BTreeMap<NodeId, String>) {
        let mut metrics = self.raft.server_metrics();
        while self.members() == *members {
            if metrics.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn record_members(&self) {
        let members = self.members();
        // openraft has only just started, or the node is in no cluster yet.
        if members.is_empty() {
            return;
        }
        let identity = self.identity.clone();
        match seam::run_blocking(move || identity.record_members(members)).await.flatten() {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                tracing::warn!(%error, "cannot record the members in the identity file; will retry");
            }
            // A disk may report a failed sync just once.
            Err(error) => self.supervisor.raise(format!("identity file: {error}")),
        }
    }

    /// Never returns.
    async fn look_up(&self, node: NodeId, peer: &str) {
        let report = |error: Option<String>| self.results().entry(node).or_default().lookup_error = error;
        loop {
            let mut lookup = std::pin::pin!(self.identity.hosts().look_up(peer));
            let error = match seam::timeout(SLOW_LOOKUP, &mut lookup).await {
                Some(result) => result.err().map(|error| error.to_string()),
                None => {
                    let too_slow = format!("it takes more than {SLOW_LOOKUP:?}");
                    report(Some(too_slow.clone()));
                    Some(lookup.await.map_or_else(|error| error.to_string(), |_| too_slow))
                }
            };
            let interval = if error.is_some() { RETRY_INTERVAL } else { INTERVAL };
            report(error);
            self.record_members().await;
            clock::sleep(self.timing.beat * interval).await;
        }
    }

    /// Never returns.
    async fn connect_to(&self, node: NodeId, peer: &str) {
        // These connections are not counted in the node's metrics.
        let channel =
            Channel::new(self.identity.clone(), Arc::default(), node, peer.to_owned(), self.timing.keep_alive);
        let mut failures = 0_u32;
        loop {
            let error = self.greet(node, &channel).await.err();
            channel.reconnect();
            failures = if error.is_some() { failures.saturating_add(1) } else { 0 };
            // One failure may be a restart. And only the second try learns why a certificate is rejected.
            if failures == 2 {
                tracing::warn!(%node, peer, error, "cannot open a new connection to a member");
            }
            if failures != 1 {
                self.results().entry(node).or_default().connect_error = error;
            }
            for _ in 0..INTERVAL / RETRY_INTERVAL {
                clock::sleep(self.timing.beat * RETRY_INTERVAL).await;
                if failures > 0 || self.heartbeats.is_stalled(node) {
                    break;
                }
            }
        }
    }

    /// Makes one call, and returns why it has not reached a node of this cluster.
    async fn greet(&self, node: NodeId, channel: &Channel) -> Result<(), String> {
        let Some(ours) = self.identity.cluster() else { return Ok(()) };
        let timeout = self.timing.call_timeout().max(self.timing.probe_timeout()) * 2;
        match channel.call_empty::<HelloResponse>(wire::HELLO, timeout).await {
            Ok(hello) => match hello.cluster.map(ClusterId) {
                Some(theirs) if theirs == ours => Ok(()),
                Some(theirs) => Err(format!("the node there belongs to another cluster, {theirs}")),
                None => Err("the node there has an empty data directory".to_owned()),
            },
            Err(CallError::Replaced(theirs)) => {
                let proof = self.identity.refuse(StartError::Replaced { ours, peer: node, theirs }).await;
                self.supervisor.raise(proof.to_string());
                Err(proof.to_string())
            }
            Err(CallError::Unreachable(why)) => Err(why),
            Err(error) => Err(error.to_string()),
        }
    }
}
