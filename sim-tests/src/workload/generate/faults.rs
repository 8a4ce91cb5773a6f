//! Generates the faults of a plan.

use campanile_model::{Millis, NodeId};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{QUIET_PERCENT, world_seed};
use crate::plan::{Fault, NodeRole, NodeSelector, PlannedFault};
use crate::scenario::faults::GENERATED;
use crate::scenario::{Scenario, Swarm};

/// Generates a sequence of faults. It first picks a random subset of the fault kinds (swarm testing).
pub fn swarm_faults(scenario: &Scenario, swarm: &Swarm, rng: &mut SmallRng) -> Vec<PlannedFault> {
    let nodes = scenario.nodes as usize;
    let fits = |kind: &&str| !SEPARATE_KINDS.contains(kind) && is_enabled(swarm, kind) && is_possible(kind, nodes);
    let kinds: Vec<&str> = GENERATED.into_iter().filter(fits).collect();
    let share = rng.random_range(0.15..0.9);
    let enabled: Vec<&str> = kinds.iter().copied().filter(|_| rng.random_bool(share)).collect();
    let mut faults = Vec::new();
    let mut replaced: usize = 0;
    let busy = scenario.span.0 * (100 - QUIET_PERCENT) / 100;
    let mut at = rng.random_range(0..swarm.every.0 * 2);
    while at < busy && !enabled.is_empty() {
        let name = enabled[rng.random_range(0..enabled.len())];
        let lasts = rng.random_range(200..=swarm.longest.0.max(201));
        // A cluster of three survives one lost disk at a time, and one of five survives two. The plan never exceeds
        // that number in total.
        let costly = matches!(name, "wipe_disk" | "bit_flip" | "add_node");
        if !costly || replaced < minority(nodes) {
            replaced += usize::from(costly);
            faults.push(PlannedFault {
                at: Millis(at),
                duration: Some(Millis(lasts)),
                fault: fault(name, scenario, rng),
            });
        }
        at += rng.random_range(1..swarm.every.0 * 2);
    }
    faults
}

/// Returns how many of `nodes` nodes can fail while a majority remains.
pub fn minority(nodes: usize) -> usize {
    nodes.saturating_sub(1) / 2
}

/// Returns whether this fault applies to a cluster of this size, and the cluster can recover from it.
fn is_possible(kind: &str, nodes: usize) -> bool {
    match kind {
        // A single node cannot be partitioned.
        "partition" | "one_way" => nodes > 1,
        // Data with no other replica would be lost permanently.
        "wipe_disk" | "bit_flip" => minority(nodes) > 0,
        _ => true,
    }
}

pub fn is_enabled(swarm: &Swarm, kind: &str) -> bool {
    swarm.kinds.is_empty() || swarm.kinds.iter().any(|listed| listed == kind)
}

/// Fault kinds with their own random streams, so that disabling one changes nothing else in a seed's plan.
const SEPARATE_KINDS: [&str; 9] = [
    UPGRADE,
    FLAKY_RECEIVER,
    LOSE_NODE,
    ASYMMETRIC[0],
    ASYMMETRIC[1],
    ASYMMETRIC[2],
    ASYMMETRIC[3],
    REMOVE_NODE,
    PANIC,
];
/// Faults that leave a node connected in one direction only.
pub const ASYMMETRIC: [&str; 4] = ["inbound_cut", "outbound_cut", "peer_port_closed", "wrong_address"];
pub const REMOVE_NODE: &str = "remove_node";
pub const UPGRADE: &str = "rolling_upgrade";
pub const FLAKY_RECEIVER: &str = "receiver_flaky";
pub const LOSE_NODE: &str = "lose_node";
pub const PANIC: &str = "panic";

/// Returns a named random stream for a seed's world. It is the same for all variants of the seed.
pub fn world_stream(seed: u64, name: [u8; 8]) -> SmallRng {
    variant_stream(world_seed(seed), name)
}

/// Returns a named random stream for requests. It differs between variants of a seed.
pub fn variant_stream(seed: u64, name: [u8; 8]) -> SmallRng {
    SmallRng::seed_from_u64(seed ^ u64::from_be_bytes(name))
}

/// Generates a rolling upgrade for one seed in five.
pub fn upgrade(scenario: &Scenario, swarm: &Swarm, seed: u64) -> Option<PlannedFault> {
    let mut rng = world_stream(seed, *b"upgrade!");
    if !is_enabled(swarm, UPGRADE) || !rng.random_bool(0.2) {
        return None;
    }
    let at = Millis(rng.random_range(0..scenario.span.0 * (100 - QUIET_PERCENT) / 100));
    let lasts = Some(Millis(rng.random_range(200..=swarm.longest.0.max(201))));
    Some(PlannedFault {
        at,
        duration: lasts,
        fault: Fault::RollingUpgrade { every: Millis(rng.random_range(500..4000)), back: rng.random_bool(0.4) },
    })
}

