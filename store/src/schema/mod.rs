//! The tables of the state database. Each file declares one table: its family, key, row, reads and writes. Nothing
//! here makes a decision.
//!
//! Every key starts with the partition, a zero byte. Ids already contain it; other keys have it as a prefix. Keys are
//! big-endian, so that byte order matches value order. Ids are log positions, so rows keyed by id are written almost
//! sequentially, which suits the memtable. Random keys cost four times as much.
//!
//! To add a table, write a file like `token_replacements` and list its family in [`FAMILIES`]. Declare the family with
//! [`Family::lazy`], and write to it only at the table's feature level: an earlier release cannot open a database that
//! has a family which it does not know.

mod access;
mod approvals;
mod audit;
mod backfills;
mod backup_tasks;
mod calendars;
mod counts;
mod delayed;
mod deletions;
mod failures;
mod graphs;
mod history;
mod idempotency;
mod inbox;
mod journals;
mod keys;
mod ledger;
mod matches;
mod meta;
mod names;
mod namespaces;
mod nodes;
mod queues;
mod rows;
mod run_index;
mod run_labels;
mod run_sets;
mod runs;
mod sources;
mod specs;
mod steps;
mod tasks;
#[cfg(test)]
mod tests;
mod timers;
mod token_replacements;
mod triggers;
mod unsettled;
mod wait_queues;
mod waits;
mod workers;

pub(crate) use access::*;
pub use approvals::*;
pub use audit::*;
pub use backfills::*;
pub use backup_tasks::*;
pub use calendars::*;
pub use counts::*;
pub use delayed::*;
pub use deletions::*;
pub use failures::*;
pub use graphs::*;
pub use history::*;
pub use idempotency::*;
pub use inbox::*;
pub use journals::*;
pub use keys::*;
pub use ledger::*;
pub(crate) use matches::Matches;
pub use meta::*;
pub use names::*;
pub use namespaces::*;
pub use nodes::*;
pub use queues::*;
pub(crate) use rows::*;
pub use run_index::*;
pub use run_labels::*;
pub use run_sets::*;
pub use runs::*;
pub use sources::*;
pub use specs::*;
pub use steps::*;
pub use tasks::*;
pub use timers::*;
pub use token_replacements::*;
pub use triggers::*;
pub use unsettled::*;
pub use wait_queues::*;
pub(crate) use waits::*;
pub use workers::*;

use crate::engine::Family;

/// Every family of the state database, in the order in which the digest reads them.
pub const FAMILIES: [Family; 34] = [
    META,
    NAMES,
    TASKS,
    SPECS,
    VERSIONS,
    TIME,
    LIVE,
    RUNS,
    LEDGER,
    IDEM,
    IDEM_EXPIRY,
    NODES,
    NAMESPACES,
    TOKEN_REPLACEMENTS,
    GRAPHS,
    STEPS,
    EVALUATIONS,
    HISTORY,
    CALENDARS,
    BACKFILLS,
    RUN_INDEX,
    EVENTS,
    TRIGGERS,
    SOURCES,
    COUNTS,
    DELAYED,
    FAILURES,
    RUN_LABELS,
    BACKUP_TASKS,
    APPROVALS,
    UNSETTLED,
    JOURNALS,
    RUN_SETS,
    DELETIONS,
];
