//! Postconditions of retention. Ledger entries with their runs, dead letters and tasks are removed when they are due,
//! and no earlier.

use campanile_model::{
    Command, DELETED_KEPT, FINISHED_KEPT, HTTP_QUEUE, Json, LedgerRow, OnFinish, Origin, Part, Reply, Run, RunId,
    RunSource, RunState, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, WorkState, WorkflowAction, limits,
};
use campanile_seam::knob;
use campanile_seam::sim::Hint;
use campanile_store::RunBlob;
use campanile_store::schema::{self, LEDGER, NAMES, Subspace};

use super::Step;
use super::stored::{JOURNALS, RowView, key_of, prefix_of};

/// While a ledger exceeds its task's retention, the leader is notified again after this many entries.
const TRIM_NOTICE_EVERY: u32 = 64;

pub(super) fn check(step: &Step) {
    check_dead_letters(step);
    match step.command {
        Command::CompactLedger { task, entries, before } => {
            let done = step.before.tasks.get(task).map_or(0, |task| check_compaction(step, task, entries, *before));
            step.require_all([("the reply counts the removed ledger entries", step.reply_counts(done))]);
        }
        Command::ExpireTask { task, max_lines } => check_expiry(step, *task, *max_lines),
        _ => {
            let keeps = step.written.removed_tasks.is_empty() && step.written.stored.removed(LEDGER, &[]).is_empty();
            step.require_all([("no task or ledger entry is removed", keeps)]);
        }
    }
    for (before, task) in
        step.written.tasks.iter().filter_map(|written| step.before.tasks.get(&written.id).zip(step.task(written.id)))
    {
        check_gc_effects(step, before, task);
    }
}

/// Checks that effects announce a ledger that has outgrown its retention, and a task that is due for removal.
fn check_gc_effects(step: &Step, before: &TaskState, task: &TaskState) {
    let effects = &step.written.effects;
    if before.version == task.version {
        let retained = task.retention.runs.min(knob!(LedgerEntries, limits::LEDGER_LINES));
        let mut excess = (before.lines..task.lines).filter_map(|entries| entries.checked_sub(retained));
        let is_due = excess.any(|entries| entries.is_multiple_of(knob!(TrimEvery, TRIM_NOTICE_EVERY)));
        let is_announced = effects.contains(&Hint::TrimDue(task.id));
        // A trim is also requested when the steps of a workflow run are gone.
        let is_workflow = task.flow.as_ref().is_some_and(|flow| flow.is_workflow);
        // So it is when a run ends or stops being a dead letter, because retention then applies to it.
        let has_freed_run = step.written.runs.values().flatten().any(|run| run.state.is_finished())
            || !step.written.stored.removed(NAMES, &prefix_of(Subspace::DeadLetter)).is_empty()
            || !step.written.stored.removed(LEDGER, &[]).is_empty()
            || !step.written.stored.removed(JOURNALS, &[]).is_empty()
            || step.new_runs().any(|run| run.retry_of.is_some());
        let may_announce = is_workflow || has_freed_run;
        step.require(is_announced == is_due || (is_announced && may_announce), || {
            format!(
                "task {} retains {retained} of {} ledger entries; trim announced: {is_announced}",
                task.id, task.lines
            )
        });
    }
    let is_removable = |task: &TaskState| {
        removable_at(task).is_some() && (task.one_shot || task.status == TaskStatus::Deleted || task.live.is_empty())
    };
    if is_removable(task) && (before.status != task.status || !is_removable(before)) {
        let is_armed = effects.contains(&Hint::ExpiryArmed(task.id, next_expiry_check(step, task)));
        step.require(is_armed, || format!("no timer is armed to remove {task:?}"));
    }
}

