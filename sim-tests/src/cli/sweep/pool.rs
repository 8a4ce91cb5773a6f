//! Runs seeds in parallel child processes.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;

use anyhow::Result;

use crate::cli::case::Case;
use crate::cli::child::{Simulator, Trial, TrialResult};
use crate::cli::output::write_file;
use crate::scenario::Scenario;
use crate::workload::generate;

pub struct Pool<'p> {
    pub simulator: &'p Simulator,
    pub case: &'p Case,
    pub scenario: &'p Scenario,
    /// A directory for temporary files.
    pub scratch: &'p Path,
    /// The percentage of seeds that are run twice.
    pub recheck: u64,
    /// Where to save the history and timeline of each failing seed.
    pub keep: Option<&'p Path>,
}

/// A seed's result.
pub struct SeedResult {
    pub result: TrialResult,
    /// The comparison with a second run, if there was one.
    pub rerun: Option<Rerun>,
    /// The saved HTML timeline of a failing seed.
    pub timeline: Option<PathBuf>,
}

pub struct Rerun {
    pub same: bool,
    pub difference: String,
}

impl Pool<'_> {
    /// Runs the seeds and passes each result to `on_result`, which returns seeds to run before the rest, or `None` to
    /// stop.
    pub fn run(
        &self,
        seeds: VecDeque<u64>,
        jobs: usize,
        mut on_result: impl FnMut(u64, SeedResult) -> Result<Option<Vec<u64>>>,
    ) -> Result<()> {
        let queue = Mutex::new(seeds);
        let mut stopped = false;
        // Worker threads exit when the queue is empty, but the last results may add more seeds.
        while !stopped && !lock(&queue).is_empty() {
            stopped = self.run_all(&queue, jobs, &mut on_result)?;
        }
        Ok(())
    }

    /// Runs seeds until the queue is empty. Returns whether `on_result` asked to stop.
    fn run_all(
        &self,
        queue: &Mutex<VecDeque<u64>>,
        jobs: usize,
        on_result: &mut impl FnMut(u64, SeedResult) -> Result<Option<Vec<u64>>>,
    ) -> Result<bool> {
        let next = || lock(queue).pop_front();
        let (sender, receiver) = mpsc::channel();
        thread::scope(|scope| {
            for _ in 0..jobs {
                let sender = sender.clone();
                scope.spawn(|| {
                    let sender = sender;
                    while let Some(seed) = next() {
                        // The receiver is gone after an error.
                        if sender.send((seed, self.run_seed(seed))).is_err() {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            let mut stopped = false;
            for (seed, done) in &receiver {
                match done.and_then(|done| on_result(seed, done)) {
                    Ok(Some(follow_ups)) if !stopped => {
                        follow_ups.into_iter().rev().for_each(|seed| lock(queue).push_front(seed))
                    }
                    // Seeds that are already running still finish and are counted.
                    Ok(_) => {
                        stopped = true;
                        lock(queue).clear();
                    }
                    Err(error) => {
                        lock(queue).clear();
                        return Err(error);
                    }
                }
            }
            Ok(stopped)
        })
    }

    fn run_seed(&self, seed: u64) -> Result<SeedResult> {
        let trial = Trial {
            scenario: self.case.scenario.as_deref(),
            seed,
            planted: self.case.planted.as_deref(),
            ..Trial::default()
        };
        let result = self.simulator.run(&trial)?;
        if result.passed() && !is_sampled(seed, self.recheck) {
            return Ok(SeedResult { result, rerun: None, timeline: None });
        }
        let keep = self.keep.filter(|_| !result.passed());
        let files =
            keep.map(|folder| (folder.join(format!("seed-{seed}.jsonl")), folder.join(format!("seed-{seed}.html"))));
        // Rerun from the expanded scenario, which must give the same trace.
        let expanded = self.scratch.join(format!("seed-{seed}.toml"));
        write_file(&expanded, &generate::expand_scenario(self.scenario, seed).text()?)?;
        let second = self.simulator.run(&Trial {
            scenario: Some(&expanded),
            history: files.as_ref().map(|(history, _)| history.as_path()),
            report: files.as_ref().map(|(_, report)| report.as_path()),
            ..trial
        })?;
        let same = result.trace_hash() == second.trace_hash() && result.failed_checks() == second.failed_checks();
        let describe =
            |result: &TrialResult| format!("trace {}, {}", result.trace_hash().unwrap_or("none"), result.describe());
        let rerun = Rerun { same, difference: format!("{}; then {}", describe(&result), describe(&second)) };
        Ok(SeedResult { result, rerun: Some(rerun), timeline: files.map(|(_, report)| report) })
    }
}

fn lock(queue: &Mutex<VecDeque<u64>>) -> MutexGuard<'_, VecDeque<u64>> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether to rerun a passing seed. This depends only on the seed, so a resumed sweep picks the same ones.
fn is_sampled(seed: u64, percent: u64) -> bool {
    let sampled_until = |seed: u64| (u128::from(seed) * u128::from(percent)).div_ceil(100);
    percent > 0 && seed.checked_sub(1).is_none_or(|before| sampled_until(before) < sampled_until(seed))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_share_of_reruns_is_rounded_up() {
        let sampled = |last, percent| (1..=last).filter(|seed| super::is_sampled(*seed, percent)).count();
        assert_eq!([sampled(8, 20), sampled(1, 2), sampled(200, 2), sampled(9, 100), sampled(9, 0)], [2, 1, 4, 9, 0]);
    }
}
