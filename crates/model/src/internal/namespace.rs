//! Namespaces, the unit of tenancy, with their usage counts, quotas and network rules.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::codec::{Marked, Trailing, Versioned, decode_extended, encode_extended};
use crate::{Json, LogPosition, Millis, TaskState, Timestamp};

/// The namespace that always exists.
pub const DEFAULT_NAMESPACE: &str = "default";

/// A namespace's row. The `default` namespace exists from the start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    pub created_at: Timestamp,
    /// The log position at which the namespace was created. Absent for the default namespace, and possibly for
    /// one that was created before level 15.
    pub place: Option<LogPosition>,
    /// The namespace is being deleted, and accepts no new tasks.
    pub closing: bool,
    pub counts: Counts,
    /// Must be set whenever `networks` is, because trailing fields are decoded in order.
    pub quota: Trailing<Quota>,
    pub networks: Trailing<NetworkRules>,
}

impl Namespace {
    pub fn new(created_at: Timestamp, counts: Counts) -> Self {
        Self { created_at, place: None, closing: false, counts, quota: Trailing(None), networks: Trailing(None) }
    }

    pub fn quota(&self) -> Quota {
        self.quota.as_deref().copied().unwrap_or_default()
    }

    pub fn set_quota(&mut self, quota: Quota) {
        self.quota = Trailing((quota != Quota::default() || self.networks.is_some()).then(|| Box::new(quota)));
    }

    pub fn set_networks(&mut self, networks: NetworkRules) {
        let quota = self.quota();
        self.networks = Trailing((networks != NetworkRules::default()).then(|| Box::new(networks)));
        self.set_quota(quota);
    }

    /// Returns whether a task with this namespace's name belongs to this namespace, and not to a deleted one of the
    /// same name.
    ///
    /// Compares log positions where possible: both namespaces may have the same timestamp, because the log's time can
    /// stand still.
    pub fn owns(&self, task: &TaskState) -> bool {
        match self.place {
            Some(position) => task.id.place() > position,
            None => task.created_at >= self.created_at,
        }
    }
}

impl Versioned for Namespace {
    const NAME: &'static str = "namespace";
}

impl Encode for Namespace {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        encode_extended(encoder, &self.created_at, self.place.as_ref())?;
        self.closing.encode(encoder)?;
        self.counts.encode(encoder)?;
        self.quota.encode(encoder)?;
        self.networks.encode(encoder)
    }
}

impl<Context> Decode<Context> for Namespace {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (created_at, position) = decode_extended(decoder)?;
        Ok(Self {
            created_at,
            place: position,
            closing: Decode::decode(decoder)?,
            counts: Decode::decode(decoder)?,
            quota: Decode::decode(decoder)?,
            networks: Decode::decode(decoder)?,
        })
    }
}

bincode::impl_borrow_decode!(Namespace);

/// Usage counts, updated as rows are added and removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counts {
    /// Tasks that clients can see.
    pub tasks: u64,
    pub live_runs: u64,
    pub idempotency_keys: u64,
}

/// A namespace's quotas. An absent field sets no limit, unless it names a default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Quota {
    /// The maximum number of tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tasks: Option<u64>,
    /// The maximum number of unfinished runs. At the limit, manual runs are rejected, but scheduled occurrences still
    /// fire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_runs: Option<u64>,
    /// The maximum size of a payload, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_bytes: Option<u32>,
    /// The maximum number of requests per second for the namespace. It is split evenly among the nodes that are up,
    /// with at least one per node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
    /// The maximum number of webhooks in flight. It is split among the nodes in proportion to their shards, with at
    /// least one per node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webhooks_in_flight: Option<u32>,
    /// How long events are kept, and duplicates are recognised. Default: one hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_window: Option<Millis>,
    /// The maximum number of events within the window. Default: ten million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<u64>,
    /// The maximum number of delayed matches, and of events that are kept for workflow steps. Default: one million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending_events: Option<u64>,
    /// The maximum number of jobs that are not due yet. Default: ten million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delayed_runs: Option<u64>,
    /// The maximum number of idempotency keys that live longer than ten minutes. Default: ten million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_idempotency_keys: Option<u64>,
    /// The maximum number of dead letters. Beyond it, the oldest are evicted. Default: one million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<u64>,
    /// The maximum size of all dead letters, in bytes. Beyond it, the oldest are evicted. Default: 4 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_bytes: Option<u64>,
}

/// The fields of [`Quota`] that are encoded only if one of them is set.
type QuotaExtension = (Option<u32>, Marked<EventQuota>, Option<u32>, Marked<[Option<u64>; 4]>, Option<u32>);
type EventQuota = (Option<Millis>, Option<u64>, Option<u64>);

