//! The `demo` command: runs a local cluster under load and kills its leader.

use std::path::PathBuf;

use campanile_bench::demo::{self, DemoOptions};
use campanile_model::Millis;
use clap::Args;

use super::dev::{block_on, current_exe, to_failure};
use super::failure::Failure;
use campanile_definitions::documents::read_text;

/// The crontab to import unless `--crontab` is given.
const CRONTAB: &str = include_str!("../../demo.crontab");

#[derive(Debug, Args)]
pub struct Demo {
    /// Stop after this long (at least 10s) and print the result [default: run until Ctrl-C]
    #[arg(long = "for", value_name = "SPAN")]
    duration: Option<Millis>,
    /// Crontab to import instead of examples/crontab; its webhooks to 127.0.0.1:9000 go to the demo's receiver
    #[arg(long, value_name = "FILE")]
    crontab: Option<String>,
    /// Turn on authentication and TLS, as `campanile init` sets them up
    #[arg(long)]
    secure: bool,
    /// Directory for data and logs, kept afterwards [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

impl Demo {
    pub fn run(self) -> Result<(), Failure> {
        let options = DemoOptions {
            binary: current_exe()?,
            duration: self.duration.map(Millis::to_std),
            crontab: self.crontab.map_or_else(|| Ok(CRONTAB.to_owned()), |path| read_text(&path))?,
            data: self.data,
            secure: self.secure,
        };
        block_on(async {
            match demo::run(options).await.map_err(to_failure)? {
                true => Ok(()),
                false => Err(Failure::failed("the demo failed its checks")),
            }
        })
    }
}
