//! Tests of taking, reading, receiving and installing snapshots on both kinds of disk, and of a crash at each step.

mod power_cut;

use std::ops::Bound;
use std::sync::Arc;

use campanile_store::engine::{Batch, Disk, Engine, Family, MemDisk, Read};
use campanile_store::snapshot::{Generation, Manifest, ReceivedSnapshot, Snapshot, Snapshots};
use campanile_store::{StoreError, StoreResult};

const ROWS: Family = Family::new("rows");
const EMPTY: Family = Family::new("empty");
const FAMILIES: [Family; 2] = [ROWS, EMPTY];

fn open(disk: &Arc<dyn Disk>) -> (Snapshots, Arc<Generation>) {
    Snapshots::open(disk.clone(), &FAMILIES).expect("opens")
}

fn write(engine: &Arc<dyn Engine>, key: u32, value: &str) {
    let mut batch = Batch::default();
    batch.put(ROWS, key.to_be_bytes().to_vec(), value.into());
    engine.write(batch).expect("a write");
}

fn values(reader: &(impl Read + ?Sized)) -> Vec<String> {
    let rows = reader.scan(ROWS, Bound::Unbounded, Bound::Unbounded, false);
    rows.map(|row| String::from_utf8(row.expect("a row").1).expect("text")).collect()
}

fn take(snapshots: &Snapshots, engine: &Arc<dyn Engine>, index: u64) -> StoreResult<Arc<Snapshot>> {
    snapshots.take(&**engine, |_| Ok((index, format!("mark {index}").into_bytes())))
}

/// Transfers a snapshot in small chunks.
fn transfer(from: &Snapshot, to: &Snapshots) -> StoreResult<ReceivedSnapshot> {
    let mut receiving = to.receive(from.manifest().clone())?;
    for file in 0..from.manifest().files.len() {
        loop {
            let offset = receiving.received_bytes(file).expect("a file of the manifest");
            let chunk = from.read(file, offset, 1000)?;
            if chunk.is_empty() {
                break;
            }
            receiving.write(file, offset, &chunk)?;
        }
    }
    receiving.finish()
}

/// Takes a snapshot at index 100 with the values "a" and "b", on the sender's disk.
fn sample_snapshot(disk: &Arc<dyn Disk>) -> Arc<Snapshot> {
    let (snapshots, generation) = open(disk);
    write(generation.engine(), 1, "a");
    write(generation.engine(), 2, "b");
    take(&snapshots, generation.engine(), 100).expect("a snapshot")
}

fn in_memory(test: impl Fn(Arc<dyn Disk>, Arc<dyn Disk>)) {
    test(MemDisk::new().attach(), MemDisk::new().attach());
}

#[cfg(not(madsim))]
fn on_file_system(test: impl Fn(Arc<dyn Disk>, Arc<dyn Disk>)) {
    use campanile_store::engine::FsDisk;
    let directories = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let disk = |directory: &tempfile::TempDir| Arc::new(FsDisk::open(directory.path()).expect("a disk"));
    test(disk(&directories.0), disk(&directories.1));
}

