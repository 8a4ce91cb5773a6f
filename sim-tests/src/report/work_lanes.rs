//! The lanes of the timeline for a scenario's definitions: one for the runs of each task, step and undo.

use std::collections::BTreeMap;

use campanile_model::{RunId, RunState, StepState};
use serde::Serialize;

use super::offences::Offences;
use crate::checks::Account;
use crate::history::{Owner, RunCause};
use crate::scenario::jobs::step_label;

#[derive(Serialize)]
pub struct WorkLane {
    name: String,
    bars: Vec<Bar>,
    repeats: Vec<Repeat>,
}

/// An arrival of a run that had arrived before, and was not refused then.
#[derive(Serialize)]
struct Repeat {
    t: u64,
    run: RunId,
}

#[derive(Serialize)]
struct Bar {
    from: u64,
    to: u64,
    /// `good`, `bad`, `quiet` or `unknown`.
    kind: &'static str,
    what: String,
}

/// Returns the lanes in the order in which their work began.
pub fn work_lanes(account: &Account, offences: &Offences) -> Vec<WorkLane> {
    let mut lanes: BTreeMap<String, Vec<Bar>> = BTreeMap::new();
    let mut repeats: BTreeMap<String, Vec<Repeat>> = BTreeMap::new();
    for (id, run) in &account.runs {
        let Some(task) = account.task_of(*id).filter(|task| task.created.owner != Owner::Clients) else { continue };
        let name = match (&run.started.cause, run.started.cause.step()) {
            (_, Some(step)) if step.undo => format!("undo {}", step_label(&step.task, &step.step)),
            (_, Some(step)) => step_label(&step.task, &step.step),
            (RunCause::CallbackOf(_), _) => format!("callback {}", task.created.name),
            _ => task.created.name.clone(),
        };
        let (to, state, error) = run.end.unwrap_or((account.history.end(), RunState::Running, ""));
        let mut times = account.arrivals_of(*id).iter().map(|arrival| arrival.t).chain([run.t, to]);
        let offends = times.any(|t| offences.name(t, id));
        let kind = match state {
            _ if offends => "bad",
            RunState::Succeeded => "good",
            RunState::Cancelled => "quiet",
            RunState::Running => "unknown",
            _ => "bad",
        };
        let what = format!("run {id}: {}\n{error}", state.as_str());
        let again = account.repeats_of(*id).map(|arrival| Repeat { t: arrival.t, run: *id });
        repeats.entry(name.clone()).or_default().extend(again);
        lanes.entry(name).or_default().push(Bar { from: run.t, to, kind, what });
    }
    // Waits, and steps whose expressions failed, have no run.
    for run in account.inspected() {
        for step in &run.steps {
            let label = step_label(&run.task, &step.step);
            let undo = step.undo.as_deref().map(|undo| (format!("undo {label}"), undo));
            for (name, view) in [(label, step)].into_iter().chain(undo) {
                let Some(end) = view.finished_at.filter(|_| view.run.is_none() && !view.kept) else { continue };
                let [from, to] =
                    [view.started_at.unwrap_or(end), end].map(|at| account.history.time_of(at.as_millis()));
                let kind = match view.state {
                    StepState::Succeeded => "good",
                    StepState::Failed => "bad",
                    _ => "quiet",
                };
                let state = format!("{:?}", view.state).to_lowercase();
                let what = format!("in run {}: {state}\n{}", run.run, view.why.as_deref().unwrap_or_default());
                lanes.entry(name).or_default().push(Bar { from, to, kind, what });
            }
        }
    }
    let lane = |(name, bars)| WorkLane { repeats: repeats.remove(&name).unwrap_or_default(), name, bars };
    let mut lanes: Vec<WorkLane> = lanes.into_iter().map(lane).collect();
    lanes.sort_by_cached_key(|lane| lane.bars.iter().map(|bar| bar.from).min());
    lanes
}
