//! Claims: a worker is given runs, as soon as there are any.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use campanile_model::api::{ClaimRequest, Claimed, ClaimedRun, Held, RefusedQueue};
use campanile_model::{
    AboutWorker, Claim, ClaimReply, Code, Command, Complete, CompleteItem, Completion, Json, Labels, Level, Millis,
    Rejection, Reply, Run, RunId, TaskId, Timestamp, WorkerName, WorkerOrder, limits, private_queue,
};
use campanile_seam::{self as seam, knob};
use campanile_store::{RunBlob, View};

use super::tasks::unexpected_reply;
use super::workers::{check_bytes, check_count, check_worker};
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace};
use crate::definition::{check_labels, check_queue_name};
use crate::waiters::WaitHandle;

/// How long to wait after a claim that got nothing although there had seemed to be something, or that was not made because
/// others were to get it.
const RECHECK_DELAY: Duration = Duration::from_millis(25);
/// So often it is looked up which claims were answered before, and what has come, for all that have come since: it takes a round of
/// the cluster.
const BARRIER_INTERVAL: Millis = Millis(250);
/// Claims that get nothing end together, a moment early: at multiples of this. To wake for each of thousands costs a
/// node more than to answer it.
const DEADLINE_GRANULARITY: Millis = Millis(250);
/// Those that wait for less end when they say: the moment would be too much of it.
const MIN_ROUNDED_WAIT: Millis = Millis::from_secs(10);
/// How long this node may be behind what it has claimed for a worker.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// So much later than others comes a worker that was not heard of what it was given last: those who wait are called before.
const PROBATION_DELAY: Duration = Duration::from_millis(200);
/// Claimed runs that are read in one go: few enough for their payloads to be in memory beside the answer.
const READ_BATCH: usize = 32;

/// By task and version: the task's name, and what it gives to its runs.
type Definitions = BTreeMap<(TaskId, u32), (String, Option<Json>)>;

impl Service {
    /// Gives a worker runs, as soon as there are any, and within the time that it waits.
    pub async fn claim(&self, by: &Principal, namespace: String, mut request: ClaimRequest) -> ServiceResult<Claimed> {
        check_claim(&request)?;
        let started = self.clock.instant();
        let deadline = started + wait_timeout(request.wait, self.clock.now());
        let refused = self.filter_queues(by, &namespace, &mut request.queues).await?;
        let claimed = self.wait_for_runs(by, namespace, request, (started, deadline)).await?;
        Ok(Claimed { refused, ..claimed })
    }

    async fn wait_for_runs(
        &self,
        by: &Principal,
        namespace: String,
        request: ClaimRequest,
        (started, deadline): (Instant, Instant),
    ) -> ServiceResult<Claimed> {
        if !self.waiters.has_capacity(&namespace) {
            return Err(ServiceError::new(
                Code::Overloaded,
                "too many workers wait on this node; another may have room",
            ));
        }
        let worker = WorkerName { namespace, name: request.worker.clone() };
        if self.is_on_probation(&worker)? {
            self.clock.sleep(PROBATION_DELAY).await;
        }
        let info = self.worker_info(&request);
        let handle = self.waiters.add(&worker, &request.queues, info.clone());
        // After it has come in: it is called if that changes.
        let mut initial_mode = Some(self.register_worker(&worker, info)?);
        // The claim may have been answered before, on whichever node, and the answer been lost. And who hardly waits is not to hear
        // that there is nothing only because this node has yet to hear of it.
        let needs_barrier = request.claim_id.is_some() || request.wait <= BARRIER_INTERVAL;
        let pause = self.until_next_barrier().min(request.wait.to_std());
        let mut barrier_at = needs_barrier.then(|| self.clock.instant() + pause);
        loop {
            // Who does not wait is told what there is now.
            let is_woken = handle.begin_check() || request.wait == Millis(0);
            let (mut mode, mut queues, mut has_claimable) =
                self.check_queues(&worker, &request, initial_mode.take(), is_woken)?;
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
            if !has_claimable {
                // What it was called for may be another's.
                for queue in request.queues.iter().filter(|_| is_woken) {
                    if self.claimable(&worker.namespace, queue, None)? > 0 {
                        handle.pass_on(queue);
                    }
                }
            } else {
                // No lease begins before this, however long the answer takes.
                let waited = self.clock.instant().saturating_duration_since(started);
                let max = if self.is_on_probation(&worker)? { 1 } else { request.max };
                handle.begin_claim(max);
                let reply = self.propose_claim(by, &worker, queues.clone(), (&request, max)).await?;
                if let Some(first) = reply.runs.first().map(|first| (first.run, first.token)) {
                    let (runs, beat_within) =
                        self.load_claimed_runs(by, (&worker, &handle), reply, &request, waited).await?;
                    // This node knows of it by now.
                    self.probation.record_claim(&worker, first, self.clock.instant());
                    return Ok(Claimed { beat_within, ..response(runs, &handle) });
                }
                // What this node sees is old, or its clock is ahead of the leader's.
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
                return self.empty_response(&handle, cancelled, mode);
            }
            if seam::timeout(left, handle.woken()).await.is_none() {
                // It would have been called for a run, and for an order: there is no need to look again.
                return self.empty_response(&handle, handle.take_cancelled(), mode);
            }
        }
    }

