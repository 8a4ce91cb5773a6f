//! Generates the client operations of a plan.

use std::collections::BTreeMap;

use campanile_model::{Millis, TaskSpec, TaskStatus, Timestamp};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::QUIET_PERCENT;
use super::reads;
use super::spec::{TimeContext, invalid_spec, mutated_spec, spec};
use crate::history::{Action, UNNAMED};
use crate::plan::PlannedOperation;
use crate::scenario::Scenario;

/// The number of task names that each client reuses.
const NAMES_PER_CLIENT: u32 = 4;
/// The percentage of puts that change one field of the previous definition of that name.
const UPDATE_PERCENT: u32 = 60;

pub fn operations(scenario: &Scenario, start: Timestamp, rng: &mut SmallRng) -> Vec<PlannedOperation> {
    let load = &scenario.workload;
    let mut operations = load.operations.clone();
    if load.clients == 0 || load.operations_per_second == 0 {
        return operations;
    }
    let busy = scenario.span.0 * (100 - QUIET_PERCENT) / 100;
    let count = busy * u64::from(load.operations_per_second) / 1000;
    // Generate in time order, so that each put can build on the previous one.
    let mut times: Vec<u64> = (0..count).map(|_| rng.random_range(0..busy)).collect();
    times.sort_unstable();
    let mut generator =
        Generator { timing: TimeContext { time_scale: scenario.time_scale, start }, last_specs: BTreeMap::new() };
    for at in times {
        let client = rng.random_range(1..=load.clients);
        let node = if rng.random_bool(0.7) { 0 } else { rng.random_range(1..=scenario.nodes) };
        operations.push(PlannedOperation { at: Millis(at), client, node, action: generator.action(rng, client) });
    }
    operations
}

pub fn put(name: String, spec: TaskSpec) -> Action {
    Action::Put {
        name,
        spec: Box::new(spec),
        if_version: None,
        create_only: false,
        idempotency_key: None,
        initial_state: None,
    }
}

/// Picks the initial state of a restored task.
fn restored_state(rng: &mut SmallRng) -> TaskStatus {
    match rng.random_range(0..6) {
        0 => TaskStatus::Active,
        1 => TaskStatus::Finished,
        _ => TaskStatus::Paused,
    }
}

struct Generator {
    timing: TimeContext,
    /// The last definition put under each name.
    last_specs: BTreeMap<String, TaskSpec>,
}

impl Generator {
    fn action(&mut self, rng: &mut SmallRng, client: u32) -> Action {
        let unnamed = rng.random_bool(0.06);
        let name =
            if unnamed { UNNAMED.into() } else { format!("c{client}-{}", rng.random_range(0..NAMES_PER_CLIENT)) };
        // Low version numbers, so that the condition sometimes holds.
        let version = |rng: &mut SmallRng| rng.random_bool(0.15).then(|| rng.random_range(1..4));
        match rng.random_range(0..100) {
            0..36 => self.put(rng, client, name),
            36..38 => self.batch(rng, client),
            38..39 => Action::PutInvalid { name, spec: Box::new(invalid_spec(rng, self.timing)) },
            39..46 => Action::Pause { name, if_version: version(rng) },
            46..56 => Action::Resume { name, if_version: version(rng) },
            56..63 => Action::Delete { name, cancel_runs: rng.random_bool(0.4), if_version: version(rng) },
            63..76 => {
                let key = rng.random_bool(0.3).then(|| format!("t{client}-{}", rng.random_range(0..20)));
                // An idempotency key identifies one request, and the placeholder may mean another task next time.
                Action::Trigger { name, idempotency_key: key.filter(|_| !unnamed) }
            }
            76..80 => Action::CancelRunOf { name },
            80..83 => Action::GetRunOf { name },
            83..90 => Action::Get { name },
            90..92 => Action::RetryNowOf { name },
            92..95 => reads::tasks(rng, client, self.timing),
            95..97 => reads::runs(rng, name),
            97..98 => reads::ledger(rng, name, self.timing),
            98..99 => reads::preview(rng, name, self.timing),
            _ => {
                let spec = spec(rng, self.timing);
                reads::preview_spec(rng, spec, self.timing)
            }
        }
    }

    fn put(&mut self, rng: &mut SmallRng, client: u32, name: String) -> Action {
        // Half of these create an unnamed task; the rest update the client's latest one.
        if name == UNNAMED && (rng.random_bool(0.5) || !self.last_specs.contains_key(&name)) {
            let spec = self.spec(rng, &name);
            return put(String::new(), spec);
        }
        let spec = self.spec(rng, &name);
        let mut key = None;
        let mut if_version = None;
        let mut create_only = false;
        let mut initial_state = None;
        match rng.random_range(0..12) {
            0 => if_version = Some(rng.random_range(1..4)),
            1 if name != UNNAMED => create_only = true,
            // Restores a task, as from an exported list.
            10.. if name != UNNAMED => {
                create_only = true;
                initial_state = Some(restored_state(rng));
            }
            2 if name != UNNAMED => key = Some(format!("k{client}-{}", rng.random_range(0..20))),
            _ => {}
        }
        Action::Put { name, spec: Box::new(spec), if_version, create_only, idempotency_key: key, initial_state }
    }

    fn spec(&mut self, rng: &mut SmallRng, name: &str) -> TaskSpec {
        let spec = match self.last_specs.get(name) {
            Some(before) if rng.random_range(0..100) < UPDATE_PERCENT => mutated_spec(before, rng, self.timing),
            _ => spec(rng, self.timing),
        };
        self.last_specs.insert(name.to_owned(), spec.clone());
        spec
    }

    /// Generates a batch that mixes the client's task names, unnamed tasks and invalid items.
    fn batch(&self, rng: &mut SmallRng, client: u32) -> Action {
        let mut items = Vec::new();
        for number in 0..NAMES_PER_CLIENT {
            items.push(match rng.random_range(0..8) {
                0 => Action::PutInvalid {
                    name: format!("c{client}-{number}"),
                    spec: Box::new(invalid_spec(rng, self.timing)),
                },
                1 => put(String::new(), spec(rng, self.timing)),
                2..6 => {
                    let spec = Box::new(spec(rng, self.timing));
                    let if_version = None;
                    let idempotency_key = None;
                    let name = format!("c{client}-{number}");
                    let initial_state = rng.random_bool(0.3).then(|| restored_state(rng));
                    Action::Put { name, spec, if_version, create_only: true, idempotency_key, initial_state }
                }
                _ => continue,
            });
        }
        if items.is_empty() {
            items.push(put(String::new(), spec(rng, self.timing)));
        }
        Action::Batch { items }
    }
}
