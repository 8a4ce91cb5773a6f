//! Tests that every stored type round-trips, and that decoding damaged bytes never panics.

use std::ops::Bound;

use campanile_model::codec::{self, Versioned};
use campanile_model::*;
use proptest::prelude::*;
use proptest::sample::Index;

use super::properties::{any_step, run_history};
use crate::effect::TaskTimer;
use crate::engine::Family;
use crate::schema::{
    self, AccessCounts, AppliedPosition, AuditCount, Globals, LeaseTimer, NameRow, QueueEntryRow, RetryTimer,
    RunBlobRow, Subspace, VersionRow,
};

/// Decodes bytes as one type and encodes them again in the same format version. Returns `None` if they do not decode.
type Recode = fn(&[u8]) -> Option<Vec<u8>>;

fn recode<T: Versioned>(bytes: &[u8]) -> Option<Vec<u8>> {
    let value = codec::decode::<T>(bytes).ok()?;
    let newest = bytes[0] == codec::version_at::<T>(Level::NEWEST);
    Some(codec::encode(&value, if newest { Level::NEWEST } else { Level::FIRST }))
}

/// Every versioned type of this crate and of the model.
const TYPES: [Recode; 46] = [
    recode::<TaskCounts>,
    recode::<JobCounts>,
    recode::<DelayedJob>,
    recode::<schema::FailureRow>,
    recode::<campanile_model::VersionRecord>,
    recode::<campanile_model::Pauses>,
    recode::<campanile_model::Outages>,
    recode::<campanile_model::MinuteCounts>,
    recode::<campanile_model::CalendarRow>,
    recode::<campanile_model::CalendarChange>,
    recode::<campanile_model::Backfills>,
    recode::<schema::BackfillTimer>,
    recode::<schema::BackfillTimes>,
    recode::<schema::RearmCursor>,
    recode::<schema::IndexCursor>,
    recode::<campanile_model::GraphHeader>,
    recode::<campanile_model::CompiledStep>,
    recode::<campanile_model::Edges>,
    recode::<campanile_model::WorkflowRun>,
    recode::<campanile_model::StepRow>,
    recode::<schema::CallsRow>,
    recode::<schema::StepNumberRow>,
    recode::<WaitQueue>,
    recode::<ClaimRow>,
    recode::<Queue>,
    recode::<WorkerState>,
    recode::<LeaseTimer>,
    recode::<QueueEntryRow>,
    recode::<RunBlobRow>,
    recode::<Namespace>,
    recode::<Entry>,
    recode::<TaskSpec>,
    recode::<TaskState>,
    recode::<Run>,
    recode::<LedgerRow>,
    recode::<NodeState>,
    recode::<ShardTable>,
    recode::<IdempotencyRow>,
    recode::<AppliedPosition>,
    recode::<Globals>,
    recode::<AccessCounts>,
    recode::<AuditCount>,
    recode::<NameRow>,
    recode::<RetryTimer>,
    recode::<TaskTimer>,
    recode::<VersionRow>,
];

