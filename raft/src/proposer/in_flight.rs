//! Entries that are appended and not applied yet.
//!
//! The thread that applies an entry gives its jobs their replies. It wakes the batcher only if that has more to do.

use std::mem::take;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{Code, Reply};
use campanile_seam::Clock;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;

use super::lanes::{Job, Lane, Lanes, ProposeResponse};
use crate::metrics::Metrics;
use crate::types::{Callback, TypeConfig};

/// After this many retries, a proposal's conflict is returned to the caller.
const MAX_CONFLICTS: u32 = 5;

/// What the batcher learns of an entry that is no longer in flight.
pub struct Finished {
    pub latency: Duration,
    /// It holds a slot of the write window.
    pub is_large: bool,
    /// Its log index, if it was applied.
    pub index: Option<u64>,
}

/// What the batcher shares with its entries.
pub struct Shared {
    pub lanes: Arc<Lanes>,
    pub clock: Clock,
    pub metrics: Arc<Metrics>,
    pub finished: Mutex<Vec<Finished>>,
}

impl Shared {
    pub fn take_finished(&self) -> Vec<Finished> {
        take(&mut self.finished.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// An entry in flight. If it is dropped without a result, its jobs have an unknown outcome.
pub struct InFlight {
    shared: Arc<Shared>,
    /// The lanes that its jobs came from.
    lanes: Vec<Lane>,
    is_large: bool,
    began: Instant,
    /// Each job, with the range of the entry's replies that belongs to it.
    jobs: Vec<(Job, Range<usize>)>,
    result: Option<ClientWriteResult<TypeConfig>>,
}

impl InFlight {
    /// Counts an entry as in flight, and returns what ends that.
    pub fn start(
        shared: Arc<Shared>,
        lanes: Vec<Lane>,
        is_large: bool,
        jobs: Vec<(Job, Range<usize>)>,
    ) -> Callback<ClientWriteResult<TypeConfig>> {
        lanes.iter().for_each(|lane| shared.lanes.entry_started(*lane));
        let began = shared.clock.instant();
        let mut entry = Self { shared, lanes, is_large, began, jobs, result: None };
        Callback(Box::new(move |result| {
            entry.result = Some(result);
            drop(entry);
        }))
    }

    /// Responds to the jobs, and queues those again that have conflicted.
    fn respond(&mut self, mut replies: Vec<Reply>) {
        let mut retries = Vec::new();
        for (mut job, range) in take(&mut self.jobs) {
            let job_replies = replies[range].iter_mut().map(|reply| std::mem::replace(reply, Reply::Done)).collect();
            let may_retry = job.conflicts < MAX_CONFLICTS;
            if job.record_replies(job_replies, |reply| may_retry && is_conflict(reply)) {
                job.respond_with_replies();
            } else {
                job.conflicts += 1;
                self.shared.metrics.proposals_conflicted.add(1);
                retries.push(job);
            }
        }
        self.shared.lanes.push_front(retries);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let Shared { lanes, clock, finished, .. } = &*self.shared;
        let latency = clock.instant().saturating_duration_since(self.began);
        let index = self.result.iter().flatten().map(|response| response.log_id.index).next();
        let entry = Finished { latency, is_large: self.is_large, index };
        finished.lock().unwrap_or_else(PoisonError::into_inner).push(entry);
        self.lanes.iter().for_each(|lane| lanes.entry_finished(*lane));
        match self.result.take() {
            Some(Ok(response)) => self.respond(response.data.0),
            // Refused before it was appended.
            Some(Err(ClientWriteError::ForwardToLeader(_))) => {
                self.jobs.drain(..).for_each(|(job, _)| job.refuse(ProposeResponse::NotLeader));
            }
            Some(Err(_)) | None => {
                self.jobs.drain(..).for_each(|(job, _)| job.respond(ProposeResponse::OutcomeUnknown))
            }
        }
        // A job that arrives after this check wakes the batcher itself.
        if self.is_large || !self.shared.lanes.is_empty() {
            self.shared.lanes.wake();
        }
    }
}

fn is_conflict(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(rejection) if rejection.code == Code::Conflict)
}
