//! The Raft log on disk: openraft's log storage, on its own [`Engine`].
//!
//! 1. Appends, votes, truncations and purges are queued, in order, for one [`writer`]. It writes all waiting jobs as
//!    one batch with one fsync, and only then acknowledges them. This is the node's group commit.
//! 2. Queued entries are readable at once from the [`cache`], which also keeps the recent tail in memory so that
//!    replication and apply rarely read the disk.
//! 3. Every record has a checksum, which is verified on reading. Corruption or a failed write is fatal: the error stops
//!    openraft and, through the [`Supervisor`], the node. A node must not vote with a log that it cannot trust.

mod cache;
pub mod offline;
mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use campanile_model::{NodeId, Partition, codec};
use campanile_seam::{self as seam, Supervisor, clock, knob, planted, sometimes};
use campanile_store::engine::{Batch, Disk, Engine, Family, Statistic};
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::{LogState, OptionalSend};
use tokio::sync::{mpsc, oneshot};

use crate::election_timeout::ElectionTimeout;
use crate::encoding::{self, StoredLogId, StoredOwner, StoredVote};
use crate::identity::Build;
use crate::levels::Levels;
use crate::metrics::Metrics;
use crate::types::{Entry, LogId, TypeConfig, Vote};
use cache::Cache;
use writer::Job;

const ENTRIES: Family = Family::new("entries");
const META: Family = Family::new("meta");
const KEY_VOTE: &[u8] = b"vote";
const KEY_COMMITTED: &[u8] = b"committed";
const KEY_PURGED: &[u8] = b"purged";
const KEY_OWNER: &[u8] = b"owner";

/// Bytes of log read at a time, for one append request or one step of apply.
const READ_BYTES: usize = 2 << 20;

/// The capacity of the writer's queue. When it is full, a slow disk blocks openraft, and through it the leader. The
/// proposer's lanes limit the queued bytes.
const QUEUE_CAPACITY: usize = 1024;

/// The log. Clones share it.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
    queue: mpsc::Sender<Job>,
    /// The writer's thread. Declared after `queue`, which must be dropped first to end the writer.
    _thread: Arc<seam::Dedicated>,
}

struct Shared {
    levels: Levels,
    engine: Arc<dyn Engine>,
    cache: Mutex<Cache>,
    /// See [`LogStore::synced`].
    synced: AtomicU64,
    election_timeout: ElectionTimeout,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
}

impl Shared {
    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Reports a fatal error to the supervisor, and returns it.
    fn fail(&self, error: io::Error) -> io::Error {
        self.supervisor.raise(format!("raft log: {error}"));
        error
    }
}

impl LogStore {
    /// Opens the log on this disk and starts its writer.
    pub fn open(
        disk: &dyn Disk,
        build: &Build,
        cache_bytes: usize,
        metrics: Arc<Metrics>,
        supervisor: Supervisor,
    ) -> io::Result<Self> {
        let engine = offline::open(disk)?;
        if offline::is_format_1(&*engine)? {
            return Err(io::Error::other(
                "the first release wrote this data directory, in storage format 1; convert it with `campanile restore \
                 OLD_DIR --data NEW_DIR --node N --cluster SPEC`, from the same OLD_DIR for every node",
            ));
        }
        let Build { levels, .. } = build.clone();
        let read_id = |name: &[u8]| -> io::Result<Option<LogId>> {
            let Some(bytes) = engine.get(META, &meta_key(name))? else { return Ok(None) };
            Ok(Some(codec::decode::<StoredLogId>(&strip_checksum(&bytes)?).map_err(corrupt)?.into()))
        };
        let purged = read_id(KEY_PURGED)?;
        let committed = read_id(KEY_COMMITTED)?;
        let vote = match engine.get(META, &meta_key(KEY_VOTE))? {
            None => None,
            Some(bytes) => {
                let mut vote: StoredVote = codec::decode(&strip_checksum(&bytes)?).map_err(corrupt)?;
                if planted!(VoteForgotten) {
                    vote.node = 0;
                    vote.committed = false;
                }
                Some(vote.into())
            }
        };
        let first = entry_key(0);
        let end = entry_key(u64::MAX);
        let entries = |reverse| engine.scan(ENTRIES, Bound::Included(&first), Bound::Included(&end), reverse);
        let newest = entries(true).next().transpose()?;
        let last = match newest {
            None => purged,
            Some((key, record)) => Some(decode_row(&key, record)?.log_id).max(purged),
        };
        let oldest = entries(false).next().transpose()?;
        let begin = match oldest {
            Some((key, record)) => decode_row(&key, record)?.log_id.index,
            None => 0,
        };
        // A purge that a power failure undid leaves old entries in front. They stay hidden.
        let begin = begin.max(purged.map_or(0, |purged| purged.index + 1));
        let cache = Cache::new(cache_bytes, begin, purged, last, vote, committed);
        let shared = Arc::new(Shared {
            levels,
            engine,
            cache: Mutex::new(cache),
            synced: AtomicU64::new(0),
            election_timeout: ElectionTimeout::default(),
            metrics,
            supervisor: supervisor.clone(),
        });
        let (queue, jobs) = mpsc::channel(QUEUE_CAPACITY);
        let writer = supervisor.watch("log-writer", writer::run(shared.clone(), jobs));
        let thread = seam::spawn_dedicated("campanile-log", writer)?;
        Ok(Self { shared, queue, _thread: Arc::new(thread) })
    }

