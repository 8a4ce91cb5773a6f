//! The worker's event loop: it claims runs, sends heartbeats and reports completions, with at most one call of each
//! kind in flight.
//!
//! The loop must never block on a single call: leases are renewed while a claim waits for runs and while a completion
//! gets no response. Handlers run in their own tasks ([`super::attempt`]).

mod claiming;
mod starting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::api::{BeatRequest, BeatRun, Beaten, Completed, Held, Holding, RetryAsked, RunReport, WorkResult};
use campanile_model::{Code, Json, Millis, RunId, Token, limits};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use self::claiming::{Claims, fits_in_claim};
use self::starting::WaitingRun;
use super::Worker;
use super::attempt::{HandlerExit, Outcome};
use super::claim::{ClaimExchange, ConfirmedClaim, HEARTBEAT_RETRY_DELAY};
use super::job::PendingUpdate;
use super::job_error::JobError;
use super::lease::Lease;
use super::log::{AttemptLog, Outbox};
use super::pace::Pace;
use super::report::{log_failure, log_untaken_messages, outcome_completion, send_results};
use super::steps::StepRequest;
use crate::error::{Error, ErrorKind, Result};

/// The delay after a failed call (on top of the client's own back-off), and the minimum interval between empty claims.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the first call with a result waits for its answer. Each repeat waits twice as long, for slow links.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);
/// The least time between two heartbeats that are sent only for progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A handler is hung if it still runs this long after its lease has ended.
pub(super) const HUNG_AFTER: Duration = Duration::from_secs(10);
/// The maximum number of completions in one call.
const MAX_COMPLETION_BATCH: usize = 250;
/// The maximum bytes of checkpoints, outputs and progress in one call. The rest of the body limit is for the remaining
/// fields.
const MAX_ATTACHED_BYTES: usize = limits::OUTPUT_BYTES + limits::PROGRESS_BYTES;

/// A call in flight, if there is one.
type InFlight<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;
/// A finished heartbeat call: when it was sent, the request, and the response.
type HeartbeatExchange = (Instant, BeatRequest, Result<Beaten>);
type CompletionExchange = (Vec<RunReport>, Result<Completed>);

pub(super) struct EventLoop {
    worker: Worker,
    claims: Claims,
    /// Whether a completion has been accepted, and no call has failed since.
    is_healthy: bool,
    attempts: BTreeMap<Held, Attempt>,
    waiting: VecDeque<WaitingRun>,
    pace: Pace,
    /// The runs of hung handlers, which have no slot any more.
    hung: BTreeSet<RunId>,
    /// Carries handler exits. Its capacity is the worker's, so a send never waits.
    exits: (mpsc::Sender<HandlerExit>, mpsc::Receiver<HandlerExit>),
    /// Notified when a handler saves a checkpoint or reports progress.
    updated: Arc<Notify>,
    outbox: Arc<Outbox>,
    step_requests: mpsc::Sender<StepRequest>,
    /// How many runs the worker may hold now, or why it claims none.
    room: std::result::Result<u32, String>,
    /// When `room` is next updated, if it can change.
    admission_at: Option<Instant>,
    claim_call: InFlight<Option<ClaimExchange>>,
    /// The first heartbeat for the runs of the last claim. The next claim waits for it.
    confirm_call: InFlight<Result<ConfirmedClaim>>,
    heartbeat_call: InFlight<HeartbeatExchange>,
    completion_call: InFlight<CompletionExchange>,
    /// The maximum number of completions in the next call. Reduced while a call is rejected as too large.
    completion_batch: usize,
    completion_timeout: Duration,
    claim_at: Instant,
    /// When the next heartbeat is due. `None` while there is no lease to renew, or a heartbeat is in flight.
    heartbeat_at: Option<Instant>,
    /// When the last heartbeat was sent.
    heartbeat_sent_at: Instant,
    complete_at: Instant,
}

