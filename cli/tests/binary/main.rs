//! The `campanile` binary, run as its users run it.

mod commands;
mod crash;
mod demo;
mod offline;
mod online;
mod permissions;
mod secure;
mod work;
