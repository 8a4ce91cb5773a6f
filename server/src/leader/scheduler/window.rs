//! The timers of the near future, in memory. The timing wheel is fed from the time index on disk as its far edge
//! advances, and from the effects of entries applied meanwhile.
//!
//! Timers beyond the edge stay on disk, and so does most of a burst inside it ([`SpilledRanges`]). So memory follows
//! the window, not the number of tasks. If more timers are armed inside the window than fit, the edge moves back.

use std::time::Duration;

use campanile_model::{LogPosition, Millis, RunId, TaskId, Timer, Timestamp, Token};
use campanile_seam::{knob, planted, probe_fill, sometimes};
use campanile_store::{StoreError, TaskTimer, TimerKey, TimerRow, View};
use campanile_timer::Wheel;

use super::spilled_ranges::SpilledRanges;

/// How far ahead the wheel is filled.
const HORIZON: Millis = Millis::from_secs(30);
/// With this many timers in the wheel, dense ranges mostly stay on disk.
pub(super) const CAPACITY: usize = 200_000;
/// Rows read from the time index in one step.
pub(super) const STEP: usize = 8192;
/// Maximum rows read in one fill, so that a long read does not delay due timers.
const ROWS_PER_FILL: usize = 4 * STEP;
/// Minimum cost of one step, in rows.
const SEEK_COST: usize = 128;
/// Longest sleep when nothing is due. The effects of new timers wake the loop anyway.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// A timer of the wheel.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WheelTimer {
    Task(TaskId, TaskTimer),
    Retry(RunId, Token),
    Expire(TaskId),
    Leases(LogPosition),
}

/// An expired timer, with the time at which it was due.
pub(crate) type Expired = (Timestamp, WheelTimer);

pub(crate) struct Window {
    wheel: Wheel<WheelTimer>,
    /// Rows up to here, inclusive, are in the wheel (or were); later ones are on disk only.
    edge: Option<TimerKey>,
    /// The index has been read up to this instant, except for `spilled`.
    filled_until: Timestamp,
    /// Ranges inside the window that stay on disk.
    spilled: SpilledRanges,
    /// Timers up to this instant have expired before, here or under another leader, so most of their rows are decided.
    expired_until: Timestamp,
}

impl Window {
    /// Creates an empty window that starts at `now`.
    pub fn new(now: Timestamp) -> Self {
        let spilled = SpilledRanges::default();
        Self { wheel: Wheel::new(now), edge: None, filled_until: Timestamp::MIN, spilled, expired_until: now }
    }

    pub fn len(&self) -> usize {
        self.wheel.len()
    }

    /// Returns how long until a timer is due or the edge is reached. Spilled ranges count only with `include_spilled`.
    pub fn until_due(&self, now: Timestamp, include_spilled: bool) -> Duration {
        let due = if include_spilled { self.first_due() } else { self.first_in_memory() };
        due.since(now).to_std().min(MAX_SLEEP)
    }

    /// Returns the instant before which every timer has expired, except those of the backlog.
    pub fn first_due(&self) -> Timestamp {
        self.spilled.first_due().into_iter().fold(self.first_in_memory(), Timestamp::min)
    }

    /// Like [`Self::first_due`], but ignores spilled ranges.
    fn first_in_memory(&self) -> Timestamp {
        self.wheel.next_deadline().into_iter().fold(self.filled_until, Timestamp::min)
    }

    pub fn advance(&mut self, now: Timestamp) -> Vec<(Timestamp, WheelTimer)> {
        let now = if planted!(EarlyFire) { now.saturating_add(Millis(120)) } else { now };
        let mut due = Vec::new();
        self.wheel.advance(now, &mut due);
        due
    }

    /// Returns whether a spilled range is due.
    pub fn has_due_spill(&self, now: Timestamp) -> bool {
        self.spilled.due(now).is_some()
    }

