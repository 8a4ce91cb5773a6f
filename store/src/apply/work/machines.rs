//! Machines: records their agents' reports and their last runs, and takes the results of programs that outlasted their
//! leases.

use campanile_model::api::{FailureKind, MachineReport, SettleRequest};
use campanile_model::{
    CompleteItem, Completion, Json, LeasedRun, Reply, Rule, Run, WorkState, WorkerName, WorkerOrder, WorkerState,
    limits, text,
};

use crate::apply::context::{Apply, ApplyResult};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};
use campanile_seam::sometimes;

/// How many earlier processes of a name are remembered, and how many of its runs.
const EARLIER_PROCESSES: usize = 8;
const LAST_RUNS: usize = 5;

impl Apply<'_> {
    /// Records a report. Only the process that has reported last can sign off, and it cannot sign on again, so that a
    /// late copy of a request undoes neither.
    pub fn report_machine(&mut self, worker: &WorkerName, report: &MachineReport) -> ApplyResult {
        self.check_namespace_open(&worker.namespace)?;
        let stored = schema::worker(&self.read(), &schema::worker_key(&worker.namespace, &worker.name))?;
        let machine = stored.as_ref().and_then(|row| row.machine.as_deref());
        let is_stale = match machine.filter(|machine| machine.report.instance == report.instance) {
            Some(own) => own.report.signs_off,
            None => report.signs_off,
        };
        if is_stale || stored.as_ref().is_some_and(|row| row.is_taken_for(report, self.time)) {
            return Ok(Reply::Done);
        }
        let mut row = self.touch_worker_row(worker, stored)?;
        if row.about.queues.is_empty() {
            row.about.queues.clone_from(&report.queues);
        }
        let machine = row.machine.get_or_insert_default();
        let before = std::mem::replace(&mut machine.report, report.clone());
        if before.instance != report.instance {
            if machine.earlier.contains(&report.instance) {
                machine.shared_at = Some(self.time);
            }
            machine.earlier.insert(0, before.instance);
            machine.earlier.truncate(EARLIER_PROCESSES);
            if row.order == WorkerOrder::Drain && before.place.is_some() && !machine.is_shared(self.time) {
                row.order = WorkerOrder::Work;
            }
        }
        machine.signed_off_at = (report.signs_off && !machine.is_shared(self.time)).then_some(self.time);
        self.put_worker(worker, &row);
        if report.signs_off {
            self.emit(Effect::WorkerModeChanged { worker: worker.clone() });
        }
        Ok(Reply::Done)
    }

    /// Settles a run by the result of its program. The run stays failed, because others have acted on its end.
    pub(super) fn take_late_result(
        &mut self,
        mut run: Run,
        item: &CompleteItem,
        worker: &WorkerName,
    ) -> StoreResult<()> {
        let mut request = SettleRequest::new(false);
        match (&item.result, run.work_state()) {
            (Completion::Succeeded { output }, state) if state != WorkState::Made => {
                request.made = true;
                request.output = output.clone();
            }
            (Completion::Failed { error, .. }, WorkState::InDoubt) => {
                run.details.error = Some(text::shorten(format!("reported later: {error}"), limits::ERROR_BYTES));
                if let Some(tail) = &item.output_tail {
                    let tail = Json::from_value(&tail.as_str().into());
                    schema::put_run_blob(self.overlay, run.id, RunBlob::OutputTail, &tail);
                    run.details.has_output_tail = true;
                }
                schema::put_finished_run(self.overlay, &run);
                if self.level().has(Rule::TypedFailures) && self.reported_failure(item) == Some(FailureKind::Unknown) {
                    return Ok(());
                }
            }
            _ => return Ok(()),
        }
        sometimes!(LateResultTaken);
        self.settle_run(run, &worker.namespace, &request)
    }
}

pub(super) fn note_last_runs(row: &mut WorkerState, runs: &[LeasedRun]) {
    let Some(machine) = row.machine.as_mut() else { return };
    for claimed in runs.iter().take(LAST_RUNS) {
        machine.last_runs.retain(|run| *run != claimed.run);
        machine.last_runs.insert(0, claimed.run);
    }
    machine.last_runs.truncate(LAST_RUNS);
}
