//! The SDK against scripted servers.

mod calls;
mod node;
mod queue;
mod worker;
