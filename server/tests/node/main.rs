//! A node in this process, tried from outside.
#![allow(clippy::disallowed_methods, reason = "a test is no part of the node")]

mod access;
mod architecture;
mod bad_input;
mod common;
mod document;
mod events;
mod floods;
mod flow;
mod stopping;
mod webhooks;
mod work;
