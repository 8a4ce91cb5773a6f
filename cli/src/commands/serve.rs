//! The `serve` command: resolves the configuration, starts logging and runs the node.

use std::path::PathBuf;

use campanile_seam::Failure as NodeFailure;
use campanile_server::NodeError;
use clap::Args;
use tracing_subscriber::EnvFilter;

use super::failure::{Exit, Failure};
use super::output::Output;
use crate::config::{ServeConfig, Settings};
use crate::log::{self, LogLimiter};
use crate::process::{self, ServeError};

#[derive(Debug, Args)]
pub struct Serve {
    /// TOML configuration file; flags and CAMPANILE_* variables override it
    #[arg(long, env = "CAMPANILE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Print the effective settings as TOML, and exit
    #[arg(long)]
    print_config: bool,

    #[command(flatten)]
    settings: Settings,
}

impl Serve {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let file = self.config.as_deref().map(Settings::from_file).transpose();
        let settings = self.settings.with_former_variables().map_err(|error| Failure::config(error.to_string()))?;
        let settings =
            settings.with_fallback(file.map_err(|error| Failure::config(error.to_string()))?.unwrap_or_default());
        if self.print_config {
            let text = settings.with_fallback(Settings::defaults()).to_toml();
            return output.bytes(text.map_err(|error| Failure::failed(error.to_string()))?.as_bytes());
        }
        let config = settings.resolve().map_err(|error| Failure::config(error.to_string()))?;
        let limiter = start_log(&config)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))?;
        runtime.spawn(limiter.report_suppressed());
        let result = runtime.block_on(process::serve(config));
        if let Err(error) = &result {
            tracing::error!(%error, "stopped");
            eprintln!("campanile: {error}");
        }
        exit_immediately(match result {
            Ok(()) => Exit::Done,
            Err(ServeError::Node(NodeError::Failed(NodeFailure::Part { .. }))) => Exit::ComponentFailed,
            Err(_) => Exit::Failed,
        })
    }
}

/// Exits without running destructors. They are not needed, because everything that the node acknowledged is on disk.
/// They are also unsafe: the destructors of C++ globals would run while RocksDB's threads still use them.
fn exit_immediately(exit: Exit) -> ! {
    // SAFETY: `_exit` accepts any status, touches no Rust memory, and does not return.
    unsafe { libc::_exit(exit as i32) }
}

fn start_log(config: &ServeConfig) -> Result<LogLimiter, Failure> {
    let filter = EnvFilter::builder()
        .parse(&config.log)
        .map_err(|error| Failure::config(format!("log {:?}: {error}", config.log)))?;
    log::start(filter, config.log_format).map_err(|error| Failure::failed(error.to_string()))
}
