//! Runs `campanile demo`, the README's first command. It starts three nodes and kills the leader, and its exit status
//! tells whether every occurrence fired exactly once.

use std::process::Command;

#[test]
fn the_demo_kills_the_leader_and_loses_nothing() {
    let demo = Command::new(env!("CARGO_BIN_EXE_campanile")).args(["demo", "--for", "12s"]).current_dir("..").output();
    let demo = demo.unwrap();
    let out = String::from_utf8_lossy(&demo.stdout);
    let err = String::from_utf8_lossy(&demo.stderr);
    assert!(demo.status.success(), "{}\n{out}\n{err}", demo.status);
    assert!(out.contains("killed; next on-time fire"), "{out}");
    assert!(out.contains("every occurrence fired exactly once"), "{out}");
}
