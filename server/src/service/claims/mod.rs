//! Handles workers' claim requests, long-polling until runs are available.

pub(crate) mod probation;
mod response;
pub(crate) mod waiters;

use std::mem::take;
use std::time::{Duration, Instant};

use campanile_model::api::{BeatRequest, ClaimRequest, ClaimResponse, Held, RefusedQueue};
use campanile_model::{
    AboutWorker, Claim, ClaimReply, Code, Command, DURABLE_LABEL, Labels, Millis, Rejection, Reply, Timestamp,
    WORKER_LABEL, WorkerDetails, WorkerName, WorkerOrder, limits, private_queue, worker_tag,
};
use campanile_seam::{self as seam, knob};
use campanile_store::View;
use futures::future::{OptionFuture, join3};

use super::field_checks::{check_bytes, check_count, check_worker};
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::{check_labels, check_queue_name};
use crate::error::unexpected_reply;
pub(crate) use response::described_run;
use waiters::WaitHandle;

/// Delay before checking again after a claim came back empty, or was skipped because other claims were in flight.
const RECHECK_DELAY: Duration = Duration::from_millis(25);
/// Claims take their read barrier together, at multiples of this interval, because each barrier costs a round
/// trip through the cluster.
const BARRIER_INTERVAL: Millis = Millis(250);
/// Empty claims end slightly early, at multiples of this interval. Waking separately for each of thousands of claims
/// costs more than responding to them.
const DEADLINE_GRANULARITY: Millis = Millis(250);
/// Shorter waits keep their exact deadline, because rounding would remove too much of them.
const MIN_ROUNDED_WAIT: Millis = Millis::from_secs(10);
/// How long a claim waits for the other nodes to end the requests that it repeats.
const END_CLAIM_TIMEOUT: Duration = Duration::from_millis(250);
/// Delay for a worker on probation, so that other waiters get runs first.
const PROBATION_DELAY: Duration = Duration::from_millis(200);
/// A busy worker that finds only a few new runs waits this long for more. Under a steady stream of jobs, it would
/// otherwise make a request and a log entry for each. A job that finds the worker waiting is not delayed.
const GATHER_DELAY: Duration = Duration::from_millis(3);
const GATHER_RUNS: u32 = 8;

/// How hard a claim looks for runs before it returns without any.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effort {
    Thorough,
    /// It takes only what this node knows of and no other claim has asked for. The worker's next claim finds the rest.
    Quick,
}

fn node_is_behind() -> ServiceError {
    let message = "this node is behind; repeat the claim with the same claim_id, or the runs return to their queue";
    ServiceError::new(Code::OutcomeUnknown, message)
}

fn may_work(mode: WorkerOrder, request: &ClaimRequest) -> bool {
    mode == WorkerOrder::Work && request.busy.is_none()
}

