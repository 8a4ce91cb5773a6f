//! The sequential model of one task name: how each request changes it, and which responses are possible.
//!
//! A task's status also changes without a request, at unobserved moments: it finishes, pauses itself, or is removed. So
//! a state holds the set of possible statuses, and each response narrows that set.

use campanile_model::api::{Change, TaskWritten};
use campanile_model::{OnFinish, TaskId, TaskSpec, TaskStatus};

use crate::history::{Action, Outcome};
use crate::oracle::may_run_out;
use crate::workload::generate::HIDDEN_HEADER;

/// Error codes that reveal the task's state.
pub const STATE_ERRORS: [&str; 4] = ["task_not_found", "task_exists", "version_mismatch", "task_finished"];

pub struct Model {
    /// Whether a receiver has answered 410 Gone, which pauses a task.
    pub saw_410: bool,
    /// Whether the history is long enough for finished tasks to be removed.
    pub expires: bool,
    /// Whether a deletion can take several entries. A request that repeats it meanwhile succeeds too.
    pub deletes_in_steps: bool,
}

/// What is known about a task name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    /// The possible statuses, as a bit set.
    statuses: u8,
    /// The id of the task with this name; `None` until a response reveals it.
    id: Option<u64>,
    /// Ids increase along the log, so the next task's id is above this.
    id_floor: u64,
    version: u32,
    /// The task's definition, as an index into the list of all definitions that are put.
    spec: usize,
    triggers: u32,
}

const ABSENT: u8 = 1;
const ACTIVE: u8 = 2;
const PAUSED: u8 = 4;
const FINISHED: u8 = 8;
const PRESENT: u8 = ACTIVE | PAUSED | FINISHED;

fn bit(status: TaskStatus) -> u8 {
    match status {
        TaskStatus::Active => ACTIVE,
        TaskStatus::Paused => PAUSED,
        TaskStatus::Finished => FINISHED,
        TaskStatus::Deleted => ABSENT,
    }
}

impl State {
    pub fn absent() -> Self {
        Self { statuses: ABSENT, id: None, id_floor: 0, version: 0, spec: 0, triggers: 0 }
    }

    /// Narrows the state to `statuses`. Returns `None` if none of them is possible.
    fn narrow(&self, statuses: u8) -> Option<Self> {
        let possible = self.statuses & statuses;
        let narrowed = Self { statuses: possible, ..self.clone() };
        match possible {
            0 => None,
            ABSENT => Some(narrowed.removed()),
            _ => Some(narrowed),
        }
    }

    /// Returns the state after the task is removed and its name is free.
    fn removed(&self) -> Self {
        Self { id_floor: self.id.unwrap_or(self.id_floor), ..Self::absent() }
    }

    /// Sets the task's id. Returns `None` if the task cannot have it.
    fn with_id(mut self, id: u64) -> Option<Self> {
        match self.id {
            Some(known) => (known == id).then_some(self),
            None if id > self.id_floor => {
                self.id = Some(id);
                Some(self)
            }
            None => None,
        }
    }
}

impl Model {
    /// Returns the possible states after a request with this outcome, or none if the outcome is impossible here.
    /// Without an outcome, returns the states in which the request took effect.
    pub fn step(&self, state: &State, action: &Action, outcome: Option<&Outcome>, specs: &[&TaskSpec]) -> Vec<State> {
        let state = self.add_spontaneous(state, specs);
        match outcome {
            None if matches!(action, Action::Put { .. }) => put_unanswered(&state, action, specs),
            None => verb_unanswered(&state, action).into_iter().collect(),
            Some(Outcome::Written { task })
                if self.deletes_in_steps
                    && matches!(action, Action::Delete { cancel_runs: true, .. })
                    && state.statuses == ABSENT =>
            {
                (state.id_floor <= task.id.0).then_some(state).into_iter().collect()
            }
            Some(outcome) => answered(&state, action, outcome, specs).into_iter().collect(),
        }
    }

