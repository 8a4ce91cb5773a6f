//! Checks fan-out runs, by comparing each run's final state with its parts (child runs) and with the workers' claims.
//!
//! - The run ends with the result that its parts imply.
//! - Each part exists once and counts once, however often it is executed.
//! - A part assigned to one worker, or to nodes with a given label, runs nowhere else.
//! - A broadcast to all workers has a part for every worker that claimed recently.

use campanile_model::{RunState, Token, parse_node_worker};
use campanile_seam::sim::Bound;

use super::index::{Facts, index_of};
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::{Event, FanOutResult, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::zone;

/// How long nodes may take to register for their parts in a calm period, in microseconds.
const REGISTRATION_DELAY: u64 = 5_000_000;
/// A worker that claimed within this many microseconds still counts as present, since it may be silent for a minute.
const RECENT_CLAIM_WINDOW: u64 = 40_000_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("parts_joined");
    let worker_runs = WorkerRuns::new(facts);
    // Parts are one-time tasks, so a short retention may have removed them.
    let parts_are_retained = !facts.history.header.bounds.contains_key(Bound::FinishedKept.name());
    let workers_are_retained = !facts.history.header.bounds.contains_key(Bound::WorkerForgotten.name());
    let closed = worker_runs.closed.unwrap_or_default();
    for FanOutResult { run, state, parts, child_states: ends, assigned: meant, by_nodes, by_zone: by_wing } in
        &worker_runs.fan_outs
    {
        for (part, worker) in meant {
            let claims = worker_runs.runs.get(part).into_iter().flat_map(|by_token| by_token.values());
            let mut claimant = claims.flat_map(|lease| &lease.claims).map(|claim| &claim.value.worker);
            let other = claimant.find(|claimant| *claimant != worker);
            report.check(other.is_none(), closed, || {
                format!("run {part} was assigned to {worker}, but {other:?} claimed it")
            });
            let is_in_wing = |label: &String| parse_node_worker(worker).is_some_and(|node| zone(node) == label);
            report.check(by_wing.as_ref().is_none_or(is_in_wing), closed, || {
                format!(
                    "run {run} was restricted to nodes with the wing label {by_wing:?}, but {worker} has a part \
                     of it"
                )
            });
        }
        report.check(state.is_finished(), closed, || format!("run {run} is still {} at the end", state.as_str()));
        let mut indices: Vec<u32> = ends.iter().map(|(index, _)| *index).collect();
        indices.sort_unstable();
        let are_distinct =
            indices.windows(2).all(|pair| pair[0] < pair[1]) && indices.iter().all(|index| *index < parts.total);
        report.check(are_distinct, closed, || {
            format!("run {run} has duplicate or out-of-range parts: {indices:?} of {}", parts.total)
        });
        if *state == RunState::Cancelled {
            continue;
        }
        let fired = facts.entry(index_of(Token(run.0))).map(|entry| entry.t);
        let must_reach_nodes = *by_nodes && fired.is_some_and(|t| facts.is_calm(t, t + REGISTRATION_DELAY));
        report.check(!must_reach_nodes || parts.total > 0, closed, || {
            format!("run {run} was for all nodes, but reached none")
        });
        let is_worker_broadcast =
            !meant.is_empty() && !by_nodes && by_wing.is_none() && ends.len() == parts.total as usize;
        if let Some(fired) = fired.filter(|_| is_worker_broadcast && workers_are_retained) {
            let claims = worker_runs.all().flat_map(|(_, _, lease)| &lease.claims);
            let is_present = |claimed_at: u64| {
                claimed_at + RECENT_CLAIM_WINDOW > fired && facts.is_calm(claimed_at, fired + REGISTRATION_DELAY)
            };
            for claim in claims.filter(|claim| claim.t < fired && is_present(claim.value.sent_at)) {
                let worker = &claim.value.worker;
                let is_paused = worker_runs.pauses.iter().any(|(paused, pause)| {
                    paused == worker
                        && pause.from <= fired + REGISTRATION_DELAY
                        && fired <= pause.to + facts.lateness_bound()
                });
                let has_part = meant.iter().any(|(_, assignee)| assignee == worker);
                report.check(has_part || is_paused, closed, || {
                    format!("run {run} was for every worker, but {worker} has no part of it")
                });
            }
        }
        // A run has no parts if no worker or node was available.
        let has_succeeded = parts.total > 0 && parts.succeeded >= parts.needed;
        let adds_up = parts.succeeded + parts.failed == parts.total;
        report.check(adds_up && has_succeeded == (*state == RunState::Succeeded), closed, || {
            format!("run {run} is {} with {parts:?}", state.as_str())
        });
        let succeeded = ends.iter().filter(|(_, state)| *state == RunState::Succeeded).count();
        let counts_match = (ends.len(), succeeded) == (parts.total as usize, parts.succeeded as usize);
        report.check(counts_match || !parts_are_retained, closed, || {
            format!("run {run} counts {parts:?}, but its parts are {ends:?}")
        });
    }
    for timed in &facts.history.events {
        let Event::Work(WorkEvent::RetriedChild { run, parts }) = &timed.event else { continue };
        report.check(parts.succeeded <= 1, timed.t, || {
            format!("a part of run {run} that was repeated manually counts more than once: {parts:?}")
        });
    }
    report.finish_if_any("fan-out runs")
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState::{self, Cancelled, Failed, Running, Succeeded};
    use campanile_model::api::PartsView;

    use super::super::testing::*;
    use crate::history::{FanOutResult, WorkEvent};
    use crate::plan::Fault;

    const NAME: &str = "parts_joined";

    /// Builds a run with three parts, of which two must succeed.
    fn joined(state: RunState, succeeded: u32, failed: u32, ends: &[(u32, RunState)]) -> Script {
        let parts = PartsView { total: 3, needed: 2, succeeded, failed };
        let (run, ends, meant) = (run(3), ends.to_vec(), vec![(run(7), "w".to_owned())]);
        Script::new().work(WorkEvent::FanOut(FanOutResult {
            run,
            state,
            parts,
            child_states: ends,
            assigned: meant,
            by_nodes: false,
            by_zone: None,
        }))
    }

    #[test]
    fn run_state_matches_its_parts() {
        let ends = [(2, Succeeded), (0, Failed), (1, Succeeded)];
        accepts(NAME, joined(Succeeded, 2, 1, &ends));
        refuses(NAME, joined(Failed, 2, 1, &ends));
        refuses(NAME, joined(Succeeded, 1, 2, &ends));
        refuses(NAME, joined(Succeeded, 3, 0, &ends));
        refuses(NAME, joined(Running, 2, 0, &ends[..2]));
        refuses(NAME, joined(Succeeded, 2, 1, &[(0, Succeeded), (0, Succeeded), (1, Failed)]));
        refuses(NAME, joined(Succeeded, 2, 1, &ends[..2]));
        accepts(NAME, joined(Cancelled, 1, 0, &[(0, Succeeded), (1, Cancelled)]));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn repeated_part_counts_once() {
        let copied = |succeeded| {
            let parts = PartsView { total: 2, needed: 2, succeeded, failed: 2 - succeeded };
            Script::new().work(WorkEvent::RetriedChild { run: run(3), parts })
        };
        accepts(NAME, copied(1));
        accepts(NAME, copied(0));
        refuses(NAME, copied(2));
    }

    #[test]
    fn parts_run_only_on_nodes_with_the_label() {
        let joined = |worker: &str| {
            let parts = PartsView { total: 1, needed: 1, succeeded: 1, failed: 0 };
            let (ends, meant) = (vec![(0, Succeeded)], vec![(run(7), worker.to_owned())]);
            let by_wing = Some("west".to_owned());
            let joined = FanOutResult {
                run: run(3),
                state: Succeeded,
                parts,
                child_states: ends,
                assigned: meant,
                by_nodes: false,
                by_zone: by_wing,
            };
            Script::new().work(WorkEvent::FanOut(joined))
        };
        accepts(NAME, joined("node-2"));
        refuses(NAME, joined("node-3"));
        refuses(NAME, joined("w"));
    }

    #[test]
    fn broadcast_reaches_every_recent_worker() {
        let joined = |script: Script, worker: &str| {
            let parts = PartsView { total: 1, needed: 1, succeeded: 1, failed: 0 };
            let (ends, meant) = (vec![(0, Succeeded)], vec![(run(7), worker.to_owned())]);
            let joined = FanOutResult {
                run: run(30),
                state: Succeeded,
                parts,
                child_states: ends,
                assigned: meant,
                by_nodes: false,
                by_zone: None,
            };
            script.at(90_000).entry(30).work(WorkEvent::FanOut(joined))
        };
        let claims = |script: Script, ms| script.at(ms).claimed("w", 5, 20, 1, ms);
        accepts(NAME, joined(claims(Script::new(), 60_000), "w"));
        refuses(NAME, joined(claims(Script::new(), 60_000), "x"));
        accepts(NAME, joined(claims(Script::new(), 50_000), "x"));
        accepts(NAME, joined(claims(Script::new().begin(0, Fault::LeaderInMinority), 60_000), "x"));
        let paused = WorkEvent::Paused { worker: "w".into(), since: 70_000_000 };
        accepts(NAME, joined(claims(Script::new(), 60_000).at(89_000).work(paused), "x"));
    }

    #[test]
    fn broadcast_to_nodes_reaches_at_least_one() {
        let joined = |script: Script, by_nodes| {
            let parts = PartsView { total: 0, needed: 0, succeeded: 0, failed: 0 };
            let (run, ends, meant) = (run(3), Vec::new(), Vec::new());
            let joined = FanOutResult {
                run,
                state: Failed,
                parts,
                child_states: ends,
                assigned: meant,
                by_nodes,
                by_zone: None,
            };
            script.entry(3).work(WorkEvent::FanOut(joined))
        };
        refuses(NAME, joined(Script::new(), true));
        accepts(NAME, joined(Script::new(), false));
        accepts(NAME, joined(Script::new().begin(0, Fault::LeaderInMinority), true));
    }
}
