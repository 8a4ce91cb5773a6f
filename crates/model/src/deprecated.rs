//! The names that earlier releases exported, kept so that programs written against them still compile.
//!
//! Nothing in this workspace uses them, and they are hidden from the documentation.

use std::borrow::Cow;

use crate::api::{BeatenRun, ClaimRequest};
use crate::*;

#[deprecated = "use the new name"]
pub use crate::{
    Admission as Gate, AttemptItem as AttemptLine, AuditAction as Deed, Authenticated as Acting, BlockedOn as Lack,
    ClaimReply as Claiming, CompleteItem as CompleteLine, CompleteReply as Completing,
    EXCLUDED_NODES_LABEL as OTHER_THAN, FairnessBucket as Share, FanOut as Fan, FireItem as FireLine,
    HeartbeatItem as BeatLine, HeartbeatReply as Beating, LEASE_CLOCK_MARGIN as CLOCKS_DIFFER, LabelSelector as Wanted,
    LeasedRun as Claimed, LogPosition as LogPlace, OnEndState as Followed, OpenRange as OpenLine,
    OutcomeItem as OutcomeLine, QueueBinding as Route, QueueStage as Stage, QueuedRun as Work,
    ResolvedGrant as Granted, RunContext as Carried, RunPolicy as Flow, RunPolicyState as RunFlow,
    RunSource as Started, WaitQueue as Line, WakeTimer as Bell, built_in_role as known_role,
    effective_wait_start as as_if_since, excluded_nodes as refused_by, labels_match as suits,
    parse_node_worker as read_node_worker, parse_private_queue as read_own_queue, private_queue as own_queue,
};

impl Right {
    #[doc(hidden)]
    #[deprecated = "use `is_cluster_wide`"]
    pub fn is_of_cluster(self) -> bool {
        self.is_cluster_wide()
    }
}

impl Rights {
    #[doc(hidden)]
    #[deprecated = "use `can_see`"]
    pub fn see(&self, namespace: &str) -> bool {
        self.can_see(namespace)
    }
}

impl Actor {
    #[doc(hidden)]
    #[deprecated = "use `audit_bucket`"]
    pub fn share(&self) -> u64 {
        self.audit_bucket()
    }
}

impl Command {
    #[doc(hidden)]
    #[deprecated = "use `audit_action`"]
    pub fn deed(&self) -> Option<AuditAction<'_>> {
        self.audit_action()
    }

    #[doc(hidden)]
    #[deprecated = "use `extra_rights`"]
    pub fn takes_beside(&self) -> Vec<Right> {
        self.extra_rights()
    }

    #[doc(hidden)]
    #[deprecated = "use `inner`"]
    pub fn itself(&self) -> &Self {
        self.inner()
    }
}

impl ClaimRequest {
    #[doc(hidden)]
    #[deprecated = "use `worker_info`"]
    pub fn about(&self) -> AboutWorker {
        self.worker_info()
    }
}

impl BeatenRun {
    #[doc(hidden)]
    #[deprecated = "use `with_error`"]
    pub fn but(self, code: Code, wrong: String) -> Self {
        self.with_error(code, wrong)
    }
}

impl RunPolicy {
    #[doc(hidden)]
    #[deprecated = "use `context`"]
    pub fn carried(&self) -> RunContext {
        self.context()
    }

    #[doc(hidden)]
    #[deprecated = "use `apply_context`"]
    pub fn carry(&mut self, carried: &RunContext) {
        self.apply_context(carried)
    }
}

impl Json {
    #[doc(hidden)]
    #[deprecated = "use `is_equivalent`"]
    pub fn means(&self, other: &Self) -> bool {
        self.is_equivalent(other)
    }
}

impl Namespace {
    #[doc(hidden)]
    #[deprecated = "use `owns`"]
    pub fn is_of(&self, task: &TaskState) -> bool {
        self.owns(task)
    }
}

impl Quota {
    #[doc(hidden)]
    #[deprecated = "use `payload_error`"]
    pub fn refuses(self, name: &str, payload: Option<&Json>) -> Option<String> {
        self.payload_error(name, payload)
    }
}

impl Run {
    #[doc(hidden)]
    #[deprecated = "use `waits_for_limit`"]
    pub fn is_in_line(&self) -> bool {
        self.waits_for_limit()
    }

    #[doc(hidden)]
    #[deprecated = "use `waits_for_rate`"]
    pub fn is_slowed(&self) -> bool {
        self.waits_for_rate()
    }

    #[doc(hidden)]
    #[deprecated = "use `blocked_on`"]
    pub fn lacks(&self) -> Option<BlockedOn> {
        self.blocked_on()
    }

