//! The checks of `doctor` about the namespaces: their sources, alerts, dead letters and definitions.

use campanile_client::Client;
use campanile_model::api::{NamespaceView, SourceView};
use campanile_model::{Millis, Timestamp};
use campanile_server::health::{Finding, problem, warning};
use futures::{StreamExt, stream};

use super::super::words::plural;

/// The lag of a source, in messages, above which to warn.
const MAX_LAG: u64 = 10_000;
/// For how long to warn after a source has rejected a message.
const RECENT: Millis = Millis::from_days(1);
/// The most findings to show about the definitions of one namespace.
const MAX_FINDINGS: usize = 100;
const CONCURRENT_READS: usize = 8;

/// Checks every namespace that the caller may read.
pub async fn check_namespaces(client: &Client, now: Timestamp) -> Vec<Finding> {
    let read = async |NamespaceView { name, dead_letters_evicted: evicted, .. }| {
        let evicted = (evicted > 0).then(|| {
            let advice = "replay or purge dead letters sooner, or raise the quota";
            warning(None, format!("namespace {name} has evicted {} so far: {advice}", plural(evicted, "dead letter")))
        });
        let sources = client.with_namespace(&name).list_sources().await.unwrap_or_default();
        let rules = client.with_namespace(&name).list_alerts().await.unwrap_or_default();
        let unsent = rules.iter().filter_map(|rule| {
            let error = rule.error.as_ref()?;
            Some(warning(None, format!("alert rule {} of namespace {name} cannot notify: {error}", rule.name)))
        });
        let mut found = client.with_namespace(&name).list_findings(MAX_FINDINGS + 1).await.unwrap_or_default();
        let more = (found.len() > MAX_FINDINGS)
            .then(|| warning(None, format!("namespace {name} has more findings than these {MAX_FINDINGS}")));
        found.truncate(MAX_FINDINGS);
        let found = found.iter().map(|found| {
            let report = if found.warning.code.starts_with("backup_") { problem } else { warning };
            let kind = if found.kind == "alert" { "alert rule" } else { &found.kind };
            report(None, format!("{kind} {} of namespace {name}: {}", found.name, found.warning.message))
        });
        sources
            .iter()
            .flat_map(|source| check_source(&name, source, now))
            .chain(unsent)
            .chain(evicted)
            .chain(found)
            .chain(more)
            .collect::<Vec<_>>()
    };
    let namespaces = client.list_namespaces().await.unwrap_or_default();
    stream::iter(namespaces).map(read).buffered(CONCURRENT_READS).concat().await
}

fn check_source(namespace: &str, source: &SourceView, now: Timestamp) -> impl Iterator<Item = Finding> {
    let name = format!("source {} of namespace {namespace}", source.name);
    let last_reject = source.rejects.last().filter(|reject| now.since(reject.at) < RECENT);
    [
        source.error.as_ref().map(|error| problem(None, format!("{name} is failing: {error}"))),
        (source.lag() > MAX_LAG).then(|| warning(None, format!("{name} is {} messages behind", source.lag()))),
        last_reject.map(|reject| {
            warning(
                None,
                format!("{name} has rejected {} of its messages, the last because {}", source.rejected, reject.detail),
            )
        }),
    ]
    .into_iter()
    .flatten()
}
