//! The command line: parses arguments, calls the cluster through `campanile-client` or computes offline, and prints.
//!
//! Results go to standard output, as tables or as one JSON document under `--json`. Errors go to standard error, and
//! the exit status tells whether anything changed ([`failure::Exit`]). A command must never panic on user input, a
//! cluster's response or a closed pipe, and must never write anything that the user did not ask for.

mod access;
mod alert;
mod apply;
mod backup;
mod bench;
mod broker;
mod calendar;
mod chaos;
mod cluster;
mod connection;
mod data;
mod definition;
mod demo;
mod dev;
mod doctor;
mod event;
mod examples;
mod failure;
mod forecast;
mod graph;
mod groups;
mod hook;
mod import;
mod init;
mod matches;
mod namespace;
mod next;
mod output;
mod plugin;
mod queue;
mod recovery;
#[cfg(test)]
mod reference;
mod restore;
mod run;
mod secret;
mod serve;
mod signals;
mod source;
mod steps;
mod storage;
mod task;
mod terminal;
mod times;
mod words;
mod worker;
mod workflow;

use std::error::Error as _;
use std::io::{self, Write as _};
use std::num::{IntErrorKind, ParseIntError};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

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
    #[command(after_help = examples::SERVE)]
    Serve(Box<serve::Serve>),
    /// Create the keys, certificates, admin token and node configurations of a new cluster
    #[command(after_help = examples::INIT)]
    Init(init::Init),
    /// Run a local cluster for development
    #[command(after_help = examples::DEV)]
    Dev(dev::Dev),
    /// Run a local cluster under load, kill its leader, and check that every occurrence fired once
    Demo(demo::Demo),
    /// Test your worker or webhook service under faults, on a scratch cluster
    #[command(after_help = examples::CHAOS)]
    Chaos(Box<chaos::Chaos>),
    /// Benchmark a cluster on this machine, or with --ramp your own
    Bench(bench::Bench),
    /// Create, show, update and trigger tasks
    #[command(subcommand)]
    Task(Box<task::Task>),
    /// List, inspect, retry and cancel runs
    #[command(subcommand)]
    Run(run::Run),
    /// List the occurrences that are due in the next hours
    #[command(after_help = examples::FORECAST)]
    Forecast(forecast::Forecast),
    /// Create and update tasks and other definitions from files
    #[command(after_help = examples::APPLY)]
    Apply(apply::Apply),
    /// Show what `apply` would change; exit status 0 if nothing, 1 if something, 2 after an error
    #[command(after_help = examples::DIFF)]
    Diff(apply::Diff),
    /// Check definition files and agents' program files; needs no cluster
    #[command(after_help = examples::VALIDATE)]
    Validate(apply::Validate),
    /// Write the namespace's definitions as files for `apply`
    #[command(after_help = examples::EXPORT)]
    Export(apply::Export),
    /// Print the JSON Schema of definition files, for editors
    Schema,
    /// Manage calendars: the days and windows that schedules keep to or avoid
    #[command(subcommand, after_help = examples::CALENDAR)]
    Calendar(calendar::Calendar),
    /// Send events, and watch them arrive
    #[command(subcommand, after_help = examples::EVENT)]
    Event(event::Event),
    /// Manage hooks, which turn signed webhooks into events
    #[command(subcommand, after_help = examples::HOOK)]
    Hook(hook::Hook),
    /// Manage the message brokers of the cluster
    #[command(subcommand, after_help = examples::BROKER)]
    Broker(broker::Broker),
    /// Manage sources, which read events from brokers
    #[command(subcommand, after_help = examples::SOURCE)]
    Source(source::Source),
    /// Check, draw and run workflows, and steer their runs
    #[command(subcommand)]
    Workflow(workflow::Workflow),
    /// Show, configure and pause queues, and replay their dead letters
    #[command(subcommand, after_help = examples::QUEUE)]
    Queue(queue::Queue),
    /// Run programs for jobs on this machine; list, pause and drain workers
    #[command(subcommand, after_help = examples::WORKER)]
    Worker(worker::Worker),
    /// Manage namespaces, their quotas and their network rules
    #[command(subcommand, after_help = examples::NAMESPACE)]
    Namespace(namespace::Namespace),
    /// Show the cluster's state, and change its members or leader
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Install WebAssembly plug-ins, which tasks and events call
    #[command(subcommand, after_help = examples::PLUGIN)]
    Plugin(plugin::Plugin),
    /// Manage alert rules, and see which are firing
    #[command(subcommand, after_help = examples::ALERT)]
    Alert(alert::Alert),
    /// Create, list and verify backups
    #[command(subcommand, after_help = examples::BACKUP)]
    Backup(backup::Backup),
    /// Make a node of a new cluster from a backup, or from a stopped node's data directory
    #[command(after_help = examples::RESTORE)]
    Restore(restore::Restore),
    /// Restore a node once all members agree; started by the Helm chart
    #[command(hide = true)]
    RestorePod(Box<restore::pod::RestorePod>),
    /// Check or repair the data directory of a node that is not running
    #[command(subcommand)]
    Data(data::DataCommand),
    /// Check the cluster and its nodes for problems
    #[command(after_help = examples::DOCTOR)]
    Doctor,
    /// Create, list and revoke API tokens
    #[command(subcommand)]
    Token(access::Token),
    /// Manage the secrets that tasks refer to; their values cannot be read back
    #[command(subcommand)]
    Secret(secret::Secret),
    /// List roles and manage custom roles
    #[command(subcommand)]
    Role(access::Role),
    Audit(access::Audit),
    /// Show your identity and roles
    Whoami,
    /// Import a crontab, or translate crontabs and Kubernetes CronJobs into definition files
    #[command(subcommand)]
    Import(import::Import),
    /// Show a schedule expression in words, and its next occurrences; needs no cluster
    #[command(after_help = examples::NEXT)]
    Next(next::Next),
    /// Run commands on behalf of a node; started by the node itself
    #[command(hide = true, alias = "keeper")]
    Runner,
    /// Print a completion script for a shell
    Completions {
        /// The shell to print it for
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a directory, for packages
    #[command(hide = true)]
    Manual {
        directory: std::path::PathBuf,
    },
}

