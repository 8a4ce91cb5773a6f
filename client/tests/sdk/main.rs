//! Tests the SDK against mock servers.

mod calls;
mod node;
mod queue;
mod worker;
