//! The end of a simulation: waits until the nodes agree and nothing is owed.

use std::time::Duration;

use campanile_model::NodeId;

use super::nemesis::Nemesis;
use crate::history::Event;
use crate::workload::recorder::Recorder;

/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until the nodes have one leader, are equally far, and owe nothing. Whether they came to it within the bound.
pub async fn wait(nemesis: &mut Nemesis, nodes: &[NodeId], timeout: Duration, recorder: &Recorder) -> bool {
    let end = recorder.now() + u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
    while recorder.now() < end {
        if has_converged(nemesis, nodes) {
            recorder.record(Event::Converged);
            return true;
        }
        nemesis.wait(POLL_INTERVAL).await;
    }
    false
}

fn has_converged(nemesis: &Nemesis, nodes: &[NodeId]) -> bool {
    let Some(leader) = nemesis.cluster.leader() else { return false };
    let summaries = nemesis.cluster.summaries();
    let Some(members) = summaries.get(&leader).filter(|summary| summary.ready).map(|summary| summary.members.clone())
    else {
        return false;
    };
    let applied = summaries.get(&leader).map_or(0, |summary| summary.applied);
    nodes.iter().filter(|node| members.contains(node)).all(|node| {
        // A busy log moves between two looks at two nodes.
        summaries.get(node).is_some_and(|summary| {
            summary.leader == Some(leader) && summary.applied + 20 >= applied && summary.live_runs == 0
        })
    })
}
