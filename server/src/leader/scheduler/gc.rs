//! Garbage collection: removes ledger entries beyond a task's retention, decided rows of the time index, and expired
//! idempotency keys. Every removal goes through the log, in ranges, in the backlog lane. One job runs at a time,
//! outside the scheduler's loop.

use std::collections::BTreeSet;
use std::sync::Arc;

use campanile_model::{Command, Millis, Reply, TaskId, Timer, Timestamp, limits};
use campanile_raft::Lane;
use campanile_seam::{self as seam, knob, planted, probe_fill, sometimes};
use campanile_store::{StoreResult, TimerKey, View};
use tokio::sync::Mutex;

use super::Context;
use super::ledger_trims::{Cursors, REMOVED_PER_ENTRY, TRIM_QUEUE, trim_ledgers};
use super::trim_schedule::TrimSchedule;
use super::window::task_of_row;
use crate::definition::plan_cache::PlanCache;

/// Interval between scans of the time index and the idempotency keys.
const SCAN_INTERVAL: Millis = Millis::from_secs(10);
/// Rows of the time index checked in one step.
const SCAN_STEP: usize = 4096;
/// Task rows read in one batch.
const READ_BATCH: usize = 512;
/// Tasks trimmed by one job.
const TRIM_BATCH: usize = 256;
/// Tasks that a sweep reads in each scan interval.
const SWEEP_STEP: usize = 10_000;
/// How long the timer of an unusable definition is postponed. Another build may lead by then.
const POSTPONE_BY: Millis = Millis::from_mins(10);
/// Maximum unusable definitions collected in one scan.
const MAX_UNUSABLE: usize = 1000;

#[derive(Default)]
pub(crate) struct GarbageCollector {
    /// Tasks whose ledgers need trimming.
    tasks: BTreeSet<TaskId>,
    /// The task whose turn is next.
    next_task: Option<TaskId>,
    scanned_at: Option<Timestamp>,
    /// The job that is running holds the lock.
    trims: Arc<Mutex<Trims>>,
    /// A task did not fit into the queue.
    has_forgotten: bool,
}

#[derive(Default)]
struct Trims {
    cursors: Cursors,
    schedule: TrimSchedule,
}

impl GarbageCollector {
    /// Queues a task whose ledger exceeds its retention.
    pub fn queue_trim(&mut self, task: TaskId) {
        probe_fill!("tasks to trim", self.tasks.len(), knob!(TrimQueue, TRIM_QUEUE));
        sometimes!(TrimForgotten, self.tasks.len() >= knob!(TrimQueue, TRIM_QUEUE));
        if self.tasks.len() < knob!(TrimQueue, TRIM_QUEUE) {
            self.tasks.insert(task);
        } else {
            self.has_forgotten = true;
        }
    }

