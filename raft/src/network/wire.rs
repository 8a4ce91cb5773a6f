//! The messages between nodes.
//!
//! Every call names its partition and the feature levels that its sender supports. A node refuses a call that does not
//! match its own. Messages are encoded for the cluster's current level.

use bincode::{Decode, Encode};
use campanile_model::api::RunLog;
use campanile_model::codec::{Trailing, Versioned};
use campanile_model::{Command, Level, Millis, NodeId, Rejection, Reply, RunId, Timestamp};

use crate::encoding::{StoredLogId, StoredVote};
use crate::error::MembershipError;

/// The sender's [`crate::levels::LevelRange`]. Every call has this header and the next four.
pub const HEADER_LEVELS: &str = "campanile-levels";
pub const HEADER_PARTITION: &str = "campanile-partition";
pub const HEADER_CLUSTER: &str = "campanile-cluster";
pub const HEADER_FROM: &str = "campanile-from";
pub const HEADER_TO: &str = "campanile-to";
/// Whether the node's API requires authentication. Sent with every successful response.
pub const HEADER_AUTH_ENABLED: &str = "campanile-asks-callers";
/// The id of the responding node's cluster, if that has replaced the caller's.
pub const HEADER_REPLACED_BY: &str = "campanile-replaced-by";

/// A kind of call: its path, its size limits, and whether nodes outside the cluster may make and serve it.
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
/// The maximum size of a proposal's encoded commands.
pub const MAX_PROPOSAL_BYTES: usize = 8 << 20;
const PROPOSAL: usize = MAX_PROPOSAL_BYTES + SMALL;

pub const VOTE: Call = call("/peer/vote", SMALL, SMALL);
pub const PRE_VOTE: Call = call("/peer/pre-vote", SMALL, SMALL);
pub const TRANSFER: Call = call("/peer/transfer", SMALL, SMALL);
/// This call and the next are streams, in which each frame has its own size limit.
pub const APPEND: Call = call("/peer/append", 0, 0);
pub const SNAPSHOT: Call = call("/peer/snapshot", 0, SMALL);
pub const PROPOSE: Call = call("/peer/propose", PROPOSAL, PROPOSAL);
pub const READ_INDEX: Call = call("/peer/read-index", SMALL, SMALL);
pub const HEARTBEAT: Call = call("/peer/beat", SMALL, SMALL);
pub const MEMBERS: Call = call("/peer/members", SMALL, SMALL);
pub const HELLO: Call = Call { outside_cluster: true, ..call("/peer/hello", SMALL, SMALL) };
pub const BOOTSTRAP: Call = Call { outside_cluster: true, ..call("/peer/found", SMALL, SMALL) };

pub const SELF_CHECK: Call = call("/peer/standing", SMALL, SMALL);
/// The retained output of a command fits the response limit, even if it was written
/// byte by byte.
pub const RUN_QUERY: Call = call("/peer/about-run", SMALL, PROPOSAL);

pub const LOAD: Call = call("/peer/load", SMALL, PROPOSAL);

/// Waits briefly until the node has applied an entry.
pub const APPLIED: Call = call("/peer/applied", SMALL, SMALL);

/// Asks for a snapshot that includes an [`AppliedRequest`]'s entry. The response is a stream like the request of
/// [`SNAPSHOT`].
pub const FETCH_SNAPSHOT: Call = call("/peer/fetch-snapshot", SMALL, 0);

/// Ends a worker's claim that waits on the called node.
pub const END_CLAIM: Call = call("/peer/end-claim", SMALL, SMALL);

/// The calls whose time is that of the link.
pub const ANSWERED_AT_ONCE: [Call; 3] = [HEARTBEAT, HELLO, SELF_CHECK];

pub const CALLS: [Call; 17] = [
    VOTE,
    PRE_VOTE,
    TRANSFER,
    APPEND,
    SNAPSHOT,
    PROPOSE,
    READ_INDEX,
    HEARTBEAT,
    MEMBERS,
    HELLO,
    BOOTSTRAP,
    SELF_CHECK,
    RUN_QUERY,
    LOAD,
    APPLIED,
    FETCH_SNAPSHOT,
    END_CLAIM,
];

/// Implements `Versioned` for messages. The names key the format fixtures, and must not change.
macro_rules! messages {
    ($($name:ident: $text:literal,)*) => {
        $(impl Versioned for $name {
            const NAME: &'static str = $text;
        })*

        /// The names of all messages.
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
    LoadRequest: "load request",
    LoadResponse: "load response",
    AppliedRequest: "applied request",
    AppliedResponse: "applied response",
    EndClaimRequest: "end claim request",
    EndClaimResponse: "end claim response",
}

#[derive(Debug, Encode, Decode)]
pub struct EndClaimRequest {
    pub worker: campanile_model::WorkerName,
    pub claim_id: String,
}

#[derive(Debug, Encode, Decode)]
pub struct EndClaimResponse;

#[derive(Debug, Encode, Decode)]
pub struct AppliedRequest {
    pub index: u64,
}

#[derive(Debug, Encode, Decode)]
pub struct AppliedResponse;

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

/// The part of an append request that precedes its records.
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
    /// The file's index in the manifest, which also has its checksum.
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
    /// A random number that identifies this start of the sender.
    pub origin: u64,
    pub lane: u8,
    pub proposals: Vec<ForwardedProposal>,
}

#[derive(Debug, Encode, Decode)]
pub struct ForwardedProposal {
    /// The proposal's number within its `origin`.
    pub sequence: u64,
    pub commands: Vec<Command>,
}

/// One response for each proposal of a request.
#[derive(Debug, Encode, Decode)]
pub struct ProposeResponses(pub Vec<ProposeResponse>);

