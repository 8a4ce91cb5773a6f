//! Whether the checkers had something to look at. A checker that looks at nothing holds for ever, and an instrument that
//! is blind looks like a product without faults.
//!
//! Every simulation is watched by the same instruments, and each of them must have told something. The rest is demanded
//! of histories with a closing round, which leaves every checker something whatever the faults did before; the
//! figures are a good part of what the round gives, and nothing of what comes before it. Checkers that are not named
//! here look at what only some faults bring about: those a sweep as a whole must have kept busy.

use campanile_seam::sim::Bound;

use super::index::Facts;
use crate::history::{Event, Source};
use crate::verdict::{Finding, Violation};

pub const NAME: &str = "minimum_work";

/// What is measured, and whether an event tells it.
type Instrument = (&'static str, fn(&Event) -> bool);

/// What every simulation tells, whatever is done to the cluster.
const INSTRUMENTS: [Instrument; 7] = [
    ("entries of the log", |event| matches!(event, Event::Entry { .. })),
    ("what nodes applied", |event| matches!(event, Event::Apply { .. })),
    ("digests of their states", |event| matches!(event, Event::Digest { .. })),
    ("rows of a leader", |event| matches!(event, Event::Rows(_))),
    ("Raft's states", |event| matches!(event, Event::Raft(_))),
    ("leases", |event| matches!(event, Event::Lease { .. })),
    ("the end of the faults", |event| matches!(event, Event::Healed { .. })),
];

/// What each has to have looked at, at least.
const MIN_CHECKS: &[(&str, u64)] = &[
    ("unique_fire", 600),
    ("decided_once", 140),
    ("never_early", 300),
    ("bounded_lateness", 60),
    ("finality", 130),
    ("durability", 35),
    ("remaining_fires", 6),
    ("run_states", 500),
    ("overlap", 140),
    ("delivery_complete", 250),
    ("bounded_retries", 420),
    ("run_ends", 470),
    ("reasons", 150),
    ("nothing_after_the_end", 120),
    ("backoff_exact", 2),
    ("connections", 120),
    ("delivery_content", 880),
    ("task_ends", 260),
    ("retention_kept", 80),
    ("fence_monotonic", 300),
    ("attempt_exclusive", 250),
    ("no_stale_send", 120),
    ("leader_lease", 300),
    ("no_deposed_fire", 350),
    ("replica_determinism", 140),
    ("election_safety", 60),
    ("log_matching", 400),
    ("monotonic", 600),
    ("raft_order", 60),
    ("bounds", 2),
    ("housekeeping", 40),
    ("integrity", 2),
    ("shards_spread", 1),
    ("shard_epochs", 60),
    ("settled_first", 60),
    ("catch_up", 60),
    ("liveness", 2),
    ("majority_serves", 1),
    ("serves_in_calm", 25),
    ("delivers_in_calm", 80),
    ("no_crash", 2),
    ("reads", 18),
    ("refusals", 2),
    ("operators", 1),
    ("no_lost_fire", 75),
    ("linearizable", 15),
    ("dedup", 2),
    ("ledger_balance", 70),
    ("chronos", 120),
];

/// Checkers that cannot tell right from wrong in a world in which a bound is small.
const UNLESS_SMALL: &[(&str, Bound)] = &[("overlap", Bound::TrackedRuns), ("retention_kept", Bound::LedgerEntries)];

/// Judges the findings of all the others.
pub fn check(facts: &Facts, findings: &[(&'static str, Finding)]) -> Finding {
    let (end, mut violations) = (facts.history.end(), Vec::<Violation>::new());
    let violation = |what| Violation { invariant: NAME.into(), t: end, what };
    let is_simulated = facts.history.header.source == Source::Simulated;
    if is_simulated {
        let is_missing = |is_kind: fn(&Event) -> bool| !facts.history.events.iter().any(|timed| is_kind(&timed.event));
        let missing = INSTRUMENTS.iter().filter(|(_, is_kind)| is_missing(*is_kind));
        violations.extend(missing.map(|(kind, _)| violation(format!("the history does not tell {kind}"))));
    }
    if facts.final_phase.is_none() {
        return match violations.is_empty() {
            true if is_simulated => Finding::Held { checked: INSTRUMENTS.len() as u64 },
            true => Finding::NotApplicable { needs: "a closing round" },
            false => Finding::Violated(violations),
        };
    }
    let is_small = |bound: &Bound| facts.history.header.bounds.contains_key(bound.name());
    let is_excused = |name: &str| UNLESS_SMALL.iter().any(|(checker, bound)| *checker == name && is_small(bound));
    for (name, minimum) in MIN_CHECKS.iter().filter(|(name, _)| !is_excused(name)) {
        let checked = match findings.iter().find(|(checker, _)| checker == name) {
            // It saw enough to find something.
            Some((_, Finding::Violated(_))) => continue,
            Some((_, Finding::Held { checked })) => *checked,
            Some((_, Finding::NotApplicable { .. })) | None => 0,
        };
        if checked < *minimum {
            let what = format!("{name} looked at {checked} things where there are {minimum} at least");
            violations.push(violation(what));
        }
    }
    if violations.is_empty() {
        Finding::Held { checked: MIN_CHECKS.len() as u64 }
    } else {
        Finding::Violated(violations)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::invariants::{ALL, ORACLES};

    /// Checkers of what a closing round does not bring about.
    const WITHOUT_MINIMUM: [&str; 31] = [
        // Only once the cluster has come to its level.
        "postconditions",
        "caught_up_first",
        "parts_joined",
        "events_seen",
        "shared_keys",
        "followed_once",
        "namespaces",
        "exclusive_work",
        "exclusive_programs",
        "programs_found",
        "as_set_up",
        "suited_workers",
        "work_counted",
        "work_done",
        "work_found",
        "work_kept",
        "urgent_first",
        "fair_turns",
        "fair_lines",
        "paced_lines",
        "eased_limits",
        "host_turns",
        "restored_tasks",
        "paused_workers",
        "failed_disk_stops",
        "fence_after_lease",
        "snapshot_equivalence",
        "leader_completeness",
        "catch_up_rate",
        "access_kept",
        "idle_log",
    ];

    /// All instruments tell something.
    fn instrumented() -> Script {
        let script = Script::new().entry(5).apply(1, 5, 7).digest(1, 5, "d").raft(1, 1, |_| {}).lease(1, 7, 1, 1500);
        script.rows(5, |_| {}).healed()
    }

    #[test]
    fn missing_kind_of_event_is_a_violation() {
        let check = |history: &_| super::check(&Facts::new(history), &[]);
        let whole = instrumented().done();
        assert!(matches!(check(&whole), Finding::Held { .. }));
        for index in 0..whole.events.len() {
            let mut incomplete = whole.clone();
            incomplete.events.remove(index);
            assert!(
                matches!(check(&incomplete), Finding::Violated(violations) if violations.len() == 1),
                "{:?}",
                whole.events[index]
            );
        }
        // Nobody looks into real processes.
        assert!(matches!(check(&Script::new().real().done()), Finding::NotApplicable { .. }));
    }

    fn findings_with(checks: impl Fn(&str) -> Option<u64>) -> Vec<(&'static str, Finding)> {
        let finding = |checked| match checked {
            Some(checked) => Finding::Held { checked },
            None => Finding::NotApplicable { needs: "eyes" },
        };
        MIN_CHECKS.iter().map(|(name, _)| (*name, finding(checks(name)))).collect()
    }

    #[test]
    fn every_checker_has_a_minimum_or_is_exempt() {
        for name in ALL.iter().map(|(name, _)| name).chain(ORACLES.iter().map(|(name, _)| name)) {
            let is_named = MIN_CHECKS.iter().any(|(checker, _)| checker == name);
            assert!(is_named != WITHOUT_MINIMUM.contains(name), "{name}");
        }
    }

    #[test]
    fn checker_below_its_minimum_is_a_violation() {
        let history = instrumented().event(Event::FinalPhase).done();
        let check = |findings: &[_]| super::check(&Facts::new(&history), findings);
        let has_one_violation =
            |finding: &Finding| matches!(finding, Finding::Violated(violations) if violations.len() == 1);
        let busy = findings_with(|_| Some(1_000_000));
        assert!(matches!(check(&busy), Finding::Held { .. }));
        assert!(has_one_violation(&check(&findings_with(|name| (name != "dedup").then_some(1_000_000)))));
        assert!(has_one_violation(&check(&findings_with(|name| Some(if name == "dedup" { 1 } else { 1_000_000 })))));
        assert!(has_one_violation(&check(&busy[1..])), "one is not there");
        // What has found something has seen enough.
        let mut found = busy;
        found[0].1 = Finding::Violated(Vec::new());
        assert!(matches!(check(&found), Finding::Held { .. }));
    }

    #[test]
    fn small_bound_exempts_the_affected_checker() {
        let findings = findings_with(|name| Some(if name == "overlap" { 0 } else { 1_000_000 }));
        let small = instrumented().with_bound(Bound::TrackedRuns, 2).event(Event::FinalPhase).done();
        assert!(matches!(super::check(&Facts::new(&small), &findings), Finding::Held { .. }));
        let other = instrumented().with_bound(Bound::LedgerEntries, 2).event(Event::FinalPhase).done();
        assert!(matches!(super::check(&Facts::new(&other), &findings), Finding::Violated(_)));
    }
}
