//! Authorization: permissions, roles, tokens and their grants, secrets, audit rows, and the actor behind a command.
//!
//! The node that receives a request and the leader both check permissions with this code, from replicated rows, and so
//! reach the same result. This module never sees a token's secret, only its hash.

use std::fmt;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use strum::VariantArray;

use super::codec::{Extended, Versioned, decode_extended, encode_extended};
use crate::{Code, Command, RunSource, Target, Timestamp};

/// A permission. Every route requires one.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Encode,
    Decode,
    Serialize,
    Deserialize,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Right {
    /// Read tasks, runs, queues, workers, events and logs.
    Read,
    /// Create, change, pause and delete tasks.
    Write,
    /// Trigger, retry, cancel and prioritize runs.
    Run,
    /// Create tasks that run commands on nodes.
    Exec,
    /// Claim runs from queues and report their results.
    Work,
    /// Configure and pause queues, pause and drain workers, purge dead letters, and set secrets.
    Operate,
    /// Read the cluster's status and metrics.
    Observe,
    /// Create and delete namespaces.
    Namespaces,
    /// Change the cluster's membership and transfer leadership.
    Cluster,
    /// Create and revoke tokens, and change roles.
    Access,
    /// Read the audit log, including denied requests.
    Audit,
    /// Create tasks whose webhooks may reach networks that are otherwise denied.
    Reach,
}

impl Right {
    pub const ALL: &[Self] = <Self as VariantArray>::VARIANTS;

    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether the permission applies to the whole cluster. A grant for a single namespace never confers it.
    pub fn is_cluster_wide(self) -> bool {
        matches!(self, Self::Observe | Self::Namespaces | Self::Cluster | Self::Access | Self::Audit)
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The built-in roles and their permissions.
pub const ROLES: [(&str, &[Right]); 5] = [
    ("viewer", &[Right::Read, Right::Observe]),
    ("submitter", &[Right::Read, Right::Write, Right::Run]),
    ("worker", &[Right::Work]),
    ("operator", &[Right::Read, Right::Write, Right::Run, Right::Operate, Right::Observe]),
    ("admin", Right::ALL),
];

/// Returns the permissions of a built-in role.
pub fn built_in_role(name: &str) -> Option<&'static [Right]> {
    ROLES.iter().find(|(role, _)| *role == name).map(|(_, rights)| *rights)
}

/// A user-defined role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub rights: Vec<Right>,
    /// A token created by a caller with this role must expire no later than the caller. From [`crate::Level::V16`] on.
    pub tokens_expire_with_maker: bool,
}

impl Encode for Role {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        encode_extended(encoder, &self.rights, self.tokens_expire_with_maker.then_some(&true))
    }
}

impl<Context> Decode<Context> for Role {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (rights, extra) = decode_extended(decoder)?;
        Ok(Self { rights, tokens_expire_with_maker: extra.unwrap_or_default() })
    }
}

bincode::impl_borrow_decode!(Role);

impl Versioned for Role {
    const NAME: &'static str = "role";
}

/// A role and the scope in which it applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Grant {
    pub role: String,
    /// Limits the grant to this namespace. If absent, the grant applies to all namespaces and to the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Limits claims to these queues. If absent, all queues are allowed.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "non_empty_queues")]
    pub queues: Vec<String>,
}

/// Rejects an explicitly empty list, so that a generated list that comes out empty does not grant all queues.
fn non_empty_queues<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let queues = Vec::<String>::deserialize(deserializer)?;
    if queues.is_empty() {
        return Err(D::Error::custom("the list has no queues; omit it to allow all queues"));
    }
    Ok(queues)
}

/// The SHA-256 hash of a token's secret.
pub type SecretHash = [u8; 32];

/// A token's row, keyed by the token's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessToken {
    pub hash: SecretHash,
    pub grants: Vec<Grant>,
    pub created_at: Timestamp,
    /// The creator's [`Actor::name`]. For a chain of tokens that created each other, this is the first caller in the
    /// chain that is not configured in the nodes' files.
    pub created_by: String,
    pub expires_at: Option<Timestamp>,
    /// When the token was last used, accurate to a few minutes.
    pub used_at: Option<Timestamp>,
    /// If another token created this one: the chain of creators, the direct creator last. At most
    /// [`crate::base::limits::TOKEN_MAKERS`], from [`crate::Level::V16`] on.
    pub makers: Vec<String>,
}