    /// Returns the node that owns the log, and assigns an unowned or empty log to `node`. The assignment becomes
    /// durable with the next sync.
    pub fn owner(&self, node: NodeId) -> io::Result<NodeId> {
        let engine = &self.shared.engine;
        let key = meta_key(KEY_OWNER);
        if let Some(bytes) = engine.get(META, &key)?.filter(|_| !self.is_empty()) {
            return Ok(NodeId(codec::decode::<StoredOwner>(&strip_checksum(&bytes)?).map_err(corrupt)?.node));
        }
        let mut batch = Batch::default();
        batch.put(META, key, add_checksum(codec::encode(&StoredOwner { node: node.0 }, self.shared.levels.current())));
        engine.write(batch)?;
        Ok(node)
    }

    /// Whether nothing was ever written: no vote, no entry.
    pub fn is_empty(&self) -> bool {
        let cache = self.shared.cache();
        cache.vote.is_none() && cache.last.is_none()
    }

    /// Flushes the log, so that the next start finds it. Returns false if nothing has been written yet.
    pub async fn make_durable(&self) -> io::Result<bool> {
        let shared = self.shared.clone();
        let flush = move || {
            // The vote is always written before any entry, so checking for it is enough.
            let written = shared.engine.get(META, &meta_key(KEY_VOTE)).map_err(|error| shared.fail(error))?.is_some();
            if written {
                shared.engine.flush().map_err(|error| shared.fail(error))?;
            }
            Ok(written)
        };
        seam::run_blocking(flush).await?
    }

    /// Index of the last entry, purged ones included.
    pub fn last_index(&self) -> Option<u64> {
        self.shared.cache().last.map(|last| last.index)
    }

    /// Returns the last index and the term of the last vote, read atomically.
    pub fn last_index_and_term(&self) -> (u64, u64) {
        let cache = self.shared.cache();
        let term = cache.vote.as_ref().map_or(0, |vote| StoredVote::from(vote).term);
        (cache.last.map_or(0, |last| last.index), term)
    }

    /// Index of the last entry that is known to be committed; 0 if none is.
    pub fn committed_index(&self) -> u64 {
        self.shared.cache().committed.map_or(0, |committed| committed.index)
    }

    /// Index of the last entry that has been purged; 0 if none was.
    pub fn purged_index(&self) -> u64 {
        self.shared.cache().purged.map_or(0, |purged| purged.index)
    }

    /// Returns the index up to which the log has been synced since the start; 0 before the first sync.
    pub fn synced(&self) -> u64 {
        self.shared.synced.load(Ordering::Acquire)
    }

    /// Returns the election timeout, which is derived from the votes that this log has saved.
    pub fn election_timeout(&self) -> ElectionTimeout {
        self.shared.election_timeout.clone()
    }

