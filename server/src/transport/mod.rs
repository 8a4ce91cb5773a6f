//! The ways in which requests reach a node. A transport parses and prints; the service decides.

#[cfg(feature = "console")]
mod console;
pub(crate) mod http;
pub(crate) mod listener;
