//! Generates a plan (client operations, faults and bounds) from a seed. Simulated and real clusters use the same plans.

pub mod calendars;
#[cfg(test)]
mod coverage_tests;
mod deep;
mod definitions;
pub mod events;
mod faults;
mod final_phase;
mod operations;
mod reads;
#[cfg(test)]
mod settings_tests;
mod spec;
mod staged;
mod workflows;
mod world;

use campanile_model::{DEFAULT_NAMESPACE, Level, Millis, Target, TaskSpec, Timestamp};
use campanile_seam::sim::Bound;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::history::Action;
use crate::plan::{Bounds, Fault, Plan, PlannedOperation};
use crate::scenario::{self, NODES_FROM_SEED, Scenario, TimeScale};
pub use faults::clock_error_ms;
pub use final_phase::final_phase_operations;
pub use spec::{HIDDEN_HEADER, SECRETS};
pub use staged::{DISPATCHER_BOUNDS, has_host_backlog};
pub use workflows::workflow_scripts;

/// The percentage at the end of a scenario's span in which no new fault or operation starts.
const QUIET_PERCENT: u64 = 5;

/// Start times 30 seconds before a daylight-saving change: Berlin back (2026-10-25) and forward (2027-03-28), New York
/// back (2026-11-01) and forward (2027-03-14), and Lord Howe back by half an hour (2027-04-03).
const DST_STARTS: [Timestamp; 5] = [
    Timestamp::from_millis(1_792_889_970_000),
    Timestamp::from_millis(1_806_195_570_000),
    Timestamp::from_millis(1_793_512_770_000),
    Timestamp::from_millis(1_805_007_570_000),
    Timestamp::from_millis(1_806_764_370_000),
];
/// One seed in this many starts at one of `DST_STARTS`, unless the scenario sets its own start.
const DST_START_EVERY: u64 = 4;

/// Seeds from this value up are variants. The low 32 bits of a seed determine its world (nodes, faults, bounds and
/// start time). The whole seed determines the requests and every other random choice in the simulation.
const WORLDS: u64 = 1 << 32;

/// Returns the part of a seed that determines its world.
pub fn world_seed(seed: u64) -> u64 {
    seed % WORLDS
}

/// Returns variant `number` (from 1) of a seed: the same world with other requests and random choices.
pub fn variant(seed: u64, number: u32) -> u64 {
    world_seed(seed) + WORLDS * u64::from(number)
}

/// Returns the start time of a scenario under a seed, for clusters whose clock can be set.
pub fn start(scenario: &Scenario, seed: u64) -> Timestamp {
    let is_open = scenario.swarm.is_some() && scenario.start == Scenario::default().start;
    let seed = world_seed(seed);
    let dst_start = DST_STARTS[(seed / DST_START_EVERY % DST_STARTS.len() as u64) as usize];
    if is_open && seed.is_multiple_of(DST_START_EVERY) { dst_start } else { scenario.start }
}

/// Returns the cluster size under a seed. If the scenario leaves it open, it is usually three, for speed.
pub fn nodes(scenario: &Scenario, seed: u64) -> u32 {
    if scenario.nodes != NODES_FROM_SEED {
        return scenario.nodes;
    }
    match faults::world_stream(seed, *b"nodes---").random_range(0..100) {
        0..60 => 3,
        60..72 => 1,
        72..82 => 2,
        82..86 => 4,
        86..94 => 5,
        94..97 => 6,
        _ => 7,
    }
}

