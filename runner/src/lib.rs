//! Runs the commands of `exec` tasks.
//!
//! A node never starts a command itself. It starts one helper process, the *runner*, and sends it each program with a
//! lease deadline. The runner kills the program at that deadline whatever happens to the node: if the node dies, the
//! runner sees its pipe close; if the node hangs, the lease is not renewed. It also means that the node, which may be
//! embedded in another service, never changes signal handlers or user ids.
//!
//! [`Commands`] is the node's side, and [`serve`] is the runner's. The simulator starts no processes: it computes each
//! program's duration and exit code from its arguments.

#[cfg(not(madsim))]
mod client;
#[cfg(not(madsim))]
mod messages;
#[cfg(all(target_os = "linux", not(madsim)))]
mod process;
mod program;
#[cfg(madsim)]
mod simulated;

#[cfg(not(madsim))]
pub use client::{Commands, Running};
#[cfg(all(target_os = "linux", not(madsim)))]
pub use process::serve;
pub use program::{ATTEMPT_VAR, End, Isolation, Program, Rules, Stream};
#[cfg(madsim)]
pub use simulated::{Commands, Running};

/// Receives a program's output as it arrives.
pub type OutputCallback = Box<dyn Fn(Stream, &[u8]) + Send + Sync>;

/// Receives the runner's isolation method, at startup and whenever it changes.
pub type IsolationCallback = std::sync::Arc<dyn Fn(&Isolation) + Send + Sync>;
