//! Applies a task's policies to due occurrences ([`occurrence`]) and to finished attempts ([`attempt`]), and fills
//! a run's values into its target. The functions are pure: time and random numbers are arguments, and nothing is read
//! or written.

pub mod attempt;
mod backoff;
pub mod occurrence;
pub(crate) mod placeholders;
pub mod zone_change;
pub mod zone_data;
