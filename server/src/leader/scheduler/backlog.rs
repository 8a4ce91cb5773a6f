//! Catch-up of overdue timers: those that were overdue when this node became leader, or became so in a later
//! outage. The backlog decides them oldest first, at a bounded rate and in its own lane, so that it never delays timers
//! that are on time (P8).
//!
//! It also takes decisions that were not committed in time, and leases that look expired only because the clock jumped.
//! Timers of paused tasks go last: they fire nothing, and a hundred thousand can be due at one instant. Task expiries
//! stay on disk while the expiry queue is full.

use std::collections::VecDeque;

use campanile_model::{AttemptItem, Command, FireItem, Millis, TaskId, Timer, Timestamp, limits};
use campanile_raft::Lane;
use campanile_seam::{knob, sometimes};
use campanile_store::{StoreError, TimerKey, View};

use super::busy_period::late_after;
use super::decide::{decide_leases, decide_retry, decide_task, rearm};
use super::due_queue::Expired;
use super::proposals::{ATTEMPTS_PER_COMMAND, Proposals, Redo, Subject};
use super::window::{WheelTimer, Window, timer_of_row};
use super::{Context, Proposal, Source};

/// Maximum overdue timers in memory. Beyond that they are dropped and read again from the time index, which holds every
/// timer until it is decided. So a million timers due in one minute stay on disk.
const MAX_LATE_TIMERS: usize = 20_000;
/// Maximum pages read in one tick while they yield no relevant timer.
const MAX_EMPTY_PAGES: usize = 8;
/// Maximum rows read in one tick in search of task expiries.
const EXPIRY_ROWS_PER_TICK: usize = 4096;

/// Overdue timers, and the rate limiter that paces their decisions.
pub(crate) struct Backlog {
    rate_per_second: u32,
    /// The backlog reads rows of the time index before this instant. The window reads the later ones.
    until: Timestamp,
    /// The last row read; `None` once all have been.
    after: Option<TimerKey>,
    /// Timers that became overdue in the window, and decisions to redo. Bounded by [`MAX_LATE_TIMERS`].
    late: VecDeque<(Timestamp, LateItem)>,
    /// Timers of paused tasks.
    paused: DeferredRange,
    /// Task expiries that did not fit in the expiry queue.
    expiries: DeferredRange,
    /// Decisions allowed now, in thousandths. Negative after a task with many due occurrences.
    allowance_milli: i64,
    refilled_at: Timestamp,
    /// Earliest timers of the proposals in flight.
    in_flight: Option<Timestamp>,
    proposals_in_flight: u32,
}

/// The range of the time index that holds the deferred timers of one kind: after a key and before an instant.
#[derive(Default)]
struct DeferredRange(Option<(TimerKey, Timestamp)>);

impl DeferredRange {
    /// Extends the range to cover a timer at `wake_at`.
    fn defer(&mut self, wake_at: Timestamp) {
        let first = TimerKey::before(wake_at);
        let last = just_after(wake_at);
        self.0 = Some(self.0.map_or((first, last), |(after, until)| (after.min(first), until.max(last))));
    }

    fn first_due(&self) -> Option<Timestamp> {
        self.0.map(|(after, _)| after.wake_at)
    }

    /// Reads the next timers that match `is_of_kind`, at most `count`.
    fn read(
        &mut self,
        view: &View,
        count: usize,
        is_of_kind: fn(&WheelTimer) -> bool,
    ) -> Result<Vec<Expired>, StoreError> {
        let mut batch = Vec::new();
        for _ in 0..MAX_EMPTY_PAGES {
            let Some((after, until)) = self.0.filter(|_| batch.is_empty()) else { break };
            let rows = view.timers(Some(after), until, count)?;
            self.0 = rows.last().filter(|_| rows.len() == count).map(|row| (row.key, until));
            batch = rows.iter().filter_map(timer_of_row).filter(|(_, armed)| is_of_kind(armed)).collect();
        }
        Ok(batch)
    }
}

/// An overdue item that needs a decision.
enum LateItem {
    Timer(WheelTimer),
    /// A task to decide from its row, whatever its next timer is by now.
    Task(TaskId),
}

