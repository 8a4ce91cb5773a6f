//! The exit statuses of `campanile-sim`.

pub const EXIT_STATUS_HELP: &str = "Exit status:\n  0  all checks and expectations passed\n  1  a check failed, a seed was not deterministic, \
     or a bug, mutant or required mark was missed\n  2  invalid command line, scenario, plan or history, or this \
     build has no simulator\n  3  simulated time stopped advancing: a node is retrying in a loop without \
     sleeping";

/// The exit status for a livelock: simulated time stopped advancing.
pub const EXIT_LIVELOCK: u8 = 3;

/// The result of a command that ran to its end: exit status 0 or 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitOutcome {
    Passed,
    Failed,
}

impl ExitOutcome {
    pub fn from_passed(passed: bool) -> Self {
        if passed { Self::Passed } else { Self::Failed }
    }
}
