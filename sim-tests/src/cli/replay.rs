//! The `replay` command, which runs a seed twice, in two processes, and checks that it is deterministic.

use anyhow::{Result, bail};
use clap::Args;
use serde::Serialize;

use super::case::{Case, commit};
use super::child::{Simulator, Trial, TrialResult};
use super::output::Output;
use super::run::OutputFiles;
use crate::exit::ExitOutcome;
use crate::report::{self, Summary};

#[derive(Args)]
pub struct Replay {
    #[command(flatten)]
    case: Case,
    /// The seed to replay
    #[arg(long)]
    seed: u64,
    /// The commit in which the seed was found; fails if this build is from another, where the seed gives a different
    /// run
    #[arg(long, value_name = "COMMIT")]
    build: Option<String>,
    #[command(flatten)]
    files: OutputFiles,
}

#[derive(Serialize)]
struct ReplayResult {
    same: bool,
    /// The trace hash of each run, or `None` if the process crashed or hung.
    traces: [Option<String>; 2],
    held: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    crash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verdict: Option<Box<Summary>>,
}

impl Replay {
    pub fn execute(self, simulator: &Simulator, out: Output) -> Result<ExitOutcome> {
        check_build(self.build.as_deref(), commit().as_deref())?;
        self.case.read()?;
        let trial = Trial {
            scenario: self.case.scenario.as_deref(),
            seed: self.seed,
            planted: self.case.planted.as_deref(),
            ..Trial::default()
        };
        let with_files =
            Trial { history: self.files.history.as_deref(), report: self.files.report.as_deref(), ..trial };
        let runs = [simulator.run(&with_files)?, simulator.run(&trial)?];
        let traces = runs.each_ref().map(|run| run.trace_hash().map(str::to_owned));
        let result = ReplayResult {
            // Crashes have no trace, so compare their messages too.
            same: traces[0] == traces[1] && runs[0].describe() == runs[1].describe(),
            traces,
            held: runs.iter().all(TrialResult::passed),
            crash: runs.iter().find(|run| !matches!(run, TrialResult::Completed(_))).map(TrialResult::describe),
            verdict: runs.into_iter().find_map(|run| match run {
                TrialResult::Completed(summary) => Some(summary),
                _ => None,
            }),
        };
        if let Some(verdict) = &result.verdict {
            self.files.write_junit(verdict)?;
        }
        out.print(&result, text)?;
        Ok(ExitOutcome::from_passed(result.same && result.held))
    }
}

/// Fails if the seed comes from another commit. Passes if either commit is unknown.
fn check_build(expected: Option<&str>, actual: Option<&str>) -> Result<()> {
    match (expected, actual) {
        (Some(expected), Some(actual)) if expected != actual => {
            bail!(
                "the seed was found in commit {expected}, but this program was built from {actual}: check out \
                 that commit and rebuild"
            )
        }
        _ => Ok(()),
    }
}

fn text(result: &ReplayResult) -> String {
    let mut out = result.verdict.as_ref().map_or_else(String::new, |summary| report::text(summary) + "\n");
    if let Some(crash) = &result.crash {
        out += &format!("{crash}\n\n");
    }
    let [first, second] = result.traces.each_ref().map(|trace| trace.as_deref().unwrap_or("none"));
    out + &match result.same {
        true => format!("Ran twice with the same trace: {first}"),
        false => format!("NOT DETERMINISTIC: the traces differ: {first} and {second}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_of_another_commit_is_refused() {
        assert!(check_build(Some("abc"), Some("def")).unwrap_err().to_string().contains("abc"));
        assert!(check_build(Some("abc"), Some("abc")).is_ok());
        assert!(check_build(Some("abc"), None).is_ok() && check_build(None, Some("abc")).is_ok());
    }
}
