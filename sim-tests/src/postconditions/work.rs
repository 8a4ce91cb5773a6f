//! Postconditions of workers' commands. A claim leases exactly the runs in its reply, a heartbeat or completion affects
//! only the attempt that it names, and workers are remembered for as long as they are seen.

use std::collections::BTreeSet;

use campanile_model::api::RetryAsked;
use campanile_model::{
    Claim, Command, CompleteItem, CompleteReply, Completion, Delivery, EXCLUDED_NODES_LABEL, HeartbeatItem,
    HeartbeatReply, Json, LEASE_CLOCK_MARGIN, Lease, LeasedRun, Millis, NodeId, Outcome, QueueStage, Reply, Run,
    RunState, Token, WorkerName, WorkerOrder, WorkerState, excluded_nodes, labels_match, limits, node_worker,
};
use campanile_seam::knob;
use campanile_seam::sim::Hint;
use campanile_store::RunBlob;

use super::attempts::check_attempt_ended;
use super::{Step, cancel_deadline};

/// The precision of a worker's last-seen time in `campanile worker list`.
const LAST_SEEN_PRECISION: Millis = Millis::from_secs(5);
/// Nodes register for a new internal queue within this time.
const REGISTRATION_DELAY: Millis = Millis::from_secs(2);

pub(super) fn check(step: &Step) {
    match (step.command, step.reply) {
        (Command::Claim(claim), Reply::Claimed(reply)) => check_claim(step, claim, &reply.runs),
        (Command::Beat(heartbeat), Reply::Beaten { lines: replies }) => {
            let is_seen =
                worker(step, &heartbeat.worker).is_some_and(|row| step.time.since(row.heard_at) < LAST_SEEN_PRECISION);
            step.require(is_seen, || format!("worker {} is not recorded as seen", heartbeat.worker.name));
            for (index, item, before) in step.unique_items(&heartbeat.lines, |item| item.run) {
                replies
                    .get(index)
                    .into_iter()
                    .for_each(|reply| check_heartbeat(step, &heartbeat.worker, item, before, *reply));
            }
        }
        (Command::Complete(complete), Reply::Completed { lines: replies }) => {
            for (index, item, before) in step.unique_items(&complete.lines, |item| item.run) {
                let Some((before, reply)) = before.zip(replies.get(index)) else { continue };
                check_completion(step, &complete.worker, item, before, *reply);
            }
        }
        (Command::HearWorkers { workers }, Reply::Lines { done }) => {
            let are_seen = step.written.workers.values().flatten().all(|row| row.heard_at == step.time);
            // A worker may be listed twice.
            let is_counted = (step.written.workers.len()..=workers.len()).contains(&(*done as usize));
            step.require(are_seen && is_counted, || {
                format!("the reply counts {done} workers as seen, but the rows are {:?}", step.written.workers)
            });
        }
        (Command::ForgetWorkers { workers }, _) => workers.iter().for_each(|name| check_forgotten(step, name)),
        (Command::OrderWorker { worker: name, order, .. }, _) => {
            let is_new = step.before.workers.get(name).is_some_and(|row| row.order != *order);
            let is_announced = !is_new || step.written.effects.contains(&Hint::WorkerModeSet);
            let holds = worker(step, name).is_some_and(|row| row.order == *order);
            step.require(holds && is_announced, || {
                format!("the mode {order:?} of worker {} is not stored or not announced", name.name)
            });
        }
        _ => {}
    }
}

/// Returns a worker's row after the command.
fn worker<'s>(step: &'s Step, name: &WorkerName) -> Option<&'s WorkerState> {
    step.written.workers.get(name).map_or_else(|| step.before.workers.get(name), Option::as_ref)
}

fn check_forgotten(step: &Step, name: &WorkerName) {
    let Some(before) = step.before.workers.get(name) else { return };
    let silent = step.time.since(before.heard_at);
    let is_over = before.has_expired(knob!(WorkerForgotten, limits::WORKER_FORGOTTEN_AFTER), step.time, step.level);
    let is_forgotten = worker(step, name).is_none();
    step.require(is_forgotten == is_over, || {
        format!("worker {} was silent for {silent}, but forgotten is {is_forgotten}", name.name)
    });
}

/// Returns the lease of this attempt, if a worker in the caller's namespace holds it.
fn lease_of<'r>(run: &'r Run, caller: &WorkerName, token: Token) -> Option<&'r Lease> {
    let is_same_namespace = run.work.as_ref().is_some_and(|work| work.route.namespace == caller.namespace);
    run.lease().filter(|_| is_same_namespace && run.token == token)
}

