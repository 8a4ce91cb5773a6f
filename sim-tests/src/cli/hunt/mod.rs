//! The `hunt` command, which checks that each planted bug is caught by its expected checkers, and after how many seeds.
//!
//! A bug that the default scenario rarely triggers has its own regression scenario (see [`returned`]). A seed counts
//! only if it passes without the bug; otherwise the failure could have another cause.

mod expected_checkers;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use serde::Serialize;

use super::case::Case;
use super::child::{Simulator, Trial, TrialResult};
use super::corpus::Corpus;
use super::names;
use super::output::{Output, write_file};
use super::simulator::CatalogEntry;
use crate::exit::ExitOutcome;
use crate::regressions::{self, Regression};

#[derive(Args)]
pub struct Hunt {
    #[command(flatten)]
    case: Case,
    /// Give up on a bug after this many seeds
    #[arg(long, value_name = "COUNT", default_value_t = 1000)]
    max_seeds: u64,
    /// With the default scenario, also try this corpus file's seeds and their variants, alternating with the others
    #[arg(long, value_name = "FILE")]
    corpus: Option<PathBuf>,
    /// Number of parallel processes [default: one per core]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<usize>,
    /// Write the table to this file, as Markdown
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Default, Serialize)]
struct Row {
    bug: String,
    about: String,
    /// The name of the scenario that was run.
    scenario: String,
    /// The failed checks, or `crash`. Empty if the bug was not caught.
    caught_by: Vec<String>,
    /// Failures that did not count: those of unexpected checkers, and those that also occur without the bug.
    beside: Vec<String>,
    seed: Option<u64>,
    /// Seeds run, including the one that caught the bug.
    seeds: u64,
    seconds: f64,
}

/// The settings and cache that all bugs of a hunt share.
struct Hunter<'g> {
    simulator: &'g Simulator,
    /// Where the regression scenarios are written.
    folder: &'g Path,
    /// The scenario from the command line, if any. It is used for every bug.
    scenario: Option<&'g Path>,
    /// The corpus seeds and their variants.
    corpus_seeds: Vec<u64>,
    max_seeds: u64,
    /// How many seeds of one bug run in parallel.
    batch_size: usize,
    /// Cached results without a planted bug, by scenario and seed. Many bugs need the same few.
    baselines: Mutex<BTreeMap<(Option<PathBuf>, u64), TrialResult>>,
}

#[derive(Serialize)]
struct Table {
    all_caught: bool,
    median_seeds: Option<u64>,
    rows: Vec<Row>,
}

impl Hunt {
    pub fn execute(self, simulator: &Simulator, out: Output) -> Result<ExitOutcome> {
        self.case.read()?;
        let mut bugs = simulator.names("planted")?;
        if let Some(planted) = &self.case.planted {
            names::check_planted(planted, &bugs)?;
            bugs.retain(|bug| bug.name == *planted);
        }
        if bugs.is_empty() {
            bail!("there are no bugs to plant");
        }
        let corpus_seeds =
            self.corpus.as_deref().map(Corpus::read).transpose()?.map_or_else(Vec::new, |corpus| corpus.seeds());
        let jobs = self.jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from)).max(1);
        let folder = tempfile::tempdir().context("cannot create a temporary directory")?;
        // Most bugs are caught by their first seed, so run bugs in parallel before running seeds in parallel.
        let threads = jobs.min(bugs.len());
        let hunter = Hunter {
            simulator,
            folder: folder.path(),
            scenario: self.case.scenario.as_deref(),
            corpus_seeds,
            max_seeds: self.max_seeds,
            batch_size: jobs / threads,
            baselines: Mutex::default(),
        };
        let rows = parallel_map(&bugs, threads, |index, bug| {
            let progress =
                |tried| out.progress(&format!("{} of {}: {}, {tried} seeds", index + 1, bugs.len(), bug.name));
            hunter.hunt(bug, progress).inspect(|row| out.note(&describe(row)))
        })?;
        let mut counts: Vec<u64> = rows.iter().filter(|row| row.seed.is_some()).map(|row| row.seeds).collect();
        counts.sort_unstable();
        let table = Table {
            all_caught: rows.iter().all(|row| row.seed.is_some()),
            median_seeds: counts.get(counts.len().saturating_sub(1) / 2).copied(),
            rows,
        };
        if let Some(file) = &self.out {
            write_file(file, &markdown(&table))?;
        }
        out.print(&table, markdown)?;
        Ok(ExitOutcome::from_passed(table.all_caught))
    }
}

/// Returns `limit` seeds, alternating between the corpus and 1, 2, 3 and so on. The corpus finds rare bugs early, and
/// alternating keeps it from delaying the common ones.
fn interleave_seeds(corpus_seeds: &[u64], limit: u64) -> Vec<u64> {
    let mut others = (1..=limit).filter(|seed| !corpus_seeds.contains(seed));
    let mut seeds = Vec::new();
    for rare in corpus_seeds {
        seeds.push(*rare);
        seeds.extend(others.next());
    }
    seeds.extend(others);
    seeds.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    seeds
}

/// Writes a bug's regression scenario to a file that child processes can read.
fn write_scenario(folder: &Path, regression: &Regression) -> Result<PathBuf> {
    let file = folder.join(format!("{}.toml", regression.bug));
    write_file(&file, regression.text)?;
    Ok(file)
}

