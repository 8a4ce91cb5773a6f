//! Checks that a shard has one owner per epoch. Taking started attempts in log order, a shard's epoch never decreases,
//! and increases whenever its owner changes.

use std::collections::BTreeMap;

use campanile_model::{RunState, ShardId};

use super::index::Facts;
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("shard_epochs");
    let started = facts.runs.values().flat_map(|run| &run.rows).filter(|row| row.value.state == RunState::Running);
    let mut started: Vec<_> = started.collect();
    // Tokens are log positions.
    started.sort_by_key(|row| row.value.token);
    let mut owners: BTreeMap<ShardId, (u64, _)> = BTreeMap::new();
    for row in started {
        let shard = ShardId::of(row.value.occurrence.task);
        let now = (row.value.epoch, row.value.owner);
        let before = *owners.get(&shard).unwrap_or(&now);
        report.check(now == before || now.0 > before.0, row.t, || {
            let now = (now.1, now.0);
            let before = (before.1, before.0);
            format!(
                "shard {} went from node {} (epoch {}) to node {} (epoch {}) without a later epoch",
                shard.0, before.0, before.1, now.0, now.1
            )
        });
        owners.insert(shard, now);
    }
    report.finish_if_any("started attempts")
}

#[cfg(test)]
mod tests {
    use campanile_model::NodeId;

    use super::super::testing::*;

    #[test]
    fn another_owner_has_a_later_epoch() {
        let started = |index, owner, epoch| {
            changed(&fired(index, index as i64), |row| {
                row.owner = NodeId(owner);
                row.epoch = epoch;
            })
        };
        let script = |owner, epoch| Script::new().row(&started(4, 1, 2)).row(&started(6, owner, epoch));
        accepts("shard_epochs", script(1, 2));
        accepts("shard_epochs", script(2, 3));
        refuses("shard_epochs", script(2, 2));
        refuses("shard_epochs", script(1, 1));
    }
}
