//! The command line: reads arguments, asks the cluster through `campanile-client` (or computes offline), prints.
//!
//! Duties: tables for people and one JSON document under `--json`, both on standard output; errors on standard error;
//! an exit status that says what is known of the effect ([`failure::Exit`]). It must never panic on what a user types,
//! a cluster answers or a pipe does, and never writes what was not asked for.

mod access;
mod bench;
mod cluster;
mod connection;
mod definition;
mod demo;
mod dev;
mod doctor;
mod failure;
mod import;
mod init;
mod namespace;
mod next;
mod output;
mod queue;
#[cfg(test)]
mod reference;
mod run;
mod secret;
mod serve;
mod task;
mod terminal;
mod words;
mod worker;

use std::error::Error as _;
use std::io::{self, Write as _};
use std::num::{IntErrorKind, ParseIntError};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use connection::Connection;
use failure::{Exit, Failure};
use output::Output;

/// Campanile: a scheduling cluster that fires every occurrence exactly once.
#[derive(Debug, Parser)]
#[command(name = "campanile", version, arg_required_else_help = true, after_help = failure::EXIT_STATUS_HELP)]
pub struct Cli {
    #[command(flatten)]
    connection: Connection,

    /// Print one JSON document instead of tables
    #[arg(long, global = true, help_heading = "Global options")]
    json: bool,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node
    Serve(Box<serve::Serve>),
    /// Make the keys, certificates and first token of a new cluster, and a configuration for each node
    Init(init::Init),
    /// Run a cluster of several nodes on this machine, to try things with
    Dev(dev::Dev),
    /// Show a cluster at work: real tasks, the leader killed half way, and a verdict on what fired
    Demo(demo::Demo),
    /// Measure a cluster on this machine
    Bench(bench::Bench),
    /// Create, read, change and fire tasks
    #[command(subcommand)]
    Task(Box<task::Task>),
    /// Read and cancel runs
    #[command(subcommand)]
    Run(run::Run),
    /// Show, set and pause the queues that workers claim runs from
    #[command(subcommand)]
    Queue(queue::Queue),
    /// Show the workers
    #[command(subcommand)]
    Worker(worker::Worker),
    /// Create, list and delete namespaces
    #[command(subcommand)]
    Namespace(namespace::Namespace),
    /// Show and change the cluster
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Say what is wrong with the cluster and its nodes, or soon will be
    Doctor,
    /// Make, list and revoke the tokens by which callers are known
    #[command(subcommand)]
    Token(access::Token),
    /// Set the secrets that tasks name, which nobody reads
    #[command(subcommand)]
    Secret(secret::Secret),
    /// List roles, and make your own
    #[command(subcommand)]
    Role(access::Role),
    Audit(access::Audit),
    /// Show who the cluster takes you for, and what you may do
    Whoami,
    /// Make tasks of other programs' files
    #[command(subcommand)]
    Import(import::Import),
    /// Show when an expression is due; asks no cluster
    Next(next::Next),
    /// Run commands for a node, which starts this and says what to run
    #[command(hide = true, alias = "keeper")]
    Runner,
    /// Print a completion script for a shell
    Completions {
        /// The shell to print it for
        shell: clap_complete::Shell,
    },
}

/// Parses, runs, reports. Usage errors and `--help` are clap's and exit with 2 and 0.
pub fn main() -> ExitCode {
    let cli = Cli::try_parse().unwrap_or_else(|error| exit_with_usage_error(&error));
    let mut output = Output::new(cli.json);
    let result = cli.command.run(&cli.connection, &mut output).and_then(|()| output.flush());
    let exit = match result {
        Ok(()) => Exit::Done,
        Err(failure) => failure.report(cli.json),
    };
    ExitCode::from(exit as u8)
}

/// Ends the program as clap does, but says of a number what is wrong with it in other words than Rust.
fn exit_with_usage_error(error: &clap::Error) -> ! {
    let Some(number) = error.source().and_then(|cause| cause.downcast_ref::<ParseIntError>()) else { error.exit() };
    let why = match number.kind() {
        IntErrorKind::PosOverflow => "the number is too large",
        IntErrorKind::NegOverflow => "the number is too small",
        _ => "it is not a whole number",
    };
    // Nobody is left to tell when standard error is gone.
    let _ = io::stderr().write_all(error.render().to_string().replace(&number.to_string(), why).as_bytes());
    std::process::exit(error.exit_code())
}

impl Command {
    fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Serve(serve) => serve.run(output),
            Self::Init(init) => init.run(output),
            Self::Dev(dev) => dev.run(output),
            Self::Demo(demo) => demo.run(),
            Self::Bench(bench) => bench.run(output),
            Self::Next(next) => next.run(output),
            Self::Runner => runner(),
            Self::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Cli::command(), "campanile", &mut script);
                output.bytes(&script)
            }
            Self::Task(task) => connection.block_on(async |client| task.run(client, output).await),
            Self::Run(run) => connection.block_on(async |client| run.run(client, output).await),
            Self::Queue(queue) => connection.block_on(async |client| queue.run(client, output).await),
            Self::Worker(worker) => connection.block_on(async |client| worker.run(client, output).await),
            Self::Namespace(namespace) => connection.block_on(async |client| namespace.run(client, output).await),
            Self::Cluster(cluster) => connection.block_on(async |client| cluster.run(client, output).await),
            Self::Doctor => connection.block_on(async |client| doctor::run(connection, client, output).await),
            Self::Token(token) => connection.block_on(async |client| token.run(client, output).await),
            Self::Secret(secret) => connection.block_on(async |client| secret.run(client, output).await),
            Self::Role(role) => connection.block_on(async |client| role.run(client, output).await),
            Self::Audit(audit) => connection.block_on(async |client| audit.run(client, output).await),
            Self::Whoami => connection.block_on(async |client| access::whoami(client, output).await),
            Self::Import(import) => import.run(connection, output),
        }
    }
}

#[cfg(target_os = "linux")]
fn runner() -> Result<(), Failure> {
    campanile_runner::serve().map_err(|error| Failure::failed(format!("running commands: {error}")))
}

#[cfg(not(target_os = "linux"))]
fn runner() -> Result<(), Failure> {
    Err(Failure::failed("commands are run on Linux only"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_tree_is_valid() {
        Cli::command().debug_assert();
    }

    /// An option that has the id of a global one is given that one's value.
    #[test]
    fn no_option_reuses_the_id_of_a_global_option() {
        let cli = Cli::command();
        let global: Vec<_> = cli.get_arguments().filter(|arg| arg.is_global_set()).map(clap::Arg::get_id).collect();
        assert!(global.len() > 5, "{global:?}");
        let mut commands: Vec<_> = cli.get_subcommands().collect();
        while let Some(command) = commands.pop() {
            let clash = command.get_arguments().find(|arg| global.contains(&arg.get_id()));
            assert!(clash.is_none(), "{}: {clash:?}", command.get_name());
            commands.extend(command.get_subcommands());
        }
    }
}
