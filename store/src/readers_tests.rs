//! Tests that readers never wait for the writer, and that the writer never waits for a snapshot, however slow the disk
//! is.

use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc};
use std::time::Duration;

use campanile_model::Entry;
use futures::future::BoxFuture;

use crate::apply::testing::at;
use crate::engine::{Batch, Disk, Engine, Family, MemDisk, Purpose, Read, Rows, Space, Statistic};
use crate::shared::Shared;
use crate::{ReceivedSnapshot, Snapshot, Store, schema};

type Pause = Box<dyn Fn() + Send + Sync>;

/// Checks, during each slow disk operation, that a reader would not block and would get a consistent view.
#[derive(Clone, Default)]
struct ReaderProbe {
    shared: Arc<OnceLock<Weak<Shared>>>,
    count: Arc<AtomicU32>,
    /// Called during a checkpoint, once before the engine copies its files and once after.
    checkpoint_hook: Arc<OnceLock<Pause>>,
}

impl ReaderProbe {
    fn check(&self) {
        if let Some(shared) = self.shared.get().and_then(Weak::upgrade) {
            let mut current = shared.current.try_lock().expect("a reader would block on disk I/O");
            let view = current.view();
            let position = schema::applied_position(view.read()).unwrap();
            assert_eq!(
                position.map_or(0, |position| position.index),
                view.index(),
                "the view's rows do not match its index"
            );
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn pause(&self) {
        if let Some(hook) = self.checkpoint_hook.get() {
            hook();
        }
    }
}

struct ProbedEngine {
    engine: Arc<dyn Engine>,
    probe: ReaderProbe,
}

impl Read for ProbedEngine {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.engine.get(family, key)
    }

    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a> {
        self.engine.scan(family, lower, upper, reverse)
    }
}

impl Engine for ProbedEngine {
    fn write(&self, batch: Batch) -> io::Result<()> {
        self.engine.write(batch)?;
        // The engine has the new rows, but the new index is not published yet.
        self.probe.check();
        Ok(())
    }

    fn write_synced(&self, batch: Batch) -> BoxFuture<'_, io::Result<()>> {
        self.engine.write_synced(batch)
    }

    fn snapshot(&self) -> Arc<dyn Read> {
        self.engine.snapshot()
    }

    fn flush(&self) -> io::Result<()> {
        self.probe.check();
        self.engine.flush()
    }

    fn checkpoint(&self, name: &str) -> io::Result<Arc<dyn Read>> {
        self.probe.check();
        self.probe.pause();
        let copy = self.engine.checkpoint(name)?;
        self.probe.pause();
        Ok(copy)
    }

    fn statistics(&self) -> Vec<Statistic> {
        self.engine.statistics()
    }
}

struct ProbedDisk {
    disk: Arc<dyn Disk>,
    probe: ReaderProbe,
}

impl Disk for ProbedDisk {
    fn open(&self, name: &str, purpose: Purpose, families: &[Family]) -> io::Result<Arc<dyn Engine>> {
        self.probe.check();
        let engine = self.disk.open(name, purpose, families)?;
        Ok(Arc::new(ProbedEngine { engine, probe: self.probe.clone() }))
    }
    fn read_file(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.disk.read_file(name)
    }
    fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.probe.check();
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
        self.probe.check();
        self.disk.remove_dir(dir)
    }
    fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}

fn probed_store() -> (Store, ReaderProbe) {
    let probe = ReaderProbe::default();
    let disk = ProbedDisk { disk: MemDisk::new().attach(), probe: probe.clone() };
    let store = Store::open(Arc::new(disk)).unwrap();
    probe.shared.set(Arc::downgrade(&store.shared)).unwrap();
    (store, probe)
}

fn transfer(snapshot: &Snapshot, to: &Store) -> ReceivedSnapshot {
    let mut receiving = to.receive_snapshot(snapshot.manifest().clone()).unwrap();
    for file in 0..snapshot.manifest().files.len() {
        receiving.write(file, 0, &snapshot.read(file, 0, usize::MAX).unwrap()).unwrap();
    }
    receiving.finish().unwrap()
}

#[test]
fn readers_do_not_block_on_writes_checkpoints_or_installs() {
    let (store, probe) = probed_store();
    let was_probed = || probe.count.swap(0, Ordering::Relaxed) > 0;

    let mut applier = store.applier();
    applier.apply(1, &Entry { time: at(1), commands: Vec::new() }).unwrap();
    applier.commit(1, b"mark").unwrap();
    assert!(was_probed(), "a write");
    assert_eq!(store.view().index(), 1);
    store.flush().unwrap();
    assert!(was_probed(), "a flush");

    let snapshot = store.snapshot(1).unwrap();
    assert!(was_probed(), "a checkpoint");
    applier.install_snapshot(transfer(&snapshot, &store)).unwrap();
    assert!(was_probed(), "an installation");
    assert_eq!(store.view().index(), 1);
}

#[test]
fn commits_continue_during_a_snapshot_and_its_index_is_exact() {
    const TIMEOUT: Duration = Duration::from_secs(20);
    let (store, probe) = probed_store();
    let mut applier = store.applier();
    applier.commit(1, b"before").unwrap();

    let (paused_tx, paused_rx) = mpsc::channel();
    let (resume_tx, resume_rx) = mpsc::channel();
    let resume_rx = Mutex::new(resume_rx);
    let hook = move || {
        paused_tx.send(()).unwrap();
        resume_rx.lock().unwrap().recv_timeout(TIMEOUT).expect("a commit blocked on the checkpoint");
    };
    assert!(probe.checkpoint_hook.set(Box::new(hook)).is_ok());
    let snapshot = std::thread::scope(|scope| {
        let snapshot_thread = scope.spawn(|| store.snapshot(1).unwrap());
        for (index, meta) in [(2, "copied"), (3, "too late")] {
            paused_rx.recv_timeout(TIMEOUT).unwrap();
            applier.commit(index, meta.as_bytes()).unwrap();
            resume_tx.send(()).unwrap();
        }
        snapshot_thread.join().unwrap()
    });
    assert_eq!(store.last_applied().unwrap(), (3, Some(b"too late".to_vec())));
    assert_eq!((snapshot.manifest().index, snapshot.manifest().applied_meta.as_slice()), (2, &b"copied"[..]));

    let other = Store::open(MemDisk::new().attach()).unwrap();
    other.applier().install_snapshot(transfer(&snapshot, &other)).unwrap();
    assert_eq!(
        other.last_applied().unwrap(),
        (2, Some(b"copied".to_vec())),
        "the snapshot's rows do not match its index"
    );
}