/// Returns the scenario with the cluster size, start time, world and definitions that the seed selects.
pub fn resolve_scenario(scenario: &Scenario, seed: u64) -> Scenario {
    if is_rule_seed(scenario, seed) {
        let rules = scenario::read_str(scenario::RULES, "rules.toml".as_ref()).expect("the scenario is valid");
        return Scenario { name: scenario.name.clone(), start: start(scenario, seed), ..rules };
    }
    let mut resolved = Scenario { start: start(scenario, seed), nodes: nodes(scenario, seed), ..scenario.clone() };
    resolved.workload.random_rules = 0;
    deep::apply(&mut resolved, scenario.nodes == NODES_FROM_SEED, seed);
    if let Some(world) = world::draw(std::mem::take(&mut resolved.random_worlds), resolved.nodes, seed) {
        resolved.world = world;
    }
    let Scenario { start, span, workload, .. } = &mut resolved;
    let mut rng = faults::variant_stream(seed, *b"defined-");
    if rng.random_range(0..100) < std::mem::take(&mut workload.random_definitions) {
        (workload.definitions, workload.jobs) = definitions::definitions(*start, *span, &mut rng);
    }
    resolved
}

fn is_rule_seed(scenario: &Scenario, seed: u64) -> bool {
    // This factor spreads the seeds evenly, and leaves the deep seeds among the first 16 as they are.
    (world_seed(seed) * 11 + 60) % 100 < u64::from(scenario.workload.random_rules)
}

/// Returns the random stream of the generator of `apply`, if the scenario has it.
pub fn rules_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    scenario.workload.rules.then(|| faults::variant_stream(seed, *b"rules---"))
}

/// Returns the nodes' signing secret for tasks that have none of their own. One seed in three has one.
pub fn webhook_secret(seed: u64) -> Option<String> {
    let signs = faults::world_stream(seed, *b"secrets-").random_bool(1.0 / 3.0);
    signs.then(|| "whsec_bm9kZXMgc2lnbiB3aXRoIHRoaXMgb25l".to_owned())
}

/// Returns the highest feature level of the build that the cluster starts on.
pub fn first_level(plan: &Plan) -> Level {
    let is_upgraded = plan.faults.iter().any(|planned| matches!(planned.fault, Fault::RollingUpgrade { .. }));
    if is_upgraded { Level::OLDEST_SERVED } else { Level::NEWEST }
}

/// Returns the namespace of the clients' tasks. Most seeds use a dedicated one, unless the plan has no operations.
pub fn namespace(plan: &Plan, seed: u64) -> &'static str {
    let has_own = !plan.operations.is_empty() && faults::world_stream(seed, *b"name----").random_bool(0.7);
    if has_own { "clients" } else { DEFAULT_NAMESPACE }
}

/// Returns the random stream of the auth workload, if that runs: when the scenario requests it, and for most seeds with
/// a dedicated client namespace. The cluster then requires authentication.
pub fn auth_workload_rng(scenario: &Scenario, namespace: &str, seed: u64) -> Option<SmallRng> {
    let mut rng = faults::world_stream(seed, *b"porter--");
    let is_selected =
        rng.random_bool(0.6) && namespace != DEFAULT_NAMESPACE && scenario.time_scale == TimeScale::Normal;
    (scenario.workload.auth || is_selected).then_some(rng)
}

/// Returns the random stream of the worker workload, if that runs: when the scenario requests it, for most seeds
/// with a dedicated client namespace, and for some rule seeds.
pub fn worker_workload_rng(scenario: &Scenario, namespace: &str, seed: u64) -> Option<SmallRng> {
    let mut rng = faults::world_stream(seed, *b"workshop");
    let is_selected = match scenario.workload.rules {
        true => rng.random_bool(0.35),
        false => rng.random_bool(0.75) && namespace != DEFAULT_NAMESPACE && scenario.time_scale == TimeScale::Normal,
    };
    (scenario.workload.workers || is_selected).then_some(rng)
}

/// Returns whether workers claim with `confirm`, for the share of the seeds that the scenario asks for.
pub fn workers_confirm(scenario: &Scenario, seed: u64) -> bool {
    // This factor spreads the seeds evenly.
    world_seed(seed) * 43 % 100 < u64::from(scenario.workload.random_confirms)
}

