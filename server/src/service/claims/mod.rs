//! Handles workers' claim requests, long-polling until runs are available.

pub(crate) mod probation;
pub(crate) mod waiters;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::{Duration, Instant};

use campanile_model::api::{BeatRequest, ClaimRequest, ClaimResponse, ClaimedAttempt, Held, RefusedQueue};
use campanile_model::codec::encoded_len;
use campanile_model::{
    APP_NAME_LABEL, AboutWorker, Claim, ClaimReply, Code, Command, Complete, CompleteItem, Completion, DURABLE_LABEL,
    DefinitionKey, Delivery, Json, Labels, Millis, Overlap, Rejection, Reply, Run, RunId, TaskId, Timestamp,
    WORKER_LABEL, WorkerDetails, WorkerName, WorkerOrder, limits, private_queue, worker_tag,
};
use campanile_seam::{self as seam, knob};
use campanile_store::{RunBlob, View};
use futures::future::{OptionFuture, join3};

use super::field_checks::{check_bytes, check_count, check_worker};
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::{check_labels, check_queue_name};
use crate::error::unexpected_reply;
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
/// How long to wait for this node to apply a committed claim.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a claim waits for the other nodes to end the requests that it repeats.
const END_CLAIM_TIMEOUT: Duration = Duration::from_millis(250);
/// Delay for a worker on probation, so that other waiters get runs first.
const PROBATION_DELAY: Duration = Duration::from_millis(200);
/// A busy worker that finds only a few new runs waits this long for more. Under a steady stream of jobs, it would
/// otherwise make a request and a log entry for each. A job that finds the worker waiting is not delayed.
const GATHER_DELAY: Duration = Duration::from_millis(3);
const GATHER_RUNS: u32 = 8;
/// Claimed runs read at a time: few enough for their payloads to fit in memory beside the response.
const READ_BATCH: usize = 32;

type Definitions = BTreeMap<DefinitionKey, Definition>;

