//! Postconditions of queues. A claim gets exactly what its queues' limits allow and is remembered, and waiting workers
//! are woken when a run becomes claimable.

use std::collections::BTreeMap;

use campanile_model::{
    Claim, ClaimReply, ClaimRow, Command, Labels, Millis, Queue, QueueBinding, Reply, Run, RunId, TaskChange, Token,
    WorkerOrder, WorkerState, labels_match, limits, parse_private_queue,
};
use campanile_seam::knob;
use campanile_seam::sim::Hint;
use campanile_store::schema::{self, NAMES, Subspace};

use super::Step;
use super::stored::{RowView, key_of, prefix_of};

pub(super) fn check(step: &Step) {
    let old = step.old_rows();
    let new = step.new_rows();
    match (step.command, step.reply) {
        (Command::PutQueue { namespace, queue, settings }, _) => {
            let existing = old.queue(namespace, queue).unwrap_or_else(|| Queue::new(step.time, *settings));
            let is_set = new.queue(namespace, queue) == Some(Queue { settings: *settings, ..existing });
            step.require_all([
                ("the queue has the requested settings", is_set),
                ("the namespace is open", old.is_open(namespace)),
            ]);
        }
        (Command::AddQueueToSet { namespace, queue, set }, _) => {
            let is_set = new.queue(namespace, queue).is_some_and(|row| row.set.0.as_ref() == Some(set));
            step.require_all([("the queue belongs to the set", is_set)]);
        }
        (Command::DeleteQueue { namespace, queue }, _) => {
            let is_deleted = old.queue(namespace, queue).is_some() && new.queue(namespace, queue).is_none();
            step.require_all([(
                "the queue was empty and is deleted",
                is_deleted && !is_in_use(step, namespace, queue),
            )]);
        }
        (Command::PutTask(put), Reply::Task(reply)) if reply.change != TaskChange::Unchanged => {
            let has_queue = |route: QueueBinding| {
                let has_selector = |row: Queue| {
                    route.labels.is_empty() || row.selectors().iter().any(|selector| selector.labels == route.labels)
                };
                let wakes = |effect: &Hint| matches!(effect, Hint::QueueReady(_, queue, _) if *queue == route.queue);
                // Nodes register for an internal queue before any run waits in it.
                let is_new_internal =
                    route.queue.starts_with('@') && old.queue(&route.namespace, &route.queue).is_none();
                new.queue(&route.namespace, &route.queue).is_some_and(has_selector)
                    && (!is_new_internal || step.written.effects.iter().any(wakes))
            };
            step.require_all([(
                "the task's queue exists, and nodes are notified of a new internal queue",
                QueueBinding::of(&put.task.namespace, &put.spec).is_none_or(has_queue),
            )]);
        }
        (Command::Claim(claim), Reply::Claimed(reply)) => check_claim(step, claim, reply),
        _ => {}
    }
    for (key, exists) in step.written.stored.with_prefix(NAMES, &prefix_of(Subspace::Queue)) {
        let Some((namespace, name)) = schema::parse_subspace_key(key).filter(|_| exists) else { continue };
        // The private queues of single workers fall under this queue's limits.
        let private = new.keys(NAMES, &key_of(Subspace::Queue, namespace, &format!("{name}@")));
        let private = private.into_iter().filter_map(schema::parse_subspace_key).map(|(_, name)| name);
        private.chain([name]).for_each(|name| check_wakeups(step, namespace, name));
        let is_leftover =
            parse_private_queue(name).is_some() && new.queue(namespace, name).is_some_and(|row| row.waiting == 0);
        step.require(!is_leftover, || format!("the private queue {name} is empty but was not removed"));
    }
}

/// Returns whether a run waited in this queue or one of its private queues, or was leased from there.
pub(super) fn is_in_use(step: &Step, namespace: &str, queue: &str) -> bool {
    let mut active = step.before.runs.values().filter(|run| run.is_in_queue() || run.lease().is_some());
    active
        .any(|run| run.work.as_ref().is_some_and(|work| work.route.namespace == namespace && work.route.queue == queue))
}

/// Returns the queue of this name, with the limits of its shared queue applied.
fn effective_queue(state: RowView, namespace: &str, name: &str) -> Option<Queue> {
    let shared = state.queue(namespace, parse_private_queue(name).map_or(name, |(shared, _)| shared))?;
    Some(state.queue(namespace, name)?.with_limits_of(&shared))
}

/// Returns how many runs in a queue a worker with these labels may claim.
fn waiting_for(row: &Queue, labels: &Labels) -> u64 {
    let others = row.selectors().iter().filter(|selector| !labels_match(&selector.labels, labels));
    others.fold(row.waiting, |left, selector| left.saturating_sub(selector.waiting))
}

