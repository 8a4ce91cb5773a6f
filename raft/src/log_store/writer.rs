//! The log's only writer: drains the queue, writes the jobs as one batch, syncs once, and acknowledges them all.
//!
//! Jobs are written in queue order. After a failed write, every later job fails without being written, because the
//! content of a disk is unknown after a failed fsync.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use campanile_model::Level;
use campanile_model::codec::{self, Versioned};
use campanile_seam::clock::instant;
use campanile_seam::{knob, planted, sometimes};
use campanile_store::engine::Batch;
use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use super::{ENTRIES, KEY_COMMITTED, KEY_PURGED, KEY_VOTE, META, Shared, add_checksum, entry_key, meta_key};
use crate::encoding::{self, StoredLogId, StoredVote};
use crate::types::{Entry, TypeConfig};

/// The approximate maximum size of a batch. Remaining jobs go into the next one.
const BATCH_BYTES: usize = 8 << 20;

/// A change to the log.
pub enum Job {
    Append {
        sequence: u64,
        entries: Vec<Entry>,
        /// The commit index, which is before these entries. Only a hint for the next start: it can be learned again, so
        /// it gets no write of its own.
        committed: Option<StoredLogId>,
        callback: IOFlushed<TypeConfig>,
    },
    Vote {
        vote: StoredVote,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Removes entries from this index on.
    Truncate {
        from: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Removes entries up to this one. Needs no sync: entries that reappear after a power failure are purged again.
    Purge {
        upto: StoredLogId,
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// A caller that waits for a batch.
enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Job(oneshot::Sender<io::Result<()>>),
}

/// Jobs that share one write and one fsync.
struct Group {
    level: Level,
    batch: Batch,
    bytes: usize,
    sync: bool,
    appended: u64,
    /// The last index of the log after this batch, if the batch changes it.
    end: Option<u64>,
    sequence: u64,
    committed: Option<StoredLogId>,
    waiters: Vec<Waiter>,
}

impl Group {
    fn new(shared: &Shared) -> Self {
        Self {
            level: shared.levels.current(),
            batch: Batch::default(),
            bytes: 0,
            sync: false,
            appended: 0,
            end: None,
            sequence: 0,
            committed: None,
            waiters: Vec::new(),
        }
    }

    /// Adds a metadata row.
    fn put_meta<T: Versioned>(&mut self, name: &[u8], row: &T) {
        self.batch.put(META, meta_key(name), add_checksum(codec::encode(row, self.level)));
    }

    fn add(&mut self, job: Job) {
        match job {
            Job::Append { sequence, entries, committed, callback } => {
                for entry in &entries {
                    let mut record = Vec::with_capacity(encoding::record_bytes(entry));
                    encoding::encode_record(entry, self.level, &mut record);
                    self.bytes += record.len();
                    self.batch.put(ENTRIES, entry_key(entry.log_id.index).to_vec(), record);
                }
                self.appended += entries.len() as u64;
                self.end = entries.last().map(|entry| entry.log_id.index).or(self.end);
                self.sequence = sequence;
                self.committed = committed;
                self.sync = true;
                self.waiters.push(Waiter::Append(callback));
            }
            Job::Vote { vote, done } => {
                self.put_meta(KEY_VOTE, &vote);
                self.sync = true;
                self.waiters.push(Waiter::Job(done));
            }
            Job::Truncate { from, done } => {
                self.remove(from, u64::MAX);
                self.end = Some(from.saturating_sub(1));
                self.sync = true;
                self.waiters.push(Waiter::Job(done));
            }
            Job::Purge { upto, done } => {
                self.remove(0, upto.index + 1);
                self.put_meta(KEY_PURGED, &upto);
                self.waiters.push(Waiter::Job(done));
            }
        }
    }

    /// Removes the entries of `[from, end)`.
    fn remove(&mut self, from: u64, end: u64) {
        let key = |index| entry_key(index).to_vec();
        self.batch.delete_range(ENTRIES, key(from), key(end));
    }

    fn notify_waiters(self, result: &io::Result<()>) {
        let result = || match result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        for waiter in self.waiters {
            match waiter {
                Waiter::Append(callback) => callback.io_completed(result()),
                // The caller may have been cancelled; the change is made regardless.
                Waiter::Job(done) => drop(done.send(result())),
            }
        }
    }
}

/// Writes jobs until every handle of the log is dropped.
pub async fn run(shared: Arc<Shared>, mut jobs: mpsc::Receiver<Job>) {
    let mut failed: io::Result<()> = Ok(());
    while let Some(job) = jobs.recv().await {
        let mut group = Group::new(&shared);
        group.add(job);
        while group.bytes < knob!(LogBatch, BATCH_BYTES) {
            match jobs.try_recv() {
                Ok(job) => group.add(job),
                Err(_) => break,
            }
        }
        if failed.is_ok() {
            failed = write(&shared, &mut group).await.map_err(|error| shared.fail(error));
            if failed.is_err() {
                sometimes!(LogFailed);
            }
        }
        group.notify_waiters(&failed);
    }
}

async fn write(shared: &Shared, group: &mut Group) -> io::Result<()> {
    if let Some(committed) = group.committed {
        group.put_meta(KEY_COMMITTED, &committed);
    }
    let batch = std::mem::take(&mut group.batch);
    if group.sync && !planted!(AckBeforeFsync) {
        let began = instant();
        shared.engine.write_synced(batch).await?;
        shared.metrics.syncs.add(instant().saturating_duration_since(began));
        shared.metrics.log_syncs.add(1);
        if let Some(end) = group.end {
            shared.synced.store(end, Ordering::Release);
        }
    } else {
        shared.engine.write(batch)?;
    }
    shared.metrics.log_entries.add(group.appended);
    shared.metrics.log_bytes.add(group.bytes as u64);
    if group.sequence > 0 {
        shared.cache().set_written(group.sequence);
    }
    Ok(())
}
