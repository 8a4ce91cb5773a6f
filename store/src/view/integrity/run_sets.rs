//! Checks that each run is in the set of its kind, and in no other.

use std::collections::BTreeSet;

use campanile_model::{Rule, RunId};

use super::{Rows, Violations};
use crate::error::StoreResult;
use crate::schema::{self, RunSet};
use crate::view::View;

impl View {
    pub(super) fn check_run_sets(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let namespace_of = |task| rows.tasks.get(&task).map_or("", |task| task.namespace.as_str());
        let runs = rows.live.values().chain(rows.finished.values());
        let runs = runs.filter_map(|run| Some((RunSet::of(run, namespace_of(run.task))?, run.id)));
        let jobs = rows.delayed.values().map(|job| (RunSet::delayed(namespace_of(job.task)), job.id));
        let members = runs.chain(jobs).filter(|_| self.level().has(Rule::RunSets));
        let expected: BTreeSet<_> = members.map(|(set, id)| (set.prefix(), id)).collect();

        let mut prefixes = BTreeSet::new();
        for row in self.scan_all(schema::RUN_SETS) {
            prefixes.extend(row?.0.split_last_chunk::<8>().map(|(prefix, _)| prefix.to_vec()));
        }
        let mut found = BTreeSet::new();
        for prefix in prefixes {
            for id in schema::set_members(self.read(), &prefix, RunId(0)..RunId(u64::MAX), false) {
                found.insert((prefix.clone(), id?));
            }
        }
        let filled_until = schema::run_sets_cursor(self.read())?.unwrap_or(RunId(u64::MAX));
        for (prefix, id) in found.symmetric_difference(&expected) {
            let is_yet_to_come = *id > filled_until && !found.contains(&(prefix.clone(), *id));
            violations.require(is_yet_to_come, || format!("the set {} is wrong about run {id}", prefix.escape_ascii()));
        }
        Ok(())
    }
}
