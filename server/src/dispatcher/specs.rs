//! The definitions of what is sent, at hand: a burst of one task's runs reads its definition once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use campanile_model::{Run, TaskId, TaskSpec, TaskState};
use campanile_raft::Replica;
use campanile_seam::{bound, filled};
use campanile_store::StoreError;

use super::hosts::Receiver;
use super::targets::Targets;
use crate::lately::Lately;

/// Versions of tasks at hand, so that a burst of one task's runs reads its definition once.
#[derive(Default)]
pub(super) struct Specs {
    entries: Lately<Known>,
    /// The keys that there were when they were read: what they have sealed may be sealed anew by now.
    keys: u64,
}

/// A definition, to whom it goes, and the task's name.
pub(super) type Known = (Arc<TaskSpec>, Receiver, Arc<str>);

impl Specs {
    /// Definitions kept; then the one that was not sent for longest makes room.
    const MAX: usize = 4096;

    /// Forgets them all if there are other keys.
    pub fn sealed_with(&mut self, keys: u64) {
        if std::mem::replace(&mut self.keys, keys) != keys {
            self.entries.clear();
        }
    }

    /// Of each run.
    pub fn get(
        &mut self,
        replica: &Replica,
        targets: &Targets,
        runs: &[Run],
    ) -> Result<Vec<Option<Known>>, StoreError> {
        let key = |run: &Run| (run.task, run.version);
        let kept: Vec<Option<Known>> = runs.iter().map(|run| self.entries.get(key(run))).collect();
        let missing: BTreeSet<_> =
            runs.iter().zip(&kept).filter(|(_, kept)| kept.is_none()).map(|(run, _)| key(run)).collect();
        let missing = Vec::from_iter(missing);
        let mut read = BTreeMap::new();
        if !missing.is_empty() {
            let view = replica.store().view();
            let tasks: Vec<TaskId> = missing.iter().map(|(task, _)| *task).collect();
            let rows = view.specs(&missing)?.into_iter().zip(view.tasks(&tasks)?);
            for (version, (spec, state)) in missing.iter().zip(rows) {
                if let Some(spec) = spec {
                    read.insert(*version, self.remember(*version, spec, state, targets));
                }
            }
        }
        let known = |(run, kept): (&Run, Option<Known>)| kept.or_else(|| read.get(&key(run)).cloned());
        Ok(runs.iter().zip(kept).map(known).collect())
    }

    fn remember(&mut self, key: (TaskId, u32), spec: TaskSpec, state: Option<TaskState>, targets: &Targets) -> Known {
        let namespace = state.as_ref().map(|state| state.namespace.clone()).unwrap_or_default();
        let name = state.map_or_else(|| key.0.to_string(), |state| state.display_name());
        let receiver = Receiver { namespace: namespace.into(), host: targets.receiver(&spec.target).into() };
        let known: Known = (Arc::new(spec), receiver, name.into());
        // A one-shot is sent once: remembering it would only push others out.
        if !known.0.is_one_shot() {
            self.entries.put(key, known.clone(), &known.0, bound!(DispatcherSpecs, Self::MAX));
            filled!("definitions at hand", self.entries.count(), bound!(DispatcherSpecs, Self::MAX));
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{Millis, Schedule};

    use super::super::targets::{Egress, Networks, Reach};
    use super::*;
    use crate::testing::{OneNode, webhook};
    use crate::vault::{Secrets, Vault};

    #[tokio::test(flavor = "multi_thread")]
    async fn so_many_definitions_are_at_hand_and_no_more() {
        let node = OneNode::start().await;
        let leaving = (Reach::new(Networks::default(), node.replica.clone(), None), Egress::default());
        let secrets = Secrets::new(Vault::default(), node.replica.clone());
        let targets = Targets::new(node.replica.clone(), node.clock.clone(), None, leaving, secrets, usize::MAX);
        let mut specs = Specs::default();
        for task in 0..=Specs::MAX as u64 {
            let spec = webhook(vec![Schedule::Every(Millis::from_secs(60))]);
            specs.remember((TaskId(task), 1), spec, None, &targets);
        }
        let kept = (0..=Specs::MAX as u64).filter(|task| specs.entries.get((TaskId(*task), 1)).is_some());
        assert!(kept.eq(1..=Specs::MAX as u64), "the oldest has made room");
        node.stop().await;
    }
}