    /// Reads one page of the due spilled range. Returns its expired timers, and puts the others in the wheel.
    pub fn read_spilled(&mut self, view: &View, now: Timestamp) -> Result<Vec<Expired>, StoreError> {
        let Some(range) = self.spilled.due(now) else { return Ok(Vec::new()) };
        let step = knob!(WindowStep, STEP);
        let rows = view.timers(Some(range.after), range.until, step)?;
        self.spilled.advance(rows.last().filter(|_| rows.len() == step).map(|row| row.key));
        let mut expired = Vec::new();
        for (wake_at, armed) in self.undecided_timers(view, &rows)? {
            if wake_at <= now {
                expired.push((wake_at, armed));
            } else {
                self.wheel.insert(wake_at, armed);
            }
        }
        Ok(expired)
    }

    pub fn arm_task(&mut self, task: TaskId, wake_at: Timestamp, timer: TaskTimer) {
        self.arm(TimerKey { wake_at, timer: Timer::Task(task) }, WheelTimer::Task(task, timer));
    }

    pub fn arm_retry(&mut self, run: RunId, wake_at: Timestamp, token: Token) {
        self.arm(TimerKey { wake_at, timer: Timer::Retry(run) }, WheelTimer::Retry(run, token));
    }

    pub fn arm_expiry(&mut self, task: TaskId, wake_at: Timestamp) {
        self.arm(TimerKey { wake_at, timer: Timer::Expire(task) }, WheelTimer::Expire(task));
    }

    pub fn arm_leases(&mut self, position: LogPosition, wake_at: Timestamp) {
        self.arm(TimerKey { wake_at, timer: Timer::Leases(position) }, WheelTimer::Leases(position));
    }

    /// Adds a timer that lies inside the window. A timer beyond the edge or in a spilled range is read from disk later.
    fn arm(&mut self, key: TimerKey, armed: WheelTimer) {
        let inside = key.wake_at < self.filled_until || self.edge.is_some_and(|edge| key <= edge);
        if !inside || self.spilled.contains(key) {
            return;
        }
        self.wheel.insert(key.wake_at, armed);
        if self.wheel.len() > 2 * knob!(WindowTimers, CAPACITY) {
            sometimes!(WindowFull);
            tracing::debug!(timers = self.wheel.len(), "the timing wheel is full; the latest timers stay on disk");
            self.shrink();
        }
        probe_fill!("conductor window", self.wheel.len(), 2 * knob!(WindowTimers, CAPACITY));
    }

    /// Keeps only the earliest timers, and moves the edge back so that the rest are read from disk later.
    fn shrink(&mut self) {
        let now = self.wheel.now();
        let mut timers = Vec::with_capacity(self.wheel.len());
        self.wheel.advance(Timestamp::LAST, &mut timers);
        let (until, _) = timers[knob!(WindowTimers, CAPACITY)];
        self.wheel.clear(now);
        for (wake_at, armed) in timers.into_iter().take_while(|(wake_at, _)| *wake_at < until) {
            self.wheel.insert(wake_at, armed);
        }
        self.spilled.truncate(until);
        self.filled_until = until;
        self.edge = Some(TimerKey::before(until));
        // The edge may now be before timers that have already expired.
        self.expired_until = self.expired_until.max(now);
    }

    /// Returns whether the edge is too near and the wheel has capacity.
    pub fn needs_fill(&self, now: Timestamp) -> bool {
        let far_enough = now.saturating_add(Millis(knob!(WindowHorizon, HORIZON).0 / 4 * 3));
        // Stop at 1.5 times the capacity, so that the last step stays within twice the capacity.
        self.filled_until < far_enough && self.wheel.len() < knob!(WindowTimers, CAPACITY) / 2 * 3
    }

    /// Returns whether timers that are due by now are still unread.
    pub fn is_at_edge(&self, now: Timestamp) -> bool {
        self.filled_until <= now
    }

    /// Moves the edge towards `now` plus the horizon. Rows before `from` belong to the backlog. `waiting` is the number
    /// of expired timers still in memory, which count against the capacity.
    pub fn fill(&mut self, view: &View, from: Timestamp, now: Timestamp, waiting: usize) -> Result<(), StoreError> {
        let until = now.saturating_add(knob!(WindowHorizon, HORIZON));
        let mut read = 0;
        while read < ROWS_PER_FILL && self.needs_fill(now) {
            read += self.step(view, from, until, waiting)?.max(SEEK_COST);
        }
        Ok(())
    }

