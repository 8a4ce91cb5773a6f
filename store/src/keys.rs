//! Where every row lies: the families of the state database and how their keys are made.
//!
//! Every key begins with its partition: those that are ids do, and the others have it in front.
//! Keys are big-endian, so that byte order is the order of the values. Ids are places in the log, so that rows keyed by
//! them are written nearly in sequence, which is what the memtable likes best. Keys in random order cost four times as much.
//!
//! | Family        | Key                              | Value                    | Written |
//! |---------------|----------------------------------|--------------------------|---------|
//! | `meta`        | a fixed word                     | position, globals, shards| once per batch |
//! | `names`       | namespace, 0, name; or 1, id     | `TaskId`                 | create, delete |
//! | `tasks`       | `TaskId`                         | `TaskState`              | every fire |
//! | `specs`       | `TaskId`, version                | `TaskSpec`               | create, update |
//! | `versions`    | `TaskId`, superseded version     | ledger lines that need it| update, trim |
//! | `time`        | `wake_at`, kind, id              | `TaskTimer`, token, runs | when a timer is armed; removed in ranges only |
//! | `live`        | `RunId`                          | `Run`, unfinished        | fire, retry, end |
//! | `runs`        | `RunId`                          | `Run`, finished          | end |
//! | `ledger`      | `TaskId`, `scheduled_at`, origin | `LedgerRow`              | fire, except of a one-shot |
//! | `idem`        | namespace, 0, key                | `IdempotencyRow`         | a request with a key |
//! | `idem_expiry` | `expires_at`, namespace, 0, key  | nothing                  | with `idem` |
//! | `nodes`       | `NodeId`                         | `NodeState`              | a node comes or goes |
//! | `namespaces`  | namespace                        | `Namespace`              | what it counts changes |
//!
//! What came later lies in families that there were, under keys of its own, so that a build before it can open the database
//! until the feature level is raised:
//!
//! | In      | Key                                              | Value                | Written |
//! |---------|--------------------------------------------------|----------------------|---------|
//! | `names` | 1, namespace, 0, queue                           | `Queue`              | what it counts changes |
//! | `names` | 2, namespace, 0, queue, 0, priority, share, `RunId` | since when        | a run waits for a worker |
//! | `names` | 3, namespace, 0, worker                          | `WorkerState`        | it is heard, now and then |
//! | `names` | 4, namespace, 0, worker, 0, number               | `ClaimRow`           | a claim is answered |
//! | `names` | 5, namespace, 0, queue, 0, `RunId`               | nothing              | a run for workers fails for good |
//! | `names` | 6, namespace, 0, key                             | `WaitQueue`               | a run of a `concurrency` key comes or goes |
//! | `names` | 7, namespace, 0, key, 0, priority, `RunId`       | nothing              | a run stands in line |
//! | `names` | 8, 0, token; 9, 0, role                          | `AccessToken`, `Role` | somebody creates one |
//! | `names` | 11, namespace, 0, name                           | `Secret`             | somebody gives it a value |
//! | `names` | 10, instant, place in the log                    | `AuditRow`           | somebody does something, or is refused |
//! | `names` | 12, whose, instant, place in the log             | nothing              | with the row of the audit |
//! | `names` | 13, whose                                        | how many             | with the row of the audit |
//! | `idem`  | namespace, 0, 1 or 2, key                        | `IdempotencyRow`     | a run of a `rate_limit` or `dedup` key begins |
//! | `runs`  | `RunId`, kind                                    | checkpoint, output or payload | a worker leaves something, or a run is wanted again |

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

/// `meta`: the last applied index and raft's mark. The only row that is not part of the digest.
pub const POSITION: &[u8] = b"position";
/// `meta`: time, counters, watermark.
pub const GLOBALS: &[u8] = b"globals";
/// `meta`: the shard table.
pub const SHARDS: &[u8] = b"shards";
/// `meta`: how many tokens and rows of the audit there are, once there were any.
pub const ACCESS: &[u8] = b"access";

/// `meta`.
pub fn meta_key(partition: Partition, name: &[u8]) -> Vec<u8> {
    with_partition(partition, name)
}

