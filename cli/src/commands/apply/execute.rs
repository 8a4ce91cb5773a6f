//! Carries out a plan, and reports what was changed. Every step can be repeated, so an interrupted run can be too.

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::{BatchMode, Client, Condition, NamedTask};
use campanile_model::api::{Change, TaskWritten, Warning};
use campanile_model::{Code, TaskStatus};
use futures::{StreamExt, stream};
use serde::Serialize;

use super::super::failure::{Failure, Locate};
use super::super::output::{Output, json_name};
use super::plan::{Action, Plan, SetOptions, Step};
use super::writes;
use campanile_definitions::Faults;
use campanile_definitions::documents::Document;
use campanile_definitions::{Defined, Definitions, Kind, Resource};

const CONCURRENT_DELETES: usize = 16;

#[derive(Default, Serialize)]
pub struct Report {
    changes: Vec<Step>,
    created: usize,
    updated: usize,
    deleted: usize,
    unchanged: usize,
    warnings: Vec<String>,
}

impl Report {
    fn add(&mut self, step: Step) {
        *match step.action {
            Action::Create => &mut self.created,
            Action::Update => &mut self.updated,
            Action::Delete => &mut self.deleted,
        } += 1;
        self.changes.push(step);
    }

    fn add_task(&mut self, task: &Defined<NamedTask>, written: TaskWritten) {
        let action = match written.change {
            Change::Created => Action::Create,
            Change::Updated => Action::Update,
            _ => {
                self.unchanged += 1;
                return;
            }
        };
        self.warn(&task.document, &written.warnings);
        self.add(Step { action, kind: Kind::Task, name: written.name });
    }

    fn warn(&mut self, document: &Document, warnings: &[Warning]) {
        self.warnings.extend(warnings.iter().map(|warning| document.describe(warning)));
    }

    fn text(&self) -> String {
        let line = |Step { action, kind, name }: &Step| format!("{}d {kind} {name}\n", json_name(action));
        let Self { created, updated, deleted, unchanged, .. } = self;
        let lines: String = self.changes.iter().map(line).collect();
        format!("{lines}{created} created, {updated} updated, {deleted} deleted, {unchanged} unchanged\n")
    }
}

/// Prints the changes that were made, also if a later one fails. In a stream, JSON takes one line.
pub async fn apply(
    client: &Client,
    mut plan: Plan,
    options: &SetOptions,
    output: &mut Output,
    is_stream: bool,
) -> Result<(), Failure> {
    let warnings = std::mem::take(&mut plan.warnings);
    let mut report = Report { unchanged: plan.unchanged, warnings, ..Report::default() };
    let result = execute(client, &plan, options, &mut report).await;
    // The plan has foreseen most warnings of the writes.
    let mut seen = BTreeSet::new();
    report.warnings.retain(|warning| seen.insert(warning.clone()));
    if result.is_ok() || !report.changes.is_empty() {
        output.notes(&plan.definitions.notes);
        report.warnings.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
        if is_stream && output.is_json() { output.json_line(&report) } else { output.print(&report, Report::text) }?;
        output.flush()?;
    }
    result
}

pub async fn execute(client: &Client, plan: &Plan, options: &SetOptions, report: &mut Report) -> Result<(), Failure> {
    let Definitions { queues, calendars, tasks, .. } = &plan.definitions;
    let (deletions, writes): (Vec<&Step>, Vec<&Step>) =
        plan.steps.iter().partition(|step| step.action == Action::Delete);
    // A task is written after those that it triggers, so that no state in between has a cycle.
    let graph = plan.trigger_graph();
    let mut by_rank = BTreeMap::<usize, Vec<&Defined<NamedTask>>>::new();
    // Sources and hooks come after the tasks, so that their first events find their triggers.
    let (inputs, writes): (Vec<&Step>, Vec<&Step>) =
        writes.into_iter().partition(|step| matches!(step.kind, Kind::Source | Kind::Hook));
    for step in writes {
        let name = &step.name;
        match step.kind {
            Kind::Broker | Kind::Source | Kind::Hook | Kind::Alert => {
                write_resource(client, plan, step, report).await?
            }
            // Queues come first, because the plan cannot check the permission that they need.
            Kind::Queue => {
                let Defined { value, document } = &queues[name];
                let result = match &options.set {
                    Some(set) => client.put_queue_in_set(name, &value.settings, set).await,
                    None => client.put_queue(name, &value.settings).await,
                };
                result.map_err(|error| document.locate(error))?;
            }
            Kind::Calendar => {
                let Defined { value, document } = &calendars[name];
                let written = client.put_calendar(name, value).await.map_err(|error| document.locate(error))?;
                report.warn(document, &written.warnings);
            }
            Kind::Task => {
                by_rank.entry(graph.rank(name)).or_default().push(&tasks[name]);
                continue;
            }
        }
        report.add(step.clone());
    }
    for batch in by_rank.values().flat_map(|tasks| tasks.chunks(writes::BATCH_TASKS)) {
        write_tasks(client, plan, batch, report).await?;
    }
    for step in inputs {
        write_resource(client, plan, step, report).await?;
        report.add(step.clone());
    }
    // A calendar can be deleted only after its tasks.
    for steps in deletions.chunk_by(|left, right| left.kind == right.kind) {
        delete_all(client, plan, steps, report).await?;
    }
    Ok(())
}

