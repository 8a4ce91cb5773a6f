//! The `run` command, which simulates one seed in this process.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use rustix::time::{ClockId, clock_gettime};

use super::case::Case;
use super::output::{Output, write_file, write_with};
use super::{names, simulator};
use crate::exit::ExitOutcome;
use crate::history::{self, History};
use crate::job::SimJob;
use crate::report::{self, Judgement, RunDetails, Summary};
use crate::scenario::Scenario;
use crate::verdict::{Finding, Verdict};
use crate::workload::generate;
use crate::{checks, expectations};

#[derive(Args)]
pub struct Run {
    #[command(flatten)]
    case: Case,
    /// Seed for all random choices [default: the scenario's, else 1]
    #[arg(long)]
    seed: Option<u64>,
    /// Write the scenario with every generated fault and operation listed, so that you can edit and rerun it
    #[arg(long, value_name = "FILE")]
    scenario_out: Option<PathBuf>,
    /// Print the nodes' logs to standard error, with simulated time; RUST_LOG chooses the level
    #[arg(long)]
    logs: bool,
    #[command(flatten)]
    files: OutputFiles,
}

/// Optional output files for a checked history.
#[derive(Args)]
pub struct OutputFiles {
    /// Write the history, as JSON lines
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Write the timeline, as HTML
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write the verdict as JUnit XML, for CI
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

impl Run {
    pub fn execute(self, out: Output) -> Result<ExitOutcome> {
        let scenario = self.case.read()?;
        let seed = self.seed.or(scenario.seed).unwrap_or(1);
        if let Some(planted) = &self.case.planted {
            names::check_planted(planted, &simulator::planted()?)?;
        }
        if let Some(file) = &self.scenario_out {
            let expanded = Scenario { seed: Some(seed), ..generate::expand_scenario(&scenario, seed) };
            write_file(file, &expanded.text()?)?;
        }
        let started = Instant::now();
        let cpu_at_start = cpu_time();
        let job = SimJob { scenario, seed, planted: self.case.planted.clone(), prints_logs: self.logs };
        let mut simulated = simulator::simulate(&job)?;
        let real = started.elapsed();
        let cpu = cpu_time().saturating_sub(cpu_at_start);
        let facts = RunDetails {
            time_scale: Some(job.scenario.time_scale),
            trace_hash: Some(format!("{:016x}", simulated.trace_hash)),
            simulated_ms: Some(simulated.simulated.as_millis() as u64),
            real_ms: Some(real.as_millis() as u64),
            cpu_ms: Some(cpu.as_millis() as u64),
            work: Some(simulated.work),
            replay: Some(self.case.replay_command(seed)),
        };
        let verdict = check_history(&simulated.history);
        let violation_times: Vec<u64> = verdict.violations().map(|violation| violation.t).collect();
        simulated.history.add_messages(simulated.messages, &violation_times);
        let summary = Summary::new(&simulated.history, &verdict, facts);
        self.files.write(&simulated.history, &summary)?;
        out.print(&summary, report::text)?;
        Ok(ExitOutcome::from_passed(summary.held))
    }
}

/// Returns the CPU time that this process has used.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Checks the invariants, and the expectations that the history carries.
pub fn check_history(history: &History) -> Verdict {
    let mut verdict = checks::check(history);
    if let Some(asked) = &history.header.asked {
        if asked.expect != Default::default() {
            verdict.findings.push(("expectations", expectations::check(&asked.expect, history)));
        }
        if let Some(missing) = expectations::missing_final_phase(asked.final_phase, history) {
            verdict.findings.push(("closing", Finding::Violated(vec![missing])));
        }
    }
    verdict.explain(history);
    verdict
}

impl OutputFiles {
    pub fn write(&self, history: &History, summary: &Summary) -> Result<()> {
        if let Some(file) = &self.history {
            write_with(file, |out| history::write(history, out))?;
        }
        if let Some(file) = &self.report {
            write_file(file, &report::html(history, summary))?;
        }
        self.write_junit(summary)
    }

    pub fn write_junit(&self, summary: &Summary) -> Result<()> {
        if let Some(file) = &self.junit {
            write_file(file, &report::junit(&suite_name(summary), &junit_cases(summary)))?;
        }
        Ok(())
    }
}

fn suite_name(summary: &Summary) -> String {
    let seed = summary.seed.map_or_else(String::new, |seed| format!(", seed {seed}"));
    format!("{}{seed}", summary.scenario)
}

/// Returns one JUnit case for each checker, and a skipped case for each kind of fault that was not injected and each
/// task that never ran.
pub fn junit_cases(summary: &Summary) -> Vec<report::Case> {
    let replay = summary.facts.replay.as_deref().unwrap_or_default();
    let seconds = summary.facts.real_ms.map_or(0.0, |ms| ms as f64 / 1000.0) / summary.findings.len().max(1) as f64;
    let case = |line: &report::FindingLine| {
        let mut case = report::Case { name: line.name.clone(), seconds, ..Default::default() };
        match &line.judgement {
            Judgement::Held { .. } => {}
            Judgement::NotApplicable { needs } => case.skipped = Some(format!("needs {needs}")),
            Judgement::Violated { violations } => {
                let lines: String =
                    violations.iter().map(|violation| format!("at {} µs: {}\n", violation.t, violation.what)).collect();
                let first = violations.first().map_or_else(String::new, |violation| violation.what.clone());
                case.failure = Some((first, format!("{lines}{replay}")));
            }
        }
        case
    };
    let skipped_faults = summary.left_out.iter().map(|skipped| report::Case {
        name: format!("fault {}", skipped.fault),
        skipped: Some(skipped.why.clone()),
        ..Default::default()
    });
    let idle = report::tasks::never_ran(&summary.tasks).map(report::Case::skipped);
    summary.findings.iter().map(case).chain(skipped_faults).chain(idle).collect()
}
