//! Runs mutants: finds which ones a seed reaches, and whether a seed or a test catches them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::build::Program;
use super::copy::write_atomically;
use super::instrument::{MUTANT_VAR, REACHED_VAR};
use super::state::{Catch, TestResult};
use crate::cli::child::{Limits, Process, Simulator, Trial, TrialResult};

/// A mutant counts as hung after this multiple of the CPU time of the slowest run without a mutant.
const CPU_LIMIT_FACTOR: u32 = 10;
const MIN_CPU_LIMIT: Duration = Duration::from_secs(20);
/// Ends a mutant that waits forever.
const REAL_TIME_LIMIT: Duration = Duration::from_mins(15);
/// The address space limit, which stops a runaway mutant from using all memory.
const MEMORY_LIMIT: u64 = 6 << 30;

/// The result of running a seed without a mutant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Baseline {
    pub cpu_ms: u64,
    /// The failure, if the seed fails without a mutant. Such a seed cannot be used to test mutants.
    pub broken: Option<String>,
    /// The mutants whose sites the seed executes. No other mutant can affect this seed.
    pub ids: BTreeSet<u32>,
}

pub struct Trials<'t> {
    pub simulator: &'t Simulator,
    /// Caches each seed's baseline for this build.
    pub folder: PathBuf,
}

impl Trials<'_> {
    /// Runs a seed without a mutant, or returns the cached result.
    pub fn baseline(&self, seed: u64) -> Result<Baseline> {
        let cache_file = self.folder.join(format!("seed-{seed}.json"));
        if cache_file.exists() {
            let text = std::fs::read_to_string(&cache_file)
                .with_context(|| format!("cannot read {}", cache_file.display()))?;
            return serde_json::from_str(&text).with_context(|| format!("cannot read {}", cache_file.display()));
        }
        let reached_file = self.folder.join(format!("seed-{seed}.noted"));
        if reached_file.exists() {
            std::fs::remove_file(&reached_file).with_context(|| format!("cannot remove {}", reached_file.display()))?;
        }
        let result = self.simulator.run(&Trial {
            seed,
            environment: &[(REACHED_VAR, reached_file.as_os_str())],
            ..Trial::default()
        })?;
        let cpu_ms = match &result {
            TrialResult::Completed(summary) => summary.facts.cpu_ms.context("the verdict has no CPU time")?,
            _ => 0,
        };
        // The file is created when the seed reaches its first mutant.
        let text = match std::fs::read_to_string(&reached_file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            read => read.with_context(|| format!("cannot read {}", reached_file.display()))?,
        };
        let ids = text
            .lines()
            .map(str::parse)
            .collect::<Result<_, _>>()
            .context("cannot parse the ids of the reached mutants")?;
        let baseline = Baseline { cpu_ms, broken: (!result.passed()).then(|| result.describe()), ids };
        write_atomically(&cache_file, &serde_json::to_string(&baseline)?)?;
        Ok(baseline)
    }

    /// Returns the first of `seeds` that catches the mutant.
    pub fn sweep(&self, id: u32, seeds: &[u64], limits: Limits) -> Result<Option<Catch>> {
        let chosen = id.to_string();
        for seed in seeds {
            let environment = [(MUTANT_VAR, chosen.as_ref())];
            let trial = Trial { seed: *seed, environment: &environment, limits, ..Trial::default() };
            let result = self.simulator.run(&trial)?;
            if !result.passed() {
                return Ok(Some(Catch { seed: *seed, by: result.failed_checks(), why: result.describe() }));
            }
        }
        Ok(None)
    }
}

/// Returns the resource limits for a mutant, given the slowest run without one.
pub fn limits(slowest: Duration) -> Limits {
    Limits {
        cpu_time: (slowest * CPU_LIMIT_FACTOR).max(MIN_CPU_LIMIT),
        real_time: REAL_TIME_LIMIT,
        memory: Some(MEMORY_LIMIT),
    }
}

/// The tests of the product's crates, built from the copy.
pub struct Tests {
    /// Test executables by crate directory, library tests first.
    suites: BTreeMap<String, Vec<Suite>>,
    tree: PathBuf,
}

/// One test executable.
struct Suite {
    program: Program,
    /// Tests that are skipped because they fail without a mutant.
    skipped: Vec<String>,
    duration: Duration,
}

