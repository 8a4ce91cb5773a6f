//! Cuts the power before each disk operation in turn. After every cut, the next start must find a complete state.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use campanile_store::engine::{Disk, Engine, Family, MemDisk, Purpose, Space};

use crate::{open, sample_snapshot, take, transfer, values, write};

/// A disk that loses power after `remaining` more operations.
struct CountdownDisk {
    hardware: MemDisk,
    disk: Arc<dyn Disk>,
    remaining: AtomicUsize,
}

impl CountdownDisk {
    fn disk(&self) -> &dyn Disk {
        let exhausted = self
            .remaining
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |remaining| remaining.checked_sub(1))
            .is_err();
        if exhausted {
            self.hardware.power_off();
        }
        &*self.disk
    }
}

impl Disk for CountdownDisk {
    fn open(&self, name: &str, purpose: Purpose, families: &[Family]) -> io::Result<Arc<dyn Engine>> {
        self.disk().open(name, purpose, families)
    }
    fn read_file(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.disk().read_file(name)
    }
    fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.disk().write_file(name, content)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        self.disk().list(dir)
    }
    fn list_dirs(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk().list_dirs(dir)
    }
    fn read_at(&self, name: &str, offset: u64, max: usize) -> io::Result<Vec<u8>> {
        self.disk().read_at(name, offset, max)
    }
    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.disk().append(name, bytes)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.disk().sync_dir(dir)
    }
    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        self.disk().remove_dir(dir)
    }
    fn space(&self) -> io::Result<Space> {
        self.disk().space()
    }
}

/// Runs `work` on a disk with an old state, cutting the power after 0, 1, 2, ... operations until `work` succeeds.
/// After each cut, calls `check` with whether `work` succeeded and with the recovered values. Returns the number of
/// operations that `work` needed.
fn cut_power_at_each_step(work: impl Fn(&Arc<dyn Disk>) -> bool, check: impl Fn(bool, Vec<String>)) -> usize {
    for operations in 0.. {
        let hardware = MemDisk::new();
        {
            let (_snapshots, generation) = open(&hardware.attach());
            write(generation.engine(), 1, "old");
            generation.engine().flush().unwrap();
        }
        let disk = hardware.attach();
        let countdown = CountdownDisk { hardware: hardware.clone(), disk, remaining: AtomicUsize::new(operations) };
        let succeeded = work(&(Arc::new(countdown) as Arc<dyn Disk>));
        hardware.power_off();

        let disk = hardware.attach();
        let (snapshots, generation) = open(&disk);
        check(succeeded, values(&**generation.engine()));
        // The interrupted attempt leaves no directories behind.
        assert_eq!(disk.list_dirs("state").unwrap().len(), 1);
        assert!(disk.list_dirs("snapshots").unwrap().is_empty());
        // A new install succeeds.
        let sent = sample_snapshot(&MemDisk::new().attach());
        let again = snapshots.install(transfer(&sent, &snapshots).unwrap()).unwrap();
        assert_eq!(values(&**again.engine()), ["a", "b"]);
        if succeeded {
            return operations;
        }
    }
    unreachable!("the work succeeds once it is allowed enough operations")
}

#[test]
fn an_install_leaves_the_old_state_or_the_new_one() {
    let sent = sample_snapshot(&MemDisk::new().attach());
    let install = |disk: &Arc<dyn Disk>| {
        let Ok((snapshots, _old)) = campanile_store::snapshot::Snapshots::open(disk.clone(), &crate::FAMILIES) else {
            return false;
        };
        transfer(&sent, &snapshots).and_then(|received| snapshots.install(received)).is_ok()
    };
    let operations = cut_power_at_each_step(install, |succeeded, values| {
        let is_new = values == ["a", "b"];
        assert!(is_new || values == ["old"], "{values:?}");
        assert!(is_new || !succeeded);
    });
    assert!(operations > 10, "the power was cut {operations} times");
}

#[test]
fn an_interrupted_snapshot_leaves_the_state_unchanged() {
    let take_one = |disk: &Arc<dyn Disk>| {
        let Ok((snapshots, generation)) = campanile_store::snapshot::Snapshots::open(disk.clone(), &crate::FAMILIES)
        else {
            return false;
        };
        take(&snapshots, generation.engine(), 6).is_ok()
    };
    cut_power_at_each_step(take_one, |_, values| assert_eq!(values, ["old"]));
}
