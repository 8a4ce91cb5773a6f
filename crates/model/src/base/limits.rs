//! Every limit that a client can hit.
//!
//! `make docs` makes the manual's tables from this file. A comment that starts with `Section:` begins a table.
//! A constant's comment says what it limits, and then what happens `When exceeded:`, unless that is `limit_exceeded`.

use crate::Millis;

// Section: Tasks

/// The name of a task, calendar, hook, broker, source or alert rule: letters, digits and `. _ - : /`, starting with a
/// letter or digit.
pub const NAME_BYTES: usize = 200;
/// A payload, as compact JSON.
pub const PAYLOAD_BYTES: usize = 512 << 10;
/// Payloads that one log entry copies, to retries or to the parts of a run. When exceeded: the rest take further
/// entries.
pub const COPIED_BYTES: usize = 4 << 20;
/// A task's description.
pub const DESCRIPTION_BYTES: usize = 1024;
/// Labels per task, run, calendar or filter.
pub const LABELS: usize = 32;
/// A label's key, and its value.
pub const LABEL_BYTES: usize = 128;
/// Schedules per task.
pub const SCHEDULES: usize = 16;
/// A cron expression, ISO 8601 repeat or zone name.
pub const SCHEDULE_BYTES: usize = 256;
/// The shortest period of `every` and `repeat`.
pub const EVERY_MIN: Millis = Millis(100);
/// The shortest `catch_up.grace`. An occurrence that is overdue by less fires under every policy.
pub const GRACE_MIN: Millis = Millis::from_secs(1);
/// Occurrences per preview.
pub const PREVIEW_COUNT: usize = 1000;
/// Overdue occurrences of one task decided per Raft log entry. When exceeded: later entries decide the rest. Meanwhile,
/// changes to the task get `catching_up`.
pub const CATCH_UP_PER_ENTRY: usize = 10_000;
/// Ledger entries kept per task, beside those of live runs and failed work, and the largest `retention.runs`. When
/// exceeded: the oldest entries are compacted into counters. A larger setting gets `limit_exceeded`.
pub const LEDGER_LINES: u32 = 10_000;
/// How long a succeeded job stays beyond `LEDGER_LINES`, unless its task's `retention.age` is shorter. When exceeded:
/// it is removed.
pub const RESULT_KEPT: Millis = Millis::from_mins(10);
/// One task's jobs that `RESULT_KEPT` keeps, estimated from 16 of its runs: 2 KiB each, plus payload and output. When
/// exceeded: the oldest are removed early.
pub const RESULTS_KEPT_BYTES: u64 = 256 << 20;

// Section: Calendars and backfills

/// Calendars per namespace.
pub const CALENDARS: usize = 200;
/// Entries of one calendar, over all its lists.
pub const CALENDAR_ENTRIES: usize = 10_000;
/// Ranges in a calendar's `hours`.
pub const CALENDAR_HOURS: usize = 48;
/// The title of a calendar's entry. When exceeded: `limit_exceeded`. Titles from iCalendar files are shortened.
pub const CALENDAR_TITLE_BYTES: usize = 100;
/// How long before its last listed day a calendar runs out. When exceeded: a warning.
pub const CALENDAR_NOTICE: Millis = Millis::from_days(60);
/// Calendars that one schedule names.
pub const SCHEDULE_CALENDARS: usize = 8;
/// Days that `shift` moves an occurrence. When exceeded: the occurrence is only skipped.
pub const SHIFT_DAYS: usize = 100;
/// Occurrences in the range of one backfill, including those that have fired. When exceeded: `limit_exceeded`, which
/// says where to end the range.
pub const BACKFILL_OCCURRENCES: usize = 10_000;
/// Runs per second that one backfill starts.
pub const BACKFILL_RATE: u32 = 1000;
/// Running backfills per namespace. When exceeded: `quota_exceeded`.
pub const BACKFILLS: usize = 100;
/// Backfills listed per task. When exceeded: the oldest are dropped.
pub const BACKFILLS_KEPT: usize = 20;

// Section: History and forecasts

