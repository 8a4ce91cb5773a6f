//! The stored rows of hooks, brokers and sources.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::codec::{Marked, Versioned, extended_layout};
use crate::{BrokerSpec, HookSpec, LogPosition, ShardId, SourceSeek, SourceSpec, TaskId, Timestamp, limits};

impl Versioned for HookSpec {
    const NAME: &'static str = "hook";
}

impl Versioned for BrokerSpec {
    const NAME: &'static str = "broker";
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SourceRow {
    pub spec: SourceSpec,
    /// The log position at which the source began to read without an earlier position.
    pub id: LogPosition,
    /// The log position of the last change to `spec` or `position`. A read must name it.
    pub revision: LogPosition,
    /// `None` until a node has connected.
    pub position: Option<SourcePosition>,
    pub details: Marked<SourceDetails>,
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
        Self {
            spec,
            id,
            revision: id,
            position: None,
            details: Marked::default(),
            accepted: 0,
            duplicates: 0,
            rejected: 0,
            rejects: Vec::new(),
            error: None,
        }
    }

    /// Returns the shard whose owner holds the source. The shard's epoch is the fencing token.
    pub fn shard(&self) -> ShardId {
        ShardId::of(TaskId::at(self.id))
    }
}

impl Versioned for SourceRow {
    const NAME: &'static str = "source";
}

/// The fields that a [`SourceRow`] has from level 17 on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceDetails {
    /// The name under which the broker knows the source. It is stored, so that it survives a restore.
    pub client_id: Option<String>,
    /// What the next connection must do first: leave the topics that the position was made for, and move it.
    pub old_topics: Vec<String>,
    pub seeks: Vec<SourceSeek>,
    /// See [`crate::SourceRead::caught_up_in`].
    pub caught_up_in: Option<u64>,
    /// Why a part of the topic is not being read, or may have been skipped.
    pub warning: Option<String>,
    pub streak: RejectStreak,
    /// The messages that the gaps are known to have had, the number of gaps, and the latest, oldest first.
    pub lost: u64,
    pub gap_count: u64,
    pub gaps: Vec<SourceGap>,
    pub kept: KeptMessages,
    /// How often a caller has moved the position, from level 18 on.
    pub seek_count: u64,
}

super::codec::extended_layout! {
    SourceDetails, [client_id, old_topics, seeks, caught_up_in, warning, streak, lost, gap_count, gaps, kept], [seek_count]
}

/// Tells whether a source rejects everything. A change of the source starts it anew.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RejectStreak {
    pub rejected: u32,
    has_accepted: bool,
}

impl RejectStreak {
    pub fn add(&mut self, is_rejected: bool) {
        self.rejected = if is_rejected { self.rejected + 1 } else { 0 };
        self.has_accepted |= !is_rejected;
    }

    pub fn is_too_long(self) -> bool {
        self.rejected >= if self.has_accepted { limits::REJECTS_IN_A_ROW } else { limits::FIRST_REJECTS }
    }
}

/// The counts of a source's [`KeptMessage`]s.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeptMessages {
    pub count: u64,
    pub bytes: u64,
    /// No message has a number below `first`, and the next gets `next`.
    pub first: u64,
    pub next: u64,
    /// How many a replay has accepted. They no longer count as rejected.
    pub replayed: u64,
}

/// A message as a broker has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BrokerMessage {
    /// The id that the sender gave the message or, where the broker numbers messages, its place.
    pub id: Option<String>,
    /// The subject, topic or routing key that the message was sent to.
    pub topic: String,
    pub content_type: Option<String>,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    /// When the broker stored it, or the sender says that it sent it.
    pub sent_at: Option<Timestamp>,
    /// For Kafka: the record's key, and whether it has no value.
    pub key: Option<Vec<u8>>,
    pub is_tombstone: bool,
    /// Whether the values of the headers that carry attributes are percent-encoded, as they are for NATS.
    pub has_encoded_attributes: bool,
    /// Whether `body` is only the start of what was sent.
    pub is_cut: bool,
}

impl BrokerMessage {
    pub fn bytes(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.topic.len() + headers + self.body.len() + self.key.as_ref().map_or(0, Vec::len)
    }
}

/// A rejected message that waits for a replay.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeptMessage {
    pub number: u64,
    pub rejection: RejectedMessage,
    pub message: BrokerMessage,
}

impl Versioned for KeptMessage {
    const NAME: &'static str = "kept message";
}

/// The session of a source that is gone. A node ends it at the broker, which would otherwise keep messages for it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AbandonedSession {
    pub since: Timestamp,
    pub broker: BrokerSpec,
    pub source: SourceRow,
}

impl Versioned for AbandonedSession {
    const NAME: &'static str = "abandoned session";
}

/// What became of the requests to a hook.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct HookCounts {
    pub accepted: u64,
    pub duplicates: u64,
    pub refused: u64,
    /// The latest refusals, oldest first.
    pub refusals: Vec<RejectedMessage>,
}

impl Versioned for HookCounts {
    const NAME: &'static str = "hook counts";
}

/// Messages that the broker no longer had when the source came to read them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SourceGap {
    pub at: Timestamp,
    /// Absent if the broker does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    pub detail: String,
}

impl SourceGap {
    #[doc(hidden)]
    pub fn new(at: Timestamp, messages: Option<u64>, detail: String) -> Self {
        Self { at, messages, detail }
    }
}

/// How far a source has read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourcePosition {
    /// Tells a stream or a topic from an earlier one with the same name. Empty where the broker keeps the position.
    pub stream: String,
    pub partitions: Vec<SourcePartition>,
    /// Identifies the message before the position, in a way that the broker's client defines. From level 17 on.
    pub last: Option<u64>,
    /// For Kafka: the last record that was read from each partition. From level 18 on.
    pub fingerprints: BTreeMap<i32, RecordFingerprint>,
}

extended_layout! { SourcePosition, [stream, partitions], [last], [fingerprints] }

/// Tells a record from another at the same offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecordFingerprint {
    pub offset: i64,
    pub hash: u64,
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

/// A message, or a request to a hook, that could not become an event.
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
