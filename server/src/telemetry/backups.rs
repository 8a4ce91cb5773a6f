//! The age of the latest backups. It comes from the replicated state, and only the leader reports it.

use campanile_model::{TaskState, Timestamp};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::events::register;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TaskLabels {
    namespace: String,
    task: String,
}

pub struct BackupMetrics {
    age: Family<TaskLabels, Gauge>,
}

impl BackupMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        let help = "Time since a backup task's last success, or else since its creation";
        Self { age: register(registry, "backup_age_seconds", help) }
    }

    /// Replaces all gauges.
    pub fn set(&self, tasks: Vec<TaskState>, now: Timestamp) {
        self.age.clear();
        for task in tasks.into_iter().filter(|task| !task.one_shot) {
            let age = now.since(task.history.results.last_success.unwrap_or(task.created_at));
            let labels = TaskLabels { task: task.display_name(), namespace: task.namespace };
            self.age.get_or_create(&labels).set(age.to_std().as_secs() as i64);
        }
    }
}