/// Versions kept per task, unless `keep_versions` is set. When exceeded: the oldest are dropped.
pub const VERSIONS_DEFAULT: u32 = 20;
/// `keep_versions`.
pub const VERSIONS_MAX: u32 = 100;
/// Pauses kept per task. When exceeded: the oldest are dropped.
pub const PAUSES_KEPT: usize = 20;
/// Outages kept per cluster. When exceeded: the oldest are dropped.
pub const OUTAGES_KEPT: usize = 100;
/// How far ahead a forecast looks.
pub const FORECAST_MAX: Millis = Millis::from_days(7);
/// Due tasks that one forecast reads. When exceeded: the forecast is `incomplete`.
pub const FORECAST_TASKS: usize = 100_000;
/// Occurrences that one forecast counts. When exceeded: the forecast is `incomplete`.
pub const FORECAST_OCCURRENCES: usize = 2_000_000;
/// Names that one page of a search by part of a name passes over. When exceeded: the page ends, with a
/// `next_page_token`.
pub const SEARCH_NAMES: usize = 200_000;
/// Runs that a task's summary lists. When exceeded: older runs are left out.
pub const SUMMARY_RUNS: usize = 12;
/// A token that signs in to the console, the cookie of single sign-on (about 300 groups with grants), and a provider's
/// refresh token. Browsers drop larger cookies. When exceeded: `limit_exceeded`. A longer refresh token is dropped,
/// with a warning in the log.
pub const SESSION_TOKEN_BYTES: usize = 4000;
/// The time for signing in at an identity provider. When exceeded: `unauthenticated`.
pub const SIGN_IN_WITHIN: Millis = Millis::from_secs(600);
/// The console's address, with its page, to which a sign-in returns. When exceeded: `limit_exceeded`. The console then
/// returns to its first page.
pub const RETURN_URL_BYTES: usize = 1024;
/// Sign-ins, renewals and sign-outs for which a node waits at once. When exceeded: `overloaded`.
pub const PROVIDER_REQUESTS: usize = 64;
/// The span of one sample of a node's load. When exceeded: the next sample begins.
pub const LOAD_INTERVAL: Millis = Millis::from_secs(10);
/// Samples of its load that a node keeps. When exceeded: the oldest is dropped.
pub const LOAD_SAMPLES: usize = 360;

// Section: Runs and attempts

/// `retry.max_attempts`.
pub const MAX_ATTEMPTS: u32 = 100;
/// The `timeout` of a webhook or a `publish` target.
pub const TIMEOUT_MAX: Millis = Millis::from_hours(1);
/// The `timeout` of other targets.
pub const WORK_TIMEOUT_MAX: Millis = Millis::from_days(7);
/// The `grace` of a cancel.
pub const CANCEL_GRACE_MAX: Millis = Millis::from_hours(1);
/// Attempts kept in a run's history. When exceeded: older attempts are dropped. Numbering continues.
pub const ATTEMPT_HISTORY: usize = 10;
/// An attempt's error message. When exceeded: the middle is cut out and marked.
pub const ERROR_BYTES: usize = 4096;
/// The stack trace of a failure. When exceeded: it is cut.
pub const STACK_BYTES: usize = 16 << 10;
/// The output of a run or a step, as compact JSON. When exceeded: `limit_exceeded` for that run.
pub const OUTPUT_BYTES: usize = 512 << 10;
/// A checkpoint. When exceeded: `limit_exceeded` for that run.
pub const CHECKPOINT_BYTES: usize = 64 << 10;
/// A signal's output, and the data that a wait shows.
pub const SIGNAL_BYTES: usize = 64 << 10;
/// Captured output, and a plug-in's. When exceeded: the run fails.
pub const CAPTURE_BYTES: usize = 64 << 10;
/// The data of a run's progress. When exceeded: `limit_exceeded` for that run.
pub const PROGRESS_BYTES: usize = 1 << 10;

// Section: Jobs

/// How far ahead a job is due.
pub const JOB_DELAY_MAX: Millis = Millis::from_days(366);
/// Delayed jobs per namespace, unless it sets the quota `delayed_runs`. When exceeded: `quota_exceeded`.
pub const DELAYED_RUNS: u64 = 10_000_000;
/// The `wait` for a run's end. The response comes after at most 55 s, because proxies commonly give up after 60.
pub const RUN_WAIT: Millis = Millis::from_secs(60);
/// Requests that wait for a run's end on one node. When exceeded: further ones get the current state at once.
pub const RUNS_AWAITED: usize = 10_000;
/// How long a dead letter stays, unless its queue sets `retention`. When exceeded: its task's retention applies. A
/// removal counts in `dead_letters_expired`.
pub const DEAD_LETTER_AGE: Millis = Millis::from_days(14);
/// Dead letters per namespace, unless it sets the quota `dead_letters`. When exceeded: the oldest are purged, and count
/// in `dead_letters_evicted`.
pub const DEAD_LETTERS: u64 = 1_000_000;
/// The size of a namespace's dead letters, unless it sets the quota `dead_letter_bytes`. When exceeded: as for
/// `DEAD_LETTERS`.
pub const DEAD_LETTER_BYTES: u64 = 4 << 30;

// Section: Flow control and fan-out