fn recoder_for(family: Family, key: &[u8]) -> Recode {
    let name = if family == schema::META { &key[1..] } else { key };
    match (family, name) {
        (schema::META, schema::POSITION) => recode::<AppliedPosition>,
        (schema::META, schema::GLOBALS) => recode::<Globals>,
        (schema::META, schema::ACCESS) => recode::<AccessCounts>,
        (schema::META, _) => recode::<ShardTable>,
        (schema::NAMES, _) => match Subspace::of(key) {
            None => recode::<NameRow>,
            Some(Subspace::Queue) => recode::<Queue>,
            Some(Subspace::QueueEntry) => recode::<QueueEntryRow>,
            Some(Subspace::Worker) => recode::<WorkerState>,
            Some(Subspace::Claim) => recode::<ClaimRow>,
            Some(Subspace::WaitQueue) => recode::<WaitQueue>,
            Some(Subspace::Token) => recode::<AccessToken>,
            Some(Subspace::Secret) => recode::<Secret>,
            Some(Subspace::Role) => recode::<Role>,
            Some(Subspace::Audit) => recode::<AuditRow>,
            Some(Subspace::AuditCount) => recode::<AuditCount>,
            Some(Subspace::DeadLetter | Subspace::WaitQueueEntry | Subspace::AuditIndex) => {
                |bytes| Some(bytes.to_vec())
            }
        },
        (schema::TASKS, _) => recode::<TaskState>,
        (schema::SPECS, _) => recode::<TaskSpec>,
        (schema::VERSIONS, _) => recode::<VersionRow>,
        (schema::TIME, key) => match schema::parse_timer_key(key).expect("a timer's key").timer {
            Timer::Task(_) => recode::<TaskTimer>,
            Timer::Retry(_) => recode::<RetryTimer>,
            Timer::Expire(_) => |bytes| Some(bytes.to_vec()),
            Timer::Leases(_) => recode::<LeaseTimer>,
        },
        (schema::RUNS, key) if key.len() > 8 => recode::<RunBlobRow>,
        (schema::LIVE | schema::RUNS, _) => recode::<Run>,
        (schema::LEDGER, _) => recode::<LedgerRow>,
        (schema::IDEM, _) => recode::<IdempotencyRow>,
        (schema::IDEM_EXPIRY, _) => |bytes| Some(bytes.to_vec()),
        (schema::TOKEN_REPLACEMENTS, _) => recode::<campanile_model::Replacement>,
        (schema::HISTORY, [_]) => recode::<campanile_model::Outages>,
        (schema::HISTORY, key) if key.len() == 8 => recode::<campanile_model::Pauses>,
        (schema::HISTORY, _) => recode::<campanile_model::VersionRecord>,
        (schema::RUN_INDEX, [_, 0]) => recode::<schema::IndexCursor>,
        (schema::RUN_INDEX, [_, 1, ..]) => recode::<campanile_model::MinuteCounts>,
        (schema::COUNTS, [_, 0, ..]) => recode::<TaskCounts>,
        (schema::COUNTS, _) => recode::<JobCounts>,
        (schema::FAILURES, [_, 0, ..]) => recode::<schema::FailureRow>,
        (schema::DELAYED, [_, 0, ..]) => recode::<DelayedJob>,
        (schema::RUN_INDEX | schema::FAILURES | schema::DELAYED | schema::RUN_LABELS, _) => {
            |bytes| Some(bytes.to_vec())
        }
        (schema::NODES, _) => recode::<NodeState>,
        (schema::NAMESPACES, _) => recode::<Namespace>,
        (family, _) => panic!("no decoder for column family {}", family.name),
    }
}

proptest! {
    #[test]
    fn rows_and_entries_round_trip_and_damage_does_not_panic(
        steps in proptest::collection::vec(any_step(), 1..40),
        at in any::<Index>(),
        byte in any::<u8>(),
    ) {
        let (m, log) = run_history(&steps);
        let mut written: Vec<(Recode, Vec<u8>)> = Vec::new();
        for (_, entry) in &log {
            written.push((recode::<Entry>, codec::encode(entry, Level::NEWEST)));
        }
        let view = m.view();
        for family in schema::FAMILIES {
            for row in view.read().scan(family, Bound::Unbounded, Bound::Unbounded, false) {
                let (key, value) = row?;
                written.push((recoder_for(family, &key), value));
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
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let versioned = [&[1], bytes.as_slice()].concat();
        for recode in TYPES {
            recode(&bytes);
            recode(&versioned);
        }
    }
}

#[test]
fn unknown_format_version_error_names_the_type() {
    let mut bytes = codec::encode(&NodeState::default(), Level::NEWEST);
    bytes[0] = 9;
    let error = codec::decode::<NodeState>(&bytes).unwrap_err().to_string();
    assert_eq!(error, "node of version 9, but this build reads version 1");
}
