//! Clients' commands on backfills.

use bincode::{Decode, Encode};

use super::task::{Idempotency, TaskName};
use crate::{Author, Rate, TaskId, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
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
}