    /// Reads the next page of rows, a smaller one if the wheel is full. Returns the number of rows.
    fn step(&mut self, view: &View, from: Timestamp, until: Timestamp, waiting: usize) -> Result<usize, StoreError> {
        let after = self.edge.or(Some(TimerKey::before(from)));
        let capacity = knob!(WindowTimers, CAPACITY);
        let is_full = self.wheel.len() + waiting >= capacity;
        let step = if is_full { (capacity / 400).max(1) } else { knob!(WindowStep, STEP).min(capacity / 2) };
        let rows = view.timers(after, until, step)?;
        for (wake_at, armed) in self.undecided_timers(view, &rows)? {
            self.wheel.insert(wake_at, armed);
        }
        probe_fill!("conductor window", self.wheel.len(), 2 * knob!(WindowTimers, CAPACITY));
        match (rows.first(), rows.last()) {
            (Some(first), Some(last)) if rows.len() == step => {
                sometimes!(WindowInSteps);
                let resume_at = if is_full { self.spilled.spill_if_dense(first.key.wake_at, last.key) } else { None };
                sometimes!(BurstLeftOnDisk, resume_at.is_some());
                // Everything with an earlier instant than the last row has been read.
                self.filled_until = resume_at.unwrap_or(last.key.wake_at);
                self.edge = Some(resume_at.map_or(last.key, TimerKey::before));
            }
            _ => {
                self.edge = Some(TimerKey::before(until));
                self.filled_until = until;
            }
        }
        Ok(rows.len())
    }

    /// Returns the timers of these rows, without those that were already decided. Proposing decided timers could occupy
    /// the log for seconds, and timers that are due now would wait behind them.
    fn undecided_timers(&self, view: &View, rows: &[TimerRow]) -> Result<Vec<Expired>, StoreError> {
        let (old, new) = rows.split_at(rows.partition_point(|row| row.key.wake_at <= self.expired_until));
        let tasks: Vec<TaskId> = old.iter().filter_map(task_of_row).collect();
        let mut states = view.tasks(&tasks)?.into_iter();
        let mut timers = Vec::with_capacity(rows.len());
        for row in old {
            let state = task_of_row(row).and_then(|_| states.next()).flatten();
            let is_undecided = match row.key.timer {
                Timer::Task(_) => view.is_pending(row, state.as_ref())?,
                Timer::Expire(_) => state.is_some(),
                // These are checked against their runs when they expire.
                Timer::Retry(_) | Timer::Leases(_) => true,
            };
            if is_undecided {
                timers.extend(timer_of_row(row));
            }
        }
        timers.extend(new.iter().filter_map(timer_of_row));
        Ok(timers)
    }
}

/// Returns the task whose row tells whether the timer has been decided.
pub(super) fn task_of_row(row: &TimerRow) -> Option<TaskId> {
    match row.key.timer {
        Timer::Task(task) | Timer::Expire(task) => Some(task),
        Timer::Retry(_) | Timer::Leases(_) => None,
    }
}

/// Converts a row of the time index to its wake time and timer.
pub(crate) fn timer_of_row(row: &TimerRow) -> Option<Expired> {
    let armed = match row.key.timer {
        Timer::Task(task) => WheelTimer::Task(task, row.task?),
        Timer::Retry(run) => WheelTimer::Retry(run, row.token?),
        Timer::Expire(task) => WheelTimer::Expire(task),
        Timer::Leases(position) => WheelTimer::Leases(position),
    };
    Some((row.key.wake_at, armed))
}

#[cfg(test)]
mod tests {
    use campanile_model::{Command, Decision, FireItem, Next, Outcome, Reply, Schedule};
    use campanile_store::Store;
    use campanile_store::engine::MemDisk;

    use super::*;
    use crate::testing::{OneNode, at, webhook};

