//! Lists, replays and purges dead letters: runs that have failed permanently.

use campanile_model::api::{DeadAnswer, DeadRequest, DeadRun, RunView};
use campanile_model::{
    Code, Command, HTTP_QUEUE, Idempotency, Json, Phase, Plan, Rejection, Reply, RetryRun, Run, RunContext, RunId,
    RunSource, StartRun, TaskName, WorkState, limits, templates,
};
use campanile_store::{DeadLetterQuery, Page, RunBlob, View};

use super::admission::check_page_size;
use super::field_checks::{check_count, check_json_bytes};
use super::runs::find_run;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, find_task, op};
use crate::error::unexpected_reply;

/// Maximum total payload bytes in one log entry. Each replayed run gets its own copy of the request's payload.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Maximum pages of dead letters that one request scans.
const MAX_PAGES: usize = 1000;

/// Selects one page of a queue's dead letters.
pub struct DeadLetterFilter {
    pub namespace: String,
    pub queue: String,
    /// Only the dead letters of the task with this name or id.
    pub task: Option<String>,
    pub max: usize,
    pub after: Option<Vec<u8>>,
}

impl Service {
    /// Builds the command that replays a dead letter. It starts nothing if another request replays or purges the letter
    /// first.
    fn replay_command(&self, retry: RetryRun) -> Command {
        let RetryRun { namespace, run, payload, idempotency } = retry;
        let source = RunSource::Letter(run);
        let context = RunContext::default();
        Command::StartRun(Box::new(StartRun {
            namespace,
            what: source,
            payload,
            carried: context,
            idempotency,
            options: None,
        }))
    }

    /// Lists the dead letters of a queue, oldest first.
    pub async fn list_dead_letters(
        &self,
        by: &Principal,
        query: DeadLetterFilter,
        consistency: Consistency,
    ) -> ServiceResult<Listed<RunView>> {
        self.authorize(&op::LIST_DEAD, by, Some(&query.namespace)).await?;
        check_page_size(query.max)?;
        self.dead_letter_page(query, consistency).await
    }

    async fn dead_letter_page(
        &self,
        query: DeadLetterFilter,
        consistency: Consistency,
    ) -> ServiceResult<Listed<RunView>> {
        self.barrier(consistency).await?;
        self.read(&query.namespace.clone(), move |view| dead_letters(view, query)).await
    }

    /// Replays or purges dead letters: those named in the request, or else up to `max`, oldest first. With an
    /// idempotency key, a repeated request starts each run only once.
    pub async fn replay_or_purge(
        &self,
        by: &Principal,
        namespace: String,
        queue: String,
        request: DeadRequest,
        idempotency: Option<Idempotency>,
        replay: bool,
    ) -> ServiceResult<DeadAnswer> {
        let operation = if replay { &op::REPLAY_DEAD } else { &op::PURGE_DEAD };
        self.authorize(operation, by, Some(&namespace)).await?;
        let max = self.check_dead_request(&request, idempotency.is_some(), replay)?;
        if let Some(named) = request.runs.clone() {
            self.barrier(Consistency::Linearizable).await?;
            let payload = request.payload.clone();
            let own_namespace = namespace.clone();
            let runs = self.read(&namespace, move |view| {
                let runs = look_up_letters(view, own_namespace, queue, named)?;
                if replay { resolve_duplicates(view, runs, payload.as_ref()) } else { Ok(runs) }
            });
            let runs =
                self.replay_or_purge_page(by, namespace.clone(), runs.await?, request, idempotency, replay).await?;
            return Ok(DeadAnswer { runs, more: false });
        }
        // Rejected letters remain the oldest, so scan past them. Otherwise a repeated request would only ever find
        // those.
        let max = max.min(request.max as usize);
        let mut after = None;
        let mut response = DeadAnswer { runs: Vec::new(), more: false };
        let mut processed = 0;
        let mut rejected = 0;
        let page = |max, after| DeadLetterFilter {
            namespace: namespace.clone(),
            queue: queue.clone(),
            task: request.task.clone(),
            max,
            after,
        };
        for _ in 0..MAX_PAGES {
            let (found, next) =
                self.dead_letter_page(page(max - processed, after.take()), Consistency::Linearizable).await?;
            let runs = found
                .into_iter()
                .map(|run| DeadRun { run: run.id, replayed_as: None, code: None, detail: None })
                .collect();
            let runs = match self.replay_or_purge_page(by, namespace.clone(), runs, request.clone(), None, replay).await
            {
                // Earlier pages have been committed, and the caller must be told.
                Err(_) if processed > 0 => return Ok(DeadAnswer { more: true, ..response }),
                runs => runs?,
            };
            for run in runs {
                let count = if run.code.is_none() { &mut processed } else { &mut rejected };
                *count += 1;
                if *count <= max {
                    response.runs.push(run);
                }
            }
            after = next;
            if after.is_none() || processed == max || rejected >= limits::SCAN_ROWS {
                break;
            }
        }
        if after.is_some() {
            // The rest may all be letters of deleted tasks, which are not listed.
            let rest = self.dead_letter_page(page(1, after), Consistency::Stale).await;
            response.more = rest.map_or(true, |(found, next)| !found.is_empty() || next.is_some());
        }
        Ok(response)
    }

