//! Bugs for which too much has to meet before a seed of the default scenario shows them: each has a scenario of its own
//! that brings it about. They were ours once, most of them, and are to be found again in seconds whatever the default
//! scenario draws; so what they need is written out, not left to seeds. Without the bug each of them holds.

/// A bug and what shows it.
pub struct Returned {
    pub bug: &'static str,
    /// The scenario's text.
    pub text: &'static str,
    /// Seeds of it, from 1 on, one of which must show the bug.
    pub seeds: u64,
}

macro_rules! returned {
    ($($bug:literal: $seeds:literal,)*) => {
        &[$(Returned {
            bug: $bug,
            text: include_str!(concat!("../scenarios/returned/", $bug, ".toml")),
            seeds: $seeds,
        },)*]
    };
}

/// Each under the name of its bug, which is the name of its file.
pub const ALL: &[Returned] = returned! {
    "age_ignored": 10,
    "age_tripled": 10,
    "audit_line_missing": 10,
    "audit_unfair": 10,
    "batcher_unwatched": 10,
    "beat_forgotten": 10,
    "beats_unwatched": 10,
    "begun_forgotten": 10,
    "call_lost": 10,
    "callback_given_up": 10,
    "caller_pace_ignored": 10,
    "cancel_overlooked": 20,
    "cancelled_is_refused": 10,
    "catch_up_unbounded": 10,
    "change_left_half_made": 10,
    "claim_forgotten": 10,
    "claim_without_end": 20,
    "claimed_is_begun": 20,
    "clock_not_compared": 10,
    "commands_outlive": 10,
    "conductor_unwatched": 10,
    "dead_peer_without_pause": 10,
    "deadline_stretched": 10,
    "decided_again": 10,
    "decided_by_doubted_clock": 10,
    "decision_outlives_reign": 10,
    "decision_repeated": 10,
    "decision_waits_for_ever": 10,
    "dedup_untold": 10,
    "delay_begins_anew": 10,
    "deletion_takes_the_next": 20,
    "dispatcher_unwatched": 10,
    "drain_ignores_failure": 10,
    "drain_not_told": 10,
    "early_comparison_counts": 10,
    "eased_unheard": 10,
    "ends_untold": 3,
    "events_skipped": 10,
    "fairness_forgotten": 10,
    "fire_behind_removals": 10,
    "flushes_unwatched": 10,
    "followed_twice": 10,
    "forget_the_fence": 10,
    "found_state_not_synced": 10,
    "gap_not_told": 10,
    "grace_forgotten": 10,
    "groups_ignored": 10,
    "head_must_end": 10,
    "host_age_ignored": 10,
    "jump_ends_leases": 10,
    "last_claim_only": 20,
    "late_beat_counts": 10,
    "late_checkpoint_taken": 10,
    "late_still_waits": 10,
    "leader_before_lost_again": 10,
    "leader_restored": 10,
    "leadership_unwatched": 10,
    "leads_into_its_end": 10,
    "lease_before_fence": 10,
    "lease_ends_early": 10,
    "leases_forgotten": 10,
    "letter_goes": 10,
    "letter_lost": 10,
    "log_writer_unwatched": 10,
    "logs_not_compared": 10,
    "lost_node_given_shards": 10,
    "missed_loss_ignored": 10,
    "namespace_overlooked": 10,
    "new_clock_trusted": 10,
    "new_token_unheard": 10,
    "nobodys_counts": 10,
    "old_connection_kept": 10,
    "old_go_along": 10,
    "old_key_stays": 3,
    "old_limit_holds": 10,
    "old_measurement_told": 10,
    "output_as_text": 10,
    "part_for_anybody": 10,
    "part_repeated": 10,
    "parts_outlive": 10,
    "parts_uncounted": 10,
    "peer_server_unwatched": 10,
    "place_kept_for_rate": 10,
    "places_not_counted": 10,
    "principal_unchecked": 20,
    "proposal_taken_twice": 3,
    "queue_begins_unheard": 10,
    "quota_ignored": 10,
    "range_takes_runs": 10,
    "reach_ignored": 10,
    "refusal_shared": 10,
    "refused_by_one": 10,
    "release_forgotten": 10,
    "removed_leader_delivers": 10,
    "replaced_untold": 10,
    "replaces_for_ever": 10,
    "reported_made_again": 10,
    "resigned_goes_on": 10,
    "run_keys_unbounded": 10,
    "rung_meanwhile_lost": 10,
    "second_pass_lost": 10,
    "secret_bare": 10,
    "settles_beyond_remaining": 10,
    "shards_while_behind": 10,
    "shared_rate_ignored": 10,
    "slowed_not_moved": 10,
    "spill_forgets_the_last": 10,
    "stale_token_accepted": 10,
    "stale_worker_heard": 10,
    "stands_late": 10,
    "state_ahead_refused": 10,
    "state_writer_unwatched": 10,
    "stopped_is_done": 10,
    "successor_trusted": 10,
    "task_unnamed": 10,
    "time_goes_along": 10,
    "timer_forgotten_by_clock": 10,
    "token_is_enough": 10,
    "trims_what_comes": 10,
    "unheard_clock_trusted": 10,
    "unheard_leader_stays": 10,
    "unknown_is_retried": 10,
    "votes_for_the_unreachable": 10,
    "writes_in_one_line": 10,
};

pub fn scenario_of(bug: &str) -> Option<&'static Returned> {
    ALL.iter().find(|returned| returned.bug == bug)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;
    use crate::scenario;

    #[test]
    fn every_scenario_is_listed_once_and_can_be_read() {
        let listed: Vec<&str> = ALL.iter().map(|returned| returned.bug).collect();
        let files: BTreeSet<String> = std::fs::read_dir("scenarios/returned")
            .unwrap()
            .map(|entry| entry.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned())
            .collect();
        assert_eq!(listed.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>(), files);
        assert_eq!(listed.len(), files.len());
        for returned in ALL {
            let read = scenario::read_str(returned.text, Path::new(returned.bug));
            let read = read.unwrap_or_else(|error| panic!("{}: {error}", returned.bug));
            assert_eq!(read.name, returned.bug);
            assert!(read.swarm.is_none(), "{}: what it needs is written out", returned.bug);
            #[cfg(madsim)]
            assert!(campanile_seam::sim::Bug::by_name(returned.bug).is_some(), "{}", returned.bug);
        }
    }
}
