//! Machines: what a worker's row holds of its agent's reports, and why a worker is absent from a broadcast.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{WorkerOrder, WorkerState};
use crate::api::MachineReport;
use crate::base::limits;
use crate::{Level, Millis, Rule, RunId, Timestamp};

/// The part of a worker's row that only a machine has. It needs level 18.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct MachineState {
    pub report: MachineReport,
    /// The last few processes that reported before this one, newest first.
    pub earlier: Vec<String>,
    /// When one of those last reported again, which shows that it still runs.
    pub shared_at: Option<Timestamp>,
    pub signed_off_at: Option<Timestamp>,
    /// The runs that it has claimed last, newest first.
    pub last_runs: Vec<RunId>,
}

impl MachineState {
    /// Returns whether several processes use the name at once.
    pub fn is_shared(&self, now: Timestamp) -> bool {
        self.shared_at.is_some_and(|at| now.since(at) < limits::WORKER_LOST_AFTER)
    }
}

/// Why a worker takes no runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Absence {
    Lost,
    SignedOff,
    Paused,
    Draining,
}

/// The matching workers that a broadcast did not reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LeftOut {
    pub count: u32,
    /// The first 100 of them, with machines before other workers.
    pub workers: Vec<AbsentWorker>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct AbsentWorker {
    pub worker: String,
    pub reason: Absence,
}

impl LeftOut {
    #[doc(hidden)]
    pub fn add(&mut self, worker: String, reason: Absence) {
        self.count += 1;
        if self.workers.len() < limits::LEFT_OUT_NAMES {
            self.workers.push(AbsentWorker { worker, reason });
        }
    }
}

/// One time that a worker started a run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct AttemptStart {
    pub attempt: u32,
    pub worker: String,
    pub at: Timestamp,
    /// The worker gave the run back, so the attempt was not counted, and its number is used again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub released: bool,
}

impl AttemptStart {
    #[doc(hidden)]
    pub fn new(attempt: u32, worker: String, at: Timestamp) -> Self {
        Self { attempt, worker, at, released: false }
    }
}

impl WorkerState {
    pub fn signed_off_at(&self) -> Option<Timestamp> {
        self.machine.as_ref()?.signed_off_at
    }

    /// Returns whether the worker has signed off, or has been silent for so long that it is lost.
    pub fn is_gone(&self, now: Timestamp) -> bool {
        self.signed_off_at().is_some() || now.since(self.heard_at) >= self.lost_after()
    }

    /// Returns whether this is a machine that has gone without signing off.
    pub fn is_lost_machine(&self, now: Timestamp) -> bool {
        self.machine.is_some() && self.signed_off_at().is_none() && self.is_gone(now)
    }

    /// Returns the reason for a worker that is known to take no runs.
    pub fn absence(&self, now: Timestamp) -> Absence {
        match self.order {
            _ if self.signed_off_at().is_some() => Absence::SignedOff,
            WorkerOrder::Pause if !self.is_gone(now) => Absence::Paused,
            WorkerOrder::Drain if !self.is_gone(now) => Absence::Draining,
            _ => Absence::Lost,
        }
    }

    /// Returns whether a live agent elsewhere has the name that the report's agent has derived.
    pub fn is_taken_for(&self, report: &MachineReport, now: Timestamp) -> bool {
        let is_elsewhere = |machine: &MachineState| {
            machine.report.place != report.place && !machine.earlier.contains(&report.instance)
        };
        report.place.is_some() && !self.is_gone(now) && self.machine.as_deref().is_some_and(is_elsewhere)
    }

    /// Returns whether the worker has been silent for long enough to be forgotten. `usual` applies to workers whose names
    /// come and go. A paused worker is kept, or it would take runs when it returns.
    pub fn has_expired(&self, usual: Millis, now: Timestamp, level: Level) -> bool {
        if self.order == WorkerOrder::Pause && level.has(Rule::Machines) {
            return false;
        }
        let lasts = self.machine.as_ref().is_some_and(|it| it.report.place.is_none() || it.signed_off_at.is_none());
        self.heard_at.saturating_add(if lasts { limits::MACHINE_FORGOTTEN_AFTER } else { usual }) <= now
    }
}
