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
    /// Whether the nodes' logs go to standard error.
    pub prints_logs: bool,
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
    /// Returns the work that was done after `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            entries: self.entries - earlier.entries,
            calls: self.calls - earlier.calls,
            packets: self.packets - earlier.packets,
            syncs: self.syncs - earlier.syncs,
            batches: self.batches - earlier.batches,
            rows_written: self.rows_written - earlier.rows_written,
            bytes_written: self.bytes_written - earlier.bytes_written,
            rows_read: self.rows_read - earlier.rows_read,
            allocations: self.allocations - earlier.allocations,
        }
    }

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

/// The work that a number of fires, submits or jobs took.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Measurement {
    pub units: u64,
    pub work: WorkCounts,
}

/// A fixed workload on three nodes without faults, whose work the cost guard counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum CostWorkload {
    /// Fires and webhooks, one at a time.
    Standing,
    /// Fires and webhooks, 500 at once.
    Burst,
    /// One-time tasks, each created by a request of its own.
    Submit,
    /// Queue jobs from trigger to completion, done by the SDK's worker.
    Job,
    /// The same from one producer, which awaits each job's result.
    #[value(name = "lone_job")]
    LoneJob,
    /// Fires and webhooks of 200 tasks whose retention removes a run for each new one.
    Aged,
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