    /// What is wanted of a worker, the queues that it looks into, and whether there is anything for it, as far as this node knows.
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
        let may_work = mode == WorkerOrder::Work;
        let queues = with_private_queues(&self.view(), worker, &request.queues)?;
        let has_claimable = may_work && self.has_claimable(&worker.namespace, &queues, &request.labels, is_woken)?;
        Ok((mode, queues, has_claimable))
    }

    /// Whether a worker was not heard of what it was given last.
    fn is_on_probation(&self, worker: &WorkerName) -> ServiceResult<bool> {
        Ok(self.probation.applies_to(worker, &self.view(), self.clock.instant())?)
    }

    /// Has a worker written down whom the log does not know, or not as he is now. Answers what an operator wants of him.
    fn register_worker(&self, worker: &WorkerName, info: AboutWorker) -> ServiceResult<WorkerOrder> {
        let stored = self.view().worker(worker)?;
        let mode = stored.as_ref().map(|stored| stored.order).unwrap_or_default();
        if !info.queues.is_empty() && stored.is_none_or(|stored| !stored.about.includes(&info)) {
            self.waiters.register(worker.clone(), info);
        }
        Ok(mode)
    }

    /// The answer to a worker for whom there is no run.
    fn empty_response(&self, handle: &WaitHandle, cancelled: Vec<Held>, mode: WorkerOrder) -> ServiceResult<Claimed> {
        if self.replica.leadership().borrow().leader.is_none() {
            return Err(ServiceError::new(Code::NoLeader, "nobody leads the cluster, as far as this node knows"));
        }
        Ok(Claimed { cancelled, order: mode, ..response(Vec::new(), handle) })
    }

    fn until_next_barrier(&self) -> Duration {
        let every = BARRIER_INTERVAL.0;
        let passed = self.clock.now().as_millis().unsigned_abs() % every;
        Duration::from_millis(every - passed)
    }

    /// What the log is told of a worker.
    fn worker_info(&self, request: &ClaimRequest) -> AboutWorker {
        let info = request.worker_info();
        if self.view().level() >= Level::BROADCAST { info } else { AboutWorker { queues: Vec::new(), ..info } }
    }

    /// Takes out queues that are not there, or not for this caller. Refuses the claim if none is left.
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
        // From the last one on, so that the places of the others stay.
        let mut refused: Vec<RefusedQueue> = refused.into_iter().rev().map(remove_queue).collect();
        refused.reverse();
        Ok(refused)
    }

    /// Whether there is anything to claim for a worker with these labels, as far as this node knows. Who was not called leaves
    /// others what they are just claiming.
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

    /// The same as [`Self::claimable`], without those that others here are just claiming. They may not get them: then somebody looks
    /// again.
    fn unclaimed(&self, namespace: &str, queue: &str, labels: Option<&Labels>) -> ServiceResult<u64> {
        let claimable = self.claimable(namespace, queue, labels)?;
        let left = claimable.saturating_sub(self.waiters.in_flight(namespace, queue));
        if left < claimable {
            self.waiters.wake_at(namespace, queue, self.clock.instant() + RECHECK_DELAY);
        }
        Ok(left)
    }

    /// How many runs of a queue a worker with these labels may claim, or anybody, as far as this node knows. Where only a rate
    /// holds them back, somebody is called when it allows more.
    fn claimable(&self, namespace: &str, queue: &str, labels: Option<&Labels>) -> ServiceResult<u64> {
        let now = self.clock.now();
        let Some(row) = self.view().queue_for_claim(namespace, queue)? else { return Ok(0) };
        let (waiting, allowed) = (labels.map_or(row.waiting, |labels| row.waiting_for(labels)), row.allows(now));
        if waiting > 0
            && allowed == 0
            && let Some(wait) = row.opens_in(now)
        {
            let (at, is_leader) = (self.clock.instant() + wait.to_std(), self.replica.leadership().borrow().is_leader);
            self.waiters.wake_when_rate_allows(namespace, queue, at, is_leader);
        }
        Ok(waiting.min(allowed))
    }

    async fn propose_claim(
        &self,
        by: &Principal,
        worker: &WorkerName,
        queues: Vec<String>,
        (request, max): (&ClaimRequest, u32),
    ) -> ServiceResult<ClaimReply> {
        let claim = Claim {
            worker: worker.clone(),
            id: request.claim_id.clone().filter(|id| !id.is_empty()),
            queues,
            max,
            lease: request.lease,
            about: self.worker_info(request),
        };
        match self.write(by, Command::Claim(Box::new(claim))).await {
            Ok(Reply::Claimed(reply)) => Ok(reply),
            Ok(other) => Err(unexpected_reply(&other, "a claim")),
            // The leader has found nothing, and written nothing.
            Err(ServiceError(rejection)) if rejection.code == Code::Conflict => Ok(ClaimReply::default()),
            Err(error) => Err(error),
        }
    }

    /// Puts together what a worker needs to know of its runs, and within what time it has to beat for them. What would make the answer
    /// too large goes back.
    async fn load_claimed_runs(
        &self,
        by: &Principal,
        (worker, handle): (&WorkerName, &WaitHandle),
        reply: ClaimReply,
        request: &ClaimRequest,
        waited: Duration,
    ) -> ServiceResult<(Vec<ClaimedRun>, Millis)> {
        let last = reply.runs.iter().map(|claimed| claimed.token.index()).max().unwrap_or_default();
        if !self.replica.wait_applied(last, APPLY_TIMEOUT).await {
            let message = "this node is behind; ask for the same claim_id again, or the runs go back by themselves";
            return Err(ServiceError::new(Code::OutcomeUnknown, message));
        }
        handle.claim_succeeded();
        for queue in &request.queues {
            // There may be more, for others who wait. Each calls two, so that many are soon at work.
            let left = self.unclaimed(&worker.namespace, queue, None)?;
            (0..left.min(2)).for_each(|_| self.waiters.wake(&worker.namespace, queue));
        }
        // The worker counts from when it asked, and has waited here before it was given them: whole seconds of that are its own.
        let waited = Millis::from_secs(waited.as_secs());
        let (view, mut definitions) = (self.view(), Definitions::new());
        let (mut runs, mut surplus, mut bytes) = (Vec::with_capacity(reply.runs.len()), Vec::new(), 0);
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
                // A caller that asks for another's claim again, by its id, is told nothing of queues that are not its own.
                if run.work.as_ref().is_some_and(|work| !by.rights().may_work(&worker.namespace, &work.route.queue)) {
                    continue;
                }
                if bytes >= knob!(PageBytes, limits::PAGE_BYTES) {
                    surplus.push(CompleteItem { run: run.id, token: run.token, result: Completion::Released });
                    continue;
                }
                let definition = &definitions[&(run.task, run.version)];
                // A lease may be shorter than that, as its queue may want it.
                beat_within = run.lease().map_or(beat_within, |lease| beat_within.min(lease.period));
                let run = claimed_run(&view, run, definition, self.clock.now(), waited)?;
                let length = |json: &Option<Json>| json.as_ref().map_or(0, |json| json.len());
                bytes += length(&run.payload) + length(&run.checkpoint);
                runs.push(run);
            }
        }
        if !surplus.is_empty() {
            let release = Complete { worker: worker.clone(), lines: surplus };
            // If this fails they go back by themselves, a little later.
            if let Err(ServiceError(rejection)) = self.report(by, Command::Complete(Box::new(release))).await {
                tracing::debug!(%rejection, "runs that an answer had no room for were not given back at once");
            }
        }
        Ok((runs, beat_within))
    }
}

