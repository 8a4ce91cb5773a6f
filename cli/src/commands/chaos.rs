//! The `chaos` command: runs a user's real handlers under faults, and lets the user's check judge the effects.
//!
//! Each `trial` has a namespace of a scratch cluster, and starts the user's `programs` behind a `proxy`, which makes the
//! `faults` for `workers`, `functions` and `webhooks`.
//! It repeats real effects, so every definition passes the `guard`, and the
//! configured endpoint and token are never used.

mod api;
mod faults;
mod functions;
mod guard;
mod plan;
mod programs;
mod proxy;
mod report;
mod state;
mod trial;
mod webhooks;
mod workers;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use campanile_bench::cluster::{ClusterOptions, ProcessCluster};
use campanile_definitions::files::{self, File};
use campanile_definitions::{Definitions, now};
use campanile_model::api::JobRequest;
use campanile_model::{Level, Millis};
use clap::Args;

use super::dev::{block_on, current_exe, to_failure};
use super::failure::Failure;
use super::output::Output;
use super::signals::stop_or_hangup_signal;
use super::terminal::confirm;
use faults::{Fault, Kind};
use guard::Guard;
use plan::Plan;
use report::Report;
use trial::Trial;

/// Every trial submits all jobs.
const MAX_JOBS: usize = 1000;
/// How long the scratch cluster may take to start, or to elect a leader.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(40);

#[derive(Debug, Args)]
pub struct Chaos {
    /// Definition files or directories to apply before each trial; your command or --reset may also define tasks
    #[arg(long, value_name = "FILE|DIR")]
    apply: Vec<PathBuf>,
    /// The jobs of each trial: up to 1,000 lines of JSON, each a trigger with its `task`
    #[arg(long, value_name = "FILE")]
    jobs: String,
    /// Shell command that empties your data before each trial
    #[arg(long, value_name = "COMMAND")]
    reset: Option<String>,
    /// Shell command that judges your data after each trial, by its exit status
    #[arg(long, value_name = "COMMAND")]
    check: String,
    /// Pass this variable to your programs, besides PATH, HOME and the locale; may be repeated
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = programs::variable)]
    env: Vec<(String, String)>,
    #[command(flatten)]
    guard: Guard,
    /// Try only these kinds of fault
    #[arg(long, value_name = "KIND,...", value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Add this many trials that combine faults at random. A seed repeats the faults, and not the timing
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    seeds: u16,
    /// After the clean trial, run only this one, as a failure prints it
    #[arg(long, value_name = "KIND:PLACE,...", value_delimiter = ',')]
    trial: Vec<Fault>,
    /// The longest time for the jobs of a trial, and for --reset and --check
    #[arg(long, value_name = "SPAN", default_value = "1m")]
    timeout: Millis,
    /// The longest time until your command has connected to the scratch cluster
    #[arg(long, value_name = "SPAN", default_value = "15s")]
    start_timeout: Millis,
    /// Write the results as JUnit XML, for CI
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Do not ask before your programs are run
    #[arg(long)]
    yes: bool,
    /// Your worker, or a service that takes webhooks
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// A line of the jobs file.
struct Job {
    line: usize,
    task: String,
    request: JobRequest,
}

/// What every trial begins with.
struct Inputs {
    files: Vec<File>,
    jobs: Vec<Job>,
}

