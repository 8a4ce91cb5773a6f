//! A revocable router for callers in the node's own process, which need no connection. Callers may keep it after the
//! node has stopped. It must then hold no reference to the node, so that another node can start on the same disk.

use std::sync::{Arc, PoisonError, RwLock};

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use campanile_model::Code;
use tower::ServiceExt;

use crate::auth::Principal;
use crate::service::ServiceError;

/// Owns the node's router. Dropping it revokes every router that it handed out.
pub struct LocalRouter(Arc<RwLock<Option<Router>>>);

impl LocalRouter {
    pub fn new(router: Router) -> Self {
        Self(Arc::new(RwLock::new(Some(router))))
    }

    /// Returns a router that forwards to the node until `self` is dropped, and then responds with `shutting_down`.
    pub fn router(&self) -> Router {
        let shared = self.0.clone();
        Router::new().fallback(move |request: Request| {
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
    async fn a_revoked_router_holds_no_reference_to_the_node() {
        let held = Arc::new(());
        let inner = held.clone();
        let local = LocalRouter::new(Router::new().fallback(move || std::future::ready(format!("{:?}", *inner))));
        let host_router = Router::new().nest("/prefix", local.router());
        let send = || host_router.clone().oneshot(Request::get("/prefix/x").body(Body::empty()).unwrap());
        assert_eq!(send().await.unwrap().status(), StatusCode::OK);
        drop(local);
        assert_eq!(send().await.unwrap().status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
