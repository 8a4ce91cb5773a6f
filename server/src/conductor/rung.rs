//! Timers that have rung and wait for their decision.
//!
//! Many may ring at one instant and keep the log busy for seconds. What rings meanwhile does not wait behind them: it
//! passes, as long as it is little beside them, and the flood goes at a [`Pace`] that leaves the log free for it. So a flood
//! delays itself, and not the task that is due next (P8); and a stream that never ends cannot hold a flood up for ever.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use campanile_model::Timestamp;
use campanile_seam::{bound, sometimes};

use super::pace::Pace;
pub(crate) use super::window::Rang;
use super::window::{Armed, STEP};

/// One timer may pass for so many of the flood that were decided.
const PASS_ONE_IN: u32 = 4;
/// So many may pass at once.
const PASSES: u32 = 500;
/// Fewer are soon decided, whatever comes due meanwhile.
const FLOOD: usize = 2000;

pub(crate) struct Rung {
    /// What rang first, all at one time.
    flood: VecDeque<Rang>,
    /// What has rung since.
    since: VecDeque<Rang>,
    /// How many of those may still pass, times [`PASS_ONE_IN`].
    credit: u32,
    /// How fast the flood goes while a few others pass it.
    pub pace: Pace,
    /// The latest instant the wheel was asked for.
    pub at: Timestamp,
}

impl Rung {
    pub fn new(now: Timestamp) -> Self {
        let pace = Pace::default();
        Self { flood: VecDeque::new(), since: VecDeque::new(), credit: Self::full_credit(), pace, at: now }
    }

    fn full_credit() -> u32 {
        PASS_ONE_IN * bound!(TimersPass, PASSES)
    }

