//! Expired timers that wait for a decision.
//!
//! A burst of timers at one instant can keep the log busy for seconds. Timers that expire meanwhile overtake the burst
//! as long as they are few in comparison, and a [`BurstThrottle`] leaves the log free for them. So a burst delays only
//! itself, not the task that is due next (P8), and an endless stream of timers cannot starve a burst.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use campanile_model::Timestamp;
use campanile_seam::{knob, sometimes};

use super::burst_throttle::BurstThrottle;
use super::busy_period::{BusyPeriod, late_after};
pub(crate) use super::window::Expired;
use super::window::{CAPACITY, STEP, WheelTimer};

/// One timer may overtake for this many decided timers of the burst.
const OVERTAKE_COST: u32 = 4;
/// Maximum timers that may overtake in a row.
const MAX_OVERTAKES: u32 = 500;
/// A smaller burst is not throttled: it is decided quickly anyway.
const MIN_THROTTLED_BURST: usize = 2000;

pub(crate) struct DueQueue {
    /// The timers that expired first, all together.
    burst: VecDeque<Expired>,
    /// The timers that have expired since.
    later: VecDeque<Expired>,
    /// How many later timers may still overtake, multiplied by [`OVERTAKE_COST`].
    credit: u32,
    /// Slows the burst while a few timers overtake it.
    pub throttle: BurstThrottle,
    pub busy: BusyPeriod,
    /// The instant that the wheel was last advanced to.
    pub advanced_to: Timestamp,
}

impl DueQueue {
    pub fn new(now: Timestamp) -> Self {
        Self {
            burst: VecDeque::new(),
            later: VecDeque::new(),
            credit: Self::full_credit(),
            throttle: BurstThrottle::default(),
            busy: BusyPeriod::default(),
            advanced_to: now,
        }
    }

    fn full_credit() -> u32 {
        OVERTAKE_COST * knob!(OvertakingTimers, MAX_OVERTAKES)
    }

