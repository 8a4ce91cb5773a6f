//! Authorization: permissions, roles and grants.
//!
//! The node that receives a request and the leader both check permissions with this code, from replicated rows, and so
//! reach the same result.

use crate::AccessToken;
use crate::Secret;
use std::fmt;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use strum::VariantArray;

use super::codec::{Versioned, decode_extended, encode_extended};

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
    /// Trigger, retry, cancel and prioritize runs, and send events.
    Run,
    /// Create tasks that run commands on nodes.
    Exec,
    /// Claim runs from queues and report their results.
    Work,
    /// Configure and pause queues, pause and drain workers, purge dead letters, and set secrets and hooks.
    Operate,
    /// Read the cluster's status and metrics.
    Observe,
    /// Create and delete namespaces.
    Namespaces,
    /// Change the cluster's membership, transfer leadership and define brokers.
    Cluster,
    /// Create and revoke tokens, and change roles.
    Access,
    /// Read the audit log, including denied requests.
    Audit,
    /// Create tasks whose webhooks may reach networks that are otherwise denied.
    #[serde(alias = "allow_denied_networks")]
    Reach,
    /// Create tasks that store the responses of webhooks, which makes them readable.
    Capture,
    /// Install and delete plug-ins.
    Plugins,
}

impl Right {
    pub const ALL: &[Self] = <Self as VariantArray>::VARIANTS;

    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns the lowest feature level at which a role may have the permission.
    pub fn since(self) -> crate::Level {
        if matches!(self, Self::Capture | Self::Plugins) { crate::Level::V16 } else { crate::Level::BASELINE }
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

bincode::impl_borrow_decode!(AccessToken);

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
        let mut grants: Vec<ResolvedGrant> = grants.iter().map(resolve).collect::<Result<_, E>>()?;
        // A caller that could grant `admin` at level 15 must still be able to, although `admin` has gained `capture` and
        // `plugins`. Its commands can already fetch any URL and run any code.
        if grants.iter().any(|grant| grant.rights.contains(&Right::Access) && grant.namespace.is_none()) {
            for gained in [Right::Capture, Right::Plugins] {
                let lacks_it =
                    |grant: &&mut ResolvedGrant| grant.rights.contains(&Right::Exec) && !grant.rights.contains(&gained);
                grants.iter_mut().filter(lacks_it).for_each(|grant| grant.rights.push(gained));
            }
        }
        Ok(Self::Granted(grants))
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

bincode::impl_borrow_decode!(Secret);

#[cfg(test)]
mod tests {

    use proptest::prelude::*;

    use super::*;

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
                            all.push((*right, namespace, (*right == Right::Work).then_some(queue)));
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
            let expanded = expand(&mine);
            let rights = Rights::Granted(mine.clone());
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
    fn an_empty_queue_list_is_rejected() {
        let read = |text: &str| serde_json::from_str::<Grant>(text);
        assert!(read(r#"{"role": "worker"}"#).is_ok_and(|grant| grant.queues.is_empty()));
        assert!(read(r#"{"role": "worker", "queues": ["a"]}"#).is_ok_and(|grant| grant.queues == ["a"]));
        assert!(read(r#"{"role": "worker", "queues": []}"#).unwrap_err().to_string().contains("no queue"));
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
