//! Runs the commands of `exec` tasks, and the programs of agents. An agent takes the place of the node here.
//!
//! A node never starts a command itself. It starts one helper process, the *runner*, and sends it each program with a
//! lease deadline. The runner kills the program at that deadline whatever happens to the node: if the node dies, the
//! runner sees its pipe close; if the node hangs, the lease is not renewed. It also means that the node, which may be
//! embedded in another service, never changes signal handlers or user ids.
//!
//! [`Commands`] is the node's side, and [`serve`] is the runner's. The simulator starts no processes: it computes each
//! program's duration and exit code from its arguments.

// The runner's side exists only on Linux.
#![cfg_attr(not(target_os = "linux"), allow(unused))]

#[cfg(not(madsim))]
mod client;
#[cfg(not(madsim))]
mod load;
#[cfg(not(madsim))]
mod messages;
#[cfg(all(target_os = "linux", not(madsim)))]
mod process;
mod program;
mod run;
#[cfg(madsim)]
mod simulated;
#[cfg(not(madsim))]
mod users;

#[cfg(not(madsim))]
pub use client::{Commands, Running};
#[cfg(not(madsim))]
pub use load::load_check;
#[cfg(all(target_os = "linux", not(madsim)))]
pub use process::serve;
pub use program::{ATTEMPT_VAR, End, Isolation, Program, Rules, Stream};
pub use run::{input, variables};
#[cfg(madsim)]
pub use simulated::{Commands, Running, Script, StandIn, set_stand_in};
#[cfg(not(madsim))]
pub use users::find_user;

/// Receives a program's output as it arrives.
pub type OutputCallback = Box<dyn Fn(Stream, &[u8]) + Send + Sync>;

/// Receives the runner's isolation method, at startup and whenever it changes.
pub type IsolationCallback = std::sync::Arc<dyn Fn(&Isolation) + Send + Sync>;

/// Given how many programs run, returns how many may run, or why no more may start. Call it every
/// [`LOAD_CHECK_INTERVAL`].
pub type LoadCheck = std::sync::Arc<dyn Fn(u32) -> Result<u32, String> + Send + Sync>;

pub const LOAD_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);