    /// Adds the statuses that the task may have reached without a request.
    fn add_spontaneous(&self, state: &State, specs: &[&TaskSpec]) -> State {
        let mut state = state.clone();
        let Some(spec) = specs.get(state.spec).filter(|_| state.statuses & PRESENT != 0) else { return state };
        if state.statuses & ACTIVE != 0 && (self.saw_410 || spec.pause_on_failure.is_some()) {
            state.statuses |= PAUSED;
        }
        if state.statuses & (ACTIVE | PAUSED) != 0 && may_run_out(spec) {
            state.statuses |= FINISHED;
        }
        let is_removable = spec.is_one_shot() || spec.on_finish == OnFinish::Delete;
        if state.statuses & FINISHED != 0 && self.expires && is_removable {
            state.statuses |= ABSENT;
        }
        state
    }
}

fn answered(state: &State, action: &Action, outcome: &Outcome, specs: &[&TaskSpec]) -> Option<State> {
    match outcome {
        Outcome::Refused { code, .. } => refused(state, action, code),
        Outcome::Written { task } => match action {
            Action::Put { .. } => put_answered(state, action, task, specs),
            _ => verb_answered(state, action, task),
        },
        Outcome::Triggered { triggered } => {
            let mut after = state.narrow(PRESENT)?.with_id(triggered.occurrence_id.task.0)?;
            after.triggers += 1;
            let manual = campanile_model::Origin::Manual(after.triggers);
            (triggered.occurrence_id.origin == manual).then_some(after)
        }
        Outcome::Read { task } => {
            let after = state.narrow(bit(task.state))?.with_id(task.id.0)?;
            let spec = specs.get(after.spec)?;
            (after.version == task.version && same_spec(spec, &task.spec)).then_some(after)
        }
        Outcome::Ledger { ledger } => state.narrow(PRESENT)?.with_id(ledger.task_id.0),
        Outcome::Runs { items, .. } => match items.first() {
            Some(run) => state.narrow(PRESENT)?.with_id(run.task_id.0),
            None => state.narrow(PRESENT),
        },
        Outcome::Preview { .. } => state.narrow(PRESENT),
        Outcome::Run { .. } | Outcome::Tasks { .. } | Outcome::Batch { .. } | Outcome::Unknown { .. } => None,
    }
}

/// Returns whether a write may only create. One with an idempotency key, or without a name, is a `POST` and so does.
fn creates_only(action: &Action) -> bool {
    matches!(action, Action::Put { name, create_only, idempotency_key, .. }
        if *create_only || idempotency_key.is_some() || name.is_empty())
}

/// Returns whether a request creates the task if it does not exist.
fn may_create(action: &Action) -> bool {
    matches!(action, Action::Put { name, if_version: None, .. } if name.parse::<TaskId>().is_err())
}

fn expected_version(action: &Action) -> Option<u32> {
    match action {
        Action::Put { if_version, .. }
        | Action::Pause { if_version, .. }
        | Action::Resume { if_version, .. }
        | Action::Delete { if_version, .. } => *if_version,
        _ => None,
    }
}

fn refused(state: &State, action: &Action, code: &str) -> Option<State> {
    match code {
        // A request that may create never gets this error. A name that parses as an id cannot be created.
        "task_not_found" => state.narrow(ABSENT).filter(|_| !may_create(action)),
        "task_exists" => state.narrow(PRESENT).filter(|_| creates_only(action)),
        "version_mismatch" => {
            let expected = expected_version(action)?;
            state.narrow(PRESENT).filter(|state| state.version != expected)
        }
        "task_finished" => {
            let is_pause_or_resume = matches!(action, Action::Pause { .. } | Action::Resume { .. });
            state.narrow(FINISHED).filter(|_| is_pause_or_resume)
        }
        _ => None,
    }
}

fn put_answered(state: &State, action: &Action, task: &TaskWritten, specs: &[&TaskSpec]) -> Option<State> {
    let Action::Put { spec, initial_state: begins, .. } = action else { return None };
    let index = specs.iter().position(|known| **known == **spec)?;
    let expected = expected_version(action);
    match task.change {
        Change::Created if expected.is_none() && task.version == 1 && task.state == initial_status(*begins, spec) => {
            let free = state.narrow(ABSENT)?;
            State { statuses: bit(task.state), version: 1, spec: index, ..free }.with_id(task.id.0)
        }
        Change::Updated | Change::Unchanged if creates_only(action) => None,
        Change::Updated => {
            let before = state.narrow(PRESENT)?.with_id(task.id.0)?;
            let may_become = if before.statuses & (ACTIVE | FINISHED) != 0 { ACTIVE | FINISHED } else { 0 };
            let fits = expected.is_none_or(|expected| expected == before.version)
                && task.version == before.version + 1
                && bit(task.state) & (may_become | before.statuses & PAUSED) != 0
                && *specs.get(before.spec)? != &**spec;
            fits.then(|| State { statuses: bit(task.state), version: task.version, spec: index, ..before })
        }
        Change::Unchanged => {
            let before = state.narrow(bit(task.state))?.with_id(task.id.0)?;
            let fits = expected.is_none_or(|expected| expected == before.version)
                && task.version == before.version
                && same_spec(specs.get(before.spec)?, spec);
            fits.then_some(before)
        }
        _ => None,
    }
}

