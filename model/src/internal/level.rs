//! Feature levels, which decide what the members of a cluster may write.
//!
//! A build supports all levels up to its newest. The cluster's level is replicated, and is raised to the highest that
//! every member supports. Until then, commands of the next level are rejected and data is written in the old format, so
//! that every member can read it and a member can be rolled back to the previous build.

use std::fmt;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// A feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct Level(pub u16);

impl Level {
    /// Where every cluster begins.
    pub const FIRST: Self = Self(1);
    /// Namespaces are rows; the counters tell the level.
    pub const NAMESPACES: Self = Self(2);
    /// Runs wait in queues, and workers claim them.
    pub const WORK: Self = Self(3);
    /// Runs share limits across tasks, and something may follow their end.
    pub const FLOW: Self = Self(4);
    /// Nodes run commands and handlers, and tasks say which workers their runs are for.
    pub const COMMANDS: Self = Self(5);
    /// A run may be done by every worker.
    pub const BROADCAST: Self = Self(6);
    /// Callers have tokens and roles, and what they do is written down.
    pub const ACCESS: Self = Self(7);
    /// Namespaces say how much they may have of everything, and where their webhooks may go.
    pub const TENANCY: Self = Self(8);
    /// Nobody takes the room of others: the audit knows whose its rows are, and keys of runs are no idempotency keys. What is made
    /// of payloads is made of their text, and a task may be updated if it is there. Lines go by age, and by limits as they are now.
    /// Paused tasks wake together. Namespaces know where in the log they began. Webhooks may go into denied networks, by a right.
    /// Headers and variables that are secrets are sealed.
    pub const ROOM: Self = Self(9);
    /// Webhooks that failed for good are dead letters, too, and a queue says how long its own stay.
    pub const LETTERS: Self = Self(10);
    /// The next attempt of a run can begin before its back-off is over, if somebody asks for it. A broadcast to nobody says
    /// whom it looked for.
    pub const RETRY_NOW: Self = Self(11);
    /// Who is called when a run has ended has a day to answer. Queues say when a silent worker is weak.
    pub const PATIENCE: Self = Self(12);
    /// Who waits for a rate stands in line, and has no time of his own before it has come. A worker that has given a run
    /// back may say so again. What failed for good knows which run took its place. A payload over a quota is refused as
    /// such. The longer a task is paused, the more seldom it is looked at.
    pub const PACE: Self = Self(13);
    /// What a run brings about takes room among the tasks that its namespace may have: its parts, and a call back. The audit has
    /// the names of tasks that were called by their ids, and who has made a caller's token. A webhook that waits within its node
    /// for a connection is missed, too, when it has not been sent by `start_by`. What a worker has begun and given back stays
    /// begun, and has failed if it may be begun once only; claims are remembered with their time, also those without an id. Who is
    /// deduplicated is told so. A dead letter is replayed only while it is one. The trace of a run goes on to what it brings about,
    /// and a webhook that is under way gets no other priority. A run that waits for its time under a rate holds no place of its
    /// `concurrency` key. A worker may claim from each of its queues by itself.
    pub const ACCOUNTS: Self = Self(14);
    /// A run that was cancelled ends with its worker's lease, whatever the leader had decided before the cancel came.
    pub const GRACE: Self = Self(15);
    /// Everything that changed since the release of level 15. The changelog lists it.
    pub const V16: Self = Self(16);
    /// The highest that this build knows.
    pub const NEWEST: Self = Self::V16;

    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
