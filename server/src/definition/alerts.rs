//! Validates alert rules.

use std::collections::BTreeMap;

use campanile_model::secrets::{has_only_references, is_secret_header, parts, reference};
use campanile_model::{
    AlertCondition, AlertFormat, AlertMail, AlertReceiver, AlertSelector, AlertSpec, HttpTarget, Json, Level, Millis,
    Ratio, Rejection, limits,
};

use super::webhook::{check_http, check_oauth2};
use super::{
    check_labels, check_max, check_name, check_name_in, check_queue_name, check_range, check_secret_placeholders,
    invalid, limit,
};
use crate::egress::MailServer;

/// The fewest earlier runs from which `anomaly` knows what is usual.
pub const ANOMALY_MIN_RUNS: u32 = 5;

const PLACEHOLDERS: [&str; 11] =
    ["alert", "namespace", "status", "condition", "subject", "summary", "since", "at", "output", "text", "count"];
const NOT_A_SECRET: &str =
    "every reader of the rule would see this value; store it as a secret, and write {{ secrets.NAME }}";

pub fn check_alert(
    name: &str,
    AlertSpec { selector, when, holds_for, notify, labels, .. }: &AlertSpec,
) -> Result<(), Rejection> {
    check_name(name)?;
    check_condition(when)?;
    holds_for.map_or(Ok(()), |span| check_range("for", span, Millis(1), limits::ALERT_SPAN_MAX))?;
    check_selector(selector, when)?;
    notify.as_ref().map_or(Ok(()), check_receiver)?;
    check_labels("labels", labels)
}

fn check_condition(when: &AlertCondition) -> Result<(), Rejection> {
    let field = format!("when.{}", when.name());
    let check_runs = |runs: u32, min: u32| match runs {
        _ if (min..=limits::ALERT_RUNS).contains(&runs) => Ok(()),
        _ => Err(limit(format!("{field}.runs"), format!("{runs} is not between {min} and {}", limits::ALERT_RUNS))),
    };
    match *when {
        AlertCondition::ConsecutiveFailures(0) => Err(invalid(field, "the number of failures must be at least 1")),
        AlertCondition::Missed(false) | AlertCondition::Problems(false) | AlertCondition::Unsettled(false) => {
            Err(invalid(field, "write true; to turn the rule off, silence or delete it"))
        }
        AlertCondition::ConsecutiveFailures(_)
        | AlertCondition::Missed(true)
        | AlertCondition::Problems(true)
        | AlertCondition::Unsettled(true) => Ok(()),
        AlertCondition::FailureRate(rate) if !(Ratio(1)..=Ratio::ONE).contains(&rate.ratio) => {
            Err(limit(format!("{field}.ratio"), "the ratio must be above 0 and at most 1"))
        }
        AlertCondition::FailureRate(rate) => check_runs(rate.runs, 1),
        AlertCondition::Anomaly(anomaly) if anomaly.deviations < Ratio::ONE => {
            Err(limit(format!("{field}.deviations"), "the number of deviations must be at least 1"))
        }
        AlertCondition::Anomaly(anomaly) => check_runs(anomaly.runs, ANOMALY_MIN_RUNS),
        // The machine must still be known when the alert fires.
        AlertCondition::WorkerLost(span) => {
            check_range(&field, span, Millis(1), Millis(limits::MACHINE_FORGOTTEN_AFTER.0 / 2))
        }
        AlertCondition::NotStartedWithin(span)
        | AlertCondition::NotFinishedWithin(span)
        | AlertCondition::NoSuccessFor(span)
        | AlertCondition::QueueAge(span)
        | AlertCondition::Lateness(span)
        | AlertCondition::UnfiredEvents(span)
        | AlertCondition::ApprovalWaiting(span)
        | AlertCondition::SourceFaults(span)
        | AlertCondition::HookRefusals(span)
        | AlertCondition::NodeDown(span) => check_range(&field, span, Millis(1), limits::ALERT_SPAN_MAX),
    }
}

fn check_selector(selector: &AlertSelector, when: &AlertCondition) -> Result<(), Rejection> {
    match when {
        AlertCondition::NodeDown(_) | AlertCondition::Problems(_) if *selector != AlertSelector::default() => {
            return Err(invalid("match", format!("{} watches all nodes, and takes no match", when.name())));
        }
        AlertCondition::SourceFaults(_) | AlertCondition::HookRefusals(_)
            if selector.task.is_some() || selector.queue.is_some() =>
        {
            return Err(invalid("match", format!("{} matches only by labels", when.name())));
        }
        AlertCondition::WorkerLost(_) if selector.task.is_some() => {
            return Err(invalid("match", "worker_lost matches only by a machine's queue and labels"));
        }
        AlertCondition::QueueAge(_) if selector.task.is_some() || !selector.labels.is_empty() => {
            return Err(invalid(
                "match",
                "queue_age watches queues, and matches only by queue; for tasks, use not_started_within",
            ));
        }
        _ => {}
    }
    selector.task.as_ref().map_or(Ok(()), |task| check_name_in("match.task", task))?;
    // The nodes' own queues start with `@`.
    selector
        .queue
        .as_ref()
        .map_or(Ok(()), |queue| check_queue_name("match.queue", queue.strip_prefix('@').unwrap_or(queue)))?;
    check_labels("match.labels", &selector.labels)
}

/// Returns the name in a placeholder of a notification's template, if `part` is one.
pub fn alert_placeholder(part: &str) -> Option<&str> {
    Some(part.strip_prefix("{{")?.strip_suffix("}}")?.trim())
}

