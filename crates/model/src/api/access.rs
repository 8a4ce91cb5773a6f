//! API types for tokens, roles, secrets and the audit log.

use serde::{Deserialize, Serialize};

use crate::{AccessToken, AuditRow, Code, Grant, Millis, Right, Role, Secret, Timestamp, built_in_role};

/// The body of `POST /v1/tokens`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The token's name in lists and in the audit log.
    pub name: String,
    pub grants: Vec<Grant>,
    /// How long the token is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<Millis>,
}

/// A newly created token. Only this response contains its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenCreated {
    /// Send this as `Authorization: Bearer cmp_…`.
    pub secret: String,
    #[serde(flatten)]
    pub token: TokenView,
}

/// A token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenView {
    pub name: String,
    pub grants: Vec<Grant>,
    pub created_at: Timestamp,
    pub created_by: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// When the token was last used, accurate to a few minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_at: Option<Timestamp>,
}

impl TokenView {
    pub fn new(name: String, row: AccessToken) -> Self {
        let AccessToken { hash: _, makers: _, grants, created_at, created_by, expires_at, used_at } = row;
        Self { name, grants, created_at, created_by, expires_at, used_at }
    }
}

/// The body of `PUT /v1/roles/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PutRole))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RoleBody {
    pub rights: Vec<Right>,
    /// Further permissions, as a role's `more_rights` shows them. They may also be listed in `rights`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_rights: Vec<Right>,
    /// Whether a token created by a caller with this role must expire no later than the caller. Unchanged if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokens_expire_with_maker: Option<bool>,
}

impl RoleBody {
    /// Creates a body that leaves the role's other settings unchanged.
    pub fn new(rights: Vec<Right>) -> Self {
        Self { rights, more_rights: Vec::new(), tokens_expire_with_maker: None }
    }
}

/// A role and its permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RoleView {
    pub name: String,
    pub rights: Vec<Right>,
    /// The permissions that clients of level 15 do not know, and would refuse in `rights`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_rights: Vec<Right>,
    /// The role exists in every cluster and cannot be changed.
    pub built_in: bool,
    /// A token created by a caller with this role must expire no later than the caller.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tokens_expire_with_maker: bool,
}

impl RoleView {
    pub fn new(name: String, Role { rights, tokens_expire_with_maker }: Role) -> Self {
        let (rights, more_rights) = rights.into_iter().partition(|right| right.since() <= crate::Level::BASELINE);
        Self { built_in: built_in_role(&name).is_some(), name, rights, more_rights, tokens_expire_with_maker }
    }
}

/// The fields of a [`RoleView`] that the cluster sets. They are ignored when a client sends them back.
pub const ROLE_READ_ONLY_FIELDS: [&str; 2] = ["name", "built_in"];

/// The body of `PUT …/secrets/{name}`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PutSecret))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SecretBody {
    pub value: String,
    /// How long webhooks are also signed with the old value, so that receivers have time to switch to the new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_old: Option<Millis>,
    /// The only hosts that the secret may be sent to, such as `api.example`, `api.example:8443` or `*.corp.example`. An
    /// empty list allows any host, and commands. Unchanged if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<String>>,
}

impl SecretBody {
    /// Creates a body that leaves the secret's hosts unchanged.
    pub fn new(value: impl Into<String>) -> Self {
        Self { value: value.into(), keep_old: None, hosts: None }
    }
}

/// A secret, without its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SecretView {
    pub name: String,
    pub changed_at: Timestamp,
    /// Until this time, webhooks are also signed with the previous value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_until: Option<Timestamp>,
    /// The only hosts that the secret may be sent to.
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

/// The response of `GET /v1/whoami`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Whoami {
    /// The caller's name in the audit log.
    pub name: String,
    pub grants: Vec<Grant>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
}

/// The response of `GET /v1/session`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Session {
    /// The caller's name in the audit log.
    pub name: String,
    /// The responding node.
    pub node: crate::NodeId,
    /// Whether the node authenticates callers.
    pub authentication: bool,
    pub permissions: Vec<Right>,
    /// When the caller's token stops being accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
}

/// An identity provider at which people sign in to the console.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SignInProvider {
    /// The issuer's name in the nodes' `--issuers` file.
    pub name: String,
    /// What the names of its callers start with.
    pub caller_prefix: String,
    /// Where a browser goes after signing out, to end the session at the provider too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_out_url: Option<String>,
}

/// The body of `POST /v1/session:start`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StartSignIn {
    /// The provider's name.
    pub provider: String,
    /// One of the provider's `console_urls`, which may be followed by a fragment.
    pub return_to: String,
}

/// The body of `POST /v1/session:finish`: the query with which the provider has sent the browser back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct FinishSignIn {
    pub state: String,
    pub code: Option<String>,
    pub iss: Option<String>,
    pub error: Option<String>,
    pub error_description: Option<String>,
}

/// Where a browser goes next while it signs in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SignInRedirect {
    pub url: String,
}

impl SignInRedirect {
    pub fn new(url: String) -> Self {
        Self { url }
    }
}

/// A page of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditPage {
    pub items: Vec<AuditView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
    /// Why new actions are not being recorded, if they are not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// An action that a caller performed or was denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditView {
    pub at: Timestamp,
    /// The caller's name.
    pub by: String,
    /// The address that the request came from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The action, such as `put_task`.
    pub did: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The task, run, queue, token or other resource that was acted on. A task addressed by its id appears as `name
    /// (id)`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub to: String,
    /// The task version that the action produced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The error code, if the action was denied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// How many times the action occurred in quick succession.
    #[serde(default = "default_count", skip_serializing_if = "is_default_count")]
    pub count: u32,
    /// The request's `Campanile-Reason` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The request's `X-Request-Id` header.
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
