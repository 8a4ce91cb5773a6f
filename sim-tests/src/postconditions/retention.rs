//! What has ended stays until it is its turn to go, and goes then: ledger lines with their runs, dead letters, tasks.

use campanile_model::{
    Command, DELETED_KEPT, FINISHED_KEPT, HTTP_QUEUE, Json, LedgerRow, OnFinish, Reply, Run, RunId, RunState, Started,
    TaskId, TaskState, TaskStatus, Timestamp, limits,
};
use campanile_seam::bound;
use campanile_seam::sim::Hint;
use campanile_store::Left;
use campanile_store::keys::{self, Beside, LEDGER, NAMES};

use super::Step;
use super::stored::{State, all_of, key_of};

/// Of a ledger that is longer than its task wants, the leader is reminded after so many lines again.
const REMINDED_EVERY: u32 = 64;

pub(super) fn judge(step: &Step) {
    letters(step);
    match step.command {
        Command::TrimLedger { task, before, max_lines } => {
            let done = step.before.tasks.get(task).map_or(0, |task| folded(step, task, *before, *max_lines));
            step.hold_all([("it counts the lines that have gone", step.counts(done))]);
        }
        Command::ExpireTask { task, max_lines } => expired(step, *task, *max_lines),
        _ => {
            let keeps = step.written.gone.is_empty() && step.written.stored.removed(LEDGER, &[]).is_empty();
            step.hold_all([("no task goes, and no line of a ledger", keeps)]);
        }
    }
    for (before, task) in step.written.tasks.iter().filter_map(|it| step.before.tasks.get(&it.id).zip(step.task(it.id)))
    {
        reminds(step, before, task);
    }
}

/// The leader hears of a ledger that grows beyond what is kept, and of a task that is to go.
fn reminds(step: &Step, before: &TaskState, task: &TaskState) {
    let hints = &step.written.hints;
    if before.version == task.version {
        let kept = task.retention.runs.min(bound!(LedgerLines, limits::LEDGER_LINES));
        let mut beyond = (before.lines..task.lines).filter_map(|lines| lines.checked_sub(kept));
        let is_due = beyond.any(|lines| lines.is_multiple_of(bound!(TrimEvery, REMINDED_EVERY)));
        let is_told = hints.contains(&Hint::TrimDue(task.id));
        step.hold(is_told == is_due, || {
            format!("task {} keeps {kept} of {} lines; told: {is_told}", task.id, task.lines)
        });
    }
    let may_go = |task: &TaskState| {
        goes_at(task).is_some() && (task.one_shot || task.status == TaskStatus::Deleted || task.live.is_empty())
    };
    if may_go(task) && (before.status != task.status || !may_go(before)) {
        let is_armed = hints.contains(&Hint::ExpiryArmed(task.id, looked_at_again(step, task)));
        step.hold(is_armed, || format!("no timer takes {task:?} away"));
    }
}

/// From when on a task goes if nothing of it is needed any more.
fn goes_at(task: &TaskState) -> Option<Timestamp> {
    let ended = match task.status {
        TaskStatus::Deleted => return Some(Timestamp::MIN),
        TaskStatus::Finished if task.one_shot => Timestamp::MIN,
        TaskStatus::Finished if task.on_finish == OnFinish::Delete => task.last_ended,
        _ => return None,
    };
    Some(ended.max(task.version_at).max(task.decided_until).saturating_add(bound!(FinishedKept, FINISHED_KEPT)))
}

fn looked_at_again(step: &Step, task: &TaskState) -> Timestamp {
    let is_deleted = task.status == TaskStatus::Deleted;
    step.time.saturating_add(if is_deleted {
        bound!(DeletedKept, DELETED_KEPT)
    } else {
        bound!(FinishedKept, FINISHED_KEPT)
    })
}

fn expired(step: &Step, id: TaskId, max_lines: u32) {
    let rings = |at| step.written.hints.contains(&Hint::ExpiryArmed(id, at));
    let due = step.before.tasks.get(&id).and_then(|task| Some((task, goes_at(task)?)));
    let Some((task, _)) = due.filter(|(_, at)| *at <= step.time) else {
        let waits = step.written.is_nothing_but_audit() && due.is_none_or(|(_, at)| rings(at));
        return step.hold_all([("it stays until its time, when a timer rings", waits)]);
    };
    let done = folded(step, task, Timestamp::from_millis(i64::MAX), max_lines);
    let has_lines = !step.is().keys(LEDGER, &keys::task(id)).is_empty();
    let is_needed = has_lines || task.one_shot_run.is_some_and(|(_, run)| is_needed(step, task, run));
    let is_so = match (step.written.gone == [id], is_needed) {
        (false, true) if has_lines && done == max_lines as usize => step.counts(done),
        (false, true) => rings(looked_at_again(step, task)),
        (has_gone, is_needed) => has_gone && !is_needed,
    };
    step.hold_all([("it goes if nothing of it is needed, and is looked at again if not", is_so)]);
}

/// Whether a run was live, or something was to follow it, or its queue kept it as a dead letter.
fn is_needed(step: &Step, task: &TaskState, run: RunId) -> bool {
    step.was().ended(run).is_none_or(|run| run.is_to_be_followed() || is_kept(step, task, &run))
}

