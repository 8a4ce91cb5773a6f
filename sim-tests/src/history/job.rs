//! Events of the job workload ([`crate::workload::jobs`]): what its client and its workers saw through the API.

use campanile_model::{RunId, Token};
use serde::{Deserialize, Serialize};

/// The payload of a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Job {
    pub number: u64,
    /// The jobs of one line must run one after the other.
    pub line: Option<String>,
    pub is_delayed: bool,
    /// How many attempts of each of its runs fail.
    pub failures: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum JobEvent {
    /// The cluster acknowledged a job: a trigger with its run, or a one-time task.
    Accepted {
        job: u64,
        run: Option<RunId>,
    },
    CancelRequested {
        job: u64,
    },
    /// A worker got an attempt of a job.
    Claimed {
        job: Job,
        run: RunId,
        token: Token,
    },
    /// The SDK's worker called its handler.
    Started {
        run: RunId,
        token: Token,
        has_slot: bool,
    },
    /// A worker did a job's work. It reports that next.
    Done {
        job: u64,
    },
    /// The cluster acknowledged that report.
    Succeeded {
        job: u64,
        run: RunId,
    },
    /// No run is live any more. These jobs are listed as dead letters, and so many dead letters were counted as gone.
    Drained {
        failed: Vec<u64>,
        evicted: u64,
        expired: u64,
    },
}
