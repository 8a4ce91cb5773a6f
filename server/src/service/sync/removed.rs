//! Reports, pauses or deletes the tasks that have left an app's code. It must never delete one that still has work.

use std::sync::PoisonError;

use campanile_model::api::{Removed, Warning};
use campanile_model::{APP_LABEL, APP_NAME_LABEL, Code, DeleteTask, TaskId, TaskState, TaskStatus};
use campanile_store::{TaskQuery, View};
use futures::{StreamExt, TryStreamExt, stream};

use super::{CONCURRENT_TASKS, PAUSE_REASON, Stored, Syncer, about_task, has_lost_race, may_repeat, warning_about};
use crate::service::ServiceResult;
use crate::service::words::pluralize;

pub(super) const REMOVED: &str = "task_removed";
const COUNTED_RUNS: usize = 10_000;

impl Syncer<'_> {
    pub(super) async fn handle_removed_tasks(&self) -> ServiceResult<Vec<Warning>> {
        let labels = vec![(APP_LABEL.to_owned(), "true".to_owned())];
        let rolled_back = self.rolled_back.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let is_pruning = self.request.removed == Removed::Prune;
        let mut removed = Vec::new();
        let mut prunable = Vec::new();
        for task in self.list(TaskQuery { labels, ..TaskQuery::default() }).await? {
            let is_done = rolled_back.contains(&task.id) && !is_pruning;
            if task.name.is_empty() || self.names.contains(&task.name) || is_done {
                continue;
            }
            let stored = Stored::read(&self.service.view(), &self.task_name(&task.name))?;
            let Some(stored) = stored.filter(|stored| self.objection(stored, false).is_none()) else { continue };
            if is_pruning && stored.label(APP_NAME_LABEL).is_some() {
                prunable.push(stored);
            }
            removed.push(task);
        }
        if removed.is_empty() {
            return Ok(Vec::new());
        }
        let idle = stream::iter(prunable).map(|task| self.pause_to_find_idle(task));
        let idle: Vec<Option<TaskId>> = idle.buffered(CONCURRENT_TASKS).try_collect().await?;
        let users = self.find_users(&removed, idle.into_iter().flatten().collect()).await?;
        let results = stream::iter(removed).map(|task| {
            let user = users.get(&task.id).cloned();
            self.handle_removed(task, user)
        });
        results.buffered(CONCURRENT_TASKS).try_concat().await
    }

    /// Pauses a task, and returns its id if it has no work. The pause comes first, so that no run starts after the check.
    async fn pause_to_find_idle(&self, mut task: Stored) -> ServiceResult<Option<TaskId>> {
        let id = task.state.id;
        match self.pause(&mut task, PAUSE_REASON).await {
            Ok(()) => Ok(self.find_work(id).await?.is_none().then_some(id)),
            Err(error) if has_lost_race(&error) => Ok(None),
            Err(error) => Err(about_task(&task.state.name, error)),
        }
    }

    /// `user` describes what still triggers the task.
    async fn handle_removed(&self, task: TaskState, user: Option<String>) -> ServiceResult<Vec<Warning>> {
        let mut attempts = 0;
        loop {
            match self.try_handle_removed(&task, user.as_deref()).await {
                Err(error) if may_repeat(&error, &mut attempts) => {}
                result => return result.map_err(|error| about_task(&task.name, error)),
            }
        }
    }

    async fn try_handle_removed(&self, listed: &TaskState, user: Option<&str>) -> ServiceResult<Vec<Warning>> {
        let found = self.find(&listed.id.to_string()).await?;
        let Some(mut task) = found.filter(|task| self.objection(task, false).is_none()) else { return Ok(Vec::new()) };
        if task.label(APP_NAME_LABEL).is_none() {
            if !task.spec.target.queue().is_some_and(|queue| self.request.queues.contains(&queue)) {
                return Ok(Vec::new());
            }
            let advice = "An unnamed app wrote it. Unless it is another app's, make it a former name, or use \
                          `campanile task pause` or `delete`";
            return self.report(&task, user, advice).await;
        }
        if self.request.removed == Removed::Keep {
            return self
                .report(&task, user, "Make it a former name, or sync with `removed` set to `pause` or `prune`")
                .await;
        }
        self.pause(&mut task, PAUSE_REASON).await?;
        let is_finished = task.state.status == TaskStatus::Finished;
        let left = if is_finished { "Sync leaves it finished" } else { "Sync leaves it paused" };
        if self.request.removed == Removed::Pause {
            return self.report(&task, user, left).await;
        }
        let obstacle = match self.find_work(task.state.id).await? {
            Some(work) => format!("it has {work}"),
            None if user.is_some() => "it is still triggered".to_owned(),
            None => match self.delete(&task).await {
                Err(error) if error.0.code == Code::RunLive => error.0.message,
                result => return result,
            },
        };
        self.report(&task, user, &format!("{left}, and cannot delete it yet: {obstacle}")).await
    }

    /// Describes the task's own work that keeps it from being pruned.
    async fn find_work(&self, id: TaskId) -> ServiceResult<Option<String>> {
        let find = move |view: &View| match view.task(id)? {
            Some(task) if !view.live_runs_of(&task, 1)?.is_empty() => Ok(Some("live runs".to_owned())),
            Some(task) => Ok(view.work_needing_task(&task)?),
            None => Ok(None),
        };
        self.service.read(self.namespace, find).await
    }

    async fn delete(&self, task: &Stored) -> ServiceResult<Vec<Warning>> {
        let name = &task.state.name;
        let message = format!("the task {name:?} is no longer in the code, and sync deletes it");
        let mut warnings = vec![Warning::new(REMOVED, message)];
        if self.request.dry_run {
            return Ok(warnings);
        }
        let if_version = Some(task.state.version);
        let delete = DeleteTask { task: task.by_id(), if_version, cancel_runs: false, only_closes: false };
        let deleted = self.service.delete_task(self.by, delete).await?;
        if !deleted.live_runs.is_empty() {
            let runs: Vec<_> = deleted.live_runs.iter().map(ToString::to_string).collect();
            let message = format!("it got runs just before its deletion, which still wait: {}", runs.join(", "));
            warnings.push(warning_about(name, Warning::new(REMOVED, message)));
        }
        // Whatever still names the task is deleted with it, or never fires.
        let applies = |warning: &Warning| !matches!(warning.code.as_str(), "task_still_called" | "task_still_follows");
        warnings.extend(deleted.warnings.into_iter().filter(applies).map(|warning| warning_about(name, warning)));
        Ok(warnings)
    }

    async fn report(&self, task: &Stored, user: Option<&str>, advice: &str) -> ServiceResult<Vec<Warning>> {
        let state = task.state.clone();
        let count_runs = move |view: &View| {
            Ok(view.live_runs_of(&state, COUNTED_RUNS)?.len() + view.task_counts(&state)?.delayed as usize)
        };
        let count = self.service.read(self.namespace, count_runs).await?;
        let at_least = if count >= COUNTED_RUNS { "at least " } else { "" };
        let fires = match user {
            Some(user) => format!("is triggered by {user}"),
            None if task.fires() => "still fires".to_owned(),
            None => "does not fire".to_owned(),
        };
        let message = format!(
            "the task {:?} is no longer in the code. It {fires}, and has {at_least}{} left. {advice}",
            task.state.name,
            pluralize(count, "run")
        );
        Ok(vec![Warning::new(REMOVED, message)])
    }
}
