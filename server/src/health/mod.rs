//! Judges what nodes report about themselves, for `campanile doctor` and for alerts. Nothing here reads a node.

mod cluster;
mod finding;
mod metrics;
mod resources;
mod tolerance;
mod zones;

pub use cluster::{HELD, MEMBERSHIP_PENDING, REMOVED, check_cluster, check_own_view, nodes_without_auth};
pub use finding::{Finding, Severity, note, problem, warning};
pub use metrics::check_metrics;
pub use resources::{check_definition, check_token};
pub use tolerance::check_tolerance;
