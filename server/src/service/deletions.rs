//! Deletes tasks. If a task has many runs to cancel, its deletion is recorded first, and then continued in steps: by the
//! request while that lasts, and by the leader.

use campanile_model::api::TaskWritten;
use campanile_model::{Code, Command, DeleteTask, Reply, TaskChange, TaskId, TaskReply, TaskState};
use campanile_raft::Lane;
use campanile_store::View;

use super::definitions::expect_task;
use super::words::pluralize;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};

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
        let mut response = self.advised_response(&delete.task, reply, None).await;
        if delete.cancel_runs {
            self.finish_task_deletion(response.id).await.map_err(still_cancelling)?;
            response.live_runs.clear();
        }
        Ok(response)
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
