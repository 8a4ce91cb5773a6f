//! Secrets in task definitions: sealed before they enter the log, and redacted in responses.

pub(crate) mod redact;
pub(crate) mod signature;
pub(crate) mod vault;
