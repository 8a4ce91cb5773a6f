//! The `restore-pod` command: the Helm chart's init container, which runs before every start of a pod's node.
//!
//! It must never give a node restored data once the new cluster has run: that node may have lost its volume, and with
//! it votes that the others rely on. So it restores into a staging folder, and moves the data into place only after all
//! members have agreed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use campanile_model::{CatchUpPolicy, NodeId};
use campanile_store::engine::{Disk, FsDisk};
use clap::Args;

use super::Restore;
use super::barrier::{self, Members, Phase};
use crate::commands::dev::block_on;
use crate::commands::failure::{Exit, Failure};
use crate::commands::output::{Output, json_name};
use crate::commands::serve::{exit_immediately, read_settings};
use crate::commands::signals::stop_signal;
use crate::commands::words::words;
use crate::config::{Cluster, ServeConfig, Settings};

const STAGING: &str = "staged-restore";
/// The file that names the source of the node's data.
const MARKER: &str = "restored-from";
/// The file of the staging folder that says how it was restored. It is written last.
const ARGUMENTS: &str = "arguments";
/// The file of the staging folder that records [`Phase::Ready`].
const READY: &str = "ready";
const IDENTITY: &str = "node.json";

#[derive(Debug, Args)]
pub struct RestorePod {
    /// The node's configuration file
    config: PathBuf,
    /// As for `campanile restore`
    source: String,
    /// As for `campanile restore`
    #[arg(long = "hold")]
    _hold: bool,
    /// As for `campanile restore`
    #[arg(long, value_name = "POLICY", value_parser = words::<CatchUpPolicy>(&["skip", "fire_once", "fire_all"]))]
    catch_up: Option<CatchUpPolicy>,

    // The node's CAMPANILE_* variables must apply here too.
    #[command(flatten)]
    settings: Settings,
}

impl RestorePod {
    pub fn run(&self, output: &mut Output) -> Result<(), Failure> {
        let settings = read_settings(&self.settings, Some(self.config.as_path()))?;
        let config = settings.resolve().map_err(|error| Failure::config(error.to_string()))?;
        // The runtime's threads only wait for a signal: a container's first process gets none that it does not handle.
        block_on(async {
            tokio::spawn(exit_after(stop_signal()?));
            self.prepare(&config, output)
        })
    }

    fn prepare(&self, config: &ServeConfig, output: &mut Output) -> Result<(), Failure> {
        let ServeConfig { node, data, .. } = config;
        let source = &self.source;
        let staging = data.join(STAGING);
        if config.join {
            // The marker lets the pod start again after `join` is taken out of its settings.
            if !data.join(MARKER).exists() {
                fs::DirBuilder::new().recursive(true).mode(0o750).create(data).map_err(|error| at(data, &error))?;
                write_line(data, MARKER, source)?;
            }
            output.note(&format!("node {node} joins a cluster, so nothing is restored"));
        } else if data.join(IDENTITY).exists() {
            if !has_line(data, MARKER, source) {
                return Err(Failure::failed(format!(
                    "{} has a node's data that was not restored from {source}. To keep it, remove restore.source. To \
                     replace it, uninstall the release and delete all its volume claims first",
                    data.display()
                )));
            }
            output.note(&format!("node {node} was restored before, so nothing is restored"));
        } else {
            let was_moving = data.join("state").exists() && staging.join(READY).exists();
            if !was_moving {
                let mut others = config.cluster.clone();
                others.remove(node);
                self.stage(config, &others, output)?;
                agree(config, &others, output)?;
            }
            move_into_place(&staging, data).map_err(|error| at(data, &error))?;
            output.note(&format!("node {node} is restored from {source}"));
        }
        Ok(())
    }

