//! Arms the timers of tasks. A paused task wakes less often the longer it is paused, and together with other paused
//! tasks, only to record the occurrences that it has skipped.

use campanile_model::{Millis, Next, Reply, TaskId, TaskState, TaskStatus, Timestamp};

use crate::apply::context::{Apply, ApplyResult};
use crate::effect::{Effect, TaskTimer};
use crate::{legacy, schema};

/// The shortest interval at which a paused task wakes to record its skipped occurrences in the ledger.
const PAUSED_MIN_INTERVAL: Millis = Millis::from_secs(5);

/// How many times the interval may double while the task stays paused: up to 43 minutes.
const PAUSED_MAX_DOUBLINGS: u32 = 9;

/// Paused tasks wake this long after a multiple of their interval, when little else is due: most schedules use whole
/// seconds.
const PAUSED_WAKE_OFFSET: Millis = Millis(2700);

/// Roughly the most occurrences that may accumulate between wake-ups, if the leader has to enumerate them one by one.
const PAUSED_MAX_OCCURRENCES: u64 = 500;

/// Returns the wake-up interval of a paused task: about as long as it has been paused, from 5 seconds to 43 minutes.
fn paused_interval(task: &TaskState, next: Next, now: Timestamp) -> Millis {
    let paused_for = task.open_line.map_or(Millis(0), |open| now.since(open.first));
    let spacing = next.scheduled_at.since(task.decided_until);
    let enumeration_cap =
        if task.period.is_some() { u64::MAX } else { spacing.0.saturating_mul(PAUSED_MAX_OCCURRENCES) };
    // Occurrences are still due, so wake soon: a resume has to wait until all of them are decided.
    let max_interval = if next.due_at <= now { 0 } else { paused_for.0.min(enumeration_cap) };
    let doubled = (0..=PAUSED_MAX_DOUBLINGS).map(|times| PAUSED_MIN_INTERVAL.0 << times);
    Millis(doubled.take_while(|interval| *interval <= max_interval).last().unwrap_or(PAUSED_MIN_INTERVAL.0))
}

/// Returns the first wake-up time for paused tasks at or after `from`. Times are aligned so that all paused tasks share
/// a log entry. That includes tasks with longer intervals, because each interval is a multiple of the shorter ones.
fn paused_wake_at(from: Timestamp, interval: Millis) -> Timestamp {
    let interval = interval.0 as i64;
    let delay = (PAUSED_WAKE_OFFSET.0 as i64 - from.as_millis().rem_euclid(interval)).rem_euclid(interval);
    from.saturating_add(Millis(delay as u64))
}

impl<'a> Apply<'a> {
    /// Arms the timer for the task's next occurrence, if it has one. Paused tasks wake together and less and less
    /// often, and skip their occurrences in ranges: a paused task that is due every 100 ms would otherwise cost ten
    /// entries a second.
    pub fn arm_task_timer(&mut self, task: &TaskState) {
        let Some(next) = task.next else { return };
        if task.is_held(self.level()) {
            return self.emit(Effect::TaskDisarmed { task: task.id });
        }
        let wake_at = next.due_at.max(self.time);
        let wake_at = match task.status {
            TaskStatus::Paused => legacy::paused_wake_at(self.level(), next.due_at, self.time)
                .unwrap_or_else(|| paused_wake_at(wake_at, paused_interval(task, next, self.time))),
            _ => wake_at,
        };
        self.arm_task_timer_at(task, next, wake_at);
    }

    fn arm_task_timer_at(&mut self, task: &TaskState, next: Next, wake_at: Timestamp) {
        let timer = TaskTimer::of(task, next);
        schema::put_task_timer(self.overlay, wake_at, task.id, &timer);
        self.emit(Effect::TaskArmed { task: task.id, wake_at, timer });
    }

    /// Arms a task's timer for `wake_at`, but not before the task is due. Replies with the number of timers armed: 0 or
    /// 1.
    pub fn postpone_timer(&mut self, id: TaskId, version: u32, wake_at: Timestamp) -> ApplyResult {
        let task = schema::task(&self.read(), id)?.filter(|task| task.version == version);
        let Some((task, next)) = task.and_then(|task| task.next.map(|next| (task, next))) else {
            return Ok(Reply::Lines { done: 0 });
        };
        self.arm_task_timer_at(&task, next, wake_at.max(next.due_at).max(self.time));
        Ok(Reply::Lines { done: 1 })
    }

    pub fn arm_expiry(&mut self, task: TaskId, delay: Millis) {
        let wake_at = self.time.saturating_add(delay);
        schema::put_expiry_timer(self.overlay, wake_at, task);
        self.emit(Effect::ExpiryArmed { task, wake_at });
    }
}

#[cfg(test)]
mod tests {
    use super::{PAUSED_MIN_INTERVAL, PAUSED_WAKE_OFFSET, paused_wake_at};
    use crate::Effect;
    use crate::apply::testing::*;
    use campanile_model::*;

    /// Returns the wake-up time of the task timer that the last entry armed.
    fn armed_at(m: &Machine) -> Option<Timestamp> {
        m.effects.iter().find_map(|effect| match effect {
            Effect::TaskArmed { wake_at, .. } => Some(*wake_at),
            _ => None,
        })
    }