/// Returns the time from which a task is removed if none of its runs is still needed.
fn removable_at(task: &TaskState) -> Option<Timestamp> {
    let ended = match task.status {
        TaskStatus::Deleted => return Some(Timestamp::MIN),
        TaskStatus::Finished if task.one_shot => Timestamp::MIN,
        TaskStatus::Finished if task.on_finish == OnFinish::Delete => task.last_ended,
        _ => return None,
    };
    Some(ended.max(task.version_at).max(task.decided_until).saturating_add(knob!(FinishedKept, FINISHED_KEPT)))
}

fn next_expiry_check(step: &Step, task: &TaskState) -> Timestamp {
    let is_deleted = task.status == TaskStatus::Deleted;
    step.time.saturating_add(if is_deleted {
        knob!(DeletedKept, DELETED_KEPT)
    } else {
        knob!(FinishedKept, FINISHED_KEPT)
    })
}

fn check_expiry(step: &Step, id: TaskId, max_lines: u32) {
    let is_armed = |at| step.written.effects.contains(&Hint::ExpiryArmed(id, at));
    let due = step.before.tasks.get(&id).and_then(|task| Some((task, removable_at(task)?)));
    let Some((task, _)) = due.filter(|(_, at)| *at <= step.time) else {
        let waits = step.written.is_audit_only() && due.is_none_or(|(_, at)| is_armed(at));
        return step
            .require_all([("the task remains until it is due for removal, with a timer armed for then", waits)]);
    };
    let is_deployed = step.spec(id, task.version).is_some_and(TaskSpec::is_deployed);
    if is_deployed && task.one_shot && !task.name.is_empty() && task.status != TaskStatus::Deleted {
        return step.require_all([("a one-time task that a deploy maintains remains", step.written.is_audit_only())]);
    }
    if step.before.delayed.keys().any(|job| step.before.task_of_job.get(job) == Some(&id)) {
        let is_checked_again =
            step.written.effects.iter().any(|it| matches!(it, Hint::ExpiryArmed(of, _) if *of == id));
        let remains = step.written.removed_tasks.is_empty() && is_checked_again;
        return step.require_all([("a task with a delayed job remains, and is checked again later", remains)]);
    }
    let done = check_trim(step, task, Timestamp::from_millis(i64::MAX), max_lines);
    let has_entries = !step.new_rows().keys(LEDGER, &schema::task_key(id)).is_empty();
    let is_needed = has_entries || task.one_shot_run.is_some_and(|(_, run)| is_needed(step, task, run));
    let holds = match (step.written.removed_tasks == [id], is_needed) {
        (false, true) if has_entries && done == max_lines as usize => step.reply_counts(done),
        (false, true) => is_armed(next_expiry_check(step, task)),
        (false, false) if task.one_shot_run.is_some_and(|(_, run)| may_be_kept(step, run)) => {
            is_armed(next_expiry_check(step, task))
        }
        (is_removed, is_needed) => is_removed && !is_needed,
    };
    step.require_all([("the task is removed if nothing of it is needed, and otherwise checked again later", holds)]);
}

/// Returns whether a run was live, still had successors to start, or was retained as a dead letter.
fn is_needed(step: &Step, task: &TaskState, run: RunId) -> bool {
    step.old_rows().ended_run(run).is_none_or(|run| run.is_on_end_due() || is_retained_dead_letter(step, task, &run))
}

fn is_retained_dead_letter(step: &Step, task: &TaskState, run: &Run) -> bool {
    let retention = step.old_rows().queue(&task.namespace, queue_of(run)).and_then(|row| row.settings.retention);
    let retention = retention.unwrap_or(knob!(DeadLetterAge, limits::DEAD_LETTER_AGE));
    let is_young = run.finished_at.is_some_and(|ended| step.time.since(ended) < retention);
    let has_namespace = step.old_rows().namespace(&task.namespace).is_some_and(|row| row.created_at <= task.created_at);
    let is_discarded = task.status == TaskStatus::Deleted && !(task.details.keeps_failures && has_namespace);
    is_young && !is_discarded && is_dead_letter(step.old_rows(), &task.namespace, run)
}

