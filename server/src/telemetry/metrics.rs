//! The metrics that `/metrics` exports. Each node has its own registry, because one process may run many nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::atomic::AtomicU64;

use campanile_model::{Counts, NodeId, Outcome};
use campanile_raft::Status;
use campanile_runner::Isolation;
use campanile_seam::tls::Validity;
use campanile_store::engine::Statistic;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Bounds of the latency histograms, in seconds.
const SECONDS: [f64; 14] = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 60.0];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RequestLabels {
    pub route: String,
    pub status: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct NodeLabels {
    pub node: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct NamespaceLabels {
    namespace: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CertificateLabels {
    certificate: &'static str,
}

/// A family of gauges with one free-text label.
struct TextGauges {
    label: &'static str,
    family: Family<[(&'static str, String); 1], Gauge>,
}

impl TextGauges {
    /// Replaces the family with one gauge per label value, each set to `value`.
    fn replace(&self, texts: impl IntoIterator<Item = String>, value: bool) {
        self.family.clear();
        for text in texts {
            self.family.get_or_create(&[(self.label, text)]).set(value.into());
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ResultLabels {
    pub result: &'static str,
}

/// Counters and gauges of a node, each described where it is registered.
pub struct Metrics {
    registry: Registry,
    pub events: super::events::EventMetrics,
    pub backups: super::backups::BackupMetrics,
    pub runs: super::runs::RunMetrics,
    pub queues: super::queues::QueueMetrics,
    pub held: Gauge,
    /// Held while a scrape sets gauges and renders them.
    pub scrape: std::sync::Mutex<()>,
    pub scheduler_active: Gauge,
    pub delivery_lease_held: Gauge,
    pub window_timers: Gauge,
    pub timers_expired: Counter,
    pub decisions: Counter,
    pub stale_decisions: Counter,
    pub commit_lateness: Histogram,
    pub proposals_repeated: Counter,
    pub retries: Counter,
    pub attempts_repeated: Counter,
    pub attempts_queued: Gauge,
    pub attempts_in_flight: Gauge,
    pub attempts: Family<ResultLabels, Counter>,
    pub outcomes_refused: Counter,
    pub delivery_lateness: Histogram,
    pub requests: Family<RequestLabels, Counter>,
    /// The totals of `attempts` and `requests`, for the node's load. They are not exported.
    pub all_attempts: Counter,
    pub all_requests: Counter,
    pub request_seconds: Histogram,
    pub connections: Gauge,
    pub connections_limit: Gauge,
    leader: Gauge,
    term: Gauge,
    last_log: Gauge,
    committed: Gauge,
    applied: Gauge,
    snapshot: Gauge,
    purged: Gauge,
    replication_lag: Family<NodeLabels, Gauge>,
    clock_skew_seconds: Gauge<f64, AtomicU64>,
    pub time_ahead_seconds: Gauge<f64, AtomicU64>,
    pub tasks: Gauge,
    pub live_runs: Gauge,
    namespace_tasks: Family<NamespaceLabels, Gauge>,
    namespace_live_runs: Family<NamespaceLabels, Gauge>,
    certificate_expiry: Family<CertificateLabels, Gauge>,
    certificate_renewal: Family<CertificateLabels, Gauge>,
    secrets_sealed: TextGauges,
    keys_missing: TextGauges,
    roles_missing: TextGauges,
    file_unusable: TextGauges,
    issuer_keys_missing: TextGauges,
    commands_in_cgroups: TextGauges,
    egress_protected: TextGauges,
    pub disk_free_bytes: Gauge,
    pub disk_full: Gauge,
    pub insecure: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("campanile");
        let events = super::events::EventMetrics::new(&mut registry);
        let backups = super::backups::BackupMetrics::new(&mut registry);
        let runs = super::runs::RunMetrics::new(&mut registry);
        let queues = super::queues::QueueMetrics::new(&mut registry);
        let mut registrar = Registrar { registry: &mut registry };
        let held = registrar.gauge("held", "1 while a restored cluster fires nothing");
        let build = registrar.text_gauges("build_info", "version", "1, with the version of this build");
        build.replace([env!("CARGO_PKG_VERSION").to_owned()], true);
        let scheduler_active =
            registrar.gauge("conducting", "1 while this node is the leader and its scheduler fires tasks");
        let delivery_lease_held = registrar.gauge("serving", "1 while this node holds a lease to deliver webhooks");
        let window_timers = registrar.gauge("window_timers", "Timers held in memory by the leader");
        let timers_expired = registrar.counter("timers_rung", "Timers that expired on this leader");
        let decisions =
            registrar.counter("decisions", "Scheduling decisions (fires and skips) committed by this leader");
        let stale_decisions = registrar.counter("stale_decisions", "Decisions that were no-ops when they were applied");
        let commit_lateness =
            registrar.histogram("commit_lateness_seconds", "Time from due to the commit of a fire, on this leader");
        let proposals_repeated = registrar.counter("proposals_repeated", "Decisions proposed again after no response");
        let retries = registrar.counter("retries", "Retry timers that expired");
        let attempts_repeated =
            registrar.counter("attempts_repeated", "Attempts repeated because their owner was lost");
        let attempts_queued = registrar.gauge("attempts_queued", "Attempts waiting for a connection");
        let attempts_in_flight = registrar.gauge("attempts_in_flight", "Attempts being sent");
        let attempts = Family::default();
        registrar.registry.register("attempts", "Attempts that ended, by result", attempts.clone());
        let outcomes_refused = registrar.counter("outcomes_refused", "Outcomes rejected for a stale fencing token");
        let delivery_lateness =
            registrar.histogram("delivery_lateness_seconds", "Time from due to the start of a first attempt");
        let requests = Family::default();
        registrar.registry.register("http_requests", "API requests, by route and status", requests.clone());
        let request_seconds = registrar.histogram("http_request_seconds", "Time to answer an API request");
        let connections = registrar.gauge("http_connections", "Open API connections");
        let connections_limit = registrar.gauge("http_connections_limit", "Maximum API connections of this node");
        let leader = registrar.gauge("leader", "Id of the leader as known to this node; 0 for none");
        let term = registrar.gauge("term", "Raft term");
        let last_log = registrar.gauge("last_log_index", "Last log index in this node's log");
        let committed = registrar.gauge("committed_index", "Last log index this node knows to be committed");
        let applied = registrar.gauge("applied_index", "Last log index applied");
        let snapshot = registrar.gauge("snapshot_index", "Last log index in this node's snapshot");
        let purged = registrar.gauge("purged_index", "Last log index removed from this node's log");
        let replication_lag = Family::default();
        registrar.registry.register(
            "replication_lag_entries",
            "Entries of this leader's log that a node has not acknowledged",
            replication_lag.clone(),
        );
        let clock_skew_seconds = Gauge::default();
        registrar.registry.register(
            "clock_skew_seconds",
            "This node's clock minus the leader's",
            clock_skew_seconds.clone(),
        );
        let time_ahead_seconds = Gauge::default();
        registrar.registry.register(
            "time_ahead_seconds",
            "How far log time is ahead of the leader's clock; nothing fires until the clock catches up",
            time_ahead_seconds.clone(),
        );
        let tasks = registrar.gauge("tasks", "Tasks in the cluster");
        let live_runs = registrar.gauge("live_runs", "Runs that have not finished");

        let namespace_tasks = Family::default();
        let namespace_live_runs = Family::default();
        registrar.registry.register("namespace_tasks", "Tasks in a namespace", namespace_tasks.clone());
        registrar.registry.register(
            "namespace_live_runs",
            "Runs of a namespace that have not finished",
            namespace_live_runs.clone(),
        );
        let disk_free_bytes = registrar.gauge("disk_free_bytes", "Free bytes on this node's data disk");
        let disk_full =
            registrar.gauge("disk_full", "1 while this node refuses new work because its disk is nearly full");
        let certificate_expiry = Family::default();
        registrar.registry.register(
            "certificate_expiry_timestamp_seconds",
            "Earliest expiry time in a certificate chain of this node",
            certificate_expiry.clone(),
        );
        let certificate_renewal = Family::default();
        registrar.registry.register(
            "certificate_renewal_timestamp_seconds",
            "Earliest renewal time in a certificate chain of this node",
            certificate_renewal.clone(),
        );
        let secrets_sealed = registrar.text_gauges(
            "secrets_sealed",
            "key",
            "1 on a leader that found all secrets encrypted with this key; other keys can be removed",
        );
        let keys_missing = registrar.text_gauges("keys_missing", "key", "1 for an encryption key that this node lacks");
        let roles_missing = registrar.text_gauges(
            "roles_missing",
            "role",
            "1 for a role that this node's files name but that does not exist",
        );
        let file_unusable = registrar.text_gauges(
            "file_unusable",
            "file",
            "1 for an unusable token, key or certificate file; the next start would fail",
        );
        let issuer_keys_missing = registrar.text_gauges(
            "issuer_keys_missing",
            "issuer",
            "1 for an issuer whose keys this node has never fetched",
        );
        let commands_in_cgroups = registrar.text_gauges(
            "commands_in_cgroups",
            "limited",
            "1 if cgroups limit this node's commands, 0 if only setrlimit(2) does",
        );
        let egress_protected =
            registrar.text_gauges("guarded", "how", "0 if webhooks can reach the cloud metadata service");
        let insecure = registrar.gauge("insecure", "1 if this node runs with --insecure");
        Self {
            registry,
            certificate_expiry,
            certificate_renewal,
            file_unusable,
            issuer_keys_missing,
            secrets_sealed,
            keys_missing,
            roles_missing,
            commands_in_cgroups,
            egress_protected,
            insecure,
            scheduler_active,
            delivery_lease_held,
            window_timers,
            timers_expired,
            decisions,
            stale_decisions,
            commit_lateness,
            proposals_repeated,
            retries,
            attempts_repeated,
            attempts_queued,
            attempts_in_flight,
            attempts,
            outcomes_refused,
            delivery_lateness,
            requests,
            all_attempts: Counter::default(),
            all_requests: Counter::default(),
            request_seconds,
            connections,
            connections_limit,
            leader,
            term,
            last_log,
            committed,
            applied,
            snapshot,
            purged,
            replication_lag,
            clock_skew_seconds,
            time_ahead_seconds,
            tasks,
            live_runs,
            runs,
            queues,
            held,
            scrape: Default::default(),
            namespace_tasks,
            namespace_live_runs,
            events,
            backups,
            disk_free_bytes,
            disk_full,
        }
    }
}

impl Metrics {
    /// Renders the OpenMetrics text, including the Raft counters and each database's statistics.
    pub fn render(
        &self,
        raft: &campanile_raft::metrics::Metrics,
        databases: &[(&'static str, Vec<Statistic>)],
    ) -> String {
        let mut text = String::new();
        // Writing into a string cannot fail.
        let _ = encode_registry(&mut text, &self.registry);
        for (name, help, value) in raft.all() {
            let name = format!("campanile_raft_{name}");
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} counter\n{name}_total {value}");
        }
        let name = "campanile_raft_heartbeat_seconds";
        let (below, count, sum) = raft.heartbeats.snapshot();
        let help = "Time from this leader's Raft heartbeat to a follower's response";
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} histogram");
        for (bound, below) in below {
            let _ = writeln!(text, "{name}_bucket{{le=\"{bound}\"}} {below}");
        }
        let _ = writeln!(text, "{name}_bucket{{le=\"+Inf\"}} {count}\n{name}_sum {sum}\n{name}_count {count}");
        // The format requires all samples of a metric to be adjacent.
        let mut statistics: BTreeMap<&str, (&str, String)> = BTreeMap::new();
        for (database, statistic) in
            databases.iter().flat_map(|(name, list)| list.iter().map(move |statistic| (name, statistic)))
        {
            let (_, lines) = statistics.entry(statistic.name).or_insert((statistic.help, String::new()));
            let value = statistic.value;
            let _ = writeln!(lines, "campanile_database_{}{{database=\"{database}\"}} {value}", statistic.name);
        }
        for (name, (help, lines)) in statistics {
            let name = format!("campanile_database_{name}");
            let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} gauge\n{lines}");
        }
        super::process::render(&mut text);
        let _ = encode_eof(&mut text);
        text
    }

    /// Sets the Raft gauges from the replica's status. A leader also exports each other node's lag.
    pub fn set_status(&self, node: NodeId, status: &Status) {
        self.leader.set(status.leader.map_or(0, |leader| leader.0 as i64));
        self.term.set(status.term as i64);
        self.last_log.set(status.last_log as i64);
        self.committed.set(status.committed as i64);
        self.applied.set(status.applied as i64);
        self.snapshot.set(status.snapshot as i64);
        self.purged.set(status.purged as i64);
        // Clear first: membership changes, and only a leader knows the lags.
        self.replication_lag.clear();
        for other in status.nodes.iter().filter(|other| other.id != node) {
            if let Some(lag) = other.lag {
                self.replication_lag.get_or_create(&NodeLabels { node: other.id.0 }).set(lag as i64);
            }
        }
        if let Some(skew) = status.nodes.iter().find(|row| row.id == node).and_then(|row| row.clock_skew_ms) {
            self.clock_skew_seconds.set(skew / 1000.0);
        }
    }

    pub fn set_certificate(&self, certificate: &'static str, validity: Validity) {
        let labels = CertificateLabels { certificate };
        self.certificate_expiry.get_or_create(&labels).set(validity.expires_at.as_millis() / 1000);
        self.certificate_renewal.get_or_create(&labels).set(validity.renew_at.as_millis() / 1000);
    }

    pub fn set_sealing_keys(&self, sealed_with: Option<String>, missing: BTreeSet<String>) {
        self.secrets_sealed.replace(sealed_with, true);
        self.keys_missing.replace(missing, true);
    }

    pub fn set_missing_roles(&self, missing: &BTreeSet<String>) {
        self.roles_missing.replace(missing.iter().cloned(), true);
    }

    pub fn set_unusable_files(&self, files: Vec<String>) {
        self.file_unusable.replace(files, true);
    }

    pub fn set_issuers_without_keys(&self, issuers: Vec<String>) {
        self.issuer_keys_missing.replace(issuers, true);
    }

    /// Exports a summary of the security settings, and whether webhooks are blocked from the cloud metadata service.
    pub fn set_security(&self, summary: String, blocks_metadata: bool) {
        self.egress_protected.replace([summary], blocks_metadata);
    }

    /// Exports how this node limits its commands' resources.
    pub fn set_command_isolation(&self, isolation: &Isolation) {
        self.commands_in_cgroups.replace([isolation.to_string()], isolation.enforces_limits);
    }

    /// Replaces the namespace gauges, dropping those of namespaces that are not in `namespaces`.
    pub fn set_namespaces(&self, namespaces: impl Iterator<Item = (String, Counts)>) {
        self.namespace_tasks.clear();
        self.namespace_live_runs.clear();
        for (namespace, counts) in namespaces {
            let labels = NamespaceLabels { namespace };
            self.namespace_tasks.get_or_create(&labels).set(counts.tasks as i64);
            self.namespace_live_runs.get_or_create(&labels).set(counts.live_runs as i64);
        }
    }

    pub fn count_attempt(&self, outcome: &Outcome) {
        let result = match outcome {
            Outcome::Succeeded => "succeeded",
            Outcome::Retry { .. } => "will_retry",
            Outcome::Failed => "failed",
            Outcome::TimedOut => "timed_out",
            Outcome::Gone => "gone",
            Outcome::Missed => "missed",
        };
        self.attempts.get_or_create(&ResultLabels { result }).inc();
        self.all_attempts.inc();
    }
}

struct Registrar<'a> {
    registry: &'a mut Registry,
}

impl Registrar<'_> {
    fn gauge(&mut self, name: &str, help: &str) -> Gauge {
        let gauge = Gauge::default();
        self.registry.register(name, help, gauge.clone());
        gauge
    }

    fn text_gauges(&mut self, name: &str, label: &'static str, help: &str) -> TextGauges {
        let family = Family::default();
        self.registry.register(name, help, family.clone());
        TextGauges { label, family }
    }

    fn counter(&mut self, name: &str, help: &str) -> Counter {
        let counter = Counter::default();
        self.registry.register(name, help, counter.clone());
        counter
    }

    fn histogram(&mut self, name: &str, help: &str) -> Histogram {
        let histogram = Histogram::new(SECONDS);
        self.registry.register(name, help, histogram.clone());
        histogram
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{Millis, Timestamp};
    use campanile_raft::{NodeStatus, Role};

    use super::*;
    use crate::service::time_ahead;

    fn text_of(metrics: &Metrics) -> String {
        metrics.render(&campanile_raft::metrics::Metrics::default(), &[])
    }

    #[cfg(not(madsim))]
    #[test]
    fn the_guide_lists_every_metric_with_its_kind() {
        use campanile_store::engine::{Disk, FsDisk, Purpose};

        let guide = include_str!("../../../docs/reference/metrics.md");
        let directory = tempfile::tempdir().unwrap();
        let database = FsDisk::open(directory.path()).unwrap().open("state", Purpose::State, &[]).unwrap();
        let databases = [("log", database.statistics()), ("state", database.statistics())];
        let text = Metrics::default().render(&campanile_raft::metrics::Metrics::default(), &databases);
        let types: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
        assert!(types.len() > 40, "{text}");
        for line in types {
            let (name, kind) = line.split_once(' ').unwrap();
            let suffix = if kind == "counter" { "_total" } else { "" };
            let plain = format!("| `{name}{suffix}` | {kind} |");
            let labelled = format!("| `{name}{suffix}{{");
            assert!(guide.contains(&plain) || guide.contains(&labelled), "docs/reference/metrics.md lacks {plain}");
        }
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[test]
    fn database_statistics_are_grouped_by_name() {
        let statistic = |name, value| Statistic { name, help: "What it is", value };
        let databases =
            [("log", vec![statistic("rows", 1), statistic("bytes", 2)]), ("state", vec![statistic("rows", 3)])];
        let text = Metrics::default().render(&campanile_raft::metrics::Metrics::default(), &databases);
        let (_, shown) = text.split_once("# HELP campanile_database").unwrap();
        let expected = "_bytes What it is\n# TYPE campanile_database_bytes gauge\n\
            campanile_database_bytes{database=\"log\"} 2\n\
            # HELP campanile_database_rows What it is\n# TYPE campanile_database_rows gauge\n\
            campanile_database_rows{database=\"log\"} 1\n\
            campanile_database_rows{database=\"state\"} 3\n#";
        assert!(shown.starts_with(expected), "{shown}");
    }

    #[test]
    fn leader_exports_replication_lag() {
        let node = |id, lag| NodeStatus {
            stalled: false,
            transfer: None,
            id: NodeId(id),
            role: Role::Follower,
            peer: String::new(),
            api: String::new(),
            lag,
            last_seen: None,
            clock_skew_ms: None,
            incarnation: None,
            reachable: None,
            tls_error: None,
            probe: Default::default(),
            auth_enabled: None,
        };
        let mut status = Status {
            foreign_caller: None,
            node: NodeId(1),
            cluster: None,
            leader: Some(NodeId(1)),
            leaderless_since: None,
            removed: false,
            term: 7,
            voted_for: NodeId(1),
            elected: true,
            applied: 40,
            committed: 41,
            last_log: 42,
            snapshot: 30,
            purged: 20,
            nodes: vec![node(1, Some(0)), node(2, Some(5)), node(3, None)],
            members_since: (1, 1),
            joint: false,
        };
        let ahead = |status: &Status| time_ahead(status, Timestamp::from_millis(9000), Timestamp::from_millis(7000));
        assert_eq!(ahead(&status), Millis(2000), "the clocks were set back");
        status.nodes[0].clock_skew_ms = Some(-2000.0);
        assert_eq!(ahead(&status), Millis(0), "only this node's clock is behind");
        status.nodes[0].clock_skew_ms = None;

        let metrics = Metrics::default();
        metrics.set_status(NodeId(1), &status);
        let text = text_of(&metrics);
        for line in [
            "campanile_leader 1",
            "campanile_term 7",
            "campanile_last_log_index 42",
            "campanile_committed_index 41",
            "campanile_applied_index 40",
            "campanile_snapshot_index 30",
            "campanile_purged_index 20",
            "campanile_replication_lag_entries{node=\"2\"} 5",
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line} is not in {text}");
        }
        status.nodes.iter_mut().for_each(|node| node.lag = None);
        metrics.set_status(NodeId(1), &status);
        assert!(!text_of(&metrics).contains("lag_entries{"), "the node is no longer the leader");
    }
}
