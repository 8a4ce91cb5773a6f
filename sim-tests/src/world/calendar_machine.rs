//! The machine of the calendar workload.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use madsim::runtime::Handle;
use tokio::task::JoinHandle;

use super::api_addresses;
use crate::scenario::Scenario;
use crate::workload::recorder::Recorder;
use crate::workload::{calendars, generate};

const IP: &str = "10.0.8.5";

pub struct CalendarMachine {
    stop: Arc<AtomicBool>,
    pub task: JoinHandle<()>,
}

impl CalendarMachine {
    /// Starts the workload, if the seed has it.
    pub fn start(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let rng = generate::calendar_rng(scenario, seed)?;
        let ip = IP.parse().expect("a valid IP address");
        let machine = Handle::current().create_node().name("calendars").ip(ip).build();
        let (nodes, stop) = (api_addresses(scenario.nodes).collect(), Arc::<AtomicBool>::default());
        let task = machine.spawn(calendars::run(nodes, scenario.start, rng, recorder.clone(), stop.clone()));
        Some(Self { stop, task })
    }

    /// Stops the workload's changes. Its backfills go on to their end.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
