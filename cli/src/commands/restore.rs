//! The `restore` command: makes the data directory of one node of a new cluster.

mod barrier;
pub mod pod;

use std::path::PathBuf;

use campanile_backup::Restored;
use campanile_model::{CatchUpPolicy, Millis, NodeId, Timestamp};
use campanile_raft::restore::Options;
use clap::Args;

use super::backup::show_bytes;
use super::failure::Failure;
use super::output::{Output, key_values, table};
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
    /// Has no effect: a restored cluster always starts nothing until `campanile cluster resume`
    #[arg(long)]
    hold: bool,
    /// What happens to the occurrences between the source and the start of firing [default: what each task's catch_up
    /// says]
    #[arg(long, value_name = "POLICY", value_parser = words::<CatchUpPolicy>(&["skip", "fire_once", "fire_all"]))]
    catch_up: Option<CatchUpPolicy>,
    /// Set the cluster's time back to this one, after the clocks were ahead: the present, such as
    /// 2026-10-01T09:30:00Z, and the same for all nodes
    #[arg(long, value_name = "TIME")]
    time: Option<Timestamp>,
    /// Salvage what verifies in a damaged data directory, and list the loss
    #[arg(long)]
    force: bool,
    /// Print the result, and leave --data as it was
    #[arg(long)]
    dry_run: bool,
}

impl Restore {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let Self { source, data, node, cluster, hold: _, catch_up, time, force, dry_run } = self;
        time.map(check_time).transpose()?;
        let next = campanile_server::next_occurrences();
        let node = NodeId(node);
        let options = Options { members: cluster.0, catch_up, time: time.map(|time| (time, &next as _)), force };
        if !options.members.contains_key(&node) {
            return Err(Failure::usage(format!("--cluster does not list node {node}")));
        }
        let restored = campanile_backup::restore(&source, &data, node, &options, dry_run, &mut show_bytes());
        let restored = restored.map_err(Failure::failed)?;
        restored.warnings.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
        output.print(&restored, |restored| {
            key_values(vec![
                (if dry_run { "would restore" } else { "restored" }, format!("node {node} in {}", data.display())),
                ("source", format!("{}, at log index {}", restored.source, restored.source_index)),
                ("tasks", restored.tasks.to_string()),
                ("cluster", restored.cluster_id.clone()),
                ("fingerprint", restored.fingerprint.clone()),
                ("then", "start the nodes; they start no work until `campanile cluster resume`".to_owned()),
            ]) + &describe(restored)
        })?;
        output.flush()?;
        if !dry_run {
            output.note(
                "a node of the old cluster stops for good if it finds this one at a member's address; for a trial, use \
                 other addresses",
            );
        }
        if options.members.len() > 1 && !dry_run {
            output.note(
                "restore the other nodes from the same source with the same options; each must print this fingerprint",
            );
        }
        Ok(())
    }
}

/// Refuses a corrected time that is not about the present. The nodes' clocks differ, and they are restored in turn.
fn check_time(time: Timestamp) -> Result<(), Failure> {
    let now = campanile_seam::Clock::system().now();
    if time.since(now) > Millis::from_mins(1) || now.since(time) > Millis::from_days(1) {
        return Err(Failure::usage(format!(
            "--time must be in the last 24 hours, and this machine's clock says {now}"
        )));
    }
    Ok(())
}

/// Returns a line with the items, or nothing if there are none.
fn list(title: &str, items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { String::new() } else { format!("{title}: {}\n", items.join(" ")) }
}

fn describe(restored: &Restored) -> String {
    let mut text = String::new();
    if let Some(clock) = &restored.clock {
        text += &format!("\nOccurrences and jobs that wait for their time again: {}\n", clock.reopened);
        text += "Idempotency keys and event ids may have expired early: a request that is sent again may run again.\n";
        text += &list("Jobs accepted by the wrong clock that keep their times; check them", &clock.unchanged_jobs);
        text += &format!("Runs that fired early, and do not fire again: {}\n", clock.fired_early.len());
        if !clock.fired_early.is_empty() {
            let rows = clock.fired_early.iter().map(|early| {
                vec![
                    early.namespace.clone(),
                    early.task.clone(),
                    early.run.to_string(),
                    early.state.as_str().to_owned(),
                    early.due_at.to_string(),
                ]
            });
            text += &table(&["NAMESPACE", "TASK", "RUN", "STATE", "DUE"], rows);
        }
        if !clock.skipped.is_empty() {
            text += "Occurrences that will be skipped, because they may have fired and their runs were removed:\n";
            let rows = clock.skipped.iter().map(|span| {
                vec![span.namespace.clone(), span.task.clone(), span.first.to_string(), span.last.to_string()]
            });
            text += &table(&["NAMESPACE", "TASK", "FROM", "TO"], rows);
        }
    }
    if let Some(lost) = &restored.lost {
        text += "\n";
        text.extend(lost.tables.iter().map(|table| format!("Some {table} may be lost.\n")));
        text += &list("One-time tasks and parts that lost their definitions, and are deleted", &lost.tasks);
        text += &list("Finished runs that are lost", &lost.finished_runs);
        text += &list("Runs that lost their payloads, and are cancelled unless they had ended", &lost.payloads);
    }
    text
}
