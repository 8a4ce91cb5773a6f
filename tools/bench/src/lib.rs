//! Drives a real cluster of `campanile` processes from outside. It contains the demo, the benchmarks, and the tools for
//! process tests: a cluster that can be killed, a webhook receiver, and a check of what both recorded.
//!
//! This crate uses only the HTTP API and the command line. It must never depend on a node's internals, so `client` and
//! `model` are the only workspace crates that it uses. It runs only on a real machine, never in the simulator.

pub mod baselines;
pub mod check;
pub mod clock;
pub mod cluster;
pub mod committed;
pub mod cost;
pub mod demo;
pub mod exposition;
mod grpc;
pub mod latency;
pub mod load;
pub mod ramp;
pub mod receiver;
pub mod report;
pub mod scenarios;
pub mod settle;
pub mod skip;
pub mod workflow;
