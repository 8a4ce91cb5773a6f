//! A node's replicated state: storage engine, key layout, tables, `apply` and snapshots.
//!
//! 1. [`engine`] abstracts the disk: RocksDB in production, ordered maps in simulation.
//! 2. [`Applier`] turns log entries into a write batch, replies and effects. It is the only writer of the state.
//! 3. [`View`] reads one consistent state at a known log index.
//! 4. [`snapshot`] takes, sends, receives and installs a state as files.
//!
//! This crate never uses the network, Raft or a clock. The log's owner passes entries in order, together with opaque
//! *applied metadata* (Raft's applied log id and membership), which is stored in the same batch.

mod apply;
mod attempt_error;
mod batches;
mod chains;
mod database;
mod dead_letters;
mod digest;
mod dump;
mod duplicate_completion;
pub mod effect;
pub mod engine;
mod erasure;
pub mod error;
pub mod format_1;
mod legacy;
mod lookups;
mod overlay;
mod read_errors;
#[cfg(test)]
mod readers_tests;
pub mod schema;
mod shared;
pub mod snapshot;
mod store;
mod view;

pub use apply::offline::{ClockReport, EarlyRun, Loss, NextOccurrence, Repair, SkippedSpan};
pub use apply::{Applier, dry_run};
pub use chains::{Chains, EarlierPart, Recorded, Replaced};
pub use digest::{Digest, Digester};
pub use dump::{DumpPage, Loader};
pub use effect::{Activity, Effect, Effects, RunChange, RunSummary, TaskTimer};
pub use error::{StoreError, StoreResult};
pub use schema::TimerRow;
pub use schema::{BackfillTimer, Candidates, NamedRow, PendingRearm, RunBlob, RunKind, TimerKey, approval_position};
pub use snapshot::{IncomingSnapshot, Manifest, ManifestFile, ReceivedSnapshot, Snapshot};
pub use store::Store;
pub use view::Claimable;
pub use view::{
    AuditQuery, DeadLetterQuery, LedgerExcess, LedgerQuery, LedgerRecord, Page, Queues, RunFilter, RunQuery, RunScope,
    ScrubCursor, TaskQuery, TrimCursor, View, WorkerQuery,
};
#[cfg(madsim)]
pub use view::{RowCounts, TaskRows};
