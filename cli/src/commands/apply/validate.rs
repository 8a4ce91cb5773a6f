//! The `validate` command: checks files without a cluster.

use clap::Args;
use serde::Serialize;

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::words::plural;
use super::sources::Sources;
use campanile_definitions::{Definitions, Kind, now};

#[derive(Debug, Args)]
pub struct Validate {
    #[command(flatten)]
    sources: Sources,
}

#[derive(Serialize)]
struct Summary {
    tasks: usize,
    queues: usize,
    calendars: usize,
    brokers: usize,
    sources: usize,
    hooks: usize,
    alerts: usize,
    warnings: Vec<String>,
}

impl Validate {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let mut definitions = Definitions::parse(&self.sources.read());
        let warnings = definitions.check(now());
        let Definitions { tasks, queues, calendars, resources, faults, .. } = definitions;
        if !faults.is_empty() {
            return Err(Failure::of_faults(faults, ""));
        }
        warnings.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
        let [brokers, sources, hooks, alerts] = [Kind::Broker, Kind::Source, Kind::Hook, Kind::Alert]
            .map(|wanted| resources.keys().filter(|(kind, _)| *kind == wanted).count());
        let (tasks, queues, calendars) = (tasks.len(), queues.len(), calendars.len());
        output.print(&Summary { tasks, queues, calendars, brokers, sources, hooks, alerts, warnings }, |_| {
            let others = [(brokers, "broker"), (sources, "source"), (hooks, "hook"), (alerts, "alert rule")]
                .into_iter()
                .filter(|(count, _)| *count > 0);
            let counts = [(tasks, "task"), (queues, "queue"), (calendars, "calendar")].into_iter().chain(others);
            format!("valid: {}", counts.map(|(count, noun)| plural(count as u64, noun)).collect::<Vec<_>>().join(", "))
        })
    }
}
