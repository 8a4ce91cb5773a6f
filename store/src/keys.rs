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
//! | `names` | 6, namespace, 0, key                             | `Line`               | a run of a `concurrency` key comes or goes |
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

use campanile_model::{LogPlace, Millis, NodeId, Origin, Partition, RunId, TaskId, Timer, Timestamp};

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
pub fn meta(partition: Partition, word: &[u8]) -> Vec<u8> {
    after_partition(partition, word)
}

/// A key that is no id, behind its partition.
fn after_partition(partition: Partition, rest: &[u8]) -> Vec<u8> {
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
        let last = LogPlace::new(partition, (1 << 40) - 1, LogPlace::POSITIONS_PER_ENTRY - 1);
        Self { wake_at: instant.saturating_sub(Millis(1)), timer: Timer::Leases(last) }
    }

    pub fn partition(self) -> Partition {
        let place = match self.timer {
            Timer::Task(task) | Timer::Expire(task) => task.place(),
            Timer::Retry(run) => run.place(),
            Timer::Leases(place) => place,
        };
        place.partition()
    }
}

/// Bytes that sort as the instants do: the sign bit is flipped, so that instants before 1970 come first.
pub fn instant(at: Timestamp) -> [u8; 8] {
    ((at.as_millis() as u64) ^ (1 << 63)).to_be_bytes()
}

/// Where the rows of an instant begin in `time` and `idem_expiry`.
pub fn instant_in(partition: Partition, at: Timestamp) -> [u8; 9] {
    let mut key = [partition.0; 9];
    key[1..].copy_from_slice(&instant(at));
    key
}

fn read_instant(bytes: [u8; 8]) -> Timestamp {
    Timestamp::from_millis((u64::from_be_bytes(bytes) ^ (1 << 63)) as i64)
}

pub fn task(id: TaskId) -> [u8; 8] {
    id.0.to_be_bytes()
}

pub fn run(id: RunId) -> [u8; 8] {
    id.0.to_be_bytes()
}

pub fn node(partition: Partition, id: NodeId) -> Vec<u8> {
    after_partition(partition, &id.0.to_be_bytes())
}

/// `namespaces`.
pub fn namespace(partition: Partition, name: &str) -> Vec<u8> {
    after_partition(partition, name.as_bytes())
}

/// The name of a key of `namespaces`.
pub fn read_namespace(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.get(1..)?).ok()
}

/// `specs` and `versions`.
pub fn version(id: TaskId, version: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(12);
    key.extend_from_slice(&task(id));
    key.extend_from_slice(&version.to_be_bytes());
    key
}

pub fn read_version(key: &[u8]) -> Option<(TaskId, u32)> {
    let (id, version) = key.split_at_checked(8)?;
    Some((TaskId(u64::from_be_bytes(id.try_into().ok()?)), u32::from_be_bytes(version.try_into().ok()?)))
}

/// `names` and `idem`. No namespace has a zero byte in its name, so the first one ends it.
pub fn named(partition: Partition, namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 2 + name.len());
    key.push(partition.0);
    key.extend_from_slice(namespace.as_bytes());
    key.push(0);
    key.extend_from_slice(name.as_bytes());
    key
}

/// The namespace of a key of `names` or `idem`, other than that of a task without a name.
pub fn namespace_of(named: &[u8]) -> Option<&str> {
    let end = named.iter().skip(1).position(|byte| *byte == 0)?;
    std::str::from_utf8(&named[1..=end]).ok()
}

/// What lies in `names` beside names. No namespace begins with such a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beside {
    Queue = 1,
    Waiting = 2,
    Worker = 3,
    Claim = 4,
    Dead = 5,
    Line = 6,
    InLine = 7,
    Token = 8,
    Role = 9,
    Audit = 10,
    Secret = 11,
    /// The rows of the audit by whose they are: see [`campanile_model::Actor::share`].
    AuditOf = 12,
    AuditCount = 13,
    /// See [`campanile_model::Replacement`].
    Replacement = 14,
}

