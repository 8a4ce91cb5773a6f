//! Sets of steps that are small enough to be fields of a row.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::limits;

/// A set of step numbers, as a sparse bitmap. All steps of the largest workflow take under 2 KiB.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StepSet(BTreeMap<u32, u64>);

impl StepSet {
    pub fn insert(&mut self, step: u32) {
        *self.0.entry(step / 64).or_default() |= 1 << (step % 64);
    }

    pub fn remove(&mut self, step: u32) {
        if let Some(word) = self.0.get_mut(&(step / 64)) {
            *word &= !(1 << (step % 64));
            if *word == 0 {
                self.0.remove(&(step / 64));
            }
        }
    }

    pub fn contains(&self, step: u32) -> bool {
        self.0.get(&(step / 64)).is_some_and(|word| word & (1 << (step % 64)) != 0)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the lowest step that is not below `from`.
    pub fn first_from(&self, from: u32) -> Option<u32> {
        self.0.range(from / 64..).find_map(|(index, word)| {
            let word = if *index == from / 64 { word & (u64::MAX << (from % 64)) } else { *word };
            (word != 0).then(|| index * 64 + word.trailing_zeros())
        })
    }

    pub fn pop_first(&mut self) -> Option<u32> {
        self.first_from(0).inspect(|step| self.remove(*step))
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        std::iter::successors(self.first_from(0), |step| self.first_from(step + 1))
    }
}

impl FromIterator<u32> for StepSet {
    fn from_iter<I: IntoIterator<Item = u32>>(steps: I) -> Self {
        let mut set = Self::default();
        steps.into_iter().for_each(|step| set.insert(step));
        set
    }
}

/// The steps that may start, ordered by priority and then by number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReadySteps(StepSet);

/// The range of numbers that each priority has in [`ReadySteps`]. It is part of the stored format.
const STEPS_PER_PRIORITY: u32 = 1 << 16;
const _: () = assert!(limits::WORKFLOW_STEPS <= STEPS_PER_PRIORITY as usize);

fn rank(step: u32, priority: i8) -> u32 {
    u32::from(i8::MAX.abs_diff(priority)) * STEPS_PER_PRIORITY + step
}

impl ReadySteps {
    pub fn insert(&mut self, step: u32, priority: i8) {
        self.0.insert(rank(step, priority));
    }

    pub fn remove(&mut self, step: u32, priority: i8) {
        self.0.remove(rank(step, priority));
    }

    pub fn contains(&self, step: u32, priority: i8) -> bool {
        self.0.contains(rank(step, priority))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn pop_first(&mut self) -> Option<u32> {
        self.0.pop_first().map(|rank| rank % STEPS_PER_PRIORITY)
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().map(|rank| rank % STEPS_PER_PRIORITY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_spans_words() {
        let mut set: StepSet = [9_999, 0, 63, 64].into_iter().collect();
        assert_eq!(set.iter().collect::<Vec<_>>(), [0, 63, 64, 9_999]);
        assert_eq!((set.first_from(1), set.first_from(65), set.first_from(10_000)), (Some(63), Some(9_999), None));
        assert!(set.contains(63) && !set.contains(62));
        [0, 63, 64, 9_999, 5].into_iter().for_each(|step| set.remove(step));
        assert_eq!(set, StepSet::default());
    }

    #[test]
    fn ready_steps_go_by_priority_and_then_by_number() {
        let mut ready = ReadySteps::default();
        [(1, -100), (7, 0), (2, 0), (9_000, 100)].into_iter().for_each(|(step, priority)| ready.insert(step, priority));
        assert_eq!(std::iter::from_fn(|| ready.pop_first()).collect::<Vec<_>>(), [9_000, 2, 7, 1]);
    }
}
