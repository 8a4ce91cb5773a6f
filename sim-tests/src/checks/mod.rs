//! The checkers: properties that must hold in every history, whatever the faults. Each has a module with the name that
//! it has in reports.
//!
//! A checker never calls or copies the product's code. It reads a history through [`Facts`], in O(n log n) time. If a
//! history lacks the data that a checker needs, the checker returns [`Finding::NotApplicable`] instead of passing.
//!
//! The checkers in [`OUTSIDE`] judge all of a scenario's own tasks. The others judge the cluster, their own workloads,
//! and the plain webhooks among those tasks.
//!
//! Under faults, a checker counts or compares. Bounds on time and the details of a delivery are judged in calm, and the
//! detailed rules of a command by [`crate::postconditions`]. A checker that needs an excuse for a seed predicts too much:
//! move its rule to one of those.
//!
//! Terms used throughout:
//!
//! - The *lateness bound* is how late a fire may be; each history declares it.
//! - A cluster is *calm* from the time on after which no fault of a node or a link affects it: from the start if there
//!   is none, and otherwise from the final phase, or one lateness bound after the faults have ended.
//! - The *final phase* is a fault-free workload at the end of a simulation.
//! - The *final state* is what the API returns when a history ends.

mod access_kept;
mod allowances;
mod as_set_up;
mod attempt_exclusive;
mod bounded_lateness;
mod bounds;
mod calendars;
mod catch_up;
mod catch_up_rate;
mod chronos;
mod connections;
mod decided_once;
mod dedup;
mod delivers_in_calm;
mod delivery_complete;
mod delivery_content;
mod durability;
mod eased_limits;
mod election_safety;
mod events_seen;
mod exclusive_programs;
mod exclusive_work;
mod failed_disk_stops;
mod fence_after_lease;
mod fence_monotonic;
mod finality;
mod guards;
mod host_turns;
mod housekeeping;
mod idle_log;
mod index;
mod integrity;
mod jobs;
mod leader_completeness;
mod leader_lease;
mod leader_time;
mod leases;
mod ledger_balance;
mod linearizable;
mod liveness;
mod log_matching;
mod machines;
mod majority_serves;
mod minimum_work;
mod monotonic;
mod never_early;
mod no_crash;
mod no_deposed_fire;
mod no_lost_fire;
mod no_stale_send;
mod nothing_after_the_end;
mod operations;
mod operators;
mod outside;
mod postconditions;
mod programs_found;
mod raft_order;
mod recovery;
mod replica_determinism;
mod report;
mod run_ends;
mod same_id;
mod serves_in_calm;
mod shard_epochs;
mod shards_spread;
mod snapshot_equivalence;
mod spans;
mod support;
#[cfg(test)]
mod testing;
mod triggers;
mod unique_fire;
mod work_done;
mod work_found;
mod workflows;

use crate::history::History;
use crate::verdict::{Finding, Verdict, Violation};
pub use delivery_complete::runs_at_end;
pub use index::Facts;
pub use leases::Leases;
pub use minimum_work::NAME as MINIMUM_WORK;
pub use outside::{Account, OwnRun, OwnTask};
#[cfg(test)]
use support::fixtures;

/// A checker that uses the shared index.
pub type Check = fn(&Facts) -> Finding;

/// A checker that builds its own indexes.
pub type Oracle = fn(&History) -> Finding;

/// The checkers that use the shared index, by their names in reports.
pub const ALL: &[(&str, Check)] = &[
    ("unique_fire", unique_fire::check),
    ("decided_once", decided_once::check),
    ("never_early", never_early::check),
    ("bounded_lateness", bounded_lateness::check),
    ("finality", finality::check),
    ("durability", durability::check),
    ("leader_time", leader_time::check),
    ("delivery_complete", delivery_complete::check),
    ("run_ends", run_ends::check),
    ("nothing_after_the_end", nothing_after_the_end::check),
    ("connections", connections::check),
    ("delivery_content", delivery_content::check),
    ("fence_monotonic", fence_monotonic::check),
    ("attempt_exclusive", attempt_exclusive::check),
    ("no_stale_send", no_stale_send::check),
    ("fence_after_lease", fence_after_lease::check),
    ("leader_lease", leader_lease::check),
    ("no_deposed_fire", no_deposed_fire::check),
    ("replica_determinism", replica_determinism::check),
    ("snapshot_equivalence", snapshot_equivalence::check),
    ("election_safety", election_safety::check),
    ("leader_completeness", leader_completeness::check),
    ("log_matching", log_matching::check),
    ("monotonic", monotonic::check),
    ("raft_order", raft_order::check),
    ("bounds", bounds::check),
    ("housekeeping", housekeeping::check),
    ("integrity", integrity::check),
    ("postconditions", postconditions::check),
    ("guards", guards::check),
    ("shards_spread", shards_spread::check),
    ("shard_epochs", shard_epochs::check),
    ("idle_log", idle_log::check),
    ("failed_disk_stops", failed_disk_stops::check),
    ("catch_up", catch_up::check),
    ("catch_up_rate", catch_up_rate::check),
    ("liveness", liveness::check),
    ("majority_serves", majority_serves::check),
    ("serves_in_calm", serves_in_calm::check),
    ("delivers_in_calm", delivers_in_calm::check),
    ("operators", operators::check),
    ("no_crash", no_crash::check),
    ("exclusive_work", exclusive_work::check),
    ("exclusive_programs", exclusive_programs::check),
    ("programs_found", programs_found::check),
    ("work_done", work_done::check),
    ("work_found", work_found::check),
    ("eased_limits", eased_limits::check),
    ("host_turns", host_turns::check),
    ("as_set_up", as_set_up::check),
    ("access_kept", access_kept::check),
    ("events_seen", events_seen::check),
    ("workflows", workflows::check),
    ("calendars", calendars::check),
    ("backfills", calendars::backfills::check),
    ("rollbacks", calendars::rollbacks::check),
    ("triggers", triggers::check),
    ("jobs", jobs::check),
    ("machines", machines::check),
    ("recovery", recovery::check),
    ("same_id", same_id::check),
];

