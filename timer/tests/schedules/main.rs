//! Schedules and the timing wheel, through the crate's public interface.

mod conformance;
mod dst;
mod plans;
mod properties;
mod refusals;
mod repeats;
mod support;
mod wheel;
