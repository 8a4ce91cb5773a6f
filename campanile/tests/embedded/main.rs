//! Nodes embedded in a service.

mod node;
mod router;
mod schedules;
