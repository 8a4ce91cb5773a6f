//! Maps a task to its partition. A cluster has only one, but ids and names already determine a partition, so that a
//! client can route by them.

use campanile_model::{Idempotency, Partition, TaskId, TaskName};

use crate::leader::prepare::spread_of;

/// The number of partitions, fixed when the cluster is formed.
pub const PARTITIONS: u8 = 1;

/// Returns the partition of a task, which never changes. An id contains it, and a name is hashed. A new unnamed task is
/// placed by its idempotency key, so that a repeated request finds it, or else by `random`.
pub fn partition_of(task: &TaskName, idempotency: Option<&Idempotency>, random: u64, partitions: u8) -> Partition {
    if let Ok(id) = task.name.parse::<TaskId>() {
        return id.place().partition();
    }
    let hash = match idempotency {
        _ if !task.name.is_empty() => spread_of(task),
        Some(Idempotency { key, .. }) => spread_of(&TaskName { namespace: task.namespace.clone(), name: key.clone() }),
        None => random,
    };
    Partition((hash % u64::from(partitions)) as u8)
}

#[cfg(test)]
mod tests {
    use campanile_model::LogPosition;

    use super::*;

    #[test]
    fn the_partition_follows_from_id_name_or_idempotency_key() {
        let task = |name: &str| TaskName { namespace: "default".into(), name: name.into() };
        let key = |key: &str| Idempotency { key: key.into(), fingerprint: 0 };
        let id = TaskId::at(LogPosition::new(Partition(5), 7, 0));
        assert_eq!(partition_of(&task(&id.to_string()), None, 1, 8), Partition(5));
        assert_eq!(partition_of(&task("a"), None, 1, 8), partition_of(&task("a"), Some(&key("k")), 2, 8));
        assert_eq!(partition_of(&task(""), Some(&key("k")), 1, 8), partition_of(&task(""), Some(&key("k")), 2, 8));
        assert_eq!(partition_of(&task(""), None, 11, 8), Partition(3));
        let used: std::collections::BTreeSet<_> =
            (0..100).map(|n| partition_of(&task(&format!("task-{n}")), None, 0, 8)).collect();
        assert_eq!(used.len(), 8, "names spread over all partitions");
    }
}