/// Those that are not there or not for this caller, as far as this view goes, by their places.
fn refused_queues(view: &View, by: &Principal, namespace: &str, queues: &[String]) -> Vec<(usize, ServiceError)> {
    let check = |index: usize, queue: &str| -> ServiceResult<()> {
        let with_field = |refused: Rejection| ServiceError(refused.with_field(format!("queues[{index}]")));
        by.check_work(namespace, queue).map_err(with_field)?;
        check_namespace(view, namespace)?;
        if view.queue(namespace, queue)?.is_some() {
            return Ok(());
        }
        let message = format!("there is no queue {queue:?}: it begins with the first task for it, or with a PUT");
        Err(with_field(Rejection::new(Code::QueueNotFound, message)))
    };
    let queues = queues.iter().enumerate();
    queues.filter_map(|(index, queue)| Some((index, check(index, queue).err()?))).collect()
}

/// How long a claim waits that comes now.
fn wait_timeout(wait: Millis, now: Timestamp) -> Duration {
    let early = (now.as_millis().unsigned_abs() + wait.0) % DEADLINE_GRANULARITY.0;
    Millis(if wait >= MIN_ROUNDED_WAIT { wait.0 - early } else { wait.0 }).to_std()
}

/// These queues, and before each what waits there for this worker alone.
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

