//! The ways in which requests reach a node. A transport parses and prints; the service decides.

pub(crate) mod common;
#[cfg(feature = "console")]
mod console;
#[cfg(feature = "grpc")]
mod grpc;
pub(crate) mod http;
pub(crate) mod listener;

/// Builds the router of the API port.
pub(crate) fn router(api: common::Api) -> axum::Router {
    let router = http::router(&api);
    #[cfg(feature = "grpc")]
    let router = {
        // Only a request that matches no route can be a call of an unknown method.
        let unknown = tower::Layer::layer(&axum::middleware::from_fn(grpc::reject_unknown_method), router.clone());
        grpc::router(&api).merge(router).fallback_service(unknown)
    };
    router
}
