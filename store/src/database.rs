//! One open database: what its writer and its readers hold on to.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use campanile_model::{LogPosition, Partition};

use crate::engine::Engine;
use crate::error::StoreResult;
use crate::read_errors::ReadErrorReporter;
use crate::snapshot::Generation;
use crate::tables;

/// One database, from its opening until a snapshot takes its place and nobody reads it any more.
pub(crate) struct Database {
    pub partition: Partition,
    generation: Arc<Generation>,
    /// No run below it is live, in the state in which that was found and in every later one. A hint for scans.
    pub live_floor: AtomicU64,
    pub read_errors: ReadErrorReporter,
}

impl Database {
    pub fn new(partition: Partition, generation: Arc<Generation>, read_errors: ReadErrorReporter) -> Self {
        // Ids begin with their partition.
        let live_floor = AtomicU64::new(LogPosition::new(partition, 0, 0).0);
        Self { partition, generation, live_floor, read_errors }
    }

    pub fn engine(&self) -> &dyn Engine {
        self.generation.engine().as_ref()
    }

    /// Index and mark of the last batch; 0 and `None` in an empty state.
    pub fn last_applied(&self) -> StoreResult<(u64, Option<Vec<u8>>)> {
        let position = tables::applied_position(self.engine(), self.partition)?;
        Ok(position.map_or((0, None), |position| (position.index, Some(position.applied_meta))))
    }
}
