//! Counts how many voters may fail now, by what each of them reports.

use campanile_model::NodeId;
use campanile_model::api::{ClusterView, Role};

use super::finding::{Finding, note, warning};

/// Every subset of the working voters is tried, so more than this many are not counted.
const MAX_VOTERS: usize = 12;

/// Returns the finding that says how many nodes may fail. `views` are the own views of the members that answer.
pub fn check_tolerance(leader: &ClusterView, views: &[&ClusterView]) -> Finding {
    let voters: Vec<_> = leader.nodes.iter().filter(|node| node.role != Role::Learner).collect();
    let working = voters.iter().filter(|node| node.up && !node.stalled);
    let working = working.filter_map(|node| views.iter().copied().find(|view| view.node == node.id));
    let count = tolerated(&working.take(MAX_VOTERS).collect::<Vec<_>>(), voters.len());
    let text = match count {
        0 => "no node may fail now".to_owned(),
        1 => "1 node may fail now".to_owned(),
        _ => format!("{count} nodes may fail now"),
    };
    match voters.len() {
        2 => warning(None, format!("{text}: a majority needs both voters; add a third")),
        all if count < all.saturating_sub(1) / 2 => {
            warning(None, format!("{text}: not all of the {all} voters are up, reach each other and have a good clock"))
        }
        _ => note(None, text),
    }
}

/// Returns how many of the working voters may fail, whichever they are.
fn tolerated(working: &[&ClusterView], voters: usize) -> usize {
    let stops_cluster = |failed: &u32| {
        let left = working.iter().enumerate().filter(|(index, _)| failed & (1 << index) == 0);
        let left: Vec<&ClusterView> = left.map(|(_, view)| *view).collect();
        !left.iter().any(|candidate| can_lead(candidate, &left, voters))
    };
    let fewest = (0..1_u32 << working.len()).filter(stops_cluster).map(u32::count_ones).min();
    fewest.unwrap_or(0).saturating_sub(1) as usize
}

/// A leader needs a majority of the voters, and its clock must agree with most of those that it reaches.
fn can_lead(candidate: &ClusterView, left: &[&ClusterView], voters: usize) -> bool {
    let linked = left.iter().filter(|other| reaches(candidate, other.node) && reaches(other, candidate.node));
    let good_clocks = linked.clone().filter(|view| has_good_clock(view)).count();
    let linked = linked.count();
    has_good_clock(candidate) && linked > voters / 2 && good_clocks > linked / 2
}

fn reaches(from: &ClusterView, to: NodeId) -> bool {
    from.nodes.iter().any(|node| node.id == to && node.connect_error.is_none() && node.distrust.is_none())
}

fn has_good_clock(view: &ClusterView) -> bool {
    view.warnings.iter().all(|warning| warning.code != "wrong_clock")
}

#[cfg(test)]
mod tests {
    use campanile_model::api::Warning;
    use serde_json::json;

    use super::*;
    use crate::health::Severity;

    /// Checks a healthy cluster of `count` voters, after `change` to their views. Node 1 leads.
    fn check(count: u64, change: impl FnOnce(&mut Vec<ClusterView>)) -> (Severity, String) {
        let member = |id| json!({"id": id, "role": "follower", "api": "", "peer": "", "up": true, "shards": 0});
        let view = |id| {
            let nodes: Vec<_> = (1..=count).map(member).collect();
            json!({"cluster_id": "", "node": id, "leader": 1, "term": 1, "applied": 1, "tzdb": "", "version": "",
                "level": 1, "nodes": nodes, "tasks": 0, "live_runs": 0})
        };
        let mut views: Vec<ClusterView> = (1..=count).map(|id| serde_json::from_value(view(id)).unwrap()).collect();
        change(&mut views);
        let finding = check_tolerance(&views[0], &views.iter().collect::<Vec<_>>());
        (finding.severity, finding.subject())
    }

    #[test]
    fn a_healthy_cluster_tolerates_a_minority() {
        assert_eq!(check(1, |_| {}), (Severity::Note, "no node may fail now".into()));
        assert_eq!(check(2, |_| {}), (Severity::Warning, "no node may fail now".into()));
        assert_eq!(check(3, |_| {}), (Severity::Note, "1 node may fail now".into()));
        assert_eq!(check(5, |_| {}), (Severity::Note, "2 nodes may fail now".into()));
    }

    #[test]
    fn a_lost_node_a_cut_link_and_a_wrong_clock_each_use_up_the_tolerance() {
        let none = (Severity::Warning, "no node may fail now".to_owned());
        let wrong_clock = |views: &mut Vec<ClusterView>| views[2].warnings.push(Warning::new("wrong_clock", ""));
        assert_eq!(check(3, |views| views[0].nodes[2].up = false), none);
        assert_eq!(check(3, |views| views[1].nodes[2].connect_error = Some("refused".into())), none);
        assert_eq!(check(3, wrong_clock), none);
        assert_eq!(check(5, wrong_clock).1, "2 nodes may fail now", "two good clocks outvote it");
        assert_eq!(check(5, |views| views.truncate(4)), (Severity::Warning, "1 node may fail now".into()));
    }
}
