//! Handles workers' heartbeats and completions. Answers from local state where possible, to keep them out of the log.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use campanile_model::api::{
    BeatRequest, BeatRun, Beaten, BeatenRun, Completed, CompletedRun, Holding, RetryAsked, RunReport, WorkResult,
};
use campanile_model::{
    Beat, Code, Command, Complete, CompleteItem, CompleteReply, Completion, HeartbeatItem, HeartbeatReply, Json, Level,
    Millis, Ratio, Reply, Run, RunId, RunState, Token, WorkerName, limits, parse_node_worker, text,
};
use campanile_seam::planted;
use campanile_store::{RunBlob, View};
use lru::LruCache;

use super::field_checks::{check_count, check_json_bytes, check_worker};
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::auth::check_runs;
use crate::error::unexpected_reply;

/// The longest retry delay that a worker may request. A task's retry policy has the same limit.
const MAX_RETRY_DELAY: Millis = Millis::from_days(7);
/// Maximum renewals cached.
const MAX_RENEWALS: usize = 100_000;
/// The latest lease renewals made through this node, cached so that not every heartbeat is written to the log.
pub struct Renewals(Mutex<LruCache<RunId, Renewal>>);

impl Default for Renewals {
    fn default() -> Self {
        // Unbounded so that it allocates on demand. `record` enforces the limit.
        Self(Mutex::new(LruCache::unbounded()))
    }
}

#[derive(Clone, Copy)]
struct Renewal {
    token: Token,
    /// Taken before the renewal was proposed.
    at: Instant,
    duration: Millis,
}

impl Renewals {
    /// Returns the time left on a lease, if less than a third of it has passed since its renewal.
    fn remaining(&self, run: &BeatRun, now: Instant) -> Option<Millis> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let renewal = cache.get(&run.run).filter(|renewal| renewal.token == run.token)?;
        let passed = Millis::from(now.saturating_duration_since(renewal.at));
        (passed.0 < renewal.duration.0 / 3).then(|| Millis(renewal.duration.0 - passed.0))
    }

    fn record(&self, run: &BeatRun, at: Instant, duration: Millis) {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.put(run.run, Renewal { token: run.token, at, duration });
        if cache.len() > MAX_RENEWALS {
            cache.pop_lru();
        }
    }
}

impl Service {
    /// Renews a worker's leases, and reports which of its runs it no longer holds.
    pub async fn heartbeat(&self, by: &Principal, namespace: String, request: BeatRequest) -> ServiceResult<Beaten> {
        self.authorize(&op::BEAT, by, Some(&namespace)).await?;
        // Nodes send heartbeats under reserved worker names.
        if !by.is_cluster() || parse_node_worker(&request.worker).is_none() {
            check_worker(&request.worker)?;
        }
        check_count("runs", request.runs.len(), limits::BEAT_RUNS)?;
        let at = self.clock.instant();
        let mut request = request;
        let mut responses = Vec::with_capacity(request.runs.len());
        let mut invalid = Vec::new();
        for (index, run) in request.runs.iter_mut().enumerate() {
            if let Some(error) = self.forbidden(by, &namespace, run.run)? {
                responses.push(Some(BeatenRun::refused(run.run, error.0.code, error.detail())));
                continue;
            }
            // An oversized value is dropped. It must not cost the worker this lease, or any other.
            let errors = drop_invalid_progress(&mut run.progress, &mut run.progress_data, self.level());
            invalid.extend(errors.into_iter().map(|error| (index, error)));
            if let Err(error) = check_json_bytes("checkpoint", run.checkpoint.as_ref(), limits::CHECKPOINT_BYTES) {
                run.checkpoint = None;
                invalid.push((index, error));
            }
            responses.push(self.cached_heartbeat(&namespace, &request.worker, run, at)?);
        }
        let unanswered = self.answer_lost_leases(&namespace, &request, &mut responses).await?;
        if !unanswered.is_empty() {
            let line = |index: &usize| {
                let BeatRun { run, token, progress, progress_data, checkpoint } = request.runs[*index].clone();
                let progress = progress.map(|progress| progress.0 as u16);
                HeartbeatItem { run, token, progress, checkpoint, progress_data }
            };
            let worker = WorkerName { namespace, name: request.worker };
            let beat = Beat { worker, lines: unanswered.iter().map(line).collect() };
            let lines = match self.report(by, Command::Beat(Box::new(beat))).await? {
                Reply::Beaten { lines } => lines,
                other => return Err(unexpected_reply(&other, "a heartbeat")),
            };
            for (index, reply) in unanswered.into_iter().zip(lines) {
                let run = &request.runs[index];
                if let HeartbeatReply::Leased(duration) = reply {
                    self.renewals.record(run, at, duration);
                }
                responses[index] = Some(heartbeat_item(run.run, reply));
            }
        }
        for (index, error) in invalid {
            let response = responses[index].take();
            responses[index] =
                response.map(|response| response.with_error(error.0.code, format!("ignored: {}", error.detail())));
        }
        Ok(Beaten { runs: responses.into_iter().flatten().collect() })
    }

