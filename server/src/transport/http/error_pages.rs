//! The Markdown pages that explain error codes, embedded so that every node can serve them.

use campanile_model::Code;

/// Maps each code to its page; a code without a page does not compile.
macro_rules! pages {
    ($($code:ident => $file:literal),* $(,)?) => {
        /// Returns the Markdown page that explains a code.
        pub fn page(code: Code) -> &'static str {
            match code {
                $(Code::$code => include_str!(concat!("../../../error-pages/", $file, ".md")),)*
            }
        }
    };
}

pages! {
    RateLimited => "rate_limited",
    VersionNotFound => "version_not_found",
    CalendarNotFound => "calendar_not_found",
    CalendarInUse => "calendar_in_use",
    BackfillNotFound => "backfill_not_found",
    BackfillRunning => "backfill_running",
    HookNotFound => "hook_not_found",
    AlertNotFound => "alert_not_found",
    DumpNotFound => "dump_not_found",
    PluginNotFound => "plugin_not_found",
    InvalidSignature => "invalid_signature",
    BrokerNotFound => "broker_not_found",
    BrokerInUse => "broker_in_use",
    SourceNotFound => "source_not_found",
    SecretNotFound => "secret_not_found",
    SecretsUnavailable => "secrets_unavailable",
    Unauthenticated => "unauthenticated",
    Forbidden => "forbidden",
    TooManyAttempts => "too_many_attempts",
    TokenExists => "token_exists",
    TokenNotFound => "token_not_found",
    RoleNotFound => "role_not_found",
    RoleInUse => "role_in_use",
    QueueNotFound => "queue_not_found",
    QueueNotEmpty => "queue_not_empty",
    LeaseLost => "lease_lost",
    RunLive => "run_live",
    NoDeadLetter => "no_dead_letter",
    Deduplicated => "deduplicated",
    WorkerNotFound => "worker_not_found",
    EventsGone => "events_gone",
    LogNotFound => "log_not_found",
    MalformedJson => "malformed_json",
    InvalidField => "invalid_field",
    UnknownField => "unknown_field",
    LimitExceeded => "limit_exceeded",
    BodyTooLarge => "body_too_large",
    RequestTimeout => "request_timeout",
    InvalidPageToken => "invalid_page_token",
    NotFound => "not_found",
    MethodNotAllowed => "method_not_allowed",
    InvalidSchedule => "invalid_schedule",
    UnknownTimeZone => "unknown_time_zone",
    NeverOccurs => "never_occurs",
    NamespaceNotFound => "namespace_not_found",
    TaskNotFound => "task_not_found",
    RunNotFound => "run_not_found",
    NodeNotFound => "node_not_found",
    TaskExists => "task_exists",
    VersionMismatch => "version_mismatch",
    TaskFinished => "task_finished",
    RunFinished => "run_finished",
    IdempotencyMismatch => "idempotency_mismatch",
    Conflict => "conflict",
    Overloaded => "overloaded",
    QuotaExceeded => "quota_exceeded",
    DiskFull => "disk_full",
    NoLeader => "no_leader",
    NotReady => "not_ready",
    OutcomeUnknown => "outcome_unknown",
    CatchingUp => "catching_up",
    ClockSkew => "clock_skew",
    ShuttingDown => "shutting_down",
    Internal => "internal",
    MembersRefused => "members_refused",
    NamespaceNotEmpty => "namespace_not_empty",
    NamespaceClosing => "namespace_closing",
    LevelTooLow => "level_too_low",
    NotAWorkflow => "not_a_workflow",
    StepNotFound => "step_not_found",
    AlreadyRetried => "already_retried",
    RetryRefused => "retry_refused",
    SignalRefused => "signal_refused",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_starts_with_its_code() {
        for &code in Code::ALL {
            let heading = format!("# `{code}`");
            assert!(page(code).starts_with(&heading), "docs/errors/{code}.md does not start with {heading}");
        }
    }
}
