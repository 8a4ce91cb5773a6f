//! The single task that timestamps proposals and appends them to the log.
//!
//! It appends only while the node leads and has applied its term's first entry, and only under that term. Below a served
//! level, it appends only the raise to that level. Each timestamp is at least the previous one and the last applied one, so time never goes back along the log.
//!
//! An entry wakes dozens of threads on three nodes, however small it is. So under many small proposals, those that
//! arrive while an entry is in flight linger briefly and share the next entry, whatever their lanes.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{Code, Command, Entry, Level, Rejection, Reply, Timestamp, limits};
use campanile_seam::knob;
use campanile_store::View;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use openraft::errors::ClientWriteError;
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use openraft::vote::leader_id_std::CommittedLeaderId;

use super::lanes::{Job, Lane, Lanes, ProposeResponse};
use super::write_window::{LARGE_ENTRY_WRITES, WriteWindow, applied_by_followers};
use super::{Deps, Prepared};
use crate::leadership::{CONFIRMATION_POLL_INTERVAL, awaits_confirmation};
use crate::levels::raises;
use crate::types::{Content, TypeConfig};

/// The approximate maximum size of an entry that combines proposals.
const ENTRY_BYTES: usize = 512 << 10;
/// The maximum weight of an entry: the ids that it may allocate (of 65,536 possible), each with its rows. Heavier
/// batches are split, so that applying one entry never blocks later ones for seconds.
const ENTRY_WEIGHT: usize = 60_000;
/// The queue is small while all lanes together hold less than this: about forty clients' writes. A larger queue is
/// worth an entry at once.
const SMALL_QUEUE_BYTES: usize = 8 << 10;
/// A single proposal this large is also appended at once, so that the fires of a burst never linger.
const LARGE_PROPOSAL_BYTES: usize = 4 << 10;
/// A small queue lingers for twice the latency of an entry, but at most this long, counted from the start of the last
/// entry.
const MAX_LINGER: Duration = Duration::from_millis(4);
/// After an entry with [`CROWDED_JOBS`] it also waits for the entries in flight, but at most this long. So entries grow
/// as the nodes get busier, a light load is not delayed, and a slow network still has several entries in flight.
const MAX_HOLD: Duration = Duration::from_millis(10);
const CROWDED_JOBS: usize = 12;
/// After an entry with fewer proposals, the queue lingers only while entries are in flight. One job makes up to three:
/// its trigger, its claim and the completion of the job before it.
const BUSY_JOBS: usize = 4;
/// After this many retries, a proposal's conflict is returned to the caller.
const MAX_CONFLICTS: u32 = 5;
/// Once in this many entries, the lanes are served from the lowest priority up, so that none starves.
const LOWEST_FIRST_EVERY: u64 = 8;

/// How often a leader polls until its clock has been compared with others. That takes a few heartbeats after a start of
/// the whole cluster, and no time otherwise.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a leader tries to raise the level to one that this build serves.
const RAISE_INTERVAL: Duration = Duration::from_millis(20);

/// An entry in flight, with the range of its replies that belongs to each job.
struct InFlight {
    /// The lanes that its jobs came from.
    lanes: Vec<Lane>,
    /// It holds a slot of the write window.
    is_large: bool,
    began: Instant,
    jobs: Vec<(Job, Range<usize>)>,
    result: Option<ClientWriteResult<TypeConfig>>,
}

/// An entry under construction.
struct Draft {
    commands: Vec<Command>,
    weight: usize,
    copied_bytes: usize,
    jobs: Vec<(Job, Range<usize>)>,
}

impl Draft {
    fn new() -> Self {
        Self { commands: Vec::new(), weight: 0, copied_bytes: 0, jobs: Vec::new() }
    }

    fn add(&mut self, job: Job, prepared: Prepared, weight: usize) {
        let offset = self.commands.len();
        let replies = prepared.replies.start + offset..prepared.replies.end + offset;
        self.commands.extend(prepared.commands);
        self.weight += weight;
        self.jobs.push((job, replies));
    }

    /// Returns the lanes that the jobs came from. Jobs of one lane are adjacent.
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
    window: WriteWindow,
    /// One future for each large entry that is committed, and that the followers are still applying.
    applying: FuturesUnordered<BoxFuture<'static, ()>>,
    last_timestamp: Timestamp,
    entries: u64,
    /// When the last entry was started, and how many proposals it combined.
    began: Instant,
    last_jobs: usize,
    /// The latency of the last finished entry.
    last_latency: Duration,
}

