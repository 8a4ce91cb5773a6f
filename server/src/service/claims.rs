//! Claims: a worker is given runs, as soon as there are any.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use campanile_model::api::{ClaimRequest, Claimed, ClaimedRun, Held, RefusedQueue};
use campanile_model::{
    AboutWorker, Claim, Claiming, Code, Command, Complete, CompleteLine, Completion, Json, Labels, Level, Millis,
    Rejection, Reply, Run, RunId, TaskId, Timestamp, WorkerName, WorkerOrder, limits, own_queue,
};
use campanile_seam::{self as seam, bound};
use campanile_store::{Left, View};

use super::tasks::unexpected;
use super::workers::{check_bytes, check_count, check_worker};
use super::{Answer, Consistency, Principal, Refusal, Service, check_namespace};
use crate::definition::{check_labels, check_queue_name};
use crate::room::Ticket;

/// How long to wait after a claim that got nothing although there had seemed to be something, or that was not made because
/// others were to get it.
const LOOK_AGAIN: Duration = Duration::from_millis(25);
/// So often it is looked up which claims were answered before, and what has come, for all that have come since: it takes a round of
/// the cluster.
const LOOK_UP_EVERY: Millis = Millis(250);
/// Claims that get nothing end together, a moment early: at multiples of this. To wake for each of thousands costs a
/// node more than to answer it.
const END_EVERY: Millis = Millis(250);
/// Those that wait for less end when they say: the moment would be too much of it.
const END_TOGETHER_FROM: Millis = Millis::from_secs(10);
/// How long this node may be behind what it has claimed for a worker.
const APPLIED_WITHIN: Duration = Duration::from_secs(5);
/// So much later than others comes a worker that was not heard of what it was given last: those who wait are called before.
const AFTER_OTHERS: Duration = Duration::from_millis(200);
/// Claimed runs that are read in one go: few enough for their payloads to be in memory beside the answer.
const READ_TOGETHER: usize = 32;

/// By task and version: the task's name, and what it gives to its runs.
type Definitions = BTreeMap<(TaskId, u32), (String, Option<Json>)>;

impl Service {
    /// Gives a worker runs, as soon as there are any, and within the time that it waits.
    pub async fn claim(&self, by: &Principal, namespace: String, mut request: ClaimRequest) -> Answer<Claimed> {
        check_claim(&request)?;
        let begun = self.clock.instant();
        let until = begun + patience(request.wait, self.clock.now());
        let refused = self.leave_out(by, &namespace, &mut request.queues).await?;
        let claimed = self.wait_for_runs(by, namespace, request, (begun, until)).await?;
        Ok(Claimed { refused, ..claimed })
    }

