//! Task definitions, as users write them: schedules, targets and policies.

pub(crate) mod alert;
pub(crate) mod breaker;
pub(crate) mod broker;
pub(crate) mod calendar;
pub(crate) mod defaults;
pub(crate) mod event;
pub(crate) mod flow;
pub(crate) mod graph;
pub(crate) mod hook;
pub(crate) mod parts;
pub(crate) mod plugin;
pub(crate) mod references;
pub(crate) mod schedule;
pub mod secrets;
pub(crate) mod target;
pub(crate) mod task;
pub mod templates;
pub(crate) mod trigger;
pub mod variables;
pub(crate) mod workflow;
