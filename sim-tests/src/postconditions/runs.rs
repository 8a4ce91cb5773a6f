//! Postconditions of every run row, whichever command writes it. A row must be consistent with itself and with the
//! previous row, and a first row with the task's definition.

use campanile_model::{Admission, LEASE_CLOCK_MARGIN, NodeId, Origin, Run, RunState, TaskId, TaskSpec};

use super::Step;

pub(super) fn check(step: &Step) {
    for (id, rows) in &step.written.runs {
        let mut before = step.before.runs.get(id);
        for run in rows {
            check_row(step, run);
            match before {
                Some(before) => check_transition(step, before, run),
                None => check_new_run(step, run),
            }
            before = Some(run);
        }
    }
    step.written.ended.iter().for_each(|run| check_children_cancelled(step, run));
}

/// Checks that child tasks which a cancelled parent no longer lists have nothing left to run.
fn check_children_cancelled(step: &Step, parent: &Run) {
    let Some((old_parts, new_parts)) = step.before.runs.get(&parent.id).and_then(Run::parts).zip(parent.parts()) else {
        return;
    };
    for (first, count) in old_parts.tasks.iter().filter(|tasks| !new_parts.tasks.contains(tasks)) {
        let parts = first.0..first.0 + u64::from(*count);
        let will_fire = parts.clone().any(|part| step.task(TaskId(part)).is_some_and(|task| task.next.is_some()));
        // A parent that ends with its last part leaves alone the parts that were run again by hand.
        let is_counted = |run: &&Run| run.origin == Origin::Schedule || parent.state == RunState::Cancelled;
        let runs = step.before.runs.values().filter(|run| parts.contains(&run.task.0)).filter(is_counted);
        let have_ended =
            runs.filter_map(|run| step.run(run.id)).all(|run| run.state.is_finished() || run.is_stopping());
        step.require_of_run(parent, [("the child runs are cancelled", !will_fire && have_ended)]);
    }
}

fn check_row(step: &Step, run: &Run) {
    let has_ended = run.state.is_finished();
    let is_running = run.state == RunState::Running;
    let ended_attempts = run.attempts.last().map_or(0, |last| last.number);
    let limited = run.flow.as_deref().filter(|flow| flow.flow.concurrency.is_some() && run.shards().is_none());
    let is_admitted = is_running || run.is_in_queue();
    step.require_of_run(
        run,
        [
            ("the finish time is set exactly when the run ends", run.finished_at == has_ended.then_some(step.time)),
            ("every attempt except the current one is recorded", run.attempt == ended_attempts + u32::from(is_running)),
            ("a retrying run has a retry time", run.state != RunState::Retrying || run.retry_at.is_some()),
            ("only a waiting run has a retry time", !(is_running || has_ended) || run.retry_at.is_none()),
            ("only a pending run is in a queue", !run.is_in_queue() || run.state == RunState::Pending),
            ("only a pending run is in a wait queue", !run.waits_for_limit() || run.state == RunState::Pending),
            (
                "an admitted run holds a permit of its concurrency key",
                !is_admitted || limited.is_none_or(|flow| flow.gate == Admission::Through),
            ),
            ("a running queue run has a lease", !is_running || run.work.is_none() || run.lease().is_some()),
        ],
    );
    if let Some((parts, (total, _))) = run.parts().zip(run.shards()).filter(|_| !has_ended) {
        let listed: u32 = parts.tasks.iter().map(|(_, count)| count).sum();
        // A part that a retry keeps has no task, and counts as a success.
        let keeps_made = run.details.parts.as_ref().is_some_and(|records| records.keeps_made);
        let most = listed + if keeps_made { parts.succeeded } else { 0 };
        let is_counted =
            (listed..=most).contains(&parts.made) || (super::cancel_deadline(run).is_some() && parts.made < listed);
        step.require_of_run(run, [("the run counts the child tasks that it lists", is_counted && listed <= total)]);
    }
    let Some(lease) = run.lease() else { return };
    step.require_of_run(
        run,
        [
            (
                "the lease ends by the attempt's timeout",
                lease.until <= lease.times_out.saturating_add(LEASE_CLOCK_MARGIN),
            ),
            (
                "the attempt times out by the run's deadline",
                run.ends_by().is_none_or(|deadline| lease.times_out <= deadline),
            ),
            (
                "the attempt times out by the end of a cancellation's grace period",
                super::cancel_deadline(run).is_none_or(|deadline| lease.times_out <= deadline),
            ),
        ],
    );
}