    async fn wait_for_runs(
        &self,
        by: &Principal,
        namespace: String,
        request: ClaimRequest,
        (begun, until): (Instant, Instant),
    ) -> Answer<Claimed> {
        if !self.room.has_place(&namespace) {
            return Err(Refusal::new(Code::Overloaded, "too many workers wait on this node; another may have room"));
        }
        let worker = WorkerName { namespace, name: request.worker.clone() };
        if self.is_doubted(&worker)? {
            self.clock.sleep(AFTER_OTHERS).await;
        }
        let about = self.about(&request);
        let ticket = self.room.enter(&worker, &request.queues, about.clone());
        // After it has come in: it is called if that changes.
        let mut first_order = Some(self.introduce(&worker, about)?);
        // The claim may have been answered before, on whichever node, and the answer been lost. And who hardly waits is not to hear
        // that there is nothing only because this node has yet to hear of it.
        let is_looked_up = request.claim_id.is_some() || request.wait <= LOOK_UP_EVERY;
        let pause = self.until_looked_up().min(request.wait.to_std());
        let mut look_up_at = is_looked_up.then(|| self.clock.instant() + pause);
        loop {
            // Who does not wait is told what there is now.
            let is_called = ticket.look() || request.wait == Millis(0);
            let (mut order, mut queues, mut is_open) = self.look(&worker, &request, first_order.take(), is_called)?;
            if !is_open && let Some(at) = look_up_at {
                let pause = at.saturating_duration_since(self.clock.instant());
                if !pause.is_zero() && seam::timeout(pause, ticket.called()).await.is_some() {
                    continue;
                }
                look_up_at = None;
                self.barrier(Consistency::Linearizable).await?;
                (order, queues, is_open) = self.look(&worker, &request, None, is_called)?;
                let known = self.view().worker(&worker)?;
                is_open |=
                    known.is_some_and(|known| known.claims.iter().any(|id| Some(id) == request.claim_id.as_ref()));
            }
            if !is_open {
                // What it was called for may be another's.
                for queue in request.queues.iter().filter(|_| is_called) {
                    if self.claimable(&worker.namespace, queue, None)? > 0 {
                        ticket.pass_on(queue);
                    }
                }
            } else {
                // No lease begins before this, however long the answer takes.
                let waited = self.clock.instant().saturating_duration_since(begun);
                let most = if self.is_doubted(&worker)? { 1 } else { request.max };
                ticket.claim(most);
                let claiming = self.claim_now(by, &worker, queues.clone(), (&request, most)).await?;
                if let Some(first) = claiming.runs.first().map(|first| (first.run, first.token)) {
                    let (runs, beat_within) = self.claimed(by, (&worker, &ticket), claiming, &request, waited).await?;
                    // This node knows of it by now.
                    self.doubts.gave(&worker, first, self.clock.instant());
                    return Ok(Claimed { beat_within, ..answer(runs, &ticket) });
                }
                // What this node sees is old, or its clock is ahead of the leader's.
                let again_in = claiming.again_in.map_or(LOOK_AGAIN, Millis::to_std);
                let at = self.clock.instant() + again_in;
                queues.iter().for_each(|queue| self.room.call_at(&worker.namespace, queue, at));
            }
            ticket.seen();
            if self.room.is_closed() {
                return Err(Refusal::new(Code::ShuttingDown, "this node is shutting down"));
            }
            let left = until.saturating_duration_since(self.clock.instant());
            let cancelled = ticket.cancelled();
            if !cancelled.is_empty() || left.is_zero() || order == WorkerOrder::Drain {
                return self.nothing(&ticket, cancelled, order);
            }
            if seam::timeout(left, ticket.called()).await.is_none() {
                // It would have been called for a run, and for an order: there is no need to look again.
                return self.nothing(&ticket, ticket.cancelled(), order);
            }
        }
    }

    /// What is wanted of a worker, the queues that it looks into, and whether there is anything for it, as far as this node knows.
    fn look(
        &self,
        worker: &WorkerName,
        request: &ClaimRequest,
        order: Option<WorkerOrder>,
        is_called: bool,
    ) -> Answer<(WorkerOrder, Vec<String>, bool)> {
        let order = match order {
            Some(order) => order,
            None => self.view().worker(worker)?.map(|known| known.order).unwrap_or_default(),
        };
        let is_to_work = order == WorkerOrder::Work;
        let queues = with_own(&self.view(), worker, &request.queues)?;
        let is_open = is_to_work && self.is_open(&worker.namespace, &queues, &request.labels, is_called)?;
        Ok((order, queues, is_open))
    }

    /// Whether a worker was not heard of what it was given last.
    fn is_doubted(&self, worker: &WorkerName) -> Answer<bool> {
        Ok(self.doubts.has(worker, &self.view(), self.clock.instant())?)
    }

    /// Has a worker written down whom the log does not know, or not as he is now. Answers what an operator wants of him.
    fn introduce(&self, worker: &WorkerName, about: AboutWorker) -> Answer<WorkerOrder> {
        let known = self.view().worker(worker)?;
        let order = known.as_ref().map(|known| known.order).unwrap_or_default();
        if !about.queues.is_empty() && known.is_none_or(|known| !known.about.says(&about)) {
            self.room.introduce(worker.clone(), about);
        }
        Ok(order)
    }

    /// The answer to a worker for whom there is no run.
    fn nothing(&self, ticket: &Ticket, cancelled: Vec<Held>, order: WorkerOrder) -> Answer<Claimed> {
        if self.replica.leadership().borrow().leader.is_none() {
            return Err(Refusal::new(Code::NoLeader, "nobody leads the cluster, as far as this node knows"));
        }
        Ok(Claimed { cancelled, order, ..answer(Vec::new(), ticket) })
    }