    /// Answers for the runs that the worker does not hold. Returns the indexes of the responses that are still missing.
    async fn answer_lost_leases(
        &self,
        namespace: &str,
        request: &BeatRequest,
        responses: &mut [Option<BeatenRun>],
    ) -> ServiceResult<Vec<usize>> {
        let mut unanswered: Vec<usize> = (0..responses.len()).filter(|index| responses[*index].is_none()).collect();
        let status_of = |index: &usize| {
            let BeatRun { run, token, .. } = &request.runs[*index];
            self.attempt_status(namespace, &request.worker, *run, *token)
        };
        // With no runs in the request, nothing else would reveal a missing namespace.
        let lacks_namespace = request.runs.is_empty() && check_namespace(&self.view(), namespace).is_err();
        // Write nothing for runs that the worker does not hold: a request can name thousands.
        if lacks_namespace
            || unanswered
                .iter()
                .map(status_of)
                .collect::<ServiceResult<Vec<_>>>()?
                .iter()
                .any(|status| *status != AttemptStatus::MaybeHeld)
        {
            // This node may be behind.
            self.barrier(Consistency::Linearizable).await?;
            check_namespace(&self.view(), namespace)?;
            for index in &unanswered {
                let reply = match status_of(index)? {
                    AttemptStatus::NotHeld => HeartbeatReply::Lost,
                    AttemptStatus::Ended(state) => HeartbeatReply::Ended(state),
                    AttemptStatus::MaybeHeld => continue,
                };
                responses[*index] = Some(heartbeat_item(request.runs[*index].run, reply));
            }
            unanswered.retain(|index| responses[*index].is_none());
        }
        Ok(unanswered)
    }

    /// Returns the error for a run whose queue the caller may not work on.
    pub(super) fn forbidden(&self, by: &Principal, namespace: &str, run: RunId) -> ServiceResult<Option<ServiceError>> {
        match check_runs(&self.view(), by.rights(), namespace, std::iter::once(run)) {
            Ok(()) => Ok(None),
            Err(rejection) if rejection.code == Code::Forbidden => Ok(Some(ServiceError(rejection))),
            Err(rejection) => Err(ServiceError(rejection)),
        }
    }

    /// Answers a heartbeat without a write, if the lease was renewed recently, is still held, and has no new checkpoint
    /// or progress.
    fn cached_heartbeat(
        &self,
        namespace: &str,
        worker: &str,
        run: &BeatRun,
        now: Instant,
    ) -> ServiceResult<Option<BeatenRun>> {
        let Some(duration) = self.renewals.remaining(run, now).filter(|_| run.checkpoint.is_none()) else {
            return Ok(None);
        };
        let is_cancelled = |row: &Run| row.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        // Knowing the token does not prove that this worker holds the lease: tokens can be guessed.
        let is_own = |row: &Run| row.lease().is_some_and(|lease| lease.worker == worker);
        let row = self.view().run(run.run)?.filter(|row| row.token == run.token && is_own(row));
        let in_namespace = |row: &Run| row.work.as_ref().is_some_and(|work| work.route.namespace == namespace);
        let Some(row) = row.filter(|row| in_namespace(row) && !is_cancelled(row)) else { return Ok(None) };
        let is_unchanged = !has_new_progress(&self.view(), run, &row)?;
        Ok(is_unchanged.then(|| heartbeat_item(run.run, HeartbeatReply::Leased(duration))))
    }

