//! Schedules and the timing wheel, through the crate's public interface.

mod conformance;
mod dst;
mod plans;
mod properties;
mod rejections;
mod repeats;
mod support;
mod wheel;
