//! Checks the tables that are derived from tasks and runs: the run index, the history, backfills and calendars' users.

use campanile_model::{Rule, TaskStatus};

use super::{Rows, Violations};
use crate::error::StoreResult;
use crate::schema;
use crate::view::View;

impl View {
    pub(super) fn check_history(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let is_complete = !self.has_runs_to_index()?;
        let listed = rows.finished.values().filter(|run| run.is_listed() && self.level().has(Rule::RunIndex)).count();
        let indexed = schema::count_indexed_runs(self.read());
        violations.require(indexed == listed || (indexed < listed && !is_complete), || {
            format!("the run index has {indexed} runs, but {listed} have finished")
        });

        let mut history_rows = 0;
        let mut backfill_rows = 0;
        let mut calendar_uses = 0;
        for task in rows.tasks.values() {
            let history = *task.history;
            history_rows += usize::from(history.has_pauses);
            if history.keeps(task.version) {
                history_rows += (task.version - history.oldest_version + 1) as usize;
            }
            let is_deleted = task.status == TaskStatus::Deleted;
            if history.backfills > 0 {
                let is_running = self.backfills(task.id)?.last().is_some_and(|backfill| backfill.ended_at.is_none());
                violations.require(!(is_running && is_deleted), || format!("deleted task {} has a backfill", task.id));
                backfill_rows += if is_running { 3 } else { 1 };
            }
            let spec = rows.specs.get(&schema::version_key(task.id, task.version)).filter(|_| !is_deleted);
            for name in spec.iter().flat_map(|spec| spec.calendars()) {
                calendar_uses += 1;
                let exists = self.calendar(&task.namespace, name)?.is_some();
                violations.require(exists, || format!("task {} uses calendar {name}, which does not exist", task.id));
            }
        }
        history_rows += usize::from(!self.outages()?.0.is_empty());
        let counts = [
            ("history", self.scan_all(schema::HISTORY).count(), history_rows),
            ("backfill", self.scan_all(schema::BACKFILLS).count(), backfill_rows),
            ("calendar user", schema::count_calendar_users(self.read()), calendar_uses),
        ];
        for (kind, found, expected) in counts {
            violations.require(found == expected, || format!("there are {found} {kind} rows, expected {expected}"));
        }
        Ok(())
    }
}
