//! Sends one message of a rule to its receiver.

use campanile_model::{AlertSpec, Notification, Timestamp, limits, text};

use super::formats::{Message, endpoint};
use crate::delivery::Targets;
use crate::egress::{Mail, MailServer, Refusal};

/// Sends notifications as one message, once. `id` is the same when the message is repeated.
pub async fn send(
    targets: &Targets,
    (namespace, rule): (&str, &str),
    spec: &AlertSpec,
    (id, notifications): (&str, &[Notification]),
    now: Timestamp,
) -> Result<(), Refusal> {
    let Some(receiver) = &spec.notify else { return Ok(()) };
    let message = Message { namespace, rule, spec, notifications };
    let send_to = async |url: &String| {
        let url = endpoint(receiver.format, targets.secrets().fill_in_receiver(namespace, url)?);
        let origin = MailServer::parse(&url).map_or_else(|_| url.clone(), |server| server.origin());
        let secret = |name: &str| targets.secrets().value_for(namespace, name, &origin);
        let Some(settings) = &receiver.mail else {
            let body = message.body(receiver, now, &secret)?;
            return targets.post(namespace, (&url, receiver), id, body.to_string()).await;
        };
        let password =
            settings.password.as_deref().and_then(campanile_model::secrets::reference).map(secret).transpose()?;
        let (subject, text) = message.mail();
        targets.mail(namespace, &url, &Mail { settings, password, id, subject, text, date: now }).await
    };
    let mut results = futures::future::join_all(receiver.urls().map(send_to)).await;
    // The members of an Alertmanager cluster do not pass alerts on, so each is told, and one is enough.
    let result = if results.iter().any(Result::is_ok) { Ok(()) } else { results.swap_remove(0) };
    result.map_err(|refusal| Refusal { error: text::shorten(refusal.error, limits::REASON_BYTES), ..refusal })
}
