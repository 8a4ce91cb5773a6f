//! Generates the operations of a scenario's final phase, which runs after all faults have ended.
//!
//! Only the target nodes, some definitions and small time offsets depend on the seed. Every checker therefore has
//! something to check in every simulation, whatever the faults did to the rest ([`crate::checks`] states the
//! minimum). The runs end a few seconds after the last occurrence, so that the cluster can converge again.

use campanile_model::{Millis, NodeId, TaskSpec, Timestamp};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Value, json};

use super::faults::variant_stream;
use super::operations::put;
use super::spec::{TimeContext, invalid_spec, parse_spec};
use super::staged::{has_host_backlog, host_backlog};
use crate::history::{Action, LedgerFilter, Paging, TaskFilter};
use crate::plan::{Bounds, PlannedOperation};
use crate::scenario::TimeScale;
use crate::scenario::receiver_paths::FINAL_PHASE_PATHS;

/// No occurrence is later than this after the start of the phase.
const DURATION: Millis = Millis::from_secs(10);
/// The client number of this phase, distinct from those in plans.
const CLIENT: u32 = 1000;

/// Generates the operations of a final phase that begins at `start`, for these members and bounds.
pub fn final_phase_operations(nodes: &[NodeId], start: Timestamp, seed: u64, bounds: &Bounds) -> Vec<PlannedOperation> {
    let mut rng = variant_stream(seed, *b"closing-");
    let backlog = if has_host_backlog(bounds) { host_backlog(nodes.len()) } else { Vec::new() };
    let mut operations: Vec<PlannedOperation> = actions(&mut rng, start)
        .into_iter()
        .chain(backlog)
        .map(|(at, action)| {
            let node = nodes.get(rng.random_range(0..nodes.len().max(1))).map_or(0, |node| node.0 as u32);
            PlannedOperation { at: Millis(at), client: CLIENT, node, action }
        })
        .collect();
    operations.sort_by_key(|operation| operation.at);
    operations
}