impl Service {
    /// Claims runs for a worker, waiting up to `request.wait` for some to become available.
    ///
    /// A claim that carries completions or heartbeats waits only with `confirm`. Its three parts are proposed at the same
    /// time, so that they can share a log entry, and each is carried out even if another fails.
    pub async fn claim(
        &self,
        by: &Principal,
        namespace: String,
        mut request: ClaimRequest,
    ) -> ServiceResult<ClaimResponse> {
        self.authorize(&op::CLAIM, by, Some(&namespace)).await?;
        check_claim(&request)?;
        if request.max == 0 {
            // A slot that becomes free must not wait for this claim.
            request.wait = Millis(0);
        }
        if !request.confirm || self.view().level() < campanile_model::since!(ClaimsAhead) {
            request.ahead = 0;
        }
        let completions = take(&mut request.completions);
        let heartbeats = take(&mut request.heartbeats);
        if completions.is_empty() && heartbeats.is_empty() {
            self.end_earlier_requests(&namespace, &request).await;
            return self.claim_runs(by, namespace, request, Effort::Thorough).await;
        }
        let worker = request.worker.clone();
        let name = WorkerName { namespace: namespace.clone(), name: worker.clone() };
        if request.claim_id.as_ref().is_some_and(|id| self.waiters.has_ended(&name, id)) {
            // Its repeat has overtaken it, as on a slow link with large results. Nobody would receive new runs.
            request.max = 0;
            request.ahead = 0;
        }
        let completing = (!completions.is_empty())
            .then(|| self.complete(by, namespace.clone(), worker.clone(), completions.into_iter().map(Ok).collect()));
        let renewing = (!heartbeats.is_empty())
            .then(|| self.heartbeat(by, namespace.clone(), BeatRequest { worker, runs: heartbeats }));
        let may_wait = request.confirm && request.max > 0;
        let wait = if may_wait { request.wait } else { Millis(0) };
        let effort = if may_wait { Effort::Thorough } else { Effort::Quick };
        let claiming = async {
            if wait.to_std() > GATHER_DELAY && self.has_few_runs(&namespace, &request)? {
                self.clock.sleep(GATHER_DELAY).await;
            }
            self.claim_runs(by, namespace, ClaimRequest { wait, ..request }, effort).await
        };
        // Boxed, so that the many claims that only wait stay small.
        let (renewed, completed, claimed) =
            Box::pin(join3(OptionFuture::from(renewing), OptionFuture::from(completing), claiming)).await;
        let mut response = claimed?;
        response.completions = completed.transpose()?.map_or_else(Vec::new, |completed| completed.runs);
        response.heartbeats = renewed.transpose()?.map_or_else(Vec::new, |renewed| renewed.runs);
        Ok(response)
    }

    /// Ends the requests that a claim repeats. A proxy may keep them open after the worker has left, and they would take
    /// runs that nobody receives. Only a repeat that does not wait, as that of a stopping worker, asks the other nodes.
    async fn end_earlier_requests(&self, namespace: &str, request: &ClaimRequest) {
        let Some(claim_id) = request.claim_id.as_ref().filter(|id| !id.is_empty()) else { return };
        let worker = WorkerName { namespace: namespace.to_owned(), name: request.worker.clone() };
        self.waiters.end(&worker, claim_id);
        if request.wait == Millis(0) {
            Box::pin(self.replica.end_claim(worker, claim_id.clone(), END_CLAIM_TIMEOUT)).await;
        }
    }

    /// Returns whether runs wait for a claim, but far fewer than it has room for.
    fn has_few_runs(&self, namespace: &str, request: &ClaimRequest) -> ServiceResult<bool> {
        if request.max < GATHER_RUNS {
            return Ok(false);
        }
        let counts = request.queues.iter().map(|queue| self.claimable(namespace, queue, Some(&request.labels)));
        Ok((1..GATHER_RUNS.into()).contains(&counts.sum::<ServiceResult<u64>>()?))
    }

    async fn claim_runs(
        &self,
        by: &Principal,
        namespace: String,
        mut request: ClaimRequest,
        effort: Effort,
    ) -> ServiceResult<ClaimResponse> {
        let grace = request.grace;
        let handlers = request.handlers.take();
        WorkerDetails { handlers, grace, busy: request.busy.clone() }.store_in(&mut request.labels);
        request.labels.insert(WORKER_LABEL.to_owned(), worker_tag(&request.worker));
        if request.durable {
            request.labels.insert(DURABLE_LABEL.to_owned(), String::new());
        }
        let started = self.clock.instant();
        let refused = self.filter_queues(by, &namespace, &mut request.queues).await?;
        let mut response = self.wait_for_runs(by, namespace, request, started, effort).await?;
        response.refused = refused;
        response.cluster_tag = self.replica.cluster_id().filter(|_| !response.runs.is_empty()).map(|id| id.tag());
        for claimed in response.runs.iter().filter(|_| grace.is_some()) {
            let work = self.view().run(claimed.run)?.and_then(|run| run.work);
            response.timeouts.push(work.map_or(Millis(0), |work| work.route.timeout));
        }
        Ok(response)
    }

