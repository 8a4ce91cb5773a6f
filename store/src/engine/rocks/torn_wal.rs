//! What a power cut may leave at the end of a write-ahead log.
//!
//! The file system may know how long the file had become, and lack some of what was written to it: that reads as zeros.
//! RocksDB drops a last record that the file's end cuts off, but takes one that ends in zeros for damage. Nobody was told
//! that either of them is durable: a sync would have written the length and all that is in it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Disks write whole sectors: what one has not written begins with a sector.
const SECTOR: u64 = 512;
/// Bytes read at a time, from the end on.
const CHUNK_BYTES: u64 = 64 << 10;

/// A log without the zeros at its end.
pub struct Truncation {
    file: File,
    /// How long it was with them.
    original_length: u64,
}

impl Truncation {
    /// Cuts them off the newest log of a database. `None` if there are none.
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

    /// Puts them back: something else is wrong with it.
    pub fn undo(self) -> io::Result<()> {
        self.file.set_len(self.original_length)
    }
}

fn newest_wal(directory: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest = None;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        // Their names are numbers: of six digits, until there are more.
        if path.extension().is_some_and(|extension| extension == "log") {
            newest = newest.max(Some((path.as_os_str().len(), path)));
        }
    }
    Ok(newest.map(|(_, path)| path))
}

/// Up to where a file has something else than zeros.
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

    const ROWS: Family = Family("rows");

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
        // The last record is longer than what has reached the disk of it.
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

        // Damage further in front is no power cut's.
        block_on(engine.write_synced(put("more", 20_000))).unwrap();
        engine.write(put("torn", 100_000)).unwrap();
        drop(engine);
        let (file, length) = zero_tail();
        file.write_all_at(b"x", 10_000).unwrap();
        assert!(open().is_err());
        assert_eq!(file.metadata().unwrap().len(), length, "it is left as it was");
    }
}
