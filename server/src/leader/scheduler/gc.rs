//! Garbage collection: removes ledger entries beyond a task's retention, decided rows of the time index, and expired
//! idempotency keys. Every removal goes through the log, in ranges, in the backlog lane. One job runs at a time,
//! outside the scheduler's loop.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use campanile_model::{Command, HTTP_QUEUE, Millis, Reply, TaskId, Timer, Timestamp, limits};
use campanile_raft::Lane;
use campanile_seam::{self as seam, knob, planted, probe_fill, sometimes};
use campanile_store::{StoreResult, TimerKey, View};

use super::Context;
use super::window::task_of_row;
use crate::definition::plan_cache::PlanCache;

/// Interval between scans of the time index and the idempotency keys.
const SCAN_INTERVAL: Millis = Millis::from_secs(10);
/// Rows of the time index checked in one step.
const SCAN_STEP: usize = 4096;
/// Task rows read in one batch.
const READ_BATCH: usize = 512;
/// Maximum ledger entries or idempotency keys that one log entry removes.
const REMOVED_PER_ENTRY: u32 = 1000;
/// Maximum tasks queued for trimming. A task that does not fit is reported again as its ledger grows.
const TRIM_QUEUE: usize = 10_000;
/// Tasks trimmed by one job.
const TRIM_BATCH: usize = 256;
/// How long the timer of an unusable definition is postponed. Another build may lead by then.
const POSTPONE_BY: Millis = Millis::from_mins(10);
/// Maximum unusable definitions collected in one scan.
const MAX_UNUSABLE: usize = 1000;

#[derive(Default)]
pub(crate) struct GarbageCollector {
    /// Tasks whose ledgers need trimming.
    tasks: BTreeSet<TaskId>,
    scanned_at: Option<Timestamp>,
    busy: Arc<AtomicBool>,
}

impl GarbageCollector {
    /// Queues a task whose ledger exceeds its retention.
    pub fn queue_trim(&mut self, task: TaskId) {
        probe_fill!("tasks to trim", self.tasks.len(), knob!(TrimQueue, TRIM_QUEUE));
        sometimes!(TrimForgotten, self.tasks.len() >= knob!(TrimQueue, TRIM_QUEUE));
        if self.tasks.len() < knob!(TrimQueue, TRIM_QUEUE) {
            self.tasks.insert(task);
        }
    }

