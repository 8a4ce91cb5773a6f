//! The environment of one run with real processes: a temporary directory, plus a network namespace and a disk for each
//! node if the scenario needs them and the machine allows them. Dropping the sandbox removes everything.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use campanile_bench::cluster::ClusterOptions;
use campanile_model::{NodeId, Token};
use tempfile::TempDir;

use super::capabilities;
use super::disks::Disks;
use super::network::Network;
use crate::history::{Event, WorkEvent};
use crate::scenario::Scenario;
use crate::workload::recorder::Recorder;
use crate::workload::workers::COLLISIONS_FILE;

/// The most frequent snapshots that a node accepts, so that even a short run takes snapshots and restarts from them.
const SNAPSHOT_ARGS: [&str; 4] = ["--snapshot-log-bytes", "1MiB", "--snapshot-interval", "10s"];

/// Subdirectories next to the nodes' data directories.
const LOCK_DIR: &str = "locks";
const WORKER_LOG_DIR: &str = "workers";

/// A resource of the sandbox, or the reason why it is unavailable.
type Resource<T> = Result<T, String>;

pub struct Sandbox {
    // Field order matters: the disks must be unmounted before the directory is removed.
    network: Resource<Network>,
    disks: Resource<Disks>,
    directory: TempDir,
}

impl Sandbox {
    pub fn prepare(scenario: &Scenario) -> Result<Self> {
        let directory =
            tempfile::Builder::new().prefix("campanile-real-").tempdir().context("creating a temporary directory")?;
        let kinds = capabilities::fault_kinds(scenario);
        let needs = |group: &[&str]| kinds.iter().any(|kind| group.contains(&kind.as_str()));
        let unused = || "no fault of the scenario needs it".to_owned();
        for folder in [LOCK_DIR, WORKER_LOG_DIR] {
            fs::create_dir(directory.path().join(folder)).with_context(|| format!("creating {folder}"))?;
        }
        let network = if needs(&capabilities::NEED_NETWORK) { Network::build(scenario.nodes) } else { Err(unused()) };
        let data_dirs: Vec<PathBuf> =
            (1..=u64::from(scenario.nodes)).map(|id| directory.path().join(format!("node-{id}"))).collect();
        let disks = if needs(&capabilities::NEED_DISKS) { Disks::mount(&data_dirs) } else { Err(unused()) };
        Ok(Self { network, disks, directory })
    }

    pub fn network(&self) -> Result<&Network, &str> {
        self.network.as_ref().map_err(String::as_str)
    }

    pub fn disks(&self) -> Result<&Disks, &str> {
        self.disks.as_ref().map_err(String::as_str)
    }

    pub fn has_network(&self) -> bool {
        self.network.is_ok()
    }

    /// Returns the directory in which commands lock a file for their run.
    pub fn lock_dir(&self) -> PathBuf {
        self.directory.path().join(LOCK_DIR)
    }

    /// Returns the directory for the logs of the worker processes.
    pub fn worker_log_dir(&self) -> PathBuf {
        self.directory.path().join(WORKER_LOG_DIR)
    }

    /// Records the runs for which a command started, and those for which two commands ran at the same time.
    pub fn record_commands(&self, recorder: &Recorder) -> Result<()> {
        let collisions = match fs::read_to_string(self.lock_dir().join(COLLISIONS_FILE)) {
            // No command reported a collision.
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            result => result.context("reading the collisions that commands reported")?,
        };
        for run in collisions.lines() {
            recorder.record(Event::Work(WorkEvent::Collided { run: run.parse()? }));
        }
        for lock in fs::read_dir(self.lock_dir()).context("reading the lock files of commands")? {
            let lock = lock?;
            // A command that could not lock its file leaves it empty.
            let has_run = lock.metadata().is_ok_and(|file| file.len() > 0);
            if let Some(run) = lock.file_name().to_str().and_then(|name| name.parse().ok()).filter(|_| has_run) {
                recorder.record(Event::Work(WorkEvent::NodeExecuted { run, token: Token::default(), ended: None }));
            }
        }
        Ok(())
    }

    /// Returns the host's address as the nodes see it.
    pub fn host(&self) -> IpAddr {
        self.network.as_ref().map_or(Ipv4Addr::LOCALHOST.into(), Network::host)
    }

    pub fn options(&self, binary: &Path, scenario: &Scenario) -> ClusterOptions {
        let nodes = scenario.nodes;
        let ids = (1..=u64::from(nodes)).map(NodeId);
        let places =
            self.network.as_ref().map_or_else(|_| Vec::new(), |network| ids.map(|id| network.placement(id)).collect());
        let mut serve_args: Vec<String> = SNAPSHOT_ARGS.map(str::to_owned).to_vec();
        serve_args.push("--exec-shell=true".to_owned());
        serve_args.extend(scenario.settings.flags());
        if self.disks.is_ok() {
            serve_args.extend(Disks::serve_args());
        }
        let data = Some(self.directory.path().to_owned());
        ClusterOptions { nodes: u64::from(nodes), data, networks: places, serve_args, ..ClusterOptions::new(binary) }
    }
}
