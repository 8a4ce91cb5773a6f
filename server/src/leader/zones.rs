//! Records what a node reports about itself in the log, and moves leadership to the preferred zone.

use std::time::Duration;

use campanile_model::{ClusterStep, Command, NodeId, NodeInfo};
use campanile_raft::{Lane, Replica, Role};
use campanile_store::StoreResult;
use tokio::sync::watch;

use crate::leader::leading::while_leading;

/// The intervals, in heartbeat intervals of the nodes.
const CHECK_INTERVAL: u32 = 4;
const RECHECK_INTERVAL: u32 = 40;
const PAUSE_AFTER_TRANSFER: u32 = 120;
/// A node gets the leadership after this many consecutive checks have found it healthy.
const HEALTHY_CHECKS: u32 = 5;
const MAX_LAG: u64 = 1000;
/// A leader with a larger clock skew might hand the leadership back at once.
const MAX_SKEW_MS: f64 = 100.0;

/// Runs until the node stops. `beat` is the interval of the nodes' heartbeats.
pub async fn run(replica: Replica, mut info: watch::Receiver<NodeInfo>, beat: Duration) -> StoreResult<()> {
    loop {
        let current = info.borrow_and_update().clone();
        tokio::select! {
            biased;
            Ok(()) = info.changed() => {}
            result = Box::pin(run_with(&replica, current, beat)) => return result,
        }
    }
}

async fn run_with(replica: &Replica, info: NodeInfo, beat: Duration) -> StoreResult<()> {
    let lead = async {
        match info.preferred_zone.as_ref().filter(|preferred| info.zone.as_ref() != Some(preferred)) {
            Some(zone) => while_leading(replica, || hand_over(replica, zone, beat)).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        Err(error) = record(replica, &info, beat) => Err(error),
        result = lead => result,
    }
}

/// Keeps the log's record of the node equal to what it reports.
async fn record(replica: &Replica, info: &NodeInfo, beat: Duration) -> StoreResult<()> {
    let node = replica.node_id();
    loop {
        let stored = replica.store().view().named::<NodeInfo>("", &node.to_string())?;
        // A node that has just started has not checked yet.
        let problems = info.problems.clone().or_else(|| stored.as_ref()?.problems.clone());
        let info = NodeInfo { problems: problems.filter(|problems| !problems.is_empty()), ..info.clone() };
        let mut is_recorded = stored.as_ref() == Some(&info);
        if !is_recorded && replica.status().leader.is_some() && !replica.is_removed() {
            let step = Box::new(ClusterStep::SetNode { node, info });
            // A full disk must not wait behind the writes that fill it.
            is_recorded = replica.propose(Lane::Outcome, vec![Command::ClusterStep(step)]).await.is_ok();
        }
        // An earlier report may still be on its way to this node's state, so the record is never final.
        replica.clock().sleep(if is_recorded { beat * RECHECK_INTERVAL } else { beat }).await;
    }
}

async fn hand_over(replica: &Replica, zone: &str, beat: Duration) -> StoreResult<()> {
    let mut last = None;
    let mut checks = 0;
    loop {
        replica.clock().sleep(beat * CHECK_INTERVAL).await;
        let found = healthy_voter_in(replica, zone, beat * CHECK_INTERVAL)?;
        checks = if found == last { checks + 1 } else { 1 };
        last = found;
        if let Some(node) = found.filter(|_| checks >= HEALTHY_CHECKS) {
            tracing::info!(%node, zone, "transferring leadership to the preferred zone");
            if let Err(error) = replica.transfer_leader(node).await {
                tracing::warn!(%node, %error, "cannot transfer leadership to the preferred zone");
            }
            replica.clock().sleep(beat * PAUSE_AFTER_TRANSFER).await;
        }
    }
}

/// Returns a voter in the zone that could lead now, and that does not itself prefer another zone.
fn healthy_voter_in(replica: &Replica, zone: &str, max_silence: Duration) -> StoreResult<Option<NodeId>> {
    let view = replica.store().view();
    let peers = replica.peer_statuses();
    for node in replica.status().nodes {
        let is_healthy = node.role == Role::Follower
            && node.last_seen.is_some_and(|silence| silence < max_silence)
            && node.lag.is_some_and(|lag| lag <= MAX_LAG)
            && node.clock_skew_ms.is_some_and(|skew| skew.abs() <= MAX_SKEW_MS)
            && peers.get(&node.id).is_some_and(|peer| !peer.draining);
        let stays =
            |info: NodeInfo| info.zone.as_deref() == Some(zone) && info.preferred_zone.is_none_or(|its| its == zone);
        if is_healthy && view.named("", &node.id.to_string())?.is_some_and(stays) {
            return Ok(Some(node.id));
        }
    }
    Ok(None)
}
