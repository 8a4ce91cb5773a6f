//! The worker at work: one loop that claims, beats and tells how runs ended, with at most one call of each kind on its
//! way.
//!
//! It must never wait for anything but all of them at once: while a claim waits for runs, and while no node answers a
//! completion, the leases of the other runs are renewed. Handlers run in tasks of their own ([`super::attempt`]).

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::api::{
    BeatRequest, BeatRun, Beaten, ClaimRequest, ClaimedRun, CompleteRequest, CompleteRun, Completed, Held, Holding,
    RefusedQueue, WorkResult,
};
use campanile_model::{Json, Millis, WorkerOrder, limits};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use super::Worker;
use super::attempt::{Ending, Outcome, attend};
use super::job::{Job, JobError, Notes};
use super::lease::Lease;
use super::take::{BEAT_PAUSE, Taken, take};
use crate::error::{Error, ErrorKind, Result};

/// How long a claim waits for runs.
const WAIT: Millis = Millis::from_secs(20);
/// After a call that failed, beside the client's own back-off; and between two claims that bring nothing.
const PAUSE: Duration = Duration::from_secs(1);
/// Completions of one call.
const ENDS_TOGETHER: usize = 250;
/// Bytes of checkpoints or outputs in one call. The rest of the largest body is for what goes with them.
const ATTACHED_BYTES: usize = limits::BODY_BYTES / 2;

/// A call on its way.
type Call<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;
/// When it was sent, what was said, and what the cluster says to that.
type Beat = (Instant, BeatRequest, Result<Beaten>);
type Ends = (CompleteRequest, Result<Completed>);

pub(super) struct Rounds {
    worker: Worker,
    /// Names the next claim, until it is answered.
    claim: Claims,
    /// Queues that the last claim was refused.
    refused: Vec<RefusedQueue>,
    attempts: BTreeMap<Held, Attempt>,
    /// Of handlers, with room for one of each.
    endings: (mpsc::Sender<Ending>, mpsc::Receiver<Ending>),
    /// Rings when a handler has left something for the next attempt.
    checkpoints: Arc<Notify>,
    taking: Call<Result<Taken>>,
    beating: Call<Beat>,
    telling: Call<Ends>,
    /// Completions of the next call. Fewer while one among them is refused.
    ends_together: usize,
    take_at: Instant,
    /// Without runs there is nothing to beat for.
    beat_at: Option<Instant>,
    tell_at: Instant,
}

/// Names for claims that no other process has used under the worker's name.
struct Claims {
    /// Drawn.
    process: u64,
    number: u64,
}

impl Claims {
    fn name(&self) -> String {
        format!("{:016x}-{}", self.process, self.number)
    }
}

/// A run that takes up a place: until the cluster knows how it ended, or has given it to somebody else.
struct Attempt {
    lease: watch::Sender<Lease>,
    notes: Arc<Notes>,
    standing: Standing,
    /// Its handler has ended, and this is what to say of it.
    end: Option<CompleteRun>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Ours,
    /// Ours, and to go back because the worker stops.
    GoesBack,
    /// The cluster has said that it is not ours.
    Lost,
}

impl Attempt {
    fn beat_at(&self, now: Instant) -> Instant {
        if self.notes.has_checkpoint() { now } else { self.lease.borrow().beat_at() }
    }

    fn stop(&mut self, standing: Standing) {
        self.standing = standing;
        self.lease.send_modify(|lease| lease.cancel(Instant::now()));
    }

    /// What can be told: a checkpoint has to arrive before the end, after which it would be refused.
    fn told_end(&self) -> Option<&CompleteRun> {
        self.end.as_ref().filter(|end| end.result == WorkResult::Succeed || !self.notes.has_checkpoint())
    }
}

impl Rounds {
    pub fn new(worker: Worker) -> Self {
        let now = Instant::now();
        let endings = mpsc::channel(worker.capacity() as usize);
        Self {
            worker,
            claim: Claims { process: RandomState::new().hash_one(()), number: 0 },
            refused: Vec::new(),
            attempts: BTreeMap::new(),
            endings,
            checkpoints: Arc::default(),
            taking: None,
            beating: None,
            telling: None,
            ends_together: ENDS_TOGETHER,
            take_at: now,
            beat_at: None,
            tell_at: now,
        }
    }

