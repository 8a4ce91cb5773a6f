//! The model of one task during log replay: its live runs in log order, and the changes of the current step.

use std::fmt::{self, Display};

use campanile_model::{Overlap, Reason, RunId, RunState, TaskStatus};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Live {
    pub run: RunId,
    pub state: RunState,
    pub is_scheduled: bool,
}

/// What the overlap policy does with an occurrence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Runs,
    Waits,
    Dropped(Reason),
}

impl Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Runs => f.write_str("runs at once"),
            Self::Waits => f.write_str("waits"),
            Self::Dropped(reason) => write!(f, "is dropped as {reason:?}"),
        }
    }
}

#[derive(Debug, Default)]
pub struct Model {
    /// 0 until the task's first row.
    pub version: u32,
    pub status: Option<TaskStatus>,
    /// The policy of the current version, if known.
    pub policy: Option<Overlap>,
    pub live: Vec<Live>,
    /// The runs that were live when the step began, except those that have since ended other than by cancellation.
    pub before: Vec<Live>,
    /// The runs cancelled in this step that have not been checked yet.
    pub cancelled: Vec<RunId>,
}

impl Model {
    pub fn start(&mut self, live: Live) {
        self.live.push(live);
        self.before.clone_from(&self.live);
    }

    pub fn set(&mut self, run: RunId, state: RunState) {
        for live in self.live.iter_mut().chain(&mut self.before).filter(|live| live.run == run) {
            live.state = state;
        }
    }

    pub fn cancel(&mut self, run: RunId) {
        self.live.retain(|live| live.run != run);
        self.cancelled.push(run);
    }

    pub fn end(&mut self, run: RunId) {
        self.live.retain(|live| live.run != run);
        self.before.retain(|live| live.run != run);
    }

    /// Returns the runs that were waiting when the step began.
    pub fn waiting(&self) -> impl Iterator<Item = &Live> {
        self.before.iter().filter(|live| live.state == RunState::Pending)
    }

    pub fn next_step(&mut self) {
        self.before.clone_from(&self.live);
    }
}

/// Returns the documented result for an occurrence that is due while `live` runs exist. A manual trigger overrides
/// `skip`. A trigger that meets a full buffer is refused, and leaves no row.
pub fn decide(policy: Overlap, scheduled: bool, live: &[Live], buffer_limit: usize) -> Decision {
    let waiting = live.iter().filter(|live| live.state == RunState::Pending).count();
    match policy {
        _ if live.is_empty() => Decision::Runs,
        Overlap::Allow | Overlap::CancelOther => Decision::Runs,
        Overlap::Skip if scheduled => Decision::Dropped(Reason::Overlap),
        Overlap::Skip => Decision::Runs,
        Overlap::BufferOne => Decision::Waits,
        Overlap::BufferAll if waiting >= buffer_limit => Decision::Dropped(Reason::BufferFull),
        Overlap::BufferAll => Decision::Waits,
    }
}

/// Returns the live runs that a new run cancels under `policy`.
pub fn runs_to_cancel(policy: Overlap, live: &[Live]) -> Vec<RunId> {
    let is_cancelled = |live: &&Live| match policy {
        Overlap::CancelOther => true,
        Overlap::BufferOne => live.state == RunState::Pending,
        Overlap::Allow | Overlap::Skip | Overlap::BufferAll => false,
    };
    live.iter().filter(is_cancelled).map(|live| live.run).collect()
}
