//! The messages between nodes.
//!
//! Every call says which feature levels its sender speaks, and for which partition it is; where they do not fit, nodes
//! refuse each other by name. A message is written as the cluster's level has it.

use bincode::{Decode, Encode};
use campanile_model::api::RunLog;
use campanile_model::codec::{Trailing, Versioned};
use campanile_model::{Command, Level, Millis, NodeId, Rejection, Reply, RunId, Timestamp};

use crate::encoding::{StoredLogId, StoredVote};
use crate::error::MembershipError;

/// Headers of every call.
/// See [`crate::levels::LevelRange`].
pub const HEADER_LEVELS: &str = "campanile-levels";
pub const HEADER_PARTITION: &str = "campanile-partition";
pub const HEADER_CLUSTER: &str = "campanile-cluster";
pub const HEADER_FROM: &str = "campanile-from";
pub const HEADER_TO: &str = "campanile-to";
/// Of every answer that is no refusal. Builds before it say nothing.
pub const HEADER_AUTH_ENABLED: &str = "campanile-asks-callers";

/// A call: its path, its largest request, and whether a node that is in no cluster may make it and answer it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    pub path: &'static str,
    pub max_request_bytes: usize,
    pub max_response_bytes: usize,
    pub outside_cluster: bool,
}

const fn call(path: &'static str, max_request_bytes: usize, max_response_bytes: usize) -> Call {
    Call { path, max_request_bytes, max_response_bytes, outside_cluster: false }
}

const SMALL: usize = 64 << 10;
/// A proposal's commands, encoded, are never more than this.
pub const MAX_PROPOSAL_BYTES: usize = 8 << 20;
const PROPOSAL: usize = MAX_PROPOSAL_BYTES + SMALL;

pub const VOTE: Call = call("/peer/vote", SMALL, SMALL);
pub const PRE_VOTE: Call = call("/peer/pre-vote", SMALL, SMALL);
pub const TRANSFER: Call = call("/peer/transfer", SMALL, SMALL);
/// Streams: their frames are bounded one by one.
pub const APPEND: Call = call("/peer/append", 0, 0);
pub const SNAPSHOT: Call = call("/peer/snapshot", 0, SMALL);
pub const PROPOSE: Call = call("/peer/propose", PROPOSAL, PROPOSAL);
pub const READ_INDEX: Call = call("/peer/read-index", SMALL, SMALL);
pub const HEARTBEAT: Call = call("/peer/beat", SMALL, SMALL);
pub const MEMBERS: Call = call("/peer/members", SMALL, SMALL);
pub const HELLO: Call = Call { outside_cluster: true, ..call("/peer/hello", SMALL, SMALL) };
pub const BOOTSTRAP: Call = Call { outside_cluster: true, ..call("/peer/found", SMALL, SMALL) };

/// A build before it does not know it, and refuses it.
pub const SELF_CHECK: Call = call("/peer/standing", SMALL, SMALL);
/// The same holds for it. All that is kept of what a command prints is less, even if it came byte by byte.
pub const RUN_QUERY: Call = call("/peer/about-run", SMALL, PROPOSAL);

pub const CALLS: [Call; 13] = [
    VOTE, PRE_VOTE, TRANSFER, APPEND, SNAPSHOT, PROPOSE, READ_INDEX, HEARTBEAT, MEMBERS, HELLO, BOOTSTRAP, SELF_CHECK,
    RUN_QUERY,
];

/// Gives messages their names.
macro_rules! messages {
    ($($name:ident: $text:literal,)*) => {
        $(impl Versioned for $name {
            const NAME: &'static str = $text;
        })*

        /// What they are called, all of them.
        #[cfg(test)]
        pub const MESSAGES: &[&str] = &[$($text,)*];
    };
}

messages! {
    PeerVoteRequest: "vote request",
    PeerVoteResponse: "vote answer",
    TransferRequest: "transfer request",
    TransferResponse: "transfer answer",
    AppendHead: "append request",
    AppendResponse: "append answer",
    SnapshotHead: "snapshot head",
    SnapshotChunk: "snapshot chunk",
    PeerSnapshotResponse: "snapshot answer",
    ProposeRequest: "proposal",
    ProposeResponses: "proposal answers",
    ReadIndexResponse: "read index answer",
    HeartbeatRequest: "beat",
    HeartbeatResponse: "beat answer",
    MembersRequest: "membership request",
    MembersResponse: "membership answer",
    HelloResponse: "hello answer",
    BootstrapRequest: "founding request",
    BootstrapResponse: "founding answer",
    SelfCheckRequest: "question of standing",
    SelfCheckResponse: "standing",
    RunQueryRequest: "question about a run",
    RunQueryReply: "what is known of a run",
}

