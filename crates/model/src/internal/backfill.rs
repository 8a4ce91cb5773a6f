//! Backfills: runs for a task's past occurrences, started at a limited rate. A task has one in progress at a time.

use bincode::{Decode, Encode};

use super::codec::Versioned;
use super::history::Author;
use crate::{Rate, Timestamp};

/// The most runs that a backfill starts in one command.
pub const BACKFILL_STEP: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Backfill {
    /// Counts the task's backfills, from 1.
    pub id: u32,
    /// The range of the occurrences. It includes both ends.
    pub from: Timestamp,
    pub to: Timestamp,
    pub rate: Rate,
    pub author: Option<Author>,
    pub created_at: Timestamp,
    /// How many occurrences are to run.
    pub total: u32,
    /// How many occurrences of the range were left out, because they had fired or may have.
    pub left_out: u32,
    pub started: u32,
    /// How many occurrences got no run because of the task's `dedup` key.
    pub deduplicated: u32,
    /// The last occurrence that was started or deduplicated.
    pub reached: Option<Timestamp>,
    pub ended_at: Option<Timestamp>,
}

impl Backfill {
    /// Returns how many occurrences have been handled. A backfill that ends with fewer than `total` was cancelled.
    pub fn handled(&self) -> u32 {
        self.started + self.deduplicated
    }
}

/// A task's latest backfills, oldest first. Only the last may be in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Backfills(pub Vec<Backfill>);

impl Versioned for Backfills {
    const NAME: &'static str = "backfills";
}
