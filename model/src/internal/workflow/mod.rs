//! The replicated state of workflows: definitions compiled into one row a step, and the state of their runs.

mod compiled;
mod state;
mod step_set;

pub use compiled::*;
pub use state::*;
pub use step_set::*;
