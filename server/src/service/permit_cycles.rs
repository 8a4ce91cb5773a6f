//! Finds workflow runs that hold concurrency permits, and whose steps wait for each other's.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::{Finding, Warning};
use campanile_model::{Run, RunId};
use campanile_store::{RunKind, RunScope, StoreResult, View};

/// The namespace's live runs that are searched, oldest first. Runs that wait for ever become the oldest.
const MAX_SCANNED: usize = 20_000;

/// Names one cycle, if there is any.
pub(super) fn find(view: &View, namespace: &str) -> StoreResult<Option<Finding>> {
    let mut holders = BTreeMap::<String, Vec<RunId>>::new();
    let mut waits = BTreeMap::<RunId, BTreeSet<String>>::new();
    let runs_of = |kinds| view.runs_in(RunScope::new(namespace, kinds), None).map(|runs| runs.take(MAX_SCANNED));
    for run in runs_of(&[RunKind::Unqueued])? {
        let run = run?;
        if let Some((key, true)) = permit_of(&run, namespace).filter(|_| run.is_workflow()) {
            holders.entry(key.clone()).or_default().push(run.id);
        }
    }
    if holders.is_empty() {
        return Ok(None);
    }
    for run in runs_of(&[RunKind::Unqueued, RunKind::Pending])? {
        let run = run?;
        if let (Some((key, false)), Some(link)) = (permit_of(&run, namespace), run.step())
            && let Some(parent) = view.workflow_run(link.run)?
        {
            for id in parent.ancestors.iter().chain([&parent.id]) {
                waits.entry(*id).or_default().insert(key.clone());
            }
        }
    }
    // A key is stuck if each of its holders waits for a key that is stuck.
    let mut stuck = BTreeSet::new();
    for (key, runs) in holders.iter().filter(|(_, runs)| runs.iter().all(|run| waits.contains_key(run))) {
        stuck.extend((view.concurrency_wait_queue(namespace, key)?.under_way == runs.len() as u64).then_some(key));
    }
    let awaited = |stuck: &BTreeSet<&String>, run: &RunId| waits[run].iter().find(|key| stuck.contains(key));
    while let Some(free) =
        stuck.iter().copied().find(|key| holders[*key].iter().any(|run| awaited(&stuck, run).is_none()))
    {
        stuck.remove(free);
    }
    let mut path = Vec::new();
    let mut next = stuck.first().copied();
    while let Some(key) = next.filter(|key| !path.contains(key)) {
        path.push(key);
        next = awaited(&stuck, &holders[key][0]);
    }
    Ok(next.map(|first| {
        let links = path
            .iter()
            .skip_while(|key| **key != first)
            .map(|key| format!("{key:?}, which run {} holds", holders[*key][0]));
        let links = links.collect::<Vec<_>>().join(" while it waits for ");
        let message = format!(
            "runs wait in a cycle: for {links} while it waits for {first:?}; cancel one, and take keys in one order"
        );
        Finding::new("concurrency", first, Warning::new("permit_cycle", message))
    }))
}

/// Returns the key of a run that holds a permit or waits for one, and whether it holds it.
fn permit_of<'r>(run: &'r Run, namespace: &str) -> Option<(&'r String, bool)> {
    let flow = run.flow.as_deref().filter(|flow| flow.namespace == namespace)?;
    let holds = flow.holds_permit();
    (holds || (run.waits_for_limit() && !run.waits_for_wakeup()))
        .then_some((&flow.flow.concurrency.as_ref()?.key, holds))
}
