//! Tests of reads, writes, snapshots and checkpoints of an open database.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicBool, Ordering};

use futures::executor::block_on;

use campanile_store::engine::{Batch, Family, Purpose, Read};

use crate::{A, B, Fixture, get, on_both, open, put, rows, text};

on_both!(
    a_row_is_read_back_and_deleted,
    many_rows_are_read_in_any_order,
    neighbouring_rows_are_read_like_any_others,
    scans_respect_their_bounds,
    a_scan_sees_no_later_write,
    a_batch_is_applied_in_order_and_across_families,
    a_batch_with_an_unknown_family_changes_nothing,
    a_range_deletion_excludes_its_end,
    a_snapshot_ignores_later_writes,
    a_snapshot_outlives_its_engine,
    a_database_cannot_be_opened_twice,
    a_checkpoint_is_an_independent_database,
    a_checkpoint_holds_unsynced_writes,
    a_checkpoint_taken_during_writes_is_consistent,
    a_checkpoint_rejects_an_existing_or_invalid_directory,
    synced_writes_survive_reopening,
    families_can_be_added_but_not_omitted,
    a_lazy_family_exists_only_after_its_first_write,
    statistics_have_unique_names_and_reflect_writes,
);

fn a_row_is_read_back_and_deleted(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    assert_eq!(get(&*engine, A, "k"), None);
    engine.write(put(A, "k", "one")).unwrap();
    assert_eq!(get(&*engine, A, "k").as_deref(), Some("one"));
    assert_eq!(get(&*engine, B, "k"), None, "families are independent");
    engine.write(put(A, "k", "")).unwrap();
    assert_eq!(get(&*engine, A, "k").as_deref(), Some(""), "an empty value is a value");
    let mut batch = Batch::default();
    batch.delete(A, "k".into());
    batch.delete(A, "never there".into());
    engine.write(batch).unwrap();
    assert_eq!(get(&*engine, A, "k"), None);
    let unknown = engine.get(Family::new("unknown"), b"k").unwrap_err();
    assert_eq!(unknown.kind(), ErrorKind::InvalidInput);
    assert!(engine.get_many(Family::new("unknown"), &[b"k"]).is_err());
    assert!(engine.get_many(A, &[]).unwrap().is_empty());
    assert!(engine.scan(Family::new("unknown"), Unbounded, Unbounded, false).next().unwrap().is_err());
}

/// A missed row would be a dropped fire, so read from several files and blocks as well as from the memtable.
fn many_rows_are_read_in_any_order(fixture: Fixture) {
    const ROWS: usize = 3000;
    let engine = open(&fixture.disk, "db", Purpose::State);
    let key = |number: usize| format!("{number:08}").into_bytes();
    for files in 0..4 {
        let mut batch = Batch::default();
        for number in (files..ROWS).step_by(4) {
            batch.put(A, key(number), number.to_string().into_bytes());
        }
        engine.write(batch).unwrap();
        if files < 3 {
            engine.flush().unwrap();
        }
    }
    let rising: Vec<usize> = (0..ROWS + 100).collect();
    let falling = rising.iter().rev().copied().collect();
    let scattered = rising.iter().map(|number| number * 1009 % rising.len()).collect();
    for order in [rising.clone(), falling, scattered] {
        let keys: Vec<Vec<u8>> = order.iter().map(|number| key(*number)).collect();
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let expected: Vec<Option<Vec<u8>>> =
            order.iter().map(|number| (*number < ROWS).then(|| number.to_string().into_bytes())).collect();
        assert!(engine.get_many(A, &keys).unwrap() == expected);
        assert!(engine.snapshot().get_many(A, &keys).unwrap() == expected);
    }
}

