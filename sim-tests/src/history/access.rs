//! Events of the auth workload ([`crate::workload::auth`]). Times are in microseconds since the start.

use campanile_model::NodeId;
use serde::{Deserialize, Serialize};

/// An observation about authentication, permissions, quotas or the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "did", rename_all = "snake_case")]
pub enum AuthEvent {
    /// The revocation of this token was acknowledged.
    Revoked { token: String },
    /// A revoked token was used.
    #[serde(rename = "used")]
    UsedRevoked {
        token: String,
        #[serde(rename = "asked")]
        sent_at: u64,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A token was used on a namespace or queue for which it never had permission.
    #[serde(rename = "elsewhere")]
    UsedOutOfScope {
        token: String,
        #[serde(rename = "asked")]
        sent_at: u64,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A request that must be allowed: one with a valid JWT, or one that needs only the caller's few permissions.
    #[serde(rename = "passed")]
    Permitted {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A task was written with a payload above the namespace's quota.
    #[serde(rename = "heavy")]
    OversizedPayload {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// One node answered `answered` requests of a burst in `took` microseconds, under a limit of `allowed` per second
    /// for the namespace or caller.
    #[serde(rename = "rushed")]
    NodeRateLimit { answered: u32, allowed: u32, took: u64 },
    /// The same for a namespace's limit, summed over `nodes` nodes that got requests at once.
    #[serde(rename = "shared")]
    ClusterRateLimit { answered: u32, allowed: u32, nodes: u32, took: u64 },
    /// One write took `waited` microseconds while another namespace sent a burst of writes, the slowest of which took
    /// `longest`.
    #[serde(rename = "flooded")]
    WriteDuringBurst { waited: u64, longest: u64 },
    /// The error of a webhook attempt to a network that the namespace denies.
    #[serde(rename = "kept")]
    DeniedWebhook { error: String },
    /// A caller without the permission tried to write a task that bypasses the denied networks.
    #[serde(rename = "trespassed")]
    NetworkOverride {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A run was requested through a namespace that it does not belong to.
    #[serde(rename = "seen")]
    CrossNamespaceRead {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A caller who may write tasks but not read them tried to send a redacted secret to another host.
    #[serde(rename = "diverted")]
    SecretRedirect {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// Whether data leaked: to a caller who may change runs but not read, or from a pasted token into the audit log.
    #[serde(rename = "peeked")]
    LeakProbe { is_shown: bool },
    /// A node's disk was searched for secrets in plain text.
    #[serde(rename = "searched")]
    DiskSearched {
        node: NodeId,
        #[serde(rename = "is_bare")]
        has_plaintext: bool,
    },
    /// A caller posed as a node, with the certificate of another cluster (`is_foreign`) or of another node.
    #[serde(rename = "knocked")]
    PeerImpersonation {
        is_foreign: bool,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A caller with the certificate of `node` made a members-only call to node `to`.
    #[serde(rename = "called")]
    PeerCall {
        node: NodeId,
        to: NodeId,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A namespace has `tasks` tasks. `allowed` is its quota, or its earlier task count if that is higher.
    #[serde(rename = "counted")]
    TaskCount { tasks: u64, allowed: u64 },
    /// A fan-out that needs `runs` live runs, including its parent, was triggered under a quota of `allowed`.
    #[serde(rename = "manned")]
    FanOutOverQuota {
        runs: u64,
        allowed: u64,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
    },
    /// A trigger tried to replace a pending run under a live-run quota of `quota`. Afterwards the task has `waiting`
    /// pending runs, and the namespace has `live` runs.
    #[serde(rename = "replaced")]
    ReplaceAtQuota {
        #[serde(rename = "room")]
        quota: u64,
        #[serde(rename = "told")]
        outcome: AuthOutcome,
        waiting: u64,
        live: u64,
    },
    /// A namespace with a secret was deleted and re-created, and now has this many secrets.
    #[serde(rename = "inherited")]
    SecretsAfterRecreate { secrets: usize },
    /// The deletion of a token's second role was requested. The audit log has `written` rows that record it as done.
    #[serde(rename = "unseated")]
    DeleteRoleInUse {
        #[serde(rename = "told")]
        outcome: AuthOutcome,
        written: u32,
    },
    /// A task was deleted by id. An audit search by its name finds `written` rows for that.
    #[serde(rename = "named")]
    AuditByName { written: u32 },
    /// A token made `done` acknowledged updates and `unknown` with an unknown outcome. The audit log has `written` rows
    /// for them.
    Audited { token: String, done: u32, unknown: u32, written: u32 },
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum AuthOutcome {
    Done,
    Refused { code: String },
    Unknown,
}
