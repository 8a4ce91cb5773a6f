//! The machine of the workflow workload, with the sockets of its webhook.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use campanile_seam::{self as seam};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use madsim::runtime::Handle;
use tokio::task::JoinHandle;

use super::api_addresses;
use crate::scenario::Scenario;
use crate::workload::generate;
use crate::workload::recorder::Recorder;
use crate::workload::workflows::{self, Targets};

const IP: &str = "10.0.9.2";
const WEBHOOK_ADDRESS: &str = "10.0.9.2:9000";

pub struct WorkflowMachine {
    stop: Arc<AtomicBool>,
    pub task: JoinHandle<()>,
}

impl WorkflowMachine {
    /// Starts the workload, if the scenario has workflows or the seed generates some.
    pub fn start(scenario: &Scenario, seed: u64, recorder: &Recorder) -> Option<Self> {
        let scripts = scenario.workload.workflows.clone();
        let rng = generate::workflow_rng(scenario, seed);
        if scripts.is_empty() && rng.is_none() {
            return None;
        }
        let ip = IP.parse().expect("a valid IP address");
        let machine = Handle::current().create_node().name("workflows").ip(ip).build();
        let targets = Targets::new(WEBHOOK_ADDRESS, recorder.clone());
        let stop = Arc::<AtomicBool>::default();
        machine.spawn(serve(targets.clone()));
        let nodes = api_addresses(scenario.nodes).collect();
        Some(Self {
            task: machine.spawn(workflows::run(nodes, scripts, scenario.workload.deep, rng, targets, stop.clone())),
            stop,
        })
    }

    /// Stops generating workflows. Those that have begun go on to their end.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Accepts and serves connections forever.
async fn serve(targets: Targets) {
    let listener = seam::Listener::bind(WEBHOOK_ADDRESS).await.expect("the webhook's address is free");
    loop {
        let Ok((stream, _)) = listener.accept().await else { continue };
        let targets = targets.clone();
        seam::spawn(async move {
            let service = service_fn(move |request| {
                let targets = targets.clone();
                async move { targets.respond(request).await }
            });
            // The sender has to handle a broken connection.
            let _ = auto::Builder::new(seam::Executor).serve_connection(TokioIo::new(stream), service).await;
        });
    }
}
