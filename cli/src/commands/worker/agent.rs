//! The agent: a worker that runs a program for each job.
//!
//! The cluster sends only payloads, and never decides what is executed. A program must never outlive its lease, or its
//! timeout if it outlasts outages: the runner kills it in time, whatever happens to this process.

mod jobs;
mod machine;
mod name;
mod reload;

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_client::{Client, Job, Worker, WorkerBuilder};
use campanile_globals::log::{self, LogFormat};
use campanile_model::{Millis, WorkerOrder, limits};
use campanile_runner::{self as runner, LOAD_CHECK_INTERVAL};
use clap::Args;
use tracing_subscriber::EnvFilter;

use super::super::failure::Failure;
use super::super::signals::{hangups, stop_signal};
use super::super::words::pair;
use super::programs::resolve::Programs;
use crate::process;
use jobs::{Jobs, KILL_MARGIN};
use machine::Machine;
use reload::Reloader;

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("what").args(["programs", "program"]).multiple(true).required(true))]
pub struct Agent {
    /// Queue to claim from; repeat it for several, which are checked in order
    #[arg(long = "queue", value_name = "NAME", required = true)]
    queues: Vec<String>,
    /// Maximum programs that run at once
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    concurrency: u32,
    /// YAML, TOML or JSON file that maps tasks and steps to programs; reloaded when it changes. Other tasks go to
    /// PROGRAM, or else to other workers
    #[arg(long, value_name = "FILE")]
    programs: Option<String>,
    /// Store PROGRAM's standard output as the run's output
    #[arg(long, requires = "program")]
    capture: bool,
    /// Name of this worker, which no other may have [default: the host name and the queues]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Label of this worker, which tasks can require; repeat it for several
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = pair)]
    labels: Vec<(String, String)>,
    /// How long programs keep running while no node can be reached; at most 1m
    #[arg(long, value_name = "SPAN", default_value = "30s")]
    lease: Millis,
    /// Let the programs of at_most_once tasks finish while no node can be reached, and report their results later
    #[arg(long, overrides_with = "outlast_outages")]
    outlast_outages: bool,
    /// Let programs gain privileges, as sudo, sendmail and crontab must. The agent may be unable to stop them
    #[arg(long, overrides_with = "allow_setuid")]
    allow_setuid: bool,
    /// Let programs inherit the variables of /etc/environment and /etc/default/locale, with the values that cron reads
    #[arg(long, overrides_with = "cron_environment")]
    cron_environment: bool,
    /// When drained by `worker drain`, wait for `worker resume` instead of exiting
    #[arg(long)]
    wait_for_resume: bool,
    /// Time between SIGTERM and SIGKILL, when a run times out or is cancelled or a drain ends; at most 1h
    #[arg(long, value_name = "SPAN", default_value = "10s")]
    grace: Millis,
    /// How long running programs may finish after SIGTERM or Ctrl-C. Then they are stopped, and their runs released
    #[arg(long, value_name = "SPAN", default_value = "1m")]
    drain_timeout: Millis,
    /// Claim nothing while the machine, or a cgroup around the agent, uses more than this share of its processor time
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..100))]
    max_cpu: Option<u8>,
    /// Claim nothing while the machine, or a cgroup around the agent, uses more than this share of its memory
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..100))]
    max_memory: Option<u8>,
    /// The program and its arguments. It reads the payload from standard input, and exits with 0 to succeed
    #[arg(last = true, value_name = "PROGRAM")]
    program: Vec<String>,
}

