//! The machines of the calendar, event, job and recovery workloads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use madsim::runtime::Handle;
use tokio::task::JoinHandle;

use super::api_addresses;
use crate::scenario::Scenario;
use crate::workload::events::Broker;
use crate::workload::recorder::Recorder;
use crate::workload::{calendars, events, generate, jobs, recovery};

pub struct WorkloadMachine {
    pub name: &'static str,
    stop: Arc<AtomicBool>,
    pub task: JoinHandle<()>,
}

impl WorkloadMachine {
    /// Starts the calendar workload, if the seed has it.
    pub fn calendars(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let (rng, nodes) = (generate::calendar_rng(scenario, seed)?, api_addresses(scenario.nodes).collect());
        let run = |stop| calendars::run(nodes, scenario.start, rng, recorder.clone(), stop);
        Some(Self::start("calendar", "10.0.8.5", run))
    }

    /// Starts the event workload, if the seed has it.
    pub fn events(scenario: &Scenario, seed: u64, broker: Broker, recorder: &Recorder) -> Option<Self> {
        let (rng, nodes) = (generate::event_rng(scenario, seed)?, api_addresses(scenario.nodes).collect());
        Some(Self::start("event", "10.0.8.6", |stop| events::run(nodes, broker, rng, recorder.clone(), stop)))
    }

    /// Starts the job workload, if the seed has it.
    pub fn jobs(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let (rng, nodes) = (generate::job_rng(scenario, seed)?, api_addresses(scenario.nodes).collect());
        Some(Self::start("job", "10.0.8.7", |stop| jobs::run(nodes, rng, recorder.clone(), stop)))
    }

    /// Starts the recovery workload, if the seed has it.
    pub fn recovery(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let (rng, nodes) = (generate::recovery_rng(scenario, seed)?, api_addresses(scenario.nodes).collect());
        Some(Self::start("recovery", "10.0.8.8", |stop| recovery::run(nodes, rng, recorder.clone(), stop)))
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
