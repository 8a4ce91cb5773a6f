//! The checks of `doctor` about the namespaces: their sources, alerts, dead letters and definitions.

use campanile_client::Client;
use campanile_model::api::{NamespaceView, SourceView};
use campanile_model::{Millis, Timestamp};
use campanile_server::health::{Finding, check_definition, check_token, problem, warning};
use futures::{StreamExt, stream};

use super::super::words::plural;

/// The lag of a source, in messages, above which to warn.
const MAX_LAG: u64 = 10_000;
/// For how long to warn after a source has rejected a message.
const RECENT: Millis = Millis::from_days(1);
/// The most findings to show about the definitions of one namespace.
const MAX_FINDINGS: usize = 100;
const CONCURRENT_READS: usize = 8;

/// Checks the tokens, and every namespace that the caller may read.
pub async fn check_namespaces(client: &Client, now: Timestamp) -> Vec<Finding> {
    let read = async |NamespaceView { name, dead_letters_evicted: evicted, .. }| {
        let evicted = (evicted > 0).then(|| {
            let advice = "replay or purge dead letters sooner, or raise the quota";
            warning(None, format!("namespace {name} has evicted {} so far: {advice}", plural(evicted, "dead letter")))
        });
        let mut unchecked = Vec::new();
        let sources = or_unchecked(
            client.with_namespace(&name).list_sources().await,
            &format!("the sources of namespace {name}"),
            &mut unchecked,
        );
        let rules = or_unchecked(
            client.with_namespace(&name).list_alerts().await,
            &format!("the alerts of namespace {name}"),
            &mut unchecked,
        );
        let unsent = rules.iter().filter_map(|rule| {
            let error = rule.error.as_ref()?;
            Some(warning(None, format!("alert rule {} of namespace {name} cannot notify: {error}", rule.name)))
        });
        let mut found = or_unchecked(
            client.with_namespace(&name).list_findings(MAX_FINDINGS + 1).await,
            &format!("the tasks of namespace {name}"),
            &mut unchecked,
        );
        let more = (found.len() > MAX_FINDINGS)
            .then(|| warning(None, format!("namespace {name} has more findings than these {MAX_FINDINGS}")));
        found.truncate(MAX_FINDINGS);
        let found = found.iter().map(|found| check_definition(&name, found));
        sources
            .iter()
            .flat_map(|source| check_source(&name, source, now))
            .chain(unsent)
            .chain(evicted)
            .chain(found)
            .chain(more)
            .chain(unchecked)
            .collect::<Vec<_>>()
    };
    let mut findings = Vec::new();
    let tokens = or_unchecked(client.list_tokens().await, "the tokens", &mut findings);
    findings.extend(tokens.iter().filter_map(|token| check_token(token, now)));
    let namespaces = or_unchecked(client.list_namespaces().await, "the namespaces", &mut findings);
    findings.extend(stream::iter(namespaces).map(read).buffered(CONCURRENT_READS).concat().await);
    findings
}

/// Returns the items of a list. If it could not be read, adds a finding that says so.
fn or_unchecked<T>(read: campanile_client::Result<Vec<T>>, what: &str, findings: &mut Vec<Finding>) -> Vec<T> {
    read.unwrap_or_else(|error| {
        let why = if error.code() == Some("forbidden") { "this token may not read them" } else { error.message() };
        findings.push(warning(None, format!("{what} were not checked: {why}")));
        Vec::new()
    })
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
