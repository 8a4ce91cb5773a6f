//! Computes how many shards each node gets: in proportion to its weight, and fewer while it is overloaded.
//!
//! Shards move only when that helps. They move at once when a node joins or leaves. Any other change of weights takes
//! effect only when a node is clearly above or below its target. A node that stays overloaded while others keep up
//! sheds a quarter of its weight at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use campanile_model::{NodeId, ShardId, ShardTable};
use campanile_raft::Capacity;
use campanile_seam::sometimes;

/// A node that has been overloaded for this long sheds a quarter of its weight.
const SHED_AFTER: Duration = Duration::from_secs(5);
/// A node that has kept up for this long gets a quarter back.
const RESTORE_AFTER: Duration = Duration::from_secs(60);
/// A node's full weight, in quarters.
const FULL_QUARTERS: u8 = 4;
const SHARDS: usize = ShardId::COUNT as usize;
/// A node is clearly off its target if it differs by more than the target divided by this.
const TOLERANCE_DIVISOR: usize = 8;

/// The relative weight of each node.
pub type Weights = BTreeMap<NodeId, u64>;

/// How much weight each node has shed. Kept in the leader's memory only: a new leader starts from full weights.
#[derive(Default)]
pub struct LoadShedding(BTreeMap<NodeId, NodeLoad>);

struct NodeLoad {
    /// Quarters of its weight that the node still carries.
    quarters: u8,
    overloaded: bool,
    /// When `overloaded` or `quarters` last changed.
    since: Instant,
}

impl LoadShedding {
    /// Returns the effective weights for the capacities that the nodes last reported. If all are zero, the nodes get
    /// equal weights.
    pub fn weights(&mut self, capacities: &BTreeMap<NodeId, Capacity>, now: Instant) -> Weights {
        self.0.retain(|node, _| capacities.contains_key(node));
        for (node, capacity) in capacities {
            let new = || NodeLoad { quarters: FULL_QUARTERS, overloaded: capacity.overloaded, since: now };
            let load = self.0.entry(*node).or_insert_with(new);
            if load.overloaded != capacity.overloaded {
                load.overloaded = capacity.overloaded;
                load.since = now;
            }
        }
        self.adjust(capacities, now);
        let weight =
            |(node, load): (&NodeId, &NodeLoad)| (*node, u64::from(capacities[node].weight) * u64::from(load.quarters));
        let weights: Weights = self.0.iter().map(weight).collect();
        let all_zero = weights.values().all(|weight| *weight == 0);
        if all_zero { weights.keys().map(|node| (*node, 1)).collect() } else { weights }
    }

    /// Sheds or restores a quarter of the weight of at most one node.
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

/// Divides `shards` among the nodes by weight, by largest remainder. Ties go to the lower node id.
fn target_counts(weights: &Weights, shards: usize) -> BTreeMap<NodeId, usize> {
    let count = shards as u64;
    let sum = weights.values().sum::<u64>().max(1);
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

/// Counts the shards that each node owns.
fn owned_counts(table: &ShardTable) -> BTreeMap<NodeId, usize> {
    let mut owned: BTreeMap<NodeId, usize> = BTreeMap::new();
    for shard in &table.shards {
        *owned.entry(shard.owner).or_default() += 1;
    }
    owned
}

/// Returns whether any node is clearly above or below its target.
pub fn is_uneven(table: &ShardTable, weights: &Weights) -> bool {
    let owned = owned_counts(table);
    let count_of = |node| owned.get(node).copied().unwrap_or_default();
    target_counts(weights, SHARDS)
        .iter()
        .any(|(node, target)| count_of(node).abs_diff(*target) > target / TOLERANCE_DIVISOR)
}

/// Returns the fewest moves that give every shard an owner among these nodes, with no node above its target.
pub fn rebalance(table: &ShardTable, weights: &Weights) -> Vec<(ShardId, NodeId)> {
    assign(table, target_counts(weights, SHARDS))
}

/// Like [`rebalance`], but `silent` nodes get no more shards than they have. The others share the rest, even if all
/// their weights are zero.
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

/// Returns the fewest moves that give every shard an owner in `quotas`, with no node above its quota.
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

    /// Each line has a second, the live nodes as `node:weight` (with `!` if overloaded), and the expected moves and
    /// shard counts.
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
        let mut shedding = LoadShedding::default();
        let mut table = ShardTable { shards: Vec::new() };
        let mut actual = String::new();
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
        assert_eq!(actual, TIMELINE, "actual:\n{actual}");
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
            assert_eq!(is_uneven(&table, &weights_of(&[1, 1])), expected, "node 1 has {first} shards");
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
