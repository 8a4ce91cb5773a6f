//! The `sweep` command, which runs many seeds, each in its own process, and reruns some to check determinism.

mod figures;
mod pool;
mod state;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

use super::case::{Case, commit};
use super::child::Simulator;
use super::corpus::Corpus;
use super::names;
use super::output::{Output, write_file};
use crate::exit::ExitOutcome;
use crate::report;
use figures::{Figures, SeedRow};
use pool::{Pool, SeedResult};
use state::{Failure, Identity, State};

/// A sweep that is not about coverage marks lists those that it missed only if they are this few.
const MAX_LISTED_MARKS: usize = 5;
/// How often the progress is saved. The file has a row for each seed, so it can be large.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Args)]
pub struct Sweep {
    #[command(flatten)]
    case: Case,
    /// N for seeds 1 to N, or A..B for seeds A to B-1
    #[arg(long, value_name = "N|A..B")]
    seeds: Seeds,
    /// Number of parallel processes [default: one per core]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<usize>,
    /// Save progress in this file, and resume from it if it exists
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Run this corpus file's seeds and their variants first
    #[arg(long, value_name = "FILE")]
    corpus: Option<PathBuf>,
    /// Write the seeds that hit rare coverage marks to this corpus file
    #[arg(long, value_name = "FILE")]
    corpus_out: Option<PathBuf>,
    /// Stop after this many failing seeds
    #[arg(long, value_name = "COUNT")]
    stop_after: Option<usize>,
    /// Rerun this percentage of the seeds from their expanded scenarios and compare the traces; failing seeds are
    /// always rerun
    #[arg(long, value_name = "PER_CENT", default_value_t = 2, value_parser = clap::value_parser!(u64).range(..=100))]
    recheck: u64,
    /// Fail if a coverage mark was never hit, or a kind of command was never written to the log
    #[arg(long)]
    require_marks: bool,
    /// Save the history and timeline of each failing seed in this directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Write the failing seeds as JUnit XML, for CI
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

/// What a sweep prints.
#[derive(Serialize)]
struct SweepResult<'s> {
    held: bool,
    median: Figures,
    worst: Figures,
    #[serde(flatten)]
    state: &'s State,
}

/// A half-open range of seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seeds {
    first: u64,
    end: u64,
}

impl FromStr for Seeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is not a number"));
        let seeds = match text.split_once("..") {
            Some((first, end)) => Self { first: number(first)?, end: number(end)? },
            None => Self { first: 1, end: number(text)?.saturating_add(1) },
        };
        if seeds.first >= seeds.end {
            return Err(format!("{text} is an empty range of seeds"));
        }
        Ok(seeds)
    }
}

