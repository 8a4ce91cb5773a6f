//! A revocable router for callers in the node's own process, which need no connection. Callers may keep it after the
//! node has stopped. It must then hold no reference to the node, so that another node can start on the same disk.

use std::sync::{Arc, PoisonError, RwLock};

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any};
use axum::{Extension, Router};
use campanile_model::Code;
use tower::ServiceExt;

use crate::auth::Principal;
use crate::service::ServiceError;

/// The node's paths, as routes for a host service. A `route_layer` would not guard a fallback.
///
/// axum panics if a host has a route with the same pattern as one of these. So each has its wildcard inside a segment,
/// where a host has none, and the host's own `/metrics` or `/v1/users` is the closer match.
const ROUTES: &[&str] = &[
    "/v1{*rest}",
    "/metric{rest}",
    "/live{rest}",
    "/ready{rest}",
    #[cfg(feature = "console")]
    "/",
    #[cfg(feature = "console")]
    "/consol{*rest}",
    #[cfg(feature = "grpc")]
    "/campanile.v1.{*rest}",
    #[cfg(feature = "grpc")]
    "/grpc.{*rest}",
];
/// axum hides a wildcard of this name, so that `Path` in a host's middleware has only the host's parameters.
const HIDDEN_WILDCARD: &str = "__private__axum_fallback";

/// Owns the node's router. Dropping it revokes every router that it handed out.
pub struct LocalRouter(Arc<RwLock<Option<Router>>>);

impl LocalRouter {
    pub fn new(router: Router) -> Self {
        Self(Arc::new(RwLock::new(Some(router))))
    }

    /// Returns the routes for a host service to mount.
    pub fn router(&self) -> Router {
        let routes = ROUTES.iter().map(|route| route.replace("rest", HIDDEN_WILDCARD));
        routes.fold(Router::new(), |router, route| router.route(&route, self.handler()))
    }

    /// Returns a router for the node's own client, which needs no authentication.
    pub fn own_router(&self) -> Router {
        Router::new().fallback_service(self.handler()).layer(Extension(Principal::cluster()))
    }

    /// Forwards to the node until `self` is dropped, and then responds with `shutting_down`.
    fn handler(&self) -> MethodRouter {
        let shared = self.0.clone();
        any(move |request: Request| {
            let router = shared.read().unwrap_or_else(PoisonError::into_inner).clone();
            forward(router, request)
        })
    }
}

impl Drop for LocalRouter {
    fn drop(&mut self) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).take();
    }
}

async fn forward(router: Option<Router>, mut request: Request) -> Response {
    // Drop the host application's extensions, except the principal and the original URI. axum would otherwise prefix
    // the host's matched route to the node's, and authorization looks up the matched route.
    let host_extensions = std::mem::take(request.extensions_mut());
    if let Some(caller) = host_extensions.get::<Principal>() {
        request.extensions_mut().insert(caller.clone());
    }
    if let Some(uri) = host_extensions.get::<axum::extract::OriginalUri>() {
        request.extensions_mut().insert(uri.clone());
    }
    match router {
        Some(router) => router.oneshot(request).await.into_response(),
        None => ServiceError::new(Code::ShuttingDown, "this node has shut down").into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use http::StatusCode;

    use super::*;

    #[tokio::test]
    async fn every_operation_has_a_route() {
        let local = LocalRouter::new(Router::new().fallback(async || "the node"));
        for route in crate::service::operations::ALL.iter().flat_map(|operation| operation.routes()) {
            let request = Request::get(route.replace(['{', '}'], "")).body(Body::empty()).unwrap();
            assert_eq!(local.router().oneshot(request).await.unwrap().status(), StatusCode::OK, "{route}");
        }
    }

    #[tokio::test]
    async fn a_revoked_router_holds_no_reference_to_the_node() {
        let held = Arc::new(());
        let inner = held.clone();
        let local = LocalRouter::new(Router::new().fallback(move || std::future::ready(format!("{:?}", *inner))));
        let host_router = Router::new().nest("/prefix", local.router());
        let send = || host_router.clone().oneshot(Request::get("/prefix/v1/x").body(Body::empty()).unwrap());
        assert_eq!(send().await.unwrap().status(), StatusCode::OK);
        drop(local);
        assert_eq!(send().await.unwrap().status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
