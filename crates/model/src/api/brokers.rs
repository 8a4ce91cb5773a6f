//! API types for brokers and sources.

use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::{
    BrokerSpec, NodeId, RejectedMessage, ShardOwner, SourceDetails, SourceGap, SourcePartition, SourceRow, SourceSeek,
    SourceSpec, Timestamp,
};

/// A broker with its definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BrokerView {
    pub name: String,
    #[serde(flatten)]
    pub spec: BrokerSpec,
}

impl BrokerView {
    pub fn new(name: String, spec: BrokerSpec) -> Self {
        Self { name, spec }
    }
}

/// The fields of a [`SourceView`] that the cluster sets. They are ignored when a client sends them back.
pub const SOURCE_READ_ONLY_FIELDS: &[&str] = &[
    "name",
    "state",
    "node",
    "partitions",
    "accepted",
    "duplicates",
    "rejected",
    "rejects",
    "error",
    "failing_since",
    "kept",
    "lost",
    "gap_count",
    "gaps",
    "warning",
    "seeks",
];

/// A source with its definition and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SourceView {
    pub name: String,
    #[serde(flatten)]
    pub spec: SourceSpec,
    pub state: SourceState,
    /// The node that holds the source; 0 while no node is up.
    pub node: NodeId,
    pub partitions: Vec<SourcePartition>,
    /// How many messages became events, were duplicates of earlier events, and were rejected.
    pub accepted: u64,
    pub duplicates: u64,
    pub rejected: u64,
    /// The latest rejected messages, oldest first.
    pub rejects: Vec<RejectedMessage>,
    /// Why the source is failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<Timestamp>,
    /// How many rejected messages are kept for a replay.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kept: u64,
    /// How many messages the gaps had, as far as the broker tells.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost: u64,
    /// How often the broker no longer had what the source was to read next.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gap_count: u64,
    /// The latest gaps, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<SourceGap>,
    /// Why a part of the topic is not being read, or may have been skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The seeks that the next connection will make.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seeks: Vec<SourceSeek>,
}

impl SourceView {
    #[doc(hidden)]
    pub fn new(name: String, row: SourceRow, holder: ShardOwner) -> Self {
        let SourceRow { spec, position, accepted, duplicates, rejected, rejects, error, details, .. } = row;
        let SourceDetails { kept, lost, gap_count, gaps, warning, seeks, .. } = details.0;
        let state = match (spec.paused, &error, &position) {
            (true, ..) => SourceState::Paused,
            (_, Some(_), _) => SourceState::Failing,
            (.., None) => SourceState::Starting,
            (.., Some(_)) => SourceState::Reading,
        };
        let node = holder.owner;
        let partitions = position.unwrap_or_default().partitions;
        let (error, failing_since) = error.unzip();
        Self {
            name,
            spec,
            state,
            node,
            partitions,
            accepted,
            duplicates,
            rejected,
            rejects,
            error,
            failing_since,
            kept: kept.count,
            lost,
            gap_count,
            gaps,
            warning,
            seeks,
        }
    }

    /// Returns how many messages the broker had left, over all partitions.
    pub fn lag(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.lag).sum()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum SourceState {
    /// No node has connected yet.
    Starting,
    Reading,
    /// The source reads nothing, and tries again. See its `error`.
    Failing,
    Paused,
}

/// A rejected message that its source keeps for a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct KeptMessageView {
    pub id: String,
    /// When it was rejected.
    pub at: Timestamp,
    /// An error code.
    pub code: String,
    pub detail: String,
    pub topic: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    pub headers: std::collections::BTreeMap<String, String>,
    /// The body, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// The body in base64, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// Whether only the start of the body was kept.
    #[serde(default, skip_serializing_if = "is_default")]
    pub truncated: bool,
}

/// Selects the messages that a source keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct MessageSelection {
    /// Only messages with this id. Default: all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// `next_page_token` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page_token: Option<String>,
}
