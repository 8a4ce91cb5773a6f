//! Validates a parsed scenario: faults and nodes must exist, numbers must be in range, and expectations must be
//! achievable.

use std::collections::BTreeMap;

use campanile_model::{Code, Millis, NodeId, Target, TaskSpec};
use campanile_seam::sim::{Bound, Mark};
use campanile_server::check_definition;

use super::validation::{ValidationError, check_task, describe, unknown_name};
use super::{NODES_FROM_SEED, Scenario, TimeScale, Workload, faults, workflows, zones};
use crate::plan::action::{Action, UNNAMED};
use crate::plan::{Fault as Kind, NodeRole, NodeSelector, PlannedFault};

type Result<T = ()> = std::result::Result<T, ValidationError>;

fn require(condition: bool, path: &[&str], message: impl FnOnce() -> String) -> Result {
    if condition { Ok(()) } else { Err(ValidationError::new(path, message())) }
}

/// Validates a whole scenario.
pub fn validate(scenario: &Scenario) -> Result {
    let Scenario { nodes, span, .. } = scenario;
    require(*nodes == NODES_FROM_SEED || (1..=7).contains(nodes), &["nodes"], || {
        format!("`nodes` is {nodes}; use 1 to 7, or \"drawn\"")
    })?;
    let is_explicit = !scenario.faults.is_empty() || !scenario.workload.operations.is_empty();
    require(*nodes != NODES_FROM_SEED || !is_explicit, &["nodes"], || {
        "explicit faults and operations need a fixed number of nodes; set `nodes` to 1 to 7".into()
    })?;
    require(span.0 > 0, &["span"], || "`span` must be longer than 0".into())?;
    require(span.0 <= Millis::from_days(3660).0, &["span"], || format!("`span` is {span}; the maximum is ten years"))?;
    require(!scenario.final_phase || scenario.time_scale == TimeScale::Normal, &["final_phase"], || {
        "`final_phase` cannot be combined with `time_scale = \"coarse\"`".into()
    })?;
    require(scenario.random_worlds <= 100, &["random_worlds"], || {
        "`random_worlds` is a percentage; use 0 to 100".into()
    })?;
    let may_be_throttled = scenario.random_worlds > 0 || scenario.world.throttle.0 > 0;
    require(!may_be_throttled || scenario.time_scale == TimeScale::Normal, &["time_scale"], || {
        "`throttle` and `random_worlds` cannot be combined with `time_scale = \"coarse\"`".into()
    })?;
    require(scenario.settings.is_default() || scenario.time_scale == TimeScale::Normal, &["settings"], || {
        "`settings` cannot be combined with `time_scale = \"coarse\"`, which sets the same timeouts".into()
    })?;
    scenario.settings.check()?;
    scenario.world.check(*nodes)?;
    zones::check(scenario)?;
    check_workload(scenario)?;
    check_definitions(scenario)?;
    workflows::check(scenario)?;
    for (i, planned) in scenario.faults.iter().enumerate() {
        check_fault(scenario, planned).map_err(|(field, message)| {
            let mut path = vec!["faults".to_string(), i.to_string()];
            path.push(field.into());
            ValidationError { path, message: format!("{}: {message}", planned.fault.name()) }
        })?;
    }
    check_lost_nodes(scenario)?;
    check_swarm(scenario)?;
    check_bounds(scenario)?;
    check_expectations(scenario)
}

/// Checks that each bound exists and is large enough for the product's guarantees to hold.
fn check_bounds(scenario: &Scenario) -> Result {
    for (name, amount) in &scenario.bounds {
        let path = ["bounds", name.as_str()];
        let Some(bound) = Bound::by_name(name) else {
            return Err(ValidationError::new(
                path,
                unknown_name("bound", name, Bound::ALL.iter().map(|bound| bound.name())),
            ));
        };
        let min = *bound.small().start();
        require(*amount >= min, &path, || {
            format!("{amount} is less than {min}, the smallest value for which the guarantees hold")
        })?;
    }
    Ok(())
}

