//! Tests of the state machine as a whole.

mod effects;
mod encoding;
mod golden;
mod level_1;
mod properties;
mod queue_model;
mod workflow_formats;
