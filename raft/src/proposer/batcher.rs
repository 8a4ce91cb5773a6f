//! The single task that timestamps proposals and appends them to the log.
//!
//! It appends only while the node leads and has applied its term's first entry, and only under that term. Below a served
//! level, it appends only the raise to that level. Each timestamp is at least the previous one and the last applied one, so time never goes back along the log.
//!
//! An entry costs three nodes about the same, however small it is. So under many small proposals, those that arrive
//! while an entry is in flight linger briefly and share the next entry, whatever their lanes.
//!
//! The batcher shares its thread with openraft's core, and must not delay heartbeats. It prepares only a few quick
//! commands there, and the rest on another thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{Level, Timestamp};
use campanile_seam::{self as seam, knob};
use campanile_store::View;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use openraft::vote::leader_id_std::CommittedLeaderId;

use super::Deps;
use super::drafts::{Draft, ReadyEntry, prepare_entries};
use super::in_flight::{InFlight, Shared};
use super::lanes::{Job, Lane, Lanes, ProposeResponse};
use super::write_window::{LARGE_ENTRY_WRITES, WriteWindow, applied_by_followers};
use crate::leadership::{CONFIRMATION_POLL_INTERVAL, awaits_confirmation};
use crate::levels::raises;

/// The approximate maximum size of an entry that combines proposals.
const ENTRY_BYTES: usize = 512 << 10;
/// The most commands and bytes that are prepared on the consensus thread. Each command may read a few rows from disk.
const QUICK_COMMANDS: usize = 16;
const QUICK_BYTES: usize = 64 << 10;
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
/// Once in this many entries, the lanes are served from the lowest priority up, so that none starves.
const LOWEST_FIRST_EVERY: u64 = 8;

/// How often a leader polls until its clock has been compared with others. That takes a few heartbeats after a start of
/// the whole cluster, and no time otherwise.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a leader tries to raise the level to one that this build serves.
const RAISE_INTERVAL: Duration = Duration::from_millis(20);

struct Batcher {
    lanes: Arc<Lanes>,
    deps: Deps,
    shared: Arc<Shared>,
    /// The number of entries that are not known to have finished.
    in_flight: usize,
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
    let shared = Shared {
        lanes: lanes.clone(),
        clock: deps.clock.clone(),
        metrics: deps.metrics.clone(),
        finished: Default::default(),
    };
    let mut batcher = Batcher {
        lanes,
        shared: Arc::new(shared),
        in_flight: 0,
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
            self.note_finished();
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
        if !is_due || self.in_flight > 0 || self.deps.levels.is_served() {
            return;
        }
        let initial = self.deps.identity.cluster().map(|cluster| cluster.initial_level());
        let level = initial.unwrap_or(Level::FIRST).max(Level::OLDEST_SERVED);
        tracing::info!(%level, "raising the cluster's feature level to one that this build serves");
        let current = self.deps.levels.current();
        let time = self.next_timestamp(&self.deps.store.view());
        if let Some(entry) = Draft::of(raises(current, level)).encode(time, current) {
            self.append(entry, term).await;
        }
    }

    fn next_timestamp(&mut self, view: &View) -> Timestamp {
        self.last_timestamp = self.last_timestamp.max(view.time()).max(self.deps.clock.now());
        self.last_timestamp
    }

    /// Returns how much longer a queue of `waiting` bytes lingers for more proposals. A single sequential caller never
    /// lingers.
    fn linger_time(&self, waiting: usize) -> Option<Duration> {
        let is_busy = self.last_jobs >= BUSY_JOBS || self.in_flight > 0;
        let is_crowded = self.last_jobs >= CROWDED_JOBS && self.in_flight > 0;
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
        let prepare = self.deps.prepare.clone();
        let is_quick = self.is_quick(&jobs);
        let prepare = move || prepare_entries(&*prepare, &view, time, jobs);
        let entries = if is_quick { Ok(prepare()) } else { seam::run_blocking(prepare).await };
        match entries {
            Ok(entries) => {
                for entry in entries {
                    self.append(entry, term).await;
                }
            }
            Err(error) => self.deps.supervisor.raise(format!("preparing proposals: {error}")),
        }
    }

    fn is_quick(&self, jobs: &[Job]) -> bool {
        let commands = || jobs.iter().flat_map(Job::commands);
        jobs.iter().map(|job| job.bytes).sum::<usize>() <= QUICK_BYTES
            && commands().nth(QUICK_COMMANDS).is_none()
            && commands().all(|command| self.deps.prepare.is_quick(command))
    }

    async fn append(&mut self, entry: ReadyEntry, term: u64) {
        let lanes = entry.lanes();
        let is_large = lanes == [Lane::Api] && entry.commands >= LARGE_ENTRY_WRITES;
        self.entries += 1;
        self.in_flight += 1;
        self.began = self.deps.clock.instant();
        self.last_jobs = entry.jobs.len();
        self.deps.metrics.entries_proposed.add(1);
        self.deps.metrics.commands_proposed.add(entry.commands as u64);
        if is_large {
            self.window.acquire();
        } else if lanes.contains(&Lane::Fire) {
            self.window.record_fire(self.began);
        }
        let responder = InFlight::start(self.shared.clone(), lanes, is_large, entry.jobs);
        let write = self.deps.raft.write(entry.content).with_leader(CommittedLeaderId::new(term));
        // This fails only if openraft has stopped, which stops the node.
        drop(write.responder(responder).await);
    }

    fn note_finished(&mut self) {
        for entry in self.shared.take_finished() {
            self.in_flight -= 1;
            self.last_latency = entry.latency;
            match entry.index {
                _ if !entry.is_large => {}
                Some(index) => self.applying.push(applied_by_followers(&self.deps, index)),
                None => self.window.release(),
            }
        }
    }
}
