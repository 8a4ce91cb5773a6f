//! The API for callers in the node's own process, who need no connection. They may keep their way in for longer than there
//! is a node: it must hold nothing of it then, so that another can be started on the same disk.

use std::sync::{Arc, PoisonError, RwLock};

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use campanile_model::Code;
use tower::ServiceExt;

use crate::auth::Principal;
use crate::service::ServiceError;

/// Open until it is dropped.
pub struct LocalRouter(Arc<RwLock<Option<Router>>>);

impl LocalRouter {
    pub fn new(router: Router) -> Self {
        Self(Arc::new(RwLock::new(Some(router))))
    }

    /// A way in, for as long as the door is open.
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
    // By which of the host's routes it came is not for ours to know: axum would take it for the beginning of theirs, by which it is
    // judged who may ask.
    let host_extensions = std::mem::take(request.extensions_mut());
    if let Some(caller) = host_extensions.get::<Principal>() {
        request.extensions_mut().insert(caller.clone());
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
