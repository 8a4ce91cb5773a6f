//! What commands print: kept by the node that ran them, the beginning and the end of it, in the order in which it came.
//!
//! It is no part of the replicated state. While a command runs it can be followed; then it is a file, until newer ones need
//! its room.

mod hide;
mod kept;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{RunId, limits};
use campanile_raft::Levels;
use campanile_runner::Stream;
use campanile_seam as seam;
use tokio::sync::watch;

use hide::Hide;
use kept::Kept;

/// Pieces of one stream that follow each other are joined up to this length.
const JOINED: usize = 4 << 10;

/// A piece of what was printed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Piece {
    /// Counts all that came, from 0; a gap says that something was left out.
    pub number: u64,
    pub stream: Stream,
    pub bytes: Vec<u8>,
}

/// What an attempt has printed so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Log {
    pub attempt: u32,
    pub ended: bool,
    pieces: VecDeque<Piece>,
    /// Of these the first are never left out.
    head: u64,
    bytes: usize,
    next: u64,
}

impl Versioned for Log {
    const NAME: &'static str = "log of a command";
}

impl Log {
    /// Pieces before `read` stay as they are: somebody has read them.
    fn add(&mut self, stream: Stream, bytes: &[u8], read: u64) {
        let fits = |last: &&mut Piece| {
            last.number >= read && last.stream == stream && last.bytes.len() + bytes.len() <= JOINED
        };
        if let Some(last) = self.pieces.back_mut().filter(fits) {
            last.bytes.extend_from_slice(bytes);
        } else {
            if self.bytes < limits::LOG_HEAD_BYTES {
                self.head = self.next + 1;
            }
            self.pieces.push_back(Piece { number: self.next, stream, bytes: bytes.to_vec() });
            self.next += 1;
        }
        self.bytes += bytes.len();
        if self.bytes > limits::LOG_HEAD_BYTES + limits::LOG_BYTES {
            self.leave_out_the_middle();
        }
    }

    /// Whole pieces go: the last bytes are all there, and a little more.
    fn leave_out_the_middle(&mut self) {
        let head = self.pieces.iter().take_while(|piece| piece.number < self.head);
        let (place, beginning) = head.fold((0, 0), |(count, bytes), piece| (count + 1, bytes + piece.bytes.len()));
        while let Some(piece) = self.pieces.get(place)
            && self.bytes - beginning - piece.bytes.len() >= limits::LOG_BYTES
        {
            self.bytes -= piece.bytes.len();
            self.pieces.remove(place);
        }
    }

    /// From this piece on.
    pub fn from(&self, number: u64) -> impl Iterator<Item = &Piece> {
        self.pieces.iter().filter(move |piece| piece.number >= number)
    }

    pub fn next(&self) -> u64 {
        self.next
    }
}

/// A log that grows.
pub struct Growing {
    log: Mutex<Log>,
    hide: Mutex<Hide>,
    /// Pieces before this one have been read.
    read: AtomicU64,
    /// How much has come.
    grown: watch::Sender<u64>,
}

impl Growing {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does not keep these, wherever they are printed from now on.
    pub fn hide(&self, secrets: Vec<String>) {
        *lock(&self.hide) = Hide::new(secrets);
    }

    pub fn add(&self, stream: Stream, bytes: &[u8]) {
        self.pass(stream, bytes, false);
    }

    fn pass(&self, stream: Stream, bytes: &[u8], is_last: bool) {
        let kept = lock(&self.hide).pass(stream, bytes, is_last);
        if !kept.is_empty() {
            self.log().add(stream, &kept, self.read.load(Ordering::Relaxed));
            self.grown.send_modify(|grown| *grown += 1);
        }
    }

    fn read(&self) -> Log {
        let log = self.log();
        self.read.store(log.next, Ordering::Relaxed);
        log.clone()
    }
}