    /// Classifies, from local state, the attempt that a heartbeat names.
    fn attempt_status(&self, namespace: &str, worker: &str, run: RunId, token: Token) -> ServiceResult<AttemptStatus> {
        let in_namespace = |row: &Run| row.work.as_ref().is_some_and(|work| work.route.namespace == namespace);
        let Some(row) = self.view().run(run)?.filter(in_namespace) else { return Ok(AttemptStatus::NotHeld) };
        let was_issued = row.token == token || row.attempts.iter().any(|attempt| attempt.token == token);
        let is_internal = row.work.as_ref().is_some_and(|work| work.route.queue.starts_with('@'));
        Ok(match row.state {
            _ if !was_issued && !planted!(StaleWorkerAccepted) => AttemptStatus::NotHeld,
            _ if !is_internal && is_held_by_other(&row, token, worker) => AttemptStatus::NotHeld,
            state if state.is_finished() && row.token == token && !is_internal => AttemptStatus::Ended(state),
            _ => AttemptStatus::MaybeHeld,
        })
    }

    /// Records the outcomes of runs, with a response for each. An item that failed to parse arrives as `Err`, holding
    /// its response.
    pub async fn complete(
        &self,
        by: &Principal,
        namespace: String,
        worker: String,
        runs: Vec<Result<RunReport, CompletedRun>>,
    ) -> ServiceResult<Completed> {
        self.authorize(&op::COMPLETE, by, Some(&namespace)).await?;
        check_worker(&worker)?;
        check_count("runs", runs.len(), limits::CLAIM_RUNS as usize)?;
        let mut responses: Vec<Option<CompletedRun>> = Vec::with_capacity(runs.len());
        let mut lines = Vec::new();
        for run in runs {
            let run = match run {
                Ok(run) => run,
                Err(response) => {
                    responses.push(Some(response));
                    continue;
                }
            };
            let error = self.forbidden(by, &namespace, run.run)?.or_else(|| check_completion(&run, self.level()).err());
            responses.push(error.map(|error| rejected_completion(run.run, error)));
            if matches!(responses.last(), Some(None)) {
                lines.push(completion_item(run, self.level()));
            }
        }
        let local = self.local_completion_replies(&namespace, &worker, &lines).await?;
        let runs: Vec<RunId> = lines.iter().map(|line| line.run).collect();
        let unanswered = lines.into_iter().zip(&local).filter(|(_, local)| local.is_none());
        let unanswered: Vec<CompleteItem> = unanswered.map(|(line, _)| line).collect();
        let mut completed = Vec::new();
        if !unanswered.is_empty() {
            let worker = WorkerName { namespace, name: worker };
            if unanswered.iter().any(|line| line.result.gives_back() || line.result.is_unreadable()) {
                self.probation.record_release(&worker);
            }
            completed =
                match self.report(by, Command::Complete(Box::new(Complete { worker, lines: unanswered }))).await? {
                    Reply::Completed { lines } => lines,
                    other => return Err(unexpected_reply(&other, "a completion")),
                };
        }
        let mut completed = completed.into_iter();
        let replies = local.into_iter().map(|local| local.or_else(|| completed.next()));
        let mut reply_items =
            runs.into_iter().zip(replies).filter_map(|(run, reply_items)| Some(completed_run(run, reply_items?)));
        Ok(Completed {
            runs: responses.into_iter().filter_map(|response| response.or_else(|| reply_items.next())).collect(),
        })
    }

    /// Answers the completions that need no write: those of attempts that have ended, or that the worker never held. A
    /// worker may repeat a completion.
    async fn local_completion_replies(
        &self,
        namespace: &str,
        worker: &str,
        lines: &[CompleteItem],
    ) -> ServiceResult<Vec<Option<CompleteReply>>> {
        let look_up = || {
            let view = self.view();
            lines
                .iter()
                .map(|line| local_completion_reply(&view, namespace, worker, line))
                .collect::<ServiceResult<Vec<_>>>()
        };
        let replies = look_up()?;
        let lacks_namespace = lines.is_empty() && check_namespace(&self.view(), namespace).is_err();
        if !lacks_namespace && replies.iter().all(Option::is_none) {
            return Ok(replies);
        }
        // This node may not have applied the attempt yet.
        self.barrier(Consistency::Linearizable).await?;
        check_namespace(&self.view(), namespace)?;
        look_up()
    }
}