    async fn wait_for_runs(
        &self,
        by: &Principal,
        namespace: String,
        request: ClaimRequest,
        started: Instant,
        effort: Effort,
    ) -> ServiceResult<ClaimResponse> {
        let deadline = started + wait_timeout(request.wait, self.clock.now());
        if !self.waiters.has_capacity(&namespace) {
            return Err(ServiceError::new(
                Code::Overloaded,
                "too many workers are waiting on this node; try another node",
            ));
        }
        let worker = WorkerName { namespace, name: request.worker.clone() };
        if self.is_on_probation(&worker)? {
            self.clock.sleep(PROBATION_DELAY).await;
        }
        let info = request.worker_info();
        let handle = self.waiters.add(&worker, request.claim_id.clone(), &request.queues, info.clone());
        // Read the worker's mode after adding the waiter, so that a later change wakes it.
        let mut initial_mode = Some(self.register_worker(&worker, info)?);
        // A claim needs a read barrier before it can return empty. It may have been granted before, on any node, and its
        // response lost. And this node may lag, or be cut off for good.
        let is_thorough = effort == Effort::Thorough && request.busy.is_none();
        let pause = self.until_next_barrier().min(request.wait.to_std());
        let mut barrier_at = is_thorough.then(|| self.clock.instant() + pause);
        loop {
            // A claim that does not wait competes for every claimable run.
            let is_woken = handle.begin_check() || (is_thorough && request.wait == Millis(0));
            let (mut mode, mut queues, mut has_claimable) =
                self.check_queues(&worker, &request, initial_mode.take(), is_woken)?;
            has_claimable |= handle.expects_run() && request.confirm && may_work(mode, &request);
            if !has_claimable && let Some(at) = barrier_at {
                let pause = at.saturating_duration_since(self.clock.instant());
                if !pause.is_zero() && seam::timeout(pause, handle.woken()).await.is_some() {
                    continue;
                }
                barrier_at = None;
                self.barrier(Consistency::Linearizable).await?;
                (mode, queues, has_claimable) = self.check_queues(&worker, &request, None, is_woken)?;
                let stored = self.view().worker(&worker)?;
                has_claimable |=
                    stored.is_some_and(|stored| stored.claims.iter().any(|id| Some(id) == request.claim_id.as_ref()));
            }
            if handle.is_ended() {
                return self.empty_response(handle.take_cancelled(), mode);
            }
            if !has_claimable {
                // The run that woke this waiter may match another worker's labels.
                for queue in request.queues.iter().filter(|_| is_woken) {
                    if self.claimable(&worker.namespace, queue, None)? > 0 {
                        handle.pass_on(queue);
                    }
                }
            } else if let Some(response) = self.try_claim(by, &worker, &handle, &queues, &request, started).await? {
                return Ok(response);
            }
            handle.end_check();
            if self.waiters.is_closed() {
                return Err(ServiceError::new(Code::ShuttingDown, "this node is shutting down"));
            }
            let left = deadline.saturating_duration_since(self.clock.instant());
            let cancelled = handle.take_cancelled();
            if !cancelled.is_empty() || left.is_zero() || mode == WorkerOrder::Drain {
                return self.empty_response(cancelled, mode);
            }
            if seam::timeout(left, handle.woken()).await.is_none() {
                // A run or a mode change would have woken the waiter, so there is no need to check again.
                return self.empty_response(handle.take_cancelled(), mode);
            }
        }
    }

    /// Proposes a claim. If it gets no runs, schedules the next check of its queues.
    async fn try_claim(
        &self,
        by: &Principal,
        worker: &WorkerName,
        handle: &WaitHandle,
        queues: &[String],
        request: &ClaimRequest,
        started: Instant,
    ) -> ServiceResult<Option<ClaimResponse>> {
        // Measure before proposing: no lease starts earlier, however long the reply takes.
        let waited = self.clock.instant().saturating_duration_since(started);
        let claim = self.claim_command(worker, queues.to_vec(), request)?;
        handle.begin_claim(claim.max);
        let reply = self.propose_claim(by, claim).await?;
        if let Some((run, token)) = reply.runs.first().map(|first| (first.run, first.token)) {
            let (runs, beat_within) = self.load_claimed_runs(by, worker, handle, reply, request, waited).await?;
            // This node has applied the claim by now.
            self.probation.record_claim(worker, run, token, self.clock.instant());
            let mut response = ClaimResponse::new(runs, beat_within);
            response.cancelled = handle.take_cancelled();
            return Ok(Some(response));
        }
        // This node's state is stale, or its clock is ahead of the leader's.
        let again_in = reply.again_in.map_or(RECHECK_DELAY, Millis::to_std);
        let at = self.clock.instant() + again_in;
        queues.iter().for_each(|queue| self.waiters.wake_at(&worker.namespace, queue, at));
        Ok(None)
    }

