//! Operations on tasks: read, list, pause, resume and preview.

use campanile_model::api::{NextView, Preview, ResultsView, TaskView, TaskWritten, Triggered};
use campanile_model::{
    Code, Command, Millis, Next, PauseTask, PutMode, PutTask, Reply, ResumeTask, RunReply, TaskChange, TaskId,
    TaskName, TaskReply, TaskSpec, TaskState, TaskStatus, Timestamp, limits,
};
use campanile_seam::{knob, planted};
use campanile_store::{RunQuery, TaskQuery, View};
use campanile_timer::{Anchors, Plan, describe};

use super::admission::check_page_size;
use super::definitions::{expect_task, next_firing, write_response};
use super::history::check_version;
use super::{
    Consistency, Principal, Service, ServiceError, ServiceResult, advice, check_namespace, deletions, find_task, op,
};
use crate::definition::plan_cache::PlanCache;
use crate::definition::plan_cache::PlanError;
use crate::definition::{Definition, check_name};
use crate::error::unexpected_reply;
use crate::leader::prepare::Preparer;
use crate::secrets::redact;

/// A page of a list, and the cursor of the next page.
pub type Listed<T> = (Vec<T>, Option<Vec<u8>>);

/// What a caller may ask for beside a task. It is left out by default, because earlier clients reject unknown fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskExtra {
    /// How its latest runs ended.
    Status,
    /// The same, with the latest runs themselves and its schedules in words.
    Summary,
}