fn is_kept(step: &Step, task: &TaskState, run: &Run) -> bool {
    let retention = step.was().queue(&task.namespace, queue_of(run)).and_then(|row| row.settings.retention);
    let is_young = retention.zip(run.finished_at).is_some_and(|(kept, ended)| step.time.since(ended) < kept);
    is_young && task.status != TaskStatus::Deleted && is_letter(step.was(), &task.namespace, run)
}

/// The oldest lines go that lie wholly before an instant and are not needed. Answers how many have.
fn folded(step: &Step, task: &TaskState, before: Timestamp, max_lines: u32) -> usize {
    let lines = step.was().rows::<LedgerRow>(LEDGER, &keys::task(task.id));
    let is_old = |(key, row): &(&[u8], LedgerRow)| match row {
        LedgerRow::Fired { .. } => keys::read_ledger(key).is_some_and(|line| line.scheduled_at < before),
        LedgerRow::Range { last, .. } => *last < before,
    };
    let run_of = |row: &LedgerRow| if let LedgerRow::Fired { run } = row { Some(*run) } else { None };
    let runs = || lines.iter().filter_map(|(_, row)| step.was().ended(run_of(row)?));
    let removed = step.written.stored.removed(LEDGER, &[]);
    // Of too many dead letters the first go.
    if runs().filter(|run| is_kept(step, task, run)).nth(limits::DEAD_KEPT as usize).is_some() {
        return removed.len();
    }
    let may_go =
        |(_, (_, row)): &(usize, &(&[u8], LedgerRow))| run_of(row).is_none_or(|run| !is_needed(step, task, run));
    let free: Vec<_> = lines.iter().take_while(|line| is_old(line)).enumerate().filter(may_go).collect();
    // Runs that are needed may hide lines behind them.
    let in_sight = free.iter().filter(|(place, _)| *place < max_lines as usize + task.live.len()).count();
    let are_first = free.iter().take(removed.len()).map(|(_, (key, _))| *key).eq(removed.iter().copied());
    let are_all = (in_sight.min(max_lines as usize)..=max_lines as usize).contains(&removed.len());
    step.hold_all([("the oldest lines go that are not needed", are_first && are_all)]);
    removed.len()
}

fn queue_of(run: &Run) -> &str {
    run.work.as_ref().map_or(HTTP_QUEUE, |work| &work.route.queue)
}

pub(super) fn is_letter(state: State, namespace: &str, run: &Run) -> bool {
    state.bytes(NAMES, &keys::dead(&key_of(Beside::Queue, namespace, queue_of(run)), run.id)).is_some()
}

/// What fails for good is a dead letter until it is started again or purged, or goes.
fn letters(step: &Step) {
    let (was, is) = (step.was(), step.is());
    let namespace = |run: &Run| step.task(run.task).map_or("", |task| &task.namespace);
    for run in step.written.runs.values().filter_map(|rows| rows.last()).filter(|run| run.state.is_finished()) {
        let has_failed = matches!(run.state, RunState::Failed | RunState::TimedOut) && run.shards().is_none();
        step.hold_of(
            run,
            [
                ("it is a dead letter if it has failed for good", is_letter(is, namespace(run), run) == has_failed),
                ("its checkpoint has gone", is.left(run.id, Left::Checkpoint).is_none()),
            ],
        );
    }
    let mut settled: Vec<RunId> = Vec::new();
    if let Command::ForgetDead { namespace: of, runs } = step.command {
        let its = runs.iter().filter_map(|run| was.ended(*run)).filter(|run| namespace(run) == of);
        let failed =
            its.filter(|run| matches!(run.state, RunState::Failed | RunState::TimedOut) && run.shards().is_none());
        settled = failed.map(|run| run.id).collect();
        step.hold_all([("it counts those that had failed for good", step.counts(settled.len()))]);
    } else if let Reply::Run(reply) = step.reply
        && let Some(new) = step.new_runs().find(|run| run.id == reply.run)
        && let Some(old) = new.retry_of.and_then(|run| was.ended(run))
    {
        let was_letter = is_letter(was, namespace(&old), &old);
        let is_replayed = matches!(step.command, Command::StartRun(start) if matches!(start.what, Started::Letter(_)));
        let names_it = is.has_left(old.id, Left::Successor, &Json::from_value(&new.id.to_string().into()));
        step.hold_all([
            ("only a dead letter is replayed", was_letter || !is_replayed),
            ("it knows its successor", names_it || !was_letter),
        ]);
        settled.push(old.id);
    }
    let removed = step.written.stored.removed(NAMES, &all_of(Beside::Dead));
    let had_cause = |run: RunId| settled.contains(&run) || is.ended(run).is_none();
    let is_off = |run: Run| !is_letter(is, namespace(&run), &run);
    let is_so = removed.into_iter().filter_map(keys::read_dead).all(had_cause)
        && settled.iter().filter_map(|run| was.ended(*run)).all(is_off);
    step.hold_all([("just what is settled or gone is no dead letter any more", is_so)]);
}
