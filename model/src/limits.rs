//! Every bound that a client can meet, in one table. `docs/reference/limits.md` lists them for users, and a test holds
//! the two together.

use crate::Millis;

/// Bytes of a task's name; the characters allowed are `A-Z a-z 0-9 . _ - : /` and it starts with a letter or digit.
pub const NAME_BYTES: usize = 200;
/// Bytes of a namespace's name.
pub const NAMESPACE_BYTES: usize = 64;
/// Namespaces of a cluster.
pub const NAMESPACES: usize = 1000;
/// Bytes of a task's payload as compact JSON.
pub const PAYLOAD_BYTES: usize = 256 << 10;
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
/// Headers a webhook target may set.
pub const HEADERS: usize = 32;
/// Bytes of one header, name and value together.
pub const HEADER_BYTES: usize = 4096;
/// Bytes of an `Idempotency-Key`.
pub const IDEMPOTENCY_KEY_BYTES: usize = 128;
/// Idempotency keys remembered in one namespace.
pub const IDEMPOTENCY_KEYS: u64 = 1_000_000;
/// Keys of `dedup` that are taken in one namespace, and as many of `rate_limit`.
pub const RUN_KEYS: u64 = 1_000_000;
/// How long an idempotency key is remembered.
pub const IDEMPOTENCY_TTL: Millis = Millis::from_mins(10);
/// Tasks in one batch request.
pub const BATCH_TASKS: usize = 10_000;
/// Bytes of a request's body, other than a batch.
pub const BODY_BYTES: usize = 1 << 20;
/// Bytes of a batch's body.
pub const BATCH_BODY_BYTES: usize = 32 << 20;
/// Bytes of one line of a batch.
pub const BATCH_LINE_BYTES: usize = BODY_BYTES;
/// Batches that a node works on at one time.
pub const BATCHES: usize = 32;
/// Of these, those for one namespace, so that another always finds a place.
pub const BATCHES_PER_NAMESPACE: usize = 24;
/// Bytes of them, together; a body that does not say its size counts as the largest.
pub const BATCHES_BYTES: usize = 64 << 20;
/// Bytes of the larger bodies of other requests that a node takes in at one time; one that does not say its size counts
/// as the largest.
pub const BODIES_BYTES: usize = 64 << 20;
/// Bytes of answers that a node keeps for clients who have not taken them yet, all together.
pub const ANSWERS_BYTES: usize = 64 << 20;
/// Bytes of a request's head: its first line and its headers.
pub const HEAD_BYTES: usize = 16 << 10;
/// Bytes of the definitions that a node has at hand: of those that it plans by, of those that it sends, and of those that wait
/// with their attempts.
pub const DEFINITIONS_BYTES: usize = 32 << 20;
/// How long a client may take to send a request's head, and again its body.
pub const REQUEST_READ: Millis = Millis::from_secs(30);
/// Requests a second that a node answers at least, whatever the quotas say: of heartbeats and completions, and as many
/// of the requests that pause, cancel, delete or change settings.
pub const RESERVED_REQUESTS: u32 = 100;
/// Items on one page of a list.
pub const PAGE_ITEMS: usize = 1000;
/// Definitions on one page of tasks, and outputs on one of the parts of a run; it ends with the one that reaches it.
pub const PAGE_BYTES: usize = 4 << 20;
/// Items on one page when the client does not say.
pub const PAGE_ITEMS_DEFAULT: usize = 100;
/// Rows a filtered list looks at before it returns what it has with a page token.
pub const SCAN_ROWS: usize = 10_000;
/// Occurrences a preview computes.
pub const PREVIEW_COUNT: usize = 1000;
/// Occurrences of one task decided in one log entry; more are decided by the entries after it.
pub const CATCH_UP_PER_ENTRY: usize = 10_000;
/// Attempts a retry policy may ask for.
pub const MAX_ATTEMPTS: u32 = 100;
/// Longest timeout of an attempt.
pub const TIMEOUT_MAX: Millis = Millis::from_hours(1);
/// Shortest `catch_up.grace`: what is overdue by less fires under every policy.
pub const GRACE_MIN: Millis = Millis::from_secs(1);
/// Shortest period of `every`.
pub const EVERY_MIN: Millis = Millis(100);
/// Runs that `overlap: buffer_all` holds back.
pub const BUFFERED_RUNS: usize = 1000;
/// Live runs that a task lists, for its policies to look at: those beside each other under `allow` and `skip`, and those
/// that are found when an update gives it a policy that looks at them.
pub const TRACKED_RUNS: usize = 1000;
/// Attempts kept in a run's history; older ones are dropped from the row, their count is not.
pub const ATTEMPT_HISTORY: usize = 10;
/// Bytes of an attempt's error message. A longer message keeps its head and its tail.
pub const ERROR_BYTES: usize = 4096;
/// Bytes of a refusal's message, which may quote the refused value. A longer message keeps its head and its tail.
pub const DETAIL_BYTES: usize = 2048;
/// Exit codes in `success`, and in `retry`, of a command.
pub const EXIT_CODES: usize = 256;
/// Hosts that a secret may be restricted to.
pub const SECRET_HOSTS: usize = 32;
/// Callers that a token remembers of the chain of tokens that made it: the latest.
pub const TOKEN_MAKERS: usize = 16;
/// Retired secrets of a token in the nodes' files.
pub const RETIRED_SECRETS: usize = 1000;
/// Bytes of a `tracestate` header that is passed on.
pub const TRACESTATE_BYTES: usize = 512;
/// Ledger lines kept of one task, whatever its retention says.
pub const LEDGER_LINES: u32 = 10_000;
/// Clients that follow events on one node, or wait for some; three quarters of them, where one caller has them all.
pub const EVENT_STREAMS: usize = 1000;
/// Tasks that follow one after another (`on_success`, `on_failure`, `on_end`).
pub const FOLLOWING_TASKS: usize = 100;
/// Parts that the runs of a task are done in (`shards`).
pub const SHARDS: u32 = 1000;
/// Bytes of the name of a token, and of a role.
pub const ACCESS_NAME_BYTES: usize = 64;
/// Tokens of a cluster, and roles that somebody has made.
pub const TOKENS: u64 = 10_000;
pub const ROLES: usize = 100;
/// Secrets of one namespace, and bytes of one.
pub const SECRETS: usize = 1000;
pub const SECRET_BYTES: usize = 4096;
/// Grants of one token.
pub const GRANTS: usize = 32;
/// Bytes of the reason that goes with a request, and of what the caller calls it.
pub const REASON_BYTES: usize = 256;
/// Networks that a namespace allows, and as many that it denies.
pub const NETWORKS: usize = 64;
/// How long the audit is kept, and how many rows of it.
pub const AUDIT_KEPT: Millis = Millis::from_days(90);
pub const AUDIT_ROWS: u64 = 1_000_000;
/// Workers that a namespace may remember for a run to be done by each of them (`broadcast`).
pub const BROADCAST_WORKERS: u64 = 10_000;
/// A worker that does not begin its part of a broadcast within this time has failed, where neither `deadline` nor `start_by`
/// says anything.
pub const BROADCAST_DEADLINE: Millis = Millis::from_mins(10);
/// Bytes of a key of `concurrency`, `rate_limit`, `dedup` and `fair_key`: of its template, and of what that comes to.
pub const KEY_BYTES: usize = 200;
/// Longest time that a worker is given to end a run which somebody has cancelled.
pub const CANCEL_GRACE_MAX: Millis = Millis::from_hours(1);
/// Longest `dedup.ttl`.
pub const DEDUP_TTL_MAX: Millis = Millis::from_days(7);
/// Queues of one namespace.
pub const QUEUES: usize = 1000;
/// Bytes of a queue's name, which has the characters of a task's.
pub const QUEUE_BYTES: usize = 100;
/// Sets of labels that the tasks of one queue want of its workers.
pub const QUEUE_LABELS: usize = 64;
/// Bytes of a worker's name, and of a `claim_id`.
pub const WORKER_BYTES: usize = 100;
/// Workers remembered in one namespace; those that were not heard for a day are forgotten.
pub const WORKERS: u64 = 100_000;
/// Queues that one claim looks into.
pub const CLAIM_QUEUES: usize = 16;
/// Runs of one claim, and of one completion.
pub const CLAIM_RUNS: u32 = 1000;
/// Runs of one beat.
pub const BEAT_RUNS: usize = 10_000;
/// Claims of a worker that are answered again with the same runs.
pub const CLAIMS_REMEMBERED: usize = 8;
/// Claims that wait on one node; five sixths of them, where they are all of one namespace.
pub const CLAIMS_WAITING: usize = 12_288;
/// Longest `wait` of a claim.
pub const CLAIM_WAIT: Millis = Millis::from_secs(30);
/// Shortest and longest lease of a worker.
pub const LEASE_MIN: Millis = Millis::from_secs(1);
pub const LEASE_MAX: Millis = Millis::from_hours(1);
/// How long a claimed run waits for its first beat before it goes back.
pub const CONFIRM_WITHIN: Millis = Millis::from_secs(5);
/// Longest delay before a run that keeps going back without a heartbeat can be claimed again.
pub const RETURN_DELAY_MAX: Millis = Millis::from_mins(5);
/// A worker that was not heard for so long has lost its leases, however long they are, unless its queue says otherwise.
pub const WORKER_LOST_AFTER: Millis = Millis::from_mins(1);
/// A worker that was not heard for so long is forgotten.
pub const WORKER_FORGOTTEN_AFTER: Millis = Millis::from_days(1);
/// Longest timeout of an attempt that a worker makes.
pub const WORK_TIMEOUT_MAX: Millis = Millis::from_days(7);
/// Shortest and longest time for which a queue keeps its dead letters.
pub const DEAD_KEPT_MIN: Millis = Millis::from_secs(1);
pub const DEAD_KEPT_MAX: Millis = Millis::from_days(366);
/// Dead letters of one task that stay only because their queues keep them. `apply` reads past all of them whenever it
/// removes other lines of the task, and all writes wait for `apply`.
pub const DEAD_KEPT: u32 = 100;
/// How long a command or a handler may take to end when it was asked to.
pub const STOP_WITHIN: Millis = Millis::from_secs(10);
/// How long the processes that a command leaves running when it exits may take to end, before they are killed.
pub const BACKGROUND_GRACE: Millis = Millis::from_secs(2);
/// Arguments and variables of a command, in bytes, all together.
pub const EXEC_BYTES: usize = 64 << 10;
/// What is kept of what a command prints: the first bytes, and the last.
pub const LOG_HEAD_BYTES: usize = 16 << 10;
pub const LOG_BYTES: usize = 256 << 10;
/// Of all commands, on one node. Each takes 4 KiB at least, as on a disk.
pub const LOGS_BYTES: u64 = 256 << 20;
/// Bytes of a checkpoint, and of an output, as compact JSON.
pub const OUTPUT_BYTES: usize = 64 << 10;
