//! Injects the planned faults into real processes, and repairs them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow};
use campanile_model::{DEFAULT_NAMESPACE, NodeId};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep};

use super::machines::Machines;
use super::monitor::Monitor;
use super::sandbox::Sandbox;
use crate::history::Event;
use crate::plan::{Candidates, Fault, NodeSelector, PlannedFault, both_ways, one_way};
use crate::workload::clients;
use crate::workload::operators::Operators;
use crate::workload::receiver::Receiver;
use crate::workload::recorder::Recorder;

/// The delay before a node that exited on its own is restarted.
const RESTART_DELAY: Duration = Duration::from_millis(1500);
/// How often to check for exited processes and for convergence.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between progress lines: one second, in microseconds.
const PROGRESS_INTERVAL_US: u64 = 1_000_000;

/// A scheduled action of the nemesis. A `usize` is the fault's index in the plan.
enum Step {
    Begin(usize),
    End(usize),
    /// Applies a repeating fault again.
    Repeat(usize),
    Restart(NodeId),
    /// Reconnects a node that a `flap` or `swizzle` fault isolated.
    Rejoin(usize, NodeId),
}

/// A fault that has begun.
#[derive(Default)]
struct ActiveFault {
    nodes: Vec<NodeId>,
    links: Vec<(NodeId, NodeId)>,
    /// Nodes to restart when the fault ends.
    down: Vec<NodeId>,
}

pub struct Nemesis<'s> {
    pub machines: Machines,
    sandbox: &'s Sandbox,
    monitor: Monitor,
    receiver: Receiver,
    recorder: Recorder,
    operators: Operators,
    plan: Vec<PlannedFault>,
    rng: SmallRng,
    active: BTreeMap<usize, ActiveFault>,
    /// The cut links, each with the number of faults that cut it.
    cuts: BTreeMap<(NodeId, NodeId), u32>,
    /// Pending steps, keyed by time in microseconds and then by sequence number.
    pending: BTreeMap<(u64, u64), Step>,
    sequence: u64,
    /// Nodes that are never restarted.
    lost: Vec<NodeId>,
    /// The names of planned faults that found no node to affect.
    omitted: Vec<&'static str>,
    last_progress_us: u64,
}

impl<'s> Nemesis<'s> {
    pub fn new(
        machines: Machines,
        sandbox: &'s Sandbox,
        monitor: Monitor,
        receiver: Receiver,
        recorder: Recorder,
        plan: Vec<PlannedFault>,
        rng: SmallRng,
    ) -> Self {
        // The membership never changes here, so operators need no peer addresses.
        let operators = Operators::new(recorder.clone(), |_| String::new());
        Self {
            machines,
            sandbox,
            monitor,
            receiver,
            recorder,
            operators,
            plan,
            rng,
            active: BTreeMap::new(),
            cuts: BTreeMap::new(),
            pending: BTreeMap::new(),
            sequence: 0,
            lost: Vec::new(),
            omitted: Vec::new(),
            last_progress_us: 0,
        }
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.monitor.leader()
    }

    /// Returns the name of each planned fault that found no node to affect.
    pub fn omitted(&self) -> &[&'static str] {
        &self.omitted
    }

    fn schedule(&mut self, after: Duration, step: Step) {
        self.sequence += 1;
        self.pending.insert((self.time_after(after), self.sequence), step);
    }

    fn time_after(&self, after: Duration) -> u64 {
        self.recorder.now() + u64::try_from(after.as_micros()).unwrap_or(u64::MAX)
    }

    /// Runs the plan for `span`.
    pub async fn run(&mut self, span: Duration, progress: &dyn Fn(&str)) -> Result<()> {
        for id in 0..self.plan.len() {
            self.schedule(self.plan[id].at.to_std(), Step::Begin(id));
        }
        self.run_until(self.time_after(span), "under faults", progress).await
    }

    /// Waits for `span` without starting new faults. Restarts nodes that exit on their own.
    pub async fn wait(&mut self, span: Duration, progress: &dyn Fn(&str)) -> Result<()> {
        self.run_until(self.time_after(span), "after the faults", progress).await
    }

