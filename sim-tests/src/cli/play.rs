//! The `play` command, which runs scenario files until each hits the coverage marks that it expects.
//!
//! Whether a seed hits a mark is a matter of chance and changes with the product's code, so a scenario that misses its
//! marks is retried with a few more seeds, and so is one with a fault that has not taken place. Its other expectations,
//! and all invariants, must hold under every seed tried.

use std::cmp::Reverse;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use super::case::{Case, read_scenario};
use super::child::{Simulator, Trial, TrialResult, in_parallel};
use super::output::Output;
use crate::exit::ExitOutcome;
use crate::report;

/// With more files than this, the result ends with this many of the slowest.
const MAX_SLOWEST: usize = 10;

#[derive(Args)]
pub struct Play {
    /// Scenario files
    #[arg(required = true, value_name = "SCENARIO")]
    files: Vec<PathBuf>,
    /// Maximum number of seeds to try, starting at the scenario's own, until its expected coverage marks are hit
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Number of parallel processes [default: one per core]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<usize>,
}

#[derive(Serialize)]
struct PlayResult {
    scenario: PathBuf,
    /// The last seed tried.
    seed: u64,
    tried: u64,
    /// The processor time of all seeds tried.
    cpu_ms: u64,
    held: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    never_ran: Vec<String>,
    replay: String,
}

impl Play {
    pub fn execute(self, simulator: &Simulator, out: Output) -> Result<ExitOutcome> {
        let done = AtomicUsize::new(0);
        let mut results = in_parallel(&self.files, self.jobs, |file| {
            let (played, result) = self.play_file(file, simulator)?;
            if !played.held {
                out.note(&format!("{}\n{}\n", describe(&result), played.replay));
            }
            out.progress(&format!("{} of {} played", done.fetch_add(1, Ordering::Relaxed) + 1, self.files.len()));
            Ok(played)
        })?;
        out.progress("");
        results.sort_by(|a, b| a.scenario.cmp(&b.scenario));
        out.print(&results, |results| text(results))?;
        Ok(ExitOutcome::from_passed(results.iter().all(|played| played.held)))
    }

    fn play_file(&self, file: &Path, simulator: &Simulator) -> Result<(PlayResult, TrialResult)> {
        let first = read_scenario(Some(file))?.seed.unwrap_or(1);
        let mut tried = 0;
        let mut absent_faults = None::<Vec<String>>;
        let mut cpu_ms = 0;
        loop {
            let seed = first + tried;
            tried += 1;
            let result = simulator.run(&Trial { scenario: Some(file), seed, ..Trial::default() })?;
            let mut absent = Vec::new();
            let mut never_ran = Vec::new();
            if let TrialResult::Completed(summary) = &result {
                cpu_ms += summary.facts.cpu_ms.unwrap_or_default();
                absent = absent_faults.take().unwrap_or_else(|| summary.absent_faults.clone());
                absent.retain(|fault| summary.absent_faults.contains(fault));
                never_ran.extend(report::tasks::never_ran(&summary.tasks));
            }
            if tried < self.seeds && (result.failed_checks() == ["marks"] || result.passed() && !absent.is_empty()) {
                absent_faults = Some(absent);
                continue;
            }
            let replay = Case { scenario: Some(file.into()), planted: None }.replay_command(seed);
            let absent = absent.first().map(|fault| format!("the fault {fault} took place in no seed"));
            let why = (!result.passed()).then(|| result.describe()).or(absent);
            let scenario = file.into();
            let held = why.is_none();
            return Ok((PlayResult { scenario, seed, tried, cpu_ms, held, why, never_ran, replay }, result));
        }
    }
}

/// Returns the full verdict, or a one-line description of the crash or hang.
fn describe(result: &TrialResult) -> String {
    match result {
        TrialResult::Completed(summary) => report::text(summary),
        _ => result.describe(),
    }
}

fn text(results: &[PlayResult]) -> String {
    let failed: Vec<&PlayResult> = results.iter().filter(|played| !played.held).collect();
    let mut text = format!("{} played, {} failed\n", results.len(), failed.len());
    for PlayResult { scenario, why, tried, .. } in failed {
        let seeds = if *tried > 1 { format!(", with {tried} seeds") } else { String::new() };
        let _ = writeln!(text, "  {}{seeds}: {}", scenario.display(), why.as_deref().unwrap_or_default());
    }
    for PlayResult { scenario, never_ran, .. } in results.iter().filter(|played| !played.never_ran.is_empty()) {
        let _ = writeln!(text, "  {}: {}", scenario.display(), never_ran.join("; "));
    }
    if results.len() > MAX_SLOWEST {
        text += "Slowest, in processor time:\n";
        let mut slowest: Vec<&PlayResult> = results.iter().collect();
        slowest.sort_by_key(|played| Reverse(played.cpu_ms));
        for PlayResult { scenario, cpu_ms, .. } in &slowest[..MAX_SLOWEST] {
            let _ = writeln!(text, "  {:6.1} s  {}", *cpu_ms as f64 / 1000.0, scenario.display());
        }
    }
    text
}
