//! Checks that nothing fires under the old definition after a pause, delete or update is acknowledged.
//!
//! In the log, an occurrence fires only while its task is active, and under the current version. As clients see it, no
//! fire follows the acknowledgement unless a later request, such as a resume, allows it. Manual triggers override a
//! pause and are not checked.

use std::collections::BTreeMap;

use campanile_model::api::{Change, OriginView, TaskWritten};
use campanile_model::{RunId, TaskId, TaskStatus};

use super::index::{At, Facts, Operation};
use super::report::Report;
use crate::history::{Action, Outcome, RunRow};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("finality");
    for run in facts.runs.values() {
        if let Some(fire) = run.rows.first().filter(|fire| fire.value.is_scheduled()) {
            check_in_log(facts, fire, &mut report);
        }
    }
    let fires = fires(facts);
    let resumes = Resumes::new(facts);
    for (written, operation, acknowledged) in acknowledged_writes(facts) {
        let Some(fires) = fires.get(&written.id) else { continue };
        let after = fires.partition_point(|fire| fire.at <= acknowledged);
        match written.change {
            Change::Paused => {
                let released = resumes.earliest_resume(written, operation.invoked);
                // A task that finishes while paused may get a new version, which fires like a new task. The log check
                // covers a new version of a task that is still paused.
                let old = fires[after..].iter().find(|fire| fire.version <= written.version);
                if let Some(fire) = old.filter(|fire| fire.at < released) {
                    report_late_fire(&mut report, fire, written, "paused", acknowledged);
                }
            }
            Change::Deleted => {
                if let Some(fire) = fires.get(after) {
                    report_late_fire(&mut report, fire, written, "deleted", acknowledged);
                }
            }
            _ => {}
        }
        report.count_check();
    }
    check_versions(facts, &fires, &mut report);
    report.finish_if_any("fires or acknowledged writes")
}

/// Checks that a fire's task was active, and that the fire has the task's current version.
fn check_in_log(facts: &Facts, fire: &At<&RunRow>, report: &mut Report) {
    let run = fire.value.run;
    let index = fire.value.index;
    let version = fire.value.version;
    let task = fire.value.occurrence.task;
    let Some(fact) = facts.tasks.get(&task) else { return };
    // The same entry may create or update the task just before the fire.
    let version_now = fact.after(index).map_or(0, |row| row.version);
    let Some(before) = fact.before(index) else {
        return report.check(version <= version_now, fire.t, || {
            format!("run {run} was fired under version {version} of task {task}, which did not exist yet")
        });
    };
    let fits = if version == before.version {
        before.status == TaskStatus::Active
    } else {
        version > before.version && version <= version_now
    };
    report.check(fits, fire.t, || {
        format!(
            "entry {index} fired run {run} under version {version} of task {task}, which was {:?} at version {}",
            before.status, before.version
        )
    });
}

/// A scheduled fire, with a lower bound on its time.
struct Fire {
    /// The fire was not committed before this time.
    at: u64,
    run: RunId,
    version: u32,
}

/// Returns the scheduled fires of each task, in time order.
fn fires(facts: &Facts) -> BTreeMap<TaskId, Vec<Fire>> {
    let mut fires: BTreeMap<TaskId, Vec<Fire>> = BTreeMap::new();
    for (run, fact) in &facts.runs {
        let (task, fire) = match (fact.rows.first(), fact.final_view) {
            // A node applies this entry before it acknowledges a later one.
            (Some(fire), _) if fire.value.is_scheduled() => {
                (fire.value.occurrence.task, Fire { at: fire.t, run: *run, version: fire.value.version })
            }
            (None, Some(view)) if view.value.origin == OriginView::Schedule => (
                view.value.task_id,
                Fire { at: facts.earliest(view.value.fired_at), run: *run, version: view.value.version },
            ),
            _ => continue,
        };
        fires.entry(task).or_default().push(fire);
    }
    for fires in fires.values_mut() {
        fires.sort_by_key(|fire| fire.at);
    }
    fires
}

/// Returns each acknowledged task write, with its operation and the time of the acknowledgement.
fn acknowledged_writes<'f>(facts: &'f Facts) -> impl Iterator<Item = (&'f TaskWritten, &'f Operation<'f>, u64)> {
    facts.operations.iter().filter_map(|operation| match operation.acknowledged()? {
        (t, Outcome::Written { task }) => Some((task, operation, t)),
        _ => None,
    })
}

/// Resume requests by task name or id. Each has its send time, and the latest time at which it or an earlier one may
/// have taken effect.
struct Resumes<'f>(BTreeMap<&'f str, Vec<(u64, u64)>>);

impl<'f> Resumes<'f> {
    fn new(facts: &'f Facts) -> Self {
        let mut resumes: BTreeMap<&str, Vec<(u64, u64)>> = BTreeMap::new();
        for operation in facts.operations.iter().filter(|operation| operation.may_have_happened()) {
            if let Action::Resume { name, .. } = operation.action {
                let of_name = resumes.entry(name).or_default();
                let before = of_name.last().map_or(0, |(_, over_at)| *over_at);
                of_name.push((operation.invoked, operation.latest_effect().max(before)));
            }
        }
        Self(resumes)
    }

    /// Returns the earliest time at which a resume may have undone a pause sent at `paused`. That is before the pause
    /// if a resume was in flight then.
    fn earliest_resume(&self, written: &TaskWritten, paused: u64) -> u64 {
        let earliest = |name: &str| {
            let of_name = self.0.get(name)?;
            let over = of_name.partition_point(|(_, over_at)| *over_at < paused);
            of_name.get(over).map(|(invoked, _)| *invoked)
        };
        let by_id = written.id.to_string();
        [earliest(&written.name), earliest(&by_id)].into_iter().flatten().min().unwrap_or(u64::MAX)
    }
}