    /// Waits until `nodes` have the same leader, have caught up and have no live runs. Returns `false` on timeout.
    pub async fn converge(&mut self, nodes: &[NodeId], timeout: Duration, progress: &dyn Fn(&str)) -> Result<bool> {
        let started = Instant::now();
        let end = self.time_after(timeout);
        while self.recorder.now() < end {
            if self.monitor.has_converged(nodes, started) {
                self.record_digests(nodes).await?;
                return Ok(true);
            }
            self.run_until(self.time_after(POLL_INTERVAL), "waiting for convergence", progress).await?;
        }
        Ok(false)
    }

    /// Records each node's state digest. Digests at the same index must be equal, or a replica has diverged.
    async fn record_digests(&self, nodes: &[NodeId]) -> Result<()> {
        let apis = self.machines.apis();
        for &node in nodes {
            // A digest reads the whole state, which can outlast the timeout of the monitor's clients.
            let response = clients::connect(&apis[&node], DEFAULT_NAMESPACE)?.digest().await;
            self.recorder.record(match response {
                Ok(digest) => Event::Digest { node, index: digest.index, digest: digest.digest },
                Err(error) => Event::ObservationFailed { node, what: "its digest".into(), error: error.to_string() },
            });
        }
        Ok(())
    }

    async fn run_until(&mut self, end: u64, phase: &str, progress: &dyn Fn(&str)) -> Result<()> {
        loop {
            let now = self.recorder.now();
            if now >= end {
                return Ok(());
            }
            if now >= self.last_progress_us + PROGRESS_INTERVAL_US {
                self.last_progress_us = now;
                let nodes = self.machines.running().len();
                let leader = self.leader();
                let leader = leader.map_or_else(|| "no leader".into(), |leader| format!("leader is node {leader}"));
                progress(&format!(
                    "{} s {phase}: {nodes} nodes running, {leader}, {} active faults",
                    now / PROGRESS_INTERVAL_US,
                    self.active.len()
                ));
            }
            for node in self.machines.reap()? {
                self.schedule(RESTART_DELAY, Step::Restart(node));
            }
            let next = self.pending.keys().next().map_or(end, |(at, _)| (*at).min(end));
            if next > now {
                sleep(Duration::from_micros(next - now).min(POLL_INTERVAL)).await;
            } else if let Some((_, step)) = self.pending.pop_first() {
                self.step(step)?;
            }
        }
    }