/// RocksDB reads keys whose ids are close together with an iterator.
fn neighbouring_rows_are_read_like_any_others(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    let key = |id: u64, version: u8| [&id.to_be_bytes()[..], &[version]].concat();
    let mut rows = Batch::default();
    let mut deletions = Batch::default();
    for id in (0..600).filter(|id| id % 7 != 0) {
        (0..3).for_each(|version| rows.put(A, key(id, version), vec![id as u8, version]));
        if id % 5 == 0 {
            deletions.delete(A, key(id, 1));
        }
    }
    deletions.delete_range(A, key(200, 0), key(230, 0));
    engine.write(rows).unwrap();
    engine.flush().unwrap();
    let before = engine.snapshot();
    engine.write(deletions).unwrap();
    let ids = (0..100).chain((180..400).step_by(3)).chain([3, 3, 900]).chain(550..650);
    let keys: Vec<Vec<u8>> = ids.map(|id| key(id, 1)).collect();
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    for read in [&*before, &*engine.snapshot()] {
        let singly: Vec<_> = keys.iter().map(|key| read.get(A, key).unwrap()).collect();
        assert_eq!(read.get_many(A, &keys).unwrap(), singly);
    }
}

fn scans_respect_their_bounds(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    for key in ["a", "b", "b\0", "c", "d"] {
        engine.write(put(A, key, "v")).unwrap();
    }
    engine.write(put(B, "bb", "other family")).unwrap();
    let keys = |lower: Bound<&str>, upper: Bound<&str>| -> Vec<String> {
        let lower = lower.map(str::as_bytes);
        let upper = upper.map(str::as_bytes);
        let scan = |reader: &dyn Read, reverse| -> Vec<String> {
            let rows = reader.scan(A, lower, upper, reverse);
            rows.map(|row| String::from_utf8(row.unwrap().0).unwrap()).collect()
        };
        let forward = scan(&*engine, false);
        let mut backward = scan(&*engine, true);
        backward.reverse();
        assert_eq!(forward, backward);
        assert_eq!(forward, scan(&*engine.snapshot(), false));
        forward
    };
    assert_eq!(keys(Unbounded, Unbounded), ["a", "b", "b\0", "c", "d"]);
    assert_eq!(keys(Included("b"), Included("c")), ["b", "b\0", "c"]);
    assert_eq!(keys(Excluded("b"), Included("c")), ["b\0", "c"]);
    assert_eq!(keys(Included("b"), Excluded("c")), ["b", "b\0"]);
    assert_eq!(keys(Excluded("b"), Excluded("c")), ["b\0"]);
    assert_eq!(keys(Included("bb"), Unbounded), ["c", "d"]);
    assert_eq!(keys(Unbounded, Excluded("a")), [""; 0]);
    assert_eq!(keys(Included("b"), Included("b")), ["b"]);
    assert_eq!(keys(Included("b"), Excluded("b")), [""; 0]);
    assert_eq!(keys(Excluded("b"), Included("b")), [""; 0]);
    assert_eq!(keys(Excluded("b"), Excluded("b")), [""; 0]);
    assert_eq!(keys(Included("c"), Included("a")), [""; 0], "inverted bounds select nothing");
    assert_eq!(keys(Excluded("d"), Unbounded), [""; 0]);
}

fn a_scan_sees_no_later_write(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    for key in ["a", "b", "c"] {
        engine.write(put(A, key, "old")).unwrap();
    }
    let mut scan = engine.scan(A, Unbounded, Unbounded, false);
    assert_eq!(text(scan.next().unwrap().unwrap()), "a=old");
    engine.write(put(A, "b", "new")).unwrap();
    engine.write(put(A, "bb", "new")).unwrap();
    assert_eq!(scan.map(|row| text(row.unwrap())).collect::<Vec<_>>(), ["b=old", "c=old"]);
}

fn a_batch_is_applied_in_order_and_across_families(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    let mut batch = Batch::default();
    batch.put(A, "k".into(), "one".into());
    batch.delete(A, "k".into());
    batch.put(A, "k".into(), "two".into());
    batch.put(B, "k".into(), "three".into());
    batch.put(B, "l".into(), "gone".into());
    batch.delete_range(B, "l".into(), "m".into());
    engine.write(batch).unwrap();
    assert_eq!(rows(&*engine, A), ["k=two"]);
    assert_eq!(rows(&*engine, B), ["k=three"]);
}

fn a_batch_with_an_unknown_family_changes_nothing(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    let mut batch = put(A, "k", "v");
    batch.put(Family::new("unknown"), "k".into(), "v".into());
    assert_eq!(engine.write(batch).unwrap_err().kind(), ErrorKind::InvalidInput);
    assert_eq!(rows(&*engine, A), [""; 0]);
}

