//! An in-memory disk for simulation and tests. It outlives the node that uses it, and loses unsynced writes on a power
//! failure.
//!
//! [`MemDisk`] is the hardware: its owner can cut the power or inject faults. A node uses the handle from
//! [`MemDisk::attach`]. After a power failure that handle returns only errors, so that leftover tasks of the crashed
//! node cannot write while the restarted node runs.
//!
//! This module never reads a clock or draws a random number, and always iterates in key order. The owner decides how
//! long a sync takes and how much unsynced data survives a power failure.

mod counters;
mod database;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;

use self::counters::Counters;
pub use self::counters::DiskStats;
use self::database::{Database, MemEngine};
use super::{Disk, Engine, Family, Purpose, Space, path};

/// The capacity that [`Disk::space`] reports.
const TOTAL_BYTES: u64 = 1 << 40;

/// Called for every synced write. The write is durable when the future completes.
type SyncDelay = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// The simulated hardware. Clones refer to the same disk.
#[derive(Clone, Default)]
pub struct MemDisk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Default)]
struct DiskState {
    /// Number of power failures so far. Handles from an earlier epoch are invalid.
    epoch: u64,
    files: BTreeMap<String, File>,
    databases: BTreeMap<String, Arc<Mutex<Database>>>,
    full: bool,
    /// Every write fails with an I/O error.
    failing: bool,
    fail_next_sync: bool,
    sync_delay: Option<SyncDelay>,
    counters: Arc<Counters>,
}

#[derive(Clone)]
struct File {
    content: Vec<u8>,
    /// Number of bytes that survive a power failure. `None` if the file itself does not survive.
    durable: Option<usize>,
}

impl MemDisk {
    pub fn new() -> MemDisk {
        MemDisk::default()
    }

    /// Returns a handle for a node, valid until the next power failure.
    pub fn attach(&self) -> Arc<dyn Disk> {
        let epoch = lock(&self.state).epoch;
        Arc::new(DiskHandle { state: self.state.clone(), epoch })
    }

    /// Cuts the power: all unsynced data is lost, and existing handles become invalid. Attach again to continue.
    pub fn power_off(&self) {
        self.power_off_keeping(|_, _| 0);
    }

    /// Cuts the power, but keeps some unsynced batches. For each database, `survivors(directory, unsynced)` returns how
    /// many of the oldest ones had reached the disk anyway.
    pub fn power_off_keeping(&self, mut survivors: impl FnMut(&str, usize) -> usize) {
        let mut state = lock(&self.state);
        state.epoch += 1;
        state.fail_next_sync = false;
        state.files.retain(|_, file| match file.durable {
            Some(durable) => {
                file.content.truncate(durable);
                true
            }
            None => false,
        });
        for (directory, database) in &mut state.databases {
            let recovered = lock(database).fail_power(|unsynced| survivors(directory, unsynced));
            *database = Arc::new(Mutex::new(recovered));
        }
    }

    /// Returns a disk with what this one has synced, as a snapshot of a virtual machine's disk would.
    pub fn copy(&self) -> MemDisk {
        let copy = MemDisk::new();
        copy.go_back_to(self);
        copy
    }

    /// Cuts the power, and replaces the content with what another disk has synced.
    pub fn go_back_to(&self, copy: &MemDisk) {
        self.power_off();
        let mut state = lock(&self.state);
        let copy = lock(&copy.state);
        state.files = copy.files.clone();
        state.databases.clear();
        for (directory, database) in &copy.databases {
            state.databases.insert(directory.clone(), Arc::new(Mutex::new(lock(database).after_power_failure(0))));
        }
        drop(state);
        self.power_off();
    }

    /// Makes the next sync on this disk fail. A database whose sync failed refuses writes until the next power failure.
    pub fn fail_next_sync(&self) {
        lock(&self.state).fail_next_sync = true;
    }

    /// Cancels [`Self::fail_next_sync`] if no sync has failed yet.
    pub fn cancel_sync_failure(&self) {
        lock(&self.state).fail_next_sync = false;
    }

    /// Sets whether the disk is full. While it is, every write fails.
    pub fn set_full(&self, full: bool) {
        lock(&self.state).full = full;
    }

    /// Sets whether the disk is failing. While it is, every write returns an I/O error.
    pub fn set_failing(&self, failing: bool) {
        lock(&self.state).failing = failing;
    }

    /// Simulates bit rot in one durable row, chosen by `random`. The next open of its database fails the checksum. Call
    /// this while the power is off.
    pub fn flip_bit(&self, random: u64) {
        let state = lock(&self.state);
        let databases = state.databases.len() as u64;
        if let Some(database) = state.databases.values().nth((random % databases.max(1)) as usize) {
            lock(database).flip_bit(random / databases.max(1));
        }
    }

    /// Returns whether [`Self::flip_bit`] has corrupted a row. The damage cannot be repaired.
    pub fn is_damaged(&self) -> bool {
        lock(&self.state).databases.values().any(|database| lock(database).is_damaged())
    }

    /// Returns whether `text` appears in any file, key or value on the disk.
    pub fn contains_text(&self, text: &str) -> bool {
        let has_text = |bytes: &[u8]| bytes.windows(text.len()).any(|window| window == text.as_bytes());
        let state = lock(&self.state);
        state.files.values().any(|file| has_text(&file.content))
            || state.databases.values().any(|database| lock(database).any_key_or_value(has_text))
    }

    /// Returns the total I/O of all databases that this disk has held, including removed ones.
    pub fn stats(&self) -> DiskStats {
        lock(&self.state).counters.get()
    }

