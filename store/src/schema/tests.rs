//! Keys sort like the values that they encode, and parse back to them.

use campanile_model::{FairnessBucket, LogPosition, Origin, RunId, TaskId, Timer, Timestamp};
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
    let position = LogPosition::new(7, 2);
    let row = audit_key(Timestamp::from_millis(5), position);
    let index_key = audit_index_key(77, &row);
    assert!(index_key.starts_with(&audit_bucket_key(Subspace::AuditIndex, 77)));
    assert_eq!((audit_key_from_index(&index_key), parse_audit_bucket(&index_key)), (Some(row), Some(77)));
}

proptest! {
    #[test]
    fn queue_entry_keys_sort_by_position_and_round_trip(a in any_queue_position(), b in any_queue_position()) {
        let queue = subspace_key(Subspace::Queue, "default", "mail");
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
        prop_assert_eq!(timer_key(a).cmp(&timer_key(b)), a.cmp(&b));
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
        let named = namespaced_key("default", &key);
        prop_assert_eq!(parse_key_namespace(&named), Some("default"));
        let x = expiry_key(a, &named);
        let y = expiry_key(b, &named);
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