/// Returns the random stream of generated workflows, for the share of the seeds that the scenario asks for.
pub fn workflow_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    let is_selected =
        faults::world_stream(seed, *b"undo----").random_range(0..100) < scenario.workload.random_workflows;
    is_selected.then(|| faults::variant_stream(seed, *b"graphs--"))
}

/// The queue of the calendar, event, job and recovery workloads.
pub const QUEUE: &str = "work";

/// Returns the random stream of the event workload, for the share of the seeds that the scenario asks for.
pub fn event_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    // This factor spreads the seeds evenly.
    let is_selected = world_seed(seed) * 17 % 100 < u64::from(scenario.workload.random_events);
    is_selected.then(|| faults::variant_stream(seed, *b"events--"))
}

/// Returns the random stream of the job workload, for the share of the seeds that the scenario asks for.
pub fn job_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    // This factor spreads the seeds evenly.
    let is_selected = world_seed(seed) * 37 % 100 < u64::from(scenario.workload.random_jobs);
    is_selected.then(|| faults::variant_stream(seed, *b"jobs----"))
}

/// Returns the random stream of the machine workload, for the share of the seeds that the scenario asks for.
pub fn machine_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    let is_selected = (world_seed(seed) * 59 + 30) % 100 < u64::from(scenario.workload.random_machines);
    is_selected.then(|| faults::variant_stream(seed, *b"machines"))
}

/// Returns the random stream of the recovery workload, for the share of the seeds that the scenario asks for.
pub fn recovery_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    // This factor spreads the seeds evenly.
    let is_selected = (world_seed(seed) * 43 + 50) % 100 < u64::from(scenario.workload.random_recovery);
    is_selected.then(|| faults::variant_stream(seed, *b"recovery"))
}

/// Returns the random stream of the function workload, for the share of the seeds that the scenario asks for.
pub fn function_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    // This factor spreads the seeds evenly.
    let is_selected = (world_seed(seed) * 37 + 60) % 100 < u64::from(scenario.workload.random_functions);
    is_selected.then(|| faults::variant_stream(seed, *b"function"))
}

/// Returns the random stream of the restore workload, for the share of the seeds that the scenario asks for.
pub fn restore_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    // This factor spreads the seeds evenly.
    let is_selected = (world_seed(seed) * 47 + 30) % 100 < u64::from(scenario.workload.random_restores);
    is_selected.then(|| faults::variant_stream(seed, *b"restores"))
}

/// Returns the random stream of the calendar workload, for the share of the seeds that the scenario asks for.
pub fn calendar_rng(scenario: &Scenario, seed: u64) -> Option<SmallRng> {
    // This factor spreads the seeds evenly.
    let is_selected = world_seed(seed) * 63 % 100 < u64::from(scenario.workload.random_calendars);
    is_selected.then(|| faults::variant_stream(seed, *b"calendar"))
}

/// Generates the plan of a scenario under a seed, for a workload that begins at `start`.
pub fn plan(scenario: &Scenario, start: Timestamp, seed: u64) -> Plan {
    let scenario = &Scenario { nodes: nodes(scenario, seed), ..scenario.clone() };
    let mut rng = SmallRng::seed_from_u64(world_seed(seed));
    // Operations have their own stream, so that they vary independently of the faults.
    let mut operations = operations::operations(scenario, start, &mut faults::variant_stream(seed, *b"requests"));
    let (burst_tasks, burst_outage) = staged::overdue_burst(scenario, seed).unzip();
    operations.extend(burst_tasks);
    operations.sort_by_key(|operation| operation.at);
    let mut faults = scenario.faults.clone();
    if let Some(swarm) = &scenario.swarm {
        faults.extend(faults::swarm_faults(scenario, swarm, &mut rng));
        faults.extend(faults::upgrade(scenario, swarm, seed));
        faults.extend(faults::flaky_receiver(swarm, seed));
        faults.extend(faults::node_losses(scenario, swarm, &faults, seed));
        faults.extend(faults::asymmetric_cuts(scenario, swarm, seed));
        faults.extend(faults::panics(scenario, swarm, seed));
        faults.extend(faults::membership_changes(scenario, swarm, &faults, seed));
    }
    faults.extend(burst_outage);
    faults.sort_by_key(|fault| fault.at);
    Plan { faults, operations, bounds: bounds(scenario, seed) }
}

