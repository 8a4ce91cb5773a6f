//! The `meta` family: single rows about the whole state, written once per batch.

use bincode::{Decode, Encode};
use campanile_model::codec::{self, CodecError, Versioned};
use campanile_model::{Counts, Level, ShardId, ShardOwner, ShardTable, Timestamp};

use super::keys::with_partition;
use super::rows::{get, put};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::legacy::GlobalsV1;
use crate::overlay::Overlay;

pub const META: Family = Family::new("meta");

/// The row of `meta` with the last applied index and its Raft metadata. It is the only row that the digest excludes.
pub const POSITION: &[u8] = b"position";

/// The row of `meta` with the log time, the global counts, the timer watermark and the feature level.
pub const GLOBALS: &[u8] = b"globals";

/// The row of `meta` with the shard table.
pub const SHARDS: &[u8] = b"shards";

/// The row of `meta` with the numbers of tokens and audit rows. It is absent until there are any.
pub const ACCESS: &[u8] = b"access";

/// Returns the key of a row in `meta`.
pub fn meta_key(name: &[u8]) -> Vec<u8> {
    with_partition(name)
}

/// The last log entry applied to the state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AppliedPosition {
    pub index: u64,
    /// Raft's opaque metadata for that index.
    pub applied_meta: Vec<u8>,
}

impl Versioned for AppliedPosition {
    const NAME: &'static str = "applied position";
}

/// Values that apply to the whole state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Globals {
    /// Time of the last entry.
    pub time: Timestamp,
    /// Timers before this instant have been removed from the time index.
    pub timers_trimmed_until: Timestamp,
    /// Totals over all namespaces.
    pub counts: Counts,
    pub restored: codec::Marked<Option<campanile_model::Restored>>,
    pub level: Level,
}

impl Default for Globals {
    fn default() -> Self {
        let time = Timestamp::MIN;
        let counts = Counts::default();
        Self { time, timers_trimmed_until: Timestamp::MIN, counts, restored: Default::default(), level: Level::FIRST }
    }
}

impl Versioned for Globals {
    const NAME: &'static str = "global counters";
    const VERSION: u8 = 2;
    const SINCE: Level = Level::BASELINE;

    fn encode_previous(&self, out: &mut Vec<u8>) {
        let Self { time, timers_trimmed_until, counts, .. } = *self;
        codec::encode_body(&GlobalsV1 { time, timers_trimmed_until, counts }, out);
    }

    fn decode_previous(body: &[u8]) -> Result<Self, CodecError> {
        let GlobalsV1 { time, timers_trimmed_until, counts } = codec::decode_body(Self::NAME, body)?;
        Ok(Self { time, timers_trimmed_until, counts, ..Self::default() })
    }
}

/// The numbers of tokens and audit rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AccessCounts {
    pub tokens: u64,
    /// Number of audit rows.
    pub rows: u64,
}

impl Versioned for AccessCounts {
    const NAME: &'static str = "access counts";
}

pub(crate) fn applied_position(read: &dyn Read) -> StoreResult<Option<AppliedPosition>> {
    get(read, META, &meta_key(POSITION))
}

pub(crate) fn globals(read: &dyn Read) -> StoreResult<Globals> {
    Ok(get(read, META, &meta_key(GLOBALS))?.unwrap_or_default())
}

/// Reads the shard table. Until the first node is up, no shard has an owner.
pub(crate) fn shards(read: &dyn Read) -> StoreResult<ShardTable> {
    let table = get(read, META, &meta_key(SHARDS))?;
    Ok(table.unwrap_or_else(|| ShardTable { shards: vec![ShardOwner::default(); usize::from(ShardId::COUNT)] }))
}

pub(crate) fn access_counts(read: &dyn Read) -> StoreResult<AccessCounts> {
    Ok(get(read, META, &meta_key(ACCESS))?.unwrap_or_default())
}

pub(crate) fn put_applied_position(overlay: &mut Overlay, position: &AppliedPosition) {
    put(overlay, META, meta_key(POSITION), position);
}

pub(crate) fn put_globals(overlay: &mut Overlay, globals: &Globals) {
    put(overlay, META, meta_key(GLOBALS), globals);
}

pub(crate) fn put_shards(overlay: &mut Overlay, table: &ShardTable) {
    put(overlay, META, meta_key(SHARDS), table);
}

pub(crate) fn put_access_counts(overlay: &mut Overlay, counts: &AccessCounts) {
    put(overlay, META, meta_key(ACCESS), counts);
}
