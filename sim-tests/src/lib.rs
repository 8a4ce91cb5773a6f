//! The simulator: runs a whole cluster in one process under faults, records a history, and checks it.
//!
//! The checkers and their inputs (`history`, `plan`, `checks`, `postconditions`, `expectations`) are plain code
//! over data and compile in every build, so they check simulated and real runs alike. The simulation (`world`) compiles
//! only with `--cfg madsim`, and the driver of real processes (`real`) only without it. Both use the same workloads.

pub mod checks;
pub mod cli;
mod exit;
pub mod expectations;
pub mod history;
pub mod job;
pub mod oracle;
pub mod plan;
pub mod postconditions;
mod promises;
#[cfg(not(madsim))]
pub mod real;
pub mod regressions;
pub mod report;
pub mod scenario;
pub mod verdict;
pub mod workload;
#[cfg(madsim)]
pub mod world;
