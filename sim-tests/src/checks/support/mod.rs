//! Views of a history and test fixtures that several checkers share.

#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod latency_bounds;
pub(crate) mod lease_intervals;
pub(crate) mod task_timeline;