    /// Checks some ids of a leader's entries against the entries committed here, and stops the node if they differ.
    ///
    /// A leader has every committed entry, so a difference means that the cluster has lost writes that this node still
    /// has. openraft assumes that committed entries match, and would never notice.
    pub async fn conflicts_with_committed(&self, leader: &Vote, theirs: Vec<LogId>) -> io::Result<bool> {
        let (committed, first) = {
            let cache = self.shared.cache();
            // A former leader may have uncommitted entries.
            let is_old = cache.vote.is_some_and(|ours| *leader < ours);
            let Some(committed) = cache.committed.filter(|_| !is_old) else { return Ok(false) };
            (committed, cache.first())
        };
        let is_comparable = |id: &LogId| id.index >= first && id.index <= committed.index;
        let theirs: Vec<LogId> = theirs.into_iter().filter(is_comparable).collect();
        let (Some(from), Some(to)) = (theirs.first(), theirs.last()) else { return Ok(false) };
        if theirs == [committed] {
            return Ok(false);
        }
        let ours = self.read_all(from.index, to.index + 1).await?;
        // Entries that were purged meanwhile are not compared.
        let conflict =
            theirs.iter().find(|id| ours.iter().any(|entry| entry.log_id.index == id.index && entry.log_id != **id));
        if let Some(conflict) = conflict {
            let message = format!(
                "the leader's entry {} differs from the one committed here: the cluster has lost writes that \
                 this node has",
                conflict.index
            );
            self.shared.fail(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(conflict.is_some())
    }

    /// Evicts all written entries from the cache. For use when the node is idle.
    pub fn evict_written(&self) {
        self.shared.cache().evict_written();
    }

    /// Flushes the database's memtables to files. For use when the node is idle.
    pub async fn flush(&self) -> io::Result<()> {
        let shared = self.shared.clone();
        seam::run_blocking(move || shared.engine.flush().map_err(|error| shared.fail(error))).await?
    }

    /// Returns the statistics of the log's database.
    pub fn statistics(&self) -> Vec<Statistic> {
        self.shared.engine.statistics()
    }

    async fn submit(&self, job: Job) -> io::Result<()> {
        self.queue.send(job).await.map_err(|_| self.shared.fail(io::Error::other("the log's writer has stopped")))
    }

    async fn submit_and_wait(&self, job: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Job) -> io::Result<()> {
        let (done, written) = oneshot::channel();
        self.submit(job(done)).await?;
        match written.await {
            Ok(result) => result,
            Err(_) => Err(self.shared.fail(io::Error::other("the log's writer has stopped"))),
        }
    }

    /// Reads the entries of `[start, end)` that the log holds, up to about `max_bytes` but at least one.
    async fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let (start, disk_end) = {
            let cache = self.shared.cache();
            let start = start.max(cache.first());
            let end = end.min(cache.next());
            if start >= end {
                return Ok(Vec::new());
            }
            let cached_from = cache.cached_from();
            if cached_from <= start {
                return Ok(cache.range(start, end, max_bytes));
            }
            (start, end.min(cached_from))
        };
        // Read from disk up to where the cache begins. The caller asks again for the rest.
        let shared = self.shared.clone();
        seam::run_blocking(move || shared.read_disk(start, disk_end, max_bytes)).await?
    }

    /// Reads all of `[start, end)`, in as many steps as needed.
    async fn read_all(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut next = start;
        loop {
            let chunk = self.read(next, end, knob!(LogRead, READ_BYTES)).await?;
            let Some(last) = chunk.last() else { return Ok(entries) };
            next = last.log_id.index + 1;
            entries.extend(chunk);
        }
    }
}

impl Shared {
    fn read_disk(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let lower = entry_key(start);
        let upper = entry_key(end);
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for row in self.engine.scan(ENTRIES, Bound::Included(&lower), Bound::Excluded(&upper), false) {
            let (key, record) = row.map_err(|error| self.fail(error))?;
            bytes += record.len();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            let entry = decode_row(&key, record).map_err(|error| self.fail(error))?;
            let expected = entries.last().map_or(start, |last| last.log_id.index + 1);
            if entry.log_id.index != expected {
                return self.missing(expected, entries);
            }
            entries.push(entry);
        }
        if entries.is_empty() {
            return self.missing(start, entries);
        }
        Ok(entries)
    }

    /// Handles a missing row: harmless if it was purged or truncated meanwhile, corruption otherwise.
    fn missing(&self, index: u64, found: Vec<Entry>) -> io::Result<Vec<Entry>> {
        let cache = self.cache();
        let expected_on_disk = index >= cache.first() && index < cache.next() && index < cache.cached_from();
        drop(cache);
        if expected_on_disk {
            return Err(self.fail(io::Error::new(io::ErrorKind::InvalidData, format!("log entry {index} is missing"))));
        }
        Ok(found)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        self.read_all(start, end).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, knob!(LogRead, READ_BYTES)).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.cache().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let cache = self.shared.cache();
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id: cache.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let stored = StoredVote::from(vote);
        let vote = *vote;
        self.shared.election_timeout.record_vote(stored.committed, clock::instant());
        self.submit_and_wait(|done| Job::Vote { vote: stored, done }).await?;
        self.shared.cache().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // Written with the next append: see `Job::Append`.
        self.shared.cache().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.cache().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let (sequence, committed) = {
            let mut cache = self.shared.cache();
            (cache.append(&entries), cache.committed.map(Into::into))
        };
        self.submit(Job::Append { sequence, entries, committed, callback }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        sometimes!(LogTruncated);
        let from = last.map_or(0, |last| last.index + 1);
        self.shared.cache().truncate_after(last);
        self.submit_and_wait(|done| Job::Truncate { from, done }).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.shared.cache().purge(upto);
        self.submit_and_wait(|done| Job::Purge { upto: upto.into(), done }).await
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

fn corrupt(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Returns the key of an entry: the partition, then its index.
fn entry_key(index: u64) -> [u8; 9] {
    let mut key = [Partition::FIRST.0; 9];
    key[1..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Returns the key of a metadata row.
fn meta_key(name: &[u8]) -> Vec<u8> {
    [&[Partition::FIRST.0], name].concat()
}

fn decode_row(key: &[u8], record: Vec<u8>) -> io::Result<Entry> {
    let entry = encoding::decode_record(Bytes::from(record)).map_err(corrupt)?;
    if key != entry_key(entry.log_id.index) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("log entry {} is stored under the wrong key {key:?}", entry.log_id.index),
        ));
    }
    Ok(entry)
}

/// Prefixes a metadata row with its checksum.
fn add_checksum(body: Vec<u8>) -> Vec<u8> {
    let mut row = crc32fast::hash(&body).to_be_bytes().to_vec();
    row.extend(body);
    row
}

/// Checks and removes the checksum.
fn strip_checksum(row: &[u8]) -> io::Result<Vec<u8>> {
    match row.split_first_chunk::<4>() {
        Some((crc, body)) if crc32fast::hash(body) == u32::from_be_bytes(*crc) => Ok(body.to_vec()),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "log metadata does not match its checksum")),
    }
}
