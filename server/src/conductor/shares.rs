//! How many shards each node gets: as many as it offers to take beside the others, and fewer while it does not keep up.
//!
//! Shards move only when it helps. Those of a node that goes, or comes, move at once. A share that changes in any other way
//! counts only once a node has clearly more than its due, or clearly less; and one that does not keep up is relieved of a quarter at a time,
//! if it has been so for a while and others have not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use campanile_model::{NodeId, ShardId, ShardTable};
use campanile_raft::Offer;
use campanile_seam::sometimes;

/// A node that has not kept up for so long is relieved of a quarter of its share.
const STRAINED_FOR: Duration = Duration::from_secs(5);
/// One that has kept up for so long gets a quarter back.
const RESTED_FOR: Duration = Duration::from_secs(60);
/// All of its share.
const WHOLE: u8 = 4;
const SHARDS: usize = ShardId::COUNT as usize;
/// A node has clearly more than its due, or less, if it differs by this part of it.
const CLEARLY: usize = 8;

/// What each node takes beside the others.
pub type Shares = BTreeMap<NodeId, u64>;

/// Who is relieved of how much. The leader's own view: under the next one all begin anew.
#[derive(Default)]
pub struct Relief(BTreeMap<NodeId, Burden>);

struct Burden {
    quarters: u8,
    strained: bool,
    /// Since when it has been so, or its share was changed last.
    since: Instant,
}

impl Relief {
    /// The shares of these nodes, by what they have offered last. Where all offer nothing, all take the same.
    pub fn shares(&mut self, offers: &BTreeMap<NodeId, Offer>, now: Instant) -> Shares {
        self.0.retain(|node, _| offers.contains_key(node));
        for (node, offer) in offers {
            let new = || Burden { quarters: WHOLE, strained: offer.strained, since: now };
            let burden = self.0.entry(*node).or_insert_with(new);
            if burden.strained != offer.strained {
                (burden.strained, burden.since) = (offer.strained, now);
            }
        }
        self.weigh(offers, now);
        let share =
            |(node, burden): (&NodeId, &Burden)| (*node, u64::from(offers[node].weight) * u64::from(burden.quarters));
        let shares: Shares = self.0.iter().map(share).collect();
        let offers_nothing = shares.values().all(|share| *share == 0);
        if offers_nothing { shares.keys().map(|node| (*node, 1)).collect() } else { shares }
    }

    /// Changes the share of one node at most.
    fn weigh(&mut self, offers: &BTreeMap<NodeId, Offer>, now: Instant) {
        let somebody_keeps_up = offers.values().any(|offer| !offer.strained && offer.weight > 0);
        let due = self.0.values_mut().find(|burden| {
            let lasted = now.saturating_duration_since(burden.since);
            match burden.strained {
                true => somebody_keeps_up && burden.quarters > 1 && lasted >= STRAINED_FOR,
                false => burden.quarters < WHOLE && lasted >= RESTED_FOR,
            }
        });
        if let Some(burden) = due {
            sometimes!(NodeRelieved, burden.strained);
            burden.quarters = if burden.strained { burden.quarters - 1 } else { burden.quarters + 1 };
            burden.since = now;
        }
    }
}

/// How many of so many shards each gets: by largest remainder, the first in order where two are the same.
fn dues(shares: &Shares, shards: usize) -> BTreeMap<NodeId, usize> {
    let (count, sum) = (shards as u64, shares.values().sum::<u64>().max(1));
    let mut dues: BTreeMap<NodeId, usize> =
        shares.iter().map(|(node, share)| (*node, (count * share / sum) as usize)).collect();
    let mut rests: Vec<(u64, NodeId)> =
        shares.iter().filter(|(_, share)| **share > 0).map(|(node, share)| (count * share % sum, *node)).collect();
    rests.sort_by_key(|(rest, node)| (std::cmp::Reverse(*rest), *node));
    let left = shards.saturating_sub(dues.values().sum());
    for (_, node) in rests.into_iter().take(left) {
        *dues.entry(node).or_default() += 1;
    }
    dues
}

/// How many shards each owns.
fn owned(table: &ShardTable) -> BTreeMap<NodeId, usize> {
    let mut owned: BTreeMap<NodeId, usize> = BTreeMap::new();
    for shard in &table.shards {
        *owned.entry(shard.owner).or_default() += 1;
    }
    owned
}

/// Whether somebody has clearly more than its due, or clearly less.
pub fn is_uneven(table: &ShardTable, shares: &Shares) -> bool {
    let owned = owned(table);
    let has = |node| owned.get(node).copied().unwrap_or_default();
    dues(shares, SHARDS).iter().any(|(node, due)| has(node).abs_diff(*due) > due / CLEARLY)
}

/// The fewest moves after which every shard has an owner among these, and none has more than its due.
pub fn rebalance(table: &ShardTable, shares: &Shares) -> Vec<(ShardId, NodeId)> {
    fill(table, dues(shares, SHARDS))
}

/// The same while some are `silent`: these get no more than they have, and the others share the rest, even if all of them offer nothing.
pub fn rebalance_without(table: &ShardTable, shares: &Shares, silent: &BTreeSet<NodeId>) -> Vec<(ShardId, NodeId)> {
    let mut others = shares.clone();
    others.retain(|node, _| !silent.contains(node));
    if others.is_empty() {
        return rebalance(table, shares);
    }
    if others.values().all(|share| *share == 0) {
        others.values_mut().for_each(|share| *share = 1);
    }
    let owned = owned(table);
    let mut room = dues(shares, SHARDS);
    room.retain(|node, _| silent.contains(node));
    for (node, due) in &mut room {
        *due = owned.get(node).copied().unwrap_or_default().min(*due);
    }
    let rest = SHARDS.saturating_sub(room.values().sum());
    room.extend(dues(&others, rest));
    fill(table, room)
}

