//! What workers say: a claim gives what it answers and no more, a beat renews just the attempt that it names, a completion ends just
//! that. And workers are remembered for as long as they are heard.

use std::collections::BTreeSet;

use campanile_model::api::RetryAsked;
use campanile_model::{
    BeatLine, Beating, CLOCKS_DIFFER, Claim, Claimed, Command, CompleteLine, Completing, Completion, Delivery, Lease,
    Millis, NodeId, OTHER_THAN, Outcome, Reply, Run, RunState, Stage, Token, WorkerName, WorkerOrder, WorkerState,
    limits, node_worker, refused_by, suits,
};
use campanile_seam::bound;
use campanile_seam::sim::Hint;
use campanile_store::Left;

use super::attempts::ended;
use super::{Step, cancelled_by};

/// `campanile worker list` shows when a worker was heard to within so much.
const HEARD_WITHIN: Millis = Millis::from_secs(5);
/// Nodes have said by then that they do what is in a new queue.
const INTRODUCED_WITHIN: Millis = Millis::from_secs(2);

pub(super) fn judge(step: &Step) {
    match (step.command, step.reply) {
        (Command::Claim(claim), Reply::Claimed(claiming)) => claimed(step, claim, &claiming.runs),
        (Command::Beat(beat), Reply::Beaten { lines: told }) => {
            let is_heard = worker(step, &beat.worker).is_some_and(|row| step.time.since(row.heard_at) < HEARD_WITHIN);
            step.hold(is_heard, || format!("worker {} is not written down as heard", beat.worker.name));
            for (place, line, before) in step.alone(&beat.lines, |line| line.run) {
                told.get(place).into_iter().for_each(|told| beaten(step, (&beat.worker, line), before, *told));
            }
        }
        (Command::Complete(complete), Reply::Completed { lines: told }) => {
            for (place, line, before) in step.alone(&complete.lines, |line| line.run) {
                let Some((before, told)) = before.zip(told.get(place)) else { continue };
                completed(step, (&complete.worker, line), before, *told);
            }
        }
        (Command::HearWorkers { workers }, Reply::Lines { done }) => {
            let are_heard = step.written.workers.values().flatten().all(|row| row.heard_at == step.time);
            // One may be named twice.
            let is_counted = (step.written.workers.len()..=workers.len()).contains(&(*done as usize));
            step.hold(are_heard && is_counted, || format!("{done} were heard: {:?}", step.written.workers));
        }
        (Command::ForgetWorkers { workers }, _) => workers.iter().for_each(|name| forgotten(step, name)),
        (Command::OrderWorker { worker: name, order }, _) => {
            let is_new = step.before.workers.get(name).is_some_and(|row| row.order != *order);
            let is_told = !is_new || step.written.hints.contains(&Hint::WorkerOrdered);
            let has_it = worker(step, name).is_some_and(|row| row.order == *order);
            step.hold(has_it && is_told, || format!("worker {} does not hear of {order:?}", name.name));
        }
        _ => {}
    }
}

/// Its row after the command.
fn worker<'s>(step: &'s Step, name: &WorkerName) -> Option<&'s WorkerState> {
    step.written.workers.get(name).map_or_else(|| step.before.workers.get(name), Option::as_ref)
}

fn forgotten(step: &Step, name: &WorkerName) {
    let Some(before) = step.before.workers.get(name) else { return };
    let silent = step.time.since(before.heard_at);
    let is_over = silent >= bound!(WorkerForgotten, limits::WORKER_FORGOTTEN_AFTER);
    let is_forgotten = worker(step, name).is_none();
    step.hold(is_forgotten == is_over, || {
        format!("worker {}, silent for {silent}: forgotten: {is_forgotten}", name.name)
    });
}

/// The lease of this attempt, if a worker of that namespace has it.
fn lease_of<'r>(run: &'r Run, by: &WorkerName, token: Token) -> Option<&'r Lease> {
    let is_there = run.work.as_ref().is_some_and(|work| work.route.namespace == by.namespace);
    run.lease().filter(|_| is_there && run.token == token)
}

/// Whether nothing can be said against it that this worker speaks of that attempt. What nodes do is not for others to speak of, even
/// under a node's name.
fn is_surely_its(run: &Run, by: &WorkerName, token: Token) -> bool {
    run.node().is_none() && lease_of(run, by, token).is_some_and(|lease| lease.worker == by.name)
}

