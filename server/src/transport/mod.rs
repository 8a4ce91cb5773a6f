//! The ways in which requests reach a node. A transport parses and prints; the service decides.

pub(crate) mod http;
pub(crate) mod listener;