/// Runs buffered by `overlap: buffer_all`, or jobs by `skip`. When exceeded: the occurrence is skipped (`buffer_full`).
/// A manual trigger gets `overloaded`.
pub const BUFFERED_RUNS: usize = 1000;
/// Live runs per task that `overlap` and `on_finish: delete` consider. After an update from `overlap: allow`, these are
/// the newest. When exceeded: further runs still run, but the policy ignores them.
pub const TRACKED_RUNS: usize = 1000;
/// A key of `concurrency`, `rate_limit`, `breaker`, `dedup` or `fair_key`, both as a template and expanded. When
/// exceeded: `limit_exceeded` for the template, `invalid_field` for the expanded key.
pub const KEY_BYTES: usize = 200;
/// Active `dedup` keys per namespace, and as many `rate_limit` keys. When exceeded: manual runs get `quota_exceeded`.
/// Scheduled occurrences still fire.
pub const RUN_KEYS: u64 = 1_000_000;
/// `breaker.after`.
pub const BREAKER_FAILURES: u32 = 1000;
/// The shortest `breaker.probe`.
pub const PROBE_MIN: Millis = Millis::from_secs(1);
/// The longest `breaker.probe`, and the longest pause that holds a breaker's key. When exceeded: `limit_exceeded`; a
/// longer pause is cut.
pub const PROBE_MAX: Millis = Millis::from_days(1);
/// How long after it has fired a run's probes cost no attempt. When exceeded: they count, so the run can fail for good.
pub const FREE_PROBES: Millis = Millis::from_days(1);
/// How long a breaker remembers the failures of a key that no run uses. When exceeded: the count starts again.
pub const BREAKER_KEPT: Millis = Millis::from_days(1);
/// `dedup.ttl`.
pub const DEDUP_TTL_MAX: Millis = Millis::from_days(7);
/// A task's direct and indirect successors (`on_success`, `on_failure`, `on_end`).
pub const FOLLOWING_TASKS: usize = 100;
/// Parts per run (`shards`).
pub const SHARDS: u32 = 1000;
/// Known workers in a namespace that uses `broadcast`. When exceeded: the attempt fails.
pub const BROADCAST_WORKERS: u64 = 10_000;
/// The time for a worker to start its part of a `broadcast`, unless `deadline` or `start_by` is set. When exceeded: the
/// part fails.
pub const BROADCAST_DEADLINE: Millis = Millis::from_mins(10);

// Section: Workflows
// The result of `with`, `output` or `for_each.items` is limited by `PAYLOAD_BYTES`.

/// The body of a request that writes one workflow. When exceeded: `body_too_large`.
pub const WORKFLOW_BYTES: usize = 4 << 20;
/// Steps per workflow, including `finally`.
pub const WORKFLOW_STEPS: usize = 10_000;
/// Entries in the `needs` of all steps together.
pub const WORKFLOW_NEEDS: usize = 100_000;
/// A step's name.
pub const STEP_NAME_BYTES: usize = 128;
/// Items per `for_each`. When exceeded: the step fails.
pub const STEP_ITEMS: usize = 10_000;
/// A `sleep` or `sleep_until`, `repeat.every`, `cleanup_timeout`, and the `timeout` of a `signal`, `event` or `task`
/// step. When exceeded: `limit_exceeded`. For `sleep_until`, the step fails.
pub const STEP_WAIT_MAX: Millis = Millis::from_days(365);
/// A signal's `prompt`, and the `comment` that is sent with a signal.
pub const APPROVAL_TEXT_BYTES: usize = 4096;
/// `repeat.max`.
pub const STEP_ROUNDS: u32 = 100_000;
/// The shortest `repeat.every`.
pub const REPEAT_EVERY_MIN: Millis = Millis(100);
/// Needs of a step with `join: first`.
pub const FIRST_NEEDS: usize = 64;
/// How long events are kept for the retry of a run that did not succeed. When exceeded: a later retry does not see
/// them.
pub const EVENTS_KEPT_FOR_RETRY: Millis = Millis::from_days(7);
/// Levels of child workflows below a run. When exceeded: the step fails.
pub const WORKFLOW_DEPTH: usize = 10;
/// Steps and items of a run and all its child workflows. When exceeded: the step fails.
pub const WORKFLOW_RUN_SIZE: u32 = 100_000;
/// One expression. When exceeded: `invalid_field`.
pub const EXPRESSION_BYTES: usize = 4096;
/// Levels of nesting in one expression. Each operator in a chain such as `a + b + c` is a level. When exceeded:
/// `invalid_field`.
pub const EXPRESSION_DEPTH: usize = 32;
/// The payload and the outputs that one field's expressions read. When exceeded: the step fails.
pub const EXPRESSION_INPUT_BYTES: usize = 16 << 20;
/// The cost of evaluating one field: 1 for each use of a value or of an element in it, and 1 for each 16 bytes of text.
/// Patterns and functions such as `replace` add the cost of their work. When exceeded: the step fails.
pub const EXPRESSION_COST: u64 = 2_000_000;
/// A regular expression, once it is compiled. When exceeded: `invalid_field` for a literal; otherwise the step fails.
pub const PATTERN_BYTES: usize = 256 << 10;

// Section: Durable functions
// As in workflows, a step's name has at most 128 bytes, its result or its `data` 64 KiB, and its prompt 4 KiB. A sleep
// or a timeout is at most 365 days, and calls are at most 10 levels deep. A name must not have control characters, or
// only dots.

