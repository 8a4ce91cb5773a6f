//! API types for namespaces.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::{NetworkRules, Quota, Timestamp};

/// A namespace with its usage and settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceView {
    pub name: String,
    pub state: NamespaceState,
    /// Absent for `default`, which always exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_at: Option<Timestamp>,
    pub tasks: u64,
    pub live_runs: u64,
    /// The number of temporarily remembered keys, including those of `dedup` and `rate_limit`.
    pub idempotency_keys: u64,
    /// Jobs that are not due yet. This and the next counts are absent if they are zero.
    #[serde(default, skip_serializing_if = "is_default")]
    pub delayed_runs: u64,
    /// The part of `idempotency_keys` that lives longer than ten minutes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub long_idempotency_keys: u64,
    /// Failed runs that nobody has retried or purged, including workflow runs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dead_letters: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub dead_letter_bytes: u64,
    /// How many dead letters have been dropped to keep within the quota.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dead_letters_evicted: u64,
    /// How many dead letters have been removed because of their age.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dead_letters_expired: u64,
    /// What a deletion would destroy, counted by kind. Present only in responses for a single namespace.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub contents: BTreeMap<String, u64>,
    /// The namespace's quota, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// The network rules for the namespace's webhooks, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks: Option<NetworkRules>,
}

/// The fields of a [`NamespaceView`] that the cluster sets. They are ignored when a client sends them back.
pub const NAMESPACE_READ_ONLY_FIELDS: [&str; 13] = [
    "name",
    "state",
    "created_at",
    "tasks",
    "live_runs",
    "idempotency_keys",
    "delayed_runs",
    "long_idempotency_keys",
    "dead_letters",
    "dead_letter_bytes",
    "dead_letters_evicted",
    "dead_letters_expired",
    "contents",
];

/// The body of `PUT /v1/namespaces/{ns}`. Absent fields are unchanged; a request without a body only ensures that the
/// namespace exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct PutNamespace {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<NetworkRules>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NamespaceState {
    Active,
    /// The namespace accepts no new tasks. If the deletion was interrupted, delete it again.
    Deleting,
}

/// All namespaces, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Namespaces {
    pub items: Vec<NamespaceView>,
}
