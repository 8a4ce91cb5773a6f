//! Every limit that a client can hit. `docs/reference/limits.md` lists them for users, and a test keeps the two in
//! sync.

use crate::Millis;

/// Bytes of a task's name; the characters allowed are `A-Z a-z 0-9 . _ - : /` and it starts with a letter or digit.
pub const NAME_BYTES: usize = 200;
/// Bytes of a namespace's name.
pub const NAMESPACE_BYTES: usize = 64;
/// Namespaces of a cluster.
pub const NAMESPACES: usize = 1000;
/// Bytes of a task's payload as compact JSON.
pub const PAYLOAD_BYTES: usize = 512 << 10;
/// Bytes of stored payloads that one log entry copies, to retries or to the parts of a run. More take further entries.
pub const COPIED_BYTES: usize = 4 << 20;
/// Schedules of one task.
pub const SCHEDULES: usize = 16;
/// Bytes of one schedule's text (cron expression, ISO 8601 repeat, zone name).
pub const SCHEDULE_BYTES: usize = 256;
/// Labels of one task.
pub const LABELS: usize = 32;
/// Bytes of a label's key, and of its value.
pub const LABEL_BYTES: usize = 128;
/// Bytes of a webhook's URL.
pub const URL_BYTES: usize = 2048;
/// Bytes of a webhook's OAuth2 settings together, and of an access token.
pub const OAUTH2_BYTES: usize = 16 << 10;
/// Bytes of a form that is made from a payload.
pub const FORM_BYTES: usize = 4 << 20;
/// Headers a webhook target may set.
pub const HEADERS: usize = 32;
/// Bytes of one header, name and value together.
pub const HEADER_BYTES: usize = 4096;
/// Bytes of an `Idempotency-Key`.
pub const IDEMPOTENCY_KEY_BYTES: usize = 128;
/// Idempotency keys of at most the default life in one namespace.
pub const IDEMPOTENCY_KEYS: u64 = 100_000_000;
/// Idempotency keys of a longer life in one namespace, unless its quota says otherwise.
pub const LONG_IDEMPOTENCY_KEYS: u64 = 10_000_000;
/// The longest life that a trigger may ask for its idempotency key.
pub const IDEMPOTENCY_TTL_MAX: Millis = Millis::from_days(30);
/// How far ahead a job may be due.
pub const JOB_DELAY_MAX: Millis = Millis::from_days(366);
/// Jobs that are not due yet in one namespace, unless its quota says otherwise.
pub const DELAYED_RUNS: u64 = 10_000_000;
/// How long a request may wait for a run to end.
pub const RUN_WAIT: Millis = Millis::from_secs(60);
/// Requests that wait for a run to end on one node. Any further one is answered at once.
pub const RUNS_AWAITED: usize = 10_000;
/// Bytes of a task's description.
pub const DESCRIPTION_BYTES: usize = 1024;
/// Bytes of a failure's stack trace.
pub const STACK_BYTES: usize = 16 << 10;
/// How long a run waits that a worker has no handler for, if it cannot be kept from that worker.
pub const UNHANDLED_DELAY: Millis = Millis::from_secs(5);
/// How long a run waits for a worker that can read its payload, while some live worker has not refused it.
pub const UNREADABLE_WAIT: Millis = Millis::from_hours(1);
/// How long it waits although all live workers have refused it, if it has attempts left.
pub const UNREADABLE_WAIT_MIN: Millis = Millis::from_mins(5);
/// Bytes of the id of a worker's set of handlers.
pub const HANDLERS_BYTES: usize = 16;
/// Active `dedup` keys in one namespace, and separately `rate_limit` keys.
pub const RUN_KEYS: u64 = 1_000_000;
/// How long an idempotency key is remembered by default.
pub const IDEMPOTENCY_TTL: Millis = Millis::from_mins(10);
/// Tasks or jobs in one batch request.
pub const BATCH_TASKS: usize = 10_000;
/// Bytes of a request's body, other than a batch.
pub const BODY_BYTES: usize = 1 << 20;
/// Bytes of a batch's body.
pub const BATCH_BODY_BYTES: usize = 32 << 20;
/// Bytes of a sync, which has the definitions of all of an app's tasks.
pub const SYNC_BODY_BYTES: usize = 8 << 20;
/// Bytes of one line of a batch.
pub const BATCH_LINE_BYTES: usize = BODY_BYTES;
/// Concurrent batch requests on one node.
pub const BATCHES: usize = 32;
/// Concurrent batch requests of one namespace on one node, which leaves capacity for other namespaces. While one has
/// waited a second for the log, further large ones are rejected.
pub const BATCHES_PER_NAMESPACE: usize = 24;
/// A batch of at most this many jobs and [`BODY_BYTES`] does not count towards those two limits. No batch of jobs
/// may name more tasks than this.
pub const SHORT_BATCH_JOBS: usize = 128;
/// Total bytes of concurrent batch bodies. A body without `Content-Length` counts as the largest allowed.
pub const BATCHES_BYTES: usize = 64 << 20;
/// Total bytes of the other large request bodies that a node reads at once. A body without `Content-Length` counts as
/// the largest allowed.
pub const BODIES_BYTES: usize = 64 << 20;
/// Total bytes of responses that a node buffers for clients that have not read them yet.
pub const ANSWERS_BYTES: usize = 64 << 20;
/// Bytes of a request's head: its first line and its headers.
pub const HEAD_BYTES: usize = 16 << 10;
/// Bytes of definitions that a node keeps in memory, counted separately for scheduling, delivery and waiting attempts.
pub const DEFINITIONS_BYTES: usize = 32 << 20;
/// How long a client may take to send a request's head, and again its body.
pub const REQUEST_READ: Millis = Millis::from_secs(30);
/// Requests per second that a node serves regardless of quotas: this many heartbeats and completions, and this many
/// requests that pause, cancel, delete or change settings.
pub const RESERVED_REQUESTS: u32 = 100;
/// Items on one page of a list.
pub const PAGE_ITEMS: usize = 1000;
/// Bytes of definitions on a page of tasks, or of outputs on a page of parts. The page ends with the item that reaches
/// the limit.
pub const PAGE_BYTES: usize = 3 << 20;
/// Items on one page if the client gives no limit.
pub const PAGE_ITEMS_DEFAULT: usize = 100;
/// Rows that a filtered list scans before it returns a partial page with a page token.
pub const SCAN_ROWS: usize = 10_000;
/// Occurrences a preview computes.
pub const PREVIEW_COUNT: usize = 1000;
/// Occurrences of one task decided in one log entry; more are decided by the entries after it.
pub const CATCH_UP_PER_ENTRY: usize = 10_000;
/// Attempts a retry policy may ask for.
pub const MAX_ATTEMPTS: u32 = 100;
/// Longest timeout of an attempt.
pub const TIMEOUT_MAX: Millis = Millis::from_hours(1);
/// Shortest `catch_up.grace`. An occurrence that is overdue by less fires under every policy.
pub const GRACE_MIN: Millis = Millis::from_secs(1);
/// Shortest period of `every`.
pub const EVERY_MIN: Millis = Millis(100);
/// Runs that `overlap: buffer_all` holds back.
pub const BUFFERED_RUNS: usize = 1000;
/// Live runs that a task tracks for its policies. Bounds the concurrent runs tracked under `allow` and `skip`, and the
/// runs picked up when an update adds a policy that needs tracking.
pub const TRACKED_RUNS: usize = 1000;
/// Attempts kept in a run's history; older ones are dropped from the row, their count is not.
pub const ATTEMPT_HISTORY: usize = 10;
/// Bytes of an attempt's error message. A longer message keeps its head and its tail.
pub const ERROR_BYTES: usize = 4096;
/// Bytes of a rejection's message, which may quote the rejected value. A longer message keeps its head and its tail.
pub const DETAIL_BYTES: usize = 2048;
/// Exit codes in `success`, and in `retry`, of a command.
pub const EXIT_CODES: usize = 256;
/// Hosts that a secret may be restricted to.
pub const SECRET_HOSTS: usize = 32;
/// Creators that a token remembers from the chain of tokens that led to it. The latest are kept.
pub const TOKEN_MAKERS: usize = 16;
/// Retired secrets of a token in the nodes' files.
pub const RETIRED_SECRETS: usize = 1000;
/// Bytes of a `tracestate` header that is passed on.
pub const TRACESTATE_BYTES: usize = 512;
/// Ledger entries kept of one task, whatever its retention says. Those of live runs and dead letters do not count.
pub const LEDGER_LINES: u32 = 10_000;
/// How long a job's result stays beyond [`LEDGER_LINES`], so that its caller can read it.
pub const RESULT_KEPT: Millis = Millis::from_mins(10);
/// The estimated size of such runs of one task.
pub const RESULTS_KEPT_BYTES: u64 = 256 << 20;
/// Event streams and long polls on one node. One caller may use three quarters of them.
pub const EVENT_STREAMS: usize = 1000;
/// Direct and indirect successors of a task (`on_success`, `on_failure`, `on_end`).
pub const FOLLOWING_TASKS: usize = 100;
/// Parts that one run may fan out into (`shards`).
pub const SHARDS: u32 = 1000;
/// Bytes of a token's or a role's name.
pub const ACCESS_NAME_BYTES: usize = 64;
/// Tokens of a cluster.
pub const TOKENS: u64 = 10_000;
/// User-defined roles of a cluster.
pub const ROLES: usize = 100;
/// Secrets of one namespace.
pub const SECRETS: usize = 1000;
/// Bytes of a secret's value.
pub const SECRET_BYTES: usize = 4096;
/// Grants of one token.
pub const GRANTS: usize = 32;
/// Bytes of `Campanile-Reason`, and of `X-Request-Id`.
pub const REASON_BYTES: usize = 256;
/// Networks in a namespace's allow list, and in its deny list.
pub const NETWORKS: usize = 64;
/// How long audit rows are kept.
pub const AUDIT_KEPT: Millis = Millis::from_days(90);
/// Audit rows kept.
pub const AUDIT_ROWS: u64 = 1_000_000;
/// Known workers in a namespace that uses `broadcast`.
pub const BROADCAST_WORKERS: u64 = 10_000;
/// Time for a worker to start its part of a broadcast before the part fails, unless `deadline` or `start_by` is set.
pub const BROADCAST_DEADLINE: Millis = Millis::from_mins(10);
/// Bytes of a `concurrency`, `rate_limit`, `breaker`, `dedup` or `fair_key` key, both as a template and once rendered.
pub const KEY_BYTES: usize = 200;
/// Longest grace period for a worker to end a cancelled run.
pub const CANCEL_GRACE_MAX: Millis = Millis::from_hours(1);
/// Longest `dedup.ttl`.
pub const DEDUP_TTL_MAX: Millis = Millis::from_days(7);
/// Queues of one namespace.
pub const QUEUES: usize = 1000;
/// Bytes of a queue's name, which allows the same characters as a task's name.
pub const QUEUE_BYTES: usize = 100;
/// Distinct label selectors among the tasks of one queue.
pub const QUEUE_LABELS: usize = 64;
/// In a namespace with at most this many tasks, [`QUEUE_LABELS`] counts only the selectors of waiting runs.
pub const TASKS_WITH_OWN_LABELS: u64 = 10_000;
/// Bytes of a worker's name, and of a `claim_id`.
pub const WORKER_BYTES: usize = 100;
/// Workers remembered in one namespace. A worker not seen for a day is forgotten.
pub const WORKERS: u64 = 100_000;
/// Queues in one claim.
pub const CLAIM_QUEUES: usize = 16;
/// Runs of one claim, and of one completion.
pub const CLAIM_RUNS: u32 = 1000;
/// Runs of one heartbeat.
pub const BEAT_RUNS: usize = 10_000;
/// Recent claims of a worker that can be repeated to get the same runs.
pub const CLAIMS_REMEMBERED: usize = 8;
/// Waiting claims on one node. One namespace may use five sixths of them.
pub const CLAIMS_WAITING: usize = 12_288;
/// Longest `wait` of a claim.
pub const CLAIM_WAIT: Millis = Millis::from_secs(30);
/// Shortest lease of a worker.
pub const LEASE_MIN: Millis = Millis::from_secs(1);
/// Longest lease of a worker.
pub const LEASE_MAX: Millis = Millis::from_hours(1);
/// How long a claimed run waits for its first heartbeat before it returns to its queue.
pub const CONFIRM_WITHIN: Millis = Millis::from_secs(5);
/// The shortest timeout of a run that may wait in a worker, because the timeout counts from the claim.
pub const AHEAD_TIMEOUT_MIN: Millis = Millis::from_secs(10);
/// A claim takes runs ahead only while all its payloads fit in this, so that its response crosses a slow link in time.
pub const AHEAD_BYTES: usize = 256 << 10;
/// Longest delay before a run that keeps going back without a heartbeat can be claimed again.
pub const RETURN_DELAY_MAX: Millis = Millis::from_mins(5);
/// How long a worker may be silent before it loses its leases, however long they are. A queue can override this.
pub const WORKER_LOST_AFTER: Millis = Millis::from_mins(1);
/// How long a worker may be silent before it is forgotten.
pub const WORKER_FORGOTTEN_AFTER: Millis = Millis::from_days(1);
/// The same for a machine, unless its agent had no `--name` and has signed off.
pub const MACHINE_FORGOTTEN_AFTER: Millis = Millis::from_days(14);
/// Names of tasks in a machine's report.
pub const MACHINE_TASKS: usize = 200;
/// Workers that a broadcast names as left out.
pub const LEFT_OUT_NAMES: usize = 100;
/// Starts kept in a run's history: the first, and the latest of the others.
pub const START_HISTORY: usize = 20;
/// Longest timeout of an attempt that a worker makes.
pub const WORK_TIMEOUT_MAX: Millis = Millis::from_days(7);
/// Shortest `retention` of a queue's dead letters.
pub const DEAD_KEPT_MIN: Millis = Millis::from_secs(1);
/// Longest `retention` of a queue's dead letters.
pub const DEAD_KEPT_MAX: Millis = Millis::from_days(366);
/// How long dead letters are kept, unless their queue has a `retention`.
pub const DEAD_LETTER_AGE: Millis = Millis::from_days(14);
/// Dead letters of one namespace, unless its quota says otherwise.
pub const DEAD_LETTERS: u64 = 1_000_000;
/// Bytes of the dead letters of one namespace, unless its quota says otherwise.
pub const DEAD_LETTER_BYTES: u64 = 4 << 30;
/// Below feature level 17: dead letters of one task that are kept only by their queue's retention.
pub const DEAD_KEPT: u32 = 100;
/// How long a command or a handler may take to end after it is asked to stop.
pub const STOP_WITHIN: Millis = Millis::from_secs(10);
/// How long the processes that a command leaves running when it exits may take to end, before they are killed.
pub const BACKGROUND_GRACE: Millis = Millis::from_secs(2);
/// Total bytes of a command's arguments and environment variables.
pub const EXEC_BYTES: usize = 64 << 10;
/// Bytes kept from the start of an attempt's log.
pub const LOG_HEAD_BYTES: usize = 16 << 10;
/// Bytes kept from the end of an attempt's log.
pub const LOG_BYTES: usize = 256 << 10;
/// Bytes of logs kept on one node. Each log counts as at least 4 KiB, like a file on disk.
pub const LOGS_BYTES: u64 = 256 << 20;
/// Bytes of one line that a worker sends.
pub const LOG_LINE_BYTES: usize = 16 << 10;
/// A shorter line of a log counts as this many bytes.
pub const LOG_LINE_BYTES_MIN: usize = 32;
/// Bytes of workers' lines that a node has not written to files yet.
pub const LOGS_UNWRITTEN_BYTES: usize = 64 << 20;
/// How long after its end an attempt may still send lines.
pub const LOG_LATE: Millis = Millis::from_mins(1);
/// Bytes of the output of a run or a step, as compact JSON.
pub const OUTPUT_BYTES: usize = 512 << 10;
/// Bytes of a checkpoint.
pub const CHECKPOINT_BYTES: usize = 64 << 10;
/// Bytes of a signal's output, and of the data that a wait shows.
pub const SIGNAL_BYTES: usize = 64 << 10;
/// Bytes of an output that is captured from a webhook, a command or a plug-in.
pub const CAPTURE_BYTES: usize = 64 << 10;
/// Bytes of the data that goes with a run's progress.
pub const PROGRESS_BYTES: usize = 1 << 10;
/// Largest `breaker.after`.
pub const BREAKER_FAILURES: u32 = 1000;
/// Shortest `breaker.probe`.
pub const PROBE_MIN: Millis = Millis::from_secs(1);
/// Longest `breaker.probe`, and the longest time for which a receiver or a handler can hold a breaker's key.
pub const PROBE_MAX: Millis = Millis::from_days(1);
/// How long after it has fired a run's probes cost no attempt. A run that always fails must end.
pub const FREE_PROBES: Millis = Millis::from_days(1);
/// How long a breaker remembers the failures of a key that no run uses.
pub const BREAKER_KEPT: Millis = Millis::from_days(1);
/// Bytes of a request's body that defines a workflow.
pub const WORKFLOW_BYTES: usize = 4 << 20;
/// Steps of a workflow, including its `finally` steps.
pub const WORKFLOW_STEPS: usize = 10_000;
/// Entries in the `needs` of all steps of a workflow.
pub const WORKFLOW_NEEDS: usize = 100_000;
/// Bytes of a step's name.
pub const STEP_NAME_BYTES: usize = 128;
/// Items of one `for_each`.
pub const STEP_ITEMS: usize = 10_000;
/// Longest `sleep` of a step, and longest `timeout` of a step that waits for a signal or a task.
pub const STEP_WAIT_MAX: Millis = Millis::from_days(365);
/// Bytes of a signal's `prompt`, and of the `comment` that is sent with a signal.
pub const APPROVAL_TEXT_BYTES: usize = 4096;
/// Levels of child workflows below a root run.
pub const WORKFLOW_DEPTH: usize = 10;
/// Steps of a durable function after which it can start no other. Results are stored up to twice this number.
pub const JOURNAL_ROWS: u32 = 10_000;
/// The same in bytes.
pub const JOURNAL_BYTES: u64 = 16 << 20;
/// Calls of one durable function that have not ended.
pub const OPEN_CALLS: usize = 1000;
/// Tasks in `durable.calls`.
pub const CALLED_TASKS: usize = 100;
/// Signals that a durable function has not waited for yet.
pub const EARLY_SIGNALS: u32 = 100;
/// Names of a durable function's signals that have a queue.
pub const SIGNAL_QUEUES: usize = 100;
/// Steps, and runs, in one request of a worker.
pub const REPORTED_STEPS: usize = 250;
/// Bytes of the key of a durable function's step.
pub const STEP_KEY_BYTES: usize = 64;
/// Steps and items of a root run and of all child workflows below it.
pub const WORKFLOW_RUN_SIZE: u32 = 100_000;
/// Rounds of a step with `repeat`.
pub const STEP_ROUNDS: u32 = 100_000;
/// The shortest pause between two rounds.
pub const REPEAT_EVERY_MIN: Millis = Millis(100);
/// Needs of a step with `join: first`.
pub const FIRST_NEEDS: usize = 64;
/// How long events are kept for the retry of a run that did not succeed.
pub const EVENTS_KEPT_FOR_RETRY: Millis = Millis::from_days(7);
/// Bytes that a compiled regular expression takes.
pub const PATTERN_BYTES: usize = 256 << 10;
/// Bytes of one expression.
pub const EXPRESSION_BYTES: usize = 4096;
/// Levels of nesting in one expression.
pub const EXPRESSION_DEPTH: usize = 32;
/// Bytes of payloads and outputs that the expressions of one step read.
pub const EXPRESSION_INPUT_BYTES: usize = 16 << 20;
/// Cost of evaluating the expressions of one step or item: 1 each time that a value or an element of it is used, and 1
/// for each 16 bytes of text.
pub const EXPRESSION_COST: u64 = 2_000_000;

