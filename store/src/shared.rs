//! State shared by the store and its single writer: the open database and its applied index.

use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use campanile_seam::planted;

use crate::database::Database;
use crate::engine::{Batch, Disk, Family, Op};
use crate::error::{StoreError, StoreResult};
use crate::read_errors::ReadErrorReporter;
use crate::schema::{self, Globals, PARTITION};
use crate::snapshot::{Generation, ReceivedSnapshot, Snapshots};
use crate::view::View;

/// The families that hold payloads and outputs.
pub(crate) const LARGE_FAMILIES: [Family; 3] = [schema::RUNS, schema::SPECS, schema::STEPS];

/// State shared by the store, its applier and its views.
pub(crate) struct Shared {
    pub disk: Arc<dyn Disk>,
    pub snapshots: Snapshots,
    /// Held while a snapshot is taken. Only other snapshot requests wait for it.
    pub snapshot_lock: Mutex<()>,
    /// Held only briefly, and never during disk I/O.
    pub current: Mutex<Current>,
    /// Whether the single [`crate::Applier`] exists.
    pub applier_taken: AtomicBool,
    /// See [`crate::Store::unreclaimed_rows`].
    pub unreclaimed_rows: AtomicU64,
}

/// The open database and its applied index. One lock guards both, so that a view's index always matches its rows.
pub(crate) struct Current {
    pub database: Arc<Database>,
    pub index: u64,
    pub globals: Globals,
    /// The view at this index, created on first use.
    pub view: Option<View>,
}

impl Current {
    pub fn open(generation: Arc<Generation>, read_errors: ReadErrorReporter) -> StoreResult<Self> {
        let database = Arc::new(Database::new(generation, read_errors));
        let position = schema::applied_position(database.engine())?;
        if position.is_none()
            && let Some(row) = database.engine().scan(schema::META, Bound::Unbounded, Bound::Unbounded, false).next()
        {
            let stored = row?.0.first().copied().unwrap_or_default();
            return Err(StoreError::Corrupt(format!("the database belongs to partition {stored}, not {PARTITION}")));
        }
        let index = position.map_or(0, |position| position.index);
        let globals = schema::globals(database.engine())?;
        Ok(Self { database, index, globals, view: None })
    }

    /// Returns a view of the last committed state.
    pub fn view(&mut self) -> View {
        let Self { database, index, globals, view } = self;
        view.get_or_insert_with(|| View::new(database, *index, *globals)).clone()
    }
}

impl Shared {
    pub fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().expect("a panic while writing the state stops the node")
    }

    pub fn database(&self) -> Arc<Database> {
        self.current().database.clone()
    }

    pub fn release_applier(&self) {
        self.applier_taken.store(false, Ordering::Release);
    }

    /// Writes a batch that advances the state to `index`. Only the applier may call this.
    ///
    /// A view of the previous state is created first and served during the write. A view created mid-write would pair
    /// the new rows with the old index.
    pub fn write(&self, database: &Arc<Database>, batch: Batch, index: u64, globals: Globals) -> StoreResult<()> {
        // Held so that the old view is dropped outside the lock.
        let _before = {
            let mut current = self.current();
            assert!(Arc::ptr_eq(&current.database, database), "a snapshot was installed while a batch was written");
            current.view()
        };
        let deleted = batch
            .ops
            .iter()
            .filter(|op| !matches!(op, Op::Put { .. }) && LARGE_FAMILIES.contains(&op.family()))
            .count();
        database.engine().write(batch)?;
        self.unreclaimed_rows.fetch_add(deleted as u64, Ordering::Relaxed);
        let mut current = self.current();
        current.index = index;
        current.globals = globals;
        current.view = None;
        Ok(())
    }

    /// Switches to a received snapshot. Only the applier may call this. Existing views keep reading the old state.
    pub fn install(&self, received: ReceivedSnapshot) -> StoreResult<()> {
        let old = self.database();
        let generation = self.snapshots.install(received)?;
        if planted!(SnapshotWithoutKeys) {
            let mut batch = Batch::default();
            batch.delete_range(schema::IDEM, vec![PARTITION], vec![PARTITION + 1]);
            generation.engine().write(batch)?;
        }
        let new = Current::open(generation, old.read_errors.clone())?;
        // Drop the old state after the lock is released, because dropping it may delete its files.
        let _replaced = std::mem::replace(&mut *self.current(), new);
        Ok(())
    }
}