    #[tokio::test(flavor = "multi_thread")]
    async fn timer_expires_once_whether_read_or_armed_by_an_effect() {
        let node = OneNode::start().await;
        let once = |secs| webhook(vec![Schedule::At(at(secs))]);
        for secs in [10, 29, 31, 90] {
            node.put(&format!("read-{secs}"), once(secs)).await;
        }
        let mut window = Window::new(at(0));
        let mut expired = Vec::new();
        let mut filled = Vec::new();
        for now in 0..=100 {
            if window.needs_fill(at(now)) {
                window.fill(&node.replica.store().view(), at(-10), at(now), 0).unwrap();
                filled.push(now);
            }
            if now == 5 {
                for secs in [20, 30, 40] {
                    let id = node.put(&format!("heard-{secs}"), once(secs)).await;
                    let task = node.replica.store().view().task(id).unwrap().unwrap();
                    let next = Next { scheduled_at: at(secs), due_at: at(secs) };
                    window.arm_task(id, at(secs), TaskTimer::of(&task, next));
                }
            }
            expired.extend(window.advance(at(now)).into_iter().map(|(wake_at, _)| (now, wake_at)));
        }
        assert_eq!(expired, [10, 20, 29, 30, 31, 40, 90].map(|secs| (secs, at(secs))));
        assert_eq!(filled[..3], [0, 8, 16], "the window refills after a quarter of the horizon");
        node.stop().await;
    }

    /// Returns a window filled at second 0 from an empty index.
    fn empty_window() -> Window {
        let store = Store::open(MemDisk::new().attach()).expect("an empty disk");
        let mut window = Window::new(at(0));
        window.fill(&store.view(), at(0), at(0), 0).expect("a disk");
        window
    }

    #[test]
    fn empty_window_sleeps_a_second_or_until_its_edge() {
        let window = empty_window();
        let after = |millis| at(0).saturating_add(Millis(millis));
        for (millis, sleeps) in [(0, 1000), (29_000, 1000), (29_001, 999), (30_000, 0), (31_000, 0)] {
            assert_eq!(window.until_due(after(millis), true), Duration::from_millis(sleeps), "{millis} ms later");
        }
        assert_eq!([29_999, 30_000].map(|millis| window.is_at_edge(after(millis))), [false, true]);
        assert_eq!([7500, 7501].map(|millis| window.needs_fill(after(millis))), [false, true]);
    }

    #[test]
    fn until_due_includes_spilled_ranges_only_on_request() {
        let mut window = empty_window();
        let last = TimerKey { wake_at: at(10), timer: Timer::Expire(TaskId(1)) };
        assert!(window.spilled.spill_if_dense(at(10), last).is_some());
        let just_before = at(10).saturating_sub(Millis(400));
        let waits = [true, false].map(|include_spilled| window.until_due(just_before, include_spilled));
        assert_eq!(waits, [Duration::from_millis(400), MAX_SLEEP]);
    }

