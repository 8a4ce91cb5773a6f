//! `play`: scenario files, each until it has gone as it is told. Which seed does what is told is luck, and every change
//! of the product draws new lots; so a scenario whose marks were not reached is tried with a few seeds. All else that it
//! expects, and all promises, must hold with each of them.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use super::child::{Simulator, Trial, TrialResult};
use super::output::Output;
use super::{Case, ExitOutcome, read_scenario};
use crate::report;

#[derive(Args)]
pub struct Play {
    /// Scenario files
    #[arg(required = true, value_name = "SCENARIO")]
    files: Vec<PathBuf>,
    /// Seeds to try, from the scenario's own on, until the marks are reached that it expects
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Processes at a time [default: one for each core]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<usize>,
}

#[derive(Serialize)]
struct PlayResult {
    scenario: PathBuf,
    /// The last one that was tried.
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
                        // Nobody listens any more once one of them could not be played.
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

/// The whole verdict, where there is one.
fn describe(result: &TrialResult) -> String {
    match result {
        TrialResult::Completed(summary) => report::text(summary),
        _ => result.describe(),
    }
}

fn text(results: &[PlayResult]) -> String {
    let failed: Vec<&PlayResult> = results.iter().filter(|played| !played.held).collect();
    let mut text = format!("{} played, {} of them not as told\n", results.len(), failed.len());
    for PlayResult { scenario, why, tried, .. } in failed {
        let seeds = if *tried > 1 { format!(", with {tried} seeds") } else { String::new() };
        let _ = writeln!(text, "  {}{seeds}: {}", scenario.display(), why.as_deref().unwrap_or_default());
    }
    text
}
