//! The replicated formats: log commands, stored rows, their codec and the feature levels.
//!
//! The codec is positional, so the order of fields and variants must never change.

pub(crate) mod access;
pub(crate) mod alert;
pub(crate) mod audit;
pub(crate) mod backfill;
pub(crate) mod calendar;
pub(crate) mod cluster;
pub mod codec;
pub(crate) mod command;
pub(crate) mod content_keys;
pub(crate) mod doubt;
pub(crate) mod event_chain;
#[cfg(feature = "fixtures")]
pub mod fixtures;
pub(crate) mod history;
pub(crate) mod identity;
pub(crate) mod inbox;
pub(crate) mod job;
pub(crate) mod journal;
pub(crate) mod level;
pub(crate) mod namespace;
pub(crate) mod own_event;
pub(crate) mod owner;
pub(crate) mod plugin;
pub(crate) mod rule;
pub(crate) mod run;
pub(crate) mod secret;
pub(crate) mod source;
pub(crate) mod state;
pub(crate) mod tokens;
pub(crate) mod work;
pub(crate) mod workflow;
