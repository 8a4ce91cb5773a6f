//! Checks that `docs/reference/limits.md` lists every limit with its value.

use campanile_model::limits;

/// Expands to the name and value of each listed limit.
macro_rules! values {
    ($($name:ident)*) => { [$((stringify!($name), limits::$name.to_string())),*] };
}

#[test]
fn the_page_lists_every_limit_with_its_value() {
    let values = values! {
        NAME_BYTES NAMESPACE_BYTES NAMESPACES PAYLOAD_BYTES SCHEDULES SCHEDULE_BYTES LABELS LABEL_BYTES URL_BYTES HEADERS
        HEADER_BYTES IDEMPOTENCY_KEY_BYTES IDEMPOTENCY_KEYS RUN_KEYS IDEMPOTENCY_TTL BATCH_TASKS BODY_BYTES BATCH_BODY_BYTES
        BATCH_LINE_BYTES BATCHES BATCHES_PER_NAMESPACE BATCHES_BYTES BODIES_BYTES NETWORKS ANSWERS_BYTES DEFINITIONS_BYTES HEAD_BYTES REQUEST_READ PAGE_ITEMS PAGE_BYTES PAGE_ITEMS_DEFAULT SCAN_ROWS
        PREVIEW_COUNT CATCH_UP_PER_ENTRY MAX_ATTEMPTS TIMEOUT_MAX GRACE_MIN EVERY_MIN BUFFERED_RUNS TRACKED_RUNS
        ATTEMPT_HISTORY ERROR_BYTES LEDGER_LINES QUEUES QUEUE_BYTES WORKER_BYTES WORKERS CLAIM_QUEUES CLAIM_RUNS BEAT_RUNS
        QUEUE_LABELS CLAIMS_REMEMBERED CLAIMS_WAITING CLAIM_WAIT LEASE_MIN LEASE_MAX CONFIRM_WITHIN WORKER_LOST_AFTER
        WORKER_FORGOTTEN_AFTER DEAD_KEPT_MIN DEAD_KEPT_MAX DEAD_KEPT WORK_TIMEOUT_MAX
        OUTPUT_BYTES EVENT_STREAMS FOLLOWING_TASKS KEY_BYTES CANCEL_GRACE_MAX
        RESERVED_REQUESTS DETAIL_BYTES EXIT_CODES SECRET_HOSTS TOKEN_MAKERS RETIRED_SECRETS TRACESTATE_BYTES
        RETURN_DELAY_MAX BACKGROUND_GRACE
        WORKFLOW_BYTES WORKFLOW_STEPS WORKFLOW_NEEDS STEP_NAME_BYTES STEP_ITEMS STEP_WAIT_MAX WORKFLOW_DEPTH
        WORKFLOW_RUN_SIZE EXPRESSION_BYTES EXPRESSION_DEPTH EXPRESSION_INPUT_BYTES EXPRESSION_COST
        DEDUP_TTL_MAX STOP_WITHIN EXEC_BYTES SHARDS ACCESS_NAME_BYTES TOKENS ROLES SECRETS SECRET_BYTES GRANTS REASON_BYTES AUDIT_KEPT AUDIT_ROWS BROADCAST_WORKERS BROADCAST_DEADLINE LOG_HEAD_BYTES LOG_BYTES LOGS_BYTES
    };
    let declared: Vec<&str> = include_str!("../src/base/limits.rs")
        .lines()
        .filter_map(|line| line.strip_prefix("pub const ")?.split(':').next())
        .collect();
    let mut listed: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
    listed.sort_unstable();
    let mut sorted = declared.clone();
    sorted.sort_unstable();
    assert_eq!(listed, sorted, "this test does not list every limit");

    let page = include_str!("../../docs/reference/limits.md");
    for (name, value) in values {
        let row = format!("| `{name}` | `{value}`");
        assert!(page.contains(&row), "docs/reference/limits.md has no row that starts {row}");
    }
}
