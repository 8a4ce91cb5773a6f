//! What runs bring about: those that follow them, a call back, the end of the run whose parts they are, and a part for each worker.

use campanile_model::{
    AttemptAction, Command, Followed, Json, Origin, Overlap, Run, RunId, RunState, Target, TaskName, TaskSpec,
    TaskState, WorkerName, WorkerOrder, WorkerState, read_node_worker, suits,
};
use campanile_store::Left;

use super::Step;

pub(super) fn judge(step: &Step) {
    let Command::Attempts { lines } = step.command else { return };
    let mut followed = Vec::new();
    for line in lines.iter().filter(|line| line.action == AttemptAction::Follow) {
        let run = step.was().ended(line.run).filter(|run| run.token == line.expected && run.is_to_be_followed());
        followed.extend(run.filter(|run| followed.iter().all(|other: &Run| other.id != run.id)));
    }
    followed.iter().for_each(|run| follows(step, run));
    for (id, rows) in &step.written.runs {
        let Some((before, whole)) = step.before.runs.get(id).zip(rows.last()) else { continue };
        counted(step, (before, whole), &followed);
        if before.shards() == Some((0, 0)) && before.state == RunState::Running {
            broadcast(step, whole);
        }
    }
}

fn follows(step: &Step, run: &Run) {
    let Some((task, spec)) = step.task(run.task).zip(step.spec(run.task, run.version)) else { return };
    let after = step.is().ended(run.id).and_then(|run| Some(run.flow.as_ref()?.followed.clone()));
    let Some(Followed::Done { runs, callback }) = after else {
        return step.hold_of(run, [("it says what has followed it", false)]);
    };
    let next = match run.state {
        RunState::Succeeded => &spec.on_success,
        RunState::Cancelled => &None,
        _ => &spec.on_failure,
    };
    let open = step.was().namespace(&task.namespace).filter(|row| !row.closing);
    let named = |name: &String| step.named(&TaskName { namespace: task.namespace.clone(), name: name.clone() });
    let meant: Vec<&TaskState> = next.iter().chain(&spec.on_end).filter(|_| open.is_some()).filter_map(named).collect();
    let caused = |other: &&Run| other.flow.as_ref().is_some_and(|flow| flow.caused_by == Some(run.id));
    let started: Vec<&Run> = step.new_runs().filter(caused).collect();
    let quota = open.as_ref().map(|row| row.quota()).unwrap_or_default();
    // Nothing can keep these from it.
    let is_free = |task: &TaskState| {
        let has_keys =
            task.flow.as_ref().is_some_and(|it| it.concurrency.is_some() || it.rate.is_some() || it.dedup.is_some());
        !has_keys && task.overlap != Overlap::BufferAll && (quota.live_runs, quota.tasks) == (None, None)
    };
    let has_run = |task: &&TaskState| !is_free(task) || started.iter().any(|run| run.task == task.id);
    let is_told = |other: &&Run| other.own_payload && trace(other) == trace(run);
    let is_called = match callback.and_then(|task| step.spec(task, 1)) {
        Some(call) => open.is_some() && is_call_back(call, run, spec),
        None => spec.callback.is_none() || open.is_none() || quota.tasks.is_some(),
    };
    step.hold_of(
        run,
        [
            ("it names the runs that it has brought about", started.iter().map(|run| run.id).eq(runs)),
            (
                "they are of the tasks that follow it",
                started.iter().all(|it| meant.iter().any(|task| task.id == it.task)),
            ),
            ("none of those is left out", meant.iter().all(has_run)),
            ("they have its outcome and its trace", started.iter().all(is_told)),
            ("who wants to know is called", is_called),
        ],
    );
}

fn trace(run: &Run) -> Option<&String> {
    run.flow.as_ref()?.flow.trace.as_ref()
}

fn is_call_back(call: &TaskSpec, run: &Run, of: &TaskSpec) -> bool {
    let is_about = call.labels.get("campanile/callback-of") == Some(&run.id.to_string()) && call.payload.is_some();
    let has_trace = call.carried.as_ref().and_then(|it| it.trace.as_ref()) == trace(run);
    is_about && has_trace && of.callback.clone().map(Target::Http).as_ref() == Some(&call.target)
}

/// Each part counts once, and the last one ends its whole.
fn counted(step: &Step, (before, whole): (&Run, &Run), followed: &[Run]) {
    let Some(((had, has), (total, needed))) = before.parts().zip(whole.parts()).zip(whole.shards()) else { return };
    let of = |id: RunId| {
        followed.iter().filter(move |run| run.origin == Origin::Schedule && run.part().is_some_and(|it| it.of == id))
    };
    let succeeded = of(whole.id).filter(|run| run.state == RunState::Succeeded).count() as u32;
    let wanted = (had.succeeded + succeeded, had.failed + of(whole.id).count() as u32 - succeeded);
    // It may have ended before them, by another line.
    if total == 0 || (whole.state.is_finished() && has.succeeded + has.failed < total) {
        return;
    }
    let is_over = wanted.0 + wanted.1 == total;
    step.hold_of(
        whole,
        [
            ("it counts how its parts have ended", (has.succeeded, has.failed) == wanted),
            ("it ends with the last of them", whole.state.is_finished() == is_over),
            ("it succeeds if enough have", (whole.state == RunState::Succeeded) == (is_over && wanted.0 >= needed)),
        ],
    );
}

/// A run for every worker has a part for just those that are there and meant.
fn broadcast(step: &Step, whole: &Run) {
    let Some((task, spec)) = step.task(whole.task).zip(step.spec(whole.task, whole.version)) else { return };
    let Some((queue, broadcast)) = spec.target.queue().zip(spec.broadcast.as_ref()) else { return };
    let is_there =
        |name: &WorkerName, row: &WorkerState| match read_node_worker(&name.name).filter(|_| queue.starts_with('@')) {
            Some(node) => row.order == WorkerOrder::Work && step.before.nodes.get(&node).is_some_and(|node| node.up),
            None => row.is_at_work(step.time),
        };
    let is_meant = |(name, row): &(&WorkerName, &WorkerState)| {
        let suits = spec.target.labels().into_iter().chain([&broadcast.labels]).all(|it| suits(it, &row.about.labels));
        name.namespace == task.namespace && suits && row.about.queues.contains(&queue) && is_there(name, row)
    };
    let meant: Vec<String> = step.before.workers.iter().filter(is_meant).map(|(name, _)| name.name.clone()).collect();
    let quota = step.was().namespace(&task.namespace).map(|row| row.quota()).unwrap_or_default();
    let is_so = match (whole.shards(), whole.state) {
        (Some((0, _)), RunState::Cancelled) => true,
        (Some((0, _)), _) => meant.is_empty() || (quota.tasks, quota.live_runs) != (None, None),
        _ => step.is().has_left(whole.id, Left::Workers, &Json::from_names(&meant)),
    };
    step.hold_of(whole, [("it is for all workers that are meant, and fails only without any", is_so)]);
}