    /// Returns, from local state, the worker's mode, the queues to claim from, and whether it can claim anything.
    fn check_queues(
        &self,
        worker: &WorkerName,
        request: &ClaimRequest,
        mode: Option<WorkerOrder>,
        is_woken: bool,
    ) -> ServiceResult<(WorkerOrder, Vec<String>, bool)> {
        let mode = match mode {
            Some(mode) => mode,
            None => self.view().worker(worker)?.map(|stored| stored.order).unwrap_or_default(),
        };
        let queues = with_private_queues(&self.view(), worker, &request.queues)?;
        let has_claimable =
            may_work(mode, request) && self.has_claimable(&worker.namespace, &queues, &request.labels, is_woken)?;
        Ok((mode, queues, has_claimable))
    }

    /// Returns whether the worker failed to acknowledge its last claim.
    fn is_on_probation(&self, worker: &WorkerName) -> ServiceResult<bool> {
        Ok(self.probation.applies_to(worker, &self.view(), self.clock.instant())?)
    }

    /// Queues a registration if the log does not know the worker or its current metadata, or takes it for a lost
    /// machine. Returns the mode that an operator has set.
    fn register_worker(&self, worker: &WorkerName, info: AboutWorker) -> ServiceResult<WorkerOrder> {
        let stored = self.view().worker(worker)?;
        let mode = stored.as_ref().map(|stored| stored.order).unwrap_or_default();
        if !info.queues.is_empty()
            && stored.is_none_or(|it| !it.about.includes(&info) || it.is_lost_machine(self.clock.now()))
        {
            self.waiters.register(worker.clone(), info);
        }
        Ok(mode)
    }

    /// Builds the response to a claim that got no runs. Fails if there is no leader.
    fn empty_response(&self, cancelled: Vec<Held>, mode: WorkerOrder) -> ServiceResult<ClaimResponse> {
        // A removed node may still remember a leader, but will never see another run.
        if self.replica.leadership().borrow().leader.is_none() || self.replica.is_removed() {
            return Err(ServiceError::new(Code::NoLeader, "this node knows of no leader"));
        }
        let mut response = ClaimResponse::new(Vec::new(), knob!(ConfirmWithin, limits::CONFIRM_WITHIN));
        response.cancelled = cancelled;
        response.order = mode;
        Ok(response)
    }

    fn until_next_barrier(&self) -> Duration {
        let every = BARRIER_INTERVAL.0;
        let passed = self.clock.now().as_millis().unsigned_abs() % every;
        Duration::from_millis(every - passed)
    }

    /// Removes and returns the queues that do not exist or that the caller may not use. Fails if none remains.
    async fn filter_queues(
        &self,
        by: &Principal,
        namespace: &str,
        queues: &mut Vec<String>,
    ) -> ServiceResult<Vec<RefusedQueue>> {
        let mut refused = refused_queues(&self.view(), by, namespace, queues);
        if refused.iter().any(|(_, ServiceError(why))| why.code != Code::Forbidden) {
            // This node may be behind.
            self.barrier(Consistency::Linearizable).await?;
            refused = refused_queues(&self.view(), by, namespace, queues);
        }
        if refused.len() == queues.len() && !refused.is_empty() {
            return Err(refused.swap_remove(0).1);
        }
        let remove_queue = |(index, ServiceError(why)): (usize, ServiceError)| RefusedQueue {
            queue: queues.remove(index),
            code: why.code.as_str().to_owned(),
            detail: why.message,
        };
        // Remove from the back, so that the other indexes stay valid.
        let mut refused: Vec<RefusedQueue> = refused.into_iter().rev().map(remove_queue).collect();
        refused.reverse();
        Ok(refused)
    }

