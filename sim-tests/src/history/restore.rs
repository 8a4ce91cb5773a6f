//! Events of the restore workload ([`crate::workload::restore`]): what its producer and its receiver saw.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum RestoreEvent {
    /// The receiver got a piece of work under a `webhook-id`.
    Arrived {
        work: String,
        id: String,
    },
    /// The first cluster is gone, and the restored one is held until it is resumed.
    Held,
    Resumed,
    /// The restored cluster is idle. These pieces of work were ordered.
    Drained {
        ordered: Vec<String>,
    },
}
