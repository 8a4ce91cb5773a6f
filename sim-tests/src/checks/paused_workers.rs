//! Checks that a paused worker gets no runs until it is resumed, by comparing each pause with the log entries that
//! granted the worker's leases.

use super::index::{Facts, index_of};
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("paused_workers");
    let worker_runs = WorkerRuns::new(facts);
    for (worker, pause) in &worker_runs.pauses {
        report.count_check();
        for (run, token, lease) in worker_runs.all().filter(|(.., lease)| lease.first().value.worker == *worker) {
            // Use the time of the grant: a response to an earlier claim may arrive during the pause.
            let granted_at = facts.entry(index_of(token)).map(|entry| entry.t);
            if granted_at.is_some_and(|t| pause.from < t && t < pause.to) {
                report.violated(lease.first().t, format!("worker {worker} was given run {run} while it was paused"));
            }
        }
    }
    report.finish_if_any("paused workers")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::WorkEvent;

    const NAME: &str = "paused_workers";

    /// Grants a run to `worker` at second 2, with the response at second 6. Worker `x` is paused from `from_s` to
    /// `to_s`.
    fn paused(worker: &str, from_s: u64, to_s: u64) -> Script {
        let script = Script::new().entry(3).at(2000).entry(4).at(6000).claimed(worker, 3, 4, 1, 5000);
        script.at(to_s * 1000).work(WorkEvent::Paused { worker: "x".into(), since: from_s * 1_000_000 })
    }

    #[test]
    fn a_paused_worker_gets_nothing() {
        refuses(NAME, paused("x", 1, 7));
        accepts(NAME, paused("x", 3, 7));
        accepts(NAME, paused("y", 1, 7));
        not_applicable(NAME, Script::new().claimed("x", 3, 4, 1, 0));
    }
}