    /// Returns whether local state has a run for a worker with these labels. A waiter that was not woken ignores runs
    /// that others are claiming.
    fn has_claimable(
        &self,
        namespace: &str,
        queues: &[String],
        labels: &Labels,
        is_woken: bool,
    ) -> ServiceResult<bool> {
        for queue in queues {
            let labels = Some(labels);
            let runs = match is_woken {
                true => self.claimable(namespace, queue, labels)?,
                false => self.unclaimed(namespace, queue, labels)?,
            };
            if runs > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Like [`Self::claimable`], minus this node's claims in flight. Those may fail, so this also schedules another
    /// check.
    fn unclaimed(&self, namespace: &str, queue: &str, labels: Option<&Labels>) -> ServiceResult<u64> {
        let claimable = self.claimable(namespace, queue, labels)?;
        let left = claimable.saturating_sub(self.waiters.in_flight(namespace, queue));
        if left < claimable {
            self.waiters.wake_at(namespace, queue, self.clock.instant() + RECHECK_DELAY);
        }
        Ok(left)
    }

    /// Counts, from local state, the runs of a queue that a worker with these labels (or any worker) may claim. If only
    /// the rate limit holds them back, schedules a wake-up for when it allows more.
    fn claimable(&self, namespace: &str, queue: &str, labels: Option<&Labels>) -> ServiceResult<u64> {
        let Some(claimable) = self.view().claimable(namespace, queue, labels, self.clock.now())? else { return Ok(0) };
        if let Some(wait) = claimable.opens_in {
            let at = self.clock.instant() + wait.to_std();
            let is_leader = self.replica.leadership().borrow().is_leader;
            self.waiters.wake_when_rate_allows(namespace, queue, at, is_leader);
        }
        Ok(claimable.runs)
    }

    fn claim_command(&self, worker: &WorkerName, queues: Vec<String>, request: &ClaimRequest) -> ServiceResult<Claim> {
        let is_on_probation = self.is_on_probation(worker)?;
        Ok(Claim {
            worker: worker.clone(),
            id: request.claim_id.clone().filter(|id| !id.is_empty()),
            queues,
            max: if is_on_probation { request.max.min(1) } else { request.max },
            lease: request.lease,
            about: request.worker_info(),
            confirm: request.confirm,
            ahead: if is_on_probation { 0 } else { request.ahead },
        })
    }

    async fn propose_claim(&self, by: &Principal, claim: Claim) -> ServiceResult<ClaimReply> {
        let applied = self.view().index();
        match self.write(by, Command::Claim(Box::new(claim))).await {
            Ok(Reply::Claimed(reply)) => {
                // The tokens of a repeated claim do not say which entry has renewed its leases. Without that entry, the
                // response would promise time that has passed.
                if reply.runs.iter().any(|run| run.token.index() <= applied) {
                    self.barrier(Consistency::Linearizable).await.map_err(|_| node_is_behind())?;
                }
                Ok(reply)
            }
            Ok(other) => Err(unexpected_reply(&other, "a claim")),
            // The leader found nothing to claim, and appended nothing.
            Err(ServiceError(rejection)) if rejection.code == Code::Conflict => Ok(ClaimReply::default()),
            Err(error) => Err(error),
        }
    }
}

/// Returns the index and error of each queue that does not exist in this view, or that the caller may not use.
fn refused_queues(view: &View, by: &Principal, namespace: &str, queues: &[String]) -> Vec<(usize, ServiceError)> {
    let check = |index: usize, queue: &str| -> ServiceResult<()> {
        let with_field = |refused: Rejection| ServiceError(refused.with_field(format!("queues[{index}]")));
        by.check_work(namespace, queue).map_err(with_field)?;
        check_namespace(view, namespace)?;
        if view.queue(namespace, queue)?.is_some() {
            return Ok(());
        }
        let message = format!("there is no queue {queue:?}: create it with a PUT, or create a task that uses it");
        Err(with_field(Rejection::new(Code::QueueNotFound, message)))
    };
    let queues = queues.iter().enumerate();
    queues.filter_map(|(index, queue)| Some((index, check(index, queue).err()?))).collect()
}

/// Returns how long a claim that arrives at `now` waits. Long waits are rounded down to [`DEADLINE_GRANULARITY`].
fn wait_timeout(wait: Millis, now: Timestamp) -> Duration {
    let early = (now.as_millis().unsigned_abs() + wait.0) % DEADLINE_GRANULARITY.0;
    Millis(if wait >= MIN_ROUNDED_WAIT { wait.0 - early } else { wait.0 }).to_std()
}

/// Returns `queues`, each preceded by the worker's private queue for it, if that exists.
pub(super) fn with_private_queues(view: &View, worker: &WorkerName, queues: &[String]) -> ServiceResult<Vec<String>> {
    let mut all = Vec::with_capacity(queues.len());
    for queue in queues {
        let private = private_queue(queue, &worker.name);
        if view.queue(&worker.namespace, &private)?.is_some() {
            all.push(private);
        }
        all.push(queue.clone());
    }
    Ok(all)
}

fn check_claim(request: &ClaimRequest) -> ServiceResult<()> {
    check_worker(&request.worker)?;
    if let Some(id) = &request.claim_id {
        check_bytes("claim_id", id, limits::WORKER_BYTES)?;
    }
    check_count("queues", request.queues.len(), limits::CLAIM_QUEUES)?;
    check_count("completions", request.completions.len(), limits::CLAIM_RUNS as usize)?;
    check_count("heartbeats", request.heartbeats.len(), limits::BEAT_RUNS)?;
    for (index, queue) in request.queues.iter().enumerate() {
        check_queue_name(&format!("queues[{index}]"), queue)?;
    }
    let within = |field: &str, value: u64, min: u64, max: u64, text: String| {
        if (min..=max).contains(&value) { Ok(()) } else { Err(ServiceError::field(Code::LimitExceeded, field, text)) }
    };
    let max = limits::CLAIM_RUNS;
    let min = u64::from(request.ahead == 0);
    within("max", request.max.into(), min, max.into(), format!("{} is not between {min} and {max}", request.max))?;
    let total = u64::from(request.max) + u64::from(request.ahead);
    within("ahead", total, 1, max.into(), format!("max and ahead ask for {total} runs, but the limit is {max}"))?;
    let spans = [
        ("wait", request.wait, Millis(0), limits::CLAIM_WAIT),
        ("lease", request.lease, limits::LEASE_MIN, limits::LEASE_MAX),
        ("grace", request.grace.unwrap_or_default(), Millis(0), limits::CANCEL_GRACE_MAX),
    ];
    for (field, span, min, max) in spans {
        within(field, span.0, min.0, max.0, format!("{span} is not between {min} and {max}"))?;
    }
    if request.capacity == Some(0) {
        return Err(ServiceError::field(Code::InvalidField, "capacity", "capacity must be at least 1"));
    }
    if let Some(handlers) = &request.handlers {
        check_bytes("handlers", handlers, limits::HANDLERS_BYTES)?;
        if handlers.is_empty() || !handlers.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(ServiceError::field(
                Code::InvalidField,
                "handlers",
                "the id must consist of letters and digits",
            ));
        }
    }
    // Apply the same rules as for a task's labels: no task could select any others.
    check_labels("labels", &request.labels)?;
    for (field, text) in [("zone", &request.zone), ("version", &request.version), ("busy", &request.busy)] {
        check_bytes(field, text.as_deref().unwrap_or_default(), limits::LABEL_BYTES)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_waits_are_rounded_to_a_common_deadline() {
        let ends = |wait: u64, at: i64| at as u128 + wait_timeout(Millis(wait), Timestamp::from_millis(at)).as_millis();
        assert_eq!([1000, 1249].map(|at| ends(30_000, at)), [31_000, 31_000]);
        assert_eq!(ends(30_000, 1250), 31_250);
        assert_eq!(ends(10_001, 1000), 11_000, "never later than requested");
        assert_eq!([0, 1, 9999].map(|wait| ends(wait, 1001)), [1001, 1002, 11_000], "short waits are exact");
    }
}