fn check_workload(scenario: &Scenario) -> Result {
    let workload = &scenario.workload;
    let path = |key| ["workload", key];
    let has_workflows = !workload.workflows.is_empty() || workload.random_workflows > 0;
    let shares = [
        ("calendars", workload.random_calendars),
        ("events", workload.random_events),
        ("jobs", workload.random_jobs),
        ("machines", workload.random_machines),
        ("functions", workload.random_functions),
        ("recovery", workload.random_recovery),
        ("restores", workload.random_restores),
        ("definitions", workload.random_definitions),
    ];
    let is_empty = workload.tasks.is_empty()
        && workload.definitions.tasks.is_empty()
        && workload.clients == 0
        && workload.operations.is_empty()
        && !workload.workers
        && !workload.auth
        && !workload.rules
        && !has_workflows
        && shares.iter().all(|(_, percentage)| *percentage == 0);
    require(!is_empty, &["workload"], || {
        "the workload is empty; set `tasks`, `clients`, `operations`, `workers`, `auth` or `workflows`".into()
    })?;
    require(!has_workflows || scenario.time_scale == TimeScale::Normal, &["time_scale"], || {
        "workflows cannot be combined with `time_scale = \"coarse\"`, because worker timeouts are not scaled".into()
    })?;
    require(workload.random_workflows <= 100, &path("random_workflows"), || {
        "`random_workflows` is a percentage of the seeds; use 0 to 100".into()
    })?;
    require(workload.random_confirms <= 100, &path("random_confirms"), || {
        "`random_confirms` is a percentage of the seeds; use 0 to 100".into()
    })?;
    let is_open = scenario.swarm.is_some() && scenario.faults.is_empty() && scenario.time_scale == TimeScale::Normal;
    for (field, percentage) in [("random_deep", workload.random_deep), ("random_rules", workload.random_rules)] {
        require(percentage <= 100, &path(field), || format!("`{field}` is a percentage of the seeds; use 0 to 100"))?;
        require(percentage == 0 || is_open, &path(field), || {
            format!(
                "`{field}` chooses the faults of its seeds; it needs a `swarm`, no [[faults]] and the normal `time_scale`"
            )
        })?;
        require(percentage == 0 || scenario.expect == super::Expect::default(), &path(field), || {
            format!("the seeds of `{field}` replace the workload that [expect] is about; remove one of the two")
        })?;
    }
    let is_one_healthy_node = scenario.nodes == 1 && scenario.swarm.is_none() && scenario.faults.is_empty();
    let is_local =
        !workload.auth && workload.clients == 0 && workload.operations.is_empty() && workload.random_restores == 0;
    require(!workload.rules || (is_one_healthy_node && is_local && !scenario.final_phase), &path("rules"), || {
        "`rules` needs `nodes = 1`, and no faults, `final_phase`, `clients`, `operations`, `auth` or `random_restores`"
            .into()
    })?;
    for (what, percentage) in shares {
        let field = format!("random_{what}");
        require(percentage <= 100, &["workload", &field], || {
            format!("`{field}` is a percentage of the seeds; use 0 to 100")
        })?;
        require(percentage == 0 || scenario.time_scale == TimeScale::Normal, &["time_scale"], || {
            format!("{what} cannot be combined with `time_scale = \"coarse\"`, because worker timeouts are not scaled")
        })?;
    }
    require(!workload.workers || scenario.time_scale == TimeScale::Normal, &path("workers"), || {
        "`workers` cannot be combined with `time_scale = \"coarse\"`, because worker timeouts are not scaled".into()
    })?;
    check_clients(scenario)?;
    check_tasks(scenario)?;
    check_operations(scenario)
}

fn check_clients(scenario: &Scenario) -> Result {
    let workload = &scenario.workload;
    let path = |key| ["workload", key];
    require((workload.clients == 0) == (workload.operations_per_second == 0), &["workload"], || {
        "`clients` and `operations_per_second` must be set together, but one of them is 0".into()
    })?;
    require(workload.clients <= 1000, &path("clients"), || "`clients` must be at most 1000".into())?;
    require(workload.operations_per_second <= 10_000, &path("operations_per_second"), || {
        "`operations_per_second` must be at most 10000".into()
    })?;
    require(workload.operations.is_empty() || workload.clients == 0, &path("operations"), || {
        "explicit operations cannot be combined with generated ones; remove `clients`".into()
    })?;
    require(workload.operations.is_empty() || scenario.swarm.is_none(), &path("operations"), || {
        "explicit operations cannot be combined with a swarm; list the faults under [[faults]]".into()
    })
}

