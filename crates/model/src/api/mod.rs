//! The JSON bodies that clients and nodes exchange, other than a task's definition ([`crate::TaskSpec`]). The server,
//! the SDK and the CLI share these types, so they cannot disagree.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

mod access;
mod activity;
mod alerts;
mod attempts;
mod backfills;
mod brokers;
mod calendars;
mod cluster;
mod erasure;
mod events;
mod findings;
mod functions;
mod history;
mod inbox;
mod jobs;
mod logs;
mod machines;
mod namespaces;
#[cfg(feature = "openapi")]
mod openapi;
mod plugins;
mod queues;
mod recovery;
mod runs;
mod storage;
mod sync;
mod tasks;
mod work;
mod workflows;

pub use access::*;
pub use activity::*;
pub use alerts::*;
pub use attempts::*;
pub use backfills::*;
pub use brokers::*;
pub use calendars::*;
pub use cluster::*;
pub use erasure::*;
pub use events::*;
pub use findings::*;
pub use functions::*;
pub use history::*;
pub use inbox::*;
pub use jobs::*;
pub use logs::*;
pub use machines::*;
pub use namespaces::*;
pub use plugins::*;
pub use queues::*;
pub use recovery::*;
pub use runs::*;
pub use storage::*;
pub use sync::*;
pub use tasks::*;
pub use work::*;
pub use workflows::*;

/// One page of a list. The last page has no `next_page_token`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Page<T> {
    pub items: Vec<T>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
}

/// An error, as RFC 9457 problem details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    /// The page that explains the code. Every node serves it.
    #[serde(rename = "type")]
    pub kind: String,
    pub title: String,
    pub status: u16,
    /// Stable code; see `docs/errors/`.
    pub code: String,
    pub detail: String,
    /// Whether the same request can succeed later.
    pub retryable: bool,
    /// The path of the invalid field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Further members, documented on the code's page.
    #[serde(flatten)]
    pub extra: BTreeMap<String, serde_json::Value>,
}
