//! The errors that `apply` itself writes into attempt records.
//!
//! The texts are replicated state, so rewording one needs a new feature level. [`crate::legacy::attempt_error`] selects
//! the text for a level.

use std::fmt;

use campanile_model::{EXEC_QUEUE, HANDLER_QUEUE, limits};

/// Why an attempt failed, when no worker or receiver reported an error.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AttemptError<'a> {
    DeadlinePassed,
    TimedOut,
    /// A worker released an at-most-once run that it had started.
    ReleasedAfterStart,
    /// The only node that may run a broadcast part was lost.
    NodeLost {
        worker: &'a str,
    },
    TooFewPartsSucceeded {
        succeeded: u32,
        total: u32,
        needed: u32,
    },
    BroadcastUnsupported,
    /// A broadcast found no worker. The text fits into an attempt record for any queue name.
    NoWorkers {
        queue: &'a str,
        has_labels: bool,
    },
    TooManyWorkersToScan {
        count: u64,
    },
    TooManyParts {
        count: usize,
    },
}

impl fmt::Display for AttemptError<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::DeadlinePassed => f.write_str("the run's deadline passed"),
            Self::TimedOut => f.write_str("the attempt timed out"),
            Self::ReleasedAfterStart => {
                f.write_str("the worker released the run after starting it, and delivery is at most once")
            }
            Self::NodeLost { worker } => write!(f, "{worker} was lost before it started the run"),
            Self::TooFewPartsSucceeded { succeeded, total, needed } => {
                write!(f, "{succeeded} of {total} parts succeeded, but {needed} were required")
            }
            Self::BroadcastUnsupported => f.write_str("the target does not support broadcast"),
            Self::NoWorkers { queue, has_labels } => {
                let with = if has_labels { " with the required labels" } else { "" };
                if let Some(handler) = queue.strip_prefix(HANDLER_QUEUE) {
                    write!(f, "no node{with} has a handler {handler:?}, or all such nodes are down or paused")
                } else if queue == EXEC_QUEUE {
                    write!(f, "no node{with} runs commands (exec_allow), or all such nodes are down or paused")
                } else {
                    write!(f, "no worker of queue {queue:?}{with} was seen in the last minute, or all are paused")
                }
            }
            Self::TooManyWorkersToScan { count } => {
                let max = limits::BROADCAST_WORKERS;
                write!(f, "the namespace has {count} workers, but a broadcast can scan at most {max}")
            }
            Self::TooManyParts { count } => {
                write!(f, "{count} workers match the broadcast, but a run can have at most {} parts", limits::SHARDS)
            }
        }
    }
}