impl Beside {
    /// What a key of `names` is, if it is not the name of a task.
    pub fn of(key: &[u8]) -> Option<Self> {
        let of_work = [Self::Queue, Self::Waiting, Self::Worker, Self::Claim, Self::Dead, Self::Line, Self::InLine];
        let of_access =
            [Self::Token, Self::Role, Self::Audit, Self::Secret, Self::AuditOf, Self::AuditCount, Self::Replacement];
        of_work.into_iter().chain(of_access).find(|kind| key.get(1) == Some(&(*kind as u8)))
    }
}

/// What the keys of all of a kind begin with.
pub fn beside(partition: Partition, kind: Beside) -> [u8; 2] {
    [partition.0, kind as u8]
}

/// A queue or a worker; without a name, what all of the namespace begin with.
pub fn beside_named(partition: Partition, kind: Beside, namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 3 + name.len());
    key.extend_from_slice(&beside(partition, kind));
    key.extend_from_slice(namespace.as_bytes());
    key.push(0);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Namespace and name of the key of a queue or a worker.
pub fn read_beside(key: &[u8]) -> Option<(&str, &str)> {
    let text = std::str::from_utf8(key.get(2..)?).ok()?;
    text.split_once('\0')
}

/// A row of the audit. They are ordered by time.
pub fn audit(partition: Partition, at: Timestamp, place: LogPlace) -> Vec<u8> {
    [&beside(partition, Beside::Audit)[..], &instant(at), &run(RunId::at(place))].concat()
}

/// Where the rows of an instant begin.
pub fn audit_from(partition: Partition, at: Timestamp) -> Vec<u8> {
    [&beside(partition, Beside::Audit)[..], &instant(at)].concat()
}

/// When it was written.
pub fn read_audit(key: &[u8]) -> Option<Timestamp> {
    key.get(2..)?.first_chunk::<8>().map(|at| read_instant(*at))
}

/// What lies beside the audit for one of those who share its room.
pub fn audit_share(partition: Partition, kind: Beside, share: u64) -> Vec<u8> {
    [&beside(partition, kind)[..], &share.to_be_bytes()].concat()
}

/// Whose it is.
pub fn read_audit_share(key: &[u8]) -> Option<u64> {
    key.get(2..)?.first_chunk::<8>().map(|share| u64::from_be_bytes(*share))
}

/// The row of the audit with this key, among those of whose it is.
pub fn audit_of(share: u64, audit: &[u8]) -> Vec<u8> {
    [&beside(Partition(audit[0]), Beside::AuditOf)[..], &share.to_be_bytes(), &audit[2..]].concat()
}

/// The key in the audit of a row that was found among those of whose it is.
pub fn read_audit_of(key: &[u8]) -> Option<Vec<u8>> {
    let (partition, place) = (Partition(*key.first()?), key.get(10..)?);
    Some([&beside(partition, Beside::Audit)[..], place].concat())
}

/// What else is kept for a time among the idempotency keys, which are printable: none begins with such a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// When the next attempt of a `rate_limit` key may begin.
    Rate = 1,
    /// The run that has a `dedup` key.
    Dedup = 2,
}

/// `idem`, of a key of that kind.
pub fn kept(partition: Partition, kind: Kept, namespace: &str, key: &str) -> Vec<u8> {
    let mut named = named(partition, namespace, "");
    named.push(kind as u8);
    named.extend_from_slice(key.as_bytes());
    named
}

/// What kind a key of `idem` is of, if it is no idempotency key.
pub fn kept_kind(named: &[u8]) -> Option<Kept> {
    let kind = *named.get(namespace_of(named)?.len() + 2)?;
    [Kept::Rate, Kept::Dedup].into_iter().find(|kept| *kept as u8 == kind)
}

/// What a run leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// For the next attempt.
    Checkpoint,
    /// For those who ask.
    Output,
    /// What the run was given in the place of its task's payload.
    Payload,
    /// The workers that are to do it, each its part.
    Workers,
    /// The run that took its place last, if it had failed for good.
    Successor,
}

