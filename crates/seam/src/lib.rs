//! The runtime abstraction: clocks, supervised tasks, sockets and randomness, with one API for real and simulated
//! builds. [`sim`] adds the simulator's hooks: planted bugs, coverage marks and randomized bounds.
//!
//! No other code in a node reads a clock, spawns a thread or task, opens a socket or draws a random number. All
//! differences between the real and the simulated build belong in this crate.

#![cfg_attr(madsim, allow(clippy::useless_conversion, reason = "tokio's instant and std's are one type under madsim"))]

pub mod broker;
pub mod clock;
#[cfg(madsim)]
pub mod delay;
mod hyper_io;
#[cfg(madsim)]
pub mod links;
mod net;
pub mod sim;
pub mod supervisor;
mod tasks;
pub mod tls;

pub use clock::Clock;
pub use hyper_io::{Executor, Timer};
#[cfg(not(madsim))]
pub use net::connect_to_any;
pub use net::{KnownHosts, Listener, Stream, connect, max_open_files, resolve};
pub use supervisor::{Failure, Supervisor, panic_message};
pub use tasks::{
    Dedicated, Shared, ThreadPool, Threads, rng, run_blocking, secure_rng, simulate_list_latency, spawn,
    spawn_dedicated, timeout, with_large_stack,
};
