//! The stored state of alerts: rules, the alerts that are firing, and the notifications that are still to be sent.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use super::codec::{Versioned, extended_layout};
use crate::{AlertSpec, AlertSubject, GivenUp, Labels, Timestamp};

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
    pub sending: AlertSending,
}

/// What has become of a rule's notifications.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlertSending {
    /// Why the oldest unsent one could not be sent, or why the latest was given up.
    pub error: Option<String>,
    /// The recipients who are past the oldest unsent one, each with the number of their next.
    pub ahead: BTreeMap<String, u64>,
    pub given_up: Option<GivenUp>,
}

extended_layout! { AlertSending, [error], [ahead, given_up] }

impl Versioned for AlertRule {
    const NAME: &'static str = "alert rule";
}

impl AlertRule {
    pub fn is_silenced(&self, now: Timestamp) -> bool {
        self.silenced_until.is_some_and(|until| now < until)
    }

    /// Returns the number of a recipient's next notification.
    pub fn next_for(&self, recipient: &str) -> u64 {
        self.sending.ahead.get(recipient).copied().unwrap_or(self.unsent.start)
    }

    /// Returns the number of the oldest notification that a recipient still needs.
    pub fn first_needed(&self) -> u64 {
        self.spec.recipients().iter().map(|recipient| self.next_for(recipient)).min().unwrap_or(self.unsent.start)
    }

    /// Moves recipients forward to these numbers, and forgets those who have left the rule. Returns whether any moved.
    pub fn advance(&mut self, numbers: &BTreeMap<String, u64>) -> bool {
        let recipients = self.spec.recipients();
        self.sending.ahead.retain(|recipient, _| recipients.contains(recipient));
        let mut has_moved = false;
        for (recipient, &next) in numbers {
            if recipients.contains(recipient) && self.next_for(recipient) < next && next <= self.unsent.end {
                self.sending.ahead.insert(recipient.clone(), next);
                has_moved = true;
            }
        }
        has_moved
    }

    pub fn count_given_up(&mut self, count: u64, error: String, at: Timestamp) {
        let before = self.sending.given_up.as_ref().map_or(0, |given_up| given_up.count);
        self.sending.given_up = Some(GivenUp { count: before + count, at, error });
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