/// In `runs`, behind the run itself.
pub fn left(id: RunId, what: Left) -> Vec<u8> {
    let mut key = run(id).to_vec();
    key.push(what as u8);
    key
}

/// `names`, of a task without a name: after all that have one, in the order of their ids.
pub fn unnamed(namespace: &str, id: TaskId) -> Vec<u8> {
    let mut key = unnamed_prefix(id.place().partition(), namespace);
    key.extend_from_slice(&task(id));
    key
}

/// What the keys of all tasks without a name begin with.
pub fn unnamed_prefix(partition: Partition, namespace: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 10);
    key.push(partition.0);
    key.extend_from_slice(namespace.as_bytes());
    key.push(1);
    key
}

/// `idem_expiry`, of a key of `idem`.
pub fn key_expiry(expires_at: Timestamp, named: &[u8]) -> Vec<u8> {
    let mut bytes = instant_in(Partition(named.first().copied().unwrap_or_default()), expires_at).to_vec();
    bytes.extend_from_slice(named);
    bytes
}

/// The instant of a key of `idem_expiry` and the key of `idem` it speaks of.
pub fn read_key_expiry(key: &[u8]) -> Option<(Timestamp, &[u8])> {
    let (_, rest) = key.split_first()?;
    let (at, named) = rest.split_first_chunk::<8>()?;
    Some((read_instant(*at), named))
}

/// `time`.
pub fn timer(key: TimerKey) -> Vec<u8> {
    let (kind, id) = match key.timer {
        Timer::Task(id) => (0, id.0),
        Timer::Retry(id) => (1, id.0),
        Timer::Expire(id) => (2, id.0),
        Timer::Leases(place) => (3, place.0),
    };
    let mut bytes = Vec::with_capacity(18);
    bytes.extend_from_slice(&instant_in(key.partition(), key.wake_at));
    bytes.push(kind);
    bytes.extend_from_slice(&id.to_be_bytes());
    bytes
}

pub fn read_timer(key: &[u8]) -> Option<TimerKey> {
    let (_, rest) = key.split_first()?;
    let (at, rest) = rest.split_first_chunk::<8>()?;
    let (&kind, id) = rest.split_first()?;
    let id = u64::from_be_bytes(id.try_into().ok()?);
    let timer = match kind {
        0 => Timer::Task(TaskId(id)),
        1 => Timer::Retry(RunId(id)),
        2 => Timer::Expire(TaskId(id)),
        3 => Timer::Leases(LogPlace(id)),
        _ => return None,
    };
    Some(TimerKey { wake_at: read_instant(*at), timer })
}

/// What tells a task's ledger lines apart, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineKey {
    pub task: TaskId,
    pub scheduled_at: Timestamp,
    pub origin: Origin,
}

/// `ledger`.
pub fn ledger(line: LineKey) -> Vec<u8> {
    let mut key = ledger_from(line.task, line.scheduled_at);
    match line.origin {
        Origin::Schedule => key.push(0),
        Origin::Manual(n) => {
            key.push(1);
            key.extend_from_slice(&n.to_be_bytes());
        }
    }
    key
}

/// Before every ledger line of the task at or after `at`, and after every earlier one.
pub fn ledger_from(id: TaskId, at: Timestamp) -> Vec<u8> {
    let mut key = Vec::with_capacity(21);
    key.extend_from_slice(&task(id));
    key.extend_from_slice(&instant(at));
    key
}

pub fn read_ledger(key: &[u8]) -> Option<LineKey> {
    let (id, rest) = key.split_first_chunk::<8>()?;
    let (at, rest) = rest.split_first_chunk::<8>()?;
    let origin = match rest {
        [0] => Origin::Schedule,
        [1, n @ ..] => Origin::Manual(u32::from_be_bytes(n.try_into().ok()?)),
        _ => return None,
    };
    Some(LineKey { task: TaskId(u64::from_be_bytes(*id)), scheduled_at: read_instant(*at), origin })
}

