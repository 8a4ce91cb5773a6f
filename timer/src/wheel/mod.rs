//! A hierarchical timing wheel.
//!
//! It has six levels of 64 slots. Each slot is as wide as the whole level below:
//!
//! | level | slot | level spans |
//! |---|---|---|
//! | 0 | 1 ms | 64 ms |
//! | 1 | 64 ms | 4.1 s |
//! | 2 | 4.1 s | 4.4 min |
//! | 3 | 4.4 min | 4.7 h |
//! | 4 | 4.7 h | 12.4 days |
//! | 5 | 12.4 days | 2.2 years |
//!
//! A timer is stored at the highest level at which its deadline differs from the wheel's time. When the wheel's time
//! enters its slot, it *cascades* to a lower level. A slot on level 0 is one millisecond, so timers are exact at any
//! distance. Timers beyond the top level are stored in a sorted overflow map, with one list for each span of 2.2 years,
//! and cascade the same way. Insert and cancel are O(1). `advance` skips empty slots with a bitmap, so its cost depends
//! on the number of timers, not of ticks.
//!
//! A slot can hold millions of timers, and moving them all at once would stall the caller. So each ring has 64 extra
//! slots for the next window, and `advance` moves timers there ahead of time, a few for each elapsed tick
//! (`AHEAD_PER_TICK`). The rest move when the slot begins. With 5M timers spread over ten hours and a call every 5 ms,
//! every call took under 0.8 ms; without the early moves the worst took 96 ms.
//!
//! The wheel never reads a clock (the caller passes the time) and never interprets its values.
//!
//! Based on G. Varghese and T. Lauck, "Hashed and Hierarchical Timing Wheels: Data Structures for the Efficient
//! Implementation of a Timer Facility" (1987), and tokio's `runtime/time/wheel`.

mod level;
mod slab;

use std::collections::BTreeMap;

use campanile_model::Timestamp;

use level::{LEVELS, Level, level_for, shift, slot_of};
pub use slab::Key;
use slab::{List, Slab};

/// How many timers each level cascades early for each elapsed tick: enough to empty a slot of 260,000 timers on level
/// 2, or of 17 million on level 3, before it begins.
const AHEAD_PER_TICK: u64 = 64;
/// The most timers that each level cascades early in one call, so that a call after a long sleep stays short.
const AHEAD_PER_CALL: u64 = 8192;
/// The lowest level that cascades early. A level 1 slot's timers all expire within 64 ms of its cascade anyway.
const AHEAD_FROM_LEVEL: usize = 2;

/// The [`Slab`] location code of a timer in the overflow map. Every other code is `level << 7 | slot`.
const OVERFLOW: u16 = u16::MAX;

/// A timing wheel that returns each value at its deadline. See the module documentation.
pub struct Wheel<T> {
    now: u64,
    levels: [Level; LEVELS],
    /// Lists of timers beyond the top level, keyed by their span of 2.2 years (`deadline >> 36`).
    overflow: BTreeMap<u64, List>,
    slab: Slab<T>,
    /// The earliest deadline among the timers that were inserted overdue since the last advance. Such timers are stored
    /// in the slot of `now`.
    earliest_overdue: Option<u64>,
}

/// Identifies a slot by its first tick and its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    start: u64,
    /// [`LEVELS`] for the overflow.
    level: usize,
}

impl<T> Wheel<T> {
    pub fn new(now: Timestamp) -> Self {
        Self {
            now: to_tick(now),
            levels: std::array::from_fn(|_| Level::new()),
            overflow: BTreeMap::new(),
            slab: Slab::new(),
            earliest_overdue: None,
        }
    }

    /// The time last advanced to.
    pub fn now(&self) -> Timestamp {
        from_tick(self.now)
    }

    pub fn len(&self) -> usize {
        self.slab.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes every timer and restarts at `now`, which may be earlier. All existing keys become invalid.
    pub fn clear(&mut self, now: Timestamp) {
        self.slab.clear();
        self.overflow.clear();
        self.levels.iter_mut().for_each(|level| *level = Level::new());
        self.earliest_overdue = None;
        self.now = to_tick(now);
    }

    /// Adds a timer that expires at `at`, or at the next [`Wheel::advance`] if `at` is in the past.
    pub fn insert(&mut self, at: Timestamp, value: T) -> Key {
        let deadline = to_tick(at);
        let key = self.slab.insert(deadline, value);
        let index = self.slab.find(key).expect("it was just inserted");
        if deadline < self.now {
            let earliest = self.earliest_overdue.unwrap_or(deadline);
            self.earliest_overdue = Some(earliest.min(deadline));
        }
        self.link(level_for(self.now, deadline.max(self.now)), index);
        key
    }

    /// Removes a timer and returns its value, or `None` if it has already expired or been cancelled.
    pub fn cancel(&mut self, key: Key) -> Option<T> {
        let index = self.slab.find(key)?;
        self.unlink(index);
        Some(self.slab.remove(index).1)
    }

    /// Advances to `now`, and appends every expired timer to `out` in deadline order, with ties in insertion order.
    /// Does nothing if `now` is before the wheel's time.
    pub fn advance(&mut self, now: Timestamp, out: &mut Vec<(Timestamp, T)>) {
        let target = to_tick(now);
        if target < self.now {
            return;
        }
        let elapsed = target - self.now;
        let first = out.len();
        while let Some(slot) = self.next_slot().filter(|slot| slot.start <= target) {
            self.now = slot.start;
            if slot.level > 0 {
                self.cascade(slot);
                continue;
            }
            self.fire(slot, out);
            if self.earliest_overdue.take().is_some() {
                // The slot is in insertion order, so overdue timers need sorting by deadline.
                out[first..].sort_by_key(|(deadline, _)| *deadline);
            }
        }
        // Cancelled overdue timers must not cause another wake-up.
        self.earliest_overdue = None;
        self.now = target;
        self.cascade_ahead(elapsed.saturating_mul(AHEAD_PER_TICK).min(AHEAD_PER_CALL));
    }

    /// Returns a lower bound for the next deadline: exact within the current 64 ms window, otherwise the start of the
    /// first occupied slot. It is before the wheel's time if a timer was inserted overdue, even if that timer was
    /// cancelled.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let start = self.next_slot()?.start;
        Some(from_tick(self.earliest_overdue.unwrap_or(start).min(start)))
    }

