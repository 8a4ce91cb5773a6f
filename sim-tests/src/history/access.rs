//! What those were told who had tokens of a guarded cluster: see [`crate::drive::porter`]. Times are in microseconds since the start.

use campanile_model::NodeId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "did", rename_all = "snake_case")]
pub enum AuthEvent {
    /// Somebody was told that this token is no longer good.
    Revoked { token: String },
    /// It was used all the same.
    #[serde(rename = "used")]
    UsedRevoked {
        token: String,
        #[serde(rename = "asked")]
        sent_at: u64,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// It was used where it never was good.
    #[serde(rename = "elsewhere")]
    UsedOutOfScope {
        token: String,
        #[serde(rename = "asked")]
        sent_at: u64,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// Somebody came whom an issuer vouches for, or did with few rights what takes no more, where he may.
    #[serde(rename = "passed")]
    Permitted {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A task with a longer payload than the namespace takes.
    #[serde(rename = "heavy")]
    OversizedPayload {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// So many of the requests for a namespace, or of a guest, that came together were answered, where so many a second may be, and how
    /// long that took in microseconds.
    #[serde(rename = "rushed")]
    NodeRateLimit { answered: u32, allowed: u32, took: u64 },
    /// The same for a namespace, of so many nodes that were asked together.
    #[serde(rename = "shared")]
    ClusterRateLimit { answered: u32, allowed: u32, nodes: u32, took: u64 },
    /// Somebody wrote once in a namespace, and was answered after so long, while another one got many writes. The longest of these
    /// took so long, in microseconds.
    #[serde(rename = "flooded")]
    WriteDuringBurst { waited: u64, longest: u64 },
    /// What became of a webhook that the namespace does not allow, by its run.
    #[serde(rename = "kept")]
    DeniedWebhook { error: String },
    /// Somebody wanted to write a task that may go there all the same, and had no right to.
    #[serde(rename = "trespassed")]
    NetworkOverride {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// Somebody who may see another namespace asked for a run of this one there.
    #[serde(rename = "seen")]
    CrossNamespaceRead {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// Somebody who may write tasks and read none wanted a webhook to go to another host, with the header that is hidden from him.
    #[serde(rename = "diverted")]
    SecretRedirect {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// Somebody who may change runs and read none has changed one, or asked which namespaces there are: whether he was shown any of it.
    #[serde(rename = "peeked")]
    LeakProbe { is_shown: bool },
    /// A node's disk was read by somebody who looks for secrets, and whether one was there for him.
    #[serde(rename = "searched")]
    DiskSearched {
        node: NodeId,
        #[serde(rename = "is_bare")]
        has_plaintext: bool,
    },
    /// Somebody said that he is a node: with papers of another cluster, or of another node.
    #[serde(rename = "knocked")]
    PeerImpersonation {
        is_foreign: bool,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// Somebody who has the papers of this node asked another one what only members are told.
    #[serde(rename = "called")]
    PeerCall {
        node: NodeId,
        to: NodeId,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// So many tasks are in a namespace that may have so many, or had them before that was said.
    #[serde(rename = "counted")]
    TaskCount { tasks: u64, allowed: u64 },
    /// Somebody wanted so many runs at one time, one and its parts, where no more than that are allowed.
    #[serde(rename = "manned")]
    FanOutOverQuota {
        runs: u64,
        allowed: u64,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A note that waits was to give way to another one where there is room for so many runs. So many notes wait afterwards, among so
    /// many runs.
    #[serde(rename = "replaced")]
    ReplaceAtQuota {
        #[serde(rename = "room")]
        quota: u64,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
        waiting: u64,
        live: u64,
    },
    /// A namespace that had a secret was deleted and made again, and has so many now.
    #[serde(rename = "inherited")]
    SecretsAfterRecreate { secrets: usize },
    /// A role was to be deleted that a token has beside another one, and the audit says so often that it was.
    #[serde(rename = "unseated")]
    DeleteRoleInUse {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
        written: u32,
    },
    /// A task was deleted by its id, and the audit says so, so often, to those who look for its name.
    #[serde(rename = "named")]
    AuditByName { written: u32 },
    /// So much was done with it, as its owner was told, and as the audit says.
    Audited { token: String, done: u32, unknown: u32, written: u32 },
}

/// What came of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum AuthOutcome {
    Done,
    Refused { code: String },
    Unknown,
}
