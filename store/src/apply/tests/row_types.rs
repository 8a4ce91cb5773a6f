//! The type of every stored row, for the tests of formats.

use std::ops::Bound;

use campanile_model::codec::{self, Versioned};
use campanile_model::fixtures::Fixtures;
use campanile_model::*;

use crate::apply::testing::Machine;
use crate::effect::TaskTimer;
use crate::engine::Family;
use crate::schema::{self, Subspace};

/// Decodes bytes as one type and encodes them again in the same format version. Returns `None` if they do not decode.
pub type Recode = fn(&[u8]) -> Option<Vec<u8>>;

pub fn recode<T: Versioned>(bytes: &[u8]) -> Option<Vec<u8>> {
    let value = codec::decode::<T>(bytes).ok()?;
    let newest = bytes[0] == codec::version_at::<T>(Level::NEWEST);
    Some(codec::encode(&value, if newest { Level::NEWEST } else { Level::FIRST }))
}

pub struct RowType {
    pub recode: Recode,
    pub add_fixture: fn(&mut Fixtures, &[u8]),
}

/// Returns the values of a state's rows with their types.
pub fn typed_rows(machine: &Machine) -> Vec<(RowType, Vec<u8>)> {
    let view = machine.view();
    let mut rows = Vec::new();
    for family in schema::FAMILIES {
        for row in view.read().scan(family, Bound::Unbounded, Bound::Unbounded, false) {
            let (key, value) = row.unwrap();
            rows.extend(row_type(family, &key).map(|row_type| (row_type, value)));
        }
    }
    rows
}

