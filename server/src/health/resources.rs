//! The checks of what the cluster stores: definitions and tokens.

use campanile_model::api::{self, TokenView};
use campanile_model::{Millis, Timestamp};

use super::finding::{Finding, problem, warning};

/// A token that was made for at least this long is probably in a program's configuration, where nobody renews it.
const LONG_LIVED: Millis = Millis::from_days(7);
/// The warning begins with the last tenth of such a token's life, but no earlier than this before its end.
const MAX_NOTICE: Millis = Millis::from_days(30);

pub fn check_definition(namespace: &str, found: &api::Finding) -> Finding {
    let code = found.warning.code.as_str();
    let report =
        if code.starts_with("backup_") || ["overdue", "no_member"].contains(&code) { problem } else { warning };
    let kind = if found.kind == "alert" { "alert rule" } else { &found.kind };
    let finding = report(None, format!("{kind} {} of namespace {namespace}: {}", found.name, found.warning.message));
    if ["worker_full", "untaken_messages", "breaker_open"].contains(&code) { finding.urgent() } else { finding }
}

pub fn check_token(token: &TokenView, now: Timestamp) -> Option<Finding> {
    let end = token.expires_at.filter(|end| *end > now)?;
    let life = end.since(token.created_at);
    let ends_soon = life >= LONG_LIVED && end.since(now) <= Millis(life.0 / 10).min(MAX_NOTICE);
    ends_soon.then(|| warning(None, format!("token {} expires soon: replace it before {end}", token.name)).urgent())
}
