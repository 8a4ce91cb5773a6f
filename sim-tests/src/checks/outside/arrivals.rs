//! Counts what arrived at receivers, workers and brokers against the runs.
//!
//! - A run that succeeded has arrived, and its receiver accepted it.
//! - All attempts of a run have one id to deduplicate by, and no other run has that id.
//! - An `at_most_once` run does not arrive again unless its receiver refused it.

use std::collections::BTreeMap;

use campanile_model::{Delivery, RunState};

use super::Account;
use crate::checks::report::Report;
use crate::history::RunCause;
use crate::verdict::Finding;

pub const NAME: &str = "arrivals";

pub fn check(account: &Account) -> Finding {
    let mut report = Report::new(NAME);
    let mut keys = BTreeMap::new();
    for (id, run) in account.runs.iter().filter(|(_, run)| !run.started.is_parent) {
        let arrivals = account.arrivals_of(*id);
        let name = || account.describe(*id);
        if let Some((t, RunState::Succeeded, _)) = run.end {
            let is_done = arrivals.iter().any(|arrival| arrival.is_done == Some(true));
            report.check(is_done, t, || format!("{} succeeded, but no receiver did its work", name()));
        }
        for arrival in arrivals {
            let key = &arrival.key;
            let first = &arrivals[0].key;
            report.check(key == first, arrival.t, || format!("{} arrived with the ids {first} and {key}", name()));
            let owner = keys.insert(key, *id).unwrap_or(*id);
            report.check(owner == *id || account.sends_again(*id, owner), arrival.t, || {
                format!("{} arrived with the id {key} of run {owner}", name())
            });
        }
        let is_once = account.task_of(*id).is_some_and(|task| task.created.spec.delivery == Delivery::AtMostOnce)
            && run.started.version == 1
            && !matches!(run.started.cause, RunCause::CallbackOf(_) | RunCause::TargetStep(_));
        if let Some(again) = account.repeats_of(*id).next().filter(|_| is_once) {
            report.violated(again.t, format!("{} is at_most_once, but arrived again", name()));
        }
    }
    report.finish_if_any("a run that arrives")
}
