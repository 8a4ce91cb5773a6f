//! The dispatcher's cache of task definitions, so that a burst of one task's runs reads its definition once.

use std::collections::BTreeMap;
use std::sync::Arc;

use campanile_model::{DefinitionKey, Run, TaskId, TaskName, TaskSpec};
use campanile_raft::Replica;
use campanile_seam::{knob, probe_fill};
use campanile_store::StoreError;

use super::host_queues::Destination;
use super::targets::Targets;
use crate::definition::spec_cache::SpecCache;

/// Cached definitions, by task and version.
#[derive(Default)]
pub(super) struct DefinitionCache {
    entries: SpecCache<CachedSpec, DefinitionKey>,
    /// The vault's key generation when the entries were read. Their secrets may have been re-encrypted since.
    key_generation: u64,
    /// The definition that was read last. The tasks of a burst often have one target, whose URL is then parsed once.
    last: Option<(Arc<TaskSpec>, Destination)>,
}

/// A definition, its destination, and the task's name.
pub(super) type CachedSpec = (Arc<TaskSpec>, Destination, Arc<str>);

/// The names of tasks whose rows need not be read. That of an unnamed task is empty.
pub(super) type TaskNames<'a> = BTreeMap<TaskId, &'a TaskName>;

impl DefinitionCache {
    /// Maximum cached definitions. The least recently used one is evicted.
    const MAX: usize = 4096;

    /// Clears the cache if the key generation has changed.
    pub fn set_key_generation(&mut self, generation: u64) {
        if std::mem::replace(&mut self.key_generation, generation) != generation {
            self.entries.clear();
        }
    }

    /// Returns each run's definition, reading those that are not cached. `None` if the version does not exist.
    pub fn get(
        &mut self,
        replica: &Replica,
        targets: &Targets,
        runs: &[Run],
        names: &TaskNames,
    ) -> Result<Vec<Option<CachedSpec>>, StoreError> {
        let key = Run::definition_key;
        let mut found: Vec<Option<CachedSpec>> = runs.iter().map(|run| self.entries.get(key(run))).collect();
        let missing = runs.iter().zip(0..).filter(|(_, position)| found[*position].is_none());
        let mut missing: Vec<(DefinitionKey, usize)> = missing.map(|(run, position)| (key(run), position)).collect();
        if missing.is_empty() {
            return Ok(found);
        }
        missing.sort_unstable();
        let groups = || missing.chunk_by(|(key, _), (next, _)| key == next);
        let keys: Vec<DefinitionKey> = groups().map(|group| group[0].0).collect();
        let known: Vec<Option<&&TaskName>> = keys.iter().map(|key| names.get(&key.task)).collect();
        let unknown: Vec<TaskId> =
            keys.iter().zip(&known).filter(|(_, name)| name.is_none()).map(|(key, _)| key.task).collect();
        let view = replica.store().view();
        let mut states = view.tasks(&unknown)?.into_iter();
        for ((group, known), spec) in groups().zip(known).zip(view.run_specs(&keys)?) {
            let state = if known.is_some() { None } else { states.next().flatten() };
            let stored = state.as_ref().map(|state| (state.namespace.as_str(), state.name.as_str()));
            let (namespace, name) =
                known.map(|task| (task.namespace.as_str(), task.name.as_str())).or(stored).unwrap_or_default();
            let entry = spec.map(|spec| self.insert(group[0].0, spec, namespace, name, targets));
            for ((_, position), entry) in group.iter().zip(std::iter::repeat_n(entry, group.len())) {
                found[*position] = entry;
            }
        }
        Ok(found)
    }

    fn insert(
        &mut self,
        key: DefinitionKey,
        spec: TaskSpec,
        namespace: &str,
        name: &str,
        targets: &Targets,
    ) -> CachedSpec {
        let name: Arc<str> = if name.is_empty() { key.task.to_string().into() } else { name.into() };
        let destination = match self.last.take() {
            Some((last, destination)) if last.target == spec.target && *destination.namespace == *namespace => {
                destination
            }
            _ => Destination { namespace: namespace.into(), host: targets.host(&spec.target).into() },
        };
        let entry: CachedSpec = (Arc::new(spec), destination, name);
        self.last = Some((entry.0.clone(), entry.1.clone()));
        // A one-shot task is sent once, so caching it would only evict others.
        if !entry.0.is_one_shot() {
            self.entries.put(key, entry.clone(), &entry.0, knob!(DispatcherSpecs, Self::MAX));
            probe_fill!("definitions at hand", self.entries.count(), knob!(DispatcherSpecs, Self::MAX));
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{Millis, Schedule};

    use super::*;
    use crate::egress::{Egress, NetworkPolicy, Networks};
    use crate::secrets::vault::{Secrets, Vault};
    use crate::testing::{OneNode, webhook};

    #[tokio::test(flavor = "multi_thread")]
    async fn cache_evicts_the_oldest_definition_when_full() {
        let node = OneNode::start().await;
        let policy = NetworkPolicy::new(Networks::default(), node.replica.clone(), None);
        let secrets = Secrets::new(Vault::default(), node.replica.clone());
        let targets = Targets::new(
            node.replica.clone(),
            node.clock.clone(),
            None,
            policy,
            Egress::default(),
            secrets,
            usize::MAX,
        );
        let mut specs = DefinitionCache::default();
        let key = |task| DefinitionKey { task: TaskId(task), version: 1, step: None };
        for task in 0..=DefinitionCache::MAX as u64 {
            let spec = webhook(vec![Schedule::Every(Millis::from_secs(60))]);
            specs.insert(key(task), spec, "", "", &targets);
        }
        let cached = (0..=DefinitionCache::MAX as u64).filter(|task| specs.entries.get(key(*task)).is_some());
        assert!(cached.eq(1..=DefinitionCache::MAX as u64), "the oldest is evicted");
        node.stop().await;
    }
}
