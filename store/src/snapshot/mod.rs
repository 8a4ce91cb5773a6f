//! Snapshots: a state as a set of files. One node takes a snapshot, and a node that is too far behind receives and
//! installs it.
//!
//! Layout on disk:
//!
//! ```text
//! state/CURRENT        number of the generation in use
//! state/<generation>/  the state database, or an incoming snapshot that is not installed yet
//! snapshots/<number>/  a checkpoint; opened only to read its index, and closed before it is hashed
//! ```
//!
//! Snapshot files exist only to be sent to another node. They are created on request, and deleted at startup. How far
//! the log may be purged depends on the durability of the state itself, never on a snapshot.
//!
//! [`Snapshots`] owns both directories. It keeps the latest snapshot until that is released, and any snapshot that is
//! still being read. After a crash at any point, either the old or the new state opens. It knows nothing about tables,
//! and does not interpret the applied metadata.

mod directory;
mod manifest;
mod receive;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::directory::Directory;
use self::manifest::checksum_files;
pub use self::manifest::{Manifest, ManifestFile};
pub use self::receive::{IncomingSnapshot, ReceivedSnapshot};
use crate::engine::{Disk, Engine, Family, Purpose, Read};
use crate::{StoreError, StoreResult};

const STATE_DIR: &str = "state";
const POINTER_FILE: &str = "state/CURRENT";
const SNAPSHOT_DIR: &str = "snapshots";

/// The generation of a new node.
const FIRST_GENERATION: u64 = 1;

/// A complete snapshot. Its files stay on disk until it is dropped.
pub struct Snapshot {
    manifest: Manifest,
    disk: Arc<dyn Disk>,
    directory: Directory,
}

impl Snapshot {
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Reads at most `max` bytes at `offset` from the manifest's file number `file`. Returns no bytes at the end of the
    /// file. The request comes from a peer, so a number outside the manifest is rejected.
    pub fn read(&self, file: usize, offset: u64, max: usize) -> StoreResult<Vec<u8>> {
        let Some(ManifestFile { name, .. }) = self.manifest.files.get(file) else {
            return Err(StoreError::SnapshotRejected(format!("snapshot {} has no file {file}", self.manifest.id)));
        };
        Ok(self.disk.read_at(&format!("{}/{name}", self.directory.name()), offset, max)?)
    }
}

/// One generation of the state database. Its directory is removed once a snapshot has replaced it and the last
/// reference is dropped, so readers of the engine must hold the generation too.
pub struct Generation {
    // Fields are dropped in order, so the engine closes before its directory is removed.
    engine: Arc<dyn Engine>,
    _directory: Arc<Directory>,
}

impl Generation {
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }
}

/// Manages a disk's snapshots, and tracks which generation of the state is in use.
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    families: Vec<Family>,
    inner: Mutex<Inner>,
}

struct Inner {
    latest: Option<Arc<Snapshot>>,
    /// The next directory number, for both snapshots and generations. Numbers are not reused.
    next_number: u64,
    generation_directory: Arc<Directory>,
}

impl Snapshots {
    /// Opens the current state, or creates the first one on an empty disk, and then removes what a crash left behind.
    /// The open database's lock guarantees that no other process uses these directories.
    pub fn open(disk: Arc<dyn Disk>, families: &[Family]) -> StoreResult<(Snapshots, Arc<Generation>)> {
        let generation = current_generation(&*disk)?;
        let directory = generation_name(generation);
        let engine = disk.open(&directory, Purpose::State, families)?;
        for other in disk.list_dirs(STATE_DIR)?.iter().map(|name| format!("{STATE_DIR}/{name}")) {
            if other != directory {
                disk.remove_dir(&other)?;
            }
        }
        disk.remove_dir(SNAPSHOT_DIR)?;

        let directory = Arc::new(Directory::persistent(disk.clone(), directory));
        let inner = Inner { latest: None, next_number: generation + 1, generation_directory: directory.clone() };
        let snapshots = Snapshots { disk, families: families.to_vec(), inner: Mutex::new(inner) };
        Ok((snapshots, Arc::new(Generation { engine, _directory: directory })))
    }

    /// Returns the latest snapshot, unless it was released.
    pub fn latest(&self) -> Option<Arc<Snapshot>> {
        self.inner().latest.clone()
    }

    /// Releases the latest snapshot if its index is below `index`. Its files are removed when its last reader drops it.
    /// That may happen in this call, which then blocks for a while.
    pub fn release_before(&self, index: u64) {
        let _released = self.inner().latest.take_if(|latest| latest.manifest.index < index);
    }

