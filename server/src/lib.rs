//! A Campanile node: the HTTP API, the scheduler, the dispatcher, and the embeddable [`Node`].
//!
//! This is the only crate that serves the HTTP API and sends webhooks. It writes by proposing to the log through
//! `raft`, reads from `store` views, and computes due times with `timer`.

mod auth;
mod definition;
mod delivery;
mod drain;
mod egress;
mod error;
mod events;
mod executor;
mod expression;
#[doc(hidden)]
pub mod files;
#[doc(hidden)]
pub mod health;
mod leader;
mod node;
mod node_commands;
mod policy;
mod run_feed;
mod secrets;
mod service;
mod telemetry;
#[cfg(test)]
mod testing;
mod ticker;
mod transport;
mod workflows;

pub use auth::{
    FileToken, FileTokens, Issuer, IssuerConfig, Issuers, SignInConfig, hide_tokens, new_token, read_token,
};
pub use campanile_runner::Rules;
#[doc(hidden)]
pub use definition::calendar_warnings;
pub use definition::json_errors::humanize;
#[doc(hidden)]
pub use definition::plan_cache::next_occurrences;
pub use definition::{check_alert, check_broker, check_hook, check_source, unify_urls};
pub use egress::{DENIED_NETWORKS, Egress, Networks, Proxies, ReceiverTls};
pub use executor::backups::BackupWriter;
#[doc(hidden)]
pub use executor::output::{Redactor, capture::Captured};
pub use executor::{CommandsConfig, HandlerContext, HandlerError, Handlers};
#[doc(hidden)]
pub use expression::{Engine, Scope, Template, Variable};
pub use node::bind_check::{Exposed, Port, Ports};
#[cfg(not(madsim))]
#[doc(hidden)]
pub use node::keys;
pub use node::{Node, NodeConfig, NodeError};
use secrets::redact;
pub use secrets::vault::{Vault, VaultError, VaultKeys};
pub use service::run_view;
pub use telemetry::traces::{Span, SpanContext, SpanExporter, SpanKind};
use transport::http;

/// Validates a task's name and definition as the API would, without a cluster. `now` is the time of the intended write.
pub fn check_definition(
    name: &str,
    spec: &campanile_model::TaskSpec,
    now: campanile_model::Timestamp,
) -> Result<(), campanile_model::Rejection> {
    definition::check_name(name)?;
    definition::check(spec, now)
}

/// Returns the warnings about a valid definition that need no cluster. Whether a cluster refuses an ambiguity depends on
/// the task that it has, so here that is a warning too.
#[doc(hidden)]
pub fn definition_warnings(spec: &campanile_model::TaskSpec) -> Vec<campanile_model::api::Warning> {
    let warning = |definition::Ambiguity { rejection, .. }| campanile_model::api::Warning {
        code: rejection.code.as_str().to_owned(),
        message: format!("this is refused, unless the task already has it: {}", rejection.message),
        field: rejection.field,
    };
    let ambiguities = definition::ambiguities(&mut spec.clone()).into_iter().map(warning);
    definition::warnings(spec).into_iter().chain(ambiguities).collect()
}

/// Validates a calendar's name and definition as the API would.
pub fn check_calendar(name: &str, spec: &campanile_model::CalendarSpec) -> Result<(), campanile_model::Rejection> {
    definition::check_calendar(name, spec)
}

/// Validates a queue's name and settings as the API would.
pub fn check_queue(name: &str, settings: &campanile_model::QueueSettings) -> Result<(), campanile_model::Rejection> {
    service::check_queue_settings(name, settings).map_err(|error| error.0)
}

/// Parses and validates the body of a request that writes a task, as the API would. Unlike [`check_definition`], it
/// accepts a definition whose occurrences have all passed, which an existing task may have.
pub fn read_definition(
    body: &[u8],
    now: campanile_model::Timestamp,
) -> Result<campanile_model::TaskSpec, campanile_model::Rejection> {
    read_definition_at(body, now, campanile_model::Level::NEWEST)
}

/// Like [`read_definition`], with the defaults of a cluster at `level`.
#[doc(hidden)]
pub fn read_definition_at(
    body: &[u8],
    now: campanile_model::Timestamp,
    level: campanile_model::Level,
) -> Result<campanile_model::TaskSpec, campanile_model::Rejection> {
    let definition = definition::read(body, now, level)?;
    definition.name.as_deref().map_or(Ok(()), definition::check_name)?;
    Ok(definition.into_spec())
}

/// Redacts a definition's secrets, as API responses do.
pub fn hide_secrets(spec: &mut campanile_model::TaskSpec) {
    redact::redact(spec, campanile_model::Level::NEWEST);
}

/// Returns the seed for a task's jitter and for `~` in its cron expressions. It depends only on the task's name.
pub fn spread_of(task: &campanile_model::TaskName) -> u64 {
    leader::prepare::spread_of(task)
}

/// Parses a definition from a file's JSON. A rejection names the field. Limits are not checked.
pub fn parse_definition(
    fields: campanile_model::json::Fields<'_>,
    level: campanile_model::Level,
) -> Result<campanile_model::TaskSpec, campanile_model::Rejection> {
    definition::parse(fields, level)
}

/// Validates a node's labels ([`NodeConfig::labels`]).
pub fn check_node_labels(labels: &campanile_model::Labels) -> Result<(), campanile_model::Rejection> {
    definition::check_node_labels(labels)
}

/// Validates a webhook signing secret.
pub fn check_webhook_secret(secret: &str) -> Result<(), &'static str> {
    redact::signing_key(secret).map(drop)
}

/// Returns the OpenAPI document that this build serves.
pub fn openapi() -> serde_json::Result<serde_json::Value> {
    http::openapi::read_document()
}