/// Versions that a task's history keeps, unless `keep_versions` is set.
pub const VERSIONS_DEFAULT: u32 = 20;
/// Largest `keep_versions`.
pub const VERSIONS_MAX: u32 = 100;
/// Pauses remembered of one task.
pub const PAUSES_KEPT: usize = 20;
/// Outages remembered of a cluster.
pub const OUTAGES_KEPT: usize = 100;
/// Calendars of one namespace.
pub const CALENDARS: usize = 200;
/// Entries of one calendar, over all its lists.
pub const CALENDAR_ENTRIES: usize = 10_000;
/// Ranges in a calendar's `hours`.
pub const CALENDAR_HOURS: usize = 48;
/// Calendars that one schedule names.
pub const SCHEDULE_CALENDARS: usize = 8;
/// Days that `shift` moves an occurrence. If no working day is that near, the occurrence is only skipped.
pub const SHIFT_DAYS: usize = 100;
/// Length of the title of a calendar's entry, in bytes.
pub const CALENDAR_TITLE_BYTES: usize = 100;
/// How long before its last listed day a calendar is reported as running out.
pub const CALENDAR_NOTICE: Millis = Millis::from_days(60);
/// Occurrences in the range of one backfill.
pub const BACKFILL_OCCURRENCES: usize = 10_000;
/// Runs per second that one backfill may start.
pub const BACKFILL_RATE: u32 = 1000;
/// Backfills in progress in one namespace.
pub const BACKFILLS: usize = 100;
/// Backfills remembered of one task.
pub const BACKFILLS_KEPT: usize = 20;
/// How far ahead a forecast looks.
pub const FORECAST_MAX: Millis = Millis::from_days(7);
/// Tasks that a forecast reads before it reports that it is incomplete.
pub const FORECAST_TASKS: usize = 100_000;
/// Occurrences that a forecast computes before it reports that it is incomplete.
pub const FORECAST_OCCURRENCES: usize = 2_000_000;
/// Names that one page of a search by part of a name passes over.
pub const SEARCH_NAMES: usize = 200_000;
/// Runs that a task's summary lists.
pub const SUMMARY_RUNS: usize = 12;
/// The size of a token that a browser signs in with. Browsers drop larger cookies.
pub const SESSION_TOKEN_BYTES: usize = 4000;
/// How long a person may take to sign in at an identity provider.
pub const SIGN_IN_WITHIN: Millis = Millis::from_secs(600);
/// The size of the address to which a person returns after signing in.
pub const RETURN_URL_BYTES: usize = 1024;
/// Requests to identity providers that a node makes at once to sign people in and out.
pub const PROVIDER_REQUESTS: usize = 64;
/// The span of one sample of a node's load.
pub const LOAD_INTERVAL: Millis = Millis::from_secs(10);
/// Samples of its load that a node keeps.
pub const LOAD_SAMPLES: usize = 360;

