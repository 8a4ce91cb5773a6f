//! The key layout of the state database: its column families, and how their keys are built and parsed.
//!
//! Every key starts with its partition. Ids already contain it; other keys have it as a prefix byte. Keys are
//! big-endian, so that byte order matches value order. Ids are log positions, so rows keyed by id are written almost
//! sequentially, which suits the memtable. Random keys cost four times as much.
//!
//! | Family | Key | Value | Written |
//! |---|---|---|---|
//! | `meta` | a fixed name | applied position, globals, shards | once per batch |
//! | `names` | namespace, 0, name; or namespace, 1, id | `TaskId` | on create and delete |
//! | `tasks` | `TaskId` | `TaskState` | on every fire |
//! | `specs` | `TaskId`, version | `TaskSpec` | on create and update |
//! | `versions` | `TaskId`, superseded version | number of ledger entries that use it | on update and trim |
//! | `time` | `wake_at`, kind, id | `TaskTimer`, token or runs | when a timer is armed; deleted only in ranges |
//! | `live` | `RunId` | unfinished `Run` | on fire, retry and end |
//! | `runs` | `RunId` | finished `Run` | when a run ends |
//! | `ledger` | `TaskId`, `scheduled_at`, origin | `LedgerRow` | on fire, except for a one-shot |
//! | `idem` | namespace, 0, key | `IdempotencyRow` | on a request with an idempotency key |
//! | `idem_expiry` | `expires_at`, namespace, 0, key | empty | with `idem` |
//! | `nodes` | `NodeId` | `NodeState` | when a node goes up or down |
//! | `namespaces` | namespace | `Namespace` | when its counts change |
//!
//! Newer tables live inside those families, under their own key prefixes (see [`Subspace`]), so that an older build can
//! still open the database until the feature level is raised:
//!
//! | Family | Key | Value | Written |
//! |---|---|---|---|
//! | `names` | 1, namespace, 0, queue | `Queue` | when its counts change |
//! | `names` | 2, namespace, 0, queue, rank, `RunId` | time of enqueueing | when a run waits for a worker |
//! | `names` | 3, namespace, 0, worker | `WorkerState` | periodically while the worker is seen |
//! | `names` | 4, namespace, 0, worker, 0, number | `ClaimRow` | when a claim is answered |
//! | `names` | 5, namespace, 0, queue, 0, `RunId` | empty | when a run becomes a dead letter |
//! | `names` | 6, namespace, 0, key | `WaitQueue` | when a run enters or leaves a limit |
//! | `names` | 7, namespace, 0, key, 0, priority, `RunId` | empty | when a run blocks on a limit |
//! | `names` | 8, 0, token; 9, 0, role | `AccessToken`, `Role` | on create |
//! | `names` | 10, instant, log position | `AuditRow` | on an audited action or denial |
//! | `names` | 11, namespace, 0, name | `Secret` | when its value is set |
//! | `names` | 12, audit bucket, instant, log position | empty | with the audit row |
//! | `names` | 13, audit bucket | number of audit rows | with the audit row |
//! | `names` | 14, 0, token | `TokenReplacement` | when a file token's secret is replaced |
//! | `idem` | namespace, 0, 1 or 2, key | `IdempotencyRow` | when a run with a `rate_limit` or `dedup` key starts |
//! | `runs` | `RunId`, kind | see [`RunBlob`] | when a worker stores data, or a run is started manually |

mod work;

use std::ops::Bound;

use campanile_model::{LogPosition, Millis, NodeId, Origin, Partition, RunId, TaskId, Timer, Timestamp};

use crate::engine::Family;
pub use work::*;

pub const META: Family = Family("meta");
pub const NAMES: Family = Family("names");
pub const TASKS: Family = Family("tasks");
pub const SPECS: Family = Family("specs");
pub const VERSIONS: Family = Family("versions");
pub const TIME: Family = Family("time");
pub const LIVE: Family = Family("live");
pub const RUNS: Family = Family("runs");
pub const LEDGER: Family = Family("ledger");
pub const IDEM: Family = Family("idem");
pub const IDEM_EXPIRY: Family = Family("idem_expiry");
pub const NODES: Family = Family("nodes");
pub const NAMESPACES: Family = Family("namespaces");

