//! The one task that stamps and appends.
//!
//! It is the only proposer of a node, it appends only while the node leads and has applied its term's first entry, and
//! only under that term: so the time it stamps, never before what it stamped last nor before what is applied, never goes
//! back along the log.
//!
//! An entry wakes some sixty threads over three nodes, however little is in it. So where many propose a little each, what
//! comes while an entry is on its way waits for a moment, and goes into one together, whatever its lanes.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{Code, Command, Entry, Rejection, Reply, Timestamp};
use campanile_seam::knob;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use openraft::errors::ClientWriteError;
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use openraft::vote::leader_id_std::CommittedLeaderId;

use super::lanes::{Answer, Job, Lane, Lanes};
use super::{Deps, Prepared};
use crate::types::{Content, TypeConfig};

/// Proposals put together are at most about this large.
const ENTRY_BYTES: usize = 512 << 10;
/// Ids an entry may give out, below the 65,536 that there are, each with the rows that come with it: what is heavier is
/// split, so that no entry holds up those behind it for seconds while it is applied.
const ENTRY_WEIGHT: usize = 60_000;
/// What waits in all lanes is little if it is smaller than this: some forty clients' writes. With more, an entry is worth its
/// price at once.
const SMALL_QUEUE_BYTES: usize = 8 << 10;
/// So is one proposal that is as large as this: the fires of a flood are not to wait for anything.
const LARGE_PROPOSAL_BYTES: usize = 4 << 10;
/// Little waits until twice the time has passed that an entry takes, and at most so long, from when the last one began.
const MAX_LINGER: Duration = Duration::from_millis(4);
/// A proposal that conflicted this often is answered with its conflict.
const MAX_CONFLICTS: u32 = 5;
/// Every so many entries the lanes are looked at from the lowest up, so that none waits for ever.
const LOWEST_FIRST_EVERY: u64 = 8;

/// How often a leader that knows nothing of its clock yet looks again. It takes a few beats after a start of the whole
/// cluster, and no time at all otherwise.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An entry in flight, and which of its replies are whose.
struct InFlight {
    /// Those that it has something of.
    lanes: Vec<Lane>,
    began: Instant,
    jobs: Vec<(Job, Range<usize>)>,
    result: Option<ClientWriteResult<TypeConfig>>,
}

/// An entry being put together.
struct Draft {
    commands: Vec<Command>,
    weight: usize,
    jobs: Vec<(Job, Range<usize>)>,
}

impl Draft {
    fn new() -> Self {
        Self { commands: Vec::new(), weight: 0, jobs: Vec::new() }
    }

    fn add(&mut self, job: Job, prepared: Prepared, weight: usize) {
        let offset = self.commands.len();
        let replies = prepared.replies.start + offset..prepared.replies.end + offset;
        self.commands.extend(prepared.commands);
        self.weight += weight;
        self.jobs.push((job, replies));
    }

    /// Those that it has something of. Jobs of a lane are neighbours.
    fn lanes(&self) -> Vec<Lane> {
        let mut lanes: Vec<Lane> = self.jobs.iter().map(|(job, _)| job.lane).collect();
        lanes.dedup();
        lanes
    }
}

struct Batcher {
    lanes: Arc<Lanes>,
    deps: Deps,
    in_flight: FuturesUnordered<BoxFuture<'static, InFlight>>,
    last_timestamp: Timestamp,
    entries: u64,
    /// When the last entry began, and whether several had proposed it.
    began: Instant,
    is_shared: bool,
    /// How long the entry took that was finished last.
    last_latency: Duration,
}

