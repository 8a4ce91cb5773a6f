//! Checks workflows (P16): each step, item and undo starts at most once in a run, and only after its join holds over
//! committed results. Every run ends, in the state that its definition and the results of its steps require.
//!
//! [`log`] follows the starts and ends of runs in log order. [`interpreter`] then derives the state of every step of
//! each finished run that a client has read, and compares.

mod expression;
mod interpreter;
mod log;
#[cfg(test)]
mod tests;

use campanile_model::Json;
use serde_json::Value;

use super::index::Facts;
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("workflows");
    let log = log::Log::follow(facts.history, &mut report);
    for (id, run) in &log.runs {
        let has_ended = run.end.is_some() || facts.healed.is_none();
        report.check(has_ended, facts.history.end(), || format!("run {id} has not ended, although the faults have"));
    }
    for id in log.workflows.keys() {
        interpreter::check(&log, *id, &mut report);
    }
    report.finish_if_any("workflow runs")
}

/// Parses JSON. A missing value is `null`.
fn value(json: Option<&Json>) -> Value {
    json.and_then(|json| serde_json::from_str(json.as_str()).ok()).unwrap_or_default()
}
