//! Regression scenarios for planted bugs that the default scenario rarely exposes, because too many conditions must
//! coincide.
//!
//! Each scenario lists its faults explicitly, so it finds its bug in seconds regardless of what the default scenario
//! generates. Every scenario passes when its bug is not enabled.

/// A planted bug and the scenario that exposes it.
pub struct Regression {
    pub bug: &'static str,
    /// The scenario's text.
    pub text: &'static str,
    /// At least one seed in `1..=seeds` must expose the bug.
    pub seeds: u64,
}

macro_rules! regressions {
    ($($bug:literal: $seeds:literal,)*) => {
        &[$(Regression {
            bug: $bug,
            text: include_str!(concat!("../scenarios/regressions/", $bug, ".toml")),
            seeds: $seeds,
        },)*]
    };
}

/// All regression scenarios. Each file is named after its bug.
pub const ALL: &[Regression] = regressions! {
    "change_left_half_made": 10,
    "clock_not_compared": 10,
    "commands_outlive": 30,
    "decision_outlives_reign": 10,
    "decision_repeated": 10,
    "dst_twice": 1,
    "forget_the_fence": 10,
    "found_state_not_synced": 10,
    "gap_not_told": 10,
    "jump_ends_leases": 10,
    "lease_before_fence": 10,
    "lease_shared_by_components": 30,
    "logs_not_compared": 40,
    "lost_node_given_shards": 10,
    "principal_unchecked": 20,
    "proposal_taken_twice": 3,
    "read_without_quorum": 5,
    "secret_bare": 10,
    "stale_token_accepted": 10,
    "stale_worker_heard": 10,
    "trims_what_comes": 10,
    "unknown_is_retried": 10,
};

pub fn scenario_of(bug: &str) -> Option<&'static Regression> {
    ALL.iter().find(|regression| regression.bug == bug)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;
    use crate::scenario;

    #[test]
    fn every_scenario_is_listed_once_and_is_valid() {
        let listed: Vec<&str> = ALL.iter().map(|regression| regression.bug).collect();
        let files: BTreeSet<String> = std::fs::read_dir("scenarios/regressions")
            .unwrap()
            .map(|entry| entry.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned())
            .collect();
        assert_eq!(listed.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>(), files);
        assert_eq!(listed.len(), files.len());
        for regression in ALL {
            let parsed = scenario::read_str(regression.text, Path::new(regression.bug));
            let parsed = parsed.unwrap_or_else(|error| panic!("{}: {error}", regression.bug));
            assert_eq!(parsed.name, regression.bug);
            assert!(
                parsed.swarm.is_none(),
                "{}: a regression scenario must list its faults, not use a swarm",
                regression.bug
            );
            #[cfg(madsim)]
            assert!(campanile_seam::sim::Bug::by_name(regression.bug).is_some(), "{}", regression.bug);
        }
    }
}
