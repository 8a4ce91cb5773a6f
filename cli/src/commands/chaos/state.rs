//! What the proxy knows of a trial, and the choice of the attempts that get a fault.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{RunId, TaskSpec, Token};
use tokio::sync::{Barrier, oneshot};

use super::faults::{Fault, Kind, Moment, Seen};

/// The place of the tasks that appear during a trial, such as callbacks. Their names may differ in the next.
pub const OTHERS: &str = "@others";

/// A fault of the trial.
pub struct Armed {
    pub fault: Fault,
    pub delay: Duration,
    /// The first attempt of a run that it may hit.
    pub attempt: u32,
    /// The runs that were chosen for it.
    pub chosen: Vec<RunId>,
    /// The runs for which it took place.
    pub hit: Vec<RunId>,
}

impl Armed {
    pub fn wants(&self, run: RunId, place: &str) -> bool {
        self.fault.place == place && !self.chosen.contains(&run) && self.chosen.len() < self.fault.max_runs()
    }
}

/// The fault that an attempt gets, by its position in the trial.
#[derive(Clone, Copy)]
pub struct Chosen {
    pub index: usize,
    pub kind: Kind,
    pub moment: Moment,
    pub delay: Duration,
}

impl Chosen {
    pub fn is_at_answer(self) -> bool {
        matches!(self.moment, Moment::Lost | Moment::Answer)
    }
}

#[derive(Default)]
pub struct State {
    pub faults: Vec<Armed>,
    pub seen: Seen,
    /// The tasks that were defined before the jobs began.
    pub tasks: BTreeMap<String, TaskSpec>,
    pub has_begun: bool,
    /// The first thing that the guard refused.
    pub refusal: Option<String>,
    /// The place of each run that had an attempt.
    pub runs: BTreeMap<RunId, String>,
    /// How many attempts each run has begun at a place. Those of a function count only at its steps.
    pub attempts: BTreeMap<(RunId, String), u32>,
    /// The runs whose back-off a fault has caused.
    pub to_hurry: BTreeSet<RunId>,
    pub workers: Workers,
    pub webhooks: Webhooks,
}

impl State {
    pub fn place_of(&self, task: &str, step: Option<String>) -> String {
        step.unwrap_or_else(|| if self.tasks.contains_key(task) { task } else { OTHERS }.to_owned())
    }

    pub fn count_attempt(&mut self, run: RunId, place: &str) {
        *self.attempts.entry((run, place.to_owned())).or_default() += 1;
    }

    fn attempt(&self, run: RunId, place: &str) -> u32 {
        self.attempts.get(&(run, place.to_owned())).copied().unwrap_or_default()
    }

    pub fn choose(&mut self, run: RunId, place: &str, fits: impl Fn(Kind) -> bool) -> Option<Chosen> {
        let attempt = self.attempt(run, place);
        let is_due = |armed: &Armed| matches!(armed.fault.kind, Kind::Lost | Kind::Fail) || attempt >= armed.attempt;
        let index =
            self.faults.iter().position(|armed| armed.wants(run, place) && is_due(armed) && fits(armed.fault.kind))?;
        let armed = &mut self.faults[index];
        armed.chosen.push(run);
        Some(Chosen { index, kind: armed.fault.kind, moment: armed.fault.moment, delay: armed.delay })
    }

    /// Notes an attempt, and returns its fault. A lost result is chosen later, when there is a success.
    pub fn begin(&mut self, run: RunId, task: &str, place: &str, fits: impl Fn(Kind) -> bool) -> Option<Chosen> {
        self.seen.attempted.extend([place, task].map(str::to_owned));
        self.runs.insert(run, place.to_owned());
        self.choose(run, place, |kind| kind != Kind::Lost && fits(kind))
    }

    /// Notes a success, and returns the fault that loses it, if any.
    pub fn succeed(&mut self, run: RunId, place: &str, took: Duration) -> Option<Chosen> {
        self.seen.durations.entry(place.to_owned()).or_insert(took);
        let attempt = self.attempt(run, place);
        let earliest = self.seen.succeeds_at.entry(place.to_owned()).or_insert(attempt);
        if *earliest != attempt && self.faults.is_empty() {
            self.seen
                .gaps
                .insert(format!("kills and stale attempts in the runs of {place} that need more attempts than others"));
        }
        *earliest = attempt.min(*earliest);
        self.lose(run, place)
    }

    /// Returns the fault that loses a result, if any.
    pub fn lose(&mut self, run: RunId, place: &str) -> Option<Chosen> {
        self.choose(run, place, |kind| kind == Kind::Lost).inspect(|chosen| self.hit(chosen.index, run))
    }

    /// Notes that a kill has come too late to interrupt the work.
    pub fn miss(&mut self, place: &str, took: Duration) {
        self.seen.missed.insert(place.to_owned(), took);
    }

    /// Returns whether a failure on purpose has taken place.
    pub fn has_failed(&self) -> bool {
        self.faults.iter().any(|armed| armed.fault.kind == Kind::Fail && !armed.hit.is_empty())
    }

    pub fn hit(&mut self, index: usize, run: RunId) {
        self.faults[index].hit.push(run);
        self.to_hurry.insert(run);
    }
}

pub type Lease = (RunId, Token);

#[derive(Default)]
pub struct Workers {
    /// The programs that have claimed and still run, by their addresses.
    pub connected: BTreeSet<String>,
    pub spare: Option<String>,
    pub attempts: BTreeMap<Lease, Attempt>,
    /// The results that are lost, also if they are sent again.
    pub lost: BTreeMap<Lease, Chosen>,
    /// The stale attempt whose successor no worker has yet, and its queue.
    pub wanted: Option<(Lease, String)>,
}

pub struct Attempt {
    pub program: String,
    pub worker: String,
    pub place: String,
    pub chosen: Option<Chosen>,
    /// When it was claimed, and then when its first heartbeat was answered.
    pub since: Instant,
    pub has_started: bool,
    /// Shared by a stale attempt and its successor.
    pub start: Option<Arc<Barrier>>,
    pub queue: String,
    pub is_function: bool,
    /// The places of the bodies that a function is running: since when, and whether they have a fault.
    pub bodies: BTreeMap<String, (Instant, bool)>,
}

impl Attempt {
    pub fn has(&self, kind: Kind) -> bool {
        self.chosen.is_some_and(|chosen| chosen.kind == kind)
    }
}

impl Workers {
    /// Returns whether no attempt goes on that the cluster has given up.
    pub fn is_idle(&self) -> bool {
        !self.attempts.values().any(|attempt| attempt.has(Kind::Stale))
    }

    pub fn is_turn_of(&self, program: &str) -> bool {
        self.wanted.is_some() == (self.spare.as_deref() == Some(program))
    }
}

#[derive(Default)]
pub struct Webhooks {
    /// The address of each receiver, by that of its port.
    pub receivers: BTreeMap<String, String>,
    /// The receivers that were listening before the command started, so that no kill reaches them.
    pub foreign: BTreeSet<String>,
    /// The stale requests that wait for their successors.
    pub stale: BTreeMap<RunId, oneshot::Sender<()>>,
    /// The runs whose latest attempt got the receiver's own answer.
    pub answered: BTreeSet<RunId>,
    /// The runs whose last result was lost. Their next attempt is refused, which ends them in doubt.
    pub ended: BTreeSet<RunId>,
    /// Has a clone for each request that a receiver has yet to answer.
    pub in_flight: Arc<()>,
}

impl Webhooks {
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.in_flight) == 1
    }
}