/// Steps of a function. Results that are made already are stored up to twice that. When exceeded: the run fails.
pub const JOURNAL_ROWS: u32 = 10_000;
/// The size of a function's steps. Results that are made already are stored up to twice that, and those of calls
/// always. When exceeded: the run fails.
pub const JOURNAL_BYTES: u64 = 16 << 20;
/// Calls that have not ended. When exceeded: further calls wait.
pub const OPEN_CALLS: usize = 1000;
/// Tasks in `durable.calls`.
pub const CALLED_TASKS: usize = 100;
/// Signals that no wait has taken, in all queues of a function. When exceeded: `signal_refused`.
pub const EARLY_SIGNALS: u32 = 100;
/// Names of a function's signals that have a queue.
pub const SIGNAL_QUEUES: usize = 100;
/// Steps, and runs, in one request of a worker.
pub const REPORTED_STEPS: usize = 250;
/// A step's key.
pub const STEP_KEY_BYTES: usize = 64;

// Section: Events

/// Triggers per task.
pub const TRIGGERS: usize = 16;
/// A trigger's `delay`, `debounce.wait` and `debounce.max_wait`.
pub const TRIGGER_DELAY_MAX: Millis = Millis::from_days(365);
/// An event's type.
pub const EVENT_TYPE_BYTES: usize = 256;
/// Segments of a type before its `.*`.
pub const WILDCARD_SEGMENTS: usize = 16;
/// An event's attributes together. `PAYLOAD_BYTES` limits its data, after any base64 encoding. When exceeded:
/// `body_too_large` for that event.
pub const EVENT_ATTRIBUTE_BYTES: usize = 4096;
/// Events per request. When exceeded: `limit_exceeded` for the whole batch.
pub const EVENT_BATCH: usize = 1000;
/// The body of a request with events. When exceeded: `body_too_large`.
pub const EVENT_BATCH_BYTES: usize = 4 << 20;
/// How long events are kept and duplicates are recognised, unless the namespace sets `event_window`. When exceeded: the
/// event is removed, and its id counts as new.
pub const EVENT_WINDOW: Millis = Millis::from_hours(1);
/// The longest `event_window`. The shortest is `1s`.
pub const EVENT_WINDOW_MAX: Millis = Millis::from_days(30);
/// Events within a namespace's window, unless it sets the quota `events`. When exceeded: `quota_exceeded`. Sources
/// wait.
pub const EVENTS_KEPT: u64 = 10_000_000;
/// A namespace's pending matches and the events kept for its workflow steps, unless it sets the quota `pending_events`.
/// When exceeded: the ledger records a match as `rejected`. An event is not kept for a step, and counts as `dropped`.
pub const EVENTS_PENDING: u64 = 1_000_000;
/// Events of a namespace that wait to be matched. When exceeded: `overloaded`. Sources wait.
pub const EVENT_BACKLOG: u64 = 100_000;
/// The same, for adding the cluster's own events. When exceeded: the event is not made, and counts as `dropped`.
pub const OWN_EVENT_BACKLOG: u64 = 1_000_000;
/// The cluster's own events within a namespace's window. When exceeded: further ones are removed once they are matched.
pub const OWN_EVENTS_KEPT: u64 = 100_000;
/// Runs in a row that the cluster's own events start, once a task recurs among them. When exceeded: the ledger records
/// `chain_too_deep`.
pub const EVENT_CHAIN_DEPTH: u8 = 8;
/// The same, if no task recurs. When exceeded: the ledger records `chain_too_deep`.
pub const EVENT_CHAIN_LENGTH: u8 = 64;
/// How long an event that did not fire its task is kept for a replay. A namespace keeps as many as its `pending_events`
/// quota. When exceeded: the event is removed or not kept, and counts as `dropped`.
pub const UNFIRED_KEPT: Millis = Millis::from_days(14);
/// `event` steps per workflow.
pub const EVENT_STEPS: usize = 32;
/// Hooks per namespace.
pub const HOOKS: usize = 200;
/// The difference between an incoming `webhook-timestamp` and the node's clock. At most half the event window. When
/// exceeded: `invalid_signature`.
pub const HOOK_TOLERANCE: Millis = Millis::from_mins(5);
/// A request to a hook. A `github` hook cuts the arrays of JSON beyond `PAYLOAD_BYTES`. When exceeded:
/// `body_too_large`, which the hook counts.
pub const HOOK_BODY_BYTES: usize = 25 << 20;
/// All requests to hooks that one node holds. One hook may use half. When exceeded: `overloaded`, which the hook
/// counts.
pub const HOOK_BODIES_BYTES: usize = 128 << 20;
/// How long a hook recognises the id that a sender gave its delivery, unless the event window is longer. When exceeded:
/// the id counts as new.
pub const HOOK_IDS_KEPT: Millis = Millis::from_days(4);

// Section: Brokers

