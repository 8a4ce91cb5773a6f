//! Waits for the simulated cluster to converge: the nodes agree, and no run is live.

use std::time::Duration;

use campanile_model::NodeId;

use super::nemesis::Nemesis;
use crate::history::Event;
use crate::workload::recorder::Recorder;

/// The interval between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until the members among `nodes` have the same leader, have caught up and have no live runs. Returns `false` on
/// timeout.
pub async fn wait(nemesis: &mut Nemesis, nodes: &[NodeId], timeout: Duration, recorder: &Recorder) -> bool {
    let end = recorder.now() + u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
    // In a slow world a schedule's next run begins before the last has ended. There, the runs must end that were created
    // until the nodes agreed.
    let mut created_until = nemesis.cluster.world.is_default().then_some(u64::MAX);
    while recorder.now() < end {
        if created_until.is_none() && has_converged(nemesis, nodes, 0) {
            created_until = nemesis.cluster.summaries().values().map(|summary| summary.applied).max();
        }
        if created_until.is_some_and(|index| has_converged(nemesis, nodes, index)) {
            recorder.record(Event::Converged);
            return true;
        }
        nemesis.wait(POLL_INTERVAL).await;
    }
    false
}

fn has_converged(nemesis: &Nemesis, nodes: &[NodeId], created_until: u64) -> bool {
    let Some(leader) = nemesis.cluster.leader() else { return false };
    let summaries = nemesis.cluster.summaries();
    let Some(members) = summaries.get(&leader).filter(|summary| summary.ready).map(|summary| summary.members.clone())
    else {
        return false;
    };
    let applied = summaries.get(&leader).map_or(0, |summary| summary.applied);
    nodes.iter().filter(|node| members.contains(node)).all(|node| {
        // Allow a small lag, because a busy log advances between the polls of two nodes.
        summaries.get(node).is_some_and(|summary| {
            summary.leader == Some(leader)
                && summary.applied + 20 >= applied
                && summary.oldest_run.is_none_or(|index| index > created_until)
        })
    })
}
