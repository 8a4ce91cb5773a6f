//! Recovery from a write-ahead log that a power failure left with a tail of zeros.
//!
//! The file system may have persisted a file's new length but not all of its data; the missing part reads as zeros.
//! RocksDB drops a last record that is cut off by the end of the file, but treats one that ends in zeros as corruption.
//! Both are safe to drop: neither was acknowledged, because a sync would have persisted both the length and the data.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Disks write whole sectors, so unwritten data starts at a sector boundary.
const SECTOR: u64 = 512;
/// Bytes read at a time while scanning backwards from the end of the file.
const CHUNK_BYTES: u64 = 64 << 10;

/// A write-ahead log whose trailing zeros have been truncated.
pub struct Truncation {
    file: File,
    /// The file's length before the truncation.
    original_length: u64,
}

impl Truncation {
    /// Truncates the trailing zeros of the database's newest write-ahead log. Returns `None` if there are none.
    pub fn of_newest_wal(directory: &Path) -> io::Result<Option<Self>> {
        let Some(path) = newest_wal(directory)? else { return Ok(None) };
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let length = file.metadata()?.len();
        let written = data_end(&file, length)?.next_multiple_of(SECTOR);
        if written >= length {
            return Ok(None);
        }
        file.set_len(written)?;
        Ok(Some(Self { file, original_length: length }))
    }

    /// Restores the zeros. Used when the log turns out to be corrupt for another reason.
    pub fn undo(self) -> io::Result<()> {
        self.file.set_len(self.original_length)
    }
}

fn newest_wal(directory: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest = None;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        // The names are numbers padded to six digits, so compare their lengths first.
        if path.extension().is_some_and(|extension| extension == "log") {
            newest = newest.max(Some((path.as_os_str().len(), path)));
        }
    }
    Ok(newest.map(|(_, path)| path))
}

/// Returns the offset just after the file's last non-zero byte.
fn data_end(file: &File, length: u64) -> io::Result<u64> {
    let mut buffer = vec![0_u8; CHUNK_BYTES as usize];
    let mut end = length;
    while end > 0 {
        let start = end.saturating_sub(CHUNK_BYTES);
        let chunk = &mut buffer[..(end - start) as usize];
        file.read_exact_at(chunk, start)?;
        if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::executor::block_on;

    use super::*;
    use crate::engine::{Batch, Disk, Engine, Family, FsDisk, Purpose};

    const ROWS: Family = Family::new("rows");

    fn put(key: &str, bytes: usize) -> Batch {
        let mut batch = Batch::default();
        batch.put(ROWS, key.into(), vec![7; bytes]);
        batch
    }

    #[test]
    fn the_newest_log_has_the_highest_number() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["999999.log", "1000000.log", "999998.log", "1000001.sst"] {
            File::create(directory.path().join(name)).unwrap();
        }
        assert_eq!(newest_wal(directory.path()).unwrap(), Some(directory.path().join("1000000.log")));
    }

    #[test]
    fn a_zeroed_tail_is_dropped_but_earlier_corruption_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(directory.path()).unwrap();
        let open = || -> io::Result<Arc<dyn Engine>> { disk.open("log", Purpose::Log, &[ROWS]) };
        // Zeroes the end of the last record, as if it had not reached the disk.
        let zero_tail = || {
            let log = newest_wal(&directory.path().join("log")).unwrap().unwrap();
            let file = OpenOptions::new().write(true).open(log).unwrap();
            let end = file.metadata().unwrap().len();
            let from = (end - 50_000) / 4096 * 4096;
            file.write_all_at(&vec![0; (end - from) as usize], from).unwrap();
            (file, end)
        };
        let engine = open().unwrap();
        block_on(engine.write_synced(put("synced", 10))).unwrap();
        engine.write(put("torn", 100_000)).unwrap();
        drop(engine);
        zero_tail();
        let engine = open().unwrap();
        assert!(engine.get(ROWS, b"synced").unwrap().is_some());
        assert_eq!(engine.get(ROWS, b"torn").unwrap(), None);

        // A power failure cannot explain corruption before the tail.
        block_on(engine.write_synced(put("more", 20_000))).unwrap();
        engine.write(put("torn", 100_000)).unwrap();
        drop(engine);
        let (file, length) = zero_tail();
        file.write_all_at(b"x", 10_000).unwrap();
        assert!(open().is_err());
        assert_eq!(file.metadata().unwrap().len(), length, "a corrupt log must be left unchanged");
    }
}