    fn step(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Begin(id) => self.begin(id),
            Step::End(id) => self.end(id),
            Step::Repeat(id) => self.repeat(id),
            Step::Restart(node) => self.restart(node),
            Step::Rejoin(id, node) => self.rejoin(id, node),
        }
    }

    /// Restarts a node unless a fault keeps it down. Retries later if the node is still shutting down.
    fn restart(&mut self, node: NodeId) -> Result<()> {
        if self.lost.contains(&node) || self.active.values().any(|active| active.down.contains(&node)) {
            return Ok(());
        }
        if self.machines.is_stopping(node) {
            self.schedule(POLL_INTERVAL, Step::Restart(node));
            return Ok(());
        }
        self.machines.start(node)
    }

    fn candidates(&self) -> Candidates {
        Candidates { running: self.machines.running(), leader: self.leader() }
    }

    fn resolve(&mut self, selector: NodeSelector) -> Option<NodeId> {
        self.candidates().one(selector, &mut self.rng)
    }

    fn begin(&mut self, id: usize) -> Result<()> {
        let planned = self.plan[id].clone();
        let Some(active) = self.select_targets(&planned.fault)? else {
            self.omitted.push(planned.fault.name());
            return Ok(());
        };
        for (from, to) in active.links.clone() {
            self.cut(from, to)?;
        }
        self.recorder.record(Event::FaultBegins { id, planned: planned.clone(), nodes: active.nodes.clone() });
        // Record the fault before applying it, so that the events it causes come after it in the history.
        self.active.insert(id, active);
        self.inject(id, &planned.fault)?;
        self.receiver.begin(id, &planned.fault);
        if let Some(duration) = planned.duration {
            self.schedule(duration.to_std(), Step::End(id));
        }
        if planned.fault.every().is_some() {
            self.repeat(id)?;
        }
        Ok(())
    }

    /// Selects the nodes and links that a fault affects. Returns `None` if no running node matches.
    fn select_targets(&mut self, fault: &Fault) -> Result<Option<ActiveFault>> {
        let all = self.machines.all();
        let others = |node: NodeId| -> Vec<NodeId> { all.iter().copied().filter(|other| *other != node).collect() };
        let mut active = ActiveFault::default();
        match fault {
            Fault::Partition { side } => {
                let Some([side]) = self.candidates().lists([side], &mut self.rng) else { return Ok(None) };
                let rest: Vec<NodeId> = all.iter().copied().filter(|node| !side.contains(node)).collect();
                active.links = both_ways(&side, &rest);
                active.nodes = side;
            }
            Fault::OneWay { from, to } => {
                let Some([from, to]) = self.candidates().lists([from, to], &mut self.rng) else { return Ok(None) };
                active.links = one_way(&from, &to);
                active.nodes = from;
            }
            Fault::Isolate { node } => {
                let Some(node) = self.resolve(*node) else { return Ok(None) };
                active.nodes = vec![node];
                active.links = both_ways(&[node], &others(node));
            }
            Fault::LeaderInMinority | Fault::LeaderInMajority => {
                let Some(leader) = self.leader() else { return Ok(None) };
                let mut rest = others(leader);
                rest.shuffle(&mut self.rng);
                let quorum = all.len() / 2 + 1;
                let side_size = if *fault == Fault::LeaderInMinority { all.len() - quorum } else { quorum };
                let mut side = vec![leader];
                side.extend(rest.drain(..side_size.saturating_sub(1)));
                active.links = both_ways(&side, &rest);
                active.nodes = side;
            }
            Fault::Swizzle { .. } => {
                active.nodes = all.clone();
                active.nodes.shuffle(&mut self.rng);
            }
            Fault::Kill { node } | Fault::PowerCut { node } | Fault::Terminate { node } => {
                let Some(node) = self.resolve(*node) else { return Ok(None) };
                active.nodes = vec![node];
                active.down = vec![node];
            }
            Fault::PowerCutAll => {
                active.nodes = self.machines.running();
                active.down = active.nodes.clone();
            }
            Fault::RollingRestart { .. } => active.nodes = self.machines.running(),
            Fault::Flap { node, .. }
            | Fault::RestartStorm { node, .. }
            | Fault::Pause { node }
            | Fault::DiskFull { node } => {
                let Some(node) = self.resolve(*node) else { return Ok(None) };
                active.nodes = vec![node];
            }
            Fault::LoseNode { node } => {
                let node = match node {
                    NodeSelector::Node(node) => Some(*node).filter(|node| all.contains(node)),
                    NodeSelector::Role(_) => self.resolve(*node),
                };
                let Some(node) = node else { return Ok(None) };
                active.nodes = vec![node];
            }
            Fault::TransferLeader => {
                let leader = self.leader();
                let to = self.machines.running().into_iter().find(|node| Some(*node) != leader);
                let (Some(_), Some(to)) = (leader, to) else { return Ok(None) };
                active.nodes = vec![to];
            }
            Fault::ReceiverHangs | Fault::ReceiverAnswers { .. } | Fault::ReceiverSlow { .. } => {}
            Fault::ReceiverGone | Fault::ReceiverFlaky { .. } => {}
            other => {
                return Err(anyhow!(
                    "fault {} cannot be injected into real processes and should have been removed from the plan",
                    other.name()
                ));
            }
        }
        Ok(Some(active))
    }

    fn inject(&mut self, id: usize, fault: &Fault) -> Result<()> {
        let nodes = self.active.get(&id).map_or_else(Vec::new, |active| active.nodes.clone());
        match fault {
            Fault::Kill { .. } | Fault::PowerCut { .. } | Fault::PowerCutAll => {
                nodes.into_iter().try_for_each(|node| self.machines.kill(node))?;
            }
            Fault::Terminate { .. } => nodes.into_iter().try_for_each(|node| self.machines.terminate(node))?,
            Fault::LoseNode { .. } => {
                self.lost.extend(&nodes);
                nodes.into_iter().try_for_each(|node| self.machines.kill(node))?;
                // This fault is never repaired.
                self.active.remove(&id);
            }
            Fault::Pause { .. } => nodes.into_iter().try_for_each(|node| self.machines.pause(node))?,
            Fault::DiskFull { .. } => {
                let disks = self.sandbox.disks().map_err(|why| anyhow!("no disk to fill: {why}"))?;
                nodes.into_iter().try_for_each(|node| disks.fill(node))?;
            }
            Fault::TransferLeader => {
                // `select_targets` has just found both nodes, but the leader may have changed since.
                let leader = self.leader().and_then(|leader| self.machines.apis().remove_entry(&leader));
                if let (Some(leader), Some(to)) = (leader, nodes.first().copied()) {
                    let operators = self.operators.clone();
                    tokio::spawn(async move { operators.transfer_leader(leader, to).await });
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Applies a repeating fault to its next node.
    fn repeat(&mut self, id: usize) -> Result<()> {
        let Some(active) = self.active.get_mut(&id) else { return Ok(()) };
        let fault = &self.plan[id].fault;
        let Some(every) = fault.every().map(|every| every.to_std()) else { return Ok(()) };
        let Some(node) = active.nodes.first().copied() else { return Ok(()) };
        match fault {
            Fault::Flap { .. } | Fault::Swizzle { .. } => {
                active.nodes.rotate_left(1);
                let others: Vec<NodeId> = self.machines.all().into_iter().filter(|other| *other != node).collect();
                let links = both_ways(&[node], &others);
                active.links.extend(links.iter().copied());
                for (from, to) in links {
                    self.cut(from, to)?;
                }
                let rejoin_after = every / 2 + every.mul_f64(f64::from(self.rng.random_range(0..100_u32)) / 100.0);
                self.schedule(rejoin_after, Step::Rejoin(id, node));
            }
            _ => {
                if matches!(fault, Fault::RollingRestart { .. }) {
                    active.nodes.remove(0);
                }
                self.machines.kill(node)?;
                self.schedule(every / 2, Step::Restart(node));
            }
        }
        self.schedule(every, Step::Repeat(id));
        Ok(())
    }

    fn rejoin(&mut self, id: usize, node: NodeId) -> Result<()> {
        let Some(active) = self.active.get_mut(&id) else { return Ok(()) };
        let links = std::mem::take(&mut active.links);
        let (to_restore, keep): (Vec<_>, Vec<_>) =
            links.into_iter().partition(|(from, to)| *from == node || *to == node);
        active.links = keep;
        to_restore.into_iter().try_for_each(|(from, to)| self.restore(from, to))
    }

    fn end(&mut self, id: usize) -> Result<()> {
        let Some(active) = self.active.remove(&id) else { return Ok(()) };
        for (from, to) in active.links {
            self.restore(from, to)?;
        }
        for node in active.nodes {
            match self.plan[id].fault {
                Fault::Pause { .. } => self.machines.resume(node)?,
                Fault::DiskFull { .. } => {
                    self.sandbox.disks().map_err(|why| anyhow!("no disk to free: {why}"))?.free(node)?;
                }
                _ => {}
            }
        }
        for node in active.down {
            self.restart(node)?;
        }
        self.receiver.end(id);
        self.recorder.record(Event::FaultEnds { id });
        Ok(())
    }

    /// Ends every fault. Returns the nodes that run afterwards, which are all except the lost ones.
    pub fn end_all(&mut self) -> Result<Vec<NodeId>> {
        self.pending.clear();
        for id in self.active.keys().copied().collect::<Vec<_>>() {
            self.end(id)?;
        }
        let mut nodes = self.machines.all();
        nodes.retain(|node| !self.lost.contains(node));
        for node in &nodes {
            self.restart(*node)?;
        }
        Ok(nodes)
    }

    /// Cuts a link. Cuts are counted so that faults can overlap.
    fn cut(&mut self, from: NodeId, to: NodeId) -> Result<()> {
        let network = self.sandbox.network().map_err(|why| anyhow!("no link to cut: {why}"))?;
        let count = self.cuts.entry((from, to)).or_default();
        *count += 1;
        if *count == 1 { network.cut(from, to) } else { Ok(()) }
    }

    fn restore(&mut self, from: NodeId, to: NodeId) -> Result<()> {
        let network = self.sandbox.network().map_err(|why| anyhow!("no link to restore: {why}"))?;
        let Some(count) = self.cuts.get_mut(&(from, to)) else { return Ok(()) };
        *count -= 1;
        if *count == 0 {
            self.cuts.remove(&(from, to));
            return network.restore(from, to);
        }
        Ok(())
    }
}
