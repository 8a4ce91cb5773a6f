//! Measures the log's memory use with a counting allocator. A separate test program, because the count covers the whole
//! process. RocksDB's own allocations are not counted.
#![cfg(not(madsim))]

#[path = "replica/common.rs"]
mod common;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use campanile_raft::{Lane, Replica, SnapshotPolicy};
use campanile_seam::Clock;
use campanile_store::engine::fs::FsDisk;
use common::{Cluster, PrepareManual, put, wait_until};

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

struct Counting;

// SAFETY: passes everything to the system's allocator; only counts.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller's promise.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller's promise.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Decoded commands are several times larger than encoded ones, and an encoding buffer may have as much spare capacity
/// again. A fully cached log tail of 12 MB must not cost much more than 12 MB. Once the node is idle, it frees that
/// memory, and takes a snapshot after far less log than under load.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_tail_is_cached_encoded_and_freed_when_idle() {
    const ROUNDS: usize = 250;
    const COMMANDS: usize = 500;
    let directory = tempfile::tempdir().unwrap();
    let disk = Arc::new(FsDisk::open(directory.path()).unwrap());
    let mut config = Cluster::configure(1, |_| ()).hosts.remove(&1).unwrap().config;
    config.limits.log_cache_bytes = usize::MAX;
    config.snapshots = SnapshotPolicy::after(64 << 20);
    let replica = Replica::start(config, disk, Arc::new(PrepareManual), Clock::system()).await.unwrap();
    let mut leadership = replica.leadership();
    leadership.wait_for(|now| now.ready).await.unwrap();
    common::wait_leadership(&replica, |now| now.ready).await;
    // Trigger lazy allocations before counting begins.
    replica.propose(Lane::Api, vec![put("first")]).await.unwrap();

    let log_bytes = || replica.metrics().log_bytes.get() as usize;
    let held = ALLOCATED.load(Ordering::Relaxed);
    let logged = log_bytes();
    assert!(held < 16 << 20, "an empty node holds {held} bytes");
    for round in 0..ROUNDS {
        let commands = (0..COMMANDS).map(|n| put(&format!("task-{round}-{n}"))).collect();
        replica.propose(Lane::Api, commands).await.unwrap();
    }
    let grown = ALLOCATED.load(Ordering::Relaxed).saturating_sub(held);
    let logged = log_bytes() - logged;
    assert!(logged > 6_000_000, "only {logged} bytes of log were written");
    assert!(grown < logged * 6 / 5, "{grown} bytes are held for {logged} bytes of log");

    let log_memtables = || {
        let log = replica.databases().into_iter().find(|(database, _)| *database == "log").expect("a log").1;
        log.iter().find(|statistic| statistic.name == "memtable_bytes").expect("a memtable statistic").value as usize
    };
    assert_eq!(replica.status().snapshot, 0, "a snapshot was taken under load");
    assert!(log_memtables() > logged / 4, "the log was flushed under load");
    wait_until("the log cache is freed", || ALLOCATED.load(Ordering::Relaxed).saturating_sub(held) < logged / 10).await;
    wait_until("a snapshot covers all applied entries", || replica.status().snapshot == replica.status().applied).await;
    wait_until("the log's rows are in files", || log_memtables() < logged / 10).await;
    replica.shutdown().await;
}