/// Chooses which bounds are small in a seed's world, and their values. The fraction is chosen first, so some worlds
/// have almost none and others most. Each bound has its own stream, so adding a bound changes no other.
fn bounds(scenario: &Scenario, seed: u64) -> Bounds {
    let mut bounds = Bounds::new();
    if (scenario.swarm.is_some() || scenario.workload.rules) && scenario.time_scale == TimeScale::Normal {
        let share = faults::world_stream(seed, *b"bounds--").random_range(0.05..0.65);
        for bound in Bound::ALL {
            let name = bound.name();
            let mut rng = SmallRng::seed_from_u64(world_seed(seed) ^ xxhash_rust::xxh3::xxh3_64(name.as_bytes()));
            if rng.random_bool(share) {
                let value = rng.random_range(bound.small()) * world::scale(*bound, &scenario.world);
                if world::allows(*bound, value, &scenario.world) {
                    bounds.insert(bound.name().to_owned(), value);
                }
            }
        }
        staged::set_bounds(scenario, seed, &mut bounds);
    }
    bounds.extend(scenario.bounds.clone());
    bounds
}

/// Expands a scenario into one that contains the seed's plan explicitly. The seed behaves the same on both.
pub fn expand_scenario(scenario: &Scenario, seed: u64) -> Scenario {
    let resolved = resolve_scenario(scenario, seed);
    let plan = scenario.plan().unwrap_or_else(|| plan(&resolved, resolved.start, seed));
    resolved.with_plan(&plan)
}

/// Returns puts of the scenario's own tasks followed by the planned operations. All webhooks go to `receiver`
/// (`host:port`).
pub fn all_operations(scenario: &Scenario, planned: Vec<PlannedOperation>, receiver: &str) -> Vec<PlannedOperation> {
    let own = scenario.workload.tasks.iter().map(|(name, spec)| PlannedOperation {
        at: Millis(0),
        client: 0,
        node: 0,
        action: operations::put(name.clone(), spec.clone()),
    });
    redirect_webhooks(own.chain(planned).collect(), receiver)
}

/// Points every webhook in these operations at `receiver` (`host:port`).
pub fn redirect_webhooks(mut operations: Vec<PlannedOperation>, receiver: &str) -> Vec<PlannedOperation> {
    operations.iter_mut().for_each(|operation| change_specs(&mut operation.action, &|spec| redirect(spec, receiver)));
    operations
}

fn change_specs(action: &mut Action, change: &impl Fn(&mut TaskSpec)) {
    match action {
        Action::Put { spec, .. } | Action::PutInvalid { spec, .. } | Action::PreviewSpec { spec, .. } => change(spec),
        Action::Batch { items: lines } => lines.iter_mut().for_each(|item| change_specs(item, change)),
        _ => {}
    }
}

