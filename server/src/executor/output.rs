//! The logs of attempts: the output of commands, and what handlers and workers log. A node keeps the beginning and the
//! end of each log that it has made or received.
//!
//! Logs are not part of the replicated state, apart from the tail of a failed attempt. A log can be followed while its
//! attempt runs. Afterwards it is a file, until newer files evict it.

mod appended;
pub(crate) mod capture;
mod erasure;
mod files;
mod redact;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{RunId, limits, text};
use campanile_raft::Levels;
use campanile_runner::Stream;
use campanile_seam as seam;
use tokio::sync::watch;

use appended::Appended;
use files::OutputFiles;
pub use redact::{MASK, Redactor};

/// Consecutive chunks of one stream are merged up to this length.
const MAX_MERGED_BYTES: usize = 4 << 10;

/// A chunk of output.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Chunk {
    /// Sequence number, starting at 0. A gap means that chunks were dropped.
    pub number: u64,
    pub stream: Stream,
    pub bytes: Vec<u8>,
}

impl Chunk {
    /// Returns the bytes that the chunk counts towards the limits.
    fn size(&self) -> usize {
        self.bytes.len().max(limits::LOG_LINE_BYTES_MIN)
    }
}

/// The output of an attempt so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Log {
    pub attempt: u32,
    pub ended: bool,
    chunks: VecDeque<Chunk>,
    /// Chunks numbered below this are never dropped.
    head: u64,
    bytes: usize,
    next: u64,
}

impl Versioned for Log {
    const NAME: &'static str = "log of a command";
}

impl Log {
    /// Appends output. Chunks numbered below `read` have been read, so they are never extended.
    fn add(&mut self, stream: Stream, bytes: &[u8], read: u64) {
        let fits = |last: &&mut Chunk| {
            last.number >= read && last.stream == stream && last.bytes.len() + bytes.len() <= MAX_MERGED_BYTES
        };
        if let Some(last) = self.chunks.back_mut().filter(fits) {
            self.bytes -= last.size();
            last.bytes.extend_from_slice(bytes);
            self.bytes += last.size();
            self.drop_middle();
        } else {
            self.extend([Chunk { number: self.next, stream, bytes: bytes.to_vec() }]);
        }
    }

    /// Appends the chunks that come after those of the log, and ignores the others.
    fn extend(&mut self, chunks: impl IntoIterator<Item = Chunk>) {
        for chunk in chunks {
            if chunk.number < self.next {
                continue;
            }
            self.next = chunk.number + 1;
            if self.bytes < limits::LOG_HEAD_BYTES {
                self.head = self.next;
            }
            self.bytes += chunk.size();
            self.chunks.push_back(chunk);
        }
        self.drop_middle();
    }

    /// Drops whole chunks between the head and the tail. The tail may stay slightly above its limit.
    fn drop_middle(&mut self) {
        if self.bytes <= limits::LOG_HEAD_BYTES + limits::LOG_BYTES {
            return;
        }
        let head = self.chunks.iter().take_while(|chunk| chunk.number < self.head);
        let (start, head_bytes) = head.fold((0, 0), |(count, bytes), chunk| (count + 1, bytes + chunk.size()));
        let mut end = start;
        while let Some(chunk) = self.chunks.get(end)
            && self.bytes - head_bytes - chunk.size() >= limits::LOG_BYTES
        {
            self.bytes -= chunk.size();
            end += 1;
        }
        self.chunks.drain(start..end);
    }

    /// Iterates over the chunks from `number` on.
    pub fn chunks_from(&self, number: u64) -> impl Iterator<Item = &Chunk> {
        self.chunks.iter().filter(move |chunk| chunk.number >= number)
    }

    pub fn next(&self) -> u64 {
        self.next
    }
}

/// The output of a command that is still running.
pub struct LiveLog {
    log: Mutex<Log>,
    redactor: Mutex<Redactor>,
    /// Chunks numbered below this have been read.
    read: AtomicU64,
    /// Incremented on every change, to wake readers.
    updates: watch::Sender<u64>,
}

impl LiveLog {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Redacts these secrets from all further output.
    pub fn redact(&self, secrets: Vec<String>) {
        *lock(&self.redactor) = Redactor::new(secrets);
    }

    pub fn add(&self, stream: Stream, bytes: &[u8]) {
        self.append_redacted(stream, bytes, false);
    }

