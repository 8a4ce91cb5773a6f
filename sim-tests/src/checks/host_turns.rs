//! Checks that a node sends the most urgent waiting webhook first, by priority and waiting time.
//!
//! The checker rebuilds each node's waiting attempts from the log and the arrivals, and compares each arrival with
//! those still waiting. It applies in a calm cluster, whatever receivers do, and only while all waiting attempts fit in
//! memory.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{NodeId, RunId};

use super::index::{Delivered, Facts, RunFacts};
use super::report::Report;
use crate::verdict::Finding;
use crate::workload::generate::DISPATCHER_BOUNDS;

/// A point of priority counts as much as this much waiting.
const WAIT_PER_PRIORITY_POINT_MS: i64 = 5000;

/// A node learns of an attempt, and a receiver gets a sent request, within this many microseconds.
const PROPAGATION: u64 = 500_000;
/// With this many attempts waiting, some may be only in the tables and not in memory.
const MAX_IN_MEMORY: usize = 5000;

/// An attempt's sort key (lower is more urgent), run and attempt number.
type Attempt = (i64, RunId, u32);

/// A step in an attempt's way from a node to the receiver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Waits,
    Leaves,
    Arrives,
}

pub fn check(facts: &Facts) -> Finding {
    let bounds = &facts.history.header.bounds;
    if DISPATCHER_BOUNDS.iter().any(|bound| bounds.contains_key(bound.name())) {
        return Finding::NotApplicable { needs: "nodes that keep all waiting attempts in memory" };
    }
    let mut report = Report::new("host_turns");
    let mut steps: BTreeMap<NodeId, Vec<(u64, Step, Attempt)>> = BTreeMap::new();
    for (id, run) in &facts.runs {
        for delivered in &run.deliveries {
            let Some((since, urgency)) = wait_start_and_urgency(facts, run, delivered) else { continue };
            let attempt = (urgency, *id, delivered.event.attempt);
            let t = delivered.t;
            let of_node = steps.entry(delivered.event.node).or_default();
            of_node.push((t, Step::Arrives, attempt));
            if since + 2 * PROPAGATION < t {
                of_node.extend([(since + PROPAGATION, Step::Waits, attempt), (t - PROPAGATION, Step::Leaves, attempt)]);
            }
        }
    }
    for (node, mut steps) in steps {
        steps.sort_unstable();
        let mut waiting = BTreeSet::new();
        for (t, step, attempt) in steps {
            match step {
                Step::Waits => drop(waiting.insert(attempt)),
                Step::Leaves => drop(waiting.remove(&attempt)),
                Step::Arrives => {
                    let Some((urgency, other, _)) = waiting.first().copied() else { continue };
                    if waiting.len() < MAX_IN_MEMORY && facts.is_calm(t.saturating_sub(PROPAGATION)) {
                        report.check(attempt.0 <= urgency, t, || {
                            format!("node {node} sent run {} before the more urgent run {other}", attempt.1)
                        });
                    }
                }
            }
        }
    }
    report.finish_if_any("attempts that wait for a host")
}

/// Returns when an attempt was assigned to its node, and its sort key.
fn wait_start_and_urgency(facts: &Facts, run: &RunFacts, delivered: &Delivered) -> Option<(u64, i64)> {
    let row = run.row_for_token(delivered.event.token)?;
    let spec = facts.spec(row.value.occurrence.task, row.value.version)?;
    let since = row.value.last.as_ref().map_or(row.value.fired_at, |last| last.ended_at);
    Some((row.t, since.as_millis() - i64::from(spec.priority) * WAIT_PER_PRIORITY_POINT_MS))
}

#[cfg(test)]
mod tests {
    use campanile_model::api::Change;
    use campanile_seam::sim::Bound;

    use super::super::testing::*;
    use crate::plan::Fault;

    const NAME: &str = "host_turns";

    /// One run waits from second 10 to 22. A run with one more point of priority fires at `fired_s` and arrives at
    /// second 20.
    fn overtaken(script: Script, fired_s: u64) -> Script {
        let urgent = put_with(|spec| spec.priority = 1);
        let script = script.invoke(1, put()).wrote(1, Change::Created, 1);
        let script = script.invoke(2, urgent).wrote(2, Change::Updated, 2);
        let waits = fired(4, 10);
        let passes = changed(&fired(5, fired_s as i64), |row| row.version = 2);
        let script = script.at(10_000).row(&waits).at(fired_s * 1000).row(&passes);
        script.at(20_000).deliver(1, &passes).at(22_000).deliver(2, &waits)
    }

    #[test]
    fn long_waiting_attempt_is_not_overtaken() {
        accepts(NAME, overtaken(Script::new(), 14));
        accepts(NAME, overtaken(Script::new(), 15));
        refuses(NAME, overtaken(Script::new(), 16));
    }

    #[test]
    fn applies_only_when_calm_and_all_attempts_fit_in_memory() {
        not_applicable(NAME, overtaken(Script::new().begin(0, Fault::LeaderInMinority), 16));
        refuses(NAME, overtaken(Script::new().begin(0, Fault::ReceiverHangs), 16));
        not_applicable(NAME, overtaken(Script::new().with_bound(Bound::DispatcherQueue, 2), 16));
        // No attempt waited.
        let run = fired(4, 10);
        not_applicable(NAME, Script::new().at(10_000).row(&run).deliver(1, &run));
    }
}