/// Brokers per cluster.
pub const BROKERS: usize = 100;
/// A broker's `tls.ca`, and its `tls.certificate`.
pub const BROKER_PEM_BYTES: usize = 64 << 10;
/// Sources per namespace.
pub const SOURCES: usize = 100;
/// A `topic`, `exchange`, `content_type` or `username`.
pub const TOPIC_BYTES: usize = 249;
/// Rejected messages and gaps in a source's status, and refusals in a hook's. When exceeded: the oldest is no longer
/// listed. The counts remain.
pub const REJECTS_KEPT: usize = 20;
/// Rejected messages that one source keeps for a replay. When exceeded: the oldest is removed if the broker still has
/// it or it is older than 14 days. Otherwise the source stops.
pub const KEPT_MESSAGES: u64 = 10_000;
/// The rejected messages that one source keeps, together. When exceeded: as for `KEPT_MESSAGES`.
pub const KEPT_MESSAGES_BYTES: u64 = 256 << 20;
/// The body of one rejected message that is kept. When exceeded: only its start is kept, and it cannot be replayed.
pub const KEPT_MESSAGE_BYTES: usize = 4 << 20;
/// Messages in a row that a source rejects, if it has accepted none since it was last changed. When exceeded: the
/// source stops.
pub const FIRST_REJECTS: u32 = 20;
/// The same, if it has accepted one. When exceeded: the source stops.
pub const REJECTS_IN_A_ROW: u32 = 100;
/// How long a due match with `unless`, or an event step whose time is up, waits for the namespace's sources to catch
/// up. When exceeded: the match fires, or the step fails.
pub const SOURCE_CATCH_UP: Millis = Millis::from_mins(5);
/// Events that stay, for up to 7 days, while a source is behind or a workflow run that it fired late may need them.
/// When exceeded: they expire with their window.
pub const EVENTS_KEPT_FOR_LATE: u64 = 100_000;
/// How long an MQTT broker keeps the session of a source that no node reads. When exceeded: the broker drops the
/// session, and the source reports a gap.
pub const SESSION_KEPT: Millis = Millis::from_days(30);

// Section: Alerts

/// Alert rules per namespace.
pub const ALERT_RULES: usize = 1000;
/// Alerts of one rule that fire at once. When exceeded: the last one, `(more tasks)`, stands for all further ones.
pub const ALERTS_FIRING: u32 = 1000;
/// Alerts of one rule beyond which one-time tasks get none of their own. When exceeded: they share the alert `(more
/// one-time tasks)`.
pub const ONE_TIME_ALERTS: u32 = 100;
/// Notifications in one grouped message. When exceeded: the rest go in the next.
pub const NOTIFICATION_GROUP: usize = 100;
/// Recipients of a mail, and `other_urls`.
pub const ALERT_RECIPIENTS: usize = 20;
/// The `body` template of a notification.
pub const ALERT_BODY_BYTES: usize = 16 << 10;
/// The end of a failed attempt's log that the run keeps. When exceeded: what comes before it is only in `run logs`.
pub const OUTPUT_TAIL_BYTES: usize = 4 << 10;
/// Notifications of one rule that wait to be sent. When exceeded: the oldest is dropped.
pub const NOTIFICATIONS: u64 = 2000;
/// How long a notification is retried. When exceeded: it is dropped at its next failure.
pub const NOTIFICATION_KEPT: Millis = Millis::from_days(1);
/// The `runs` of `failure_rate` and `anomaly`.
pub const ALERT_RUNS: u32 = 100;
/// A span in a condition, and a silence.
pub const ALERT_SPAN_MAX: Millis = Millis::from_days(400);

// Section: Backups

/// The `keep` of a `backup` target.
pub const BACKUPS_KEPT_MAX: u32 = 1000;
/// Open dumps per node, from which backups are read. When exceeded: the dump that was read longest ago is closed.
pub const DUMPS: usize = 4;
/// How long a dump stays open without a request. When exceeded: `dump_not_found`.
pub const DUMP_IDLE: Millis = Millis::from_mins(5);

// Section: Webhooks

/// A webhook's or broker's URL.
pub const URL_BYTES: usize = 2048;
/// Headers per webhook target.
pub const HEADERS: usize = 32;
/// One header's name and value together.
pub const HEADER_BYTES: usize = 4096;
/// A body that `body: form` makes of a payload. When exceeded: the run fails.
pub const FORM_BYTES: usize = 4 << 20;
/// The fields of `oauth2` together, and an access token. When exceeded: `limit_exceeded`. With a longer token, the
/// attempt fails.
pub const OAUTH2_BYTES: usize = 16 << 10;
/// A forwarded `tracestate` header. When exceeded: whole entries are dropped from the end.
pub const TRACESTATE_BYTES: usize = 512;

// Section: Queues and workers

