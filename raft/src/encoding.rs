//! Stable encodings of openraft's types, for the log, the state's metadata and the wire.
//!
//! openraft's structs have no stable encoding, so each has a plain counterpart here. A log record is the same on disk
//! and on the wire: a CRC-32, then index, term and kind, then the body. The CRC covers everything after it, and is
//! checked wherever a record is read.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use bytes::{Buf, BufMut, Bytes};
use campanile_model::Level;
use campanile_model::codec::{self, CodecError, Versioned};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::vote::RaftLeaderId;

use crate::types::{Content, Entry, LogId, Membership, PeerNode, StoredMembership, Vote, log_id, term_of};

/// A log id: term and index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct StoredLogId {
    pub term: u64,
    pub index: u64,
}

impl Versioned for StoredLogId {
    const NAME: &'static str = "log id";
}

impl From<LogId> for StoredLogId {
    fn from(id: LogId) -> Self {
        Self { term: term_of(&id), index: id.index }
    }
}

impl From<StoredLogId> for LogId {
    fn from(stored: StoredLogId) -> Self {
        log_id(stored.term, stored.index)
    }
}

/// A vote: the candidate of a term, and whether a quorum has made it the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredVote {
    pub term: u64,
    pub node: u64,
    pub committed: bool,
}

impl Versioned for StoredVote {
    const NAME: &'static str = "vote";
}

impl From<&Vote> for StoredVote {
    fn from(vote: &Vote) -> Self {
        Self { term: vote.leader_id().term(), node: *vote.leader_id().node_id(), committed: vote.is_committed() }
    }
}

impl From<StoredVote> for Vote {
    fn from(stored: StoredVote) -> Self {
        if stored.committed {
            Self::new_committed(stored.term, stored.node)
        } else {
            Self::new(stored.term, stored.node)
        }
    }
}

/// The node that a log belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredOwner {
    pub node: u64,
}

impl Versioned for StoredOwner {
    const NAME: &'static str = "owner of a log";
}

/// A membership: one voter set, or two during a change, and the addresses of all members.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredMembers {
    pub voters: Vec<BTreeSet<u64>>,
    pub nodes: BTreeMap<u64, PeerNode>,
}

impl Versioned for StoredMembers {
    const NAME: &'static str = "membership";
}

impl From<&Membership> for StoredMembers {
    fn from(membership: &Membership) -> Self {
        Self { voters: membership.get_joint_config().clone(), nodes: crate::types::members(membership) }
    }
}

impl TryFrom<StoredMembers> for Membership {
    type Error = RecordError;

    fn try_from(stored: StoredMembers) -> Result<Self, RecordError> {
        Self::new(stored.voters, stored.nodes).map_err(|error| RecordError::Membership(error.to_string()))
    }
}

/// Raft's metadata in the state: the last applied entry, and the membership at that point.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AppliedMeta {
    pub applied: Option<StoredLogId>,
    pub membership_at: Option<StoredLogId>,
    pub membership: StoredMembers,
}

impl Versioned for AppliedMeta {
    const NAME: &'static str = "applied mark";
}

impl AppliedMeta {
    pub fn new(applied: Option<LogId>, membership: &StoredMembership) -> Self {
        Self {
            applied: applied.map(Into::into),
            membership_at: (*membership.log_id()).map(Into::into),
            membership: membership.membership().into(),
        }
    }

    pub fn applied(&self) -> Option<LogId> {
        self.applied.map(Into::into)
    }

