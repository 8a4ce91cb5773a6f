//! API types for erasing the data of runs.

use serde::{Deserialize, Serialize};

use crate::{Labels, RunId};

/// The body of `POST …/runs:erase`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct EraseRequest {
    /// Selects the runs that have all these labels. There must be at least one.
    pub run_labels: Labels,
    /// Reports the selection without changing anything.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// `next_page_token` of the previous response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page_token: Option<String>,
}

impl EraseRequest {
    pub fn new(run_labels: Labels) -> Self {
        Self { run_labels, ..Self::default() }
    }
}

/// The result of erasing one page of runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ErasedRuns {
    /// How many of the runs are erased, by this request or an earlier one.
    pub erased: u64,
    /// The runs that still have their data.
    pub remaining: Vec<RemainingRun>,
    /// More runs may match, even if this page is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
}

impl ErasedRuns {
    /// Returns whether repeating the erasure a little later may erase more.
    pub fn has_live_runs(&self) -> bool {
        self.remaining.iter().any(|run| run.reason == RemainingReason::Live)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RemainingRun {
    pub run: RunId,
    pub reason: RemainingReason,
}

/// Why the data of a run is still needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RemainingReason {
    /// The run, its retry or the run that it works for has not ended. Repeat the request.
    Live,
    /// One of those has work in doubt or owes an undo. Settle or retry it first.
    Unsettled,
}