/// Returns whether this worker certainly holds this attempt. An attempt that a node executes never counts, even if the
/// caller uses the node's name.
fn is_lease_holder(run: &Run, caller: &WorkerName, token: Token) -> bool {
    run.node().is_none() && lease_of(run, caller, token).is_some_and(|lease| lease.worker == caller.name)
}

fn check_claim(step: &Step, claim: &Claim, runs: &[LeasedRun]) {
    let is_registered = worker(step, &claim.worker).is_some_and(|row| {
        let info_matches = (&row.about.labels, row.about.capacity) == (&claim.about.labels, claim.about.capacity);
        row.heard_at == step.time
            && info_matches
            && claim.about.queues.iter().all(|queue| row.about.queues.contains(queue))
    });
    step.require(is_registered, || format!("the row of worker {} does not match its claim", claim.worker.name));
    if let Some(row) = worker(step, &claim.worker) {
        // Queues that the worker has named recently count too.
        let named =
            claim.queues.iter().chain(row.other_queues.iter().flat_map(|others| others.iter()).map(|(queue, _)| queue));
        let queue_rows: Vec<_> =
            named.filter_map(|queue| step.old_rows().queue(&claim.worker.namespace, queue)).collect();
        let shortest = queue_rows
            .iter()
            .map(|queue| (queue.settings.lost_after(), queue.settings.weak_after()))
            .reduce(|a, b| (a.0.min(b.0), a.1.min(b.1)));
        let holds = shortest.is_none_or(|shortest| shortest == (row.lost_after(), row.weak_after()));
        step.require_all([("the worker's silence limits are the shortest of its queues", holds)]);
    }
    let mut taken = 0;
    for (id, rows) in &step.written.runs {
        let Some((before, run)) = step.before.runs.get(id).zip(rows.last()) else { continue };
        if let Some(lease) = run.lease().filter(|_| before.lease().is_none()) {
            taken += 1;
            step.require_of_run(
                run,
                [("the reply includes the leased run", runs.iter().any(|claimed| claimed.run == run.id))],
            );
            check_lease(step, claim, before, run, lease);
        }
    }
    let max = claim.max + claim.ahead;
    step.require(taken <= max, || format!("the claim took {taken} runs, but its maximum is {max}"));
    for claimed in runs {
        let run = step.run(claimed.run).filter(|run| (run.task, run.version) == (claimed.task, claimed.version));
        let lease = run.and_then(|run| lease_of(run, &claim.worker, claimed.token));
        let holds = lease.is_some_and(|lease| lease.worker == claim.worker.name && lease.renewed_at == step.time);
        step.require(holds, || format!("worker {} was given {claimed:?}, but the run is {run:?}", claim.worker.name));
    }
}

fn check_lease(step: &Step, claim: &Claim, before: &Run, run: &Run, lease: &Lease) {
    let Some(work) = &before.work else { return };
    let route = &work.route;
    let timeout_at = step.time.saturating_add(route.timeout).saturating_add(claim.about.grace());
    let has_retry =
        |spec: &campanile_model::TaskSpec| spec.delivery != Delivery::AtMostOnce && spec.retry.max_attempts > 1;
    // A step with a target has its settings in its workflow.
    let is_retried = run.owned_step().is_some() || step.spec(run.task, run.version).is_none_or(has_retry);
    let may_confirm = claim.confirm && run.counted_attempts() <= 1 && is_retried && before.expires_at().is_none();
    let is_at_work = step.before.workers.get(&claim.worker).is_none_or(|row| row.order == WorkerOrder::Work);
    step.require_of_run(
        run,
        [
            (
                "the lease records since when the run waited",
                work.stage == QueueStage::Waiting { since: lease.waited_since },
            ),
            ("the run is from a requested queue", claim.queues.iter().any(|queue| *queue == route.queue_name())),
            ("the worker's labels match the run", labels_match(&route.labels, &claim.about.labels)),
            (
                "an assigned run goes to its worker",
                route.worker.as_ref().is_none_or(|worker| *worker == claim.worker.name),
            ),
            ("a function with an open step is not claimed", !step.new_rows().has_open_steps(run)),
            ("the worker is neither paused nor draining", is_at_work),
            (
                "the delay of a release has passed",
                step.before.postponed.get(&run.id).is_none_or(|until| *until <= step.time),
            ),
            ("the lease is no longer than requested", lease.period <= claim.lease),
            (
                "the attempt's timeout follows from the task's timeout and deadline, and the worker's grace",
                lease.times_out == run.ends_by().map_or(timeout_at, |deadline| deadline.min(timeout_at)),
            ),
            (
                "only a node's claim, or one that may confirm, starts the run at once",
                if route.queue.starts_with('@') { lease.confirmed } else { !lease.confirmed || may_confirm },
            ),
        ],
    );
}