/// The fewest moves after which every shard has an owner among these, and none has more than there is room for.
fn fill(table: &ShardTable, mut room: BTreeMap<NodeId, usize>) -> Vec<(ShardId, NodeId)> {
    let owner = |shard: u16| table.shards.get(usize::from(shard)).map_or(NodeId(0), |shard| shard.owner);
    let mut homeless = Vec::new();
    for shard in 0..ShardId::COUNT {
        match room.get_mut(&owner(shard)) {
            Some(left) if *left > 0 => *left -= 1,
            _ => homeless.push(ShardId(shard)),
        }
    }
    let places = room.into_iter().flat_map(|(node, left)| std::iter::repeat_n(node, left));
    homeless.into_iter().zip(places).collect()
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
    const STORY: &str = "\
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
        let begun = campanile_seam::Clock::system().instant();
        let (mut relief, mut table, mut told) = (Relief::default(), ShardTable { shards: Vec::new() }, String::new());
        for line in STORY.lines() {
            let (given, _) = line.split_once(" | ").unwrap();
            let (second, nodes) = given.split_once(": ").unwrap();
            let offers: BTreeMap<NodeId, Offer> = nodes
                .split(' ')
                .map(|node| {
                    let (id, weight) = node.split_once(':').unwrap();
                    let weight = Offer {
                        weight: weight.trim_end_matches('!').parse().unwrap(),
                        strained: weight.ends_with('!'),
                    };
                    (NodeId(id.parse().unwrap()), weight)
                })
                .collect();
            let shares = relief.shares(&offers, begun + Duration::from_secs(second.parse().unwrap()));
            let has_no_owner = |node: &NodeId| !offers.contains_key(node);
            let is_new = |node: &&NodeId| !table.shards.iter().any(|shard| shard.owner == **node);
            let comes_or_goes = table.shards.is_empty()
                || table.shards.iter().any(|shard| has_no_owner(&shard.owner))
                || shares.iter().filter(|(_, share)| **share > 0).map(|(node, _)| node).any(|node| is_new(&node));
            let moves =
                if comes_or_goes || is_uneven(&table, &shares) { rebalance(&table, &shares) } else { Vec::new() };
            table = moved(&table, &moves);
            write!(told, "{given} | {} moves:", moves.len()).unwrap();
            for node in offers.keys() {
                write!(told, " {}", table.shards.iter().filter(|shard| shard.owner == *node).count()).unwrap();
            }
            told.push('\n');
        }
        assert_eq!(told, STORY, "told:\n{told}");
    }

    fn shares_of(shares: &[u64]) -> Shares {
        (1..).map(NodeId).zip(shares.iter().copied()).collect()
    }

    #[test]
    fn what_is_left_over_goes_to_the_largest_remainders() {
        let cases: [(&[u64], &[usize]); 6] = [
            (&[1, 1, 1], &[86, 85, 85]),
            (&[1, 2], &[85, 171]),
            (&[3, 3, 1], &[110, 110, 36]),
            (&[1, 0], &[256, 0]),
            (&[0, 1, 1, 1], &[0, 86, 85, 85]),
            (&[300, 400], &[110, 146]),
        ];
        for (shares, expected) in cases {
            let dues: Vec<usize> = dues(&shares_of(shares), SHARDS).into_values().collect();
            assert_eq!(dues, expected, "{shares:?}");
        }
    }

    #[test]
    fn an_eighth_of_its_due_is_not_clearly_more_or_less() {
        for (first, expected) in [(128, false), (144, false), (145, true), (112, false), (111, true)] {
            let moves = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(if shard < first { 1 } else { 2 })));
            let table = moved(&ShardTable { shards: Vec::new() }, &moves.collect::<Vec<_>>());
            assert_eq!(is_uneven(&table, &shares_of(&[1, 1])), expected, "one has {first}");
        }
    }

    #[test]
    fn who_does_not_keep_up_is_relieved_quickly_and_gets_it_back_slowly() {
        let begun = campanile_seam::Clock::system().instant();
        let mut relief = Relief::default();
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
            let offers = BTreeMap::from([(NodeId(1), Offer { weight: 100, strained }), (NodeId(2), Offer::default())]);
            let shares = relief.shares(&offers, begun + Duration::from_secs(secs));
            assert_eq!((shares[&NodeId(1)], shares[&NodeId(2)]), (expected, 400), "second {secs}");
        }
    }

    #[test]
    fn nobody_is_relieved_where_nobody_could_take_more() {
        let begun = campanile_seam::Clock::system().instant();
        for (weight, strained, expected) in [(1, false, 300), (0, false, 400), (100, true, 400)] {
            let other = Offer { weight, strained };
            let offers = BTreeMap::from([(NodeId(1), Offer { weight: 100, strained: true }), (NodeId(2), other)]);
            let mut relief = Relief::default();
            relief.shares(&offers, begun);
            let shares = relief.shares(&offers, begun + STRAINED_FOR);
            assert_eq!(shares[&NodeId(1)], expected, "{other:?}");
        }
    }
}
