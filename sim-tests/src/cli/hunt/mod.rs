//! `hunt`: does every planted bug get caught, how soon, and by the checkers that are meant to?
//!
//! A bug for which too much has to meet in the default scenario has one of its own ([`returned`]), which brings that
//! about. A seed counts only if it holds without the bug: else it would be caught by something else.

mod meant;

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

use super::child::{Ended, Simulator, Trial};
use super::corpus::Corpus;
use super::output::{Output, write_file};
use super::simulator::Named;
use super::{Case, End, names};
use crate::returned::{self, Returned};

#[derive(Args)]
pub struct Hunt {
    #[command(flatten)]
    case: Case,
    /// Seeds after which a bug counts as not caught
    #[arg(long, value_name = "COUNT", default_value_t = 1000)]
    max_seeds: u64,
    /// Try the seeds of this file, and variants of them, before the others in the default scenario
    #[arg(long, value_name = "FILE")]
    corpus: Option<PathBuf>,
    /// Processes at a time [default: one for each core]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<usize>,
    /// Write the table, as Markdown
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Default, Serialize)]
struct Row {
    bug: String,
    about: String,
    /// The scenario that was tried, by name.
    scenario: String,
    /// The invariants, expectations or the crash; empty when it was not caught.
    caught_by: Vec<String>,
    /// What it broke in other seeds that no checker meant for it saw.
    beside: Vec<String>,
    seed: Option<u64>,
    /// Seeds it took, that one included.
    seeds: u64,
    seconds: f64,
}

/// With what bugs are hunted.
struct Grounds<'g> {
    simulator: &'g Simulator,
    /// For the files of the bugs' own scenarios.
    folder: &'g Path,
    /// A scenario on the command line is what is to be tried, for all of them.
    scenario: Option<&'g Path>,
    /// The corpus.
    first: Vec<u64>,
    max_seeds: u64,
    /// Seeds of one bug that are tried at a time.
    wave: usize,
    /// What a seed of a scenario breaks without any bug. Half of all bugs ask for the same few.
    without_bugs: Mutex<BTreeMap<(Option<PathBuf>, u64), Ended>>,
}

#[derive(Serialize)]
struct Table {
    all_caught: bool,
    median_seeds: Option<u64>,
    rows: Vec<Row>,
}

impl Hunt {
    pub fn execute(self, simulator: &Simulator, out: Output) -> Result<End> {
        self.case.read()?;
        let mut bugs = simulator.names("planted")?;
        if let Some(planted) = &self.case.planted {
            names::check_planted(planted, &bugs)?;
            bugs.retain(|bug| bug.name == *planted);
        }
        if bugs.is_empty() {
            bail!("there are no bugs to plant");
        }
        let first =
            self.corpus.as_deref().map(Corpus::read).transpose()?.map_or_else(Vec::new, |corpus| corpus.seeds());
        let jobs = self.jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from)).max(1);
        let folder = tempfile::tempdir().context("cannot make a temporary directory")?;
        // Most bugs are caught by their first seed, so processes are better spent on other bugs than on later seeds.
        let hunters = jobs.min(bugs.len());
        let grounds = Grounds {
            simulator,
            folder: folder.path(),
            scenario: self.case.scenario.as_deref(),
            first,
            max_seeds: self.max_seeds,
            wave: jobs / hunters,
            without_bugs: Mutex::default(),
        };
        let rows = each(&bugs, hunters, |nth, bug| {
            let progress = |tried| out.progress(&format!("{} of {}: {}, {tried} seeds", nth + 1, bugs.len(), bug.name));
            grounds.hunt(bug, progress).inspect(|row| out.note(&said(row)))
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
        Ok(End::held(table.all_caught))
    }
}

/// So many seeds: one of these, then one from 1 on, in turns. What needs something rare is soon caught by the former; what
/// needs nothing of the kind does not wait for them.
fn in_turns(first: &[u64], most: u64) -> Vec<u64> {
    let mut others = (1..=most).filter(|seed| !first.contains(seed));
    let mut seeds = Vec::new();
    for rare in first {
        seeds.push(*rare);
        seeds.extend(others.next());
    }
    seeds.extend(others);
    seeds.truncate(usize::try_from(most).unwrap_or(usize::MAX));
    seeds
}

/// The bug's own scenario, as a file for the processes that simulate.
fn own_file(folder: &Path, own: &Returned) -> Result<PathBuf> {
    let file = folder.join(format!("{}.toml", own.bug));
    write_file(&file, own.text)?;
    Ok(file)
}

