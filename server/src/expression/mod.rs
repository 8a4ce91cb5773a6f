//! The CEL expressions of workflows and triggers: parsing, the checks that bound them, and evaluation.
//!
//! Expressions come from users and run on the leader, so each has a limit on its length, its depth, its input, its cost
//! and its result. They have no access to a clock or to anything but their variables.

mod errors;
mod functions;
mod macros;
mod metering;
mod parse;
mod patterns;
mod scope;
mod template;
#[cfg(test)]
mod tests;
mod times;
mod values;

pub use parse::{References, Variable};
pub use scope::{Engine, Scope};
pub use template::Template;