    fn append_redacted(&self, stream: Stream, bytes: &[u8], is_last: bool) {
        let redacted = lock(&self.redactor).redact(stream, bytes, is_last);
        if !redacted.is_empty() {
            self.log().add(stream, &redacted, self.read.load(Ordering::Relaxed));
            self.updates.send_modify(|updates| *updates += 1);
        }
    }

    /// Returns the end of the output, in which secrets are masked.
    pub fn tail(&self) -> String {
        let log = self.log();
        let mut bytes: Vec<u8> = log
            .chunks
            .iter()
            .rev()
            .flat_map(|chunk| chunk.bytes.iter().rev())
            .take(limits::OUTPUT_TAIL_BYTES)
            .copied()
            .collect();
        bytes.reverse();
        text::plain_tail(&String::from_utf8_lossy(&bytes), limits::OUTPUT_TAIL_BYTES)
    }

    fn read(&self) -> Log {
        let log = self.log();
        self.read.store(log.next, Ordering::Relaxed);
        log.clone()
    }
}

/// The log of a handler's attempt. It begins with its first line, so that handlers that log nothing cost nothing.
pub struct HandlerLog {
    logs: Logs,
    run: RunId,
    attempt: u32,
    /// `None` if the attempt has ended without a line.
    live: OnceLock<Option<Arc<LiveLog>>>,
}

impl HandlerLog {
    pub fn new(logs: Logs, run: RunId, attempt: u32) -> Self {
        Self { logs, run, attempt, live: OnceLock::new() }
    }

    pub fn add(&self, bytes: &[u8]) {
        if let Some(live) = self.live.get_or_init(|| Some(self.logs.begin(self.run, self.attempt))) {
            bytes.chunks(limits::LOG_LINE_BYTES).for_each(|piece| live.add(Stream::Output, piece));
        }
    }

    /// Ends the log, and returns its tail if it has any lines.
    pub async fn end(&self) -> Option<String> {
        let live = self.live.get_or_init(|| None).as_ref()?;
        self.logs.end(self.run, live).await;
        Some(live.tail())
    }
}

impl std::fmt::Debug for HandlerLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HandlerLog").finish_non_exhaustive()
    }
}

