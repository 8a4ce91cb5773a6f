//! Tests of the state machine as a whole.

mod effects;
mod encoding;
mod golden;
mod properties;
mod queue_model;
