//! Postconditions of who goes first: in a queue by priority, waiting time and fair key, and at a limit key by priority
//! and waiting time. Each rule looks at all runs that wait, where `apply` keeps an index.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{
    Admission, Claim, ClaimReply, Command, FairnessBucket, QueueBinding, QueueStage, Reply, Run, RunId, RunState,
    Timestamp, labels_match,
};

use super::Step;

/// Waiting this long is worth one point of priority.
const MS_PER_POINT: i64 = 5000;

/// For each namespace, queue and priority: the fair key that was served last, and the runs of others that waited then.
pub(super) type Turns = BTreeMap<(String, String, i8), (FairnessBucket, BTreeSet<RunId>)>;

/// A run that waits in a queue or at a limit key.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    run: RunId,
    /// Its place among the runs of its priority and fair key.
    turn: RunId,
    priority: i8,
    share: FairnessBucket,
    since: Timestamp,
}

impl Waiting {
    /// Lower is more urgent.
    fn rank(&self, is_strict: bool) -> i64 {
        let since = if is_strict { 0 } else { self.since.as_millis() };
        since - i64::from(self.priority) * MS_PER_POINT
    }

    /// Returns one of `others` that had to go before this run.
    fn overtakes(&self, others: &[Self], is_strict: bool) -> Option<Self> {
        let mut heads: BTreeMap<(i8, FairnessBucket), Self> = BTreeMap::new();
        for other in others {
            let head = heads.entry((other.priority, other.share)).or_insert(*other);
            if other.turn < head.turn {
                *head = *other;
            }
        }
        let older = heads.get(&(self.priority, self.share)).filter(|head| head.turn < self.turn);
        // It may be any fair key's turn in another priority, so all of its heads must be more urgent.
        let is_ahead = |priority: i8| {
            let mut of_priority = heads.values().filter(|head| head.priority == priority);
            priority != self.priority && of_priority.all(|head| head.rank(is_strict) < self.rank(is_strict))
        };
        older.or_else(|| heads.values().find(|head| is_ahead(head.priority))).copied()
    }
}

pub(super) fn check(step: &Step) {
    if let (Command::Claim(claim), Reply::Claimed(reply)) = (step.command, step.reply) {
        claim.queues.iter().for_each(|queue| check_claim(step, claim, reply, queue));
    }
    let written = step.written.runs.values().filter_map(|rows| rows.last());
    let keys: BTreeSet<LimitKey> = written.filter_map(limit_key).collect();
    keys.into_iter().for_each(|key| check_limit(step, key));
}

fn route(run: &Run) -> Option<&QueueBinding> {
    run.work.as_ref().map(|work| &work.route)
}

fn in_queue(run: &Run) -> Option<Waiting> {
    let work = run.work.as_ref()?;
    let QueueStage::Waiting { since } = work.stage else { return None };
    Some(Waiting { run: run.id, turn: run.turn(), priority: work.route.priority, share: work.route.share, since })
}

fn check_claim(step: &Step, claim: &Claim, reply: &ClaimReply, queue: &str) {
    let namespace = &claim.worker.namespace;
    let is_here = |route: &QueueBinding| route.namespace == *namespace && route.queue_name() == queue;
    let queued: Vec<&Run> =
        step.before.runs.values().filter(|run| run.is_in_queue() && route(run).is_some_and(is_here)).collect();
    let may_take = |run: &&&Run| route(run).is_some_and(|route| labels_match(&route.labels, &claim.about.labels));
    let mut waiting: Vec<Waiting> = queued.iter().filter(may_take).filter_map(|run| in_queue(run)).collect();
    // A run that may kill workers can be put off in its turn, and the reply does not say when that was.
    // So is a run that a deletion has closed, or that its breaker holds.
    let is_held = |run: &Run| {
        run.breaker().is_some()
            && step.run(run.id).is_some_and(|run| run.state == RunState::Pending && !run.is_in_queue())
    };
    let is_plain =
        queued.iter().all(|run| !run.may_kill_workers() && !is_held(run) && !super::accepted::is_closed_run(step, run));
    let has_one_cursor = is_plain && queued.iter().all(|run| route(run).is_some_and(|route| route.labels.is_empty()));
    let shared = campanile_model::parse_private_queue(queue).map_or(queue, |(shared, _)| shared);
    let is_strict = step.old_rows().queue(namespace, shared).is_some_and(|row| row.settings.strict_priority);
    let mut turns = step.before.turns.borrow_mut();
    if queued.iter().any(|run| is_held(run)) {
        // A run that is held has used its fair key's turn.
        turns.retain(|key, _| (&key.0, key.1.as_str()) != (namespace, queue));
    }
    for leased in &reply.runs {
        let Some(position) = waiting.iter().position(|other| other.run == leased.run) else { continue };
        let taken = waiting.remove(position);
        let overtaken = taken.overtakes(&waiting, is_strict).filter(|_| is_plain);
        step.require(overtaken.is_none(), || format!("in queue {queue}, {taken:?} went before {overtaken:?}"));
        let of_others = waiting.iter().filter(|other| other.priority == taken.priority && other.share != taken.share);
        let of_others: BTreeSet<RunId> = of_others.map(|other| other.run).filter(|_| has_one_cursor).collect();
        let key = (namespace.clone(), queue.to_owned(), taken.priority);
        let last = turns.insert(key, (taken.share, of_others.clone())).filter(|(share, _)| *share == taken.share);
        let passed_twice = last.and_then(|(_, passed)| passed.intersection(&of_others).next().copied());
        step.require(passed_twice.is_none(), || {
            format!("in queue {queue}, the fair key of {taken:?} had two turns while run {passed_twice:?} waited")
        });
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LimitKey<'r> {
    Concurrency { namespace: &'r str, key: &'r str },
    Rate { namespace: &'r str, key: &'r str },
}

fn limit_key(run: &Run) -> Option<LimitKey<'_>> {
    let state = run.flow.as_deref().filter(|_| run.shards().is_none())?;
    let namespace = &state.namespace;
    let concurrency = state.flow.concurrency.as_ref().map(|it| LimitKey::Concurrency { namespace, key: &it.key });
    concurrency.or_else(|| state.flow.rate.as_ref().map(|it| LimitKey::Rate { namespace, key: &it.key }))
}

