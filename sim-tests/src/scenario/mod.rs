//! Scenarios. A scenario describes the cluster, workload, faults, duration and expectations. With a seed, it defines
//! one simulation.

use std::collections::BTreeMap;

use campanile_model::{Millis, NodeId, TaskSpec, Timestamp};
use serde::{Deserialize, Deserializer, Serialize};

mod brief;
mod check;
pub mod definitions;
mod fault_entries;
pub mod faults;
pub mod jobs;
pub mod labels;
pub(crate) mod nearest;
mod read;
pub mod receiver_paths;
pub mod settings;
#[cfg(test)]
mod stories_tests;
mod validation;
pub mod workflows;
pub mod world;
pub mod zones;

pub use nearest::nearest;
pub use read::{ScenarioError, read, read_str};

use crate::plan::{Bounds, Plan, PlannedFault, PlannedOperation};

/// The scenario that is used when none is given.
pub const DEFAULT: &str = include_str!("../../scenarios/default.toml");

/// The scenario that takes the place of another in its rule seeds.
pub const RULES: &str = include_str!("../../scenarios/rules.toml");

/// The value of `nodes` that lets the seed choose the cluster size. A file writes it as `"drawn"`.
pub const NODES_FROM_SEED: u32 = 0;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Scenario {
    pub name: String,
    /// A one-sentence description.
    pub about: String,
    /// The cluster size: 1 to 7, or [`NODES_FROM_SEED`].
    #[serde(with = "size")]
    pub nodes: u32,
    /// The zone in which the leader should be.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preferred_zone: Option<String>,
    /// The true wall clock time at the start.
    pub start: Timestamp,
    /// The workload and the faults begin this long after `start`. By default they begin once the cluster is ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warm_up: Option<Millis>,
    /// How long the workload and the faults run, in simulated time.
    pub span: Millis,
    pub time_scale: TimeScale,
    /// The seed that is used when none is given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// The percentage of seeds that draw a slow world in place of `world`.
    pub random_worlds: u32,
    #[serde(skip_serializing_if = "world::World::is_default")]
    pub world: world::World,
    #[serde(skip_serializing_if = "zones::Zones::is_empty")]
    pub zones: zones::Zones,
    #[serde(skip_serializing_if = "settings::Settings::is_default")]
    pub settings: settings::Settings,
    pub workload: Workload,
    /// Explicitly listed faults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<PlannedFault>,
    /// Generates additional faults from the seed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swarm: Option<Swarm>,
    /// The product's limits that differ from their defaults. With a swarm, the seed may change more of them.
    #[serde(skip_serializing_if = "Bounds::is_empty")]
    pub bounds: Bounds,
    /// Whether a final phase runs after the cluster has healed. In it, every operation must be served and every task
    /// must fire promptly. Not available with `time_scale = "coarse"`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub final_phase: bool,
    pub expect: Expect,
}

