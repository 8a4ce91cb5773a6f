//! Stores logs, one file per attempt. The oldest files are deleted when the size limit is
//! reached.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use campanile_model::{RunId, codec, limits};
use campanile_raft::Levels;
use campanile_seam as seam;
use lru::LruCache;

use super::{Log, lock};

/// A file occupies whole disk blocks, however small it is.
const BLOCK: u64 = 4096;
/// The extension of a file that is being written.
const PARTIAL: &str = "new";

pub struct OutputFiles {
    dir: PathBuf,
    /// Files are encoded at the cluster's feature level, because this node may be rolled back to the previous build.
    levels: Levels,
    index: Mutex<FileIndex>,
}

/// A run and an attempt number. The file of the last attempt that this node made has no number in its name.
type FileName = (RunId, Option<u32>);

/// The existing files, oldest first, and the disk space that they occupy.
struct FileIndex {
    sizes: LruCache<FileName, u64>,
    bytes: u64,
}

impl FileIndex {
    fn new() -> Self {
        // `evict_next` enforces the size limit. An unbounded cache allocates only as it fills.
        Self { sizes: LruCache::unbounded(), bytes: 0 }
    }

    fn add(&mut self, name: FileName, length: u64) {
        self.remove(name);
        let size = length.max(1).next_multiple_of(BLOCK);
        self.sizes.put(name, size);
        self.bytes += size;
    }

    /// Forgets a file and returns the space that it occupied.
    fn remove(&mut self, name: FileName) -> u64 {
        let size = self.sizes.pop(&name).unwrap_or_default();
        self.bytes -= size;
        size
    }

    /// Forgets and returns the oldest file, if the total size exceeds the limit.
    fn evict_next(&mut self) -> Option<FileName> {
        if self.bytes <= limits::LOGS_BYTES {
            return None;
        }
        let (oldest, size) = self.sizes.pop_lru()?;
        self.bytes -= size;
        Some(oldest)
    }
}

impl OutputFiles {
    /// Opens the directory. Existing files can be read at once. They are counted in the background, because there may
    /// be many.
    pub fn open(dir: PathBuf, levels: Levels) -> Arc<Self> {
        let _ = fs::create_dir_all(&dir);
        // Commands that run as other users must not read this output.
        let _ = fs::set_permissions(&dir, fs::Permissions::from_mode(0o700));
        let store = Arc::new(Self { dir, levels, index: Mutex::new(FileIndex::new()) });
        let scanner = store.clone();
        seam::spawn(async move { drop(seam::run_blocking(move || scanner.count_files()).await) });
        store
    }

    /// Indexes the existing files. It holds the lock throughout, so that a file written meanwhile counts as newer.
    fn count_files(&self) {
        let mut index = lock(&self.index);
        let mut existing = Vec::new();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            existing.extend(parse_name(&name).zip(entry.metadata().ok().map(|data| data.len())));
        }
        existing.sort_unstable();
        existing.into_iter().for_each(|(name, length)| index.add(name, length));
    }

    fn path(&self, (run, attempt): FileName) -> PathBuf {
        self.dir.join(attempt.map_or_else(|| format!("{run}.log"), |attempt| format!("{run}.{attempt}.log")))
    }

    pub fn write(&self, run: RunId, log: &Log) {
        let last = (run, None);
        if let Some(earlier) = self.read(run, None).map(|earlier| (run, Some(earlier.attempt)))
            && fs::rename(self.path(last), self.path(earlier)).is_ok()
        {
            let mut index = lock(&self.index);
            let size = index.remove(last);
            index.add(earlier, size);
        }
        if log.next > 0 {
            self.replace(last, log);
        }
    }

    /// Adds a worker's newer lines to their attempt's file.
    pub fn merge(&self, run: RunId, newer: &Log) {
        let earlier = self.read(run, Some(newer.attempt));
        let mut log = earlier.unwrap_or_else(|| Log { attempt: newer.attempt, ..Log::default() });
        log.extend(newer.chunks.iter().cloned());
        self.replace((run, Some(log.attempt)), &log);
    }

    /// Writes a file under another name first, so that neither a reader nor a crash finds a part of it.
    fn replace(&self, name: FileName, log: &Log) {
        let bytes = codec::encode(log, self.levels.current());
        let path = self.path(name);
        let partial = path.with_extension(PARTIAL);
        if let Err(error) = fs::write(&partial, &bytes).and_then(|()| fs::rename(&partial, path)) {
            tracing::warn!(run = %name.0, %error, "cannot write the run's log to its file; the output is lost");
            let _ = fs::remove_file(partial);
            return;
        }
        let mut index = lock(&self.index);
        index.add(name, bytes.len() as u64);
        while let Some(oldest) = index.evict_next() {
            let _ = fs::remove_file(self.path(oldest));
        }
    }

    /// Deletes the files of the runs that `is_unwanted` selects.
    pub fn delete_runs<E>(&self, mut is_unwanted: impl FnMut(RunId) -> Result<bool, E>) -> Result<(), E> {
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let Some(name) = parse_name(&entry.file_name().to_string_lossy()) else { continue };
            if is_unwanted(name.0)? {
                lock(&self.index).remove(name);
                if let Err(error) = fs::remove_file(entry.path()) {
                    tracing::warn!(run = %name.0, %error, "cannot delete the log of a run that was erased or removed");
                }
            }
        }
        Ok(())
    }

    /// Reads the output of an attempt, by default the last one on this node. An unreadable file counts as missing.
    pub fn read(&self, run: RunId, attempt: Option<u32>) -> Option<Log> {
        let read = |name: FileName| {
            let log = codec::decode::<Log>(&fs::read(self.path(name)).ok()?);
            log.inspect_err(|error| tracing::warn!(%run, %error, "cannot decode the command's output file")).ok()
        };
        let last = read((run, None)).filter(|last| attempt.is_none_or(|attempt| attempt == last.attempt));
        last.or_else(|| read((run, Some(attempt?))))
    }
}

fn parse_name(name: &str) -> Option<FileName> {
    let stem = name.strip_suffix(".log")?;
    match stem.split_once('.') {
        Some((run, attempt)) => Some((run.parse().ok()?, Some(attempt.parse().ok()?))),
        None => Some((stem.parse().ok()?, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_count_as_whole_blocks() {
        let mut index = FileIndex::new();
        for run in 0..=limits::LOGS_BYTES / BLOCK {
            index.add((RunId(run), None), 13);
            index.add((RunId(run), None), 14);
        }
        assert_eq!((index.evict_next(), index.evict_next()), (Some((RunId(0), None)), None));
        index.remove((RunId(1), None));
        assert_eq!(index.bytes, limits::LOGS_BYTES - BLOCK);
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn files_are_counted_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        for (name, length) in [("r7.log", 13), ("r8.log", 5000), ("other", 9)] {
            fs::write(dir.path().join(name), vec![0_u8; length]).unwrap();
        }
        let store = OutputFiles::open(dir.path().into(), Levels::new(campanile_model::Level::NEWEST));
        store.count_files();
        assert_eq!(lock(&store.index).bytes, 3 * BLOCK);
        assert!(store.read(RunId(7), None).is_none(), "the file is not a valid log");
    }
}
