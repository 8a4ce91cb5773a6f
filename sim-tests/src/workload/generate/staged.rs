//! Stages two situations that random generation almost never produces. Without them, a checker would have nothing to
//! check in a thousand seeds.
//!
//! - A *host backlog*: more webhooks for one host than may be in flight at once.
//! - An *overdue burst*: many tasks that are all overdue at the same time.

use campanile_model::{HttpTarget, Millis, Retry, Schedule, Target, TaskSpec};
use campanile_seam::sim::Bound;

use super::faults::is_enabled;
use super::operations::put;
use super::world_seed;
use crate::history::Action;
use crate::plan::{Bounds, Fault, PlannedFault, PlannedOperation};
use crate::scenario::receiver_paths::FINAL_PHASE_PATHS;
use crate::scenario::{Scenario, TimeScale};

/// Each situation is staged for the seeds that leave its remainder when divided by this. The remainders avoid the low
/// seeds that are known to expose bugs, so that those plans do not change.
const STAGE_EVERY: u64 = 13;
const BACKLOG_REMAINDER: u64 = 8;
const BURST_REMAINDER: u64 = 6;

/// If one of these bounds is small, the dispatcher may leave waiting attempts in the tables instead of queueing them in
/// memory.
pub const DISPATCHER_BOUNDS: [Bound; 5] = [
    Bound::DispatcherQueue,
    Bound::DispatcherQueuePerHost,
    Bound::DispatcherPage,
    Bound::DispatcherSpecs,
    Bound::DispatcherEffects,
];

/// The limit on a node's attempts in flight to one host, in a host backlog.
const HOST_CONNECTIONS: u64 = 2;
/// Runs in a host backlog for each node. `BACKLOG_MAX` caps the total.
const BACKLOG_PER_NODE: usize = 10;
const BACKLOG_MAX: usize = 70;

/// The `start_by` of one extra run, short enough to expire while the run waits in the backlog.
const SHORT_START_BY: Millis = Millis(400);

/// Tasks in an overdue burst. Power fails at `OUTAGE_AT`, just before they are due, and stays off for `OUTAGE`.
const BURST_TASKS: usize = 50;
const OUTAGE_AT: Millis = Millis::from_secs(24);
const OUTAGE: Millis = Millis::from_secs(6);
/// Bounds for an overdue burst: overdue tasks decided per second, and the delay after which a task counts as overdue.
const BURST_BOUNDS: [(Bound, u64); 2] = [(Bound::CatchUpRate, 30), (Bound::LateAfter, 1500)];

fn is_staged(scenario: &Scenario, seed: u64, remainder: u64) -> bool {
    let is_generated =
        scenario.swarm.is_some() && scenario.workload.clients > 0 && scenario.time_scale == TimeScale::Normal;
    is_generated && world_seed(seed) % STAGE_EVERY == remainder
}

/// Sets the bounds that a staged situation needs, if the seed has one.
pub fn set_bounds(scenario: &Scenario, seed: u64, bounds: &mut Bounds) {
    if is_staged(scenario, seed, BACKLOG_REMAINDER) {
        bounds.retain(|name, _| DISPATCHER_BOUNDS.iter().all(|bound| bound.name() != name));
        bounds.insert(Bound::ConnectionsPerHost.name().to_owned(), HOST_CONNECTIONS);
    }
    if is_staged(scenario, seed, BURST_REMAINDER) {
        bounds.extend(BURST_BOUNDS.map(|(bound, amount)| (bound.name().to_owned(), amount)));
    }
}

