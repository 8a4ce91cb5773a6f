//! Validates brokers, sources and the `publish` target.

use campanile_model::{BrokerKind, BrokerSpec, PublishTarget, Rejection, SourceSpec, limits, secrets};

use super::triggers::check_given_type;
use super::{check_labels, check_max, check_name, check_name_in, invalid};

pub fn check_broker(name: &str, broker: &BrokerSpec) -> Result<(), Rejection> {
    check_name(name)?;
    check_max("url", "the URL's length in bytes", broker.url.len(), limits::URL_BYTES)?;
    broker.address().map_err(|message| invalid("url", message))?;
    check_max("namespaces", "the number of namespaces", broker.namespaces.len(), limits::NAMESPACES)?;
    let names = [("username", broker.username.as_slice()), ("secrets_from", broker.secrets_from.as_slice())];
    for (field, names) in names.into_iter().chain([("namespaces", &broker.namespaces[..])]) {
        names.iter().try_for_each(|name| check_text(field, name))?;
    }
    if let Some((field, _)) = broker.clone().secrets_mut().find(|(_, text)| secrets::reference(text).is_none()) {
        return Err(invalid(field, r#"this must refer to a secret, as in {"secret": "NAME"}"#));
    }
    let tls = broker.tls.clone().unwrap_or_default();
    let rules = [
        (
            "password",
            broker.password.is_some() != broker.username.is_some(),
            "set both username and password, or neither",
        ),
        ("token", broker.token.is_some() && broker.kind != BrokerKind::Nats, "only a nats broker takes a token"),
        ("token", broker.token.is_some() && broker.password.is_some(), "set either a token or a password"),
        ("sasl", broker.sasl.is_some() && broker.kind != BrokerKind::Kafka, "only a kafka broker takes sasl"),
        ("sasl", broker.sasl.is_some() && broker.password.is_none(), "sasl needs a username and a password"),
        ("tls.key", tls.key.is_some() != tls.certificate.is_some(), "set both certificate and key, or neither"),
    ];
    if let Some((field, _, message)) = rules.into_iter().find(|(_, is_broken, _)| *is_broken) {
        return Err(invalid(field, message));
    }
    for (field, pem) in [("tls.ca", &tls.ca), ("tls.certificate", &tls.certificate)] {
        let Some(pem) = pem else { continue };
        check_max(field, "the length in bytes", pem.len(), limits::BROKER_PEM_BYTES)?;
        if !pem.contains("-----BEGIN CERTIFICATE-----") || pem.contains("PRIVATE KEY") {
            return Err(invalid(field, "this must be the text of certificates in PEM, without a private key"));
        }
    }
    check_labels("labels", &broker.labels)
}

pub fn check_source(name: &str, source: &SourceSpec) -> Result<(), Rejection> {
    check_name(name)?;
    check_name_in("broker", &source.broker)?;
    check_text("topic", &source.topic)?;
    source.kind.as_deref().map_or(Ok(()), check_given_type)?;
    source.content_type.as_deref().map_or(Ok(()), |text| check_text("content_type", text))?;
    source.stream.as_deref().map_or(Ok(()), |name| check_text("stream", name))?;
    if source.stream.as_ref().is_some_and(|name| name.contains([' ', '.', '*', '>', '/', '\\'])) {
        return Err(invalid("stream", "the name of a stream has no spaces, dots, slashes or wildcards"));
    }
    check_labels("labels", &source.labels)
}

pub(super) fn check_publish(target: &PublishTarget) -> Result<(), Rejection> {
    check_name_in("target.publish.broker", &target.broker)?;
    check_text("target.publish.topic", &target.topic)?;
    if target.templates {
        super::placeholders::check_text("target.publish.topic", &target.topic)?;
        if target.exchange.as_ref().is_some_and(|exchange| exchange.contains("{{")) {
            return Err(invalid("target.publish.exchange", "only the topic can have placeholders"));
        }
    }
    target.exchange.as_deref().map_or(Ok(()), |exchange| check_text("target.publish.exchange", exchange))
}

/// Checks a name that is passed to a broker.
fn check_text(field: &str, text: &str) -> Result<(), Rejection> {
    check_max(field, "the length in bytes", text.len(), limits::TOPIC_BYTES)?;
    if text.is_empty() || text.contains(char::is_control) {
        return Err(invalid(field, "this must not be empty or contain control characters"));
    }
    Ok(())
}