/// Makes the receiver fail at random throughout the scenario, at a rate that depends on the seed.
pub fn flaky_receiver(swarm: &Swarm, seed: u64) -> Option<PlannedFault> {
    let per_mille = world_stream(seed, *b"moods---").random_range(0..60);
    let fault = Fault::ReceiverFlaky { per_mille };
    (per_mille > 0 && is_enabled(swarm, FLAKY_RECEIVER)).then_some(PlannedFault {
        at: Millis(0),
        duration: None,
        fault,
    })
}

/// For two seeds in five, generates up to three faults in which a node is unreachable, or cannot reach the others.
pub fn asymmetric_cuts(scenario: &Scenario, swarm: &Swarm, seed: u64) -> Vec<PlannedFault> {
    let mut rng = world_stream(seed, *b"halves--");
    if !rng.random_bool(0.4) {
        return Vec::new();
    }
    let busy = scenario.span.0 * (100 - QUIET_PERCENT) / 100;
    let generated = (0..rng.random_range(1..=3)).map(|_| {
        let name = ASYMMETRIC[rng.random_range(0..ASYMMETRIC.len())];
        // A half-connected leader does more harm than any other half-connected node.
        let node = NodeSelector::Role(if rng.random_bool(0.7) { NodeRole::Leader } else { NodeRole::Any });
        let fault = match name {
            "inbound_cut" => Fault::InboundCut { node },
            "outbound_cut" => Fault::OutboundCut { node },
            "peer_port_closed" => Fault::PeerPortClosed { node },
            _ => Fault::WrongAddress { node },
        };
        let at = Millis(rng.random_range(0..busy.max(1)));
        // Long enough to show whether the other nodes proceed without this one.
        let lasts = Some(Millis(rng.random_range(2000..=swarm.longest.0.max(2001) + 5000)));
        PlannedFault { at, duration: lasts, fault }
    });
    generated.filter(|planned| is_enabled(swarm, planned.fault.name())).collect()
}

/// For one seed in four, generates one or two component panics.
pub fn panics(scenario: &Scenario, swarm: &Swarm, seed: u64) -> Vec<PlannedFault> {
    let mut rng = world_stream(seed, *b"panics--");
    if !rng.random_bool(0.25) || !is_enabled(swarm, PANIC) {
        return Vec::new();
    }
    let busy = scenario.span.0 * (100 - QUIET_PERCENT) / 100;
    let generated = (0..rng.random_range(1..=2)).map(|_| {
        let node = NodeSelector::Role(if rng.random_bool(0.5) { NodeRole::Leader } else { NodeRole::Any });
        let at = Millis(rng.random_range(0..busy.max(1)));
        let lasts = Some(Millis(3000));
        PlannedFault { at, duration: lasts, fault: Fault::Panic { node, part: None } }
    });
    generated.collect()
}

/// Returns whether a seed has repeated membership changes (one seed in four).
fn has_membership_changes(seed: u64) -> bool {
    world_stream(seed, *b"changes-").random_bool(0.25)
}

/// Generates node additions and removals, regardless of which nodes are cut off or down. The cluster may shrink to one
/// node; it rejects the removal of the last.
pub fn membership_changes(scenario: &Scenario, swarm: &Swarm, faults: &[PlannedFault], seed: u64) -> Vec<PlannedFault> {
    // When disks or nodes are lost, the remaining nodes may all be needed for a majority.
    let conflicts = faults.iter().any(|planned| planned.fault.changes_members() || planned.fault.name() == LOSE_NODE);
    if conflicts || !has_membership_changes(seed) {
        return Vec::new();
    }
    let mut rng = world_stream(seed, *b"members-");
    let busy = scenario.span.0 * (100 - QUIET_PERCENT) / 100;
    // Some seeds grow, others shrink.
    let grows = rng.random_range(0.1..0.8);
    let generated = (0..rng.random_range(2..=6)).map(|_| {
        let at = Millis(rng.random_range(0..busy.max(1)));
        let role = [NodeRole::Leader, NodeRole::Follower, NodeRole::Any][rng.random_range(0..3)];
        let remove = Fault::RemoveNode { node: NodeSelector::Role(role) };
        let fault = if rng.random_bool(grows) { Fault::AddNode } else { remove };
        PlannedFault { at, duration: Some(Millis(1000)), fault }
    });
    generated.filter(|planned| is_enabled(swarm, planned.fault.name())).collect()
}

