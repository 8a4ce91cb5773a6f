//! Nodes embedded in a service.

mod app;
mod handlers;
mod node;
mod router;
mod schedules;
mod support;
