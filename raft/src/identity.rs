//! The identity file of a data directory: what a node must know even if its log and its state are wrong.
//!
//! The cluster id keeps two clusters apart, and keeps an empty disk from voting: a node without one takes part only in
//! bootstrap.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use campanile_model::NodeId;
use campanile_seam::{self as seam, KnownHosts, tls::Tls};
use campanile_store::engine::Disk;
use serde::{Deserialize, Serialize};

use crate::cluster_id::ClusterId;
use crate::error::StartError;
use crate::levels::Levels;

const FILE: &str = "node.json";
const VERSION: u32 = 1;
/// The version of a file with a refusal. Older builds would ignore the refusal, so they must not read the file.
const VERSION_WITH_REFUSAL: u32 = 2;
/// How many replaced clusters a node remembers. The oldest go first.
const MAX_REPLACED: usize = 16;

/// The identity file. A later build may add optional fields: this build ignores them, and drops them when it rewrites
/// the file.
#[derive(Serialize, Deserialize)]
struct File {
    version: u32,
    node: u64,
    #[serde(flatten)]
    persisted: Persisted,
}

/// What a node has learned about itself and its cluster.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Persisted {
    pub cluster: Option<ClusterId>,
    /// The log on this disk reaches at least this index, which is committed and synced. A shorter log has lost votes
    /// and writes that the cluster depends on, and must not vote. `None`: there is no log yet.
    #[serde(default)]
    pub log_until: Option<u64>,
    /// The clusters from which this one was restored, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<ClusterId>,
    /// The members as this node last knew them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    members: Vec<Member>,
    /// Why this directory must never be a node again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Member {
    node: NodeId,
    peer: String,
    /// The last good answer for the host name in `peer`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<SocketAddr>,
}

fn read(disk: &dyn Disk) -> Result<Option<File>, StartError> {
    let Some(content) = disk.read_file(FILE)? else { return Ok(None) };
    serde_json::from_slice(&content).map_err(|error| StartError::BadIdentity(error.to_string()))
}

fn write(disk: &dyn Disk, node: NodeId, persisted: Persisted) -> io::Result<()> {
    let version = if persisted.refusal.is_some() { VERSION_WITH_REFUSAL } else { VERSION };
    disk.write_file(FILE, &serde_json::to_vec(&File { version, node: node.0, persisted })?)
}

/// Reads the identity of a disk on which no node runs.
pub fn read_stopped(disk: &dyn Disk) -> Result<Persisted, StartError> {
    Ok(read(disk)?.map(|file| file.persisted).unwrap_or_default())
}

