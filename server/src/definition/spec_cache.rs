//! An LRU cache of values derived from task definitions, bounded by count and by the definitions' size in bytes.

use campanile_model::{TaskId, TaskSpec, limits};
use lru::LruCache;

/// An LRU cache keyed by task and version.
pub struct SpecCache<T, K = (TaskId, u32)> {
    entries: LruCache<K, (T, usize)>,
    bytes: usize,
}

impl<T, K: std::hash::Hash + Eq> Default for SpecCache<T, K> {
    fn default() -> Self {
        // `put` enforces the bounds. An unbounded cache allocates only as it fills.
        Self { entries: LruCache::unbounded(), bytes: 0 }
    }
}

impl<T: Clone, K: std::hash::Hash + Eq> SpecCache<T, K> {
    pub fn get(&mut self, version: K) -> Option<T> {
        self.entries.get(&version).map(|(value, _)| value.clone())
    }

    /// Caches a value derived from `spec`, and evicts the least recently used entries beyond `max_entries` or the byte
    /// limit. Returns whether any entry was evicted.
    pub fn put(&mut self, version: K, value: T, spec: &TaskSpec, max_entries: usize) -> bool {
        let bytes = spec.bytes();
        self.bytes += bytes;
        if let Some((_, replaced_bytes)) = self.entries.put(version, (value, bytes)) {
            self.bytes -= replaced_bytes;
        }
        let len_before = self.entries.len();
        while self.entries.len() > max_entries || self.bytes > limits::DEFINITIONS_BYTES {
            let Some((_, (_, bytes))) = self.entries.pop_lru() else { break };
            self.bytes -= bytes;
        }
        self.entries.len() < len_before
    }

    #[cfg(madsim)]
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::Json;

    use super::*;
    use crate::testing::webhook;

    /// Returns the cached values of the first `tasks` tasks.
    fn cached(cache: &mut SpecCache<u64>, tasks: u64) -> Vec<u64> {
        (0..tasks).filter_map(|task| cache.get((TaskId(task), 1))).collect()
    }

    #[test]
    fn entry_count_is_bounded() {
        let mut cache = SpecCache::default();
        let spec = webhook(Vec::new());
        for task in 0..9 {
            assert_eq!(cache.put((TaskId(task), 1), task, &spec, 4), task >= 4);
        }
        assert_eq!(cached(&mut cache, 9), [5, 6, 7, 8], "the oldest entries are evicted");
    }

    #[test]
    fn large_definitions_are_evicted_by_size() {
        let large = |bytes: usize| {
            let payload = Some(Json::from_value(&"x".repeat(bytes).into()));
            TaskSpec { payload, ..webhook(Vec::new()) }
        };
        let mut cache = SpecCache::default();
        let third = large(limits::DEFINITIONS_BYTES / 3);
        for task in 0..5 {
            cache.put((TaskId(task), 1), task, &third, 99);
            cache.put((TaskId(task), 1), task, &third, 99);
        }
        assert_eq!(cached(&mut cache, 5), [3, 4]);
        assert!(!cache.put((TaskId(5), 1), 5, &webhook(Vec::new()), 99), "a small definition fits");
        cache.clear();
        assert_eq!((cached(&mut cache, 6), cache.bytes), (vec![], 0));
    }
}
