//! The planted bugs. Each breaks the node where `planted!` names it, and a checker must detect it.

use super::named_enum::named;

named! {
    /// A bug that can be enabled to test whether the checkers detect it.
    Bug {
        SkipCompareAndSet, "skip_compare_and_set", "a fire is applied without checking that the occurrence is still due";
        EarlyFire, "early_fire", "a fire is applied before its occurrence is due in log time";
        PausedFires, "paused_fires", "a paused task fires";
        StaleTokenAccepted, "stale_token_accepted", "an outcome with a stale fencing token is accepted";
        ForgetTheFence, "forget_the_fence", "an outcome from a fenced node is accepted";
        ReuseRunId, "reuse_run_id", "two runs of one log entry get the same id";
        ShardOwnerWithoutEpoch, "shard_owner_without_epoch", "a lost node is not fenced when its shards move";
        IdempotencyForgotten, "idempotency_forgotten", "idempotency keys are not remembered";
        AckBeforeFsync, "ack_before_fsync", "the log acknowledges a write before syncing it";
        VoteAlwaysGranted, "vote_always_granted", "every vote request is granted";
        EntrySkipped, "entry_skipped", "followers occasionally skip a log entry";
        ReadWithoutQuorum, "read_without_quorum", "a leader serves reads without confirming its leadership";
        DeliversWithoutLease, "delivers_without_lease", "a node delivers after its lease has expired";
        ClockNotCompared, "clock_not_compared", "a leader timestamps entries regardless of its clock skew";
        GapNotReported, "gap_not_told", "effect subscribers are not notified when a snapshot replaces the state";
        ProposalAppliedTwice, "proposal_taken_twice", "a duplicate of a forwarded write is applied again";
        UnknownIsRetried, "unknown_is_retried", "a forwarded write whose response was lost is sent again";
        EffectDropped, "effect_dropped", "the scheduler misses the effects of some tasks";
        SentTwice, "sent_twice", "an attempt is sent twice";
        DstTwice, "dst_twice", "a fixed time in a daylight saving fold fires in both passes";
        FencedUnderLease, "fenced_under_lease", "a node is declared lost while its lease may still be valid";
        ChangeOvertakes, "change_overtakes", "a task is updated without first deciding its due occurrences";
        ComponentsUnsupervised, "parts_unwatched", "a component that panics is dropped silently";
        LevelRaisedAlone, "level_raised_alone", "the feature level is raised although a member does not support it";
        BreakerIgnored, "breaker_ignored", "runs start although their breaker holds their key";
        OutputSurvivesErasure, "output_survives_erasure", "an erased run keeps its output";
        StaleWorkerAccepted, "stale_worker_heard", "a worker that has lost a run can still complete it";
        CommandsOutlive, "commands_outlive", "a node's commands keep running after its lease has expired";
        JumpEndsLeases, "jump_ends_leases", "a forward clock jump expires leases that workers still rely on";
        PrincipalUnchecked, "principal_unchecked", "a leader trusts a follower's permission check instead of repeating it";
        SecretUnencrypted, "secret_bare", "secrets are stored unencrypted";
        SnapshotWithoutKeys, "snapshot_without_keys", "installing a snapshot drops its idempotency keys";
        LogsNotCompared, "logs_not_compared", "nodes vote for a candidate whose log is behind theirs";
        VoteForgotten, "vote_forgotten", "a restarted node forgets its vote in the current term";
        LeadsTooLong, "leads_too_long", "a leader's own lease is as long as the leases that it grants to other nodes";
        // The remaining bugs are regressions: each reverts a real fix.
        FoundStateNotSynced, "found_state_not_synced", "the state found at startup is treated as durable without a sync";
        DecisionRepeated, "decision_repeated", "a decision that failed to commit is proposed again unchanged, however old it is";
        DecisionOutlivesTerm, "decision_outlives_reign", "a deposed leader tries for five seconds to forward its decision to a new leader";
        LostNodeGivenShards, "lost_node_given_shards", "a membership change leaves shards with a node that has been fenced";
        LeaseBeforeFence, "lease_before_fence", "a node whose loss is being committed gets a lease for the state before its fence";
        LeaseSharedByComponents, "lease_shared_by_components", "a source that has caught up makes a new lease valid for the dispatcher, which has not";
        SentAfterEnd, "sent_after_end", "an abandoned attempt is sent again shortly afterwards";
        ListIsStale, "list_is_stale", "a task list is served from the node's local, possibly stale state";
        ChangeLeftHalfMade, "change_left_half_made", "a membership change whose second step failed is never completed";
        GcRemovesPendingTimers, "trims_what_comes", "garbage collection removes timers that an in-flight log entry adds";
    }
}
