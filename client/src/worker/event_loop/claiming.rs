//! The event loop's claims: when to send one, what it carries, and what follows its response.
//!
//! A healthy worker puts its successes into its next claim, and asks the cluster to confirm the new runs, so that a
//! short job takes one call. A failed claim must hold back no result, and a claim with `confirm` must not be abandoned:
//! its runs would lose an attempt.
//!
//! While jobs are short, the claim also asks for runs that wait for a slot. The next claim follows when half of them
//! have started, so the slots work during its commit.

use std::hash::{BuildHasher, RandomState};
use std::mem::take;
use std::time::Duration;

use campanile_model::api::{ClaimRequest, Completed, RefusedQueue, RunReport, WorkResult};
use campanile_model::{Millis, WorkerOrder, limits, text};
use tokio::time::Instant;

use super::starting::WaitingRun;
use super::{EventLoop, RETRY_DELAY};
use crate::error::{Error, ErrorKind, Result};
use crate::worker::Worker;
use crate::worker::claim::{self, ClaimExchange, ConfirmedClaim};
use crate::worker::lease::Lease;
use crate::worker::turns::Turns;

/// How long a claim long-polls for runs.
const CLAIM_WAIT: Millis = Millis::from_secs(20);
/// The same for a worker whose room for runs may change meanwhile.
const SHORT_CLAIM_WAIT: Millis = Millis::from_secs(1);
/// The same for a claim with `confirm` and completions, whose answers come only with its response.
const COMBINED_CLAIM_WAIT: Millis = Millis(50);
/// How long calls wait for the handlers of runs that have just arrived, so that their results can share the next claim.
const GATHER_TIME: Duration = Duration::from_millis(1);

/// What the worker remembers from one claim to the next.
pub(super) struct Claims {
    /// A random number that keeps claim ids apart from those of other processes under this worker's name.
    process: u64,
    /// The number in the next claim's id. It changes only after a response, so that a retried claim is idempotent.
    number: u64,
    /// Whether a claim with that id has been sent.
    is_sent: bool,
    /// Whether it had `confirm`.
    may_be_confirmed: bool,
    /// Whether it had `ahead`.
    may_have_runs_ahead: bool,
    /// Whether the claim in flight has only `ahead`, so that it does not wait for runs.
    is_only_ahead: bool,
    /// The queues that the cluster rejected in the last claim.
    refused_queues: Vec<RefusedQueue>,
    turns: Turns,
}

impl Claims {
    pub fn new(worker: &Worker) -> Self {
        Self {
            process: RandomState::new().hash_one(()),
            number: 0,
            is_sent: false,
            may_be_confirmed: false,
            may_have_runs_ahead: false,
            is_only_ahead: false,
            refused_queues: Vec::new(),
            turns: Turns::new(&worker.claim.queues, &worker.weights),
        }
    }
}

/// Returns whether a claim may carry this completion.
pub(super) fn fits_in_claim(completion: &RunReport) -> bool {
    completion.result == WorkResult::Succeed && !completion.outlasts
}

impl EventLoop {
    pub(super) fn is_claiming(&self) -> bool {
        self.claim_call.is_some() || self.confirm_call.is_some()
    }

    /// Returns whether the next claim may have completions. A repeat may not: it could miss the runs of the original.
    fn may_combine(&self) -> bool {
        self.is_healthy && !self.claims.is_sent
    }

    /// Returns whether a claim will soon follow, for which successes can wait.
    pub(super) fn expects_next_claim(&self) -> bool {
        self.is_healthy && (self.claims.is_only_ahead || (self.may_combine() && !self.waiting.is_empty()))
    }

    /// Returns until when claims and completions wait for the handlers of runs that have just arrived, if they do.
    pub(super) fn gather_until(&self, now: Instant) -> Option<Instant> {
        if !self.may_combine() {
            return None;
        }
        let running = self.attempts.values().filter(|attempt| attempt.completion.is_none());
        running.map(|attempt| attempt.received_at + GATHER_TIME).find(|until| now < *until)
    }

