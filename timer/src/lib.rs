//! Computes when tasks are due, and provides a timing wheel that expires timers.
//!
//! - [`plan::Plan`]: a task's compiled schedules, which give the next occurrence after any instant.
//! - [`Calendar`]: a set of days and windows that limits a schedule.
//! - [`describe`]: a schedule in plain words.
//! - [`wheel::Wheel`]: a hierarchical timing wheel.
//! - [`zone`]: time zone lookup, in the bundled database only.
//!
//! ```
//! use campanile_model::Dst;
//! use campanile_timer::{Anchors, Plan, parse_expression, render};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let schedule = parse_expression("30 2 * * *", "Europe/Berlin", Dst::Vixie)?;
//! let now = "2026-03-28T12:00:00Z".parse()?;
//! let plan = Plan::of(&[schedule.clone()], Anchors::new(now, 0))?;
//!
//! // In the night to the 29th, Berlin's clock goes from 02:00 to 03:00.
//! let first = plan.next_after(now).ok_or("never")?;
//! assert_eq!(render(&schedule, first), "2026-03-29T03:00:00+02:00");
//! let second = plan.next_after(first).ok_or("never")?;
//! assert_eq!(render(&schedule, second), "2026-03-30T02:30:00+02:00");
//! # Ok(())
//! # }
//! ```
//!
//! This crate never reads a clock, generates random numbers or does I/O. Every instant is an argument, and the same
//! arguments give the same result on every node.

mod calendar;
mod cron;
mod filter;
pub mod plan;
mod repeat;
pub mod wheel;
mod words;
pub mod zone;

pub use calendar::Calendar;
pub use cron::{check_cron, cron_ambiguity, cron_warning, overridden_zone, unify_zone, wrapping_ranges, zone_in};
pub use filter::Calendars;
pub use plan::{Anchors, Decided, Moves, NewOccurrences, Plan, following, parse_expression, render, zone_of};
pub use wheel::Wheel;
pub use words::describe;

use campanile_model::Timestamp;

/// Returns the timestamp for a new log entry: `now`, or `last` if the clock is behind it. Log time therefore never goes
/// back; after a clock is set back, it stays frozen until the clock catches up.
pub fn stamp(last: Timestamp, now: Timestamp) -> Timestamp {
    last.max(now)
}
