//! The checkers that are expected to catch each planted bug.
//!
//! Other checkers may fail too, but that does not count: the bug has still escaped the checker that was written for it.

/// Each planted bug, with the checkers of which at least one must fail.
const EXPECTED: &[(&str, &[&str])] = &[
    ("skip_compare_and_set", &["decided_once", "replica_determinism", "finality", "no_lost_fire", "ledger_balance"]),
    ("early_fire", &["never_early"]),
    ("paused_fires", &["finality"]),
    ("stale_token_accepted", &["delivery_complete", "attempt_exclusive"]),
    ("forget_the_fence", &["no_deposed_fire"]),
    ("reuse_run_id", &["unique_fire"]),
    ("shard_owner_without_epoch", &["fence_monotonic"]),
    ("idempotency_forgotten", &["dedup"]),
    ("ack_before_fsync", &["durability", "log_matching"]),
    (
        "vote_always_granted",
        &["election_safety", "leader_completeness", "log_matching", "monotonic", "replica_determinism"],
    ),
    ("entry_skipped", &["replica_determinism"]),
    ("read_without_quorum", &["linearizable"]),
    ("delivers_without_lease", &["no_stale_send"]),
    ("clock_not_compared", &["never_early"]),
    ("gap_not_told", &["delivery_complete", "no_stale_send"]),
    ("proposal_taken_twice", &["dedup", "linearizable"]),
    ("unknown_is_retried", &["linearizable", "dedup", "no_lost_fire", "ledger_balance"]),
    ("effect_dropped", &["bounded_lateness", "no_lost_fire"]),
    ("sent_twice", &["unique_fire"]),
    ("dst_twice", &["ledger_balance", "chronos"]),
    ("lease_shared_by_components", &["no_stale_send"]),
    ("sent_after_end", &["nothing_after_the_end"]),
    ("trims_what_comes", &["delivery_complete"]),
    ("list_is_stale", &["linearizable"]),
    ("change_left_half_made", &["operators"]),
    ("fenced_under_lease", &["fence_after_lease"]),
    ("change_overtakes", &["postconditions", "no_lost_fire", "ledger_balance"]),
    ("parts_unwatched", &["no_crash"]),
    ("level_raised_alone", &["no_crash"]),
    ("breaker_ignored", &["postconditions"]),
    ("output_survives_erasure", &["postconditions"]),
    ("stale_worker_heard", &["work_done"]),
    ("commands_outlive", &["exclusive_programs"]),
    ("jump_ends_leases", &["exclusive_programs"]),
    ("secret_bare", &["access_kept"]),
    ("principal_unchecked", &["access_kept"]),
    ("snapshot_without_keys", &["snapshot_equivalence"]),
    ("logs_not_compared", &["leader_completeness"]),
    ("vote_forgotten", &["monotonic"]),
    ("leads_too_long", &["leader_lease"]),
    ("found_state_not_synced", &["durability", "liveness"]),
    ("decision_repeated", &["catch_up"]),
    ("decision_outlives_reign", &["catch_up"]),
    ("lost_node_given_shards", &["delivery_complete"]),
    ("lease_before_fence", &["fence_after_lease", "no_stale_send"]),
];

/// Returns whether `failed` includes a checker expected for `bug`. For a bug that only another build knows, any failure
/// counts.
pub fn catches(bug: &str, failed: &[String]) -> bool {
    match EXPECTED.iter().find(|(name, _)| *name == bug) {
        Some((_, expected)) => failed.iter().any(|name| expected.contains(&name.as_str())),
        None => !failed.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::checks::{ALL, MINIMUM_WORK, ORACLES};

    /// Results without a verdict, for bugs that show only as a crash or a hang.
    const ABNORMAL_EXITS: &[&str] = &["crash", "endless"];

    fn checkers() -> BTreeSet<&'static str> {
        let names = ALL.iter().map(|(name, _)| *name).chain(ORACLES.iter().map(|(name, _)| *name));
        names.chain([MINIMUM_WORK]).collect()
    }

    #[test]
    fn every_planted_bug_has_an_existing_checker() {
        let bugs: BTreeSet<&str> = EXPECTED.iter().map(|(bug, _)| *bug).collect();
        assert_eq!(bugs.len(), EXPECTED.len(), "a bug is listed twice");
        // The bug list compiles only in the simulated build, whose tests are not run, so read the names from its
        // source.
        let list = include_str!("../../../../crates/seam/src/sim/bugs.rs");
        let planted: BTreeSet<&str> = list.lines().filter_map(|line| line.split('"').nth(1)).collect();
        assert_eq!(bugs, planted);
        let checkers = checkers();
        for (bug, expected) in EXPECTED {
            assert!(!expected.is_empty(), "{bug}");
            for name in *expected {
                assert!(checkers.contains(name) || ABNORMAL_EXITS.contains(name), "{bug}: there is no checker {name}");
            }
        }
    }

    #[test]
    fn only_expected_checkers_count_as_a_catch() {
        let failed = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert!(catches("early_fire", &failed(&["chronos", "never_early"])));
        assert!(!catches("early_fire", &failed(&["chronos"])) && !catches("early_fire", &[]));
        assert!(catches("of another build", &failed(&["chronos"])) && !catches("of another build", &[]));
    }
}
