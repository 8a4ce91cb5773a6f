//! What tasks have stored, and purges of it.

use serde::{Deserialize, Serialize};

use crate::Millis;

/// A task's share of the rows that one page has counted. Add up the pages for its total.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TaskStorage {
    pub namespace: String,
    /// Absent for the tasks without a name, which are counted together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The size of its definitions, runs, payloads and outputs, before compression.
    pub bytes: u64,
}

/// Which of a task's finished runs to remove.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PurgeRunsRequest))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct PurgeRequest {
    /// Only runs older than this. Default: all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub older_than: Option<Millis>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PurgedRuns {
    /// The ledger entries that were removed, each with its run.
    pub removed: u64,
    /// The entries that the task still has.
    pub left: u64,
    /// Some runs could not go yet, such as workflow runs whose steps are being removed. Send the request again.
    pub more: bool,
}