fn claimed(step: &Step, claim: &Claim, runs: &[Claimed]) {
    let is_known = worker(step, &claim.worker).is_some_and(|row| {
        let says = (&row.about.labels, row.about.capacity) == (&claim.about.labels, claim.about.capacity);
        row.heard_at == step.time && says && claim.about.queues.iter().all(|queue| row.about.queues.contains(queue))
    });
    step.hold(is_known, || format!("worker {} is not written down as it says it is", claim.worker.name));
    if let Some(row) = worker(step, &claim.worker) {
        // Those that it has named lately count, too.
        let named = claim.queues.iter().chain(row.other_queues.iter().flat_map(|it| it.iter()).map(|(queue, _)| queue));
        let said: Vec<_> = named.filter_map(|queue| step.was().queue(&claim.worker.namespace, queue)).collect();
        let shortest = said
            .iter()
            .map(|it| (it.settings.lost_after(), it.settings.weak_after()))
            .reduce(|a, b| (a.0.min(b.0), a.1.min(b.1)));
        let is_so = shortest.is_none_or(|shortest| shortest == (row.lost_after(), row.weak_after()));
        step.hold_all([("its worker may be silent as long as all its queues allow", is_so)]);
    }
    let mut taken = 0;
    for (id, rows) in &step.written.runs {
        let Some((before, run)) = step.before.runs.get(id).zip(rows.last()) else { continue };
        if let Some(lease) = run.lease().filter(|_| before.lease().is_none()) {
            taken += 1;
            step.hold_of(run, [("its worker is told that it has it", runs.iter().any(|it| it.run == run.id))]);
            leased(step, claim, before, (run, lease));
        }
    }
    step.hold(taken <= claim.max, || format!("{taken} runs are taken, and {} were wanted", claim.max));
    for told in runs {
        let run = step.run(told.run).filter(|run| (run.task, run.version) == (told.task, told.version));
        let lease = run.and_then(|run| lease_of(run, &claim.worker, told.token));
        let has_it = lease.is_some_and(|lease| lease.worker == claim.worker.name && lease.renewed_at == step.time);
        step.hold(has_it, || format!("worker {} is told of {told:?}, and it is {run:?}", claim.worker.name));
    }
}

fn leased(step: &Step, claim: &Claim, before: &Run, (run, lease): (&Run, &Lease)) {
    let Some(work) = &before.work else { return };
    let route = &work.route;
    let may_take = step.time.saturating_add(route.timeout);
    let is_at_work = step.before.workers.get(&claim.worker).is_none_or(|row| row.order == WorkerOrder::Work);
    step.hold_of(
        run,
        [
            ("it has waited since its lease says", work.stage == Stage::Waiting { since: lease.waited_since }),
            ("it is of a queue that was asked for", claim.queues.iter().any(|queue| *queue == route.place())),
            ("it goes to who suits it", suits(&route.labels, &claim.about.labels)),
            ("it goes to whom it is for", route.worker.as_ref().is_none_or(|worker| *worker == claim.worker.name)),
            ("it goes to who may work", is_at_work),
            ("its lease is no longer than was asked for", lease.period <= claim.lease),
            ("it has its time", lease.times_out == run.ends_by().map_or(may_take, |deadline| deadline.min(may_take))),
            ("only a node has begun when it has claimed", lease.confirmed == route.queue.starts_with('@')),
        ],
    );
}

fn beaten(step: &Step, (by, line): (&WorkerName, &BeatLine), before: Option<&Run>, told: Beating) {
    let lasts = match told {
        Beating::Leased(lasts) | Beating::ToStop(lasts) => lasts,
        Beating::Ended(state) => {
            let is_so = before.is_some_and(|run| (run.state, run.token) == (state, line.token) && state.is_finished());
            return step.hold(is_so, || format!("attempt {} is {told:?} of {before:?}", line.token));
        }
        Beating::Lost => {
            let is_so = before.is_none_or(|run| !is_surely_its(run, by, line.token)) && step.first(line.run).is_none();
            return step.hold(is_so, || format!("attempt {} is lost of {before:?}", line.token));
        }
    };
    let had = before.and_then(|run| lease_of(run, by, line.token));
    let Some((had, (run, lease))) = had.zip(step.run(line.run).and_then(|run| Some((run, run.lease()?)))) else {
        return step.hold(false, || format!("attempt {} is {told:?} of {before:?}", line.token));
    };
    let until = step.time.saturating_add(lasts).min(had.times_out).saturating_add(CLOCKS_DIFFER);
    let has_checkpoint = |left| {
        run.work.as_ref().is_some_and(|work| work.checkpoint) && step.is().has_left(run.id, Left::Checkpoint, left)
    };
    step.hold_of(
        run,
        [
            ("a beat gives a whole lease, within its time", lasts == had.period.min(had.times_out.since(step.time))),
            ("it lasts as long as was answered", (lease.renewed_at, lease.until) == (step.time, until)),
            ("it has begun", lease.confirmed),
            ("it is as far as was said last", lease.progress == line.progress.or(had.progress)),
            ("it has the checkpoint that was left", line.checkpoint.as_ref().is_none_or(has_checkpoint)),
            ("its worker hears of a cancel", matches!(told, Beating::ToStop(_)) == cancelled_by(run).is_some()),
        ],
    );
}

