//! An open state database, shared by its writer and its readers.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::engine::Engine;
use crate::error::StoreResult;
use crate::read_errors::ReadErrorReporter;
use crate::schema;
use crate::snapshot::Generation;

/// An open state database. It lives until a snapshot has replaced it and its last reader is gone.
pub(crate) struct Database {
    generation: Arc<Generation>,
    /// A lower bound on the ids of live runs, where scans can start. It holds in the state that it was found in, and in
    /// every later one.
    pub live_floor: AtomicU64,
    pub read_errors: ReadErrorReporter,
}

impl Database {
    pub fn new(generation: Arc<Generation>, read_errors: ReadErrorReporter) -> Self {
        Self { generation, live_floor: AtomicU64::new(0), read_errors }
    }

    pub fn engine(&self) -> &dyn Engine {
        self.generation.engine().as_ref()
    }

    /// Returns the last applied index and its Raft metadata, or `(0, None)` for an empty state.
    pub fn last_applied(&self) -> StoreResult<(u64, Option<Vec<u8>>)> {
        let position = schema::applied_position(self.engine())?;
        Ok(position.map_or((0, None), |position| (position.index, Some(position.applied_meta))))
    }
}
