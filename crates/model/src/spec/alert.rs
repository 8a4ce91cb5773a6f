//! Alert rules: what to watch, when to fire, and where to send notifications.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::codec::{extended_layout, is_default};
use crate::{Json, Labels, Millis, OAuth2, Rate, Ratio, Timestamp, secrets};

/// A rule. It has one alert for each task, queue, node, source or hook that meets its condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AlertSpec {
    #[serde(rename = "match", default, skip_serializing_if = "is_default")]
    pub selector: AlertSelector,
    pub when: AlertCondition,
    /// How long the condition must hold before the alert fires.
    #[serde(rename = "for", default, skip_serializing_if = "Option::is_none")]
    pub holds_for: Option<Millis>,
    /// Without it, alerts are only listed and sent as events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<AlertReceiver>,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

extended_layout! { AlertSpec, [selector, when, notify, labels], [holds_for] }

impl AlertSpec {
    /// Creates a rule for the whole namespace, without a receiver.
    pub fn new(when: AlertCondition) -> Self {
        Self { selector: AlertSelector::default(), when, holds_for: None, notify: None, labels: Labels::new() }
    }

    fn mail(&self) -> Option<&AlertMail> {
        self.notify.as_ref()?.mail.as_ref()
    }

    /// Returns those who take or refuse a message each on their own: the addresses of a mail, or else the URL.
    #[doc(hidden)]
    pub fn recipients(&self) -> &[String] {
        let Some(receiver) = &self.notify else { return &[] };
        self.mail().map_or(std::slice::from_ref(&receiver.url), |mail| mail.to.as_slice())
    }

    /// Returns the secrets that the rule's notifications need.
    #[doc(hidden)]
    pub fn named_secrets(&self) -> BTreeSet<&str> {
        let Some(to) = &self.notify else { return BTreeSet::new() };
        let password = to.mail.iter().flat_map(|mail| &mail.password);
        let client_secret = to.mail.iter().flat_map(|mail| &mail.oauth2).map(|oauth2| &oauth2.client_secret);
        let texts = to.urls().chain(to.headers.values()).chain(password).chain(client_secret).map(String::as_str);
        // JSON has no `{{` outside its strings.
        let texts = texts.chain(to.body.as_ref().map(Json::as_str));
        texts.flat_map(secrets::names).collect()
    }

    /// Returns each secret that the notifications need, with each URL that may get it.
    #[doc(hidden)]
    pub fn sent_secrets(&self) -> BTreeSet<(&str, &str)> {
        let token_url = self.mail().and_then(|mail| mail.oauth2.as_ref()).map(|oauth2| &oauth2.token_url);
        let urls = self.notify.iter().flat_map(AlertReceiver::urls).chain(token_url);
        urls.flat_map(|url| self.named_secrets().into_iter().map(|name| (name, url.as_str()))).collect()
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
    /// Within this time, an event did not fire a task because of a filter's error, a quota or a loop.
    UnfiredEvents(Millis),
    /// A source is failing or, within this time, has had a gap or has rejected a message.
    SourceFaults(Millis),
    /// Within this time, a hook has refused a request.
    HookRefusals(Millis),
    /// `true`: `campanile doctor` would report a problem, a low disk, or a certificate or token that expires soon.
    Problems(bool),
    /// `true`: a job or a workflow run has ended with work in doubt, or owes an undo.
    Unsettled(bool),
    /// A step has waited this long for a signal.
    ApprovalWaiting(Millis),
    /// A machine is lost, and has been silent for this long. One that has signed off is not lost.
    WorkerLost(Millis),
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AlertReceiver {
    /// It may be `{{ secrets.NAME }}`, or have that in its path and its query. For mail, `smtp://HOST:PORT`, or `smtps://`
    /// for a server that starts with TLS.
    pub url: String,
    #[serde(default)]
    pub format: AlertFormat,
    /// Credentials must be references to secrets, as in `Bearer {{ secrets.NAME }}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "super::secrets::texts")]
    pub headers: BTreeMap<String, String>,
    /// The other members of an Alertmanager cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_urls: Vec<String>,
    /// A JSON object or list to post instead of the format's body. Its strings may have placeholders such as
    /// `{{ summary }}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<Json>,
    /// Collects notifications for this long, and sends them as one message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<Millis>,
    /// How fast messages are sent. Default: `1/s` for Slack and mail, `15/m` for DingTalk, and otherwise no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// Sends mail instead of posting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mail: Option<AlertMail>,
}

extended_layout! { AlertReceiver, [url, format, headers], [other_urls, body, group, rate, mail] }

impl AlertReceiver {
    pub fn new(url: impl Into<String>, format: AlertFormat) -> Self {
        let url = url.into();
        let headers = BTreeMap::new();
        let other_urls = Vec::new();
        Self { url, format, headers, other_urls, body: None, group: None, rate: None, mail: None }
    }

    #[doc(hidden)]
    pub fn urls(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.url).chain(&self.other_urls)
    }
}

/// The sender and the recipients of mail, and how the server is used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AlertMail {
    pub from: String,
    pub to: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// A reference to a secret: `{{ secrets.NAME }}`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "super::secrets::text")]
    pub password: Option<String>,
    /// Sends without TLS, and so without a login.
    #[serde(default, skip_serializing_if = "is_default")]
    pub plaintext: bool,
    /// Logs in with an access token instead of a password. `client_secret` must be a reference to a secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth2: Option<Box<OAuth2>>,
    /// The name with which a node greets the server. Default: the domain of `from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ehlo: Option<String>,
}

extended_layout! { AlertMail, [from, to, username, password, plaintext], [oauth2, ehlo] }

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

/// The notifications that a rule has given up, for some or all of its recipients.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct GivenUp {
    /// Their number since the rule was created.
    pub count: u64,
    /// When the latest was given up.
    pub at: Timestamp,
    /// Why the latest was given up.
    pub error: String,
}

/// What an alert is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum AlertSubject {
    Task(String),
    Queue(String),
    Node(crate::NodeId),
    Source(String),
    Hook(String),
    Problem(String),
    Worker(String),
}

impl AlertSubject {
    /// Returns the kind of the subject, and its name.
    pub fn parts(&self) -> (&'static str, String) {
        match self {
            Self::Task(name) => ("task", name.clone()),
            Self::Queue(name) => ("queue", name.clone()),
            Self::Node(id) => ("node", id.to_string()),
            Self::Source(name) => ("source", name.clone()),
            Self::Problem(name) => ("problem", name.clone()),
            Self::Worker(name) => ("worker", name.clone()),
            Self::Hook(name) => ("hook", name.clone()),
        }
    }
}

impl std::fmt::Display for AlertSubject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (kind, name) = self.parts();
        write!(f, "{kind} {name}")
    }
}
