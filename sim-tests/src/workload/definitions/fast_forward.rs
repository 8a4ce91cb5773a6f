//! Skips the waits of a scenario's definitions: while only timers wait, it steps all wall clocks together to just before
//! the next one. It never steps over a timer, a lease or an attempt, so the definitions behave as in real time.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::{MatchId, Millis, RunState, TaskStatus, Timer, Timestamp};
use campanile_seam::Clock;
use campanile_store::{StoreResult, View};
use tokio::time::{Instant, sleep};

use super::NAMESPACE;
use crate::history::ClockStep;
use crate::workload::recorder::Recorder;

/// The most waits that one simulation skips.
const MAX_SKIPS: usize = 200;
/// A long wait is skipped in several steps, because nodes take a step of over a week for a mistake.
const LONGEST_STEP: Millis = Millis::from_days(6);
/// The time between those steps, in which every node is polled.
const STEP_INTERVAL: Duration = Duration::from_millis(60);
/// A run that waits for longer is reported as waiting.
const LONGEST_SKIP: Millis = Millis::from_days(1500);

/// Clones share their state.
#[derive(Clone)]
pub struct FastForward {
    /// How much longer the schedules go on.
    pub(super) span: Millis,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    clocks: Vec<Clock>,
    shift_ms: i64,
    /// The time that is not to be skipped beyond. `None` until the faults have ended.
    limit: Option<Timestamp>,
    /// The newest state of any node.
    view: Option<View>,
    steps: Vec<ClockStep>,
    skips: usize,
    skipped_at: Option<Instant>,
}

impl FastForward {
    /// A limit for the nodes under which no step makes them distrust their clocks.
    pub const CLOCK_SKEW: Duration = Duration::from_secs(1 << 40);
    /// The longest simulated time for skipping waits, with the work between them.
    pub const LONGEST_RUN: Duration = Duration::from_secs(1200);

    /// `shift_ms` is that of a node's clock at the start.
    pub fn new(span: Millis, shift_ms: i64) -> Self {
        Self { span, state: Arc::new(Mutex::new(State { shift_ms, ..State::default() })) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add_clock(&self, clock: &Clock) {
        let mut state = self.state();
        clock.shift(state.shift_ms);
        state.clocks.push(clock.clone());
    }

    pub fn observe(&self, view: &View) {
        let mut state = self.state();
        if state.limit.is_some() && state.view.as_ref().is_none_or(|known| known.index() < view.index()) {
            state.view = Some(view.clone());
        }
    }

    pub fn steps(&self) -> Vec<ClockStep> {
        self.state().steps.clone()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.state().clocks.first().map_or(Timestamp::MIN, Clock::now)
    }

    pub(super) fn allow_until(&self, limit: Timestamp) {
        self.state().limit = Some(limit);
    }

    pub(super) fn skipped_at(&self) -> Option<Instant> {
        self.state().skipped_at
    }

    pub(super) fn log_index(&self) -> Option<u64> {
        self.state().view.as_ref().map(View::index)
    }

    /// Returns whether an event waits for the `delay` or `debounce` of a trigger.
    pub(super) fn has_delayed_match(&self) -> bool {
        self.state().view.as_ref().is_some_and(|view| matches!(next_match(view), Ok(Some(_))))
    }

    /// Returns whether the cluster is idle, and has a timer ahead.
    pub(super) fn waits_for_a_timer(&self) -> bool {
        let now = self.now();
        let due = self.state().view.as_ref().and_then(|view| next_due(view, now).ok());
        due.is_some_and(|due| now < due && due < Timestamp::LAST)
    }

    /// Steps the clocks to `margin` before the next timer, if the log is still at `index` and only timers wait.
    pub(super) async fn skip(&self, index: Option<u64>, margin: Millis, recorder: &Recorder) {
        let Some(to) = self.next_stop(index).map(|at| at.saturating_sub(margin)) else { return };
        if !(Millis(1)..=LONGEST_SKIP).contains(&to.since(self.now())) {
            return;
        }
        self.state().skips += 1;
        while self.now() < to {
            self.step(ClockStep { t: recorder.now(), by_ms: to.since(self.now()).min(LONGEST_STEP).0.cast_signed() });
            sleep(STEP_INTERVAL).await;
        }
    }

    fn next_stop(&self, index: Option<u64>) -> Option<Timestamp> {
        let now = self.now();
        let state = self.state();
        let view = state.view.as_ref().filter(|view| Some(view.index()) == index && state.skips < MAX_SKIPS)?;
        Some(next_due(view, now).ok()?.min(state.limit?))
    }

    fn step(&self, step: ClockStep) {
        let mut state = self.state();
        state.shift_ms += step.by_ms;
        state.clocks.iter().for_each(|clock| clock.shift(state.shift_ms));
        state.steps.push(step);
        state.skipped_at = Some(Instant::now());
    }
}

fn next_match(view: &View) -> StoreResult<Option<Timestamp>> {
    Ok(view.next_delayed_match(NAMESPACE, MatchId::first_at(Timestamp::MIN))?.map(|(id, _)| id.at))
}

/// Returns when the cluster next has something to do: `now` while it is working.
fn next_due(view: &View, now: Timestamp) -> StoreResult<Timestamp> {
    let live = view.live_runs(None, usize::MAX)?;
    if live.iter().any(|run| run.lease().is_some() || run.state == RunState::Running && !run.is_parent()) {
        return Ok(now);
    }
    let mut due = next_match(view)?.unwrap_or(Timestamp::LAST);
    for (_, _, queue) in view.first_queues(usize::MAX)? {
        if queue.waiting > 0 && !queue.settings.paused {
            due = due.min(now.saturating_add(queue.opens_in(now).unwrap_or_default()));
        }
    }
    for row in view.timers(None, due, usize::MAX)? {
        let task = if let Timer::Task(task) = row.key.timer { view.task(task)? } else { None };
        if task.as_ref().is_none_or(|task| task.status == TaskStatus::Active) && view.is_pending(&row, task.as_ref())? {
            return Ok(row.key.wake_at);
        }
    }
    Ok(due)
}