fn a_range_deletion_excludes_its_end(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::Log);
    for key in ["a", "b", "c", "d"] {
        engine.write(put(A, key, "v")).unwrap();
    }
    let delete = |start: &str, end: &str| {
        let mut batch = Batch::default();
        batch.delete_range(A, start.into(), end.into());
        engine.write(batch).unwrap();
    };
    delete("b", "d");
    assert_eq!(rows(&*engine, A), ["a=v", "d=v"]);
    delete("a", "a");
    delete("d", "a");
    assert_eq!(rows(&*engine, A), ["a=v", "d=v"], "empty and inverted ranges delete nothing");
    engine.flush().unwrap();
    delete("", "d");
    engine.write(put(A, "c", "again")).unwrap();
    assert_eq!(rows(&*engine, A), ["c=again", "d=v"]);
}

fn a_snapshot_ignores_later_writes(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    engine.write(put(A, "k", "old")).unwrap();
    let snapshot = engine.snapshot();
    engine.write(put(A, "k", "new")).unwrap();
    engine.write(put(B, "k", "new")).unwrap();
    engine.flush().unwrap();
    let mut batch = Batch::default();
    batch.delete_range(A, "a".into(), "z".into());
    engine.write(batch).unwrap();
    assert_eq!(get(&*snapshot, A, "k").as_deref(), Some("old"));
    assert_eq!(rows(&*snapshot, A), ["k=old"]);
    assert_eq!(rows(&*snapshot, B), [""; 0]);
    assert_eq!(rows(&*engine, A), [""; 0]);
}

fn a_snapshot_outlives_its_engine(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    engine.write(put(A, "k", "v")).unwrap();
    let snapshot = engine.snapshot();
    drop(engine);
    assert_eq!(rows(&*snapshot, A), ["k=v"]);
    assert!(fixture.disk.open("db", Purpose::State, &crate::FAMILIES).is_err(), "the snapshot keeps it open");
    drop(snapshot);
    open(&fixture.disk, "db", Purpose::State);
}

fn a_database_cannot_be_opened_twice(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    assert!(fixture.disk.open("db", Purpose::State, &crate::FAMILIES).is_err());
    drop(engine);
    open(&fixture.disk, "db", Purpose::State);
}

fn a_checkpoint_is_an_independent_database(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    engine.write(put(A, "k", "then")).unwrap();
    engine.flush().unwrap();
    engine.checkpoint("copies/1").unwrap();
    let files = fixture.disk.list("copies/1").unwrap();
    assert!(
        !files.iter().any(|(name, _)| name.starts_with("LO")),
        "opening the checkpoint left a log or lock file: {files:?}"
    );
    engine.write(put(A, "k", "now")).unwrap();

    let copy = open(&fixture.disk, "copies/1", Purpose::State);
    assert_eq!(rows(&*copy, A), ["k=then"]);
    copy.write(put(A, "k", "otherwise")).unwrap();
    copy.flush().unwrap();
    assert_eq!(rows(&*engine, A), ["k=now"]);
    drop(engine);
    fixture.disk.remove_dir("db").unwrap();
    assert_eq!(rows(&*copy, A), ["k=otherwise"]);
    assert_eq!(fixture.disk.list_dirs("copies").unwrap(), ["1"]);
}

fn a_checkpoint_holds_unsynced_writes(fixture: Fixture) {
    for (name, purpose) in [("log", Purpose::Log), ("state", Purpose::State)] {
        let engine = open(&fixture.disk, name, purpose);
        engine.write(put(A, "k", "v")).unwrap();
        engine.write(put(B, "k", "w")).unwrap();
        let copy = format!("{name}-copy");
        engine.checkpoint(&copy).unwrap();
        let copy = open(&fixture.disk, &copy, purpose);
        assert_eq!((rows(&*copy, A), rows(&*copy, B)), (vec!["k=v".to_owned()], vec!["k=w".to_owned()]));
    }
}

