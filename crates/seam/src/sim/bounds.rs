//! The bounds that a simulation may shrink, so that an ordinary seed reaches them. At their default sizes most are
//! never reached in a simulated minute, and the behaviour at the limit would go untested.
//!
//! The guarantees must hold for every value in a bound's range. So a queue holds at least one item, a page has at least
//! one row, and a duration is longer than a commit takes.

use std::ops::RangeInclusive;

/// Defines the bounds: variant, name, range of small values, description. Times are in milliseconds, sizes in bytes.
macro_rules! bounds {
    ($($bound:ident, $name:literal, $small:expr, $about:literal;)*) => {
        /// A limit that a simulation may shrink.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Bound { $(#[doc = $about] $bound,)* }

        impl Bound {
            pub const ALL: &[Self] = &[$(Self::$bound,)*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$bound => $name,)* }
            }

            pub fn about(self) -> &'static str {
                match self { $(Self::$bound => $about,)* }
            }

            /// Returns the range from which a small value is chosen.
            pub fn small(self) -> RangeInclusive<u64> {
                match self { $(Self::$bound => $small,)* }
            }

            pub fn by_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|bound| bound.name() == name)
            }
        }
    };
}

bounds! {
    BufferedRuns, "buffered_runs", 1..=4, "runs that `buffer_all` buffers";
    TrackedRuns, "tracked_runs", 2..=6, "live runs tracked in a task's row";
    AttemptHistory, "attempt_history", 1..=3, "attempts kept in a run's history";
    LedgerEntries, "ledger_entries", 4..=20, "ledger entries kept per task, regardless of its retention";
    TrimEvery, "trim_every", 1..=6, "ledger entries between two requests to trim the ledger";
    IdempotencyTtl, "idempotency_ttl_ms", 2_000..=15_000, "how long an idempotency key is remembered";
    IdempotencyKeys, "idempotency_keys", 3..=20, "idempotency keys remembered";
    RunKeys, "run_keys", 3..=20, "`dedup` keys and `rate_limit` keys in use";
    FinishedKept, "finished_kept_ms", 2_000..=20_000, "how long a finished task is kept before it is removed automatically";
    DeadLetterAge, "dead_letter_age_ms", 2_000..=60_000, "how long a dead letter is kept if its queue has no retention";
    DeletedKept, "deleted_kept_ms", 1_000..=10_000, "how long the remaining rows of a deleted task are kept";
    PageItems, "page_items", 1..=5, "default number of items on a page of a list";
    ResponseBytes, "response_bytes", 8_192..=65_536, "bytes of responses that clients have not read yet";
    PageBytes, "page_bytes", 200..=5_000, "bytes of definitions on a page of tasks";
    ExecutorEffects, "executor_effects", 1..=4, "batches of effects queued for the executor";
    NodeLease, "node_lease_ms", 1_500..=5_000, "how long a heartbeat extends the lease on runs that a node executes itself";
    DrainTimeout, "drain_timeout_ms", 1_000..=10_000, "how long a stopping node waits for its running attempts";
    BackfillStep, "backfill_step", 1..=3, "runs that one step of a backfill starts";
    BackgroundBatch, "background_batch", 1..=3, "tasks that one step re-arms, and runs that one step indexes";
    EventStep, "event_step", 1..=4, "matches that one step applies, and rows about events that one step removes";
    EventBacklog, "event_backlog", 5..=50, "unmatched events of a namespace at which further events are refused";
    CancelsPerEntry, "cancels_per_entry", 1..=4, "runs that one log entry cancels when their task is deleted";
    ChildRunsPerEntry, "child_runs_per_entry", 1..=2, "child runs that one log entry creates";
    WorkflowWork, "workflow_work", 2..=12, "units of work that one log entry spends on workflow runs";
    SuccessorsPerWork, "successors_per_work", 1..=2, "successors that one unit of work counts an ended step into";
    ItemsEvaluatedAhead, "items_evaluated_ahead", 1..=2, "items whose payloads are evaluated before their turn";
    EvaluationsPerEntry, "evaluations_per_entry", 1..=3, "results of expressions in one log entry";
    ListLatency, "list_latency_ms", 5..=20, "simulated duration of a list request, so that list requests overlap";
    ScanRows, "scan_rows", 2..=10, "rows scanned for one page of a list";
    CatchUpPerEntry, "catch_up_per_entry", 1..=8, "occurrences of one task decided in one log entry";
    CatchUpRate, "catch_up_rate", 30..=200, "overdue tasks decided per second";

    AuditKept, "audit_kept_ms", 2_000..=20_000, "how long audit rows are kept";
    AuditRows, "audit_rows", 200..=400, "audit rows kept";
    RequestsPerCaller, "requests_per_caller", 60..=200, "requests per second that a node accepts from one caller";
    WorkerForgotten, "worker_forgotten_ms", 5_000..=20_000, "how long a silent worker is remembered";
    ConfirmWithin, "confirm_within_ms", 1_000..=4_000, "how long a claimed run waits for its first heartbeat";

    WindowHorizon, "window_horizon_ms", 1_000..=6_000, "how far ahead the timing wheel is filled";
    WindowTimers, "window_timers", 16..=64, "timers in the timing wheel";
    WindowStep, "window_step", 4..=16, "time index rows loaded into the timing wheel in one step";
    LateTimers, "late_timers", 1..=10, "overdue timers in memory";
    LateAfter, "late_after_ms", 1_500..=4_000, "how overdue a timer must be to count as backlog";
    PlansPerBatch, "plans_per_batch", 1..=4, "compiled schedules loaded in one batch";
    Plans, "plans", 1..=6, "compiled schedules cached per generation";
    FireItems, "fire_items", 2..=8, "decisions in one command";
    OvertakingTimers, "overtaking_timers", 1..=8, "timers that may overtake a burst at once";
    WaitingDecisions, "waiting_decisions", 2..=8, "decisions waiting to be proposed";
    Expiries, "expiries", 1..=4, "tasks removed by one log entry";
    ExpiredLedgerEntries, "expired_ledger_entries", 1..=4, "an expiring task's ledger entries removed per log entry";
    WaitingExpiries, "waiting_expiries", 4..=16, "tasks waiting to be removed";
    GcInterval, "gc_interval_ms", 500..=3_000, "interval between garbage collections of the time index and the keys";
    GcStep, "gc_step", 1..=8, "time index rows that garbage collection scans in one step";
    RemovedPerEntry, "removed_per_entry", 1..=5, "ledger entries or keys that one log entry removes";
    TrimQueue, "trim_queue", 1..=3, "tasks queued for ledger trimming";
    TrimBatch, "trim_batch", 1..=2, "tasks trimmed by one job";
    FirstOwners, "first_owners_ms", 1..=50, "how long a leader takes to notice the first node that can own shards";
    RecoveryPage, "recovery_page", 1..=4, "live runs checked for a lost owner in one step";
    EventEffects, "event_effects", 2..=8, "batches of effects queued for the run event buffer";
    EventStreams, "event_streams", 4..=8, "event subscribers on one node";
    EventsKept, "events_kept", 8..=64, "run events that a node keeps in memory";
    WaiterEffects, "waiter_effects", 2..=8, "batches of effects queued for long-polling claims";
    SchedulerEffects, "scheduler_effects", 2..=8, "batches of effects queued for the scheduler";

    DispatcherQueue, "dispatcher_queue", 2..=6, "webhook attempts queued in memory";
    DispatcherQueuePerHost, "dispatcher_queue_per_host", 1..=4, "webhook attempts queued in memory for one host";
    DispatcherQueueBytes, "dispatcher_queue_bytes", 0..=1_000, "bytes of definitions held with queued attempts";
    DispatcherPage, "dispatcher_page", 1..=4, "live runs that the dispatcher reads in one step";
    DispatcherSpecs, "dispatcher_specs", 1..=4, "definitions that the dispatcher caches";
    DispatcherEffects, "dispatcher_effects", 2..=8, "batches of effects queued for the dispatcher";
    DeliveryWeight, "delivery_weight", 0..=50, "delivery weight of every second node; the others have 100";
    Connections, "connections", 4..=12, "webhook deliveries that a node has in flight";
    ConnectionsPerHost, "connections_per_host", 2..=6, "webhook deliveries that a node has in flight to one host";
    OutcomesWaiting, "outcomes_waiting", 1..=4, "attempt outcomes waiting to be proposed";
    OutcomeItems, "outcome_items", 1..=4, "attempt outcomes in one command";

    LogCache, "log_cache_bytes", 0..=2_048, "bytes of the log's tail cached in memory";
    LogRead, "log_read_bytes", 128..=2_048, "bytes read from the log at once";
    LogBatch, "log_batch_bytes", 256..=4_096, "bytes written to the log at once";
    ApplyEntries, "apply_entries", 1..=4, "entries applied in one step";
    ApplyBatch, "apply_batch_bytes", 256..=4_096, "size at which a batch of rows is written";
    EntryBytes, "entry_bytes", 256..=4_096, "bytes of proposals batched into one log entry";
    ApiLane, "api_lane_bytes", 1_024..=8_192, "bytes of client writes that are queued or in flight";
    ForwardedCommands, "forwarded_commands", 1..=8, "commands forwarded in one call";
    ForwardedRemembered, "forwarded_remembered", 16..=64, "sequence numbers of forwarded proposals remembered per sender";
    ReadsWaiting, "reads_waiting", 4..=16, "reads waiting for their read index";
    SnapshotChunk, "snapshot_chunk_bytes", 256..=4_096, "size of a snapshot chunk in transfer";
    SnapshotLog, "snapshot_log_bytes", 2_048..=16_384, "bytes of log after which a snapshot is taken";
    SnapshotInterval, "snapshot_interval_ms", 2_000..=8_000, "time after which a snapshot is taken";
    LogKept, "log_kept_bytes", 0..=512, "bytes of log kept although a snapshot covers them";
    LogKeptNeeded, "log_kept_needed_bytes", 0..=1_024, "bytes of log kept for a lagging follower";
}