/// The logs of a node. Clones are the same.
#[derive(Clone, Default)]
pub struct Logs(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Those of commands that have ended. None, where nobody has said where to keep them.
    kept: Option<Arc<Kept>>,
    growing: Mutex<BTreeMap<RunId, Arc<Growing>>>,
    closed: watch::Sender<bool>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Logs {
    /// Those of commands that have ended are kept there.
    pub fn open(dir: PathBuf, levels: Levels) -> Self {
        Self(Arc::new(Shared { kept: Some(Kept::open(dir, levels)), ..Shared::default() }))
    }

    pub fn begin(&self, run: RunId, attempt: u32) -> Arc<Growing> {
        let (log, hide) = (Mutex::new(Log { attempt, ..Log::default() }), Mutex::default());
        let growing = Arc::new(Growing { log, hide, read: AtomicU64::new(0), grown: watch::Sender::new(0) });
        lock(&self.0.growing).insert(run, growing.clone());
        growing
    }

    /// Nothing more comes.
    pub async fn end(&self, run: RunId, growing: &Growing) {
        [Stream::Output, Stream::Error].into_iter().for_each(|stream| growing.pass(stream, b"", true));
        let log = {
            let mut log = growing.log();
            log.ended = true;
            log.clone()
        };
        if let Some(kept) = self.0.kept.clone() {
            // A disk that is full costs the log, and not the run.
            let _ = seam::run_blocking(move || kept.keep(run, &log)).await;
        }
        lock(&self.0.growing).remove(&run);
        growing.grown.send_modify(|grown| *grown += 1);
    }

    /// From now on nobody waits for something new: the node is about to end, and its commands with it.
    pub fn close(&self) {
        self.0.closed.send_replace(true);
    }

    /// Ends when nobody is to wait any more.
    pub async fn closed(&self) {
        drop(self.0.closed.subscribe().wait_for(|closed| *closed).await);
    }

    /// What an attempt has printed; by default the last that ran here. Waits for something new, if `from` is all that
    /// there is.
    pub async fn read(&self, run: RunId, attempt: Option<u32>, from: u64, wait: Duration) -> Option<Log> {
        let growing = lock(&self.0.growing).get(&run).cloned();
        if let Some(growing) = growing.filter(|growing| attempt.is_none_or(|attempt| attempt == growing.log().attempt))
        {
            let mut grown = growing.grown.subscribe();
            grown.borrow_and_update();
            let log = growing.read();
            if log.next > from || log.ended || wait.is_zero() {
                return Some(log);
            }
            let news = async {
                tokio::select! {
                    _ = grown.changed() => {}
                    () = self.closed() => {}
                }
            };
            let _ = seam::timeout(wait, news).await;
            return Some(growing.read());
        }
        let kept = self.0.kept.clone()?;
        seam::run_blocking(move || kept.read(run, attempt)).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::fixtures::{Fixtures, types_in};

    use super::*;

    /// See [`campanile_model::fixtures`].
    #[test]
    fn whatever_was_ever_kept_reads() {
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
        let kept: Vec<u64> = log.from(0).map(|piece| piece.number).collect();
        assert_eq!(kept[..3], [0, 1, 28], "{kept:?}");
        assert_eq!((kept.last(), log.bytes), (Some(&59), limits::LOG_HEAD_BYTES + limits::LOG_BYTES));
        assert_eq!(log.from(58).count(), 2);
    }

    #[test]
    fn what_comes_byte_by_byte_is_joined_until_somebody_has_read_it() {
        let mut log = Log::default();
        for _ in 0..300 << 10 {
            log.add(Stream::Output, b"x", 0);
        }
        let last = log.bytes - limits::LOG_HEAD_BYTES;
        assert!((limits::LOG_BYTES..limits::LOG_BYTES + JOINED).contains(&last), "the last {last} bytes");
        assert!(log.pieces.len() < 100, "{} pieces", log.pieces.len());
        let read = log.next();
        log.add(Stream::Output, b"y", read);
        log.add(Stream::Output, b"z", read);
        log.add(Stream::Error, b"!", read);
        let new: Vec<_> = log.from(read).map(|piece| piece.bytes.as_slice()).collect();
        assert_eq!(new, [&b"yz"[..], b"!"]);
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn who_waits_for_more_does_not_hold_up_a_node_that_ends() {
        let logs = Logs::default();
        let _growing = logs.begin(RunId(7), 1);
        let read = || seam::timeout(Duration::from_secs(20), logs.read(RunId(7), None, 0, Duration::from_secs(3600)));
        let (log, ()) = tokio::join!(read(), async { logs.close() });
        assert_eq!(log.flatten().map(|log| log.ended), Some(false));
        assert!(read().await.is_some(), "nor does who comes later");
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn what_was_printed_is_there_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Logs::open(dir.path().join("logs"), Levels::new(campanile_model::Level::NEWEST));
        let logs = open();
        let growing = logs.begin(RunId(7), 2);
        growing.add(Stream::Error, b"oh");
        let log = logs.read(RunId(7), None, 0, Duration::ZERO).await.unwrap();
        assert_eq!((log.next(), log.ended), (1, false));
        logs.end(RunId(7), &growing).await;
        let log = open().read(RunId(7), None, 0, Duration::ZERO).await.unwrap();
        assert_eq!((log.attempt, log.ended, log.from(0).next().unwrap().bytes.as_slice()), (2, true, &b"oh"[..]));
        assert!(open().read(RunId(8), None, 0, Duration::ZERO).await.is_none());
        // The next attempt prints nothing.
        logs.end(RunId(7), &logs.begin(RunId(7), 3)).await;
        assert!(logs.read(RunId(7), None, 0, Duration::ZERO).await.is_none());
    }
}
