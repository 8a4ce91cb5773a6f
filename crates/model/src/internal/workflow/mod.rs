//! The replicated state of workflows: definitions compiled into one row a step, and the state of their runs.

mod alike;
mod chain;
mod compiled;
mod outlived;
mod plan;
mod record;
mod state;
mod step;
mod step_set;
mod transitions;

pub use alike::*;
pub use chain::*;
pub use compiled::*;
pub use plan::*;
pub use record::*;
pub use state::*;
pub use step::*;
pub use step_set::*;
