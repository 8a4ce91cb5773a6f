//! Reports, pauses or deletes the tasks that have left an app's code. It must never delete one that still has work.

use std::sync::PoisonError;

use campanile_model::api::{Removed, Warning};
use campanile_model::{APP_LABEL, APP_NAME_LABEL, Code, DeleteTask, SCHEDULE_LABEL, TaskState, TaskStatus, limits};
use campanile_store::{TaskQuery, View};

use super::{RENAMED_LABEL, Stored, Syncer, about_task, may_repeat, warning_about};
use crate::service::words::pluralize;
use crate::service::{Consistency, ServiceResult};

const REMOVED: &str = "task_removed";
const COUNTED_RUNS: usize = 10_000;

impl Syncer<'_> {
    pub(super) async fn handle_removed_tasks(&self) -> ServiceResult<Vec<Warning>> {
        let labels = vec![(APP_LABEL.to_owned(), "true".to_owned())];
        let mut warnings = Vec::new();
        for task in self.list(TaskQuery { labels, ..TaskQuery::default() }).await? {
            let is_rolled_back = self.rolled_back.lock().unwrap_or_else(PoisonError::into_inner).contains(&task.id);
            let is_done = is_rolled_back && self.request.removed != Removed::Prune;
            if task.name.is_empty() || self.names.contains(&task.name) || is_done {
                continue;
            }
            let mut attempts = 0;
            warnings.extend(loop {
                match self.handle_removed(&task).await {
                    Err(error) if may_repeat(&error, &mut attempts) => {}
                    result => break result.map_err(|error| about_task(&task.name, error))?,
                }
            });
        }
        Ok(warnings)
    }

    /// In the rollback of a rename, pauses the newer name of a task, so that only one of the two fires.
    pub(super) async fn pause_newer_name(&self, task: &Stored) -> ServiceResult<Option<Warning>> {
        let Some(name) = task.label(RENAMED_LABEL).filter(|name| !self.names.contains(*name)) else { return Ok(None) };
        let is_firing = |newer: &Stored| newer.state.status == TaskStatus::Active;
        let newer = self.find(name).await?.filter(|newer| is_firing(newer) && self.objection(newer, false).is_none());
        let Some(mut newer) = newer else { return Ok(None) };
        self.pause(&mut newer).await?;
        self.rolled_back.lock().unwrap_or_else(PoisonError::into_inner).insert(newer.state.id);
        let message =
            format!("the task {name:?}, formerly {:?}, is no longer in the code, and sync pauses it", task.state.name);
        Ok(Some(Warning::new(REMOVED, message)))
    }

    async fn handle_removed(&self, listed: &TaskState) -> ServiceResult<Vec<Warning>> {
        let found = self.find(&listed.id.to_string()).await?;
        let Some(mut task) = found.filter(|task| self.objection(task, false).is_none()) else { return Ok(Vec::new()) };
        if task.label(APP_NAME_LABEL).is_none() {
            if !task.spec.target.queue().is_some_and(|queue| self.request.queues.contains(&queue)) {
                return Ok(Vec::new());
            }
            let advice = "An unnamed app wrote it. Unless it is another app's, make it a former name, or use \
                          `campanile task pause` or `delete`";
            return self.report(&task, advice).await;
        }
        if self.request.removed == Removed::Keep {
            return self.report(&task, "Make it a former name, or sync with `removed` set to `pause` or `prune`").await;
        }
        // A prune pauses too, so that the task cannot fire once its runs are counted.
        self.pause(&mut task).await?;
        let is_finished = task.state.status == TaskStatus::Finished;
        let left = if is_finished { "Sync leaves it finished" } else { "Sync leaves it paused" };
        if self.request.removed == Removed::Pause {
            return self.report(&task, left).await;
        }
        let obstacle = match self.find_work(&task).await? {
            Some(work) => format!("it has {work}"),
            None => match self.delete(&task).await {
                Err(error) if error.0.code == Code::RunLive => error.0.message,
                result => return result,
            },
        };
        self.report(&task, &format!("{left}, and cannot delete it yet: {obstacle}")).await
    }

    /// Describes what keeps a task from being pruned.
    async fn find_work(&self, task: &Stored) -> ServiceResult<Option<String>> {
        // A schedule that was removed while it had failed runs stays, without its cron expression.
        let name_prefix = format!("{}/schedules/", task.state.name);
        let schedules = self.list(TaskQuery { name_prefix: name_prefix.clone(), ..TaskQuery::default() }).await?;
        for schedule in schedules {
            let spec = self.service.view().spec(schedule.id, schedule.version)?;
            if spec.is_none_or(|spec| spec.labels.contains_key(SCHEDULE_LABEL) && !spec.schedules.is_empty()) {
                return Ok(Some(format!("the schedules {name_prefix}…, which trigger it")));
            }
        }
        let id = task.state.id;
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
        warnings.extend(deleted.warnings.into_iter().map(|warning| warning_about(name, warning)));
        Ok(warnings)
    }

    async fn report(&self, task: &Stored, advice: &str) -> ServiceResult<Vec<Warning>> {
        let state = task.state.clone();
        let count_runs = move |view: &View| {
            Ok(view.live_runs_of(&state, COUNTED_RUNS)?.len() + view.task_counts(&state)?.delayed as usize)
        };
        let count = self.service.read(self.namespace, count_runs).await?;
        let at_least = if count >= COUNTED_RUNS { "at least " } else { "" };
        let has_cause = task.state.next.is_some() || !task.spec.triggers.is_empty();
        let fires = if task.state.status == TaskStatus::Active && has_cause { "still fires" } else { "does not fire" };
        let message = format!(
            "the task {:?} is no longer in the code. It {fires}, and has {at_least}{} left. {advice}",
            task.state.name,
            pluralize(count, "run")
        );
        Ok(vec![Warning::new(REMOVED, message)])
    }

    /// Reads all of the namespace's tasks that match, as they are after this sync's writes so far.
    async fn list(&self, query: TaskQuery) -> ServiceResult<Vec<TaskState>> {
        self.service.barrier(Consistency::Linearizable).await?;
        let namespace = self.namespace.to_owned();
        let mut query = TaskQuery { namespace, exclude_parts: true, max: limits::PAGE_ITEMS, ..query };
        let mut tasks = Vec::new();
        loop {
            let page_query = query.clone();
            let page = self.service.read(self.namespace, move |view| Ok(view.list_tasks(&page_query)?)).await?;
            tasks.extend(page.items);
            query.after = page.next;
            if query.after.is_none() {
                return Ok(tasks);
            }
        }
    }
}
