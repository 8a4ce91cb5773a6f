//! Tests the client and the worker against mock nodes.

mod calls;
mod node;
mod queue;
mod resending;
mod worker;