/// Every family of the state database, in the order in which the digest reads them.
pub const FAMILIES: [Family; 13] =
    [META, NAMES, TASKS, SPECS, VERSIONS, TIME, LIVE, RUNS, LEDGER, IDEM, IDEM_EXPIRY, NODES, NAMESPACES];

/// The row of `meta` with the last applied index and its Raft metadata. It is the only row that the digest excludes.
pub const POSITION: &[u8] = b"position";
/// The row of `meta` with the log time, the global counts, the timer watermark and the feature level.
pub const GLOBALS: &[u8] = b"globals";
/// The row of `meta` with the shard table.
pub const SHARDS: &[u8] = b"shards";
/// The row of `meta` with the numbers of tokens and audit rows. It is absent until there are any.
pub const ACCESS: &[u8] = b"access";

/// Returns the key of a row in `meta`.
pub fn meta_key(partition: Partition, name: &[u8]) -> Vec<u8> {
    with_partition(partition, name)
}

/// Prefixes a key that is not an id with its partition.
fn with_partition(partition: Partition, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(partition.0);
    key.extend_from_slice(rest);
    key
}

/// A position in the time index. It sorts like its encoded key: by instant, then kind, then id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerKey {
    pub wake_at: Timestamp,
    pub timer: Timer,
}

impl TimerKey {
    /// Returns the partition's last possible key before `instant`, so that a scan after it starts at that instant.
    pub fn before(partition: Partition, instant: Timestamp) -> Self {
        let last = LogPosition::new(partition, (1 << 40) - 1, LogPosition::POSITIONS_PER_ENTRY - 1);
        Self { wake_at: instant.saturating_sub(Millis(1)), timer: Timer::Leases(last) }
    }

    pub fn partition(self) -> Partition {
        let position = match self.timer {
            Timer::Task(task) | Timer::Expire(task) => task.place(),
            Timer::Retry(run) => run.place(),
            Timer::Leases(position) => position,
        };
        position.partition()
    }
}

/// Encodes an instant so that byte order is time order. The sign bit is flipped, so instants before 1970 come first.
pub fn encode_instant(at: Timestamp) -> [u8; 8] {
    ((at.as_millis() as u64) ^ (1 << 63)).to_be_bytes()
}

/// Returns the prefix of the keys for the instant `at` in `time` and `idem_expiry`.
pub fn instant_prefix(partition: Partition, at: Timestamp) -> [u8; 9] {
    let mut key = [partition.0; 9];
    key[1..].copy_from_slice(&encode_instant(at));
    key
}

fn decode_instant(bytes: [u8; 8]) -> Timestamp {
    Timestamp::from_millis((u64::from_be_bytes(bytes) ^ (1 << 63)) as i64)
}

pub fn task_key(id: TaskId) -> [u8; 8] {
    id.0.to_be_bytes()
}

/// Returns a run's key in `live` and `runs`.
pub fn run_key(id: RunId) -> [u8; 8] {
    id.0.to_be_bytes()
}

pub fn node_key(partition: Partition, id: NodeId) -> Vec<u8> {
    with_partition(partition, &id.0.to_be_bytes())
}

/// Returns a namespace's key in `namespaces`.
pub fn namespace_key(partition: Partition, name: &str) -> Vec<u8> {
    with_partition(partition, name.as_bytes())
}

/// Returns the name in a key of `namespaces`.
pub fn parse_namespace_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.get(1..)?).ok()
}

/// Returns the key of a task's version in `specs` and `versions`.
pub fn version_key(id: TaskId, version: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(12);
    key.extend_from_slice(&task_key(id));
    key.extend_from_slice(&version.to_be_bytes());
    key
}

pub fn parse_version_key(key: &[u8]) -> Option<(TaskId, u32)> {
    let (id, version) = key.split_at_checked(8)?;
    Some((TaskId(u64::from_be_bytes(id.try_into().ok()?)), u32::from_be_bytes(version.try_into().ok()?)))
}

