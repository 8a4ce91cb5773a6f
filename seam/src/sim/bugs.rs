//! The planted bugs. Each breaks the node where `planted!` names it, and a checker must detect it.

use super::named_enum::named;

named! {
    /// A bug that can be enabled to test whether the checkers detect it.
    Bug {
        SkipCompareAndSet, "skip_compare_and_set", "a fire is applied without looking whether the occurrence is still due";
        EarlyFire, "early_fire", "a fire is applied before its occurrence is due by the log's time";
        PausedFires, "paused_fires", "a paused task fires";
        StaleTokenAccepted, "stale_token_accepted", "an outcome with an old token is accepted";
        ForgetTheFence, "forget_the_fence", "an outcome of a fenced node is accepted";
        ReuseRunId, "reuse_run_id", "two runs of one entry get the same id";
        ShardOwnerWithoutEpoch, "shard_owner_without_epoch", "a lost node is not fenced when its shards move";
        IdempotencyForgotten, "idempotency_forgotten", "idempotency keys are not remembered";
        AckBeforeFsync, "ack_before_fsync", "the log answers before it has synced";
        LeaderRestored, "leader_restored", "a restarted leader leads its old term again";
        VoteAlwaysGranted, "vote_always_granted", "every vote asked for is granted";
        EntrySkipped, "entry_skipped", "followers leave out an entry now and then";
        ReadWithoutQuorum, "read_without_quorum", "a leader answers reads without asking whether it still leads";
        DeliversWithoutLease, "delivers_without_lease", "a node delivers although its lease has ended";
        ClockNotCompared, "clock_not_compared", "a leader stamps however wrong its clock is";
        GapNotReported, "gap_not_told", "nobody is told that a snapshot has replaced the state";
        ProposalAppliedTwice, "proposal_taken_twice", "a forwarded write that arrives twice is done twice";
        UnknownIsRetried, "unknown_is_retried", "a forwarded write whose answer was lost is sent again";
        EffectDropped, "effect_dropped", "the conductor misses effects of some tasks";
        SentTwice, "sent_twice", "an attempt is sent twice";
        DstTwice, "dst_twice", "a fixed time in a fold runs in both passes";
        FencedUnderLease, "fenced_under_lease", "a node is counted as lost while its lease may last";
        ChangeOvertakes, "change_overtakes", "a change of a task does not decide first what is due";
        ComponentsUnsupervised, "parts_unwatched", "a part of the node that panics is dropped without a word";
        LevelRaisedAlone, "level_raised_alone", "the feature level is raised though a member does not know it";
        StaleWorkerAccepted, "stale_worker_heard", "a worker that has lost a run may still say how it ended";
        CommandsOutlive, "commands_outlive", "what a node runs goes on when its lease has ended";
        JumpEndsLeases, "jump_ends_leases", "leases are over when clocks jump ahead, and workers still count on them";
        PrincipalUnchecked, "principal_unchecked", "a leader takes a follower's word that somebody may do what he asks for";
        SecretUnencrypted, "secret_bare", "secrets are written down as they are";
        SnapshotWithoutKeys, "snapshot_without_keys", "a node that takes in a snapshot does not get the idempotency keys that are in it";
        LogsNotCompared, "logs_not_compared", "nodes vote for one whose log lacks what theirs have";
        VoteForgotten, "vote_forgotten", "a node that starts again has forgotten for whom it has voted in its term";
        LeadsTooLong, "leads_too_long", "a leader has as long a lease by itself as others have from it";
        // The remaining bugs are regressions: each reverts a real fix.
        FoundStateNotSynced, "found_state_not_synced", "the state that a node finds when it starts counts as durable without a sync";
        DecisionRepeated, "decision_repeated", "a decision that could not be committed is proposed again as it was, however old";
        DecisionOutlivesTerm, "decision_outlives_reign", "a decision whose leader is deposed looks for another leader for five seconds";
        LostNodeGivenShards, "lost_node_given_shards", "a change of members leaves shards with a node that another one has fenced";
        LeaseBeforeFence, "lease_before_fence", "a node whose loss is on its way gets a lease for the tables before its fence";
        SentAfterEnd, "sent_after_end", "an attempt that is abandoned is sent once more, a little later";
        ListIsStale, "list_is_stale", "a list of tasks is answered from what the node has";
        ChangeLeftHalfMade, "change_left_half_made", "a change of members whose second step failed stays half made";
        GcRemovesPendingTimers, "trims_what_comes", "housekeeping removes timers that an entry on its way brings";
    }
}