/// Returns whether a run may have to stay: until its steps are removed, as failed work, or for the retry of a run above
/// it. The rows that decide this are not tracked here.
fn may_be_kept(step: &Step, run: RunId) -> bool {
    let is_failed_parent = |run: &Run| run.is_parent() && has_failed(run);
    let has_journal = |run: &Run| {
        let of_caller =
            run.details.called_by.as_ref().filter(|_| run.state != RunState::Succeeded).map(|link| link.journal);
        of_caller
            .into_iter()
            .chain(run.details.journal.map(|link| link.id))
            .any(|id| step.old_rows().journal(id).is_some())
    };
    let has_ids_for_retry = |run: &Run| {
        let has_parent = |part: Part| step.run(part.of).is_some() || step.old_rows().ended_run(part.of).is_some();
        let is_held = run.part().is_some_and(has_parent) || (run.shards().is_some() && run.for_step().is_some());
        is_held && run.state != RunState::Succeeded
    };
    let may_stay =
        |run: Run| run.is_workflow() || is_failed_parent(&run) || has_journal(&run) || has_ids_for_retry(&run);
    step.old_rows().ended_run(run).is_some_and(may_stay)
}

/// Returns whether a run has ended so that a person must deal with it.
fn has_failed(run: &Run) -> bool {
    let is_made_up_for = run.origin == Origin::Schedule && run.details.is_counted;
    matches!(run.state, RunState::Failed | RunState::TimedOut) || (run.state == RunState::Missed && !is_made_up_for)
}

fn ends_before(key: &[u8], row: &LedgerRow, before: Timestamp) -> bool {
    match row {
        LedgerRow::Range { last, .. } => *last < before,
        _ => schema::parse_ledger_key(key).is_some_and(|entry| entry.scheduled_at < before),
    }
}

/// Checks that a compaction removes those of the named entries that are not needed. Returns how many it removed.
fn check_compaction(step: &Step, task: &TaskState, entries: &[(Timestamp, Origin)], before: Timestamp) -> usize {
    let removed = step.written.stored.removed(LEDGER, &[]);
    let mut expected = Vec::new();
    let is_named = |key: &[u8]| {
        schema::parse_ledger_key(key).is_some_and(|entry| entries.contains(&(entry.scheduled_at, entry.origin)))
    };
    let rows = step.old_rows().rows::<LedgerRow>(LEDGER, &schema::task_key(task.id)).into_iter();
    for (key, row) in rows.filter(|(key, _)| is_named(key)).take_while(|(key, row)| ends_before(key, row, before)) {
        let stays = |run| is_needed(step, task, run) || (may_be_kept(step, run) && !removed.contains(&key));
        if !row.run().is_some_and(stays) {
            expected.push(key);
        }
    }
    step.require_all([("exactly the named entries that are not needed are removed", removed == expected)]);
    removed.iter().for_each(|key| check_beyond_retention(step, task, key));
    removed.len()
}

/// Checks that a removed run leaves its task `runs` others, and is no younger than `age`. The leader may have chosen
/// it under an earlier version, and the bound on a ledger's length comes before both.
fn check_beyond_retention(step: &Step, task: &TaskState, key: &[u8]) {
    let rows = step.old_rows().rows::<LedgerRow>(LEDGER, &schema::task_key(task.id));
    let has_run = rows.iter().any(|(other, row)| *other == key && row.run().is_some());
    let max_entries = knob!(LedgerEntries, limits::LEDGER_LINES);
    let is_bounded = max_entries < limits::LEDGER_LINES;
    let Some(entry) = schema::parse_ledger_key(key).filter(|_| has_run && !is_bounded) else { return };
    let left = step.new_rows().rows::<LedgerRow>(LEDGER, &schema::task_key(task.id));
    let other_runs = left.iter().filter(|(_, row)| row.run().is_some()).count();
    let mut versions = step.before.specs.range((task.id, 0)..=(task.id, u32::MAX)).map(|(_, spec)| spec.retention);
    let age = step.time.since(entry.scheduled_at);
    step.require(versions.any(|kept| other_runs >= kept.runs as usize && age >= kept.age), || {
        format!("the run of {entry:?} was removed after {age}, with {other_runs} other runs, from {task:?}")
    });
}