    /// Returns the occupied slot that begins first. On a tie the highest level wins, so that its timers cascade before
    /// the lower slot is processed.
    fn next_slot(&self) -> Option<Slot> {
        let overflow = self.overflow.keys().next().map(|span| Slot { start: span << shift(LEVELS), level: LEVELS });
        let levels = self.levels.iter().enumerate().rev();
        levels.fold(overflow, |first, (level, ring)| match (first, ring.next_start(level, self.now)) {
            (Some(first), Some(start)) if first.start <= start => Some(first),
            (first, None) => first,
            (_, Some(start)) => Some(Slot { start, level }),
        })
    }

    /// Moves every timer of a level 0 slot to `out`.
    fn fire(&mut self, slot: Slot, out: &mut Vec<(Timestamp, T)>) {
        while let Some(index) = self.list(slot.level, slot.start).first() {
            self.unlink(index);
            let (deadline, value) = self.slab.remove(index);
            out.push((from_tick(deadline), value));
        }
    }

    /// Moves the timers of a slot that has just begun one level down, behind any that were cascaded early.
    fn cascade(&mut self, slot: Slot) {
        while let Some(index) = self.list(slot.level, slot.start).first() {
            self.unlink(index);
            self.link(slot.level - 1, index);
        }
    }

    /// Moves up to `budget` timers from each high level's next slot one level down, into the next window. Lists stay in
    /// insertion order, because a timer inserted for that window before it begins is appended at the upper level.
    fn cascade_ahead(&mut self, budget: u64) {
        for level in AHEAD_FROM_LEVEL..=LEVELS {
            let Some(next) = (self.now >> shift(level)).checked_add(1) else { continue };
            let start = next << shift(level);
            for _ in 0..budget {
                let Some(index) = self.list(level, start).first() else { break };
                self.unlink(index);
                self.link(level - 1, index);
            }
        }
    }

    /// Returns the list of the slot on `level` that contains `tick`.
    fn list(&self, level: usize, tick: u64) -> List {
        match self.levels.get(level) {
            Some(ring) => ring.slot(slot_of(level, tick)),
            None => self.overflow.get(&(tick >> shift(LEVELS))).copied().unwrap_or(List::EMPTY),
        }
    }

    fn link(&mut self, level: usize, index: u32) {
        // An overdue timer goes into the current slot.
        let deadline = self.slab.deadline(index).max(self.now);
        let mut list = self.list(level, deadline);
        let location = if level == LEVELS { OVERFLOW } else { (level << 7 | slot_of(level, deadline)) as u16 };
        self.slab.push_back(&mut list, index, location);
        self.put(location, deadline, list);
    }

    fn unlink(&mut self, index: u32) {
        let location = self.slab.location(index);
        let deadline = self.slab.deadline(index);
        let mut list = match location {
            OVERFLOW => self.list(LEVELS, deadline),
            location => self.levels[usize::from(location >> 7)].slot(usize::from(location & 127)),
        };
        self.slab.unlink(&mut list, index);
        self.put(location, deadline, list);
    }

    fn put(&mut self, location: u16, deadline: u64, list: List) {
        if location != OVERFLOW {
            self.levels[usize::from(location >> 7)].put(usize::from(location & 127), list);
        } else if list.is_empty() {
            self.overflow.remove(&(deadline >> shift(LEVELS)));
        } else {
            self.overflow.insert(deadline >> shift(LEVELS), list);
        }
    }
}

/// Converts an instant to ticks: milliseconds since the earliest instant, which are unsigned and keep their order.
fn to_tick(instant: Timestamp) -> u64 {
    instant.as_millis().cast_unsigned() ^ 1 << 63
}

fn from_tick(tick: u64) -> Timestamp {
    Timestamp::from_millis((tick ^ 1 << 63).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_empty_by_the_time_it_begins() {
        // The second slot of level 3: half of its timers share a slot of level 2, which must be emptied in turn.
        let slot_begins = 1 << shift(3);
        let mut wheel = Wheel::new(from_tick(0));
        for n in 0..100_000 {
            let deadline = slot_begins + if n % 2 == 0 { n } else { 5000 };
            wheel.insert(from_tick(deadline), n);
        }
        let mut out = Vec::new();
        for tick in (0..slot_begins).step_by(10) {
            wheel.advance(from_tick(tick), &mut out);
        }
        assert!(wheel.list(3, slot_begins).is_empty());
        assert!(wheel.list(2, slot_begins).is_empty());
        assert!(!wheel.list(2, slot_begins + 5000).is_empty());
        assert!(out.is_empty());
        wheel.advance(from_tick(slot_begins + 100_000), &mut out);
        assert_eq!((out.len(), wheel.is_empty()), (100_000, true));
    }

    #[test]
    fn ticks_keep_the_order_of_instants() {
        let instants = [i64::MIN, -1, 0, 1, i64::MAX].map(Timestamp::from_millis);
        assert!(instants.map(to_tick).is_sorted());
        assert_eq!(instants.map(to_tick).map(from_tick), instants);
    }
}