/// Returns the key of a task name in `names`, or of an idempotency key in `idem`. A zero byte ends the namespace, whose
/// name cannot contain one.
pub fn namespaced_key(partition: Partition, namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 2 + name.len());
    key.push(partition.0);
    key.extend_from_slice(namespace.as_bytes());
    key.push(0);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Returns the namespace of a key from [`namespaced_key`]. Does not work for the key of an unnamed task.
pub fn parse_key_namespace(key: &[u8]) -> Option<&str> {
    let end = key.iter().skip(1).position(|byte| *byte == 0)?;
    std::str::from_utf8(&key[1..=end]).ok()
}

/// The tables that share the `names` family with task names. The discriminant is the key's second byte; no namespace
/// starts with such a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subspace {
    Queue = 1,
    /// Runs that wait in a queue for a worker.
    QueueEntry = 2,
    Worker = 3,
    Claim = 4,
    DeadLetter = 5,
    /// The state of each concurrency or rate limit key.
    WaitQueue = 6,
    /// Runs that are blocked on a limit key.
    WaitQueueEntry = 7,
    Token = 8,
    Role = 9,
    Audit = 10,
    Secret = 11,
    /// An index of the audit rows by bucket: see [`campanile_model::Actor::share`].
    AuditIndex = 12,
    AuditCount = 13,
    /// See [`campanile_model::TokenReplacement`].
    TokenReplacement = 14,
}

impl Subspace {
    /// Returns the subspace of a key in `names`, or `None` for a task name.
    pub fn of(key: &[u8]) -> Option<Self> {
        let work_kinds = [
            Self::Queue,
            Self::QueueEntry,
            Self::Worker,
            Self::Claim,
            Self::DeadLetter,
            Self::WaitQueue,
            Self::WaitQueueEntry,
        ];
        let access_kinds = [
            Self::Token,
            Self::Role,
            Self::Audit,
            Self::Secret,
            Self::AuditIndex,
            Self::AuditCount,
            Self::TokenReplacement,
        ];
        work_kinds.into_iter().chain(access_kinds).find(|kind| key.get(1) == Some(&(*kind as u8)))
    }
}

/// Returns the prefix of all keys in a subspace.
pub fn subspace_prefix(partition: Partition, kind: Subspace) -> [u8; 2] {
    [partition.0, kind as u8]
}

/// Returns the key of a named row in a subspace, such as a queue or a worker. With an empty name, returns the prefix of
/// all such rows in the namespace.
pub fn subspace_key(partition: Partition, kind: Subspace, namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 3 + name.len());
    key.extend_from_slice(&subspace_prefix(partition, kind));
    key.extend_from_slice(namespace.as_bytes());
    key.push(0);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Returns the namespace and name in a key from [`subspace_key`].
pub fn parse_subspace_key(key: &[u8]) -> Option<(&str, &str)> {
    let text = std::str::from_utf8(key.get(2..)?).ok()?;
    text.split_once('\0')
}

/// Returns the key of an audit row. The keys sort by time.
pub fn audit_key(partition: Partition, at: Timestamp, position: LogPosition) -> Vec<u8> {
    [&subspace_prefix(partition, Subspace::Audit)[..], &encode_instant(at), &run_key(RunId::at(position))].concat()
}

/// Returns the prefix of the audit rows written at the instant `at`.
pub fn audit_prefix(partition: Partition, at: Timestamp) -> Vec<u8> {
    [&subspace_prefix(partition, Subspace::Audit)[..], &encode_instant(at)].concat()
}

/// Returns the time in an audit row's key.
pub fn parse_audit_time(key: &[u8]) -> Option<Timestamp> {
    key.get(2..)?.first_chunk::<8>().map(|at| decode_instant(*at))
}

/// Returns an audit bucket's key: the key of its count in [`Subspace::AuditCount`], or the prefix of its entries in
/// [`Subspace::AuditIndex`].
pub fn audit_bucket_key(partition: Partition, kind: Subspace, bucket: u64) -> Vec<u8> {
    [&subspace_prefix(partition, kind)[..], &bucket.to_be_bytes()].concat()
}

