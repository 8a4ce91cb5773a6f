//! Turns some seeds into deep ones. A seed with every feature spends too little time on each to reach its rare states.
//!
//! - An *order seed* runs only the recovery and function workloads, under the seed's usual faults.
//! - A *graph seed* runs only generated workflows and machines.
//! - A *repair seed* repairs the only follower that has acknowledged writes, from the follower that lacks them, while the
//!   leader stays down. A repair that drops the log then loses those writes.

use campanile_model::Millis;
use rand::RngExt;

use super::{faults, world_seed};
use crate::plan::{Fault, NodeRole, NodeSelector, PlannedFault};
use crate::scenario::{Scenario, Workload};

/// A repair seed begins its faults again after this time.
const REPAIR_PERIOD: Millis = Millis::from_secs(25);

/// Makes the scenario deep if the seed is. A repair needs three nodes, so it needs `may_resize` for another number.
pub fn apply(scenario: &mut Scenario, may_resize: bool, seed: u64) {
    // This factor spreads the seeds evenly, and puts every kind among the first 16.
    let position = (world_seed(seed) * 13 + 85) % 100;
    if position >= u64::from(std::mem::take(&mut scenario.workload.random_deep)) {
        return;
    }
    scenario.workload = match position % 5 {
        4 if may_resize || scenario.nodes == 3 => {
            scenario.nodes = 3;
            scenario.swarm = None;
            scenario.faults = repairs(scenario.span, seed);
            return;
        }
        3 => Workload { random_workflows: 100, random_machines: 100, deep: true, ..Workload::default() },
        _ => Workload { random_recovery: 100, random_functions: 100, deep: true, ..Workload::default() },
    };
    // Its seconds cost twice as much as those of other seeds.
    scenario.span = Millis(scenario.span.0 / 2);
    scenario.final_phase = false;
}

fn repairs(span: Millis, seed: u64) -> Vec<PlannedFault> {
    let mut rng = faults::world_stream(seed, *b"repairs-");
    let leader = NodeSelector::Role(NodeRole::Leader);
    let follower = NodeSelector::Role(NodeRole::Follower);
    let rounds = (0..span.0 / REPAIR_PERIOD.0).flat_map(|round| {
        let begin = round * REPAIR_PERIOD.0 + rng.random_range(3000..6000);
        let lag = rng.random_range(2000..4000);
        let fault =
            |after, lasts, fault| PlannedFault { at: Millis(begin + after), duration: Some(Millis(lasts)), fault };
        [
            fault(0, lag + 500, Fault::Kill { node: follower }),
            // The first follower is down, so this selects the other.
            fault(lag, 2000, Fault::RepairState { node: follower }),
            fault(lag + 1, 10_000, Fault::PowerCut { node: leader }),
        ]
    });
    rounds.collect()
}

#[cfg(test)]
mod tests {
    use crate::scenario;
    use crate::workload::generate::resolve_scenario;

    #[test]
    fn the_first_seeds_of_the_default_scenario_have_every_kind() {
        let full = scenario::read_str(scenario::DEFAULT, "default".as_ref()).unwrap();
        let seeds = |is_kind: fn(&scenario::Scenario) -> bool| -> Vec<u64> {
            (1..=16).filter(|seed| is_kind(&resolve_scenario(&full, *seed))).collect()
        };
        assert_eq!(seeds(|it| it.workload.deep && it.workload.random_recovery == 100), [2, 9, 10]);
        assert_eq!(seeds(|it| it.workload.deep && it.workload.random_workflows == 100), [11]);
        assert_eq!(seeds(|it| it.workload.rules), [4, 5, 13, 14]);
        assert_eq!(seeds(|it| it.faults.iter().any(|planned| planned.fault.name() == "repair_state")), [3]);
    }

    #[test]
    fn a_scenario_that_does_not_ask_has_no_deep_seeds() {
        let mut own = scenario::read_str(scenario::DEFAULT, "default".as_ref()).unwrap();
        own.workload.random_deep = 0;
        own.workload.random_rules = 0;
        assert!((0..100).map(|seed| resolve_scenario(&own, seed)).all(|it| !it.workload.deep && it.faults.is_empty()));
    }
}