fn response(runs: Vec<ClaimedRun>, handle: &WaitHandle) -> Claimed {
    let beat_within = knob!(ConfirmWithin, limits::CONFIRM_WITHIN);
    Claimed { runs, beat_within, cancelled: handle.take_cancelled(), order: WorkerOrder::Work, refused: Vec::new() }
}

/// Reads the definitions of these runs that are not known yet.
fn read_definitions(view: &View, runs: &[Run], definitions: &mut Definitions) -> ServiceResult<()> {
    let versions = runs.iter().map(|run| (run.task, run.version)).filter(|version| !definitions.contains_key(version));
    let versions: Vec<(TaskId, u32)> = versions.collect::<BTreeSet<_>>().into_iter().collect();
    let tasks: Vec<TaskId> = versions.iter().map(|(task, _)| *task).collect();
    let found = view.specs(&versions)?.into_iter().zip(view.tasks(&tasks)?);
    for ((task, version), (spec, state)) in versions.into_iter().zip(found) {
        let missing =
            || ServiceError::new(Code::Internal, format!("version {version} of task {task} has no definition"));
        let name = state.map_or_else(|| task.to_string(), |state| state.display_name());
        definitions.insert((task, version), (name, spec.ok_or_else(missing)?.payload));
    }
    Ok(())
}

fn claimed_run(
    view: &View,
    run: Run,
    definition: &(String, Option<Json>),
    now: Timestamp,
    waited: Millis,
) -> ServiceResult<ClaimedRun> {
    // Once it has beaten: until then `beat_within` counts. Of a claim that was asked for again, this node may not have seen yet
    // that it was renewed.
    let remaining = run.lease().map_or(Millis(0), |lease| {
        let since = if lease.confirmed { lease.renewed_at.max(now) } else { lease.renewed_at };
        lease.period.min(lease.times_out.since(since))
    });
    let expires_in = Millis(remaining.0 + waited.0);
    let (task, mut payload) = definition.clone();
    if run.own_payload {
        payload = view.run_blob(run.id, RunBlob::Payload)?;
    }
    let work = run.work.as_ref();
    let checkpoint = match work {
        Some(work) if work.checkpoint => view.run_blob(run.id, RunBlob::Checkpoint)?,
        _ => None,
    };
    Ok(ClaimedRun {
        run: run.id,
        token: run.token,
        task: run.task_name(&task).to_owned(),
        queue: work.map(|work| work.route.queue.clone()).unwrap_or_default(),
        attempt: run.attempt,
        scheduled_at: run.scheduled_for(),
        occurrence: run.occurrence(),
        payload,
        checkpoint,
        expires_in,
        traceparent: run.trace().map(|(parent, _)| parent.to_owned()),
        tracestate: run.trace().and_then(|(_, state)| state).map(str::to_owned),
        part: run.part(),
    })
}

fn check_claim(request: &ClaimRequest) -> ServiceResult<()> {
    check_worker(&request.worker)?;
    if let Some(id) = &request.claim_id {
        check_bytes("claim_id", id, limits::WORKER_BYTES)?;
    }
    check_count("queues", request.queues.len(), limits::CLAIM_QUEUES)?;
    for (index, queue) in request.queues.iter().enumerate() {
        check_queue_name(&format!("queues[{index}]"), queue)?;
    }
    let within = |field: &str, value: u64, min: u64, max: u64, text: String| {
        if (min..=max).contains(&value) { Ok(()) } else { Err(ServiceError::field(Code::LimitExceeded, field, text)) }
    };
    let max = limits::CLAIM_RUNS;
    within("max", request.max.into(), 1, max.into(), format!("{} is not between 1 and {max}", request.max))?;
    let spans = [
        ("wait", request.wait, Millis(0), limits::CLAIM_WAIT),
        ("lease", request.lease, limits::LEASE_MIN, limits::LEASE_MAX),
    ];
    for (field, span, min, max) in spans {
        within(field, span.0, min.0, max.0, format!("{span} is not between {min} and {max}"))?;
    }
    if request.capacity == Some(0) {
        return Err(ServiceError::field(
            Code::InvalidField,
            "capacity",
            "a worker without capacity has nothing to claim",
        ));
    }
    // No task could want others.
    check_labels("labels", &request.labels)?;
    for (field, text) in [("zone", &request.zone), ("version", &request.version)] {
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
        assert_eq!(ends(10_001, 1000), 11_000, "never later than it says");
        assert_eq!([0, 1, 9999].map(|wait| ends(wait, 1001)), [1001, 1002, 11_000], "short ones as they say");
    }
}
