//! Postconditions of task rows and definitions. A version matches what was put, a child task matches its parent, and a
//! fire advances the task to its next occurrence.

use std::collections::BTreeMap;

use campanile_model::{
    AbsentWorkers, Command, Decision, FireItem, Millis, Part, Reply, TaskChange, TaskId, TaskSpec, TaskState,
    TaskStatus,
};
use campanile_store::schema;

use super::Step;
use super::stored::{DELETIONS, RowView};

pub(super) fn check(step: &Step) {
    let mut latest = BTreeMap::<TaskId, &TaskState>::new();
    let mut moved = 0;
    for task in &step.written.tasks {
        let before = latest.insert(task.id, task).or_else(|| step.before.tasks.get(&task.id));
        if before.is_none_or(|before| before.version != task.version) {
            check_new_version(step, before, task);
        }
        let Some(before) = before else { continue };
        let fixed = |task: &'_ TaskState| (task.namespace.clone(), task.name.clone(), task.created_at, task.spread);
        let is_monotonic = task.decided_until >= before.decided_until && task.triggers >= before.triggers;
        step.require(fixed(before) == fixed(task) && is_monotonic, || {
            format!("a fixed field changed or a counter went back, from {before:?} to {task:?}")
        });
        check_results(step, before, task);
        moved += u32::from(before.next != task.next);
    }
    for ((task, version), spec) in &step.written.specs {
        // The retry of a part gives it a later version, from the definition that its parent's task has then.
        if let Some(part) = spec.part.filter(|_| *version == 1 && !step.before.specs.contains_key(&(*task, 1))) {
            check_child_spec(step, part, spec);
        }
    }
    check_nothing_due(step);
    check_deletion(step);
    if let (Command::Fire { lines } | Command::RearmTasks { items: lines, .. }, Reply::Lines { done }) =
        (step.command, step.reply)
    {
        step.require(*done == moved, || format!("the reply counts {done} items, but {moved} took effect"));
        lines.iter().for_each(|item| check_fire(step, item));
    }
}

/// Checks that a task's last result changes only to that of a run which the command has ended.
fn check_results(step: &Step, before: &TaskState, task: &TaskState) {
    let last = task.history.results.last;
    let Some((run, state, at)) = last.filter(|_| last != before.history.results.last) else { return };
    let unfired = step.written.ended.iter().find(|ended| ended.id == run && ended.is_unfired());
    let has_ended =
        step.written.runs.get(&run).and_then(|rows| rows.last()).or(unfired).is_some_and(|run| run.state == state);
    step.require(has_ended && state.is_finished() && at == step.time, || {
        format!("the last result of task {} is {last:?}, but the command did not end that run so", task.id)
    });
}

/// Checks that a deletion which cancels runs leaves none behind, unless it is recorded and goes on.
fn check_deletion(step: &Step) {
    let is_recorded = |rows: RowView<'_>, task| rows.bytes(DELETIONS, &schema::task_key(task)).is_some();
    let task = match (step.command, step.reply) {
        (Command::DeleteTask(delete), Reply::Task(reply)) if delete.cancel_runs => reply.id,
        (&Command::ContinueDeletion { task }, _) if is_recorded(step.old_rows(), task) => task,
        _ => return,
    };
    let mut runs = step.before.runs.keys().filter_map(|id| step.run(*id));
    let left = runs
        .find(|run| run.task == task && run.owned_step().is_none() && !run.state.is_finished() && !run.is_stopping());
    step.require(left.is_none() || is_recorded(step.new_rows(), task), || {
        format!("the deletion of task {task} has ended, but left {left:?}")
    });
}

/// Checks that no change of a task overtakes a due occurrence.
fn check_nothing_due(step: &Step) {
    use Command::{DeleteTask, PauseTask, PutTask, ResumeTask};
    let (PutTask(_) | PauseTask(_) | ResumeTask(_) | DeleteTask(_), Reply::Task(reply)) = (step.command, step.reply)
    else {
        return;
    };
    if let Some(before) = step.before.tasks.get(&reply.id).filter(|_| reply.change != TaskChange::Unchanged) {
        step.require_all([(
            "due occurrences are decided first",
            before.is_held(step.level) || before.next.is_none_or(|next| next.due_at > step.time),
        )]);
    }
}

