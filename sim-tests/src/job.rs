//! The input and output of one simulation, or of one run with real processes. These types exist in every build,
//! although only `world` can run a simulation and only `real` can run processes.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::{History, Message};
use crate::plan::Plan;
use crate::scenario::Scenario;

/// A request to run one simulation.
#[derive(Clone, Debug)]
pub struct SimJob {
    pub scenario: Scenario,
    pub seed: u64,
    /// The name of the planted bug to enable.
    pub planted: Option<String>,
}

/// The result of one simulation.
#[derive(Clone, Debug)]
pub struct SimResult {
    pub history: History,
    /// Every call between nodes. Timelines show the calls around a violation.
    pub messages: Vec<Message>,
    /// A hash of all events. Two runs of one seed must have the same hash.
    pub trace_hash: u64,
    /// Elapsed simulated time, including the wait for convergence.
    pub simulated: Duration,
    pub work: WorkCounts,
}

/// Deterministic counts of the work that a simulation did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkCounts {
    /// Entries of the Raft log.
    pub entries: u64,
    /// Calls between nodes.
    pub calls: u64,
    /// Packets between all machines, including the clients and the receiver.
    pub packets: u64,
    /// Disk syncs. This and the following disk counts are sums over all nodes.
    pub syncs: u64,
    pub batches: u64,
    pub rows_written: u64,
    pub bytes_written: u64,
    pub rows_read: u64,
    /// Memory allocations.
    pub allocations: u64,
}

impl WorkCounts {
    /// Returns each count with its name.
    pub fn counts(&self) -> [(&'static str, u64); 9] {
        [
            ("entries", self.entries),
            ("calls", self.calls),
            ("packets", self.packets),
            ("syncs", self.syncs),
            ("batches", self.batches),
            ("rows_written", self.rows_written),
            ("bytes_written", self.bytes_written),
            ("rows_read", self.rows_read),
            ("allocations", self.allocations),
        ]
    }
}

/// A request for one run with real processes.
#[derive(Clone, Debug)]
pub struct RealJob {
    pub scenario: Scenario,
    /// Determines the operations and the faults, but not their outcome.
    pub seed: u64,
    /// The path of the `campanile` binary.
    pub binary: PathBuf,
    /// The directory to copy the nodes' logs to, if any.
    pub logs: Option<PathBuf>,
}

/// The result of one run with real processes.
#[derive(Clone, Debug)]
pub struct RealResult {
    pub history: History,
    /// The plan that ran, without the faults and operations that had to be omitted.
    pub plan: Plan,
}