fn check_heartbeat(
    step: &Step,
    caller: &WorkerName,
    item: &HeartbeatItem,
    before: Option<&Run>,
    reply: HeartbeatReply,
) {
    let remaining = match reply {
        HeartbeatReply::Leased(remaining)
        | HeartbeatReply::ToStop(remaining)
        | HeartbeatReply::ToStopNow(remaining) => remaining,
        HeartbeatReply::Ended(state) => {
            let holds = before.is_some_and(|run| (run.state, run.token) == (state, item.token) && state.is_finished());
            return step.require(holds, || {
                format!("attempt {} is {reply:?} in the reply, but the run was {before:?}", item.token)
            });
        }
        HeartbeatReply::Lost => {
            let holds = before.is_none_or(|run| !is_lease_holder(run, caller, item.token))
                && step.first_write(item.run).is_none();
            return step
                .require(holds, || format!("attempt {} is lost in the reply, but the run was {before:?}", item.token));
        }
    };
    let old_lease = before.and_then(|run| lease_of(run, caller, item.token));
    let Some((old_lease, (run, lease))) = old_lease.zip(step.run(item.run).and_then(|run| Some((run, run.lease()?))))
    else {
        return step.require(false, || {
            format!("attempt {} is {reply:?} in the reply, but the run was {before:?}", item.token)
        });
    };
    let until = step.time.saturating_add(remaining).min(old_lease.times_out).saturating_add(LEASE_CLOCK_MARGIN);
    let has_checkpoint = |checkpoint| {
        run.work.as_ref().is_some_and(|work| work.checkpoint)
            && step.new_rows().has_run_blob(run.id, RunBlob::Checkpoint, checkpoint)
    };
    step.require_of_run(
        run,
        [
            (
                "a heartbeat grants a full lease period, up to the attempt's timeout",
                remaining == old_lease.period.min(old_lease.times_out.since(step.time)),
            ),
            ("the lease lasts as long as the reply says", (lease.renewed_at, lease.until) == (step.time, until)),
            ("the lease is confirmed", lease.confirmed),
            (
                "the run has the last reported progress",
                run.progress() == item.progress.or(before.and_then(Run::progress)),
            ),
            ("the progress's data is stored", has_progress_data(step, run, item.progress_data.as_ref())),
            ("the checkpoint is stored", item.checkpoint.as_ref().is_none_or(has_checkpoint)),
            (
                "the reply reports a cancellation exactly when there is one",
                matches!(reply, HeartbeatReply::Leased(_)) == cancel_deadline(run).is_none(),
            ),
        ],
    );
}

fn has_progress_data(step: &Step, run: &Run, data: Option<&Json>) -> bool {
    data.is_none_or(|data| {
        run.details.has_progress_data && step.new_rows().has_run_blob(run.id, RunBlob::Progress, data)
    })
}

