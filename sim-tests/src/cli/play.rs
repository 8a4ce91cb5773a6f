//! The `play` command, which runs scenario files until each hits the coverage marks that it expects.
//!
//! Whether a seed hits a mark is a matter of chance and changes with the product's code, so a scenario that misses its
//! marks is retried with a few more seeds. Its other expectations, and all invariants, must hold under every seed
//! tried.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use super::case::{Case, read_scenario};
use super::child::{Simulator, Trial, TrialResult};
use super::output::Output;
use crate::exit::ExitOutcome;
use crate::report;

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
    held: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    replay: String,
}

impl Play {
    pub fn execute(self, simulator: &Simulator, out: Output) -> Result<ExitOutcome> {
        let jobs = self.jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from)).max(1);
        let next = AtomicUsize::new(0);
        let mut results: Vec<PlayResult> = Vec::new();
        thread::scope(|scope| {
            let (sender, receiver) = mpsc::channel();
            for _ in 0..jobs {
                let sender = sender.clone();
                scope.spawn(|| {
                    let sender = sender;
                    while let Some(file) = self.files.get(next.fetch_add(1, Ordering::Relaxed)) {
                        // The receiver is gone after an error.
                        if sender.send(self.play_file(file, simulator)).is_err() {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            for played in receiver {
                let (played, result) = played?;
                if !played.held {
                    out.note(&format!("{}\n{}\n", describe(&result), played.replay));
                }
                results.push(played);
                out.progress(&format!("{} of {} played", results.len(), self.files.len()));
            }
            anyhow::Ok(())
        })?;
        out.progress("");
        results.sort_by(|a, b| a.scenario.cmp(&b.scenario));
        out.print(&results, |results| text(results))?;
        Ok(ExitOutcome::from_passed(results.iter().all(|played| played.held)))
    }

    fn play_file(&self, file: &Path, simulator: &Simulator) -> Result<(PlayResult, TrialResult)> {
        let first = read_scenario(Some(file))?.seed.unwrap_or(1);
        let mut tried = 0;
        loop {
            let seed = first + tried;
            tried += 1;
            let result = simulator.run(&Trial { scenario: Some(file), seed, ..Trial::default() })?;
            if tried < self.seeds && result.failed_checks() == ["marks"] {
                continue;
            }
            let replay = Case { scenario: Some(file.into()), planted: None }.replay_command(seed);
            let why = (!result.passed()).then(|| result.describe());
            return Ok((PlayResult { scenario: file.into(), seed, tried, held: result.passed(), why, replay }, result));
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
    text
}
