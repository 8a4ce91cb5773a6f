//! The metrics that a node exports.

pub(crate) mod certificates;
mod events;
pub(crate) mod metrics;