fn check_receiver(receiver: &AlertReceiver) -> Result<(), Rejection> {
    let AlertReceiver { url, format, headers, other_urls, body, group, mail, .. } = receiver;
    group.map_or(Ok(()), |span| check_range("notify.group", span, Millis(1), Millis::from_hours(1)))?;
    if !other_urls.is_empty() && *format != AlertFormat::Alertmanager {
        return Err(invalid("notify.other_urls", "only an Alertmanager has further addresses; add another rule"));
    }
    check_max("notify.other_urls", "the number of URLs", other_urls.len(), limits::ALERT_RECIPIENTS)?;
    match mail {
        Some(_) if *format != AlertFormat::Json || !headers.is_empty() || body.is_some() => {
            Err(invalid("notify.mail", "a mail has no `format`, `headers` or `body`"))
        }
        Some(mail) => check_mail(url, mail),
        None if url.starts_with("smtp") => {
            Err(invalid("notify.mail", "a mail server needs `mail`, with `from` and `to`"))
        }
        None => {
            body.as_ref().map_or(Ok(()), |body| check_body(body, *format))?;
            receiver.urls().try_for_each(|url| check_url(url, headers))
        }
    }
}

fn check_mail(url: &str, mail: &AlertMail) -> Result<(), Rejection> {
    let server = MailServer::parse(url).map_err(|why| invalid("notify.url", why))?;
    if !(1..=limits::ALERT_RECIPIENTS).contains(&mail.to.len()) {
        return Err(limit("notify.mail.to", format!("a mail has 1 to {} recipients", limits::ALERT_RECIPIENTS)));
    }
    for (field, address) in [("from", &mail.from)].into_iter().chain(mail.to.iter().map(|to| ("to", to))) {
        let is_part = |part: &str| {
            !part.is_empty() && part.chars().all(|c| c.is_ascii_graphic() && !"@<>()[]\\,;:\"".contains(c))
        };
        if address.len() > limits::NAME_BYTES
            || !address.split_once('@').is_some_and(|(user, host)| is_part(user) && is_part(host))
        {
            return Err(invalid(
                format!("notify.mail.{field}"),
                format!("{address:?} is not an address such as ops@example.com"),
            ));
        }
    }
    check_max(
        "notify.mail.username",
        "the length in bytes",
        mail.username.as_ref().map_or(0, String::len),
        limits::NAME_BYTES,
    )?;
    if let Some(name) = mail.ehlo.as_ref().filter(|name| !is_ehlo_name(name)) {
        let message = format!("{name:?} is not a host name such as jobs.example.com, or an address in brackets");
        return Err(invalid("notify.mail.ehlo", message));
    }
    if let Some(oauth2) = &mail.oauth2 {
        if reference(&oauth2.client_secret).is_none() {
            return Err(invalid("notify.mail.oauth2.client_secret", NOT_A_SECRET));
        }
        if mail.username.as_ref().is_some_and(|user| user.contains(char::is_control)) {
            return Err(invalid("notify.mail.username", "this must have no control characters"));
        }
        check_oauth2("notify.mail.oauth2", oauth2)?;
    }
    let credentials = usize::from(mail.password.is_some()) + usize::from(mail.oauth2.is_some());
    if credentials != usize::from(mail.username.is_some()) {
        return Err(invalid("notify.mail", "a login needs `username`, and either `password` or `oauth2`"));
    }
    match &mail.password {
        Some(password) if reference(password).is_none() => Err(invalid("notify.mail.password", NOT_A_SECRET)),
        _ if mail.plaintext && (mail.username.is_some() || server.is_secure) => {
            Err(invalid("notify.mail.plaintext", "a login and smtps:// need TLS"))
        }
        _ => Ok(()),
    }
}

fn is_ehlo_name(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    match name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.strip_prefix("IPv6:").unwrap_or(address).parse::<std::net::IpAddr>().is_ok(),
        None => name.len() <= limits::NAME_BYTES && name.split('.').all(is_label),
    }
}

fn check_body(body: &Json, format: AlertFormat) -> Result<(), Rejection> {
    check_max("notify.body", "the length in bytes", body.len(), limits::ALERT_BODY_BYTES)?;
    if format == AlertFormat::Alertmanager || !body.as_str().starts_with(['{', '[']) {
        return Err(invalid("notify.body", "a template is a JSON object or list, for any format but alertmanager"));
    }
    let placeholders = parts(body.as_str()).into_iter().filter(|(_, secret)| secret.is_none());
    let is_unknown = |name: &&str| !PLACEHOLDERS.contains(name) && !name.starts_with("labels.");
    match placeholders.filter_map(|(part, _)| alert_placeholder(part)).find(is_unknown) {
        Some(name) => {
            let known = PLACEHOLDERS.join(", ");
            Err(invalid("notify.body", format!("{name:?} is no placeholder; use {known}, labels.KEY or secrets.NAME")))
        }
        None => Ok(()),
    }
}

fn check_url(url: &str, headers: &BTreeMap<String, String>) -> Result<(), Rejection> {
    check_secret_placeholders("notify.url", url)?;
    // The secret is checked when it is used.
    let url = if reference(url).is_some() { "https://secret.example" } else { url };
    let origin = url.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next());
    if origin.is_some_and(|origin| origin.contains("{{")) {
        return Err(invalid("notify.url", "a secret may be the whole URL, or stand in its path or query"));
    }
    let bare: String =
        parts(url).into_iter().map(|(part, secret)| if secret.is_some() { "secret" } else { part }).collect();
    check_http("notify", &HttpTarget { headers: headers.clone(), ..HttpTarget::new(bare) })?;
    match headers.iter().find(|(name, value)| is_secret_header(name, Level::NEWEST) && !has_only_references(value)) {
        Some((name, _)) => Err(invalid(format!("notify.headers.{name}"), NOT_A_SECRET)),
        None => Ok(()),
    }
}