/// Answers a completion from local state. Returns `None` if the log must decide: the worker may hold the run, or a node
/// executes it.
fn local_completion_reply(
    view: &View,
    namespace: &str,
    worker: &str,
    line: &CompleteItem,
) -> ServiceResult<Option<CompleteReply>> {
    let Some(run) = view.run(line.run)? else { return Ok(Some(CompleteReply::Lost)) };
    match run.work.as_ref().filter(|work| work.route.namespace == namespace) {
        None => Ok(Some(CompleteReply::Lost)),
        Some(work) if work.route.queue.starts_with('@') || planted!(StaleWorkerAccepted) => Ok(None),
        Some(_) if line.is_late_result(&run, worker) => Ok(None),
        Some(_) if is_held_by_other(&run, line.token, worker) => Ok(Some(CompleteReply::Lost)),
        Some(_) => Ok(view.duplicate_completion_reply(&run, line)?),
    }
}

/// Returns whether another worker holds the attempt, whose token anyone can read. With authentication on, the log
/// checks this again.
pub(super) fn is_held_by_other(run: &Run, token: Token, worker: &str) -> bool {
    let current_lease = run.lease().filter(|_| run.token == token);
    current_lease.is_some_and(|lease| lease.worker != worker)
}

/// What local state says about the attempt that a heartbeat names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttemptStatus {
    /// The attempt is unknown in this namespace, or another worker holds it.
    NotHeld,
    /// It was the last attempt of a run that ended in this state.
    Ended(RunState),
    /// The log must decide who holds the attempt.
    MaybeHeld,
}

fn has_new_progress(view: &View, run: &BeatRun, row: &Run) -> ServiceResult<bool> {
    let has_new_fraction = run.progress.is_some_and(|reported| Some(reported.0) != row.progress().map(u32::from));
    Ok(has_new_fraction
        || (run.progress_data.is_some() && run.progress_data != view.run_blob(row.id, RunBlob::Progress)?))
}

/// Drops the parts of a reported progress that cannot be stored, and returns what is wrong with them.
fn drop_invalid_progress(progress: &mut Option<Ratio>, data: &mut Option<Json>, level: Level) -> Vec<ServiceError> {
    let mut errors = Vec::new();
    if progress.take_if(|progress| *progress > Ratio::ONE).is_some() {
        errors.push(ServiceError::field(Code::LimitExceeded, "progress", "must be at most 1"));
    }
    if let Err(error) = check_json_bytes("progress_data", data.as_ref(), limits::PROGRESS_BYTES) {
        *data = None;
        errors.push(error);
    }
    let since = campanile_model::since!(StoredProgress);
    if data.take_if(|_| level < since).is_some() {
        errors.push(ServiceError::field(Code::LevelTooLow, "progress_data", format!("it needs feature level {since}")));
    }
    errors
}

fn heartbeat_item(run: RunId, reply: HeartbeatReply) -> BeatenRun {
    let (state, expires_in, reason) = match reply {
        HeartbeatReply::Leased(left) => {
            (Holding::Ok, Some(left), (left == Millis(0)).then_some("the attempt has reached its timeout"))
        }
        HeartbeatReply::Ended(state) => return BeatenRun::ended(run, state),
        HeartbeatReply::ToStop(left) => {
            let reason = "the run was cancelled: it can still be completed until the lease expires";
            (Holding::Cancel, Some(left), Some(reason))
        }
        HeartbeatReply::ToStopNow(left) => (Holding::Cancel, Some(left), Some("the run was cancelled")),
        HeartbeatReply::Lost => (Holding::Lost, None, None),
    };
    let stop_now = matches!(reply, HeartbeatReply::ToStopNow(_));
    BeatenRun { run, state, expires_in, stop_now, reason: reason.map(str::to_owned), code: None }
}

/// Builds the response to a completion that is invalid or forbidden.
pub fn rejected_completion(run: RunId, error: ServiceError) -> CompletedRun {
    CompletedRun::refused(run, error.status().as_u16(), error.0.code, error.detail())
}

