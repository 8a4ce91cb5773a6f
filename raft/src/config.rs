//! The configuration of a replica: its identity, its peers, timeouts and limits.

use std::collections::BTreeMap;
use std::time::Duration;

use campanile_model::{Level, NodeId};
use campanile_seam::tls::Tls;

/// The configuration of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    pub node: NodeId,
    /// The highest feature level that this node advertises, capped by its build. Holding the cluster at a level keeps a
    /// downgrade to an older build possible.
    pub max_level: Level,
    /// The peer address of every initial node; all of them must be given the same list. For a joining node: some
    /// members to contact.
    pub cluster: BTreeMap<NodeId, String>,
    /// Join an existing cluster under a new id, instead of bootstrapping one.
    pub join: bool,
    /// Mutual TLS between nodes. Without it, anyone who reaches the peer port is trusted.
    pub tls: Option<Tls>,
    /// `host:port` to bind. Port 0 takes a free one.
    pub peer_listen: String,
    /// `host:port` under which clients and other nodes reach this node's API.
    pub api_advertise: String,
    /// Whether this node's API requires authentication. Reported to other nodes.
    pub asks_callers: bool,
    pub timing: Timing,
    pub snapshots: SnapshotPolicy,
    /// A leader whose clock is further than this from the median of the reachable voters appends nothing.
    pub max_clock_skew: Duration,
    pub limits: Limits,
}

impl ReplicaConfig {
    /// Creates a configuration with defaults for all optional settings.
    pub fn new(node: NodeId, cluster: BTreeMap<NodeId, String>, peer_listen: String, api_advertise: String) -> Self {
        Self {
            node,
            max_level: Level::NEWEST,
            cluster,
            join: false,
            tls: None,
            peer_listen,
            api_advertise,
            asks_callers: false,
            timing: Timing::default(),
            snapshots: SnapshotPolicy::default(),
            max_clock_skew: Duration::from_millis(500),
            limits: Limits::default(),
        }
    }
}

/// The intervals and timeouts that detect failed nodes.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The interval between the leader's Raft heartbeats.
    pub heartbeat: Duration,
    /// The lower bound of the election timeout. A follower gives up on its leader after `election_max` without contact,
    /// and starts an election after a further random delay between the two bounds. The timeout grows after several
    /// failed elections in a row.
    pub election_min: Duration,
    /// The upper bound of the election timeout.
    pub election_max: Duration,
    /// The interval between a node's heartbeats to the leader.
    pub beat: Duration,
    /// How long a node may deliver after a heartbeat that the leader responded to.
    pub lease: Duration,
    /// The interval for polling conditions that send no notification.
    pub tick: Duration,
    /// A connection between nodes is pinged after being idle for this long.
    pub keep_alive: Duration,
}

impl Timing {
    /// Returns the longest round trip at which a leader works without pauses. It needs an answer to a heartbeat that it
    /// sent within `election_max`, and it sends the next heartbeat only after that answer.
    pub fn max_round_trip(&self) -> Duration {
        self.election_max / 2
    }

    /// Returns the longest sync of the log at which a new leader keeps its followers.
    pub fn max_sync(&self) -> Duration {
        self.election_max * 3 / 4
    }

    /// Returns how long to wait for a node that may well be down, as at a start: a connection, TLS and one call.
    pub(crate) fn probe_timeout(&self) -> Duration {
        (self.max_round_trip() * 5).clamp(Duration::from_secs(1), Duration::from_secs(5))
    }

    /// Returns how long a small call may take, with its connection and the TLS handshake. An answer counts from the
    /// sending of its request, so a late one does no harm.
    pub(crate) fn call_timeout(&self) -> Duration {
        (self.max_round_trip() * 8).max(Duration::from_millis(1600))
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(60),
            election_min: Duration::from_millis(200),
            election_max: Duration::from_millis(400),
            beat: Duration::from_millis(150),
            lease: Duration::from_millis(1500),
            tick: Duration::from_millis(50),
            keep_alive: Duration::from_secs(5),
        }
    }
}

/// When to take a snapshot of the state, so that the log before it can be purged.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotPolicy {
    /// Take a snapshot after this many bytes of log.
    pub log_bytes: u64,
    /// Take a snapshot after this long, if anything was applied meanwhile.
    pub interval: Duration,
    /// Keep about this many bytes of log even if a snapshot covers them, for followers that are slightly behind.
    pub keep_bytes: u64,
    /// The leader keeps up to this many bytes while a follower needs them: one that is down, or is receiving a
    /// snapshot. A follower that needs more is sent a snapshot.
    pub keep_bytes_needed: u64,
}

impl SnapshotPolicy {
    /// Creates a policy that takes a snapshot after `log_bytes` of log, and keeps amounts of log in proportion.
    pub fn after(log_bytes: u64) -> Self {
        Self {
            log_bytes,
            interval: Duration::from_secs(600),
            keep_bytes: log_bytes / 2,
            keep_bytes_needed: log_bytes.saturating_mul(4),
        }
    }
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self::after(128 << 20)
    }
}

/// Limits on the memory used by proposals and the log.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of the log's tail kept in memory for followers that are slightly behind. Entries that are not written yet
    /// are always kept.
    pub log_cache_bytes: usize,
    /// Bytes of proposals, waiting and in flight, that one namespace may have in each lane. All namespaces together may
    /// have a quarter more.
    pub fire_bytes: usize,
    pub outcome_bytes: usize,
    pub api_bytes: usize,
    pub backlog_bytes: usize,
    /// Log entries proposed and not yet applied.
    pub entries_in_flight: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            log_cache_bytes: 8 << 20,
            fire_bytes: 32 << 20,
            outcome_bytes: 16 << 20,
            api_bytes: 32 << 20,
            backlog_bytes: 8 << 20,
            entries_in_flight: 32,
        }
    }
}