    /// Validates a replay or a purge. Returns how many runs can be started with its payload at one time.
    fn check_dead_request(&self, request: &DeadRequest, has_key: bool, replay: bool) -> ServiceResult<usize> {
        if !(1..=limits::PAGE_ITEMS as u32).contains(&request.max) {
            let message = format!("{} is not between 1 and {}", request.max, limits::PAGE_ITEMS);
            return Err(ServiceError::field(Code::LimitExceeded, "max", message));
        }
        let count = request.runs.as_ref().map_or(0, Vec::len);
        check_count("runs", count, limits::PAGE_ITEMS)?;
        check_json_bytes("payload", request.payload.as_ref(), self.level().payload_bytes())?;
        if request.payload.is_some() && !replay {
            return Err(ServiceError::field(Code::InvalidField, "payload", "a payload is only allowed with a replay"));
        }
        if request.task.is_some() && request.runs.is_some() {
            return Err(ServiceError::field(Code::InvalidField, "runs", "give either runs or task, not both"));
        }
        if has_key && request.runs.is_none() {
            let message =
                "an Idempotency-Key requires `runs`: without it, a repeated request would select different runs";
            return Err(ServiceError::field(Code::InvalidField, "Idempotency-Key", message));
        }
        let max = request.payload.as_ref().map_or(usize::MAX, |payload| MAX_BATCH_BYTES / payload.len().max(1));
        if count > max {
            let message = format!("at most {max} runs can be started with this payload at one time");
            return Err(ServiceError::field(Code::LimitExceeded, "runs", message));
        }
        Ok(max)
    }

    /// Replays or purges one page of dead letters, and records the outcome in each item.
    async fn replay_or_purge_page(
        &self,
        by: &Principal,
        namespace: String,
        mut letters: Vec<DeadRun>,
        request: DeadRequest,
        idempotency: Option<Idempotency>,
        replay: bool,
    ) -> ServiceResult<Vec<DeadRun>> {
        if request.dry_run && replay {
            return self.read(&namespace, move |view| dry_run_replay(view, letters, request.payload.as_ref())).await;
        }
        let runs: Vec<RunId> = letters.iter().filter(|run| is_pending(run)).map(|run| run.run).collect();
        if runs.is_empty() || request.dry_run {
            return Ok(letters);
        }
        if !replay {
            self.write(by, Command::ForgetDead { namespace, runs }).await?;
            return Ok(letters);
        }
        let retry = |run: RunId| {
            // A header cannot contain a newline, so no client's key can collide with this one.
            let key_for_run = |Idempotency { key, fingerprint }: &Idempotency| Idempotency {
                key: format!("{key}\n{run}"),
                fingerprint: *fingerprint,
            };
            let namespace = namespace.clone();
            let payload = request.payload.clone();
            RetryRun { namespace, run, payload, idempotency: idempotency.as_ref().map(key_for_run) }
        };
        let commands = runs.into_iter().map(|run| self.replay_command(retry(run))).collect();
        let replies = self.write_in_steps(by, commands).await?;
        for (run, reply) in letters.iter_mut().filter(|run| is_pending(run)).zip(replies) {
            let reply = if let Reply::Repeated(first) = reply { *first } else { reply };
            match reply {
                Reply::Run(reply) => run.replayed_as = Some(reply.run),
                Reply::Deduplicated(_) => run.code = Some(Code::Deduplicated.as_str().to_owned()),
                Reply::Rejected(rejection) => refuse(run, rejection),
                other => return Err(unexpected_reply(&other, "a retry")),
            }
        }
        if letters.iter().any(is_unresolved) {
            // Another request was faster. Respond as if this one had arrived after it.
            self.barrier(Consistency::Linearizable).await?;
            return self
                .read(&namespace, move |view| resolve_duplicates(view, letters, request.payload.as_ref()))
                .await;
        }
        Ok(letters)
    }
}

fn dead_letters(view: &View, filter: DeadLetterFilter) -> ServiceResult<Listed<RunView>> {
    let DeadLetterFilter { namespace, queue, task, max, after } = filter;
    check_dead_letter_queue(view, &namespace, &queue)?;
    let task = task.map(|name| find_task(view, &TaskName { namespace: namespace.clone(), name })).transpose()?;
    let page = view.dead_letters(&DeadLetterQuery { namespace, queue, task: task.map(|task| task.id), after, max })?;
    to_run_views(view, page)
}

/// Converts a page of runs to views, with the names of their tasks.
pub fn to_run_views(view: &View, page: Page<Run>) -> ServiceResult<Listed<RunView>> {
    let tasks: Vec<_> = page.items.iter().map(|run| run.task).collect();
    let names = view.tasks(&tasks)?.into_iter().map(|task| task.map(|task| task.display_name()));
    Ok((page.items.into_iter().zip(names).map(|(run, name)| RunView::new(run, name)).collect(), page.next))
}

