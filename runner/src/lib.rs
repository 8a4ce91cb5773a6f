//! Commands: programs that a node runs because a task says so.
//!
//! A node does not start them itself. It starts one process, the *runner*, and tells it what to run and until when. So a
//! command ends when its time is over, whatever has become of the node: if the node dies, the runner reads the end of
//! its pipe; if the node stands still, nobody renews the time. And the node, which may be part of somebody's service,
//! changes no signals or users.
//!
//! [`Commands`] is the node's end, [`serve`] the runner's. Under the simulator programs are arithmetic: they take their
//! time and end as their arguments say.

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

/// What is told of a program's output, as it comes.
pub type OutputCallback = Box<dyn Fn(Stream, &[u8]) + Send + Sync>;

/// What is told of the limits that programs have here, when that is known and when it changes.
pub type IsolationCallback = std::sync::Arc<dyn Fn(&Isolation) + Send + Sync>;
