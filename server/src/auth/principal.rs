//! The caller of a service operation: its identity and permissions.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use campanile_model::{Actor, Code, Grant, Rejection, Right, Rights, Timestamp};

use crate::error::{ServiceError, ServiceResult};

/// The actor name that nodes use for their own work.
pub const CLUSTER: &str = "cluster";
const ANONYMOUS: &str = "anonymous";

/// An authenticated caller and its permissions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Principal {
    inner: Arc<Inner>,
    /// The client's address, if the request came over the network.
    pub address: Option<IpAddr>,
    /// Whether the rate limits have counted this request.
    pub is_admitted: bool,
}

#[derive(Debug)]
struct Inner {
    actor: Actor,
    rights: Rights,
    grants: Vec<Grant>,
    expires_at: Option<Timestamp>,
    /// The name that an anonymous caller gives itself. Nothing verifies it.
    claimed_name: Option<String>,
}

impl Principal {
    pub fn new(actor: Actor, rights: Rights, grants: Vec<Grant>, expires_at: Option<Timestamp>) -> Self {
        let inner = Inner { actor, rights, grants, expires_at, claimed_name: None };
        Self { inner: Arc::new(inner), address: None, is_admitted: false }
    }

    /// Returns the caller of a node with authentication off. It has every permission.
    pub fn anonymous() -> Self {
        Self::unrestricted(ANONYMOUS)
    }

    /// Returns the principal for the cluster's own work, and for the program that embeds a node. It has every
    /// permission.
    pub fn cluster() -> Self {
        Self::unrestricted(CLUSTER)
    }

    pub fn is_cluster(&self) -> bool {
        self.inner.actor.name == CLUSTER
    }

    fn unrestricted(name: &str) -> Self {
        let actor = Actor { name: name.to_owned(), ..Actor::default() };
        let grants = vec![Grant { role: "admin".into(), ..Grant::default() }];
        Self::new(actor, Rights::All, grants, None)
    }

    /// Returns this principal with the request's reason and id attached, for the audit log. `user` is the name
    /// that the request claims for its caller, which counts only for an anonymous one.
    pub fn with_request_info(&self, reason: Option<String>, request: Option<String>, user: Option<String>) -> Self {
        let claimed_name = user.filter(|_| self.inner.actor.name == ANONYMOUS);
        if reason.is_none() && request.is_none() && claimed_name.is_none() {
            return self.clone();
        }
        let Inner { actor, rights, grants, expires_at, .. } = &*self.inner;
        let actor = Actor { reason, request, ..actor.clone() };
        let inner =
            Inner { actor, rights: rights.clone(), grants: grants.clone(), expires_at: *expires_at, claimed_name };
        Self { inner: Arc::new(inner), ..*self }
    }

    pub fn with_address(&self, address: Option<IpAddr>) -> Self {
        Self { address, ..self.clone() }
    }

    pub fn actor(&self) -> &Actor {
        &self.inner.actor
    }

    /// Returns the caller as a task's history records it.
    pub fn author(&self) -> campanile_model::Author {
        let Inner { actor, claimed_name, .. } = &*self.inner;
        let name = claimed_name.as_ref().unwrap_or(&actor.name).clone();
        campanile_model::Author {
            name,
            from: self.address.map(|address| address.to_string()),
            reason: actor.reason.clone(),
        }
    }

    pub fn rights(&self) -> &Rights {
        &self.inner.rights
    }

    pub fn grants(&self) -> &[Grant] {
        &self.inner.grants
    }

    pub fn expires_at(&self) -> Option<Timestamp> {
        self.inner.expires_at
    }

    /// Fails unless the caller has the permission in `namespace`, or cluster-wide if that is `None`.
    pub fn check(&self, right: Right, namespace: Option<&str>) -> ServiceResult<()> {
        check(&self.inner.rights, right, namespace).map_err(ServiceError)
    }

    /// Returns whether the caller may read a namespace. Responses to writes omit details if it may not.
    pub fn may_read(&self, namespace: &str) -> bool {
        self.inner.rights.may(Right::Read, Some(namespace))
    }

    /// Fails unless the caller may claim runs from the queue.
    pub fn check_work(&self, namespace: &str, queue: &str) -> Result<(), Rejection> {
        check_work(&self.inner.rights, namespace, queue)
    }
}

pub fn check_work(rights: &Rights, namespace: &str, queue: &str) -> Result<(), Rejection> {
    if rights.may_work(namespace, queue) {
        return Ok(());
    }
    Err(Rejection::new(Code::Forbidden, format!("this requires the work permission for queue {queue:?}")))
}

/// Prevents privilege escalation: fails unless `rights` cover `given`. `kind` is "token" or "role", for the message.
pub fn check_no_escalation(rights: &Rights, given: &Rights, kind: &str) -> Result<(), Rejection> {
    if rights.cover(given) {
        return Ok(());
    }
    Err(Rejection::new(Code::Forbidden, format!("a {kind} cannot have permissions that its creator lacks")))
}

/// Fails unless `rights` include the permission. A namespace that the caller may not see is reported as not found.
pub fn check(rights: &Rights, right: Right, namespace: Option<&str>) -> Result<(), Rejection> {
    if rights.may(right, namespace) {
        return Ok(());
    }
    Err(match namespace.filter(|_| !right.is_cluster_wide()) {
        Some(name) if !rights.can_see(name) => {
            Rejection::new(Code::NamespaceNotFound, format!("there is no namespace {name:?}"))
        }
        Some(name) => {
            Rejection::new(Code::Forbidden, format!("this requires the {right} permission in namespace {name:?}"))
        }
        None => Rejection::new(Code::Forbidden, format!("this requires the {right} permission for all namespaces")),
    })
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.inner.actor.name)
    }
}