/// Returns whether the item has no outcome yet.
fn is_pending(run: &DeadRun) -> bool {
    run.code.is_none() && run.replayed_as.is_none()
}

/// Returns whether the run is no longer a dead letter, and its replay has not been looked up yet.
fn is_unresolved(run: &DeadRun) -> bool {
    run.replayed_as.is_none() && run.code.as_deref() == Some(Code::NoDeadLetter.as_str())
}

/// Returns an item for each run, oldest first. A run that is not a dead letter of the queue gets an error code.
fn look_up_letters(view: &View, namespace: String, queue: String, mut runs: Vec<RunId>) -> ServiceResult<Vec<DeadRun>> {
    check_dead_letter_queue(view, &namespace, &queue)?;
    runs.sort_unstable();
    runs.dedup();
    let mut items = Vec::with_capacity(runs.len());
    for run in runs {
        if view.is_dead_letter(&namespace, &queue, run)? {
            items.push(DeadRun { run, replayed_as: None, code: None, detail: None });
            continue;
        }
        let (code, replayed_as) = match find_run(view, &namespace, run) {
            Ok((run, _)) if !run.state.is_finished() => (Code::RunLive, None),
            Ok(_) => (Code::NoDeadLetter, view.replay_of(run)?),
            Err(ServiceError(rejection)) if rejection.code == Code::RunNotFound => (Code::RunNotFound, None),
            Err(error) => return Err(error),
        };
        items.push(DeadRun { run, replayed_as, code: Some(code.as_str().to_owned()), detail: None });
    }
    Ok(items)
}

/// Reports a run that was already replayed as a success, because the caller may have lost the first response. Keeps the
/// error if the request has a different payload.
fn resolve_duplicates(view: &View, mut runs: Vec<DeadRun>, payload: Option<&Json>) -> ServiceResult<Vec<DeadRun>> {
    for item in &mut runs {
        if is_unresolved(item) {
            item.replayed_as = view.replay_of(item.run)?;
        }
        let Some(replay) = item.replayed_as else { continue };
        if payload.is_none() || view.run_blob(replay, RunBlob::Payload)?.as_ref() == payload {
            item.code = None;
        }
    }
    Ok(runs)
}

/// Predicts a replay's rejections for a dry run: by the plan, or because the task's keys do not fit the payload.
fn dry_run_replay(view: &View, mut runs: Vec<DeadRun>, payload: Option<&Json>) -> ServiceResult<Vec<DeadRun>> {
    for item in runs.iter_mut().filter(|item| is_pending(item)) {
        let Some(run) = view.run(item.run)? else { continue };
        let Some(task) = view.task(run.task)? else { continue };
        let Some(spec) = view.spec(task.id, task.version)? else { continue };
        let own = if payload.is_none() && run.own_payload { view.run_blob(run.id, RunBlob::Payload)? } else { None };
        let name = TaskName { name: task.display_name(), namespace: task.namespace };
        let keys = templates::keys(&spec, &name, payload.or(own.as_ref()), view.level());
        keys.err().into_iter().chain(replay_refusal(view, &run, payload)?).take(1).for_each(|why| refuse(item, why));
    }
    Ok(runs)
}

/// Checks that a queue can have dead letters. Webhooks have them too, although their queue has no row.
fn check_dead_letter_queue(view: &View, namespace: &str, queue: &str) -> ServiceResult<()> {
    if queue == HTTP_QUEUE { check_namespace(view, namespace) } else { check_queue(view, namespace, queue) }
}

pub fn check_queue(view: &View, namespace: &str, queue: &str) -> ServiceResult<()> {
    check_namespace(view, namespace)?;
    if view.queue(namespace, queue)?.is_none() {
        return Err(ServiceError::new(Code::QueueNotFound, format!("there is no queue {queue:?}")));
    }
    Ok(())
}

fn refuse(letter: &mut DeadRun, rejection: Rejection) {
    letter.code = Some(rejection.code.as_str().to_owned());
    letter.detail = (rejection.code == Code::RetryRefused).then_some(rejection.message);
}

/// Returns why the plan, or the run's chain, would refuse to replay a run.
pub(super) fn replay_refusal(view: &View, run: &Run, payload: Option<&Json>) -> ServiceResult<Option<Rejection>> {
    let mut why = view.chains().objection(run, payload)?;
    if let Some(task) = view.task(run.task)?.filter(|_| why.is_none() && run.work_state() == WorkState::InDoubt)
        && let Some(spec) = view.spec(task.id, task.version)?
        && let Plan::Stop(reason) =
            view.chains().plan_run(run, &spec, payload.or(view.retry_payload(run, &task)?.as_ref()), false)?
    {
        why = Some(reason.describe(""));
    }
    if why.is_none()
        && view.workflow_run(run.id)?.is_some_and(|it| it.phase == Phase::Done && !it.only_undoes_on_replay())
    {
        let request = campanile_model::api::RetryRequest { payload: payload.cloned(), ..Default::default() };
        why = super::retries::plan_of(view, run, &request)?.refusal;
    }
    Ok(why.map(|why| Rejection::new(Code::RetryRefused, why)))
}