impl Hunter<'_> {
    /// Finds the first seed that catches `bug`. Seeds run in parallel batches and the earliest of a batch counts, so
    /// the result does not depend on the number of processes.
    fn hunt(&self, bug: &CatalogEntry, progress: impl Fn(u64)) -> Result<Row> {
        let started = Instant::now();
        let regression = regressions::scenario_of(&bug.name).filter(|_| self.scenario.is_none());
        let regression_file = regression.map(|regression| write_scenario(self.folder, regression)).transpose()?;
        let scenario = regression_file.as_deref().or(self.scenario);
        let corpus_seeds = if scenario.is_none() { &self.corpus_seeds[..] } else { &[] };
        let seeds = interleave_seeds(
            corpus_seeds,
            regression.map_or(self.max_seeds, |regression| regression.seeds.min(self.max_seeds)),
        );
        let mut row = Row {
            bug: bug.name.clone(),
            about: bug.about.clone(),
            scenario: match (regression, self.scenario) {
                (Some(regression), _) => format!("regressions/{}", regression.bug),
                (None, Some(file)) => file.display().to_string(),
                (None, None) => "default".into(),
            },
            ..Row::default()
        };
        'seeds: for batch in seeds.chunks(self.batch_size) {
            progress(row.seeds);
            let results = parallel_map(batch, batch.len(), |_, &seed| {
                self.simulator.run(&Trial { scenario, seed, planted: Some(&bug.name), ..Trial::default() })
            })?;
            for (&seed, result) in batch.iter().zip(results) {
                row.seeds += 1;
                let failed = result.failed_checks();
                if !expected_checkers::catches(&bug.name, &failed) {
                    row.beside.extend(failed);
                    continue;
                }
                let baseline = self.run_without_bug(scenario, seed)?;
                if baseline.passed() {
                    row.seed = Some(seed);
                    row.caught_by = failed;
                    break 'seeds;
                }
                row.beside.extend(baseline.failed_checks().iter().map(|name| format!("{name} (without the bug)")));
            }
        }
        Ok(Row { seconds: started.elapsed().as_secs_f64(), ..row })
    }

    fn run_without_bug(&self, scenario: Option<&Path>, seed: u64) -> Result<TrialResult> {
        let cache = || self.baselines.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (scenario.map(Path::to_owned), seed);
        if let Some(result) = cache().get(&key) {
            return Ok(result.clone());
        }
        let result = self.simulator.run(&Trial { scenario, seed, ..Trial::default() })?;
        cache().insert(key, result.clone());
        Ok(result)
    }
}

/// Maps `items` on `threads` threads and returns the results in order. Starts no new item after an error.
fn parallel_map<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(usize, &T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let worker = || -> Result<Vec<(usize, R)>> {
        let mut done = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { return Ok(done) };
            done.push((index, work(index, item).inspect_err(|_| next.store(items.len(), Ordering::Relaxed))?));
        }
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        let mut done = BTreeMap::new();
        for worker in workers {
            done.extend(worker.join().map_err(|_| anyhow!("a worker thread panicked"))??);
        }
        Ok(done.into_values().collect())
    })
}

fn describe(row: &Row) -> String {
    let Row { bug, scenario, seeds, .. } = row;
    match row.seed {
        Some(seed) => format!("{bug}: caught by {} at seed {seed} of {scenario}", row.caught_by.join(", ")),
        None if row.beside.is_empty() => format!("{bug}: NOT CAUGHT in {seeds} seeds of {scenario}"),
        None => {
            format!("{bug}: NOT CAUGHT in {seeds} seeds of {scenario}; other failures: {}", format_counts(&row.beside))
        }
    }
}

/// Formats each distinct name with its number of occurrences.
fn format_counts(names: &[String]) -> String {
    let mut times: BTreeMap<&str, u64> = BTreeMap::new();
    for name in names {
        *times.entry(name).or_default() += 1;
    }
    let parts: Vec<String> = times.iter().map(|(name, times)| format!("{times} of {name}")).collect();
    parts.join(", ")
}

fn markdown(table: &Table) -> String {
    let mut text =
        String::from("| Bug | Scenario | Caught by | Seed | Seeds needed | Seconds |\n|---|---|---|---:|---:|---:|\n");
    for row in &table.rows {
        let seed = row.seed.map_or_else(|| "**none**".into(), |seed| seed.to_string());
        let caught_by = if row.caught_by.is_empty() { "**nothing**".into() } else { row.caught_by.join(", ") };
        // Writing to a string does not fail.
        let _ = writeln!(
            text,
            "| {} | {} | {caught_by} | {seed} | {} | {:.1} |",
            row.bug, row.scenario, row.seeds, row.seconds
        );
    }
    let caught = table.rows.iter().filter(|row| row.seed.is_some()).count();
    let median = table.median_seeds.map_or_else(String::new, |median| format!("; median {median} seeds"));
    let _ = writeln!(text, "\n{caught} of {} caught{median}.", table.rows.len());
    text
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn results_keep_input_order() {
        let (sender, receiver) = mpsc::channel();
        let receiver = Mutex::new(receiver);
        let done = parallel_map(&["a", "b", "c"], 2, |index, item| {
            match index {
                0 => receiver.lock().unwrap().recv()?,
                2 => sender.send(())?,
                _ => {}
            }
            Ok(item.to_uppercase())
        });
        assert_eq!(done.unwrap(), ["A", "B", "C"]);
    }

    #[test]
    fn error_stops_the_hunt() {
        let done = parallel_map(&[1, 2, 3], 1, |_, item| if *item == 2 { bail!("no simulator") } else { Ok(()) });
        assert_eq!(done.unwrap_err().to_string(), "no simulator");
    }

    #[test]
    fn corpus_seeds_alternate_with_other_seeds() {
        assert_eq!(interleave_seeds(&[99, 2], 5), [99, 1, 2, 3, 4]);
        assert_eq!(interleave_seeds(&[], 3), [1, 2, 3]);
        assert_eq!(interleave_seeds(&[7, 8, 9], 2), [7, 1]);
    }
}
