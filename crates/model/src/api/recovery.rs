//! API types for recovery: the plan of a retry, and work that is in doubt or owes its undo.

use serde::{Deserialize, Serialize};

use super::tasks::Warning;
use crate::{Json, OccurrenceId, RunId};

/// What a retry would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RetryPlan {
    /// The steps of a workflow run, the parts of a fan-out, or a plain run itself.
    pub steps: Vec<PlannedStep>,
    /// Why the retry would be refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// What a retry would do with a step, or with some of its items.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PlannedStep {
    /// The step's name, or `STEP/NAME` within a child workflow. For a part, its worker or its index.
    pub step: String,
    /// For how many items this holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<u32>,
    /// `keep`, `run`, `resend` (under the same id), `undo`, `undo_first`, `skip` or `stop`.
    pub action: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// A piece of work that is in doubt, or an undo that is owed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct UnsettledWork {
    /// The workflow run that has the step. It may be a child workflow's.
    pub run: RunId,
    pub step: String,
    /// The item's index when it last started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<u32>,
    /// This is about the step's undo.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
    /// It may have had its effect. Otherwise it is an undo that failed or never ran.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_doubt: bool,
    /// The id that its target may have seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_id: Option<OccurrenceId>,
    /// For a webhook: that id as its receiver has seen it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook_id: Option<String>,
}

/// The body of `POST …/runs/{id}/settle`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, bincode::Encode, bincode::Decode)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SettleRequest {
    /// Whether the work had its effect.
    pub made: bool,
    /// The output of work that was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// For a workflow run: the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// For a step with `for_each`: the item's index when it last started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<u32>,
    /// Settles the undo of the step or the item.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
    /// Settles only work with this id or `webhook-id`. It tells apart items of several lists that had one index.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "work_id")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub work_id: Option<OccurrenceId>,
}

fn work_id<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<OccurrenceId>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    text.map(|text| OccurrenceId::from_webhook_id(&text)).transpose().map_err(serde::de::Error::custom)
}

impl SettleRequest {
    pub fn new(made: bool) -> Self {
        Self { made, ..Self::default() }
    }
}

/// A result that was made from another input than its step would get now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StaleResult {
    pub step: String,
    /// The input that it was made from, or else the payload of that time, if either is still stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Json>,
}
