//! What HTTP and gRPC have in common: the handlers' state, admitting a request, reading it, and reporting errors.

pub mod admission;
mod api;
pub mod auth_layer;
pub mod batch_items;
pub mod credentials;
mod csrf;
pub mod extract;
mod forwarded;
pub mod measure;
pub mod problem;
pub mod readiness;
pub mod requests;
pub mod subscribers;

pub use api::{Api, ApiState};
