//! Removes the ledger entries that their tasks' retention no longer keeps. The trims of many tasks share a log entry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use campanile_model::{Command, Millis, Reply, TaskId, Timestamp, limits};
use campanile_raft::Lane;
use campanile_seam::{self as seam, knob};
use campanile_store::{LedgerExcess, StoreResult, TrimCursor, View};

use super::Context;
use crate::definition::plan_cache::PlanCache;

/// Maximum ledger entries or idempotency keys that one log entry removes.
pub(super) const REMOVED_PER_ENTRY: u32 = 1000;
/// Maximum tasks queued for trimming. A task that does not fit is found by a later sweep.
pub(super) const TRIM_QUEUE: usize = 10_000;
/// How often to look at entries that wait for something other than their age: dead letters, and long runs.
const RECHECK_INTERVAL: Millis = Millis::from_hours(1);
/// A quiet task is trimmed late by its retention's age divided by this, so that a trim removes many entries.
const SLACK_DIVISOR: u64 = 10;
/// A trim that has passed fewer entries than this begins at the start again.
const MIN_PASSED: u32 = 64;

/// For each task that was trimmed lately: where the next trim continues, and when a trim last began at the start.
pub(super) type Cursors = BTreeMap<TaskId, (TrimCursor, Timestamp)>;

struct Trim {
    task: TaskId,
    cursor: TrimCursor,
    /// When a trim last began at the start.
    since: Timestamp,
}

/// Trims the ledgers of these tasks. Returns when to trim each again.
pub(super) async fn trim_ledgers(
    context: &Context,
    tasks: BTreeSet<TaskId>,
    cursors: &mut Cursors,
) -> StoreResult<Vec<(TaskId, Option<Timestamp>)>> {
    let begin = |task| {
        let (cursor, since) = cursors.remove(&task).unwrap_or((TrimCursor::default(), context.clock.now()));
        Trim { task, cursor, since }
    };
    let mut waiting: VecDeque<Trim> = tasks.into_iter().map(begin).collect();
    let mut next_trims = Vec::new();
    while !waiting.is_empty() {
        let view = context.replica.store().view();
        let now = context.replica.retention_time();
        let plans = context.plans.clone();
        let found;
        (found, waiting) = seam::run_blocking(move || (find_excess(&view, &plans, &mut waiting, now), waiting)).await?;
        let found = found?;
        let mut replies = propose(context, &found).await.into_iter();
        let view = context.replica.store().view();
        let backfills = view.backfill_timers()?;
        for (mut trim, excess) in found {
            let count = excess.entries.len() as u32;
            let is_done = count == 0 || replies.next() == Some(Reply::Lines { done: count });
            trim.cursor = if is_done { excess.next } else { excess.again };
            if is_done && excess.has_more {
                waiting.push_back(trim);
                continue;
            }
            // A running backfill adds entries behind the cursor.
            if is_cursor_useful(&view, &trim)?
                && backfills.iter().all(|timer| timer.task != trim.task)
                && cursors.len() < TRIM_QUEUE
            {
                cursors.insert(trim.task, (trim.cursor, trim.since));
            }
            next_trims
                .push((trim.task, next_trim_at(&view, &trim, &excess, is_done, context.replica.retention_time())?));
        }
    }
    Ok(next_trims)
}

/// Takes the first trims, until they fill a log entry.
fn find_excess(
    view: &View,
    plans: &PlanCache,
    waiting: &mut VecDeque<Trim>,
    now: Timestamp,
) -> StoreResult<Vec<(Trim, LedgerExcess)>> {
    let mut found = Vec::new();
    let mut room = knob!(RemovedPerEntry, REMOVED_PER_ENTRY) as usize;
    while room > 0
        && let Some(trim) = waiting.pop_front()
    {
        let excess = match view.task(trim.task)? {
            Some(task) => plans.ledger_excess(view, &task, trim.cursor, now, room)?,
            None => LedgerExcess::default(),
        };
        room -= excess.entries.len();
        found.push((trim, excess));
    }
    Ok(found)
}

/// Returns a reply for each trim that has entries, or none if they were not committed.
async fn propose(context: &Context, found: &[(Trim, LedgerExcess)]) -> Vec<Reply> {
    let commands: Vec<Command> = found
        .iter()
        .filter(|(_, excess)| !excess.entries.is_empty())
        .map(|(trim, excess)| Command::CompactLedger {
            task: trim.task,
            entries: excess.entries.clone(),
            before: excess.before,
        })
        .collect();
    if commands.is_empty() {
        return Vec::new();
    }
    context.replica.propose_as_leader(Lane::Backlog, commands).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "trims of ledgers were not committed; a later job will retry them");
        Vec::new()
    })
}

fn is_cursor_useful(view: &View, trim: &Trim) -> StoreResult<bool> {
    // A full ledger is trimmed all the time, and a scan from its start has to skip what the last trims removed.
    let is_full = view.task(trim.task)?.is_some_and(|state| state.lines >= limits::LEDGER_LINES);
    Ok(is_full || trim.cursor.passed() >= knob!(TrimEvery, MIN_PASSED).into())
}

fn next_trim_at(
    view: &View,
    &Trim { task, cursor, .. }: &Trim,
    &LedgerExcess { old_at, result_expires_at, .. }: &LedgerExcess,
    is_done: bool,
    now: Timestamp,
) -> StoreResult<Option<Timestamp>> {
    // The next entry beyond the retention reports a task that has none now.
    let Some(task) = view.task(task)?.filter(|task| task.lines > task.retention.runs) else { return Ok(None) };
    let is_busy = !is_done || view.task_counts(&task)?.live > 0 || cursor.passed() == 0;
    let recheck = now.saturating_add(if is_busy { task.retention.age.min(RECHECK_INTERVAL) } else { RECHECK_INTERVAL });
    Ok(Some(match old_at.map(|at| at.saturating_add(Millis(task.retention.age.0 / SLACK_DIVISOR))) {
        Some(at) if is_done && cursor.passed() == 0 => at,
        Some(at) => at.min(recheck),
        None => result_expires_at.map_or(recheck, |at| at.min(recheck)),
    }))
}
