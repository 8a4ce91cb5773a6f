//! Decides which faults can be injected into real processes on this machine, and counts the omitted ones with their
//! reasons.

use std::collections::BTreeMap;

use campanile_model::Millis;

use crate::history::OmittedFault;
use crate::plan::Plan;
use crate::scenario::{Scenario, faults};

/// Faults that need a network namespace for each node.
pub const NEED_NETWORK: [&str; 7] =
    ["partition", "one_way", "isolate", "leader_in_minority", "leader_in_majority", "flap", "swizzle"];
/// Faults that need a separate disk for each node.
pub const NEED_DISKS: [&str; 1] = ["disk_full"];
/// Faults that work on every machine.
const ALWAYS_SUPPORTED: [&str; 14] = [
    "kill",
    "power_cut",
    "power_cut_all",
    "rolling_restart",
    "restart_storm",
    "pause",
    "terminate",
    "lose_node",
    "transfer_leader",
    "receiver_hangs",
    "receiver_answers",
    "receiver_slow",
    "receiver_gone",
    "receiver_flaky",
];

/// Returns the fault kinds that a scenario may use, explicit or generated.
pub fn fault_kinds(scenario: &Scenario) -> Vec<String> {
    let explicit = scenario.faults.iter().map(|planned| planned.fault.name().to_owned());
    explicit.chain(swarm_kinds(scenario)).collect()
}

/// Returns the fault kinds that the scenario's swarm may generate.
fn swarm_kinds(scenario: &Scenario) -> Vec<String> {
    match &scenario.swarm {
        None => Vec::new(),
        Some(swarm) if swarm.kinds.is_empty() => faults::GENERATED.iter().map(|kind| (*kind).to_owned()).collect(),
        Some(swarm) => swarm.kinds.clone(),
    }
}

pub struct Capabilities {
    /// The reason why network faults are unavailable, if they are.
    no_network: Option<String>,
    no_disks: Option<String>,
    /// The number of omitted faults, by kind and reason.
    omitted: BTreeMap<(String, String), u64>,
}

impl Capabilities {
    /// The arguments say why network faults and disk faults are unavailable, if they are.
    pub fn new(no_network: Option<&str>, no_disks: Option<&str>) -> Self {
        Self {
            no_network: no_network.map(str::to_owned),
            no_disks: no_disks.map(str::to_owned),
            omitted: BTreeMap::new(),
        }
    }

    /// Returns the reason why a fault kind cannot be injected here, or `None` if it can.
    fn unsupported_reason(&self, kind: &str) -> Option<String> {
        if ALWAYS_SUPPORTED.contains(&kind) {
            return None;
        }
        if NEED_NETWORK.contains(&kind) {
            return self.no_network.clone();
        }
        if NEED_DISKS.contains(&kind) {
            return self.no_disks.clone();
        }
        let why = match faults::by_name(kind).map(|kind| kind.group) {
            Some("network") if kind.ends_with("_lookups") => "real processes have addresses, and no host names",
            Some("network") => "a link between real processes can only be cut completely",
            Some("disk") if kind != "wipe_disk" => "a real disk cannot be made to fail",
            Some("process") if kind == "rolling_upgrade" => "all real processes run the same build",
            Some("process") if kind == "panic" => "a real build cannot be made to panic",
            Some("clock") => "real processes share the clock of this machine",
            Some("disk" | "membership") => "the membership of a cluster of real processes is fixed",
            _ => "not implemented for real processes",
        };
        Some(why.to_owned())
    }

    /// Restricts the swarm to supported fault kinds, so that a seed still generates faults at the intended rate.
    pub fn restrict(&mut self, scenario: &mut Scenario) {
        if !scenario.world.is_default() {
            self.record_omitted("world", "not implemented for real processes".into());
        }
        let kinds = swarm_kinds(scenario);
        let Some(swarm) = &mut scenario.swarm else { return };
        swarm.kinds = Vec::new();
        for kind in kinds {
            match self.unsupported_reason(&kind) {
                None => swarm.kinds.push(kind),
                Some(why) => {
                    self.omitted.entry((kind, why)).or_default();
                }
            }
        }
        if swarm.kinds.is_empty() {
            scenario.swarm = None;
        }
    }

