//! The `validate` command: checks files without a cluster.

use std::collections::BTreeSet;

use campanile_model::Need;
use clap::Args;
use serde::Serialize;

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::words::plural;
use super::super::worker::programs::is_program_file;
use super::super::worker::programs::resolve::Programs;
use super::sources::Sources;
use campanile_definitions::files::File;
use campanile_definitions::{Defined, Definitions, Faults, Kind, now};

#[derive(Debug, Args)]
pub struct Validate {
    #[command(flatten)]
    sources: Sources,

    /// Treat warnings as faults
    #[arg(long)]
    strict: bool,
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
    /// Absent unless a program file was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    programs: Option<usize>,
    warnings: Vec<String>,
    /// The secrets, plug-ins and commands that only a cluster can check.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    needs: BTreeSet<String>,
}

impl Validate {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let (program_files, files): (Vec<File>, Vec<File>) = self.sources.read().into_iter().partition(is_program_file);
        let has_only_programs = files.is_empty() && !program_files.is_empty();
        let mut definitions = if has_only_programs { Definitions::default() } else { Definitions::parse(&files) };
        let mut warnings = definitions.check(now());
        warnings.extend(definitions.calendar_warnings(now()));
        warnings.extend(definitions.task_warnings());
        let Definitions { tasks, queues, calendars, resources, mut faults, mut notes, .. } = definitions;
        let mut programs: Option<usize> = None;
        for file in &program_files {
            *programs.get_or_insert(0) += check_programs(file, &mut faults, &mut warnings);
            if !has_only_programs {
                notes.push(format!("{} is a program file, which `apply` does not take", file.path.display()));
            }
        }
        let mut needs = BTreeSet::new();
        for Defined { value, .. } in tasks.values() {
            needs.extend(value.spec.references().iter().filter_map(|reference| match reference.need {
                Need::Secret(name) => Some(format!("secret {name:?}")),
                Need::Plugin(plugin) => Some(format!("plug-in {:?}", plugin.name)),
                Need::Command(_) => Some("a node that allows the commands".to_owned()),
                _ => None,
            }));
        }
        warnings.iter().filter(|_| self.strict).for_each(|warning| faults.push(warning));
        if !faults.is_empty() {
            return Err(Failure::of_faults(faults, ""));
        }
        output.notes(&notes);
        warnings.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
        if !needs.is_empty() {
            let needs: Vec<&str> = needs.iter().map(String::as_str).collect();
            output.note(&format!("the cluster must have, as `campanile diff` checks: {}", needs.join(", ")));
        }
        let [brokers, sources, hooks, alerts] = [Kind::Broker, Kind::Source, Kind::Hook, Kind::Alert]
            .map(|wanted| resources.keys().filter(|(kind, _)| *kind == wanted).count());
        let tasks = tasks.len();
        let queues = queues.len();
        let calendars = calendars.len();
        let summary = Summary { tasks, queues, calendars, brokers, sources, hooks, alerts, programs, warnings, needs };
        output.print(&summary, |_| {
            let others = [(brokers, "broker"), (sources, "source"), (hooks, "hook"), (alerts, "alert rule")]
                .into_iter()
                .filter(|(count, _)| *count > 0);
            let counts = [(tasks, "task"), (queues, "queue"), (calendars, "calendar")].into_iter().chain(others);
            let counts = counts.filter(|_| !has_only_programs).chain(programs.map(|count| (count, "program")));
            format!("valid: {}", counts.map(|(count, noun)| plural(count as u64, noun)).collect::<Vec<_>>().join(", "))
        })
    }
}

/// Checks an agent's program file against this machine, and returns the number of its programs.
fn check_programs(file: &File, faults: &mut Faults, warnings: &mut Vec<String>) -> usize {
    let loaded = Programs::default().with_file(file).inspect_err(|failure| faults.push(failure.detail()));
    let (programs, problems) = loaded.unwrap_or_default();
    for problem in problems {
        if problem.is_fault {
            faults.push(&problem.message);
        } else {
            warnings.push(problem.message);
        }
    }
    programs.names().len()
}
