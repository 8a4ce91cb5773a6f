//! Tests of the `overlap` checker, with histories that follow or break a task's policy.

use campanile_model::api::Change;
use campanile_model::{NodeId, Overlap, Reason, RunState, TaskStatus, limits};

use crate::checks::testing::*;
use crate::history::{Action, RunRow};

const NAME: &str = "overlap";

/// Starts a history in which a client creates the task with this policy.
fn with_policy(overlap: Overlap) -> Script {
    let put = put_with(|spec| spec.overlap = overlap);
    Script::new().invoke(1, put).wrote(1, Change::Created, 1).task(3, 1, 0)
}

/// Appends the run rows of one command, followed by the task row.
fn step(script: Script, rows: &[&RunRow]) -> Script {
    let index = rows.iter().map(|row| row.index).max().unwrap();
    rows.iter().fold(script, |script, row| script.row(row)).task(index, 1, 0)
}

fn waiting_run(index: u64) -> RunRow {
    pending(&fired(index, 10 + index as i64))
}

fn cancelled(row: &RunRow, index: u64) -> RunRow {
    ended(row, index, RunState::Cancelled)
}

fn done(row: &RunRow, index: u64) -> RunRow {
    ended(row, index, RunState::Succeeded)
}

/// Builds a history with one running and two waiting runs.
fn three_runs(overlap: Overlap) -> (Script, [RunRow; 3]) {
    let runs = [fired(5, 15), waiting_run(6), waiting_run(7)];
    (runs.iter().fold(with_policy(overlap), |script, run| step(script, &[run])), runs)
}

#[test]
fn allow_starts_runs_concurrently() {
    let (a, b) = (fired(5, 15), fired(6, 16));
    accepts(NAME, step(step(with_policy(Overlap::Allow), &[&a]), &[&b]));
    refuses(NAME, step(step(with_policy(Overlap::Allow), &[&a]), &[&waiting_run(6)]));
    refuses(NAME, step(step(with_policy(Overlap::Allow), &[&a]), &[&cancelled(&a, 6), &b]));
}

#[test]
fn skip_drops_only_overlapping_occurrences() {
    let a = fired(5, 15);
    let live = || step(with_policy(Overlap::Skip), &[&a]);
    let dropped = |script: Script, index| script.skip(index, 16, 16, Reason::Overlap).task(index, 1, 16);
    accepts(NAME, dropped(live(), 6));
    refuses(NAME, step(live(), &[&fired(6, 16)]));
    accepts(NAME, step(live(), &[&triggered(6)]));
    let after = || step(live(), &[&done(&a, 6)]);
    accepts(NAME, step(after(), &[&fired(7, 17)]));
    refuses(NAME, dropped(after(), 7));
    refuses(NAME, dropped(step(with_policy(Overlap::Allow), &[&a]), 6));
    // Occurrences skipped by the catch-up policy are not checked here.
    accepts(NAME, after().skip(7, 17, 17, Reason::Coalesced).task(7, 1, 17));
}

#[test]
fn buffer_one_keeps_the_latest() {
    let (a, b, c) = (fired(5, 15), waiting_run(6), waiting_run(7));
    let two = || step(step(with_policy(Overlap::BufferOne), &[&a]), &[&b]);
    let replaced = || step(two(), &[&cancelled(&b, 7), &c]);
    accepts(NAME, replaced());
    refuses(NAME, step(two(), &[&c]));
    refuses(NAME, step(two(), &[&cancelled(&b, 7), &cancelled(&a, 7), &c]));
    refuses(NAME, step(step(with_policy(Overlap::BufferOne), &[&a]), &[&fired(6, 16)]));
    accepts(NAME, step(replaced(), &[&done(&a, 8), &attempt(&c, 1, 8)]));
    refuses(NAME, step(replaced(), &[&done(&a, 8)]));
}

#[test]
fn buffer_all_starts_the_oldest_run_when_the_previous_one_ends() {
    let (_, [a, b, c]) = three_runs(Overlap::BufferAll);
    let script = || three_runs(Overlap::BufferAll).0;
    accepts(NAME, step(script(), &[&done(&a, 8), &attempt(&b, 1, 8)]));
    refuses(NAME, step(script(), &[&done(&a, 8), &attempt(&c, 1, 8)]));
    refuses(NAME, step(script(), &[&done(&a, 8)]));
    refuses(NAME, step(step(script(), &[&done(&a, 8)]), &[&attempt(&b, 1, 9)]));
    refuses(NAME, step(script(), &[&attempt(&b, 1, 8)]));
}

#[test]
fn buffer_is_bounded() {
    let limit = limits::BUFFERED_RUNS as u64;
    let full = || {
        (6..6 + limit)
            .fold(step(with_policy(Overlap::BufferAll), &[&fired(5, 15)]), |script, n| step(script, &[&waiting_run(n)]))
    };
    let next = 6 + limit;
    accepts(NAME, full().skip(next, 16, 16, Reason::BufferFull).task(next, 1, 16));
    refuses(NAME, step(full(), &[&waiting_run(next)]));
    refuses(NAME, three_runs(Overlap::BufferAll).0.skip(8, 16, 16, Reason::BufferFull).task(8, 1, 16));
}

#[test]
fn cancel_other_cancels_all_live_runs() {
    let (a, b, c) = (fired(5, 15), triggered(6), fired(7, 17));
    let one = || step(with_policy(Overlap::CancelOther), &[&a]);
    accepts(NAME, step(step(one(), &[&cancelled(&a, 6), &b]), &[&cancelled(&b, 7), &c]));
    refuses(NAME, step(one(), &[&b]));
    refuses(NAME, step(one(), &[&waiting_run(6)]));
}