fn check_tasks(scenario: &Scenario) -> Result {
    for (name, spec) in &scenario.workload.tasks {
        check_task(scenario, name, spec).map_err(|message| {
            ValidationError::new(["workload", "tasks", name], format!("task {name:?}: {message}"))
        })?;
        require(spec.target.workflow().is_none() && spec.calendars().is_empty(), &["workload", "tasks", name], || {
            format!("task {name:?} is a workflow or has a calendar, so `operations` cannot name it; use `jobs`")
        })?;
    }
    Ok(())
}

fn check_operations(scenario: &Scenario) -> Result {
    for (i, operation) in scenario.workload.operations.iter().enumerate() {
        let field_path = |field: &str| vec!["workload".into(), "operations".into(), i.to_string(), field.into()];
        if operation.at >= scenario.span {
            let message = format!("the operation is at {}, and the span ends at {}", operation.at, scenario.span);
            return Err(ValidationError { path: field_path("at"), message });
        }
        if operation.node > scenario.nodes {
            let message = format!("there is no node {}; the nodes are 1 to {}", operation.node, scenario.nodes);
            return Err(ValidationError { path: field_path("node"), message });
        }
        let puts = match &operation.action {
            Action::Batch { items: lines } => lines,
            single => std::slice::from_ref(single),
        };
        for action in puts {
            let Action::Put { name, spec, .. } = action else { continue };
            // The cluster assigns a name to an unnamed task.
            let checked = if name.is_empty() || name == UNNAMED { "unnamed" } else { name };
            match check_definition(checked, spec, scenario.start) {
                // Whether any occurrence is left depends on when the request is sent, so the cluster decides that.
                Err(rejection) if rejection.code == Code::NeverOccurs => {}
                result => result.map_err(describe).map_err(|message| ValidationError {
                    path: field_path("action"),
                    message: format!("task {name:?}: {message}"),
                })?,
            }
        }
    }
    Ok(())
}

/// Checks the definitions, and the jobs and samples that refer to them.
fn check_definitions(scenario: &Scenario) -> Result {
    let Workload { definitions, jobs, samples, random_definitions, .. } = &scenario.workload;
    let invalid =
        |name: &str, why: &str| ValidationError::new(["workload", "tasks", name], format!("task {name:?}: {why}"));
    definitions.check(scenario.start).map_err(|(name, why)| invalid(name, &why))?;
    let needs_worker = |(_, spec): &(&String, &TaskSpec)| !matches!(spec.target, Target::Http(_));
    if let Some((name, _)) =
        definitions.tasks.iter().find(needs_worker).filter(|_| scenario.time_scale != TimeScale::Normal)
    {
        return Err(invalid(name, "only webhooks can be simulated with `time_scale = \"coarse\"`"));
    }
    require(*random_definitions == 0 || definitions.is_empty(), &["workload", "random_definitions"], || {
        "cannot be combined with definitions of your own".into()
    })?;
    check_fast_forward(scenario)?;
    samples.check(definitions).map_err(|message| ValidationError::new(["workload", "samples"], message))?;
    for (i, job) in jobs.iter().enumerate() {
        let invalid = |(field, message)| ValidationError::new(["workload", "jobs", &i.to_string(), field], message);
        job.check(definitions, scenario.span).map_err(invalid)?;
    }
    Ok(())
}

/// Other workloads and clock faults are judged by clocks that do not skip.
fn check_fast_forward(scenario: &Scenario) -> Result {
    let Workload { definitions, jobs, samples, random_definitions, fast_forward, .. } = scenario.workload.clone();
    let alone = Workload { definitions, jobs, samples, random_definitions, fast_forward, ..Workload::default() };
    let is_alone = alone == scenario.workload
        && scenario.swarm.is_none()
        && !scenario.final_phase
        && scenario.time_scale == TimeScale::Normal
        && !scenario.faults.iter().any(|planned| planned.fault.name().starts_with("clock"));
    require(fast_forward.is_none() || is_alone, &["workload", "fast_forward"], || {
        "`fast_forward` is for definitions alone, without other workloads, `swarm`, `final_phase`, `time_scale` or \
         clock faults"
            .into()
    })
}

