//! openraft's type configuration. Every type is spelled out, because the defaults of openraft's macro would bring in
//! the real tokio.

use std::collections::BTreeMap;
use std::fmt;

use bincode::{Decode, Encode};
use bytes::Bytes;
use campanile_model::codec::{self, CodecError};
use campanile_model::{Entry as LogEntry, Level, Reply};
use openraft::vote::leader_id_std;

use crate::runtime::Runtime;

/// Campanile's instance of openraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Content;
    type R = Replies;
    type NodeId = u64;
    type Node = PeerNode;
    type Term = u64;
    /// One leader per term, as in the Raft paper.
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, PeerNode>;
    type Payload = openraft::EntryPayload<Content, Membership>;
    type Entry = openraft::Entry<leader_id_std::CommittedLeaderId<u64>, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Callback<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// Spelled out instead of using openraft's alias, which rustc treats as overlapping with other crates' blanket impls.
pub type Vote = openraft::impls::Vote<leader_id_std::LeaderId<u64, u64>>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type Membership = openraft::Membership<u64, PeerNode>;
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// Takes the result of a write on the thread that has it, which is that of `apply` unless the write has failed.
pub struct Callback<T>(pub Box<dyn FnOnce(T) + Send>);

impl<T: Send + 'static> openraft::raft::responder::Responder<TypeConfig, T> for Callback<T> {
    fn on_complete(self, result: T) {
        self.0(result);
    }
}

/// The addresses of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PeerNode {
    /// `host:port` of its peer listener.
    pub peer: String,
    /// `host:port` of its API, as it advertises it.
    pub api: String,
}

impl fmt::Display for PeerNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.peer)
    }
}

/// A log entry's encoded content. The same bytes go to the disk and to every follower.
///
/// Only the bytes are kept, because the log's tail stays in memory and decoded commands are several times larger. They
/// are decoded only while the entry is applied.
#[derive(Clone)]
pub struct Content(Bytes);

impl Content {
    pub fn new(entry: &LogEntry, level: Level) -> Self {
        // Copy the bytes: the encoder's buffer may have as much spare capacity again, which would stay allocated.
        Self(Bytes::copy_from_slice(&codec::encode(entry, level)))
    }

    /// Wraps content read from a disk or a peer. Rejects a version that this build cannot apply, before the entry can
    /// become part of the log.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, CodecError> {
        codec::check_version::<LogEntry>(&bytes)?;
        Ok(Self(bytes))
    }

    pub fn decode(&self) -> Result<LogEntry, CodecError> {
        codec::decode(&self.0)
    }

    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "commands of {} bytes", self.0.len())
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying an entry: one reply per command. Empty for openraft's own entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replies(pub Vec<Reply>);

/// The members of a membership, voters and learners.
pub fn members(membership: &Membership) -> BTreeMap<u64, PeerNode> {
    membership.nodes().map(|(id, node)| (*id, node.clone())).collect()
}

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(leader_id_std::CommittedLeaderId::new(term), index)
}

pub fn term_of(log_id: &LogId) -> u64 {
    log_id.committed_leader_id().term
}