/// Queues per namespace.
pub const QUEUES: usize = 1000;
/// A queue's name, with the same characters as a task's name.
pub const QUEUE_BYTES: usize = 100;
/// Distinct worker label sets among a queue's waiting runs, when a task asks for another.
pub const QUEUE_LABELS: usize = 64;
/// Tasks of a namespace in which `QUEUE_LABELS` counts only the label sets of waiting runs. When exceeded: unused label
/// sets count too.
pub const TASKS_WITH_OWN_LABELS: u64 = 10_000;
/// Known workers per namespace. When exceeded: `quota_exceeded`.
pub const WORKERS: u64 = 100_000;
/// A worker's name, and a `claim_id`.
pub const WORKER_BYTES: usize = 100;
/// Queues per claim.
pub const CLAIM_QUEUES: usize = 16;
/// Runs per claim or completion request. A claim's response also ends when its payloads reach 3 MiB, and the remaining
/// runs return to the queue.
pub const CLAIM_RUNS: u32 = 1000;
/// The `wait` of a claim.
pub const CLAIM_WAIT: Millis = Millis::from_secs(30);
/// Recent claims per worker that return the same runs when repeated. When exceeded: an older claim counts as new.
pub const CLAIMS_REMEMBERED: usize = 8;
/// The `handlers` of a claim.
pub const HANDLERS_BYTES: usize = 16;
/// How long a run without a handler waits if its worker sent no `handlers`, or eight sets of them have declined it.
/// When exceeded: any worker can claim it again.
pub const UNHANDLED_DELAY: Millis = Millis::from_secs(5);
/// How long a run waits for a worker that can read its payload. With over 64 workers that cannot, it always waits that
/// long. When exceeded: the next refusal fails it.
pub const UNREADABLE_WAIT: Millis = Millis::from_hours(1);
/// How long it waits although all live workers have refused it, if it has attempts left. When exceeded: the next
/// refusal fails it.
pub const UNREADABLE_WAIT_MIN: Millis = Millis::from_mins(5);
/// Runs per heartbeat request.
pub const BEAT_RUNS: usize = 10_000;
/// The shortest lease.
pub const LEASE_MIN: Millis = Millis::from_secs(1);
/// The longest lease.
pub const LEASE_MAX: Millis = Millis::from_hours(1);
/// The time from a claim to the first heartbeat, unless the claim has confirmed the run. When exceeded: the run returns
/// to the queue, and no attempt is counted.
pub const CONFIRM_WITHIN: Millis = Millis::from_secs(5);
/// The payloads of a claim that has runs ahead, so that its response crosses a slow link in time. When exceeded: the
/// claim gets fewer runs ahead.
pub const AHEAD_BYTES: usize = 256 << 10;
/// The shortest `timeout` of a run that may wait in a worker, because the timeout counts from the claim. When exceeded:
/// only a free slot claims the run.
pub const AHEAD_TIMEOUT_MIN: Millis = Millis::from_secs(10);
/// The delay before a run that keeps returning without a heartbeat can be claimed again. When exceeded: the delay stops
/// doubling.
pub const RETURN_DELAY_MAX: Millis = Millis::from_mins(5);
/// A worker's silence, regardless of its lease, unless the queue sets `lost_after`. When exceeded: the worker's leases
/// end.
pub const WORKER_LOST_AFTER: Millis = Millis::from_mins(1);
/// How long a silent worker stays known. When exceeded: the worker is no longer listed.
pub const WORKER_FORGOTTEN_AFTER: Millis = Millis::from_days(1);
/// The same for a machine, unless its agent had no `--name` and has signed off. When exceeded: it is no longer listed,
/// or named by broadcasts.
pub const MACHINE_FORGOTTEN_AFTER: Millis = Millis::from_days(14);
/// Names of tasks in a machine's report, each of up to 400 bytes. When exceeded: an agent only counts the others.
pub const MACHINE_TASKS: usize = 200;
/// Workers that a broadcast names as left out. When exceeded: the others are counted.
pub const LEFT_OUT_NAMES: usize = 100;
/// Starts that a run keeps. When exceeded: it keeps the first and the latest.
pub const START_HISTORY: usize = 20;
/// The shortest `retention` of a queue.
pub const DEAD_KEPT_MIN: Millis = Millis::from_secs(1);
/// The longest `retention` of a queue.
pub const DEAD_KEPT_MAX: Millis = Millis::from_days(366);
/// In the logs of release 0.3 and earlier: dead letters per task that are kept only because of the queue's `retention`.
/// When exceeded: the oldest are removed.
pub const DEAD_KEPT: u32 = 100;

// Section: Commands and handlers

/// A command's arguments and environment together.
pub const EXEC_BYTES: usize = 64 << 10;
/// Exit codes in a command's `success`, and in its `retry`.
pub const EXIT_CODES: usize = 256;
/// The time for a command, a handler or a workflow step to stop when asked, unless the cancel sets `grace`. When
/// exceeded: the command or handler is terminated. The step has `outcome_unknown`.
pub const STOP_WITHIN: Millis = Millis::from_secs(10);
/// How long a command's other processes may outlive its first process. When exceeded: the processes are killed, and the
/// attempt fails.
pub const BACKGROUND_GRACE: Millis = Millis::from_secs(2);
/// The start of an attempt's log, which is always kept. When exceeded: later output counts against `LOG_BYTES`.
pub const LOG_HEAD_BYTES: usize = 16 << 10;
/// The end of an attempt's log. When exceeded: the output between start and end is dropped.
pub const LOG_BYTES: usize = 256 << 10;
/// All logs on one node, counted in 4 KiB blocks per attempt. When exceeded: the oldest logs are removed.
pub const LOGS_BYTES: u64 = 256 << 20;
/// One line that a worker sends. When exceeded: `limit_exceeded` for that run's lines. The SDKs split longer text.
pub const LOG_LINE_BYTES: usize = 16 << 10;
/// The least that a line of a log counts. When exceeded: fewer short lines are kept.
pub const LOG_LINE_BYTES_MIN: usize = 32;
/// Workers' lines that a node has not written to files yet. When exceeded: `overloaded`; the worker sends them again.
pub const LOGS_UNWRITTEN_BYTES: usize = 64 << 20;
/// How long after its end an attempt may still send lines; if its worker was lost, after its timeout. When exceeded:
/// `lease_lost` for those lines.
pub const LOG_LATE: Millis = Millis::from_mins(1);

