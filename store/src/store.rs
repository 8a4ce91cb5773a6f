//! The entry point to a node's state: open it, read views, get its single writer, flush it, and exchange snapshots.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::{Level, Partition};

use crate::apply::Applier;
use crate::engine::{Disk, Statistic};
use crate::error::{StoreError, StoreResult};
use crate::read_errors::ReadErrorReporter;
use crate::schema::{self};
use crate::shared::{Current, LARGE_FAMILIES, Shared};
use crate::snapshot::{IncomingSnapshot, Manifest, Snapshot, Snapshots};
use crate::view::View;

/// The state on a disk. Clones refer to the same state.
#[derive(Clone)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
}

impl Store {
    /// Opens the state on this disk, or creates an empty one.
    pub fn open(disk: Arc<dyn Disk>) -> StoreResult<Self> {
        let (snapshots, generation) = Snapshots::open(disk.clone(), &schema::FAMILIES)?;
        let current = Mutex::new(Current::open(generation, ReadErrorReporter::default())?);
        let applier_taken = AtomicBool::new(false);
        Ok(Self {
            shared: Arc::new(Shared {
                disk,
                snapshots,
                snapshot_lock: Mutex::default(),
                current,
                applier_taken,
                unreclaimed_rows: 0.into(),
            }),
        })
    }

    /// Registers a listener for every I/O error in a view, however the reader handles the error. Only the first
    /// listener is kept.
    pub fn on_failed_read(&self, listener: impl Fn(&std::io::Error) + Send + Sync + 'static) {
        self.shared.database().read_errors.listen(listener);
    }

    /// Returns the feature level of the last committed state.
    pub fn level(&self) -> Level {
        self.shared.current().globals.level
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.shared.disk
    }

    /// Returns a view that includes every batch committed before the call. Cheap, and never waits for disk I/O.
    pub fn view(&self) -> View {
        self.shared.current().view()
    }

    /// Reads every row, and fails if one is damaged. Blocks.
    pub fn verify(&self) -> StoreResult<()> {
        Ok(self.shared.database().engine().verify(&schema::FAMILIES)?)
    }

    /// Starts receiving a snapshot onto a disk whose state is not open, and may be unreadable.
    pub fn receive_replacement(disk: Arc<dyn Disk>, manifest: Manifest) -> StoreResult<IncomingSnapshot> {
        Snapshots::receive_replacement(disk, &schema::FAMILIES, manifest)
    }

    /// Returns how many rows of runs, steps and definitions were deleted since the last [`Self::reclaim`].
    pub fn unreclaimed_rows(&self) -> u64 {
        self.shared.unreclaimed_rows.load(Ordering::Relaxed)
    }

    /// Frees the space of those rows now. Blocks.
    pub fn reclaim(&self) -> StoreResult<()> {
        self.shared.unreclaimed_rows.store(0, Ordering::Relaxed);
        // The files of a snapshot are links to the old ones.
        self.release_snapshots_before(u64::MAX);
        Ok(self.shared.database().engine().compact(&LARGE_FAMILIES)?)
    }

    /// Returns the statistics of the open database.
    pub fn statistics(&self) -> Vec<Statistic> {
        self.shared.database().engine().statistics()
    }

    /// Returns the single writer. Panics if one already exists.
    pub fn applier(&self) -> Applier {
        let taken = self.shared.applier_taken.swap(true, Ordering::AcqRel);
        assert!(!taken, "the state has a writer already");
        Applier::new(self.shared.clone())
    }

    /// Returns the last committed index and its Raft metadata, or `(0, None)` for an empty state.
    pub fn last_applied(&self) -> StoreResult<(u64, Option<Vec<u8>>)> {
        self.shared.database().last_applied()
    }

    /// Makes the current state durable, and returns its position as [`Store::last_applied`] does. Log entries up to
    /// that index are no longer needed, by this node or by one that receives its snapshot.
    ///
    /// Blocks until everything written since the last flush is on disk. Commits continue meanwhile.
    pub fn flush(&self) -> StoreResult<(u64, Option<Vec<u8>>)> {
        let database = self.shared.database();
        let applied = database.last_applied()?;
        database.engine().flush()?;
        Ok(applied)
    }

    /// Returns a snapshot at index `at_least` or later: the latest one if it qualifies, otherwise a new one of the
    /// current state.
    ///
    /// Taking a snapshot blocks while the whole state is read. Commits continue meanwhile.
    pub fn snapshot(&self, at_least: u64) -> StoreResult<Arc<Snapshot>> {
        // A concurrent caller waits here, and then reuses the first caller's snapshot.
        let _guard = self.shared.snapshot_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(latest) = self.shared.snapshots.latest().filter(|latest| latest.manifest().index >= at_least) {
            return Ok(latest);
        }
        let database = self.shared.database();
        self.shared.snapshots.take(database.engine(), |copy| {
            // The manifest's checksums are of the files as they are now, damaged or not.
            database.read_errors.report(copy.verify(&schema::FAMILIES))?;
            let position = schema::applied_position(copy)?.unwrap_or_default();
            Ok((position.index, position.applied_meta))
        })
    }

