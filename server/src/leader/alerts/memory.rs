//! What the leader keeps between rounds. A new leader starts without it, which delays alerts and changes none.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{AlertSubject, NodeId, RunId, TaskId, Timestamp};
use campanile_raft::{EffectEvent, Replica};
use campanile_store::{Effect, StoreResult, View};

use super::rules::Rules;

/// The most changed tasks that one round reads.
const CHANGED_TASKS: usize = 1000;

/// A namespace, the name of a rule, and a subject.
pub type AlertKey = (String, String, AlertSubject);

/// One reading of all live runs, over as many rounds as it takes.
#[derive(Default)]
pub struct Pass {
    pub started_at: Option<Timestamp>,
    pub after: Option<RunId>,
    /// The alerts, firing or pending, for which it has found a run that is behind.
    pub behind: BTreeSet<AlertKey>,
}

#[derive(Default)]
pub struct Memory {
    /// The tasks whose runs have changed, by namespace.
    pub changed: BTreeMap<String, BTreeSet<TaskId>>,
    /// Where the sweep of each namespace continues.
    pub sweeps: BTreeMap<String, Vec<u8>>,
    /// The same for its workers.
    pub worker_sweeps: BTreeMap<String, Vec<u8>>,
    pub members: Vec<NodeId>,
    /// Since when this leader has seen each member down.
    pub down_since: BTreeMap<NodeId, Timestamp>,
    /// Since when the conditions of rules with `for` have held, until their alerts fire.
    pub pending: BTreeMap<AlertKey, Timestamp>,
    /// The pass over the live runs that is in progress, and the last that was completed.
    pub pass: Pass,
    pub last_pass: Option<Pass>,
    pub rounds: usize,
}

impl Memory {
    pub fn note_activity(&mut self, event: &EffectEvent, watched: &BTreeMap<String, Rules>) {
        let EffectEvent::Effects(effects) = event else { return };
        for effect in &effects.list {
            if let Effect::Activity { namespace, activity } = effect
                && watched.contains_key(namespace)
            {
                let changed = self.changed.entry(namespace.clone()).or_default();
                // Successes may take only half of the room, so that a flood of them hides no failure.
                let room = |is_success: bool| CHANGED_TASKS.div_ceil(watched.len()) >> usize::from(is_success);
                let ended = activity.ended.iter().filter(|run| run.is_listed);
                let ended = ended.map(|run| (run.task, run.state == campanile_model::RunState::Succeeded));
                for (task, is_success) in ended.chain(activity.missed.iter().map(|task| (*task, false))) {
                    if changed.len() < room(is_success) {
                        changed.insert(task);
                    }
                }
            }
        }
    }

    pub fn note_nodes(&mut self, replica: &Replica, view: &View, now: Timestamp) -> StoreResult<()> {
        let rows = view.nodes()?;
        self.members = replica.status().nodes.iter().map(|node| node.id).collect();
        let down = self.members.iter().filter(|node| !rows.iter().any(|row| row.id == **node && row.up));
        self.down_since = down.map(|node| (*node, self.down_since.get(node).copied().unwrap_or(now))).collect();
        Ok(())
    }

    /// Returns whether a whole pass since `since` has found no run that is behind for an alert.
    pub fn has_cleared(&self, key: &AlertKey, since: Timestamp) -> bool {
        let is_clear = |last: &Pass| last.started_at >= Some(since) && !last.behind.contains(key);
        self.last_pass.as_ref().is_some_and(is_clear) && !self.pass.behind.contains(key)
    }
}
