//! Clients' commands on backfills.

use super::task::{Idempotency, TaskName};
use crate::internal::codec::extended_layout;
use crate::{Author, Covered, Rate, TaskId, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartBackfill {
    pub task: TaskName,
    /// The task's id and the id of its latest ended backfill when `times` was computed. The command is a conflict if
    /// the task is another, or has a later backfill.
    pub expected: (TaskId, u32),
    pub from: Timestamp,
    pub to: Timestamp,
    /// The occurrences to run, oldest first.
    pub times: Vec<Timestamp>,
    pub left_out: u32,
    pub rate: Rate,
    pub author: Option<Author>,
    pub idempotency: Option<Idempotency>,
    /// The task's version and `decided_until`, and the occurrences that it has covered once `times` have run.
    pub covered: Option<(u32, Timestamp, Covered)>,
}

extended_layout! { StartBackfill, [task, expected, from, to, times, left_out, rate, author, idempotency], [covered] }
