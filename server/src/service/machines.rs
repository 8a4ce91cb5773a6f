//! Operations on machines: takes their agents' reports, describes them, and finds those that are lost.

use std::collections::BTreeSet;

use campanile_model::api::{Finding, MachineReport, MachineRun, MachineStatus, Warning, WorkerView};
use campanile_model::{
    Code, Command, Labels, Millis, Run, TaskId, Timestamp, WorkerName, WorkerState, labels_match, limits,
};
use campanile_store::{View, WorkerQuery};

use super::field_checks::{check_bytes, check_count, check_worker};
use super::selectors::serves;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::definition::check_queue_name;

/// An unchanged report is written if nothing else has shown for this long that its machine is alive.
const TOUCH_AFTER: Millis = Millis::from_secs(25);

impl Service {
    pub async fn report_machine(
        &self,
        by: &Principal,
        worker: WorkerName,
        mut report: MachineReport,
    ) -> ServiceResult<MachineStatus> {
        self.authorize(&op::REPORT_MACHINE, by, Some(&worker.namespace)).await?;
        check_report(&worker.name, &report)?;
        // Like a claim, a report needs only one queue that the caller may use.
        let refusal = by.check_work(&worker.namespace, &report.queues[0]);
        report.queues.retain(|queue| by.rights().may_work(&worker.namespace, queue));
        if report.queues.is_empty() {
            refusal?;
        }
        let now = self.clock.now();
        let before = self.view().worker(&worker)?.filter(|row| !row.is_gone(now));
        let last = before.as_ref().and_then(|row| Some((row.heard_at, &row.machine.as_ref()?.report)));
        if last.is_none_or(|(heard_at, last)| *last != report || now.since(heard_at) >= TOUCH_AFTER) {
            self.write(by, Command::ReportMachine { worker: worker.clone(), report: Box::new(report.clone()) }).await?;
            self.barrier(Consistency::Linearizable).await?;
        }
        let mut status = MachineStatus::default();
        if let Some(row) = self.view().worker(&worker)? {
            status.order = row.order;
            status.taken = row.is_taken_for(&report, now);
            status.replaced = last.is_some_and(|(_, last)| last.instance != report.instance) && !status.taken;
            status.duplicate = row.machine.as_ref().is_some_and(|machine| machine.is_shared(now));
        }
        Ok(status)
    }

    /// Forgets a worker that is lost or has signed off.
    pub async fn forget_worker(&self, by: &Principal, worker: WorkerName) -> ServiceResult<()> {
        self.authorize(&op::FORGET_WORKER, by, Some(&worker.namespace)).await?;
        self.write(by, Command::ForgetWorker { worker }).await.map(drop)
    }
}

fn check_report(name: &str, report: &MachineReport) -> ServiceResult<()> {
    check_worker(name)?;
    if report.instance.is_empty() {
        return Err(ServiceError::field(Code::InvalidField, "instance", "the id of the process must not be empty"));
    }
    check_bytes("instance", &report.instance, limits::WORKER_BYTES)?;
    check_bytes("place", report.place.as_deref().unwrap_or_default(), limits::WORKER_BYTES)?;
    check_count("queues", report.queues.len(), limits::CLAIM_QUEUES)?;
    report.queues.iter().try_for_each(|queue| check_queue_name("queues", queue))?;
    check_count("tasks", report.tasks.len(), limits::MACHINE_TASKS)?;
    report.tasks.iter().try_for_each(|task| check_bytes("tasks", task, 2 * limits::NAME_BYTES))
}

/// Describes a worker, and a machine with its last runs.
pub(super) fn describe(view: &View, name: String, row: WorkerState, now: Timestamp) -> ServiceResult<WorkerView> {
    let mut last_runs = Vec::new();
    for id in row.machine.iter().flat_map(|machine| &machine.last_runs) {
        if let Some(run) = view.run(*id)?
            && let Some(task) = view.task(run.task)?
        {
            last_runs.extend(MachineRun::new(&run, &task.display_name(), &name));
        }
    }
    let mut worker = WorkerView::new(name, row, now);
    if let Some(machine) = &mut worker.machine {
        machine.last_runs = last_runs;
    }
    Ok(worker)
}

