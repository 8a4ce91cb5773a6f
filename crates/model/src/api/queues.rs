//! API types for queues.

use serde::{Deserialize, Serialize};

use crate::{Millis, QueueSettings, Rate, Timestamp};

/// A queue with its settings and counts. `PUT …/queues/{name}` accepts the same form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueView {
    pub name: String,
    /// No runs can be claimed from the queue.
    pub paused: bool,
    /// The maximum rate at which runs are claimed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// The maximum number of runs that workers hold at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// How long a worker may be silent before it loses its runs, however long its lease. Default: one minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_after: Option<Millis>,
    /// How long a worker may be silent before it is suspected to be dead and gets few new runs. Default: three quarters
    /// of `lost_after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weak_after: Option<Millis>,
    /// The minimum time that dead letters are kept, whatever their tasks' retention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Millis>,
    /// A higher priority always goes first. By default, a run gains a point for each 5 s that it has waited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict_priority: bool,
    /// The set of definition files that the queue belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set: Option<String>,
    pub created_at: Timestamp,
    /// The number of runs that wait for a worker.
    pub waiting: u64,
    /// The number of runs that workers hold.
    pub leased: u64,
    /// How many worker slots the queue could use: its leased runs, and the waiting runs that its pause, its concurrency
    /// and a second of its rate allow.
    #[serde(default)]
    pub demand: u64,
    /// Since when the oldest waiting run has been in the queue. Present only with `include=age`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_waiting: Option<Timestamp>,
}

/// The fields of a [`QueueView`] that the cluster sets. They are ignored when a client sends them back.
pub const QUEUE_READ_ONLY_FIELDS: [&str; 7] =
    ["name", "set", "created_at", "waiting", "leased", "demand", "oldest_waiting"];

impl QueueView {
    pub fn new(name: String, row: &crate::Queue) -> Self {
        let QueueSettings { paused, rate, concurrency, lost_after, weak_after, retention, strict_priority } =
            row.settings;
        let crate::Queue { created_at, waiting, leased, .. } = *row;
        let set = row.set.0.clone();
        Self {
            name,
            paused,
            rate,
            concurrency,
            lost_after,
            weak_after,
            retention,
            strict_priority,
            set,
            created_at,
            waiting,
            leased,
            demand: row.demand(),
            oldest_waiting: None,
        }
    }

    pub fn settings(&self) -> QueueSettings {
        let Self { paused, rate, concurrency, lost_after, weak_after, retention, strict_priority, .. } = *self;
        QueueSettings { paused, rate, concurrency, lost_after, weak_after, retention, strict_priority }
    }
}