/// A key that is no id, behind its partition.
fn with_partition(partition: Partition, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(partition.0);
    key.extend_from_slice(rest);
    key
}

/// A place in the time index. Ordered as its key is: by instant, then kind, then id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerKey {
    pub wake_at: Timestamp,
    pub timer: Timer,
}

impl TimerKey {
    /// The last key of a partition before every key of an instant, so that a scan after it starts with that instant.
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

/// Bytes that sort as the instants do: the sign bit is flipped, so that instants before 1970 come first.
pub fn encode_instant(at: Timestamp) -> [u8; 8] {
    ((at.as_millis() as u64) ^ (1 << 63)).to_be_bytes()
}

/// Where the rows of an instant begin in `time` and `idem_expiry`.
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

pub fn run_key(id: RunId) -> [u8; 8] {
    id.0.to_be_bytes()
}

pub fn node_key(partition: Partition, id: NodeId) -> Vec<u8> {
    with_partition(partition, &id.0.to_be_bytes())
}

/// `namespaces`.
pub fn namespace_key(partition: Partition, name: &str) -> Vec<u8> {
    with_partition(partition, name.as_bytes())
}

/// The name of a key of `namespaces`.
pub fn parse_namespace_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.get(1..)?).ok()
}

/// `specs` and `versions`.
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

/// `names` and `idem`. No namespace has a zero byte in its name, so the first one ends it.
pub fn namespaced_key(partition: Partition, namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 2 + name.len());
    key.push(partition.0);
    key.extend_from_slice(namespace.as_bytes());
    key.push(0);
    key.extend_from_slice(name.as_bytes());
    key
}

/// The namespace of a key of `names` or `idem`, other than that of a task without a name.
pub fn parse_key_namespace(key: &[u8]) -> Option<&str> {
    let end = key.iter().skip(1).position(|byte| *byte == 0)?;
    std::str::from_utf8(&key[1..=end]).ok()
}

/// What lies in `names` beside names. No namespace begins with such a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subspace {
    Queue = 1,
    QueueEntry = 2,
    Worker = 3,
    Claim = 4,
    DeadLetter = 5,
    WaitQueue = 6,
    WaitQueueEntry = 7,
    Token = 8,
    Role = 9,
    Audit = 10,
    Secret = 11,
    /// The rows of the audit by whose they are: see [`campanile_model::Actor::share`].
    AuditIndex = 12,
    AuditCount = 13,
    /// See [`campanile_model::TokenReplacement`].
    TokenReplacement = 14,
}

impl Subspace {
    /// What a key of `names` is, if it is not the name of a task.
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

/// What the keys of all of a kind begin with.
pub fn subspace_prefix(partition: Partition, kind: Subspace) -> [u8; 2] {
    [partition.0, kind as u8]
}

/// A queue or a worker; without a name, what all of the namespace begin with.
pub fn subspace_key(partition: Partition, kind: Subspace, namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 3 + name.len());
    key.extend_from_slice(&subspace_prefix(partition, kind));
    key.extend_from_slice(namespace.as_bytes());
    key.push(0);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Namespace and name of the key of a queue or a worker.
pub fn parse_subspace_key(key: &[u8]) -> Option<(&str, &str)> {
    let text = std::str::from_utf8(key.get(2..)?).ok()?;
    text.split_once('\0')
}

/// A row of the audit. They are ordered by time.
pub fn audit_key(partition: Partition, at: Timestamp, position: LogPosition) -> Vec<u8> {
    [&subspace_prefix(partition, Subspace::Audit)[..], &encode_instant(at), &run_key(RunId::at(position))].concat()
}

/// Where the rows of an instant begin.
pub fn audit_prefix(partition: Partition, at: Timestamp) -> Vec<u8> {
    [&subspace_prefix(partition, Subspace::Audit)[..], &encode_instant(at)].concat()
}

/// When it was written.
pub fn parse_audit_time(key: &[u8]) -> Option<Timestamp> {
    key.get(2..)?.first_chunk::<8>().map(|at| decode_instant(*at))
}

/// What lies beside the audit for one of those who share its room.
pub fn audit_bucket_key(partition: Partition, kind: Subspace, bucket: u64) -> Vec<u8> {
    [&subspace_prefix(partition, kind)[..], &bucket.to_be_bytes()].concat()
}

/// Whose it is.
pub fn parse_audit_bucket(key: &[u8]) -> Option<u64> {
    key.get(2..)?.first_chunk::<8>().map(|bucket| u64::from_be_bytes(*bucket))
}

/// The row of the audit with this key, among those of whose it is.
pub fn audit_index_key(bucket: u64, row_key: &[u8]) -> Vec<u8> {
    [&subspace_prefix(Partition(row_key[0]), Subspace::AuditIndex)[..], &bucket.to_be_bytes(), &row_key[2..]].concat()
}

/// The key in the audit of a row that was found among those of whose it is.
pub fn audit_key_from_index(key: &[u8]) -> Option<Vec<u8>> {
    let (partition, suffix) = (Partition(*key.first()?), key.get(10..)?);
    Some([&subspace_prefix(partition, Subspace::Audit)[..], suffix].concat())
}

/// What else is kept for a time among the idempotency keys, which are printable: none begins with such a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlKeyKind {
    /// When the next attempt of a `rate_limit` key may begin.
    Rate = 1,
    /// The run that has a `dedup` key.
    Dedup = 2,
}

