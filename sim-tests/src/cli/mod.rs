//! The `campanile-sim` command line: test definitions, run, sweep, replay and shrink seeds, and check stored histories.
//!
//! madsim allows only one seed per process, so commands that need several start this program as child processes.

mod case;
mod check;
mod child;
mod corpus;
mod cost;
mod hunt;
mod mutate;
mod names;
mod output;
mod play;
mod real;
#[cfg(test)]
mod reference;
mod replay;
mod run;
mod shrink;
mod simulator;
mod speed;
mod sweep;
mod test;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use crate::exit::{EXIT_STATUS_HELP, ExitOutcome};
use child::Simulator;
use output::Output;

/// Simulates a whole Campanile cluster under faults, in simulated time, reproducibly from a seed
#[derive(Parser)]
#[command(name = "campanile-sim", version, after_help = EXIT_STATUS_HELP, disable_help_subcommand = true)]
pub struct Cli {
    /// Print one JSON document instead of text
    #[arg(long, global = true)]
    json: bool,
    /// Simulator executable for commands that start child processes [default: this program]
    #[arg(long, global = true, value_name = "FILE", env = "CAMPANILE_SIMULATOR", hide_env_values = true)]
    simulator: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Test definitions or a crontab under faults, without a scenario
    Test(test::Test),
    /// Simulate one seed and check the result
    Run(run::Run),
    /// Run scenario files, trying further seeds until each hits the coverage marks it expects
    Play(play::Play),
    /// Simulate many seeds, each in its own process
    Sweep(sweep::Sweep),
    /// Simulate a seed twice, in two processes, and check that the traces are identical
    Replay(replay::Replay),
    /// Reduce a failing seed to the fewest faults, operations and tasks that still fail
    Shrink(shrink::Shrink),
    /// Check that every planted bug is caught, and report after how many seeds
    Hunt(hunt::Hunt),
    /// Run mutation testing: find code changes that no seed or test detects
    Mutate(mutate::Mutate),
    /// Measure how much faster than real time simulations run
    Speed(speed::Speed),
    /// Count the work of a fire, a submit and a queue job, and compare it with the recorded baseline
    Cost(cost::Cost),
    /// Run real processes under faults, in real time, with the same checkers
    ///
    /// Nodes are killed, paused and partitioned while they run commands. Each command locks its run, so concurrent
    /// executions of one run are reported. Worker processes are also killed and paused. Set `workload.workers = true`
    /// in a scenario to include commands and workers. Network partitions and full disks require root.
    Real(real::Real),
    /// Run a worker process for `real` until it is stopped
    #[cfg(not(madsim))]
    #[command(hide = true)]
    Worker(crate::real::WorkerProcess),
    /// Run this build's checkers on a stored history
    Check(check::Check),
    /// Render a stored history as an HTML timeline
    Report(check::Report),
    /// List the bugs that can be planted
    Planted,
    /// List the coverage marks: rare situations that a sweep should reach
    Marks,
}

pub fn main() -> ExitCode {
    child::exit_with_parent();
    let cli = Cli::parse();
    let json = cli.json;
    match dispatch(cli) {
        Ok(ExitOutcome::Passed) => ExitCode::SUCCESS,
        Ok(ExitOutcome::Failed) => ExitCode::from(1),
        Err(error) => {
            let text = format!("{error:#}");
            eprintln!(
                "{}",
                if json {
                    serde_json::json!({ "error": text }).to_string()
                } else {
                    format!("error: {}", campanile_definitions::sanitize(&text, true))
                }
            );
            ExitCode::from(2)
        }
    }
}

fn dispatch(cli: Cli) -> Result<ExitOutcome> {
    let out = Output { json: cli.json };
    let simulator = || Simulator::new(cli.simulator.clone());
    match cli.command {
        Command::Test(test) => test.execute(simulator, out),
        Command::Run(run) => run.execute(out),
        Command::Play(play) => play.execute(&simulator()?, out),
        Command::Sweep(sweep) => sweep.execute(&simulator()?, out),
        Command::Replay(replay) => replay.execute(&simulator()?, out),
        Command::Shrink(shrink) => shrink.execute(&simulator()?, out),
        Command::Hunt(hunt) => hunt.execute(&simulator()?, out),
        Command::Mutate(mutate) => mutate.execute(out),
        Command::Speed(speed) => speed.execute(&simulator()?, out),
        Command::Cost(cost) => cost.execute(&simulator()?, out),
        Command::Real(real) => real.execute(out),
        #[cfg(not(madsim))]
        Command::Worker(worker) => worker.run().map(|()| ExitOutcome::Passed),
        Command::Check(check) => check.execute(out),
        Command::Report(report) => report.execute(out),
        Command::Planted => names::planted(cli.simulator, out),
        Command::Marks => names::marks(cli.simulator, out),
    }
}

/// Returns the clap command tree, for generating the documentation.
#[cfg(test)]
fn command() -> clap::Command {
    use clap::CommandFactory;
    Cli::command()
}
