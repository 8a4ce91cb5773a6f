//! Workers: what they say of themselves, and what is known of them.

use std::collections::BTreeMap;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{Labels, default_weak_after};
use crate::codec::{Trailing, Versioned, decode_extended, encode_extended};
use crate::{Millis, RunId, Timestamp, Token, limits};

/// A worker, as clients name it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct WorkerName {
    pub namespace: String,
    pub name: String,
}

/// What a worker says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct AboutWorker {
    /// Runs that it works on at one time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The queues that it claims from.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
}

impl AboutWorker {
    /// Whether who knows this of a worker learns nothing new from the other, which may be about some of its queues only.
    pub fn includes(&self, other: &Self) -> bool {
        let Self { capacity, labels, zone, version, queues } = other;
        (&self.capacity, &self.labels, &self.zone, &self.version) == (capacity, labels, zone, version)
            && queues.iter().all(|queue| self.queues.contains(queue))
    }
}

impl Encode for AboutWorker {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { capacity, labels, zone, version, queues } = self;
        encode_extended(encoder, &(capacity, labels, zone, version), (!queues.is_empty()).then_some(queues))
    }
}

impl<Context> Decode<Context> for AboutWorker {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ((capacity, labels, zone, version), queues) = decode_extended(decoder)?;
        Ok(Self { capacity, labels, zone, version, queues: queues.unwrap_or_default() })
    }
}

bincode::impl_borrow_decode!(AboutWorker);

/// What an operator wants of a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkerOrder {
    #[default]
    Work,
    /// It is given nothing more, and waits.
    Pause,
    /// It is given nothing more, and is to end when it has done what it has.
    Drain,
}

/// A worker's row. It registers by claiming.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkerState {
    pub since: Timestamp,
    /// The last time it was heard, to within some seconds.
    pub heard_at: Timestamp,
    pub about: AboutWorker,
    pub order: WorkerOrder,
    /// The ids of its last claims, empty where there was none, at most [`crate::limits::CLAIMS_REMEMBERED`]: each place has a
    /// row with its runs.
    pub claims: Vec<String>,
    /// The place that is taken next.
    pub next_claim: u8,
    /// How long it may be silent: the shortest such time of the queues that it claims from, where one is set.
    pub lost_after: Trailing<Millis>,
    /// The same of when it is weak. It is only there beside the other.
    pub weak_after: Trailing<Millis>,
    /// Those of its queues that its last claim did not name, and until when they count. They are only there beside both.
    pub other_queues: Trailing<Vec<(String, Timestamp)>>,
}

impl WorkerState {
    /// How long it may be silent before it loses its runs.
    pub fn lost_after(&self) -> Millis {
        self.lost_after.as_deref().copied().unwrap_or(limits::WORKER_LOST_AFTER)
    }

    /// It takes runs, and was heard in the last minute: what waits for it alone will not wait in vain.
    pub fn is_accepting_runs(&self, now: Timestamp) -> bool {
        self.order == WorkerOrder::Work && now.since(self.heard_at) < limits::WORKER_LOST_AFTER
    }

    /// It was heard in the last minute, and is not to end: it may take runs again that it does not take just now.
    pub fn is_present(&self, now: Timestamp) -> bool {
        self.order != WorkerOrder::Drain && now.since(self.heard_at) < limits::WORKER_LOST_AFTER
    }

    /// How long it may be silent with its runs before it gets little more.
    pub fn weak_after(&self) -> Millis {
        self.weak_after.as_deref().copied().unwrap_or(default_weak_after(self.lost_after()))
    }

    pub fn is_weak(&self, now: Timestamp) -> bool {
        now.since(self.heard_at) >= self.weak_after()
    }
}

impl Versioned for WorkerState {
    const NAME: &'static str = "worker";
}

/// A claim that was answered, so that it can be answered again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClaimRow {
    pub runs: Vec<(RunId, Token)>,
    /// When it was answered first.
    pub since: Trailing<Timestamp>,
}

impl ClaimRow {
    /// Who asks for a claim again is given runs again that it has not begun, for so many times as long as they wait for their first
    /// beat.
    pub const REPEAT_WINDOW_FACTOR: u64 = 3;
}

impl Versioned for ClaimRow {
    const NAME: &'static str = "claim";
}
