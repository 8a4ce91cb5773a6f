//! Commands on namespaces, quotas, tokens, roles, secrets and the audit log.

mod access;
mod namespaces;
