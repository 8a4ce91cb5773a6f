//! The rules that began at a feature level. `apply` asks `level.has(rule)` for ever, because it replays old logs. Code
//! above it asks `level >= since!(Rule)`, and only until every served level has the rule.
//!
//! The level of a rule never changes.

use super::level::Level;
use crate::limits;

macro_rules! rules {
    ($($level:ident { $($(#[$doc:meta])* $rule:ident,)* })*) => {
        /// Behaviour that all members of a cluster must begin at the same log entry.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Rule {
            $($($(#[$doc])* $rule,)*)*
        }

        impl Rule {
            /// Returns the first level that has this rule.
            pub const fn since(self) -> Level {
                match self {
                    $($(Self::$rule => Level::$level,)*)*
                }
            }
        }
    };
}

rules! {
    V16 {
        /// More header names count as credentials.
        MoreSecretHeaders,
        /// The audit log names the secrets that a task uses.
        SecretUseAudit,
        /// The `webhook-id`s of a cluster that was formed at this level end in its tag.
        TaggedWebhookIds,
        /// Finished runs are indexed by state and time.
        RunIndex,
        /// Authors, pauses, outages, last results and compaction are recorded.
        TaskHistory,
        /// Namespaces have calendars, backfills and events.
        CalendarsAndEvents,
        /// Tasks can be workflows, and must not trigger each other in a cycle.
        Workflows,
        /// A run that workers decline or never confirm returns after a delay.
        PostponedRuns,
        /// The reply to a task's change counts the buffered runs that it cancelled.
        CancelledCount,
        /// A dedup key counts from its run's due time, and is freed if that run never began.
        DedupFollowsRuns,
        /// A dead letter stays if its replay would not start.
        CheckedReplays,
        /// A repeated stop keeps the first grace period.
        FirstGraceStays,
        /// A task that two `on_` fields name runs once.
        OneRunPerSuccessor,
        /// Parts and successors take their definition, priority and payload from the original run.
        Inheritance,
        /// A paused one-time task waits for its resume.
        HeldOneShots,
        /// Stored errors have the current wording.
        PlainErrorTexts,
    }
    V17 {
        /// Jobs have delays, labels and keys of their own, are counted, and outlast a change of their task.
        Jobs,
        /// Failed and missed work is counted, and outlasts its task's retention.
        KeptFailures,
        /// A task keeps the states of its last runs.
        RecentResults,
        /// An update with the same fires keeps the count of `remaining`.
        RemainingSurvivesUpdates,
        /// Workers report grace periods, handlers, stacks and last lines, and a lost one is named.
        WorkerDetails,
        /// Restarts of an attempt are counted, and runs that may kill workers are kept apart.
        CrashLoopGuard,
        /// Work has ids that derive from its cause, and so survive a restore.
        WorkIds,
        /// The time between a backup and its restore does not count.
        RestoreGap,
        /// Backup tasks are listed, and a restore cancels their runs.
        BackupTasks,
        /// A backfill takes no dedup key, waits for live runs, and never pauses its task.
        SeparateBackfills,
        /// Matches without a run are counted, and kept for a replay.
        KeptMatches,
        /// Loops of events are found by the tasks that they have passed.
        EventChains,
        /// A run is told that its event's data is base64.
        BinaryEventData,
        /// Sources record gaps, rejected messages and whether they are behind, and keep their position.
        SourceProgress,
        /// MQTT sessions are named by the cluster's tag, and end with their source.
        MqttSessions,
        /// Hooks keep counts and the ids of deliveries.
        HookCounts,
        /// An alert resolves only on evidence, and follows changes of its rule.
        AlertEvidence,
        /// The audit log names the secrets that an alert rule uses.
        AlertSecretAudit,
        /// A run and its retries share one record of results, and only the newest is retried.
        RetryChains,
        /// Items and child workflows are undone, and what is left undone is recorded.
        CompleteUndos,
        /// A run that replaces a workflow waits for its undos.
        OverlapAwaitsCleanup,
        /// Steps wait for quotas, and borrow the permits of the runs above them.
        StepLimits,
        /// A deadline fails its workflow, and a stopped step gets time to end.
        StepDeadlines,
        /// The parts of a step's run know their step.
        StepParts,
        /// A step fails if its join can never hold.
        ImpossibleJoinsFail,
        /// An event step sees each event since its run's cause, also in a retry.
        EventStepPositions,
        /// Waiting signals are listed with their data and starters, and can be rejected.
        Approvals,
    }
    V18 {
        /// An event that comes too late to withdraw a match does not hide one that a source reads after it.
        OverdueMatchesListen,
        /// A task triggers no backup task if its author may not, also one that is created later.
        TasksSpareBackups,
        /// An entry creates fewer parts of a run if their definition and payload are large.
        PartsBoundedByBytes,
        /// At the limit of tokens, expired ones make room.
        ExpiredTokensMakeRoom,
        /// A restore can set log time back, and a delayed job records the start of its `delay` for that.
        ClockRepair,
        /// At a queue's limit of label sets, those without waiting runs make room.
        IdleLabelSetsMakeRoom,
        /// A chain records the id, the input and the state of each piece of work, and plans its retries from that.
        WorkRecords,
        /// Events from streams, and from hooks with ids, give their runs ids that do not depend on the clock.
        LastingEventIds,
        /// Event steps allow for sources that are behind, and the leader can put off the removal of events.
        StepsAwaitSources,
        /// A step that begins to wait for a signal makes an event.
        ApprovalEvents,
        /// A resume reaches the child workflows below runs that are stopping.
        ResumeWhileStopping,
        /// A handler can release a run that it has started, and runs that may kill nodes are kept apart.
        HandlersAsWorkers,
        /// A successor that cannot start becomes a dead letter.
        FailedSuccessors,
        /// Agents report as machines, runs record their starts, and a broadcast names the workers that it leaves out.
        /// A paused worker does not expire.
        Machines,
        /// An alert rule records how far each recipient of its mail is, and counts what it has given up.
        AlertRecipients,
        /// A job can keep a journal of steps.
        Functions,
    }
    V19 {
        /// A retry marks all descendants of the steps in `from` before it keeps any result.
        RepeatsMarkedFirst,
        /// A retry continues a failed optional child workflow whose results have been undone since.
        UndoneChildrenRunAgain,
        /// A failed run stops being a dead letter when retention begins to remove its steps.
        FailuresExpireWithSteps,
        /// A delayed job writes no backup if its task wrote none when the job was submitted.
        EarlierJobsSpareBackups,
        /// A failed attempt records its kind. Work that has an undo, or is one, is in doubt unless it was refused.
        TypedFailures,
        /// A top-level run owes no undo once all its steps have succeeded, and a success in doubt is not repeated unasked.
        SuccessesStay,
        /// Waits run again behind a result that was undone. A retry stops before made work leaves its plan, keeps an
        /// optional failure that a result relies on, and also matches items by their input.
        GuardedResults,
        /// A function's signals belong to its journal, and may queue. A person can replace a signal, or fail a step.
        JournalSignals,
        /// A function's call waits for room if too many are open.
        CallsWaitForRoom,
        /// A task records the UTC offsets of its next occurrence.
        ZoneOffsets,
        /// A run with attempts left waits some minutes for a worker that can read its payload, although none is live.
        UnreadablePayloadsWait,
        /// Every event of a source reaches an overdue match or step, also if the source has not fallen behind.
        SourcesReachOverdueWaits,
        /// Retention keeps the parts of a fan-out whose ids a retry may have to send again.
        PartsStayForRetries,
        /// The ids of runs are indexed by namespace, kind and queue.
        RunSets,
        /// The deletion of a task with many runs is recorded first, and cancels them in later entries.
        RecordedDeletions,
    }
    V20 {
        /// `remaining` counts the fires since the version that first set it, whatever else an update changes.
        FiresCountAcrossVersions,
        /// Buffered runs outlast an update, a pause and a deletion. Scheduled ones wait for the resume.
        BufferedRunsStay,
        /// The jobs of a task with `overlap: skip` wait for its live runs.
        JobsWaitUnderSkip,
        /// An idempotency key lasts while its run is live, and the reply to a repeat says that it is one.
        KeysLastWhileLive,
        /// A dedup key belongs to its task, a failure without doubt frees it, and `replace` runs the latest payload.
        DedupPerTask,
        /// A one-time task that a deploy maintains stays until it is deleted.
        DeployedTasksStay,
        /// A deletion that does not cancel runs is refused if it would discard work.
        DeletionsSpareWork,
        /// Nothing starts in a task or a namespace whose deletion cancels its runs.
        ClosingComesFirst,
        /// A cancelled run holds its permits until its worker has stopped it, or its lease has ended.
        PermitsHeldUntilStopped,
        /// A broadcast misses the parts of machines that are absent, and have not signed off.
        AbsentMachinesCount,
        /// A retry keeps the parts that have succeeded, and has the payload that the run had.
        RetriesRepeatFailures,
        /// A retry is refused if its task's `overlap` would cancel another run for it.
        RetriesCancelNothing,
        /// After a rejection too, a retry does not run a step whose place other work has taken.
        GuardsOutlastRejections,
        /// Calls, steps, parts, successors and callbacks have the labels of their run, and calls also its priority.
        InheritedLabels,
        /// A successor that does not exist becomes failed work, and a full quota drops no callback.
        FollowUpsStay,
        /// Fair keys take turns at a limit, and a rate admits at most a burst of unclaimed runs to a queue.
        TurnsAtLimits,
        /// A message that comes after its wait has timed out is taken or refused, and untaken ones are counted.
        UntakenMessages,
        /// An event's key matches a number and the text of that number alike.
        NumericEventKeys,
        /// A header is a credential if its name has a credential's word anywhere.
        CredentialWords,
        /// A webhook's URL can refer to secrets.
        SecretsInUrls,
        /// A claim can take runs that wait in the worker for a slot.
        ClaimsAhead,
        /// A run that waits for a time before its first attempt is missed at its `start_by`.
        WaitsKeepStartBy,
        /// A task can have a breaker, and a worker can hold its key.
        Breakers,
        /// A task can give labels to its runs.
        TaskRunLabels,
        /// A run keeps its progress between attempts, and can have data with it.
        StoredProgress,
        /// Payloads, outputs and journals may be larger.
        LargerValues,
        /// The data of finished runs can be erased.
        Erasure,
        /// The pause of a paused task is recorded if it has another reason.
        PausesAddUp,
        /// The commands of a group take effect together or not at all.
        CommandGroups,
    }
}

impl Level {
    #[doc(hidden)]
    pub const fn has(self, rule: Rule) -> bool {
        self.0 >= rule.since().0
    }

    /// Returns [`limits::PAYLOAD_BYTES`] at this level.
    #[doc(hidden)]
    pub const fn payload_bytes(self) -> usize {
        if self.has(Rule::LargerValues) { limits::PAYLOAD_BYTES } else { 256 << 10 }
    }

    /// Returns [`limits::OUTPUT_BYTES`] at this level.
    #[doc(hidden)]
    pub const fn output_bytes(self) -> usize {
        if self.has(Rule::LargerValues) { limits::OUTPUT_BYTES } else { 64 << 10 }
    }

    /// Returns [`limits::JOURNAL_BYTES`] at this level.
    #[doc(hidden)]
    pub const fn journal_bytes(self) -> u64 {
        if self.has(Rule::LargerValues) { limits::JOURNAL_BYTES } else { 8 << 20 }
    }
}

/// Returns the first level of a [`Rule`], for a gate above `apply`. Once [`Level::OLDEST_SERVED`] has the rule, the gate
/// no longer compiles:
///
/// ```compile_fail,E0080
/// let level = campanile_model::since!(RecordedDeletions);
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! since {
    ($rule:ident) => {{
        const _: () = assert!(
            !$crate::Level::OLDEST_SERVED.has($crate::Rule::$rule),
            "every served level has this rule, so delete the gate"
        );
        $crate::Rule::$rule.since()
    }};
}
