//! Workers: the metadata that they report, their rows, and their remembered claims.

use std::collections::BTreeMap;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{EXCLUDED_NODES_LABEL, Labels, default_weak_after};
use crate::base::limits;
use crate::internal::codec::{Trailing, Versioned, decode_extended, encode_extended};
use crate::{Millis, RunId, Timestamp, Token};

/// A worker's name and namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct WorkerName {
    pub namespace: String,
    pub name: String,
}

/// The metadata that a worker reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct AboutWorker {
    /// How many runs the worker can execute at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The queues that the worker claims from.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
}

// Level 17 stores these three values among a worker's labels, so they stay there. Use the methods of `AboutWorker` for
// them, and give any new value a field.
pub const HANDLERS_LABEL: &str = "handlers=";
pub const GRACE_LABEL: &str = "grace=";
pub const BUSY_LABEL: &str = "busy=";

/// The label with a worker's [`worker_tag`], which selectors match.
pub const WORKER_LABEL: &str = "worker=";

/// Returns a short hash of a worker's name. It is stored, so it must never change.
pub fn worker_tag(name: &str) -> String {
    format!("{:08x}", xxhash_rust::xxh3::xxh3_64(name.as_bytes()) >> 32)
}

/// The values of a [`crate::api::ClaimRequest`] that are stored among the worker's labels.
#[derive(Default)]
pub struct WorkerDetails {
    pub handlers: Option<String>,
    pub grace: Option<Millis>,
    pub busy: Option<String>,
}

impl WorkerDetails {
    pub fn store_in(self, labels: &mut Labels) {
        let grace = self.grace.map(|grace| grace.to_string());
        let values = [(HANDLERS_LABEL, self.handlers), (GRACE_LABEL, grace), (BUSY_LABEL, self.busy)];
        labels.extend(values.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
    }
}

impl AboutWorker {
    /// Returns the labels that the worker has given itself.
    pub(crate) fn own_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        labels.retain(|key, _| {
            ![EXCLUDED_NODES_LABEL, HANDLERS_LABEL, GRACE_LABEL, BUSY_LABEL, WORKER_LABEL, crate::DURABLE_LABEL]
                .contains(&key.as_str())
        });
        labels
    }

    /// Returns the name of the worker's set of handlers.
    pub fn handlers(&self) -> Option<&str> {
        self.labels.get(HANDLERS_LABEL).map(String::as_str)
    }

    /// Returns why the worker has no room for more runs, if it has none.
    pub fn busy(&self) -> Option<&str> {
        self.labels.get(BUSY_LABEL).map(String::as_str)
    }

    /// Returns how long the worker's leases may last past a run's timeout.
    pub fn grace(&self) -> Millis {
        self.labels.get(GRACE_LABEL).and_then(|grace| grace.parse().ok()).unwrap_or_default()
    }

    /// Returns whether `other` adds nothing new: its metadata is equal, and its queues are a subset of these.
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

/// The mode that an operator has set for a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkerOrder {
    #[default]
    Work,
    /// The worker gets no new runs, and waits.
    Pause,
    /// The worker gets no new runs, and should exit after finishing its current ones.
    Drain,
}

/// A worker's row. A worker registers by making a claim.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkerState {
    pub since: Timestamp,
    /// When the worker was last seen, accurate to a few seconds.
    pub heard_at: Timestamp,
    pub about: AboutWorker,
    /// The order does not apply to backups, because its caller lacked the permission `cluster`.
    pub spares_backups: crate::codec::Marked<bool>,
    pub order: WorkerOrder,
    pub machine: crate::codec::Marked<Option<Box<super::MachineState>>>,
    /// A ring of the ids of the worker's latest claims, at most [`crate::base::limits::CLAIMS_REMEMBERED`]. A claim without
    /// an id has an empty string. Each slot has a [`ClaimRow`] with its runs.
    pub claims: Vec<String>,
    /// The index in `claims` that the next claim uses.
    pub next_claim: u8,
    /// The shortest `lost_after` among the worker's queues, if any sets one.
    pub lost_after: Trailing<Millis>,
    /// Likewise for `weak_after`. May be set only if `lost_after` is, because trailing fields are decoded in order.
    pub weak_after: Trailing<Millis>,
    /// The worker's queues that its last claim did not name, each with its expiry time. May be set only if both fields
    /// above are.
    pub other_queues: Trailing<Vec<(String, Timestamp)>>,
}

impl WorkerState {
    /// Returns whether the worker's order lets it claim from a queue.
    pub fn may_claim_from(&self, queue: &str) -> bool {
        let shared = crate::parse_private_queue(queue).map_or(queue, |(shared, _)| shared);
        self.order == WorkerOrder::Work || (*self.spares_backups && shared == crate::BACKUP_QUEUE)
    }

    /// Returns how long the worker may be silent before it loses its runs.
    pub fn lost_after(&self) -> Millis {
        self.lost_after.as_deref().copied().unwrap_or(limits::WORKER_LOST_AFTER)
    }

    fn was_seen_lately(&self, now: Timestamp) -> bool {
        now.since(self.heard_at) < limits::WORKER_LOST_AFTER && !(self.machine.is_some() && self.is_gone(now))
    }

    /// Returns whether the worker accepts runs and was seen in the last minute, so that runs meant only for it are
    /// likely to be claimed.
    pub fn is_accepting_runs(&self, now: Timestamp) -> bool {
        self.order == WorkerOrder::Work && self.was_seen_lately(now)
    }

    /// Returns whether the worker was seen in the last minute and is not draining. A paused worker counts, because it
    /// may resume.
    pub fn is_present(&self, now: Timestamp) -> bool {
        self.order != WorkerOrder::Drain && self.was_seen_lately(now)
    }

    /// Returns how long the worker may be silent before it is suspected to be dead and gets few new runs.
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

/// The stored result of a claim, so that a repeated claim gets the same runs.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClaimRow {
    pub runs: Vec<(RunId, Token)>,
    /// When the claim was first served.
    pub since: Trailing<Timestamp>,
}

impl ClaimRow {
    /// A repeated claim returns unconfirmed runs again only for this many times [`limits::CONFIRM_WITHIN`].
    pub const REPEAT_WINDOW_FACTOR: u64 = 3;
}

impl Versioned for ClaimRow {
    const NAME: &'static str = "claim";
}