    pub async fn run(mut self) {
        let mut drain = self.worker.drain.subscribe();
        loop {
            let now = Instant::now();
            let drain_until = *drain.borrow_and_update();
            if drain_until.is_some_and(|until| until <= now) {
                self.give_back();
            }
            self.begin_take(now, drain_until.is_some());
            self.begin_beat(now);
            self.begin_telling(now);
            if drain_until.is_some() && self.attempts.is_empty() && self.taking.is_none() {
                return;
            }
            let wakes = [Some(self.take_at), self.beat_at, Some(self.tell_at), drain_until];
            // What is past has been looked at just now.
            let wake_at = wakes.into_iter().flatten().filter(|at| *at > now).min();
            tokio::select! {
                biased;
                beat = answer(&mut self.beating) => self.beaten(beat),
                () = self.checkpoints.notified() => self.beat_at = Some(Instant::now()),
                Some(ending) = self.endings.1.recv() => self.hear(ending),
                ends = answer(&mut self.telling) => self.told(ends),
                taken = answer(&mut self.taking) => self.taken(taken),
                _ = drain.changed() => {}
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// Asks for as many runs as there are free places, if there are any.
    fn begin_take(&mut self, now: Instant, is_draining: bool) {
        let free = self.worker.capacity().saturating_sub(self.attempts.len() as u32);
        if self.taking.is_some() || free == 0 || is_draining || now < self.take_at {
            return;
        }
        self.take_at = now + PAUSE;
        let claim_id = Some(self.claim.name());
        let request = ClaimRequest { claim_id, max: free, wait: WAIT, ..self.worker.claim.clone() };
        let (client, drain) = (self.worker.client.clone(), self.worker.drain.subscribe());
        self.taking = Some(Box::pin(take(client, request, drain, self.worker.on_error.clone())));
    }

    fn taken(&mut self, taken: Result<Taken>) {
        let now = Instant::now();
        let Taken { runs, cancelled, order, refused } = match taken {
            Ok(taken) => taken,
            Err(error) => {
                self.take_at = now + PAUSE;
                return (self.worker.on_error)(&error);
            }
        };
        self.claim.number += 1;
        for RefusedQueue { queue, detail, .. } in refused.iter().filter(|queue| !self.refused.contains(queue)) {
            (self.worker.on_error)(&Error::new(ErrorKind::Refused, format!("queue {queue:?} is not served: {detail}")));
        }
        self.refused = refused;
        if order == WorkerOrder::Drain {
            // Nobody is in a hurry, and the caller that asked first has said how long it may take.
            let until = now + limits::WORK_TIMEOUT_MAX.to_std();
            self.worker.drain.send_if_modified(|drain| drain.is_none().then(|| *drain = Some(until)).is_some());
        }
        let is_cancelled = cancelled.iter().any(|held| self.attempts.contains_key(held));
        if !runs.is_empty() {
            self.take_at = now;
        }
        for (run, lease) in runs {
            self.begin(run, lease);
        }
        self.plan_beat(now);
        if is_cancelled {
            // A beat tells whether there is time to end them.
            self.beat_at = Some(now);
        }
    }

    fn begin(&mut self, run: ClaimedRun, lease: Lease) {
        let held = Held { run: run.run, token: run.token };
        let (lease, leased) = watch::channel(lease);
        let notes = Arc::new(Notes::new(self.checkpoints.clone()));
        let mut attempt = Attempt { lease, notes: notes.clone(), standing: Standing::Ours, end: None };
        if self.worker.drain.borrow().is_some() {
            attempt.end = Some(CompleteRun { result: WorkResult::Decline, ..released(held) });
        } else if let Some(handler) = self.worker.handler(&run) {
            let job = Job::new(run, leased.clone(), notes);
            // Called in its task: what a handler does before it first waits may panic as well.
            let work = Box::pin(async move { handler(job).await });
            tokio::spawn(attend(held, work, leased, self.endings.0.clone()));
        } else {
            let (worker, ClaimedRun { task, queue, .. }) = (&self.worker.claim.worker, run);
            let error = format!("worker {worker:?} has no handler for task {task:?} of queue {queue:?}");
            attempt.end = Some(ended(held, Err(JobError::new(error))));
        }
        self.attempts.insert(held, attempt);
    }

    fn hear(&mut self, (held, outcome): Ending) {
        let Some(attempt) = self.attempts.get_mut(&held) else { return };
        attempt.end = match (attempt.standing, outcome) {
            (Standing::Ours, Some(outcome)) => Some(ended(held, outcome)),
            (Standing::GoesBack, Some(Ok(output))) => Some(ended(held, Ok(output))),
            // An error is how a handler says that it has stopped when it was told to.
            (Standing::GoesBack, _) => Some(released(held)),
            // Its lease is over: what is said of it now would be refused.
            (Standing::Ours, None) | (Standing::Lost, _) => None,
        };
        if attempt.end.is_none() {
            self.attempts.remove(&held);
        }
    }

    /// One sign of life, for all runs that the worker has.
    fn begin_beat(&mut self, now: Instant) {
        if self.beating.is_some() || self.beat_at.is_none_or(|at| now < at) {
            return;
        }
        let ours = self.attempts.iter().filter(|(_, attempt)| attempt.standing != Standing::Lost);
        // The cluster may have granted less than the worker asked for.
        let asked = self.worker.claim.lease.to_std() / 6;
        let limit = ours.clone().map(|(_, attempt)| attempt.lease.borrow().beat_within()).fold(asked, Duration::min);
        let mut room = ATTACHED_BYTES;
        let runs: Vec<_> = ours.map(|(held, attempt)| attempt.notes.line(*held, &mut room)).collect();
        self.beat_at = None;
        if runs.is_empty() {
            return;
        }
        let (client, worker) = (self.worker.client.clone(), self.worker.claim.worker.clone());
        self.beating = Some(Box::pin(async move {
            let request = BeatRequest { worker, runs };
            let answer = client.beat_within(&request, limit).await;
            (now, request, answer)
        }));
    }

    fn beaten(&mut self, (sent_at, request, answer): Beat) {
        let now = Instant::now();
        let beaten = match answer {
            Ok(beaten) => beaten,
            Err(error) => {
                self.forget_what_is_over(now);
                self.beat_at = Some(now + BEAT_PAUSE);
                if error.is_for_its_size() {
                    // Better without a checkpoint than without the run.
                    request.runs.iter().for_each(|line| self.forget_checkpoint(line));
                }
                return (self.worker.on_error)(&error);
            }
        };
        let is_refused = beaten.runs.iter().any(|told| told.state == Holding::Refused);
        for (line, told) in request.runs.into_iter().zip(beaten.runs) {
            self.forget_checkpoint(&line);
            if let Some(reason) = told.reason.filter(|_| told.code.is_some()) {
                let refused = Error::new(ErrorKind::Refused, format!("a beat for run {}: {reason}", line.run));
                (self.worker.on_error)(&refused);
            }
            if told.state == Holding::Refused {
                // Nothing was renewed: the lease goes on to its end.
                continue;
            }
            let held = Held { run: line.run, token: line.token };
            let Some(lasts) = told.expires_in.filter(|_| told.state != Holding::Lost) else {
                self.lose(held);
                continue;
            };
            let Some(attempt) = self.attempts.get(&held) else { continue };
            attempt.lease.send_modify(|lease| {
                lease.renew(sent_at, lasts.to_std());
                if told.state == Holding::Cancel {
                    lease.ask_to_stop(now);
                }
            });
        }
        self.plan_beat(now);
        if is_refused {
            self.beat_at = self.beat_at.map(|at| at.max(now + BEAT_PAUSE));
        }
    }

    /// It need not be sent again.
    fn forget_checkpoint(&self, BeatRun { run, token, checkpoint, .. }: &BeatRun) {
        let attempt = self.attempts.get(&Held { run: *run, token: *token });
        if let (Some(attempt), Some(checkpoint)) = (attempt, checkpoint) {
            attempt.notes.told(checkpoint);
        }
    }

    fn plan_beat(&mut self, now: Instant) {
        let ours = self.attempts.values().filter(|attempt| attempt.standing != Standing::Lost);
        self.beat_at = ours.map(|attempt| attempt.beat_at(now)).min();
    }

    /// The cluster says that a run is not the worker's any more.
    fn lose(&mut self, held: Held) {
        let Some(attempt) = self.attempts.get_mut(&held) else { return };
        if attempt.end.is_some() {
            // Its end has been taken in, or comes too late.
            self.attempts.remove(&held);
        } else {
            attempt.stop(Standing::Lost);
        }
    }

    /// Tells how runs ended. It is said again until it is answered, for as long as the leases can be renewed.
    fn begin_telling(&mut self, now: Instant) {
        if self.telling.is_some() || now < self.tell_at {
            return;
        }
        let mut room = ATTACHED_BYTES;
        let fits = |end: &&CompleteRun| {
            let left = room.checked_sub(end.output.as_ref().map_or(0, Json::len));
            room = left.unwrap_or(room);
            left.is_some()
        };
        let ends = self.attempts.values().filter_map(Attempt::told_end).filter(fits).take(self.ends_together);
        let runs: Vec<_> = ends.cloned().collect();
        if runs.is_empty() {
            return;
        }
        let (client, worker) = (self.worker.client.clone(), self.worker.claim.worker.clone());
        self.telling = Some(Box::pin(async move {
            let request = CompleteRequest { worker, runs };
            let answer = client.complete(&request).await;
            (request, answer)
        }));
    }

    fn told(&mut self, (request, answer): Ends) {
        let completed = match answer {
            Ok(completed) => completed,
            Err(error) => {
                let now = Instant::now();
                self.forget_what_is_over(now);
                self.tell_at = now + PAUSE;
                if error.is_for_its_size() {
                    self.tell_apart(&request.runs, &error);
                }
                return (self.worker.on_error)(&error);
            }
        };
        self.ends_together = ENDS_TOGETHER;
        for (CompleteRun { run, token, result, .. }, told) in request.runs.into_iter().zip(completed.runs) {
            if told.status == 403 {
                // The right may be known in a moment: it is said again until the lease is over.
                let now = Instant::now();
                self.tell_at = now + PAUSE;
                self.forget_what_is_over(now);
            } else {
                // Taken in or refused: either is the last word on the attempt.
                self.attempts.remove(&Held { run, token });
            }
            // What was to go back has gone, one way or the other.
            let goes_back = matches!(result, WorkResult::Release | WorkResult::Decline);
            if let Some(detail) = told.detail.filter(|_| !goes_back) {
                let refused = Error::new(ErrorKind::Refused, format!("how run {run} ended: {detail}"));
                (self.worker.on_error)(&refused);
            }
        }
    }

    /// Nobody takes so much. The next call is for half of them, until the one at fault is alone: it has failed,
    /// as another attempt would do its work twice. If that is refused as well, there is nothing to say of it.
    fn tell_apart(&mut self, runs: &[CompleteRun], error: &Error) {
        self.tell_at = Instant::now();
        let [CompleteRun { run, token, result, .. }] = runs else {
            self.ends_together = runs.len() / 2;
            return;
        };
        self.ends_together = ENDS_TOGETHER;
        let held = Held { run: *run, token: *token };
        match self.attempts.get_mut(&held).filter(|_| *result == WorkResult::Succeed) {
            Some(attempt) => {
                let failed = JobError::new(format!("its output was refused: {error}")).never();
                attempt.end = Some(ended(held, Err(failed)));
            }
            None => drop(self.attempts.remove(&held)),
        }
    }

    /// Ends that could not be told while the lease was the worker's.
    fn forget_what_is_over(&mut self, now: Instant) {
        self.attempts.retain(|_, attempt| attempt.end.is_none() || now < attempt.lease.borrow().over_at());
    }

    /// The time to drain is over: what still runs is to stop, and goes back.
    fn give_back(&mut self) {
        let running = |attempt: &&mut Attempt| attempt.standing == Standing::Ours && attempt.end.is_none();
        self.attempts.values_mut().filter(running).for_each(|attempt| attempt.stop(Standing::GoesBack));
    }
}

fn released(Held { run, token }: Held) -> CompleteRun {
    CompleteRun { run, token, result: WorkResult::Release, output: None, error: None, retry: None }
}

fn ended(held: Held, outcome: Outcome) -> CompleteRun {
    match outcome {
        Ok(output) => CompleteRun { result: WorkResult::Succeed, output, ..released(held) },
        Err(JobError { mut message, retry }) => {
            message = campanile_model::text::shorten(message, limits::ERROR_BYTES);
            CompleteRun { result: WorkResult::Fail, error: Some(message), retry: Some(retry), ..released(held) }
        }
    }
}

/// The answer to a call, which is then no longer on its way. Without a call there is none, ever.
async fn answer<T>(call: &mut Call<T>) -> T {
    let Some(on_its_way) = call else { return std::future::pending().await };
    let answer = on_its_way.await;
    *call = None;
    answer
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
