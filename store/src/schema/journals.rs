//! The `journals` family (level 18): the steps of durable functions.
//!
//! | Key: the journal's `RunId`, then | Value |
//! |---|---|
//! | 0 | `Journal` |
//! | 1, position | `JournalRow` |
//! | 2, name | `JournalPosition` |

use campanile_model::codec::Versioned;
use campanile_model::{Journal, JournalRow, RunId};

use super::rows::{get, put};
use super::runs::run_key;
use crate::engine::{Family, Read};
use crate::error::{StoreError, StoreResult};
use crate::overlay::Overlay;

pub const JOURNALS: Family = Family::lazy("journals");

const JOURNAL: u8 = 0;
const ROW: u8 = 1;
const NAME: u8 = 2;

#[derive(Debug, bincode::Encode, bincode::Decode)]
pub(crate) struct JournalPosition(u32);

impl Versioned for JournalPosition {
    const NAME: &'static str = "journal position";
}

fn key(id: RunId, kind: u8, rest: &[u8]) -> Vec<u8> {
    [&run_key(id)[..], &[kind], rest].concat()
}

pub(crate) fn journal(read: &dyn Read, id: RunId) -> StoreResult<Option<Journal>> {
    get(read, JOURNALS, &key(id, JOURNAL, &[]))
}

pub(crate) fn put_journal(overlay: &mut Overlay, journal: &Journal) {
    put(overlay, JOURNALS, key(journal.id, JOURNAL, &[]), journal);
}

pub(crate) fn delete_journal(overlay: &mut Overlay, id: RunId) {
    overlay.delete(JOURNALS, key(id, JOURNAL, &[]));
}

/// Reads a row that its journal counts. A missing row is corruption.
pub(crate) fn journal_row(read: &dyn Read, id: RunId, position: u32) -> StoreResult<JournalRow> {
    let row = get(read, JOURNALS, &key(id, ROW, &position.to_be_bytes()))?;
    row.ok_or_else(|| StoreError::Corrupt(format!("the journal of run {id} has no row {position}")))
}

pub(crate) fn find_journal_row(read: &dyn Read, id: RunId, name: &str) -> StoreResult<Option<JournalRow>> {
    let position = get(read, JOURNALS, &key(id, NAME, name.as_bytes()))?;
    position.map(|JournalPosition(position)| journal_row(read, id, position)).transpose()
}

pub(crate) fn put_journal_row(overlay: &mut Overlay, id: RunId, row: &JournalRow, is_new: bool) {
    put(overlay, JOURNALS, key(id, ROW, &row.position.to_be_bytes()), row);
    if is_new {
        put(overlay, JOURNALS, key(id, NAME, row.name.as_bytes()), &JournalPosition(row.position));
    }
}

pub(crate) fn delete_journal_row(overlay: &mut Overlay, id: RunId, row: &JournalRow) {
    overlay.delete(JOURNALS, key(id, ROW, &row.position.to_be_bytes()));
    overlay.delete(JOURNALS, key(id, NAME, row.name.as_bytes()));
}
