//! Tasks of one queue with fair keys of their own take turns: of each other one at most one run goes before the next one,
//! however many there are.
//!
//! By what workers were told, so only where no answer is lost.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::TaskId;

use super::index::{Facts, index_of};
use super::report::Report;
use super::tenures::Tenures;
use crate::drive::workshop::TURNING;
use crate::verdict::Finding;

/// Places in the log at which runs were claimed, and which.
type Claims = Vec<(u64, u64)>;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("fair_turns");
    let tenures = Tenures::new(facts);
    // By queue and task.
    let mut claims: BTreeMap<&str, BTreeMap<&str, Claims>> = BTreeMap::new();
    // Turns are taken among runs of one priority.
    for (run, token, tenure) in tenures.all().filter(|(run, ..)| !tenures.prioritized.contains(run)) {
        let it = tenure.first().it;
        claims.entry(&it.queue).or_default().entry(&it.task).or_default().push((token.0, run.0));
    }
    claims.values_mut().flat_map(BTreeMap::values_mut).for_each(|places| places.sort_unstable());
    for (run, by_token) in &tenures.runs {
        let Some((token, tenure)) = by_token.first_key_value() else { continue };
        let claimed = tenure.first();
        // Not every worker can do those, and they have no key of their own; nor have the parts of a run, which have no names.
        if claimed.it.task == TURNING || claimed.it.part_of.is_some() || claimed.it.task.parse::<TaskId>().is_ok() {
            continue;
        }
        if tenures.lined.contains(claimed.it.queue.as_str()) || tenures.prioritized.contains(run) {
            continue;
        }
        let (Some(fired), Some(taken)) =
            (facts.entry(index_of(campanile_model::Token(run.0))), facts.entry(index_of(*token)))
        else {
            continue;
        };
        // Of a run that is cancelled while it is claimed no worker is told.
        let span = fired.t..=taken.t.max(claimed.t);
        if !facts.is_calm(*span.start(), *span.end()) || tenures.revoked.values().any(|t| span.contains(t)) {
            continue;
        }
        let of_queue = &claims[claimed.it.queue.as_str()];
        let own = &of_queue[claimed.it.task.as_str()];
        let before = own.partition_point(|claim| claim.0 < token.0).checked_sub(1).map_or(0, |last| own[last].0);
        // Since then it was the first of its task in the queue.
        let since = before.max(run.0);
        for (other, places) in of_queue.iter().filter(|(task, _)| {
            ![claimed.it.task.as_str(), TURNING, crate::drive::workshop::STOCKTAKING].contains(task)
        }) {
            let passed =
                places.partition_point(|claim| claim.0 <= since)..places.partition_point(|claim| claim.0 < token.0);
            // One that is given back keeps its place, and may go again.
            let passed: BTreeSet<u64> = places[passed].iter().map(|(_, run)| *run).collect();
            report.hold(passed.len() <= 1, claimed.t, || {
                format!(
                    "{} runs of task {other} went before run {run} of task {}, whose turn it was",
                    passed.len(),
                    claimed.it.task
                )
            });
        }
    }
    report.finish_if_any("tasks that share a queue")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::plan::Fault;

    const NAME: &str = "fair_turns";

    /// Runs of `many` at entries 3 to 5 and one of `few` at entry 6, claimed in this order.
    fn claimed(script: Script, runs: [u64; 4]) -> Script {
        let script = (3..30).fold(script, Script::entry);
        runs.into_iter().zip(20..).fold(script, |script, (run, token)| {
            script.claimed_of(if run == 6 { "few" } else { "many" }, "x", run, token, 1, 0)
        })
    }

    #[test]
    fn one_of_each_goes() {
        accepts(NAME, claimed(Script::new(), [3, 6, 4, 5]));
        accepts(NAME, claimed(Script::new(), [6, 3, 4, 5]));
        refuses(NAME, claimed(Script::new(), [3, 4, 6, 5]));
        refuses(NAME, claimed(Script::new(), [3, 4, 5, 6]));
        not_applicable(NAME, claimed(Script::new().begin(0, Fault::LeaderInMinority), [3, 4, 5, 6]));
    }
}
