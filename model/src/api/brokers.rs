//! API types for brokers and sources.

use serde::{Deserialize, Serialize};

use crate::{BrokerSpec, NodeId, RejectedMessage, ShardOwner, SourcePartition, SourceRow, SourceSpec, Timestamp};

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
pub const SOURCE_READ_ONLY_FIELDS: &[&str] =
    &["name", "state", "node", "partitions", "accepted", "duplicates", "rejected", "rejects", "error", "failing_since"];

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
}

impl SourceView {
    #[doc(hidden)]
    pub fn new(name: String, row: SourceRow, holder: ShardOwner) -> Self {
        let SourceRow { spec, position, accepted, duplicates, rejected, rejects, error, .. } = row;
        let state = match (spec.paused, &error, &position) {
            (true, ..) => SourceState::Paused,
            (_, Some(_), _) => SourceState::Failing,
            (.., None) => SourceState::Starting,
            (.., Some(_)) => SourceState::Reading,
        };
        let (node, partitions) = (holder.owner, position.unwrap_or_default().partitions);
        let (error, failing_since) = error.unzip();
        Self { name, spec, state, node, partitions, accepted, duplicates, rejected, rejects, error, failing_since }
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
