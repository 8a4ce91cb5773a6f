//! Reads, checks and begins a log while no node runs on its disk.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use campanile_model::{Entry, Level, codec};
use campanile_store::engine::{Batch, Disk, Engine, Purpose};
use campanile_store::format_1;

use super::{
    ENTRIES, KEY_PURGED, KEY_VOTE, META, add_checksum, corrupt, decode_row, entry_key, meta_key, strip_checksum,
};
use crate::encoding::{self, StoredLogId, StoredVote};
use crate::types::LogId;

pub(super) fn open(disk: &dyn Disk) -> io::Result<Arc<dyn Engine>> {
    disk.open("log", Purpose::Log, &[ENTRIES, META])
}

/// Returns whether the first release wrote this log. Its keys have no partition.
pub(super) fn is_format_1(engine: &dyn Engine) -> io::Result<bool> {
    Ok(engine.get(META, KEY_VOTE)?.is_some())
}

/// The log of a node that is not running.
pub struct StoppedLog {
    engine: Arc<dyn Engine>,
    pub is_format_1: bool,
}

impl StoppedLog {
    pub fn open(disk: &dyn Disk) -> io::Result<Self> {
        let engine = open(disk)?;
        Ok(Self { is_format_1: is_format_1(&*engine)?, engine })
    }

    fn meta<T: codec::Versioned>(&self, name: &[u8]) -> io::Result<Option<T>> {
        let Some(bytes) = self.engine.get(META, &meta_key(name))? else { return Ok(None) };
        codec::decode(&strip_checksum(&bytes)?).map(Some).map_err(corrupt)
    }

    pub fn purged_index(&self) -> io::Result<u64> {
        Ok(self.meta::<StoredLogId>(KEY_PURGED)?.map_or(0, |purged| purged.index))
    }

    /// Reads the vote and every entry, checks that no entry is missing before the last, and returns the last index.
    pub fn verify(&self) -> io::Result<u64> {
        self.engine.verify(&[ENTRIES, META])?;
        self.meta::<StoredVote>(KEY_VOTE)?;
        let mut last = self.purged_index()?;
        for row in self.engine.scan(ENTRIES, Bound::Unbounded, Bound::Unbounded, false) {
            let (key, record) = row?;
            let index = decode_row(&key, record)?.log_id.index;
            // A purge that a power failure undid leaves old entries in front.
            if index > last + 1 {
                return Err(io::Error::new(io::ErrorKind::InvalidData, format!("entry {} is missing", last + 1)));
            }
            last = last.max(index);
        }
        Ok(last)
    }

    /// Fits the log to a state that has applied the committed entry `applied`. If the log lacks that entry, each of its
    /// own is either in that state or was never committed.
    pub fn continue_from(&self, applied: LogId) -> io::Result<()> {
        let key = entry_key(applied.index);
        let own = self.engine.get(ENTRIES, &key)?.map(|record| decode_row(&key, record)).transpose()?;
        if own.is_some_and(|own| own.log_id == applied) || self.purged_index()? == applied.index {
            return Ok(());
        }
        let applied = StoredLogId::from(applied);
        let mut batch = Batch::default();
        batch.delete_range(ENTRIES, entry_key(0).to_vec(), entry_key(u64::MAX).to_vec());
        batch.put(META, meta_key(KEY_PURGED), add_checksum(codec::encode(&applied, Level::BASELINE)));
        // A log is never ahead of its vote.
        if self.meta::<StoredVote>(KEY_VOTE)?.is_none_or(|vote| vote.term < applied.term) {
            let vote = StoredVote { term: applied.term, node: 0, committed: false };
            batch.put(META, meta_key(KEY_VOTE), add_checksum(codec::encode(&vote, Level::BASELINE)));
        }
        self.engine.write(batch)?;
        self.engine.flush()
    }

    /// Returns the entries from an index on, each with its index. Raft's own entries are `None`.
    pub fn entries(&self, from: u64) -> impl Iterator<Item = io::Result<(u64, Option<Entry>)>> {
        let key = |index: u64| {
            if self.is_format_1 { index.to_be_bytes().to_vec() } else { entry_key(index).to_vec() }
        };
        let decode = if self.is_format_1 { format_1::decode_entry } else { codec::decode };
        let rows = self.engine.scan(ENTRIES, Bound::Included(&key(from)), Bound::Included(&key(u64::MAX)), false);
        rows.map(move |row| {
            let (index, content) = encoding::record_content(row?.1.into()).map_err(corrupt)?;
            Ok((index, content.map(|bytes| decode(&bytes)).transpose().map_err(corrupt)?))
        })
    }
}

/// Writes an empty log that continues after `last`, with a vote for no node.
pub fn begin_after(disk: &dyn Disk, last: LogId) -> io::Result<()> {
    let engine = open(disk)?;
    let last = StoredLogId::from(last);
    let mut batch = Batch::default();
    let vote = StoredVote { term: last.term + 1, node: 0, committed: false };
    batch.put(META, meta_key(KEY_VOTE), add_checksum(codec::encode(&vote, Level::BASELINE)));
    batch.put(META, meta_key(KEY_PURGED), add_checksum(codec::encode(&last, Level::BASELINE)));
    engine.write(batch)?;
    engine.flush()
}

#[cfg(test)]
mod tests {
    use campanile_store::engine::MemDisk;
    use openraft::EntryPayload;

    use super::*;
    use crate::types::log_id;

    #[test]
    fn entries_must_follow_the_purged_one_without_a_gap() {
        let verify = |indexes: &[u64]| {
            let disk = MemDisk::new().attach();
            begin_after(&*disk, log_id(1, 5)).unwrap();
            let log = StoppedLog::open(&*disk).unwrap();
            let mut batch = Batch::default();
            for index in indexes {
                let entry = crate::types::Entry { log_id: log_id(1, *index), payload: EntryPayload::Blank };
                let mut record = Vec::new();
                encoding::encode_record(&entry, Level::BASELINE, &mut record);
                batch.put(ENTRIES, entry_key(*index).to_vec(), record);
            }
            log.engine.write(batch).unwrap();
            log.verify().map_err(|error| error.to_string())
        };
        assert_eq!(verify(&[2, 6, 7]), Ok(7));
        assert_eq!(verify(&[7, 8]), Err("entry 6 is missing".to_owned()));
        assert_eq!(verify(&[6, 8]), Err("entry 7 is missing".to_owned()));
    }
}
