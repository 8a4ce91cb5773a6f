//! The identity file of a data directory: the node id, the cluster id, and a lower bound for the end of the log.
//!
//! The cluster id keeps two clusters apart, and keeps an empty disk from voting: a node without one takes part only in
//! bootstrap.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard};

use campanile_model::{Level, NodeId, OccurrenceId, Partition, Rule};
use campanile_store::engine::Disk;
use rand::RngExt;
use serde::{Deserialize, Serialize};

use crate::error::StartError;
use crate::levels::Levels;
use campanile_seam::{self as seam, KnownHosts, tls::Tls};

const FILE: &str = "node.json";

/// A cluster's id, generated randomly at bootstrap. Text form: 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClusterId(pub u128);

/// The low bits of the id of a cluster that was formed at level 16. Each further level adds one. The id holds the
/// level, because it is made once, at bootstrap, and every node has it before its first entry and its first delivery.
const FORMED_AT_16: u32 = 0x7a66_ed16;

impl ClusterId {
    /// Generates an id. `level` is the highest feature level that all initial nodes support: older builds send no tag.
    pub fn generate(level: Level) -> Self {
        let random: u128 = seam::rng().random();
        let above_16 = level.0.checked_sub(Level::V16.0);
        Self(above_16.map_or(random, |above| random >> 32 << 32 | u128::from(FORMED_AT_16 + u32::from(above))))
    }

    /// Returns the id of a cluster that is restored from this one. It keeps the digits that `webhook-id`s depend on. The
    /// others come from `seed`, so that all of its nodes compute the same id.
    pub(crate) fn successor(self, seed: &[u8]) -> Self {
        let hash = xxhash_rust::xxh3::xxh3_64(&[&self.0.to_be_bytes()[..], seed].concat());
        Self(self.0 ^ u128::from(hash | 1) << 32)
    }

    /// Returns the feature level at which the cluster starts: the highest that all its founders allowed.
    pub fn initial_level(self) -> Level {
        let mut levels = (Level::V16.0..=Level::NEWEST.0).zip(FORMED_AT_16..);
        levels.find(|(_, bits)| *bits == self.0 as u32).map_or(Level::BASELINE, |(level, _)| Level(level))
    }

    /// Returns the `webhook-id` of an occurrence. It ends with the first digits of this id, so that a receiver can tell
    /// clusters apart, unless the cluster was formed below level 16: its receivers may have stored ids without a tag.
    pub fn webhook_id(self, occurrence: OccurrenceId) -> String {
        if self.initial_level().has(Rule::TaggedWebhookIds) {
            format!("{occurrence}_{}", self.tag())
        } else {
            occurrence.to_string()
        }
    }