    pub fn membership(&self) -> Result<StoredMembership, RecordError> {
        Ok(StoredMembership::new(self.membership_at.map(Into::into), self.membership.clone().try_into()?))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error("log record of {0} bytes is shorter than its header")]
    Short(usize),
    #[error("log record does not match its checksum")]
    Checksum,
    #[error("log record of unknown kind {0}")]
    Kind(u8),
    #[error("invalid membership: {0}")]
    Membership(String),
    #[error(transparent)]
    Body(#[from] CodecError),
}

const KIND_BLANK: u8 = 0;
const KIND_NORMAL: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;
const CRC_BYTES: usize = 4;
const HEADER_BYTES: usize = CRC_BYTES + 8 + 8 + 1;

/// Appends the record of a log entry to `out`, encoded for a feature level.
pub fn encode_record(entry: &Entry, level: Level, out: &mut Vec<u8>) {
    let start = out.len();
    let id = entry.log_id();
    out.put_u32(0);
    out.put_u64(id.index);
    out.put_u64(term_of(&id));
    match &entry.payload {
        EntryPayload::Blank => out.put_u8(KIND_BLANK),
        EntryPayload::Normal(content) => {
            out.put_u8(KIND_NORMAL);
            out.extend_from_slice(content.bytes());
        }
        EntryPayload::Membership(membership) => {
            out.put_u8(KIND_MEMBERSHIP);
            codec::encode_into(&StoredMembers::from(membership), level, out);
        }
    }
    let crc = crc32fast::hash(&out[start + CRC_BYTES..]);
    out[start..start + CRC_BYTES].copy_from_slice(&crc.to_be_bytes());
}

/// Estimates the size of an entry's record, to limit batches and caches.
pub fn record_bytes(entry: &Entry) -> usize {
    let body = match &entry.payload {
        EntryPayload::Blank => 0,
        EntryPayload::Normal(content) => content.bytes().len(),
        EntryPayload::Membership(membership) => 64 * membership.nodes().count(),
    };
    HEADER_BYTES + body
}

/// Verifies a record's checksum, and returns its log id, kind and body.
fn split_record(mut record: Bytes) -> Result<(LogId, u8, Bytes), RecordError> {
    if record.len() < HEADER_BYTES {
        return Err(RecordError::Short(record.len()));
    }
    let crc = record.get_u32();
    if crc32fast::hash(&record) != crc {
        return Err(RecordError::Checksum);
    }
    let index = record.get_u64();
    let term = record.get_u64();
    let kind = record.get_u8();
    Ok((log_id(term, index), kind, record))
}

/// Returns a record's index and, unless it is one of Raft's own, its undecoded commands.
pub fn record_content(record: Bytes) -> Result<(u64, Option<Bytes>), RecordError> {
    let (id, kind, body) = split_record(record)?;
    Ok((id.index, (kind == KIND_NORMAL).then_some(body)))
}

pub fn decode_record(record: Bytes) -> Result<Entry, RecordError> {
    let (log_id, kind, record) = split_record(record)?;
    let payload = match kind {
        KIND_BLANK => EntryPayload::Blank,
        KIND_NORMAL => EntryPayload::Normal(Content::from_bytes(record)?),
        KIND_MEMBERSHIP => EntryPayload::Membership(codec::decode::<StoredMembers>(&record)?.try_into()?),
        kind => return Err(RecordError::Kind(kind)),
    };
    Ok(Entry { log_id, payload })
}

#[cfg(test)]
mod tests {
    use super::*;
    use campanile_model::{Command, Timestamp};

    fn entries() -> Vec<Entry> {
        let content = campanile_model::Entry {
            time: Timestamp::from_millis(7),
            commands: vec![Command::TrimTimers { before: Timestamp::from_millis(5) }],
        };
        let content = Content::new(&content, Level::FIRST);
        let node = PeerNode { peer: "a:1".into(), api: "a:2".into() };
        let membership =
            Membership::new(vec![BTreeSet::from([1, 2])], BTreeMap::from([(1, node.clone()), (2, node)])).unwrap();
        [EntryPayload::Blank, EntryPayload::Normal(content), EntryPayload::Membership(membership)]
            .into_iter()
            .zip(1..)
            .map(|(payload, index)| Entry { log_id: log_id(3, index), payload })
            .collect()
    }

    #[test]
    fn records_round_trip() {
        for entry in entries() {
            let mut record = Vec::new();
            encode_record(&entry, Level::FIRST, &mut record);
            let read = decode_record(record.into()).unwrap();
            assert_eq!(read.log_id, entry.log_id);
            assert_eq!(format!("{:?}", read.payload), format!("{:?}", entry.payload));
        }
    }

    #[test]
    fn every_corrupt_byte_is_detected() {
        for entry in entries() {
            let mut record = Vec::new();
            encode_record(&entry, Level::FIRST, &mut record);
            for at in 0..record.len() {
                let mut damaged = record.clone();
                damaged[at] ^= 0x10;
                assert!(decode_record(damaged.into()).is_err(), "byte {at} of {}", entry.log_id);
            }
            for length in 0..record.len() {
                assert!(decode_record(record[..length].to_vec().into()).is_err(), "cut to {length}");
            }
        }
    }

    /// Commands are decoded only when the entry is applied, which is too late to reject it.
    #[test]
    fn commands_of_another_version_are_rejected() {
        let version = <campanile_model::Entry as Versioned>::VERSION;
        for other in [0, version + 1, u8::MAX] {
            let mut record = Vec::new();
            encode_record(&entries()[1], Level::FIRST, &mut record);
            record[HEADER_BYTES] = other;
            let crc = crc32fast::hash(&record[CRC_BYTES..]);
            record[..CRC_BYTES].copy_from_slice(&crc.to_be_bytes());
            let error = decode_record(record.into()).unwrap_err();
            assert!(matches!(error, RecordError::Body(CodecError::Version { found, .. }) if found == other), "{error}");
        }
    }
}