macro_rules! on_both {
    ($($name:ident),* $(,)?) => {
        mod memory {
            $(#[test] fn $name() { super::in_memory(super::$name); })*
        }
        #[cfg(not(madsim))]
        mod rocks {
            $(#[test] fn $name() { super::on_file_system(super::$name); })*
        }
    };
}

on_both!(
    a_snapshot_does_not_survive_a_restart,
    only_the_latest_snapshot_and_those_in_use_are_kept,
    a_later_snapshot_is_not_replaced_by_an_earlier_one,
    an_unreadable_checkpoint_is_removed,
    a_released_snapshot_is_removed_after_its_last_reader,
    a_transferred_state_is_installed_and_can_be_sent_back,
    leftovers_are_removed_at_startup,
    chunks_that_do_not_match_the_manifest_are_rejected,
    corruption_in_transit_is_detected,
    invalid_manifests_are_rejected,
    a_lost_state_is_not_opened_as_an_empty_one,
);

fn a_snapshot_does_not_survive_a_restart(disk: Arc<dyn Disk>, _: Arc<dyn Disk>) {
    let (snapshots, generation) = open(&disk);
    assert!(snapshots.latest().is_none());
    write(generation.engine(), 1, "a");
    let taken = take(&snapshots, generation.engine(), 7).unwrap();
    assert_eq!((taken.manifest().index, taken.manifest().applied_meta.as_slice()), (7, &b"mark 7"[..]));
    assert!(taken.manifest().total_bytes() > 0);
    assert_eq!(snapshots.latest().unwrap().manifest(), taken.manifest());
    drop((taken, snapshots, generation));
    let (snapshots, generation) = open(&disk);
    assert!(snapshots.latest().is_none());
    assert_eq!(values(&**generation.engine()), ["a"]);
}

fn only_the_latest_snapshot_and_those_in_use_are_kept(disk: Arc<dyn Disk>, _: Arc<dyn Disk>) {
    let (snapshots, generation) = open(&disk);
    let count = || disk.list_dirs("snapshots").unwrap().len();
    write(generation.engine(), 1, "a");
    let first = take(&snapshots, generation.engine(), 1).unwrap();
    for index in 2..5 {
        write(generation.engine(), 1, "later");
        take(&snapshots, generation.engine(), index).unwrap();
    }
    assert_eq!(count(), 2);
    let all_read = first.manifest().files.iter().enumerate().all(|(number, file)| {
        let bytes = first.read(number, 0, usize::MAX).unwrap();
        bytes.len() as u64 == file.bytes && crc32fast::hash(&bytes) == file.crc32
    });
    assert!(all_read, "the first snapshot stays intact while it is held");
    drop(first);
    assert_eq!(count(), 1);
    assert_eq!(snapshots.latest().unwrap().manifest().index, 4);
}

fn a_later_snapshot_is_not_replaced_by_an_earlier_one(disk: Arc<dyn Disk>, _: Arc<dyn Disk>) {
    let (snapshots, generation) = open(&disk);
    let slow = snapshots.take(&**generation.engine(), |_| {
        take(&snapshots, generation.engine(), 2)?;
        Ok((1, Vec::new()))
    });
    drop(slow.unwrap());
    assert_eq!(snapshots.latest().unwrap().manifest().index, 2);
    assert_eq!(disk.list_dirs("snapshots").unwrap().len(), 1);
}

fn an_unreadable_checkpoint_is_removed(disk: Arc<dyn Disk>, _: Arc<dyn Disk>) {
    let (snapshots, generation) = open(&disk);
    write(generation.engine(), 1, "a");
    let failed = snapshots.take(&**generation.engine(), |copy| {
        assert_eq!(values(copy), ["a"]);
        assert_eq!(disk.list_dirs("snapshots")?.len(), 1);
        Err(StoreError::Corrupt("no position".into()))
    });
    assert!(failed.is_err() && snapshots.latest().is_none());
    assert!(disk.list_dirs("snapshots").unwrap().is_empty());
}

fn a_released_snapshot_is_removed_after_its_last_reader(disk: Arc<dyn Disk>, _: Arc<dyn Disk>) {
    let (snapshots, generation) = open(&disk);
    let count = || disk.list_dirs("snapshots").unwrap().len();
    let held = take(&snapshots, generation.engine(), 3).unwrap();
    snapshots.release_before(3);
    assert!(snapshots.latest().is_some(), "a snapshot at the given index is kept");
    snapshots.release_before(4);
    assert!(snapshots.latest().is_none());
    assert_eq!(count(), 1);
    drop(held);
    assert_eq!(count(), 0);
}

fn a_transferred_state_is_installed_and_can_be_sent_back(from: Arc<dyn Disk>, to: Arc<dyn Disk>) {
    let sent = sample_snapshot(&from);
    let (snapshots, old) = open(&to);
    write(old.engine(), 9, "old");
    let view = old.engine().snapshot();

    let new = snapshots.install(transfer(&sent, &snapshots).unwrap()).unwrap();
    assert_eq!(values(&**new.engine()), ["a", "b"]);
    assert_eq!(values(&*view), ["old"], "a reader of the old state can still read it");
    assert_eq!(to.list_dirs("state").unwrap(), ["1", "2"]);
    drop(view);
    drop(old);
    assert_eq!(to.list_dirs("state").unwrap(), ["2"]);

    write(new.engine(), 3, "c");
    new.engine().flush().unwrap();
    drop((snapshots, new));
    let (snapshots, generation) = open(&to);
    assert_eq!(values(&**generation.engine()), ["a", "b", "c"]);

    // Send the state back to the first disk.
    let returned = take(&snapshots, generation.engine(), 200).unwrap();
    let (origin, _generation) = open(&from);
    let installed = origin.install(transfer(&returned, &origin).unwrap()).unwrap();
    assert_eq!(values(&**installed.engine()), ["a", "b", "c"]);
    assert_eq!(values(&**generation.engine()), ["a", "b", "c"]);
}

fn leftovers_are_removed_at_startup(disk: Arc<dyn Disk>, _: Arc<dyn Disk>) {
    let (snapshots, generation) = open(&disk);
    write(generation.engine(), 1, "a");
    generation.engine().flush().unwrap();
    drop((snapshots, generation));
    disk.append("snapshots/9/half", b"taken").unwrap();
    disk.append("snapshots/0000000008/files/half", b"as builds before 2026-11-23 kept them").unwrap();
    disk.append("state/7/half", b"received").unwrap();
    let (snapshots, generation) = open(&disk);
    assert!(disk.list_dirs("snapshots").unwrap().is_empty());
    assert_eq!(disk.list_dirs("state").unwrap(), ["1"]);
    assert!(snapshots.latest().is_none());
    assert_eq!(values(&**generation.engine()), ["a"]);
}

fn is_rejected<T>(result: StoreResult<T>) -> bool {
    matches!(result, Err(StoreError::SnapshotRejected(_)))
}

fn chunks_that_do_not_match_the_manifest_are_rejected(from: Arc<dyn Disk>, to: Arc<dyn Disk>) {
    let sent = sample_snapshot(&from);
    let (snapshots, _generation) = open(&to);
    let count = sent.manifest().files.len();
    let large = (0..count).find(|file| sent.manifest().files[*file].bytes >= 8).expect("a file");
    let bytes = sent.read(large, 0, usize::MAX).unwrap();
    assert!(is_rejected(sent.read(count, 0, 1)));
    assert_eq!(sent.read(large, bytes.len() as u64, 1).unwrap(), b"");

    let mut receiving = snapshots.receive(sent.manifest().clone()).unwrap();
    assert!(is_rejected(receiving.write(count, 0, b"x")), "no such file");
    assert!(is_rejected(receiving.write(large, 1, &bytes[1..])), "a gap");
    receiving.write(large, 0, &bytes[..4]).unwrap();
    assert!(is_rejected(receiving.write(large, 0, &bytes[..4])), "a repeated chunk");
    assert!(is_rejected(receiving.write(large, 4, &bytes)), "too many bytes");
    receiving.write(large, 4, &bytes[4..]).unwrap();
    assert!(is_rejected(receiving.write(large, bytes.len() as u64, b"x")), "one byte too many");
    drop(receiving);
    assert!(is_rejected(snapshots.receive(sent.manifest().clone()).unwrap().finish()), "nothing was received");
    assert_eq!(to.list_dirs("state").unwrap(), ["1"], "partial transfers are removed");
}

fn corruption_in_transit_is_detected(from: Arc<dyn Disk>, to: Arc<dyn Disk>) {
    let sent = sample_snapshot(&from);
    let (snapshots, _generation) = open(&to);
    let mut receiving = snapshots.receive(sent.manifest().clone()).unwrap();
    for (number, file) in sent.manifest().files.iter().enumerate() {
        let mut bytes = sent.read(number, 0, usize::MAX).unwrap();
        assert_eq!(bytes.len() as u64, file.bytes);
        if number + 1 == sent.manifest().files.len() {
            let last = bytes.last_mut().expect("the last file is not empty");
            *last ^= 1;
        }
        receiving.write(number, 0, &bytes).unwrap();
    }
    assert!(is_rejected(receiving.finish()));
}

fn invalid_manifests_are_rejected(from: Arc<dyn Disk>, to: Arc<dyn Disk>) {
    let good = sample_snapshot(&from).manifest().clone();
    let (snapshots, _generation) = open(&to);
    let with = |change: &dyn Fn(&mut Manifest)| {
        let mut manifest = good.clone();
        change(&mut manifest);
        snapshots.receive(manifest)
    };
    for name in ["", "..", "../x", "/etc/passwd", "sub/file", "a\0b", "a b"] {
        assert!(is_rejected(with(&|manifest| manifest.files[0].name = name.into())), "{name:?}");
    }
    assert!(is_rejected(with(&|manifest| manifest.files.push(manifest.files[0].clone()))));
    assert!(is_rejected(with(&|manifest| manifest.files.iter_mut().for_each(|file| file.bytes = u64::MAX))));
    assert!(with(&|_| ()).is_ok());
}

fn a_lost_state_is_not_opened_as_an_empty_one(from: Arc<dyn Disk>, to: Arc<dyn Disk>) {
    let sent = sample_snapshot(&from);
    let (snapshots, old) = open(&to);
    drop((snapshots.install(transfer(&sent, &snapshots).unwrap()).unwrap(), old, snapshots));
    to.remove_dir("state/2").unwrap();
    assert!(matches!(Snapshots::open(to.clone(), &FAMILIES), Err(StoreError::Corrupt(_))));
    to.write_file("state/CURRENT", b"two").unwrap();
    assert!(matches!(Snapshots::open(to, &FAMILIES), Err(StoreError::Corrupt(_))));
}