/// Returns a batch of tasks that are all due at once, and the power cut just before, if the seed stages an overdue
/// burst.
pub fn overdue_burst(scenario: &Scenario, seed: u64) -> Option<(PlannedOperation, PlannedFault)> {
    let may_fail = scenario.swarm.as_ref().is_some_and(|swarm| is_enabled(swarm, "power_cut_all"));
    if !may_fail || scenario.span <= OUTAGE_AT || !is_staged(scenario, seed, BURST_REMAINDER) {
        return None;
    }
    let target = Target::Http(HttpTarget::new("http://receiver/herd"));
    let spec = TaskSpec::plain(vec![Schedule::Delay(OUTAGE_AT)], target);
    let items = (0..BURST_TASKS).map(|number| put(format!("herd-{number}"), spec.clone())).collect();
    let operation = PlannedOperation { at: Millis(100), client: 1, node: 0, action: Action::Batch { items } };
    Some((operation, PlannedFault { at: OUTAGE_AT, duration: Some(OUTAGE), fault: Fault::PowerCutAll }))
}

/// Returns whether these bounds call for a host backlog.
pub fn has_host_backlog(bounds: &Bounds) -> bool {
    let has_default_capacity = DISPATCHER_BOUNDS.iter().all(|bound| !bounds.contains_key(bound.name()));
    has_default_capacity && bounds.get(Bound::ConnectionsPerHost.name()) == Some(&HOST_CONNECTIONS)
}

/// Returns the timed actions that end the final phase with a host backlog: more runs for a slow host than `nodes` nodes
/// may have in flight.
pub fn host_backlog(nodes: usize) -> Vec<(u64, Action)> {
    let name = "closing-crowd".to_owned();
    let target = Target::Http(HttpTarget::new(format!("http://receiver{}", FINAL_PHASE_PATHS.slow)));
    let retry = Retry { max_attempts: 1, ..Retry::default() };
    let spec = TaskSpec { timeout: Millis::from_secs(1), retry, ..TaskSpec::plain(Vec::new(), target) };
    let expiring = TaskSpec { start_by: Some(SHORT_START_BY), ..spec.clone() };
    let trigger = |number| (8_400 + 20 * number, Action::Trigger { name: name.clone(), idempotency_key: None });
    let runs = (nodes * BACKLOG_PER_NODE).min(BACKLOG_MAX) as u64;
    let last = [(8_400 + 20 * runs, put(name.clone(), expiring)), trigger(runs + 5)];
    [(8_100, put(name.clone(), spec))].into_iter().chain((0..runs).map(trigger)).chain(last).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario;
    use crate::workload::generate::{plan, resolve_scenario};

    /// Returns the matching seeds among the first fifty, which together must exercise every checker.
    fn seeds_with(matches: impl Fn(&Scenario, u64) -> bool) -> Vec<u64> {
        let full = scenario::read_str(scenario::DEFAULT, "default".as_ref()).unwrap();
        (1..=50).filter(|seed| matches(&resolve_scenario(&full, *seed), *seed)).collect()
    }

    #[test]
    fn some_seeds_have_a_host_backlog() {
        let seeds = seeds_with(|scenario, seed| has_host_backlog(&plan(scenario, scenario.start, seed).bounds));
        assert!([8, 21, 29, 47].iter().all(|seed| seeds.contains(seed)), "{seeds:?}");
        assert!(seeds.len() < 10, "{seeds:?}");
        assert_eq!([1, 3, 7].map(|nodes| host_backlog(nodes).len()), [13, 33, 73]);
    }

    #[test]
    fn some_seeds_have_an_overdue_burst() {
        let has_burst = |scenario: &Scenario, seed| {
            let plan = plan(scenario, scenario.start, seed);
            let is_burst = |operation: &PlannedOperation| match &operation.action {
                Action::Batch { items: lines } => lines.len() == BURST_TASKS,
                _ => false,
            };
            plan.operations.iter().any(is_burst)
                && plan.faults.iter().any(|planned| planned.at == OUTAGE_AT && planned.fault == Fault::PowerCutAll)
                && BURST_BOUNDS.iter().all(|(bound, amount)| plan.bounds[bound.name()] == *amount)
        };
        // Seed 32 is deep.
        assert_eq!(seeds_with(has_burst), [6, 19, 45]);
    }
}