async fn write_resource(client: &Client, plan: &Plan, step: &Step, report: &mut Report) -> Result<(), Failure> {
    let Defined { value, document } = &plan.definitions.resources[&(step.kind, step.name.clone())];
    let warnings = match value {
        Resource::Source(source) if document.json().fields().is_some_and(|fields| !fields.contains_key("start")) => {
            client.put_source_without_start(&step.name, source).await.map(|written| written.warnings)
        }
        _ => value.put(client, &step.name).await,
    };
    report.warn(document, &warnings.map_err(|error| document.locate(error))?);
    Ok(())
}

async fn write_tasks(
    client: &Client,
    plan: &Plan,
    tasks: &[&Defined<NamedTask>],
    report: &mut Report,
) -> Result<(), Failure> {
    let values: Vec<&NamedTask> = tasks.iter().map(|task| &task.value).collect();
    let mut faults = Faults::default();
    for (task, outcome) in tasks.iter().zip(writes::send(client, &values, BatchMode::Upsert).await?) {
        let name = task.value.name.as_deref().unwrap_or_default();
        let write = async || match plan.current.tasks.contains_key(name) {
            true => client.put_task(name, &task.value.spec, Condition::None).await.map_err(Failure::from),
            false => client.create_task(&task.value, None).await.map_err(Failure::from),
        };
        let mut result = match outcome {
            Some(result) => result.map_err(Failure::from),
            None => write().await,
        };
        // The node holds such a write for a while, so this does not spin.
        while result.as_ref().is_err_and(|failure| failure.has_code(Code::Overloaded)) {
            let is_deleting = client.get_task(name).await.is_ok_and(|task| task.state == TaskStatus::Deleted);
            result = write().await;
            if !is_deleting {
                break;
            }
        }
        match result {
            Ok(written) => report.add_task(task, written),
            Err(failure) => faults.add(&task.document, failure),
        }
    }
    if faults.is_empty() { Ok(()) } else { Err(Failure::of_faults(faults, " while writing; the apply is incomplete")) }
}

async fn delete_all(client: &Client, plan: &Plan, steps: &[&Step], report: &mut Report) -> Result<(), Failure> {
    let mut results = stream::iter(steps).map(|step| delete(client, plan, step)).buffered(CONCURRENT_DELETES);
    // Deletions that are on their way must be reported, even after one has failed.
    let mut outcome = Ok(());
    for step in steps {
        match results.next().await {
            Some(Ok(warnings)) => {
                // The plan keeps what tasks use, so only the tasks that are pruned with it can still name it.
                let watched = warnings.iter().filter(|warning| warning.code == "task_still_watched");
                report.warnings.extend(watched.map(|warning| format!("task {:?}: {}", step.name, warning.message)));
                report.add((*step).clone());
            }
            Some(Err(failure)) if failure.has_code(Code::RunLive) || failure.has_code(Code::QueueNotEmpty) => {
                report
                    .warnings
                    .push(format!("{} {:?} is not pruned yet, because it still has work", step.kind, step.name));
            }
            Some(Err(failure)) => outcome = outcome.and(Err(failure)),
            None => break,
        }
    }
    outcome
}

async fn delete(client: &Client, plan: &Plan, step: &Step) -> Result<Vec<Warning>, Failure> {
    let Step { kind, name, .. } = step;
    let mut warnings = Vec::new();
    let (result, missing) = match kind {
        Kind::Task => {
            // The name may belong to another writer's new task by now.
            let deleted = super::delete_or_pause(client, plan.current.tasks[name].id).await;
            (deleted.map(|written| warnings = written.warnings), Code::TaskNotFound)
        }
        Kind::Queue => (client.delete_queue(name).await, Code::QueueNotFound),
        Kind::Calendar => (client.delete_calendar(name).await, Code::CalendarNotFound),
        Kind::Broker => (client.delete_broker(name).await, Code::BrokerNotFound),
        Kind::Source => (client.delete_source(name).await, Code::SourceNotFound),
        Kind::Hook => (client.delete_hook(name).await, Code::HookNotFound),
        Kind::Alert => (client.delete_alert(name).await, Code::AlertNotFound),
    };
    match result {
        Err(error) if error.code() != Some(missing.as_str()) => {
            Err(Failure::from(error).at(&format!("pruning {kind} {name:?}")))
        }
        _ => Ok(warnings),
    }
}