impl Sweep {
    pub fn execute(self, simulator: &Simulator, out: Output) -> Result<ExitOutcome> {
        let scenario = self.case.read()?;
        let known_marks = simulator.names("marks")?;
        if let Some(planted) = &self.case.planted {
            names::check_planted(planted, &simulator.names("planted")?)?;
        }
        if let Some(folder) = &self.keep {
            std::fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        }
        let fingerprint = format!("{:016x}", xxh3_64(&serde_json::to_vec(&scenario)?));
        let identity = Identity {
            version: env!("CARGO_PKG_VERSION").into(),
            commit: commit(),
            scenario: fingerprint,
            planted: self.case.planted.clone(),
        };
        let mut state = match &self.resume {
            Some(file) if file.exists() => State::read(file, identity)?,
            _ => State::new(identity, self.seeds.first),
        };
        for mark in known_marks {
            state.marks.entry(mark.name).or_default();
        }

        let started = Instant::now();
        let jobs = self.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)).max(1);
        let corpus_seeds =
            self.corpus.as_deref().map(Corpus::read).transpose()?.map_or_else(Vec::new, |corpus| corpus.seeds());
        state.reached.set_varied(&corpus_seeds);
        let others = (self.seeds.first..self.seeds.end).filter(|seed| !corpus_seeds.contains(seed));
        let todo: VecDeque<u64> =
            corpus_seeds.iter().copied().chain(others).filter(|seed| !state.is_done(*seed)).collect();
        let mut total = state.count() + todo.len() as u64;
        let scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
        let pool = Pool {
            simulator,
            case: &self.case,
            scenario: &scenario,
            scratch: scratch.path(),
            recheck: self.recheck,
            keep: self.keep.as_deref(),
        };
        let earlier_seconds = state.seconds;
        let mut done_this_run = 0;
        let mut saved = Instant::now();
        pool.run(todo, jobs, |seed, seed_result| {
            done_this_run += 1;
            let follow_ups = self.record(&mut state, seed, seed_result, out);
            total += follow_ups.len() as u64;
            state.seconds = earlier_seconds + started.elapsed().as_secs_f64();
            out.progress(&progress(&state, done_this_run, total, started));
            if let Some(file) = self.resume.as_ref().filter(|_| saved.elapsed() >= SAVE_INTERVAL) {
                state.write(file)?;
                saved = Instant::now();
            }
            Ok(self.stop_after.is_none_or(|limit| state.failures.len() < limit).then_some(follow_ups))
        })?;
        if let Some(file) = &self.resume {
            state.write(file)?;
        }
        if let Some(file) = &self.corpus_out {
            state.reached.corpus().write(file)?;
        }
        if let Some(file) = &self.junit {
            write_file(file, &report::junit(&format!("sweep of {}", scenario.name), &self.junit_cases(&state)))?;
        }
        out.progress("");
        // Only the generated workloads are meant to exercise every checker, and a planted bug may leave one idle.
        let needs_all_checkers = self.case.planted.is_none() && scenario.final_phase && scenario.is_generated();
        let has_missed = state.never_hit().chain(state.never_written()).next().is_some();
        let marks_missed = self.require_marks && has_missed;
        let has_gap =
            needs_all_checkers && state.idle_checkers().next().is_some() || state.never_injected().count() > 0;
        let held = state.failures.is_empty() && state.differing.is_empty() && !marks_missed && !has_gap;
        let result = SweepResult {
            held,
            median: Figures::median(&state.seeds),
            worst: Figures::worst(&state.seeds),
            state: &state,
        };
        out.print(&result, |result| self.text(result, needs_all_checkers))?;
        Ok(ExitOutcome::from_passed(held))
    }

    /// Records a seed's result and returns the variants to run next. Prints a failure immediately, because the rest of
    /// the sweep may take hours.
    fn record(&self, state: &mut State, seed: u64, seed_result: SeedResult, out: Output) -> Vec<u64> {
        let SeedResult { result, rerun, timeline } = seed_result;
        state.add(seed);
        state.rechecked += u64::from(rerun.is_some());
        if let Some(rerun) = rerun.filter(|rerun| !rerun.same) {
            state.differing.push(seed);
            out.note(&format!(
                "seed {seed}: NOT DETERMINISTIC: {}\n  {}",
                rerun.difference,
                self.case.replay_command(seed)
            ));
        }
        let mut next = Vec::new();
        let mut figures = Figures::default();
        if let super::child::TrialResult::Completed(summary) = &result {
            figures = Figures::of(summary);
            state.record_checked(&summary.findings);
            report::tasks::merge(&mut state.tasks, summary.tasks.clone());
            let absent = state.absent_faults.get_or_insert_with(|| summary.absent_faults.clone());
            absent.retain(|fault| summary.absent_faults.contains(fault));
            state.simulated_ms += summary.facts.simulated_ms.unwrap_or(0);
            for (mark, count) in &summary.marks {
                *state.marks.entry(mark.clone()).or_default() += count;
            }
            for (command, count) in &summary.commands {
                *state.commands.entry(command.clone()).or_default() += count;
            }
            let marks = summary.marks.iter().filter(|(_, count)| **count > 0).map(|(mark, _)| mark.as_str());
            next = state.reached.record(seed, marks);
            next.retain(|seed| !state.is_done(*seed));
        }
        state.add_row(SeedRow { seed, held: result.passed(), figures });
        if !result.passed() {
            let why = result.describe();
            let replay = self.case.replay_command(seed);
            let timeline = timeline.map_or_else(String::new, |file| format!("\n  {}", file.display()));
            out.note(&format!("seed {seed}: {why}\n  {replay}{timeline}"));
            state.failures.push(Failure { seed, broken: result.failed_checks(), why, replay });
        }
        next
    }

    fn text(&self, result: &SweepResult, needs_all_checkers: bool) -> String {
        let state = result.state;
        let mut text = String::new();
        let mut push_line = |line: String| text += &(line + "\n");
        let count = state.count();
        let seconds = state.seconds.max(0.001);
        push_line(format!(
            "{count} seeds in {seconds:.0} s: {:.0} per minute, {:.0} simulated seconds per second",
            count as f64 * 60.0 / seconds,
            state.simulated_ms as f64 / 1000.0 / seconds
        ));
        push_line(format!("{} run twice: {} differed", state.rechecked, state.differing.len()));
        for seed in &state.differing {
            push_line(format!("  seed {seed}: {}", self.case.replay_command(*seed)));
        }
        push_line(format!("{} failed", state.failures.len()));
        for failure in &state.failures {
            push_line(format!("  seed {}: {}\n    {}", failure.seed, failure.why, failure.replay));
        }
        let hit = state.marks.values().filter(|count| **count > 0).count();
        push_line(format!("{hit} of {} marks hit", state.marks.len()));
        let is_about_marks = self.require_marks || self.corpus_out.is_some();
        if is_about_marks || state.never_hit().count() <= MAX_LISTED_MARKS {
            state.never_hit().for_each(|mark| push_line(format!("  never hit: {mark}")));
        }
        if is_about_marks {
            state.never_written().for_each(|command| push_line(format!("  never written to the log: {command}")));
            for (mark, seeds) in state.reached.rare_marks() {
                push_line(format!("  rare: {mark}, seeds that hit it: {seeds}"));
            }
        }
        let checkers = state.checked.values().filter(|checked| **checked > 0).count();
        push_line(format!("{checkers} checkers checked {} items", state.checked.values().sum::<u64>()));
        state
            .idle_checkers()
            .filter(|_| needs_all_checkers)
            .for_each(|name| push_line(format!("  checked nothing: {name}")));
        push_line(format!("\n{}", figures::table(&result.median, &result.worst)));
        if !state.tasks.is_empty() {
            push_line(format!("\n{}", report::tasks::table(&state.tasks)));
        }
        report::tasks::never_ran(&state.tasks).for_each(|gap| push_line(format!("Not exercised: {gap}")));
        state.never_injected().for_each(|gap| push_line(format!("FAILED: {gap}")));
        text
    }

    fn junit_cases(&self, state: &State) -> Vec<report::Case> {
        let failed = |name: String, why: &str, replay: &str| report::Case {
            name,
            failure: Some((why.into(), format!("{why}\n{replay}"))),
            ..Default::default()
        };
        let held = state.count() - state.failures.len() as u64;
        let mut cases =
            vec![report::Case { name: format!("{held} seeds held"), seconds: state.seconds, ..Default::default() }];
        cases.extend(
            state
                .failures
                .iter()
                .map(|failure| failed(format!("seed {}", failure.seed), &failure.why, &failure.replay)),
        );
        cases.extend(state.differing.iter().map(|seed| {
            failed(format!("seed {seed} runs the same again"), "the traces differ", &self.case.replay_command(*seed))
        }));
        cases.extend(state.never_injected().map(|why| failed(why.clone(), &why, "")));
        cases.extend(report::tasks::never_ran(&state.tasks).map(report::Case::skipped));
        if self.require_marks {
            cases.extend(state.never_hit().map(|mark| failed(format!("mark {mark}"), "never hit", "")));
            cases.extend(state.never_written().map(|name| failed(format!("command {name}"), "never written", "")));
        }
        cases
    }
}

fn progress(state: &State, done_this_run: u64, total: u64, started: Instant) -> String {
    let rate = done_this_run as f64 * 60.0 / started.elapsed().as_secs_f64().max(0.001);
    let count = state.count();
    let failures = state.failures.len();
    format!("{count} of {total} seeds, {rate:.0} per minute, {failures} failing")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_a_count_or_a_range() {
        for (text, expected) in
            [("3", Ok((1, 4))), ("10..12", Ok((10, 12))), ("0", Err(())), ("5..5", Err(())), ("x", Err(()))]
        {
            let seeds = text.parse::<Seeds>().map(|seeds| (seeds.first, seeds.end)).map_err(drop);
            assert_eq!(seeds, expected, "{text}");
        }
    }
}