#[derive(Debug, Encode, Decode)]
pub struct PeerVoteRequest {
    pub vote: StoredVote,
    pub last: Option<StoredLogId>,
    pub leadership_transfer: bool,
}

#[derive(Debug, Encode, Decode)]
pub struct PeerVoteResponse {
    pub vote: StoredVote,
    pub granted: bool,
    pub last: Option<StoredLogId>,
}

#[derive(Debug, Encode, Decode)]
pub struct TransferRequest {
    pub from_leader: StoredVote,
    pub to: u64,
    pub last: Option<StoredLogId>,
}

#[derive(Debug, Encode, Decode)]
pub enum TransferResponse {
    Accepted,
    VoteChanged { expected: StoredVote, actual: StoredVote },
    LogNotFlushed { expected: Option<StoredLogId>, actual: Option<StoredLogId> },
}

/// What comes before the records of an append request.
#[derive(Debug, Encode, Decode)]
pub struct AppendHead {
    pub vote: StoredVote,
    pub prev: Option<StoredLogId>,
    pub commit: Option<StoredLogId>,
}

#[derive(Debug, Encode, Decode)]
pub enum AppendResponse {
    /// The follower's log agrees with the leader's up to here.
    Matched(Option<StoredLogId>),
    Conflict(StoredLogId),
    HigherVote(StoredVote),
}

#[derive(Debug, Encode, Decode)]
pub struct SnapshotHead {
    pub vote: StoredVote,
    /// The store's manifest, encoded.
    pub manifest: Vec<u8>,
}

#[derive(Debug, Encode, Decode)]
pub struct SnapshotChunk {
    /// Its place in the manifest, which also has its checksum.
    pub file: u32,
    pub offset: u64,
    pub bytes: Vec<u8>,
}

#[derive(Debug, Encode, Decode)]
pub struct PeerSnapshotResponse {
    pub vote: StoredVote,
}

/// Proposals of one lane, in the order in which they were made.
#[derive(Debug, Encode, Decode)]
pub struct ProposeRequest {
    /// The term of the leader they are meant for.
    pub term: u64,
    /// Drawn by the sender when it starts.
    pub origin: u64,
    pub lane: u8,
    pub proposals: Vec<ForwardedProposal>,
}

#[derive(Debug, Encode, Decode)]
pub struct ForwardedProposal {
    /// Its number in the sender's life.
    pub sequence: u64,
    pub commands: Vec<Command>,
}

/// One for each proposal of a message.
#[derive(Debug, Encode, Decode)]
pub struct ProposeResponses(pub Vec<ProposeResponse>);

/// What became of a proposal.
#[derive(Clone, Debug, Encode, Decode)]
pub enum ProposeResponse {
    Replies(Vec<Reply>),
    Rejected(Rejection),
    /// The node asked does not lead, or not yet; nothing was appended.
    NotLeader,
    Overloaded {
        retry_after_ms: u64,
    },
    OutcomeUnknown,
    ClockSkew,
}

#[derive(Debug, Encode, Decode)]
pub enum ReadIndexResponse {
    /// A node that has applied this has seen every write acknowledged before the question.
    At(StoredLogId),
    NotLeader,
    TimedOut,
}

#[derive(Clone, Debug, Encode, Decode)]
pub struct HeartbeatRequest {
    pub node: NodeId,
    pub incarnation: u64,
    /// Counts the beats of this incarnation: one that comes again, or late, is no beat.
    pub number: u64,
    /// What the sender measured of its wall clock last.
    pub measured: Option<ClockOffset>,
    /// The sender is to be given no shards: it is about to stop, or has yet to catch up.
    pub draining: bool,
    /// The newest feature level that the sender knows.
    pub max_level: Level,
    /// Said from [`Level::COMMANDS`] on, if it is not the usual one.
    pub capacity: Trailing<Capacity>,
}

