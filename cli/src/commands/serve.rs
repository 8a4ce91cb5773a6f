//! The `serve` command: resolves the configuration, starts logging and runs the node.

use std::path::{Path, PathBuf};

use campanile_globals::log;
use campanile_seam::Failure as NodeFailure;
use campanile_server::NodeError;
use clap::Args;
use tracing_subscriber::EnvFilter;

use super::failure::{Exit, Failure};
use super::output::Output;
use crate::config::{ConfigError, ServeConfig, Settings, refuse_removed_variables};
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
        let settings = read_settings(&self.settings, self.config.as_deref())?;
        if self.print_config {
            let text = settings.with_fallback(Settings::defaults()).to_toml();
            return output.bytes(text.map_err(|error| Failure::failed(error.to_string()))?.as_bytes());
        }
        let (config, filter) = resolve(settings.clone())?;
        let (limiter, set_filter) =
            log::start(filter, config.log_format).map_err(|error| Failure::failed(error.to_string()))?;
        let reload = || -> Result<ServeConfig, Failure> {
            let changed = read_settings(&self.settings, self.config.as_deref())?;
            let fixed = settings.needing_restart(&changed).join(", ");
            let (config, filter) = resolve(changed)?;
            if !fixed.is_empty() {
                tracing::warn!(settings = fixed, "these changed settings take effect only after a restart");
            }
            set_filter(filter);
            Ok(config)
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))?;
        runtime.spawn(limiter.report_suppressed());
        let result = runtime.block_on(process::serve(config, || reload().map_err(|failure| failure.summary())));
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

/// Returns the flags and variables, with the file's current settings where they have none.
pub fn read_settings(flags: &Settings, file: Option<&Path>) -> Result<Settings, Failure> {
    let invalid = |error: ConfigError| Failure::config(error.to_string());
    refuse_removed_variables().map_err(invalid)?;
    let file = file.map(Settings::from_file).transpose().map_err(invalid)?;
    Ok(flags.clone().with_fallback(file.unwrap_or_default()))
}

/// Exits without running destructors. They are not needed, because everything that the node acknowledged is on disk.
/// They are also unsafe: the destructors of C++ globals would run while RocksDB's threads still use them.
pub fn exit_immediately(exit: Exit) -> ! {
    // SAFETY: `_exit` accepts any status, touches no Rust memory, and does not return.
    unsafe { libc::_exit(exit as i32) }
}

fn resolve(settings: Settings) -> Result<(ServeConfig, EnvFilter), Failure> {
    let config = settings.resolve().map_err(|error| Failure::config(error.to_string()))?;
    let filter = EnvFilter::builder().parse(&config.log);
    let filter = filter.map_err(|error| Failure::config(format!("log {:?}: {error}", config.log)))?;
    Ok((config, filter))
}
