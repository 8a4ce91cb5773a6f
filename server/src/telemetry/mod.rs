//! What a node tells about itself and its runs: metrics, traces and the log line of a failed run.

pub(crate) mod certificates;
mod events;
pub(crate) mod metrics;
pub(crate) mod observer;
mod process;
pub(crate) mod queues;
pub(crate) mod runs;
pub(crate) mod text_format;
pub(crate) mod traces;