/// The checkers that follow each task or client through the whole history, with their own indexes.
pub const ORACLES: &[(&str, Oracle)] = &[
    (no_lost_fire::NAME, no_lost_fire::check),
    (linearizable::NAME, linearizable::check),
    (dedup::NAME, dedup::check),
    (ledger_balance::NAME, ledger_balance::check),
    (chronos::NAME, chronos::check),
];

/// A checker that counts from outside.
pub type Count = fn(&Account) -> Finding;

/// The checkers that judge every task that a scenario defines.
pub const OUTSIDE: &[(&str, Count)] = &[
    (outside::due_and_run::NAME, outside::due_and_run::check),
    (outside::arrivals::NAME, outside::arrivals::check),
    (outside::in_and_out::NAME, outside::in_and_out::check),
    (outside::undos::NAME, outside::undos::check),
];

/// Runs all checkers on a history.
pub fn check(history: &History) -> Verdict {
    let facts = Facts::new(history);
    let by_facts = ALL.iter().map(|(name, check)| (*name, check(&facts)));
    let by_oracles = ORACLES.iter().map(|(name, check)| (*name, check(history)));
    let mut findings: Vec<(&'static str, Finding)> = by_facts.chain(by_oracles).collect();
    if history.header.asked.as_ref().is_some_and(|asked| !asked.tasks.is_empty()) {
        let account = Account::new(history);
        findings.extend(OUTSIDE.iter().map(|(name, check)| (*name, check(&account))));
    }
    let work = minimum_work::check(&facts, &findings);
    findings.push((minimum_work::NAME, work));
    Verdict { findings }
}

fn violation(invariant: &str, t: u64, what: impl Into<String>) -> Violation {
    Violation::new(invariant, t, what)
}

fn finding(checked: u64, violations: Vec<Violation>) -> Finding {
    if violations.is_empty() { Finding::Held { checked } } else { Finding::Violated(violations) }
}

#[cfg(test)]
mod tests {
    use super::testing::*;
    use super::*;

    /// Checkers that have nothing to check in a short, calm history.
    const IDLE_WHEN_CALM: &[&str] = &[
        "same_id",
        "recovery",
        "jobs",
        "machines",
        "triggers",
        "workflows",
        "calendars",
        "backfills",
        "rollbacks",
        "postconditions",
        "guards",
        "access_kept",
        "leader_time",
        "shards_spread",
        "idle_log",
        "exclusive_programs",
        "programs_found",
        "as_set_up",
        "events_seen",
        "catch_up_rate",
        "failed_disk_stops",
        "exclusive_work",
        "work_done",
        "work_found",
        "eased_limits",
        "host_turns",
    ];

    /// Runs all checkers except the oracles, because scripted tasks have no real schedule; see [`super::support::fixtures`].
    fn by_facts(history: &History) -> Vec<(&'static str, Finding)> {
        let facts = Facts::new(history);
        ALL.iter().map(|(name, check)| (*name, check(&facts))).collect()
    }

    #[test]
    fn a_good_history_holds_in_every_respect() {
        for (name, result) in by_facts(&calm()) {
            let has_work = !IDLE_WHEN_CALM.contains(&name);
            assert!(matches!(result, Finding::Held { checked } if checked > 0) == has_work, "{name}: {result:?}");
            assert!(!matches!(result, Finding::Violated(_)), "{name}: {result:?}");
        }
    }

    #[test]
    fn every_checker_and_expectation_has_a_promise() {
        let of_facts = ALL.iter().map(|(name, _)| *name);
        let others = ORACLES.iter().map(|(name, _)| *name).chain(OUTSIDE.iter().map(|(name, _)| *name));
        for name in of_facts.chain(others).chain(crate::expectations::NAMES).chain([MINIMUM_WORK]) {
            assert!(crate::promises::promise(name).is_some(), "{name}");
        }
    }

    #[test]
    fn an_empty_history_violates_nothing() {
        assert!(check(&Script::new().real().done()).holds());
    }

    /// Checks 200,000 events in a few seconds even without optimisation, which a quadratic checker could not.
    #[test]
    fn long_history_is_checked_quickly() {
        let history = long(22_000);
        assert!(history.events.len() > 190_000, "{}", history.events.len());
        for (name, result) in by_facts(&history) {
            assert!(!matches!(result, Finding::Violated(_)), "{name}: {result:?}");
        }
        let history = fixtures::minutely(|script| script.minutes = 40_000);
        assert!(history.events.len() > 200_000);
        for (name, check) in ORACLES {
            assert!(!matches!(check(&history), Finding::Violated(_)), "{name}");
        }
    }
}