fn completed(step: &Step, (by, line): (&WorkerName, &CompleteLine), before: &Run, told: Completing) {
    let Some(lease) = lease_of(before, by, line.token) else {
        let is_left = before.lease().is_none() || step.first(line.run).is_none();
        return step.hold_of(before, [("only its own worker ends its attempt", is_left)]);
    };
    let Some(run) = step.first(line.run) else {
        return step.hold_of(before, [("its worker is heard", !is_surely_its(before, by, line.token))]);
    };
    step.hold_of(run, [("its worker is told what has come of it", told == Completing::Taken(run.state))]);
    let is_back = run.attempt + 1 == before.attempt
        && run.work.as_ref().is_some_and(|work| work.stage == Stage::Waiting { since: lease.waited_since });
    match &line.result {
        Completion::Succeeded { output } => {
            ended(step, before, Outcome::Succeeded, (None, ""));
            let is_kept = output.as_ref().is_none_or(|output| step.is().has_left(run.id, Left::Output, output));
            step.hold_of(run, [("its output is kept", is_kept)]);
        }
        Completion::Failed { retry: RetryAsked::Elsewhere, .. } if is_for_others(step, before) => {
            let refused = run.work.as_ref().map(|work| refused_by(&work.route.labels));
            step.hold_of(
                run,
                [("it waits for a node that has not refused it", is_back && refused == Some(refusers(before)))],
            );
        }
        Completion::Failed { error, prepared, .. } => {
            ended(step, before, prepared.unwrap_or(Outcome::Failed), (None, error));
        }
        Completion::Released | Completion::Declined => {
            let has_begun = line.result == Completion::Released && lease.confirmed && before.node().is_none();
            let is_once = step.spec(run.task, run.version).is_some_and(|spec| spec.delivery == Delivery::AtMostOnce);
            let condition = match (cancelled_by(before), has_begun && is_once) {
                (Some(_), _) => ("given back, it is cancelled", run.state == RunState::Cancelled),
                (None, true) => ("nobody begins with it a second time", run.state == RunState::Failed),
                (None, false) => {
                    let is_begun = |run: &Run| run.work.as_ref().is_some_and(|work| work.begun);
                    ("it has its place in the queue again", is_back && is_begun(run) == (has_begun || is_begun(before)))
                }
            };
            step.hold_of(run, [condition]);
        }
    }
}

/// The nodes that cannot do a run, with the one that has it.
fn refusers(run: &Run) -> BTreeSet<NodeId> {
    run.work.iter().flat_map(|work| refused_by(&work.route.labels)).chain(run.node()).collect()
}

/// Whether a node is there that has not refused a run and does what waits in its queue, or has yet to say whether it does.
fn is_for_others(step: &Step, run: &Run) -> bool {
    let route = run.work.as_ref().map(|work| &work.route);
    let Some(route) = route.filter(|route| route.worker.is_none() && cancelled_by(run).is_none()) else { return false };
    let mut wanted = route.labels.clone();
    wanted.remove(OTHER_THAN);
    let queue = step.was().queue(&route.namespace, &route.queue);
    let is_new = queue.is_some_and(|queue| step.time.since(queue.created_at) < INTRODUCED_WITHIN);
    step.before.nodes.values().filter(|node| !refusers(run).contains(&node.id)).any(|node| {
        let name = WorkerName { namespace: route.namespace.clone(), name: node_worker(node.id) };
        let does_it = |row: &WorkerState| {
            row.is_there(step.time) && row.about.queues.contains(&route.queue) && suits(&wanted, &row.about.labels)
        };
        (is_new && node.up) || step.before.workers.get(&name).is_some_and(does_it)
    })
}
