//! API types for a task's earlier versions and pauses.

use serde::{Deserialize, Deserializer, Serialize};

use super::tasks::deserialize_split;
use crate::{Author, StatusChange, TaskSpec, Timestamp, VersionRecord};

/// When a version of a task was written, by whom and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct VersionInfo {
    pub version: u32,
    pub at: Timestamp,
    /// The caller. Absent if the version is older than the task's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The address that the request came from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The request's `Campanile-Reason`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The earlier version that this one restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_of: Option<u32>,
}

impl VersionInfo {
    pub fn new(version: u32, VersionRecord { at, author, rollback_of }: VersionRecord) -> Self {
        let (by, from, reason) = split(author);
        Self { version, at, by, from, reason, rollback_of }
    }
}

/// Returns an author's name, address and reason.
pub(super) fn split(author: Option<Author>) -> (Option<String>, Option<String>, Option<String>) {
    author.map_or((None, None, None), |Author { name, from, reason }| (Some(name), from, reason))
}

/// A version of a task with its definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct VersionView {
    #[serde(flatten)]
    pub info: VersionInfo,
    #[serde(flatten)]
    pub spec: TaskSpec,
}

impl VersionView {
    pub fn new(info: VersionInfo, spec: TaskSpec) -> Self {
        Self { info, spec }
    }
}

impl<'de> Deserialize<'de> for VersionView {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (info, spec) = deserialize_split(deserializer, &["version", "at", "by", "from", "reason", "rollback_of"])?;
        Ok(Self { info, spec })
    }
}

/// A request to restore an earlier version of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RollbackRequest {
    pub version: u32,
}

impl RollbackRequest {
    pub fn new(version: u32) -> Self {
        Self { version }
    }
}

/// One pause of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PauseView {
    pub paused_at: Timestamp,
    /// The caller, or `cluster` if failures paused the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Absent until the task is resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_by: Option<String>,
}

impl PauseView {
    pub fn new(pause: StatusChange, resume: Option<StatusChange>) -> Self {
        let (paused_by, _, reason) = split(pause.author);
        let resumed_at = resume.as_ref().map(|resume| resume.at);
        let resumed_by = resume.and_then(|resume| resume.author).map(|author| author.name);
        Self { paused_at: pause.at, paused_by, reason, resumed_at, resumed_by }
    }
}
