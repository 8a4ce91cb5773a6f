//! Generates reads: filtered lists with pauses between their pages, and previews.

use campanile_model::{Millis, RunState, TaskSpec, TaskStatus, Timestamp};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::spec::TimeContext;
use crate::history::{Action, LedgerFilter, Paging, TaskFilter};

/// Page sizes and occurrence counts that must be rejected.
const OUT_OF_RANGE: [u32; 2] = [0, 1001];
/// The most pages that a client reads of one list.
const MAX_PAGES: u32 = 4;
/// Prefixes that match the names of client tasks, scenario tasks and unnamed tasks.
const PREFIXES: [&str; 4] = ["c", "later-", "t", "e"];

pub fn tasks(rng: &mut SmallRng, client: u32, timing: TimeContext) -> Action {
    let mut chance = |share: f64| rng.random_bool(share);
    let [prefix, state, due_after, due_before, label, stale] = [0.3, 0.3, 0.15, 0.15, 0.3, 0.1].map(&mut chance);
    let filter = TaskFilter {
        prefix: prefix.then(|| match rng.random_range(0..6) {
            0..2 => format!("c{client}-"),
            other => PREFIXES[other - 2].to_owned(),
        }),
        state: state.then(|| one_of(rng, &[TaskStatus::Active, TaskStatus::Paused, TaskStatus::Finished])),
        due_after: due_after.then(|| instant(rng, timing)),
        due_before: due_before.then(|| instant(rng, timing)),
        label: label.then(|| ("team".to_owned(), one_of(rng, &["night", "night", "day"]).to_owned())),
        stale,
    };
    Action::ListTasks { filter, page: paging(rng) }
}

pub fn runs(rng: &mut SmallRng, name: String) -> Action {
    const STATES: [RunState; 7] = [
        RunState::Pending,
        RunState::Running,
        RunState::Retrying,
        RunState::Succeeded,
        RunState::Failed,
        RunState::Cancelled,
        RunState::TimedOut,
    ];
    let state = rng.random_bool(0.5).then(|| one_of(rng, &STATES));
    Action::ListRuns { name: or_scenario_task(rng, name), state, page: paging(rng) }
}

pub fn ledger(rng: &mut SmallRng, name: String, timing: TimeContext) -> Action {
    let after = rng.random_bool(0.3).then(|| instant(rng, timing));
    let before = rng.random_bool(0.3).then(|| instant(rng, timing));
    Action::Ledger { name: or_scenario_task(rng, name), filter: LedgerFilter { after, before }, page: paging(rng) }
}

pub fn preview(rng: &mut SmallRng, name: String, timing: TimeContext) -> Action {
    let count = count(rng);
    let after = after(rng, timing);
    Action::Preview { name: or_scenario_task(rng, name), count, after }
}

pub fn preview_spec(rng: &mut SmallRng, spec: TaskSpec, timing: TimeContext) -> Action {
    let count = count(rng);
    let after = after(rng, timing);
    Action::PreviewSpec { spec: Box::new(spec), count, after }
}

/// Sometimes replaces the name with that of a scenario task, which is never deleted and keeps firing.
fn or_scenario_task(rng: &mut SmallRng, name: String) -> String {
    match rng.random_range(0..5) {
        0 => "every-second".into(),
        1 => "five-in-a-row".into(),
        _ => name,
    }
}

fn paging(rng: &mut SmallRng) -> Paging {
    let limit = match rng.random_range(0..40) {
        0 => Some(one_of(rng, &OUT_OF_RANGE)),
        1..8 => None,
        _ => Some(rng.random_range(1..9)),
    };
    Paging { limit, pages: rng.random_range(1..=MAX_PAGES), rest: Millis(rng.random_range(0..1500)), follows: None }
}

fn count(rng: &mut SmallRng) -> u32 {
    if rng.random_bool(0.03) { one_of(rng, &OUT_OF_RANGE) } else { rng.random_range(1..20) }
}

fn after(rng: &mut SmallRng, timing: TimeContext) -> Option<Timestamp> {
    rng.random_bool(0.5).then(|| instant(rng, timing))
}

/// Picks an instant within the default scenario's span, or shortly after it.
fn instant(rng: &mut SmallRng, timing: TimeContext) -> Timestamp {
    timing.start.saturating_add(Millis(rng.random_range(0..75_000)))
}

fn one_of<T: Copy>(rng: &mut SmallRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}
