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

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// Absent if the finding concerns the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    #[serde(rename = "what")]
    pub message: String,
    /// It is a problem, or becomes one if nobody acts.
    #[serde(skip)]
    pub is_urgent: bool,
}

impl Finding {
    pub(super) fn urgent(self) -> Self {
        Self { is_urgent: true, ..self }
    }

    /// Returns a name that stays while the finding lasts: its words up to the first colon, without measurements.
    pub fn subject(&self) -> String {
        let head = self.message.split(": ").next().unwrap_or_default();
        let Some(node) = self.node else { return head.to_owned() };
        let words =
            head.split(' ').map(|word| if word.starts_with(|first: char| first.is_ascii_digit()) { "…" } else { word });
        format!("node {node}: {}", words.collect::<Vec<_>>().join(" "))
    }
}

pub fn problem(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Problem, node, message: message.into(), is_urgent: true }
}

pub fn warning(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Warning, node, message: message.into(), is_urgent: false }
}

pub fn note(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Note, node, message: message.into(), is_urgent: false }
}