    /// Removes unsupported faults from the plan, and anything that begins after `span`.
    pub fn prune(&mut self, plan: &mut Plan, span: Millis) {
        let late = || format!("it begins after the span of {span}");
        plan.faults.retain(|planned| {
            let kind = planned.fault.name();
            let why = if planned.at < span { self.unsupported_reason(kind) } else { Some(late()) };
            let is_supported = why.is_none();
            if let Some(why) = why {
                self.record_omitted(kind, why);
            } else if matches!(kind, "power_cut" | "power_cut_all") {
                self.record_omitted(kind, "injected as a kill: the kernel keeps the unsynced writes".into());
            }
            is_supported
        });
        plan.operations.retain(|operation| {
            let in_time = operation.at < span;
            if !in_time {
                self.record_omitted("operation", late());
            }
            in_time
        });
    }

    /// Counts a planned fault that was not injected as requested.
    pub fn record_omitted(&mut self, kind: &str, why: String) {
        *self.omitted.entry((kind.to_owned(), why)).or_default() += 1;
    }

    pub fn into_omitted(self) -> Vec<OmittedFault> {
        self.omitted.into_iter().map(|((fault, why), count)| OmittedFault { fault, count, why }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Fault, NodeRole, NodeSelector, PlannedFault, PlannedOperation};
    use crate::scenario::Swarm;

    fn capabilities(no_network: Option<&str>) -> Capabilities {
        let no_network = no_network.map(str::to_owned);
        Capabilities { no_network, no_disks: None, omitted: BTreeMap::new() }
    }

    #[test]
    fn every_fault_kind_is_supported_or_has_a_specific_reason() {
        let supported = capabilities(None);
        for kind in faults::KINDS {
            let is_supported = ALWAYS_SUPPORTED
                .iter()
                .chain(&NEED_NETWORK)
                .chain(&NEED_DISKS)
                .any(|is_supported| *is_supported == kind.name);
            let reason = supported.unsupported_reason(kind.name);
            assert_eq!(is_supported, reason.is_none(), "{}: {reason:?}", kind.name);
            assert!(reason.is_none_or(|why| !why.contains("not implemented")), "{}", kind.name);
        }
    }

    #[test]
    fn the_swarm_is_restricted_to_supported_kinds() {
        let kinds = ["kill", "isolate", "clock_jump"].map(str::to_owned).to_vec();
        let swarm = Some(Swarm { kinds, ..Swarm::default() });
        let mut scenario = Scenario { swarm, ..Scenario::default() };
        let mut supported = capabilities(None);
        supported.restrict(&mut scenario);
        assert_eq!(scenario.swarm.as_ref().unwrap().kinds, ["kill", "isolate"]);
        assert_eq!(supported.into_omitted().len(), 1);
        let mut without_network = capabilities(Some("not root"));
        without_network.restrict(&mut scenario);
        assert_eq!(scenario.swarm.as_ref().unwrap().kinds, ["kill"]);
        let omitted = OmittedFault { fault: "isolate".into(), count: 0, why: "not root".into() };
        assert_eq!(without_network.into_omitted(), [omitted]);
        scenario.swarm.as_mut().unwrap().kinds = vec!["clock_freeze".into()];
        capabilities(None).restrict(&mut scenario);
        assert_eq!(scenario.swarm, None);
    }

    #[test]
    fn unsupported_faults_are_removed_from_the_plan_and_counted() {
        let node = NodeSelector::Role(NodeRole::Leader);
        let at = |seconds, fault| PlannedFault { at: Millis::from_secs(seconds), duration: None, fault };
        let faults = vec![
            at(1, Fault::Kill { node }),
            at(2, Fault::ClockFreeze { node }),
            at(3, Fault::ClockFreeze { node }),
            at(4, Fault::PowerCut { node }),
            at(30, Fault::Kill { node }),
        ];
        let action = crate::history::Action::Get { name: "a".into() };
        let operation = PlannedOperation { at: Millis::from_secs(30), client: 1, node: 0, action };
        let mut plan = Plan { faults, operations: vec![operation], ..Plan::default() };
        let mut supported = capabilities(None);
        supported.prune(&mut plan, Millis::from_secs(20));
        let remaining: Vec<&str> = plan.faults.iter().map(|planned| planned.fault.name()).collect();
        assert_eq!((remaining, plan.operations.len()), (vec!["kill", "power_cut"], 0));
        let counts: Vec<(String, u64)> =
            supported.into_omitted().into_iter().map(|omitted| (omitted.fault, omitted.count)).collect();
        let expected = [("clock_freeze", 2), ("kill", 1), ("operation", 1), ("power_cut", 1)];
        assert_eq!(counts, expected.map(|(fault, count)| (fault.to_owned(), count)));
    }
}