fn check_completion(step: &Step, caller: &WorkerName, item: &CompleteItem, before: &Run, reply: CompleteReply) {
    let Some(lease) = lease_of(before, caller, item.token) else {
        let is_untouched = before.lease().is_none() || step.first_write(item.run).is_none();
        return step.require_of_run(before, [("only the lease holder ends an attempt", is_untouched)]);
    };
    let Some(run) = step.first_write(item.run) else {
        let waits_for_steps = reply == CompleteReply::HasOpenSteps && step.old_rows().has_open_steps(before);
        return step.require_of_run(
            before,
            [(
                "the lease holder's completion takes effect",
                !is_lease_holder(before, caller, item.token) || waits_for_steps,
            )],
        );
    };
    let has_left_messages = matches!(reply, CompleteReply::LeftMessages(_)) && run.state == RunState::Succeeded;
    let has_state = reply == CompleteReply::Taken(run.state) || has_left_messages;
    step.require_of_run(
        run,
        [
            ("the reply has the run's new state", has_state),
            ("the progress outlasts the attempt", run.progress() == item.progress.or(before.progress())),
            ("the progress's data is stored", has_progress_data(step, run, item.progress_data.as_ref())),
        ],
    );
    if before.details.has_no_grace {
        return step.require_of_run(run, [("a cancel without grace stands", run.state == RunState::Cancelled)]);
    }
    let is_requeued = run.attempt + 1 == before.attempt
        && run.work.as_ref().is_some_and(|work| work.stage == QueueStage::Waiting { since: lease.waited_since });
    match &item.result {
        Completion::Succeeded { output } => {
            check_attempt_ended(step, before, Outcome::Succeeded, None, "");
            let is_stored =
                output.as_ref().is_none_or(|output| step.new_rows().has_run_blob(run.id, RunBlob::Output, output));
            step.require_of_run(run, [("the output is stored", is_stored)]);
        }
        Completion::Failed { retry: RetryAsked::Elsewhere, .. } if has_other_candidate(step, before) => {
            let refused = run.work.as_ref().map(|work| excluded_nodes(&work.route.labels));
            step.require_of_run(
                run,
                [(
                    "the run waits for a node that has not refused it",
                    is_requeued && refused == Some(refusing_nodes(before)),
                )],
            );
        }
        Completion::Failed { retry: RetryAsked::Unreadable, .. } if run.state == RunState::Pending => {
            let is_uncounted = run.attempt + 1 == before.attempt && run.attempts == before.attempts;
            step.require_of_run(run, [("a refused payload costs no attempt", is_uncounted)]);
        }
        Completion::Failed { error, prepared, .. } => {
            check_attempt_ended(step, before, prepared.unwrap_or(Outcome::Failed), None, error);
        }
        Completion::Released | Completion::Declined | Completion::Unhandled | Completion::Postponed(_) => {
            let has_begun = !matches!(item.result, Completion::Declined | Completion::Unhandled)
                && lease.confirmed
                && before.node().is_none();
            let is_once = step.spec(run.task, run.version).is_some_and(|spec| spec.delivery == Delivery::AtMostOnce);
            let condition = match (cancel_deadline(before), has_begun && is_once) {
                (Some(_), _) => {
                    ("a released run with a pending cancellation is cancelled", run.state == RunState::Cancelled)
                }
                (None, true) => ("a started at-most-once run is not started again", run.state == RunState::Failed),
                (None, false) if step.new_rows().has_open_steps(run) => (
                    "the function is parked, and the attempt does not count",
                    run.state == RunState::Pending && run.retry_at.is_some() && run.attempt + 1 == before.attempt,
                ),
                (None, false) if item.result == Completion::Unhandled => (
                    "the run waits for another worker, and the attempt does not count",
                    run.state == RunState::Pending && run.attempt + 1 == before.attempt,
                ),
                (None, false) if let Some(delay) = item.result.delay() => {
                    let until = step.time.saturating_add(delay);
                    let until = run
                        .ends_by()
                        .map_or(until, |deadline| until.min(deadline.max(step.time).saturating_add(Millis(1))));
                    let is_armed = step.written.effects.contains(&Hint::RunTimerArmed(run.id, run.token, until));
                    let waits = run.state == RunState::Pending && !run.is_in_queue() && run.retry_at == Some(until);
                    (
                        "the run waits for its delay or its deadline, and the attempt does not count",
                        waits && is_armed && run.attempt + 1 == before.attempt,
                    )
                }
                (None, false) => {
                    let is_begun = |run: &Run| run.work.as_ref().is_some_and(|work| work.begun);
                    (
                        "the run regains its position in the queue",
                        is_requeued && is_begun(run) == (has_begun || is_begun(before)),
                    )
                }
            };
            step.require_of_run(run, [condition]);
        }
    }
}

/// Returns the nodes that cannot execute a run, including the one that holds it.
fn refusing_nodes(run: &Run) -> BTreeSet<NodeId> {
    run.work.iter().flat_map(|work| excluded_nodes(&work.route.labels)).chain(run.node()).collect()
}

/// Returns whether a node that has not refused the run serves its queue, or may not have registered for it yet.
fn has_other_candidate(step: &Step, run: &Run) -> bool {
    let route = run.work.as_ref().map(|work| &work.route);
    let Some(route) = route.filter(|route| route.worker.is_none() && cancel_deadline(run).is_none()) else {
        return false;
    };
    let mut selector = route.labels.clone();
    selector.remove(EXCLUDED_NODES_LABEL);
    let queue = step.old_rows().queue(&route.namespace, &route.queue);
    let is_new = queue.is_some_and(|queue| step.time.since(queue.created_at) < REGISTRATION_DELAY);
    step.before.nodes.values().filter(|node| !refusing_nodes(run).contains(&node.id)).any(|node| {
        let name = WorkerName { namespace: route.namespace.clone(), name: node_worker(node.id) };
        let serves_queue = |row: &WorkerState| {
            row.is_present(step.time)
                && row.about.queues.contains(&route.queue)
                && labels_match(&selector, &row.about.labels)
        };
        (is_new && node.up) || step.before.workers.get(&name).is_some_and(serves_queue)
    })
}