/// Checks that every fire has the latest acknowledged version or a later one.
fn check_versions(facts: &Facts, fires: &BTreeMap<TaskId, Vec<Fire>>, report: &mut Report) {
    let mut acknowledged: BTreeMap<TaskId, Vec<(u64, u32)>> = BTreeMap::new();
    for (written, _, t) in acknowledged_writes(facts) {
        acknowledged.entry(written.id).or_default().push((t, written.version));
    }
    for (task, mut versions) in acknowledged {
        versions.sort_unstable();
        let mut versions = versions.into_iter().peekable();
        let mut latest = 0;
        for fire in fires.get(&task).map_or(&[][..], Vec::as_slice) {
            while let Some((_, version)) = versions.next_if(|(t, _)| *t < fire.at) {
                latest = latest.max(version);
            }
            report.check(fire.version >= latest, fire.at, || {
                let Fire { run, version, .. } = fire;
                format!(
                    "run {run} fired under version {version} of task {task} after version {latest} was acknowledged"
                )
            });
        }
    }
}

fn report_late_fire(report: &mut Report, fire: &Fire, written: &TaskWritten, state: &str, acknowledged: u64) {
    let ms = (fire.at - acknowledged) / 1000;
    let run = fire.run;
    let task = written.id;
    report.violated(fire.at, format!("run {run} fired {ms} ms after task {task} was acknowledged as {state}"));
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{Action, Outcome};
    use campanile_model::TaskStatus;
    use campanile_model::api::Change;

    const NAME: &str = "finality";

    fn active() -> Script {
        Script::new().task(3, 1, 0)
    }

    fn pause() -> Action {
        Action::Pause { name: "a".into(), if_version: None }
    }

    fn resume() -> Action {
        Action::Resume { name: "a".into(), if_version: None }
    }

    #[test]
    fn only_active_tasks_fire_under_their_current_version() {
        accepts(NAME, active().row(&fired(5, 10)).task(5, 1, 10));
        accepts(NAME, active().row(&fired(5, 10)).task_is(5, 1, TaskStatus::Paused));
        for status in [TaskStatus::Paused, TaskStatus::Deleted, TaskStatus::Finished] {
            refuses(NAME, active().task_is(4, 1, status).row(&fired(5, 10)));
            permits(NAME, active().task_is(4, 1, status).row(&triggered(5)));
        }
        refuses(NAME, active().task(4, 2, 0).row(&fired(5, 10)));
        let second = changed(&fired(5, 10), |row| row.version = 2);
        accepts(NAME, active().task(5, 2, 0).row(&second));
        refuses(NAME, active().task(6, 2, 0).row(&second));
        accepts(NAME, Script::new().task(5, 1, 10).row(&fired(5, 10)));
        refuses(NAME, Script::new().task(6, 1, 10).row(&fired(5, 10)));
    }

    #[test]
    fn nothing_fires_after_an_acknowledged_pause() {
        let paused = || Script::new().at(9_000).invoke(1, pause()).at(9_500).wrote(1, Change::Paused, 1);
        refuses(NAME, paused().at(10_000).row(&fired(5, 10)));
        refuses(NAME, paused().real().final_run(&fired(5, 10)));
        permits(NAME, paused().at(10_000).row(&triggered(5)));
        accepts(NAME, Script::new().at(10_000).row(&fired(5, 10)).invoke(1, pause()).wrote(1, Change::Paused, 1));
        accepts(NAME, paused().at(9_900).invoke(2, resume()).at(10_000).row(&fired(5, 10)));
        // A resume that completed before the pause is no excuse; an unanswered one is.
        let resumed_first = || Script::new().at(8_000).invoke(2, resume()).at(8_500).wrote(2, Change::Resumed, 1);
        let then_paused = |script: Script| script.at(9_000).invoke(1, pause()).at(9_500).wrote(1, Change::Paused, 1);
        refuses(NAME, then_paused(resumed_first()).at(10_000).row(&fired(5, 10)));
        let lost = Script::new().at(8_000).invoke(2, resume()).returned(2, Outcome::Unknown { reason: "lost".into() });
        accepts(NAME, then_paused(lost).at(10_000).row(&fired(5, 10)));
    }

    #[test]
    fn nothing_fires_after_an_acknowledged_delete() {
        let delete = Action::Delete { name: "a".into(), cancel_runs: false, if_version: None };
        let deleted = || Script::new().invoke(1, delete.clone()).at(9_500).wrote(1, Change::Deleted, 1);
        refuses(NAME, deleted().invoke(2, resume()).at(10_000).row(&fired(5, 10)));
        accepts(
            NAME,
            Script::new().at(10_000).row(&fired(5, 10)).invoke(1, delete.clone()).wrote(1, Change::Deleted, 1),
        );
    }

    #[test]
    fn nothing_fires_under_a_version_that_was_replaced() {
        let updated = || Script::new().invoke(1, put()).at(9_500).wrote(1, Change::Updated, 2);
        refuses(NAME, updated().at(10_000).row(&fired(5, 10)));
        accepts(NAME, updated().at(10_000).row(&changed(&fired(5, 10), |row| row.version = 2)));
        accepts(NAME, Script::new().at(10_000).row(&fired(5, 10)).invoke(1, put()).wrote(1, Change::Updated, 2));
    }
}