/// Generates a minority of nodes that stay down after the faults end. They are lost in the final quiet period, so that
/// every node takes part in the other faults.
pub fn node_losses(scenario: &Scenario, swarm: &Swarm, faults: &[PlannedFault], seed: u64) -> Vec<PlannedFault> {
    // When membership changes or the scenario itself loses nodes, the rest may be needed for a majority.
    let conflicts = faults.iter().any(|planned| planned.fault.changes_members() || planned.fault.name() == LOSE_NODE);
    if conflicts || has_membership_changes(seed) || !is_enabled(swarm, LOSE_NODE) {
        return Vec::new();
    }
    let mut rng = world_stream(seed, *b"lost----");
    let mut nodes: Vec<NodeId> = (1..=u64::from(scenario.nodes)).map(NodeId).collect();
    nodes.shuffle(&mut rng);
    nodes.truncate(rng.random_range(0..=minority(nodes.len())));
    let quiet = scenario.span.0 * (100 - QUIET_PERCENT) / 100..scenario.span.0;
    let lost = |node| PlannedFault {
        at: Millis(rng.random_range(quiet.clone())),
        duration: None,
        fault: Fault::LoseNode { node: NodeSelector::Node(node) },
    };
    nodes.into_iter().map(lost).collect()
}

fn fault(name: &str, scenario: &Scenario, rng: &mut SmallRng) -> Fault {
    let nodes: Vec<NodeSelector> = (1..=u64::from(scenario.nodes)).map(NodeId).map(NodeSelector::Node).collect();
    let node = match rng.random_range(0..3) {
        0 => NodeSelector::Role(NodeRole::Leader),
        1 => NodeSelector::Role(NodeRole::Follower),
        _ => NodeSelector::Role(NodeRole::Any),
    };
    // Picks a subset of the nodes that is neither empty nor complete.
    let subset = |rng: &mut SmallRng| -> Vec<NodeSelector> {
        let mut side: Vec<NodeSelector> = nodes.iter().copied().filter(|_| rng.random_bool(0.5)).collect();
        if side.is_empty() {
            side.push(nodes[0]);
        } else if side.len() == nodes.len() {
            side.pop();
        }
        side
    };
    let one_way = |rng: &mut SmallRng| {
        let from = subset(rng);
        let mut to = subset(rng);
        to.retain(|node| !from.contains(node));
        if to.is_empty() {
            to = nodes.iter().copied().filter(|node| !from.contains(node)).collect();
        }
        Fault::OneWay { from, to }
    };
    let every = Millis(rng.random_range(500..4000));
    match name {
        "partition" => Fault::Partition { side: subset(rng) },
        "one_way" => one_way(rng),
        "isolate" => Fault::Isolate { node },
        "leader_in_minority" => Fault::LeaderInMinority,
        "leader_in_majority" => Fault::LeaderInMajority,
        "flap" => Fault::Flap { node, every },
        "swizzle" => Fault::Swizzle { every },
        "loss" => Fault::Loss { per_mille: rng.random_range(1..300) },
        "delay" => Fault::Delay { min: Millis(1), max: Millis(rng.random_range(5..300)) },
        "replay" => Fault::Replay { per_mille: rng.random_range(1..300) },
        "clog" => Fault::Clog { node },
        "kill" => Fault::Kill { node },
        "power_cut" => Fault::PowerCut { node },
        "power_cut_all" => Fault::PowerCutAll,
        "rolling_restart" => Fault::RollingRestart { every },
        "restart_storm" => Fault::RestartStorm { node, every },
        "pause" => Fault::Pause { node },
        "terminate" => Fault::Terminate { node },
        "slow_disk" => Fault::SlowDisk { node, sync: Millis(rng.random_range(5..400)) },
        "fail_sync" => Fault::FailSync { node },
        "disk_errors" => Fault::DiskErrors { node },
        "disk_full" => Fault::DiskFull { node },
        "bit_flip" => Fault::BitFlip { node },
        "wipe_disk" => Fault::WipeDisk { node },
        "clock_jump" => Fault::ClockJump { node, by_ms: nonzero(rng.random_range(-3000..3000)) },
        "clock_drift" => Fault::ClockDrift { node, ppm: nonzero(rng.random_range(-20_000..20_000)) },
        "clock_freeze" => Fault::ClockFreeze { node },
        "add_node" => Fault::AddNode,
        "transfer_leader" => Fault::TransferLeader,
        "receiver_hangs" => Fault::ReceiverHangs,
        "receiver_answers" => Fault::ReceiverAnswers { status: [500, 503, 429, 404][rng.random_range(0..4)] },
        "receiver_slow" => Fault::ReceiverSlow { by: Millis(rng.random_range(100..5000)) },
        _ => Fault::ReceiverGone,
    }
}

