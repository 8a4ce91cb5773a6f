//! API types for backfills, which run a task's past occurrences.

use serde::{Deserialize, Serialize};

use crate::{Backfill, Rate, Timestamp};

/// A request to run a task's occurrences from `from` to `to`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BackfillRequest {
    pub from: Timestamp,
    /// Default: now. Occurrences that the schedule has yet to decide are never included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Timestamp>,
    /// Also runs the occurrences that have already fired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub again: bool,
    /// Runs only the occurrences that have fired and not succeeded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// How fast runs start. Default: `10/s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
}

impl BackfillRequest {
    pub fn new(from: Timestamp, to: Option<Timestamp>) -> Self {
        Self { from, to, again: false, failed: false, rate: None }
    }
}

/// What a backfill would run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BackfillPreview {
    /// The occurrences that would run, oldest first.
    pub items: Vec<Timestamp>,
    /// How many occurrences are left out because they have fired.
    pub already_fired: u32,
    /// How many occurrences are left out because they may have fired: retention has compacted that part of the ledger.
    pub unknown: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<super::Warning>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BackfillState {
    Running,
    /// Every run has started. Some may not have ended yet.
    Finished,
    Cancelled,
}

/// A backfill and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BackfillView {
    /// Counts the task's backfills, from 1.
    pub id: u32,
    pub state: BackfillState,
    pub from: Timestamp,
    pub to: Timestamp,
    pub rate: Rate,
    /// How many occurrences are to run.
    pub total: u32,
    pub started: u32,
    /// How many occurrences got no run because of the task's `dedup` key.
    pub deduplicated: u32,
    /// How many occurrences of the range were left out, because they had fired or may have.
    pub left_out: u32,
    pub created_at: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Only in the response that starts it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<super::Warning>,
}

impl From<Backfill> for BackfillView {
    fn from(backfill: Backfill) -> Self {
        let state = match backfill.ended_at {
            None => BackfillState::Running,
            Some(_) if backfill.handled() == backfill.total => BackfillState::Finished,
            Some(_) => BackfillState::Cancelled,
        };
        let Backfill { id, from, to, rate, total, started, deduplicated, left_out, created_at, ended_at, .. } =
            backfill;
        let (by, _, reason) = super::history::split(backfill.author);
        Self {
            id,
            state,
            from,
            to,
            rate,
            total,
            started,
            deduplicated,
            left_out,
            created_at,
            ended_at,
            by,
            reason,
            warnings: Vec::new(),
        }
    }
}
