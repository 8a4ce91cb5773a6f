//! Validates alert rules.

use campanile_model::secrets::{has_only_references, is_secret_header, parts};
use campanile_model::{
    AlertCondition, AlertReceiver, AlertSelector, AlertSpec, HttpTarget, Level, Millis, Ratio, Rejection, limits,
};

use super::webhook::check_http;
use super::{
    check_labels, check_name, check_name_in, check_queue_name, check_range, check_secret_placeholders, invalid, limit,
};

/// The fewest earlier runs from which `anomaly` knows what is usual.
pub const ANOMALY_MIN_RUNS: u32 = 5;

pub fn check_alert(name: &str, AlertSpec { selector, when, notify, labels, .. }: &AlertSpec) -> Result<(), Rejection> {
    check_name(name)?;
    check_condition(when)?;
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
        AlertCondition::Missed(false) => Err(invalid(field, "write true; to turn the rule off, silence or delete it")),
        AlertCondition::ConsecutiveFailures(_) | AlertCondition::Missed(true) => Ok(()),
        AlertCondition::FailureRate(rate) if !(Ratio(1)..=Ratio::ONE).contains(&rate.ratio) => {
            Err(limit(format!("{field}.ratio"), "the ratio must be above 0 and at most 1"))
        }
        AlertCondition::FailureRate(rate) => check_runs(rate.runs, 1),
        AlertCondition::Anomaly(anomaly) if anomaly.deviations < Ratio::ONE => {
            Err(limit(format!("{field}.deviations"), "the number of deviations must be at least 1"))
        }
        AlertCondition::Anomaly(anomaly) => check_runs(anomaly.runs, ANOMALY_MIN_RUNS),
        AlertCondition::NotStartedWithin(span)
        | AlertCondition::NotFinishedWithin(span)
        | AlertCondition::NoSuccessFor(span)
        | AlertCondition::QueueAge(span)
        | AlertCondition::Lateness(span)
        | AlertCondition::NodeDown(span) => check_range(&field, span, Millis(1), limits::ALERT_SPAN_MAX),
    }
}

fn check_selector(selector: &AlertSelector, when: &AlertCondition) -> Result<(), Rejection> {
    match when {
        AlertCondition::NodeDown(_) if *selector != AlertSelector::default() => {
            return Err(invalid("match", "node_down watches all nodes, and takes no match"));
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

fn check_receiver(AlertReceiver { url, headers, .. }: &AlertReceiver) -> Result<(), Rejection> {
    check_secret_placeholders("notify.url", url)?;
    let origin = url.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next());
    if origin.is_some_and(|origin| origin.contains("{{")) {
        return Err(invalid("notify.url", "a secret may stand only in the URL's path or query"));
    }
    let bare: String =
        parts(url).into_iter().map(|(part, secret)| if secret.is_some() { "secret" } else { part }).collect();
    check_http("notify", &HttpTarget { headers: headers.clone(), ..HttpTarget::new(bare) })?;
    match headers.iter().find(|(name, value)| is_secret_header(name, Level::NEWEST) && !has_only_references(value)) {
        Some((name, _)) => {
            let why =
                "every reader of the rule would see this value; store it as a secret, and write {{ secrets.NAME }}";
            Err(invalid(format!("notify.headers.{name}"), why))
        }
        None => Ok(()),
    }
}
