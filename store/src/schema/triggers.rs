//! The `triggers` family (level 16): the index from the types of events to the tasks and listeners that they concern.
//!
//! | Key: namespace, 0, then | Value |
//! |---|---|
//! | 0, pattern | [`PatternCounts`] |
//! | 1, pattern, 0, candidate, first number | `IndexRow` |
//! | 2, number, pattern, 0, candidate, first number | [`IndexKey`] of a row to tidy once the cursor has reached the number |

use std::collections::BTreeMap;
use std::ops::Bound;

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{Candidate, IndexRow, ListenerId, TaskId, patterns_of};

use super::inbox::InboxKey;
use super::rows::{bad_key, decode, get, scan_prefix, set};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const TRIGGERS: Family = Family::lazy("triggers");

const COUNTS: u8 = 0;
const ROW: u8 = 1;
const RETIRED: u8 = 2;

/// How many rows a pattern has, and how many of them hold a task's current triggers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PatternCounts {
    pub rows: u64,
    pub tasks: u64,
}

impl Versioned for PatternCounts {
    const NAME: &'static str = "pattern counts";
}

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct IndexKey {
    pub pattern: String,
    pub candidate: Candidate,
    /// The first event of a task's triggers; 0 for a listener.
    pub since: u64,
}

impl IndexKey {
    fn encode(&self) -> Vec<u8> {
        [self.pattern.as_bytes(), &[0], &encode_candidate(self.candidate), &self.since.to_be_bytes()].concat()
    }
}

impl Versioned for IndexKey {
    const NAME: &'static str = "retired trigger";
}

fn encode_candidate(candidate: Candidate) -> Vec<u8> {
    let (kind, id) = match candidate {
        Candidate::Listener(listener) => (0, listener.0),
        Candidate::Task(task) => (1, task.0),
    };
    [&[kind][..], &id.to_be_bytes()].concat()
}

fn parse_candidate(key: &[u8]) -> Option<Candidate> {
    let [kind, id @ ..] = *key.split_last_chunk::<8>()?.0.last_chunk::<9>()?;
    let id = u64::from_be_bytes(id);
    Some(if kind == 0 { Candidate::Listener(ListenerId(id)) } else { Candidate::Task(TaskId(id)) })
}

pub(crate) fn pattern_counts(read: &dyn Read, inbox: InboxKey<'_>, pattern: &str) -> StoreResult<PatternCounts> {
    Ok(get(read, TRIGGERS, &inbox.key(COUNTS, &[pattern.as_bytes()]))?.unwrap_or_default())
}

pub(crate) fn put_pattern_counts(overlay: &mut Overlay, inbox: InboxKey<'_>, pattern: &str, counts: PatternCounts) {
    set(overlay, TRIGGERS, inbox.key(COUNTS, &[pattern.as_bytes()]), (counts.rows > 0).then_some(&counts));
}

/// The patterns that select a type and have rows, and the sum of their counts.
#[derive(Debug, Default)]
pub(crate) struct TypeIndex {
    patterns: Vec<String>,
    pub counts: PatternCounts,
}

pub(crate) fn type_index(read: &dyn Read, inbox: InboxKey<'_>, kind: &str) -> StoreResult<TypeIndex> {
    let mut index = TypeIndex::default();
    for pattern in patterns_of(kind) {
        let PatternCounts { rows, tasks } = pattern_counts(read, inbox, &pattern)?;
        index.counts = PatternCounts { rows: index.counts.rows + rows, tasks: index.counts.tasks + tasks };
        index.patterns.extend((rows > 0).then_some(pattern));
    }
    Ok(index)
}

/// Candidates in order, each with its rows.
pub type Candidates = Vec<(Candidate, Vec<IndexRow>)>;

/// Reads a type's first `max` candidates after `after`.
pub(crate) fn candidates(
    read: &dyn Read,
    inbox: InboxKey<'_>,
    index: &TypeIndex,
    after: Option<Candidate>,
    max: usize,
) -> StoreResult<Candidates> {
    let mut found: BTreeMap<Candidate, Vec<IndexRow>> = BTreeMap::new();
    for pattern in &index.patterns {
        let prefix = inbox.key(ROW, &[pattern.as_bytes(), &[0]]);
        let after = after.map(|after| [&prefix[..], &encode_candidate(after), &[255; 8]].concat());
        let mut last = None;
        let mut count = 0;
        for row in scan_prefix(read, TRIGGERS, &prefix, after.as_deref()) {
            let (key, value) = row?;
            let candidate = parse_candidate(&key).ok_or_else(|| bad_key(TRIGGERS, &key))?;
            count += usize::from(last.replace(candidate) != Some(candidate));
            if count > max {
                break;
            }
            found.entry(candidate).or_default().push(decode(&value)?);
        }
    }
    Ok(found.into_iter().take(max).collect())
}

pub(crate) fn index_row(read: &dyn Read, inbox: InboxKey<'_>, key: &IndexKey) -> StoreResult<Option<IndexRow>> {
    get(read, TRIGGERS, &inbox.key(ROW, &[&key.encode()]))
}

pub(crate) fn set_index_row(overlay: &mut Overlay, inbox: InboxKey<'_>, key: &IndexKey, row: Option<&IndexRow>) {
    set(overlay, TRIGGERS, inbox.key(ROW, &[&key.encode()]), row);
}

pub(crate) fn set_retired(overlay: &mut Overlay, inbox: InboxKey<'_>, until: u64, key: &IndexKey, exists: bool) {
    set(overlay, TRIGGERS, inbox.key(RETIRED, &[&until.to_be_bytes(), &key.encode()]), exists.then_some(key));
}

/// Reads at most `max` of the rows to tidy, starting with those of the number `from`.
pub(crate) fn retired(
    read: &dyn Read,
    inbox: InboxKey<'_>,
    from: u64,
    max: usize,
) -> StoreResult<Vec<(u64, IndexKey)>> {
    let lower = inbox.key(RETIRED, &[&from.to_be_bytes()]);
    let upper = inbox.key(RETIRED + 1, &[]);
    let rows = read.scan(TRIGGERS, Bound::Included(&lower), Bound::Excluded(&upper), false).take(max).map(|row| {
        let (key, value) = row?;
        let until = key[upper.len()..].first_chunk().ok_or_else(|| bad_key(TRIGGERS, &key))?;
        Ok((u64::from_be_bytes(*until), decode(&value)?))
    });
    rows.collect()
}
