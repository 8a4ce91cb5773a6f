//! Starts, kills, pauses and stops the node processes, and records each step in the history. Repeating an operation, or
//! signalling a node that is not running, does nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use campanile_bench::cluster::{ProcessCluster, describe_exit};
use campanile_client::Client;
use campanile_model::NodeId;

use super::source_node::SourceNodes;
use crate::history::{Event, NodeEvent};
use crate::workload::recorder::Recorder;

/// Text that identifies a panic message in a node's log.
const PANICKED: &str = "' panicked at ";

/// The most that a node may log per second, averaged over a run, whatever the faults.
const LOG_BYTES_PER_SECOND: u64 = 256 << 10;

pub struct Machines {
    cluster: ProcessCluster,
    recorder: Recorder,
    source_nodes: SourceNodes,
    /// Nodes that were sent SIGTERM and have not exited yet.
    stopping: BTreeSet<NodeId>,
    /// Whether the next kill or pause also hits the node's command runner process. It alternates.
    with_runner: bool,
}

impl Machines {
    /// Wraps a cluster that has just been started.
    pub fn new(cluster: ProcessCluster, recorder: Recorder, source_nodes: SourceNodes) -> Self {
        let machines = Self { cluster, recorder, source_nodes, stopping: BTreeSet::new(), with_runner: true };
        for node in machines.cluster.ids() {
            machines.on_started(node);
        }
        machines
    }

    fn on_started(&self, node: NodeId) {
        if let Some(pid) = self.cluster.node(node).pid() {
            self.source_nodes.set(node, pid);
        }
        self.record(node, NodeEvent::Started);
    }

    fn record(&self, node: NodeId, event: NodeEvent) {
        self.recorder.record(Event::Node { node, what: event });
    }

    /// Returns the API address of each node.
    pub fn apis(&self) -> BTreeMap<NodeId, String> {
        self.all().into_iter().map(|node| (node, self.cluster.node(node).api.clone())).collect()
    }

    /// Returns one client for each node.
    pub fn clients(&self) -> BTreeMap<NodeId, Client> {
        self.all().into_iter().map(|node| (node, self.cluster.node(node).client.clone())).collect()
    }

    pub fn all(&self) -> Vec<NodeId> {
        self.cluster.ids()
    }

    pub fn is_running(&self, node: NodeId) -> bool {
        self.cluster.node(node).pid().is_some()
    }

    pub fn running(&self) -> Vec<NodeId> {
        self.all().into_iter().filter(|node| self.is_running(*node)).collect()
    }

    /// Returns whether the node was asked to stop and is still running.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        self.stopping.contains(&node)
    }

    pub fn start(&mut self, node: NodeId) -> Result<()> {
        if !self.is_running(node) {
            self.cluster.spawn(node)?;
            self.on_started(node);
        }
        Ok(())
    }

    pub fn kill(&mut self, node: NodeId) -> Result<()> {
        if self.is_running(node) {
            if self.with_runner {
                self.cluster.kill9_with_runner(node)?;
            } else {
                self.cluster.kill9(node)?;
            }
            self.with_runner = !self.with_runner;
            self.stopping.remove(&node);
            self.record(node, NodeEvent::Killed);
        }
        Ok(())
    }

    pub fn pause(&mut self, node: NodeId) -> Result<()> {
        if self.is_running(node) && !self.cluster.node(node).is_paused() {
            if self.with_runner {
                self.cluster.pause_with_runner(node)?;
            } else {
                self.cluster.pause(node)?;
            }
            self.with_runner = !self.with_runner;
            self.record(node, NodeEvent::Paused);
        }
        Ok(())
    }

    pub fn resume(&mut self, node: NodeId) -> Result<()> {
        if self.is_running(node) && self.cluster.node(node).is_paused() {
            // Record first, so that the node's next events come after this one.
            self.record(node, NodeEvent::Resumed);
            self.cluster.cont(node)?;
        }
        Ok(())
    }

    /// Asks the node to shut down gracefully. It exits after draining.
    pub fn terminate(&mut self, node: NodeId) -> Result<()> {
        if self.is_running(node) && self.stopping.insert(node) {
            self.cluster.terminate(node)?;
        }
        Ok(())
    }

    /// Records and returns the nodes that have exited on their own since the last call.
    pub fn reap(&mut self) -> Result<Vec<NodeId>> {
        let ended = self.cluster.exited()?;
        for (node, status) in &ended {
            let mut reason = describe_exit(*status);
            if !self.stopping.remove(node) {
                let log = self.cluster.node(*node).log_tail();
                reason = format!("{reason}: {}", log.lines().last().unwrap_or_default());
            }
            if status.code().is_none() {
                self.record(*node, NodeEvent::Crashed { how: reason.clone() });
            }
            self.record(*node, NodeEvent::Stopped { reason });
        }
        Ok(ended.into_iter().map(|(node, _)| node).collect())
    }

    /// Records the panics found in the nodes' logs. Call it only once.
    pub fn record_panics(&self) -> Result<()> {
        for node in self.all() {
            let log = &self.cluster.node(node).log;
            let log = fs::read(log).with_context(|| format!("reading {}", log.display()))?;
            for line in String::from_utf8_lossy(&log).lines().filter(|line| line.contains(PANICKED)) {
                self.record(node, NodeEvent::Crashed { how: line.to_owned() });
            }
        }
        Ok(())
    }

    /// Records the size of each node's log and its limit for a run of `seconds`. An oversized log reveals a busy loop.
    pub fn record_logs(&self, seconds: u64) -> Result<()> {
        for node in self.all() {
            let log = &self.cluster.node(node).log;
            let size = fs::metadata(log).with_context(|| format!("reading {}", log.display()))?.len();
            let limit = LOG_BYTES_PER_SECOND * seconds.max(1);
            self.recorder.record(Event::Bound { node, name: "the log in bytes".into(), most: size, limit });
        }
        Ok(())
    }

    /// Copies the nodes' logs into a directory.
    pub fn copy_logs(&self, directory: &Path) -> Result<()> {
        fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
        for node in self.all() {
            let log = &self.cluster.node(node).log;
            let destination = directory.join(format!("node-{node}.log"));
            fs::copy(log, &destination)
                .with_context(|| format!("copying {} to {}", log.display(), destination.display()))?;
        }
        Ok(())
    }
}
