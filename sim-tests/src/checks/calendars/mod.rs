//! The checkers of the calendar workload. Each follows its events in log order.

pub mod backfills;
mod decisions;
pub mod rollbacks;
mod tasks;
#[cfg(test)]
mod tests;

pub use decisions::check;