    pub fn len(&self) -> usize {
        self.flood.len() + self.since.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn extend(&mut self, mut due: Vec<Rang>, now: Timestamp) {
        self.at = now;
        // All paused tasks are looked at together, and what is due just then is not to wait until they have lapsed.
        due.sort_by_key(|(_, armed)| matches!(armed, Armed::Task(_, timer) if timer.paused));
        if self.is_empty() {
            self.flood.extend(due);
        } else {
            self.since.extend(due);
        }
    }

    /// Whether more of a flood can be read from disk: less than half of what one step reads is left of it.
    pub fn wants_more(&self) -> bool {
        self.flood.len() < bound!(WindowStep, STEP) / 2
    }

    /// Takes more of what rang first.
    pub fn extend_flood(&mut self, due: Vec<Rang>) {
        self.flood.extend(due);
    }

    /// Whether the next one passes others.
    pub fn passes(&self) -> bool {
        !self.flood.is_empty() && !self.since.is_empty() && self.credit >= PASS_ONE_IN
    }

    /// How long the next one is still to wait, so that others find the log free. Those are few, or there would be no end to it.
    pub fn pause(&self, now: Instant) -> Duration {
        let few_pass = self.credit >= Self::full_credit() / 2;
        let is_paced = few_pass && self.flood.len() >= FLOOD && !self.passes();
        if is_paced { self.pace.pause(now) } else { Duration::ZERO }
    }

    /// The next to be decided.
    pub fn pop(&mut self) -> Option<Rang> {
        if self.passes() {
            sometimes!(TimerPassed);
            self.credit -= PASS_ONE_IN;
            return self.since.pop_front();
        }
        self.credit = (self.credit + 1).min(Self::full_credit());
        if self.flood.is_empty() {
            std::mem::swap(&mut self.flood, &mut self.since);
        }
        self.flood.pop_front()
    }

    /// All of them, about in the order in which they are decided.
    pub fn iter(&self) -> impl Iterator<Item = &Rang> {
        let (first, then) = if self.passes() { (&self.since, &self.flood) } else { (&self.flood, &self.since) };
        first.iter().chain(then)
    }

    pub fn clear(&mut self) {
        self.flood.clear();
        self.since.clear();
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{Millis, Next, TaskId};
    use campanile_store::TaskTimer;

    use super::*;

    fn rang(tasks: std::ops::Range<u64>) -> Vec<Rang> {
        tasks.map(|task| (Timestamp::from_millis(task as i64), Armed::Expire(TaskId(task)))).collect()
    }

    fn decided(rung: &mut Rung, count: usize) -> Vec<i64> {
        std::iter::from_fn(|| rung.pop()).take(count).map(|(wake_at, _)| wake_at.as_millis()).collect()
    }

    #[test]
    fn what_rings_during_a_flood_passes_it() {
        let now = Timestamp::from_millis(0);
        let mut rung = Rung::new(now);
        rung.extend(rang(0..10_000), now);
        assert_eq!(decided(&mut rung, 2), [0, 1]);
        rung.extend(rang(20_000..20_002), now);
        assert!(rung.passes());
        assert_eq!(decided(&mut rung, 4), [20_000, 20_001, 2, 3]);
    }

    #[test]
    fn a_stream_without_end_does_not_hold_up_a_flood() {
        let now = Timestamp::from_millis(0);
        let mut rung = Rung::new(now);
        rung.extend(rang(0..2000), now);
        let mut of_flood = 0;
        for round in 0..100 {
            rung.extend(rang(10_000 + round * 100..10_000 + (round + 1) * 100), now);
            of_flood += decided(&mut rung, 50).iter().filter(|task| **task < 2000).count();
        }
        assert_eq!(of_flood, 2000);
    }

    #[test]
    fn only_a_flood_is_paced_and_only_beside_a_few() {
        let (now, start) = (Timestamp::from_millis(0), campanile_seam::clock::instant());
        let mut rung = Rung::new(now);
        rung.extend(rang(0..FLOOD as u64), now);
        rung.pace.answered(Duration::from_millis(5));
        rung.pace.passed(start);
        let half = Rung::full_credit() / 2;
        let waits = [half - 1, half].map(|credit| {
            rung.credit = credit;
            !rung.pause(start).is_zero()
        });
        assert_eq!(waits, [false, true]);
        rung.credit = Rung::full_credit();
        rung.extend(rang(10_000..10_000 + u64::from(PASSES)), now);
        assert!(rung.pause(start).is_zero(), "who comes due beside it does not wait");
        decided(&mut rung, PASSES as usize);
        assert!(rung.pause(start).is_zero(), "so many have passed that the flood has to go on");
        decided(&mut rung, 1);
        rung.credit = Rung::full_credit();
        assert!(rung.pause(start).is_zero(), "the rest is soon decided");
    }

    #[test]
    fn what_is_due_with_paused_tasks_goes_before_them() {
        let now = Timestamp::from_millis(0);
        let next = Next { scheduled_at: now, due_at: now };
        let timer = |paused| TaskTimer { version: 1, next, one_shot: false, period: None, paused, grace: Millis(0) };
        let due = [(1, true), (2, false), (3, true), (4, false)];
        let mut rung = Rung::new(now);
        rung.extend(due.map(|(task, paused)| (now, Armed::Task(TaskId(task), timer(paused)))).to_vec(), now);
        let order = rung.iter().map(|(_, armed)| match armed {
            Armed::Task(task, _) => task.0,
            armed => panic!("{armed:?}"),
        });
        assert_eq!(order.collect::<Vec<_>>(), [2, 4, 1, 3]);
    }

    #[test]
    fn each_is_decided_once_and_none_is_left() {
        let now = Timestamp::from_millis(0);
        let mut rung = Rung::new(now);
        rung.extend(rang(0..100), now);
        rung.extend(rang(100..3000), now);
        assert_eq!(rung.iter().count(), 3000);
        let mut all = decided(&mut rung, 4000);
        all.sort_unstable();
        assert_eq!(all, (0..3000).collect::<Vec<_>>());
        assert!(rung.is_empty());
    }

    #[test]
    fn of_a_stream_one_passes_for_every_four_of_the_flood() {
        let now = Timestamp::from_millis(0);
        let mut rung = Rung::new(now);
        rung.extend(rang(0..100), now);
        assert_eq!(decided(&mut rung, 2), [0, 1], "while nobody passes, nothing is saved up");
        rung.extend(rang(1000..2000), now);
        assert_eq!(decided(&mut rung, PASSES as usize), (1000..1500).collect::<Vec<_>>());
        assert_eq!(decided(&mut rung, 6), [2, 3, 4, 5, 1500, 6]);
    }

    #[test]
    fn they_are_gone_through_in_the_order_of_their_decisions() {
        let now = Timestamp::from_millis(7);
        let mut rung = Rung::new(Timestamp::from_millis(0));
        rung.extend(rang(0..2), now);
        rung.extend(rang(5..7), now);
        let all = |rung: &Rung| rung.iter().map(|(wake_at, _)| wake_at.as_millis()).collect::<Vec<_>>();
        assert_eq!((all(&rung), rung.len(), rung.at), (vec![5, 6, 0, 1], 4, now));
        assert_eq!(decided(&mut rung, 2), [5, 6]);
        assert_eq!(all(&rung), [0, 1]);
        rung.extend(rang(5..7), now);
        rung.clear();
        assert!(rung.is_empty());
    }

    #[test]
    fn more_of_a_flood_is_wanted_when_less_than_half_a_step_is_left() {
        let mut rung = Rung::new(Timestamp::from_millis(0));
        rung.extend_flood(rang(0..STEP as u64 / 2));
        assert!(!rung.wants_more());
        rung.pop();
        assert!(rung.wants_more());
    }
}
