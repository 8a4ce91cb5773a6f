//! What a check has found.

use campanile_model::NodeId;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Problem,
    Warning,
    /// Information only; nothing is wrong.
    Note,
}

#[derive(Debug, PartialEq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// Absent if the finding concerns the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    #[serde(rename = "what")]
    pub message: String,
}

pub fn problem(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Problem, node, message: message.into() }
}

pub fn warning(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Warning, node, message: message.into() }
}

pub fn note(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Note, node, message: message.into() }
}