    /// Releases any snapshot with an index below `index`. Blocks while its files are removed.
    pub fn release_snapshots_before(&self, index: u64) {
        self.shared.snapshots.release_before(index);
    }

    /// Starts receiving the snapshot that a peer's manifest describes.
    pub fn receive_snapshot(&self, manifest: Manifest) -> StoreResult<IncomingSnapshot> {
        if manifest.partition != Partition::FIRST {
            return Err(StoreError::SnapshotRejected(format!(
                "the snapshot is of partition {}, but this store holds partition {}",
                manifest.partition,
                Partition::FIRST
            )));
        }
        self.shared.snapshots.receive(manifest)
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::*;
    use crate::apply::testing::*;
    use crate::snapshot::ReceivedSnapshot;

    /// Transfers a snapshot to another store in small chunks.
    fn transfer(from: &Snapshot, to: &Store) -> ReceivedSnapshot {
        let mut receiving = to.receive_snapshot(from.manifest().clone()).unwrap();
        for file in 0..from.manifest().files.len() {
            let mut offset = 0;
            loop {
                let chunk = from.read(file, offset, 1000).unwrap();
                if chunk.is_empty() {
                    break;
                }
                offset += chunk.len() as u64;
                receiving.write(file, offset - chunk.len() as u64, &chunk).unwrap();
            }
        }
        receiving.finish().unwrap()
    }

    #[test]
    fn a_snapshot_and_the_rest_of_the_log_equal_the_whole_log() {
        let mut m = Machine::new();
        let mut behind = Machine::blank();
        let id = m.create("a", recurring(), next(60));
        let run = m.fire(id, next(120)).unwrap();
        let snapshot = m.store.snapshot(0).unwrap();
        let old = behind.view();
        let entry = Entry { time: at(1), commands: vec![Command::TrimTimers { before: at(1) }] };
        behind.applier.apply(1, &entry).unwrap();

        let received = transfer(&snapshot, &behind.store);
        behind.applier.install_snapshot(received).unwrap();
        assert_eq!(behind.store.last_applied().unwrap(), m.store.last_applied().unwrap());
        assert_eq!(behind.view().digest().unwrap(), m.view().digest().unwrap());
        assert_eq!(behind.view().index(), m.index);
        assert_eq!(old.task(id).unwrap(), None, "an existing view keeps the old state");

        behind.index = m.index;
        behind.now = m.now;
        for machine in [&mut m, &mut behind] {
            assert!(machine.outcome(run, Outcome::Succeeded));
            assert!(machine.fire(id, next(180)).is_some());
        }
        assert_eq!(behind.view().digest().unwrap(), m.view().digest().unwrap());
    }

    #[test]
    fn a_snapshot_is_reused_while_it_is_recent_enough() {
        let mut m = Machine::new();
        m.create("a", recurring(), next(60));
        let first = m.store.snapshot(m.index).unwrap();
        assert_eq!(first.manifest().index, m.index);
        m.create("b", recurring(), next(60));
        assert!(Arc::ptr_eq(&m.store.snapshot(first.manifest().index).unwrap(), &first));
        let second = m.store.snapshot(m.index).unwrap();
        assert_eq!(second.manifest().index, m.index);
        assert!(Arc::ptr_eq(&m.store.snapshot(0).unwrap(), &second));
        m.store.release_snapshots_before(m.index + 1);
        assert!(!Arc::ptr_eq(&m.store.snapshot(0).unwrap(), &second));
    }

    #[test]
    fn flushed_state_survives_a_power_failure() {
        let hardware = crate::engine::MemDisk::new();
        let store = Store::open(hardware.attach()).unwrap();
        let mut applier = store.applier();
        let mut apply = |index| {
            applier.apply(index, &Entry { time: at(1), commands: Vec::new() }).unwrap();
            applier.commit(index, b"mark").unwrap();
        };
        apply(1);
        assert_eq!(store.flush().unwrap(), (1, Some(b"mark".to_vec())));
        apply(2);
        hardware.power_off();
        assert_eq!(Store::open(hardware.attach()).unwrap().last_applied().unwrap(), (1, Some(b"mark".to_vec())));
    }

    #[test]
    fn a_reopened_store_has_the_same_state() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let digest = m.view().digest().unwrap();
        let disk = m.store.disk().clone();
        let index = m.index;
        drop(m);
        let store = Store::open(disk).unwrap();
        assert_eq!((store.view().index(), store.view().digest().unwrap()), (index, digest));
        assert!(store.view().task(id).unwrap().is_some());
    }
}
