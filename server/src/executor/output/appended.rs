//! Stores the lines that workers send. They gather in memory, and are merged into their attempts' files every few
//! seconds. Appending never waits for the disk.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use campanile_model::{RunId, limits};
use campanile_seam as seam;
use tokio::sync::Notify;

use super::{Chunk, Log, Logs, lock};

/// The longest that a line is only in memory.
const WRITE_DELAY: Duration = Duration::from_secs(10);
/// Lines are written earlier once they have this many bytes.
const WRITE_BYTES: usize = limits::LOGS_UNWRITTEN_BYTES / 8;
/// What an attempt counts in addition to its lines.
const ATTEMPT_BYTES: usize = 256;

/// A run and an attempt number.
type Attempt = (RunId, u32);

#[derive(Default)]
pub struct Appended {
    unwritten: Mutex<Unwritten>,
    has_lines: Notify,
    is_full: Notify,
    /// Held while files are written.
    writer: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Unwritten {
    newest: BTreeMap<Attempt, Log>,
    newest_bytes: usize,
    /// The lines that are being written.
    writing: Arc<BTreeMap<Attempt, Log>>,
    writing_bytes: usize,
}

impl Logs {
    /// Returns whether there is memory for more lines of workers.
    pub fn has_room(&self) -> bool {
        let unwritten = lock(&self.0.appended.unwritten);
        unwritten.newest_bytes + unwritten.writing_bytes < limits::LOGS_UNWRITTEN_BYTES
    }

    /// Adds a worker's lines to an attempt's log. Lines that it has already are ignored.
    pub fn append(&self, (run, attempt): Attempt, chunks: impl IntoIterator<Item = Chunk>) {
        let appended = &self.0.appended;
        let Unwritten { newest, newest_bytes, .. } = &mut *lock(&appended.unwritten);
        let log = newest.entry((run, attempt)).or_insert_with(|| {
            *newest_bytes += ATTEMPT_BYTES;
            Log { attempt, ..Log::default() }
        });
        *newest_bytes -= log.bytes;
        log.extend(chunks);
        *newest_bytes += log.bytes;
        appended.has_lines.notify_one();
        if *newest_bytes >= WRITE_BYTES {
            appended.is_full.notify_one();
        }
    }

    /// Returns an attempt's lines from `from` on, if some of its lines are in memory.
    pub(super) async fn read_appended(&self, key: Attempt, from: u64) -> Option<Log> {
        // Memory is read before the file, so that lines that move there meanwhile are not missed.
        let recent: Vec<Chunk> = {
            let unwritten = lock(&self.0.appended.unwritten);
            let logs = [unwritten.writing.get(&key), unwritten.newest.get(&key)];
            logs[0].or(logs[1])?;
            logs.into_iter().flatten().flat_map(|log| log.chunks_from(from)).cloned().collect()
        };
        let mut log = Log { attempt: key.1, ..Log::default() };
        if let Some(files) = self.0.files.clone() {
            log = seam::run_blocking(move || files.read(key.0, Some(key.1))).await.ok().flatten().unwrap_or(log);
        }
        log.extend(recent);
        Some(log)
    }

    /// Writes workers' lines to files, for as long as the node runs.
    pub async fn keep_writing(self) {
        loop {
            self.0.appended.has_lines.notified().await;
            seam::timeout(WRITE_DELAY, self.0.appended.is_full.notified()).await;
            self.write_appended().await;
        }
    }

    /// Writes the lines that are only in memory. A node without a directory for logs drops them.
    pub async fn write_appended(&self) {
        let appended = &self.0.appended;
        let _writer = appended.writer.lock().await;
        let logs = {
            let mut unwritten = lock(&appended.unwritten);
            let Unwritten { newest, newest_bytes, .. } = std::mem::take(&mut *unwritten);
            unwritten.writing = Arc::new(newest);
            unwritten.writing_bytes = newest_bytes;
            unwritten.writing.clone()
        };
        if let Some(files) = self.0.files.clone().filter(|_| !logs.is_empty()) {
            let _ = seam::run_blocking(move || logs.iter().for_each(|((run, _), log)| files.merge(*run, log))).await;
        }
        let mut unwritten = lock(&appended.unwritten);
        unwritten.writing = Arc::default();
        unwritten.writing_bytes = 0;
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use campanile_model::Level;
    use campanile_raft::Levels;
    use campanile_runner::Stream;

    use super::*;

    const ATTEMPT: Attempt = (RunId(7), 2);

    fn lines(numbers: std::ops::Range<u64>) -> impl Iterator<Item = Chunk> {
        numbers.map(|number| Chunk { number, stream: Stream::Output, bytes: b"x\n".to_vec() })
    }

    async fn numbers(logs: &Logs, from: u64) -> Vec<u64> {
        let log = logs.read(ATTEMPT.0, Some(ATTEMPT.1), from, Duration::ZERO).await.unwrap();
        log.chunks_from(from).map(|chunk| chunk.number).collect()
    }

    #[tokio::test]
    async fn each_line_is_read_once_from_the_file_or_from_memory() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Logs::open(dir.path().into(), Levels::new(Level::NEWEST));
        let logs = open();
        logs.append(ATTEMPT, lines(0..3));
        logs.write_appended().await;
        logs.append(ATTEMPT, lines(2..5));
        logs.append(ATTEMPT, lines(4..6));
        for from in 0..8 {
            assert_eq!(numbers(&logs, from).await, Vec::from_iter(from..6));
        }
        logs.write_appended().await;
        // A late copy of the first request.
        logs.append(ATTEMPT, lines(0..3));
        for from in 0..8 {
            assert_eq!(numbers(&logs, from).await, Vec::from_iter(from..6));
        }
        logs.write_appended().await;
        assert_eq!(numbers(&open(), 0).await, [0, 1, 2, 3, 4, 5]);
    }

    #[tokio::test]
    async fn short_lines_are_limited_in_number() {
        let dir = tempfile::tempdir().unwrap();
        let logs = Logs::open(dir.path().into(), Levels::new(Level::NEWEST));
        for start in [0, 20_000] {
            logs.append(ATTEMPT, lines(start..start + 20_000));
            logs.write_appended().await;
        }
        assert_eq!(numbers(&logs, 0).await, Vec::from_iter((0..512).chain(40_000 - 8192..40_000)));
    }
}
