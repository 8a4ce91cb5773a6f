//! Checks that the other checkers had something to check. A checker without input always passes, so broken
//! instrumentation would look like a correct product.
//!
//! Every simulation must record each basic kind of event. A history with a final phase must also give each listed
//! checker a minimum number of checks. The minimums are a good part of what that phase alone produces, so they hold
//! whatever the faults did before. Unlisted checkers depend on particular faults or workloads, and only a sweep as a
//! whole must exercise them.

use super::index::Facts;
use crate::history::{Event, Source};
use crate::verdict::{Finding, Violation};

pub const NAME: &str = "minimum_work";

/// The name of a kind of event, and a predicate that recognizes it.
type Instrument = (&'static str, fn(&Event) -> bool);

/// The kinds of events that every simulation records, whatever its faults.
const INSTRUMENTS: [Instrument; 7] = [
    ("log entries", |event| matches!(event, Event::Entry { .. })),
    ("applied entries", |event| matches!(event, Event::Apply { .. })),
    ("state digests", |event| matches!(event, Event::Digest { .. })),
    ("row counts of a leader", |event| matches!(event, Event::Rows(_))),
    ("Raft states", |event| matches!(event, Event::Raft(_))),
    ("leases", |event| matches!(event, Event::Lease { .. })),
    ("end of the faults", |event| matches!(event, Event::Healed { .. })),
];

/// The minimum number of checks for each checker.
const MIN_CHECKS: &[(&str, u64)] = &[
    ("unique_fire", 600),
    ("decided_once", 140),
    ("never_early", 300),
    ("bounded_lateness", 60),
    ("finality", 130),
    ("durability", 35),
    ("delivery_complete", 250),
    ("run_ends", 100),
    ("nothing_after_the_end", 120),
    ("connections", 60),
    ("delivery_content", 400),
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
    ("housekeeping", 10),
    ("integrity", 2),
    ("shard_epochs", 60),
    ("catch_up", 60),
    ("liveness", 2),
    ("majority_serves", 1),
    ("serves_in_calm", 25),
    ("delivers_in_calm", 80),
    ("no_crash", 2),
    ("operators", 1),
    ("no_lost_fire", 75),
    ("linearizable", 15),
    ("dedup", 2),
    ("ledger_balance", 70),
    ("chronos", 120),
];

/// Checks the findings of all other checkers.
pub fn check(facts: &Facts, findings: &[(&'static str, Finding)]) -> Finding {
    let end = facts.history.end();
    let mut violations = Vec::<Violation>::new();
    let violation = |what: String| Violation::new(NAME, end, what);
    let is_simulated = facts.history.header.source == Source::Simulated;
    if is_simulated {
        let is_missing = |is_kind: fn(&Event) -> bool| !facts.history.events.iter().any(|timed| is_kind(&timed.event));
        let missing = INSTRUMENTS.iter().filter(|(_, is_kind)| is_missing(*is_kind));
        violations.extend(missing.map(|(kind, _)| violation(format!("the history records no {kind}"))));
    }
    if facts.final_phase.is_none() {
        return match violations.is_empty() {
            true if is_simulated => Finding::Held { checked: INSTRUMENTS.len() as u64 },
            true => Finding::NotApplicable { needs: "a final phase" },
            false => Finding::Violated(violations),
        };
    }
    for (name, minimum) in MIN_CHECKS {
        let checked = match findings.iter().find(|(checker, _)| checker == name) {
            // A checker that found a violation had enough input.
            Some((_, Finding::Violated(_))) => continue,
            Some((_, Finding::Held { checked })) => *checked,
            Some((_, Finding::NotApplicable { .. })) | None => 0,
        };
        if checked < *minimum {
            let what = format!("{name} made only {checked} checks; at least {minimum} are expected");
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
    use crate::checks::{ALL, ORACLES};

    /// Checkers that the final phase alone does not exercise.
    const WITHOUT_MINIMUM: &[&str] = &[
        "postconditions",
        "guards",
        "leader_time",
        "shards_spread",
        "events_seen",
        "exclusive_work",
        "exclusive_programs",
        "programs_found",
        "as_set_up",
        "work_done",
        "work_found",
        "eased_limits",
        "host_turns",
        "failed_disk_stops",
        "fence_after_lease",
        "snapshot_equivalence",
        "leader_completeness",
        "catch_up_rate",
        "access_kept",
        "workflows",
        "calendars",
        "backfills",
        "rollbacks",
        "triggers",
        "jobs",
        "machines",
        "recovery",
        "same_id",
        "idle_log",
    ];

    /// Builds a history with one event of each required kind.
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
        // Real processes are not instrumented.
        assert!(matches!(check(&Script::new().real().done()), Finding::NotApplicable { .. }));
    }

    fn findings_with(checks: impl Fn(&str) -> Option<u64>) -> Vec<(&'static str, Finding)> {
        let finding = |checked| match checked {
            Some(checked) => Finding::Held { checked },
            None => Finding::NotApplicable { needs: "input" },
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
        assert!(has_one_violation(&check(&busy[1..])), "a checker's finding is missing");
        // A checker that found a violation had enough input.
        let mut found = busy;
        found[0].1 = Finding::Violated(Vec::new());
        assert!(matches!(check(&found), Finding::Held { .. }));
    }
}
