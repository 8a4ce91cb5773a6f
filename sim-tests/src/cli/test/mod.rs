//! The `test` command, which writes short scenarios for a user's definitions and runs them.

mod data;
mod events;
mod findings;
mod hidden;
mod paths;
mod review;
mod trials;
mod windows;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, bail};
use campanile_definitions::crontab;
use campanile_definitions::files::{self, File};
use campanile_model::Timestamp;
use clap::Args;

use super::case::Case;
use super::child::{self, Simulator, TrialResult, in_parallel};
use super::output::{Output, write_file};
use crate::exit::ExitOutcome;
use crate::report;
use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::Samples;
use findings::{Failure, Findings};
use paths::Explorer;
use trials::{Planner, Trial};

#[derive(Args)]
pub struct Test {
    /// Definition files or directories, as for `campanile apply`, or crontabs
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// YAML, JSON or TOML file with sample payloads and outputs [default: guessed from the expressions]
    #[arg(long, value_name = "FILE")]
    samples: Option<PathBuf>,
    /// Time zone of a crontab's lines before the first CRON_TZ=
    #[arg(long, value_name = "ZONE", default_value = "UTC")]
    tz: String,
    /// Read the word before each command of a crontab as its user, as in /etc/crontab
    #[arg(long)]
    system: bool,
    /// Test the occurrences and clock changes after this time [default: now]
    #[arg(long, value_name = "TIME")]
    from: Option<Timestamp>,
    /// Fail on warnings too, such as a step that stays done when its run fails
    #[arg(long)]
    strict: bool,
    /// Save the scenario of each failure in this directory
    #[arg(long, value_name = "DIR", default_value = "sim-failures")]
    keep: PathBuf,
    /// Write the results as JUnit XML, for CI
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Number of parallel processes [default: one per core]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<usize>,
}

impl Test {
    pub fn execute(self, simulator: impl FnOnce() -> Result<Simulator>, out: Output) -> Result<ExitOutcome> {
        let findings = self.find(simulator, out);
        if let Some(file) = &self.junit {
            // An error must not leave the file of an earlier pass in place.
            let cases = findings.as_ref().map(|findings| findings.junit_cases(self.strict)).unwrap_or_else(|error| {
                let failure = Some(("the test could not run".into(), format!("{error:#}")));
                vec![report::Case { name: "definitions".into(), failure, ..Default::default() }]
            });
            write_file(file, &report::junit("campanile-sim test", &cases))?;
        }
        let findings = findings?;
        out.progress("");
        out.print(&findings, Findings::text)?;
        Ok(ExitOutcome::from_passed(findings.held))
    }

    fn find(&self, simulator: impl FnOnce() -> Result<Simulator>, out: Output) -> Result<Findings> {
        let from = self.from.unwrap_or_else(campanile_definitions::now);
        let (definitions, warnings) = self.read_definitions(from)?;
        let samples = self.read_samples(&definitions)?;
        let planner = Planner::new(&definitions, &samples, from)?;
        let scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
        let mut session = Session { test: self, simulator: simulator()?, scratch, out, findings: Findings::default() };
        session.findings.warnings = warnings;
        let mut explorer = Explorer::new(&planner);

        session.explore(&mut explorer, planner.first_trials())?;
        // What no schedule, event or other task has started is triggered by hand.
        let has_run = session.findings.tasks.iter().filter(|line| line.fired > 0).map(|line| line.name.clone());
        let has_run: BTreeSet<String> = has_run.collect();
        session.explore(&mut explorer, planner.trials_for_rest(&has_run))?;
        session.run(planner.holders_together().as_slice())?;

        let mut findings = session.findings;
        findings.conclude(&definitions, &samples, &planner.notes, explorer.gaps(), self.strict);
        Ok(findings)
    }