    /// Returns whether any task is queued for trimming.
    pub fn has_more(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Takes the tasks of one job in turns, so that busy tasks with low ids cannot keep the others waiting.
    fn take_batch(&mut self) -> BTreeSet<TaskId> {
        let from = self.next_task.unwrap_or(TaskId(0));
        let mut in_turn = self.tasks.range(from..).chain(self.tasks.range(..from)).copied();
        let batch: BTreeSet<TaskId> = in_turn.by_ref().take(knob!(TrimBatch, TRIM_BATCH)).collect();
        self.next_task = in_turn.next();
        self.tasks.retain(|task| !batch.contains(task));
        batch
    }

    /// Starts a job if one is due. `undecided_since` is the earliest instant that may still have undecided timers.
    pub fn tick(&mut self, context: &Arc<Context>, undecided_since: Timestamp) {
        let now = context.clock.now();
        let every = knob!(GcInterval, SCAN_INTERVAL);
        let due = self.scanned_at.is_none_or(|scanned_at| now.since(scanned_at) >= every || now < scanned_at);
        if !due && self.tasks.is_empty() {
            return;
        }
        let Ok(mut trims) = self.trims.clone().try_lock_owned() else { return };
        if std::mem::take(&mut self.has_forgotten) {
            trims.schedule.sweep_by(now, now);
        }
        if due {
            let room = knob!(TrimQueue, TRIM_QUEUE).saturating_sub(self.tasks.len());
            self.tasks.extend(trims.schedule.due(context.replica.retention_time(), room));
        }
        // A trim begins at the start again once that costs little: the more entries it has to pass, the later.
        let passes_per_interval = u64::from(limits::LEDGER_LINES);
        trims.cursors.retain(|_, (cursor, since)| {
            *since <= now && now.since(*since).0 < every.0 * (1 + cursor.passed() / passes_per_interval)
        });
        let tasks = self.take_batch();
        if due {
            self.scanned_at = Some(now);
        }
        let context = context.clone();
        context.replica.supervisor().clone().spawn("gc", async move {
            if let Err(error) = collect_garbage(&context, tasks, &mut trims, due.then_some(undecided_since)).await {
                context.replica.supervisor().raise(format!("garbage collection failed: {error}"));
            }
        });
    }
}

/// Runs one collection. Removals that cannot be committed are left for the next job.
async fn collect_garbage(
    context: &Arc<Context>,
    tasks: BTreeSet<TaskId>,
    Trims { cursors, schedule }: &mut Trims,
    undecided_since: Option<Timestamp>,
) -> StoreResult<()> {
    let max_removed = knob!(RemovedPerEntry, REMOVED_PER_ENTRY);
    for (task, next) in trim_ledgers(context, tasks, cursors).await? {
        schedule.set(task, next, context.replica.retention_time());
    }
    let Some(undecided_since) = undecided_since else { return Ok(()) };
    let view = context.replica.store().view();
    if let Some(after) = schedule.sweep {
        let swept = view.clone();
        let (found, next) = seam::run_blocking(move || swept.tasks_over_retention(after, SWEEP_STEP)).await??;
        let now = context.replica.retention_time();
        found.into_iter().for_each(|task| schedule.set(task, Some(now), now));
        schedule.sweep = next;
    }
    if view.counts()?.idempotency_keys > 0 {
        let command = Command::ExpireKeys { before: context.replica.retention_time(), max_keys: max_removed };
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
    let mut after = TimerKey::before(from);
    let step = knob!(GcStep, SCAN_STEP);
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
    use campanile_model::{
        DELETED_KEPT, Decision, DeleteTask, FireItem, Idempotency, Next, Outcome, OutcomeItem, PauseTask, Retention,
        RunId, Schedule, TaskSpec, TriggerTask,
    };

    use super::super::testing::leader_context;
    use super::*;
    use crate::testing::{OneNode, at, named, webhook};

    #[test]
    fn every_task_gets_its_turn_although_all_stay_busy() {
        let all: BTreeSet<TaskId> = (1..=3 * TRIM_BATCH as u64).map(TaskId).collect();
        let mut collector = GarbageCollector::default();
        let mut trimmed = BTreeSet::new();
        for _ in 0..3 {
            all.iter().for_each(|task| collector.queue_trim(*task));
            trimmed.extend(collector.take_batch());
        }
        assert_eq!(trimmed, all);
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
            let run = started.run;
            let token = node.run(started.run).token;
            OutcomeItem {
                run,
                token,
                result: Outcome::Succeeded,
                status: None,
                error: String::new(),
                output: None,
                failure: None,
                breaker_delay: None,
            }
        });
        node.write(Command::Outcomes { lines: lines.collect() }).await;
        node.clock.shift(3_600_000);
        collect_garbage(&Arc::new(leader_context(&node)), [task].into(), &mut Trims::default(), Some(at(3600)))
            .await
            .unwrap();
        let view = node.replica.store().view();
        let left = (view.task(task).unwrap().map(|state| state.lines), view.counts().unwrap().idempotency_keys);
        assert_eq!(left, (Some(1), 0));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_trims_of_many_tasks_share_an_entry() {
        let node = OneNode::start().await;
        let spec = TaskSpec { retention: Retention { runs: 1, age: Millis(0) }, ..webhook(Vec::new()) };
        let mut tasks = Vec::new();
        for (name, runs) in [("a", 3), ("b", 1), ("c", 2)] {
            tasks.push(node.put(name, spec.clone()).await);
            for _ in 0..runs {
                node.end(node.trigger(name).await, Outcome::Succeeded).await;
            }
        }
        node.clock.shift(3_600_000);
        let before = node.replica.store().view().index();
        trim_ledgers(&leader_context(&node), tasks.iter().copied().collect(), &mut Cursors::new()).await.unwrap();
        let view = node.replica.store().view();
        let entries: Vec<u32> = view.tasks(&tasks).unwrap().into_iter().flatten().map(|task| task.lines).collect();
        assert_eq!((entries, view.index() - before), (vec![1, 1, 1], 1));
        node.stop().await;
    }

    /// Triggers the task `a` many times, and returns the runs.
    async fn trigger_many(node: &OneNode, count: usize) -> Vec<RunId> {
        let mut runs = Vec::new();
        for first in (0..count).step_by(1000) {
            let trigger = Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None });
            let replies = node.replica.propose(Lane::Api, vec![trigger; 1000.min(count - first)]).await.unwrap();
            runs.extend(replies.into_iter().map(|reply| match reply {
                Reply::Run(started) => started.run,
                reply => panic!("{reply:?}"),
            }));
        }
        runs
    }

    async fn end_all(node: &OneNode, runs: &[RunId], result: Outcome) {
        for runs in runs.chunks(1000) {
            let item = |&run| {
                let token = node.run(run).token;
                OutcomeItem::new(run, token, result)
            };
            node.write(Command::Outcomes { lines: runs.iter().map(item).collect() }).await;
        }
    }

    /// Trims a task's ledger, and returns how many runs of each group are left.
    async fn trim<const N: usize>(node: &OneNode, cursors: &mut Cursors, groups: [&[RunId]; N]) -> [usize; N] {
        let task = node.replica.store().view().find_task(&named("a")).unwrap().unwrap().id;
        trim_ledgers(&leader_context(node), [task].into(), cursors).await.unwrap();
        let view = node.replica.store().view();
        groups.map(|runs| runs.iter().filter(|run| view.run(**run).unwrap().is_some()).count())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn live_and_succeeded_runs_evict_no_dead_letter_and_stop_no_trim() {
        let node = OneNode::start().await;
        let mut cursors = Cursors::new();
        node.put("a", webhook(Vec::new())).await;
        let runs = trigger_many(&node, 12_400).await;
        let stuck = &runs[..1100];
        let failed = &runs[1100..1400];
        let early = &runs[1400..1410];
        let backlog = &runs[1410..];
        end_all(&node, failed, Outcome::Failed).await;
        end_all(&node, early, Outcome::Succeeded).await;
        assert_eq!(trim(&node, &mut cursors, [failed, early]).await, [300, 10], "live runs do not count");
        end_all(&node, backlog, Outcome::Succeeded).await;
        assert_eq!(trim(&node, &mut Cursors::new(), [early, backlog]).await, [10, backlog.len()], "new results stay");
        node.clock.shift(2 * limits::RESULT_KEPT.0 as i64);
        let left = trim(&node, &mut cursors, [stuck, failed, early, backlog]).await;
        assert_eq!(left, [1100, 300, 0, limits::LEDGER_LINES as usize]);
        assert_eq!(cursors.values().map(|(cursor, _)| cursor.passed()).sum::<u64>(), 1400, "they are not read again");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dead_letters_have_their_own_age_and_their_end_is_counted() {
        let node = OneNode::start().await;
        node.put("a", TaskSpec { retention: Retention { runs: 1, age: Millis(0) }, ..webhook(Vec::new()) }).await;
        let runs = trigger_many(&node, 4).await;
        end_all(&node, &runs[..2], Outcome::Failed).await;
        end_all(&node, &runs[2..], Outcome::Succeeded).await;
        for (days, failed, expired) in [(5, 2, 0), (10, 2, 0), (13, 2, 0), (15, 0, 2)] {
            node.clock.shift(days * 86_400_000);
            assert_eq!(trim(&node, &mut Cursors::new(), [&runs[..2], &runs[2..]]).await, [failed, 1]);
            assert_eq!(node.replica.store().view().job_counts("default").unwrap().expired, expired);
        }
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
                covered: Default::default(),
                offsets: Vec::new(),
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
            collect_garbage(&context, BTreeSet::new(), &mut Trims::default(), Some(at(secs))).await.unwrap();
            let view = node.replica.store().view();
            (view.index() - index_before, view.timers_trimmed_until())
        };
        assert_eq!(scan(5).await.0, 0, "nothing has been due yet");
        node.clock.shift(15_000);
        let scheduled_at = at(10);
        let decision = Decision::Fire;
        let lines = vec![FireItem {
            task,
            version: 1,
            scheduled_at,
            decision,
            next: None,
            calendars: Default::default(),
            covered: Default::default(),
            offsets: Vec::new(),
        }];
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
        let delete = DeleteTask { task: named("a"), if_version: None, cancel_runs: false, only_closes: false };
        node.write(Command::DeleteTask(delete)).await;
        let expires_at = DELETED_KEPT.0 as i64 / 1000;
        node.clock.shift(expires_at * 1000 + 9000);
        node.put("b", webhook(Vec::new())).await;
        let context = leader_context(&node);
        let view = node.replica.store().view();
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
        use campanile_model::{Entry, PreparedPut, PutMode, PutTask, TaskStatus};
        use campanile_store::Store;
        use campanile_store::engine::MemDisk;

        let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
        // Another build accepted this definition.
        let expression = "from the future".into();
        let time_zone = "UTC".into();
        let unusable = Schedule::Cron { expression, time_zone, dst: Default::default() };
        let puts = [("a", unusable, 10), ("b", Schedule::At(at(20)), 20)].map(|(name, schedule, secs)| {
            let next = Some(Next { scheduled_at: at(secs), due_at: at(secs) });
            let prepared = Some(PreparedPut { next, ..PreparedPut::restored(at(0)) });
            let task = named(name);
            let spec = webhook(vec![schedule]);
            let mode = PutMode::Create;
            let begins = TaskStatus::Active;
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
        let context = Arc::new(leader_context(&node));
        let mut gc = GarbageCollector::default();
        for (millis, scanned_at) in [(0, 0), (9999, 0), (10_000, 10_000), (19_999, 10_000), (9999, 9999)] {
            node.clock.shift(millis);
            gc.tick(&context, at(0));
            drop(gc.trims.lock().await);
            assert_eq!(gc.scanned_at, Some(at(0).saturating_add(Millis(scanned_at))), "{millis} ms later");
            gc.tick(&context, at(0));
            assert!(gc.trims.try_lock().is_ok(), "a scan has just run");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_job_runs_at_a_time_and_takes_one_batch() {
        let node = OneNode::start().await;
        let context = Arc::new(leader_context(&node));
        let mut gc = GarbageCollector::default();
        (0..=TRIM_BATCH as u64).for_each(|task| gc.queue_trim(TaskId(task)));
        let running_job = gc.trims.clone().lock_owned().await;
        gc.tick(&context, at(0));
        assert_eq!((gc.tasks.len(), gc.scanned_at), (TRIM_BATCH + 1, None));
        drop(running_job);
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
        let context = Arc::new(leader_context(&node));
        let trimmed_until = stored().2;
        node.clock.shift(9000);
        collect_garbage(&context, [task].into(), &mut Trims::default(), None).await.unwrap();
        assert_eq!(stored(), (Some(2), 5, trimmed_until));
        // The idempotency keys have expired by then.
        node.clock.shift(3_600_000);
        collect_garbage(&context, BTreeSet::new(), &mut Trims::default(), Some(at(3600))).await.unwrap();
        assert_eq!(stored(), (Some(2), 0, trimmed_until), "there are no timers");
        node.stop().await;
    }
}
