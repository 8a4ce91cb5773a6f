//! Postconditions of durable functions. A journal sums up its rows, and retries and retention decide by those sums.

use std::collections::BTreeSet;

use campanile_model::{Journal, JournalRow};

use super::Step;
use super::stored::JOURNALS;

/// A key begins with the journal's id. The next byte says what the row is.
const ID_BYTES: usize = 8;
const JOURNAL: u8 = 0;
const ROW: u8 = 1;

pub(super) fn check(step: &Step) {
    let written = step.written.stored.with_prefix(JOURNALS, &[]);
    let ids: BTreeSet<&[u8]> = written.filter_map(|(key, _)| key.get(..ID_BYTES)).collect();
    for id in ids {
        let stored = step.new_rows();
        let Some(journal) = stored.get::<Journal>(JOURNALS, &[id, &[JOURNAL]].concat()) else {
            step.require_all([("a removed journal leaves no rows", stored.keys(JOURNALS, id).is_empty())]);
            continue;
        };
        let rows: Vec<(_, JournalRow)> = stored.rows(JOURNALS, &[id, &[ROW]].concat());
        let positions = |is_listed: fn(&JournalRow) -> bool| -> BTreeSet<u32> {
            rows.iter().filter(|(_, row)| is_listed(row)).map(|(_, row)| row.position).collect()
        };
        let count = |is_counted| positions(is_counted).len() as u32;
        step.require_all([("a journal counts its rows", positions(|_| true).into_iter().eq(0..journal.rows))]);
        if journal.is_being_removed() {
            continue;
        }
        step.require_all([
            ("a journal counts its bytes", journal.bytes == rows.iter().map(|(_, row)| row.bytes()).sum::<u64>()),
            ("a journal counts its effects", journal.effects == count(JournalRow::has_effect)),
            ("a journal counts its steps in doubt", journal.in_doubt == count(|row| row.is_in_doubt)),
            ("a journal counts its early signals", journal.early_signals == count(JournalRow::is_early_signal)),
            ("a journal lists its open steps", journal.open == positions(JournalRow::is_open)),
            (
                "a journal lists its partial calls",
                journal.partial == positions(|row| row.is_partial && !row.is_final()),
            ),
            (
                "a journal lists its messages",
                journal.queued == positions(|row| row.is_message() && row.is_early_signal()),
            ),
        ]);
    }
}