/// Runs until the node stops.
pub async fn run(lanes: Arc<Lanes>, deps: Deps) {
    let mut leadership = deps.leadership.clone();
    let mut stopping = deps.stopping.clone();
    let mut batcher = Batcher {
        lanes,
        in_flight: FuturesUnordered::new(),
        last_timestamp: Timestamp::MIN,
        entries: 0,
        began: deps.clock.instant(),
        is_shared: false,
        last_latency: Duration::ZERO,
        deps,
    };
    // After so long it looks again, though nothing comes.
    let mut pause: Option<Duration> = None;
    loop {
        let lanes = batcher.lanes.clone();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => break,
            Some(done) = batcher.in_flight.next() => batcher.finish(done),
            changed = leadership.changed() => if changed.is_err() { break },
            () = lanes.arrived() => {}
            () = batcher.deps.clock.sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
        pause = batcher.propose_waiting().await;
    }
    for job in batcher.lanes.take_all() {
        job.refuse(Answer::NotLeader);
    }
}

impl Batcher {
    /// Proposes what waits. Where something has to wait for nothing but time, it says how long.
    async fn propose_waiting(&mut self) -> Option<Duration> {
        loop {
            let leadership = *self.deps.leadership.borrow();
            if !leadership.is_leader {
                self.lanes.take_all().into_iter().for_each(|job| job.refuse(Answer::NotLeader));
                return None;
            }
            if !leadership.ready {
                // Its term's first entry is on its way; what waits is taken then.
                return None;
            }
            if !self.deps.clock_guard.has_verdict() {
                return Some(CLOCK_POLL_INTERVAL);
            }
            if !self.deps.clock_guard.is_trusted() {
                self.lanes.take_all().into_iter().for_each(|job| job.refuse(Answer::ClockSkew));
                return None;
            }
            let waiting = self.lanes.waiting_bytes(SMALL_QUEUE_BYTES, LARGE_PROPOSAL_BYTES);
            if let Some(pause) = self.linger_time(waiting) {
                return Some(pause);
            }
            let jobs = self.take(waiting);
            if jobs.is_empty() {
                return None;
            }
            self.propose(jobs, leadership.term).await;
        }
    }

    /// How long so many bytes are still to wait for more. Not at all where one proposes after the other.
    fn linger_time(&self, waiting: usize) -> Option<Duration> {
        let is_busy = self.is_shared || !self.in_flight.is_empty();
        let until = self.began + MAX_LINGER.min(self.last_latency * 2);
        let pause = until.saturating_duration_since(self.deps.clock.instant());
        (is_busy && (1..SMALL_QUEUE_BYTES).contains(&waiting) && !pause.is_zero()).then_some(pause)
    }

    /// The jobs of the next entry: all if there is little to do, and otherwise those of the highest lane that has any.
    fn take(&self, waiting: usize) -> Vec<Job> {
        let mut order = Lane::ALL;
        if self.entries % LOWEST_FIRST_EVERY == LOWEST_FIRST_EVERY - 1 {
            order.reverse();
        }
        let take_from = |lane: Lane| self.lanes.take(lane, knob!(EntryBytes, ENTRY_BYTES), lane.entry_commands());
        if waiting < SMALL_QUEUE_BYTES {
            return Lane::ALL.into_iter().flat_map(take_from).collect();
        }
        order.into_iter().map(take_from).find(|jobs| !jobs.is_empty()).unwrap_or_default()
    }