impl Encode for AccessToken {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { hash, grants, created_at, created_by, expires_at, used_at, makers } = self;
        let creators = Extended(created_by, (!makers.is_empty()).then_some(makers));
        (hash, grants, created_at, creators, expires_at, used_at).encode(encoder)
    }
}

impl<Context> Decode<Context> for AccessToken {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (hash, grants, created_at, Extended(created_by, makers), expires_at, used_at) = Decode::decode(decoder)?;
        Ok(Self { hash, grants, created_at, created_by, expires_at, used_at, makers: makers.unwrap_or_default() })
    }
}

bincode::impl_borrow_decode!(AccessToken);

/// The secret that replaced the secrets of a token in the nodes' files. It applies on every node, whatever its file says.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Replacement {
    pub retired: Vec<SecretHash>,
    pub current: SecretHash,
}

impl Versioned for Replacement {
    const NAME: &'static str = "token replacement";
}

impl Versioned for AccessToken {
    const NAME: &'static str = "token";
}

impl AccessToken {
    /// Returns whether `maker` created this token, directly or through other tokens.
    pub fn descends_from(&self, maker: &str) -> bool {
        self.created_by == maker || self.makers.iter().any(|name| name == maker)
    }

    /// Returns the caller who is accountable for this token's use. Returns `None` if the creator is configured in the
    /// nodes' files, and so is trusted with the whole cluster.
    pub fn maker(&self) -> Option<&str> {
        let is_accountable = ["token:", "jwt:"].iter().any(|kind| self.created_by.starts_with(kind));
        is_accountable.then_some(&self.created_by)
    }
}

/// A caller's effective permissions, with every role resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rights {
    All,
    Granted(Vec<ResolvedGrant>),
}

/// A [`Grant`] whose role is resolved to its permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedGrant {
    pub rights: Vec<Right>,
    pub namespace: Option<String>,
    pub queues: Vec<String>,
}

impl ResolvedGrant {
    fn applies_in(&self, namespace: Option<&str>) -> bool {
        self.namespace.is_none() || self.namespace.as_deref() == namespace
    }
}

impl Rights {
    /// Resolves grants, looking up user-defined roles with `role`. A deleted role has no permissions.
    pub fn of<E>(grants: &[Grant], role: impl Fn(&str) -> Result<Option<Role>, E>) -> Result<Self, E> {
        let resolve = |grant: &Grant| {
            let rights = match built_in_role(&grant.role) {
                // Denied networks are cluster policy, so a built-in role confers `reach` only in a cluster-wide grant.
                // A namespace grant needs a user-defined role that lists it.
                Some(rights) => {
                    let applies = |right: &Right| *right != Right::Reach || grant.namespace.is_none();
                    rights.iter().copied().filter(applies).collect()
                }
                None => role(&grant.role)?.unwrap_or_default().rights,
            };
            Ok(ResolvedGrant { rights, namespace: grant.namespace.clone(), queues: grant.queues.clone() })
        };
        Ok(Self::Granted(grants.iter().map(resolve).collect::<Result<_, E>>()?))
    }

    /// Grants `rights` for the cluster and for all namespaces and queues.
    pub fn everywhere(rights: Vec<Right>) -> Self {
        Self::Granted(vec![ResolvedGrant { rights, namespace: None, queues: Vec::new() }])
    }

    /// Returns whether the caller has `right` in a namespace, or for the cluster if `namespace` is `None`.
    pub fn may(&self, right: Right, namespace: Option<&str>) -> bool {
        let Self::Granted(grants) = self else { return true };
        let namespace = namespace.filter(|_| !right.is_cluster_wide());
        grants.iter().any(|grant| grant.rights.contains(&right) && grant.applies_in(namespace))
    }

    /// Returns whether the caller has any permission in a namespace. The existence of other namespaces is hidden from
    /// the caller.
    pub fn can_see(&self, namespace: &str) -> bool {
        let Self::Granted(grants) = self else { return true };
        let is_namespaced = |right: &Right| !right.is_cluster_wide();
        grants.iter().any(|grant| grant.applies_in(Some(namespace)) && grant.rights.iter().any(is_namespaced))
    }

    /// Returns whether the caller may claim runs from a queue.
    pub fn may_work(&self, namespace: &str, queue: &str) -> bool {
        let Self::Granted(grants) = self else { return true };
        grants.iter().any(|grant| {
            let has_queue = grant.queues.is_empty() || grant.queues.iter().any(|allowed| allowed == queue);
            grant.rights.contains(&Right::Work) && grant.applies_in(Some(namespace)) && has_queue
        })
    }

