//! Claimed runs on their way to a handler. They wait for a slot in the order of their arrival, and each is either
//! started or declined.

use std::sync::Arc;

use campanile_model::Millis;
use campanile_model::api::{ClaimedAttempt, Held, RunReport};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Instrument;

use super::{Attempt, EventLoop, Ownership, RETRY_DELAY};
use crate::error::{Error, ErrorKind};
use crate::worker::Handler;
use crate::worker::attempt::run_handler;
use crate::worker::job::{Job, PendingUpdate};
use crate::worker::job_error::JobError;
use crate::worker::lease::Lease;
use crate::worker::log::AttemptLog;
use crate::worker::pace::MAX_WAIT;
use crate::worker::report::{decline_completion, outcome_completion};
use crate::worker::steps::{Steps, WorkerTransport};

/// A claimed run that has not started. It waits too briefly to need a heartbeat.
pub(super) struct WaitingRun {
    pub run: ClaimedAttempt,
    pub cluster_tag: Option<Arc<str>>,
    pub lease: Lease,
    /// The run's timeout, if the worker enforces that.
    pub timeout: Option<Millis>,
    pub received_at: Instant,
}

impl WaitingRun {
    fn held(&self) -> Held {
        Held { run: self.run.run, token: self.run.token }
    }
}

impl EventLoop {
    /// Gives the free slots to waiting runs, and declines those that must not wait longer. Returns when the next must.
    pub(super) fn start_waiting(&mut self, now: Instant, is_draining: bool) -> Option<Instant> {
        if is_draining {
            self.decline_waiting(|_| true);
        }
        if self.waiting.front()?.received_at + MAX_WAIT <= now {
            self.pace.forget_jobs();
            self.decline_waiting(|waiting| waiting.received_at + MAX_WAIT <= now);
        }
        let mut running = self.attempts.values().filter(|attempt| attempt.completion.is_none()).count() as u32;
        while running < self.worker.capacity()
            && let Some(waiting) = self.waiting.pop_front()
        {
            running += u32::from(self.start_attempt(waiting));
        }
        self.waiting.front().map(|next| next.received_at + MAX_WAIT)
    }

    pub(super) fn decline_cancelled(&mut self, cancelled: &[Held]) {
        if !cancelled.is_empty() {
            self.decline_waiting(|waiting| cancelled.contains(&waiting.held()));
        }
    }

    fn decline_waiting(&mut self, is_declined: impl Fn(&WaitingRun) -> bool) {
        for waiting in std::mem::take(&mut self.waiting) {
            if is_declined(&waiting) {
                self.report_unstarted(&waiting, decline_completion(waiting.held()));
            } else {
                self.waiting.push_back(waiting);
            }
        }
    }

    /// Starts a run's handler, or gives the run back. Returns whether it has taken a slot.
    fn start_attempt(&mut self, waiting: WaitingRun) -> bool {
        let held = waiting.held();
        if self.is_still_running(held) {
            self.report_unstarted(&waiting, outcome_completion(held, Err(JobError::release(RETRY_DELAY))));
            return false;
        }
        let Some(handler) = self.worker.handler(&waiting.run) else {
            let worker = &self.worker.claim.worker;
            let ClaimedAttempt { task, queue, .. } = &waiting.run;
            let error =
                format!("worker {worker:?} has no handler for task {task:?} of queue {queue:?}; leaving it to others");
            (self.worker.on_error)(&Error::new(ErrorKind::Refused, error));
            self.report_unstarted(&waiting, RunReport { unhandled: true, ..decline_completion(held) });
            return false;
        };
        let attempt = self.new_attempt(&waiting);
        self.spawn_handler(handler, waiting, &attempt);
        self.add_attempt(held, attempt);
        true
    }

    fn report_unstarted(&mut self, waiting: &WaitingRun, completion: RunReport) {
        let attempt = Attempt { completion: Some(completion), ..self.new_attempt(waiting) };
        self.add_attempt(waiting.held(), attempt);
    }

    fn add_attempt(&mut self, held: Held, attempt: Attempt) {
        let due_at = attempt.lease.borrow().heartbeat_at();
        self.heartbeat_at = Some(self.heartbeat_at.map_or(due_at, |at| at.min(due_at)));
        self.attempts.insert(held, attempt);
    }

    fn new_attempt(&self, waiting: &WaitingRun) -> Attempt {
        let times_out = waiting.timeout.map(|timeout| (waiting.received_at + timeout.to_std(), timeout));
        let outlasts = self.worker.outlasts_outages && waiting.run.may_outlast;
        let mut lease = waiting.lease;
        lease.grace = self.worker.grace;
        lease.outlasts_until = times_out.filter(|_| outlasts).map(|(at, _)| at + lease.grace);
        Attempt {
            received_at: waiting.received_at,
            started_at: Instant::now(),
            lease: watch::Sender::new(lease),
            update: Arc::new(PendingUpdate::new(self.updated.clone())),
            log: Arc::new(AttemptLog::new(waiting.held(), self.outbox.clone())),
            times_out,
            ownership: Ownership::Leased,
            outlasts,
            completion: None,
            is_reporting: false,
        }
    }

    fn spawn_handler(&self, handler: Handler, waiting: WaitingRun, attempt: &Attempt) {
        let held = waiting.held();
        let run = waiting.run;
        let span = tracing::info_span!("attempt", task = run.task, run = %run.run, attempt = run.attempt);
        let lease = attempt.lease.subscribe();
        let steps = self.steps(&run, &lease);
        if let Ok(Some(steps)) = &steps {
            attempt.log.mute_while(steps.replay_flag());
        }
        let job = Job::new(
            run,
            waiting.cluster_tag,
            lease.clone(),
            attempt.update.clone(),
            attempt.log.clone(),
            steps.clone().unwrap_or_default(),
        );
        // Call the handler inside its task, because it may also panic before its first `await`.
        let work = async move {
            let steps = steps?;
            let mut outcome = handler(job.clone()).await;
            if outcome.is_ok() && job.has_seen_stop() {
                outcome = Err(JobError::new("the handler returned after it was told to stop"));
            }
            // Middleware cannot change how a function has stopped.
            steps.as_ref().map_or(Ok(()), Steps::check_stop).and(outcome)
        };
        let work = Box::pin(work.instrument(span));
        let threads = attempt.update.threads.clone();
        (self.worker.spawn)(Box::pin(run_handler(
            held,
            work,
            lease,
            attempt.log.clone(),
            threads,
            self.exits.0.clone(),
        )));
    }

    /// Returns a run's steps, if its handler is durable.
    fn steps(&self, run: &ClaimedAttempt, lease: &watch::Receiver<Lease>) -> Result<Option<Steps>, JobError> {
        let Some(changed) = self.worker.durable.get(&run.task) else { return Ok(None) };
        let drain = self.worker.drain.subscribe();
        let transport = Box::new(WorkerTransport { requests: self.step_requests.clone(), lease: lease.clone(), drain });
        Steps::new(Held { run: run.run, token: run.token }, run.journal.clone(), changed.clone(), transport).map(Some)
    }
}
