//! What the cluster remembers for people: authors of versions, pauses, the latest results of a task, counts of runs and
//! outages. None of it decides what fires. All of it is written from level 16 on.

use bincode::{Decode, Encode};

use super::codec::Versioned;
use crate::{RunId, RunState, Timestamp};

/// The caller behind a change. Unlike an [`crate::Actor`], it is recorded with authentication off too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Author {
    pub name: String,
    /// The address that the request came from.
    pub from: Option<String>,
    pub reason: Option<String>,
}

impl Author {
    /// Returns the author of what the cluster does by itself.
    pub fn cluster(reason: String) -> Self {
        Self { name: "cluster".into(), from: None, reason: Some(reason) }
    }

    pub fn is_cluster(&self) -> bool {
        self.name == "cluster" && self.from.is_none() && self.reason.is_some()
    }
}

/// The part of a task's row that summarizes its history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskHistory {
    pub results: Results,
    /// The versions from this number to the current one have a [`VersionRecord`]. 0 if none has.
    pub oldest_version: u32,
    pub has_pauses: bool,
    /// The id of the task's latest backfill, or 0.
    pub backfills: u32,
    /// The latest `scheduled_at` among the fired ledger entries that retention has compacted.
    pub compacted_until: Option<Timestamp>,
}

impl TaskHistory {
    /// Returns whether the history keeps a version that the task has, or once had.
    pub fn keeps(&self, version: u32) -> bool {
        (1..=version).contains(&self.oldest_version)
    }
}

/// How a task's latest runs ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Results {
    pub last: Option<(RunId, RunState, Timestamp)>,
    pub last_success: Option<Timestamp>,
    /// Runs that failed, timed out or were missed since the last success.
    pub failures: u32,
}

impl Results {
    pub fn record(&mut self, run: RunId, state: RunState, at: Timestamp) {
        self.last = Some((run, state, at));
        match state {
            RunState::Succeeded => {
                self.last_success = Some(at);
                self.failures = 0;
            }
            RunState::Cancelled => {}
            _ => self.failures = self.failures.saturating_add(1),
        }
    }
}

/// Which of a task's latest runs failed, in the order of their ends. Cancelled runs do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecentResults {
    /// One bit for each run. The lowest is the latest run.
    failed: u128,
    count: u8,
}

impl RecentResults {
    pub fn record(&mut self, state: RunState) {
        if state != RunState::Cancelled {
            self.failed = self.failed << 1 | u128::from(state != RunState::Succeeded);
            self.count = self.count.saturating_add(1);
        }
    }

    /// Returns how many of the latest `runs` failed, if that many are recorded.
    pub fn failures(self, runs: u32) -> Option<u32> {
        (runs <= self.count.into()).then(|| (self.failed << (u128::BITS - runs.clamp(1, u128::BITS))).count_ones())
    }
}

/// When and why a version of a task was written.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct VersionRecord {
    pub at: Timestamp,
    pub author: Option<Author>,
    /// The earlier version that this one restores.
    pub rollback_of: Option<u32>,
}

impl Versioned for VersionRecord {
    const NAME: &'static str = "version record";
}

/// A pause of a task, or the resume that ended it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StatusChange {
    pub at: Timestamp,
    pub author: Option<Author>,
}

impl StatusChange {
    pub fn reason(&self) -> Option<&str> {
        self.author.as_ref()?.reason.as_deref()
    }
}

/// A task's latest pauses, oldest first, each with its resume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Pauses(pub Vec<(StatusChange, Option<StatusChange>)>);

impl Pauses {
    /// Returns the pauses that have not ended, newest first.
    pub fn open(&self) -> impl Iterator<Item = &StatusChange> {
        self.0.iter().rev().take_while(|(_, resume)| resume.is_none()).map(|(pause, _)| pause)
    }
}

impl Versioned for Pauses {
    const NAME: &'static str = "pauses";
}

/// The cluster's latest outages, oldest first: gaps in the log during which a task was due. Each has the times of the
/// entries before and after the gap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Outages(pub Vec<(Timestamp, Timestamp)>);

impl Versioned for Outages {
    const NAME: &'static str = "outages";
}

/// How many runs of a namespace ended in one minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MinuteCounts {
    /// The start of the minute.
    pub minute: Timestamp,
    /// In the order of [`RunState::FINISHED`].
    pub counts: [u32; 5],
    /// The longest time from due to fired among these runs.
    pub max_lateness: crate::Millis,
}

impl Versioned for MinuteCounts {
    const NAME: &'static str = "run counts";
}
