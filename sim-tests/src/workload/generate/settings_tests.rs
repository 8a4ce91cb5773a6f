//! Checks that every node setting is accounted for in simulation: it is randomized as a bound, changed by a fault, or
//! listed here with its treatment. A new setting fails the test until it is listed.

use std::collections::BTreeSet;

use campanile_seam::sim::Bound;

use super::KINDS;

/// Generated from the program, so it lists every setting.
const CONFIGURATION_PAGE: &str = "../docs/reference/configuration.md";

/// Settings that some seeds set to a small value.
const BOUNDS: [(&str, Bound); 9] = [
    ("catch-up-rate", Bound::CatchUpRate),
    ("delivery-weight", Bound::DeliveryWeight),
    ("http-connections", Bound::Connections),
    ("http-connections-per-host", Bound::ConnectionsPerHost),
    ("drain-timeout", Bound::DrainTimeout),
    ("audit-retention", Bound::AuditKept),
    ("requests-per-caller", Bound::RequestsPerCaller),
    ("snapshot-log-bytes", Bound::SnapshotLog),
    ("snapshot-interval", Bound::SnapshotInterval),
];

/// Settings that a fault exercises while the cluster runs.
const FAULTS: [(&str, &str); 4] =
    [("peer", "wrong_address"), ("join", "add_node"), ("max-level", "rolling_upgrade"), ("min-free-disk", "disk_full")];

/// All other settings, each with its treatment in simulation.
const FIXED: [(&str, &str); 32] = [
    ("node", "each machine has its own"),
    ("data", "each machine has its own"),
    ("listen", "each machine has its own"),
    ("cluster", "one to seven nodes, drawn"),
    ("labels", "nodes stand in one of two wings: see the workshop"),
    ("exec-allow", "every third node lacks the mill's program"),
    ("exec-at-once", "always two, so that some commands wait"),
    ("webhook-secret", "drawn: one seed in three has one"),
    ("tokens", "drawn: where there is a porter"),
    ("issuers", "the porter's guests are vouched for"),
    ("secret-keys", "drawn, and changed, where there is a porter"),
    ("peer-cert", "as secret-keys"),
    ("peer-key", "as secret-keys"),
    ("peer-ca", "as secret-keys"),
    ("webhook-deny", "usual: namespaces have such rules of their own, which the porter sets"),
    ("webhook-allow", "as webhook-deny"),
    ("max-clock-skew", "usual: checkers judge clocks by it"),
    ("heartbeat", "usual, or a thousand times that at coarse pace: checkers judge leases and lateness by it"),
    ("election-min", "as heartbeat"),
    ("election-max", "as heartbeat"),
    ("advertise-api", "simulated nodes are where they listen"),
    ("log", "changes nothing but what is logged"),
    ("log-format", "as log"),
    ("insecure", "changes nothing but what is logged"),
    ("exec-users", "simulated programs have no users"),
    ("exec-shell", "simulated programs are no shells"),
    ("webhook-proxy", "tried over real sockets"),
    ("receivers", "tried over real sockets"),
    ("trusted-proxies", "tried over real sockets"),
    ("tls-cert", "tried over real sockets"),
    ("tls-key", "tried over real sockets"),
    ("client-ca", "tried over real sockets"),
];

#[test]
fn every_setting_is_randomized_or_listed_as_fixed() {
    let page = std::fs::read_to_string(CONFIGURATION_PAGE).unwrap();
    let settings = page.lines().filter_map(|line| line.strip_prefix("| `--")?.split('`').next());
    let settings: BTreeSet<&str> = settings.collect();
    let named = BOUNDS.iter().map(|(name, _)| *name);
    let named = named.chain(FAULTS.iter().chain(&FIXED).map(|(name, _)| *name));
    assert_eq!(named.collect::<BTreeSet<_>>(), settings);
    assert_eq!(BOUNDS.len() + FAULTS.len() + FIXED.len(), settings.len(), "one is named twice");
    for (name, fault) in FAULTS {
        assert!(KINDS.contains(&fault), "{name} is changed by {fault}, which no seed draws");
    }
}