/// What a node offers to deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Capacity {
    /// Beside the others': twice the weight is twice the shards. Zero is none.
    pub weight: u16,
    /// It does not keep up with what it has been given.
    pub overloaded: bool,
}

impl Default for Capacity {
    fn default() -> Self {
        Self { weight: 100, overloaded: false }
    }
}

/// A wall clock against a leader's.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct ClockOffset {
    /// The leader's, and `responded_us`: as in its answer.
    pub term: u64,
    pub responded_us: u64,
    /// How far the measuring node's is ahead.
    pub ahead_us: i64,
}

#[derive(Debug, Encode, Decode)]
pub enum HeartbeatResponse {
    Leader { term: u64, clock: LeaderClock, lease: Lease },
    NotLeader,
}

/// What the sender's clock is compared with.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct LeaderClock {
    /// When this was answered, on the leader's monotonic clock, from an origin of its own: a node that measures by it says so,
    /// and the leader knows how old that is, however long it was on its way.
    pub responded_us: u64,
    /// The leader's wall clock, in microseconds since the epoch.
    pub wall_us: i64,
}

/// How long the sender may deliver for the leader's group.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct Lease {
    /// Index of the tables in which the leader saw who is up: it counts for a node that knows them.
    pub granted_at: u64,
    /// Counted from when the beat was sent.
    pub grant_ms: u64,
}

#[derive(Clone, Debug, Encode, Decode)]
pub enum MembersRequest {
    Add {
        node: NodeId,
        peer: String,
    },
    Remove {
        node: NodeId,
    },
    Transfer {
        to: NodeId,
    },
    /// Since [`Level::COMMANDS`].
    AddLearner {
        node: NodeId,
        peer: String,
    },
}

#[derive(Debug, Encode, Decode)]
pub enum MembersResponse {
    Done,
    Failed(MembershipError),
}

/// What a node says of itself to anyone.
#[derive(Clone, Debug, Encode, Decode)]
pub struct HelloResponse {
    pub node: NodeId,
    pub api: String,
    pub cluster: Option<u128>,
    /// It has no log and has never voted.
    pub empty: bool,
    /// The ids it knows to be voters.
    pub voters: Vec<NodeId>,
    /// Its wall clock, to be compared.
    pub wall: Timestamp,
    /// The newest feature level that it knows.
    pub max_level: Level,
}

/// The lowest node asks the others to be founders of this cluster.
#[derive(Debug, Encode, Decode)]
pub struct BootstrapRequest {
    pub cluster: u128,
    /// The list it was given; it must be the same on every founder.
    pub nodes: Vec<(NodeId, String)>,
}

#[derive(Debug, Encode, Decode)]
pub enum BootstrapResponse {
    Accepted,
    Refused(String),
}

/// The sender asks what is known of it.
#[derive(Debug, Encode, Decode)]
pub struct SelfCheckRequest {
    pub node: NodeId,
}

/// See [`crate::standing`].
#[derive(Debug, Encode, Decode)]
pub struct SelfCheckResponse {
    /// The term of anyone who answers.
    pub term: u64,
    /// Index of the last entry that the asking node has acknowledged. Only a leader knows.
    pub acknowledged: Option<u64>,
    /// It was a member, and is none any more.
    pub removed: bool,
    /// All nodes that deliver are about to stop, the asking one among them. Only a leader knows.
    pub all_draining: bool,
}

/// The sender wants to know of a run what only this node knows.
#[derive(Debug, Encode, Decode)]
pub struct RunQueryRequest {
    pub run: RunId,
    pub query: RunQuery,
}

/// What only the node that has a run can say of it.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub enum RunQuery {
    /// What its command has printed, from a line on. If there is nothing more yet, the node waits so long.
    Output { from: u64, wait: Millis },
    /// What keeps its webhook from being sent.
    BlockedBy,
    /// Like `Output`, of this attempt and not of the last on that node. Since [`Level::V16`].
    AttemptOutput { attempt: u32, from: u64, wait: Millis },
}

/// The answer to [`RunQuery`]: what was not asked for is not there.
#[derive(Debug, Encode, Decode)]
pub struct RunQueryReply {
    pub log: Option<RunLog>,
    pub blocked_by: Option<String>,
}