    #[doc(hidden)]
    #[deprecated = "use `expires_at`"]
    pub fn given_up_at(&self) -> Option<Timestamp> {
        self.expires_at()
    }

    #[doc(hidden)]
    #[deprecated = "use `expiry_state`"]
    pub fn given_up_as(&self) -> RunState {
        self.expiry_state()
    }

    #[doc(hidden)]
    #[deprecated = "use `no_attempt_reason`"]
    pub fn not_begun(&self) -> Option<&str> {
        self.no_attempt_reason()
    }

    #[doc(hidden)]
    #[deprecated = "use `is_buffered`"]
    pub fn waits_for_its_turn(&self) -> bool {
        self.is_buffered()
    }

    #[doc(hidden)]
    #[deprecated = "use `has_pending_parts`"]
    pub fn has_parts_to_go(&self) -> bool {
        self.has_pending_parts()
    }

    #[doc(hidden)]
    #[deprecated = "use `has_immediate_step`"]
    pub fn goes_on_by_itself(&self) -> bool {
        self.has_immediate_step()
    }

    #[doc(hidden)]
    #[deprecated = "use `is_on_end_due`"]
    pub fn is_to_be_followed(&self) -> bool {
        self.is_on_end_due()
    }
}

impl TaskSpec {
    #[doc(hidden)]
    #[deprecated = "use `has_only_one_time_schedules`"]
    pub fn comes_once(&self) -> bool {
        self.has_only_one_time_schedules()
    }
}

impl QueueBinding {
    #[doc(hidden)]
    #[deprecated = "use `queue_name`"]
    pub fn place(&self) -> Cow<'_, str> {
        self.queue_name()
    }
}

impl Lease {
    #[doc(hidden)]
    #[deprecated = "use `max_silence`"]
    pub fn may_be_silent(&self, confirm_within: Millis) -> Millis {
        self.max_silence(confirm_within)
    }

    #[doc(hidden)]
    #[deprecated = "use `duration`"]
    pub fn lasts(&self) -> Millis {
        self.duration()
    }

    #[doc(hidden)]
    #[deprecated = "use `ends_at_timeout`"]
    pub fn is_last(&self) -> bool {
        self.ends_at_timeout()
    }
}

impl Queue {
    #[doc(hidden)]
    #[deprecated = "use `with_limits_of`"]
    pub fn under(self, shared: &Self) -> Self {
        self.with_limits_of(shared)
    }

    #[doc(hidden)]
    #[deprecated = "use `selectors`"]
    pub fn wanted(&self) -> &[LabelSelector] {
        self.selectors()
    }
}

impl Rate {
    #[doc(hidden)]
    #[deprecated = "use `interval_nanos`"]
    pub fn apart(self) -> u128 {
        self.interval_nanos()
    }
}

impl Bucket {
    #[doc(hidden)]
    #[deprecated = "use `take`"]
    pub fn less(self, claimed: u64) -> Self {
        self.take(claimed)
    }
}

impl AboutWorker {
    #[doc(hidden)]
    #[deprecated = "use `includes`"]
    pub fn says(&self, other: &Self) -> bool {
        self.includes(other)
    }
}

impl WorkerState {
    #[doc(hidden)]
    #[deprecated = "use `is_accepting_runs`"]
    pub fn is_at_work(&self, now: Timestamp) -> bool {
        self.is_accepting_runs(now)
    }

    #[doc(hidden)]
    #[deprecated = "use `is_present`"]
    pub fn is_there(&self, now: Timestamp) -> bool {
        self.is_present(now)
    }
}

impl ClaimRow {
    #[doc(hidden)]
    #[deprecated = "use `REPEAT_WINDOW_FACTOR`"]
    pub const ASKED_AGAIN: u64 = Self::REPEAT_WINDOW_FACTOR;
}

impl Level {
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const NAMESPACES: Self = Self(2);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const WORK: Self = Self(3);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const FLOW: Self = Self(4);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const COMMANDS: Self = Self(5);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const BROADCAST: Self = Self(6);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const ACCESS: Self = Self(7);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const TENANCY: Self = Self(8);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const ROOM: Self = Self(9);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const LETTERS: Self = Self(10);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const RETRY_NOW: Self = Self(11);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const PATIENCE: Self = Self(12);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const PACE: Self = Self(13);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const ACCOUNTS: Self = Self(14);
    #[doc(hidden)]
    #[deprecated = "use `BASELINE`"]
    pub const GRACE: Self = Self(15);
}