    /// Returns whether any task is queued for trimming.
    pub fn has_more(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Starts a job if one is due. `undecided_since` is the earliest instant that may still have undecided timers.
    pub fn tick(&mut self, context: &Arc<Context>, undecided_since: Timestamp) {
        let now = context.clock.now();
        let every = knob!(GcInterval, SCAN_INTERVAL);
        let due = self.scanned_at.is_none_or(|scanned_at| now.since(scanned_at) >= every || now < scanned_at);
        if (!due && self.tasks.is_empty()) || self.busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut tasks = std::mem::take(&mut self.tasks);
        if let Some(&first_left) = tasks.iter().nth(knob!(TrimBatch, TRIM_BATCH)) {
            self.tasks = tasks.split_off(&first_left);
        }
        if due {
            self.scanned_at = Some(now);
        }
        let (context, busy) = (context.clone(), self.busy.clone());
        context.replica.supervisor().clone().spawn("gc", async move {
            if let Err(error) = collect_garbage(&context, tasks, due.then_some(undecided_since)).await {
                context.replica.supervisor().raise(format!("garbage collection failed: {error}"));
            }
            busy.store(false, Ordering::Release);
        });
    }
}

/// Runs one collection. Removals that cannot be committed are left for the next job.
async fn collect_garbage(
    context: &Arc<Context>,
    tasks: BTreeSet<TaskId>,
    undecided_since: Option<Timestamp>,
) -> StoreResult<()> {
    let max_removed = knob!(RemovedPerEntry, REMOVED_PER_ENTRY);
    for task in tasks {
        while let Some((before, lines)) = ledger_excess(&context.replica.store().view(), task, context.clock.now())? {
            let max_lines = lines.min(max_removed);
            let done = propose(context, Command::TrimLedger { task, before, max_lines }).await;
            if done < max_removed {
                break;
            }
        }
    }
    let Some(undecided_since) = undecided_since else { return Ok(()) };
    let view = context.replica.store().view();
    if view.counts()?.idempotency_keys > 0 {
        let command = Command::ExpireKeys { before: context.clock.now(), max_keys: max_removed };
        propose_until_done(context, command).await;
    }
    let from = view.timers_trimmed_until();
    let plans = context.plans.clone();
    let scan = seam::run_blocking(move || find_trim_point(&view, &plans, from, undecided_since)).await??;
    let TrimPoint { until: trim_before, unusable } = scan;
    for (task, version) in unusable {
        let wake_at = context.clock.now().saturating_add(POSTPONE_BY);
        if propose(context, Command::PostponeTimer { task, version, wake_at }).await == 0 {
            return Ok(());
        }
    }
    // Every entry advances the log's time, so a trim that removes nothing would trigger another, forever.
    if trim_before > from && !context.replica.store().view().timers(None, trim_before, 1)?.is_empty() {
        propose_until_done(context, Command::TrimTimers { before: trim_before }).await;
    }
    Ok(())
}

/// Proposes a command repeatedly, until it removes less than a full batch or fails.
async fn propose_until_done(context: &Context, command: Command) {
    while propose(context, command.clone()).await >= knob!(RemovedPerEntry, REMOVED_PER_ENTRY) {}
}

/// Proposes a command and returns how many items it removed: zero if it was not committed.
async fn propose(context: &Context, command: Command) -> u32 {
    match context.replica.propose_as_leader(Lane::Backlog, vec![command]).await.as_deref() {
        Ok([Reply::Lines { done }]) => *done,
        Ok(_) => 0,
        Err(error) => {
            tracing::debug!(%error, "garbage collection was not committed; the next job will retry it");
            0
        }
    }
}

/// Computes which of the task's oldest ledger entries exceed its retention: an instant that they all precede, and their
/// count. Both are needed: a range of skipped occurrences may extend past runs triggered in the meantime, which are
/// kept.
fn ledger_excess(view: &View, task: TaskId, now: Timestamp) -> StoreResult<Option<(Timestamp, u32)>> {
    let Some(state) = view.task(task)? else { return Ok(None) };
    let retention = state.retention;
    let max_entries = knob!(LedgerEntries, limits::LEDGER_LINES);
    let beyond_retention = state.lines.saturating_sub(retention.runs.min(max_entries));
    let beyond_limit = state.lines.saturating_sub(max_entries);
    if beyond_retention == 0 {
        return Ok(None);
    }
    let too_old = now.saturating_sub(retention.age);
    // Entries past this limit are left for a later pass.
    let oldest = view.oldest_ledger_rows(task, beyond_retention.min(limits::LEDGER_LINES) as usize)?;
    // The last `retention.runs` runs are kept, however many entries of skipped occurrences lie between them.
    let fired = state.tally.fired.saturating_sub(state.folded.fired + u64::from(state.one_shot_run.is_some()));
    let mut removable_runs = fired.saturating_sub(u64::from(retention.runs));
    // Dead letters of a queue that the task targeted earlier may be counted as removable here. `apply` keeps them.
    let queue = state.route.as_ref().map_or(HTTP_QUEUE, |route| route.queue.as_str());
    let keeps_dead_letters =
        view.queue(&state.namespace, queue)?.is_some_and(|queue| queue.settings.retention.is_some());
    let (mut excess, mut dead_letters): (Option<(Timestamp, u32)>, u32) = (None, 0);
    for entry in oldest {
        let (last, count) = excess.unwrap_or((Timestamp::MIN, 0));
        let is_kept = entry.run.is_some() && removable_runs == 0;
        removable_runs = removable_runs.saturating_sub(u64::from(entry.run.is_some()));
        if !is_kept && entry.run.is_some_and(|run| state.live.contains(&run)) {
            // A live run stays, and later entries are removed. If it ends meanwhile, it may be removed instead of one.
            continue;
        }
        // The age of a backfill's run counts from its fire, not from its occurrence.
        let may_be_backfill = state.history.backfills > 0 && entry.origin != campanile_model::Origin::Schedule;
        let run = entry.run.filter(|_| may_be_backfill).map(|run| view.run(run)).transpose()?.flatten();
        let is_young = run.map_or(entry.last, |run| run.fired_at) >= too_old;
        if count >= beyond_limit && (is_young || is_kept) {
            break;
        }
        if let Some(run) = entry.run.filter(|_| keeps_dead_letters)
            && view.is_retained_dead_letter(&state, run, now)?
        {
            dead_letters += 1;
            // A retained dead letter stays too. Beyond the limit it is counted, and the oldest is removed instead.
            if dead_letters <= limits::DEAD_KEPT {
                continue;
            }
        }
        excess = Some((last.max(entry.last), count + 1));
    }
    Ok(excess.map(|(last, count)| (last.saturating_add(Millis(1)), count)))
}

/// How far the time index can be trimmed.
struct TrimPoint {
    /// Every timer before this instant is decided, except those of the `unusable` tasks.
    until: Timestamp,
    /// Tasks, with their versions, whose definitions this build cannot use. Their timers are postponed so that they do
    /// not block trimming.
    unusable: Vec<(TaskId, u32)>,
}

/// Scans the time index up to the log's time, or up to the first row that its task or run still needs. Each row is
/// checked against the tables, because a row dropped too early loses an occurrence at the next leader change.
///
/// `undecided_since` holds back only rows that the tables cannot judge. A scheduler that keeps falling behind restarts
/// its backlog each time, and would have ever more to read if nothing were trimmed meanwhile.
fn find_trim_point(
    view: &View,
    plans: &PlanCache,
    from: Timestamp,
    undecided_since: Timestamp,
) -> StoreResult<TrimPoint> {
    // Entries in flight are not in this view. None arms a timer before its own time, which is at least the view's.
    let until = if planted!(GcRemovesPendingTimers) { undecided_since } else { view.time() };
    let mut unusable = Vec::new();
    let (mut after, step) = (TimerKey::before(view.partition(), from), knob!(GcStep, SCAN_STEP));
    loop {
        let rows = view.timers(Some(after), until, step)?;
        for rows in rows.chunks(READ_BATCH) {
            let tasks: Vec<TaskId> = rows.iter().filter_map(task_of_row).collect();
            let mut states = view.tasks(&tasks)?.into_iter();
            for row in rows {
                let state = task_of_row(row).and_then(|_| states.next()).flatten();
                if matches!(row.key.timer, Timer::Expire(_)) {
                    // An expired task that still exists may be waiting for its runs, or for this timer to be processed.
                    if state.is_some() && row.key.wake_at >= undecided_since {
                        return Ok(TrimPoint { until: row.key.wake_at, unusable });
                    }
                    continue;
                }
                if !view.is_pending(row, state.as_ref())? {
                    continue;
                }
                match state.filter(|_| unusable.len() < MAX_UNUSABLE) {
                    Some(state) if !plans.can_use(view, &state)? => unusable.push((state.id, state.version)),
                    _ => return Ok(TrimPoint { until: row.key.wake_at, unusable }),
                }
            }
        }
        match rows.last() {
            Some(last) if rows.len() == step => after = last.key,
            _ => return Ok(TrimPoint { until, unusable }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use campanile_model::{
        DELETED_KEPT, Decision, DeleteTask, FireItem, Idempotency, Next, Outcome, OutcomeItem, Overlap, PauseTask,
        QueueSettings, Reason, Retention, Schedule, TaskSpec, TriggerTask,
    };

    use super::super::testing::leader_context;
    use super::*;
    use crate::testing::{OneNode, at, named, webhook};

    /// Returns the expected excess: `lines` entries, all at or before second `secs`.
    fn until(secs: i64, lines: u32) -> Option<(Timestamp, u32)> {
        Some((at(secs).saturating_add(Millis(1)), lines))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn trim_keeps_the_last_runs_and_recent_entries() {
        let node = OneNode::start().await;
        let retention = Retention { runs: 2, age: Millis::from_hours(1) };
        let spec = TaskSpec { retention, ..webhook(Vec::new()) };
        let task = node.put("a", spec.clone()).await;
        let tracked = node.put("b", TaskSpec { overlap: Overlap::Skip, ..spec }).await;
        for secs in [0, 10, 20, 30, 40] {
            node.clock.shift(secs * 1000);
            let (run, tracked_run) = (node.trigger("a").await, node.trigger("b").await);
            node.end(run, Outcome::Succeeded).await;
            if secs != 10 {
                node.end(tracked_run, Outcome::Succeeded).await;
            }
        }
        let view = node.replica.store().view();
        let cases = [(0, None), (1, until(0, 1)), (15, until(10, 2)), (25, until(20, 3)), (999, until(20, 3))];
        for (secs, expected) in cases {
            assert_eq!(ledger_excess(&view, task, at(3600 + secs)).unwrap(), expected, "after an hour and {secs} s");
        }
        assert_eq!(ledger_excess(&view, tracked, at(9999)).unwrap(), until(20, 2), "one of the runs is live");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn trimming_a_long_pause_keeps_retained_runs() {
        let node = OneNode::start().await;
        let retention = Retention { runs: 1, age: Millis(0) };
        let spec = TaskSpec { retention, ..webhook(vec![Schedule::Every(Millis::from_secs(60))]) };
        let task = node.put("a", spec).await;
        node.write(Command::PauseTask(PauseTask { task: named("a"), if_version: None, author: None })).await;
        for secs in [70, 130] {
            node.clock.shift(secs * 1000);
            let run = node.trigger("a").await;
            node.end(run, Outcome::Succeeded).await;
        }
        node.clock.shift(180_000);
        let decision = Decision::Lapse { last: at(180), count: 3, reason: Reason::Paused };
        let next = Some(Next { scheduled_at: at(240), due_at: at(240) });
        let lines =
            vec![FireItem { task, version: 1, scheduled_at: at(60), decision, next, calendars: Default::default() }];
        assert_eq!(node.write(Command::Fire { lines }).await, Reply::Lines { done: 1 });
        let view = node.replica.store().view();
        assert_eq!(ledger_excess(&view, task, at(9999)).unwrap(), until(180, 2), "the pause, and the first run");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn trim_keeps_the_last_runs_and_all_later_entries() {
        let node = OneNode::start().await;
        let retention = Retention { runs: 1, age: Millis(0) };
        let spec = TaskSpec { retention, ..webhook(vec![Schedule::Every(Millis::from_secs(60))]) };
        let task = node.put("a", spec).await;
        for secs in [10, 20] {
            node.clock.shift(secs * 1000);
            let run = node.trigger("a").await;
            node.end(run, Outcome::Succeeded).await;
        }
        node.clock.shift(120_000);
        for (secs, reason) in [(60, Reason::PolicySkip), (120, Reason::BeyondWindow)] {
            let (scheduled_at, decision) = (at(secs), Decision::Lapse { last: at(secs), count: 1, reason });
            let next = Some(Next { scheduled_at: at(secs + 60), due_at: at(secs + 60) });
            let lines =
                vec![FireItem { task, version: 1, scheduled_at, decision, next, calendars: Default::default() }];
            assert_eq!(node.write(Command::Fire { lines }).await, Reply::Lines { done: 1 });
        }
        let excess = || ledger_excess(&node.replica.store().view(), task, at(9999)).unwrap();
        assert_eq!(excess(), until(10, 1), "three entries exceed retention, but the second is a retained run");
        let before = at(11);
        assert_eq!(node.write(Command::TrimLedger { task, before, max_lines: 1 }).await, Reply::Lines { done: 1 });
        assert_eq!(excess(), None);
        node.stop().await;
    }

    /// Creates a task that retains one run, and whose dead letters are retained for 100 seconds.
    async fn put_task_with_dead_letters(node: &OneNode) -> TaskId {
        let retention = Retention { runs: 1, age: Millis(0) };
        let task = node.put("a", TaskSpec { retention, ..webhook(Vec::new()) }).await;
        let settings = QueueSettings { retention: Some(Millis::from_secs(100)), ..QueueSettings::default() };
        node.write(Command::PutQueue { namespace: "default".into(), queue: HTTP_QUEUE.into(), settings }).await;
        task
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn trim_keeps_dead_letters_for_their_queues_retention() {
        let node = OneNode::start().await;
        let task = put_task_with_dead_letters(&node).await;
        for (secs, outcome) in [(0, Outcome::Failed), (10, Outcome::Succeeded), (20, Outcome::Succeeded)] {
            node.clock.shift(secs * 1000);
            let run = node.trigger("a").await;
            node.end(run, outcome).await;
        }
        let excess = |now| ledger_excess(&node.replica.store().view(), task, at(now)).unwrap();
        assert_eq!((excess(90), excess(110)), (until(10, 1), until(10, 2)));
        let (before, max_lines) = excess(90).unwrap();
        let trimmed = node.write(Command::TrimLedger { task, before, max_lines }).await;
        assert_eq!((trimmed, excess(90)), (Reply::Lines { done: 1 }, None));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dead_letters_kept_per_task_are_bounded() {
        let node = OneNode::start().await;
        let task = put_task_with_dead_letters(&node).await;
        let mut excess = Vec::new();
        for number in 1..=limits::DEAD_KEPT + 2 {
            let run = node.trigger("a").await;
            node.end(run, Outcome::Failed).await;
            // The last run is kept in any case.
            if number > limits::DEAD_KEPT {
                excess.push(ledger_excess(&node.replica.store().view(), task, at(50)).unwrap());
            }
        }
        assert_eq!(excess, [None, until(0, 1)]);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn ledger_limit_applies_to_recent_entries_too() {
        let node = OneNode::start().await;
        let retention = Retention { runs: 5, age: Millis::from_hours(1) };
        let task = node.put("a", TaskSpec { retention, ..webhook(Vec::new()) }).await;
        let trigger = Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None });
        let mut excess = Vec::new();
        for counts in [vec![1000; limits::LEDGER_LINES as usize / 1000], vec![3]] {
            for count in counts {
                node.replica.propose(Lane::Api, vec![trigger.clone(); count]).await.unwrap();
            }
            excess.push(ledger_excess(&node.replica.store().view(), task, at(50)).unwrap());
        }
        assert_eq!(excess, [None, until(0, 3)]);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn job_removes_more_than_one_entry_can() {
        let node = OneNode::start().await;
        let retention = Retention { runs: 1, age: Millis(0) };
        let task = node.put("a", TaskSpec { retention, ..webhook(Vec::new()) }).await;
        let triggers = (0..REMOVED_PER_ENTRY + 3).map(|number| {
            let idempotency = Some(Idempotency { key: number.to_string(), fingerprint: 1 });
            Command::TriggerTask(TriggerTask { task: named("a"), idempotency })
        });
        let started = node.replica.propose(Lane::Api, triggers.collect()).await.unwrap();
        let lines = started.into_iter().map(|reply| {
            let Reply::Run(started) = reply else { panic!("{reply:?}") };
            let (run, token) = (started.run, node.run(started.run).token);
            OutcomeItem { run, token, result: Outcome::Succeeded, status: None, error: String::new(), output: None }
        });
        node.write(Command::Outcomes { lines: lines.collect() }).await;
        node.clock.shift(3_600_000);
        collect_garbage(&Arc::new(leader_context(&node)), [task].into(), Some(at(3600))).await.unwrap();
        let view = node.replica.store().view();
        let left = (view.task(task).unwrap().map(|state| state.lines), view.counts().unwrap().idempotency_keys);
        assert_eq!(left, (Some(1), 0));
        node.stop().await;
    }

    /// Returns the trim point in `view` when timers from second `undecided_since` on may still be undecided.
    fn trim_point(context: &Context, view: &View, undecided_since: i64) -> Timestamp {
        find_trim_point(view, &context.plans, view.timers_trimmed_until(), at(undecided_since)).unwrap().until
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pending_timers_are_not_trimmed() {
        let node = OneNode::start().await;
        let mut waiting = Vec::new();
        for secs in [10, 20] {
            let task = node.put(&format!("at-{secs}"), webhook(vec![Schedule::At(at(secs))])).await;
            waiting.push((task, at(secs)));
        }
        node.clock.shift(25_000);
        node.put("by-hand", webhook(Vec::new())).await;
        // The scheduler may have restarted its backlog, so it reports every timer as possibly undecided.
        let context = leader_context(&node);
        for (task, scheduled_at) in waiting {
            assert_eq!(trim_point(&context, &node.replica.store().view(), 0), scheduled_at);
            let line = FireItem {
                task,
                version: 1,
                scheduled_at,
                decision: Decision::Fire,
                next: None,
                calendars: Default::default(),
            };
            assert_eq!(node.write(Command::Fire { lines: vec![line] }).await, Reply::Lines { done: 1 });
        }
        assert_eq!(trim_point(&context, &node.replica.store().view(), 0), at(25));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nothing_is_proposed_when_no_timer_can_be_trimmed() {
        let node = OneNode::start().await;
        let context = Arc::new(leader_context(&node));
        let task = node.put("a", webhook(vec![Schedule::At(at(10))])).await;
        let scan = async |secs: i64| {
            node.clock.shift(secs * 1000);
            node.put(&format!("by-hand-{secs}"), webhook(Vec::new())).await;
            let index_before = node.replica.store().view().index();
            collect_garbage(&context, BTreeSet::new(), Some(at(secs))).await.unwrap();
            let view = node.replica.store().view();
            (view.index() - index_before, view.timers_trimmed_until())
        };
        assert_eq!(scan(5).await.0, 0, "nothing has been due yet");
        node.clock.shift(15_000);
        let (scheduled_at, decision) = (at(10), Decision::Fire);
        let lines =
            vec![FireItem { task, version: 1, scheduled_at, decision, next: None, calendars: Default::default() }];
        assert_eq!(node.write(Command::Fire { lines }).await, Reply::Lines { done: 1 });
        assert_eq!(scan(20).await, (1, at(20)));
        assert_eq!(scan(30).await, (0, at(20)));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn timers_of_entries_in_flight_are_not_trimmed() {
        let node = OneNode::start().await;
        let context = leader_context(&node);
        let view = node.replica.store().view();
        // This entry is stamped before the scan and committed after it.
        node.put("a", webhook(vec![Schedule::At(at(-5))])).await;
        let rows = node.replica.store().view().timers(None, Timestamp::LAST, 1).unwrap();
        assert!(trim_point(&context, &view, 30) <= rows[0].key.wake_at);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn deleted_task_keeps_its_timer_until_it_is_processed() {
        let node = OneNode::start().await;
        node.put("a", webhook(Vec::new())).await;
        let delete = DeleteTask { task: named("a"), if_version: None, cancel_runs: false };
        node.write(Command::DeleteTask(delete)).await;
        let expires_at = DELETED_KEPT.0 as i64 / 1000;
        node.clock.shift(expires_at * 1000 + 9000);
        node.put("b", webhook(Vec::new())).await;
        let (context, view) = (leader_context(&node), node.replica.store().view());
        assert_eq!(trim_point(&context, &view, expires_at), at(expires_at));
        assert_eq!(trim_point(&context, &view, expires_at + 1), at(expires_at + 9));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_paused_one_shot_does_not_block_the_trimming_of_timers() {
        let node = OneNode::start().await;
        node.put("held", webhook(vec![Schedule::At(at(10))])).await;
        node.write(Command::PauseTask(PauseTask { task: named("held"), if_version: None, author: None })).await;
        node.clock.shift(25_000);
        node.put("by-hand", webhook(Vec::new())).await;
        assert!(trim_point(&leader_context(&node), &node.replica.store().view(), 25) >= at(25));
        node.stop().await;
    }

    #[test]
    fn unusable_definition_does_not_block_trimming() {
        use campanile_model::{Entry, Partition, PreparedPut, PutMode, PutTask, TaskStatus};
        use campanile_store::Store;
        use campanile_store::engine::MemDisk;

        let store = Store::open(MemDisk::new().attach(), Partition::FIRST).expect("an empty disk");
        // Another build accepted this definition.
        let (expression, time_zone) = ("from the future".into(), "UTC".into());
        let unusable = Schedule::Cron { expression, time_zone, dst: Default::default() };
        let puts = [("a", unusable, 10), ("b", Schedule::At(at(20)), 20)].map(|(name, schedule, secs)| {
            let next = Some(Next { scheduled_at: at(secs), due_at: at(secs) });
            let prepared = Some(PreparedPut { next, ..PreparedPut::restored(at(0)) });
            let (task, spec, mode, begins) =
                (named(name), webhook(vec![schedule]), PutMode::Create, TaskStatus::Active);
            Command::PutTask(Box::new(PutTask {
                task,
                spec,
                mode,
                begins,
                idempotency: None,
                prepared,
                author: None,
                rollback_of: None,
            }))
        });
        let mut applier = store.applier();
        applier.apply(1, &Entry { time: at(0), commands: puts.to_vec() }).expect("the entry applies");
        applier.apply(2, &Entry { time: at(30), commands: Vec::new() }).expect("the entry applies");
        applier.commit(2, b"").expect("the commit succeeds");
        let view = store.view();
        let task = view.find_task(&named("a")).expect("the read succeeds").expect("the task exists").id;
        let point = find_trim_point(&view, &PlanCache::default(), view.timers_trimmed_until(), at(0))
            .expect("the read succeeds");
        assert_eq!((point.until, point.unusable), (at(20), vec![(task, 1)]));
    }

    #[test]
    fn trim_queue_is_bounded() {
        let mut gc = GarbageCollector::default();
        (0..=TRIM_QUEUE as u64).for_each(|task| gc.queue_trim(TaskId(task)));
        assert_eq!(gc.tasks.len(), TRIM_QUEUE);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn scans_run_periodically_and_after_the_clock_goes_back() {
        let node = OneNode::start().await;
        let (context, mut gc) = (Arc::new(leader_context(&node)), GarbageCollector::default());
        for (millis, scanned_at) in [(0, 0), (9999, 0), (10_000, 10_000), (19_999, 10_000), (9999, 9999)] {
            node.clock.shift(millis);
            gc.tick(&context, at(0));
            while gc.busy.load(Ordering::Acquire) {
                node.clock.sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(gc.scanned_at, Some(at(0).saturating_add(Millis(scanned_at))), "{millis} ms later");
            gc.tick(&context, at(0));
            assert!(!gc.busy.load(Ordering::Acquire), "a scan has just run");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_job_runs_at_a_time_and_takes_one_batch() {
        let node = OneNode::start().await;
        let (context, mut gc) = (Arc::new(leader_context(&node)), GarbageCollector::default());
        (0..=TRIM_BATCH as u64).for_each(|task| gc.queue_trim(TaskId(task)));
        gc.busy.store(true, Ordering::Release);
        gc.tick(&context, at(0));
        assert_eq!((gc.tasks.len(), gc.scanned_at), (TRIM_BATCH + 1, None));
        gc.busy.store(false, Ordering::Release);
        gc.tick(&context, at(0));
        assert_eq!(gc.tasks, BTreeSet::from([TaskId(TRIM_BATCH as u64)]));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn job_removes_only_expired_data() {
        let node = OneNode::start().await;
        let retention = Retention { runs: 2, age: Millis(0) };
        let task = node.put("a", TaskSpec { retention, ..webhook(Vec::new()) }).await;
        for secs in 1..=5 {
            node.clock.shift(secs * 1000);
            let idempotency = Some(Idempotency { key: secs.to_string(), fingerprint: 1 });
            let reply = node.write(Command::TriggerTask(TriggerTask { task: named("a"), idempotency })).await;
            let Reply::Run(started) = reply else { panic!("{reply:?}") };
            node.end(started.run, Outcome::Succeeded).await;
        }
        let stored = || {
            let view = node.replica.store().view();
            let lines = view.task(task).unwrap().map(|state| state.lines);
            (lines, view.counts().unwrap().idempotency_keys, view.timers_trimmed_until())
        };
        let (context, trimmed_until) = (Arc::new(leader_context(&node)), stored().2);
        node.clock.shift(9000);
        collect_garbage(&context, [task].into(), None).await.unwrap();
        assert_eq!(stored(), (Some(2), 5, trimmed_until));
        // The idempotency keys have expired by then.
        node.clock.shift(3_600_000);
        collect_garbage(&context, BTreeSet::new(), Some(at(3600))).await.unwrap();
        assert_eq!(stored(), (Some(2), 0, trimmed_until), "there are no timers");
        node.stop().await;
    }
}
