//! Checks that a task version with `remaining` fires at most that many times, by counting its scheduled runs. Manual
//! triggers and skipped occurrences do not count.

use std::collections::BTreeMap;

use campanile_model::{Origin, TaskId};

use super::index::Facts;
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut fires: BTreeMap<(TaskId, u32), Vec<u64>> = BTreeMap::new();
    for run in facts.runs.values() {
        let fired = match (run.rows.first(), run.final_view) {
            (Some(row), _) => Some((row.value.occurrence, row.value.version, row.t)),
            (None, view) => view.map(|view| (view.value.occurrence_id, view.value.version, view.t)),
        };
        if let Some((occurrence, version, t)) = fired.filter(|(occurrence, ..)| occurrence.origin == Origin::Schedule) {
            fires.entry((occurrence.task, version)).or_default().push(t);
        }
    }
    let mut report = Report::new("remaining_fires");
    for ((task, version), mut at) in fires {
        let Some(spec) = facts.spec(task, version) else { continue };
        at.sort_unstable();
        let limit = spec.remaining.map_or(usize::MAX, |remaining| remaining as usize);
        let beyond = at.get(limit);
        report.check(beyond.is_none(), beyond.copied().unwrap_or_default(), || {
            format!("version {version} of task {task} fired {} times, but its limit is {limit}", at.len())
        });
    }
    report.finish_if_any("fires of tasks with known definitions")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    const NAME: &str = "remaining_fires";

    #[test]
    fn fire_beyond_the_limit_is_a_violation() {
        let limited_to = |limit| Script::new().task(3, 1, 0).final_task(1, |task| task.spec.remaining = limit);
        let fires = |script: Script| script.row(&fired(5, 10)).row(&fired(6, 20));
        accepts(NAME, fires(limited_to(Some(2))));
        refuses(NAME, fires(limited_to(Some(1))));
        let manual = changed(&fired(7, 30), |row| row.occurrence.origin = campanile_model::Origin::Manual(1));
        accepts(NAME, fires(limited_to(Some(2))).row(&manual));
        accepts(NAME, fires(limited_to(None)));
        not_applicable(NAME, limited_to(Some(1)));
        refuses(NAME, limited_to(Some(1)).real().final_run(&fired(5, 10)).final_run(&fired(6, 20)));
    }
}
