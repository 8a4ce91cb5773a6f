//! The bodies of notifications. A summary can contain a task's own text, which must never become markup or a mention.

use campanile_model::api::AlertMessage;
use campanile_model::{AlertFormat, AlertReceiver, AlertSpec, Millis, Notification, Timestamp};
use serde_json::{Map, Value, json};

/// Alertmanager forgets an alert this long after it was last sent.
const ALERTMANAGER_LIFETIME: Millis = Millis::from_mins(5);
const ALERTMANAGER_PATH: &str = "/api/v2/alerts";

/// Returns the receiver to post to. An Alertmanager may be given by its address alone.
pub fn endpoint(receiver: &AlertReceiver) -> AlertReceiver {
    let (mut receiver, address) = (receiver.clone(), receiver.url.trim_end_matches('/'));
    if receiver.format == AlertFormat::Alertmanager && address.matches('/').count() == 2 && !address.contains('?') {
        receiver.url = format!("{address}{ALERTMANAGER_PATH}");
    }
    receiver
}

/// Returns the body for a notification of the rule `name` in `namespace`.
pub fn body(
    format: AlertFormat,
    rule: (&str, &str),
    spec: &AlertSpec,
    notification: &Notification,
    now: Timestamp,
) -> Value {
    let (message, alert) = (AlertMessage::new(rule, spec, notification), &notification.alert);
    let heading =
        format!("[{}] {}/{}, {}", message.status.to_uppercase(), message.namespace, message.alert, alert.subject);
    let text = if notification.is_resolved { heading } else { format!("{heading}: {}", alert.summary) };
    match format {
        AlertFormat::Json => json!(message),
        AlertFormat::Slack => {
            json!({"text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"), "mrkdwn": false})
        }
        // A robot can be set to accept only messages with a keyword.
        AlertFormat::Dingtalk => json!({"msgtype": "text", "text": {"content": format!("Campanile {text}")}}),
        AlertFormat::Alertmanager => json!([alertmanager(rule, spec, notification, now)]),
    }
}

pub fn alertmanager(
    (namespace, name): (&str, &str),
    spec: &AlertSpec,
    notification: &Notification,
    now: Timestamp,
) -> Value {
    let Notification { alert, is_resolved, at } = notification;
    let label_name = |key: &str| {
        let name = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name }
    };
    let mut labels: Map<String, Value> =
        spec.labels.iter().map(|(key, value)| (label_name(key), value.as_str().into())).collect();
    let (kind, subject) = alert.subject.parts();
    labels.extend(
        [("alertname", name), ("namespace", namespace), (kind, &subject)]
            .map(|(key, value)| (key.to_owned(), value.into())),
    );
    let ends_at = if *is_resolved { *at } else { now.saturating_add(ALERTMANAGER_LIFETIME) };
    json!({"labels": labels, "annotations": {"summary": alert.summary}, "startsAt": alert.since, "endsAt": ends_at})
}
