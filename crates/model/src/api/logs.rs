//! API types for the logs of runs: the output of commands, and what workers and handlers log.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{NodeId, RunId, Token};

/// An attempt that is released and starts again continues its log at the next multiple of this line number.
pub const LINES_PER_START: u64 = 1 << 32;

/// The response of `GET …/runs/{id}/logs`: an attempt's output from a given line on. Nodes also send it to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunLog {
    /// The node that runs the attempt, or ran it; 0 before it starts, and if a worker does.
    pub node: NodeId,
    /// 0 if no attempt has started.
    pub attempt: u32,
    /// No more output will follow.
    pub ended: bool,
    pub items: Vec<LogLine>,
    /// The line number to request next.
    pub next: u64,
    /// Nodes that did not respond, and may have further lines of a worker's log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<NodeId>,
}

// A node sends only its own lines to another, so `unreachable` is not encoded.
impl Encode for RunLog {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.node, self.attempt, self.ended, &self.items, self.next).encode(encoder)
    }
}

impl<Context> Decode<Context> for RunLog {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (node, attempt, ended, items, next) = Decode::decode(decoder)?;
        Ok(Self { node, attempt, ended, items, next, unreachable: Vec::new() })
    }
}

bincode::impl_borrow_decode!(RunLog);

/// A chunk of output that was written at once: a line, several lines, or part of a line.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogLine {
    /// A gap in the numbers means that output was dropped: only the start and the end of long output are kept. An
    /// attempt that was released and starts again continues at a multiple of 2^32.
    pub number: u64,
    /// The text was written to standard error, or logged as a warning or an error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub error: bool,
    pub text: String,
}

/// The body of `POST …/logs`: lines for the logs of a worker's runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AppendLogsRequest {
    pub worker: String,
    pub runs: Vec<RunLines>,
}

impl AppendLogsRequest {
    pub fn new(worker: impl Into<String>, runs: Vec<RunLines>) -> Self {
        Self { worker: worker.into(), runs }
    }
}

/// Lines of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RunLines {
    pub run: RunId,
    pub token: Token,
    /// In ascending order. Each token counts its lines from 0, and repeating a line changes nothing.
    pub lines: Vec<LogLine>,
}

impl RunLines {
    pub fn new(run: RunId, token: Token, lines: Vec<LogLine>) -> Self {
        Self { run, token, lines }
    }
}

/// The response of `POST …/logs`: one item per run, in the order of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LogsAppended {
    pub runs: Vec<AppendedLines>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct AppendedLines {
    pub run: RunId,
    /// The error code, if the lines were rejected; see `docs/errors/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl AppendedLines {
    pub fn new(run: RunId, rejection: Option<crate::Rejection>) -> Self {
        let (code, detail) = rejection.map(|why| (why.code.as_str().to_owned(), why.message)).unzip();
        Self { run, code, detail }
    }
}