    /// Returns the first digits of the id, which a restore keeps.
    pub fn tag(self) -> String {
        format!("{:08x}", self.0 >> 96)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ClusterId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

/// The identity file. A later build may add optional fields: this build ignores them, and drops them when it rewrites
/// the file.
#[derive(Serialize, Deserialize)]
struct File {
    version: u32,
    node: u64,
    cluster: Option<String>,
    /// The log on this disk reaches at least this index, which is committed and synced. A shorter log has lost votes
    /// and writes that the cluster depends on, and must not vote. `None`: there is no log yet.
    #[serde(default)]
    log_until: Option<u64>,
}

/// Reads the cluster of a disk on which no node runs, and the index that its log must reach.
pub fn read_stopped(disk: &dyn Disk) -> Result<Option<(ClusterId, u64)>, StartError> {
    let Some(content) = disk.read_file(FILE)? else { return Ok(None) };
    let file: File = serde_json::from_slice(&content).map_err(|error| StartError::BadIdentity(error.to_string()))?;
    Ok(file.cluster.and_then(|text| text.parse().ok()).map(|cluster| (cluster, file.log_until.unwrap_or(0))))
}

/// Writes the identity of a restored disk, whose log ends at `log_until`.
pub fn write_restored(disk: &dyn Disk, node: NodeId, cluster: ClusterId, log_until: u64) -> std::io::Result<()> {
    let file = File { version: 1, node: node.0, cluster: Some(cluster.to_string()), log_until: Some(log_until) };
    disk.write_file(FILE, &serde_json::to_vec(&file)?)
}

/// The data that a disk holds besides the identity file.
pub struct DiskContents {
    /// The last index of the log, if there is a log.
    pub log: Option<u64>,
    pub state: bool,
}

/// The parts of a replica's identity that come from its build and configuration, not from its disk.
#[derive(Clone)]
pub struct Build {
    pub partition: Partition,
    pub levels: Levels,
    /// The certificates with which nodes authenticate each other.
    pub tls: Option<Tls>,
}

/// The identity of a node. Clones share it.
#[derive(Clone)]
pub struct Identity {
    node: NodeId,
    build: Build,
    persisted: Arc<Mutex<Persisted>>,
    /// Held while the file is written. Separate from `persisted`, which every peer call reads and which must not wait
    /// for the disk.
    writing: Arc<Mutex<()>>,
    disk: Arc<dyn Disk>,
    hosts: KnownHosts,
}

/// The content of the file, other than the node id.
#[derive(Clone, Copy, Default)]
struct Persisted {
    cluster: Option<ClusterId>,
    log_until: Option<u64>,
}

impl Identity {
    /// Reads and checks the identity of this disk, or assigns an empty disk to `node`.
    pub fn open(disk: Arc<dyn Disk>, node: NodeId, build: Build, contents: DiskContents) -> Result<Self, StartError> {
        let disk_has_data = contents.log.is_some() || contents.state;
        let Some(content) = disk.read_file(FILE)? else {
            if disk_has_data {
                return Err(StartError::NoIdentity);
            }
            return Self::assign(disk, node, build);
        };
        let file: File =
            serde_json::from_slice(&content).map_err(|error| StartError::BadIdentity(error.to_string()))?;
        if file.version != 1 {
            return Err(StartError::BadIdentity(format!("this build does not support version {}", file.version)));
        }
        if file.node != node.0 && file.cluster.is_none() && !disk_has_data {
            return Self::assign(disk, node, build);
        }
        if file.node != node.0 {
            return Err(StartError::OtherNode { found: NodeId(file.node), configured: node });
        }
        match (file.log_until, contents.log) {
            (Some(_), None) => return Err(StartError::NoLog),
            (Some(until), Some(found)) if found < until => return Err(StartError::LogTruncated { until, found }),
            _ => {}
        }
        let cluster = match file.cluster {
            None => None,
            Some(text) => Some(text.parse().map_err(|_| StartError::BadIdentity(format!("cluster id {text:?}")))?),
        };
        if cluster.is_none() && disk_has_data {
            return Err(StartError::NoIdentity);
        }
        let persisted = Persisted { cluster, log_until: file.log_until };
        Ok(Self {
            node,
            build,
            persisted: Arc::new(Mutex::new(persisted)),
            writing: Arc::default(),
            disk,
            hosts: KnownHosts::default(),
        })
    }

    /// Gives a disk that has never belonged to a cluster to `node`.
    fn assign(disk: Arc<dyn Disk>, node: NodeId, build: Build) -> Result<Self, StartError> {
        let identity = Self {
            node,
            build,
            persisted: Arc::default(),
            writing: Arc::default(),
            disk,
            hosts: KnownHosts::default(),
        };
        identity.change(|_| Some(Persisted::default()))?;
        Ok(identity)
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn partition(&self) -> Partition {
        self.build.partition
    }

    pub fn levels(&self) -> &Levels {
        &self.build.levels
    }

    pub fn tls(&self) -> Option<&Tls> {
        self.build.tls.as_ref()
    }

    /// Returns the last good addresses of the peers' names.
    pub fn hosts(&self) -> &KnownHosts {
        &self.hosts
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.lock().cluster
    }

    fn lock(&self) -> MutexGuard<'_, Persisted> {
        self.persisted.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Durably assigns this node to `cluster`. A node never changes its cluster: returns false if it is in another one.
    pub fn join(&self, cluster: ClusterId) -> std::io::Result<bool> {
        self.change(|persisted| {
            persisted.cluster.is_none().then_some(Persisted { cluster: Some(cluster), ..persisted })
        })?;
        Ok(self.cluster() == Some(cluster))
    }

    /// Records that the log reaches `until`, if that is further than before. The next start rejects a shorter log. The
    /// entries must be synced, and committed: uncommitted ones may legitimately be truncated.
    pub fn record_log_end(&self, until: u64) -> std::io::Result<()> {
        self.change(|persisted| {
            let is_further = persisted.log_until.is_none_or(|before| before < until);
            is_further.then_some(Persisted { log_until: Some(until), ..persisted })
        })
    }

    /// Rewrites the file if `change` returns new content, and only then updates the copy in memory.
    fn change(&self, change: impl FnOnce(Persisted) -> Option<Persisted>) -> std::io::Result<()> {
        let _writing = self.writing.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let before = *self.lock();
        let Some(persisted) = change(before) else { return Ok(()) };
        let cluster = persisted.cluster.map(|cluster| cluster.to_string());
        let file = File { version: 1, node: self.node.0, cluster, log_until: persisted.log_until };
        self.disk.write_file(FILE, &serde_json::to_vec(&file)?)?;
        *self.lock() = persisted;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::Level;
    use campanile_store::engine::MemDisk;

    use super::*;

    #[test]
    fn an_id_holds_the_level_at_which_its_cluster_was_formed() {
        for level in (Level::BASELINE.0..=Level::NEWEST.0).map(Level) {
            let id = ClusterId::generate(level);
            assert_eq!([id.initial_level(), id.successor(b"seed").initial_level()], [level; 2]);
        }
        assert_eq!(ClusterId(0x7a66_ed16).initial_level(), Level::V16, "as release 0.3 wrote it");
    }

    #[test]
    fn a_truncated_log_is_rejected() {
        let disk = MemDisk::new().attach();
        let open = |log| {
            let build = Build { partition: Partition::FIRST, levels: Levels::new(Level::NEWEST), tls: None };
            Identity::open(disk.clone(), NodeId(1), build, DiskContents { log, state: false })
        };
        let identity = open(None).unwrap();
        assert!(identity.join(ClusterId(7)).unwrap() && !identity.join(ClusterId(8)).unwrap());
        identity.record_log_end(5).unwrap();
        identity.record_log_end(3).unwrap();
        assert!(open(Some(5)).is_ok() && open(Some(9)).is_ok());
        assert!(matches!(open(Some(4)), Err(StartError::LogTruncated { until: 5, found: 4 })));
        assert!(matches!(open(None), Err(StartError::NoLog)));
    }

    #[test]
    fn files_of_older_and_newer_builds_are_read() {
        let first = r#"{"version":1,"node":1,"cluster":"00000000000000000000000000000007"}"#;
        let later = first.replace('}', r#","log_until":5,"later":{}}"#);
        for file in [first, later.as_str()] {
            let disk = MemDisk::new().attach();
            disk.write_file(FILE, file.as_bytes()).unwrap();
            let build = Build { partition: Partition::FIRST, levels: Levels::new(Level::NEWEST), tls: None };
            let identity = Identity::open(disk, NodeId(1), build, DiskContents { log: Some(5), state: true }).unwrap();
            assert_eq!(identity.cluster(), Some(ClusterId(7)));
        }
    }
}
