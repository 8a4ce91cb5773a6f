//! A missed one-time occurrence has a run, so that it is a dead letter, although it never fired. The job workload checks
//! that. For the checkers of fires, the occurrence is a skip like any other.

use campanile_model::api::{LedgerView, OriginView, RunView};
use campanile_model::{Kind, Reason, RunState};

pub fn is_unfired(run: &RunView) -> bool {
    run.state == RunState::Missed && run.origin == OriginView::Schedule && run.error.is_some()
}

pub fn without_unfired_runs(mut ledger: LedgerView) -> LedgerView {
    for entry in ledger.items.iter_mut().filter(|entry| entry.kind == Kind::Missed) {
        if entry.reason != Some(Reason::NotStarted) {
            entry.run = None;
            entry.run_state = None;
        }
    }
    ledger
}
