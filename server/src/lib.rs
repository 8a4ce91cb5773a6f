//! A node of Campanile: HTTP API, conductor, dispatcher, and the embeddable [`Node`].
//!
//! This is the only crate that knows HTTP's outside face and what a webhook is. What it writes it proposes to the log
//! through `raft`; what it reads comes from a `store` view; when anything is due it asks `timer`.

mod api;
mod auth;
mod bind_check;
mod certificates;
mod definition;
mod delivery;
mod drain;
mod error;
mod error_pages;
mod events;
mod executor;
mod fd_budget;
mod gauges;
mod http;
mod json_errors;
mod metrics;
mod node;
mod output;
mod plan_cache;
mod policy;
mod prepare;
mod redact;
mod scheduler;
mod scrub;
mod service;
mod spec_cache;
#[cfg(test)]
mod testing;
mod ticker;
mod vault;
mod waiters;

pub use auth::{FileToken, FileTokens, Issuer, IssuerConfig, Issuers, hide_tokens, new_token, read_token};
pub use bind_check::{Exposed, Port, Ports};
pub use campanile_runner::Rules;
pub use definition::unify_urls;
pub use delivery::{DENIED_NETWORKS, Egress, Networks, Proxies, ReceiverTls};
pub use executor::{CommandsConfig, HandlerContext, HandlerError, Handlers};
pub use json_errors::humanize;
pub use node::{Node, NodeConfig, NodeError};
pub use service::run_view;
pub use vault::{Vault, VaultError, VaultKeys};

/// What the API would refuse about a task's name and definition, without asking a cluster. `now` is when it would be
/// put.
pub fn check_definition(
    name: &str,
    spec: &campanile_model::TaskSpec,
    now: campanile_model::Timestamp,
) -> Result<(), campanile_model::Rejection> {
    definition::check_name(name)?;
    definition::check(spec, now)
}

/// Hides the secrets of a definition, as answers do.
pub fn hide_secrets(spec: &mut campanile_model::TaskSpec) {
    redact::redact(spec, campanile_model::Level::NEWEST);
}

/// What spreads a task's jitter and the `~` of its cron expressions, for as long as it has its name.
pub fn spread_of(task: &campanile_model::TaskName) -> u64 {
    prepare::spread_of(task)
}

/// A definition from a file's JSON. A refusal names the field; limits are not checked.
pub fn parse_definition(
    fields: campanile_model::json::Fields<'_>,
) -> Result<campanile_model::TaskSpec, campanile_model::Rejection> {
    definition::parse(fields)
}

/// Whether a node may say this of itself ([`NodeConfig::labels`]), or why not.
pub fn check_node_labels(labels: &campanile_model::Labels) -> Result<(), campanile_model::Rejection> {
    definition::check_node_labels(labels)
}

/// Whether this is a secret to sign webhooks with, or why not.
pub fn check_webhook_secret(secret: &str) -> Result<(), &'static str> {
    redact::signing_key(secret).map(drop)
}

/// The OpenAPI document of this build, as it is served: what there is to ask for.
pub fn openapi() -> serde_json::Result<serde_json::Value> {
    api::openapi::build_document()
}
