//! The first steps of a replica's start: opens the disk, checks the configuration, and derives openraft's
//! configuration.

use std::sync::Arc;

use campanile_seam::{Supervisor, planted, sometimes};
use campanile_store::Store;
use campanile_store::engine::Disk;
use openraft::{Config, StepDownPolicy};

use crate::config::ReplicaConfig;
use crate::error::StartError;
use crate::identity::Build;
use crate::log_store::LogStore;
use crate::metrics::Metrics;

pub(super) fn open(
    disk: Arc<dyn Disk>,
    build: &Build,
    cache_bytes: usize,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
) -> Result<(LogStore, Store), StartError> {
    let log = LogStore::open(disk.as_ref(), build, cache_bytes, metrics, supervisor.clone())?;
    // A failed start ends the log's writer. That is not its failure.
    let store = open_state(disk, build, &log).inspect_err(|_| supervisor.begin_shutdown())?;
    Ok((log, store))
}

/// Opens the state that belongs to this log.
fn open_state(disk: Arc<dyn Disk>, build: &Build, log: &LogStore) -> Result<Store, StartError> {
    let store = Store::open(disk, build.partition)?;
    // Flush first: openraft assumes that the state is durable as found, and may purge the log up to it.
    let (applied, applied_meta) = if planted!(FoundStateNotSynced) { store.last_applied()? } else { store.flush()? };
    // An entry committed by a quorum may be applied before this node's log has synced it. A power failure can then keep
    // the state and lose the end of the log. openraft closes the gap by purging the log up to the state.
    if applied_meta.is_some() && log.last_index().is_none_or(|last| last < applied) {
        sometimes!(StateAheadOfLog);
        tracing::warn!(applied, last = ?log.last_index(), "the state is ahead of the log; the log will continue from the state's index");
    }
    Ok(store)
}

pub(super) fn check(config: &ReplicaConfig) -> Result<(), StartError> {
    let refuse = |reason: &str| Err(StartError::Config(reason.to_owned()));
    if config.node.0 == 0 {
        return refuse("node ids begin at 1");
    }
    if !config.join && !config.cluster.contains_key(&config.node) {
        return refuse("the list of nodes does not include this node");
    }
    if config.join && config.cluster.keys().all(|node| *node == config.node) {
        return refuse("a joining node needs the address of a member");
    }
    Ok(())
}

pub(super) fn raft_config(config: &ReplicaConfig) -> Result<Config, StartError> {
    let timing = &config.timing;
    let millis = |span: std::time::Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let scale = 1;
    Config {
        cluster_name: "campanile".into(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min * scale),
        election_timeout_max: millis(timing.election_max * scale),
        enable_pre_vote: Some(true),
        // Reads and appends are bounded by bytes in the log store; entries vary too much in size to count.
        max_payload_entries: 256,
        // `compaction` triggers snapshots and purges, by bytes and time.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // Effectively unlimited: the transfer has its own timeout for each chunk.
        install_snapshot_timeout: 3_600_000,
        removed_leader_step_down: StepDownPolicy::After(millis(timing.heartbeat) * 3),
        // Followers get an entry while the leader's own disk still syncs it.
        broadcast_submitted_on_append: Some(true),
        // A restarted leader waits for its election timeout like any other node.
        enable_leader_restore: Some(false),
        // `self_check` stops a follower whose log has lost acknowledged entries. Until then, the leader must neither
        // fail nor resend the same entry forever.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
    .validate()
    .map_err(|error| StartError::Config(error.to_string()))
}

#[cfg(test)]
mod tests {
    use campanile_model::{Level, Partition};
    use campanile_store::engine::mem::MemDisk;
    use futures::FutureExt;

    use super::*;
    use crate::levels::Levels;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_damaged_state_is_not_reported_as_a_log_failure() {
        let disk = MemDisk::new().attach();
        let supervisor = Supervisor::default();
        disk.write_file("state/CURRENT", b"").unwrap();
        let build = Build { partition: Partition(0), levels: Levels::new(Level::NEWEST), tls: None };
        let refused = open(disk, &build, 0, Arc::default(), supervisor.clone()).map(drop).unwrap_err();
        assert!(refused.to_string().contains("state/CURRENT"), "{refused}");
        assert_eq!(supervisor.failed().now_or_never(), None);
    }
}