#[test]
fn pause_and_update_cancel_only_waiting_runs() {
    let changes: [fn(Script) -> Script; 3] = [
        |script| script.task_is(8, 1, TaskStatus::Paused),
        |script| script.task(8, 2, 0),
        |script| script.task_is(8, 1, TaskStatus::Deleted),
    ];
    for change in changes {
        let (_, [a, b, c]) = three_runs(Overlap::BufferAll);
        let requested = || three_runs(Overlap::BufferAll).0.invoke(2, delete(false)).wrote(2, Change::Deleted, 1);
        let rows =
            |rows: &[&RunRow]| change(rows.iter().fold(requested(), |script, row| script.row(&cancelled(row, 8))));
        accepts(NAME, rows(&[&c, &b]));
        refuses(NAME, rows(&[&c]));
        refuses(NAME, rows(&[]));
        refuses(NAME, rows(&[&c, &b, &a]));
    }
    // A pause after too many failures is written with the end of a run, and no waiting run starts.
    let (script, [a, b, c]) = three_runs(Overlap::BufferAll);
    let rows = [ended(&a, 8, RunState::Failed), cancelled(&c, 8), cancelled(&b, 8)];
    accepts(NAME, rows.iter().fold(script, |script, row| script.row(row)).task_is(8, 1, TaskStatus::Paused));
}

#[test]
fn an_update_keeps_waiting_jobs() {
    let (running, job) = (fired(5, 15), pending(&triggered(6)));
    let start = || with_policy(Overlap::BufferAll);
    let waiting = || step(step(start(), &[&running]), &[&job]);
    accepts(NAME, waiting().task(8, 2, 0));
    refuses(NAME, waiting().row(&cancelled(&job, 8)).task(8, 2, 0));
}

fn delete(cancel_runs: bool) -> Action {
    Action::Delete { name: "a".into(), cancel_runs, if_version: None }
}

#[test]
fn a_delete_that_cancels_runs_cancels_all() {
    let (_, [a, b, c]) = three_runs(Overlap::BufferAll);
    let deleted = |script: Script, rows: &[&RunRow]| {
        let rows = rows.iter().fold(script, |script, row| script.row(&cancelled(row, 8)));
        rows.task_is(8, 1, TaskStatus::Deleted)
    };
    let requested = || three_runs(Overlap::BufferAll).0.invoke(2, delete(true));
    let acknowledged = || requested().invoke(3, delete(false)).wrote(2, Change::Deleted, 1);
    let ways: [&dyn Fn() -> Script; 2] = [&requested, &acknowledged];
    for script in ways {
        accepts(NAME, deleted(script(), &[&a, &b, &c]));
        refuses(NAME, deleted(script(), &[&a]));
        refuses(NAME, deleted(script(), &[&b, &c]));
    }
    // With both kinds of delete in flight, the cancelled runs decide which one applied.
    let either = || requested().invoke(3, delete(false));
    accepts(NAME, deleted(either(), &[&b, &c]));
    accepts(NAME, deleted(either(), &[&b, &c, &a]));
    refuses(NAME, deleted(either(), &[&b]));
    // `cancel_runs` applies under every policy.
    let lone = || step(with_policy(Overlap::Allow), &[&a]).invoke(2, delete(true));
    accepts(NAME, deleted(lone(), &[&a]));
    refuses(NAME, deleted(lone(), &[]));
}

#[test]
fn a_task_may_fire_while_a_delete_cancels_its_runs() {
    let (a, b) = (fired(5, 15), fired(6, 16));
    let fires = |cancel_runs| {
        let requested = step(with_policy(Overlap::Allow), &[&a]).invoke(2, delete(cancel_runs));
        step(requested, &[&cancelled(&a, 6), &b])
    };
    accepts(NAME, fires(true));
    refuses(NAME, fires(false));
}

#[test]
fn cancellation_needs_a_client_request() {
    let (_, [a, b, _]) = three_runs(Overlap::BufferAll);
    let requested = |row: &RunRow| three_runs(Overlap::BufferAll).0.invoke(2, Action::CancelRun { run: row.run });
    accepts(NAME, step(requested(&a), &[&cancelled(&a, 8), &attempt(&b, 1, 8)]));
    accepts(NAME, step(requested(&b), &[&cancelled(&b, 8)]));
    refuses(NAME, step(requested(&a), &[&cancelled(&b, 8)]));
    refuses(NAME, step(requested(&b).refused(2), &[&cancelled(&b, 8)]));
    // A task that does not track its runs writes no task row when one is cancelled.
    let lone = || step(with_policy(Overlap::Allow), &[&a]);
    accepts(NAME, lone().invoke(2, Action::CancelRun { run: a.run }).row(&cancelled(&a, 6)));
    refuses(NAME, lone().row(&cancelled(&a, 6)));
}

#[test]
fn request_overlapping_a_later_run_is_a_violation() {
    let (a, b) = (fired(5, 15), fired(7, 17));
    let ran = || step(step(step(with_policy(Overlap::CancelOther), &[&a]), &[&done(&a, 6)]), &[&b]);
    let overlapping = |ms, other: u64| {
        let by = changed(&a, |row| row.owner = NodeId(other));
        ran().at(10).apply(1, 6, 6).at(20).deliver(1, &b).at(ms).deliver(2, &by)
    };
    accepts(NAME, overlapping(73, 1));
    refuses(NAME, overlapping(74, 1));
    accepts(NAME, overlapping(74, 2));
    accepts(NAME, ran().at(10).apply(1, 6, 6).at(66).deliver(2, &a).at(67).deliver(1, &b));
}
