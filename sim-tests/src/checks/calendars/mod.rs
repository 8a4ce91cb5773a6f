//! The checkers of the calendar workload. Each follows its events in log order.

pub mod backfills;
pub mod decisions;
pub mod rollbacks;
mod tasks;
#[cfg(test)]
mod tests;
