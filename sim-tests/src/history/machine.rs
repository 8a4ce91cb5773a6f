//! Events of the machine workload ([`crate::workload::machines`]): what its client and its agents saw through the API.

use std::collections::BTreeSet;

use campanile_model::RunId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum MachineEvent {
    /// A broadcast to this fleet has succeeded. These machines did its work, and the run names those as left out.
    BroadcastSucceeded { run: RunId, fleet: BTreeSet<String>, reached: BTreeSet<String>, left_out: BTreeSet<String> },
    /// The number of runs of a coalescing task in one claim of a machine that has returned.
    Returned { runs: usize },
    /// A machine has reported a result after its lease. The run then showed its work as made, as not made, or in doubt.
    ReportedLate { run: RunId, has_succeeded: bool, shown_as_made: Option<bool> },
}
