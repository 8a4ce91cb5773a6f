//! The `real` command, which runs `campanile` as real processes, under faults, in real time.

use std::path::PathBuf;

use anyhow::Result;
use campanile_model::{Millis, Target, TaskSpec};
use clap::Args;

use super::case::{read_scenario, shell_quote};
use super::output::Output;
use super::run::{OutputFiles, check_history};
use crate::exit::ExitOutcome;
use crate::job::RealJob;
use crate::report::{self, RunDetails, Summary};

#[derive(Args)]
pub struct Real {
    /// Scenario file (TOML) [default: three nodes, a minute of random clients, workers and commands, random faults]
    scenario: Option<PathBuf>,
    /// Seed for the workload and faults; their effects are not reproducible [default: the scenario's, else 1]
    #[arg(long)]
    seed: Option<u64>,
    /// The `campanile` executable to test
    #[arg(long, value_name = "FILE", default_value = "campanile")]
    binary: PathBuf,
    /// Duration of the workload and faults [default: the scenario's]
    #[arg(long, value_name = "SPAN")]
    span: Option<Millis>,
    /// Keep the nodes' logs in this directory
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    #[command(flatten)]
    files: OutputFiles,
}

impl Real {
    pub fn execute(self, out: Output) -> Result<ExitOutcome> {
        let line = self.command_line();
        let mut scenario = read_scenario(self.scenario.as_deref())?;
        anyhow::ensure!(scenario.workload.workflows.is_empty(), "`workflows` can be checked only in a simulation");
        let definitions = std::mem::take(&mut scenario.workload.definitions);
        let is_webhook = |name: &String, spec: &TaskSpec| {
            matches!(spec.target, Target::Http(_))
                && spec.calendars().is_empty()
                && !definitions.states.contains_key(name)
        };
        if let Some((name, _)) = definitions.tasks.iter().find(|(name, spec)| !is_webhook(name, spec)) {
            anyhow::bail!(
                "task {name:?} can be checked only in a simulation: `real` runs active webhooks without calendars"
            );
        }
        anyhow::ensure!(scenario.workload.jobs.is_empty(), "`jobs` can be checked only in a simulation");
        scenario.workload.tasks.extend(definitions.tasks);
        scenario.workload.workers |= self.scenario.is_none();
        if let Some(span) = self.span {
            scenario.span = span;
        }
        let seed = self.seed.or(scenario.seed).unwrap_or(1);
        let job = RealJob { scenario, seed, binary: self.binary, logs: self.logs };
        let started = std::time::Instant::now();
        let result = drive(&job, &|text| out.progress(text))?;
        out.progress("");
        let facts = RunDetails {
            real_ms: Some(started.elapsed().as_millis() as u64),
            cpu_ms: None,
            replay: Some(format!("{line} --seed {seed}")),
            ..RunDetails::default()
        };
        let verdict = check_history(&result.history);
        let summary = Summary::new(&result.history, &verdict, facts);
        self.files.write(&result.history, &summary)?;
        out.print(&summary, report::text)?;
        Ok(ExitOutcome::from_passed(summary.held))
    }

    /// Returns the command that repeats this run, without its `--seed`.
    fn command_line(&self) -> String {
        let mut line = "campanile-sim real".to_owned();
        if let Some(file) = &self.scenario {
            line += &format!(" {}", shell_quote(&file.display().to_string()));
        }
        line += &format!(" --binary {}", shell_quote(&self.binary.display().to_string()));
        if let Some(span) = self.span {
            line += &format!(" --span {span}");
        }
        line
    }
}

/// Only the native build can start real processes.
#[cfg(not(madsim))]
use crate::real::drive;

#[cfg(madsim)]
fn drive(_job: &RealJob, _progress: &(dyn Fn(&str) + Sync)) -> Result<crate::job::RealResult> {
    anyhow::bail!(
        "the simulated build cannot start real processes: use the program from `cargo build -p campanile-sim-tests`"
    )
}