/// Replaces 0 with 1, because a clock error of zero is no fault.
fn nonzero<T: Default + PartialEq + From<u8>>(by: T) -> T {
    if by == T::default() { T::from(1) } else { by }
}

/// Returns how far a leader's clock may be off under these faults, in a cluster of `nodes` nodes.
///
/// A leader stamps entries while its clock is within 500 ms of the median of the reachable nodes, and has not jumped by
/// more than 500 ms since the comparison. Both limits bound a single wrong clock, but several wrong clocks can outvote
/// the correct ones. A single node has nothing to compare with: after it notices a jump, it trusts the new time.
pub fn clock_error_ms(faults: &[PlannedFault], nodes: u32) -> i64 {
    let clock_faults: Vec<&PlannedFault> = faults
        .iter()
        .filter(|planned| {
            matches!(planned.fault, Fault::ClockJump { .. } | Fault::ClockDrift { .. } | Fault::ClockFreeze { .. })
        })
        .collect();
    let end = |planned: &PlannedFault| planned.duration.map_or(u64::MAX, |lasts| planned.at.0.saturating_add(lasts.0));
    // Comparisons made under one fault may still count in the seconds after it.
    let aftermath_ms = 2000;
    let overlap = clock_faults.iter().enumerate().any(|(i, first)| {
        clock_faults[i + 1..].iter().any(|other| {
            first.at.0 <= end(other).saturating_add(aftermath_ms)
                && other.at.0 <= end(first).saturating_add(aftermath_ms)
        })
    });
    let removals = faults.iter().filter(|planned| matches!(planned.fault, Fault::RemoveNode { .. })).count();
    let may_be_alone = nodes as usize <= 1 + removals;
    match clock_faults.len() {
        0 => 0,
        _ if may_be_alone => 4000.max(agreed_error_ms(&clock_faults, 1)),
        _ if overlap => 4000.max(agreed_error_ms(&clock_faults, nodes.div_ceil(2) as usize)),
        _ => 1100,
    }
}

/// Returns how wrong `count` clocks can be at one time, with the difference that nodes tolerate between them.
fn agreed_error_ms(faults: &[&PlannedFault], count: usize) -> i64 {
    let at_start_of = |first: &&PlannedFault| {
        let is_active =
            |it: &&&PlannedFault| it.at <= first.at && it.duration.is_none_or(|lasts| first.at.0 <= it.at.0 + lasts.0);
        let jump =
            |it: &&PlannedFault| if let Fault::ClockJump { by_ms, .. } = it.fault { by_ms.saturating_abs() } else { 0 };
        let mut jumps: Vec<i64> = faults.iter().filter(is_active).map(jump).collect();
        jumps.sort_unstable();
        jumps.iter().rev().nth(count - 1).copied()
    };
    faults.iter().filter_map(at_start_of).max().map_or(0, |error| error.saturating_add(500))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jump(at: u64, lasts: u64) -> PlannedFault {
        let fault = Fault::ClockJump { node: NodeSelector::Role(NodeRole::Any), by_ms: 2500 };
        PlannedFault { at: Millis(at), duration: Some(Millis(lasts)), fault }
    }

    #[test]
    fn one_wrong_clock_is_outvoted_unless_the_node_is_alone() {
        assert_eq!(clock_error_ms(&[], 1), 0);
        assert_eq!(clock_error_ms(&[jump(0, 1000)], 3), 1100);
        assert_eq!(clock_error_ms(&[jump(0, 1000), jump(3000, 1000)], 3), 4000);
        assert_eq!(clock_error_ms(&[jump(0, 1000), jump(3001, 1000)], 3), 1100);
        assert_eq!(clock_error_ms(&[jump(0, 1000)], 1), 4000);
        let fault = Fault::ClockJump { node: NodeSelector::Role(NodeRole::Any), by_ms: 60_000 };
        let minute = PlannedFault { fault, ..jump(0, 1000) };
        assert_eq!(clock_error_ms(&[minute.clone(), jump(0, 1000)], 3), 4000);
        assert_eq!(clock_error_ms(&[minute.clone(), minute], 3), 60_500, "a majority is believed");
        let fault = Fault::RemoveNode { node: NodeSelector::Role(NodeRole::Any) };
        let removal = PlannedFault { at: Millis(0), duration: None, fault };
        assert_eq!(clock_error_ms(&[jump(0, 1000), removal.clone()], 2), 4000);
        assert_eq!(clock_error_ms(&[jump(0, 1000), removal], 3), 1100);
    }
}