impl Grounds<'_> {
    /// The first seed that catches a bug. Seeds are tried in waves; of a wave the first counts, so that the table is the
    /// same however many processes there are.
    fn hunt(&self, bug: &Named, progress: impl Fn(u64)) -> Result<Row> {
        let started = Instant::now();
        let own = returned::scenario_of(&bug.name).filter(|_| self.scenario.is_none());
        let written = own.map(|own| own_file(self.folder, own)).transpose()?;
        let scenario = written.as_deref().or(self.scenario);
        let first = if scenario.is_none() { &self.first[..] } else { &[] };
        let seeds = in_turns(first, own.map_or(self.max_seeds, |own| own.seeds.min(self.max_seeds)));
        let mut row = Row {
            bug: bug.name.clone(),
            about: bug.about.clone(),
            scenario: match (own, self.scenario) {
                (Some(own), _) => format!("regressions/{}", own.bug),
                (None, Some(file)) => file.display().to_string(),
                (None, None) => "default".into(),
            },
            ..Row::default()
        };
        'seeds: for wave in seeds.chunks(self.wave) {
            progress(row.seeds);
            let ends = each(wave, wave.len(), |_, &seed| {
                self.simulator.run(&Trial { scenario, seed, planted: Some(&bug.name), ..Trial::default() })
            })?;
            for (&seed, ended) in wave.iter().zip(ends) {
                row.seeds += 1;
                let broken = ended.broken();
                if !meant::catches(&bug.name, &broken) {
                    row.beside.extend(broken);
                    continue;
                }
                let without = self.without_bug(scenario, seed)?;
                if without.held() {
                    (row.seed, row.caught_by) = (Some(seed), broken);
                    break 'seeds;
                }
                row.beside.extend(without.broken().iter().map(|name| format!("{name} (without the bug)")));
            }
        }
        Ok(Row { seconds: started.elapsed().as_secs_f64(), ..row })
    }

    fn without_bug(&self, scenario: Option<&Path>, seed: u64) -> Result<Ended> {
        let known = || self.without_bugs.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (scenario.map(Path::to_owned), seed);
        if let Some(ended) = known().get(&key) {
            return Ok(ended.clone());
        }
        let ended = self.simulator.run(&Trial { scenario, seed, ..Trial::default() })?;
        known().insert(key, ended.clone());
        Ok(ended)
    }
}

/// What the work makes of each item, in their order, with so many at a time. After an error no more is begun.
fn each<T: Sync, R: Send>(
    items: &[T],
    at_a_time: usize,
    work: impl Fn(usize, &T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let worker = || -> Result<Vec<(usize, R)>> {
        let mut done = Vec::new();
        loop {
            let nth = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(nth) else { return Ok(done) };
            done.push((nth, work(nth, item).inspect_err(|_| next.store(items.len(), Ordering::Relaxed))?));
        }
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..at_a_time).map(|_| scope.spawn(worker)).collect();
        let mut done = BTreeMap::new();
        for worker in workers {
            done.extend(worker.join().map_err(|_| anyhow!("a thread ended early"))??);
        }
        Ok(done.into_values().collect())
    })
}

fn said(row: &Row) -> String {
    let Row { bug, scenario, seeds, .. } = row;
    match row.seed {
        Some(seed) => format!("{bug}: caught by {} at seed {seed} of {scenario}", row.caught_by.join(", ")),
        None if row.beside.is_empty() => format!("{bug}: NOT CAUGHT in {seeds} seeds of {scenario}"),
        None => format!("{bug}: NOT CAUGHT in {seeds} seeds of {scenario}, but {}", counted(&row.beside)),
    }
}

/// How often each name is in the list.
fn counted(names: &[String]) -> String {
    let mut times: BTreeMap<&str, u64> = BTreeMap::new();
    for name in names {
        *times.entry(name).or_default() += 1;
    }
    let each: Vec<String> = times.iter().map(|(name, times)| format!("{times} of {name}")).collect();
    each.join(", ")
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
    fn results_keep_their_order_though_the_first_ends_last() {
        let (ended, waits) = mpsc::channel();
        let waits = Mutex::new(waits);
        let done = each(&["a", "b", "c"], 2, |nth, item| {
            match nth {
                0 => waits.lock().unwrap().recv()?,
                2 => ended.send(())?,
                _ => {}
            }
            Ok(item.to_uppercase())
        });
        assert_eq!(done.unwrap(), ["A", "B", "C"]);
    }

    #[test]
    fn an_error_ends_the_hunt() {
        let done = each(&[1, 2, 3], 1, |_, item| if *item == 2 { bail!("no simulator") } else { Ok(()) });
        assert_eq!(done.unwrap_err().to_string(), "no simulator");
    }

    #[test]
    fn rare_seeds_and_others_take_turns() {
        assert_eq!(in_turns(&[99, 2], 5), [99, 1, 2, 3, 4]);
        assert_eq!(in_turns(&[], 3), [1, 2, 3]);
        assert_eq!(in_turns(&[7, 8, 9], 2), [7, 1]);
    }
}