fn verb_answered(state: &State, action: &Action, task: &TaskWritten) -> Option<State> {
    let (from, to) = match (action, task.change) {
        (Action::Pause { .. }, Change::Paused) => (ACTIVE, PAUSED),
        (Action::Pause { .. }, Change::Unchanged) => (PAUSED, PAUSED),
        // A task that is resumed after its last occurrence is finished.
        (Action::Resume { .. }, Change::Resumed) => (PAUSED, ACTIVE | FINISHED),
        (Action::Resume { .. }, Change::Unchanged) => (ACTIVE, ACTIVE),
        (Action::Delete { .. }, Change::Deleted) => (PRESENT, ABSENT),
        _ => return None,
    };
    let before = state.narrow(from)?.with_id(task.id.0)?;
    let possible = to & bit(task.state);
    match possible {
        _ if before.version != task.version => None,
        _ if expected_version(action).is_some_and(|expected| expected != before.version) => None,
        0 => None,
        ABSENT => Some(before.removed()),
        _ => Some(State { statuses: possible, ..before }),
    }
}

/// Returns the status in which a task starts. A task without schedules never starts as finished.
fn initial_status(begins: Option<TaskStatus>, spec: &TaskSpec) -> TaskStatus {
    let begins = begins.filter(|begins| *begins != TaskStatus::Finished || !spec.schedules.is_empty());
    begins.unwrap_or(TaskStatus::Active)
}

/// Returns the possible states if an unanswered put took effect.
fn put_unanswered(state: &State, action: &Action, specs: &[&TaskSpec]) -> Vec<State> {
    let Action::Put { spec, initial_state: begins, .. } = action else { return Vec::new() };
    let Some(index) = specs.iter().position(|known| **known == **spec) else { return Vec::new() };
    let expected = expected_version(action);
    let mut after = Vec::new();
    if let Some(free) = state.narrow(ABSENT).filter(|_| expected.is_none()) {
        after.push(State { statuses: bit(initial_status(*begins, spec)), version: 1, spec: index, ..free });
    }
    if let Some(before) = state.narrow(PRESENT).filter(|_| !creates_only(action))
        && expected.is_none_or(|expected| expected == before.version)
        && specs.get(before.spec).is_some_and(|known| *known != &**spec)
    {
        let running = if before.statuses & (ACTIVE | FINISHED) != 0 { ACTIVE | FINISHED } else { 0 };
        let possible = running | before.statuses & PAUSED;
        after.push(State { statuses: possible, version: before.version + 1, spec: index, ..before });
    }
    after
}

/// Returns the state if an unanswered request other than a put took effect.
fn verb_unanswered(state: &State, action: &Action) -> Option<State> {
    if expected_version(action).is_some_and(|expected| expected != state.version) {
        return None;
    }
    match action {
        Action::Pause { .. } => Some(State { statuses: PAUSED, ..state.narrow(ACTIVE)? }),
        Action::Resume { .. } => Some(State { statuses: ACTIVE | FINISHED, ..state.narrow(PAUSED)? }),
        Action::Delete { .. } => Some(state.narrow(PRESENT)?.removed()),
        Action::Trigger { .. } => {
            let before = state.narrow(PRESENT)?;
            Some(State { triggers: before.triggers + 1, ..before })
        }
        _ => None,
    }
}

/// Returns whether two definitions are equal apart from secrets, which reads redact.
fn same_spec(a: &TaskSpec, b: &TaskSpec) -> bool {
    without_secret(a) == without_secret(b)
}

fn without_secret(spec: &TaskSpec) -> TaskSpec {
    let mut spec = spec.clone();
    if let campanile_model::Target::Http(target) = &mut spec.target {
        target.signing_secret = None;
        target.headers.remove(HIDDEN_HEADER);
    }
    spec
}