/// Parses the arguments, runs the command and reports its error. Clap handles usage errors (exit status 2) and `--help`
/// (0).
pub fn main() -> ExitCode {
    let matches = groups::with_grouped_help(Cli::command()).try_get_matches();
    let parsed = matches.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches));
    let cli = parsed.unwrap_or_else(|error| exit_with_usage_error(&with_tip(error)));
    let mut output = Output::new(cli.json);
    let result = cli.command.run(&cli.connection, &mut output).and_then(|()| output.flush());
    let exit = match result {
        Ok(()) => Exit::Done,
        Err(failure) => failure.report(cli.json),
    };
    ExitCode::from(exit as u8)
}

/// Replaces clap's guess by spelling where it leads away from what people mean.
fn with_tip(mut error: clap::Error) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let arguments = text(ContextKind::InvalidArg) + &text(ContextKind::PriorArg);
    let is_for_agent = arguments.contains("--queue") && ["--shell", "--exec"].iter().any(|it| arguments.contains(it));
    let tip =
        if text(ContextKind::InvalidSubcommand) == "run" && text(ContextKind::SuggestedSubcommand).contains("runs") {
            "`campanile task trigger` starts a run, and `runs` lists them"
        } else if arguments == "--timezone" || arguments == "--time-zone" {
            "the flag for a time zone is --tz"
        } else if is_for_agent && error.kind() == ErrorKind::ArgumentConflict {
            "an agent takes commands only from its own machine: give --queue here, and put the command in the file of \
         `campanile worker run --programs`"
        } else {
            return error;
        };
    error.remove(ContextKind::SuggestedArg);
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// Exits as clap does, but replaces Rust's wording for an invalid integer with a plainer one.
fn exit_with_usage_error(error: &clap::Error) -> ! {
    let Some(number) = error.source().and_then(|cause| cause.downcast_ref::<ParseIntError>()) else { error.exit() };
    let why = match number.kind() {
        IntErrorKind::PosOverflow => "the number is too large",
        IntErrorKind::NegOverflow => "the number is too small",
        _ => "it is not a whole number",
    };
    // If standard error is closed, there is nowhere to report that.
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
            Self::Chaos(chaos) => chaos.run(output),
            Self::Bench(bench) => bench.run(connection, output),
            Self::Next(next) => next.run(output),
            Self::Runner => runner(),
            Self::Manual { directory } => clap_mangen::generate_to(Cli::command(), &directory)
                .map_err(|error| Failure::unreadable(&directory.display().to_string(), &error)),
            Self::Alert(alert) => connection.block_on(async |client| alert.run(client, output).await),
            Self::Backup(backup) => backup.run(connection, output),
            Self::Restore(restore) => restore.run(output),
            Self::RestorePod(restore) => restore.run(output),
            Self::Data(command) => command.run(output),
            Self::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Cli::command(), "campanile", &mut script);
                output.bytes(&script)
            }
            Self::Task(task) => connection.block_on(async |client| task.run(client, output).await),
            Self::Run(run) => connection.block_on(async |client| run.run(client, output).await),
            Self::Forecast(forecast) => connection.block_on(async |client| forecast.run(client, output).await),
            Self::Apply(apply) => apply.run(connection, output),
            Self::Diff(diff) => diff.run(connection, output),
            Self::Validate(validate) => validate.run(output),
            Self::Export(export) => connection.block_on(async |client| export.run(client, output).await),
            Self::Schema => apply::print_schema(output),
            Self::Calendar(calendar) => connection.block_on(async |client| calendar.run(client, output).await),
            Self::Event(event) => connection.block_on(async |client| event.run(client, output).await),
            Self::Plugin(plugin) => connection.block_on(async |client| plugin.run(client, output).await),
            Self::Hook(hook) => connection.block_on(async |client| hook.run(client, output).await),
            Self::Broker(broker) => connection.block_on(async |client| broker.run(client, output).await),
            Self::Source(source) => connection.block_on(async |client| source.run(client, output).await),
            Self::Workflow(workflow) => workflow.run(connection, output),
            Self::Queue(queue) => connection.block_on(async |client| queue.run(client, output).await),
            Self::Worker(worker) => connection.block_on(async |client| worker.run(client, output).await),
            Self::Namespace(namespace) => connection.block_on(async |client| namespace.run(client, output).await),
            Self::Cluster(cluster) => connection.block_on(async |client| cluster.run(client, output).await),
            Self::Doctor => connection.block_on(async |_| doctor::run(connection, output).await),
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
    Err(Failure::failed("commands can only be run on Linux"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_tree_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_tip_names_what_was_meant() {
        for (line, tip) in [
            ("task run t", "task trigger"),
            ("task create t --timezone UTC", "--tz"),
            ("task create t --shell x --queue web-1", "--programs"),
        ] {
            let error = Cli::try_parse_from(["campanile"].into_iter().chain(line.split(' '))).err().unwrap();
            let text = with_tip(error).to_string();
            assert!(text.contains(tip) && !text.contains("similar"), "{text}");
        }
    }

    #[test]
    fn every_command_is_in_one_group() {
        let cli = Cli::command();
        let visible = cli.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = visible.map(clap::Command::get_name).collect();
        let mut grouped = groups::GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    /// An option with the same id as a global option would silently receive that option's value.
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
