//! Three replicas in one process: election, proposals, failover, reads.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crate::common::*;
use campanile_model::{Command, NodeId, Rejection, TaskChange, TaskId, Timestamp};
use campanile_raft::{Lane, Prepare, Prepared, Replica};
use campanile_store::View;
use campanile_store::engine::{Disk, Engine, Family, Purpose, Space};
use futures::FutureExt;

#[tokio::test(flavor = "multi_thread")]
async fn elects_proposes_from_anywhere_and_survives_its_leader() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    assert_eq!(put_on(cluster.replica(follower), "a").await, TaskChange::Created);
    assert_eq!(put_on(cluster.replica(cluster.leader().await), "a").await, TaskChange::Updated);

    let leader = cluster.leader().await;
    let clock = cluster.hosts[&leader].clock.clone();
    let died = clock.instant();
    cluster.host(leader).kill().await;
    let survivor = cluster.follower().await;
    assert_eq!(put_on(cluster.replica(survivor), "b").await, TaskChange::Created);
    let gap = clock.instant() - died;
    assert!(gap < Duration::from_millis(3000), "failover took {gap:?}; 1.5 s are promised on an idle machine");
    assert_eq!(put_on(cluster.replica(survivor), "a").await, TaskChange::Updated, "the acknowledged write survived");

    cluster.host(leader).start().await;
    cluster.leader().await;
    cluster.converge().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_is_elected_although_all_disks_are_slow() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for host in cluster.hosts.values() {
        host.disk.set_sync_delay(|| Box::pin(campanile_seam::clock::sleep(Duration::from_millis(300))));
    }
    cluster.host(leader).kill().await;
    assert_ne!(cluster.leader().await, leader);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_reports_no_leader() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.replica(leader).status().leader, Some(NodeId(leader)));
    let others: Vec<u64> = cluster.hosts.keys().copied().filter(|id| *id != leader).collect();
    for id in others {
        cluster.host(id).kill().await;
    }
    wait_until("the leader steps down", || cluster.replica(leader).status().leader.is_none()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_reads_what_was_just_acknowledged() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.replica(cluster.leader().await);
    // One follower is slow. The others commit without it, so a read on it has to wait.
    let slow = cluster.follower().await;
    cluster.hosts[&slow].disk.set_sync_delay(|| Box::pin(campanile_seam::clock::sleep(Duration::from_millis(50))));
    for round in 0..10 {
        let name = format!("t{round}-x");
        put_on(leader, &name).await;
        for (id, replica) in cluster.running() {
            replica.read_barrier().await.unwrap();
            let found = replica.store().view().find_task(&task_name(&name)).unwrap();
            assert!(found.is_some(), "node {id} does not see {name}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_share_entries_and_fsyncs() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.replica(cluster.leader().await).clone();
    let before = (leader.metrics().log_syncs.get(), leader.metrics().entries_proposed.get());
    let proposals = (0..500).map(|n| {
        let leader = leader.clone();
        async move { change(&leader.propose(Lane::Api, vec![put(&format!("n{n}"))]).await.unwrap()) }
    });
    let changes = futures::future::join_all(proposals).await;
    assert!(changes.iter().all(|change| *change == TaskChange::Created));
    let entries = leader.metrics().entries_proposed.get() - before.1;
    let syncs = leader.metrics().log_syncs.get() - before.0;
    assert!(entries < 100 && syncs < 100, "{entries} entries and {syncs} fsyncs for 500 proposals");
    cluster.converge().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_proposals_share_entries_across_lanes() {
    const TIMES: u64 = 20;
    let cluster = Cluster::start(1).await;
    let replica = cluster.replica(1);
    let before = replica.metrics().entries_proposed.get();
    let proposers = (0..30).map(|number| async move {
        let lane = [Lane::Fire, Lane::Outcome, Lane::Api][number % 3];
        for _ in 0..TIMES {
            replica.propose(lane, vec![Command::ExpireTask { task: TaskId(1), max_lines: 1 }]).await.unwrap();
        }
    });
    futures::future::join_all(proposers).await;
    let entries = replica.metrics().entries_proposed.get() - before;
    assert!(entries < 6 * TIMES, "{entries} entries for {} proposals", 30 * TIMES);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_restarts_with_a_state_ahead_of_its_log() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let slow = cluster.follower().await;
    put_on(cluster.replica(leader), "before").await;
    cluster.converge().await;
    // The others commit, and this node applies, entries that its own disk has not synced yet.
    cluster.hosts[&slow].disk.set_sync_delay(|| Box::pin(campanile_seam::clock::sleep(Duration::from_secs(3600))));
    put_on(cluster.replica(leader), "a").await;
    put_on(cluster.replica(leader), "b").await;
    cluster.converge().await;
    cluster.host(slow).kill_sparing(|database, unsynced| if database == "log" { 0 } else { unsynced }).await;

    cluster.hosts[&slow].disk.set_sync_delay(|| Box::pin(std::future::ready(())));
    cluster.host(slow).start().await;
    wait_until("its log begins after its state", || cluster.replica(slow).status().purged > 0).await;
    let status = cluster.replica(slow).status();
    assert!(status.snapshot >= status.purged, "no snapshot covers the purged entries: {status:?}");
    put_on(cluster.replica(slow), "after").await;
    cluster.converge().await;
    cluster.stop().await;
}

/// A disk that records each write of a small file, and the thread that made it.
struct RecordingDisk {
    disk: Arc<dyn Disk>,
    written: Arc<Mutex<Vec<(ThreadId, String)>>>,
    /// If set, the next such write fails with this error.
    failure: Arc<Mutex<Option<io::ErrorKind>>>,
}

impl Disk for RecordingDisk {
    fn open(&self, name: &str, purpose: Purpose, families: &[Family]) -> io::Result<Arc<dyn Engine>> {
        self.disk.open(name, purpose, families)
    }
    fn read_file(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.disk.read_file(name)
    }
    fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        if let Some(kind) = self.failure.lock().unwrap().take() {
            return Err(kind.into());
        }
        self.written.lock().unwrap().push((thread::current().id(), String::from_utf8_lossy(content).into_owned()));
        self.disk.write_file(name, content)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        self.disk.list(dir)
    }
    fn list_dirs(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list_dirs(dir)
    }
    fn read_at(&self, name: &str, offset: u64, max: usize) -> io::Result<Vec<u8>> {
        self.disk.read_at(name, offset, max)
    }
    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.disk.append(name, bytes)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }
    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }
    fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}

/// The runtime has a single thread, so a blocking write on it would stall the whole node.
#[tokio::test]
async fn writing_the_identity_file_does_not_block_the_runtime() {
    let host = host(1, &free_addresses(1));
    let written = Arc::new(Mutex::new(Vec::new()));
    let disk = RecordingDisk { disk: host.disk.attach(), written: written.clone(), failure: Arc::default() };
    let started = Replica::start(host.config, Arc::new(disk), Arc::new(PrepareManual), host.clock).await;
    let replica = started.unwrap_or_else(|error| panic!("the replica failed to start: {error}"));
    wait_leadership(&replica, |now| now.ready).await;
    crate::common::wait_leadership(&replica, |now| now.ready).await;
    let cluster = replica.cluster_id().unwrap().to_string();
    let writers = || -> Vec<ThreadId> {
        let written = written.lock().unwrap();
        written.iter().filter(|(_, content)| content.contains(&cluster)).map(|(thread, _)| *thread).collect()
    };
    wait_until("the identity file also records the log", || writers().len() > 1).await;
    assert!(!writers().contains(&thread::current().id()));
    replica.shutdown().await;
}

/// Takes a while to drop, as a database does. Only the batcher holds it.
struct SlowToClose(Arc<AtomicBool>);

impl Prepare for SlowToClose {
    fn prepare(&self, view: &View, time: Timestamp, commands: Vec<Command>) -> Result<Prepared, Rejection> {
        PrepareManual.prepare(view, time, commands)
    }

    fn is_quick(&self, command: &Command) -> bool {
        PrepareManual.is_quick(command)
    }
}

impl Drop for SlowToClose {
    #[allow(clippy::disallowed_methods)] // this sleep simulates slow work, and synchronizes nothing
    fn drop(&mut self) {
        thread::sleep(Duration::from_millis(300));
        self.0.store(true, Ordering::Release);
    }
}

/// RocksDB aborts a process that exits while one of its threads closes a database.
#[test]
fn the_batcher_does_not_outlive_a_replica_that_is_dropped() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let is_closed = Arc::new(AtomicBool::new(false));
    runtime.block_on(async {
        let host = host(1, &free_addresses(1));
        let prepare = Arc::new(SlowToClose(is_closed.clone()));
        let started = Replica::start(host.config, host.disk.attach(), prepare, host.clock).await;
        let replica = started.unwrap_or_else(|error| panic!("the replica failed to start: {error}"));
        wait_leadership(&replica, |now| now.ready).await;
        crate::common::wait_leadership(&replica, |now| now.ready).await;
        put_on(&replica, "a").await;
    });
    drop(runtime);
    assert!(is_closed.load(Ordering::Acquire));
}

