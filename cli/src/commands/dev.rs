//! The `dev` command: a local cluster of child processes, for development.

mod sample;

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use campanile_bench::cluster::{ClusterOptions, ProcessCluster};
use clap::Args;
use futures::FutureExt;
use serde::Serialize;

use super::failure::Failure;
use super::output::{Output, key_values};
use super::signals::stop_signal;

/// How long to wait for the nodes to stop. Longer than a node takes to drain.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Debug, Args)]
pub struct Dev {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// API port of node 1; each further node uses the next port, and peer ports are 100 higher
    #[arg(long, value_name = "PORT", default_value_t = 7701)]
    base_port: u16,
    /// Directory for data and logs, kept for the next start [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Turn on authentication and TLS, as `campanile init` sets them up
    #[arg(long)]
    secure: bool,
    /// Load sample tasks and run a worker for them, to try the console
    #[arg(long)]
    sample: bool,

    /// Flags of `serve` to pass to every node, such as --exec-allow='/bin/*'
    #[arg(last = true, value_name = "SETTING")]
    settings: Vec<String>,
}

/// The addresses and directories of the running cluster.
#[derive(Debug, Serialize)]
struct DevCluster {
    endpoints: Vec<String>,
    /// The address of the web console.
    console: String,
    directory: PathBuf,
    /// With `--secure`, the directory that holds the CA certificate and the admin token.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<PathBuf>,
}

impl Dev {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let options = ClusterOptions {
            nodes: self.nodes,
            data: self.data,
            base_port: Some(self.base_port),
            serve_args: self.settings,
            secure: self.secure,
            ..ClusterOptions::new(current_exe()?)
        };
        block_on(async {
            let mut stop = pin!(stop_signal()?);
            let cluster = tokio::select! {
                cluster = ProcessCluster::start(options) => cluster.map_err(to_failure)?,
                // Dropping the unfinished start kills its nodes and removes the temporary directory.
                () = &mut stop => return Ok(()),
            };
            let running = DevCluster {
                endpoints: cluster.urls(),
                console: format!("{}/console", cluster.urls()[0]),
                keys: cluster.keys_dir(),
                directory: cluster.directory().to_owned(),
            };
            if self.sample {
                sample::start(&cluster.client().map_err(to_failure)?).await?;
            }
            output.print(&running, describe)?;
            output.flush()?;
            output.note("press Ctrl-C to stop the nodes");
            stop.await;
            cluster.shutdown(SHUTDOWN_TIMEOUT).await.map_err(to_failure)
        })
    }
}

fn describe(running: &DevCluster) -> String {
    key_values(vec![
        ("endpoints", running.endpoints.join(" ")),
        ("console", running.console.clone()),
        ("data and logs", running.directory.display().to_string()),
        ("first run", running.keys.as_ref().map(|keys| super::init::export_command(keys)).unwrap_or_default()),
        ("try", format!("campanile --endpoint {} cluster status", running.endpoints.join(","))),
    ])
}

/// Returns the path of this executable, which the nodes run.
pub fn current_exe() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|error| Failure::unreadable("the path of this program", &error))
}

/// Runs a future that drives a local cluster, on a multi-threaded runtime.
pub fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(work.boxed_local())
}

/// Converts an error to a [`Failure`] whose message includes all its causes.
pub fn to_failure(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Failure {
    Failure::failed(campanile_model::with_causes(&*error.into()))
}