/// The key after every key that starts with `prefix`: where a scan of the prefix ends. `None` if there is none.
pub fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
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
    use campanile_model::Share;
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
                _ => Timer::Leases(LogPlace(id)),
            };
            TimerKey { wake_at, timer }
        })
    }

    fn any_line() -> impl Strategy<Value = LineKey> {
        (0u64..3, any_instant(), any_origin()).prop_map(|(id, scheduled_at, origin)| LineKey {
            task: TaskId(id),
            scheduled_at,
            origin,
        })
    }

    fn any_place() -> impl Strategy<Value = Place> {
        (any::<i8>(), 0u16..3, 0u16..3, 0u64..3).prop_map(|(priority, share, labels, run)| Place {
            rank: Rank::new(priority, Share(share), labels),
            run: RunId(run),
        })
    }

    #[test]
    fn a_row_of_the_audit_is_found_by_whose_it_is() {
        let place = LogPlace::new(Partition(3), 7, 2);
        let row = audit(Partition(3), Timestamp::from_millis(5), place);
        let of = audit_of(77, &row);
        assert!(of.starts_with(&audit_share(Partition(3), Beside::AuditOf, 77)));
        assert_eq!((read_audit_of(&of), read_audit_share(&of)), (Some(row), Some(77)));
    }

    proptest! {
        #[test]
        fn places_in_a_queue_sort_as_runs_go_and_read_back(a in any_place(), b in any_place()) {
            let queue = beside_named(Partition::FIRST, Beside::Queue, "default", "mail");
            prop_assert_eq!(read_beside(&queue), Some(("default", "mail")));
            if a.rank.labels == b.rank.labels {
                prop_assert_eq!(waiting(&queue, a).cmp(&waiting(&queue, b)), a.cmp(&b));
            }
            let key = waiting(&queue, a);
            prop_assert_eq!(read_waiting(&key), Some((queue.clone(), a)));
            prop_assert!(waiting(&queue, a).starts_with(&waiting_of(&queue, a.rank)));
        }

        #[test]
        fn timer_keys_sort_as_timers_and_read_back(a in any_timer(), b in any_timer()) {
            prop_assert_eq!(timer(a).cmp(&timer(b)), a.partition().cmp(&b.partition()).then(a.cmp(&b)));
            prop_assert_eq!(read_timer(&timer(a)), Some(a));
        }

        #[test]
        fn ledger_keys_sort_as_lines_and_read_back(a in any_line(), b in any_line()) {
            prop_assert_eq!(ledger(a).cmp(&ledger(b)), a.cmp(&b));
            prop_assert_eq!(read_ledger(&ledger(a)), Some(a));
            prop_assert!(ledger_from(a.task, a.scheduled_at) < ledger(a));
        }

        #[test]
        fn expiry_keys_sort_by_instant_and_read_back(a in any_instant(), b in any_instant(), key in "[a-z]{0,4}") {
            let named = named(Partition::FIRST, "default", &key);
            prop_assert_eq!(namespace_of(&named), Some("default"));
            let (x, y) = (key_expiry(a, &named), key_expiry(b, &named));
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
            prop_assert_eq!(read_key_expiry(&x), Some((a, named.as_slice())));
        }

        #[test]
        fn arbitrary_keys_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = read_timer(&bytes);
            let _ = read_ledger(&bytes);
            let _ = read_key_expiry(&bytes);
            let _ = read_waiting(&bytes);
            let _ = read_beside(&bytes);
            let _ = read_audit_of(&bytes);
            let _ = read_audit_share(&bytes);
            let _ = kept_kind(&bytes);
        }

        #[test]
        fn the_end_of_a_prefix_is_after_all_it_starts(
            prefix in proptest::collection::vec(prop_oneof![Just(0xffu8), any::<u8>()], 1..4),
            rest in proptest::collection::vec(any::<u8>(), 0..4),
        ) {
            let key = [prefix.as_slice(), &rest].concat();
            match after_prefix(&prefix) {
                Some(end) => prop_assert!(key < end && !end.starts_with(&prefix)),
                None => prop_assert!(prefix.iter().all(|byte| *byte == 0xff)),
            }
        }
    }
}