impl LateItem {
    /// Returns the task to decide, if this item is about a task.
    fn task(&self) -> Option<TaskId> {
        match self {
            Self::Timer(WheelTimer::Task(task, _)) | Self::Task(task) => Some(*task),
            Self::Timer(WheelTimer::Retry(..) | WheelTimer::Expire(_) | WheelTimer::Leases(_)) => None,
        }
    }

    /// Returns a key of the time index just before this item's timer. Most of a burst may be decided while its rows are
    /// still there, so a precise key avoids reading them again.
    fn key_before(&self, wake_at: Timestamp) -> TimerKey {
        match self.task() {
            Some(task) => TimerKey { wake_at, timer: Timer::Task(TaskId(task.0.saturating_sub(1))) },
            None => TimerKey::before(wake_at),
        }
    }
}

impl Backlog {
    pub fn new(view: &View, now: Timestamp, rate_per_second: u32) -> Self {
        let until = now.saturating_sub(late_after());
        let from = view.timers_trimmed_until();
        Self {
            rate_per_second,
            until,
            after: (from < until).then(|| TimerKey::before(from)),
            late: VecDeque::new(),
            paused: DeferredRange::default(),
            expiries: DeferredRange::default(),
            allowance_milli: 0,
            refilled_at: now,
            in_flight: None,
            proposals_in_flight: 0,
        }
    }

    pub fn reads_until(&self) -> Timestamp {
        self.until
    }

    /// Adds overdue timers. Task expiries and timers of paused tasks are left on disk.
    pub fn add(&mut self, mut late: Vec<Expired>, now: Timestamp) {
        for (wake_at, _) in late.extract_if(.., |(_, armed)| is_expiry(armed)) {
            self.expiries.defer(wake_at);
        }
        let late = self.defer_paused(late.into_iter());
        self.late.extend(late);
        self.spill(now);
    }

    /// Defers timers of paused tasks until nothing else is overdue, and returns the other timers.
    fn defer_paused(&mut self, timers: impl Iterator<Item = Expired>) -> Vec<(Timestamp, LateItem)> {
        let mut others = Vec::new();
        for (wake_at, armed) in timers {
            if is_paused(&armed) {
                self.paused.defer(wake_at);
            } else {
                others.push((wake_at, LateItem::Timer(armed)));
            }
        }
        others
    }

    /// Drops the in-memory timers if there are too many, to read them from disk again. Some may then be decided twice,
    /// which is a no-op.
    fn spill(&mut self, now: Timestamp) {
        if self.late.len() <= knob!(LateTimers, MAX_LATE_TIMERS) {
            return;
        }
        sometimes!(BacklogSpilled);
        let first = self.late.iter().map(|(wake_at, late)| late.key_before(*wake_at)).min();
        let last = self.late.iter().map(|(wake_at, _)| *wake_at).max();
        if let (Some(first), Some(last)) = (first, last) {
            self.after = Some(self.after.map_or(first, |after| after.min(first)));
            // Include `now`: a timer armed when it was already overdue can wake at this very instant.
            self.until = self.until.max(just_after(last.max(now)));
        }
        self.late.clear();
    }

    /// Queues decisions that were not committed in time and are overdue by now. Each is redone from the state at its
    /// turn.
    pub fn decide_again(&mut self, undecided: Vec<Redo>, now: Timestamp) {
        for undecided in undecided {
            let late = match undecided.subject {
                Subject::Task(task) => LateItem::Task(task),
                Subject::Retry(run, token) => LateItem::Timer(WheelTimer::Retry(run, token)),
            };
            self.late.push_back((undecided.wake_at, late));
        }
        self.spill(now);
    }

    /// Returns the time of the earliest timer that the backlog has not finished deciding.
    pub fn first_due(&self) -> Option<Timestamp> {
        let on_disk = self.after.map(|key| key.wake_at);
        let late = self.late.iter().map(|(wake_at, _)| *wake_at).min();
        [on_disk, late, self.paused.first_due(), self.expiries.first_due(), self.in_flight].into_iter().flatten().min()
    }

    /// Records that one of the backlog's proposals has ended.
    pub fn on_proposal_finished(&mut self) {
        self.proposals_in_flight = self.proposals_in_flight.saturating_sub(1);
        if self.proposals_in_flight == 0 {
            self.in_flight = None;
        }
    }