    /// Restores into the staging folder, unless an earlier start has done so with the same settings.
    fn stage(&self, config: &ServeConfig, others: &Members, output: &mut Output) -> Result<(), Failure> {
        let staging = config.data.join(STAGING);
        let members: Vec<_> = config.cluster.iter().map(|(node, address)| format!("{node}={address}")).collect();
        let arguments = format!(
            "--data={} --node={} --cluster={}{} -- {}",
            staging.display(),
            config.node,
            members.join(","),
            self.catch_up.map(|policy| format!(" --catch-up={}", json_name(policy))).unwrap_or_default(),
            self.source
        );
        if has_line(&staging, ARGUMENTS, &arguments) {
            return Ok(());
        }
        if let Some(running) = barrier::find_running(others) {
            return Err(cluster_runs(config, running));
        }
        if staging.exists() {
            // A folder that is half removed must not look complete.
            write_line(&staging, ARGUMENTS, "")?;
            fs::remove_dir_all(&staging).map_err(|error| at(&staging, &error))?;
        }
        let restore = Restore {
            source: self.source.clone(),
            data: staging.clone(),
            node: config.node.0,
            cluster: Cluster(config.cluster.clone()),
            hold: true,
            catch_up: self.catch_up,
            time: None,
            force: false,
            dry_run: false,
        };
        restore.run(output).map_err(|failure| failure.at("the restore failed, so the node does not start"))?;
        write_line(&staging, MARKER, &self.source)?;
        write_line(&staging, ARGUMENTS, &arguments)
    }
}

async fn exit_after(signal: impl Future<Output = ()>) {
    signal.await;
    exit_immediately(Exit::Failed)
}

/// Waits until the staged data may be used.
fn agree(config: &ServeConfig, others: &Members, output: &mut Output) -> Result<(), Failure> {
    let staging = config.data.join(STAGING);
    let identity = fs::read(staging.join(IDENTITY)).map_err(|error| at(&staging, &error))?;
    let identity: serde_json::Value = serde_json::from_slice(&identity).unwrap_or_default();
    let Some(cluster_id) = identity["cluster"].as_str() else {
        return Err(Failure::failed(format!("{} has no cluster id", staging.display())));
    };
    let was_ready = staging.join(READY).exists();
    let is_ready = Arc::new(AtomicBool::new(was_ready));
    barrier::listen(&config.peer, config.node, cluster_id.to_owned(), is_ready.clone())
        .map_err(|error| Failure::failed(format!("cannot listen on {}: {error}", config.peer)))?;
    if !was_ready {
        if let Some(running) = barrier::wait_for(others, cluster_id, Phase::Staged, output) {
            return Err(cluster_runs(config, running));
        }
        write_line(&staging, READY, "")?;
        is_ready.store(true, Ordering::SeqCst);
    }
    // A member that runs now has seen all members ready.
    barrier::wait_for(others, cluster_id, Phase::Ready, output);
    Ok(())
}

fn cluster_runs(config: &ServeConfig, running: NodeId) -> Failure {
    Failure::failed(format!(
        "node {running} is running at {}, and node {} has no data. A node is never restored into a running cluster. If \
         this pod lost its volume, replace its node under an unused id, with `join: true` in `pods`. To restore the \
         whole cluster, uninstall the release, delete its volume claims, and install it without `join`",
        config.cluster[&running], config.node
    ))
}

/// Moves `state` first and the identity last: a node refuses a directory that has only the first.
fn move_into_place(staging: &Path, data: &Path) -> io::Result<()> {
    for name in ["state", "log", MARKER, IDENTITY] {
        if staging.join(name).exists() {
            fs::rename(staging.join(name), data.join(name))?;
            File::open(data)?.sync_all()?;
        }
    }
    fs::remove_dir_all(staging)
}

fn has_line(directory: &Path, name: &str, line: &str) -> bool {
    fs::read_to_string(directory.join(name)).is_ok_and(|text| text.trim_end_matches('\n') == line)
}

/// Replaces a file atomically and durably.
fn write_line(directory: &Path, name: &str, line: &str) -> Result<(), Failure> {
    let written = FsDisk::open(directory).and_then(|disk| disk.write_file(name, format!("{line}\n").as_bytes()));
    written.map_err(|error| Failure::failed(error.to_string()))
}

fn at(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("{}: {error}", path.display()))
}
