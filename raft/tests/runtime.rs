//! Runs openraft's conformance suite for runtimes. A separate test program, because it measures time and must run
//! alone.

#[test]
fn the_runtime_conforms() {
    openraft_rt::testing::Suite::<campanile_raft::runtime::Runtime>::test_all();
}