    /// Also returns the warnings of `campanile validate`.
    fn read_definitions(&self, from: Timestamp) -> Result<(Definitions, Vec<String>)> {
        campanile_timer::zone::find(&self.tz).map_err(|rejection| anyhow!("--tz: {}", rejection.message))?;
        let mut files = files::read_all(&self.paths);
        let samples = self.samples.as_ref().and_then(|file| file.canonicalize().ok());
        files.retain(|file| samples.is_none() || file.path.canonicalize().ok() != samples);
        let is_empty = |path: &&PathBuf| path.is_dir() && files::read_all(std::slice::from_ref(path)).is_empty();
        if let Some(path) = self.paths.iter().find(is_empty) {
            bail!("{} has no .yaml, .yml, .json or .toml file; name a crontab by its own path", path.display());
        }
        let (crontabs, files): (Vec<File>, Vec<File>) =
            files.into_iter().partition(|file| is_crontab(file, self.system));
        let to_error = |faults: Vec<String>| anyhow!("the definitions are invalid\n  {}", faults.join("\n  "));
        let mut all = Definitions::default();
        let mut warnings = Vec::new();
        if !files.is_empty() {
            let mut read = campanile_definitions::Definitions::parse(&files);
            warnings = [read.check(from), read.calendar_warnings(from), read.task_warnings()].concat();
            all = Definitions::of(read).map_err(to_error)?;
        }
        for file in &crontabs {
            let (tasks, more) = Definitions::of_crontab(file, &self.tz, self.system).map_err(to_error)?;
            warnings.extend(more);
            all.merge(tasks).map_err(|message| anyhow!("{}: {message}", file.path.display()))?;
        }
        if all.tasks.is_empty() {
            let paths: Vec<String> = self.paths.iter().map(|path| path.display().to_string()).collect();
            bail!("there is no task to test in {}", paths.join(", "));
        }
        Ok((all, warnings))
    }

    fn read_samples(&self, definitions: &Definitions) -> Result<Samples> {
        let Some(path) = &self.samples else { return Ok(Samples::default()) };
        let name = path.display().to_string();
        let samples =
            File::read(path).text().and_then(|text| Samples::parse(&name, text)).map_err(|why| anyhow!(why))?;
        samples.check(definitions).map_err(|why| anyhow!("{name}: {why}"))?;
        Ok(samples)
    }
}

/// Returns whether a file that is not named like a definition file is a crontab: by `--system`, by its name, or
/// by one of its lines.
fn is_crontab(file: &File, is_system: bool) -> bool {
    let name = file.path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let has_line = |text: String| {
        let lines = crontab::parse(&text, "UTC", Default::default(), true);
        lines.iter().chain(&crontab::parse_system(&text, "UTC", Default::default())).any(Result::is_ok)
    };
    !files::has_definition_extension(&name) && (is_system || name.contains("cron") || file.text().is_ok_and(has_line))
}

struct Session<'t> {
    test: &'t Test,
    simulator: Simulator,
    scratch: tempfile::TempDir,
    out: Output,
    findings: Findings,
}

impl Session<'_> {
    /// Runs trials, and then what follows from those that passed. One mistake is thus reported once.
    fn explore(&mut self, explorer: &mut Explorer, mut trials: Vec<Trial>) -> Result<()> {
        while !trials.is_empty() {
            let mut next = Vec::new();
            for (trial, result) in trials.iter().zip(self.run(&trials)?) {
                let TrialResult::Completed(summary) = result else { continue };
                explorer.observe(&summary);
                if summary.held {
                    next.extend(explorer.after(trial, &summary));
                }
            }
            trials = next;
        }
        Ok(())
    }

    fn run(&mut self, trials: &[Trial]) -> Result<Vec<TrialResult>> {
        let done = AtomicUsize::new(0);
        let numbered: Vec<(usize, &Trial)> = (self.findings.trials.len() + 1..).zip(trials).collect();
        let results = in_parallel(&numbered, self.test.jobs, |(number, trial)| {
            let text = trial.scenario.text()?;
            // The hash keeps the failures of other tests from being overwritten.
            let name = format!("trial-{number}-{:06x}.toml", xxhash_rust::xxh3::xxh3_64(text.as_bytes()) >> 40);
            let file = self.scratch.path().join(&name);
            write_file(&file, &text)?;
            let result =
                self.simulator.run(&child::Trial { scenario: Some(&file), seed: trial.seed(), ..Default::default() });
            let result = result.with_context(|| trial.scenario.about.clone())?;
            self.out.progress(&format!("{} of {} simulations", done.fetch_add(1, Ordering::Relaxed) + 1, trials.len()));
            let failure =
                findings::is_failure(trial, &result).then(|| keep(&self.test.keep.join(name), &text, trial, &result));
            Ok((result, failure.transpose()?))
        })?;
        let add = |(trial, (result, failure))| {
            self.findings.add(trial, &result, failure);
            result
        };
        Ok(trials.iter().zip(results).map(add).collect())
    }
}

/// Saves the scenario of a trial that failed.
fn keep(file: &Path, text: &str, trial: &Trial, result: &TrialResult) -> Result<Failure> {
    if let Some(folder) = file.parent() {
        std::fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    }
    write_file(file, text)?;
    let replay = Case { scenario: Some(file.into()), planted: None }.replay_command(trial.seed());
    Ok(Failure { why: result.describe(), scenario: file.into(), replay })
}