    /// Returns whether these permissions include all of `others`. A caller may grant only permissions that the caller
    /// has.
    pub fn cover(&self, others: &Self) -> bool {
        let Self::Granted(own_grants) = self else { return true };
        let Self::Granted(others) = others else { return false };
        others.iter().all(|other| {
            let namespace = other.namespace.as_deref();
            let may_work = |queue: Option<&String>| {
                own_grants.iter().any(|grant| {
                    let has_queue = grant.queues.is_empty() || queue.is_some_and(|queue| grant.queues.contains(queue));
                    grant.rights.contains(&Right::Work) && grant.applies_in(namespace) && has_queue
                })
            };
            other.rights.iter().all(|right| match right {
                Right::Work if other.queues.is_empty() => may_work(None),
                Right::Work => other.queues.iter().all(|queue| may_work(Some(queue))),
                // A cluster-wide permission has no effect in a namespace grant.
                right => (right.is_cluster_wide() && namespace.is_some()) || self.may(*right, namespace),
            })
        })
    }
}

/// The caller behind a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Actor {
    /// For example `token:ci`; `file:admin` for a token in the nodes' files; `jwt:corp:anna` for a token from an
    /// issuer; `cluster` for the nodes themselves.
    pub name: String,
    /// The address that the request came from.
    pub from: Option<String>,
    /// The reason that the caller gave, if any.
    pub reason: Option<String>,
    /// The request id that the caller gave, if any.
    pub request: Option<String>,
    /// For a token from an issuer: the caller's groups that affect permissions. For a cluster token: a value that
    /// distinguishes it from later tokens of the same name and, in audit rows, its [creator](AccessToken::maker).
    pub groups: Vec<String>,
}

/// The number of audit buckets shared by all callers of one issuer, or by all tokens of one creator.
const BUCKETS_PER_SOURCE: u64 = 64;

impl Actor {
    /// Returns the audit quota bucket that this actor's rows count against.
    ///
    /// Each actor normally has its own. An issuer or a token creator can produce any number of names, so all of those
    /// share a few buckets.
    pub fn audit_bucket(&self) -> u64 {
        // This hash must never change: every node has to compute the same bucket.
        let hash = |text: &str| xxhash_rust::xxh3::xxh3_64(text.as_bytes());
        let source = match self.name.strip_prefix("jwt:").and_then(|name| name.split_once(':')) {
            Some((issuer, _)) => Some(issuer),
            // Only the creator's name has a colon; the value that distinguishes tokens of the same name has none.
            None => self.groups.iter().map(String::as_str).find(|group| group.contains(':')),
        };
        match source {
            Some(source) => {
                hash(source) / BUCKETS_PER_SOURCE * BUCKETS_PER_SOURCE + hash(&self.name) % BUCKETS_PER_SOURCE
            }
            None => hash(&self.name),
        }
    }
}

/// A command with its actor, so that the leader can check the actor's permissions again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Authenticated {
    pub by: Actor,
    pub command: Command,
}

/// Describes a client's command: the permission that it requires and what the audit log records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditAction<'c> {
    /// The action's name, such as `put_task`.
    pub did: &'static str,
    pub right: Right,
    pub namespace: Option<&'c str>,
    /// The task, run, queue or other resource that the command acts on.
    pub to: String,
}