    #[test]
    fn full_window_stops_filling_and_keeps_the_earliest_timers() {
        let store = Store::open(MemDisk::new().attach()).unwrap();
        let mut window = empty_window();
        let last_loaded = TimerKey { wake_at: at(27), timer: Timer::Expire(TaskId(9)) };
        assert!(window.spilled.spill_if_dense(at(27), last_loaded).is_some() && window.advance(at(1)).is_empty());
        let arm = |window: &mut Window, count: usize, secs| {
            (0..count).for_each(|_| window.arm_expiry(TaskId(1), at(secs)));
            window.len()
        };
        arm(&mut window, CAPACITY / 2 * 3 - 1, 20);
        assert!(window.needs_fill(at(10)));
        arm(&mut window, 1, 20);
        assert!(!window.needs_fill(at(10)));
        window.fill(&store.view(), at(0), at(10), 0).unwrap();
        assert_eq!((arm(&mut window, CAPACITY / 2, 15), window.filled_until), (2 * CAPACITY, at(30)));
        assert_eq!((arm(&mut window, 1, 25), window.filled_until), (CAPACITY / 2, at(20)), "the rest is on disk");
        assert_eq!(
            (window.spilled.first_due(), window.expired_until),
            (None, at(1)),
            "the spilled range will be read again with the rest"
        );
        assert_eq!([20, 19].map(|secs| arm(&mut window, 1, secs)), [CAPACITY / 2, CAPACITY / 2 + 1]);
        assert_eq!([19, 20].map(|secs| window.is_at_edge(at(secs))), [false, true]);
        assert!(window.needs_fill(at(10)));
        assert_eq!(window.advance(at(15)).len(), CAPACITY / 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn decided_timers_are_not_loaded_again() {
        let node = OneNode::start().await;
        let task = node.put("first", webhook(vec![Schedule::At(at(1))])).await;
        node.put("second", webhook(vec![Schedule::At(at(2))])).await;
        node.put("hook", webhook(Vec::new())).await;
        let run = node.trigger("hook").await;
        node.end(run, Outcome::Retry { after: Millis::from_secs(3), timed_out: false }).await;
        node.clock.shift(5000);
        let line = FireItem {
            task,
            version: 1,
            scheduled_at: at(1),
            decision: Decision::Fire,
            next: None,
            calendars: Default::default(),
            covered: Default::default(),
            offsets: Vec::new(),
        };
        assert_eq!(node.write(Command::Fire { lines: vec![line] }).await, Reply::Lines { done: 1 });
        // Timers up to `until` have expired under another leader.
        for until in [at(1), at(5)] {
            let mut window = Window::new(until);
            window.fill(&node.replica.store().view(), at(0), at(5), 0).unwrap();
            let mut expired: Vec<Timestamp> = window.advance(at(5)).into_iter().map(|(wake_at, _)| wake_at).collect();
            expired.sort_unstable();
            assert_eq!(expired, [at(2), at(3)], "until {until}");
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn full_wheel_reads_small_pages_and_resumes_at_its_edge() {
        let node = OneNode::start().await;
        let few = CAPACITY / 400;
        let half = CAPACITY / 2;
        let due = |index: usize| at(10).saturating_add(Millis(index as u64));
        let puts = (0..=few).map(|index| {
            let node = &node;
            let name = format!("t-{index}");
            let spec = webhook(vec![Schedule::At(due(index))]);
            async move { node.put(&name, spec).await }
        });
        let tasks = futures::future::join_all(puts).await;
        let view = node.replica.store().view();
        for (armed, waiting, read) in [(half, half - 1, few + 1), (half, half, few), (0, CAPACITY, few)] {
            let mut window = Window::new(at(0));
            for _ in 0..armed {
                window.wheel.insert(at(20), WheelTimer::Expire(TaskId(1)));
            }
            assert_eq!(window.step(&view, at(0), at(30), waiting).unwrap(), read, "{armed} armed, {waiting} waiting");
            if read == few {
                let last = few - 1;
                assert_eq!((window.filled_until, window.len()), (due(last), armed + few));
                // The last timer read is armed again. The next one is ignored, because it will be read from disk.
                for index in [last, few] {
                    let next = Next { scheduled_at: due(index), due_at: due(index) };
                    let version = 1;
                    let one_shot = true;
                    let grace = Millis(0);
                    let timer = TaskTimer { version, next, one_shot, period: None, paused: false, grace };
                    window.arm_task(tasks[index], due(index), timer);
                }
                assert_eq!(window.len(), armed + few + 1);
            }
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn spilled_range_is_read_when_due() {
        let node = OneNode::start().await;
        // A full wheel loads this many timers in one step.
        let loaded = CAPACITY / 400;
        let shortly_after = at(10).saturating_add(Millis(50));
        let dense = loaded + 50;
        let dues = std::iter::repeat_n(at(10), dense).chain([shortly_after, at(20)]);
        let puts = dues.enumerate().map(|(number, due)| {
            let node = &node;
            let name = format!("t-{number}");
            let spec = webhook(vec![Schedule::At(due)]);
            async move { node.put(&name, spec).await }
        });
        futures::future::join_all(puts).await;
        let view = node.replica.store().view();
        let mut window = Window::new(at(0));
        window.fill(&view, at(0), at(0), CAPACITY).unwrap();
        assert_eq!(window.len(), loaded + 1, "the timer after the spilled range is loaded too");
        let expired = [at(9), at(10), shortly_after, at(20)].map(|now| {
            let mut expired = window.advance(now).len();
            while window.has_due_spill(now) {
                expired += window.read_spilled(&view, now).unwrap().len();
            }
            expired
        });
        assert_eq!(expired, [0, dense, 1, 1]);
        node.stop().await;
    }
}
