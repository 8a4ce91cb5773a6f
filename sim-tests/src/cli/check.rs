//! The `check` and `report` commands, which run this build's checkers on a stored history.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;

use super::case::Case;
use super::output::{Output, write_file};
use super::run::{check_history, junit_cases};
use crate::exit::ExitOutcome;
use crate::history::{self, Asked, History, Source};
use crate::report::{self, RunDetails, Summary};
use crate::scenario;

#[derive(Args)]
pub struct Check {
    /// History file, as written by `run --history`
    history: PathBuf,
    /// Check the expectations of this scenario, instead of those in the history
    #[arg(long, value_name = "FILE")]
    scenario: Option<PathBuf>,
    /// Write the verdict as JUnit XML, for CI
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

#[derive(Args)]
pub struct Report {
    /// History file, as written by `run --history`
    history: PathBuf,
    /// The HTML file to write
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Check the expectations of this scenario, instead of those in the history
    #[arg(long, value_name = "FILE")]
    scenario: Option<PathBuf>,
}

impl Check {
    pub fn execute(self, out: Output) -> Result<ExitOutcome> {
        let (_, summary) = read_and_check(&self.history, self.scenario.as_deref())?;
        if let Some(file) = &self.junit {
            write_file(file, &report::junit(&self.history.display().to_string(), &junit_cases(&summary)))?;
        }
        out.print(&summary, report::text)?;
        Ok(ExitOutcome::from_passed(summary.held))
    }
}

impl Report {
    pub fn execute(self, out: Output) -> Result<ExitOutcome> {
        let (history, summary) = read_and_check(&self.history, self.scenario.as_deref())?;
        write_file(&self.out, &report::html(&history, &summary))?;
        out.print(&summary, |summary| format!("{}\nTimeline: {}", report::text(summary), self.out.display()))?;
        Ok(ExitOutcome::from_passed(summary.held))
    }
}

fn read_and_check(file: &Path, scenario: Option<&Path>) -> Result<(History, Summary)> {
    let opened = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
    let mut history = history::read(BufReader::new(opened)).with_context(|| file.display().to_string())?;
    if let Some(given) = scenario.map(scenario::read).transpose()? {
        // Only a history that names its tasks has the events that count them.
        let tasks = history.header.asked.take().map(|asked| asked.tasks).unwrap_or_default();
        history.header.asked = Some(Asked { tasks, ..Asked::of(&given) });
    }
    let verdict = check_history(&history);
    let header = &history.header;
    // A replay command needs the scenario file, unless the scenario is the default one. The history has only its name.
    let replayable = scenario.is_some() || header.scenario == "default";
    let replay = header.seed.filter(|_| header.source == Source::Simulated && replayable).map(|seed| {
        Case { scenario: scenario.map(Path::to_path_buf), planted: header.planted.clone() }.replay_command(seed)
    });
    let facts =
        RunDetails { time_scale: header.asked.as_ref().map(|asked| asked.time_scale), replay, ..RunDetails::default() };
    let summary = Summary::new(&history, &verdict, facts);
    Ok((history, summary))
}