/// Scales the timeouts between nodes. Long spans are affordable only with slow timeouts, and the verdict says when they
/// were used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TimeScale {
    /// The product's default timing.
    #[default]
    Normal,
    /// Heartbeats, elections and leases are a thousand times slower.
    Coarse,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Workload {
    /// The plain webhooks to create at the start, by name. Reading a file moves its other tasks to `definitions`.
    pub tasks: BTreeMap<String, TaskSpec>,
    #[serde(skip_serializing_if = "definitions::Definitions::is_empty")]
    pub definitions: definitions::Definitions,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<jobs::Job>,
    #[serde(skip_serializing_if = "jobs::Samples::is_empty")]
    pub samples: jobs::Samples,
    /// After the faults, the clocks skip the waits of the definitions. Their schedules go on for this much longer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fast_forward: Option<Millis>,
    /// The number of clients. Each puts, updates, pauses, resumes, triggers, deletes and reads its own tasks, as
    /// generated from the seed.
    pub clients: u32,
    /// The combined rate of all clients.
    pub operations_per_second: u32,
    /// Enables the workload of queues and workers for every seed. See [`crate::workload::workers`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub workers: bool,
    /// Enables authentication and its workload for every seed. See [`crate::workload::auth`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auth: bool,
    /// Workflows to create and run, by name. See [`crate::workload::workflows`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub workflows: workflows::Scripts,
    /// The percentage of seeds that also run generated workflows.
    pub random_workflows: u32,
    /// The percentage of seeds that also run the calendar workload. See [`crate::workload::calendars`].
    pub random_calendars: u32,
    /// The percentage of seeds that also run the event workload. See [`crate::workload::events`].
    pub random_events: u32,
    /// The percentage of seeds that also run the job workload. See [`crate::workload::jobs`].
    pub random_jobs: u32,
    /// The percentage of seeds that also run the recovery workload. See [`crate::workload::recovery`].
    pub random_recovery: u32,
    /// The percentage of seeds that also run the machine workload. See [`crate::workload::machines`].
    pub random_machines: u32,
    /// The percentage of seeds that also run durable functions. See [`crate::workload::recovery::functions`].
    pub random_functions: u32,
    /// The percentage of seeds in which the workers of the worker and job workloads claim with `confirm`.
    pub random_confirms: u32,
    /// The percentage of seeds that also run the restore workload. See [`crate::workload::restore`].
    pub random_restores: u32,
    /// The percentage of seeds whose `definitions` are generated.
    pub random_definitions: u32,
    /// The percentage of seeds that go deep into one part of the product. See [`crate::workload::generate`].
    pub random_deep: u32,
    /// The workflow, recovery and function workloads have more clients. Orders also meet more failures, and deploys that
    /// strand runs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deep: bool,
    /// The percentage of seeds that run [`RULES`] instead.
    pub random_rules: u32,
    /// Makes every seed a rule seed. See [`crate::workload::rules`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rules: bool,
    /// Explicit operations, written by hand or by `shrink`. If there are any, the seed generates no plan.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<PlannedOperation>,
}

impl Workload {
    /// Returns the workload without the parts that a seed generates.
    pub fn listed_only(&self) -> Self {
        let Self { tasks, definitions, jobs, samples, fast_forward, workflows, rules, operations, .. } = self.clone();
        Self { tasks, definitions, jobs, samples, fast_forward, workflows, rules, operations, ..Self::default() }
    }
}

/// Configures the generated faults. Each seed enables a random subset of the kinds (swarm testing).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Swarm {
    /// The names of the allowed fault kinds. Empty means those of [`faults::GENERATED`].
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "non_empty")]
    pub kinds: Vec<String>,
    /// The average interval between faults.
    pub every: Millis,
    /// The maximum duration of a fault.
    pub longest: Millis,
}

/// Rejects an explicit `[]`, which looks like "no kinds" but would enable all of them.
fn non_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let names = Vec::<String>::deserialize(deserializer)?;
    if names.is_empty() {
        return Err(serde::de::Error::custom("`kinds` is empty; name at least one kind, or omit `kinds` to allow all"));
    }
    Ok(names)
}

impl Default for Swarm {
    fn default() -> Self {
        Self { kinds: Vec::new(), every: Millis::from_secs(5), longest: Millis::from_secs(15) }
    }
}

/// Conditions that must hold in addition to the invariants.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Expect {
    /// The maximum delay between an occurrence's due time and its fire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lateness: Option<Millis>,
    /// The maximum delay between a run's due time and its arrival at a receiver or worker that accepts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_arrival_lateness: Option<Millis>,
    /// No occurrence is missed or coalesced.
    pub no_missed: bool,
    /// No run arrives again, unless its receiver or worker refused it.
    pub no_repeats: bool,
    /// Every run succeeds.
    pub all_succeed: bool,
    /// No run fails or times out. Unlike `all_succeed`, it allows runs that are cancelled, missed or still waiting.
    pub none_fail: bool,
    /// The runs of the definitions end, or are still making progress when the simulation does.
    pub none_stuck: bool,
    /// Coverage marks that must be hit. The names are those of [`campanile_seam::sim::Mark`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub marks: Vec<String>,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            name: String::new(),
            about: String::new(),
            nodes: 3,
            preferred_zone: None,
            // 2026-01-05T00:00:00Z, a Monday.
            start: Timestamp::from_millis(1_767_571_200_000),
            warm_up: None,
            span: Millis::from_secs(60),
            time_scale: TimeScale::Normal,
            seed: None,
            random_worlds: 0,
            world: world::World::default(),
            zones: zones::Zones::default(),
            settings: settings::Settings::default(),
            workload: Workload::default(),
            faults: Vec::new(),
            swarm: None,
            bounds: Bounds::new(),
            final_phase: false,
            expect: Expect::default(),
        }
    }
}

