//! Postconditions of what a run causes: successors, callbacks, the end of a fan-out's parent, and a broadcast's child
//! run for each worker.

use campanile_model::{
    AbsentWorkers, AttemptAction, Command, Json, OnEndState, Origin, Overlap, Run, RunId, RunState, Target, TaskName,
    TaskSpec, TaskState, WorkerName, WorkerOrder, WorkerState, labels_match, parse_node_worker,
};
use campanile_store::RunBlob;

use super::{Step, cancel_deadline};

pub(super) fn check(step: &Step) {
    let Command::Attempts { lines } = step.command else { return };
    let mut processed = Vec::new();
    for item in lines.iter().filter(|item| item.action == AttemptAction::Follow) {
        let run = step.old_rows().ended_run(item.run).filter(|run| run.token == item.expected && run.is_on_end_due());
        processed.extend(run.filter(|run| processed.iter().all(|other: &Run| other.id != run.id)));
    }
    processed.iter().for_each(|run| check_successors(step, run));
    for (id, rows) in &step.written.runs {
        let Some((before, parent)) = step.before.runs.get(id).zip(rows.last()) else { continue };
        check_child_counts(step, before, parent, &processed);
        // A retry also has the workers of the run that it retries.
        if before.shards() == Some((0, 0)) && before.state == RunState::Running && before.retry_of.is_none() {
            check_broadcast(step, parent);
        }
    }
}

fn check_successors(step: &Step, run: &Run) {
    let Some((task, spec)) = step.task(run.task).zip(step.spec(run.task, run.version)) else { return };
    let after = step.new_rows().ended_run(run.id).and_then(|run| Some(run.flow.as_ref()?.followed.clone()));
    let Some(OnEndState::Done { runs, callback }) = after else {
        return step.require_of_run(run, [("the run records its successors", false)]);
    };
    let next = match run.state {
        RunState::Succeeded => &spec.on_success,
        RunState::Cancelled => &None,
        _ => &spec.on_failure,
    };
    let open = step.old_rows().namespace(&task.namespace).filter(|row| !row.closing);
    let named = |name: &String| step.find_task(&TaskName { namespace: task.namespace.clone(), name: name.clone() });
    let expected: Vec<&TaskState> =
        next.iter().chain(&spec.on_end).filter(|_| open.is_some()).filter_map(named).collect();
    let caused = |other: &&Run| other.flow.as_ref().is_some_and(|flow| flow.caused_by == Some(run.id));
    let started: Vec<&Run> = step.new_runs().filter(caused).collect();
    let quota = open.as_ref().map(|row| row.quota()).unwrap_or_default();
    // No limit key, overlap policy or quota can stop such a task from getting a run.
    let is_unlimited = |task: &TaskState| {
        let has_keys = task
            .flow
            .as_ref()
            .is_some_and(|policy| policy.concurrency.is_some() || policy.rate.is_some() || policy.dedup.is_some());
        !has_keys
            && !matches!(task.overlap, Overlap::BufferAll | Overlap::Skip)
            && (quota.live_runs, quota.tasks) == (None, None)
    };
    // A successor that cannot start becomes a dead letter.
    let written = || step.new_runs().filter_map(|run| step.run(run.id)).chain(&step.written.ended);
    let all = || started.iter().copied().chain(written().filter(|run| run.details.error.is_some()));
    let has_run = |task: &&TaskState| !is_unlimited(task) || all().any(|run| run.task == task.id);
    let has_outcome_and_trace = |other: &&Run| other.own_payload && trace(other) == trace(run);
    let names = next.iter().chain(&spec.on_end).filter(|name| open.is_some() && named(name).is_none());
    let missing: std::collections::BTreeSet<&String> = names.collect();
    let stands_in = |(_, spec): &&(_, TaskSpec)| spec.labels.get("campanile/successor-of") == Some(&run.id.to_string());
    let stand_ins = step.written.specs.iter().filter(stands_in).count();
    let has_callback = match callback.and_then(|task| step.spec(task, 1)) {
        Some(call) => open.is_some() && is_callback_of(call, run, spec),
        None => spec.callback.is_none() || open.is_none(),
    };
    step.require_of_run(
        run,
        [
            ("the run lists the successors that it started", started.iter().map(|run| run.id).eq(runs)),
            (
                "every successor belongs to a task that the definition names",
                started.iter().all(|successor| expected.iter().any(|task| task.id == successor.task)),
            ),
            ("every named task gets a successor", expected.iter().all(has_run)),
            ("successors have the run's outcome and trace", started.iter().all(has_outcome_and_trace)),
            ("the callback is created", has_callback),
            ("a task stands for each missing successor", stand_ins == missing.len()),
        ],
    );
}

fn trace(run: &Run) -> Option<&String> {
    run.flow.as_ref()?.flow.trace.as_ref()
}

