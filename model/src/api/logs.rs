//! API types for the captured output of commands.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The response of `GET …/runs/{id}/logs`: an attempt's output from a given line on. Nodes also send it to each other.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunLog {
    /// The node that runs the attempt, or ran it; 0 before it starts.
    pub node: NodeId,
    /// 0 if no attempt has started.
    pub attempt: u32,
    /// No more output will follow.
    pub ended: bool,
    pub items: Vec<LogLine>,
    /// The line number to request next.
    pub next: u64,
}

/// A chunk of output that a command wrote at once: a line, several lines, or part of a line.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogLine {
    /// A gap in the numbers means that output was dropped: only the start and the end of long output are kept.
    pub number: u64,
    /// The text was written to standard error instead of standard output.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub error: bool,
    pub text: String,
}