/// Triggers of one task.
pub const TRIGGERS: usize = 16;
/// Longest `delay` and longest `debounce.wait` of a trigger.
pub const TRIGGER_DELAY_MAX: Millis = Millis::from_days(365);
/// Bytes of an event's type.
pub const EVENT_TYPE_BYTES: usize = 256;
/// Segments of a pattern before its `.*`.
pub const WILDCARD_SEGMENTS: usize = 16;
/// Bytes of all attributes of one event. Its data is limited like a payload.
pub const EVENT_ATTRIBUTE_BYTES: usize = 4096;
/// Events in one request.
pub const EVENT_BATCH: usize = 1000;
/// Bytes of one request with events.
pub const EVENT_BATCH_BYTES: usize = 4 << 20;
/// How long a namespace keeps events and recognises duplicates, unless its quota has an `event_window`.
pub const EVENT_WINDOW: Millis = Millis::from_hours(1);
/// Longest `event_window`.
pub const EVENT_WINDOW_MAX: Millis = Millis::from_days(30);
/// Events that a namespace may have within its window, unless its quota has `events`.
pub const EVENTS_KEPT: u64 = 10_000_000;
/// Delayed matches of a namespace, with the events kept for its steps, unless its quota has `pending_events`.
pub const EVENTS_PENDING: u64 = 1_000_000;
/// Unmatched events of a namespace at which further events are refused.
pub const EVENT_BACKLOG: u64 = 100_000;
/// Unmatched events of a namespace at which the cluster drops its own.
pub const OWN_EVENT_BACKLOG: u64 = 1_000_000;
/// The cluster's own events that a namespace keeps after they were matched.
pub const OWN_EVENTS_KEPT: u64 = 100_000;
/// Runs in a row that the cluster's own events may start in a loop, each because of the one before.
pub const EVENT_CHAIN_DEPTH: u8 = 8;
/// The same for a chain in which no task recurs.
pub const EVENT_CHAIN_LENGTH: u8 = 64;
/// How long an event that did not fire its task is kept for a replay.
pub const UNFIRED_KEPT: Millis = Millis::from_days(14);
/// Steps of one workflow that wait for events.
pub const EVENT_STEPS: usize = 32;
/// Hooks of one namespace.
pub const HOOKS: usize = 200;
/// How far the timestamp of a signed webhook may be from the node's clock.
pub const HOOK_TOLERANCE: Millis = Millis::from_mins(5);
/// Bytes of a request to a hook.
pub const HOOK_BODY_BYTES: usize = 25 << 20;
/// Bytes of all requests to hooks that one node holds. One hook may use half.
pub const HOOK_BODIES_BYTES: usize = 128 << 20;
/// How long a hook recognises the id that a sender gave its delivery.
pub const HOOK_IDS_KEPT: Millis = Millis::from_days(4);
/// Brokers of a cluster.
pub const BROKERS: usize = 100;
/// Bytes of the certificates of one broker.
pub const BROKER_PEM_BYTES: usize = 64 << 10;
/// Sources of one namespace.
pub const SOURCES: usize = 100;
/// Bytes of a topic.
pub const TOPIC_BYTES: usize = 249;
/// Rejected messages and gaps that a source's status lists, and refusals that a hook's lists.
pub const REJECTS_KEPT: usize = 20;
/// Rejected messages that one source keeps whole.
pub const KEPT_MESSAGES: u64 = 10_000;
/// Bytes of the rejected messages that one source keeps.
pub const KEPT_MESSAGES_BYTES: u64 = 256 << 20;
/// Bytes that are kept of the body of one rejected message.
pub const KEPT_MESSAGE_BYTES: usize = 4 << 20;
/// Messages in a row that a source rejects before it stops, if it has accepted none since it was last changed.
pub const FIRST_REJECTS: u32 = 20;
/// The same for a source that has accepted a message.
pub const REJECTS_IN_A_ROW: u32 = 100;
/// How long a due match with `unless` waits for the sources to catch up.
pub const SOURCE_CATCH_UP: Millis = Millis::from_mins(5);
/// Up to this many events stay beyond their window while a source is behind, or a run that it fired late may need them.
pub const EVENTS_KEPT_FOR_LATE: u64 = 100_000;
/// How long an MQTT broker keeps the session of a source that no node reads.
pub const SESSION_KEPT: Millis = Millis::from_days(30);

