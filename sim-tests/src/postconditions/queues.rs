//! Queues: a claim gets all that the limits of its queues allow and no more, is remembered, and whoever waits is called when there
//! is something for him.

use std::collections::BTreeMap;

use campanile_model::{
    Claim, ClaimRow, Claiming, Command, Labels, Millis, Queue, Reply, Route, RunId, TaskChange, Token, WorkerOrder,
    WorkerState, limits, read_own_queue, suits,
};
use campanile_seam::bound;
use campanile_seam::sim::Hint;
use campanile_store::keys::{self, Beside, NAMES};

use super::Step;
use super::stored::{State, all_of, key_of};

pub(super) fn judge(step: &Step) {
    let (was, is) = (step.was(), step.is());
    match (step.command, step.reply) {
        (Command::PutQueue { namespace, queue, settings }, _) => {
            let known = was.queue(namespace, queue).unwrap_or_else(|| Queue::new(step.time, *settings));
            let is_set = is.queue(namespace, queue) == Some(Queue { settings: *settings, ..known });
            step.hold_all([("it has these settings", is_set), ("its namespace is open", was.is_open(namespace))]);
        }
        (Command::DeleteQueue { namespace, queue }, _) => {
            let has_gone = was.queue(namespace, queue).is_some() && is.queue(namespace, queue).is_none();
            step.hold_all([("it was empty, and is gone", has_gone && !is_in_use(step, namespace, queue))]);
        }
        (Command::PutTask(put), Reply::Task(reply)) if reply.change != TaskChange::Unchanged => {
            let has_queue = |route: Route| {
                let knows =
                    |row: Queue| route.labels.is_empty() || row.wanted().iter().any(|it| it.labels == route.labels);
                let is_called = |hint: &Hint| matches!(hint, Hint::QueueReady(_, queue, _) if *queue == route.queue);
                // Nodes say in which of their queues they look, before anything waits there.
                let is_news = route.queue.starts_with('@') && was.queue(&route.namespace, &route.queue).is_none();
                is.queue(&route.namespace, &route.queue).is_some_and(knows)
                    && (!is_news || step.written.hints.iter().any(is_called))
            };
            step.hold_all([(
                "its queue is there, and nodes hear of one of theirs",
                Route::of(&put.task.namespace, &put.spec).is_none_or(has_queue),
            )]);
        }
        (Command::Claim(claim), Reply::Claimed(claiming)) => claimed(step, claim, claiming),
        _ => {}
    }
    for (key, is_there) in step.written.stored.under(NAMES, &all_of(Beside::Queue)) {
        let Some((namespace, name)) = keys::read_beside(key).filter(|_| is_there) else { continue };
        // What waits beside it for one worker is under its limits.
        let beside = is.keys(NAMES, &key_of(Beside::Queue, namespace, &format!("{name}@")));
        let beside = beside.into_iter().filter_map(keys::read_beside).map(|(_, name)| name);
        beside.chain([name]).for_each(|name| calls(step, namespace, name));
        let is_left = read_own_queue(name).is_some() && is.queue(namespace, name).is_some_and(|row| row.waiting == 0);
        step.hold(!is_left, || format!("queue {name} stays, and nothing waits there for its worker"));
    }
}

/// Whether a run waited in a queue or beside it, or a worker had one from there.
pub(super) fn is_in_use(step: &Step, namespace: &str, queue: &str) -> bool {
    let mut there = step.before.runs.values().filter(|run| run.is_in_queue() || run.lease().is_some());
    there.any(|run| run.work.as_ref().is_some_and(|it| it.route.namespace == namespace && it.route.queue == queue))
}

/// What waits under this name, and the limits that hold for it.
fn limited(state: State, namespace: &str, name: &str) -> Option<Queue> {
    let shared = state.queue(namespace, read_own_queue(name).map_or(name, |(shared, _)| shared))?;
    Some(state.queue(namespace, name)?.under(&shared))
}

/// How many runs in a queue are for a worker with these labels.
fn waiting_for(row: &Queue, labels: &Labels) -> u64 {
    let others = row.wanted().iter().filter(|wanted| !suits(&wanted.labels, labels));
    others.fold(row.waiting, |left, wanted| left.saturating_sub(wanted.waiting))
}

/// Where there is something to be claimed that was not before, somebody is called who may have it.
fn calls(step: &Step, namespace: &str, name: &str) {
    let (was, Some(is)) = (limited(step.was(), namespace, name), limited(step.is(), namespace, name)) else { return };
    let none = Labels::new();
    for labels in is.wanted().iter().map(|wanted| &wanted.labels).chain([&none]) {
        let is_open = |row: &Queue| waiting_for(row, labels) > 0 && row.allows(step.time) > 0;
        let is_called = |hint: &Hint| {
            let Hint::QueueReady(of, queue, wanted) = hint else { return false };
            of == namespace && queue == name && (wanted.is_empty() || wanted.iter().any(|it| suits(it, labels)))
        };
        let is_told = !is_open(&is) || was.as_ref().is_some_and(is_open) || step.written.hints.iter().any(is_called);
        step.hold(is_told, || format!("nobody with the labels {labels:?} is called to queue {name}"));
    }
}

