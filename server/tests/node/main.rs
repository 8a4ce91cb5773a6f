//! Black-box tests of nodes that run in this process.
#![allow(clippy::disallowed_methods, reason = "tests are not part of the node")]

mod architecture;
mod auth;
mod bad_input;
mod common;
mod events;
mod floods;
mod limits_and_successors;
mod openapi;
mod read_costs;
mod shutdown;
mod webhooks;
mod work;
