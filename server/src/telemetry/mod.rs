//! The metrics that a node exports.

pub(crate) mod certificates;
pub(crate) mod metrics;