/// Snapshots rely on this: the applied position is written together with the rows, and is read from the checkpoint.
fn a_checkpoint_taken_during_writes_is_consistent(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    let write = |number: u64| {
        let mut batch = put(A, "k", &number.to_string());
        batch.put(B, "k".into(), number.to_string().into());
        engine.write(batch).unwrap();
    };
    let number = |reader: &dyn Read, family| get(reader, family, "k").expect("a row").parse::<u64>().expect("a number");
    write(0);
    let stop = AtomicBool::new(false);
    let copies = std::thread::scope(|scope| {
        scope.spawn(|| (1..).take_while(|_| !stop.load(Ordering::Relaxed)).for_each(write));
        // Do not panic here, or the writer thread would never stop.
        let copy = |name: &'static str| (name, engine.get(A, b"k"), engine.checkpoint(name));
        let copies = ["copies/1", "copies/2", "copies/3", "copies/4"].map(copy);
        stop.store(true, Ordering::Relaxed);
        copies
    });
    for (name, before, copy) in copies {
        let before: u64 = String::from_utf8(before.unwrap().expect("a row")).unwrap().parse().unwrap();
        let copy = copy.unwrap();
        let copied = number(&*copy, A);
        assert_eq!(number(&*copy, B), copied);
        assert!(copied >= before, "the checkpoint has {copied}, but {before} was written before it was taken");
        drop(copy);
        let opened = open(&fixture.disk, name, Purpose::State);
        assert_eq!((number(&*opened, A), number(&*opened, B)), (copied, copied));
    }
}

fn a_checkpoint_rejects_an_existing_or_invalid_directory(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    engine.write(put(A, "k", "v")).unwrap();
    engine.checkpoint("copy").unwrap();
    assert!(engine.checkpoint("copy").is_err());
    assert!(engine.checkpoint("../copy").is_err());
}

fn synced_writes_survive_reopening(fixture: Fixture) {
    for (name, purpose) in [("log", Purpose::Log), ("state", Purpose::State)] {
        let engine = open(&fixture.disk, name, purpose);
        block_on(engine.write_synced(put(A, "k", "v"))).unwrap();
        drop(engine);
        let engine = open(&fixture.disk, name, purpose);
        assert_eq!(rows(&*engine, A), ["k=v"]);
    }
}

fn families_can_be_added_but_not_omitted(fixture: Fixture) {
    drop(open(&fixture.disk, "db", Purpose::State));
    assert!(fixture.disk.open("db", Purpose::State, &[A]).is_err(), "omitting a family must fail");
    let more = fixture.disk.open("db", Purpose::State, &[A, B, Family::new("c")]).unwrap();
    more.write(put(Family::new("c"), "k", "v")).unwrap();
    assert_eq!(rows(&*more, Family::new("c")), ["k=v"]);
}

fn a_lazy_family_exists_only_after_its_first_write(fixture: Fixture) {
    const LAZY: Family = Family::lazy("lazy");
    let open_new = |name| fixture.disk.open(name, Purpose::State, &[A, B, LAZY]).unwrap();
    let engine = open_new("db");
    assert_eq!((engine.get(LAZY, b"k").unwrap(), rows(&*engine, LAZY).len()), (None, 0));
    engine.flush().unwrap();
    drop(engine);
    drop(open(&fixture.disk, "db", Purpose::State));

    let engine = open_new("db");
    let before = engine.snapshot();
    engine.write(put(LAZY, "k", "v")).unwrap();
    assert_eq!(before.get_many(LAZY, &[b"k"]).unwrap(), [None]);
    assert_eq!(rows(&*engine.checkpoint("copy").unwrap(), LAZY), ["k=v"]);
    drop((before, engine));
    for name in ["db", "copy"] {
        assert_eq!(rows(&*open_new(name), LAZY), ["k=v"], "{name}");
    }
    assert!(fixture.disk.open("db", Purpose::State, &[A, B]).is_err(), "an earlier build cannot open it now");
}

fn statistics_have_unique_names_and_reflect_writes(fixture: Fixture) {
    let engine = open(&fixture.disk, "db", Purpose::State);
    let empty = engine.statistics();
    engine.write(put(A, "k", &"v".repeat(1 << 20))).unwrap();
    let full = engine.statistics();
    assert_ne!(empty, full);
    let names: BTreeSet<_> = full.iter().map(|statistic| statistic.name).collect();
    assert_eq!(names.len(), full.len(), "{full:?}");
    assert!(names.iter().all(|name| name.chars().all(|c| c.is_ascii_lowercase() || c == '_')), "{names:?}");
}
