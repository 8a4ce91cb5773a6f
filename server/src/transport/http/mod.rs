//! The HTTP API. Every node serves every route: writes are forwarded to the leader, and reads wait until this node has
//! applied all writes acknowledged before them.
//!
//! A handler only parses the request, calls the [`Service`](crate::service::Service) and builds the response.

// The handlers import some names only for their OpenAPI attributes.
#![cfg_attr(not(all(test, feature = "openapi")), allow(unused_imports))]

mod access;
mod activity;
mod alerts;
mod backfills;
mod batch;
mod brokers;
mod calendars;
mod cloudevents;
mod cluster;
mod cookies;
mod dumps;
mod error_pages;
mod events;
mod filters;
mod health;
mod history;
mod hooks;
mod jobs;
mod logs;
mod matches;
mod namespaces;
pub mod openapi;
mod plugins;
mod rejects;
mod routes;
mod runs;
mod secrets;
mod session;
mod storage;
mod tasks;
mod work;
mod workflows;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;

use super::common::{Api, auth_layer, measure};
use crate::service::{ServiceResult, operations as op};

/// Builds the router with all routes and middleware.
pub fn router(api: &Api) -> Router {
    let router = routes::bind(routes::router(), &op::GET_OPENAPI, openapi::document);
    let router = routes::bind(router, &op::GET_ERROR_PAGE, openapi::error_page)
        .layer(from_fn_with_state(api.clone(), measure_and_authorize));
    // `merge` keeps the fallback of its argument, and the API's answers unknown paths with a problem.
    #[cfg(feature = "console")]
    let router = super::console::router().layer(from_fn_with_state(api.clone(), measure::measure)).merge(router);
    router.with_state(api.clone())
}

/// The API's only middleware, because each layer copies the request and allocates its future.
async fn measure_and_authorize(State(api): State<Api>, request: Request, next: Next) -> Response {
    measure::around(&api, request, |request| auth_layer::authorize_request(&api, request, next)).await
}
