//! What the expressions of workflows see and decide, for the leader and for the service. Nothing here writes.

mod fallbacks;
pub(crate) mod masked;
pub(crate) mod matching;
pub mod plan_warnings;
pub(crate) mod retry_plan;
pub(crate) mod stale;
pub(crate) mod variables;
