//! Types shared by the node and the runner: the program to run, the node's rules for it, and its result.

use std::collections::BTreeMap;
use std::fmt;

use bincode::{Decode, Encode};
use campanile_model::{ExecTarget, Millis};
use glob::Pattern;

/// The commands that a node allows. The default allows none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Rules {
    /// Absolute paths of the allowed programs. `*` matches anything except `/`.
    pub programs: Vec<String>,
    /// The users that commands may run as. If the node runs as root, commands that name no user run as the first.
    pub users: Vec<String>,
    /// Allows shell commands, which can do anything that their user can.
    pub shell: bool,
}

impl Rules {
    /// Returns whether the rules appear to allow a command. Links cannot be followed here, except for the usual ones from
    /// `/bin` to `/usr/bin` and the like.
    pub fn may_allow(&self, exec: &ExecTarget) -> bool {
        fn unified(path: &str) -> &str {
            path.strip_prefix("/usr").unwrap_or(path)
        }
        let program = unified(exec.argv.first().map_or("", String::as_str));
        let matches = |pattern: &String| Pattern::new(unified(pattern)).is_ok_and(|pattern| pattern.matches(program));
        if exec.shell { self.shell } else { self.programs.iter().any(matches) }
    }

    /// Validates a pattern for `programs`. At run time, an invalid pattern silently matches nothing.
    pub fn check_pattern(pattern: &str) -> Result<(), String> {
        Pattern::new(pattern).map(drop).map_err(|error| format!("{pattern}: {}", error.msg))
    }
}

/// How a node limits and kills its commands.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Isolation {
    /// The parent of the per-command cgroups, if the node may create cgroups. A command is killed through its cgroup.
    pub cgroup: Option<String>,
    /// Whether the cgroups also limit memory and the number of processes.
    pub enforces_limits: bool,
    /// Why cgroups are unavailable, or only partly used.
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

/// The environment variable that identifies an attempt's processes. Its value is unique to the attempt.
pub const ATTEMPT_VAR: &str = "CAMPANILE_FENCING_TOKEN";

/// A program to run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Program {
    pub exec: ExecTarget,
    /// The program's standard input.
    pub input: Vec<u8>,
    /// Environment variables that describe the run, including [`ATTEMPT_VAR`]. The task cannot override them.
    pub run_env: BTreeMap<String, String>,
    /// How long the program may run before it gets `SIGTERM`.
    pub timeout: Millis,
    /// How long after `SIGTERM` it gets `SIGKILL`.
    pub grace: Millis,
}

/// How a program ended.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum End {
    Exited(i32),
    /// Killed by this signal, which the runner did not send.
    Killed(i32),
    TimedOut,
    /// Stopped at the node's request.
    Stopped,
    /// The lease was not renewed in time, or the node exited.
    Abandoned,
    /// The system killed the program for its resource use, or its result is unknown. A retry may succeed.
    Failed(String),
    /// The program exited with this code, but left processes that outlived their grace period. The runner killed them;
    /// the string names them.
    ExitedLeaving(i32, String),
    /// The program did not start. A retry, possibly on another node, may succeed.
    NotStarted(String),
}

/// Standard output or standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Stream {
    Output,
    Error,
}