// Section: Requests

/// The request line and headers. HTTP/1.1 also allows at most 100 headers. When exceeded: 431 without a body. HTTP/1.1
/// also closes the connection.
pub const HEAD_BYTES: usize = 16 << 10;
/// A request body, except a batch or a workflow's definition. When exceeded: `body_too_large`.
pub const BODY_BYTES: usize = 1 << 20;
/// The time to send the headers, and again to send the body. When exceeded: the connection is closed. A slow body gets
/// `request_timeout`.
pub const REQUEST_READ: Millis = Millis::from_secs(30);
/// Tasks or jobs per batch, and tasks per `tasks:delete`. When exceeded: `limit_exceeded` for the whole batch.
pub const BATCH_TASKS: usize = 10_000;
/// A batch's body. When exceeded: `body_too_large`.
pub const BATCH_BODY_BYTES: usize = 32 << 20;
/// One line of a batch, even for a workflow. When exceeded: `limit_exceeded` for that line.
pub const BATCH_LINE_BYTES: usize = BODY_BYTES;
/// The body of a sync, which has the definitions of all of an app's tasks. When exceeded: `body_too_large`.
pub const SYNC_BODY_BYTES: usize = 8 << 20;
/// An `Idempotency-Key`.
pub const IDEMPOTENCY_KEY_BYTES: usize = 128;
/// Idempotency keys of the default life per namespace: over 160,000 a second. When exceeded: `quota_exceeded`.
pub const IDEMPOTENCY_KEYS: u64 = 100_000_000;
/// How long an idempotency key is remembered by default. When exceeded: the key counts as new, once its run has ended.
pub const IDEMPOTENCY_TTL: Millis = Millis::from_mins(10);
/// `Idempotency-TTL`.
pub const IDEMPOTENCY_TTL_MAX: Millis = Millis::from_days(30);
/// Keys of a longer life per namespace, unless it sets the quota `long_idempotency_keys`. When exceeded:
/// `quota_exceeded`.
pub const LONG_IDEMPOTENCY_KEYS: u64 = 10_000_000;
/// An error's `detail`, and its `field`. When exceeded: the middle is cut out and marked.
pub const DETAIL_BYTES: usize = 2048;

// Section: Lists

/// Items per page.
pub const PAGE_ITEMS: usize = 1000;
/// Items per page if `limit` is omitted. When exceeded: the response has a `next_page_token`.
pub const PAGE_ITEMS_DEFAULT: usize = 100;
/// Whole definitions per page of tasks or calendars, and outputs per page of parts or steps. When exceeded: the page
/// ends with the item that reaches the limit, and has a `next_page_token`.
pub const PAGE_BYTES: usize = 3 << 20;
/// Rows scanned per page of a filtered list. When exceeded: the page is short or empty, and has a `next_page_token`.
pub const SCAN_ROWS: usize = 10_000;

// Section: Namespaces and access

/// Namespaces per cluster.
pub const NAMESPACES: usize = 1000;
/// A namespace's name.
pub const NAMESPACE_BYTES: usize = 64;
/// Allowed networks per namespace, and as many denied networks.
pub const NETWORKS: usize = 64;
/// Secrets per namespace.
pub const SECRETS: usize = 1000;
/// A secret's value.
pub const SECRET_BYTES: usize = 4096;
/// Hosts in a secret's restriction.
pub const SECRET_HOSTS: usize = 32;
/// The name of a token or role: `a-z 0-9 . -`.
pub const ACCESS_NAME_BYTES: usize = 64;
/// Tokens per cluster. When exceeded: expired tokens are removed; without any, `limit_exceeded`.
pub const TOKENS: u64 = 10_000;
/// Grants per token.
pub const GRANTS: usize = 32;
/// Custom roles.
pub const ROLES: usize = 100;
/// Callers recorded in a token's chain of creators. When exceeded: the earliest are dropped.
pub const TOKEN_MAKERS: usize = 16;
/// Secrets of one file token that `token replace` has retired. When exceeded: `limit_exceeded`. Rename the token in the
/// nodes' files.
pub const RETIRED_SECRETS: usize = 1000;
/// `Campanile-Reason`, `Campanile-User` and `X-Request-Id`. When exceeded: the value is truncated.
pub const REASON_BYTES: usize = 256;
/// The age of audit rows, unless `--audit-retention` is set. When exceeded: older rows are removed.
pub const AUDIT_KEPT: Millis = Millis::from_days(90);
/// Audit rows. When exceeded: the oldest rows of the largest bucket are removed. Every bucket may keep an equal share.
pub const AUDIT_ROWS: u64 = 1_000_000;

