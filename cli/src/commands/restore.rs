//! The `restore` command: makes the data directory of one node of a new cluster.

use std::path::PathBuf;

use campanile_model::{CatchUpPolicy, NodeId};
use campanile_raft::restore::Options;
use clap::Args;

use super::backup::show_bytes;
use super::failure::Failure;
use super::output::{Output, key_values};
use super::words::words;
use crate::config::Cluster;

#[derive(Debug, Args)]
pub struct Restore {
    /// A backup, a directory or s3://BUCKET/PREFIX with backups (the newest is used), or the data directory of a node
    /// that is not running; it is not changed
    #[arg(value_name = "SOURCE")]
    source: String,
    /// Data directory of the new node; it must not have a node's data yet
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Id of the new node
    #[arg(long, value_name = "ID")]
    node: u64,
    /// All members of the new cluster and their peer addresses, as for `campanile serve`
    #[arg(long, value_name = "ID=HOST:PORT,...")]
    cluster: Cluster,
    /// Fire and start nothing until `campanile cluster resume`
    #[arg(long)]
    hold: bool,
    /// What happens to the occurrences between the source and the start of firing [default: what each task's catch_up
    /// says]
    #[arg(long, value_name = "POLICY", value_parser = words::<CatchUpPolicy>(&["skip", "fire_once", "fire_all"]))]
    catch_up: Option<CatchUpPolicy>,
}

impl Restore {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let Self { source, data, node, cluster, hold, catch_up } = self;
        let (node, options) = (NodeId(node), Options { members: cluster.0, hold, catch_up });
        if !options.members.contains_key(&node) {
            return Err(Failure::usage(format!("--cluster does not list node {node}")));
        }
        let restored = campanile_backup::restore(&source, &data, node, &options, &mut show_bytes());
        let restored = restored.map_err(Failure::failed)?;
        restored.warnings.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
        output.print(&restored, |restored| {
            key_values(vec![
                ("restored", format!("node {node} in {}", data.display())),
                ("source", format!("{}, at log index {}", restored.source, restored.source_index)),
                ("tasks", restored.tasks.to_string()),
                ("cluster", restored.cluster_id.clone()),
                ("fingerprint", restored.fingerprint.clone()),
            ])
        })?;
        output.flush()?;
        if options.members.len() > 1 {
            output.note(
                "restore the other nodes from the same source with the same options; each must print this fingerprint",
            );
        }
        Ok(())
    }
}
