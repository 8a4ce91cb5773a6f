//! How many shards each node gets: as many as it offers to take beside the others, and fewer while it does not keep up.
//!
//! Shards move only when it helps. Those of a node that goes, or comes, move at once. A share that changes in any other way
//! counts only once a node has clearly more than its due, or clearly less; and one that does not keep up is relieved of a quarter at a time,
//! if it has been so for a while and others have not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use campanile_model::{NodeId, ShardId, ShardTable};
use campanile_raft::Capacity;
use campanile_seam::sometimes;

/// A node that has not kept up for so long is relieved of a quarter of its share.
const SHED_AFTER: Duration = Duration::from_secs(5);
/// One that has kept up for so long gets a quarter back.
const RESTORE_AFTER: Duration = Duration::from_secs(60);
/// All of its share.
const FULL_QUARTERS: u8 = 4;
const SHARDS: usize = ShardId::COUNT as usize;
/// A node has clearly more than its due, or less, if it differs by this part of it.
const TOLERANCE_DIVISOR: usize = 8;

/// What each node takes beside the others.
pub type Weights = BTreeMap<NodeId, u64>;

/// Who is relieved of how much. The leader's own view: under the next one all begin anew.
#[derive(Default)]
pub struct LoadShedding(BTreeMap<NodeId, NodeLoad>);

struct NodeLoad {
    quarters: u8,
    overloaded: bool,
    /// Since when it has been so, or its share was changed last.
    since: Instant,
}

impl LoadShedding {
    /// The shares of these nodes, by what they have offered last. Where all offer nothing, all take the same.
    pub fn weights(&mut self, capacities: &BTreeMap<NodeId, Capacity>, now: Instant) -> Weights {
        self.0.retain(|node, _| capacities.contains_key(node));
        for (node, capacity) in capacities {
            let new = || NodeLoad { quarters: FULL_QUARTERS, overloaded: capacity.overloaded, since: now };
            let load = self.0.entry(*node).or_insert_with(new);
            if load.overloaded != capacity.overloaded {
                (load.overloaded, load.since) = (capacity.overloaded, now);
            }
        }
        self.adjust(capacities, now);
        let weight =
            |(node, load): (&NodeId, &NodeLoad)| (*node, u64::from(capacities[node].weight) * u64::from(load.quarters));
        let weights: Weights = self.0.iter().map(weight).collect();
        let all_zero = weights.values().all(|weight| *weight == 0);
        if all_zero { weights.keys().map(|node| (*node, 1)).collect() } else { weights }
    }

    /// Changes the share of one node at most.
    fn adjust(&mut self, capacities: &BTreeMap<NodeId, Capacity>, now: Instant) {
        let any_keeps_up = capacities.values().any(|capacity| !capacity.overloaded && capacity.weight > 0);
        let to_adjust = self.0.values_mut().find(|load| {
            let lasted = now.saturating_duration_since(load.since);
            match load.overloaded {
                true => any_keeps_up && load.quarters > 1 && lasted >= SHED_AFTER,
                false => load.quarters < FULL_QUARTERS && lasted >= RESTORE_AFTER,
            }
        });
        if let Some(load) = to_adjust {
            sometimes!(LoadShed, load.overloaded);
            load.quarters = if load.overloaded { load.quarters - 1 } else { load.quarters + 1 };
            load.since = now;
        }
    }
}

/// How many of so many shards each gets: by largest remainder, the first in order where two are the same.
fn target_counts(weights: &Weights, shards: usize) -> BTreeMap<NodeId, usize> {
    let (count, sum) = (shards as u64, weights.values().sum::<u64>().max(1));
    let mut targets: BTreeMap<NodeId, usize> =
        weights.iter().map(|(node, weight)| (*node, (count * weight / sum) as usize)).collect();
    let mut remainders: Vec<(u64, NodeId)> =
        weights.iter().filter(|(_, weight)| **weight > 0).map(|(node, weight)| (count * weight % sum, *node)).collect();
    remainders.sort_by_key(|(remainder, node)| (std::cmp::Reverse(*remainder), *node));
    let left = shards.saturating_sub(targets.values().sum());
    for (_, node) in remainders.into_iter().take(left) {
        *targets.entry(node).or_default() += 1;
    }
    targets
}

/// How many shards each owns.
fn owned_counts(table: &ShardTable) -> BTreeMap<NodeId, usize> {
    let mut owned: BTreeMap<NodeId, usize> = BTreeMap::new();
    for shard in &table.shards {
        *owned.entry(shard.owner).or_default() += 1;
    }
    owned
}

