//! Every type that is written reads back as it was, and nothing that is read makes a node panic.

use std::ops::Bound;

use campanile_model::codec::{self, Versioned};
use campanile_model::*;
use proptest::prelude::*;
use proptest::sample::Index;

use super::properties::{any_step, live_through};
use crate::effect::TaskTimer;
use crate::engine::Family;
use crate::keys::{self, Beside};
use crate::tables::{
    AccessCounts, AuditCount, Globals, LeaseTimer, LeftRow, NameRow, Position, RetryTimer, VersionRow, WaitingRow,
};

/// What a type does with bytes: whether they decode, and to what they are encoded again, in the form that they had.
type Recode = fn(&[u8]) -> Option<Vec<u8>>;

fn recode<T: Versioned>(bytes: &[u8]) -> Option<Vec<u8>> {
    let value = codec::decode::<T>(bytes).ok()?;
    let newest = bytes[0] == codec::version_at::<T>(Level::NEWEST);
    Some(codec::encode(&value, if newest { Level::NEWEST } else { Level::FIRST }))
}

/// Every versioned type of this crate and of the model.
const TYPES: [Recode; 24] = [
    recode::<Line>,
    recode::<ClaimRow>,
    recode::<Queue>,
    recode::<WorkerState>,
    recode::<LeaseTimer>,
    recode::<WaitingRow>,
    recode::<LeftRow>,
    recode::<Namespace>,
    recode::<Entry>,
    recode::<TaskSpec>,
    recode::<TaskState>,
    recode::<Run>,
    recode::<LedgerRow>,
    recode::<NodeState>,
    recode::<ShardTable>,
    recode::<IdempotencyRow>,
    recode::<Position>,
    recode::<Globals>,
    recode::<AccessCounts>,
    recode::<AuditCount>,
    recode::<NameRow>,
    recode::<RetryTimer>,
    recode::<TaskTimer>,
    recode::<VersionRow>,
];

fn type_of(family: Family, key: &[u8]) -> Recode {
    let word = if family == keys::META { &key[1..] } else { key };
    match (family, word) {
        (keys::META, keys::POSITION) => recode::<Position>,
        (keys::META, keys::GLOBALS) => recode::<Globals>,
        (keys::META, keys::ACCESS) => recode::<AccessCounts>,
        (keys::META, _) => recode::<ShardTable>,
        (keys::NAMES, _) => match Beside::of(key) {
            None => recode::<NameRow>,
            Some(Beside::Queue) => recode::<Queue>,
            Some(Beside::Waiting) => recode::<WaitingRow>,
            Some(Beside::Worker) => recode::<WorkerState>,
            Some(Beside::Claim) => recode::<ClaimRow>,
            Some(Beside::Line) => recode::<Line>,
            Some(Beside::Token) => recode::<AccessToken>,
            Some(Beside::Secret) => recode::<Secret>,
            Some(Beside::Replacement) => recode::<campanile_model::Replacement>,
            Some(Beside::Role) => recode::<Role>,
            Some(Beside::Audit) => recode::<AuditRow>,
            Some(Beside::AuditCount) => recode::<AuditCount>,
            Some(Beside::Dead | Beside::InLine | Beside::AuditOf) => |bytes| Some(bytes.to_vec()),
        },
        (keys::TASKS, _) => recode::<TaskState>,
        (keys::SPECS, _) => recode::<TaskSpec>,
        (keys::VERSIONS, _) => recode::<VersionRow>,
        (keys::TIME, key) => match keys::read_timer(key).expect("a timer's key").timer {
            Timer::Task(_) => recode::<TaskTimer>,
            Timer::Retry(_) => recode::<RetryTimer>,
            Timer::Expire(_) => |bytes| Some(bytes.to_vec()),
            Timer::Leases(_) => recode::<LeaseTimer>,
        },
        (keys::RUNS, key) if key.len() > 8 => recode::<LeftRow>,
        (keys::LIVE | keys::RUNS, _) => recode::<Run>,
        (keys::LEDGER, _) => recode::<LedgerRow>,
        (keys::IDEM, _) => recode::<IdempotencyRow>,
        (keys::IDEM_EXPIRY, _) => |bytes| Some(bytes.to_vec()),
        (keys::NODES, _) => recode::<NodeState>,
        (keys::NAMESPACES, _) => recode::<Namespace>,
        (family, _) => panic!("family {} is not known here", family.0),
    }
}

proptest! {
    #[test]
    fn rows_and_entries_read_back_as_written_and_damaged_ones_do_no_harm(
        steps in proptest::collection::vec(any_step(), 1..40),
        at in any::<Index>(),
        byte in any::<u8>(),
    ) {
        let (m, log) = live_through(&steps);
        let mut written: Vec<(Recode, Vec<u8>)> = Vec::new();
        for (_, entry) in &log {
            written.push((recode::<Entry>, codec::encode(entry, Level::NEWEST)));
        }
        let view = m.view();
        for family in keys::FAMILIES {
            for row in view.read().scan(family, Bound::Unbounded, Bound::Unbounded, false) {
                let (key, value) = row?;
                written.push((type_of(family, &key), value));
            }
        }
        for (recode, bytes) in written {
            prop_assert_eq!(recode(&bytes), Some(bytes.clone()));
            if bytes.is_empty() {
                continue;
            }
            let at = at.index(bytes.len());
            recode(&bytes[..at]);
            let mut damaged = bytes;
            damaged[at] = byte;
            recode(&damaged);
        }
    }

    #[test]
    fn arbitrary_bytes_do_no_harm(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let marked = [&[1], bytes.as_slice()].concat();
        for recode in TYPES {
            recode(&bytes);
            recode(&marked);
        }
    }
}

#[test]
fn a_version_from_the_future_is_refused_by_name() {
    let mut bytes = codec::encode(&NodeState::default(), Level::NEWEST);
    bytes[0] = 9;
    let error = codec::decode::<NodeState>(&bytes).unwrap_err().to_string();
    assert_eq!(error, "node of version 9, but this build reads version 1");
}
