//! Checks the tables of level 17: delayed jobs, failures, the labels of runs, and the counts of all these.

use std::collections::BTreeSet;

use campanile_model::{DelayTimer, Run, RunId, TaskCounts, TaskStatus, Timestamp};

use super::{Rows, Violations};
use crate::error::StoreResult;
use crate::schema;
use crate::view::View;

impl View {
    pub(super) fn check_jobs(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let timers = self.delay_timers(Timestamp::MIN, usize::MAX)?;
        for job in rows.delayed.values() {
            let stands_for_it =
                |timer: &DelayTimer| timer.task == job.task && timer.job.is_none() && job.due_at <= self.time();
            let has_timer = timers.iter().any(|timer| *timer == job.timer() || stands_for_it(timer));
            let has_task = rows.tasks.get(&job.task).is_some_and(|task| task.status != TaskStatus::Deleted)
                || schema::deletion(self.read(), job.task)?.is_some();
            violations.require(has_timer && has_task, || format!("delayed job {} has no timer or no task", job.id));
        }
        let turns = rows.live.values().filter(|run| run.details.turn.is_some()).count();
        let found = self.scan_all(schema::DELAYED).count();
        let expected = 2 * rows.delayed.len() + timers.len() + turns;
        violations
            .require(found == expected, || format!("there are {found} rows for delayed jobs, expected {expected}"));

        let runs = || rows.live.values().chain(rows.finished.values());
        let labels = runs().map(|run| &run.details.labels).chain(rows.delayed.values().map(|job| &job.labels));
        let found = self.scan_all(schema::RUN_LABELS).count();
        let expected = labels.map(|labels| labels.len()).sum::<usize>();
        violations.require(found == expected, || format!("{found} labels of runs are indexed, expected {expected}"));

        let mut failed = BTreeSet::<RunId>::new();
        for name in self.namespaces()?.keys() {
            let counts = self.job_counts(name)?;
            let own = schema::failures(self.read(), name, counts.failed_since);
            let own = own.collect::<StoreResult<Vec<_>>>()?;
            let mut bytes = 0;
            for run in own.iter().filter_map(|id| rows.finished.get(id)) {
                bytes += schema::failure(self.read(), name, run)?.map_or(0, |row| row.bytes);
                failed.insert(run.id);
            }
            let delayed = rows.delayed.values().filter(|job| rows.tasks[&job.task].namespace == *name).count();
            let is_long = |(key, value): &(Vec<u8>, Vec<u8>)| {
                let namespace = schema::parse_expiry_key(key).and_then(|(_, key)| schema::parse_key_namespace(key));
                value == schema::LONG_KEY && namespace == Some(name)
            };
            let long_keys = self.scan_all(schema::IDEM_EXPIRY).flatten().filter(is_long).count();
            let actual = [own.len() as u64, bytes, delayed as u64, long_keys as u64];
            let is_exact = [counts.failed, counts.failed_bytes, counts.delayed, counts.long_keys] == actual
                || self.namespace(name)?.is_some_and(|row| row.closing);
            violations.require(is_exact, || format!("namespace {name} counts {counts:?}, but has {actual:?}"));
        }
        for task in rows.tasks.values().filter(|task| task.status != TaskStatus::Deleted) {
            let count = |matches: &dyn Fn(&Run) -> bool| {
                runs().filter(|run| run.task == task.id && run.details.is_counted && matches(run)).count() as u64
            };
            let actual = TaskCounts {
                live: count(&|run| !run.state.is_finished() && run.counts_while_live()),
                failed: count(&|run| failed.contains(&run.id)),
                delayed: rows.delayed.values().filter(|job| job.task == task.id).count() as u64,
            };
            let counts = self.task_counts(task)?;
            violations.require(counts == actual, || format!("task {} counts {counts:?}, but has {actual:?}", task.id));
        }
        Ok(())
    }
}
