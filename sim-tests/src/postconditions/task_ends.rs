//! Postconditions of what a task counts: its remaining fires, and its failures in a row. It finishes and pauses by them.

use campanile_model::{Command, Origin, Run, RunState, TaskState, TaskStatus};

use super::Step;

pub(super) fn check(step: &Step) {
    for written in &step.written.tasks {
        let Some((before, task)) = step.before.tasks.get(&written.id).zip(step.task(written.id)) else { continue };
        if before.version == task.version {
            check_remaining(step, before, task);
            check_failures(step, before, task);
        } else {
            check_update(step, before, task);
        }
    }
}

fn check_remaining(step: &Step, before: &TaskState, task: &TaskState) {
    let is_fire = |run: &&Run| run.task == task.id && run.origin == Origin::Schedule && run.owned_step().is_none();
    let fires = step.new_runs().filter(is_fire).count() as u32;
    let is_finished = task.status == TaskStatus::Finished;
    let has_triggers = step.spec(task.id, task.version).is_some_and(|spec| !spec.triggers.is_empty());
    let goes_on = task.next.is_some() || has_triggers;
    step.require_all([
        (
            "`remaining` falls by one for each scheduled fire",
            task.remaining == before.remaining.map(|left| left.wrapping_sub(fires)),
        ),
        ("a task without a fire left has no next occurrence", task.remaining != Some(0) || task.next.is_none()),
        ("a finished task has no next occurrence", !is_finished || task.next.is_none()),
        ("a task finishes with its last fire", fires == 0 || goes_on || task.status != TaskStatus::Active),
    ]);
}

fn check_failures(step: &Step, before: &TaskState, task: &TaskState) {
    let ended = step.written.runs.values().filter_map(|rows| rows.last()).filter(|run| run.state.is_finished());
    let counts = |run: &&Run| {
        run.task == task.id && run.version == task.version && run.owned_step().is_none() && !run.is_backfill()
    };
    let ended: Vec<&Run> = ended.filter(counts).collect();
    let is_gone = ended.iter().any(|run| run.attempts.last().is_some_and(|last| last.status == Some(410)));
    // Only a task with a limit needs the count. A 410 for a part pauses the task that it belongs to.
    if task.pause_on_failure.is_none() && ended.is_empty()
        || step.written.runs.values().flatten().any(|run| run.part().is_some())
    {
        return;
    }
    let failures = match (step.command, ended.as_slice()) {
        (Command::ResumeTask(_) | Command::ResumeSkipping(_) | Command::PauseTask(_), _) | (_, [_, _, ..]) => return,
        (_, [run]) if run.state == RunState::Succeeded => 0,
        (_, [run]) if matches!(run.state, RunState::Failed | RunState::TimedOut) => before.failures + 1,
        _ => before.failures,
    };
    let must_pause = !ended.is_empty() && (is_gone || task.pause_on_failure.is_some_and(|limit| failures >= limit));
    let may_pause =
        before.status == TaskStatus::Active && matches!(task.status, TaskStatus::Active | TaskStatus::Paused);
    step.require(task.failures == failures || task.pause_on_failure.is_none(), || {
        format!("{failures} runs in a row have failed, but the task is {task:?}")
    });
    step.require(!may_pause || (task.status == TaskStatus::Paused) == must_pause, || {
        format!("the task must pause exactly at its limit on failures or on a 410, but is {task:?}")
    });
}

fn check_update(step: &Step, before: &TaskState, task: &TaskState) {
    let Some((old, new)) = step.spec(task.id, before.version).zip(step.spec(task.id, task.version)) else { return };
    let fired = old.remaining.zip(before.remaining).map_or(0, |(all, left)| all - left + before.details.excess_fires);
    let expected = new.remaining.map(|all| all.saturating_sub(fired));
    let excess = new.remaining.map_or(0, |all| fired.saturating_sub(all));
    let is_counted = task.remaining == expected && task.details.excess_fires == excess;
    step.require_all([("fires count from the version that first set `remaining`", is_counted)]);
}