/// Whether somebody has clearly more than its due, or clearly less.
pub fn is_uneven(table: &ShardTable, weights: &Weights) -> bool {
    let owned = owned_counts(table);
    let count_of = |node| owned.get(node).copied().unwrap_or_default();
    target_counts(weights, SHARDS)
        .iter()
        .any(|(node, target)| count_of(node).abs_diff(*target) > target / TOLERANCE_DIVISOR)
}

/// The fewest moves after which every shard has an owner among these, and none has more than its due.
pub fn rebalance(table: &ShardTable, weights: &Weights) -> Vec<(ShardId, NodeId)> {
    assign(table, target_counts(weights, SHARDS))
}

/// The same while some are `silent`: these get no more than they have, and the others share the rest, even if all of them offer nothing.
pub fn rebalance_without(table: &ShardTable, weights: &Weights, silent: &BTreeSet<NodeId>) -> Vec<(ShardId, NodeId)> {
    let mut others = weights.clone();
    others.retain(|node, _| !silent.contains(node));
    if others.is_empty() {
        return rebalance(table, weights);
    }
    if others.values().all(|weight| *weight == 0) {
        others.values_mut().for_each(|weight| *weight = 1);
    }
    let owned = owned_counts(table);
    let mut quotas = target_counts(weights, SHARDS);
    quotas.retain(|node, _| silent.contains(node));
    for (node, target) in &mut quotas {
        *target = owned.get(node).copied().unwrap_or_default().min(*target);
    }
    let rest = SHARDS.saturating_sub(quotas.values().sum());
    quotas.extend(target_counts(&others, rest));
    assign(table, quotas)
}