/// Returns the bucket in a key of an audit count or of the audit index.
pub fn parse_audit_bucket(key: &[u8]) -> Option<u64> {
    key.get(2..)?.first_chunk::<8>().map(|bucket| u64::from_be_bytes(*bucket))
}

/// Returns the key of the index entry that lists an audit row under its bucket.
pub fn audit_index_key(bucket: u64, row_key: &[u8]) -> Vec<u8> {
    [&subspace_prefix(Partition(row_key[0]), Subspace::AuditIndex)[..], &bucket.to_be_bytes(), &row_key[2..]].concat()
}

/// Returns the key of the audit row that an index entry points to.
pub fn audit_key_from_index(key: &[u8]) -> Option<Vec<u8>> {
    let (partition, suffix) = (Partition(*key.first()?), key.get(10..)?);
    Some([&subspace_prefix(partition, Subspace::Audit)[..], suffix].concat())
}

/// The other kinds of expiring keys in `idem`. The discriminant is the key's first byte after the namespace;
/// idempotency keys are printable, so none starts with such a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlKeyKind {
    /// Stores when the next attempt under a `rate_limit` key may start.
    Rate = 1,
    /// Stores the run that holds a `dedup` key.
    Dedup = 2,
}

/// Returns the key in `idem` for a `rate_limit` or `dedup` key.
pub fn ttl_key(partition: Partition, kind: TtlKeyKind, namespace: &str, key: &str) -> Vec<u8> {
    let mut bytes = namespaced_key(partition, namespace, "");
    bytes.push(kind as u8);
    bytes.extend_from_slice(key.as_bytes());
    bytes
}

/// Returns the kind of a key in `idem`, or `None` for an idempotency key.
pub fn ttl_key_kind(key: &[u8]) -> Option<TtlKeyKind> {
    let kind = *key.get(parse_key_namespace(key)?.len() + 2)?;
    [TtlKeyKind::Rate, TtlKeyKind::Dedup].into_iter().find(|candidate| *candidate as u8 == kind)
}

/// The kinds of JSON values stored next to a run. The discriminant is part of the key, so the order must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunBlob {
    /// Progress saved for the next attempt.
    Checkpoint,
    /// The result of the run, for clients to read.
    Output,
    /// A payload that overrides the task's.
    Payload,
    /// The names of the workers that each get one part of the run.
    Workers,
    /// For a dead letter, the id of the run that last replayed it.
    Replay,
}

/// Returns the key of a run's blob in `runs`. It sorts directly after the run's own key.
pub fn run_blob_key(id: RunId, kind: RunBlob) -> Vec<u8> {
    let mut key = run_key(id).to_vec();
    key.push(kind as u8);
    key
}

/// Returns the key of an unnamed task in `names`. Unnamed tasks sort by id, after the namespace's named tasks.
pub fn unnamed_task_key(namespace: &str, id: TaskId) -> Vec<u8> {
    let mut key = unnamed_task_prefix(id.place().partition(), namespace);
    key.extend_from_slice(&task_key(id));
    key
}

/// Returns the key prefix of a namespace's unnamed tasks.
pub fn unnamed_task_prefix(partition: Partition, namespace: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 10);
    key.push(partition.0);
    key.extend_from_slice(namespace.as_bytes());
    key.push(1);
    key
}

/// Returns the key in `idem_expiry` for a key of `idem`.
pub fn expiry_key(expires_at: Timestamp, idem_key: &[u8]) -> Vec<u8> {
    let mut bytes = instant_prefix(Partition(idem_key.first().copied().unwrap_or_default()), expires_at).to_vec();
    bytes.extend_from_slice(idem_key);
    bytes
}

/// Splits a key of `idem_expiry` into the expiry time and the key of `idem`.
pub fn parse_expiry_key(key: &[u8]) -> Option<(Timestamp, &[u8])> {
    let (_, rest) = key.split_first()?;
    let (at, idem_key) = rest.split_first_chunk::<8>()?;
    Some((decode_instant(*at), idem_key))
}