/// The logs stored on a node. Clones share the same state.
#[derive(Clone, Default)]
pub struct Logs(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// The output of finished commands. `None` if no directory is configured.
    files: Option<Arc<OutputFiles>>,
    live: Mutex<BTreeMap<RunId, Arc<LiveLog>>>,
    appended: Appended,
    closed: watch::Sender<bool>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Logs {
    /// Opens the store. The output of finished commands is kept in `dir`.
    pub fn open(dir: PathBuf, levels: Levels) -> Self {
        Self(Arc::new(Shared { files: Some(OutputFiles::open(dir, levels)), ..Shared::default() }))
    }

    pub fn begin(&self, run: RunId, attempt: u32) -> Arc<LiveLog> {
        let log = Mutex::new(Log { attempt, ..Log::default() });
        let redactor = Mutex::default();
        let live = Arc::new(LiveLog { log, redactor, read: AtomicU64::new(0), updates: watch::Sender::new(0) });
        lock(&self.0.live).insert(run, live.clone());
        live
    }

    /// Ends an attempt's output and writes it to its file.
    pub async fn end(&self, run: RunId, live: &LiveLog) {
        [Stream::Output, Stream::Error].into_iter().for_each(|stream| live.append_redacted(stream, b"", true));
        let log = {
            let mut log = live.log();
            log.ended = true;
            log.clone()
        };
        if let Some(files) = self.0.files.clone() {
            // A full disk loses the output, but does not fail the run.
            let _ = seam::run_blocking(move || files.write(run, &log)).await;
        }
        lock(&self.0.live).remove(&run);
        live.updates.send_modify(|updates| *updates += 1);
    }

    /// Stops all waiting for new output, now and later, because the node and its commands are shutting down.
    pub fn close(&self) {
        self.0.closed.send_replace(true);
    }

    /// Resolves once [`Self::close`] has been called.
    pub async fn closed(&self) {
        drop(self.0.closed.subscribe().wait_for(|closed| *closed).await);
    }

    /// Returns the output of an attempt, by default the last one that ran on this node. If a running command has no
    /// chunk numbered `from` or higher yet, waits up to `wait` for one.
    pub async fn read(&self, run: RunId, attempt: Option<u32>, from: u64, wait: Duration) -> Option<Log> {
        if let Some(attempt) = attempt
            && let Some(log) = self.read_appended((run, attempt), from).await
        {
            return Some(log);
        }
        let live = lock(&self.0.live).get(&run).cloned();
        if let Some(live) = live.filter(|live| attempt.is_none_or(|attempt| attempt == live.log().attempt)) {
            let mut updates = live.updates.subscribe();
            updates.borrow_and_update();
            let log = live.read();
            if log.next > from || log.ended || wait.is_zero() {
                return Some(log);
            }
            let changed = async {
                tokio::select! {
                    _ = updates.changed() => {}
                    () = self.closed() => {}
                }
            };
            let _ = seam::timeout(wait, changed).await;
            return Some(live.read());
        }
        let files = self.0.files.clone()?;
        seam::run_blocking(move || files.read(run, attempt)).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::fixtures::{Fixtures, types_in};

    use super::*;

    /// See [`campanile_model::fixtures`].
    #[test]
    fn every_stored_format_still_decodes() {
        let mut all = Fixtures::new("..", "logs.txt");
        let mut log = Log { attempt: 2, ended: true, ..Log::default() };
        log.add(Stream::Output, b"well", 0);
        log.add(Stream::Error, b"oh", 0);
        all.add(&log);
        all.check(&types_in(&["src"]));
    }

    #[test]
    fn the_beginning_and_the_end_are_kept() {
        let mut log = Log::default();
        for number in 0..60_u64 {
            log.add(Stream::Output, &vec![number as u8; 8 << 10], 0);
        }
        let numbers: Vec<u64> = log.chunks_from(0).map(|chunk| chunk.number).collect();
        assert_eq!(numbers[..3], [0, 1, 28], "{numbers:?}");
        assert_eq!((numbers.last(), log.bytes), (Some(&59), limits::LOG_HEAD_BYTES + limits::LOG_BYTES));
        assert_eq!(log.chunks_from(58).count(), 2);
    }

    #[test]
    fn small_writes_are_merged_until_read() {
        let mut log = Log::default();
        for _ in 0..300 << 10 {
            log.add(Stream::Output, b"x", 0);
        }
        let last = log.bytes - limits::LOG_HEAD_BYTES;
        assert!((limits::LOG_BYTES..limits::LOG_BYTES + MAX_MERGED_BYTES).contains(&last), "the last {last} bytes");
        assert!(log.chunks.len() < 100, "{} chunks", log.chunks.len());
        let read = log.next();
        log.add(Stream::Output, b"y", read);
        log.add(Stream::Output, b"z", read);
        log.add(Stream::Error, b"!", read);
        let new: Vec<_> = log.chunks_from(read).map(|chunk| chunk.bytes.as_slice()).collect();
        assert_eq!(new, [&b"yz"[..], b"!"]);
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn waiting_reader_does_not_delay_shutdown() {
        let logs = Logs::default();
        let _live = logs.begin(RunId(7), 1);
        let read = || seam::timeout(Duration::from_secs(20), logs.read(RunId(7), None, 0, Duration::from_secs(3600)));
        let (log, ()) = tokio::join!(read(), async { logs.close() });
        assert_eq!(log.flatten().map(|log| log.ended), Some(false));
        assert!(read().await.is_some(), "a later reader does not wait either");
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn output_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Logs::open(dir.path().join("logs"), Levels::new(campanile_model::Level::NEWEST));
        let logs = open();
        let live = logs.begin(RunId(7), 2);
        live.add(Stream::Error, b"oh");
        let log = logs.read(RunId(7), None, 0, Duration::ZERO).await.unwrap();
        assert_eq!((log.next(), log.ended), (1, false));
        logs.end(RunId(7), &live).await;
        let log = open().read(RunId(7), None, 0, Duration::ZERO).await.unwrap();
        assert_eq!(
            (log.attempt, log.ended, log.chunks_from(0).next().unwrap().bytes.as_slice()),
            (2, true, &b"oh"[..])
        );
        assert!(open().read(RunId(8), None, 0, Duration::ZERO).await.is_none());
        // The next attempt prints nothing.
        logs.end(RunId(7), &logs.begin(RunId(7), 3)).await;
        assert!(logs.read(RunId(7), None, 0, Duration::ZERO).await.is_none());
    }
}