// Section: Plug-ins

/// Plug-ins of a namespace.
pub const PLUGINS: usize = 100;
/// Versions kept of one plug-in. When exceeded: the oldest version that no task with a name refers to is deleted. If
/// such tasks refer to all four earlier ones: `limit_exceeded`.
pub const PLUGIN_VERSIONS: usize = 5;
/// A plug-in's name, and its version.
pub const PLUGIN_NAME_BYTES: usize = 64;
/// A plug-in's module, which must fit into one log entry.
pub const PLUGIN_BYTES: usize = 7 << 20;
/// The request that installs a plug-in, which has the module in base64. When exceeded: `body_too_large`.
pub const PLUGIN_BODY_BYTES: usize = 10 << 20;
/// `limits.fuel`.
pub const PLUGIN_FUEL_MAX: u64 = 1_000_000_000_000;
/// `limits.memory_mib`.
pub const PLUGIN_MEMORY_MIB_MAX: u32 = 256;
/// `limits.timeout`.
pub const PLUGIN_TIMEOUT_MAX: Millis = Millis::from_mins(10);
/// Nested function calls. When exceeded: the attempt fails.
pub const PLUGIN_CALL_DEPTH: usize = 10_000;
/// A module's function tables. When exceeded: the attempt fails.
pub const PLUGIN_TABLES: usize = 4;
/// The elements of one table. When exceeded: the attempt fails.
pub const PLUGIN_TABLE_ELEMENTS: usize = 1 << 20;
/// Calls that one node runs at once. When exceeded: further runs wait in the queue `@plugin`.
pub const PLUGIN_CALLS: usize = 16;

// Section: gRPC
// A request message has the limit of the body of the same HTTP request, but at most 4 MiB. An HTTP/2 connection carries
// 256 calls at once, and further calls wait.

/// Subscriptions of one progress stream. Each counts as one of the node's `EVENT_STREAMS`.
pub const SUBSCRIPTIONS: usize = 100;
/// The `id` of a request on a progress stream.
pub const SUBSCRIPTION_ID_BYTES: usize = 128;
/// A request on a progress stream, to the health service or to reflection. When exceeded: the call ends with
/// `OUT_OF_RANGE`.
pub const STREAM_MESSAGE_BYTES: usize = 16 << 10;
/// Running runs whose progress one subscription reports. When exceeded: the others have only their states reported.
pub const WATCHED_RUNS: usize = 1000;

// Section: Node capacity
// These limits apply to each node. `overloaded` is retryable, and comes with `Retry-After`.

/// Concurrent batches. When exceeded: `overloaded`, before the body is read.
pub const BATCHES: usize = 32;
/// Concurrent batches of one namespace. When exceeded: `overloaded`, before the body is read. Large batches also get it
/// while one has waited a second for the log.
pub const BATCHES_PER_NAMESPACE: usize = 24;
/// Jobs in a batch of at most `BODY_BYTES` that counts as an ordinary request; also the tasks that any batch of jobs
/// names. When exceeded: it counts as a batch; `limit_exceeded` for tasks.
pub const SHORT_BATCH_JOBS: usize = 128;
/// The bodies of concurrent batches together. A body without `Content-Length` counts as 32 MiB. When exceeded:
/// `overloaded`, before the body is read.
pub const BATCHES_BYTES: usize = 64 << 20;
/// The bodies of other concurrent requests together; three quarters of it for one caller. Bodies up to 16 KiB are not
/// counted, and a body without `Content-Length` counts as 1 MiB. When exceeded: `overloaded`, before the body is read.
pub const BODIES_BYTES: usize = 64 << 20;
/// Buffered responses that clients have not read yet. When exceeded: `overloaded` for reads, except those with
/// responses up to 1 KiB.
pub const ANSWERS_BYTES: usize = 64 << 20;
/// Event streams and long polls; three quarters of them for one caller. When exceeded: `overloaded`.
pub const EVENT_STREAMS: usize = 1000;
/// Waiting claims; five sixths of them for one namespace. When exceeded: `overloaded`.
pub const CLAIMS_WAITING: usize = 12_288;
/// Definitions in memory, counted separately for scheduling, delivery and waiting attempts. Their number is also
/// limited. When exceeded: the node reads definitions from disk again when needed.
pub const DEFINITIONS_BYTES: usize = 32 << 20;
/// Requests per second allowed regardless of rate limits for heartbeats and completions, and as many for pauses,
/// cancels, deletes and settings. When exceeded: `rate_limited`, unless the configured limit is higher.
pub const RESERVED_REQUESTS: u32 = 100;
