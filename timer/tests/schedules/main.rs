//! Schedules and the timing wheel, through the crate's public interface.

mod calendars;
mod conformance;
mod dst;
mod plans;
mod properties;
mod rejections;
mod repeats;
mod shifts;
mod support;
mod wheel;
mod words;
