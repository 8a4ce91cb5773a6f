//! The stored state of alerts: rules, the alerts that are firing, and the notifications that are still to be sent.

use bincode::{Decode, Encode};

use super::codec::{Versioned, extended_layout};
use crate::{AlertSpec, AlertSubject, Labels, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AlertRule {
    pub spec: AlertSpec,
    pub created_at: Timestamp,
    pub silenced_until: Option<Timestamp>,
    /// The number of alerts that are firing.
    pub firing: u32,
    /// The numbers of the notifications that are still to be sent. They start at the log position of the rule's
    /// creation, so that an earlier rule of the same name has only lower ones.
    pub unsent: std::ops::Range<u64>,
    /// Why the oldest of them could not be sent, or why the latest was given up.
    pub error: Option<String>,
}

impl Versioned for AlertRule {
    const NAME: &'static str = "alert rule";
}

impl AlertRule {
    pub fn is_silenced(&self, now: Timestamp) -> bool {
        self.silenced_until.is_some_and(|until| now < until)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Alert {
    pub subject: AlertSubject,
    pub since: Timestamp,
    /// Why the alert fired.
    pub summary: String,
    /// Whether its event and its notification were made. A silence delays them.
    pub is_announced: bool,
}

impl Versioned for Alert {
    const NAME: &'static str = "alert";
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    pub alert: Alert,
    pub is_resolved: bool,
    pub at: Timestamp,
    /// For mail and templates: the end of the failed command's output.
    pub output: Option<String>,
    /// For an Alertmanager: the earlier labels of the rule, under which the alert ends.
    pub labels: Option<Labels>,
}

extended_layout! { Notification, [alert, is_resolved, at], [output, labels] }

impl Notification {
    pub fn new(alert: Alert, is_resolved: bool, at: Timestamp) -> Self {
        Self { alert, is_resolved, at, output: None, labels: None }
    }
}

impl Versioned for Notification {
    const NAME: &'static str = "notification";
}

/// What the leader has found about a subject: why the condition holds, or `None` if it does not.
pub type AlertFinding = (AlertSubject, Option<String>);
