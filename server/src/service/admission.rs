//! The checks that every operation passes first: the caller's rate limit, its permission, and the namespace's rate
//! limit.

use campanile_model::{Code, limits};
use futures::future::BoxFuture;

use super::operations::{Operation, Requirement};
use super::rate_limit::node_share;
use super::{Principal, Service, ServiceError, ServiceResult};

impl Service {
    /// Counts a request against the rate limits and checks its permission. A transport may call this before it reads
    /// the request's body. It then passes the returned principal to the operation, which does not count it again.
    pub fn admit<'a>(
        &'a self,
        operation: &'a Operation,
        by: Principal,
        namespace: Option<&'a str>,
    ) -> BoxFuture<'a, ServiceResult<Principal>> {
        Box::pin(self.count_and_check(operation, by, namespace))
    }

    async fn count_and_check(
        &self,
        operation: &Operation,
        mut by: Principal,
        namespace: Option<&str>,
    ) -> ServiceResult<Principal> {
        // Count before the permission check, so that denied requests count too.
        if !by.is_cluster() {
            self.rate_limiter.check_caller(&self.caller_key(&by), operation.class, self.clock.instant())?;
        }
        if let Requirement::Permission(right) = operation.requirement {
            if by.check(right, namespace).is_err() {
                // One of the caller's roles may have just gained the permission.
                by = self.auth.refresh_roles(by.clone(), &self.replica).await?.with_address(by.address);
                by.check(right, namespace)?;
            }
            if let Some(namespace) = namespace.filter(|_| !right.is_cluster_wide()) {
                self.check_namespace_rate(operation, namespace)?;
            }
        }
        by.is_admitted = true;
        Ok(by)
    }

    /// The first step of every operation. Admits the request, unless a transport has done so or the cluster itself is
    /// the caller, and checks the permission in the namespace that the operation really acts on.
    pub(super) async fn authorize(
        &self,
        operation: &Operation,
        by: &Principal,
        namespace: Option<&str>,
    ) -> ServiceResult<()> {
        if !by.is_admitted && !by.is_cluster() {
            return self.admit(operation, by.clone(), namespace).await.map(drop);
        }
        match operation.requirement {
            Requirement::Permission(right) => by.check(right, namespace),
            Requirement::Public | Requirement::Authenticated => Ok(()),
        }
    }

    /// Returns the key under which a request counts towards per-caller limits: the caller's name, or its address when
    /// authentication is off.
    pub fn caller_key(&self, by: &Principal) -> String {
        let address = by.address.filter(|_| !self.auth.is_enabled());
        address.map_or_else(|| by.actor().name.clone(), |address| address.to_string())
    }

    /// Enforces this node's share of the namespace's request quota.
    pub(super) fn check_namespace_rate(&self, operation: &Operation, namespace: &str) -> ServiceResult<()> {
        let view = self.view();
        let quota = view.namespace(namespace)?.and_then(|row| row.quota().requests_per_second);
        let Some(allowed) = quota else { return Ok(()) };
        let share = node_share(allowed, &view.nodes()?, self.node);
        self.rate_limiter.check_namespace(namespace, operation.class, allowed, share, self.clock.instant())
    }
}

/// Checks the number of items that a request asks for in one page.
pub(super) fn check_page_size(size: usize) -> ServiceResult<()> {
    if (1..=limits::PAGE_ITEMS).contains(&size) {
        return Ok(());
    }
    let message = format!("{size} is not between 1 and {}", limits::PAGE_ITEMS);
    Err(ServiceError::field(Code::LimitExceeded, "limit", message))
}

#[cfg(test)]
mod tests {
    use campanile_model::{Actor, Grant, PutMode, Rights, TaskName, Timestamp};
    use campanile_store::TaskQuery;

    use super::super::{Consistency, Deps, PutRequest};
    use super::*;
    use crate::definition;
    use crate::testing::OneNode;

    fn caller(role: &str, namespace: &str) -> Principal {
        let grants = vec![Grant { role: role.into(), namespace: Some(namespace.into()), ..Grant::default() }];
        let rights = Rights::of(&grants, |_| Ok::<_, ()>(None)).unwrap();
        Principal::new(Actor { name: role.into(), ..Actor::default() }, rights, grants, None)
    }

    fn request(name: &str) -> PutRequest {
        let body = br#"{"target": {"queue": {"name": "mail"}}}"#;
        let definition = definition::read(body, Timestamp::default(), campanile_model::Level::NEWEST).unwrap();
        let task = TaskName { namespace: "default".into(), name: name.into() };
        PutRequest { task, definition, mode: PutMode::Create, idempotency: None, trace: None, rollback_of: None }
    }

    fn code<T>(result: ServiceResult<T>) -> Option<Code> {
        result.err().map(|error| error.0.code)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_service_refuses_without_any_transport() {
        let node = OneNode::start().await;
        let service = Service::new(Deps::for_test(&node));
        let admin = Principal::anonymous();
        let viewer = caller("viewer", "default");
        let outsider = caller("admin", "other");
        let task = request("a").task;

        assert_eq!(code(service.put_task(&viewer, request("a")).await), Some(Code::Forbidden));
        assert_eq!(code(service.put_task(&admin, request("not a name")).await), Some(Code::InvalidField));
        assert_eq!(code(service.put_task(&admin, request("a")).await), None);

        assert_eq!(code(service.get_task(&viewer, &task, None, Consistency::Linearizable).await), None);
        assert_eq!(
            code(service.get_task(&outsider, &task, None, Consistency::Stale).await),
            Some(Code::NamespaceNotFound)
        );
        assert_eq!(code(service.list_tokens(&viewer, Consistency::Stale).await), Some(Code::Forbidden));
        let everything = TaskQuery { namespace: "default".into(), max: usize::MAX, ..TaskQuery::default() };
        assert_eq!(
            code(service.list_tasks(&viewer, everything, None, Consistency::Stale).await),
            Some(Code::LimitExceeded)
        );

        // Being admitted in its own namespace gives a caller nothing in another.
        let admitted = service.admit(&super::super::op::GET_TASK, outsider, Some("other")).await.unwrap();
        assert_eq!(
            code(service.get_task(&admitted, &task, None, Consistency::Stale).await),
            Some(Code::NamespaceNotFound)
        );
        drop(service);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_service_enforces_the_callers_rate_limit() {
        let node = OneNode::start().await;
        let service = Service::new(Deps { requests_per_caller: Some(0), ..Deps::for_test(&node) });
        assert_eq!(code(service.whoami(&caller("viewer", "default")).await), Some(Code::RateLimited));
        drop(service);
        node.stop().await;
    }
}
