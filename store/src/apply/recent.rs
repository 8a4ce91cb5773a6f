//! Keeps in memory the rows that `apply` is likely to read soon: those that it has read one by one, and the live runs
//! that it has written.
//!
//! A read through [`RecentRows`] must give exactly what the database would. So the applier reports every batch that it
//! writes, and nothing depends on which rows happen to be kept.

#![allow(clippy::disallowed_types, reason = "the maps are never iterated")]

use std::collections::HashMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::database::Database;
use crate::engine::{Batch, Family, Op, Read, Rows};
use crate::schema;

/// The bytes of one generation of a family's rows. A row that is not used for two generations is dropped.
const GENERATION_BYTES: usize = 512 << 10;
/// What a row takes in a map besides its key and value.
const ROW_OVERHEAD: usize = 64;
/// Larger rows are not kept.
const MAX_ROW_BYTES: usize = 4 << 10;
/// More rows than this at once are part of a burst, and would push each other out before they are used again.
const BURST_ROWS: usize = 200;
/// The families that a job reads by key again and again.
const FAMILIES: [Family; 6] =
    [schema::LIVE, schema::TASKS, schema::NAMES, schema::COUNTS, schema::IDEM, schema::VERSIONS];

/// Rows by key. `None` says that there is no such row.
type Generation = HashMap<Vec<u8>, Option<Vec<u8>>>;

#[derive(Default)]
struct FamilyRows {
    young: Generation,
    old: Generation,
    young_bytes: usize,
}

impl FamilyRows {
    fn get(&mut self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        if let Some(row) = self.young.get(key) {
            return Some(row.clone());
        }
        let (key, row) = self.old.remove_entry(key)?;
        self.insert(key, row.clone());
        Some(row)
    }

    /// Adds a row that is in neither generation.
    fn insert(&mut self, key: Vec<u8>, row: Option<Vec<u8>>) {
        let bytes = key.len() + row.as_ref().map_or(0, Vec::len) + ROW_OVERHEAD;
        if bytes > MAX_ROW_BYTES {
            return;
        }
        if self.young_bytes + bytes > GENERATION_BYTES {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
            self.young_bytes = 0;
        }
        self.young_bytes += bytes;
        self.young.insert(key, row);
    }

    /// Drops a row, and returns its key if it was kept.
    fn remove(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        if self.young.is_empty() && self.old.is_empty() {
            return None;
        }
        let Some((key, row)) = self.young.remove_entry(key) else { return Some(self.old.remove_entry(key)?.0) };
        self.young_bytes -= key.len() + row.map_or(0, |row| row.len()) + ROW_OVERHEAD;
        Some(key)
    }
}

/// The database as the applier reads it.
pub(super) struct RecentRows {
    database: Arc<Database>,
    families: [Mutex<FamilyRows>; FAMILIES.len()],
}

impl RecentRows {
    pub fn new(database: Arc<Database>) -> Self {
        Self { database, families: Default::default() }
    }

    fn rows_of(&self, family: Family) -> Option<MutexGuard<'_, FamilyRows>> {
        let position = FAMILIES.iter().position(|kept| *kept == family)?;
        Some(self.families[position].lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Takes in a batch that is about to be written.
    pub fn update(&self, batch: &Batch) {
        for ops in batch.ops.chunk_by(|op, next| op.family() == next.family()) {
            let Some(mut rows) = self.rows_of(ops[0].family()) else { continue };
            let keeps_new_rows = ops[0].family() == schema::LIVE && ops.len() <= BURST_ROWS;
            for op in ops {
                match op {
                    Op::Put { key, value, .. } => {
                        if let Some(key) = rows.remove(key).or_else(|| keeps_new_rows.then(|| key.clone())) {
                            rows.insert(key, Some(value.clone()));
                        }
                    }
                    Op::Delete { key, .. } => drop(rows.remove(key)),
                    Op::DeleteRange { .. } => *rows = FamilyRows::default(),
                }
            }
        }
    }
}

impl Read for RecentRows {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some(mut rows) = self.rows_of(family) else { return self.database.engine().get(family, key) };
        if let Some(row) = rows.get(key) {
            return Ok(row);
        }
        let row = self.database.engine().get(family, key)?;
        rows.insert(key.to_vec(), row.clone());
        Ok(row)
    }

    /// Does not keep what it reads from the database: a burst reads each of its rows once.
    fn get_many(&self, family: Family, keys: &[&[u8]]) -> io::Result<Vec<Option<Vec<u8>>>> {
        let Some(mut rows) = self.rows_of(family).filter(|_| keys.len() <= BURST_ROWS) else {
            return self.database.engine().get_many(family, keys);
        };
        let kept: Vec<_> = keys.iter().map(|key| rows.get(key)).collect();
        let missing: Vec<&[u8]> =
            keys.iter().zip(&kept).filter(|(_, row)| row.is_none()).map(|(key, _)| *key).collect();
        let read = if missing.is_empty() { Vec::new() } else { self.database.engine().get_many(family, &missing)? };
        let mut read = read.into_iter();
        Ok(kept.into_iter().map(|row| row.or_else(|| read.next()).flatten()).collect())
    }

    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a> {
        self.database.engine().scan(family, lower, upper, reverse)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Store;
    use crate::engine::MemDisk;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn reads_match_the_database_after_any_writes(
            steps in proptest::collection::vec((0..5u8, any::<bool>(), 0..12u8, 0..MAX_ROW_BYTES + 500), 0..2000),
        ) {
            let database = Store::open(MemDisk::new().attach()).unwrap().shared.database();
            let recent = RecentRows::new(database.clone());
            let engine = database.engine();
            for (number, (kind, is_live, key, length)) in steps.into_iter().enumerate() {
                let family = if is_live { schema::LIVE } else { schema::TASKS };
                let mut batch = Batch::default();
                // Each of these large rows is new, so that generations end.
                batch.put(schema::LIVE, number.to_be_bytes().to_vec(), vec![0; MAX_ROW_BYTES / 2]);
                match kind {
                    0 | 1 => batch.put(family, vec![key], vec![number as u8; length]),
                    2 => batch.delete(family, vec![key]),
                    3 if length < 20 => batch.delete_range(family, vec![key], vec![key + 3]),
                    _ => prop_assert_eq!(recent.get(family, &[key]).unwrap(), engine.get(family, &[key]).unwrap()),
                }
                recent.update(&batch);
                engine.write(batch).unwrap();
                let keys: [&[u8]; 2] = [&[key / 2], &[key]];
                prop_assert_eq!(recent.get_many(family, &keys).unwrap(), engine.get_many(family, &keys).unwrap());
                prop_assert!(recent.rows_of(schema::LIVE).unwrap().young_bytes <= GENERATION_BYTES);
            }
        }
    }
}
