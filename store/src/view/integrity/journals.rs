//! Checks the journals of durable functions against their rows and runs.

use campanile_model::{Journal, JournalRow, RunId, RunState};

use super::{Rows, Violations};
use crate::error::StoreResult;
use crate::schema;
use crate::view::View;

impl View {
    pub(super) fn all_journals(&self) -> StoreResult<Vec<Journal>> {
        let rows = self.scan_all(schema::JOURNALS).filter(|row| row.as_ref().map_or(true, |(key, _)| key[8] == 0));
        rows.map(|row| schema::decode(&row?.1)).collect()
    }

    /// Returns whether a run is live, or is a function whose calls are being stopped.
    pub(super) fn is_under_way(&self, rows: &Rows, id: RunId) -> bool {
        let is_stopping = |run| matches!(self.chains().has_open_steps(run), Ok(true));
        rows.live.contains_key(&id) || rows.finished.get(&id).is_some_and(is_stopping)
    }

    pub(super) fn check_journals(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let journals = self.all_journals()?;
        let expected: usize = journals.iter().map(|journal| 1 + 2 * journal.rows as usize).sum();
        let found = self.scan_all(schema::JOURNALS).count();
        violations.require(found == expected, || format!("there are {found} rows for journals, expected {expected}"));
        for journal in journals.iter().filter(|journal| !journal.is_being_removed()) {
            let steps = self.chains().rows(journal, 0).collect::<StoreResult<Vec<_>>>()?;
            let runs = rows.live.values().chain(rows.finished.values());
            let runs: Vec<_> =
                runs.filter(|run| run.details.journal.is_some_and(|link| link.id == journal.id)).collect();
            let open = || steps.iter().filter(|row| row.is_open());
            let counted = Journal {
                runs: runs.len() as u32,
                bytes: steps.iter().map(JournalRow::bytes).sum(),
                open: open().map(|row| row.position).collect(),
                effects: steps.iter().filter(|row| row.has_effect()).count() as u32,
                in_doubt: steps.iter().filter(|row| row.is_in_doubt).count() as u32,
                early_signals: steps.iter().filter(|row| row.is_early_signal()).count() as u32,
                queued: steps
                    .iter()
                    .filter(|it| it.is_message() && it.is_early_signal())
                    .map(|it| it.position)
                    .collect(),
                ..journal.clone()
            };
            violations.require(counted == *journal, || format!("{journal:?} should be {counted:?}"));
            violations.require(open().filter_map(|row| row.child).all(|child| self.is_under_way(rows, child)), || {
                format!("{journal:?} waits for a run that has ended")
            });
            for run in runs.iter().filter(|run| !run.state.is_finished()) {
                let may_have_open_steps = run.state == RunState::Running || run.retry_at.is_some();
                violations.require(run.id == journal.run && (may_have_open_steps || journal.open.is_empty()), || {
                    format!("run {} can be claimed beside {journal:?}", run.id)
                });
            }
        }
        Ok(())
    }
}