fn completed_run(run: RunId, reply: CompleteReply) -> CompletedRun {
    let refused = |code, detail: String| CompletedRun::refused(run, 409, code, detail);
    match reply {
        CompleteReply::Taken(state) => CompletedRun::accepted(run, state),
        CompleteReply::LeftMessages(count) => {
            CompletedRun { untaken_messages: Some(count), ..CompletedRun::accepted(run, RunState::Succeeded) }
        }
        CompleteReply::Otherwise(state) => {
            let code = if state.is_finished() { Code::RunFinished } else { Code::LeaseLost };
            refused(
                code,
                format!("this attempt has already ended with a different result, and the run is {}", state.as_str()),
            )
        }
        CompleteReply::HasOpenSteps => {
            refused(Code::RunLive, "a step of the run is open; release the run instead".into())
        }
        CompleteReply::Lost => refused(Code::LeaseLost, "this worker does not hold the run".into()),
    }
}

fn completion_item(mut run: RunReport, level: Level) -> CompleteItem {
    // Progress must not cost a run its result.
    drop_invalid_progress(&mut run.progress, &mut run.progress_data, level);
    let progress = run.progress.filter(|_| level >= campanile_model::since!(StoredProgress));
    let stack = run.stack.map(|stack| text::shorten(stack, limits::STACK_BYTES));
    let output_tail = run.output_tail.map(|tail| text::plain_tail(&tail, limits::OUTPUT_TAIL_BYTES));
    let result = match run.result {
        WorkResult::Succeed => Completion::Succeeded { output: run.output },
        WorkResult::Fail => Completion::Failed {
            error: run.error.unwrap_or_default(),
            retry: if run.unreadable { RetryAsked::Unreadable } else { run.retry.unwrap_or_default() },
            prepared: None,
        },
        WorkResult::Decline if run.unhandled => Completion::Unhandled,
        WorkResult::Decline => Completion::Declined,
        WorkResult::Release => match run.retry {
            Some(RetryAsked::After(delay)) if delay > Millis(0) => Completion::Postponed(delay),
            _ => Completion::Released,
        },
    };
    let item = CompleteItem {
        stack,
        output_tail,
        outlasts: run.outlasts,
        is_throttled: run.throttled && level >= campanile_model::since!(Breakers),
        progress: progress.map(|progress| progress.0 as u16),
        progress_data: run.progress_data,
        ..CompleteItem::new(run.run, run.token, result)
    };
    item.with_failure(run.failure)
}

fn check_completion(run: &RunReport, level: Level) -> ServiceResult<()> {
    check_json_bytes("output", run.output.as_ref(), level.output_bytes())?;
    let invalid = |field, message: &str| Err(ServiceError::field(Code::InvalidField, field, message));
    let is_delayed_release = run.result == WorkResult::Release && matches!(run.retry, Some(RetryAsked::After(_)));
    match run.result {
        result if result != WorkResult::Fail && run.error.is_some() => invalid("error", "only with `fail`"),
        result if result != WorkResult::Fail && run.retry.is_some() && !is_delayed_release => {
            invalid("retry", "only with `fail`, or as a delay with `release`")
        }
        result if result != WorkResult::Fail && run.stack.is_some() => invalid("stack", "only with `fail`"),
        result if result != WorkResult::Fail && run.output_tail.is_some() => invalid("output_tail", "only with `fail`"),
        result if result != WorkResult::Fail && run.unreadable => invalid("unreadable", "only with `fail`"),
        result if result != WorkResult::Fail && run.failure.is_some() => invalid("failure", "only with `fail`"),
        WorkResult::Release | WorkResult::Decline if run.outlasts => {
            invalid("outlasts", "only with `succeed` or `fail`")
        }
        _ if run.throttled && !is_delayed_release => invalid("throttled", "only with `release` and a delay"),
        result if result != WorkResult::Decline && run.unhandled => invalid("unhandled", "only with `decline`"),
        result if result != WorkResult::Succeed && run.output.is_some() => invalid("output", "only with `succeed`"),
        _ => match run.retry {
            Some(RetryAsked::After(after)) if after > MAX_RETRY_DELAY => Err(ServiceError::field(
                Code::LimitExceeded,
                "retry",
                format!("{after} is more than {MAX_RETRY_DELAY}"),
            )),
            _ => Ok(()),
        },
    }
}