    /// Starts a claim for the free slots and those that its completions free, if there are any. A worker that has a
    /// reason to claim none reports it in a claim.
    pub(super) fn start_claim(&mut self, now: Instant, is_draining: bool) {
        if self.is_claiming() {
            return;
        }
        if is_draining {
            if take(&mut self.claims.may_be_confirmed) {
                // Learn which runs the unanswered claim got, to decline them.
                let request = self.claim_request(1);
                self.claim_call = Some(Box::pin(claim::send_short(self.worker.client.clone(), request)));
            }
            return;
        }
        if now < self.claim_at {
            return;
        }
        let may_combine = self.may_combine() && self.room.is_ok();
        // A worker whose room can vanish might be unable to repeat the claim in time.
        let confirm = may_combine && self.worker.admission.is_none();
        let wanted_ahead = if confirm { self.pace.runs_ahead(self.worker.capacity()) } else { 0 };
        if confirm && self.waiting.len() as u32 > wanted_ahead / 2 {
            return;
        }
        let completions = self.next_completions(|it| may_combine && fits_in_claim(it));
        let held = (self.attempts.len() + self.waiting.len() - completions.len()) as u32;
        let free = self.room.as_ref().map_or(1, |room| room.saturating_sub(held));
        let mut ahead = (self.worker.capacity() + wanted_ahead).saturating_sub(held + free).min(wanted_ahead);
        if free == 0 && self.claims.may_have_runs_ahead {
            // The repeat only learns which runs the unanswered claim got.
            ahead = 1;
        } else if free == 0 && (ahead == 0 || completions.is_empty()) {
            return;
        }
        if let Some((filter, filters)) = &mut self.worker.filter
            && filters.has_changed().unwrap_or(false)
        {
            // The cluster keeps a declined run from the handlers of the latest claim, so declines must arrive first.
            if self.attempts.values().any(|attempt| attempt.completion.as_ref().is_some_and(|it| it.unhandled)) {
                return;
            }
            *filter = filters.borrow_and_update().clone();
        }
        self.claims.is_sent = true;
        self.claims.may_be_confirmed |= confirm;
        let ahead = ahead.min(limits::CLAIM_RUNS.saturating_sub(free));
        self.claims.may_have_runs_ahead |= ahead > 0;
        self.claims.is_only_ahead = free == 0;
        self.set_reporting(&completions, true);
        let mut request = ClaimRequest { confirm, ahead, completions, ..self.claim_request(free) };
        let client = self.worker.client.clone();
        if request.completions.is_empty() {
            // The node answers a claim without a free slot at once.
            self.claim_at = if free > 0 { now + RETRY_DELAY } else { now };
            request.wait = if self.worker.admission.is_some() { SHORT_CLAIM_WAIT } else { CLAIM_WAIT };
            let filters = self.worker.filter.as_ref().map(|(_, filters)| filters.clone());
            self.claim_call = Some(Box::pin(claim::long_poll(client, request, self.worker.drain.subscribe(), filters)));
        } else {
            request.wait = if confirm { COMBINED_CLAIM_WAIT } else { Millis(0) };
            self.claim_call = Some(Box::pin(claim::send_short(client, request)));
        }
    }

    /// Builds a claim with the current id that does not wait.
    fn claim_request(&self, max: u32) -> ClaimRequest {
        ClaimRequest {
            claim_id: Some(format!("{:016x}-{}", self.claims.process, self.claims.number)),
            handlers: self.worker.handlers_id(),
            busy: self.room.clone().err().map(|reason| text::shorten(reason, limits::LABEL_BYTES)),
            max,
            durable: !self.worker.durable.is_empty(),
            queues: self.claims.turns.order(),
            ..self.worker.claim.clone()
        }
    }