    /// Decides as many timers as the rate allows. Waits until the previous proposals are answered, so that the rows it
    /// reads are current.
    pub fn tick(
        &mut self,
        context: &Context,
        now: Timestamp,
        proposals: &mut Proposals,
        window: &mut Window,
    ) -> Result<(), StoreError> {
        self.queue_expiries(context, proposals)?;
        let elapsed_ms = now.since(self.refilled_at).0.min(1000) as i64;
        self.refilled_at = now;
        let rate = i64::from(self.rate_per_second);
        // The allowance accumulates for at most a quarter of a second.
        self.allowance_milli = (self.allowance_milli + rate * elapsed_ms).min(rate * 250);
        let idle = self.after.is_none() && self.late.is_empty() && self.paused.first_due().is_none();
        if idle || self.proposals_in_flight > 0 || self.allowance_milli < 1000 {
            return Ok(());
        }
        let view = context.replica.store().view();
        let count = (self.allowance_milli / 1000) as usize;
        let batch = if self.after.is_some() {
            self.read(&view, count)?
        } else {
            let mut batch: Vec<_> = self.late.drain(..count.min(self.late.len())).collect();
            // Lease timers can stay queued for long after a clock jump. Paused tasks must not wait for them.
            if batch.len() < count {
                let paused = self.paused.read(&view, count - batch.len(), is_paused)?;
                batch.extend(paused.into_iter().map(|(wake_at, armed)| (wake_at, LateItem::Timer(armed))));
            }
            batch
        };
        self.decide(context, &view, batch, now, proposals, window)
    }

    /// Reads the next overdue timers from disk.
    fn read(&mut self, view: &View, count: usize) -> Result<Vec<(Timestamp, LateItem)>, StoreError> {
        let mut batch = Vec::new();
        for _ in 0..MAX_EMPTY_PAGES {
            let Some(after) = self.after.filter(|_| batch.is_empty()) else { break };
            let rows = view.timers(Some(after), self.until, count)?;
            self.after = rows.last().filter(|_| rows.len() == count).map(|row| row.key);
            batch = self.defer_paused(rows.iter().filter_map(timer_of_row));
        }
        Ok(batch)
    }

    /// Moves deferred task expiries from disk to the expiry queue, as many as fit.
    fn queue_expiries(&mut self, context: &Context, proposals: &mut Proposals) -> Result<(), StoreError> {
        let capacity = proposals.expiry_capacity().min(EXPIRY_ROWS_PER_TICK);
        if capacity == 0 || self.expiries.first_due().is_none() {
            return Ok(());
        }
        for (wake_at, armed) in self.expiries.read(&context.replica.store().view(), capacity, is_expiry)? {
            if let WheelTimer::Expire(task) = armed {
                proposals.expire(task, wake_at);
            }
        }
        Ok(())
    }

    fn decide(
        &mut self,
        context: &Context,
        view: &View,
        batch: Vec<(Timestamp, LateItem)>,
        now: Timestamp,
        proposals: &mut Proposals,
        window: &mut Window,
    ) -> Result<(), StoreError> {
        let decided_at = context.clock.instant();
        let mut commands = Vec::new();
        let mut lines: Vec<FireItem> = Vec::new();
        let mut attempts: Vec<AttemptItem> = Vec::new();
        let first = batch.iter().map(|(wake_at, _)| *wake_at).min();
        let tasks: Vec<TaskId> = batch.iter().filter_map(|(_, late)| late.task()).collect();
        let mut states = view.tasks(&tasks)?.into_iter();
        for (wake_at, late) in batch {
            // Charge a tenth of a decision for the read, so that stale rows count against the rate too.
            self.allowance_milli -= 100;
            let timer = match late {
                LateItem::Timer(WheelTimer::Task(_, timer)) => Some(timer),
                LateItem::Task(_) => None,
                LateItem::Timer(WheelTimer::Retry(run, token)) => {
                    attempts.extend(decide_retry(context, view, wake_at, run, token, now)?);
                    continue;
                }
                LateItem::Timer(WheelTimer::Leases(position)) => {
                    match decide_leases(context, view, wake_at, position, now)? {
                        Some(lines) => attempts.extend(lines),
                        None => self.add(vec![(wake_at, WheelTimer::Leases(position))], now),
                    }
                    continue;
                }
                LateItem::Timer(WheelTimer::Expire(task)) => {
                    proposals.expire(task, wake_at);
                    continue;
                }
            };
            let Some(state) = states.next().flatten() else { continue };
            let decisions = decide_task(context, view, &state, timer.as_ref(), now)?;
            if decisions.lines.is_empty() {
                rearm(&state, timer.as_ref(), now, window);
            }
            self.allowance_milli -= 1000 * decisions.lines.len() as i64;
            lines.extend(decisions.lines);
            // Bound the decisions per entry, however many one task contributes.
            if lines.len() >= knob!(CatchUpPerEntry, limits::CATCH_UP_PER_ENTRY) {
                commands.push(Command::Fire { lines: std::mem::take(&mut lines) });
            }
        }
        if !lines.is_empty() {
            commands.push(Command::Fire { lines });
        }
        commands.extend(attempts.chunks(ATTEMPTS_PER_COMMAND).map(|lines| Command::Attempts { lines: lines.to_vec() }));
        for command in commands {
            self.proposals_in_flight += 1;
            self.in_flight = self.in_flight.into_iter().chain(first).min();
            let lane = Lane::Backlog;
            let from = Source::Backlog;
            proposals.push(Proposal {
                lane,
                commands: vec![command],
                source: from,
                first_due: first,
                due_times: Vec::new(),
                decided_at: Some(decided_at),
            });
        }
        Ok(())
    }
}

