//! Old names that scenario files and stored histories may still use. They are replaced when a file is read, so other
//! code sees only current names.

use serde::de::Error;
use serde::{Deserialize, Deserializer};

use crate::plan::Bounds;

/// Pairs of an old name and its current name.
const ALIASES: &[(&str, &str)] = &[
    // Keys and faults. Each also needs a serde alias.
    ("pace", "time_scale"),
    ("closing", "final_phase"),
    ("workshop", "workers"),
    ("porter", "auth"),
    ("receiver_moody", "receiver_flaky"),
    // Coverage marks.
    ("time_without_place", "rate_slot_without_permit"),
    ("predecessor_untold", "old_namespace_events_hidden"),
    // Bounds.
    ("ledger_lines", "ledger_entries"),
    ("answer_bytes", "response_bytes"),
    ("cancelled_together", "cancels_per_entry"),
    ("parts_at_once", "child_runs_per_entry"),
    ("list_takes_ms", "list_latency_ms"),
    ("plans_together", "plans_per_batch"),
    ("fire_lines", "fire_items"),
    ("timers_pass", "overtaking_timers"),
    ("waiting_lines", "waiting_decisions"),
    ("expire_lines", "expired_ledger_entries"),
    ("housekeeping_every_ms", "gc_interval_ms"),
    ("housekeeping_step", "gc_step"),
    ("trim_together", "trim_batch"),
    ("orphans_page", "recovery_page"),
    ("room_effects", "waiter_effects"),
    ("conductor_effects", "scheduler_effects"),
    ("outcome_lines", "outcome_items"),
    ("snapshot_piece_bytes", "snapshot_chunk_bytes"),
    // Components.
    ("beats", "heartbeats"),
    ("flushes", "log-compaction"),
    ("formation", "bootstrap"),
    ("reads", "read-index"),
    ("standing", "self-check"),
    ("the API", "api"),
    ("the audit", "audit"),
    ("the batcher", "batcher"),
    ("the certificates", "certificates"),
    ("the conductor", "scheduler"),
    ("the deletion of namespaces", "namespace-deletion"),
    ("the dispatcher", "dispatcher"),
    ("the events of runs", "run-events"),
    ("the executor", "executor"),
    ("the forwarder", "forwarder"),
    ("the gauges", "gauges"),
    ("the hearing of workers", "worker-registry"),
    ("the keys of issuers", "issuer-keys"),
    ("the log's writer", "log-writer"),
    ("the peer server", "peer-server"),
    ("the sealing of secrets", "key-rotation"),
    ("the search for lost keys", "missing-key-scan"),
    ("the search for rot", "scrub"),
    ("the state's writer", "state-writer"),
    ("the waiting room", "claim-waiters"),
    ("the warning", "insecure-warning"),
    ("the watch over raft", "raft-monitor"),
];

/// Returns the current name for an old one, and any other name unchanged.
pub fn current(name: &str) -> &str {
    ALIASES.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| *new)
}

/// Returns the old name for a current one, and any other name unchanged. Seeds are derived from it.
pub fn original(name: &str) -> &str {
    ALIASES.iter().find(|(_, new)| *new == name).map_or(name, |(old, _)| *old)
}

/// Deserializes bounds under their current names.
pub fn bounds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bounds, D::Error> {
    let mut bounds = Bounds::new();
    for (name, amount) in Bounds::deserialize(deserializer)? {
        let name = current(&name);
        if bounds.insert(name.to_owned(), amount).is_some() {
            return Err(D::Error::custom(format!("the bound `{name}` is also set under its old name; remove one")));
        }
    }
    Ok(bounds)
}

/// Deserializes an optional component name as its current name.
pub fn component<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<String>::deserialize(deserializer)?.map(|name| current(&name).to_owned()))
}

/// Deserializes a coverage mark as its current name.
pub fn mark<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(current(&String::deserialize(deserializer)?).to_owned())
}

/// Deserializes coverage marks as their current names.
pub fn marks<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Vec::<String>::deserialize(deserializer)?.iter().map(|name| current(name).to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use campanile_seam::sim::Bound;

    use super::*;
    use crate::scenario::faults::COMPONENTS;
    use crate::scenario::read_str;

    #[test]
    fn old_names_give_the_same_scenario() {
        let text = |pick: fn(&'static str, &'static str) -> &'static str| {
            let name = |new: &'static str| pick(original(new), new);
            let [time_scale, final_phase, workers, auth, flaky] =
                ["time_scale", "final_phase", "workers", "auth", "receiver_flaky"].map(name);
            let mut text = format!(
                "{time_scale} = 'normal'\n{final_phase} = true\nworkload = {{ {workers} = true, {auth} = true }}\n\
                 swarm.kinds = ['{flaky}']\n[[faults]]\nat = '1s'\nfault = '{flaky}'\nper_mille = 5\n"
            );
            let mut bounds = String::from("[bounds]\n");
            for &(old, new) in ALIASES {
                let name = pick(old, new);
                if let Some(bound) = Bound::by_name(new) {
                    bounds += &format!("{name} = {}\n", bound.small().start());
                } else if COMPONENTS.contains(&new) {
                    text += &format!("[[faults]]\nat = '1s'\nfault = 'panic'\nnode = 1\npart = {name:?}\n");
                }
            }
            let marks = ["rate_slot_without_permit", "old_namespace_events_hidden"].map(name);
            text + &bounds + &format!("[expect]\nmarks = {marks:?}\n")
        };
        let read = |text: String| read_str(&text, Path::new("s.toml")).unwrap();
        let scenario = read(text(|old, _| old));
        assert_eq!(scenario, read(text(|_, new| new)));
        // Every alias is a bound, a fault, a mark or one of the four keys.
        assert_eq!(scenario.bounds.len() + scenario.faults.len() + scenario.expect.marks.len() + 4, ALIASES.len());
    }
}
