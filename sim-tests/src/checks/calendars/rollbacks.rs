//! Checks rollbacks. The version in the response has exactly the definition of the version that was asked for. A
//! rollback is refused with `version_not_found` only if `keep_versions` has let that version go.
//!
//! Also checks `If-Match`: a write is accepted only at the version that it names, and refused only at another.

use std::collections::BTreeMap;

use campanile_model::{TaskId, TaskSpec, limits};

use super::tasks::events;
use crate::checks::index::Facts;
use crate::checks::report::Report;
use crate::history::CalendarEvent;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("rollbacks");
    let mut specs: BTreeMap<(TaskId, u32), &TaskSpec> = BTreeMap::new();
    let mut oldest_kept: BTreeMap<TaskId, u32> = BTreeMap::new();
    let mut versions: BTreeMap<TaskId, Vec<(u64, u32)>> = BTreeMap::new();
    for (t, event) in events(facts.history) {
        match event {
            CalendarEvent::Defined { task, version, spec, .. } => {
                report.check(specs.insert((*task, *version), &**spec).is_none(), t, || {
                    format!("version {version} of task {task} is written twice")
                });
                versions.entry(*task).or_default().push((t, *version));
                let oldest = oldest_kept.entry(*task).or_default();
                let kept = spec.keep_versions.unwrap_or(limits::VERSIONS_DEFAULT);
                *oldest = (*version + 1).saturating_sub(kept).max(*oldest);
            }
            CalendarEvent::RolledBack { task, to, version: Some(version) } => {
                let old = specs.get(&(*task, *to));
                let new = specs.get(&(*task, *version));
                report.check(old.is_some() && old == new, t, || {
                    format!("a rollback of task {task} to version {to}, {old:?}, gave version {version}, {new:?}")
                });
            }
            CalendarEvent::RolledBack { task, to, version: None } => {
                report.check(oldest_kept.get(task).is_some_and(|oldest| to < oldest), t, || {
                    format!("a rollback of task {task} did not find version {to}, which its history must keep")
                });
            }
            CalendarEvent::ConditionalWrite { task, route, if_version, sent, is_accepted } => {
                let all = versions.get(task).map_or(&[][..], Vec::as_slice);
                let meanwhile = &all[all.partition_point(|(written, _)| written < sent).saturating_sub(1)..];
                let is_right = meanwhile.iter().any(|(_, version)| (version == if_version) == *is_accepted);
                report.check(is_right, t, || {
                    let verb = if *is_accepted { "accepted" } else { "refused" };
                    format!(
                        "{route} of task {task} at version {if_version} was {verb}; its versions were {meanwhile:?}"
                    )
                });
            }
            _ => {}
        }
    }
    report.finish_if_any("versions of the calendar workload's tasks")
}
