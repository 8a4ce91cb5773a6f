//! Storage errors. All except [`StoreError::SnapshotRejected`] are fatal to the node: a node whose disk fails or
//! returns wrong data must not vote.

use std::io;

use campanile_model::Level;
use campanile_model::codec::CodecError;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A read, write or fsync failed.
    #[error("disk: {0}")]
    Io(#[from] io::Error),
    /// A stored value could not be decoded.
    #[error("corrupt {what}: {source}")]
    Codec { what: &'static str, source: CodecError },
    #[error("corrupt state: {0}")]
    Corrupt(String),
    /// The state is at a level between 1 and 15, whose rules this build does not have.
    #[error(
        "the log or state is at feature level {0}, which this build cannot use; start release 0.2 without \
         --max-level on all nodes, wait until the cluster is at level 15, stop this node cleanly, and then upgrade it"
    )]
    UnreleasedLevel(Level),
    /// A peer's snapshot data or request does not match the manifest. The transfer has failed, but this node's state is
    /// unaffected.
    #[error("snapshot rejected: {0}")]
    SnapshotRejected(String),
}

pub type StoreResult<T> = Result<T, StoreError>;