    async fn propose(&mut self, jobs: Vec<Job>, term: u64) {
        let view = self.deps.store.view();
        let time = self.last_timestamp.max(view.time()).max(self.deps.clock.now());
        self.last_timestamp = time;
        let mut draft = Draft::new();
        for mut job in jobs {
            let mut prepared = match self.deps.prepare.prepare(&view, time, job.pending()) {
                Ok(prepared) => prepared,
                Err(rejection) => {
                    job.refuse(Answer::Rejected(rejection));
                    continue;
                }
            };
            job.reject_commands(std::mem::take(&mut prepared.rejected));
            let expected = job.pending_len();
            if expected == 0 {
                job.respond_with_replies();
                continue;
            }
            if prepared.replies.len() != expected || prepared.replies.end > prepared.commands.len() {
                let message = format!("preparation names {} replies for {expected} commands", prepared.replies.len());
                job.refuse(Answer::Rejected(Rejection::new(Code::Internal, message)));
                continue;
            }
            let weight = prepared.commands.iter().map(Command::weight).sum();
            if weight > ENTRY_WEIGHT {
                let message = format!("{weight} ids and runs in one proposal, more than {ENTRY_WEIGHT}");
                job.refuse(Answer::Rejected(Rejection::new(Code::LimitExceeded, message)));
                continue;
            }
            if draft.weight + weight > ENTRY_WEIGHT {
                let full = std::mem::replace(&mut draft, Draft::new());
                self.append(full, time, term).await;
            }
            draft.add(job, prepared, weight);
        }
        self.append(draft, time, term).await;
    }

    async fn append(&mut self, draft: Draft, time: Timestamp, term: u64) {
        if draft.jobs.is_empty() {
            return;
        }
        let lanes = draft.lanes();
        let jobs = draft.jobs;
        let content = Content::new(&Entry { time, commands: draft.commands }, self.deps.levels.current());
        let (responder, result) = OneshotResponder::new_pair();
        let write = self.deps.raft.write(content).with_leader(CommittedLeaderId::new(term)).responder(responder);
        if write.await.is_err() {
            // openraft has stopped, before it took this.
            jobs.into_iter().for_each(|(job, _)| job.refuse(Answer::NotLeader));
            return;
        }
        self.entries += 1;
        self.deps.metrics.entries_proposed.add(1);
        lanes.iter().for_each(|lane| self.lanes.entry_started(*lane));
        let began = self.deps.clock.instant();
        (self.began, self.is_shared) = (began, jobs.len() > 1);
        self.in_flight.push(Box::pin(async move { InFlight { lanes, began, jobs, result: result.await.ok() } }));
    }

    fn finish(&mut self, done: InFlight) {
        done.lanes.iter().for_each(|lane| self.lanes.entry_finished(*lane));
        self.last_latency = self.deps.clock.instant().saturating_duration_since(done.began);
        let mut replies = match done.result {
            Some(Ok(response)) => response.data.0,
            Some(Err(ClientWriteError::ForwardToLeader(_))) => {
                // Refused before it was appended.
                done.jobs.into_iter().for_each(|(job, _)| job.refuse(Answer::NotLeader));
                return;
            }
            Some(Err(_)) | None => {
                done.jobs.into_iter().for_each(|(job, _)| job.respond(Answer::OutcomeUnknown));
                return;
            }
        };
        let mut retries = Vec::new();
        for (mut job, range) in done.jobs {
            let job_replies = replies[range].iter_mut().map(|reply| std::mem::replace(reply, Reply::Done)).collect();
            let may_retry = job.conflicts < MAX_CONFLICTS;
            if job.record_replies(job_replies, |reply| may_retry && is_conflict(reply)) {
                job.respond_with_replies();
            } else {
                job.conflicts += 1;
                self.deps.metrics.proposals_conflicted.add(1);
                retries.push(job);
            }
        }
        self.lanes.push_front(retries);
    }
}

fn is_conflict(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(rejection) if rejection.code == Code::Conflict)
}

#[cfg(test)]
mod tests {
    use campanile_model::{DeleteTask, TaskName};

    use super::*;

    #[test]
    fn deletes_that_cancel_runs_are_split_across_entries() {
        let delete = |cancel_runs| {
            let task = TaskName { namespace: "default".into(), name: "a".into() };
            Command::DeleteTask(DeleteTask { task, if_version: None, cancel_runs })
        };
        let entry = |cancel_runs| Lane::Api.entry_commands() * delete(cancel_runs).weight();
        assert!(entry(false) <= ENTRY_WEIGHT);
        assert!(entry(true) > ENTRY_WEIGHT, "one entry could end as many times ten thousand runs");
    }
}
