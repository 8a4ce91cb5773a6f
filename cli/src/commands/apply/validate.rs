//! The `validate` command: checks files without a cluster.

use campanile_model::{TaskName, TaskStatus, Timestamp};
use campanile_timer::{Anchors, Plan};
use clap::Args;
use serde::Serialize;

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::words::plural;
use super::checks::{TriggerGraph, check_fires, check_keys, compile_calendars};
use super::definitions::{Defined, Definitions, Kind, now};
use super::sources::Sources;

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
        let Definitions { tasks, queues, calendars, resources, mut faults, .. } =
            Definitions::parse(&self.sources.read());
        let compiled = compile_calendars(calendars.iter().map(|(name, calendar)| (name, &calendar.value)));
        let (mut warnings, anchors) = (Vec::new(), Anchors::new(now(), 0));
        for (name, Defined { value, document }) in &tasks {
            let spec = &value.spec;
            let missing: Vec<&str> =
                spec.calendars().into_iter().filter(|name| !calendars.contains_key(*name)).collect();
            for calendar in &missing {
                let position = document.position("schedules");
                warnings
                    .push(format!("{position}: calendar {calendar:?} is not in the files, so it must exist already"));
            }
            let fires = match Plan::compile(spec, anchors) {
                _ if value.state == Some(TaskStatus::Finished) => Ok(()),
                // An existing task may have had all its occurrences.
                Err(_) if Plan::compile(spec, Anchors::new(Timestamp::from_millis(0), 0)).is_ok() => {
                    let why = "has no occurrence left, so it must exist already";
                    warnings.push(format!("{}: task {name:?} {why}", document.position("schedules")));
                    Ok(())
                }
                Ok(_) if missing.is_empty() && !spec.calendars().is_empty() => check_fires(spec, anchors, &compiled),
                result => result.map(drop),
            };
            let keys = check_keys(spec, &TaskName { namespace: "default".into(), name: name.clone() });
            [fires, keys].into_iter().filter_map(Result::err).for_each(|rejection| faults.add(document, rejection));
        }
        TriggerGraph::new(tasks.iter().map(|(name, task)| (name, &task.value.spec))).check(&tasks, &mut faults);
        if !faults.is_empty() {
            return Err(faults.into_failure(""));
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
