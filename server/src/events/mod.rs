//! CloudEvents: their format, the inbox that matches them against triggers, and the brokers that carry them. The
//! changes of runs that watchers follow are in [`crate::run_feed`].

pub(crate) mod brokers;
pub(crate) mod cloudevents;
pub(crate) mod encodings;
pub(crate) mod faults;
pub(crate) mod hooks;
pub(crate) mod inbox;
pub(crate) mod matcher;
pub(crate) mod message;
pub(crate) mod withdrawals;