/// Checks that an eligible worker is woken when a run has become claimable.
fn check_wakeups(step: &Step, namespace: &str, name: &str) {
    let (old, Some(new)) =
        (effective_queue(step.old_rows(), namespace, name), effective_queue(step.new_rows(), namespace, name))
    else {
        return;
    };
    let none = Labels::new();
    for labels in new.selectors().iter().map(|selector| &selector.labels).chain([&none]) {
        let has_claimable = |row: &Queue| waiting_for(row, labels) > 0 && row.allows(step.time) > 0;
        let wakes = |effect: &Hint| {
            let Hint::QueueReady(woken_namespace, queue, selectors) = effect else { return false };
            woken_namespace == namespace
                && queue == name
                && (selectors.is_empty() || selectors.iter().any(|selector| labels_match(selector, labels)))
        };
        let is_woken =
            !has_claimable(&new) || old.as_ref().is_some_and(has_claimable) || step.written.effects.iter().any(wakes);
        step.require(is_woken, || format!("no worker with the labels {labels:?} is woken for queue {name}"));
    }
}

fn check_claim(step: &Step, claim: &Claim, reply: &ClaimReply) {
    let old = step.old_rows();
    let new = step.new_rows();
    let namespace = claim.worker.namespace.as_str();
    let worker = step.before.workers.get(&claim.worker);
    let returned: Vec<(RunId, Token)> = reply.runs.iter().map(|claimed| (claimed.run, claimed.token)).collect();
    let taken = check_leases(step, claim);
    let repeated = worker.zip(claim.id.as_ref()).map(|(row, id)| still_held(step, claim, row, id)).unwrap_or_default();
    if !repeated.is_empty() {
        return step.require_all([(
            "a repeated claim returns the same runs and takes no others",
            returned == repeated && taken.is_empty(),
        )]);
    }
    step.require_all([(
        "the reply lists every run that the claim takes",
        taken.values().sum::<u64>() == returned.len() as u64,
    )]);
    // A run that may kill workers leaves its queue for a while if this worker holds another such run.
    let mut dequeued = taken.clone();
    for run in step.written.runs.values().filter_map(|rows| rows.last()) {
        let was_queued = step.before.runs.get(&run.id).is_some_and(Run::is_in_queue);
        let is_put_off = was_queued && (run.retry_at.is_some() || run.waits_for_breaker());
        let Some(work) = run.work.as_ref().filter(|_| is_put_off) else { continue };
        let is_closed = super::accepted::is_held_for_deletion(step, run);
        // The others are put off for some time.
        let has_no_delay = run.retry_at.is_none_or(|at| at <= step.time);
        let is_held = has_no_delay && super::breakers::is_key_held(step, run);
        let has_cause = run.may_kill_workers() || is_closed || is_held;
        step.require_of_run(
            run,
            [("only a run that was lost twice, is held or is to be cancelled is put off", has_cause)],
        );
        *dequeued.entry(&work.route.queue).or_default() += 1;
    }
    for (queue, count) in &dequeued {
        let is_charged = old.queue(namespace, queue).zip(new.queue(namespace, queue)).is_some_and(|(old, new)| {
            let charged = old.settings.rate.map_or(old.bucket, |rate| old.bucket.filled(rate, step.time).take(*count));
            // A run that is put off counts towards the rate, but gives its slot back.
            let leased = taken.get(queue).copied().unwrap_or_default();
            leased <= old.allows(step.time) && new.bucket == charged
        });
        step.require_all([("the claim stays within the queue's limits and is charged to them", is_charged)]);
    }
    if !returned.is_empty() {
        let is_this_claim = |(slot, row): (usize, ClaimRow)| {
            let id = step.written.workers.get(&claim.worker).and_then(|row| row.as_ref()?.claims.get(slot));
            let id_matches = id.is_some_and(|id| id == claim.id.as_deref().unwrap_or_default());
            id_matches && row.runs == returned && row.since.as_deref() == Some(&step.time)
        };
        step.require_all([("the claim is remembered", claims(new, claim).any(is_this_claim))]);
    }
    if worker.is_some_and(|row| row.order != WorkerOrder::Work) {
        return;
    }
    let holds = |(run, token): (RunId, Token)| {
        step.before.runs.get(&run).is_some_and(|run| run.token == token && run.lease().is_some())
    };
    let is_suspect = worker.is_some_and(|row| row.is_weak(step.time));
    let is_overdue = is_suspect && claims(old, claim).any(|(_, row)| row.runs.into_iter().any(holds));
    let max_runs = if is_overdue { claim.max.min(1) } else { claim.max } as usize;
    let ahead = if is_overdue { 0 } else { claim.ahead } as usize;
    step.require_all([("a suspect worker that holds runs gets at most one more", returned.len() <= max_runs + ahead)]);
    if returned.len() > max_runs {
        returned.iter().filter_map(|(run, _)| step.run(*run)).for_each(|run| check_run_ahead(step, run));
    }
    // A claim makes room for the next runs of a rate, which are for the next claim.
    let is_admitted = |run: &Run| run.is_in_queue() && !step.before.runs.get(&run.id).is_some_and(Run::is_in_queue);
    let has_admitted = step.written.runs.values().flatten().any(is_admitted);
    if dequeued.values().sum::<u64>() < max_runs as u64 && !has_admitted {
        let is_accessible =
            |name: &&String| parse_private_queue(name).is_none_or(|(_, worker)| worker == claim.worker.name);
        let rows = claim.queues.iter().filter(is_accessible).filter_map(|name| effective_queue(new, namespace, name));
        let left: Vec<Queue> = rows.filter(|row| waiting_for(row, &claim.about.labels) > 0).collect();
        // A run that is put off frees its place under the queue's limit only for the next claim.
        let has_put_off = dequeued.values().sum::<u64>() > returned.len() as u64;
        let again_in = left.iter().filter_map(|row| row.opens_in(step.time)).min();
        let again_in = if has_put_off { Some(Millis(0)) } else { again_in };
        step.require_all([
            (
                "the claim leaves no run that it may take",
                has_put_off || left.iter().all(|row| row.allows(step.time) == 0),
            ),
            ("the reply says when to claim again", reply.again_in == again_in),
        ]);
    }
}

