//! Programs as a task and a node want them, and how they end.

use std::collections::BTreeMap;
use std::fmt;

use bincode::{Decode, Encode};
use campanile_model::{ExecTarget, Millis};
use glob::Pattern;

/// What the node's configuration allows. Nothing, by default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Rules {
    /// Programs, by their whole path; `*` stands for anything but a `/`.
    pub programs: Vec<String>,
    /// Users that commands may ask for. Where the node runs as root, those that ask for none run as the first.
    pub users: Vec<String>,
    /// Commands may be for the shell, which can do whatever its user can.
    pub shell: bool,
}

impl Rules {
    /// What is wrong with a pattern for programs. One that cannot be read allows nothing, and says so to nobody.
    pub fn check_pattern(pattern: &str) -> Result<(), String> {
        Pattern::new(pattern).map(drop).map_err(|error| format!("{pattern}: {}", error.msg))
    }
}

/// By what a node limits its commands.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Isolation {
    /// The cgroup in which each has its own, if the node may make any. With that they end.
    pub cgroup: Option<String>,
    /// These limit memory and processes, too.
    pub enforces_limits: bool,
    /// What else there is to say of it.
    pub caveat: Option<String>,
}

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (&self.cgroup, self.enforces_limits) {
            (Some(_), true) => "by cgroups",
            (Some(_), false) => "by setrlimit(2), and ended by cgroups",
            (None, _) => "by setrlimit(2) alone",
        })?;
        self.caveat.as_ref().map_or(Ok(()), |caveat| write!(f, ": {caveat}"))
    }
}

/// The variable by which a process is known to be of an attempt: no other has the same.
pub const ATTEMPT_VAR: &str = "CAMPANILE_FENCING_TOKEN";

/// A program to be run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Program {
    pub exec: ExecTarget,
    /// What it reads.
    pub input: Vec<u8>,
    /// What Campanile says of the run: variables that the task cannot set. [`ATTEMPT_VAR`] is among them.
    pub run_env: BTreeMap<String, String>,
    /// It is asked to end after this time.
    pub timeout: Millis,
    /// And ended after so much more.
    pub grace: Millis,
}

/// How a program ended.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum End {
    Exited(i32),
    /// By this signal, which was not ours.
    Killed(i32),
    TimedOut,
    /// It was told to.
    Stopped,
    /// Nobody said in time that it may go on.
    Abandoned,
    /// It was not started, the system ended it for what it used, or nobody knows how it ended; another time, or on another node, it
    /// may be different.
    Failed(String),
    /// It exited with this code, and left processes that did not end in time. They were killed; the text names them.
    ExitedLeaving(i32, String),
}

/// Where a program wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Stream {
    Output,
    Error,
}