/// What a claim needs of a task's version.
struct Definition {
    name: String,
    payload: Option<Json>,
    max_attempts: u32,
    app: Option<String>,
    /// It starts at most once, and its runs need not wait for each other.
    may_outlast: bool,
    /// The task's current version is durable.
    is_durable: bool,
}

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
            } else {
                // Measure before proposing: no lease starts earlier, however long the reply takes.
                let waited = self.clock.instant().saturating_duration_since(started);
                let claim = self.claim_command(&worker, queues.clone(), &request)?;
                handle.begin_claim(claim.max);
                let reply = self.propose_claim(by, claim).await?;
                if let Some(first) = reply.runs.first().map(|first| (first.run, first.token)) {
                    let (runs, beat_within) =
                        self.load_claimed_runs(by, &worker, &handle, reply, &request, waited).await?;
                    // This node has applied the claim by now.
                    self.probation.record_claim(&worker, first.0, first.1, self.clock.instant());
                    let mut response = ClaimResponse::new(runs, beat_within);
                    response.cancelled = handle.take_cancelled();
                    return Ok(response);
                }
                // This node's state is stale, or its clock is ahead of the leader's.
                let again_in = reply.again_in.map_or(RECHECK_DELAY, Millis::to_std);
                let at = self.clock.instant() + again_in;
                queues.iter().for_each(|queue| self.waiters.wake_at(&worker.namespace, queue, at));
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

    /// Builds the claimed runs for the response, and the deadline for their first heartbeat. Releases the runs that
    /// would make the response too large.
    async fn load_claimed_runs(
        &self,
        by: &Principal,
        worker: &WorkerName,
        handle: &WaitHandle,
        reply: ClaimReply,
        request: &ClaimRequest,
        waited: Duration,
    ) -> ServiceResult<(Vec<ClaimedAttempt>, Millis)> {
        let last = reply.runs.iter().map(|claimed| claimed.token.index()).max().unwrap_or_default();
        if !self.replica.wait_applied(last, APPLY_TIMEOUT).await {
            return Err(node_is_behind());
        }
        handle.claim_succeeded();
        for queue in &request.queues {
            // Runs may remain. Each successful claim wakes two more waiters, so that wake-ups spread quickly.
            let left = self.unclaimed(&worker.namespace, queue, None)?;
            (0..left.min(2)).for_each(|_| self.waiters.wake(&worker.namespace, queue));
        }
        // The worker counts the lease from when it sent the request, so add the whole seconds that it waited here.
        let waited = Millis::from_secs(waited.as_secs());
        let view = self.view();
        let mut definitions = Definitions::new();
        let mut runs = Vec::with_capacity(reply.runs.len());
        let mut surplus = Vec::new();
        let mut bytes = 0;
        let mut beat_within = knob!(ConfirmWithin, limits::CONFIRM_WITHIN);
        for claimed in reply.runs.chunks(READ_BATCH) {
            let ids: Vec<RunId> = claimed.iter().map(|claimed| claimed.run).collect();
            let mut held = view.live_among(&ids)?;
            // Some may have ended since.
            let is_claimed = |run: &Run| claimed.iter().any(|claim| (claim.run, claim.token) == (run.id, run.token));
            held.retain(|run| is_claimed(run) && run.lease().is_some());
            if bytes < knob!(PageBytes, limits::PAGE_BYTES) {
                read_definitions(&view, &held, &mut definitions)?;
            }
            for run in held {
                // A caller may repeat another caller's claim id. Omit the runs of queues that it may not use.
                if run.work.as_ref().is_some_and(|work| !by.rights().may_work(&worker.namespace, &work.route.queue)) {
                    continue;
                }
                if bytes >= knob!(PageBytes, limits::PAGE_BYTES) {
                    // A repeated claim may have a run that the worker has started, which must not be declined.
                    let granted_at = run.details.starts.last().map(|start| start.at);
                    let is_new = run.lease().is_some_and(|lease| Some(lease.renewed_at) == granted_at);
                    let result = if request.confirm && is_new { Completion::Declined } else { Completion::Released };
                    surplus.push(CompleteItem::new(run.id, run.token, result));
                    continue;
                }
                let definition = &definitions[&run.definition_key()];
                // The queue's settings may make the lease shorter than the default deadline.
                beat_within = run.lease().map_or(beat_within, |lease| beat_within.min(lease.period));
                let is_cancelled = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
                let may_start = request.confirm && !is_cancelled && run.lease().is_some_and(|lease| lease.confirmed);
                let is_function = run.details.journal.is_some() || (definition.is_durable && run.is_listed());
                let journal = (request.durable && is_function)
                    .then(|| self.claimed_journal(&view, &run, definition.max_attempts));
                let mut run =
                    claimed_run(&view, self.tracer.with_attempt_context(run), definition, self.clock.now(), waited)?;
                run.confirmed = may_start;
                run.journal = journal.transpose()?;
                let length = |json: &Option<Json>| json.as_ref().map_or(0, |json| json.len());
                bytes += length(&run.payload)
                    + length(&run.checkpoint)
                    + run.labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
                    + run.event.as_ref().map_or(0, |event| encoded_len(&[event]));
                runs.push(run);
            }
        }
        if !surplus.is_empty() {
            let release = Complete { worker: worker.clone(), lines: surplus };
            // If this fails, the runs return to their queue when their leases end.
            if let Err(ServiceError(rejection)) = self.report(by, Command::Complete(Box::new(release))).await {
                tracing::debug!(%rejection, "cannot release the runs that did not fit in a claim response");
            }
        }
        Ok((runs, beat_within))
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

/// Adds the definitions of these runs to `definitions`, unless they are already there.
fn read_definitions(view: &View, runs: &[Run], definitions: &mut Definitions) -> ServiceResult<()> {
    let keys = runs.iter().map(Run::definition_key).filter(|key| !definitions.contains_key(key));
    let keys: Vec<DefinitionKey> = keys.collect::<BTreeSet<_>>().into_iter().collect();
    let tasks: Vec<TaskId> = keys.iter().map(|key| key.task).collect();
    let found = view.run_specs(&keys)?.into_iter().zip(view.tasks(&tasks)?);
    for (key @ DefinitionKey { task, version, .. }, (spec, state)) in keys.into_iter().zip(found) {
        let missing =
            || ServiceError::new(Code::Internal, format!("version {version} of task {task} has no definition"));
        let newer = state.as_ref().filter(|state| state.version != version && key.step.is_none());
        let newer = newer.map(|state| view.spec(task, state.version)).transpose()?.flatten();
        let name = state.map_or_else(|| task.to_string(), |state| state.display_name());
        let spec = spec.ok_or_else(missing)?;
        let max_attempts = if spec.delivery == Delivery::AtMostOnce { 1 } else { spec.retry.max_attempts };
        let may_outlast =
            spec.delivery == Delivery::AtMostOnce && spec.overlap == Overlap::Allow && spec.concurrency.is_none();
        let is_durable = newer.as_ref().unwrap_or(&spec).durable.is_some();
        let app = newer.map_or(spec.labels, |newer| newer.labels).remove(APP_NAME_LABEL);
        definitions.insert(key, Definition { name, payload: spec.payload, max_attempts, app, may_outlast, is_durable });
    }
    Ok(())
}

fn claimed_run(
    view: &View,
    run: Run,
    definition: &Definition,
    now: Timestamp,
    waited: Millis,
) -> ServiceResult<ClaimedAttempt> {
    // The lease applies after the first heartbeat; until then `beat_within` does. For a repeated claim, this node may
    // not have applied the latest renewal yet.
    let remaining = run.lease().map_or(Millis(0), |lease| {
        let since = if lease.confirmed { lease.renewed_at.max(now) } else { lease.renewed_at };
        lease.period.min(lease.times_out.since(since))
    });
    let expires_in = Millis(remaining.0 + waited.0);
    let payload = view.own_payload(&run)?.or_else(|| definition.payload.clone());
    let checkpoint = match &run.work {
        Some(work) if work.checkpoint => view.run_blob(run.id, RunBlob::Checkpoint)?,
        _ => None,
    };
    let times_out_in = run.lease().zip(run.work.as_ref()).map(|(lease, work)| {
        // The lease's limit includes the worker's grace period.
        Millis(lease.times_out.since(lease.renewed_at).min(work.route.timeout).0 + waited.0)
    });
    let last_attempt = run.counted_attempts() >= definition.max_attempts;
    let may_outlast = match &run.work {
        // The result is taken only from the worker of a recorded start.
        Some(work) if definition.may_outlast && run.owner().is_none() && !run.details.starts.is_empty() => {
            view.queue(&work.route.namespace, &work.route.queue)?.is_some_and(|it| it.settings.concurrency.is_none())
        }
        _ => false,
    };
    Ok(ClaimedAttempt {
        payload,
        checkpoint,
        last_attempt,
        times_out_in,
        app: definition.app.clone(),
        may_outlast,
        ..described_run(&run, &definition.name, expires_in)
    })
}

/// Describes a leased run of this task, without its payload, checkpoint and limits.
pub(crate) fn described_run(run: &Run, task: &str, expires_in: Millis) -> ClaimedAttempt {
    ClaimedAttempt {
        run: run.id,
        token: run.token,
        task: run.task_name(task).to_owned(),
        queue: run.work.as_ref().map(|work| work.route.queue.clone()).unwrap_or_default(),
        attempt: run.attempt,
        scheduled_at: run.scheduled_for(),
        occurrence: run.work_id(),
        payload: None,
        checkpoint: None,
        expires_in,
        traceparent: run.trace().map(|(parent, _)| parent.to_owned()),
        tracestate: run.trace().and_then(|(_, state)| state).map(str::to_owned),
        part: run.part(),
        workflow: run.step().map(Into::into),
        event: run.event().cloned(),
        labels: run.details.labels.clone(),
        last_attempt: false,
        times_out_in: None,
        app: None,
        may_outlast: false,
        confirmed: false,
        journal: None,
    }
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
