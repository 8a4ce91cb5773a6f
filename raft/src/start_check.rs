//! Asks the members which cluster they belong to, before a starting node serves any client.
//!
//! - A member's address that names this cluster as replaced is a proof. The node refuses this start and all later ones.
//! - Any other foreign cluster proves nothing, because either side may have the wrong disk. It blocks only this start,
//!   and only if no majority of this node's own cluster answers. The node first serves its peers for a few seconds, or
//!   members that start together would each find the others silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use campanile_model::NodeId;
use campanile_seam as seam;
use futures::future::join_all;

use crate::cluster_id::ClusterId;
use crate::error::StartError;
use crate::identity::Identity;
use crate::network::channel::CallError;
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, HelloResponse};
use crate::types::StoredMembership;

/// How long a start waits for the lookup of a name that has no earlier answer, and of one that has.
const FIRST_LOOKUP_WAIT: Duration = Duration::from_secs(15);
const LOOKUP_WAIT: Duration = Duration::from_millis(100);
/// How long a node that has met another cluster waits for a majority, in heartbeat intervals: about 5 s.
const MAJORITY_WAIT: u32 = 32;

/// The nodes that a starting node knows.
pub struct KnownNodes {
    pub members: BTreeMap<NodeId, String>,
    voters: BTreeSet<NodeId>,
    /// The members whose addresses in the configuration differ from the stored ones.
    moved: BTreeMap<NodeId, String>,
}

/// What the other nodes have said to a starting node.
#[derive(Default)]
struct Answers {
    has_majority: bool,
    other_cluster: Option<StartError>,
}

impl KnownNodes {
    /// The configuration's list counts only until the node has stored a membership.
    pub fn new(stored: &StoredMembership, listed: &BTreeMap<NodeId, String>) -> Self {
        let members: BTreeMap<_, _> = stored.nodes().map(|(id, node)| (NodeId(*id), node.peer.clone())).collect();
        if members.is_empty() {
            return Self { members: listed.clone(), voters: listed.keys().copied().collect(), moved: BTreeMap::new() };
        }
        let mut moved = listed.clone();
        moved.retain(|node, address| members.get(node).is_some_and(|stored| stored != address));
        Self { members, voters: stored.voter_ids().map(NodeId).collect(), moved }
    }

    fn others(&self, identity: &Identity) -> impl Iterator<Item = (NodeId, &str)> {
        let all = self.members.iter().chain(&self.moved).map(|(node, address)| (*node, address.as_str()));
        let own = identity.node();
        all.filter(move |(node, _)| *node != own)
    }

    /// Looks up the other nodes' names, so that a slow name server does not make the checks of the start miss them.
    pub async fn look_up(&self, identity: &Identity) {
        if identity.cluster().is_none() {
            return;
        }
        let hosts = identity.hosts();
        let lookups = self.others(identity).map(|(_, address)| {
            let wait = if hosts.get(address).is_empty() { FIRST_LOOKUP_WAIT } else { LOOKUP_WAIT };
            seam::timeout(wait, hosts.look_up(address))
        });
        join_all(lookups).await;
    }

    /// Waits for a majority, after the check has met another cluster. Returns `refusal` if none answers, even if that
    /// cluster has missed a call since.
    pub async fn wait_for_majority(
        &self,
        identity: &Identity,
        peers: &Peers,
        refusal: StartError,
    ) -> Result<(), StartError> {
        let mut deadline = std::pin::pin!(seam::clock::sleep(peers.timing().beat * MAJORITY_WAIT));
        while !self.greet_all(identity, peers).await?.has_majority {
            tokio::select! {
                biased;
                () = &mut deadline => return Err(refusal),
                () = seam::clock::sleep(peers.timing().beat) => {}
            }
        }
        Ok(())
    }

    /// Fails if a member's address names this cluster as replaced. Returns a refusal that a majority can still lift, if
    /// one has any other cluster.
    pub async fn check_cluster(&self, identity: &Identity, peers: &Peers) -> Result<Option<StartError>, StartError> {
        let answers = self.greet_all(identity, peers).await?;
        Ok(if answers.has_majority { None } else { answers.other_cluster })
    }

    async fn greet_all(&self, identity: &Identity, peers: &Peers) -> Result<Answers, StartError> {
        let Some(ours) = identity.cluster() else { return Ok(Answers::default()) };
        let hellos = self.others(identity).map(|(node, address)| async move {
            let channel = peers.channel(node, address, Traffic::Control);
            (node, channel.call_empty::<HelloResponse>(wire::HELLO, peers.timing().probe_timeout()).await)
        });
        let mut answering = BTreeSet::new();
        // At another address than the stored one, no member can reach this node.
        if !self.moved.contains_key(&identity.node()) {
            answering.insert(identity.node());
        }
        let mut other_cluster = None;
        for (peer, hello) in join_all(hellos).await {
            match hello {
                Err(CallError::Replaced(theirs)) => {
                    return Err(identity.refuse(StartError::Replaced { ours, peer, theirs }).await);
                }
                Ok(HelloResponse { cluster: Some(cluster), empty: false, .. }) if cluster == ours.0 => {
                    answering.insert(peer);
                }
                Ok(HelloResponse { cluster: Some(theirs), empty: false, .. }) => {
                    let ours = ours.to_string();
                    let theirs = ClusterId(theirs).to_string();
                    other_cluster.get_or_insert(StartError::OtherCluster { ours, peer, theirs });
                }
                Ok(_) | Err(_) => {}
            }
        }
        let has_majority = self.voters.intersection(&answering).count() > self.voters.len() / 2;
        Ok(Answers { has_majority, other_cluster })
    }
}
