//! Reference counting of task definitions. A version is kept while it is current or while a ledger entry refers to it,
//! because a run finishes under the definition that fired it. The task's history may keep the definition for longer,
//! but not its compiled workflow.
//!
//! Ledger entries are counted per version, so that nothing has to be scanned. The count of the current version is in
//! the task's row, which a fire writes anyway. The count of a superseded version has a row of its own.

use campanile_model::TaskState;

use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema;

impl Apply<'_> {
    /// Retires the current version before an update: deletes it if no ledger entry refers to it, and otherwise stores
    /// its count.
    pub fn supersede_version(&mut self, task: &mut TaskState) -> StoreResult<()> {
        match std::mem::take(&mut task.version_lines) {
            0 => self.delete_current_version(task)?,
            entries => schema::put_version_refs(self.overlay, task.id, task.version, entries),
        }
        Ok(())
    }

    pub fn delete_current_version(&mut self, task: &TaskState) -> StoreResult<()> {
        if !task.history.keeps(task.version) {
            schema::delete_spec(self.overlay, task.id, task.version);
        }
        if task.flow.as_ref().is_some_and(|flow| flow.is_workflow) {
            schema::delete_graph(self.base, self.overlay, (task.id, task.version))?;
        }
        Ok(())
    }

    /// Adds one ledger entry's reference to a version that still exists.
    pub fn retain_version(&mut self, task: &mut TaskState, version: u32) -> StoreResult<()> {
        if version == task.version {
            task.version_lines += 1;
        } else {
            let entries = schema::required_version_refs(&self.read(), task.id, version)?;
            schema::put_version_refs(self.overlay, task.id, version, entries + 1);
        }
        Ok(())
    }

    /// Releases one ledger entry's reference to a version. Deletes a superseded version with its last reference.
    pub fn release_version(&mut self, task: &mut TaskState, version: u32) -> StoreResult<()> {
        if version == task.version {
            task.version_lines -= 1;
            return Ok(());
        }
        match schema::required_version_refs(&self.read(), task.id, version)? - 1 {
            0 => {
                schema::delete_version_refs(self.overlay, task.id, version);
                if !task.history.keeps(version) {
                    schema::delete_spec(self.overlay, task.id, version);
                }
                schema::delete_graph(self.base, self.overlay, (task.id, version))?;
            }
            entries => schema::put_version_refs(self.overlay, task.id, version, entries),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;

    fn without_history(spec: TaskSpec) -> TaskSpec {
        TaskSpec { keep_versions: Some(1), ..spec }
    }

    /// Returns the versions of a task that are still stored.
    fn stored_versions(m: &Machine, id: TaskId) -> Vec<u32> {
        let newest = m.view().task(id).unwrap().map_or(99, |task| task.version);
        (1..=newest).filter(|version| m.view().spec(id, *version).unwrap().is_some()).collect()
    }

    #[test]
    fn unreferenced_version_is_deleted_on_update() {
        let mut m = Machine::new();
        let id = m.create("a", without_history(recurring()), next(60));
        for secs in 61..90 {
            m.put("a", without_history(recurring()), next(secs));
        }
        assert_eq!(stored_versions(&m, id), [30]);
    }

    #[test]
    fn version_is_kept_while_a_ledger_entry_refers_to_it() {
        let mut m = Machine::new();
        let id = m.create("a", without_history(recurring()), next(60));
        let first = m.fire(id, next(120)).unwrap();
        m.put("a", without_history(recurring()), next(121));
        m.decide(id, Decision::Lapse { last: at(121), count: 1, reason: Reason::PolicySkip }, next(180));
        m.decide(id, Decision::Lapse { last: at(180), count: 1, reason: Reason::PolicySkip }, next(240));
        m.put("a", without_history(recurring()), next(241));
        let trigger = m.trigger("a");
        m.put("a", without_history(recurring()), next(242));
        assert_eq!(stored_versions(&m, id), [1, 2, 3, 4]);
        let trim = |max_lines| Command::TrimLedger { task: id, before: at(9999), max_lines };
        m.run(trim(9));
        assert_eq!(stored_versions(&m, id), [1, 3, 4], "versions 1 and 3 have live runs");
        m.outcome(first, Outcome::Succeeded);
        m.run(trim(1));
        assert_eq!(stored_versions(&m, id), [3, 4]);
        m.outcome(trigger, Outcome::Succeeded);
        m.run(trim(1));
        assert_eq!(stored_versions(&m, id), [4], "the current version stays");
        let last = m.fire(id, next(300)).unwrap();
        m.outcome(last, Outcome::Succeeded);
        m.run(trim(1));
        assert_eq!(stored_versions(&m, id), [4]);
    }

    #[test]
    fn a_one_shot_keeps_the_version_that_fired_it() {
        let mut m = Machine::new();
        let id = m.create("a", without_history(one_shot(10)), next(10));
        let first = m.fire(id, None).unwrap();
        m.outcome(first, Outcome::Succeeded);
        m.put("a", without_history(one_shot(20)), next(20));
        assert_eq!(stored_versions(&m, id), [1, 2]);
        let second = m.fire(id, None).unwrap();
        m.put("a", without_history(recurring()), next(60));
        assert_eq!(stored_versions(&m, id), [1, 2, 3]);
        m.outcome(second, Outcome::Succeeded);
        m.run(Command::TrimLedger { task: id, before: at(9999), max_lines: 9 });
        assert_eq!(stored_versions(&m, id), [3]);
    }

    #[test]
    fn nothing_is_left_of_a_deleted_task() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        for secs in [120, 180, 240] {
            m.fire(id, next(secs));
            m.put("a", recurring(), next(secs + 1));
        }
        m.delete("a", false);
        for run in m.view().live_runs(None, 9).unwrap() {
            m.outcome(run.id, Outcome::Succeeded);
        }
        assert_eq!(stored_versions(&m, id), [1, 2, 3, 4]);
        while m.run(Command::ExpireTask { task: id, max_lines: 1 }) != Reply::Done {}
        assert!(m.view().task(id).unwrap().is_none());
        assert!(stored_versions(&m, id).is_empty());
    }
}
