//! Replays logs that releases applied, and compares the state after every entry. Replicas of different builds must
//! write the same bytes, so a failure means that a change to `apply` is not gated on the unreleased level.
//!
//! Each line of `tests/formats/released/log-LEVEL.txt` has a script's number, an entry's index, its bytes and the
//! digest after it. At a release, `RECORD_RELEASE=1` writes the file of the newest level.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use campanile_model::{Entry, Level, codec};

use super::chain_scripts::script_chain;
use super::golden::all_scripts;
use super::jobs::script_deletion;
use crate::apply::testing::Machine;

const DIRECTORY: &str = "../tests/formats/released";
/// How many random retry chains a recording has.
const CHAINS: u64 = 24;

/// Applies an entry, and returns the digest of the state.
fn apply(machine: &mut Machine, index: u64, entry: &Entry) -> String {
    machine.applier.apply(index, entry).unwrap();
    machine.applier.commit(index, b"mark").unwrap();
    machine.view().digest().unwrap().to_string()
}

fn record() -> String {
    let mut text = String::new();
    let scripts = all_scripts().into_iter().chain([script_deletion()]).chain((0..CHAINS).map(script_chain));
    for (script, recorded) in scripts.enumerate() {
        let mut machine = Machine::blank();
        for (index, entry) in &recorded.log {
            let digest = apply(&mut machine, *index, entry);
            writeln!(text, "{script} {index} {} {digest}", hex::encode(codec::encode(entry, Level::NEWEST))).unwrap();
        }
    }
    text
}

#[test]
fn entries_of_released_levels_write_the_same_bytes() {
    let path = |level: u16| Path::new(DIRECTORY).join(format!("log-{level}.txt"));
    if std::env::var_os("RECORD_RELEASE").is_some() {
        std::fs::write(path(Level::NEWEST.0), record()).unwrap();
    }
    for level in Level::V16.0..Level::NEWEST.0 {
        let text = std::fs::read_to_string(path(level)).unwrap();
        let mut machines = BTreeMap::new();
        for line in text.lines() {
            let [script, index, entry, digest] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            let entry: Entry = codec::decode(&hex::decode(entry).unwrap()).unwrap();
            let machine = machines.entry(script).or_insert_with(Machine::blank);
            assert_eq!(apply(machine, index.parse().unwrap(), &entry), digest, "level {level}: {entry:?}");
        }
        assert!(machines.len() >= 6, "the log of level {level} lacks scripts");
    }
}
