//! API types for namespaces.

use serde::{Deserialize, Serialize};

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
    /// The namespace's quota, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// The network rules for the namespace's webhooks, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks: Option<NetworkRules>,
}

/// The fields of a [`NamespaceView`] that the cluster sets. They are ignored when a client sends them back.
pub const NAMESPACE_READ_ONLY_FIELDS: [&str; 6] =
    ["name", "state", "created_at", "tasks", "live_runs", "idempotency_keys"];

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