impl Tests {
    /// Runs each suite without a mutant and keeps the tests that pass. Reports the others through `log`.
    pub fn new(programs: Vec<Program>, tree: &Path, mut log: impl FnMut(&str)) -> Result<Self> {
        let mut tests = Self { suites: BTreeMap::new(), tree: tree.to_owned() };
        let limits = Limits { cpu_time: Duration::from_secs(600), real_time: REAL_TIME_LIMIT, memory: None };
        for program in programs {
            log(&format!("{} of {}", program.target, program.package));
            let mut suite = Suite { program, skipped: Vec::new(), duration: Duration::ZERO };
            // Retry once without the failing tests. If the suite still fails, drop it.
            for _ in 0..2 {
                let started = Instant::now();
                let failed = tests.failing_tests(&suite, 0, limits)?;
                if failed.is_empty() {
                    suite.duration = started.elapsed();
                    tests.suites.entry(suite.program.package.clone()).or_default().push(suite);
                    break;
                }
                log(&format!(
                    "{}: skipping tests that fail without a mutant: {}",
                    suite.program.target,
                    failed.join(", ")
                ));
                suite.skipped.extend(failed);
            }
        }
        for suites in tests.suites.values_mut() {
            suites.sort_by_key(|suite| (!suite.program.is_library, suite.duration));
        }
        Ok(tests)
    }

    /// Runs a crate's tests against a mutant until a suite fails. It must fail twice, because some tests depend on real
    /// time.
    pub fn test(&self, package: &str, id: u32) -> Result<TestResult> {
        for suite in self.suites.get(package).into_iter().flatten() {
            let limits = Limits { memory: None, ..limits(suite.duration) };
            if let Some(first) = self.failing_tests(suite, id, limits)?.first()
                && !self.failing_tests(suite, id, limits)?.is_empty()
            {
                return Ok(TestResult { by: Some(format!("{}: {first}", suite.program.target)) });
            }
        }
        Ok(TestResult { by: None })
    }

    /// Runs a suite and returns its failing tests or, if it names none, how the process failed.
    fn failing_tests(&self, suite: &Suite, id: u32, limits: Limits) -> Result<Vec<String>> {
        let Suite { program, skipped, .. } = suite;
        let mut command = Command::new(&program.path);
        command.current_dir(self.tree.join(&program.package)).env(MUTANT_VAR, id.to_string());
        command.arg("--exact").args(skipped.iter().flat_map(|test| ["--skip", test]));
        let (status, stdout, _) = Process::start(command, limits)?.wait()?;
        let Some(status) = status else { return Ok(vec!["endless".into()]) };
        if status.success() {
            return Ok(Vec::new());
        }
        let output = String::from_utf8_lossy(&stdout);
        let failed = output.lines().filter_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
        let failed: Vec<String> = failed.map(|test| test.trim_end_matches(" - should panic").to_owned()).collect();
        Ok(if failed.is_empty() { vec![status.to_string()] } else { failed })
    }
}

/// Runs `run` on each item on `jobs` threads, and passes each result to `on_result` as it arrives. Stops at the first
/// error.
pub fn for_each_parallel<T: Send, R: Send>(
    work: impl IntoIterator<Item = T>,
    jobs: usize,
    run: impl Fn(T) -> Result<R> + Sync,
    mut on_result: impl FnMut(R) -> Result<()>,
) -> Result<()> {
    let queue: Mutex<VecDeque<T>> = Mutex::new(work.into_iter().collect());
    let (sender, receiver) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let sender = sender.clone();
            let queue = &queue;
            let run = &run;
            scope.spawn(move || {
                let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
                while let Some(work) = next() {
                    // The receiver is gone after an error.
                    if sender.send(run(work)).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        for done in &receiver {
            if let Err(error) = done.and_then(&mut on_result) {
                queue.lock().unwrap_or_else(PoisonError::into_inner).clear();
                return Err(error);
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_runs_once_and_an_error_stops_the_rest() {
        let mut sum = 0;
        for_each_parallel(
            1..=100,
            3,
            |n| Ok(n * 2),
            |n: u64| {
                sum += n;
                Ok(())
            },
        )
        .unwrap();
        assert_eq!(sum, 10_100);
        let mut done = 0;
        let failing = |n| if n == 5 { anyhow::bail!("five") } else { Ok(n) };
        let result = for_each_parallel(1..=1_000_000, 1, failing, |_: u64| {
            done += 1;
            Ok(())
        });
        assert_eq!((result.unwrap_err().to_string().as_str(), done), ("five", 4));
    }

    #[test]
    fn cpu_limit_is_a_multiple_of_the_baseline() {
        assert_eq!(limits(Duration::from_secs(1)).cpu_time, MIN_CPU_LIMIT);
        assert_eq!(limits(Duration::from_secs(30)).cpu_time, Duration::from_secs(300));
    }
}