/// Points a task's webhook at the only receiver, whatever host the definition names.
fn redirect(spec: &mut TaskSpec, receiver: &str) {
    let Target::Http(target) = &mut spec.target else { return };
    let path = target.url.splitn(4, '/').nth(3).unwrap_or_default();
    target.url = format!("http://{receiver}/{path}");
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use campanile_model::NodeId;

    use super::faults::{ASYMMETRIC, FLAKY_RECEIVER, LOSE_NODE, PANIC, REMOVE_NODE, UPGRADE, minority};
    use super::*;
    use crate::plan::{NodeRole, NodeSelector, PlannedFault};
    use crate::scenario::{self, Swarm};

    fn scenario_with_faults(kinds: impl IntoIterator<Item = &'static str>) -> Scenario {
        let kinds = kinds.into_iter().map(str::to_owned).collect();
        Scenario { swarm: Some(Swarm { kinds, ..Swarm::default() }), ..Scenario::default() }
    }

    /// A seed that exposed a bug must keep exposing it.
    #[test]
    fn disabling_a_separate_fault_kind_changes_nothing_else() {
        let full = scenario_with_faults([]);
        let asymmetric = ASYMMETRIC.map(|kind| (kind, 5..40));
        for (disabled, seeds) in [(UPGRADE, 10..30), (FLAKY_RECEIVER, 90..101), (LOSE_NODE, 10..60), (PANIC, 15..35)]
            .into_iter()
            .chain(asymmetric)
        {
            let without =
                scenario_with_faults(scenario::faults::GENERATED.into_iter().filter(|kind| *kind != disabled));
            let mut affected = 0;
            for seed in 0..100 {
                let mut plan = plan(&full, full.start, seed);
                let fault_count = plan.faults.len();
                plan.faults.retain(|planned| planned.fault.name() != disabled);
                affected += u32::from(plan.faults.len() < fault_count);
                assert_eq!(plan, super::plan(&without, without.start, seed));
            }
            assert!(seeds.contains(&affected), "{disabled}: {affected} of 100 seeds");
        }
    }

    #[test]
    fn seeds_shrink_different_bounds() {
        let full = scenario_with_faults([]);
        let worlds: Vec<Bounds> = (0..200).map(|seed| bounds(&full, seed)).collect();
        for bound in Bound::ALL {
            let small: Vec<u64> = worlds.iter().filter_map(|world| world.get(bound.name()).copied()).collect();
            assert!((30..130).contains(&small.len()), "{} is small in {} of 200 worlds", bound.name(), small.len());
            assert!(small.iter().all(|amount| bound.small().contains(amount)));
        }
        let sizes: Vec<usize> = worlds.iter().map(Bounds::len).collect();
        assert!(sizes.iter().any(|size| *size < 6) && sizes.iter().any(|size| *size > Bound::ALL.len() / 2));
        let calm = Scenario { swarm: None, ..full.clone() };
        assert_eq!(bounds(&calm, 1), Bounds::new(), "a scenario without a swarm keeps the default bounds");
        let coarse = Scenario { time_scale: TimeScale::Coarse, ..full.clone() };
        assert_eq!(bounds(&coarse, 1), Bounds::new());
        let explicit = Scenario { bounds: Bounds::from([("plans".to_owned(), 99)]), ..full };
        assert!((0..9).all(|seed| bounds(&explicit, seed)["plans"] == 99));
    }

    #[test]
    fn a_majority_is_never_lost() {
        for nodes in 1..=7 {
            let scenario = Scenario { nodes, ..scenario_with_faults([LOSE_NODE]) };
            let mut most = 0;
            let end = scenario.span;
            for seed in 0..100 {
                let lost = plan(&scenario, scenario.start, seed).faults;
                assert!(lost.iter().all(|planned| planned.at < end && planned.duration.is_none()));
                most = most.max(lost.len());
            }
            assert_eq!(most, (nodes as usize - 1) / 2);
            let lose_leader = Fault::LoseNode { node: NodeSelector::Role(NodeRole::Leader) };
            for fault in [lose_leader, Fault::AddNode] {
                let faults = vec![PlannedFault { at: Millis(0), duration: None, fault }];
                let scenario = Scenario { faults, ..scenario.clone() };
                assert!((0..100).all(|seed| plan(&scenario, scenario.start, seed).faults.len() == 1));
            }
        }
    }

    #[test]
    fn every_cluster_size_occurs_and_three_most_often() {
        let open = Scenario { nodes: NODES_FROM_SEED, ..scenario_with_faults([]) };
        let sizes: Vec<u32> = (0..500).map(|seed| nodes(&open, seed)).collect();
        let count = |size| sizes.iter().filter(|generated| **generated == size).count();
        assert!((1..=7).all(|size| count(size) > 5) && (250..350).contains(&count(3)));
        assert!((0..100).all(|seed| nodes(&scenario_with_faults([]), seed) == 3));
    }

    /// A plan never destroys the only copy of data, and never partitions a single node.
    #[test]
    fn faults_never_destroy_the_data_of_any_cluster_size() {
        let names = |nodes, seed| -> Vec<&'static str> {
            let scenario = Scenario { nodes, ..scenario_with_faults([]) };
            plan(&scenario, scenario.start, seed).faults.iter().map(|planned| planned.fault.name()).collect()
        };
        let disks = |names: &[&str]| names.iter().filter(|name| matches!(**name, "wipe_disk" | "bit_flip")).count();
        for nodes in 1..=7 {
            let seeds: Vec<Vec<&str>> = (0..200).map(|seed| names(nodes, seed)).collect();
            assert_eq!(seeds.iter().map(|names| disks(names)).max(), Some(minority(nodes as usize)));
            assert!(seeds.iter().filter(|names| names.contains(&REMOVE_NODE)).all(|names| disks(names) == 0));
            assert_eq!(seeds.iter().flatten().any(|name| *name == "partition"), nodes > 1);
        }
    }

    /// Both directions matter, because either node may be the leader.
    #[test]
    fn every_pair_of_nodes_is_cut_one_way() {
        for nodes in 2..=5 {
            let scenario = Scenario { nodes, ..scenario_with_faults([]) };
            let faults = (0..500).flat_map(|seed| plan(&scenario, scenario.start, seed).faults);
            let links = faults.flat_map(|planned| match planned.fault {
                Fault::OneWay { from, to } => {
                    from.iter().flat_map(|from| to.iter().filter_map(move |to| from.id().zip(to.id()))).collect()
                }
                _ => Vec::new(),
            });
            let links: BTreeSet<(NodeId, NodeId)> = links.collect();
            assert_eq!(links.len(), (nodes * (nodes - 1)) as usize, "of {nodes} nodes: {links:?}");
        }
    }

    #[test]
    fn a_variant_has_the_same_world_and_other_requests() {
        let full = scenario::read_str(scenario::DEFAULT, "default".as_ref()).unwrap();
        for seed in [4, 7, 121] {
            let other = variant(seed, 3);
            assert_eq!((world_seed(seed), world_seed(other), variant(other, 3)), (seed, seed, other));
            let first = resolve_scenario(&full, seed);
            let second = resolve_scenario(&full, other);
            assert_eq!((first.nodes, first.start), (second.nodes, second.start));
            let first = plan(&full, first.start, seed);
            let second = plan(&full, second.start, other);
            assert_eq!((&first.faults, &first.bounds), (&second.faults, &second.bounds));
            assert_ne!(first.operations, second.operations);
        }
    }

    /// Everything that a seed does must be in its expanded scenario, or `shrink` could not reduce it.
    #[test]
    fn an_expanded_scenario_has_the_same_plan_as_its_seed() {
        let full = scenario::read_str(scenario::DEFAULT, "default".as_ref()).unwrap();
        for seed in 0..12 {
            let text = expand_scenario(&full, seed).text().unwrap();
            let written = scenario::read_str(&text, "written".as_ref()).unwrap();
            let resolved = resolve_scenario(&full, seed);
            let start = super::start(&full, seed);
            let written_plan = written.plan().unwrap_or_else(|| plan(&written, start, seed));
            assert_eq!((written_plan, super::start(&written, seed)), (plan(&resolved, start, seed), start));
            assert_eq!(written.nodes, resolved.nodes);
            assert_eq!((&written.workload.tasks, written.span), (&resolved.workload.tasks, resolved.span));
            assert_eq!(expand_scenario(&written, seed), written);
        }
        // One seed in four starts just before a daylight-saving change. The swarm selects that, and an expanded
        // scenario has no swarm.
        assert_ne!(super::start(&full, 3), super::start(&full, 4));
    }
}
