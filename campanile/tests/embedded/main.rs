//! Nodes embedded in a service.

mod node;
mod schedules;
mod workflows;
