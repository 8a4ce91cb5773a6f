//! The stored rows of hooks, brokers and sources.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::codec::Versioned;
use crate::{BrokerSpec, HookSpec, LogPosition, ShardId, SourceSpec, TaskId, Timestamp};

impl Versioned for HookSpec {
    const NAME: &'static str = "hook";
}

impl Versioned for BrokerSpec {
    const NAME: &'static str = "broker";
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SourceRow {
    pub spec: SourceSpec,
    /// The log position at which the source got its broker and topic.
    pub id: LogPosition,
    /// The log position of the last change to `spec` or `position`. A read must name it.
    pub revision: LogPosition,
    /// `None` until a node has connected.
    pub position: Option<SourcePosition>,
    pub accepted: u64,
    pub duplicates: u64,
    pub rejected: u64,
    /// The latest rejected messages, oldest first.
    pub rejects: Vec<RejectedMessage>,
    /// Why the source reads nothing, and since when.
    pub error: Option<(String, Timestamp)>,
}

impl SourceRow {
    /// Creates a source that has read nothing.
    pub fn new(spec: SourceSpec, id: LogPosition) -> Self {
        let (position, rejects, error) = Default::default();
        Self { spec, id, revision: id, position, accepted: 0, duplicates: 0, rejected: 0, rejects, error }
    }

    /// Returns the shard whose owner holds the source. The shard's epoch is the fencing token.
    pub fn shard(&self) -> ShardId {
        ShardId::of(TaskId::at(self.id))
    }
}

impl Versioned for SourceRow {
    const NAME: &'static str = "source";
}

/// How far a source has read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SourcePosition {
    /// Tells a stream or a topic from an earlier one with the same name. Empty where the broker keeps the position.
    pub stream: String,
    pub partitions: Vec<SourcePartition>,
}

/// A source's position in one partition. Only Kafka has more than one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SourcePartition {
    pub id: u32,
    /// The offset or the sequence number of the next message. For AMQP and MQTT, how many messages were read.
    pub next: u64,
    /// How many messages the broker had left at the last report. MQTT does not tell.
    pub lag: u64,
}

/// A message that could not become an event.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RejectedMessage {
    /// The message's id, or its position in the broker.
    pub id: String,
    pub at: Timestamp,
    /// An error code.
    pub code: String,
    pub detail: String,
}