    /// Delays each synced write of a database until the future from `delay` completes.
    pub fn set_sync_delay(&self, delay: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static) {
        lock(&self.state).sync_delay = Some(Arc::new(delay));
    }
}

impl DiskState {
    fn check_writable(&self) -> io::Result<()> {
        if self.failing {
            return Err(io::Error::other("the simulated disk is failing"));
        }
        if self.full { Err(io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full")) } else { Ok(()) }
    }

    /// Fails once if [`MemDisk::fail_next_sync`] was called.
    fn check_sync(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.fail_next_sync) {
            return Err(io::Error::other("the simulated disk failed to sync"));
        }
        Ok(())
    }

    fn dir_exists(&self, dir: &str) -> bool {
        let prefix = format!("{dir}/");
        self.databases.contains_key(dir)
            || self.files.range(prefix.clone()..).next().is_some_and(|(name, _)| name.starts_with(&prefix))
    }

    fn remove(&mut self, dir: &str) {
        let prefix = format!("{dir}/");
        self.files.retain(|name, _| !name.starts_with(&prefix));
        self.databases.retain(|name, _| name != dir && !name.starts_with(&prefix));
    }
}

/// Locks `mutex` and ignores poisoning: data under these locks is consistent at every point that can panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn power_failed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the simulated disk lost power")
}

/// A handle to the disk, valid until the next power failure.
#[derive(Clone)]
struct DiskHandle {
    state: Arc<Mutex<DiskState>>,
    epoch: u64,
}

impl DiskHandle {
    /// Locks the disk's state. Fails if the power has failed since this handle was created.
    fn lock_state(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = lock(&self.state);
        if state.epoch == self.epoch { Ok(state) } else { Err(power_failed()) }
    }
}

impl Disk for DiskHandle {
    fn open(&self, name: &str, _purpose: Purpose, families: &[Family]) -> io::Result<Arc<dyn Engine>> {
        path::check(name)?;
        let mut state = self.lock_state()?;
        let database = match state.databases.get(name) {
            Some(database) => database.clone(),
            None => {
                state.check_writable()?;
                let prefix = format!("{name}/");
                let files = state.files.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
                let mut database = Database::new(state.counters.clone());
                for (file_name, file) in files {
                    database.load(name, &file_name[prefix.len()..], families, &file.content)?;
                }
                let database = Arc::new(Mutex::new(database));
                state.databases.insert(name.to_owned(), database.clone());
                database
            }
        };
        lock(&database).open(name, families)?;
        Ok(Arc::new(MemEngine::new(self.clone(), database)))
    }

    fn read_file(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        path::check(name)?;
        Ok(self.lock_state()?.files.get(name).map(|file| file.content.clone()))
    }

    fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        path::check(name)?;
        let mut state = self.lock_state()?;
        state.check_writable()?;
        state.check_sync()?;
        state.files.insert(name.to_owned(), File { content: content.to_vec(), durable: Some(content.len()) });
        Ok(())
    }

    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        path::check(dir)?;
        let prefix = format!("{dir}/");
        let state = self.lock_state()?;
        let files = state.files.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        Ok(files
            .map(|(name, file)| (&name[prefix.len()..], file.content.len() as u64))
            .filter(|(name, _)| !name.contains('/'))
            .map(|(name, bytes)| (name.to_owned(), bytes))
            .collect())
    }

    fn list_dirs(&self, dir: &str) -> io::Result<Vec<String>> {
        path::check(dir)?;
        let prefix = format!("{dir}/");
        let state = self.lock_state()?;
        let file_dirs = state.files.keys().filter_map(|name| path::parent(name));
        let names: BTreeSet<String> = file_dirs
            .chain(state.databases.keys().map(String::as_str))
            .filter_map(|name| name.strip_prefix(&prefix))
            .filter_map(|rest| rest.split('/').next())
            .map(str::to_owned)
            .collect();
        Ok(names.into_iter().collect())
    }

    fn read_at(&self, name: &str, offset: u64, max: usize) -> io::Result<Vec<u8>> {
        path::check(name)?;
        let state = self.lock_state()?;
        let file = state.files.get(name).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, name.to_owned()))?;
        let start = file.content.len().min(usize::try_from(offset).unwrap_or(usize::MAX));
        let end = file.content.len().min(start.saturating_add(max));
        Ok(file.content[start..end].to_vec())
    }

    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        path::check(name)?;
        let mut state = self.lock_state()?;
        state.check_writable()?;
        let file = state.files.entry(name.to_owned()).or_insert(File { content: Vec::new(), durable: None });
        file.content.extend_from_slice(bytes);
        Ok(())
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        path::check(dir)?;
        let prefix = format!("{dir}/");
        let mut state = self.lock_state()?;
        state.check_sync()?;
        for (name, file) in state.files.range_mut(prefix.clone()..) {
            match name.strip_prefix(&prefix) {
                Some(rest) if !rest.contains('/') => file.durable = Some(file.content.len()),
                Some(_) => {}
                None => break,
            }
        }
        Ok(())
    }

    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        path::check(dir)?;
        self.lock_state()?.remove(dir);
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        let state = self.lock_state()?;
        let used: u64 = state.files.values().map(|file| file.content.len() as u64).sum::<u64>()
            + state.databases.values().map(|database| lock(database).bytes()).sum::<u64>();
        let free_bytes = if state.full { 0 } else { TOTAL_BYTES.saturating_sub(used) };
        Ok(Space { free_bytes, total_bytes: TOTAL_BYTES })
    }
}