#[tokio::test(flavor = "multi_thread")]
async fn recording_the_log_end_is_retried_on_a_full_disk() {
    tokio::join!(survives_write_error(io::ErrorKind::StorageFull), survives_write_error(io::ErrorKind::QuotaExceeded));
}

async fn survives_write_error(kind: io::ErrorKind) {
    let host = host(1, &free_addresses(1));
    let written = Arc::default();
    let failure = Arc::default();
    let disk = RecordingDisk { disk: host.disk.attach(), written: Arc::clone(&written), failure: Arc::clone(&failure) };
    let started = Replica::start(host.config, Arc::new(disk), Arc::new(PrepareManual), host.clock).await;
    let replica = started.unwrap_or_else(|error| panic!("the replica failed to start: {error}"));
    wait_leadership(&replica, |now| now.ready).await;
    crate::common::wait_leadership(&replica, |now| now.ready).await;
    let cluster = replica.cluster_id().unwrap().to_string();
    let writes = || written.lock().unwrap().iter().filter(|(_, content)| content.contains(&cluster)).count();
    wait_until("the identity file records the cluster and the log", || writes() > 1).await;
    *failure.lock().unwrap() = Some(kind);
    let before = writes();
    put_on(&replica, "a").await;
    wait_until("the identity file records the end of the log", || {
        failure.lock().unwrap().is_none() && writes() > before
    })
    .await;
    assert!(replica.failed().now_or_never().is_none(), "the replica has failed");
    replica.shutdown().await;
}