    fn until_looked_up(&self) -> Duration {
        let every = LOOK_UP_EVERY.0;
        let passed = self.clock.now().as_millis().unsigned_abs() % every;
        Duration::from_millis(every - passed)
    }

    /// What the log is told of a worker.
    fn about(&self, request: &ClaimRequest) -> AboutWorker {
        let about = request.about();
        if self.view().level() >= Level::BROADCAST { about } else { AboutWorker { queues: Vec::new(), ..about } }
    }

    /// Takes out queues that are not there, or not for this caller. Refuses the claim if none is left.
    async fn leave_out(&self, by: &Principal, namespace: &str, queues: &mut Vec<String>) -> Answer<Vec<RefusedQueue>> {
        let mut refused = refused_queues(&self.view(), by, namespace, queues);
        if refused.iter().any(|(_, Refusal(why))| why.code != Code::Forbidden) {
            // This node may be behind.
            self.barrier(Consistency::Linearizable).await?;
            refused = refused_queues(&self.view(), by, namespace, queues);
        }
        if refused.len() == queues.len() && !refused.is_empty() {
            return Err(refused.swap_remove(0).1);
        }
        let leave_out = |(place, Refusal(why)): (usize, Refusal)| RefusedQueue {
            queue: queues.remove(place),
            code: why.code.as_str().to_owned(),
            detail: why.message,
        };
        // From the last one on, so that the places of the others stay.
        let mut refused: Vec<RefusedQueue> = refused.into_iter().rev().map(leave_out).collect();
        refused.reverse();
        Ok(refused)
    }

