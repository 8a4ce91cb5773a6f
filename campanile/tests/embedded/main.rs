//! Nodes embedded in a service.

mod node;
mod released;
mod schedules;
mod workflows;
