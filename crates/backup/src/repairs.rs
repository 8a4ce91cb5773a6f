//! The report of what `restore --time` and `restore --force` have found.

use campanile_model::{RunId, Timestamp};
use campanile_store::{ClockReport, Loss};
use serde::Serialize;

#[derive(Debug, Serialize)]
pub struct Repairs {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock: Option<Clock>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<Lost>,
}

/// See [`ClockReport`].
#[derive(Debug, Serialize)]
pub struct Clock {
    pub fired_early: Vec<EarlyRun>,
    pub reopened: u64,
    pub unchanged_jobs: Vec<RunId>,
}

#[derive(Debug, Serialize)]
pub struct EarlyRun {
    pub namespace: String,
    pub task: String,
    pub run: RunId,
    pub due_at: Timestamp,
}

/// See [`Loss`].
#[derive(Debug, Serialize)]
pub struct Lost {
    pub tables: Vec<&'static str>,
    pub finished_runs: Vec<RunId>,
    pub payloads: Vec<RunId>,
}

impl Repairs {
    pub(crate) fn new(clock: Option<ClockReport>, loss: Option<Loss>) -> Self {
        let clock = clock.map(|ClockReport { early, reopened, unchanged_jobs }| {
            let runs = early.values().flat_map(|of| {
                let run =
                    |(&run, &due_at)| EarlyRun { namespace: of.namespace.clone(), task: of.task.clone(), run, due_at };
                of.runs.iter().map(run)
            });
            Clock { fired_early: runs.collect(), reopened, unchanged_jobs }
        });
        let lost = loss.map(|Loss { tables, finished_runs, payloads }| Lost {
            tables,
            finished_runs: Vec::from_iter(finished_runs),
            payloads: Vec::from_iter(payloads),
        });
        Self { clock, lost }
    }
}
