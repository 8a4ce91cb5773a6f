//! Below level 19, the request that deletes a task also cancels its runs, and that work ends with the request.

use campanile_model::{
    Command, DELAYED_STEP, DeleteTask, Millis, Overlap, Reply, Rule, Run, RunId, RunState, TaskId, TaskState,
    Timestamp, limits,
};
use campanile_raft::Lane;
use campanile_seam::{knob, sometimes};
use campanile_store::{RunQuery, View};

use crate::service::{Consistency, Principal, Service, ServiceResult, find_task};

/// When a task is deleted: the runs cancelled by one log entry, and the ledger entries compacted by one.
const CANCEL_BATCH: usize = 500;
const COMPACT_BATCH: u32 = 1000;

impl Service {
    /// Prepares the deletion of a task with very many runs: cancels all but the last ones in batches, and shortens the
    /// ledger. This bounds the work of the log entry that deletes the task.
    pub(in crate::service) async fn cancel_runs_in_batches(
        &self,
        by: &Principal,
        delete: &DeleteTask,
    ) -> ServiceResult<()> {
        self.barrier(Consistency::Linearizable).await?;
        if self.view().level().has(Rule::RecordedDeletions) {
            return Ok(());
        }
        let fits = |task: &TaskState| delete.if_version.is_none_or(|version| version == task.version);
        // If the task is missing or has another version, the delete itself reports that.
        let Some(task) = find_task(&self.view(), &delete.task).ok().filter(fits) else { return Ok(()) };
        let batch_size = knob!(CancelsPerEntry, CANCEL_BATCH);
        // This is all one request: permission to delete the task covers it, and it gets one audit row.
        let delete_command = Command::DeleteTask(delete.clone());
        let mut audit = self.audit_command(by, "cancel_runs", &delete.task);
        let mut cancel_all = |runs: Vec<RunId>| {
            let cancel = |run| Command::CancelRun { namespace: delete.task.namespace.clone(), run };
            let (commands, delete) =
                (audit.take().into_iter().chain(runs.into_iter().map(cancel)).collect(), &delete_command);
            async move {
                self.reauthorize(by, delete).await?;
                self.write_all(&Principal::cluster(), commands).await
            }
        };
        let (mut after, mut lines) = (None, task.lines);
        // The deletion itself cancels the last few delayed jobs.
        while self.view().task_counts(&task)?.delayed > DELAYED_STEP as u64 {
            let jobs = self.view().delayed_jobs_of(&task, after, CANCEL_BATCH)?;
            let Some(last) = jobs.last() else { break };
            (after, lines) = (Some((last.due_at, last.id)), lines + jobs.len() as u32);
            cancel_all(jobs.iter().map(|job| job.id).collect()).await?;
        }
        // Every run has a ledger entry, and the other overlap policies bound the number of live runs.
        let may_be_many = task.lines as usize > batch_size && matches!(task.overlap, Overlap::Allow | Overlap::Skip);
        let states = [RunState::Pending, RunState::Retrying, RunState::Running];
        for state in states.into_iter().filter(|_| may_be_many) {
            let mut query = RunQuery { state: Some(state), after: None, max: batch_size };
            loop {
                let (task_id, page) = (task.id, query.clone());
                let page = self.read(&task.namespace, move |view| Ok(view.runs_of(task_id, &page)?)).await?;
                if page.next.is_none() {
                    break;
                }
                query.after = page.next;
                if page.items.is_empty() {
                    // The scan reached its limit without finding a run in this state.
                    continue;
                }
                sometimes!(CancelledInParts);
                cancel_all(page.items.iter().map(|run: &Run| run.id).collect()).await?;
            }
        }
        let is_long = lines > knob!(LedgerEntries, limits::LEDGER_LINES);
        if is_long { self.shorten_ledger(&task).await } else { Ok(()) }
    }

    /// Compacts the ledger entries over the retention limit now, instead of waiting for garbage collection. The runs
    /// just cancelled still have theirs.
    async fn shorten_ledger(&self, state: &TaskState) -> ServiceResult<()> {
        let task = state.id;
        loop {
            self.barrier(Consistency::Linearizable).await?;
            let found = self.read(&state.namespace, move |view| excess_ledger_entries(view, task)).await?;
            let Some((before, max_lines)) = found else { return Ok(()) };
            let compact = Command::TrimLedger { task, before, max_lines };
            // The remaining entries belong to runs that are live, or whose successors are pending.
            let is_done = |reply: &Reply| !matches!(reply, Reply::Lines { done: 1.. });
            // Entries that are added meanwhile are few, and on a slow link there would always be one more.
            let is_last = max_lines < knob!(RemovedPerEntry, COMPACT_BATCH);
            if self.replica.propose(Lane::Backlog, vec![compact]).await?.iter().all(is_done) || is_last {
                return Ok(());
            }
        }
    }
}

/// Returns the next batch of ledger entries over the retention limit: an instant that they all precede, and their
/// number.
fn excess_ledger_entries(view: &View, task: TaskId) -> ServiceResult<Option<(Timestamp, u32)>> {
    let lines = view.task(task)?.map_or(0, |task| task.lines);
    let max = knob!(RemovedPerEntry, COMPACT_BATCH);
    let excess = lines.saturating_sub(knob!(LedgerEntries, limits::LEDGER_LINES)).min(max);
    let last = view.oldest_ledger_rows(task, excess as usize)?.iter().map(|line| line.last).max();
    Ok(last.map(|last| (last.saturating_add(Millis(1)), excess)))
}