/// Returns whether a timer belongs to a paused task, so that it can only record skipped occurrences.
fn is_paused(armed: &WheelTimer) -> bool {
    matches!(armed, WheelTimer::Task(_, timer) if timer.paused)
}

fn is_expiry(armed: &WheelTimer) -> bool {
    matches!(armed, WheelTimer::Expire(_))
}

/// Returns the exclusive upper bound that includes a timer at `last`.
fn just_after(last: Timestamp) -> Timestamp {
    last.saturating_add(Millis(1))
}

#[cfg(test)]
mod tests {
    use campanile_model::{
        AttemptAction, CatchUp, CatchUpPolicy, Claim, DELETED_KEPT, DeleteTask, Outcome, PutMode, PutTask, Reply,
        RunId, Schedule, TaskSpec, TaskStatus, Token, WorkerName,
    };
    use campanile_store::Store;
    use campanile_store::engine::MemDisk;

    use super::super::decide::decide_expired;
    use super::super::due_queue::DueQueue;
    use super::super::testing::{drain_commands, leader_context};
    use super::*;
    use crate::testing::{OneNode, at, named, queue_task, webhook};

    #[tokio::test(flavor = "multi_thread")]
    async fn overdue_timers_are_decided_in_order_at_the_catch_up_rate() {
        let node = OneNode::start().await;
        let mut tasks = Vec::new();
        for secs in [3, 1, 2] {
            tasks.push(node.put(&format!("at-{secs}"), webhook(vec![Schedule::At(at(secs))])).await);
        }
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(60));
        let mut backlog = Backlog::new(&node.replica.store().view(), at(60), 4);
        let mut decided = Vec::new();
        for step in 1..=8 {
            let now = at(60).saturating_add(Millis(250 * step));
            backlog.tick(&context, now, &mut proposals, &mut window).unwrap();
            for command in drain_commands(&context, &mut proposals) {
                let Command::Fire { lines } = &command else { panic!("{command:?}") };
                decided.extend(lines.iter().map(|line| (step, line.task)));
                backlog.on_proposal_finished();
            }
        }
        // The rate is four a second, and reading rows uses part of it.
        assert_eq!(decided, [(1, tasks[1]), (3, tasks[2]), (5, tasks[0])]);
        assert_eq!(backlog.first_due(), None);
        node.stop().await;
    }

    fn stale_retry() -> WheelTimer {
        WheelTimer::Retry(RunId(1), Token(1))
    }

    async fn put_paused(node: &OneNode, name: &str) -> TaskId {
        let task = named(name);
        let spec = webhook(vec![Schedule::Every(Millis::from_secs(10))]);
        let mode = PutMode::Create;
        let begins = TaskStatus::Paused;
        let put =
            PutTask { task, spec, mode, begins, idempotency: None, prepared: None, author: None, rollback_of: None };
        let Reply::Task(created) = node.write(Command::PutTask(Box::new(put))).await else {
            panic!("the task was not created")
        };
        created.id
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn paused_tasks_use_the_leftover_allowance() {
        let node = OneNode::start().await;
        let paused = put_paused(&node, "a").await;
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(60));
        let view = node.replica.store().view();
        let paused_rows = view.timers(None, at(30), 9).unwrap();
        let mut backlog = Backlog::new(&view, at(60), 12);
        // Pretend that the time index has been read.
        backlog.after = None;
        backlog.add(paused_rows.iter().filter_map(timer_of_row).chain([(at(40), stale_retry())]).collect(), at(60));
        backlog.tick(&context, at(61), &mut proposals, &mut window).unwrap();
        let commands = drain_commands(&context, &mut proposals);
        let [Command::Fire { lines }] = &commands[..] else { panic!("{commands:?}") };
        assert!(lines.iter().all(|line| line.task == paused));
        assert_eq!(backlog.first_due(), Some(paused_rows[0].key.wake_at), "the earliest timer in flight");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn paused_tasks_are_decided_after_all_other_overdue_timers() {
        let node = OneNode::start().await;
        let paused = [put_paused(&node, "a").await, put_paused(&node, "b").await];
        let mut expected = Vec::new();
        for secs in [30, 40] {
            expected.push(node.put(&format!("at-{secs}"), webhook(vec![Schedule::At(at(secs))])).await);
        }
        expected.extend(paused);
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(60));
        let view = node.replica.store().view();
        let paused_rows = view.timers(None, at(30), 9).unwrap();
        assert_eq!(paused_rows.len(), 2);
        let mut backlog = Backlog::new(&view, at(60), 4);
        // The same timers are on disk, so adding them must not keep them in memory.
        backlog.add(paused_rows.iter().filter_map(timer_of_row).collect(), at(60));
        assert!(backlog.late.is_empty());
        let mut decided = Vec::new();
        for step in 1..=30 {
            let now = at(60).saturating_add(Millis(250 * step));
            backlog.tick(&context, now, &mut proposals, &mut window).unwrap();
            for command in drain_commands(&context, &mut proposals) {
                let Command::Fire { lines } = &command else { panic!("{command:?}") };
                decided.extend(lines.iter().map(|line| line.task));
                backlog.on_proposal_finished();
            }
        }
        assert_eq!((decided, backlog.first_due()), (expected, None));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn full_expiry_queue_defers_expiries_without_delaying_fires() {
        let node = OneNode::start().await;
        let deleted = node.put("gone", webhook(Vec::new())).await;
        node.write(Command::DeleteTask(DeleteTask {
            task: named("gone"),
            if_version: None,
            cancel_runs: false,
            only_closes: false,
        }))
        .await;
        let now = at(0).saturating_add(DELETED_KEPT).saturating_add(Millis::from_secs(5));
        let due = node.put("due", webhook(vec![Schedule::At(now)])).await;
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(now);
        let view = node.replica.store().view();
        (0..proposals.expiry_capacity()).for_each(|_| proposals.expire(TaskId(0), at(0)));
        let mut queue = DueQueue::new(now);
        let mut backlog = Backlog::new(&view, now, 4);
        // Pretend that the time index has been read.
        backlog.after = None;
        queue.extend(view.timers(None, just_after(now), 9).unwrap().iter().filter_map(timer_of_row).collect(), now);
        backlog.add(decide_expired(&context, &mut queue, now, &mut proposals).unwrap(), now);
        let mut tick = |backlog: &mut Backlog| {
            backlog.tick(&context, now, &mut proposals, &mut window).unwrap();
            let tasks = drain_commands(&context, &mut proposals).into_iter().flat_map(|command| match command {
                Command::Fire { lines } => lines.iter().map(|line| line.task).collect(),
                Command::ExpireTask { task, .. } => vec![task],
                command => panic!("{command:?}"),
            });
            tasks.filter(|task| *task != TaskId(0)).collect::<Vec<_>>()
        };
        assert_eq!(tick(&mut backlog), [due]);
        assert!(backlog.first_due().is_some_and(|first| first < now), "the expiry timer must not be trimmed yet");
        assert_eq!((tick(&mut backlog), backlog.first_due()), (vec![deleted], None));
        node.stop().await;
    }

    #[test]
    fn too_many_late_timers_are_read_from_disk_again() {
        let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
        let mut backlog = Backlog::new(&store.view(), at(60), 4);
        // Pretend that the time index has been read.
        backlog.after = None;
        let late = |secs| (at(secs), stale_retry());
        backlog.add(vec![late(9); MAX_LATE_TIMERS], at(60));
        assert_eq!((backlog.first_due(), backlog.reads_until()), (Some(at(9)), at(50)));
        backlog.add(vec![late(8)], at(60));
        let from = at(8).saturating_sub(Millis(1));
        let until = at(60).saturating_add(Millis(1));
        assert_eq!((backlog.first_due(), backlog.reads_until()), (Some(from), until));
        assert!(backlog.late.is_empty());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn backlog_spans_from_the_trim_point_to_the_window() {
        let node = OneNode::start().await;
        node.clock.shift(50_000);
        node.write(Command::TrimTimers { before: at(50) }).await;
        let view = node.replica.store().view();
        let just_before = at(50).saturating_sub(Millis(1));
        for (now, first_due) in [(59, None), (60, None), (61, Some(just_before))] {
            let backlog = Backlog::new(&view, at(now), 4);
            assert_eq!((backlog.first_due(), backlog.reads_until()), (first_due, at(now - 10)), "second {now}");
        }
        node.stop().await;
    }

    /// Returns a recurring task that fires every occurrence missed within `window`.
    fn fire_all_task(every: Millis, window: Millis) -> TaskSpec {
        let catch_up = CatchUp { grace: Millis::from_secs(1), window, policy: CatchUpPolicy::FireAll };
        TaskSpec { catch_up, ..webhook(vec![Schedule::Every(every)]) }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn task_with_many_occurrences_delays_the_next_in_proportion() {
        let node = OneNode::start().await;
        let many = node.put("many", fire_all_task(Millis::from_secs(10), Millis::from_hours(1))).await;
        let one_shot = node.put("one", webhook(vec![Schedule::At(at(12))])).await;
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(35));
        let mut backlog = Backlog::new(&node.replica.store().view(), at(35), 4);
        let mut decided = Vec::new();
        for step in 1..=6 {
            let now = at(35).saturating_add(Millis(250 * step));
            backlog.tick(&context, now, &mut proposals, &mut window).unwrap();
            for command in drain_commands(&context, &mut proposals) {
                let Command::Fire { lines } = &command else { panic!("{command:?}") };
                decided.push((step, lines.iter().map(|line| line.task).collect::<Vec<_>>()));
                backlog.on_proposal_finished();
            }
        }
        assert_eq!(decided, [(1, vec![many; 3]), (5, vec![one_shot])]);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stale_timer_costs_a_tenth_of_a_decision() {
        let node = OneNode::start().await;
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(60));
        let mut backlog = Backlog::new(&node.replica.store().view(), at(60), 8);
        // Pretend that the time index has been read.
        backlog.after = None;
        backlog.add(vec![(at(1), stale_retry()); 30], at(60));
        for _ in 0..20 {
            let now = at(60).saturating_add(Millis(250));
            backlog.tick(&context, now, &mut proposals, &mut window).unwrap();
        }
        // The allowance is two decisions: two timers go first, then one per tick while a whole decision is left.
        assert_eq!(backlog.late.len(), 30 - 11);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn decisions_per_entry_are_bounded_and_all_entries_are_awaited() {
        let node = OneNode::start().await;
        node.put("many", fire_all_task(Millis::from_secs(1), Millis::from_days(1))).await;
        node.put("one", webhook(vec![Schedule::At(at(2))])).await;
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(0));
        let now = at(2 * limits::CATCH_UP_PER_ENTRY as i64);
        let mut backlog = Backlog::new(&node.replica.store().view(), now, 8);
        backlog.tick(&context, now.saturating_add(Millis(250)), &mut proposals, &mut window).unwrap();
        let sizes = drain_commands(&context, &mut proposals).into_iter().map(|command| match command {
            Command::Fire { lines } => lines.len(),
            command => panic!("{command:?}"),
        });
        assert_eq!(sizes.collect::<Vec<_>>(), [limits::CATCH_UP_PER_ENTRY, 1]);
        let first_due = [0; 3].map(|_| {
            let first_due = backlog.first_due();
            backlog.on_proposal_finished();
            first_due
        });
        assert_eq!(first_due, [at(1), at(1), at(2)].map(Some), "reading resumes at the last row read");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn uncommitted_decisions_are_redone_in_order() {
        let node = OneNode::start().await;
        let mut undecided = Vec::new();
        for (secs, wake_secs) in [(1, 1), (2, 2), (80, 3)] {
            let task = node.put(&format!("at-{secs}"), webhook(vec![Schedule::At(at(secs))])).await;
            undecided.push(Redo { wake_at: at(wake_secs), subject: Subject::Task(task) });
        }
        let tasks: Vec<TaskId> = undecided.iter().filter_map(|undecided| undecided.subject.task()).collect();
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(60));
        let view = node.replica.store().view();
        window.fill(&view, at(60), at(60), 0).unwrap();
        assert_eq!(window.advance(at(80)).len(), 1, "the last timer expired, then the clock was set back");
        let mut backlog = Backlog::new(&view, at(60), 8);
        // Pretend that the time index has been read.
        backlog.after = None;
        backlog.decide_again(undecided, at(60));
        let mut tick = |backlog: &mut Backlog, secs| {
            backlog.tick(&context, at(secs), &mut proposals, &mut window).unwrap();
            let lines = drain_commands(&context, &mut proposals).into_iter().flat_map(|command| match command {
                Command::Fire { lines } => lines,
                command => panic!("{command:?}"),
            });
            lines.map(|line| line.task).collect::<Vec<TaskId>>()
        };
        assert_eq!(tick(&mut backlog, 61), tasks[..2]);
        assert_eq!(
            (tick(&mut backlog, 62), backlog.first_due()),
            (Vec::new(), Some(at(1))),
            "the first two are in flight"
        );
        backlog.on_proposal_finished();
        assert_eq!(backlog.first_due(), Some(at(3)));
        assert_eq!((tick(&mut backlog, 63), backlog.first_due()), (Vec::new(), None));
        assert_eq!(window.advance(at(80)).len(), 1, "the timer is armed again");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn overdue_leases_retries_and_expiries_are_decided() {
        let node = OneNode::start().await;
        node.put("hook", webhook(Vec::new())).await;
        let retried = node.trigger("hook").await;
        node.end(retried, Outcome::Retry { after: Millis::from_secs(10), timed_out: false }).await;
        node.put("work", queue_task()).await;
        let leased = node.trigger("work").await;
        let worker = WorkerName { namespace: "default".into(), name: "w".into() };
        node.write(Command::Claim(Box::new(Claim::new(worker, "mail", Millis::from_secs(30))))).await;
        let deleted = node.put("gone", webhook(Vec::new())).await;
        let delete = DeleteTask { task: named("gone"), if_version: None, cancel_runs: false, only_closes: false };
        node.write(Command::DeleteTask(delete)).await;

        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut window = Window::new(at(3600));
        let mut backlog = Backlog::new(&node.replica.store().view(), at(3600), 100);
        backlog.tick(&context, at(3601), &mut proposals, &mut window).unwrap();
        let commands = drain_commands(&context, &mut proposals);
        let [Command::Attempts { lines }, Command::ExpireTask { task, .. }] = &commands[..] else {
            panic!("{commands:?}")
        };
        let actions: Vec<_> = lines.iter().map(|line| (line.run, line.action)).collect();
        assert_eq!(actions, [(leased, AttemptAction::Return), (retried, AttemptAction::Retry)]);
        assert_eq!(*task, deleted);
        node.stop().await;
    }

    #[test]
    fn spill_skips_the_decided_part_of_a_burst() {
        let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
        let mut backlog = Backlog::new(&store.view(), at(60), 4);
        backlog.after = None;
        let undecided = |task| Redo { wake_at: at(9), subject: Subject::Task(TaskId(task)) };
        backlog.decide_again((0..=MAX_LATE_TIMERS as u64).map(|n| undecided(1000 + n)).collect(), at(60));
        assert_eq!(backlog.after, Some(TimerKey { wake_at: at(9), timer: Timer::Task(TaskId(999)) }));
    }
}