impl Command {
    /// Describes the command for authorization and audit. Returns `None` for commands that only the cluster issues.
    pub fn audit_action(&self) -> Option<AuditAction<'_>> {
        use Right::{Access, Namespaces, Operate, Run, Work, Write};
        let (did, right, namespace, to) = match self {
            Self::PutTask(put) => ("put_task", Write, &put.task.namespace, put.task.name.clone()),
            Self::PauseTask(pause) => ("pause_task", Write, &pause.task.namespace, pause.task.name.clone()),
            Self::ResumeTask(resume) | Self::ResumeSkipping(resume) => {
                ("resume_task", Write, &resume.task.namespace, resume.task.name.clone())
            }
            Self::DeleteTask(delete) => ("delete_task", Write, &delete.task.namespace, delete.task.name.clone()),
            Self::TriggerTask(trigger) => ("trigger_task", Run, &trigger.task.namespace, trigger.task.name.clone()),
            Self::StartRun(start) => match &start.what {
                RunSource::Task(name) => ("trigger_task", Run, &start.namespace, name.clone()),
                RunSource::Again(run) | RunSource::Letter(run) => ("retry_run", Run, &start.namespace, run.to_string()),
            },
            Self::RetryRun(retry) => ("retry_run", Run, &retry.namespace, retry.run.to_string()),
            Self::CancelRun { namespace, run } | Self::StopRun { namespace, run, .. } => {
                ("cancel_run", Run, namespace, run.to_string())
            }
            Self::PrioritizeRun { namespace, run, .. } => ("prioritize_run", Run, namespace, run.to_string()),
            Self::RetryNow { namespace, run } => ("retry_run_now", Run, namespace, run.to_string()),
            Self::PutQueue { namespace, queue, .. } => ("put_queue", Operate, namespace, queue.clone()),
            Self::DeleteQueue { namespace, queue } => ("delete_queue", Operate, namespace, queue.clone()),
            Self::ForgetDead { namespace, runs } => {
                ("purge_dead_letters", Operate, namespace, format!("{} runs", runs.len()))
            }
            Self::OrderWorker { worker, .. } => ("order_worker", Operate, &worker.namespace, worker.name.clone()),
            Self::Claim(claim) => ("claim", Work, &claim.worker.namespace, claim.worker.name.clone()),
            Self::Beat(beat) => ("beat", Work, &beat.worker.namespace, beat.worker.name.clone()),
            Self::Complete(complete) => ("complete", Work, &complete.worker.namespace, complete.worker.name.clone()),
            Self::CreateNamespace { namespace } => ("create_namespace", Namespaces, namespace, String::new()),
            Self::DeleteNamespace { namespace, .. } | Self::FinishNamespace { namespace, .. } => {
                ("delete_namespace", Namespaces, namespace, String::new())
            }
            Self::PutSecret { namespace, name, .. } => ("put_secret", Operate, namespace, name.clone()),
            Self::DeleteSecret { namespace, name } => ("delete_secret", Operate, namespace, name.clone()),
            Self::SetQuota { namespace, .. } => ("set_quota", Namespaces, namespace, String::new()),
            Self::SetNetworks { namespace, .. } => ("set_networks", Namespaces, namespace, String::new()),
            Self::CreateToken { name, .. } => return Some(AuditAction::cluster_wide("create_token", Access, name)),
            Self::RevokeToken { name } => return Some(AuditAction::cluster_wide("revoke_token", Access, name)),
            Self::ReplaceFileToken { name, .. } => {
                return Some(AuditAction::cluster_wide("replace_token", Access, name));
            }
            Self::PutRole { name, .. } => return Some(AuditAction::cluster_wide("put_role", Access, name)),
            Self::DeleteRole { name } => return Some(AuditAction::cluster_wide("delete_role", Access, name)),
            Self::By(authenticated) => return authenticated.command.audit_action(),
            _ => return None,
        };
        Some(AuditAction { did, right, namespace: Some(namespace), to })
    }

    /// Returns the permissions that a `PutTask` needs in addition to `write`.
    pub fn extra_rights(&self) -> Vec<Right> {
        let Self::PutTask(put) = self else { return Vec::new() };
        let is_exec = matches!(put.spec.target, Target::Exec(_));
        let candidates = [(is_exec, Right::Exec), (put.spec.reaches_denied(), Right::Reach)];
        candidates.into_iter().filter_map(|(is_needed, right)| is_needed.then_some(right)).collect()
    }

    /// Returns the command without its [`Authenticated`] wrapper.
    pub fn inner(&self) -> &Self {
        if let Self::By(authenticated) = self { &authenticated.command } else { self }
    }
}

impl AuditAction<'_> {
    fn cluster_wide(did: &'static str, right: Right, to: &str) -> Self {
        Self { did, right, namespace: None, to: to.to_owned() }
    }
}

/// A sealed secret of a namespace. Tasks refer to it by name, and the API never returns its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secret {
    pub value: String,
    /// The previous value, and until when webhooks are also signed with it.
    pub before: Option<(String, Timestamp)>,
    pub changed_at: Timestamp,
    /// The only hosts that the secret may be sent to; see [`Secret::may_go_to`]. From [`crate::Level::V16`] on.
    pub hosts: Vec<String>,
}