/// Returns where a run stands at its [`limit_key`].
fn gate(run: &Run) -> Admission {
    let Some(state) = run.flow.as_deref().filter(|_| !run.state.is_finished()) else { return Admission::Outside };
    match state.gate {
        // A run of an ordered key holds its permit while it waits for a rate slot.
        Admission::Slowed { .. } | Admission::Backlogged { .. } if state.flow.concurrency.is_some() => {
            Admission::Through
        }
        Admission::Held { .. } if state.flow.is_ordered() => Admission::Through,
        gate => gate,
    }
}

/// Returns the place of a run that waits for one limit alone.
fn at_limit(run: &Run) -> Option<Waiting> {
    let (Admission::InLine { since } | Admission::Slowed { since }) = gate(run) else { return None };
    let priority = run.flow.as_deref().map(|state| if state.flow.is_ordered() { 0 } else { state.flow.priority })?;
    Some(Waiting { run: run.id, turn: run.turn(), priority, share: FairnessBucket::default(), since })
}

fn check_limit(step: &Step, key: LimitKey) {
    let ids = step.before.runs.keys().chain(step.new_runs().map(|run| &run.id));
    let live = ids.filter_map(|id| step.run(*id)).filter(|run| !run.state.is_finished());
    let runs: Vec<&Run> = live.filter(|run| limit_key(run) == Some(key)).collect();
    let waiting: Vec<Waiting> = runs.iter().filter_map(|run| at_limit(run)).collect();
    let holders: Vec<&Run> = runs.iter().copied().filter(|run| gate(run) == Admission::Through).collect();
    let was_holder = |run: &Run| step.before.runs.get(&run.id).is_some_and(|old| gate(old) == Admission::Through);
    let admitted: Vec<&Run> = holders.iter().copied().filter(|run| !was_holder(run)).collect();
    // An update that removes a task's limit admits its runs out of turn.
    let in_turn = admitted.iter().filter(|run| is_current(step, run));
    for place in in_turn.filter_map(|run| step.before.runs.get(&run.id)).filter_map(at_limit) {
        // The command may have changed a priority, or have added runs after it had admitted this one.
        let is_unchanged = |other: &&Waiting| !step.written.runs.contains_key(&other.run);
        let others: Vec<Waiting> = waiting.iter().filter(is_unchanged).copied().collect();
        let overtaken = place.overtakes(&others, false).filter(|_| admitted.len() == 1);
        let overtaken = overtaken.filter(|_| !matches!(step.command, Command::PrioritizeRun { .. }));
        step.require(overtaken.is_none(), || format!("at {key:?}, {place:?} went before {overtaken:?}"));
    }
    let limits: BTreeSet<Option<u32>> = runs.iter().map(|run| limit_of(step, run)).collect();
    if let (1, Some(Some(limit))) = (limits.len(), limits.first()) {
        let permits = *limit as usize;
        let counts = || format!("{key:?} has {permits} permits, {} holders and {waiting:?} waiting", holders.len());
        step.require(admitted.is_empty() || holders.len() <= permits, counts);
        step.require(waiting.is_empty() || holders.len() >= permits, counts);
    }
}

/// Returns the permits of a run's concurrency key, unless an update of its task may have changed them.
fn limit_of(step: &Step, run: &Run) -> Option<u32> {
    let own = run.flow.as_deref()?.flow.concurrency.as_ref()?.permits();
    is_current(step, run).then_some(own)
}

/// Returns whether a run has the limits that its task has now. Those of a part are its parent's task's.
fn is_current(step: &Step, run: &Run) -> bool {
    run.part().is_none() && step.task(run.task).is_some_and(|task| task.version == run.version)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(id: u64, priority: i8, since_ms: i64) -> Waiting {
        let since = Timestamp::from_millis(since_ms);
        Waiting { run: RunId(id), turn: RunId(id), priority, share: FairnessBucket::default(), since }
    }

    #[test]
    fn a_run_overtakes_an_older_one_only_by_enough_priority() {
        let older = [waiting(1, 0, 0)];
        assert!(waiting(2, 0, 1).overtakes(&older, false).is_some());
        assert!(waiting(2, 1, 5000).overtakes(&older, false).is_none());
        assert!(waiting(2, 1, 5001).overtakes(&older, false).is_some());
        assert!(waiting(2, 1, 5001).overtakes(&older, true).is_none());
    }
}
