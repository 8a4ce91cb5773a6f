//! The error type of service operations: a stable code and a message, whichever layer failed.

use campanile_model::{Code, Rejection, Reply};
use campanile_raft::{MembershipError, ProposeError, ReadError};
use campanile_store::StoreError;

/// The result of a service operation.
pub type ServiceResult<T> = Result<T, ServiceError>;

/// A rejected or failed request.
#[derive(Clone, Debug)]
pub struct ServiceError(pub Rejection);

impl ServiceError {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self(Rejection::new(code, message))
    }

    pub fn field(code: Code, field: impl Into<String>, message: impl Into<String>) -> Self {
        Self(Rejection::new(code, message).with_field(field))
    }

    /// Formats the field and message as one string, for the response to one item of a batch.
    pub fn detail(self) -> String {
        let Rejection { message, field, .. } = self.0;
        match field {
            Some(field) => format!("{field}: {message}"),
            None => message,
        }
    }
}

impl From<Rejection> for ServiceError {
    fn from(rejection: Rejection) -> Self {
        Self(rejection)
    }
}

impl From<ProposeError> for ServiceError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(rejection) => Self(rejection),
            ProposeError::NoLeader => Self::new(Code::NoLeader, error.to_string()),
            ProposeError::Overloaded { .. } => Self::new(Code::Overloaded, error.to_string()),
            ProposeError::ClockSkew => Self::new(Code::ClockSkew, error.to_string()),
            ProposeError::ShuttingDown => Self::new(Code::ShuttingDown, error.to_string()),
            ProposeError::OutcomeUnknown => Self::new(
                Code::OutcomeUnknown,
                "timed out; the write may have been committed: repeat it with the same Idempotency-Key or \
                 claim_id, or read first",
            ),
        }
    }
}

impl From<ReadError> for ServiceError {
    fn from(error: ReadError) -> Self {
        Self::new(Code::NoLeader, format!("{error}; use consistency=stale to read this node's local state"))
    }
}

impl From<MembershipError> for ServiceError {
    fn from(error: MembershipError) -> Self {
        let code = match &error {
            MembershipError::NoLeader => Code::NoLeader,
            MembershipError::NotMember(_) => Code::NodeNotFound,
            MembershipError::AlreadyMember(_) | MembershipError::LastVoter(_) | MembershipError::Refused(_) => {
                Code::MembersRefused
            }
            MembershipError::TimedOut => Code::OutcomeUnknown,
        };
        Self::new(code, error.to_string())
    }
}

impl From<StoreError> for ServiceError {
    fn from(error: StoreError) -> Self {
        tracing::error!(%error, "reading state failed");
        Self::new(Code::Internal, "reading state failed; see the node's log")
    }
}

/// Returns the error for a reply that does not fit its command.
pub fn unexpected_reply(reply: &Reply, operation: &str) -> ServiceError {
    ServiceError::new(Code::Internal, format!("unexpected reply to {operation}: {reply:?}"))
}