fn is_callback_of(call: &TaskSpec, run: &Run, run_spec: &TaskSpec) -> bool {
    let is_about = call.labels.get("campanile/callback-of") == Some(&run.id.to_string()) && call.payload.is_some();
    let has_trace = call.carried.as_ref().and_then(|context| context.trace.as_ref()) == trace(run);
    is_about && has_trace && run_spec.callback.clone().map(Target::Http).as_ref() == Some(&call.target)
}

/// Checks that each child run counts once, and that the last one ends the parent.
fn check_child_counts(step: &Step, before: &Run, parent: &Run, processed: &[Run]) {
    let Some(((old_counts, new_counts), (total, needed))) = before.parts().zip(parent.parts()).zip(parent.shards())
    else {
        return;
    };
    let children_of = |id: RunId| {
        processed
            .iter()
            .filter(move |run| run.origin == Origin::Schedule && run.part().is_some_and(|part| part.of == id))
    };
    let succeeded = children_of(parent.id).filter(|run| run.state == RunState::Succeeded).count() as u32;
    let failed = children_of(parent.id).count() as u32 - succeeded;
    let expected = (old_counts.succeeded + succeeded + kept_parts(before, parent), old_counts.failed + failed);
    // Another item may have ended the parent before its child runs.
    if total == 0 || (parent.state.is_finished() && new_counts.succeeded + new_counts.failed < total) {
        return;
    }
    let is_over = expected.0 + expected.1 == total;
    step.require_of_run(
        parent,
        [
            ("the parent counts the results of its child runs", (new_counts.succeeded, new_counts.failed) == expected),
            ("the parent ends with its last child run", parent.state.is_finished() == is_over),
            (
                "the parent succeeds if and only if enough child runs did",
                (parent.state == RunState::Succeeded) == (is_over && expected.0 >= needed),
            ),
        ],
    );
}

/// Returns how many parts a retry has passed over in this command, because an earlier run has made them.
fn kept_parts(before: &Run, parent: &Run) -> u32 {
    let keeps_made = parent.details.parts.as_ref().is_some_and(|records| records.keeps_made);
    // After a cancel, `made` counts the parts that know of it.
    if !keeps_made || cancel_deadline(parent).is_some() {
        return 0;
    }
    let passed = |run: &Run| {
        let created: u32 = run.details.parts.iter().flat_map(|records| &records.tasks).map(|(_, count)| count).sum();
        run.parts().map_or(0, |parts| parts.made).saturating_sub(created)
    };
    passed(parent).saturating_sub(passed(before))
}

/// Checks that a broadcast has a child run for exactly the active workers that match it.
fn check_broadcast(step: &Step, parent: &Run) {
    let Some((task, spec)) = step.task(parent.task).zip(step.spec(parent.task, parent.version)) else { return };
    let Some((queue, broadcast)) = spec.target.queue().zip(spec.broadcast.as_ref()) else { return };
    let is_active =
        |name: &WorkerName, row: &WorkerState| match parse_node_worker(&name.name).filter(|_| queue.starts_with('@')) {
            Some(node) => row.order == WorkerOrder::Work && step.before.nodes.get(&node).is_some_and(|node| node.up),
            None => row.is_accepting_runs(step.time),
        };
    let is_target = |(name, row): &(&WorkerName, &WorkerState)| {
        let labels_match = spec
            .target
            .labels()
            .into_iter()
            .chain([&broadcast.labels])
            .all(|selector| labels_match(selector, &row.about.labels));
        let is_lasting = match parse_node_worker(&name.name).filter(|_| queue.starts_with('@')) {
            Some(node) => step.before.nodes.contains_key(&node),
            None => row.signed_off_at().is_none() && (row.machine.is_some() || row.order == WorkerOrder::Pause),
        };
        let gets_part = is_active(name, row) || is_lasting || spec.absent_workers != AbsentWorkers::LeaveOut;
        name.namespace == task.namespace && labels_match && row.about.queues.contains(&queue) && gets_part
    };
    let expected: Vec<String> =
        step.before.workers.iter().filter(is_target).map(|(name, _)| name.name.clone()).collect();
    let quota = step.old_rows().namespace(&task.namespace).map(|row| row.quota()).unwrap_or_default();
    let holds = match (parent.shards(), parent.state) {
        (Some((0, _)), RunState::Cancelled) => true,
        (Some((0, _)), _) => expected.is_empty() || (quota.tasks, quota.live_runs) != (None, None),
        _ => step.new_rows().has_run_blob(parent.id, RunBlob::Workers, &Json::from_names(&expected)),
    };
    step.require_of_run(
        parent,
        [("the broadcast targets every matching worker, and fails only without workers or under a quota", holds)],
    );
}