    #[test]
    fn paused_tasks_wake_together_every_few_seconds() {
        let mut m = Machine::new();
        let wake_time = |secs| at(secs).saturating_add(PAUSED_WAKE_OFFSET);
        let id = m.create("a", recurring(), next(1));
        assert_eq!(armed_at(&m), Some(at(1)));
        m.pause("a");
        assert_eq!(armed_at(&m), Some(wake_time(0)));
        m.now = at(1);
        m.create("b", recurring(), next(2));
        m.pause("b");
        assert_eq!(armed_at(&m), Some(wake_time(0)), "they share an entry");
        m.now = wake_time(0);
        m.decide(id, Decision::Lapse { last: at(2), count: 2, reason: Reason::Paused }, next(3));
        assert_eq!(armed_at(&m), Some(wake_time(5)));
        m.now = wake_time(5);
        m.decide(id, Decision::Lapse { last: at(7), count: 5, reason: Reason::Paused }, next(100));
        assert_eq!(armed_at(&m), Some(wake_time(100)), "no occurrence is due earlier");
    }

    #[test]
    fn fifty_paused_tasks_wake_as_often_as_one() {
        // Collects the distinct wake-up times of tasks that are due at any time.
        let wake_times = |interval: Millis| {
            let after = |ms| paused_wake_at(at(0).saturating_add(Millis(ms)), interval);
            let mut times: Vec<Timestamp> = (0..100_000).step_by(100).map(after).collect();
            times.dedup();
            times
        };
        let often = wake_times(PAUSED_MIN_INTERVAL);
        assert_eq!(often[..3], [0, 5, 10].map(|secs| at(secs).saturating_add(PAUSED_WAKE_OFFSET)));
        // Longer intervals wake at a subset of the same times.
        let seldom = wake_times(Millis(PAUSED_MIN_INTERVAL.0 << 3));
        assert!(seldom.len() <= 4 && seldom[..2].iter().all(|wake_time| often.contains(wake_time)), "{seldom:?}");
    }

    /// Returns the seconds between wake-ups of a task that stays paused for two hours.
    fn wake_gaps_while_paused(spacing: Millis, schedules: usize) -> Vec<u64> {
        let mut m = Machine::new();
        let due = |at: Timestamp| Some(Next { scheduled_at: at, due_at: at });
        let spec = TaskSpec { schedules: vec![Schedule::Every(spacing); schedules], ..recurring() };
        let id = m.create("a", spec, due(at(0).saturating_add(spacing)));
        m.pause("a");
        let mut gaps = Vec::new();
        let mut wake_time = armed_at(&m).expect("the timer is armed");
        while wake_time < at(7200) {
            m.now = wake_time;
            let first = m.task(id).next.expect("the task has a next occurrence").scheduled_at;
            let further = wake_time.since(first).0 / spacing.0;
            let last = first.saturating_add(Millis(further * spacing.0));
            let skip = Decision::Lapse { last, count: further + 1, reason: Reason::Paused };
            m.decide(id, skip, due(last.saturating_add(spacing)));
            let after = armed_at(&m).expect("the timer is armed again");
            gaps.push(after.since(wake_time).0 / 1000);
            wake_time = after;
        }
        let task = m.task(id);
        assert_eq!((task.lines, task.tally.paused), (1, task.decided_until.since(at(0)).0 / spacing.0));
        gaps
    }

    #[test]
    fn paused_task_wakes_less_often_over_time() {
        let often = Millis(100);
        let gaps = wake_gaps_while_paused(often, 1);
        assert!(gaps.len() < 40, "{gaps:?}");
        assert_eq!((gaps[0], gaps.last()), (5, Some(&2560)));
        // With two schedules the leader enumerates occurrences, so few may accumulate.
        assert_eq!(wake_gaps_while_paused(often, 2).iter().max(), Some(&40));
        assert_eq!(wake_gaps_while_paused(Millis::from_mins(1), 2).iter().max(), Some(&2560));
    }

    #[test]
    fn paused_task_with_a_backlog_wakes_soon() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.pause("a");
        m.now = at(7200);
        let skip = |last: i64| Decision::Lapse { last: at(last), count: 30, reason: Reason::Paused };
        m.decide(id, skip(1800), next(1860));
        assert!(armed_at(&m).is_some_and(|wake_time| wake_time <= at(7205)));
        m.decide(id, skip(7200), next(7260));
        assert!(armed_at(&m).is_some_and(|wake_time| wake_time > at(7300)), "the backlog is cleared");
    }

    #[test]
    fn pausing_again_resets_the_wake_interval() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.pause("a");
        m.now = at(3600);
        m.decide(id, Decision::Lapse { last: at(3600), count: 60, reason: Reason::Paused }, next(3660));
        m.now = at(3620);
        m.resume("a");
        assert_eq!(armed_at(&m), Some(at(3660)));
        m.pause("a");
        assert!(armed_at(&m).is_some_and(|wake_time| wake_time < at(3665)));
    }

    #[test]
    fn paused_tasks_wake_separately_at_level_1() {
        for (level, wake_at) in [(Level::FIRST, at(5)), (Level::BASELINE, at(0).saturating_add(PAUSED_WAKE_OFFSET))] {
            let mut m = Machine::at_level(level).with_node();
            m.create("a", recurring(), next(1));
            m.pause("a");
            assert_eq!(armed_at(&m), Some(wake_at), "{level}");
        }
    }

    #[test]
    fn a_timer_is_postponed_and_never_brought_forward() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let by_hand = m.create("b", manual_task(), None);
        let mut postpone = |now, task, version, until| {
            m.now = at(now);
            let reply = m.run(Command::PostponeTimer { task, version, wake_at: at(until) });
            assert_eq!(reply, Reply::Lines { done: u32::from(armed_at(&m).is_some()) });
            armed_at(&m)
        };
        assert_eq!(postpone(0, id, 2, 90), None, "wrong version");
        assert_eq!(postpone(0, by_hand, 1, 90), None, "no next occurrence");
        assert_eq!(postpone(0, id, 1, 90), Some(at(90)));
        assert_eq!(postpone(0, id, 1, 30), Some(at(60)), "not before the due time");
        assert_eq!(postpone(70, id, 1, 65), Some(at(70)), "not in the past");
    }
}