/// Checks a run of a claim that has runs ahead. Each of them must be one that may wait in its worker.
fn check_run_ahead(step: &Step, run: &Run) {
    let Some(QueueBinding { namespace, queue, timeout, .. }) = run.work.as_ref().map(|work| &work.route) else {
        return;
    };
    let settings = step.old_rows().queue(namespace, queue).map(|row| row.settings).unwrap_or_default();
    let has_queue_limit = settings.rate.is_some() || settings.concurrency.is_some();
    let has_own_limit = run.flow.as_ref().is_some_and(|it| it.flow.rate.is_some() || it.flow.concurrency.is_some());
    let is_piece = run.step().is_some() || run.part().is_some() || run.details.called_by.is_some();
    step.require_of_run(
        run,
        [
            ("a run that waits in a worker is confirmed", run.lease().is_some_and(|lease| lease.confirmed)),
            ("a run that waits in a worker has time for that", *timeout >= Millis::from_secs(10)),
            ("a run that waits in a worker is under no limit", !has_queue_limit && !has_own_limit),
            ("no step, call or part waits in a worker", !is_piece),
            ("no function waits in a worker", run.details.journal.is_none() && !run.details.may_send_steps),
        ],
    );
}

/// Checks the new leases, and returns how many runs the claim took under the limits of each queue.
fn check_leases<'s>(step: &'s Step, claim: &Claim) -> BTreeMap<&'s str, u64> {
    let mut taken = BTreeMap::new();
    for run in step.written.runs.keys().filter_map(|id| step.before.runs.get(id)).filter(|run| run.is_in_queue()) {
        let Some((work, lease)) = run.work.as_ref().zip(step.run(run.id).and_then(|run| run.lease())) else { continue };
        let QueueBinding { namespace, queue, .. } = &work.route;
        *taken.entry(queue.as_str()).or_default() += 1;
        let expected_period =
            step.old_rows().queue(namespace, queue).map(|row| row.settings.lost_after().min(claim.lease));
        let initial_period = if lease.confirmed { lease.period } else { lease.period.min(confirm_within()) };
        step.require_of_run(
            run,
            [
                (
                    "the lease period follows from the claim and the queue's settings",
                    Some(lease.period) == expected_period,
                ),
                (
                    "the lease lasts until the first heartbeat is due",
                    lease.duration() == initial_period.min(lease.times_out.since(step.time)),
                ),
            ],
        );
    }
    taken
}

fn confirm_within() -> Millis {
    knob!(ConfirmWithin, limits::CONFIRM_WITHIN)
}

/// Returns a worker's remembered claims, each with its slot.
fn claims<'s>(state: RowView<'s>, claim: &Claim) -> impl Iterator<Item = (usize, ClaimRow)> + use<'s> {
    let worker = key_of(Subspace::Worker, &claim.worker.namespace, &claim.worker.name);
    let row = move |slot: usize| Some((slot, state.get(NAMES, &schema::claim_key(&worker, slot as u8))?));
    (0..limits::CLAIMS_REMEMBERED).filter_map(row)
}

/// Returns the runs that a worker got from an earlier claim with this id, and may continue.
fn still_held(step: &Step, claim: &Claim, worker: &WorkerState, id: &str) -> Vec<(RunId, Token)> {
    let is_this_claim =
        |(slot, _): &(usize, ClaimRow)| !id.is_empty() && worker.claims.get(*slot).is_some_and(|stored| stored == id);
    let Some((_, ClaimRow { mut runs, since })) = claims(step.old_rows(), claim).find(is_this_claim) else {
        return Vec::new();
    };
    let may_begin =
        since.as_deref().is_none_or(|at| step.time.since(*at).0 < ClaimRow::REPEAT_WINDOW_FACTOR * confirm_within().0);
    runs.retain(|(id, token)| {
        let Some(run) = step.before.runs.get(id).filter(|run| run.token == *token) else { return false };
        let has_time = run.ends_by().into_iter().chain(super::cancel_deadline(run)).all(|end| end > step.time);
        run.lease()
            .is_some_and(|lease| if lease.confirmed { lease.times_out > step.time } else { may_begin && has_time })
    });
    runs
}
