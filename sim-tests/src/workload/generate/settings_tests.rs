//! Checks that every node setting is accounted for in simulation: it is randomized as a bound, changed by a fault, or
//! listed here with its treatment. A new setting fails the test until it is listed.

use std::collections::BTreeSet;

use campanile_seam::sim::Bound;

use crate::scenario::faults::GENERATED;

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
const FIXED: [(&str, &str); 38] = [
    ("node", "each machine has its own"),
    ("data", "each machine has its own"),
    ("block-cache", "the simulated disk has no RocksDB"),
    ("listen", "each machine has its own"),
    ("cluster", "one to seven nodes, by seed"),
    ("labels", "each node is in one of two zones; see the worker workload"),
    ("zone", "as labels"),
    ("preferred-zone", "set by the scenario zone-outage"),
    ("exec-allow", "every third node lacks the sleep command"),
    ("exec-concurrency", "always two, so that some commands wait"),
    ("webhook-secret", "set for one seed in three"),
    ("tokens", "set when the auth workload runs"),
    ("issuers", "the auth workload presents a JWT"),
    ("secret-keys", "set and rotated when the auth workload runs"),
    ("peer-cert", "as secret-keys"),
    ("peer-key", "as secret-keys"),
    ("peer-ca", "as secret-keys"),
    ("webhook-deny", "default; the auth workload sets such rules on its namespace"),
    ("webhook-allow", "as webhook-deny"),
    ("max-clock-skew", "default; the clock checkers depend on it"),
    ("heartbeat", "default, or 1000 times that on the coarse time scale; the lease and lateness checkers depend on it"),
    ("election-min", "as heartbeat"),
    ("election-max", "as heartbeat"),
    ("advertise-api", "simulated nodes are reachable at their listen address"),
    ("log", "changes nothing but what is logged"),
    ("log-format", "as log"),
    ("insecure", "changes nothing but what is logged"),
    ("run-log", "as log"),
    ("exec-max-cpu", "simulated machines have no load"),
    ("exec-max-memory", "as exec-max-cpu"),
    ("exec-users", "simulated programs have no users"),
    ("exec-shell", "simulated programs run without a shell"),
    ("webhook-proxy", "tested over real sockets"),
    ("webhook-tls", "tested over real sockets"),
    ("trusted-proxies", "tested over real sockets"),
    ("tls-cert", "tested over real sockets"),
    ("tls-key", "tested over real sockets"),
    ("client-ca", "tested over real sockets"),
];

#[test]
fn every_setting_is_randomized_or_listed_as_fixed() {
    let page = std::fs::read_to_string(CONFIGURATION_PAGE).unwrap();
    let settings = page.lines().filter_map(|line| line.strip_prefix("| `--")?.split('`').next());
    let settings: BTreeSet<&str> = settings.collect();
    let named = BOUNDS.iter().map(|(name, _)| *name);
    let named = named.chain(FAULTS.iter().chain(&FIXED).map(|(name, _)| *name));
    assert_eq!(named.collect::<BTreeSet<_>>(), settings);
    assert_eq!(BOUNDS.len() + FAULTS.len() + FIXED.len(), settings.len(), "a setting is listed twice");
    for (name, fault) in FAULTS {
        assert!(GENERATED.contains(&fault), "{name} relies on the fault {fault}, which no seed generates");
    }
}
