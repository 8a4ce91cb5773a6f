//! Stable error codes for rejected requests. The HTTP layer maps each code to a status and to a page in `docs/errors/`.
//! Replicated behaviour may depend on codes, but never on message text, which differs between builds.

use std::fmt;

use bincode::{Decode, Encode};
use strum::VariantArray;

/// A stable, documented error code.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, strum::IntoStaticStr, strum::VariantArray,
)]
#[strum(serialize_all = "snake_case")]
pub enum Code {
    // The request itself.
    MalformedJson,
    InvalidField,
    UnknownField,
    LimitExceeded,
    BodyTooLarge,
    RequestTimeout,
    InvalidPageToken,
    NotFound,
    MethodNotAllowed,
    // Schedules.
    InvalidSchedule,
    UnknownTimeZone,
    NeverOccurs,
    // Missing resources.
    NamespaceNotFound,
    TaskNotFound,
    RunNotFound,
    NodeNotFound,
    // State.
    TaskExists,
    VersionMismatch,
    TaskFinished,
    RunFinished,
    IdempotencyMismatch,
    Conflict,
    // The cluster.
    Overloaded,
    QuotaExceeded,
    DiskFull,
    NoLeader,
    NotReady,
    OutcomeUnknown,
    CatchingUp,
    ClockSkew,
    ShuttingDown,
    Internal,
    MembersRefused,
    NamespaceNotEmpty,
    NamespaceClosing,
    LevelTooLow,
    // Work.
    QueueNotFound,
    QueueNotEmpty,
    LeaseLost,
    RunLive,
    WorkerNotFound,
    EventsGone,
    LogNotFound,
    // Access.
    Unauthenticated,
    Forbidden,
    TooManyAttempts,
    TokenExists,
    TokenNotFound,
    RoleNotFound,
    RoleInUse,
    SecretNotFound,
    SecretsUnavailable,
    // Tenancy.
    RateLimited,
    // Dead letters and deduplication.
    NoDeadLetter,
    Deduplicated,
    // Workflows.
    NotAWorkflow,
    StepNotFound,
    SignalRefused,
    // History, calendars and backfills.
    VersionNotFound,
    CalendarNotFound,
    CalendarInUse,
    BackfillNotFound,
    BackfillRunning,
    // Hooks, brokers and sources.
    HookNotFound,
    InvalidSignature,
    BrokerNotFound,
    BrokerInUse,
    SourceNotFound,
    // Alerts and backups.
    AlertNotFound,
    DumpNotFound,
    PluginNotFound,
    AlreadyRetried,
    /// The retry could double work, or keep a result that no longer holds.
    RetryRefused,
}

impl Code {
    pub const ALL: &[Self] = <Self as VariantArray>::VARIANTS;

    /// Returns the code as clients see it.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether the same request can succeed later.
    pub fn is_retryable(self) -> bool {
        matches!(
            self,
            Self::RequestTimeout
                | Self::Conflict
                | Self::Overloaded
                | Self::QuotaExceeded
                | Self::DiskFull
                | Self::NoLeader
                | Self::NotReady
                | Self::OutcomeUnknown
                | Self::CatchingUp
                | Self::ClockSkew
                | Self::ShuttingDown
                | Self::LevelTooLow
                | Self::TooManyAttempts
                | Self::RateLimited
        )
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A rejected request: a code, and a message that names the resource and the limit. Messages start in lower case and
/// have no final period.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Rejection {
    pub code: Code,
    pub message: String,
    /// The path of the invalid field, such as `schedules[0].cron`.
    pub field: Option<String>,
}

impl Rejection {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), field: None }
    }

    pub fn with_field(mut self, field: impl Into<String>) -> Self {
        self.field = Some(field.into());
        self
    }
}

/// Formats an error with its chain of causes, skipping causes whose text is already included.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut message = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let text = inner.to_string();
        if !message.contains(&text) {
            message.push_str(": ");
            message.push_str(&text);
        }
        cause = inner.source();
    }
    message
}