fn actions(rng: &mut SmallRng, start: Timestamp) -> Vec<(u64, Action)> {
    let end_at = start.saturating_add(DURATION).to_string();
    let task = |path: &str, schedules: Value, overrides: Value| -> TaskSpec {
        let mut fields = json!({
            "schedules": schedules,
            "target": {"http": {"url": format!("http://receiver{path}")}},
            "end_at": end_at,
            "timeout": "1s",
            "payload": {"closing": path},
        });
        if let (Value::Object(fields), Value::Object(overrides)) = (&mut fields, overrides) {
            fields.extend(overrides);
        }
        match fields {
            Value::Object(fields) => parse_spec(fields),
            _ => unreachable!("it was written as an object"),
        }
    };
    // Long before the final state is read, so that retention has removed the old runs by then.
    let soon = start.saturating_add(Millis::from_secs(6)).to_string();
    let every = |millis: u64| json!([{"every": format!("{millis}ms")}]);
    let [steady, failing, slow, buffering, four_runs, self_deleting, short_retention, cron, once, pausing] =
        ["steady", "failing", "slow", "waiting", "few", "last", "kept", "cron", "once", "pausing"]
            .map(|suffix| format!("closing-{suffix}"));
    let retry = json!({"max_attempts": 4, "initial": "200ms", "factor": 2, "max": "600ms", "jitter": 0.5});
    let definitions = [
        (&steady, task("/hook", every(400), json!({}))),
        (&failing, task(FINAL_PHASE_PATHS.failing, every(900), json!({"retry": retry.clone()}))),
        (&slow, task(FINAL_PHASE_PATHS.slow, every(600), json!({"overlap": "skip", "retry": {"max_attempts": 1}}))),
        (
            &buffering,
            task(FINAL_PHASE_PATHS.slow, every(700), json!({"overlap": "buffer_one", "retry": {"max_attempts": 1}})),
        ),
        (&four_runs, task("/hook", every(500), json!({"remaining": 4}))),
        (&self_deleting, task("/hook", every(300), json!({"remaining": 2, "on_finish": "delete"}))),
        (&short_retention, task("/hook", every(150), json!({"retention": {"runs": 3, "age": "2s"}, "end_at": soon}))),
        (
            &cron,
            task("/hook", json!([{"cron": "* * * * * *", "time_zone": "Europe/Berlin"}]), json!({"jitter": "700ms"})),
        ),
        (&once, task("/hook", json!([{"delay": "5s"}, {"delay": "7s"}]), json!({"end_at": null}))),
        (
            &pausing,
            task(FINAL_PHASE_PATHS.failing, every(250), json!({"pause_on_failure": 2, "retry": {"max_attempts": 1}})),
        ),
    ];
    let mut actions: Vec<(u64, Action)> = Vec::new();
    let mut at = |at: u64, action: Action| actions.push((at + rng.random_range(0..50), action));
    for (number, (name, spec)) in definitions.iter().enumerate() {
        at(number as u64 * 60, put((*name).clone(), spec.clone()));
    }
    let labelled = |name: &String, revision: u32| {
        let found = definitions.iter().find(|(known, _)| *known == name).map(|(_, spec)| spec.clone());
        let mut spec = found.unwrap_or_else(|| definitions[0].1.clone());
        spec.labels.insert("revision".to_owned(), revision.to_string());
        Box::new(spec)
    };
    let on_version = |name: &String, revision: u32, if_version: u32| Action::Put {
        name: name.clone(),
        spec: labelled(name, revision),
        if_version: Some(if_version),
        create_only: false,
        idempotency_key: None,
        initial_state: None,
    };
    let create = |name: &String, key: Option<&str>| Action::Put {
        name: name.clone(),
        spec: labelled(name, 9),
        if_version: None,
        create_only: key.is_none(),
        idempotency_key: key.map(str::to_owned),
        initial_state: None,
    };
    let trigger = |name: &String, key: Option<&str>| Action::Trigger {
        name: name.clone(),
        idempotency_key: key.map(str::to_owned),
    };
    // The same idempotency key twice must create one run.
    at(1_500, trigger(&steady, Some("closing-1")));
    at(1_800, trigger(&steady, Some("closing-1")));
    // The first of these three succeeds; the others are rejected.
    at(2_100, on_version(&steady, 1, 1));
    at(2_300, on_version(&steady, 2, 1));
    at(2_500, create(&steady, None));
    at(2_700, Action::Pause { name: cron.clone(), if_version: None });
    at(2_900, Action::Get { name: cron.clone() });
    at(4_700, Action::Resume { name: cron.clone(), if_version: Some(1) });
    at(3_100, trigger(&slow, None));
    at(3_300, Action::CancelRunOf { name: slow.clone() });
    at(3_500, trigger(&steady, None));
    at(3_700, Action::GetRunOf { name: steady.clone() });
    let unnamed = put(String::new(), task("/hook", json!([{"delay": "1s"}]), json!({"end_at": null})));
    let timing = TimeContext { time_scale: TimeScale::Normal, start };
    let items = vec![
        create(&"closing-batch".to_owned(), None),
        unnamed,
        Action::PutInvalid { name: "closing-bad".to_owned(), spec: Box::new(invalid_spec(rng, timing)) },
    ];
    let mut at = |at: u64, action: Action| actions.push((at + rng.random_range(0..50), action));
    at(4_000, Action::Batch { items });
    at(4_300, create(&"closing-keyed".to_owned(), Some("closing-2")));
    at(4_600, create(&"closing-keyed".to_owned(), Some("closing-2")));
    at(
        5_000,
        Action::PutInvalid {
            name: failing.clone(),
            spec: Box::new(TaskSpec { priority: 101, ..definitions[0].1.clone() }),
        },
    );
    at(6_000, Action::Get { name: steady.clone() });
    let page = |limit| Paging { limit: Some(limit), pages: 3, rest: Millis(100), follows: None };
    let prefix = TaskFilter { prefix: Some("closing-".to_owned()), ..TaskFilter::default() };
    at(6_200, Action::ListTasks { filter: prefix, page: page(4) });
    at(6_400, Action::ListRuns { name: steady.clone(), state: None, page: page(5) });
    at(6_600, Action::Ledger { name: steady.clone(), filter: LedgerFilter::default(), page: page(6) });
    at(6_800, Action::Preview { name: cron.clone(), count: 5, after: None });
    at(6_900, Action::PreviewSpec { spec: Box::new(definitions[7].1.clone()), count: 5, after: None });
    at(7_000, Action::Delete { name: buffering.clone(), cancel_runs: true, if_version: None });
    at(7_300, Action::Get { name: buffering.clone() });
    at(8_000, Action::Delete { name: failing.clone(), cancel_runs: false, if_version: Some(1) });
    at(9_000, Action::Get { name: short_retention.clone() });
    // A third of the time, one of this task's runs waits for a retry.
    for nth in 0..8 {
        at(2_200 + nth * 700, Action::RetryNowOf { name: failing.clone() });
    }
    // Half of this task's runs fail. Two failures in a row pause it, and a resume resets the count.
    for nth in 0..8 {
        at(1_600 + nth * 1000, Action::Resume { name: pausing.clone(), if_version: None });
    }
    // This task has finished, and is deleted only after it has been idle for a while.
    for nth in 0..5 {
        at(2_400 + nth * 1500, trigger(&self_deleting, None));
    }
    // By now this task has fired for the last time.
    at(6_950, Action::Preview { name: four_runs.clone(), count: 5, after: None });
    actions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_phase_ends_in_time_and_targets_only_members() {
        for seed in 0..50 {
            let nodes = [NodeId(2), NodeId(9)];
            let round = final_phase_operations(&nodes, Timestamp::from_millis(0), seed, &Bounds::new());
            assert!(round.is_sorted_by_key(|operation| operation.at));
            assert!(round.iter().all(|operation| operation.at < DURATION && [2, 9].contains(&operation.node)));
            assert!(round.iter().any(|operation| operation.node == 2) && round.len() == 58);
            assert_eq!(round, final_phase_operations(&nodes, Timestamp::from_millis(0), seed, &Bounds::new()));
            let narrow = Bounds::from([("connections_per_host".to_owned(), 2)]);
            let with_backlog = final_phase_operations(&nodes, Timestamp::from_millis(0), seed, &narrow);
            assert!(
                with_backlog.iter().all(|operation| operation.at < DURATION) && with_backlog.len() == round.len() + 23
            );
        }
    }
}
