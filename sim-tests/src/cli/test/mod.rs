//! The `test` command, which writes short scenarios for a user's definitions and runs them.

mod findings;
mod review;
mod trials;
mod windows;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, bail};
use campanile_definitions::files::{self, File};
use campanile_model::Timestamp;
use campanile_timer::crontab;
use clap::Args;

use super::case::Case;
use super::child::{self, Simulator, TrialResult, in_parallel};
use super::output::{Output, write_file};
use crate::exit::ExitOutcome;
use crate::report;
use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::Samples;
use findings::{Failure, Findings};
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
        let definitions = self.read_definitions(from)?;
        let samples = self.read_samples(&definitions)?;
        let planner = Planner::new(&definitions, &samples, from)?;
        let scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
        let mut session = Session { test: self, simulator: simulator()?, scratch, out, findings: Findings::default() };

        session.run_with_variants(&planner, planner.first_trials())?;
        // What no schedule and no other task has started is triggered by hand.
        let has_run = session.findings.tasks.iter().filter(|line| line.fired > 0).map(|line| line.name.clone());
        let has_run: BTreeSet<String> = has_run.collect();
        session.run_with_variants(&planner, planner.trials_for_rest(&has_run))?;

        let mut findings = session.findings;
        findings.conclude(&definitions, &samples, planner.notes(), from, self.strict);
        Ok(findings)
    }

    fn read_definitions(&self, from: Timestamp) -> Result<Definitions> {
        campanile_timer::zone::find(&self.tz).map_err(|rejection| anyhow!("--tz: {}", rejection.message))?;
        let mut files = files::read_all(&self.paths);
        let samples = self.samples.as_ref().and_then(|file| file.canonicalize().ok());
        files.retain(|file| samples.is_none() || file.path.canonicalize().ok() != samples);
        let is_empty = |path: &&PathBuf| path.is_dir() && files::read_all(std::slice::from_ref(path)).is_empty();
        if let Some(path) = self.paths.iter().find(is_empty) {
            bail!("{} has no .yaml, .yml, .json or .toml file; name a crontab by its own path", path.display());
        }
        let (crontabs, files): (Vec<File>, Vec<File>) = files.into_iter().partition(is_crontab);
        let to_error = |faults: Vec<String>| anyhow!("the definitions are invalid\n  {}", faults.join("\n  "));
        let mut all = Definitions::default();
        if !files.is_empty() {
            let mut read = campanile_definitions::Definitions::parse(&files);
            read.check(from);
            all = Definitions::of(read).map_err(to_error)?;
        }
        for file in &crontabs {
            let tasks = Definitions::of_crontab(file, &self.tz, self.system).map_err(to_error)?;
            all.merge(tasks).map_err(|message| anyhow!("{}: {message}", file.path.display()))?;
        }
        if all.tasks.is_empty() {
            let paths: Vec<String> = self.paths.iter().map(|path| path.display().to_string()).collect();
            bail!("there is no task to test in {}", paths.join(", "));
        }
        Ok(all)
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

/// Returns whether a file that is not named like a definition file is named like a crontab, or has a line of one.
fn is_crontab(file: &File) -> bool {
    let name = file.path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let has_line = |text: String| crontab::parse(&text, "UTC", Default::default(), true).iter().any(Result::is_ok);
    !files::has_definition_extension(&name) && (name.contains("cron") || file.text().is_ok_and(has_line))
}

struct Session<'t> {
    test: &'t Test,
    simulator: Simulator,
    scratch: tempfile::TempDir,
    out: Output,
    findings: Findings,
}

impl Session<'_> {
    /// Runs trials without faults, and then the variants of those that passed. One mistake is thus reported once.
    fn run_with_variants(&mut self, planner: &Planner, calm: Vec<Trial>) -> Result<()> {
        let passed = self.run(&calm)?;
        let passed = calm.iter().zip(passed).filter(|(_, has_passed)| *has_passed);
        self.run(&passed.flat_map(|(trial, _)| planner.variants(trial)).collect::<Vec<_>>()).map(drop)
    }

    /// Runs trials, and returns whether each passed.
    fn run(&mut self, trials: &[Trial]) -> Result<Vec<bool>> {
        let done = AtomicUsize::new(0);
        let numbered: Vec<(usize, &Trial)> = (self.findings.trials.len() + 1..).zip(trials).collect();
        let results = in_parallel(&numbered, self.test.jobs, |(number, trial)| {
            let (name, text) = (format!("trial-{number}.toml"), trial.scenario.text()?);
            let file = self.scratch.path().join(&name);
            write_file(&file, &text)?;
            let result =
                self.simulator.run(&child::Trial { scenario: Some(&file), seed: trial.seed(), ..Default::default() });
            let result = result.with_context(|| trial.scenario.about.clone())?;
            self.out.progress(&format!("{} of {} simulations", done.fetch_add(1, Ordering::Relaxed) + 1, trials.len()));
            let failure = (!result.passed()).then(|| keep(&self.test.keep.join(name), &text, trial, &result));
            Ok((result, failure.transpose()?))
        })?;
        let passed = results.iter().map(|(result, _)| result.passed()).collect();
        trials.iter().zip(results).for_each(|(trial, (result, failure))| self.findings.add(trial, result, failure));
        Ok(passed)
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
