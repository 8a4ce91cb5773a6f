//! Commands on tasks: definitions and their versions, fires, the ledger and operators' actions.

pub(crate) mod backfills;
mod backups;
mod calendars;
mod deletion;
mod fire;
pub(crate) mod history;
pub(crate) mod idempotency;
pub(crate) mod ledger;
pub(crate) mod lifecycle;
mod put;
mod timers;
mod versions;
