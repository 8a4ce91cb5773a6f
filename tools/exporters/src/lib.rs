//! Sends a node's backups and traces out, for the binary and for embedded nodes.

mod backups;
#[cfg(feature = "traces")]
mod traces;

pub use backups::Backups;
#[cfg(feature = "traces")]
pub use traces::Otlp;
