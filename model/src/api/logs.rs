//! What commands print.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::NodeId;

/// `GET …/runs/{id}/logs`: what an attempt has printed, from a line on. Nodes send it to each other, too.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunLog {
    /// The node that runs the attempt, or ran it; 0 before it starts.
    pub node: NodeId,
    /// 0 if no attempt has started.
    pub attempt: u32,
    /// Nothing more comes.
    pub ended: bool,
    pub items: Vec<LogLine>,
    /// Ask from here on for what comes next.
    pub next: u64,
}

/// What a command wrote at one time: a line, or more, or a part of one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogLine {
    /// Where one is missing, something was left out: only the beginning and the end of much is kept.
    pub number: u64,
    /// To its standard error, not to its output.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub error: bool,
    pub text: String,
}