    /// Takes a checkpoint of the engine and computes its checksums. The result becomes the latest snapshot, unless a
    /// newer one was taken meanwhile.
    ///
    /// Writes continue throughout, so the engine may move ahead. `position` therefore reads the index and applied
    /// metadata from the checkpoint.
    pub fn take(
        &self,
        engine: &dyn Engine,
        position: impl FnOnce(&dyn Read) -> StoreResult<(u64, Vec<u8>)>,
    ) -> StoreResult<Arc<Snapshot>> {
        let (_, directory) = self.new_directory(SNAPSHOT_DIR);
        let (index, applied_meta) = position(&*engine.checkpoint(directory.name())?)?;
        let files = checksum_files(&*self.disk, directory.name())?;
        let manifest = Manifest::new(index, applied_meta, files);
        let snapshot = Arc::new(Snapshot { manifest, disk: self.disk.clone(), directory });
        // Declared before the guard, so that the old snapshot's files are removed after the lock is released.
        let mut _replaced = None;
        let mut inner = self.inner();
        if inner.latest.as_ref().is_none_or(|latest| latest.manifest.index <= index) {
            _replaced = inner.latest.replace(snapshot.clone());
        }
        drop(inner);
        Ok(snapshot)
    }

    /// Starts receiving the snapshot that a peer's manifest describes.
    pub fn receive(&self, manifest: Manifest) -> StoreResult<IncomingSnapshot> {
        let (generation, directory) = self.new_directory(STATE_DIR);
        IncomingSnapshot::begin(self.disk.clone(), &self.families, generation, directory, manifest)
    }

    /// Like [`Self::receive`], while no state is open. See [`ReceivedSnapshot::replace_state`].
    pub fn receive_replacement(
        disk: Arc<dyn Disk>,
        families: &[Family],
        manifest: Manifest,
    ) -> StoreResult<IncomingSnapshot> {
        let used =
            disk.list_dirs(STATE_DIR)?.iter().filter_map(|name| name.parse().ok()).fold(FIRST_GENERATION, u64::max);
        let directory = Directory::temporary(disk.clone(), generation_name(used + 1));
        IncomingSnapshot::begin(disk, families, used + 1, directory, manifest)
    }

    /// Makes the received state the current one. The previous state stays open while its [`Generation`] is held.
    ///
    /// Replacing the pointer file is the commit point: a restart finds the old state before it, and the new state after
    /// it.
    pub fn install(&self, received: ReceivedSnapshot) -> StoreResult<Arc<Generation>> {
        let ReceivedSnapshot { generation, directory, engine, .. } = received;
        // Held to the end, so that the pointer file and the in-memory state change together.
        let mut inner = self.inner();
        // A failed write of the pointer may still have reached the disk, so keep both directories that it could name.
        directory.keep();
        self.disk.write_file(POINTER_FILE, pointer_content(generation).as_bytes())?;

        let directory = Arc::new(directory);
        std::mem::replace(&mut inner.generation_directory, directory.clone()).remove_when_unused();
        Ok(Arc::new(Generation { engine, _directory: directory }))
    }

    /// Allocates a directory and returns it with its number. It is removed on drop unless it is kept.
    fn new_directory(&self, parent: &str) -> (u64, Directory) {
        let mut inner = self.inner();
        let number = inner.next_number;
        inner.next_number += 1;
        (number, Directory::temporary(self.disk.clone(), format!("{parent}/{number}")))
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        // The data changes in single steps, so it is consistent even if a holder of the lock panicked.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn generation_name(generation: u64) -> String {
    format!("{STATE_DIR}/{generation}")
}

fn pointer_content(generation: u64) -> String {
    format!("{generation}\n")
}

/// Reads the pointer file. It is written before the first state, so a state without a pointer means corruption.
fn current_generation(disk: &dyn Disk) -> StoreResult<u64> {
    let Some(content) = disk.read_file(POINTER_FILE)? else {
        if let Some(state) = disk.list_dirs(STATE_DIR)?.first() {
            return Err(StoreError::Corrupt(format!("{STATE_DIR}/{state} exists, but {POINTER_FILE} is missing")));
        }
        disk.write_file(POINTER_FILE, pointer_content(FIRST_GENERATION).as_bytes())?;
        return Ok(FIRST_GENERATION);
    };
    let number: Option<u64> = std::str::from_utf8(&content).ok().and_then(|text| text.trim_end().parse().ok());
    let Some(generation) = number else {
        return Err(StoreError::Corrupt(format!("{POINTER_FILE} does not contain a generation number")));
    };
    // Opening creates a missing database, and a lost state must not silently become an empty one. Only the first
    // generation may be missing, because its pointer is written before it.
    if generation != FIRST_GENERATION && !disk.list_dirs(STATE_DIR)?.contains(&generation.to_string()) {
        return Err(StoreError::Corrupt(format!(
            "{POINTER_FILE} points to generation {generation}, whose directory is missing"
        )));
    }
    Ok(generation)
}