impl Secret {
    /// Returns whether the secret may be sent to a host (in lower case) and port. `None` stands for a command, which
    /// could send it anywhere.
    pub fn may_go_to(&self, destination: Option<(&str, u16)>) -> bool {
        let allows = |allowed: &String| {
            let Some((host, port)) = destination else { return false };
            let pattern = allowed.strip_suffix(&format!(":{port}")).unwrap_or(allowed);
            pattern.strip_prefix('*').map_or(pattern == host, |suffix| host.ends_with(suffix))
        };
        self.hosts.is_empty() || self.hosts.iter().any(allows)
    }
}

impl Encode for Secret {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { value, before, changed_at, hosts } = self;
        encode_extended(encoder, &(value, before, changed_at), (!hosts.is_empty()).then_some(hosts))
    }
}

impl<Context> Decode<Context> for Secret {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ((value, before, changed_at), hosts) = decode_extended(decoder)?;
        Ok(Self { value, before, changed_at, hosts: hosts.unwrap_or_default() })
    }
}

bincode::impl_borrow_decode!(Secret);

impl Versioned for Secret {
    const NAME: &'static str = "secret";
}

/// An audit record of an action that was performed or denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct AuditRow {
    pub by: Actor,
    /// The action's name, such as `put_task`.
    pub did: String,
    pub namespace: Option<String>,
    /// The resource that was acted on.
    pub to: String,
    /// The task version that the action produced.
    pub version: Option<u32>,
    /// The error code, if the action was denied.
    pub refused: Option<Code>,
    /// How many times the action occurred in quick succession.
    pub count: u32,
}

impl Versioned for AuditRow {
    const NAME: &'static str = "audit row";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::{ExecTarget, HttpTarget, Level, PutMode, PutTask, TaskName, TaskSpec, TaskStatus};

    fn any_grant() -> impl Strategy<Value = ResolvedGrant> {
        let right = proptest::sample::select(Right::ALL);
        let namespace = proptest::option::of(proptest::sample::select(vec!["a".to_owned(), "b".to_owned()]));
        let queues = proptest::collection::vec(proptest::sample::select(vec!["x".to_owned(), "y".to_owned()]), 0..2);
        let rights = proptest::collection::vec(right, 0..4);
        (rights, namespace, queues).prop_map(|(rights, namespace, queues)| ResolvedGrant { rights, namespace, queues })
    }

    /// Expands grants into every allowed combination of permission, namespace and (for `work`) queue.
    fn expand(grants: &[ResolvedGrant]) -> Vec<(Right, Option<&'static str>, Option<&'static str>)> {
        let mut all = Vec::new();
        for grant in grants {
            for right in &grant.rights {
                for namespace in [None, Some("a"), Some("b"), Some("c")] {
                    let applies = match (&grant.namespace, namespace) {
                        (None, None) => true,
                        (None, Some(_)) => !right.is_cluster_wide(),
                        (Some(only), namespace) => namespace == Some(only) && !right.is_cluster_wide(),
                    };
                    for queue in ["x", "y", "z"] {
                        let is_allowed = grant.queues.is_empty() || grant.queues.iter().any(|allowed| allowed == queue);
                        if applies && (*right != Right::Work || is_allowed) {
                            all.push((*right, namespace, Some(queue).filter(|_| *right == Right::Work)));
                        }
                    }
                }
            }
        }
        all
    }

    proptest! {
        #[test]
        fn permission_checks_match_the_expanded_grants(
            mine in proptest::collection::vec(any_grant(), 0..4),
            others in proptest::collection::vec(any_grant(), 0..3),
        ) {
            let (expanded, rights) = (expand(&mine), Rights::Granted(mine.clone()));
            for right in Right::ALL {
                let everywhere = expanded.iter().any(|(granted, namespace, _)| granted == right && namespace.is_none());
                prop_assert_eq!(rights.may(*right, None), everywhere);
                for namespace in ["a", "b", "c"] {
                    let here = expanded.iter().any(|(granted, scope, _)| granted == right && *scope == Some(namespace));
                    let expected = if right.is_cluster_wide() { everywhere } else { here };
                    prop_assert_eq!(rights.may(*right, Some(namespace)), expected);
                }
            }
            for namespace in ["a", "b", "c"] {
                let is_seen = expanded.iter().any(|(_, scope, _)| *scope == Some(namespace));
                prop_assert_eq!(rights.can_see(namespace), is_seen);
                for queue in ["x", "y", "z"] {
                    let expected = expanded.contains(&(Right::Work, Some(namespace), Some(queue)));
                    prop_assert_eq!(rights.may_work(namespace, queue), expected);
                }
            }
            // A caller who covers other grants has every permission in them.
            if rights.cover(&Rights::Granted(others.clone())) {
                for (right, namespace, queue) in expand(&others) {
                    let is_mine = expanded.contains(&(right, namespace, queue));
                    prop_assert!(is_mine, "{mine:?} covers {right} in {namespace:?} for queue {queue:?} without having it");
                }
            }
        }
    }