impl Chaos {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let mut report = Report::default();
        // No end of this process may leave the file of an earlier pass in place.
        self.write_junit(&report, Some("the test did not finish"))?;
        let result = self.read_inputs().and_then(|inputs| {
            block_on(async {
                let stop = stop_or_hangup_signal()?;
                tokio::select! {
                    result = self.run_trials(&inputs, &mut report, output) => result,
                    () = stop => Err(Failure::failed("interrupted; your programs and the scratch cluster were stopped")),
                }
            })
        });
        self.write_junit(&report, result.as_ref().err().map(Failure::detail))?;
        if report.trials.len() > 1 {
            output.print(&report, Report::text)?;
        }
        result.and_then(|()| report.result())
    }

    fn write_junit(&self, report: &Report, error: Option<&str>) -> Result<(), Failure> {
        let Some(path) = &self.junit else { return Ok(()) };
        let written = std::fs::write(path, report.junit(error));
        written.map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))
    }

    /// Reads and checks the files, and then asks.
    fn read_inputs(&self) -> Result<Inputs, Failure> {
        let inputs = Inputs { files: files::read_all(&self.apply), jobs: self.read_jobs()? };
        let mut receivers = std::collections::BTreeSet::new();
        if !self.apply.is_empty() {
            let mut definitions = Definitions::parse(&inputs.files);
            definitions.check(now());
            self.guard.definitions(definitions, "", &mut |name, spec| {
                let mut note = |address: &str| {
                    receivers.insert(format!("Webhooks go to whatever listens on {address}.\n"));
                    Ok(address.to_owned())
                };
                self.guard.task(name, spec, &mut note).map(drop)
            })?;
        }
        let warning = format!(
            "This repeats your handlers' real effects on purpose. It cannot confine the addresses in the code or files \
             of your command, --reset and --check: make sure that none leads to production.\n{}",
            String::from_iter(receivers)
        );
        if self.yes {
            eprint!("{warning}");
        } else if !std::io::stdin().is_terminal() {
            return Err(Failure::usage(format!("{warning}Nothing was run. Add --yes to go on.")));
        } else if !confirm(&format!("{warning}Run them?")) {
            return Err(Failure::failed("nothing was run"));
        }
        Ok(inputs)
    }

    fn read_jobs(&self) -> Result<Vec<Job>, Failure> {
        let file = &self.jobs;
        let text = crate::files::read_text(file).map_err(|error| Failure::unreadable(file, &error))?;
        let (lines, requests) = super::task::trigger::read_jobs(file, &text, "chaos")?;
        if lines.len() > MAX_JOBS {
            return Err(Failure::usage(format!("{file} has {} jobs, and the limit is {MAX_JOBS}", lines.len())));
        }
        let job = |(line, mut request): (usize, JobRequest)| {
            request.content_key = None;
            let task =
                request.task.take().ok_or_else(|| Failure::usage(format!("{file}:{line}: the job has no `task`")))?;
            Ok(Job { line, task, request })
        };
        lines.into_iter().zip(requests).map(job).collect()
    }

    async fn start_cluster(&self, directory: &Path) -> Result<ProcessCluster, Failure> {
        super::init::load_or_create_secret_keys(directory)?;
        let mut serve_args = self.guard.node_settings();
        serve_args.push(format!("--secret-keys={}", directory.join("secrets.toml").display()));
        let data = Some(directory.to_owned());
        let options =
            ClusterOptions { data, serve_args, inherits_environment: false, ..ClusterOptions::new(current_exe()?) };
        let cluster = ProcessCluster::start(options).await.map_err(to_failure)?;
        while cluster.leader_view(CLUSTER_TIMEOUT).await.map_err(to_failure)?.level < Level::NEWEST {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(cluster)
    }

    async fn run_trials(&self, inputs: &Inputs, report: &mut Report, output: &mut Output) -> Result<(), Failure> {
        programs::adopt_orphans();
        let directory = tempfile::Builder::new().prefix("campanile-").tempdir().map_err(to_failure)?;
        let mut cluster = self.start_cluster(directory.path()).await?;
        let mut plan = Plan::new(&self.faults, &self.trial, self.seeds);
        let mut next = plan.next_trial();
        for namespace in 0.. {
            let Some(planned) = next.take() else { break };
            let mut outcome = Trial::new(self, inputs, namespace, &planned, &cluster)?.run(&mut cluster).await?;
            next = plan.repeat(&planned, &mut outcome);
            if next.is_some() {
                continue;
            }
            let number = report.trials.len() + 1;
            let line = report.add(&planned, &outcome)?;
            if line.has_passed() {
                plan.learn(&planned, &outcome);
            }
            let progress = line.progress();
            next = plan.next_trial();
            report.not_run = plan.remaining() + usize::from(next.is_some());
            output.note(&format!("[{number}/{}] {progress}", number + report.not_run));
        }
        Ok(())
    }
}
