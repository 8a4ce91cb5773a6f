//! Support for clusters that `--max-level` of the last release once held below the baseline level.
//!
//! This build cannot replay the entries of such a time. A node that joins must therefore get a snapshot instead of the
//! log, which it does as soon as the log's first entries have been purged.

use campanile_model::{Command, Level};
use openraft::{EntryPayload, RaftLogReader};

use crate::log_store::LogStore;

/// How many entries are searched for the first `RaiseLevel`. Without `--max-level`, it is among the first few.
const FIRST_ENTRIES: u64 = 1000;

/// Returns whether the log is complete, and may have entries of an unreleased level.
pub async fn has_unreleased_entries(log: &mut LogStore) -> bool {
    if log.purged_index() > 0 {
        return false;
    }
    let end = log.last_index().map_or(0, |last| last + 1).min(FIRST_ENTRIES);
    for index in 0..end {
        let entry = log.try_get_log_entries(index..=index).await.unwrap_or_default().pop();
        let Some(EntryPayload::Normal(content)) = entry.map(|entry| entry.payload) else { continue };
        if let Some(Command::RaiseLevel { to }) = content.decode().ok().and_then(|mut entry| entry.commands.pop()) {
            return to < Level::BASELINE;
        }
    }
    end == FIRST_ENTRIES
}