fn check_new_run(step: &Step, run: &Run) {
    let has_version = match run.owned_step() {
        Some(link) => step.run(link.run).is_some_and(|owner| (owner.task, owner.version) == (run.task, run.version)),
        None => {
            let retried = run.retry_of.filter(|_| run.is_workflow());
            let retried = retried.and_then(|retried| step.old_rows().ended_run(retried));
            step.task(run.task).is_some_and(|task| task.version == run.version)
                || retried.is_some_and(|retried| retried.version == run.version)
                || is_for_undos(run)
        }
    };
    step.require_of_run(
        run,
        [
            ("the run's turn has the index of its log entry", run.turn().place().index() == step.index),
            ("the run fired at the entry's time", run.fired_at == step.time),
            ("the run has its task's current version, or that of its workflow run", has_version),
        ],
    );
    // The run of a step has the step's policies, not the task's.
    if let Some(spec) = step.spec(run.task, run.version).filter(|_| run.owned_step().is_none()) {
        check_against_spec(step, run, spec);
    }
}

/// Returns whether a parent has started this run to undo the results of a child workflow's earlier runs.
fn is_for_undos(run: &Run) -> bool {
    run.is_workflow() && run.retry_of.is_some() && run.step().is_some_and(|link| link.key.is_undo())
}

fn check_against_spec(step: &Step, run: &Run, spec: &TaskSpec) {
    let is_fan_out = spec.shards.is_some() || spec.broadcast.is_some();
    let route = run.work.as_ref().map(|work| &work.route);
    let flow = run.flow.as_deref().map(|flow| flow.flow.clone()).unwrap_or_default();
    let keys = [flow.concurrency.is_some(), flow.rate.is_some(), flow.dedup.is_some()];
    // A delayed job or a successor that ends as soon as it has a run takes no `dedup` key, nor does a backfill.
    let is_dropped = (run.details.submitted_at.is_some() || run.details.error.is_some())
        && step.run(run.id).is_some_and(|run| run.state.is_finished());
    // A job that has fired with its key can be cancelled by the next one in the same command.
    let is_overtaken = flow.dedup.is_some() && step.new_runs().any(|it| it.task == run.task && it.turn() > run.turn());
    let is_dropped = is_dropped && !is_overtaken;
    let expected_keys = [
        spec.concurrency.is_some(),
        spec.rate_limit.is_some(),
        spec.dedup.is_some() && !is_dropped && !run.is_backfill(),
    ];
    // Priorities do not reorder an ordered key.
    let priority = if flow.is_ordered() && route.is_none() { 0 } else { run.details.priority.unwrap_or(spec.priority) };
    step.require_of_run(
        run,
        [
            ("the run fans out exactly when its task does", run.shards().is_some() == is_fan_out),
            (
                "the run has its task's queue",
                route.map(|route| route.queue.clone()) == spec.target.queue().filter(|_| !is_fan_out),
            ),
            (
                "a run that is no part has its trigger's or its task's priority",
                run.priority().is_none_or(|actual| actual == priority) || run.part().is_some(),
            ),
            ("the run has its task's deadline", route.is_none_or(|route| route.deadline == spec.deadline)),
            ("the run is assigned to its task's worker", route.is_none_or(|route| route.worker == spec.for_worker)),
            ("the run has its task's `start_by`", flow.start_by == spec.start_by),
            ("the run has the keys that its task names", keys == expected_keys || is_for_undos(run)),
        ],
    );
}

fn check_transition(step: &Step, before: &Run, run: &Run) {
    let fixed = |run: &Run| {
        let caused_by = run.flow.as_ref().and_then(|flow| flow.caused_by);
        (run.occurrence(), run.version, run.due_at, run.fired_at, run.retry_of, run.own_payload, caused_by)
    };
    let was_running = before.state == RunState::Running;
    let is_new_attempt = run.state == RunState::Running && !(was_running && run.token == before.token);
    let is_over = was_running && (run.state != RunState::Running || is_new_attempt);
    let record = run.attempts.last().filter(|last| before.attempts.last() != Some(last));
    // An attempt may go unrecorded if a worker releases it, or if its shard had no owner.
    let may_not_count = before.lease().is_some() || before.owner == NodeId::default();
    let is_recorded = record.map_or(may_not_count, |record| {
        (record.number, record.token, record.node) == (before.attempt, before.token, before.node().unwrap_or_default())
    });
    step.require_of_run(
        run,
        [
            ("a finished run never changes", !before.state.is_finished()),
            ("only a running run succeeds", run.state != RunState::Succeeded || was_running),
            ("only a run that had an attempt waits for a retry", run.state != RunState::Retrying || run.attempt > 0),
            ("a new attempt has a higher token", !is_new_attempt || run.token > before.token),
            ("attempts are counted one by one", run.attempt.abs_diff(before.attempt) <= 1),
            ("the fields set at the fire never change", fixed(before) == fixed(run)),
            ("a new attempt has a new fencing token", !is_new_attempt || run.token.index() == step.index),
            ("an ended attempt is recorded", !is_over || is_recorded),
            ("an attempt ends at the entry's time", record.is_none_or(|record| record.ended_at == step.time)),
            (
                "a started run stays marked as started",
                !before.work.as_ref().is_some_and(|work| work.begun) || run.has_begun(),
            ),
        ],
    );
}
