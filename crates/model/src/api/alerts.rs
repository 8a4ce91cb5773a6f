//! API types for alerts.

use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::{Alert, AlertRule, AlertSpec, AlertSubject, GivenUp, Labels, Millis, NodeId, Notification, Timestamp};

/// The fields of an [`AlertRuleView`] that a write ignores.
pub const ALERT_READ_ONLY_FIELDS: &[&str] =
    &["name", "firing", "alerts", "silenced_until", "unsent", "error", "given_up"];

/// A rule and its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct AlertRuleView {
    pub name: String,
    #[serde(flatten)]
    pub spec: AlertSpec,
    /// The number of alerts that are firing.
    pub firing: u32,
    /// The alerts that are firing. A list of rules has only the first few of each.
    pub alerts: Vec<AlertView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silenced_until: Option<Timestamp>,
    /// The number of notifications that are still to be sent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unsent: u64,
    /// Why the oldest of them could not be sent, why the latest was given up, or that the rule is full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_up: Option<GivenUp>,
}

impl AlertRuleView {
    #[doc(hidden)]
    pub fn new(name: String, rule: AlertRule, alerts: Vec<Alert>, now: Timestamp) -> Self {
        let silenced_until = rule.silenced_until.filter(|_| rule.is_silenced(now));
        let AlertRule { spec, firing, unsent, sending, .. } = rule;
        let full = || format!("the rule is full: it has {firing} alerts, and further ones get no notification");
        let error = sending.error.or_else(|| (firing >= crate::limits::ALERTS_FIRING).then(full));
        let alerts = alerts.into_iter().map(Into::into).collect();
        let unsent = unsent.end - unsent.start;
        Self { name, spec, firing, alerts, silenced_until, unsent, error, given_up: sending.given_up }
    }
}

/// An alert about a task, a queue, a node, a worker, a source, a hook or a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct AlertView {
    pub task: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hook: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    pub since: Timestamp,
    /// Why the alert fired.
    pub summary: String,
}

impl From<Alert> for AlertView {
    fn from(Alert { subject, since, summary, .. }: Alert) -> Self {
        let view = Self {
            task: None,
            queue: None,
            node: None,
            source: None,
            hook: None,
            problem: None,
            worker: None,
            since,
            summary,
        };
        match subject {
            AlertSubject::Task(name) => Self { task: Some(name), ..view },
            AlertSubject::Queue(name) => Self { queue: Some(name), ..view },
            AlertSubject::Node(id) => Self { node: Some(id), ..view },
            AlertSubject::Source(name) => Self { source: Some(name), ..view },
            AlertSubject::Problem(name) => Self { problem: Some(name), ..view },
            AlertSubject::Worker(name) => Self { worker: Some(name), ..view },
            AlertSubject::Hook(name) => Self { hook: Some(name), ..view },
        }
    }
}

/// The body of a notification in the format `json`, and the data of an alert's event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AlertMessage {
    /// The name of the rule.
    pub alert: String,
    pub namespace: String,
    /// `firing` or `resolved`.
    pub status: String,
    pub condition: String,
    #[serde(flatten)]
    pub view: AlertView,
    /// When the alert fired or resolved.
    pub at: Timestamp,
    /// The labels of the rule.
    pub labels: Labels,
}

impl AlertMessage {
    #[doc(hidden)]
    pub fn new((namespace, rule): (&str, &str), spec: &AlertSpec, notification: &Notification) -> Self {
        Self {
            alert: rule.to_owned(),
            namespace: namespace.to_owned(),
            status: if notification.is_resolved { "resolved" } else { "firing" }.to_owned(),
            condition: spec.when.name().to_owned(),
            view: notification.alert.clone().into(),
            at: notification.at,
            labels: spec.labels.clone(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Silence {
    /// How long from now.
    #[serde(rename = "for")]
    pub span: Millis,
}

impl Silence {
    pub fn new(span: Millis) -> Self {
        Self { span }
    }
}

/// The result of sending a test notification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct AlertTest {
    /// Whether the receiver has accepted it.
    pub delivered: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<super::Warning>,
}