/// The fewest moves after which every shard has an owner among these, and none has more than there is room for.
fn assign(table: &ShardTable, mut quotas: BTreeMap<NodeId, usize>) -> Vec<(ShardId, NodeId)> {
    let owner = |shard: u16| table.shards.get(usize::from(shard)).map_or(NodeId(0), |shard| shard.owner);
    let mut unassigned = Vec::new();
    for shard in 0..ShardId::COUNT {
        match quotas.get_mut(&owner(shard)) {
            Some(left) if *left > 0 => *left -= 1,
            _ => unassigned.push(ShardId(shard)),
        }
    }
    let free_slots = quotas.into_iter().flat_map(|(node, left)| std::iter::repeat_n(node, left));
    unassigned.into_iter().zip(free_slots).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use std::fmt::Write;

    use campanile_model::ShardOwner;

    use super::*;

    pub fn moved(table: &ShardTable, moves: &[(ShardId, NodeId)]) -> ShardTable {
        let mut shards = table.shards.clone();
        shards.resize(usize::from(ShardId::COUNT), ShardOwner::default());
        for (shard, owner) in moves {
            shards[usize::from(shard.0)].owner = *owner;
        }
        ShardTable { shards }
    }

    /// Who is there from a second on, as `node:weight`, with `!` if it does not keep up; and what that moves.
    const TIMELINE: &str = "\
0: 1:100 2:100 3:100 | 256 moves: 86 85 85
1: 1:100 2:100 3:100 | 0 moves: 86 85 85
2: 1:100 2:100 3:100 4:100 | 64 moves: 64 64 64 64
3: 1:100 2:100 3:100 4:105 | 0 moves: 64 64 64 64
4: 1:100 2:100 3:100 4:200 | 39 moves: 51 51 51 103
5: 1:100 2:100 3:100! 4:200 | 0 moves: 51 51 51 103
9: 1:100 2:100 3:100! 4:200 | 0 moves: 51 51 51 103
10: 1:100 2:100 3:100! 4:200 | 11 moves: 54 54 40 108
12: 1:100 2:100 3:100 4:200 | 0 moves: 54 54 40 108
13: 1:100! 2:100! 3:100! 4:200! | 0 moves: 54 54 40 108
30: 1:100! 2:100! 3:100! 4:200! | 0 moves: 54 54 40 108
31: 1:100 2:100 3:100 4:200 | 0 moves: 54 54 40 108
91: 1:100 2:100 3:100 4:200 | 11 moves: 51 51 51 103
92: 1:100 2:100 3:100 4:0 | 103 moves: 86 85 85 0
93: 1:0 2:0 3:0 4:0 | 64 moves: 64 64 64 64
94: 1:100 3:100 | 128 moves: 128 128
";

    #[test]
    fn shards_move_only_when_it_helps() {
        let start = campanile_seam::Clock::system().instant();
        let (mut shedding, mut table, mut actual) =
            (LoadShedding::default(), ShardTable { shards: Vec::new() }, String::new());
        for line in TIMELINE.lines() {
            let (given, _) = line.split_once(" | ").unwrap();
            let (second, nodes) = given.split_once(": ").unwrap();
            let capacities: BTreeMap<NodeId, Capacity> = nodes
                .split(' ')
                .map(|node| {
                    let (id, weight) = node.split_once(':').unwrap();
                    let weight = Capacity {
                        weight: weight.trim_end_matches('!').parse().unwrap(),
                        overloaded: weight.ends_with('!'),
                    };
                    (NodeId(id.parse().unwrap()), weight)
                })
                .collect();
            let weights = shedding.weights(&capacities, start + Duration::from_secs(second.parse().unwrap()));
            let has_no_owner = |node: &NodeId| !capacities.contains_key(node);
            let is_new = |node: &&NodeId| !table.shards.iter().any(|shard| shard.owner == **node);
            let membership_changed = table.shards.is_empty()
                || table.shards.iter().any(|shard| has_no_owner(&shard.owner))
                || weights.iter().filter(|(_, weight)| **weight > 0).map(|(node, _)| node).any(|node| is_new(&node));
            let moves = if membership_changed || is_uneven(&table, &weights) {
                rebalance(&table, &weights)
            } else {
                Vec::new()
            };
            table = moved(&table, &moves);
            write!(actual, "{given} | {} moves:", moves.len()).unwrap();
            for node in capacities.keys() {
                write!(actual, " {}", table.shards.iter().filter(|shard| shard.owner == *node).count()).unwrap();
            }
            actual.push('\n');
        }
        assert_eq!(actual, TIMELINE, "told:\n{actual}");
    }

    fn weights_of(weights: &[u64]) -> Weights {
        (1..).map(NodeId).zip(weights.iter().copied()).collect()
    }

    #[test]
    fn leftover_shards_go_to_the_largest_remainders() {
        let cases: [(&[u64], &[usize]); 6] = [
            (&[1, 1, 1], &[86, 85, 85]),
            (&[1, 2], &[85, 171]),
            (&[3, 3, 1], &[110, 110, 36]),
            (&[1, 0], &[256, 0]),
            (&[0, 1, 1, 1], &[0, 86, 85, 85]),
            (&[300, 400], &[110, 146]),
        ];
        for (weights, expected) in cases {
            let targets: Vec<usize> = target_counts(&weights_of(weights), SHARDS).into_values().collect();
            assert_eq!(targets, expected, "{weights:?}");
        }
    }

    #[test]
    fn an_eighth_off_target_is_tolerated() {
        for (first, expected) in [(128, false), (144, false), (145, true), (112, false), (111, true)] {
            let moves = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(if shard < first { 1 } else { 2 })));
            let table = moved(&ShardTable { shards: Vec::new() }, &moves.collect::<Vec<_>>());
            assert_eq!(is_uneven(&table, &weights_of(&[1, 1])), expected, "one has {first}");
        }
    }

    #[test]
    fn weight_is_shed_quickly_and_restored_slowly() {
        let start = campanile_seam::Clock::system().instant();
        let mut shedding = LoadShedding::default();
        let cases = [
            (0, true, 400),
            (4, true, 400),
            (5, true, 300),
            (9, true, 300),
            (10, true, 200),
            (15, true, 100),
            (99, true, 100),
            (100, false, 100),
            (159, false, 100),
            (160, false, 200),
            (219, false, 200),
            (220, false, 300),
            (280, false, 400),
            (999, false, 400),
        ];
        for (secs, strained, expected) in cases {
            let capacities = BTreeMap::from([
                (NodeId(1), Capacity { weight: 100, overloaded: strained }),
                (NodeId(2), Capacity::default()),
            ]);
            let weights = shedding.weights(&capacities, start + Duration::from_secs(secs));
            assert_eq!((weights[&NodeId(1)], weights[&NodeId(2)]), (expected, 400), "second {secs}");
        }
    }

    #[test]
    fn no_weight_is_shed_if_no_node_can_take_more() {
        let start = campanile_seam::Clock::system().instant();
        for (weight, strained, expected) in [(1, false, 300), (0, false, 400), (100, true, 400)] {
            let other = Capacity { weight, overloaded: strained };
            let capacities =
                BTreeMap::from([(NodeId(1), Capacity { weight: 100, overloaded: true }), (NodeId(2), other)]);
            let mut shedding = LoadShedding::default();
            shedding.weights(&capacities, start);
            let weights = shedding.weights(&capacities, start + SHED_AFTER);
            assert_eq!(weights[&NodeId(1)], expected, "{other:?}");
        }
    }
}
