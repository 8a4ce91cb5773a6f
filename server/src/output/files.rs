//! What commands have printed that have ended: a file for each, until newer ones need its room.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use campanile_model::{RunId, codec, limits};
use campanile_raft::Levels;
use campanile_seam as seam;
use lru::LruCache;

use super::{Log, lock};

/// A file takes whole blocks of the disk, however little is in it.
const BLOCK: u64 = 4096;

pub struct OutputFiles {
    dir: PathBuf,
    /// Files are written as the cluster writes: this node may be put back to the build before.
    levels: Levels,
    index: Mutex<FileIndex>,
}

/// A run, and which of its earlier attempts. The file of the last attempt on this node has no number in its name.
type FileName = (RunId, Option<u32>);

/// Whose files there are, oldest first, and what they take of the disk.
struct FileIndex {
    sizes: LruCache<FileName, u64>,
    bytes: u64,
}

impl FileIndex {
    fn new() -> Self {
        // It grows as it is filled.
        Self { sizes: LruCache::unbounded(), bytes: 0 }
    }

    fn add(&mut self, name: FileName, length: u64) {
        self.remove(name);
        let size = length.max(1).next_multiple_of(BLOCK);
        self.sizes.put(name, size);
        self.bytes += size;
    }

    /// Returns the room that the file took.
    fn remove(&mut self, name: FileName) -> u64 {
        let size = self.sizes.pop(&name).unwrap_or_default();
        self.bytes -= size;
        size
    }

    /// The next one that has to go, if there is no room for all.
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
    /// What was kept there can be read at once. How much it is turns out later: there may be many files.
    pub fn open(dir: PathBuf, levels: Levels) -> Arc<Self> {
        let _ = fs::create_dir_all(&dir);
        // Commands that run as others are not to read what these have printed.
        let _ = fs::set_permissions(&dir, fs::Permissions::from_mode(0o700));
        let store = Arc::new(Self { dir, levels, index: Mutex::new(FileIndex::new()) });
        let scanner = store.clone();
        seam::spawn(async move { drop(seam::run_blocking(move || scanner.count_files()).await) });
        store
    }

    /// Counts the files that are there. Whoever ends meanwhile waits, so that his is newer.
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
        if log.next == 0 {
            return;
        }
        let bytes = codec::encode(log, self.levels.current());
        if let Err(error) = fs::write(self.path(last), &bytes) {
            tracing::warn!(%run, %error, "what a command printed is not kept");
            return;
        }
        let mut index = lock(&self.index);
        index.add(last, bytes.len() as u64);
        while let Some(oldest) = index.evict_next() {
            let _ = fs::remove_file(self.path(oldest));
        }
    }

    /// The output of an attempt; by default of the last on this node. What cannot be read is as good as gone.
    pub fn read(&self, run: RunId, attempt: Option<u32>) -> Option<Log> {
        let read = |name: FileName| {
            let log = codec::decode::<Log>(&fs::read(self.path(name)).ok()?);
            log.inspect_err(|error| tracing::warn!(%run, %error, "what a command printed cannot be read")).ok()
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
        assert!(store.read(RunId(7), None).is_none(), "it is no log");
    }
}