/// Encodes a timer's key in `time`.
pub fn timer_key(key: TimerKey) -> Vec<u8> {
    let (kind, id) = match key.timer {
        Timer::Task(id) => (0, id.0),
        Timer::Retry(id) => (1, id.0),
        Timer::Expire(id) => (2, id.0),
        Timer::Leases(position) => (3, position.0),
    };
    let mut bytes = Vec::with_capacity(18);
    bytes.extend_from_slice(&instant_prefix(key.partition(), key.wake_at));
    bytes.push(kind);
    bytes.extend_from_slice(&id.to_be_bytes());
    bytes
}

pub fn parse_timer_key(key: &[u8]) -> Option<TimerKey> {
    let (_, rest) = key.split_first()?;
    let (at, rest) = rest.split_first_chunk::<8>()?;
    let (&kind, id) = rest.split_first()?;
    let id = u64::from_be_bytes(id.try_into().ok()?);
    let timer = match kind {
        0 => Timer::Task(TaskId(id)),
        1 => Timer::Retry(RunId(id)),
        2 => Timer::Expire(TaskId(id)),
        3 => Timer::Leases(LogPosition(id)),
        _ => return None,
    };
    Some(TimerKey { wake_at: decode_instant(*at), timer })
}

/// Identifies a ledger entry. It sorts like its encoded key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LedgerKey {
    pub task: TaskId,
    pub scheduled_at: Timestamp,
    pub origin: Origin,
}

/// Encodes an entry's key in `ledger`.
pub fn ledger_key(entry: LedgerKey) -> Vec<u8> {
    let mut key = ledger_prefix(entry.task, entry.scheduled_at);
    match entry.origin {
        Origin::Schedule => key.push(0),
        Origin::Manual(n) => {
            key.push(1);
            key.extend_from_slice(&n.to_be_bytes());
        }
    }
    key
}

/// Returns the prefix of the task's ledger entries at `at`. It sorts after all earlier entries and before all others.
pub fn ledger_prefix(id: TaskId, at: Timestamp) -> Vec<u8> {
    let mut key = Vec::with_capacity(21);
    key.extend_from_slice(&task_key(id));
    key.extend_from_slice(&encode_instant(at));
    key
}

pub fn parse_ledger_key(key: &[u8]) -> Option<LedgerKey> {
    let (id, rest) = key.split_first_chunk::<8>()?;
    let (at, rest) = rest.split_first_chunk::<8>()?;
    let origin = match rest {
        [0] => Origin::Schedule,
        [1, n @ ..] => Origin::Manual(u32::from_be_bytes(n.try_into().ok()?)),
        _ => return None,
    };
    Some(LedgerKey { task: TaskId(u64::from_be_bytes(*id)), scheduled_at: decode_instant(*at), origin })
}

