//! Tokens, roles and the audit.

use serde::{Deserialize, Serialize};

use crate::{AccessToken, AuditRow, Code, Grant, Millis, Right, Role, Secret, Timestamp, built_in_role};

/// `POST /v1/tokens`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// What it is called in lists and in the audit.
    pub name: String,
    pub grants: Vec<Grant>,
    /// After this it is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<Millis>,
}

/// The answer to it. The secret is told here, and never again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenCreated {
    /// To be sent as `Authorization: Bearer cmp_…`.
    pub secret: String,
    #[serde(flatten)]
    pub token: TokenView,
}

/// A token, without its secret, which nobody knows but its owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenView {
    pub name: String,
    pub grants: Vec<Grant>,
    pub created_at: Timestamp,
    pub created_by: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// To within some minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_at: Option<Timestamp>,
}

impl TokenView {
    pub fn new(name: String, row: AccessToken) -> Self {
        let AccessToken { hash: _, makers: _, grants, created_at, created_by, expires_at, used_at } = row;
        Self { name, grants, created_at, created_by, expires_at, used_at }
    }
}

/// The rights of a role: a [`RoleBody`] that leaves the other settings as they are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PutRole {
    pub rights: Vec<Right>,
}

/// `PUT /v1/roles/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PutRole))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RoleBody {
    pub rights: Vec<Right>,
    /// Whether a token made by a caller with this role must expire no later than the caller. Unchanged if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokens_expire_with_maker: Option<bool>,
}

impl From<PutRole> for RoleBody {
    fn from(PutRole { rights }: PutRole) -> Self {
        Self { rights, tokens_expire_with_maker: None }
    }
}

/// A role, and what those may do who have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RoleView {
    pub name: String,
    pub rights: Vec<Right>,
    /// It is there in every cluster, and stays as it is.
    pub built_in: bool,
    /// A token made by a caller with this role must expire no later than the caller.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tokens_expire_with_maker: bool,
}

impl RoleView {
    pub fn new(name: String, Role { rights, tokens_expire_with_maker }: Role) -> Self {
        Self { built_in: built_in_role(&name).is_some(), name, rights, tokens_expire_with_maker }
    }
}

/// Fields of a [`RoleView`] that the cluster gives; ignored when a client sends them back.
pub const ROLE_READ_ONLY_FIELDS: [&str; 2] = ["name", "built_in"];

/// `PUT …/secrets/{name}`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PutSecret))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SecretBody {
    pub value: String,
    /// How long webhooks are signed with the old value, too: as long as receivers take to learn the new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_old: Option<Millis>,
    /// The only hosts that the secret may go to, such as `api.example`, `api.example:8443` or `*.corp.example`. Empty: any
    /// host, and commands. Unchanged if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<String>>,
}

impl From<PutSecret> for SecretBody {
    fn from(PutSecret { value, keep_old }: PutSecret) -> Self {
        Self { value, keep_old, hosts: None }
    }
}

/// The value of a secret: a [`SecretBody`] that leaves the other settings as they are.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PutSecret {
    pub value: String,
    /// How long webhooks are signed with the old value, too: as long as receivers take to learn the new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_old: Option<Millis>,
}

/// A secret, without what it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SecretView {
    pub name: String,
    pub changed_at: Timestamp,
    /// Until then webhooks are signed with the value before, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_until: Option<Timestamp>,
    /// The only hosts that it may go to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
}

impl SecretView {
    pub fn new(name: String, row: &Secret) -> Self {
        Self {
            name,
            hosts: row.hosts.clone(),
            changed_at: row.changed_at,
            old_until: row.before.as_ref().map(|(_, until)| *until),
        }
    }
}

/// `GET /v1/whoami`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Whoami {
    /// As the audit calls the caller.
    pub name: String,
    pub grants: Vec<Grant>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
}

/// A page of the audit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditPage {
    pub items: Vec<AuditView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
    /// Why what is done now does not come to stand here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Something that somebody did, or that was refused to him.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditView {
    pub at: Timestamp,
    pub by: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    pub did: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The task, run, queue, token or whatever else it was done to. A task that was called by its id is `name (id)`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub to: String,
    /// The task's version that came of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The error code, if it was refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// How often, one soon after the other.
    #[serde(default = "default_count", skip_serializing_if = "is_default_count")]
    pub count: u32,
    /// What `Campanile-Reason` said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What `X-Request-Id` said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
}

fn default_count() -> u32 {
    1
}

fn is_default_count(count: &u32) -> bool {
    *count == default_count()
}

impl AuditView {
    pub fn new(at: Timestamp, row: AuditRow) -> Self {
        let AuditRow { by, did, namespace, to, version, refused, count } = row;
        let refused = refused.map(|code: Code| code.as_str().to_owned());
        let crate::Actor { name, from, reason, request, groups: _ } = by;
        Self { at, by: name, from, did, namespace, to, version, refused, count, reason, request }
    }
}