/// The outcome of a proposal.
#[derive(Clone, Debug, Encode, Decode)]
pub enum ProposeResponse {
    Replies(Vec<Reply>),
    Rejected(Rejection),
    /// The node is not the leader, or not ready yet; nothing was appended.
    NotLeader,
    Overloaded {
        retry_after_ms: u64,
    },
    OutcomeUnknown,
    ClockSkew,
}

#[derive(Debug, Encode, Decode)]
pub enum ReadIndexResponse {
    /// A node that has applied this entry has every write that was acknowledged before the request.
    At(StoredLogId),
    NotLeader,
    TimedOut,
}

#[derive(Clone, Debug, Encode, Decode)]
pub struct HeartbeatRequest {
    pub node: NodeId,
    pub incarnation: u64,
    /// Counts the heartbeats of this incarnation, so that duplicate and late ones can be ignored.
    pub number: u64,
    /// The sender's last measurement of its wall clock.
    pub measured: Option<ClockOffset>,
    /// The sender must get no shards: it is about to stop, or has not caught up yet.
    pub draining: bool,
    /// The newest feature level that the sender supports.
    pub max_level: Level,
    /// Omitted if it is the default.
    pub capacity: Trailing<Capacity>,
}

/// A node's capacity for deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Capacity {
    /// Relative to other nodes: twice the weight gets twice the shards, and zero gets none.
    pub weight: u16,
    /// The node cannot keep up with its current shards.
    pub overloaded: bool,
}

impl Default for Capacity {
    fn default() -> Self {
        Self { weight: 100, overloaded: false }
    }
}

/// The offset of a node's wall clock from its leader's.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct ClockOffset {
    /// The leader's term. It and `responded_us` are copied from the response that was measured.
    pub term: u64,
    pub responded_us: u64,
    /// How far the node's clock is ahead of the leader's.
    pub ahead_us: i64,
}

#[derive(Debug, Encode, Decode)]
pub enum HeartbeatResponse {
    Leader { term: u64, clock: LeaderClock, lease: Lease },
    NotLeader,
}

/// The leader's clocks at the time of a heartbeat response.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct LeaderClock {
    /// The leader's monotonic clock, from an arbitrary origin. The node echoes it with its measurement, so the leader
    /// knows the measurement's age however long it was in transit.
    pub responded_us: u64,
    /// The leader's wall clock, in microseconds since the epoch.
    pub wall_us: i64,
}

/// How long the heartbeat's sender may deliver for the leader's group.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct Lease {
    /// The log index at which the leader saw which nodes are up. The lease is valid once its holder has reached it.
    pub granted_at: u64,
    /// The duration of the lease, counted from when the heartbeat was sent.
    pub grant_ms: u64,
}

#[derive(Clone, Debug, Encode, Decode)]
pub enum MembersRequest {
    Add { node: NodeId, peer: String },
    Remove { node: NodeId },
    Transfer { to: NodeId },
    AddLearner { node: NodeId, peer: String },
}

#[derive(Debug, Encode, Decode)]
pub enum MembersResponse {
    Done,
    Failed(MembershipError),
}

/// A node's description of itself, which nodes outside the cluster may request too.
#[derive(Clone, Debug, Encode, Decode)]
pub struct HelloResponse {
    pub node: NodeId,
    pub api: String,
    pub cluster: Option<u128>,
    /// The node has no log and has never voted.
    pub empty: bool,
    /// The voters, as far as the node knows.
    pub voters: Vec<NodeId>,
    /// The node's wall clock, for comparison.
    pub wall: Timestamp,
    /// The newest feature level that the node supports.
    pub max_level: Level,
}

/// Sent by the node with the lowest id: asks another initial node to adopt this cluster id.
#[derive(Debug, Encode, Decode)]
pub struct BootstrapRequest {
    pub cluster: u128,
    /// The sender's list of initial nodes, which must be the same on all of them.
    pub nodes: Vec<(NodeId, String)>,
}

#[derive(Debug, Encode, Decode)]
pub enum BootstrapResponse {
    Accepted,
    Refused(String),
}

/// Asks what a peer knows about the sender.
#[derive(Debug, Encode, Decode)]
pub struct SelfCheckRequest {
    pub node: NodeId,
}

/// See [`crate::self_check`].
#[derive(Debug, Encode, Decode)]
pub struct SelfCheckResponse {
    /// The responding node's term.
    pub term: u64,
    /// The index of the last entry that the sender has acknowledged. Only a leader knows.
    pub acknowledged: Option<u64>,
    /// The sender was removed from the cluster.
    pub removed: bool,
    /// All nodes that hold a delivery lease are draining. Only a leader knows.
    pub all_draining: bool,
}

#[derive(Debug, Encode, Decode)]
pub struct LoadRequest;

#[derive(Debug, Encode, Decode)]
pub struct LoadResponse(pub campanile_model::api::NodeLoad);

/// Asks for information about a run that only the called node has.
#[derive(Debug, Encode, Decode)]
pub struct RunQueryRequest {
    pub run: RunId,
    pub query: RunQuery,
}

/// A query that only the node executing a run can answer.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub enum RunQuery {
    /// The output of the run's command, from a line on. If there is none yet, the node waits up to `wait`.
    Output { from: u64, wait: Millis },
    /// What blocks the run's webhook from being sent.
    BlockedBy,
    /// Like `Output`, for this attempt instead of the last one on that node.
    AttemptOutput { attempt: u32, from: u64, wait: Millis },
}

/// The reply to a [`RunQuery`]. Only the requested field is set.
#[derive(Debug, Encode, Decode)]
pub struct RunQueryReply {
    pub log: Option<RunLog>,
    pub blocked_by: Option<String>,
}
