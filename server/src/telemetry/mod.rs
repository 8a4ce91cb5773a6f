//! What a node tells about itself and its runs: metrics and traces.

mod backups;
pub(crate) mod certificates;
mod events;
pub(crate) mod metrics;
mod process;
pub(crate) mod queues;
pub(crate) mod run_log;
pub(crate) mod runs;
pub(crate) mod text_format;
pub(crate) mod traces;