/// Returns the exclusive upper bound for a scan of `prefix`, or `None` if the scan is unbounded.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// Returns whether no key can lie between the bounds. An ordered map panics on such a range.
pub fn is_empty_range(lower: Bound<&[u8]>, upper: Bound<&[u8]>) -> bool {
    match (lower, upper) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) => a >= b,
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::FairnessBucket;
    use proptest::prelude::*;

    use super::*;

    fn any_instant() -> impl Strategy<Value = Timestamp> {
        prop_oneof![any::<i64>(), -3i64..3, Just(i64::MIN), Just(i64::MAX)].prop_map(Timestamp::from_millis)
    }

    fn any_origin() -> impl Strategy<Value = Origin> {
        prop_oneof![Just(Origin::Schedule), any::<u32>().prop_map(Origin::Manual)]
    }

    fn any_timer() -> impl Strategy<Value = TimerKey> {
        let id = prop_oneof![any::<u64>(), 0u64..3];
        (any_instant(), 0..4, id).prop_map(|(wake_at, kind, id)| {
            let timer = match kind {
                0 => Timer::Task(TaskId(id)),
                1 => Timer::Retry(RunId(id)),
                2 => Timer::Expire(TaskId(id)),
                _ => Timer::Leases(LogPosition(id)),
            };
            TimerKey { wake_at, timer }
        })
    }

    fn any_ledger_key() -> impl Strategy<Value = LedgerKey> {
        (0u64..3, any_instant(), any_origin()).prop_map(|(id, scheduled_at, origin)| LedgerKey {
            task: TaskId(id),
            scheduled_at,
            origin,
        })
    }

    fn any_queue_position() -> impl Strategy<Value = QueuePosition> {
        (any::<i8>(), 0u16..3, 0u16..3, 0u64..3).prop_map(|(priority, share, labels, run)| QueuePosition {
            rank: Rank::new(priority, FairnessBucket(share), labels),
            run: RunId(run),
        })
    }

    #[test]
    fn an_audit_index_key_yields_its_row_and_bucket() {
        let position = LogPosition::new(Partition(3), 7, 2);
        let row = audit_key(Partition(3), Timestamp::from_millis(5), position);
        let index_key = audit_index_key(77, &row);
        assert!(index_key.starts_with(&audit_bucket_key(Partition(3), Subspace::AuditIndex, 77)));
        assert_eq!((audit_key_from_index(&index_key), parse_audit_bucket(&index_key)), (Some(row), Some(77)));
    }

    proptest! {
        #[test]
        fn queue_entry_keys_sort_by_position_and_round_trip(a in any_queue_position(), b in any_queue_position()) {
            let queue = subspace_key(Partition::FIRST, Subspace::Queue, "default", "mail");
            prop_assert_eq!(parse_subspace_key(&queue), Some(("default", "mail")));
            if a.rank.labels == b.rank.labels {
                prop_assert_eq!(queue_entry_key(&queue, a).cmp(&queue_entry_key(&queue, b)), a.cmp(&b));
            }
            let key = queue_entry_key(&queue, a);
            prop_assert_eq!(parse_queue_entry_key(&key), Some((queue.clone(), a)));
            prop_assert!(queue_entry_key(&queue, a).starts_with(&queue_rank_prefix(&queue, a.rank)));
        }

        #[test]
        fn timer_keys_sort_like_timers_and_round_trip(a in any_timer(), b in any_timer()) {
            prop_assert_eq!(timer_key(a).cmp(&timer_key(b)), a.partition().cmp(&b.partition()).then(a.cmp(&b)));
            prop_assert_eq!(parse_timer_key(&timer_key(a)), Some(a));
        }

        #[test]
        fn ledger_keys_sort_like_entries_and_round_trip(a in any_ledger_key(), b in any_ledger_key()) {
            prop_assert_eq!(ledger_key(a).cmp(&ledger_key(b)), a.cmp(&b));
            prop_assert_eq!(parse_ledger_key(&ledger_key(a)), Some(a));
            prop_assert!(ledger_prefix(a.task, a.scheduled_at) < ledger_key(a));
        }

        #[test]
        fn expiry_keys_sort_by_instant_and_round_trip(a in any_instant(), b in any_instant(), key in "[a-z]{0,4}") {
            let named = namespaced_key(Partition::FIRST, "default", &key);
            prop_assert_eq!(parse_key_namespace(&named), Some("default"));
            let (x, y) = (expiry_key(a, &named), expiry_key(b, &named));
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
            prop_assert_eq!(parse_expiry_key(&x), Some((a, named.as_slice())));
        }

        #[test]
        fn arbitrary_keys_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = parse_timer_key(&bytes);
            let _ = parse_ledger_key(&bytes);
            let _ = parse_expiry_key(&bytes);
            let _ = parse_queue_entry_key(&bytes);
            let _ = parse_subspace_key(&bytes);
            let _ = audit_key_from_index(&bytes);
            let _ = parse_audit_bucket(&bytes);
            let _ = ttl_key_kind(&bytes);
        }

        #[test]
        fn prefix_end_sorts_after_every_key_with_the_prefix(
            prefix in proptest::collection::vec(prop_oneof![Just(0xffu8), any::<u8>()], 1..4),
            rest in proptest::collection::vec(any::<u8>(), 0..4),
        ) {
            let key = [prefix.as_slice(), &rest].concat();
            match prefix_end(&prefix) {
                Some(end) => prop_assert!(key < end && !end.starts_with(&prefix)),
                None => prop_assert!(prefix.iter().all(|byte| *byte == 0xff)),
            }
        }
    }
}
