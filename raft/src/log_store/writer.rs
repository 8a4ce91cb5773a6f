//! The one writer of the log: drains the queue, writes what was waiting as one batch, syncs once, answers all.
//!
//! Order is the queue's order. After a failed write nothing is written any more and every later job fails too: what the
//! disk holds after a failed fsync is unknown.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use campanile_model::codec::{self, Versioned};
use campanile_model::{Level, Partition};
use campanile_seam::{knob, planted, sometimes};
use campanile_store::engine::Batch;
use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use super::{ENTRIES, KEY_COMMITTED, KEY_PURGED, KEY_VOTE, META, Shared, add_checksum, entry_key, meta_key};
use crate::encoding::{self, StoredLogId, StoredVote};
use crate::types::{Entry, TypeConfig};

/// One batch takes about this much; what is left over goes into the next.
const BATCH_BYTES: usize = 8 << 20;

/// A change to the log.
pub enum Job {
    Append {
        sequence: u64,
        entries: Vec<Entry>,
        /// How far the log was committed, at or before what is in front of these entries. A hint for the next start: it
        /// is not worth a write of its own, and what it says can be learned again.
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
    /// Removes entries up to this one. Needs no sync: what comes back after a power failure is purged again.
    Purge {
        upto: StoredLogId,
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// Who waits for a batch.
enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Job(oneshot::Sender<io::Result<()>>),
}

struct Group {
    partition: Partition,
    level: Level,
    batch: Batch,
    bytes: usize,
    sync: bool,
    appended: u64,
    /// Where the log ends after it, if it says so.
    end: Option<u64>,
    sequence: u64,
    committed: Option<StoredLogId>,
    waiters: Vec<Waiter>,
}

impl Group {
    fn new(shared: &Shared) -> Self {
        Self {
            partition: shared.partition,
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

    /// Puts a small row beside the entries.
    fn put_meta<T: Versioned>(&mut self, name: &[u8], row: &T) {
        self.batch.put(META, meta_key(self.partition, name), add_checksum(codec::encode(row, self.level)));
    }

    fn add(&mut self, job: Job) {
        match job {
            Job::Append { sequence, entries, committed, callback } => {
                for entry in &entries {
                    let mut record = Vec::with_capacity(encoding::record_bytes(entry));
                    encoding::encode_record(entry, self.level, &mut record);
                    self.bytes += record.len();
                    self.batch.put(ENTRIES, entry_key(self.partition, entry.log_id.index).to_vec(), record);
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

    /// Removes entries from one index to before another.
    fn remove(&mut self, from: u64, end: u64) {
        let key = |index| entry_key(self.partition, index).to_vec();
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
                // The caller may have been cancelled; the change stands all the same.
                Waiter::Job(done) => drop(done.send(result())),
            }
        }
    }
}

/// Runs until every handle of the log is gone.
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
        shared.engine.write_synced(batch).await?;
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