/// Checks that a trim removes the oldest ledger entries that end before `before` and are not needed. Returns how many
/// it removed.
fn check_trim(step: &Step, task: &TaskState, before: Timestamp, max_lines: u32) -> usize {
    let entries = step.old_rows().rows::<LedgerRow>(LEDGER, &schema::task_key(task.id));
    let is_old = |(key, row): &(&[u8], LedgerRow)| ends_before(key, row, before);
    let runs = || entries.iter().filter_map(|(_, row)| step.old_rows().ended_run(row.run()?));
    let removed = step.written.stored.removed(LEDGER, &[]);
    let is_removable =
        |(_, (_, row)): &(usize, &(&[u8], LedgerRow))| row.run().is_none_or(|run| !is_needed(step, task, run));
    let removable: Vec<_> = entries.iter().take_while(|entry| is_old(entry)).enumerate().filter(is_removable).collect();
    if runs().any(|run| may_be_kept(step, run.id)) {
        let are_removable = removed.iter().all(|removed| removable.iter().any(|(_, (key, _))| key == removed));
        step.require_all([("only unneeded ledger entries are removed", are_removable)]);
        return removed.len();
    }
    // Entries of needed runs use up the scan limit, and may hide later entries.
    let scanned = removable.iter().filter(|(index, _)| *index < max_lines as usize + task.live.len()).count();
    let are_oldest = removable.iter().take(removed.len()).map(|(_, (key, _))| *key).eq(removed.iter().copied());
    let count_matches = (scanned.min(max_lines as usize)..=max_lines as usize).contains(&removed.len());
    step.require_all([("the oldest unneeded ledger entries are removed", are_oldest && count_matches)]);
    removed.len()
}

fn queue_of(run: &Run) -> &str {
    run.work.as_ref().map_or(HTTP_QUEUE, |work| &work.route.queue)
}

/// Returns whether a run has failed, and is neither a parent nor work of a workflow or a function.
fn has_failed_by_itself(run: &Run) -> bool {
    has_failed(run) && !run.is_parent() && run.owned_step().is_none() && run.details.called_by.is_none()
}

pub(super) fn is_dead_letter(state: RowView, namespace: &str, run: &Run) -> bool {
    state.bytes(NAMES, &schema::dead_letter_key(&key_of(Subspace::Queue, namespace, queue_of(run)), run.id)).is_some()
}