/// Alert rules of one namespace.
pub const ALERT_RULES: usize = 1000;
/// Alerts of one rule that fire at once.
pub const ALERTS_FIRING: u32 = 1000;
/// Notifications of one rule that wait to be sent. Beyond that, the oldest is dropped.
pub const NOTIFICATIONS: u64 = 2000;
/// How long a notification is retried.
pub const NOTIFICATION_KEPT: Millis = Millis::from_days(1);
/// Runs of one task that a condition judges.
pub const ALERT_RUNS: u32 = 100;
/// Alerts of one rule beyond which one-time tasks share a single alert.
pub const ONE_TIME_ALERTS: u32 = 100;
/// Notifications that one grouped message holds.
pub const NOTIFICATION_GROUP: usize = 100;
/// Recipients of a mail, and further addresses of an Alertmanager.
pub const ALERT_RECIPIENTS: usize = 20;
/// Size of the template of a notification's body, in bytes.
pub const ALERT_BODY_BYTES: usize = 16 << 10;
/// The end of a failed command's output that is replicated, in bytes.
pub const OUTPUT_TAIL_BYTES: usize = 4 << 10;
/// The longest silence, and the longest span in a condition.
pub const ALERT_SPAN_MAX: Millis = Millis::from_days(400);
/// Largest `keep` of a backup target.
pub const BACKUPS_KEPT_MAX: u32 = 1000;
/// Dumps that one node keeps readable. A further one replaces the dump that was read longest ago.
pub const DUMPS: usize = 4;
/// How long a dump stays readable without a request.
pub const DUMP_IDLE: Millis = Millis::from_mins(5);