    pub fn len(&self) -> usize {
        self.burst.len() + self.later.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn extend(&mut self, mut due: Vec<Expired>, now: Timestamp) {
        self.advanced_to = now;
        // The timers of all paused tasks expire together. Other timers due at that instant go before them.
        due.sort_by_key(|(_, armed)| matches!(armed, WheelTimer::Task(_, timer) if timer.paused));
        if self.is_empty() {
            self.burst.extend(due);
        } else {
            self.later.extend(due);
        }
        // Timers that have waited this long are part of the burst, and those that are on time overtake them too.
        while let Some(overdue) = self.later.pop_front_if(|(wake_at, _)| now.since(*wake_at) > late_after()) {
            self.burst.push_back(overdue);
        }
    }

    /// Returns whether an occurrence goes to the backlog: an outage has made it overdue, or an overload has and the
    /// queue is full.
    pub fn is_for_backlog(&self, due_at: Timestamp, now: Timestamp) -> bool {
        let is_full = self.len() > 2 * knob!(WindowTimers, CAPACITY);
        (if is_full { now } else { self.busy.start(now) }).since(due_at) > late_after()
    }

    /// Returns whether to read more of a burst from disk: less than half a page of it is left.
    pub fn wants_more(&self) -> bool {
        self.burst.len() < knob!(WindowStep, STEP) / 2
    }

    /// Appends timers to the burst.
    pub fn extend_burst(&mut self, due: Vec<Expired>) {
        self.burst.extend(due);
    }

    /// Returns whether the next timer overtakes the burst.
    pub fn next_overtakes(&self) -> bool {
        !self.burst.is_empty() && !self.later.is_empty() && self.credit >= OVERTAKE_COST
    }

    /// Returns how long the next timer must wait so that others find the log free. The burst is throttled only while
    /// few timers overtake it, or it would never finish.
    pub fn throttle_delay(&self, now: Instant) -> Duration {
        let is_throttled = self.few_overtake() && self.burst.len() >= MIN_THROTTLED_BURST && !self.next_overtakes();
        if is_throttled { self.throttle.remaining_pause(now) } else { Duration::ZERO }
    }

    fn few_overtake(&self) -> bool {
        self.credit >= Self::full_credit() / 2
    }

    /// Records that a timer overtook the burst. Many such timers are a burst themselves, and do not throttle the rest.
    pub fn record_overtake(&mut self, now: Instant) {
        if self.few_overtake() { self.throttle.record_overtake(now) } else { self.throttle.switch_off() }
    }

    /// Removes and returns the next timer to decide.
    pub fn pop(&mut self) -> Option<Expired> {
        if self.next_overtakes() {
            sometimes!(TimerOvertook);
            self.credit -= OVERTAKE_COST;
            return self.later.pop_front();
        }
        self.credit = (self.credit + 1).min(Self::full_credit());
        if self.burst.is_empty() {
            std::mem::swap(&mut self.burst, &mut self.later);
        }
        self.burst.pop_front()
    }

    /// Iterates over all timers, roughly in the order in which they will be decided.
    pub fn iter(&self) -> impl Iterator<Item = &Expired> {
        let (first, then) = if self.next_overtakes() { (&self.later, &self.burst) } else { (&self.burst, &self.later) };
        first.iter().chain(then)
    }

    pub fn clear(&mut self) {
        self.burst.clear();
        self.later.clear();
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{Millis, Next, TaskId};
    use campanile_store::TaskTimer;

    use super::*;

    fn expired(tasks: std::ops::Range<u64>) -> Vec<Expired> {
        tasks.map(|task| (Timestamp::from_millis(task as i64), WheelTimer::Expire(TaskId(task)))).collect()
    }

    fn pop_many(queue: &mut DueQueue, count: usize) -> Vec<i64> {
        std::iter::from_fn(|| queue.pop()).take(count).map(|(wake_at, _)| wake_at.as_millis()).collect()
    }

    #[test]
    fn later_timers_overtake_a_burst() {
        let now = Timestamp::from_millis(0);
        let mut queue = DueQueue::new(now);
        queue.extend(expired(0..10_000), now);
        assert_eq!(pop_many(&mut queue, 2), [0, 1]);
        queue.extend(expired(20_000..20_002), now);
        assert!(queue.next_overtakes());
        assert_eq!(pop_many(&mut queue, 4), [20_000, 20_001, 2, 3]);
    }

    #[test]
    fn a_punctual_timer_overtakes_those_that_an_overload_has_made_overdue() {
        let mut queue = DueQueue::new(Timestamp::from_millis(0));
        for (wake_at, now) in [(0..100, 100), (100..5000, 5000), (20_000..20_001, 20_000)] {
            queue.extend(expired(wake_at), Timestamp::from_millis(now));
        }
        assert_eq!(pop_many(&mut queue, 2), [20_000, 0]);
    }

    #[test]
    fn an_overload_sends_timers_to_the_backlog_only_when_the_queue_is_full() {
        let second = |second: i64| Timestamp::from_millis(second * 1000);
        let mut queue = DueQueue::new(second(100));
        let now = second(160);
        assert!(queue.is_for_backlog(second(100), now), "nothing was committed meanwhile");
        for at in (100..=160).map(second) {
            queue.busy.record_commit(Duration::ZERO, at);
            queue.busy.set_behind(true, at);
        }
        assert!(!queue.is_for_backlog(second(100), now));
        assert!(queue.is_for_backlog(second(89), now), "it was overdue before the overload");
        queue.extend(expired(0..2 * CAPACITY as u64 + 1), now);
        assert!(queue.is_for_backlog(second(100), now));
    }

    #[test]
    fn endless_stream_does_not_starve_a_burst() {
        let now = Timestamp::from_millis(0);
        let mut queue = DueQueue::new(now);
        queue.extend(expired(0..2000), now);
        let mut from_burst = 0;
        for round in 0..100 {
            queue.extend(expired(10_000 + round * 100..10_000 + (round + 1) * 100), now);
            from_burst += pop_many(&mut queue, 50).iter().filter(|task| **task < 2000).count();
        }
        assert_eq!(from_burst, 2000);
    }

    #[test]
    fn only_a_large_burst_with_few_overtakes_is_throttled() {
        let now = Timestamp::from_millis(0);
        let start = campanile_seam::clock::instant();
        let mut queue = DueQueue::new(now);
        queue.extend(expired(0..MIN_THROTTLED_BURST as u64), now);
        queue.throttle.record_latency(Duration::from_millis(5));
        queue.throttle.record_overtake(start);
        let half = DueQueue::full_credit() / 2;
        let waits = [half - 1, half].map(|credit| {
            queue.credit = credit;
            !queue.throttle_delay(start).is_zero()
        });
        assert_eq!(waits, [false, true]);
        queue.credit = DueQueue::full_credit();
        queue.extend(expired(10_000..10_000 + u64::from(MAX_OVERTAKES)), now);
        assert!(queue.throttle_delay(start).is_zero(), "an overtaking timer does not wait");
        pop_many(&mut queue, MAX_OVERTAKES as usize);
        assert!(queue.throttle_delay(start).is_zero(), "after many overtakes the burst must proceed");
        pop_many(&mut queue, 1);
        queue.credit = DueQueue::full_credit();
        assert!(queue.throttle_delay(start).is_zero(), "the rest of the burst is too small to throttle");
    }

    #[test]
    fn a_burst_is_not_throttled_for_its_own_later_part() {
        let now = Timestamp::from_millis(0);
        let start = campanile_seam::clock::instant();
        let mut queue = DueQueue::new(now);
        queue.throttle.record_latency(Duration::from_millis(5));
        queue.extend(expired(0..10_000), now);
        queue.extend(expired(10_000..11_000), now);
        while queue.len() > MIN_THROTTLED_BURST {
            let overtakes = queue.next_overtakes();
            queue.pop();
            if overtakes {
                queue.record_overtake(start);
            }
        }
        assert!(queue.throttle_delay(start).is_zero());
        queue.record_overtake(start);
        assert!(!queue.throttle_delay(start).is_zero(), "a single timer throttles it");
    }

    #[test]
    fn active_tasks_go_before_paused_tasks() {
        let now = Timestamp::from_millis(0);
        let next = Next { scheduled_at: now, due_at: now };
        let timer = |paused| TaskTimer { version: 1, next, one_shot: false, period: None, paused, grace: Millis(0) };
        let due = [(1, true), (2, false), (3, true), (4, false)];
        let mut queue = DueQueue::new(now);
        queue.extend(due.map(|(task, paused)| (now, WheelTimer::Task(TaskId(task), timer(paused)))).to_vec(), now);
        let order = queue.iter().map(|(_, armed)| match armed {
            WheelTimer::Task(task, _) => task.0,
            armed => panic!("{armed:?}"),
        });
        assert_eq!(order.collect::<Vec<_>>(), [2, 4, 1, 3]);
    }

    #[test]
    fn every_timer_is_popped_exactly_once() {
        let now = Timestamp::from_millis(0);
        let mut queue = DueQueue::new(now);
        queue.extend(expired(0..100), now);
        queue.extend(expired(100..3000), now);
        assert_eq!(queue.iter().count(), 3000);
        let mut all = pop_many(&mut queue, 4000);
        all.sort_unstable();
        assert_eq!(all, (0..3000).collect::<Vec<_>>());
        assert!(queue.is_empty());
    }

    #[test]
    fn one_timer_overtakes_per_four_of_the_burst() {
        let now = Timestamp::from_millis(0);
        let mut queue = DueQueue::new(now);
        queue.extend(expired(0..100), now);
        assert_eq!(pop_many(&mut queue, 2), [0, 1], "credit does not grow beyond its maximum");
        queue.extend(expired(1000..2000), now);
        assert_eq!(pop_many(&mut queue, MAX_OVERTAKES as usize), (1000..1500).collect::<Vec<_>>());
        assert_eq!(pop_many(&mut queue, 6), [2, 3, 4, 5, 1500, 6]);
    }

    #[test]
    fn iter_follows_the_decision_order() {
        let now = Timestamp::from_millis(7);
        let mut queue = DueQueue::new(Timestamp::from_millis(0));
        queue.extend(expired(0..2), now);
        queue.extend(expired(5..7), now);
        let all = |queue: &DueQueue| queue.iter().map(|(wake_at, _)| wake_at.as_millis()).collect::<Vec<_>>();
        assert_eq!((all(&queue), queue.len(), queue.advanced_to), (vec![5, 6, 0, 1], 4, now));
        assert_eq!(pop_many(&mut queue, 2), [5, 6]);
        assert_eq!(all(&queue), [0, 1]);
        queue.extend(expired(5..7), now);
        queue.clear();
        assert!(queue.is_empty());
    }

    #[test]
    fn more_is_read_when_less_than_half_a_page_is_left() {
        let mut queue = DueQueue::new(Timestamp::from_millis(0));
        queue.extend_burst(expired(0..STEP as u64 / 2));
        assert!(!queue.wants_more());
        queue.pop();
        assert!(queue.wants_more());
    }
}