impl Scenario {
    /// Returns the plan if the scenario lists explicit operations. The seed then generates neither faults nor
    /// operations.
    pub fn plan(&self) -> Option<Plan> {
        (!self.workload.operations.is_empty()).then(|| Plan {
            faults: self.faults.clone(),
            operations: self.workload.operations.clone(),
            bounds: self.bounds.clone(),
        })
    }

    /// Returns a copy of the scenario with `plan` in place of its generated faults and operations.
    pub fn with_plan(&self, plan: &Plan) -> Self {
        let mut scenario = self.clone();
        scenario.faults.clone_from(&plan.faults);
        scenario.workload.operations.clone_from(&plan.operations);
        scenario.bounds.clone_from(&plan.bounds);
        scenario.workload.clients = 0;
        scenario.workload.operations_per_second = 0;
        scenario.swarm = None;
        scenario
    }

    /// Returns whether seeds generate the faults and every workload, which together exercise all checkers.
    pub fn is_generated(&self) -> bool {
        let Workload { clients, random_workflows, random_calendars, random_events, .. } = self.workload;
        let shares = [
            random_workflows,
            random_calendars,
            random_events,
            self.workload.random_jobs,
            self.workload.random_recovery,
            self.workload.random_machines,
            self.workload.random_functions,
            self.workload.random_restores,
            self.workload.random_rules,
        ];
        clients > 0 && self.swarm.is_some() && !shares.contains(&0)
    }

    /// Checks that a node id can exist: the ids are those of the initial nodes, plus one for each node that joins.
    fn check_node(&self, node: NodeId) -> Result<(), String> {
        let joins = self.faults.iter().filter(|planned| planned.fault.adds_node()).count();
        let last = u64::from(self.nodes) + joins as u64;
        match node.0 {
            id if (1..=last).contains(&id) => Ok(()),
            id => Err(format!("there is no node {id}; the nodes are 1 to {last}")),
        }
    }

    /// Serializes the scenario as self-contained TOML, with the tasks from referenced files inlined.
    pub fn text(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(self)
    }
}

/// The serde format of `nodes`: a number, or `"drawn"`.
mod size {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::NODES_FROM_SEED;

    const WORD: &str = "drawn";

    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a number of nodes, or \"drawn\"")]
    enum NumberOrWord {
        Number(u32),
        Word(Word),
    }

    #[derive(Deserialize)]
    enum Word {
        #[serde(rename = "drawn")]
        Drawn,
    }

    pub fn serialize<S: Serializer>(nodes: &u32, serializer: S) -> Result<S::Ok, S::Error> {
        if *nodes == NODES_FROM_SEED { serializer.serialize_str(WORD) } else { serializer.serialize_u32(*nodes) }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
        match NumberOrWord::deserialize(deserializer)? {
            // Reject a literal 0, which would otherwise mean `"drawn"`.
            NumberOrWord::Number(NODES_FROM_SEED) => {
                Err(serde::de::Error::custom("`nodes` is 0; use 1 to 7, or \"drawn\""))
            }
            NumberOrWord::Number(nodes) => Ok(nodes),
            NumberOrWord::Word(Word::Drawn) => Ok(NODES_FROM_SEED),
        }
    }

    /// Deserializes an optional `nodes` field.
    pub fn optional<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
        deserialize(deserializer).map(Some)
    }
}