/// Plug-ins of one namespace.
pub const PLUGINS: usize = 100;
/// Versions kept of one plug-in.
pub const PLUGIN_VERSIONS: usize = 5;
/// Bytes of a plug-in's name, and of a version's.
pub const PLUGIN_NAME_BYTES: usize = 64;
/// Bytes of a plug-in's module. It must fit into one log entry.
pub const PLUGIN_BYTES: usize = 7 << 20;
/// Bytes of the request that installs a plug-in, which has the module in base64.
pub const PLUGIN_BODY_BYTES: usize = 10 << 20;
/// Largest `fuel` of a plug-in.
pub const PLUGIN_FUEL_MAX: u64 = 1_000_000_000_000;
/// Largest `memory_mib` of a plug-in.
pub const PLUGIN_MEMORY_MIB_MAX: u32 = 256;
/// Longest `timeout` of a plug-in.
pub const PLUGIN_TIMEOUT_MAX: Millis = Millis::from_mins(10);
/// Nested function calls of a plug-in.
pub const PLUGIN_CALL_DEPTH: usize = 10_000;
/// The function tables of a plug-in.
pub const PLUGIN_TABLES: usize = 4;
/// The elements of one of them.
pub const PLUGIN_TABLE_ELEMENTS: usize = 1 << 20;
/// Calls of plug-ins that one node runs at once.
pub const PLUGIN_CALLS: usize = 16;

/// Subscriptions of one gRPC progress stream.
pub const SUBSCRIPTIONS: usize = 100;
/// The id of a request on a progress stream.
pub const SUBSCRIPTION_ID_BYTES: usize = 128;
/// A gRPC request on a progress stream, to the health service or to reflection.
pub const STREAM_MESSAGE_BYTES: usize = 16 << 10;
/// Running runs whose progress one subscription reports.
pub const WATCHED_RUNS: usize = 1000;