type FieldResult = std::result::Result<(), (&'static str, String)>;

fn check_fault(scenario: &Scenario, planned: &PlannedFault) -> FieldResult {
    let span = scenario.span;
    if planned.at >= span {
        return Err(("at", format!("begins at {}, and the span ends at {span}", planned.at)));
    }
    if planned.duration == Some(Millis(0)) {
        return Err(("for", "`for` must be longer than 0".into()));
    }
    let positive = |field, value: Millis| if value.0 > 0 { Ok(()) } else { Err((field, "must not be 0".into())) };
    let per_mille = |value: u32| match value {
        1..=1000 => Ok(()),
        _ => Err(("per_mille", format!("`per_mille` is {value}; use 1 to 1000"))),
    };
    planned.fault.every().map_or(Ok(()), |every| positive("every", every))?;
    match &planned.fault {
        Kind::Partition { side } => check_side(scenario, "side", side)?,
        Kind::OneWay { from, to } => {
            check_side(scenario, "from", from)?;
            check_side(scenario, "to", to)?;
            match from.iter().filter(|node| to.contains(node)).find(|node| is_one_node(node)) {
                Some(NodeSelector::Node(node)) => return Err(("to", format!("node {node} is on both sides"))),
                Some(_) => return Err(("to", "the leader is on both sides".into())),
                None => {}
            }
        }
        Kind::Loss { per_mille: share } | Kind::Replay { per_mille: share } => per_mille(*share)?,
        Kind::ReceiverFlaky { per_mille: share } => per_mille(*share)?,
        Kind::Panic { part: Some(part), .. } if !faults::COMPONENTS.contains(&part.as_str()) => {
            return Err(("part", unknown_name("part", part, faults::COMPONENTS)));
        }
        Kind::LoseNode { .. } if planned.duration.is_some() => {
            return Err(("for", "a lost node never comes back; remove `for`, or use the fault kill".into()));
        }
        Kind::WipeFounder | Kind::RevertDisk { .. } if scenario.nodes < 3 => {
            return Err(("fault", "the cluster needs three nodes to keep a majority".into()));
        }
        Kind::Delay { min, max } if min > max => return Err(("min", format!("{min} is more than max, {max}"))),
        Kind::Delay { max, .. } => positive("max", *max)?,
        Kind::SlowDisk { sync, .. } => positive("sync", *sync)?,
        Kind::ClockJump { by_ms: 0, .. } => return Err(("by_ms", "must not be 0".into())),
        Kind::ClockDrift { ppm, .. } if *ppm == 0 || ppm.abs() > 500_000 => {
            return Err(("ppm", format!("`ppm` is {ppm}; use -500000 to 500000, except 0")));
        }
        Kind::ReceiverAnswers { status } if !(200..=599).contains(status) => {
            return Err(("status", format!("{status} is not a valid response status; use 200 to 599")));
        }
        Kind::ReceiverSlow { by } | Kind::SlowLookups { by } => positive("by", *by)?,
        _ => {}
    }
    target_node(&planned.fault).map_or(Ok(()), |node| scenario.check_node(node).map_err(|message| ("node", message)))
}

/// Returns whether a selector stands for the same node wherever a fault has it.
fn is_one_node(selector: &NodeSelector) -> bool {
    matches!(selector, NodeSelector::Node(_) | NodeSelector::Role(NodeRole::Leader))
}

/// Returns the node that a fault targets by id, if any.
fn target_node(fault: &Kind) -> Option<NodeId> {
    let selector = match fault {
        Kind::InboundCut { node } | Kind::OutboundCut { node } => node,
        Kind::PeerPortClosed { node } | Kind::WrongAddress { node } => node,
        Kind::Isolate { node } | Kind::Flap { node, .. } | Kind::Clog { node } | Kind::Kill { node } => node,
        Kind::PowerCut { node } | Kind::RestartStorm { node, .. } | Kind::Pause { node } => node,
        Kind::Terminate { node } | Kind::LoseNode { node } | Kind::SlowDisk { node, .. } | Kind::FailSync { node } => {
            node
        }
        Kind::DiskErrors { node } | Kind::DiskFull { node } | Kind::BitFlip { node } | Kind::RepairState { node } => {
            node
        }
        Kind::WipeDisk { node } | Kind::ClockJump { node, .. } | Kind::ClockDrift { node, .. } => node,
        Kind::Panic { node, .. } | Kind::ClockFreeze { node } | Kind::RemoveNode { node } => node,
        Kind::RevertDisk { node } => node,
        _ => return None,
    };
    selector.id()
}

fn check_side(scenario: &Scenario, field: &'static str, side: &[NodeSelector]) -> FieldResult {
    for node in side.iter().filter_map(NodeSelector::id) {
        scenario.check_node(node).map_err(|message| (field, message))?;
    }
    if side.is_empty() || side.len() >= scenario.nodes as usize {
        return Err((
            field,
            format!(
                "has {} of {} nodes; a side needs at least one node and must leave out at least one",
                side.len(),
                scenario.nodes
            ),
        ));
    }
    Ok(())
}

/// Checks that a majority survives the `lose_node` and `wipe_disk` faults. Otherwise the cluster could never converge after the faults
/// end.
fn check_lost_nodes(scenario: &Scenario) -> Result {
    let max_lost = (scenario.nodes.max(1) as usize - 1) / 2;
    let wipes = scenario.faults.iter().enumerate().filter(|(_, planned)| planned.fault.name() == "wipe_disk");
    let mut wiped_at: BTreeMap<Millis, usize> = BTreeMap::new();
    for (i, planned) in wipes {
        let together = wiped_at.entry(planned.at).or_default();
        *together += 1;
        if *together > max_lost.max(1) {
            let message = format!("wipe_disk: {together} of {} disks at once leave no majority", scenario.nodes);
            return Err(ValidationError::new(["faults", &i.to_string(), "fault"], message));
        }
    }
    let mut losses = scenario.faults.iter().enumerate().filter(|(_, planned)| planned.fault.name() == "lose_node");
    match losses.nth(max_lost) {
        None => Ok(()),
        Some((i, _)) => {
            let message = format!(
                "lose_node: a cluster of {} nodes can lose at most {max_lost} and keep a majority",
                scenario.nodes
            );
            Err(ValidationError::new(["faults", &i.to_string(), "fault"], message))
        }
    }
}

fn check_swarm(scenario: &Scenario) -> Result {
    let Some(swarm) = &scenario.swarm else { return Ok(()) };
    for (i, name) in swarm.kinds.iter().enumerate() {
        let message = match faults::by_name(name) {
            None => unknown_name("fault", name, faults::GENERATED),
            Some(_) if faults::GENERATED.contains(&name.as_str()) => continue,
            Some(_) => format!("a swarm cannot generate {name}; list it under [[faults]]"),
        };
        return Err(ValidationError::new(["swarm", "kinds", &i.to_string()], message));
    }
    require(swarm.every.0 > 0, &["swarm", "every"], || "`every` must not be 0".into())?;
    require(swarm.longest.0 > 0, &["swarm", "longest"], || "`longest` must not be 0".into())
}

/// Rejects expectations that no run could meet.
fn check_expectations(scenario: &Scenario) -> Result {
    let expect = &scenario.expect;
    for (i, mark) in expect.marks.iter().enumerate() {
        require(Mark::by_name(mark).is_some(), &["expect", "marks", &i.to_string()], || {
            unknown_name("mark", mark, Mark::ALL.iter().map(|mark| mark.name()))
        })?;
    }
    if let Some(lateness) = expect.max_lateness {
        require(lateness.0 >= 1, &["expect", "max_lateness"], || {
            "can never be met: a fire needs a commit, and clocks have a resolution of 1ms".into()
        })?;
    }
    let ends = |planned: &PlannedFault| planned.duration.is_some_and(|lasts| planned.at.0 + lasts.0 < scenario.span.0);
    let is_unresponsive = |fault: &Kind| matches!(fault, Kind::ReceiverGone | Kind::ReceiverHangs);
    let endless_outage = scenario.faults.iter().find(|planned| is_unresponsive(&planned.fault) && !ends(planned));
    let failing = |fault: &Kind| matches!(fault, Kind::ReceiverAnswers { status } if *status >= 300);
    let endless_failure = scenario.faults.iter().find(|planned| failing(&planned.fault) && !ends(planned));
    for (is_expected, name) in
        [(expect.no_missed, "no_missed"), (expect.all_succeed, "all_succeed"), (expect.no_repeats, "no_repeats")]
    {
        if let Some(fault) = endless_outage.filter(|_| is_expected) {
            let what = fault.fault.name();
            let error_at = fault.at;
            return Err(ValidationError::new(
                ["expect", name],
                format!(
                    "can never be met: {what} begins at {error_at} and never ends, so no later webhook is delivered"
                ),
            ));
        }
    }
    match endless_failure.filter(|_| expect.all_succeed) {
        Some(fault) => {
            let message = format!("can never be met: the receiver rejects every request from {} on", fault.at);
            Err(ValidationError::new(["expect", "all_succeed"], message))
        }
        None => Ok(()),
    }
}