/// Runs until the node stops.
pub async fn run(lanes: Arc<Lanes>, deps: Deps) {
    let mut leadership = deps.leadership.clone();
    let mut stopping = deps.stopping.clone();
    let mut batcher = Batcher {
        lanes,
        in_flight: FuturesUnordered::new(),
        window: WriteWindow::default(),
        applying: FuturesUnordered::new(),
        last_timestamp: Timestamp::MIN,
        entries: 0,
        began: deps.clock.instant(),
        last_jobs: 0,
        last_latency: Duration::ZERO,
        deps,
    };
    // If set, the loop runs again after this delay even if nothing arrives.
    let mut pause: Option<Duration> = None;
    loop {
        let lanes = batcher.lanes.clone();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => break,
            Some(done) = batcher.in_flight.next() => batcher.finish(done),
            Some(()) = batcher.applying.next() => batcher.window.release(),
            changed = leadership.changed() => if changed.is_err() { break },
            () = lanes.arrived() => {}
            () = batcher.deps.clock.sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
        pause = batcher.propose_waiting().await;
    }
    for job in batcher.lanes.take_all() {
        job.refuse(ProposeResponse::NotLeader);
    }
}

impl Batcher {
    /// Proposes the waiting jobs. Returns a delay if some must wait, and no event would wake the batcher for them.
    async fn propose_waiting(&mut self) -> Option<Duration> {
        loop {
            let leadership = *self.deps.leadership.borrow();
            if !leadership.is_leader {
                self.lanes.take_all().into_iter().for_each(|job| job.refuse(ProposeResponse::NotLeader));
                return None;
            }
            if !leadership.has_caught_up {
                // The term's first entry is in flight. The waiting jobs are taken once it is applied.
                return None;
            }
            if !self.deps.clock_guard.has_verdict() {
                return Some(CLOCK_POLL_INTERVAL);
            }
            if !self.deps.clock_guard.is_trusted() {
                self.lanes.take_all().into_iter().for_each(|job| job.refuse(ProposeResponse::ClockSkew));
                return None;
            }
            if !leadership.ready {
                self.raise_to_served_level(leadership.term).await;
                return Some(RAISE_INTERVAL);
            }
            let waiting = self.lanes.waiting_bytes(SMALL_QUEUE_BYTES, LARGE_PROPOSAL_BYTES);
            if let Some(pause) = self.linger_time(waiting) {
                return Some(pause);
            }
            if waiting > 0 && awaits_confirmation(&self.deps.raft, self.deps.peers.timing()) {
                return Some(CONFIRMATION_POLL_INTERVAL);
            }
            let jobs = self.take(waiting);
            if jobs.is_empty() {
                return None;
            }
            self.propose(jobs, leadership.term).await;
        }
    }

    /// Appends the only entry that this build writes below a served level. It waits for no silent member, because every
    /// node that has voted for this leader supports that level. A new cluster goes to the level of its founders.
    async fn raise_to_served_level(&mut self, term: u64) {
        let is_due = self.entries == 0 || self.deps.clock.instant() >= self.began + RAISE_INTERVAL;
        if !is_due || !self.in_flight.is_empty() || self.deps.levels.is_served() {
            return;
        }
        let initial = self.deps.identity.cluster().map(|cluster| cluster.initial_level());
        let level = initial.unwrap_or(Level::FIRST).max(Level::OLDEST_SERVED);
        tracing::info!(%level, "raising the cluster's feature level to one that this build serves");
        let draft = Draft { commands: raises(self.deps.levels.current(), level), ..Draft::new() };
        let time = self.next_timestamp(&self.deps.store.view());
        self.append(draft, time, term).await;
    }

    fn next_timestamp(&mut self, view: &View) -> Timestamp {
        self.last_timestamp = self.last_timestamp.max(view.time()).max(self.deps.clock.now());
        self.last_timestamp
    }

    /// Returns how much longer a queue of `waiting` bytes lingers for more proposals. A single sequential caller never
    /// lingers.
    fn linger_time(&self, waiting: usize) -> Option<Duration> {
        let is_busy = self.last_jobs >= BUSY_JOBS || !self.in_flight.is_empty();
        let is_crowded = self.last_jobs >= CROWDED_JOBS && !self.in_flight.is_empty();
        let until = self.began + if is_crowded { MAX_HOLD } else { MAX_LINGER.min(self.last_latency * 2) };
        let pause = until.saturating_duration_since(self.deps.clock.instant());
        (is_busy && (1..SMALL_QUEUE_BYTES).contains(&waiting) && !pause.is_zero()).then_some(pause)
    }