/// Returns `None` for a row whose value is empty or plain bytes.
fn row_type(family: Family, key: &[u8]) -> Option<RowType> {
    fn of<T: Versioned>() -> Option<RowType> {
        Some(RowType { recode: recode::<T>, add_fixture: |all, value| all.add(&codec::decode::<T>(value).unwrap()) })
    }
    match family {
        schema::META if key.ends_with(schema::SHARDS) => of::<ShardTable>(),
        schema::META if key.ends_with(schema::GLOBALS) => of::<schema::Globals>(),
        schema::META if key.ends_with(schema::ACCESS) => of::<schema::AccessCounts>(),
        schema::META => of::<schema::AppliedPosition>(),
        schema::TOKEN_REPLACEMENTS => of::<Replacement>(),
        schema::NAMES => match Subspace::of(key) {
            None => of::<schema::NameRow>(),
            Some(Subspace::Queue) => of::<Queue>(),
            Some(Subspace::QueueEntry) => of::<schema::QueueEntryRow>(),
            Some(Subspace::Worker) => of::<WorkerState>(),
            Some(Subspace::Claim) => of::<ClaimRow>(),
            Some(Subspace::WaitQueue) => of::<WaitQueue>(),
            Some(Subspace::Token) => of::<AccessToken>(),
            Some(Subspace::Secret) => of::<Secret>(),
            Some(Subspace::Role) => of::<Role>(),
            Some(Subspace::Audit) => of::<AuditRow>(),
            Some(Subspace::AuditCount) => of::<schema::AuditCount>(),
            Some(Subspace::DeadLetter | Subspace::WaitQueueEntry | Subspace::AuditIndex) => None,
        },
        schema::TASKS => of::<TaskState>(),
        schema::SPECS => of::<TaskSpec>(),
        schema::VERSIONS => of::<schema::VersionRow>(),
        schema::TIME => match schema::parse_timer_key(key)?.timer {
            Timer::Task(_) => of::<TaskTimer>(),
            Timer::Retry(_) => of::<schema::RetryTimer>(),
            Timer::Expire(_) => None,
            Timer::Leases(_) => of::<schema::LeaseTimer>(),
        },
        schema::RUNS if key.len() > 8 => of::<schema::RunBlobRow>(),
        schema::LIVE | schema::RUNS => of::<Run>(),
        schema::LEDGER => of::<LedgerRow>(),
        schema::IDEM => of::<IdempotencyRow>(),
        schema::NODES => of::<NodeState>(),
        schema::NAMESPACES => of::<Namespace>(),
        schema::GRAPHS => match key[12] {
            0 => of::<GraphHeader>(),
            3 => of::<schema::CallsRow>(),
            4 => of::<CompiledStep>(),
            5 => of::<Edges>(),
            6 => of::<schema::StepNumberRow>(),
            _ => of::<schema::RunBlobRow>(),
        },
        schema::HISTORY if key.len() == 1 => of::<Outages>(),
        schema::HISTORY if key.len() == 8 => of::<Pauses>(),
        schema::HISTORY => of::<VersionRecord>(),
        schema::CALENDARS if key[1] == 0 => of::<CalendarChange>(),
        schema::CALENDARS if key[1] == 1 => of::<CalendarRow>(),
        schema::CALENDARS if key[1] == 3 => of::<schema::RearmCursor>(),
        schema::BACKFILLS if key[1] == 0 => of::<Backfills>(),
        schema::BACKFILLS if key[1] == 1 => of::<schema::BackfillTimes>(),
        schema::BACKFILLS => of::<schema::BackfillTimer>(),
        schema::RUN_INDEX | schema::RUN_SETS if key[1] == 0 => of::<schema::IndexCursor>(),
        schema::RUN_INDEX if key[1] == 1 => of::<MinuteCounts>(),
        schema::EVENTS | schema::TRIGGERS => match (family, key[schema::namespaced_key("default", "").len()]) {
            (schema::EVENTS, 0) => of::<Inbox>(),
            (schema::EVENTS, 1) => of::<StoredEvent>(),
            (schema::EVENTS, 2) => of::<schema::AcceptedEvent>(),
            (schema::EVENTS, 3) => of::<DelayedMatch>(),
            (schema::EVENTS, 4) => of::<MatchId>(),
            (schema::EVENTS, 5) => of::<Listener>(),
            (schema::EVENTS, 6 | 7) => of::<schema::Waiter>(),
            (schema::EVENTS, 8) => of::<schema::RunBlobRow>(),
            (schema::EVENTS, 10 | 11) => of::<KeptMatch>(),
            (schema::EVENTS, 12) => None,
            (schema::EVENTS, _) => of::<schema::KeptKey>(),
            (_, 0) => of::<schema::PatternCounts>(),
            (_, 1) => of::<IndexRow>(),
            _ => of::<schema::IndexKey>(),
        },
        schema::SOURCES if key[1] == 0 => of::<HookSpec>(),
        schema::SOURCES if key[1] == 1 => of::<SourceRow>(),
        schema::SOURCES if key[1] == 2 => of::<BrokerSpec>(),
        schema::SOURCES if key[1] == 3 => of::<AlertRule>(),
        schema::SOURCES if key[1] == 4 => of::<Alert>(),
        schema::SOURCES if key[1] == 5 => of::<Notification>(),
        schema::SOURCES if key[1] == 6 => of::<NodeInfo>(),
        schema::SOURCES if key[1] == 7 => of::<Plugin>(),
        schema::SOURCES if key[1] == 9 => of::<HookCounts>(),
        schema::SOURCES if key[1] == 10 => of::<KeptMessage>(),
        schema::SOURCES if key[1] == 11 => of::<AbandonedSession>(),
        schema::SOURCES => of::<PluginModule>(),
        schema::DELAYED if key[1] == 0 => of::<DelayedJob>(),
        schema::COUNTS if key[1] == 0 => of::<TaskCounts>(),
        schema::COUNTS => of::<JobCounts>(),
        schema::FAILURES if key[1] == 0 => of::<schema::FailureRow>(),
        schema::JOURNALS if key[8] == 0 => of::<Journal>(),
        schema::JOURNALS if key[8] == 1 => of::<JournalRow>(),
        schema::JOURNALS => of::<schema::JournalPosition>(),
        schema::STEPS if key[8] == 0 => of::<WorkflowRun>(),
        schema::STEPS if key[8] == 1 => of::<StepRow>(),
        schema::CALENDARS | schema::RUN_INDEX | schema::DELAYED | schema::FAILURES | schema::STEPS => None,
        schema::IDEM_EXPIRY
        | schema::EVALUATIONS
        | schema::RUN_LABELS
        | schema::RUN_SETS
        | schema::DELETIONS
        | schema::BACKUP_TASKS
        | schema::APPROVALS
        | schema::UNSETTLED => None,
        _ => panic!("no decoder for column family {}", family.name),
    }
}

/// A new family fails here, whether or not a script or a random history writes to it.
#[test]
fn every_family_has_a_decoder() {
    let lacks_decoder = |family: &Family| std::panic::catch_unwind(|| row_type(*family, &[u8::MAX; 32])).is_err();
    assert_eq!(schema::FAMILIES.into_iter().find(lacks_decoder), None);
    assert!(lacks_decoder(&Family::lazy("new")));
}
