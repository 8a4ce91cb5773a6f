//! The `data` commands: check and repair the data directory of a node that is not running.

use std::path::PathBuf;

use campanile_backup::Verdict;
use clap::Subcommand;
use serde_json::json;

use super::failure::Failure;
use super::output::Output;

#[derive(Debug, Subcommand)]
pub enum DataCommand {
    /// Read every row of the log and the state, change nothing, and name a damaged file
    Check {
        /// Data directory of the node
        #[arg(value_name = "DIR")]
        data: PathBuf,
    },
    /// Have the node replace its damaged state with another node's when it starts; it keeps its id, vote and log
    Repair {
        /// Data directory of the node
        #[arg(value_name = "DIR")]
        data: PathBuf,
    },
}

impl DataCommand {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let (Self::Check { data } | Self::Repair { data }) = &self;
        let scratch = tempfile::tempdir();
        let scratch =
            scratch.map_err(|error| Failure::failed(format!("cannot create a temporary directory: {error}")))?;
        let (result, text) = match (campanile_backup::check(data, scratch.path()).map_err(Failure::failed)?, &self) {
            (Verdict::Sound, _) => ("sound", "every row of the log and the state matches its checksum"),
            (Verdict::Repairable(damage), Self::Check { .. }) => return Err(Failure::failed(damage)),
            (Verdict::Repairable(_), Self::Repair { .. }) => {
                campanile_backup::request_repair(data).map_err(Failure::failed)?;
                ("repair_requested", "the log is sound; start the node, and it will copy the state from another member")
            }
        };
        output.print(&json!({ "result": result }), |_| format!("{text}\n"))
    }
}