impl Agent {
    /// Works until a signal or an operator has drained the agent.
    pub async fn run(self, client: &Client) -> Result<(), Failure> {
        if self.grace > limits::CANCEL_GRACE_MAX {
            return Err(Failure::usage(format!("--grace must be at most {}", limits::CANCEL_GRACE_MAX)));
        }
        let started = log::start(EnvFilter::new("info"), LogFormat::Text);
        tokio::spawn(started.map_err(|error| Failure::failed(error.to_string()))?.0.report_suppressed());
        let hangups = hangups()?;
        process::raise_file_limit();
        let programs = Programs::of_command_line(self.program.clone(), self.capture, self.cron_environment)?;
        let programs = Arc::new(Reloader::new(programs, self.programs.as_deref(), self.allow_setuid)?);
        // Wrong options must fail at once, and the name is known only when a node has answered.
        self.builder(client, "").build()?;
        tokio::spawn(programs.clone().follow(hangups));
        let jobs = Arc::new(Jobs::new(programs, self.outlast_outages));
        let mut machine = Machine::new(client, self.name.clone(), &self.queues, jobs.clone());
        let result = self.work(client, &mut machine, &jobs).await;
        machine.sign_off().await;
        result
    }

    async fn work(&self, client: &Client, machine: &mut Machine, jobs: &Arc<Jobs>) -> Result<(), Failure> {
        let mut first_signal = pin!(stop_signal()?);
        let order = tokio::select! {
            order = machine.sign_on() => order,
            () = &mut first_signal => return Ok(()),
        };
        let on_order = self.on_order(machine.name.clone());
        if on_order(order) == WorkerOrder::Drain {
            return Ok(());
        }
        let mut builder = self.builder(client, &machine.name).filter(jobs.programs.filters()).on_order(on_order);
        for queue in &self.queues {
            let jobs = Arc::clone(jobs);
            builder = builder.on_queue(queue, move |job: Job| jobs.clone().work(job));
        }
        let worker = builder.build()?;
        let handle = worker.handle();
        let draining = async {
            first_signal.await;
            let second_signal = stop_signal()?;
            tracing::info!(within = %self.drain_timeout, "draining; a second signal stops the running programs");
            handle.drain(self.drain_timeout.to_std());
            second_signal.await;
            handle.drain(Duration::ZERO);
            std::future::pending().await
        };
        tokio::select! {
            () = worker.run() => Ok(()),
            failure = draining => failure,
            never = machine.keep_reporting() => match never {},
        }
    }

    /// Returns a function that logs each new order of an operator, and returns the order to follow.
    fn on_order(&self, name: String) -> impl Fn(WorkerOrder) -> WorkerOrder + Send + Sync + use<> {
        let queues = self.queues.join(", ");
        let waits = self.wait_for_resume;
        let is_named = self.name.is_some();
        let last = Mutex::new(None::<WorkerOrder>);
        move |order: WorkerOrder| {
            let previous = last.lock().unwrap_or_else(PoisonError::into_inner).replace(order);
            let worker = name.as_str();
            match order {
                _ if previous == Some(order) => {}
                WorkerOrder::Work => tracing::info!(worker, queues = queues.as_str(), "waiting for runs"),
                WorkerOrder::Pause => tracing::warn!("paused; waiting for `campanile worker resume {name}`"),
                WorkerOrder::Drain if waits => tracing::warn!("drained; waiting for `campanile worker resume {name}`"),
                WorkerOrder::Drain if is_named => tracing::warn!(
                    "exiting after any running programs: this worker is drained until `campanile worker resume \
                     {name}`; with --wait-for-resume, the agent waits for that"
                ),
                WorkerOrder::Drain => tracing::info!(worker, "exiting after any running programs: drained"),
            }
            if waits && order == WorkerOrder::Drain { WorkerOrder::Pause } else { order }
        }
    }

    fn builder(&self, client: &Client, name: &str) -> WorkerBuilder {
        let mut builder = Worker::builder(client.clone(), name)
            .queues(&self.queues)
            .capacity(self.concurrency)
            .lease(self.lease.to_std())
            .grace(self.grace.to_std() + KILL_MARGIN)
            .outlast_outages(self.outlast_outages)
            .version(concat!("agent ", env!("CARGO_PKG_VERSION")));
        if let Some(check) = runner::load_check(self.max_cpu, self.max_memory) {
            builder = builder.admission(LOAD_CHECK_INTERVAL, move |running| check(running));
        }
        self.labels.iter().fold(builder, |builder, (key, value)| builder.label(key, value))
    }
}