impl Quota {
    /// Returns an error message if adding `added` to `counts` would exceed the quota of the namespace `name`.
    ///
    /// `apply` may store the message in an attempt's record, so changing its text needs a feature level.
    pub fn exceeded(self, name: &str, counts: Counts, added: Counts) -> Option<String> {
        let tasks = ("tasks", counts.tasks, added.tasks, self.tasks);
        let runs = ("live runs", counts.live_runs, added.live_runs, self.live_runs);
        [tasks, runs].into_iter().find_map(|(resource, current, added, allowed)| {
            let allowed = allowed.filter(|allowed| added > 0 && current.saturating_add(added) > *allowed)?;
            let added = if added == 1 { String::new() } else { format!(" and {added} more were requested") };
            Some(format!("namespace {name:?} has {current} {resource}{added}, but its quota is {allowed}"))
        })
    }

    /// Returns an error message if the payload exceeds the quota of the namespace `name`.
    pub fn payload_error(self, name: &str, payload: Option<&Json>) -> Option<String> {
        let length = payload?.len();
        let allowed = self.payload_bytes?;
        let is_too_long = length > allowed as usize;
        is_too_long.then(|| format!("the payload has {length} bytes, and namespace {name:?} allows {allowed}"))
    }

    fn extension(&self) -> QuotaExtension {
        let of_events = Marked(self.of_events());
        let of_jobs = Marked(self.of_jobs());
        (self.payload_bytes, of_events, self.requests_per_second, of_jobs, self.webhooks_in_flight)
    }

    fn of_jobs(&self) -> [Option<u64>; 4] {
        [self.delayed_runs, self.long_idempotency_keys, self.dead_letters, self.dead_letter_bytes]
    }

    fn of_events(&self) -> EventQuota {
        (self.event_window, self.events, self.pending_events)
    }

    /// Returns the `event_window`, or its default.
    pub fn window(&self) -> Millis {
        self.event_window.unwrap_or(crate::limits::EVENT_WINDOW)
    }
}

impl Encode for Quota {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let extension = self.extension();
        encode_extended(
            encoder,
            &(self.tasks, self.live_runs),
            (extension != QuotaExtension::default()).then_some(&extension),
        )
    }
}

impl<Context> Decode<Context> for Quota {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ((tasks, live_runs), extension): (_, Option<QuotaExtension>) = decode_extended(decoder)?;
        let (payload_bytes, Marked(of_events), requests_per_second, Marked(of_jobs), webhooks_in_flight) =
            extension.unwrap_or_default();
        let [delayed_runs, long_idempotency_keys, dead_letters, dead_letter_bytes] = of_jobs;
        let (event_window, events, pending_events) = of_events;
        Ok(Self {
            tasks,
            live_runs,
            payload_bytes,
            requests_per_second,
            webhooks_in_flight,
            event_window,
            events,
            pending_events,
            delayed_runs,
            long_idempotency_keys,
            dead_letters,
            dead_letter_bytes,
        })
    }
}

bincode::impl_borrow_decode!(Quota);

/// The networks that a namespace's webhooks may reach, applied on top of the nodes' configuration. Networks are in CIDR
/// notation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct NetworkRules {
    /// Exceptions to this namespace's and the nodes' deny lists. They never allow the nodes' own addresses or
    /// link-local addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<String>,
    /// The proxy for the namespace's webhooks, such as `http://proxy.example:3128`. Overrides the nodes' proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::codec;

    #[test]
    fn rows_round_trip_with_any_optional_fields() {
        let networks = NetworkRules { allow: vec!["10.0.0.0/8".into()], ..NetworkRules::default() };
        let quotas = [
            Quota::default(),
            Quota { tasks: Some(7), ..Quota::default() },
            Quota { webhooks_in_flight: Some(3), ..Quota::default() },
        ];
        for (quota, place) in quotas.into_iter().zip([None, Some(LogPosition(7)), None]) {
            for rules in [NetworkRules::default(), networks.clone()] {
                let mut row = Namespace { place, ..Namespace::new(Timestamp::from_millis(5), Counts::default()) };
                row.set_quota(quota);
                row.set_networks(rules.clone());
                let read: Namespace = codec::decode(&codec::encode(&row, crate::Level::NEWEST)).unwrap();
                assert_eq!((&read, read.quota()), (&row, quota));
                assert_eq!(read.networks.as_deref().cloned().unwrap_or_default(), rules);
            }
        }
    }

    #[test]
    fn a_quota_without_new_fields_keeps_its_old_encoding() {
        let quota = Quota { tasks: Some(7), live_runs: Some(9), ..Quota::default() };
        let mut new = Vec::new();
        let mut old = Vec::new();
        codec::encode_body(&quota, &mut new);
        codec::encode_body(&(Some(7_u64), Some(9_u64)), &mut old);
        assert_eq!(new, old);
    }
}
