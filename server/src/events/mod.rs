//! CloudEvents: their format, the inbox that matches them against triggers, and the brokers that carry them. The
//! changes of runs that watchers follow are in [`crate::run_feed`].

pub(crate) mod brokers;
pub(crate) mod cloudevents;
pub(crate) mod inbox;