    /// Takes the jobs of the next entry: from all lanes if the queue is small, otherwise from the first non-empty lane
    /// by priority.
    fn take(&self, waiting: usize) -> Vec<Job> {
        let mut order = Lane::ALL;
        if self.entries % LOWEST_FIRST_EVERY == LOWEST_FIRST_EVERY - 1 {
            order.reverse();
        }
        let take_from = |lane: Lane| match lane {
            Lane::Api if self.window.is_full(self.deps.clock.instant()) => Vec::new(),
            _ => self.lanes.take(lane, knob!(EntryBytes, ENTRY_BYTES), lane.entry_commands()),
        };
        if waiting < SMALL_QUEUE_BYTES {
            return Lane::ALL.into_iter().flat_map(take_from).collect();
        }
        order.into_iter().map(take_from).find(|jobs| !jobs.is_empty()).unwrap_or_default()
    }

    async fn propose(&mut self, jobs: Vec<Job>, term: u64) {
        let view = self.deps.store.view();
        let time = self.next_timestamp(&view);
        let mut draft = Draft::new();
        for mut job in jobs {
            let mut prepared = match self.deps.prepare.prepare(&view, time, job.pending()) {
                Ok(prepared) => prepared,
                Err(rejection) => {
                    job.refuse(ProposeResponse::Rejected(rejection));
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
                job.refuse(ProposeResponse::Rejected(Rejection::new(Code::Internal, message)));
                continue;
            }
            let weight = prepared.commands.iter().map(Command::weight).sum();
            if weight > ENTRY_WEIGHT {
                let message = format!("one proposal affects {weight} ids and runs; the limit is {ENTRY_WEIGHT}");
                job.refuse(ProposeResponse::Rejected(Rejection::new(Code::LimitExceeded, message)));
                continue;
            }
            // A failed read stops the node.
            let copied_bytes: usize = prepared.commands.iter().flat_map(|command| view.copied_bytes(command)).sum();
            if draft.weight + weight > ENTRY_WEIGHT || draft.copied_bytes + copied_bytes > limits::COPIED_BYTES {
                let full = std::mem::replace(&mut draft, Draft::new());
                self.append(full, time, term).await;
            }
            draft.copied_bytes += copied_bytes;
            draft.add(job, prepared, weight);
        }
        self.append(draft, time, term).await;
    }

    async fn append(&mut self, draft: Draft, time: Timestamp, term: u64) {
        if draft.commands.is_empty() {
            return;
        }
        let lanes = draft.lanes();
        let is_large = lanes == [Lane::Api] && draft.commands.len() >= LARGE_ENTRY_WRITES;
        let (jobs, commands) = (draft.jobs, draft.commands.len());
        let content = Content::new(&Entry { time, commands: draft.commands }, self.deps.levels.current());
        let (responder, result) = OneshotResponder::new_pair();
        let write = self.deps.raft.write(content).with_leader(CommittedLeaderId::new(term)).responder(responder);
        if write.await.is_err() {
            // openraft stopped before it accepted the entry.
            jobs.into_iter().for_each(|(job, _)| job.refuse(ProposeResponse::NotLeader));
            return;
        }
        self.entries += 1;
        self.deps.metrics.entries_proposed.add(1);
        self.deps.metrics.commands_proposed.add(commands as u64);
        lanes.iter().for_each(|lane| self.lanes.entry_started(*lane));
        let began = self.deps.clock.instant();
        (self.began, self.last_jobs) = (began, jobs.len());
        if is_large {
            self.window.acquire();
        } else if lanes.contains(&Lane::Fire) {
            self.window.record_fire(began);
        }
        let finished = async move { InFlight { lanes, is_large, began, jobs, result: result.await.ok() } };
        self.in_flight.push(Box::pin(finished));
    }

    fn finish(&mut self, done: InFlight) {
        done.lanes.iter().for_each(|lane| self.lanes.entry_finished(*lane));
        self.last_latency = self.deps.clock.instant().saturating_duration_since(done.began);
        match &done.result {
            _ if !done.is_large => {}
            Some(Ok(response)) => self.applying.push(applied_by_followers(&self.deps, response.log_id.index)),
            _ => self.window.release(),
        }
        let mut replies = match done.result {
            Some(Ok(response)) => response.data.0,
            Some(Err(ClientWriteError::ForwardToLeader(_))) => {
                // Refused before it was appended.
                done.jobs.into_iter().for_each(|(job, _)| job.refuse(ProposeResponse::NotLeader));
                return;
            }
            Some(Err(_)) | None => {
                done.jobs.into_iter().for_each(|(job, _)| job.respond(ProposeResponse::OutcomeUnknown));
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
            Command::DeleteTask(DeleteTask { task, if_version: None, cancel_runs, only_closes: false })
        };
        let entry = |cancel_runs| Lane::Api.entry_commands() * delete(cancel_runs).weight();
        assert!(entry(false) <= ENTRY_WEIGHT);
        assert!(
            entry(true) > ENTRY_WEIGHT,
            "otherwise one entry could cancel ten thousand runs for each of its commands"
        );
    }
}
