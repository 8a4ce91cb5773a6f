//! Alerts. The leader judges the rules' conditions from the replicated state, proposes what has changed, and posts the
//! notifications that `apply` has stored. It keeps nothing that a new leader could not find again.

mod conditions;
mod evaluator;
mod formats;
mod memory;
mod notifier;
mod round;
mod rules;
mod sender;
#[cfg(all(test, not(madsim)))]
mod tests;

pub use evaluator::evaluate;
pub use notifier::notify;
pub use rules::selects;
pub use sender::{Envelope, send};
