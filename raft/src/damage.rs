//! Keeps a damaged disk out of the cluster, and brings its node back.
//!
//! A node that stops for a fatal error leaves a mark. Its next start reads every row before it votes or sends anything,
//! and fails for as long as one is damaged.
//!
//! On an operator's request, a start first replaces the state with a peer's. The vote and the log stay, so the node keeps
//! its id. A damaged log cannot be repaired: only this node knew whom it has voted for.

use std::io;
use std::sync::Arc;

use campanile_model::NodeId;
use campanile_seam::{self as seam, Supervisor};
use campanile_store::engine::Disk;
use campanile_store::{ReceivedSnapshot, Store};

use crate::config::ReplicaConfig;
use crate::error::{Damage, StartError};
use crate::identity::{Build, DiskContents, Identity};
use crate::log_store::offline::StoppedLog;
use crate::network::channel::Channel;
use crate::network::snapshot::fetch_snapshot;
use crate::state_machine::Position;

/// The folder of the marks, in the data directory.
pub const MARKS: &str = "failure";
const REASON_FILE: &str = "failure/reason.txt";
const REPAIR_FILE: &str = "failure/repair";

/// Reads every row of a disk on which no node runs.
pub fn check(disk: &Arc<dyn Disk>) -> Result<(), StartError> {
    let log = verified_log(&**disk)?;
    let applied = Store::open(disk.clone()).and_then(|store| store.verify().and_then(|()| store.last_applied()));
    let (applied, _) = applied.map_err(|error| match error {
        campanile_store::StoreError::Io(error) => classify(error, Damage::State),
        error => Damage::State(error.to_string()).into(),
    })?;
    match log.purged_index()? {
        purged if applied < purged => Err(StartError::StateLost { found: applied, purged }),
        _ => Ok(()),
    }
}

/// Reads every row of the log, and checks that none is missing at its end.
fn verified_log(disk: &dyn Disk) -> Result<StoppedLog, StartError> {
    let log = StoppedLog::open(disk).map_err(|error| classify(error, Damage::Log))?;
    let found = log.verify().map_err(|error| classify(error, Damage::Log))?;
    let identity = crate::identity::read_stopped(disk)?;
    match (identity.refusal, identity.log_until) {
        (Some(refusal), _) => Err(StartError::Refused(refusal)),
        (None, Some(until)) if found < until => Err(StartError::LogTruncated { until, found }),
        _ => Ok(log),
    }
}

/// Tells wrong data from a disk that is only full, locked or forbidden.
fn classify(error: io::Error, damage: fn(String) -> Damage) -> StartError {
    if error.kind() == io::ErrorKind::InvalidData { damage(error.to_string()).into() } else { error.into() }
}

/// Makes the node's next start replace its state.
pub fn request_repair(disk: &dyn Disk) -> io::Result<()> {
    disk.write_file(REPAIR_FILE, b"")
}

/// Does what the marks on the disk ask for, and has the supervisor leave one at the next fatal error.
pub(crate) async fn before_start(
    disk: &Arc<dyn Disk>,
    config: &ReplicaConfig,
    build: &Build,
    supervisor: &Supervisor,
) -> Result<(), StartError> {
    if disk.read_file(REPAIR_FILE)?.is_some() {
        repair(disk, config, build).await?;
        disk.remove_dir(MARKS)?;
    } else if let Some(reason) = disk.read_file(REASON_FILE)? {
        tracing::warn!(reason = %String::from_utf8_lossy(&reason), "this node has stopped for an error; reading all its data");
        let checked = disk.clone();
        seam::run_blocking(move || check(&checked)).await??;
        disk.remove_dir(MARKS)?;
    }
    let disk = disk.clone();
    supervisor.on_fatal(move |reason| {
        if let Err(error) = disk.write_file(REASON_FILE, reason.as_bytes()) {
            tracing::warn!(%error, "cannot record the failure; run `campanile data check` before the next start");
        }
    });
    Ok(())
}

/// Replaces the state. The old one stays until the new one is verified, and a crash leaves the request in place.
async fn repair(disk: &Arc<dyn Disk>, config: &ReplicaConfig, build: &Build) -> Result<(), StartError> {
    let opened = disk.clone();
    let log = seam::run_blocking(move || verified_log(&*opened)).await??;
    // The end of the log was checked with its rows.
    let contents = DiskContents { log: Some(u64::MAX), state: true };
    let identity = Identity::open(disk.clone(), config.node, build.clone(), contents)?;
    let (peer, received) = fetch_from_any(disk, config, &identity, log.purged_index()?).await?;
    let position = Position::decode(Some(&received.manifest().applied_meta)).map_err(io::Error::other)?;
    let applied = position.applied.ok_or_else(|| StartError::Repair(format!("node {peer} has no state")))?;
    let disk = disk.clone();
    let replace = move || -> Result<(), StartError> {
        received.replace_state(&*disk)?;
        Ok(log.continue_from(applied)?)
    };
    seam::run_blocking(replace).await??;
    tracing::warn!(%peer, index = applied.index, "replaced the state with a peer's");
    Ok(())
}

async fn fetch_from_any(
    disk: &Arc<dyn Disk>,
    config: &ReplicaConfig,
    identity: &Identity,
    at_least: u64,
) -> Result<(NodeId, ReceivedSnapshot), StartError> {
    let mut failures = Vec::new();
    // The list helps if the members have changed while this node was down, or if an older build has run on this disk.
    let mut peers = config.cluster.clone();
    peers.extend(identity.members());
    for (peer, address) in peers.iter().filter(|(peer, _)| **peer != config.node) {
        tracing::info!(%peer, "asking for a copy of the state");
        // A failure shows in the call.
        drop(identity.hosts().look_up(address).await);
        let channel = Channel::new(identity.clone(), Arc::default(), *peer, address.clone(), config.timing.keep_alive);
        match fetch_snapshot(&channel, disk.clone(), at_least).await {
            Ok(received) => return Ok((*peer, received)),
            Err(error) => failures.push(format!("node {peer}: {error}")),
        }
    }
    Err(StartError::Repair(if failures.is_empty() { "this node knows no other".into() } else { failures.join("; ") }))
}
