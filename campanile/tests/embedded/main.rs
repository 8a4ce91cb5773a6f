//! Nodes embedded in a service.

mod app;
mod faults;
mod functions;
mod handlers;
mod node;
mod router;
mod schedules;
mod support;
