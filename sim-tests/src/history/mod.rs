//! The history of a test, stored as JSON lines: a header, the events in true-time order, and an end marker.
//!
//! A history is self-contained, so a newer checker can check an old one. It has three kinds of events:
//!
//! - what clients, receivers and operators saw (`invoke`, `return`, `deliver`, `answer`, `ask`, `told`), from every
//!   source;
//! - what the log did (`entry`, `task`, `run`, `lapse`, `node_row`, `apply`, `raft`, `members`), from the simulator
//!   only;
//! - the final state (`final_*`), read through the API of a converged cluster, from every source.
//!
//! A checker that needs events which a source lacks reports that instead of passing.

mod access;
mod calendar;
mod definition;
pub mod event;
mod faults;
mod file;
mod inbox;
mod job;
mod machine;
mod operator;
mod order;
mod restore;
mod rows;
mod work;
mod workflow;

pub use crate::plan::action::*;
pub use crate::plan::paging::{LedgerFilter, Paging, TaskFilter};
pub use access::{AuthEvent, AuthOutcome};
pub use calendar::{CalendarEvent, StartedBackfill};
pub use definition::{CreatedTask, DefinitionEvent, EndedRun, Owner, RunCause, StartedRun};
pub use event::*;
pub use faults::FaultPeriod;
pub use file::{FileError, read, write};
pub use inbox::{InboxEvent, Sample, SourceTiming};
pub use job::{Job, JobEvent};
pub use machine::MachineEvent;
pub use operator::{ChangeOutcome, ClusterChange, Members};
pub use order::OrderEvent;
pub use restore::RestoreEvent;
pub use rows::*;
pub use work::{
    Claimed, CompletionOutcome, FanOutResult, HeartbeatOutcome, LateCompletion, ProcessAttempt, RunStage, WorkEvent,
};
pub use workflow::{RunRequest, WorkflowEvent};

/// Messages within this many microseconds of a violation are kept.
const MESSAGE_WINDOW_US: u64 = 1_000_000;
/// The most messages that are kept.
const MAX_MESSAGES: usize = 20_000;

/// A header and its events.
#[derive(Clone, Debug, PartialEq)]
pub struct History {
    pub header: Header,
    pub events: Vec<Timed>,
}

impl History {
    /// The end of the observed time, in microseconds.
    pub fn end(&self) -> u64 {
        self.events.last().map_or(0, |last| last.t)
    }

    /// Adds the messages near each violation, for diagrams. Keeping all of them would dominate the history.
    pub fn add_messages(&mut self, messages: Vec<Message>, violation_times: &[u64]) {
        let is_near = |t: u64| violation_times.iter().any(|violated| violated.abs_diff(t) <= MESSAGE_WINDOW_US);
        let near = messages.into_iter().filter(|message| is_near(message.t)).take(MAX_MESSAGES);
        self.events.extend(near.map(Timed::from));
        // The sort is stable, so simultaneous events keep their order.
        self.events.sort_by_key(|event| event.t);
    }

    /// The true wall clock at an event, in milliseconds since 1970.
    pub fn wall_ms(&self, t: u64) -> i64 {
        let steps = self.header.clock_steps.iter().take_while(|step| step.t <= t);
        self.header.epoch_ms + (t / 1000) as i64 + steps.map(|step| step.by_ms).sum::<i64>()
    }

    /// Returns when the true wall clock reached a time, in microseconds since the start. Earlier times give 0.
    pub fn time_of(&self, wall_ms: i64) -> u64 {
        let micros = |ms: i64| u64::try_from(ms).unwrap_or(0).saturating_mul(1000);
        let mut t = micros(wall_ms.saturating_sub(self.header.epoch_ms));
        for step in &self.header.clock_steps {
            t = t.saturating_sub(micros(step.by_ms)).max(step.t.min(t));
        }
        t
    }
}
