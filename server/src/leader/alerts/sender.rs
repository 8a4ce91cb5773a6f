//! Sends one message of a rule to its receiver.

use campanile_model::{AlertReceiver, AlertSpec, Notification, Timestamp, limits, text};

use super::formats::{Message, endpoint};
use crate::delivery::Targets;
use crate::egress::{Mail, Refusal, Refusals};

/// Notifications that are sent as one message.
pub struct Envelope<'a> {
    /// The same when the message is repeated.
    pub id: &'a str,
    pub notifications: &'a [Notification],
    /// Some or all of the rule's recipients.
    pub to: &'a [String],
    pub is_test: bool,
}

/// Sends a message once, and returns the recipients who have not taken it.
pub async fn send(
    targets: &Targets,
    namespace: &str,
    rule: &str,
    spec: &AlertSpec,
    Envelope { id, notifications, to, is_test }: Envelope<'_>,
    now: Timestamp,
) -> Refusals {
    let Some(receiver) = &spec.notify else { return Vec::new() };
    let message = Message { namespace, rule, spec, notifications };
    let sent = match &receiver.mail {
        Some(settings) => {
            let (subject, text) = message.mail();
            targets.mail(namespace, &receiver.url, &Mail { settings, to, id, subject, text, date: now, is_test }).await
        }
        None => post(targets, &message, receiver, id, now).await.map(|()| Vec::new()),
    };
    let mut refusals = sent.unwrap_or_else(|refusal| refusal.of_each(to));
    for (_, refusal) in &mut refusals {
        refusal.error = text::shorten(std::mem::take(&mut refusal.error), limits::REASON_BYTES);
    }
    refusals
}

async fn post(
    targets: &Targets,
    message: &Message<'_>,
    receiver: &AlertReceiver,
    id: &str,
    now: Timestamp,
) -> Result<(), Refusal> {
    let namespace = message.namespace;
    let send_to = async |url: &String| {
        let url = endpoint(receiver.format, targets.secrets().fill_in_receiver(namespace, url)?);
        let secret = |name: &str| targets.secrets().value_for(namespace, name, &url);
        let body = message.body(receiver, now, &secret)?;
        targets.post(namespace, &url, receiver, id, body.to_string()).await
    };
    let mut results = futures::future::join_all(receiver.urls().map(send_to)).await;
    // The members of an Alertmanager cluster do not pass alerts on, so each is told, and one is enough.
    if results.iter().any(Result::is_ok) { Ok(()) } else { results.swap_remove(0) }
}
