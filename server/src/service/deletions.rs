//! Deletes tasks. If a task has many runs to cancel, its deletion is recorded first, and then continued in steps: by the
//! request while that lasts, and by the leader.

use std::time::Duration;

use campanile_model::api::{DeleteTasks, SelectedTask, TaskWritten};
use campanile_model::{
    Code, Command, DeleteTask, Rejection, Reply, TaskChange, TaskId, TaskName, TaskReply, TaskState, limits,
};
use campanile_raft::Lane;
use campanile_store::View;
use futures::{StreamExt, stream};

use super::definitions::expect_task;
use super::words::pluralize;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};

const DELETIONS_PER_ENTRY: usize = 1000;
const CONCURRENT_DELETIONS: usize = 16;
/// How long the write of a task waits for the deletion of an earlier one with its name.
const NAME_WAIT: Duration = Duration::from_secs(3);

impl Service {
    /// Deletes a task. Once this returns, the task never fires again, and its name is free.
    pub async fn delete_task(&self, by: &Principal, delete: DeleteTask) -> ServiceResult<TaskWritten> {
        self.authorize(&op::DELETE_TASK, by, Some(&delete.task.namespace)).await?;
        let reply = match self.write(by, Command::DeleteTask(delete.clone())).await {
            Err(error) if error.0.code == Code::TaskNotFound && delete.cancel_runs => {
                self.earlier_deletion(&delete).await?.ok_or(error)?
            }
            reply => expect_task(reply?)?,
        };
        self.end_deletion(&delete, reply).await
    }

    /// Deletes several tasks, and returns a result for each. All are closed before any run is cancelled, so that no
    /// cancelled run admits a run of another.
    pub async fn delete_tasks(
        &self,
        by: &Principal,
        namespace: &str,
        request: DeleteTasks,
    ) -> ServiceResult<Vec<Result<TaskWritten, Rejection>>> {
        self.authorize(&op::DELETE_TASKS, by, Some(namespace)).await?;
        super::field_checks::check_count("tasks", request.tasks.len(), limits::BATCH_TASKS)?;
        let only_closes = request.cancel_runs && self.view().level() >= campanile_model::since!(ClosingComesFirst);
        let delete_of = |selected: &SelectedTask| DeleteTask {
            task: TaskName { namespace: namespace.to_owned(), name: selected.id.to_string() },
            if_version: selected.version,
            cancel_runs: request.cancel_runs,
            only_closes,
        };
        let deletes: Vec<DeleteTask> = request.tasks.iter().map(delete_of).collect();
        let mut replies = Vec::new();
        // A deletion that cancels runs itself may fill an entry.
        for chunk in deletes.chunks(if only_closes == request.cancel_runs { DELETIONS_PER_ENTRY } else { 1 }) {
            let commands = chunk.iter().cloned().map(Command::DeleteTask).collect();
            replies.extend(self.write_all(by, commands).await.map_err(partly_deleted)?);
        }
        let ends = deletes.into_iter().zip(replies).map(|(delete, reply)| async move {
            let ended = async { self.end_deletion(&delete, expect_task(reply)?).await };
            ended.await.map_err(|error| error.0)
        });
        Ok(stream::iter(ends).buffered(CONCURRENT_DELETIONS).collect().await)
    }

    /// Cancels what a committed deletion has left to cancel, and then describes its consequences.
    async fn end_deletion(&self, delete: &DeleteTask, reply: TaskReply) -> ServiceResult<TaskWritten> {
        if delete.cancel_runs {
            self.finish_task_deletion(reply.id).await.map_err(still_cancelling)?;
        }
        Ok(self.advised_response(&delete.task, reply, None).await)
    }

    /// Waits for the deletion that still holds a name, for at most [`NAME_WAIT`].
    pub(super) async fn wait_for_name(&self, name: &TaskName) {
        if let Ok(Some(task)) = self.view().task_being_deleted(name) {
            // The write reports a deletion that has not ended.
            let _ = campanile_seam::timeout(NAME_WAIT, self.finish_task_deletion(task.id)).await;
        }
    }

    /// Returns the reply to a request that repeats a deletion in progress.
    async fn earlier_deletion(&self, delete: &DeleteTask) -> ServiceResult<Option<TaskReply>> {
        self.barrier(Consistency::Linearizable).await?;
        let task = self.view().task_being_deleted(&delete.task)?;
        let task = task.filter(|task| delete.if_version.is_none_or(|version| version == task.version));
        Ok(task.map(|TaskState { id, version, status, next, .. }| TaskReply {
            id,
            version,
            change: TaskChange::Deleted,
            status,
            next,
            cancelled: 0,
        }))
    }

    /// Continues a task's deletion, if one is recorded, until it is finished.
    pub(super) async fn finish_task_deletion(&self, task: TaskId) -> ServiceResult<()> {
        self.barrier(Consistency::Linearizable).await?;
        let mut has_more = self.view().deletions()?.contains(&task);
        while has_more {
            let step = vec![Command::ContinueDeletion { task }];
            has_more = match self.replica.propose(Lane::Backlog, step).await.map_err(ServiceError::from) {
                Ok(replies) => matches!(replies[..], [Reply::Lines { .. }]),
                Err(error) if error.0.code == Code::Overloaded => {
                    self.clock.sleep(super::namespaces::OVERLOAD_BACKOFF).await;
                    true
                }
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }
}

/// Says how far the deletion of a task is.
pub(super) fn progress(view: &View, task: &TaskState) -> ServiceResult<String> {
    let counts = view.task_counts(task)?;
    Ok(match counts.live + counts.delayed {
        0 => "it is being deleted".to_owned(),
        left => format!("it is being deleted, with {} left to cancel", pluralize(left as usize, "run")),
    })
}

fn still_cancelling(ServiceError(cause): ServiceError) -> ServiceError {
    let message = format!("the task is deleted, and the leader cancels any runs that are left: {}", cause.message);
    ServiceError::new(Code::OutcomeUnknown, message)
}

fn partly_deleted(ServiceError(cause): ServiceError) -> ServiceError {
    if !cause.code.is_retryable() {
        return ServiceError(cause);
    }
    ServiceError::new(Code::OutcomeUnknown, format!("some of the tasks may be deleted: {}", cause.message))
}