    pub(super) fn on_claim_response(&mut self, exchange: Option<ClaimExchange>) {
        self.claims.is_only_ahead = false;
        let Some((sent_at, mut request, response)) = exchange else { return };
        let mut claimed = match response {
            Ok(claimed) => claimed,
            Err(error) => return self.on_claim_error(&request, &error),
        };
        let now = Instant::now();
        if !request.completions.is_empty() {
            // A claim with fewer runs than free slots may have waited for them.
            if claimed.runs.len() as u32 >= request.max {
                self.pace.record_claim(now - sent_at);
            }
            let completed = Completed { runs: take(&mut claimed.completions) };
            self.on_completion_response(take(&mut request.completions), Ok(completed));
        }
        let beat_within = claimed.beat_within.to_std();
        let is_draining = self.worker.drain.borrow().is_some();
        let leases = claimed.runs.iter().map(|run| {
            if is_draining {
                // The run is declined, which needs no heartbeat.
                return Some(Lease::new(now, beat_within));
            }
            let left = (sent_at + run.expires_in.to_std()).saturating_duration_since(now);
            (run.confirmed && left >= request.lease.to_std() / 2).then(|| Lease::new(now, left))
        });
        let leases: Vec<Option<Lease>> = leases.collect();
        if leases.iter().all(Option::is_some) {
            self.on_claim_confirmed(Ok(ConfirmedClaim::new(claimed, leases)));
        } else {
            let client = self.worker.client.clone();
            self.confirm_call = Some(Box::pin(claim::confirm(client, request, claimed, self.worker.on_error.clone())));
        }
    }

    fn on_claim_error(&mut self, request: &ClaimRequest, error: &Error) {
        let now = Instant::now();
        self.set_reporting(&request.completions, false);
        self.is_healthy = false;
        self.claim_at = now;
        if request.completions.is_empty() {
            // The parts of a combined claim are instead repeated at once, in calls that report their own errors.
            self.claim_at = now + RETRY_DELAY;
            (self.worker.on_error)(error);
        }
    }

    pub(super) fn on_claim_confirmed(&mut self, claimed: Result<ConfirmedClaim>) {
        let now = Instant::now();
        let ConfirmedClaim { runs, cancelled, order, refused, cluster_tag } = match claimed {
            Ok(claimed) => claimed,
            Err(error) => {
                self.is_healthy = false;
                self.claim_at = now + RETRY_DELAY;
                return (self.worker.on_error)(&error);
            }
        };
        self.claims.number += 1;
        self.claims.turns.charge(runs.len());
        self.claims.is_sent = false;
        self.claims.may_be_confirmed = false;
        self.claims.may_have_runs_ahead = false;
        for RefusedQueue { queue, detail, .. } in refused.iter().filter(|it| !self.claims.refused_queues.contains(it)) {
            (self.worker.on_error)(&Error::new(
                ErrorKind::Refused,
                format!("cannot claim from queue {queue:?}: {detail}"),
            ));
        }
        self.claims.refused_queues = refused;
        if (self.worker.on_order)(order) == WorkerOrder::Drain {
            // A drain ordered by an operator has no deadline of its own. Keep the deadline of an earlier local drain.
            let until = now + limits::WORK_TIMEOUT_MAX.to_std();
            self.worker.drain.send_if_modified(|drain| drain.is_none().then(|| *drain = Some(until)).is_some());
        }
        let is_cancelled = cancelled.iter().any(|held| self.attempts.contains_key(held));
        if !runs.is_empty() {
            self.claim_at = now;
        }
        for (run, lease, timeout) in runs {
            self.waiting.push_back(WaitingRun {
                run,
                cluster_tag: cluster_tag.clone(),
                lease,
                timeout,
                received_at: now,
            });
        }
        self.decline_cancelled(&cancelled);
        if is_cancelled {
            // The heartbeat response says whether the cancelled runs have a grace period.
            self.heartbeat_at = Some(now);
        }
    }
}
