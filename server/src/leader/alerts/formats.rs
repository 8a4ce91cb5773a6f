//! The bodies of notifications. A summary can contain a task's own text, which must never become markup or a mention.

use campanile_model::api::AlertMessage;
use campanile_model::{AlertFormat, AlertReceiver, AlertSpec, Json, Millis, Notification, Timestamp, secrets, text};
use serde_json::{Map, Value, json};

use crate::definition::alert_placeholder;

/// Alertmanager forgets an alert this long after it was last sent.
const ALERTMANAGER_LIFETIME: Millis = Millis::from_mins(5);
const ALERTMANAGER_PATH: &str = "/api/v2/alerts";
/// A chat message is cut to this length, which is below the limits of Slack and DingTalk.
const CHAT_BYTES: usize = 16_000;

/// Returns the URL to post to. An Alertmanager may be given by its address alone.
pub fn endpoint(format: AlertFormat, url: String) -> String {
    let address = url.trim_end_matches('/');
    let is_bare = format == AlertFormat::Alertmanager && address.matches('/').count() == 2 && !address.contains('?');
    if is_bare { format!("{address}{ALERTMANAGER_PATH}") } else { url }
}

/// One or more notifications of a rule, which are sent together.
pub struct Message<'a> {
    pub namespace: &'a str,
    pub rule: &'a str,
    pub spec: &'a AlertSpec,
    /// Never empty.
    pub notifications: &'a [Notification],
}

impl Message<'_> {
    fn of(&self, notification: &Notification) -> AlertMessage {
        AlertMessage::new((self.namespace, self.rule), self.spec, notification)
    }

    fn heading(&self, notification: &Notification) -> String {
        let status = if notification.is_resolved { "RESOLVED" } else { "FIRING" };
        format!("[{status}] {}/{}, {}", self.namespace, self.rule, notification.alert.subject)
    }

    fn line(&self, notification: &Notification) -> String {
        let heading = self.heading(notification);
        if notification.is_resolved { heading } else { format!("{heading}: {}", notification.alert.summary) }
    }

    /// Returns a line for each notification. In a long message, each gets the same room.
    fn text(&self) -> String {
        let room = CHAT_BYTES / self.notifications.len();
        self.notifications.iter().map(|each| text::shorten(self.line(each), room)).collect::<Vec<_>>().join("\n")
    }

    /// Returns the subject and the text of a mail.
    pub fn mail(&self) -> (String, String) {
        let others = self.notifications.len() - 1;
        let more = if others > 0 { format!(", and {others} more") } else { String::new() };
        let part = |notification: &Notification| {
            let output = notification.output.as_ref().filter(|output| !output.is_empty());
            let output = output.map(|output| format!("\nThe output ended with:\n\n{output}\n")).unwrap_or_default();
            format!("{}\nSince {}\n{output}", self.line(notification), notification.alert.since)
        };
        (
            self.heading(&self.notifications[0]) + &more,
            self.notifications.iter().map(part).collect::<Vec<_>>().join("\n"),
        )
    }

    /// Returns the body to post. `secret` returns the value of a secret that a template names.
    pub fn body(
        &self,
        receiver: &AlertReceiver,
        now: Timestamp,
        secret: &dyn Fn(&str) -> Result<String, String>,
    ) -> Result<Value, String> {
        let escape = |text: String| match receiver.format {
            AlertFormat::Slack => text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
            _ => text,
        };
        if let Some(template) = &receiver.body {
            return fill(template, &|part, name| match name {
                Some(name) => secret(name),
                None => Ok(alert_placeholder(part).map_or(part.to_owned(), |name| escape(self.value(name)))),
            });
        }
        let each = self.notifications.iter();
        Ok(match receiver.format {
            AlertFormat::Json if receiver.group.is_none() => json!(self.of(&self.notifications[0])),
            AlertFormat::Json => {
                let alerts: Vec<_> = each.map(|each| self.of(each)).collect();
                json!({"alert": self.rule, "namespace": self.namespace, "alerts": alerts})
            }
            AlertFormat::Slack => json!({"text": escape(self.text()), "mrkdwn": false}),
            // A robot can be set to accept only messages with a keyword.
            AlertFormat::Dingtalk => {
                json!({"msgtype": "text", "text": {"content": format!("Campanile {}", self.text())}})
            }
            AlertFormat::Alertmanager => {
                each.map(|each| alertmanager(self.namespace, self.rule, self.spec, each, now)).collect()
            }
        })
    }

    /// Returns the value of a placeholder. Apart from `text` and `count`, it is that of the first notification.
    fn value(&self, name: &str) -> String {
        let first = &self.notifications[0];
        match name {
            "text" => self.text(),
            "count" => self.notifications.len().to_string(),
            "output" => first.output.clone().unwrap_or_default(),
            "subject" => first.alert.subject.parts().1,
            _ if let Some(label) = name.strip_prefix("labels.") => {
                self.spec.labels.get(label).cloned().unwrap_or_default()
            }
            _ => json!(self.of(first))[name].as_str().unwrap_or_default().to_owned(),
        }
    }
}

/// Replaces the parts of each string in a template. The result is written as JSON, which escapes the values.
fn fill(template: &Json, replace: &impl Fn(&str, Option<&str>) -> Result<String, String>) -> Result<Value, String> {
    let mut body: Value = serde_json::from_str(template.as_str()).map_err(|error| error.to_string())?;
    let mut pending = vec![&mut body];
    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) => {
                *text = secrets::parts(text)
                    .into_iter()
                    .map(|(part, name)| replace(part, name))
                    .collect::<Result<_, _>>()?;
            }
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => pending.extend(fields.values_mut()),
            _ => {}
        }
    }
    Ok(body)
}

fn alertmanager(namespace: &str, name: &str, spec: &AlertSpec, notification: &Notification, now: Timestamp) -> Value {
    let Notification { alert, is_resolved, at, labels, .. } = notification;
    let label_name = |key: &str| {
        let name = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name }
    };
    let mut labels: Map<String, Value> = labels
        .as_ref()
        .unwrap_or(&spec.labels)
        .iter()
        .map(|(key, value)| (label_name(key), value.as_str().into()))
        .collect();
    let (kind, subject) = alert.subject.parts();
    labels.extend(
        [("alertname", name), ("namespace", namespace), (kind, &subject)]
            .map(|(key, value)| (key.to_owned(), value.into())),
    );
    let ends_at = if *is_resolved { *at } else { now.saturating_add(ALERTMANAGER_LIFETIME) };
    json!({"labels": labels, "annotations": {"summary": alert.summary}, "startsAt": alert.since, "endsAt": ends_at})
}
