//! Tests that every stored type round-trips, and that decoding damaged bytes never panics.

use campanile_model::*;
use proptest::prelude::*;
use proptest::sample::Index;

use super::properties::{any_step, run_history};
use super::row_types::{Recode, recode, typed_rows};
use crate::effect::TaskTimer;
use crate::schema::{
    self, AccessCounts, AppliedPosition, AuditCount, Globals, LeaseTimer, NameRow, QueueEntryRow, RetryTimer,
    RunBlobRow, VersionRow,
};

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
        written.extend(typed_rows(&m).into_iter().map(|(row_type, value)| (row_type.recode, value)));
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
