//! The simulator: a whole cluster in one process, faults, histories, and the checkers that judge them.
//!
//! What judges (`history`, `plan`, `invariants`, `postconditions`, `expectations`) is plain code over data and builds everywhere, so that
//! the same checkers read what the simulator recorded and what real processes did. What simulates (`world`) builds with
//! `--cfg madsim` only, what drives real processes (`real`) without it only; what both share is `drive`.

pub mod cli;
pub mod expectations;
pub mod history;
pub mod invariants;
pub mod job;
pub mod oracle;
pub mod plan;
pub mod postconditions;
#[cfg(not(madsim))]
pub mod real;
pub mod regressions;
pub mod report;
pub mod scenario;
pub mod verdict;
pub mod workload;
#[cfg(madsim)]
pub mod world;
