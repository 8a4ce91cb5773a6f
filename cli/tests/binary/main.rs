//! End-to-end tests of the `campanile` binary.

mod commands;
mod crash;
mod demo;
mod offline;
mod online;
mod permissions;
mod secure;
mod work;
mod workflows;