    #[test]
    fn exec_and_denied_networks_need_extra_permissions() {
        let extra_rights = |target: Target, callback: Option<HttpTarget>| {
            let task = TaskName { namespace: "a".into(), name: "b".into() };
            let spec = TaskSpec { callback, ..TaskSpec::new(Vec::new(), target) };
            let (mode, begins) = (PutMode::Create, TaskStatus::Active);
            let put = PutTask { task, spec, mode, begins, idempotency: None, prepared: None };
            Command::PutTask(Box::new(put)).extra_rights()
        };
        let webhook = |reach_denied| HttpTarget { reach_denied, ..HttpTarget::new("http://10.0.0.1/") };
        let exec = || Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
        assert!(extra_rights(Target::Http(webhook(false)), Some(webhook(false))).is_empty());
        assert_eq!(extra_rights(Target::Http(webhook(true)), None), [Right::Reach]);
        assert_eq!(extra_rights(exec(), Some(webhook(true))), [Right::Exec, Right::Reach]);
        let put = Command::PutRole {
            name: "inward".into(),
            role: Role { tokens_expire_with_maker: false, rights: vec![Right::Reach] },
        };
        assert_eq!(put.since(), Level::ROOM, "older builds cannot read it");
    }

    #[test]
    fn an_empty_queue_list_is_rejected() {
        let read = |text: &str| serde_json::from_str::<Grant>(text);
        assert!(read(r#"{"role": "worker"}"#).is_ok_and(|grant| grant.queues.is_empty()));
        assert!(read(r#"{"role": "worker", "queues": ["a"]}"#).is_ok_and(|grant| grant.queues == ["a"]));
        assert!(read(r#"{"role": "worker", "queues": []}"#).unwrap_err().to_string().contains("no queue"));
    }

    #[test]
    fn more_names_do_not_yield_more_audit_buckets() {
        let bucket = |name: String| Actor { name, ..Actor::default() }.audit_bucket();
        let buckets = |prefix: &str| (0..1000).map(|n| bucket(format!("{prefix}{n}"))).collect::<BTreeSet<_>>();
        assert_eq!((buckets("jwt:corp:anna").len(), buckets("token:ci").len()), (64, 1000));
        assert!(buckets("jwt:corp:").is_disjoint(&buckets("jwt:other:")));
        let created_token =
            |name: String| Actor { name, groups: vec!["0f".into(), "token:boss".into()], ..Actor::default() };
        let created_buckets: BTreeSet<_> =
            (0..1000).map(|n| created_token(format!("token:{n}")).audit_bucket()).collect();
        assert_eq!(created_buckets.len(), 64);
        assert_ne!(bucket("token:ci".into()), bucket("file:ci".into()));
    }

    #[test]
    fn admin_covers_all_roles_and_others_only_their_permissions() {
        let none = |_: &str| Ok::<_, ()>(None);
        let rights = |role: &str, namespace: Option<&str>| {
            let grant = Grant { role: role.into(), namespace: namespace.map(str::to_owned), queues: Vec::new() };
            Rights::of(&[grant], none).unwrap()
        };
        for (role, _) in ROLES {
            assert!(rights("admin", None).cover(&rights(role, Some("a"))), "{role}");
            assert!(rights("admin", None).cover(&rights(role, None)), "{role}");
            assert_eq!(
                rights("operator", None).cover(&rights(role, None)),
                !["worker", "admin"].contains(&role),
                "{role}"
            );
        }
        let may_reach = |namespace| rights("admin", namespace).may(Right::Reach, Some("a"));
        assert_eq!([None, Some("a")].map(may_reach), [true, false]);
        assert_eq!(
            rights("gone", None),
            Rights::Granted(vec![ResolvedGrant { rights: vec![], namespace: None, queues: vec![] }])
        );
    }
}