fn claimed(step: &Step, claim: &Claim, claiming: &Claiming) {
    let (was, is, namespace) = (step.was(), step.is(), claim.worker.namespace.as_str());
    let worker = step.before.workers.get(&claim.worker);
    let told: Vec<(RunId, Token)> = claiming.runs.iter().map(|it| (it.run, it.token)).collect();
    let taken = taken(step, claim);
    let again = worker.zip(claim.id.as_ref()).map(|(row, id)| still_held(step, claim, row, id)).unwrap_or_default();
    if !again.is_empty() {
        return step.hold_all([("it is answered as before", told == again && taken.is_empty())]);
    }
    step.hold_all([("it is told of what it takes", taken.values().sum::<u64>() == told.len() as u64)]);
    for (queue, count) in &taken {
        let is_charged = was.queue(namespace, queue).zip(is.queue(namespace, queue)).is_some_and(|(was, is)| {
            let charged = was.settings.rate.map_or(was.bucket, |rate| was.bucket.filled(rate, step.time).less(*count));
            *count <= was.allows(step.time) && is.bucket == charged
        });
        step.hold_all([("it takes what the limits allow, and counts against them", is_charged)]);
    }
    if !told.is_empty() {
        let is_it = |(place, row): (usize, ClaimRow)| {
            let id = step.written.workers.get(&claim.worker).and_then(|row| row.as_ref()?.claims.get(place));
            let has_its_id = id.is_some_and(|id| id == claim.id.as_deref().unwrap_or_default());
            has_its_id && row.runs == told && row.since.as_deref() == Some(&step.time)
        };
        step.hold_all([("it is remembered", claims(is, claim).any(is_it))]);
    }
    if worker.is_some_and(|row| row.order != WorkerOrder::Work) {
        return;
    }
    let holds = |(run, token): (RunId, Token)| {
        step.before.runs.get(&run).is_some_and(|run| run.token == token && run.lease().is_some())
    };
    let is_weak = worker.is_some_and(|row| row.is_weak(step.time));
    let is_overdue = is_weak && claims(was, claim).any(|(_, row)| row.runs.into_iter().any(holds));
    let most = if is_overdue { claim.max.min(1) } else { claim.max } as usize;
    step.hold_all([("a weak worker that has runs gets one more at most", told.len() <= most)]);
    if told.len() < most {
        let is_its = |name: &&String| read_own_queue(name).is_none_or(|(_, worker)| worker == claim.worker.name);
        let rows = claim.queues.iter().filter(is_its).filter_map(|name| limited(is, namespace, name));
        let left: Vec<Queue> = rows.filter(|row| waiting_for(row, &claim.about.labels) > 0).collect();
        let again_in = left.iter().filter_map(|row| row.opens_in(step.time)).min();
        step.hold_all([
            ("it leaves nothing that it may have", left.iter().all(|row| row.allows(step.time) == 0)),
            ("it hears when a rate allows more", claiming.again_in == again_in),
        ]);
    }
}

/// How many runs it has taken under the limits of each queue.
fn taken<'s>(step: &'s Step, claim: &Claim) -> BTreeMap<&'s str, u64> {
    let mut taken = BTreeMap::new();
    for run in step.written.runs.keys().filter_map(|id| step.before.runs.get(id)).filter(|run| run.is_in_queue()) {
        let Some((work, lease)) = run.work.as_ref().zip(step.run(run.id).and_then(|run| run.lease())) else { continue };
        let Route { namespace, queue, .. } = &work.route;
        *taken.entry(queue.as_str()).or_default() += 1;
        let may_be_silent = step.was().queue(namespace, queue).map(|row| row.settings.lost_after().min(claim.lease));
        let at_first = if lease.confirmed { lease.period } else { lease.period.min(confirm_within()) };
        step.hold_of(
            run,
            [
                ("its lease is as long as its worker and its queue say", Some(lease.period) == may_be_silent),
                (
                    "it waits so long for its first beat",
                    lease.lasts() == at_first.min(lease.times_out.since(step.time)),
                ),
            ],
        );
    }
    taken
}

fn confirm_within() -> Millis {
    bound!(ConfirmWithin, limits::CONFIRM_WITHIN)
}

/// The claims that are remembered of a worker, with their places.
fn claims<'s>(state: State<'s>, claim: &Claim) -> impl Iterator<Item = (usize, ClaimRow)> + use<'s> {
    let worker = key_of(Beside::Worker, &claim.worker.namespace, &claim.worker.name);
    let row = move |place: usize| Some((place, state.get(NAMES, &keys::claim(&worker, place as u8))?));
    (0..limits::CLAIMS_REMEMBERED).filter_map(row)
}

/// What a worker got by an earlier claim of this id, and may go on with.
fn still_held(step: &Step, claim: &Claim, worker: &WorkerState, id: &str) -> Vec<(RunId, Token)> {
    let is_it = |(place, _): &(usize, ClaimRow)| !id.is_empty() && worker.claims.get(*place).is_some_and(|it| it == id);
    let Some((_, ClaimRow { mut runs, since })) = claims(step.was(), claim).find(is_it) else { return Vec::new() };
    let may_begin =
        since.as_deref().is_none_or(|at| step.time.since(*at).0 < ClaimRow::ASKED_AGAIN * confirm_within().0);
    runs.retain(|(id, token)| {
        let Some(run) = step.before.runs.get(id).filter(|run| run.token == *token) else { return false };
        let has_time = run.ends_by().into_iter().chain(super::cancelled_by(run)).all(|end| end > step.time);
        run.lease().is_some_and(|it| if it.confirmed { it.times_out > step.time } else { may_begin && has_time })
    });
    runs
}