/// `idem`, of a key of that kind.
pub fn ttl_key(partition: Partition, kind: TtlKeyKind, namespace: &str, key: &str) -> Vec<u8> {
    let mut bytes = namespaced_key(partition, namespace, "");
    bytes.push(kind as u8);
    bytes.extend_from_slice(key.as_bytes());
    bytes
}

/// What kind a key of `idem` is of, if it is no idempotency key.
pub fn ttl_key_kind(key: &[u8]) -> Option<TtlKeyKind> {
    let kind = *key.get(parse_key_namespace(key)?.len() + 2)?;
    [TtlKeyKind::Rate, TtlKeyKind::Dedup].into_iter().find(|candidate| *candidate as u8 == kind)
}

/// What a run leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunBlob {
    /// For the next attempt.
    Checkpoint,
    /// For those who ask.
    Output,
    /// What the run was given in the place of its task's payload.
    Payload,
    /// The workers that are to do it, each its part.
    Workers,
    /// The run that took its place last, if it had failed for good.
    Replay,
}

/// In `runs`, behind the run itself.
pub fn run_blob_key(id: RunId, kind: RunBlob) -> Vec<u8> {
    let mut key = run_key(id).to_vec();
    key.push(kind as u8);
    key
}

/// `names`, of a task without a name: after all that have one, in the order of their ids.
pub fn unnamed_task_key(namespace: &str, id: TaskId) -> Vec<u8> {
    let mut key = unnamed_task_prefix(id.place().partition(), namespace);
    key.extend_from_slice(&task_key(id));
    key
}

/// What the keys of all tasks without a name begin with.
pub fn unnamed_task_prefix(partition: Partition, namespace: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 10);
    key.push(partition.0);
    key.extend_from_slice(namespace.as_bytes());
    key.push(1);
    key
}

/// `idem_expiry`, of a key of `idem`.
pub fn expiry_key(expires_at: Timestamp, idem_key: &[u8]) -> Vec<u8> {
    let mut bytes = instant_prefix(Partition(idem_key.first().copied().unwrap_or_default()), expires_at).to_vec();
    bytes.extend_from_slice(idem_key);
    bytes
}

/// The instant of a key of `idem_expiry` and the key of `idem` it speaks of.
pub fn parse_expiry_key(key: &[u8]) -> Option<(Timestamp, &[u8])> {
    let (_, rest) = key.split_first()?;
    let (at, idem_key) = rest.split_first_chunk::<8>()?;
    Some((decode_instant(*at), idem_key))
}

/// `time`.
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

/// What tells a task's ledger lines apart, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LedgerKey {
    pub task: TaskId,
    pub scheduled_at: Timestamp,
    pub origin: Origin,
}

/// `ledger`.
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

/// Before every ledger line of the task at or after `at`, and after every earlier one.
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

/// The key after every key that starts with `prefix`: where a scan of the prefix ends. `None` if there is none.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// Whether no key can lie between these ends. An ordered map panics when it is asked for such a range.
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
