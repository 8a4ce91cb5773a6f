//! The machines of the calendar, event, job, recovery and restore workloads, and of a scenario's definitions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use campanile_model::{Level, NodeId};
use madsim::runtime::Handle;
use tokio::task::JoinHandle;

use super::cluster::Cluster;
use super::restore_site::RestoreSite;
use super::{api_addresses, receiver};
use crate::scenario::Scenario;
use crate::workload::definitions::{self, FastForward, StandIns};
use crate::workload::events::Broker;
use crate::workload::receiver::Receiver;
use crate::workload::recorder::Recorder;
use crate::workload::recovery::Kind;
use crate::workload::rules::LateCommands;
use crate::workload::{calendars, events, generate, in_process, jobs, machines, recovery, rules};

pub struct WorkloadMachine {
    pub name: &'static str,
    stop: Arc<AtomicBool>,
    pub task: JoinHandle<()>,
}

impl WorkloadMachine {
    /// Starts the calendar workload, if the seed has it.
    pub fn calendars(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let rng = generate::calendar_rng(scenario, seed)?;
        let nodes = api_addresses(scenario.nodes).collect();
        let run = |stop| calendars::run(nodes, scenario.start, rng, recorder.clone(), stop);
        Some(Self::start("calendar", "10.0.8.5", run))
    }

    /// Starts the event workload, if the seed has it.
    pub fn events(scenario: &Scenario, seed: u64, broker: Broker, recorder: &Recorder) -> Option<Self> {
        let rng = generate::event_rng(scenario, seed)?;
        let nodes = api_addresses(scenario.nodes).collect();
        Some(Self::start("event", "10.0.8.6", |stop| events::run(nodes, broker, rng, recorder.clone(), stop)))
    }

    /// Starts the job workload, if the seed has it. Its payloads fit the level at which the cluster starts.
    pub fn jobs(scenario: &Scenario, seed: u64, level: Level, recorder: &Recorder) -> Option<Self> {
        let rng = generate::job_rng(scenario, seed)?;
        let nodes = api_addresses(scenario.nodes).collect();
        let confirm = generate::workers_confirm(scenario, seed);
        let payload_bytes = scenario.world.payload_bytes.min(level.payload_bytes());
        Some(Self::start("job", "10.0.8.7", |stop| {
            jobs::run(nodes, rng, payload_bytes, confirm, recorder.clone(), stop)
        }))
    }

    /// Starts the machine workload, if the seed has it.
    pub fn machines(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let rng = generate::machine_rng(scenario, seed)?;
        let nodes = api_addresses(scenario.nodes).collect();
        Some(Self::start("machine", "10.0.8.10", |stop| machines::run(nodes, rng, recorder.clone(), stop)))
    }

    /// Starts the recovery workload, if the seed has it.
    pub fn recovery(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let rng = generate::recovery_rng(scenario, seed)?;
        let nodes = api_addresses(scenario.nodes).collect();
        Some(Self::start("recovery", "10.0.8.8", |stop| {
            recovery::run(
                Kind::Workflows,
                nodes,
                scenario.workload.deep,
                scenario.world.clone(),
                rng,
                recorder.clone(),
                stop,
            )
        }))
    }

    pub fn functions(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let rng = generate::function_rng(scenario, seed)?;
        let nodes = api_addresses(scenario.nodes).collect();
        Some(Self::start("functions", "10.0.8.20", |stop| {
            recovery::run(
                Kind::Functions,
                nodes,
                scenario.workload.deep,
                scenario.world.clone(),
                rng,
                recorder.clone(),
                stop,
            )
        }))
    }

    /// Starts the generator of `apply`, if the seed is a rule seed.
    pub fn rules(scenario: &Scenario, seed: u64, late: LateCommands, recorder: &Recorder) -> Option<Self> {
        let rng = generate::rules_rng(scenario, seed)?;
        let replica = in_process::replica()?;
        Some(Self::start("rules", "10.0.8.21", |stop| rules::run(replica, late, rng, recorder.clone(), stop)))
    }

    /// Starts the restore workload, if the seed has it. Its nodes have the settings of those of `cluster`.
    pub fn restore(scenario: &Scenario, seed: u64, cluster: &Cluster, recorder: &Recorder) -> Option<Self> {
        let rng = generate::restore_rng(scenario, seed)?;
        let site = RestoreSite::new(cluster.config(NodeId(1)));
        Some(Self::start("restore", "10.0.8.9", |_| site.run(rng, recorder.clone())))
    }

    /// Starts the workload of the scenario's definitions, if it has any.
    pub fn definitions(
        scenario: &Scenario,
        stand_ins: StandIns,
        receiver: Receiver,
        time: Option<FastForward>,
    ) -> Option<Self> {
        let nodes = api_addresses(scenario.nodes).collect();
        let jobs = scenario.workload.jobs.clone();
        let for_webhooks = stand_ins.clone();
        let respond = move |receiver, request, _| {
            let stand_ins = for_webhooks.clone();
            async move { stand_ins.respond(request, &receiver).await }
        };
        let run = |stop| async move {
            campanile_seam::spawn(receiver::serve(receiver::STAND_IN_ADDRESS, receiver, respond));
            definitions::run(nodes, jobs, stand_ins, time, stop).await;
        };
        (!scenario.workload.definitions.is_empty()).then(|| Self::start("definitions", "10.0.9.3", run))
    }

    fn start<F>(name: &'static str, ip: &str, run: impl FnOnce(Arc<AtomicBool>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let machine = Handle::current().create_node().name(name).ip(ip.parse().expect("a valid IP address")).build();
        let stop = Arc::<AtomicBool>::default();
        Self { name, task: machine.spawn(run(stop.clone())), stop }
    }

    /// Stops the workload's changes. It then waits for the work that it has started.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