    /// Whether there is anything to claim for a worker with these labels, as far as this node knows. Who was not called leaves
    /// others what they are just claiming.
    fn is_open(&self, namespace: &str, queues: &[String], labels: &Labels, is_called: bool) -> Answer<bool> {
        for queue in queues {
            let labels = Some(labels);
            let runs = match is_called {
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
    fn unclaimed(&self, namespace: &str, queue: &str, labels: Option<&Labels>) -> Answer<u64> {
        let claimable = self.claimable(namespace, queue, labels)?;
        let left = claimable.saturating_sub(self.room.claimed(namespace, queue));
        if left < claimable {
            self.room.call_at(namespace, queue, self.clock.instant() + LOOK_AGAIN);
        }
        Ok(left)
    }

    /// How many runs of a queue a worker with these labels may claim, or anybody, as far as this node knows. Where only a rate
    /// holds them back, somebody is called when it allows more.
    fn claimable(&self, namespace: &str, queue: &str, labels: Option<&Labels>) -> Answer<u64> {
        let now = self.clock.now();
        let Some(row) = self.view().claimed_queue(namespace, queue)? else { return Ok(0) };
        let (waiting, allowed) = (labels.map_or(row.waiting, |labels| row.waiting_for(labels)), row.allows(now));
        if waiting > 0
            && allowed == 0
            && let Some(wait) = row.opens_in(now)
        {
            let (at, is_leader) = (self.clock.instant() + wait.to_std(), self.replica.leadership().borrow().is_leader);
            self.room.call_when_open(namespace, queue, at, is_leader);
        }
        Ok(waiting.min(allowed))
    }

    async fn claim_now(
        &self,
        by: &Principal,
        worker: &WorkerName,
        queues: Vec<String>,
        (request, max): (&ClaimRequest, u32),
    ) -> Answer<Claiming> {
        let claim = Claim {
            worker: worker.clone(),
            id: request.claim_id.clone().filter(|id| !id.is_empty()),
            queues,
            max,
            lease: request.lease,
            about: self.about(request),
        };
        match self.write(by, Command::Claim(Box::new(claim))).await {
            Ok(Reply::Claimed(claiming)) => Ok(claiming),
            Ok(other) => Err(unexpected(&other, "a claim")),
            // The leader has found nothing, and written nothing.
            Err(Refusal(rejection)) if rejection.code == Code::Conflict => Ok(Claiming::default()),
            Err(refusal) => Err(refusal),
        }
    }

    /// Puts together what a worker needs to know of its runs, and within what time it has to beat for them. What would make the answer
    /// too large goes back.
    async fn claimed(
        &self,
        by: &Principal,
        (worker, ticket): (&WorkerName, &Ticket),
        claiming: Claiming,
        request: &ClaimRequest,
        waited: Duration,
    ) -> Answer<(Vec<ClaimedRun>, Millis)> {
        let last = claiming.runs.iter().map(|claimed| claimed.token.index()).max().unwrap_or_default();
        if !self.replica.reached(last, APPLIED_WITHIN).await {
            let message = "this node is behind; ask for the same claim_id again, or the runs go back by themselves";
            return Err(Refusal::new(Code::OutcomeUnknown, message));
        }
        ticket.served();
        for queue in &request.queues {
            // There may be more, for others who wait. Each calls two, so that many are soon at work.
            let left = self.unclaimed(&worker.namespace, queue, None)?;
            (0..left.min(2)).for_each(|_| self.room.call(&worker.namespace, queue));
        }
        // The worker counts from when it asked, and has waited here before it was given them: whole seconds of that are its own.
        let waited = Millis::from_secs(waited.as_secs());
        let (view, mut definitions) = (self.view(), Definitions::new());
        let (mut runs, mut surplus, mut bytes) = (Vec::with_capacity(claiming.runs.len()), Vec::new(), 0);
        let mut beat_within = bound!(ConfirmWithin, limits::CONFIRM_WITHIN);
        for claimed in claiming.runs.chunks(READ_TOGETHER) {
            let ids: Vec<RunId> = claimed.iter().map(|claimed| claimed.run).collect();
            let mut held = view.live_among(&ids)?;
            // Some may have ended since.
            let is_meant = |run: &Run| claimed.iter().any(|it| (it.run, it.token) == (run.id, run.token));
            held.retain(|run| is_meant(run) && run.lease().is_some());
            if bytes < bound!(PageBytes, limits::PAGE_BYTES) {
                read_definitions(&view, &held, &mut definitions)?;
            }
            for run in held {
                // A caller that asks for another's claim again, by its id, is told nothing of queues that are not its own.
                if run.work.as_ref().is_some_and(|work| !by.rights().may_work(&worker.namespace, &work.route.queue)) {
                    continue;
                }
                if bytes >= bound!(PageBytes, limits::PAGE_BYTES) {
                    surplus.push(CompleteLine { run: run.id, token: run.token, result: Completion::Released });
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
            let back = Complete { worker: worker.clone(), lines: surplus };
            // If this fails they go back by themselves, a little later.
            if let Err(Refusal(rejection)) = self.report(by, Command::Complete(Box::new(back))).await {
                tracing::debug!(%rejection, "runs that an answer had no room for were not given back at once");
            }
        }
        Ok((runs, beat_within))
    }
}

/// Those that are not there or not for this caller, as far as this view goes, by their places.
fn refused_queues(view: &View, by: &Principal, namespace: &str, queues: &[String]) -> Vec<(usize, Refusal)> {
    let check = |place: usize, queue: &str| -> Answer<()> {
        let named = |refused: Rejection| Refusal(refused.with_field(format!("queues[{place}]")));
        by.check_work(namespace, queue).map_err(named)?;
        check_namespace(view, namespace)?;
        if view.queue(namespace, queue)?.is_some() {
            return Ok(());
        }
        let message = format!("there is no queue {queue:?}: it begins with the first task for it, or with a PUT");
        Err(named(Rejection::new(Code::QueueNotFound, message)))
    };
    let queues = queues.iter().enumerate();
    queues.filter_map(|(place, queue)| Some((place, check(place, queue).err()?))).collect()
}

/// How long a claim waits that comes now.
fn patience(wait: Millis, now: Timestamp) -> Duration {
    let early = (now.as_millis().unsigned_abs() + wait.0) % END_EVERY.0;
    Millis(if wait >= END_TOGETHER_FROM { wait.0 - early } else { wait.0 }).to_std()
}

/// These queues, and before each what waits there for this worker alone.
pub(super) fn with_own(view: &View, worker: &WorkerName, queues: &[String]) -> Answer<Vec<String>> {
    let mut all = Vec::with_capacity(queues.len());
    for queue in queues {
        let own = own_queue(queue, &worker.name);
        if view.queue(&worker.namespace, &own)?.is_some() {
            all.push(own);
        }
        all.push(queue.clone());
    }
    Ok(all)
}

fn answer(runs: Vec<ClaimedRun>, ticket: &Ticket) -> Claimed {
    let beat_within = bound!(ConfirmWithin, limits::CONFIRM_WITHIN);
    Claimed { runs, beat_within, cancelled: ticket.cancelled(), order: WorkerOrder::Work, refused: Vec::new() }
}

/// Reads the definitions of these runs that are not known yet.
fn read_definitions(view: &View, runs: &[Run], known: &mut Definitions) -> Answer<()> {
    let versions = runs.iter().map(|run| (run.task, run.version)).filter(|version| !known.contains_key(version));
    let versions: Vec<(TaskId, u32)> = versions.collect::<BTreeSet<_>>().into_iter().collect();
    let tasks: Vec<TaskId> = versions.iter().map(|(task, _)| *task).collect();
    let found = view.specs(&versions)?.into_iter().zip(view.tasks(&tasks)?);
    for ((task, version), (spec, state)) in versions.into_iter().zip(found) {
        let missing = || Refusal::new(Code::Internal, format!("version {version} of task {task} has no definition"));
        let name = state.map_or_else(|| task.to_string(), |state| state.display_name());
        known.insert((task, version), (name, spec.ok_or_else(missing)?.payload));
    }
    Ok(())
}

fn claimed_run(
    view: &View,
    run: Run,
    of: &(String, Option<Json>),
    now: Timestamp,
    waited: Millis,
) -> Answer<ClaimedRun> {
    // Once it has beaten: until then `beat_within` counts. Of a claim that was asked for again, this node may not have seen yet
    // that it was renewed.
    let lasts = run.lease().map_or(Millis(0), |lease| {
        let since = if lease.confirmed { lease.renewed_at.max(now) } else { lease.renewed_at };
        lease.period.min(lease.times_out.since(since))
    });
    let expires_in = Millis(lasts.0 + waited.0);
    let (task, mut payload) = of.clone();
    if run.own_payload {
        payload = view.left(run.id, Left::Payload)?;
    }
    let work = run.work.as_ref();
    let checkpoint = match work {
        Some(work) if work.checkpoint => view.left(run.id, Left::Checkpoint)?,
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

fn check_claim(request: &ClaimRequest) -> Answer<()> {
    check_worker(&request.worker)?;
    if let Some(id) = &request.claim_id {
        check_bytes("claim_id", id, limits::WORKER_BYTES)?;
    }
    check_count("queues", request.queues.len(), limits::CLAIM_QUEUES)?;
    for (place, queue) in request.queues.iter().enumerate() {
        check_queue_name(&format!("queues[{place}]"), queue)?;
    }
    let within = |field: &str, value: u64, min: u64, max: u64, text: String| {
        if (min..=max).contains(&value) { Ok(()) } else { Err(Refusal::field(Code::LimitExceeded, field, text)) }
    };
    let most = limits::CLAIM_RUNS;
    within("max", request.max.into(), 1, most.into(), format!("{} is not between 1 and {most}", request.max))?;
    let spans = [
        ("wait", request.wait, Millis(0), limits::CLAIM_WAIT),
        ("lease", request.lease, limits::LEASE_MIN, limits::LEASE_MAX),
    ];
    for (field, span, min, max) in spans {
        within(field, span.0, min.0, max.0, format!("{span} is not between {min} and {max}"))?;
    }
    if request.capacity == Some(0) {
        return Err(Refusal::field(Code::InvalidField, "capacity", "a worker without capacity has nothing to claim"));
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
    fn claims_that_wait_long_end_together() {
        let ends = |wait: u64, at: i64| at as u128 + patience(Millis(wait), Timestamp::from_millis(at)).as_millis();
        assert_eq!([1000, 1249].map(|at| ends(30_000, at)), [31_000, 31_000]);
        assert_eq!(ends(30_000, 1250), 31_250);
        assert_eq!(ends(10_001, 1000), 11_000, "never later than it says");
        assert_eq!([0, 1, 9999].map(|wait| ends(wait, 1001)), [1001, 1002, 11_000], "short ones as they say");
    }
}