/// A run that was started or given back, until the cluster has its result or has taken the lease away.
struct Attempt {
    received_at: Instant,
    started_at: Instant,
    lease: watch::Sender<Lease>,
    update: Arc<PendingUpdate>,
    log: Arc<AttemptLog>,
    /// When the handler is cancelled, and the run's timeout, if the worker enforces that.
    times_out: Option<(Instant, Millis)>,
    ownership: Ownership,
    /// The handler goes on past the lease, and its result is sent until it is answered.
    outlasts: bool,
    /// The result to report, once the handler has ended.
    completion: Option<RunReport>,
    /// Whether a call in flight has that result.
    is_reporting: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ownership {
    Leased,
    /// Still leased, but the run must be given back: the drain deadline has passed, or it was cancelled without grace.
    Releasing,
    /// Still leased, but the attempt has reached this timeout.
    TimedOut(Millis),
    /// The cluster has reported that this worker no longer holds the lease.
    Lost,
}

impl Attempt {
    fn heartbeat_at(&self, now: Instant, last_sent_at: Instant) -> Instant {
        let renew_at = self.lease.borrow().heartbeat_at();
        if self.update.has_checkpoint() {
            now
        } else if self.update.has_progress() && self.completion.is_none() {
            // The result of a short job takes its progress along.
            renew_at.min(last_sent_at.max(self.started_at) + PROGRESS_INTERVAL)
        } else {
            renew_at
        }
    }

    /// Returns when a handler that has lost its run counts as hung.
    fn hung_at(&self) -> Option<Instant> {
        (self.ownership == Ownership::Lost).then(|| self.lease.borrow().drop_at() + HUNG_AFTER)
    }

    fn stop(&mut self, ownership: Ownership) {
        self.ownership = ownership;
        self.lease.send_modify(|lease| lease.cancel(Instant::now()));
    }

    /// Returns the completion if it can be sent now. Unless the run succeeded, a pending checkpoint must be sent first,
    /// because the cluster rejects it after the completion.
    fn ready_completion(&self) -> Option<&RunReport> {
        self.completion
            .as_ref()
            .filter(|_| !self.is_reporting)
            .filter(|completion| completion.result == WorkResult::Succeed || !self.update.has_checkpoint())
    }
}

impl EventLoop {
    pub fn new(worker: Worker, outbox: Arc<Outbox>, step_requests: mpsc::Sender<StepRequest>) -> Self {
        let now = Instant::now();
        let exits = mpsc::channel(worker.capacity() as usize);
        Self {
            outbox,
            step_requests,
            room: Ok(worker.capacity()),
            admission_at: worker.admission.as_ref().map(|_| now),
            claims: Claims::new(&worker),
            worker,
            is_healthy: false,
            attempts: BTreeMap::new(),
            waiting: VecDeque::new(),
            pace: Pace::default(),
            hung: BTreeSet::new(),
            exits,
            updated: Arc::default(),
            claim_call: None,
            confirm_call: None,
            heartbeat_call: None,
            completion_call: None,
            completion_batch: MAX_COMPLETION_BATCH,
            completion_timeout: COMPLETION_TIMEOUT,
            claim_at: now,
            heartbeat_at: None,
            heartbeat_sent_at: now,
            complete_at: now,
        }
    }

