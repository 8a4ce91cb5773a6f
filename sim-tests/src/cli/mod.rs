//! The command line: simulate a seed, many seeds, the same seed again, a smaller case of it; judge a stored history.
//!
//! One process simulates one seed, because madsim allows no more. Whatever needs several starts this program again.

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

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};

use crate::scenario::{self, Scenario};
use child::Simulator;
use output::Output;

pub const EXIT_STATUS_HELP: &str = "Exit status:\n  \
    0  all that was promised and expected held\n  \
    1  something was violated, or a seed ran differently the second time, or what was to be found was not\n  \
    2  the command line, a scenario, a plan or a history is wrong, or this build has no simulator\n  \
    3  simulated time stood still: a node tries something again and again without a pause";

/// The last of these.
pub const EXIT_LIVELOCK: u8 = 3;

/// Runs clusters in a bottle: whole clusters, with faults, in simulated time, from a seed
#[derive(Parser)]
#[command(name = "campanile-sim", version, after_help = EXIT_STATUS_HELP, disable_help_subcommand = true)]
pub struct Cli {
    /// Print one JSON document instead of text
    #[arg(long, global = true)]
    json: bool,
    /// Program that simulates, for verbs that start processes [default: this program]
    #[arg(long, global = true, value_name = "FILE", env = "CAMPANILE_SIMULATOR", hide_env_values = true)]
    simulator: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Simulate one seed and judge it
    Run(run::Run),
    /// Simulate scenario files, each until what it expects has happened
    Play(play::Play),
    /// Simulate many seeds, each in a process of its own
    Sweep(sweep::Sweep),
    /// Simulate a seed twice, in two processes, and compare the traces to the byte
    Replay(replay::Replay),
    /// Find the fewest faults, operations and tasks with which a seed still fails
    Shrink(shrink::Shrink),
    /// Find out whether every planted bug is caught, and after how many seeds
    Hunt(hunt::Hunt),
    /// Find out which changes of the product's code nobody notices
    Mutate(mutate::Mutate),
    /// Measure how much faster than time simulations go
    Speed(speed::Speed),
    /// Count what a fire costs, and compare that with what was recorded
    Cost(cost::Cost),
    /// Drive real processes through faults, in real time, and judge them by the same checkers
    ///
    /// Nodes are killed, stopped and cut off while they run commands. Each command locks its run: if two have one run at one
    /// time, they say so. Worker processes are killed and stopped as well. A scenario has commands and workers if it says
    /// `workload.workshop = true`. Only root can cut networks and fill disks.
    Real(real::Real),
    /// Work for `real` until told to stop
    #[cfg(not(madsim))]
    #[command(hide = true)]
    Smith(crate::real::WorkerProcess),
    /// Judge a stored history with the checkers of this build
    Check(check::Check),
    /// Make the HTML timeline of a stored history
    Report(check::Report),
    /// List the bugs that can be planted
    Planted,
    /// List the rare things that a sweep should have seen
    Marks,
}

/// What is simulated.
#[derive(Clone, Debug, Args)]
struct Case {
    /// Scenario file (TOML) [default: one to seven nodes, a minute of random clients, random faults]
    scenario: Option<PathBuf>,
    /// Switch a bug on, to see whether it is caught
    #[arg(long, value_name = "NAME")]
    planted: Option<String>,
}

impl Case {
    fn read(&self) -> Result<Scenario> {
        read_scenario(self.scenario.as_deref())
    }

    /// The command line that runs a seed of it again.
    fn replay_command(&self, seed: u64) -> String {
        let mut line = format!("campanile-sim replay --seed {seed}");
        if let Some(commit) = commit() {
            line += &format!(" --build {commit}");
        }
        if let Some(planted) = &self.planted {
            line += &format!(" --planted {planted}");
        }
        if let Some(file) = &self.scenario {
            line += &format!(" {}", shell_quote(&file.display().to_string()));
        }
        line
    }
}

/// The scenario of a file, or the default one.
fn read_scenario(file: Option<&Path>) -> Result<Scenario> {
    Ok(match file {
        Some(file) => scenario::read(file)?,
        None => scenario::read_str(scenario::DEFAULT, Path::new("default.toml"))?,
    })
}

/// A word as a shell takes it.
fn shell_quote(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+=:@%".contains(c);
    if !word.is_empty() && word.chars().all(plain) { word.into() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// The commit that this program was built from: a seed gives a different run in another commit. `make` writes it to a
/// file beside the program, so that a commit which changes no code causes no rebuild.
fn commit() -> Option<String> {
    let text = std::fs::read_to_string(std::env::current_exe().ok()?.with_extension("commit")).ok()?;
    Some(text.trim().to_owned()).filter(|commit| !commit.is_empty())
}

/// How a verb ended, unless it could not be carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExitOutcome {
    Passed,
    Failed,
}

impl ExitOutcome {
    fn from_passed(passed: bool) -> Self {
        if passed { Self::Passed } else { Self::Failed }
    }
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
                if json { serde_json::json!({ "error": text }).to_string() } else { format!("error: {text}") }
            );
            ExitCode::from(2)
        }
    }
}

fn dispatch(cli: Cli) -> Result<ExitOutcome> {
    let out = Output { json: cli.json };
    let simulator = || Simulator::new(cli.simulator.clone());
    match cli.command {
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
        Command::Smith(smith) => smith.run().map(|()| ExitOutcome::Passed),
        Command::Check(check) => check.execute(out),
        Command::Report(report) => report.execute(out),
        Command::Planted => names::planted(cli.simulator, out),
        Command::Marks => names::marks(cli.simulator, out),
    }
}

/// The command tree, for the documentation.
#[cfg(test)]
fn command() -> clap::Command {
    use clap::CommandFactory;
    Cli::command()
}