impl Service {
    pub async fn get_task(
        &self,
        by: &Principal,
        task: &TaskName,
        extra: Option<TaskExtra>,
        consistency: Consistency,
    ) -> ServiceResult<TaskView> {
        self.authorize(&op::GET_TASK, by, Some(&task.namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        let state = match find_task(&view, task) {
            Err(error) if error.0.code == Code::TaskNotFound => view.task_being_deleted(task)?.ok_or(error)?,
            state => state?,
        };
        let spec = view.spec(state.id, state.version)?;
        if state.status == TaskStatus::Deleted {
            let problem = Some(deletions::progress(&view, &state)?);
            return Ok(TaskView { problem, ..task_view(&self.plans, &view, state, spec, extra)? });
        }
        let problem = match self.plans.get(&view, &state) {
            Err(PlanError::Store(error)) => return Err(error.into()),
            Err(error) => Some(error.to_string()),
            Ok(_) => auto_pause_reason(&state),
        };
        let needed_for = if extra.is_some() { view.work_needing_task(&state)? } else { None };
        let mut task = task_view(&self.plans, &view, state, spec, extra)?;
        task.status.iter_mut().for_each(|status| status.needed_for.clone_from(&needed_for));
        Ok(TaskView { problem, ..task })
    }

    /// Lists tasks by name. The page ends early if their definitions reach the size limit.
    pub async fn list_tasks(
        &self,
        by: &Principal,
        query: TaskQuery,
        extra: Option<TaskExtra>,
        consistency: Consistency,
    ) -> ServiceResult<Listed<TaskView>> {
        self.authorize(&op::LIST_TASKS, by, Some(&query.namespace)).await?;
        check_page_size(query.max)?;
        let consistency = if planted!(ListIsStale) { Consistency::Stale } else { consistency };
        self.barrier(consistency).await?;
        let plans = self.plans.clone();
        self.read(&query.namespace.clone(), move |view| task_page(&plans, view, query, extra)).await
    }

    pub async fn pause_task(&self, by: &Principal, pause: PauseTask) -> ServiceResult<TaskWritten> {
        self.authorize(&op::PAUSE_TASK, by, Some(&pause.task.namespace)).await?;
        let task = pause.task.clone();
        let reply = expect_task(self.write(by, Command::PauseTask(pause)).await?)?;
        Ok(self.with_next_firing(self.advised_response(&task, reply, None).await).await)
    }

    /// Resumes a task. With `skip`, a one-time task that came due during the pause is recorded as paused instead of
    /// firing.
    pub async fn resume_task(&self, by: &Principal, resume: ResumeTask, skip: bool) -> ServiceResult<TaskWritten> {
        self.authorize(&op::RESUME_TASK, by, Some(&resume.task.namespace)).await?;
        let task = resume.task.clone();
        let command = if skip { Command::ResumeSkipping(resume) } else { Command::ResumeTask(resume) };
        let reply = expect_task(self.write(by, command).await?)?;
        Ok(self.with_next_firing(self.advised_response(&task, reply, None).await).await)
    }

    /// Returns the task as it is, with warnings about what a resume would start. Changes nothing.
    pub async fn plan_resume(&self, by: &Principal, resume: ResumeTask, skip: bool) -> ServiceResult<TaskWritten> {
        self.authorize(&op::RESUME_TASK, by, Some(&resume.task.namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        let task = find_task(&view, &resume.task)?;
        check_version(&task, resume.if_version)?;
        let mut reply = TaskReply {
            id: task.id,
            version: task.version,
            change: TaskChange::Unchanged,
            status: task.status,
            next: task.next,
            cancelled: 0,
        };
        let mut warnings = Vec::new();
        if task.status == TaskStatus::Paused {
            reply.change = TaskChange::Resumed;
            warnings = advice::before_resume(&view, &task, self.clock.now(), skip)?;
        }
        Ok(TaskWritten { warnings, ..write_response(&resume.task, reply) })
    }

    /// Returns a task's next occurrences after `after`, or after now. Runs as a scan, because a thousand occurrences
    /// can take as long as a list.
    pub async fn preview_task(
        &self,
        by: &Principal,
        task: &TaskName,
        after: Option<Timestamp>,
        count: usize,
        consistency: Consistency,
    ) -> ServiceResult<Preview> {
        self.authorize(&op::PREVIEW_TASK, by, Some(&task.namespace)).await?;
        check_preview_count(count)?;
        self.barrier(consistency).await?;
        let namespace = task.namespace.clone();
        let task = task.clone();
        let plans = self.plans.clone();
        let now = self.clock.now();
        let preview = self.read(&namespace, move |view| {
            let state = find_task(view, &task)?;
            let planned =
                plans.get(view, &state).map_err(|error| ServiceError::new(Code::Internal, error.to_string()))?;
            // A task without a next occurrence has finished, even if its schedules would continue.
            let left = if state.next.is_some() { state.remaining } else { Some(0) };
            Ok(occurrences(&planned.plan, after.unwrap_or(now).max(state.decided_until), count, left))
        });
        preview.await
    }

    /// Returns the first occurrences that a definition would have if it were written now. One that has the `id` of
    /// the task with its name counts as an update of that task.
    pub async fn preview_definition(
        &self,
        by: &Principal,
        task: TaskName,
        definition: Definition,
        after: Option<Timestamp>,
        count: usize,
    ) -> ServiceResult<Preview> {
        self.authorize(&op::PREVIEW, by, Some(&task.namespace)).await?;
        if !task.name.is_empty() && task.name.parse::<TaskId>().is_err() {
            check_name(&task.name)?;
        }
        check_preview_count(count)?;
        let id = definition.id;
        let spec = definition.into_spec();
        let preparer = Preparer::new(self.plans.clone(), self.auth.clone(), self.vault.clone(), campanile_seam::rng());
        let namespace = task.namespace.clone();
        let now = self.clock.now();
        self.check_namespace(&namespace).await?;
        if !spec.calendars().is_empty() {
            self.barrier(Consistency::Linearizable).await?;
        }
        let plans = self.plans.clone();
        let preview = self.read(&namespace, move |view| {
            let plan = Plan::compile(&spec, Anchors::new(now, crate::leader::prepare::spread_of(&task)))?;
            let plan = plans.with_calendars(view, &task.namespace, &spec, plan)??.require_firing()?;
            let mut after = after.unwrap_or(Timestamp::MIN);
            let mut left = spec.remaining;
            if id.is_some() && view.find_task(&task)?.map(|current| current.id) == id {
                match next_after_update(&preparer, view, now, task, spec.clone())? {
                    Some(next) => after = after.max(next.scheduled_at.saturating_sub(Millis(1))),
                    None => left = Some(0),
                }
            }
            let preview = occurrences(&plan, after, count, left);
            Ok(Preview { schedules: spec.schedules.iter().map(describe).collect(), ..preview })
        });
        preview.await
    }
}

/// Returns the next occurrence that an update would leave. It repeats none that the task has decided.
fn next_after_update(
    preparer: &Preparer,
    view: &View,
    now: Timestamp,
    task: TaskName,
    spec: TaskSpec,
) -> ServiceResult<Option<Next>> {
    let mut put = PutTask {
        task,
        spec,
        mode: PutMode::Upsert,
        begins: TaskStatus::Active,
        idempotency: None,
        prepared: None,
        author: None,
        rollback_of: None,
    };
    preparer.dry_run(view, now.max(view.time()), &mut put)?;
    Ok(put.prepared.and_then(|prepared| prepared.next))
}

fn check_preview_count(count: usize) -> ServiceResult<()> {
    if (1..=limits::PREVIEW_COUNT).contains(&count) {
        return Ok(());
    }
    let message = format!("{count} is not between 1 and {}", limits::PREVIEW_COUNT);
    Err(ServiceError::field(Code::LimitExceeded, "count", message))
}

/// Converts the reply to a command that starts a run. `operation` names the request in an error.
pub(super) fn triggered(reply: Reply, operation: &str) -> ServiceResult<Triggered> {
    let started = |reply: RunReply| Triggered::new(reply.run, reply.occurrence);
    match reply {
        Reply::Run(reply) => Ok(started(reply)),
        Reply::Deduplicated(reply) => Ok(Triggered { deduplicated: true, ..started(reply) }),
        Reply::Delayed(reply, due_at) => Ok(Triggered { due_at: Some(due_at), ..started(reply) }),
        Reply::Repeated(first) => Ok(Triggered { repeated: true, ..triggered(*first, operation)? }),
        Reply::Rejected(rejection) => Err(rejection.into()),
        other => Err(unexpected_reply(&other, operation)),
    }
}

/// Builds the view of a task from its current definition, with secrets redacted.
fn task_view(
    plans: &PlanCache,
    view: &View,
    state: TaskState,
    spec: Option<TaskSpec>,
    extra: Option<TaskExtra>,
) -> ServiceResult<TaskView> {
    let missing = || ServiceError::new(Code::Internal, format!("task {} has no version {}", state.id, state.version));
    let mut spec = spec.ok_or_else(missing)?;
    redact::redact(&mut spec, view.level());
    let next =
        if spec.calendars().is_empty() || state.next.is_none() { state.next } else { next_firing(plans, view, &state) };
    let mut status = extra.map(|_| view.results(&state).map(ResultsView::from)).transpose()?;
    status.iter_mut().for_each(|status| status.deduplicated_jobs = state.details.deduplicated_jobs);
    if let Some(status) = status.as_mut().filter(|_| extra == Some(TaskExtra::Summary)) {
        let runs = view.runs_of(state.id, &RunQuery { max: limits::SUMMARY_RUNS, ..RunQuery::default() })?;
        status.recent_runs = runs.items.iter().map(Into::into).collect();
        status.schedules = spec.schedules.iter().map(describe).collect();
    }
    Ok(TaskView {
        id: state.id,
        name: state.display_name(),
        namespace: state.namespace,
        version: state.version,
        state: state.status,
        created_at: state.created_at,
        updated_at: state.version_at,
        next: next.map(NextView::from),
        status,
        decided_until: (state.decided_until > Timestamp::MIN).then_some(state.decided_until),
        remaining_fires: state.remaining,
        tally: state.tally,
        problem: None,
        spec,
    })
}

/// Explains why a task is paused, if `pause_on_failure` paused it. Resuming resets the count.
fn auto_pause_reason(task: &TaskState) -> Option<String> {
    let reached_limit = task.pause_on_failure.is_some_and(|max| task.failures >= max);
    let failures = task.failures;
    (reached_limit && task.status == TaskStatus::Paused)
        .then(|| format!("paused by pause_on_failure: {failures} runs in a row have failed"))
}

fn task_page(
    plans: &PlanCache,
    view: &View,
    query: TaskQuery,
    extra: Option<TaskExtra>,
) -> ServiceResult<Listed<TaskView>> {
    /// Definitions read at a time.
    const READ_BATCH: usize = 16;
    check_namespace(view, &query.namespace)?;
    let page = view.list_tasks(&query)?;
    let full_len = page.items.len();
    let mut next = page.next;
    let mut items = Vec::with_capacity(full_len);
    let mut bytes = 0;
    'page: for states in page.items.chunks(READ_BATCH) {
        let versions: Vec<_> = states.iter().map(|state| (state.id, state.version)).collect();
        for (state, spec) in states.iter().zip(view.specs(&versions)?) {
            let task = task_view(plans, view, state.clone(), spec, extra)?;
            bytes += task.spec.bytes();
            items.push(task);
            if bytes >= knob!(PageBytes, limits::PAGE_BYTES) {
                break 'page;
            }
        }
    }
    if items.len() < full_len {
        // Read the shortened page again to get its cursor.
        next = view.list_tasks(&TaskQuery { max: items.len(), ..query })?.next;
    }
    Ok((items, next))
}

/// Returns up to `count` occurrences, and no more than the remaining fires if those are limited.
fn occurrences(plan: &Plan, after: Timestamp, count: usize, left: Option<u32>) -> Preview {
    let count = left.map_or(count, |left| count.min(left as usize));
    Preview { items: plan.firings(after).take(count).map(NextView::from).collect(), schedules: Vec::new() }
}

#[cfg(test)]
mod tests {
    use campanile_model::{HttpTarget, Target};

    use super::*;
    use crate::testing::OneNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_page_ends_at_the_size_limit_whichever_fields_are_large() {
        let node = OneNode::start().await;
        let headers = (0..limits::HEADERS).map(|number| (format!("x-{number}"), "x".repeat(4000)));
        let large = HttpTarget { headers: headers.collect(), ..HttpTarget::new("http://127.0.0.1:9/") };
        let spec = TaskSpec { callback: Some(large.clone()), ..TaskSpec::plain(Vec::new(), Target::Http(large)) };
        for number in 0..20 {
            node.put(&format!("{number:02}"), spec.clone()).await;
        }
        let view = node.replica.store().view();
        let mut after = None;
        let mut pages = Vec::new();
        loop {
            let (items, next) =
                task_page(&PlanCache::default(), &view, TaskQuery { after, ..TaskQuery::default() }, None).unwrap();
            pages.push(items.len());
            if next.is_none() {
                break;
            }
            after = next;
        }
        assert_eq!(pages, [13, 7], "of {} bytes each", spec.bytes());
        node.stop().await;
    }
}