fn check_new_version(step: &Step, before: Option<&TaskState>, task: &TaskState) {
    let is_next = task.version == before.map_or(0, |before| before.version) + 1;
    let is_fresh = (task.version_at, task.failures) == (step.time, 0);
    let matches_spec = step.spec(task.id, task.version).is_some_and(|spec| {
        let policies =
            (task.remaining, task.overlap, task.pause_on_failure, task.retention, task.on_finish, task.grace);
        let grace = spec.catch_up.grace;
        // `task_ends` judges when a version keeps the count.
        let is_kept = before.is_some() && task.remaining < spec.remaining;
        let remaining = if is_kept && task.remaining.is_some() { task.remaining } else { spec.remaining };
        policies == (remaining, spec.overlap, spec.pause_on_failure, spec.retention, spec.on_finish, grace)
    });
    step.require(is_next && is_fresh && matches_spec, || {
        format!("the new version does not match the definition that was put: {task:?}")
    });
}

/// Checks that a child task of a fan-out inherits its parent's policies.
fn check_child_spec(step: &Step, part: Part, spec: &TaskSpec) {
    let Some(run) = step.run(part.of) else { return };
    let Some(parent) = step.spec(run.task, run.version) else { return };
    let inherited =
        TaskSpec { priority: run.flow.as_deref().map_or(parent.priority, |it| it.flow.priority), ..parent.clone() };
    let policies = |spec: &'_ TaskSpec| {
        let keys = (spec.concurrency.clone(), spec.rate_limit.clone());
        // Priorities do not reorder an ordered key.
        let priority = spec.concurrency.as_ref().is_none_or(|it| !it.is_ordered()).then_some(spec.priority);
        (spec.target.clone(), priority, spec.timeout, spec.retry, spec.delivery, keys)
    };
    // A child task for a specific worker gets a deadline if the parent has none.
    let gets_deadline = spec.for_worker.is_some() && parent.deadline.is_none();
    // Unless the broadcast waits, the part of an absent worker is missed at once.
    let is_missed = parent.absent_workers != AbsentWorkers::Wait && spec.start_by == Some(Millis(0));
    let start_by = if is_missed { spec.start_by } else { parent.start_by };
    let deadlines_match = match gets_deadline {
        true => spec.deadline.is_some() && start_by.is_none_or(|start_by| spec.start_by == Some(start_by)),
        false => (spec.start_by, spec.deadline) == (start_by, parent.deadline),
    };
    let trace = run.flow.as_ref().and_then(|flow| flow.flow.trace.as_ref());
    step.require_of_run(
        run,
        [
            ("child tasks have the parent's policies", policies(spec) == policies(&inherited)),
            ("child tasks have the parent's `start_by` and deadline", deadlines_match),
            ("child tasks have the parent's payload", run.own_payload || spec.payload == parent.payload),
            (
                "child tasks have the parent's trace",
                spec.carried.as_ref().and_then(|context| context.trace.as_ref()) == trace,
            ),
            ("child tasks have the total of the fan-out", run.shards().is_some_and(|(total, _)| total == part.total)),
            (
                "exactly the child tasks of a broadcast are assigned to a worker",
                spec.for_worker.is_some() == parent.broadcast.is_some(),
            ),
        ],
    );
}

/// Checks that a fire takes effect if it matches the task's current state.
fn check_fire(step: &Step, item: &FireItem) {
    let Some(before) = step.before.tasks.get(&item.task) else { return };
    let is_due = before.next.is_some_and(|next| next.scheduled_at == item.scheduled_at && next.due_at <= step.time);
    let is_current = step.before.has_calendars(&before.namespace, item.calendars);
    if is_due
        && is_current
        && (before.status, before.version, item.decision) == (TaskStatus::Active, item.version, Decision::Fire)
    {
        let is_decided = step.task(item.task).is_some_and(|task| task.decided_until >= item.scheduled_at);
        step.require(is_decided, || format!("{item:?} had no effect"));
    }
}