/// Writes the identity of a restored disk, whose log ends at `log_until`.
pub fn write_restored(
    disk: &dyn Disk,
    node: NodeId,
    cluster: ClusterId,
    mut replaces: Vec<ClusterId>,
    log_until: u64,
) -> io::Result<()> {
    replaces.drain(..replaces.len().saturating_sub(MAX_REPLACED));
    write(
        disk,
        node,
        Persisted { cluster: Some(cluster), log_until: Some(log_until), replaces, ..Persisted::default() },
    )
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

impl Identity {
    /// Reads and checks the identity of this disk, or assigns an empty disk to `node`.
    pub fn open(disk: Arc<dyn Disk>, node: NodeId, build: Build, contents: DiskContents) -> Result<Self, StartError> {
        let disk_has_data = contents.log.is_some() || contents.state;
        let Some(File { version, node: owner, persisted }) = read(&*disk)? else {
            if disk_has_data {
                return Err(StartError::NoIdentity);
            }
            return Self::assign(disk, node, build);
        };
        if let Some(refusal) = persisted.refusal {
            return Err(StartError::Refused(refusal));
        }
        if version != VERSION {
            return Err(StartError::BadIdentity(format!("this build does not support version {version}")));
        }
        if owner != node.0 && persisted.cluster.is_none() && !disk_has_data {
            return Self::assign(disk, node, build);
        }
        if owner != node.0 {
            return Err(StartError::OtherNode { found: NodeId(owner), configured: node });
        }
        match (persisted.log_until, contents.log) {
            (Some(_), None) => return Err(StartError::NoLog),
            (Some(until), Some(found)) if found < until => return Err(StartError::LogTruncated { until, found }),
            _ => {}
        }
        if persisted.cluster.is_none() && disk_has_data {
            return Err(StartError::NoIdentity);
        }
        Ok(Self::new(disk, node, build, persisted))
    }

    /// Gives a disk that has never belonged to a cluster to `node`.
    fn assign(disk: Arc<dyn Disk>, node: NodeId, build: Build) -> Result<Self, StartError> {
        write(&*disk, node, Persisted::default())?;
        Ok(Self::new(disk, node, build, Persisted::default()))
    }

    fn new(disk: Arc<dyn Disk>, node: NodeId, build: Build, persisted: Persisted) -> Self {
        let hosts = KnownHosts::default();
        for member in &persisted.members {
            hosts.set(&member.peer, &member.addresses);
        }
        Self { node, build, persisted: Arc::new(Mutex::new(persisted)), writing: Arc::default(), disk, hosts }
    }

    pub fn node(&self) -> NodeId {
        self.node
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

    /// Returns whether this node's cluster was restored from that one.
    pub fn replaces(&self, cluster: ClusterId) -> bool {
        self.lock().replaces.contains(&cluster)
    }

    /// Returns the members that were last recorded, with their peer addresses.
    pub fn members(&self) -> BTreeMap<NodeId, String> {
        self.lock().members.iter().map(|member| (member.node, member.peer.clone())).collect()
    }

    /// Durably assigns this node to `cluster`. A node never changes its cluster: returns false if it is in another one.
    pub fn join(&self, cluster: ClusterId) -> io::Result<bool> {
        self.change(|persisted| persisted.cluster = persisted.cluster.or(Some(cluster)))?;
        Ok(self.cluster() == Some(cluster))
    }

    /// Records that the log reaches `until`, if that is further than before. The next start rejects a shorter log. The
    /// entries must be synced, and committed: uncommitted ones may legitimately be truncated.
    pub fn record_log_end(&self, until: u64) -> io::Result<()> {
        self.change(|persisted| persisted.log_until = persisted.log_until.max(Some(until)))
    }

    /// Records the members, with the last good addresses of their names.
    pub fn record_members(&self, members: BTreeMap<NodeId, String>) -> io::Result<()> {
        let members = members.into_iter().map(|(node, peer)| Member { node, addresses: self.hosts.get(&peer), peer });
        self.change(|persisted| persisted.members = members.collect())
    }

    /// Records a proof that this directory must not be a node, so that every later start fails. Returns the proof.
    pub async fn refuse(&self, proof: StartError) -> StartError {
        let identity = self.clone();
        let refusal = Some(proof.to_string());
        let recorded = seam::run_blocking(move || identity.change(|persisted| persisted.refusal = refusal)).await;
        if let Err(error) = recorded.flatten() {
            tracing::error!(%error, "cannot record the refusal in the identity file; do not start this node again");
        }
        proof
    }

    /// Rewrites the file if `change` has changed its content, and only then updates the copy in memory.
    fn change(&self, change: impl FnOnce(&mut Persisted)) -> io::Result<()> {
        let _writing = self.writing.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let mut persisted = self.lock().clone();
        change(&mut persisted);
        if persisted != *self.lock() {
            write(&*self.disk, self.node, persisted.clone())?;
            *self.lock() = persisted;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::Level;
    use campanile_store::engine::MemDisk;

    use super::*;

    #[test]
    fn a_truncated_log_is_rejected() {
        let disk = MemDisk::new().attach();
        let open = |log| {
            let build = Build { levels: Levels::new(Level::NEWEST), tls: None };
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
            let build = Build { levels: Levels::new(Level::NEWEST), tls: None };
            let identity = Identity::open(disk, NodeId(1), build, DiskContents { log: Some(5), state: true }).unwrap();
            assert_eq!(identity.cluster(), Some(ClusterId(7)));
        }
    }

    #[tokio::test]
    async fn members_and_a_refusal_outlast_a_restart() {
        let disk = MemDisk::new().attach();
        let open = || {
            let build = Build { levels: Levels::new(Level::NEWEST), tls: None };
            Identity::open(disk.clone(), NodeId(1), build, DiskContents { log: None, state: false })
        };
        let version = || read(&*disk).unwrap().unwrap().version;
        let members = BTreeMap::from([(NodeId(2), "second:7801".to_owned())]);
        let address = SocketAddr::from(([10, 0, 0, 2], 7801));
        let identity = open().unwrap();
        identity.hosts().set("second:7801", &[address]);
        identity.record_members(members.clone()).unwrap();

        let restarted = open().unwrap();
        assert_eq!(restarted.members(), members);
        assert_eq!(restarted.hosts().get("second:7801"), [address]);
        assert_eq!(version(), 1, "release 0.5 opens the directory of a healthy node");

        let proof = restarted.refuse(StartError::LogReverted { by: NodeId(2), until: 9, found: 5 }).await;
        assert_eq!(open().err().unwrap().to_string(), proof.to_string());
        assert_eq!(version(), 2, "release 0.5 would ignore the refusal");
    }
}