    pub async fn run(mut self) {
        let mut drain = self.worker.drain.subscribe();
        loop {
            let now = Instant::now();
            let drain_until = *drain.borrow_and_update();
            if drain_until.is_some_and(|until| until <= now) {
                self.release_running();
            }
            let times_out_at = self.stop_timed_out(now);
            let hung_at = self.give_up_hung(now);
            let declines_at = self.start_waiting(now, drain_until.is_some());
            self.update_room(now);
            self.start_heartbeat(now);
            let gather_until = self.gather_until(now);
            if gather_until.is_none() {
                self.start_claim(now, drain_until.is_some());
                self.start_completion(now);
            }
            if drain_until.is_some() && self.attempts.is_empty() && !self.is_claiming() {
                return;
            }
            let wakes = [
                Some(self.claim_at),
                self.heartbeat_at,
                Some(self.complete_at),
                drain_until,
                times_out_at,
                hung_at,
                declines_at,
                gather_until,
                self.admission_at,
            ];
            // Deadlines in the past were handled above.
            let wake_at = wakes.into_iter().flatten().filter(|at| *at > now).min();
            tokio::select! {
                biased;
                (sent_at, request, response) = wait_for_call(&mut self.heartbeat_call) => {
                    self.on_heartbeat_response(sent_at, request, response);
                }
                () = self.updated.notified() => self.schedule_heartbeat(Instant::now()),
                Some((held, outcome)) = self.exits.1.recv() => {
                    self.on_handler_exit(held, outcome);
                    while let Ok((held, outcome)) = self.exits.1.try_recv() {
                        self.on_handler_exit(held, outcome);
                    }
                }
                (request, response) = wait_for_call(&mut self.completion_call) => {
                    self.on_completion_response(request, response);
                }
                exchange = wait_for_call(&mut self.claim_call) => self.on_claim_response(exchange),
                claimed = wait_for_call(&mut self.confirm_call) => self.on_claim_confirmed(claimed),
                _ = drain.changed() => {}
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// Cancels the handlers that have reached their timeouts. Returns when the next one will.
    fn stop_timed_out(&mut self, now: Instant) -> Option<Instant> {
        let running = |attempt: &&mut Attempt| attempt.ownership == Ownership::Leased && attempt.completion.is_none();
        let next = self.attempts.values_mut().filter(running).filter_map(|attempt| {
            let (at, timeout) = attempt.times_out?;
            if at <= now {
                attempt.stop(Ownership::TimedOut(timeout));
            }
            (at > now).then_some(at)
        });
        next.min()
    }

    /// Frees the slots of hung handlers. Returns when the next one will be hung.
    fn give_up_hung(&mut self, now: Instant) -> Option<Instant> {
        let mut next = None;
        self.attempts.retain(|held, attempt| {
            let Some(at) = attempt.hung_at() else { return true };
            if at <= now {
                self.hung.insert(held.run);
                let message = format!("the handler of run {} has not stopped after its attempt ended", held.run);
                (self.worker.on_error)(&Error::new(ErrorKind::Refused, message));
            } else if next.is_none_or(|next| at < next) {
                next = Some(at);
            }
            at > now
        });
        next
    }

    /// Returns whether an earlier attempt of this run blocks a thread.
    fn is_still_running(&self, held: Held) -> bool {
        let blocks = |attempt: &Attempt| {
            attempt.completion.is_none()
                && (!attempt.update.threads.is_closed() || attempt.lease.borrow().drop_at() <= Instant::now())
        };
        let mut earlier = self.attempts.range(Held { token: Token::default(), ..held }..held);
        self.hung.contains(&held.run) || earlier.any(|(_, attempt)| blocks(attempt))
    }

    fn update_room(&mut self, now: Instant) {
        if let Some((room, interval)) = &self.worker.admission
            && self.admission_at.is_some_and(|at| at <= now)
        {
            self.room = room(self.attempts.len() as u32).map(|room| room.min(self.worker.capacity()));
            self.admission_at = Some(now + *interval);
        }
    }

    fn on_handler_exit(&mut self, held: Held, outcome: Option<Outcome>) {
        self.hung.remove(&held.run);
        let Some(attempt) = self.attempts.get_mut(&held) else { return };
        self.pace.record_job(Instant::now() - attempt.started_at);
        if let Some(Err(JobError { retry: RetryAsked::Unreadable, message, .. })) = &outcome {
            (self.worker.on_error)(&Error::new(ErrorKind::Refused, format!("run {}: {message}", held.run)));
        }
        attempt.completion = match (attempt.ownership, outcome) {
            (Ownership::Leased, Some(outcome)) => Some(outcome_completion(held, outcome)),
            (
                Ownership::Releasing | Ownership::TimedOut(_),
                Some(outcome @ (Ok(_) | Err(JobError { retry: RetryAsked::Never, .. }))),
            ) => Some(outcome_completion(held, outcome)),
            (Ownership::TimedOut(timeout), _) => {
                let error = JobError::new(format!("the attempt took longer than {timeout}"));
                Some(outcome_completion(held, Err(JobError { retry: RetryAsked::TimedOut, ..error })))
            }
            // A cancelled handler reports that it has stopped by returning an error.
            (Ownership::Releasing, _) => Some(RunReport::new(held.run, held.token, WorkResult::Release)),
            // The lease is gone, so the cluster would reject a completion.
            (Ownership::Leased, None) | (Ownership::Lost, _) => None,
        };
        attempt.completion.iter_mut().for_each(|completion| attempt.update.add_progress(completion));
        match &mut attempt.completion {
            Some(completion) if completion.result == WorkResult::Fail => {
                completion.output_tail = attempt.log.tail();
                // What a handler did before it was stopped stays unknown.
                completion.outlasts = attempt.outlasts && !attempt.lease.borrow().is_cancelled();
            }
            Some(completion) => completion.outlasts = attempt.outlasts && completion.result == WorkResult::Succeed,
            None => drop(self.attempts.remove(&held)),
        }
    }

    /// Starts one heartbeat for all leased runs, if one is due.
    fn start_heartbeat(&mut self, now: Instant) {
        if self.heartbeat_call.is_some() || self.heartbeat_at.is_none_or(|at| now < at) {
            return;
        }
        let leased = self.attempts.iter().filter(|(_, attempt)| attempt.ownership != Ownership::Lost);
        // The cluster may have granted shorter leases than the worker requested.
        let default_timeout = self.worker.claim.lease.to_std() / 6;
        let limit = leased
            .clone()
            .map(|(_, attempt)| attempt.lease.borrow().heartbeat_timeout())
            .fold(default_timeout, Duration::min);
        let mut budget = MAX_ATTACHED_BYTES;
        let runs: Vec<_> = leased.map(|(held, attempt)| attempt.update.heartbeat_item(*held, &mut budget)).collect();
        self.heartbeat_at = None;
        if runs.is_empty() {
            return;
        }
        self.heartbeat_sent_at = now;
        let client = self.worker.client.clone();
        let worker = self.worker.claim.worker.clone();
        self.heartbeat_call = Some(Box::pin(async move {
            let request = BeatRequest { worker, runs };
            let response = client.heartbeat_within(&request, limit).await;
            (now, request, response)
        }));
    }

    fn on_heartbeat_response(&mut self, sent_at: Instant, request: BeatRequest, response: Result<Beaten>) {
        let now = Instant::now();
        let heartbeat = match response {
            Ok(heartbeat) => heartbeat,
            Err(error) => {
                self.is_healthy = false;
                self.drop_expired_completions(now);
                self.heartbeat_at = Some(now + HEARTBEAT_RETRY_DELAY);
                if error.is_body_rejected() {
                    // Losing a checkpoint is better than losing the run.
                    request.runs.iter().for_each(|item| self.forget_update(item));
                }
                return (self.worker.on_error)(&error);
            }
        };
        let is_refused = heartbeat.runs.iter().any(|item_result| item_result.state == Holding::Refused);
        for (item, item_result) in request.runs.into_iter().zip(heartbeat.runs) {
            self.forget_update(&item);
            let has_failed = item_result.has_failed();
            if let Some(reason) = item_result.reason.filter(|_| item_result.code.is_some()) {
                let refused = Error::new(
                    ErrorKind::Refused,
                    format!("the heartbeat for run {} was rejected: {reason}", item.run),
                );
                (self.worker.on_error)(&refused);
            }
            if item_result.state == Holding::Refused {
                // The lease was not renewed, and keeps its current expiry.
                continue;
            }
            let held = Held { run: item.run, token: item.token };
            let Some(duration) = item_result.expires_in.filter(|_| item_result.state != Holding::Lost) else {
                self.on_lease_lost(held, has_failed);
                continue;
            };
            let Some(attempt) = self.attempts.get_mut(&held) else { continue };
            attempt.lease.send_modify(|lease| {
                lease.renew(sent_at, duration.to_std());
                if item_result.state == Holding::Cancel {
                    lease.cancel_gracefully(now);
                }
            });
            if item_result.stop_now && attempt.ownership == Ownership::Leased {
                attempt.stop(Ownership::Releasing);
            }
        }
        self.schedule_heartbeat(now);
        if is_refused {
            self.heartbeat_at = self.heartbeat_at.map(|at| at.max(now + HEARTBEAT_RETRY_DELAY));
        }
    }

    /// Stops resending the checkpoint and the progress in this heartbeat item.
    fn forget_update(&self, item: &BeatRun) {
        if let Some(attempt) = self.attempts.get(&Held { run: item.run, token: item.token }) {
            attempt.update.clear(item);
        }
    }

    fn schedule_heartbeat(&mut self, now: Instant) {
        let leased = self.attempts.values().filter(|attempt| attempt.ownership != Ownership::Lost);
        self.heartbeat_at = leased.map(|attempt| attempt.heartbeat_at(now, self.heartbeat_sent_at)).min();
    }

    /// Handles the cluster's report that this worker no longer holds a run.
    fn on_lease_lost(&mut self, held: Held, has_failed: bool) {
        let Some(attempt) = self.attempts.get_mut(&held) else { return };
        if attempt.outlasts && (has_failed || attempt.completion.is_some()) {
            // The result can still settle the run. Heartbeats go on at their usual rate, to learn of a reason to stop.
            let duration = self.worker.claim.lease.to_std();
            attempt.lease.send_modify(|lease| lease.renew(Instant::now(), duration));
        } else if attempt.completion.is_some() {
            // The completion has already been accepted, or would come too late.
            self.attempts.remove(&held);
        } else {
            attempt.stop(Ownership::Lost);
        }
    }

    /// Starts a call that reports the finished runs. Completions are resent until there is a response, for as long as
    /// their leases can be renewed.
    fn start_completion(&mut self, now: Instant) {
        if self.completion_call.is_some() || now < self.complete_at {
            return;
        }
        let keeps_successes = self.expects_next_claim();
        let runs = self.next_completions(|completion| !(keeps_successes && fits_in_claim(completion)));
        if runs.is_empty() {
            return;
        }
        self.set_reporting(&runs, true);
        let client = self.worker.client.clone();
        let worker = self.worker.claim.worker.clone();
        let limit = self.completion_timeout;
        self.completion_call = Some(Box::pin(async move {
            let response = send_results(&client, &worker, &runs, limit).await;
            (runs, response)
        }));
    }

    /// Returns the wanted completions that are ready, as many as fit in one call.
    fn next_completions(&self, is_wanted: impl Fn(&RunReport) -> bool) -> Vec<RunReport> {
        let mut budget = MAX_ATTACHED_BYTES;
        let fits = |completion: &&RunReport| {
            let left =
                budget.checked_sub(completion.output.iter().chain(&completion.progress_data).map(Json::len).sum());
            budget = left.unwrap_or(budget);
            left.is_some()
        };
        let ready = self.attempts.values().filter_map(Attempt::ready_completion);
        ready.filter(|&completion| is_wanted(completion)).filter(fits).take(self.completion_batch).cloned().collect()
    }

    fn set_reporting(&mut self, runs: &[RunReport], is_reporting: bool) {
        for report in runs {
            if let Some(attempt) = self.attempts.get_mut(&Held { run: report.run, token: report.token }) {
                attempt.is_reporting = is_reporting;
            }
        }
    }

    fn on_completion_response(&mut self, runs: Vec<RunReport>, response: Result<Completed>) {
        self.set_reporting(&runs, false);
        let completed = match response {
            Ok(completed) => completed,
            Err(error) => {
                self.is_healthy = false;
                let now = Instant::now();
                self.drop_expired_completions(now);
                self.complete_at = now + RETRY_DELAY;
                self.completion_timeout = self.completion_timeout.saturating_mul(2);
                if error.is_body_rejected() {
                    self.split_oversized_batch(&runs, &error);
                }
                return (self.worker.on_error)(&error);
            }
        };
        self.completion_batch = MAX_COMPLETION_BATCH;
        self.completion_timeout = COMPLETION_TIMEOUT;
        self.is_healthy = completed.runs.iter().all(|item_result| item_result.status == 200);
        for (report, item_result) in runs.into_iter().zip(completed.runs) {
            log_failure(&report, &item_result);
            log_untaken_messages(&item_result);
            let RunReport { run, token, result, .. } = report;
            if item_result.status == 403 {
                // The permission may take effect in a moment, so resend until the lease expires.
                self.attempts.entry(Held { run, token }).and_modify(|attempt| attempt.outlasts = false);
                let now = Instant::now();
                self.complete_at = now + RETRY_DELAY;
                self.drop_expired_completions(now);
            } else if item_result.code.as_deref() == Some(Code::UnknownField.as_str()) {
                // An upgraded node will take the result.
                self.complete_at = Instant::now() + RETRY_DELAY;
            } else if result == WorkResult::Succeed && item_result.code.as_deref() == Some(Code::LimitExceeded.as_str())
            {
                self.fail_for_output(Held { run, token }, item_result.detail.as_deref().unwrap_or_default());
            } else {
                // Whether accepted or rejected, the attempt is over.
                self.attempts.remove(&Held { run, token });
            }
            // A rejected release is not an error: the worker no longer holds the run either way.
            let is_release = matches!(result, WorkResult::Release | WorkResult::Decline);
            if let Some(detail) = item_result.detail.filter(|_| !is_release) {
                let refused =
                    Error::new(ErrorKind::Refused, format!("the completion of run {run} was rejected: {detail}"));
                (self.worker.on_error)(&refused.with_advice_for(item_result.code.as_deref().unwrap_or_default()));
            }
        }
    }

    /// Handles a completion call whose body was rejected. Halves the batch until that completion is alone, then
    /// reports that run as failed permanently, because another attempt would repeat its work. If that report is
    /// rejected too, forgets the run.
    fn split_oversized_batch(&mut self, runs: &[RunReport], error: &Error) {
        self.complete_at = Instant::now();
        let [RunReport { run, token, result, .. }] = runs else {
            self.completion_batch = runs.len() / 2;
            return;
        };
        self.completion_batch = MAX_COMPLETION_BATCH;
        let held = Held { run: *run, token: *token };
        if *result == WorkResult::Succeed {
            self.fail_for_output(held, &error.to_string());
        } else {
            self.attempts.remove(&held);
        }
    }

    /// Reports a success whose output was rejected as a permanent failure.
    fn fail_for_output(&mut self, held: Held, why: &str) {
        if let Some(attempt) = self.attempts.get_mut(&held) {
            let failed = JobError::unusable_output(format!("the cluster rejected the output: {why}"));
            attempt.completion = Some(outcome_completion(held, Err(failed)));
        }
    }

    /// Drops the completions that could not be delivered until a lease after their leases expired: a cluster that was
    /// down waits for them. Those that outlast their leases are kept. The deadline of a drain ends both waits.
    fn drop_expired_completions(&mut self, now: Instant) {
        let must_exit = self.worker.drain.borrow().is_some_and(|until| until <= now);
        self.attempts.retain(|held, attempt| {
            let Some(completion) = &attempt.completion else { return true };
            let held_until = attempt.lease.borrow().held_until();
            let may_be_taken = attempt.outlasts || now < held_until + self.worker.claim.lease.to_std();
            let is_kept = now < held_until || (may_be_taken && !must_exit);
            if !is_kept && completion.outlasts {
                let result = completion.error.as_deref().unwrap_or("success");
                let message = format!("giving up on reporting the result of run {}: {result}", held.run);
                (self.worker.on_error)(&Error::new(ErrorKind::Unreachable, message));
            }
            is_kept
        });
    }

    /// Cancels the handlers that are still running at the drain deadline, so that their runs are released.
    fn release_running(&mut self) {
        for (held, attempt) in &mut self.attempts {
            if attempt.ownership == Ownership::Leased && attempt.completion.is_none() {
                attempt.stop(Ownership::Releasing);
                if !attempt.update.threads.is_closed() {
                    tracing::warn!(run = %held.run, "the worker keeps this run, and waits until its thread ends");
                }
            }
        }
    }
}

/// Waits for the call in flight and clears it. Never resolves if there is none.
async fn wait_for_call<T>(call: &mut InFlight<T>) -> T {
    let Some(in_flight) = call else { return std::future::pending().await };
    let output = in_flight.await;
    *call = None;
    output
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