/// The task that takes the most slots of a machine that has none left.
pub(super) struct FullMachine {
    pub task: TaskId,
    pub description: String,
}

/// Describes one of a queue's workers with these labels, if all of them are machines without a free slot.
pub(super) fn all_full(
    view: &View,
    workers: &Workers,
    queue: &str,
    labels: &Labels,
    now: Timestamp,
) -> ServiceResult<Option<FullMachine>> {
    let mut last = None;
    for (name, row) in workers {
        if serves(queue, name, row, now) && row.may_claim_from(queue) && labels_match(labels, &row.about.labels) {
            if row.machine.as_ref().is_none_or(|machine| Some(machine.report.running) < row.about.capacity) {
                return Ok(None);
            }
            last = Some((name, row));
        }
    }
    last.map_or(Ok(None), |(name, row)| describe_full(view, name, row))
}

/// The workers of a namespace, with their names.
pub(super) type Workers = Vec<(String, WorkerState)>;

pub(super) fn all_workers(view: &View, namespace: &str) -> ServiceResult<Workers> {
    let mut query = WorkerQuery { namespace: namespace.to_owned(), after: None, max: limits::PAGE_ITEMS };
    let mut workers = Vec::new();
    loop {
        let page = view.list_workers(&query)?;
        workers.extend(page.items);
        query.after = page.next;
        if query.after.is_none() {
            return Ok(workers);
        }
    }
}

/// A full machine's last claims show which tasks have taken its slots.
fn describe_full(view: &View, name: &str, row: &WorkerState) -> ServiceResult<Option<FullMachine>> {
    let Some((machine, slots)) = row.machine.as_ref().zip(row.about.capacity) else { return Ok(None) };
    let is_here = |run: &Run| run.lease().is_some_and(|lease| lease.worker == name);
    let tasks: BTreeSet<TaskId> =
        view.live_among(&machine.last_runs)?.into_iter().filter(is_here).map(|run| run.task).collect();
    let mut counts = Vec::new();
    for task in tasks {
        let Some(task) = view.task(task)? else { continue };
        let live = view.live_among(&view.live_runs_of(&task, limits::PAGE_ITEMS_DEFAULT + slots as usize)?)?;
        counts.push((live.into_iter().filter(is_here).count().max(1), task));
    }
    Ok(counts.into_iter().max_by_key(|(count, _)| *count).map(|(count, task)| FullMachine {
        task: task.id,
        description: format!("the agent {name} is full: task {} has {count} of its {slots} slots", task.display_name()),
    }))
}

/// Finds the machines that are lost, or whose name several processes use. The last finding counts those beyond a page.
pub(super) fn findings(view: &View, namespace: &str, now: Timestamp) -> ServiceResult<Vec<Finding>> {
    let mut query = WorkerQuery { namespace: namespace.to_owned(), after: None, max: limits::PAGE_ITEMS };
    let mut findings = Vec::new();
    loop {
        let page = view.list_workers(&query)?;
        for (name, row) in page.items {
            let warning = if row.is_lost_machine(now) {
                let advice = "start its agent, or remove it with `campanile worker forget`";
                Warning::new("worker_lost", format!("it is lost, and was last seen at {}; {advice}", row.heard_at))
            } else if row.machine.as_ref().is_some_and(|machine| machine.is_shared(now)) {
                let message =
                    "several agents have this name, so a broadcast reaches only one; give each its own --name";
                Warning::new("worker_duplicate", message)
            } else {
                continue;
            };
            findings.push(Finding::new("worker", name, warning));
        }
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    let more = findings.drain(findings.len().min(limits::PAGE_ITEMS_DEFAULT)..).count();
    if let Some(last) = findings.last_mut().filter(|_| more > 0) {
        last.warning.message += &format!("; `campanile worker list` shows {more} more");
    }
    Ok(findings)
}