/// Checks that a permanently failed run is a dead letter until it is replayed, purged or removed.
fn check_dead_letters(step: &Step) {
    let old_rows = step.old_rows();
    let new_rows = step.new_rows();
    let namespace = |run: &Run| step.task(run.task).map_or("", |task| &task.namespace);
    let ended = step.written.runs.values().filter_map(|rows| rows.last()).filter(|run| run.state.is_finished());
    let never_fired = step.written.ended.iter().filter(|run| old_rows.ended_run(run.id).is_none());
    let ended: Vec<&Run> = ended.chain(never_fired).collect();
    // Only a failure evicts, and the default bounds are out of a simulation's reach.
    let may_evict = |name: &str| {
        let has_quota = old_rows.namespace(name).is_some_and(|row| row.quota().dead_letters.is_some());
        has_quota && ended.iter().any(|run| namespace(run) == name && (has_failed(run) || run.retry_of.is_some()))
    };
    for run in &ended {
        let has_failed = has_failed_by_itself(run);
        let is_listed = is_dead_letter(new_rows, namespace(run), run);
        step.require_of_run(
            run,
            [
                (
                    "the run is a dead letter exactly when it failed permanently",
                    is_listed == has_failed || (has_failed && ended.len() > 1 && may_evict(namespace(run))),
                ),
                ("the checkpoint is removed", new_rows.run_blob(run.id, RunBlob::Checkpoint).is_none()),
            ],
        );
    }
    let mut resolved: Vec<RunId> = Vec::new();
    if let Command::ForgetDead { namespace: purged_namespace, runs } = step.command {
        let own =
            runs.iter().filter_map(|run| old_rows.ended_run(*run)).filter(|run| namespace(run) == purged_namespace);
        let failed = own.filter(has_failed_by_itself);
        resolved = failed.map(|run| run.id).collect();
        step.require_all([("the reply counts the permanently failed runs", step.reply_counts(resolved.len()))]);
    } else if let Reply::Run(reply) = step.reply
        && let Some(new) = step.new_runs().find(|run| run.id == reply.run)
        && let Some(old) = new.retry_of.and_then(|run| old_rows.ended_run(run))
    {
        let was_dead_letter = is_dead_letter(old_rows, namespace(&old), &old);
        let was_cancelled = old.state == RunState::Cancelled || old.is_parent();
        let is_replayed =
            matches!(step.command, Command::StartRun(start) if matches!(start.what, RunSource::Letter(_)));
        let links_to_retry =
            new_rows.has_run_blob(old.id, RunBlob::Replay, &Json::from_value(&new.id.to_string().into()));
        step.require_all([
            ("only a dead letter or a cancelled run is replayed", was_dead_letter || was_cancelled || !is_replayed),
            ("the dead letter names the run that retries it", links_to_retry || !was_dead_letter),
        ]);
        resolved.push(old.id);
    }
    if matches!(step.command, Command::Workflow(command) if matches!(&command.action, WorkflowAction::Settle(it) if it.made))
        || matches!(step.command, Command::Complete(complete) if complete.lines.iter().any(|item| item.outlasts))
    {
        let made = step.written.ended.iter().filter(|run| run.details.work_state == Some(WorkState::Made));
        resolved.extend(made.map(|run| run.id));
    }
    resolved.extend(step.written.ended.iter().filter(|run| run.is_erased()).map(|run| run.id));
    // The retry of a workflow's step, or of a retry that never began, resolves a dead letter too.
    resolved.extend(
        step.written
            .ended
            .iter()
            .filter(|run| step.new_runs().any(|new| Some(new.id) == run.details.retried_as))
            // A retry that ends at once, without having begun, gives the dead letter back.
            .filter(|run| new_rows.ended_run(run.id).is_none_or(|stored| stored.details.retried_as.is_some()))
            .map(|run| run.id),
    );
    let removed = step.written.stored.removed(NAMES, &prefix_of(Subspace::DeadLetter));
    let is_evicted_or_expired = |run: Run| may_evict(namespace(&run)) || new_rows.has_lost_journal(&run);
    // The retry of a fan-out resolves the earlier parts as it creates its own.
    let is_part_of_retried = |run: RunId| {
        let is_retried_fan_out = |run: &Run| run.retry_of.is_some() && run.shards().is_some();
        old_rows.ended_run(run).is_some_and(|run| run.part().is_some())
            && step.written.runs.values().flatten().any(is_retried_fan_out)
    };
    let had_cause = |run: RunId| {
        resolved.contains(&run) || is_part_of_retried(run) || new_rows.ended_run(run).is_none_or(is_evicted_or_expired)
    };
    let is_unlisted = |run: Run| !is_dead_letter(new_rows, namespace(&run), &run);
    let holds = removed.into_iter().filter_map(schema::parse_dead_letter_key).all(had_cause)
        && resolved.iter().filter_map(|run| old_rows.ended_run(*run)).all(is_unlisted);
    step.require_all([("exactly the resolved, evicted or removed runs stop being dead letters", holds)]);
}
