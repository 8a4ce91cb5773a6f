//! Alert rules: what to watch, when to fire, and where to send notifications.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::{Labels, Millis, Ratio};

/// A rule. It has one alert for each task, queue or node that meets its condition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AlertSpec {
    #[serde(rename = "match", default, skip_serializing_if = "is_default")]
    pub selector: AlertSelector,
    pub when: AlertCondition,
    /// Without it, alerts are only listed and sent as events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<AlertReceiver>,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

impl AlertSpec {
    /// Creates a rule for the whole namespace, without a receiver.
    pub fn new(when: AlertCondition) -> Self {
        Self { selector: AlertSelector::default(), when, notify: None, labels: Labels::new() }
    }
}

/// Limits a rule to some tasks or to one queue. Without it, the rule watches all of the namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AlertSelector {
    /// The name of a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// A task must have all of these labels.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The queue for `queue_age`. For other conditions, the queue of a task's target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
}

/// When an alert fires. It resolves when the condition no longer holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize, strum::IntoStaticStr)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum AlertCondition {
    /// This many runs of a task have failed since its last success.
    ConsecutiveFailures(u32),
    /// A share of a task's latest runs has failed.
    FailureRate(FailureRate),
    /// `true`: an occurrence was missed, and no later one has fired on time.
    Missed(bool),
    /// A run has not started this long after it was due.
    NotStartedWithin(Millis),
    /// A run has not finished this long after it was due.
    NotFinishedWithin(Millis),
    /// An active task has had no successful run for this long.
    NoSuccessFor(Millis),
    /// A run has waited in a queue for this long.
    QueueAge(Millis),
    /// A task's latest occurrence fired more than this long after it was due.
    Lateness(Millis),
    /// A node has been down for this long.
    NodeDown(Millis),
    /// A task's latest successful run was far slower or faster than those before it.
    Anomaly(Anomaly),
}

impl AlertCondition {
    /// Returns the condition's name in JSON.
    pub fn name(&self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FailureRate {
    /// The alert fires from this share of failed runs on: above 0, and at most 1.
    pub ratio: Ratio,
    /// The number of finished runs to judge. A task with fewer has no alert. Default: 10.
    #[serde(default = "default_rate_runs")]
    pub runs: u32,
}

fn default_rate_runs() -> u32 {
    10
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Anomaly {
    /// How many deviations from the median are too many. Default: 5.
    pub deviations: Ratio,
    /// The most earlier runs to compare with. Default: 30.
    pub runs: u32,
}

impl Default for Anomaly {
    fn default() -> Self {
        Self { deviations: Ratio(5000), runs: 30 }
    }
}

/// Where a rule's notifications are posted.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AlertReceiver {
    /// Its path and its query may contain `{{ secrets.NAME }}`.
    pub url: String,
    #[serde(default)]
    pub format: AlertFormat,
    /// Credentials must be references to secrets, as in `Bearer {{ secrets.NAME }}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "super::secrets::texts")]
    pub headers: BTreeMap<String, String>,
}

impl AlertReceiver {
    pub fn new(url: impl Into<String>, format: AlertFormat) -> Self {
        Self { url: url.into(), format, headers: BTreeMap::new() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AlertFormat {
    #[default]
    Json,
    /// A message for an incoming webhook of Slack.
    Slack,
    /// A message for a DingTalk robot.
    Dingtalk,
    /// Version 2 of the API of Prometheus Alertmanager.
    Alertmanager,
}

/// What an alert is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum AlertSubject {
    Task(String),
    Queue(String),
    Node(crate::NodeId),
}

impl AlertSubject {
    /// Returns the kind of the subject, and its name.
    pub fn parts(&self) -> (&'static str, String) {
        match self {
            Self::Task(name) => ("task", name.clone()),
            Self::Queue(name) => ("queue", name.clone()),
            Self::Node(id) => ("node", id.to_string()),
        }
    }
}

impl std::fmt::Display for AlertSubject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (kind, name) = self.parts();
        write!(f, "{kind} {name}")
    }
}
