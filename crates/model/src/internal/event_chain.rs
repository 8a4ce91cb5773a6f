//! Bounds the runs that tasks start by reacting to each other's events.
//!
//! A loop ends after a few rounds. Tasks that all react to each other would multiply their runs in each round, so a
//! chain may branch only once into tasks that it has already fired. A chain that keeps reaching new tasks goes on.

use bincode::{Decode, Encode};

use crate::{TaskId, limits};

/// The most tasks that a chain remembers as fired.
const MAX_FIRED: usize = 32;

/// The history of a run that the cluster's own events have started. Empty below level 17.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct EventChain {
    /// The tasks whose runs led here.
    path: Vec<TaskId>,
    /// The tasks that the events on that path have matched.
    fired: Vec<TaskId>,
    has_branched: bool,
}

impl EventChain {
    /// Returns the chain of an event about a run of `task`.
    #[must_use]
    pub fn after(mut self, task: TaskId) -> Self {
        self.path.extend((!self.path.contains(&task)).then_some(task));
        self
    }

    /// Returns the chain of the run that an event at `depth` starts for `task`, or why it must start none. `matched` has
    /// all tasks that the event matches.
    pub fn next(&self, task: TaskId, matched: &[TaskId], depth: u8) -> Result<Self, String> {
        let is_known = |task: &TaskId| self.path.contains(task) || self.fired.contains(task);
        let is_wide = self.fired.len() >= MAX_FIRED && matched.len() > MAX_FIRED;
        let branches = is_wide || (is_known(&task) && matched.iter().filter(|task| is_known(task)).count() > 1);
        if branches && self.has_branched {
            return Err("several tasks keep triggering each other".to_owned());
        }
        let max = if self.path.contains(&task) { limits::EVENT_CHAIN_DEPTH } else { limits::EVENT_CHAIN_LENGTH };
        if depth > max {
            return Err(format!("tasks have triggered each other {max} times in a row"));
        }
        let new = matched.iter().filter(|task| !is_known(task));
        let fired = self.fired.iter().chain(new).copied().take(MAX_FIRED).collect();
        Ok(Self { path: self.path.clone(), fired, has_branched: self.has_branched || branches })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the runs that follow a run of task 0. `matched` gives the tasks that react to a task.
    fn runs(matched: impl Fn(u64) -> Vec<u64>) -> usize {
        let mut events = vec![(0, EventChain::default().after(TaskId(0)), 1)];
        let mut runs = 0;
        while let Some((about, chain, depth)) = events.pop() {
            let tasks: Vec<_> = matched(about).into_iter().map(TaskId).collect();
            for task in &tasks {
                if let Ok(next) = chain.next(*task, &tasks, depth) {
                    runs += 1;
                    events.push((task.0, next.after(*task), depth + 1));
                }
            }
        }
        runs
    }

    #[test]
    fn tasks_that_all_react_to_each_other_stop_after_two_rounds() {
        for count in [3, 4, 8, 100] {
            assert_eq!(runs(|about| (1..=count).filter(|task| *task != about).collect()), (count * count) as usize);
        }
    }

    #[test]
    fn a_loop_ends_and_a_straight_chain_does_not() {
        assert_eq!(runs(|_| vec![0]), 8);
        assert_eq!(runs(|about| Vec::from_iter((about < 20).then_some(about + 1))), 20);
        assert_eq!(runs(|about| vec![about + 1]), 64);
    }

    #[test]
    fn tasks_that_watch_a_chain_see_each_of_its_runs() {
        let watched = |about| match about {
            0..10 => vec![about + 1, 100, 101],
            _ => Vec::new(),
        };
        assert_eq!(runs(watched), 30);
    }
}
