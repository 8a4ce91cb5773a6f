//! The queues in front of the log: one lane for each kind of work, each limited in bytes, so that none starves another.
//! Within a lane, namespaces are served round-robin, and none may use all of the bytes. While a namespace is flooded,
//! what passes its batches gets turns and bytes as if it came from another namespace.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::{Command, EventAction, Rejection, Reply, codec};
use campanile_seam::{probe_fill, sometimes};
use tokio::sync::{Notify, oneshot};

use crate::config::Limits;
pub use crate::network::wire::ProposeResponse;

/// A namespace's turn ends when it has filled the batch limit divided by this.
const TURNS: usize = 8;
/// A namespace is flooded while it holds this many bytes of a lane. Below that its proposals keep their order, so that a claim
/// can follow its trigger into one entry.
const FLOOD_BYTES: usize = 64 << 10;
/// A single submission of this size is a batch, such as one of events.
const BATCH_BYTES: usize = 16 << 10;

/// The kind of work that a proposal belongs to, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Fires and leases, which must happen on time.
    Fire,
    /// Outcomes of attempts.
    Outcome,
    /// Writes of clients.
    Api,
    /// Overdue work, retention and garbage collection.
    Backlog,
}

impl Lane {
    pub const ALL: [Self; 4] = [Self::Fire, Self::Outcome, Self::Api, Self::Backlog];

    pub fn number(self) -> u8 {
        self as u8
    }

    /// Returns the name of the simulator's probe for the bytes in this lane.
    #[cfg(madsim)]
    fn gauge(self) -> &'static str {
        match self {
            Self::Fire => "bytes of the fire lane",
            Self::Outcome => "bytes of the outcome lane",
            Self::Api => "bytes of the api lane",
            Self::Backlog => "bytes of the backlog lane",
        }
    }

    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// The approximate number of commands in one entry. A fire waits behind the API entries that are already in the
    /// log, so those are small. Under threefold overload, fires were 7 s late with 4,096 commands an entry, 235 to 310
    /// ms with 1,024, and 130 to 340 ms with 512.
    pub fn entry_commands(self) -> usize {
        match self {
            Self::Api => 512,
            Self::Fire | Self::Outcome | Self::Backlog => 4096,
        }
    }

    /// How long a proposal may wait in the lane. After that it is withdrawn without being appended: it may be stale,
    /// and a client can retry.
    pub fn queue_timeout(self) -> Duration {
        match self {
            Self::Fire => Duration::from_secs(1),
            Self::Backlog => Duration::from_secs(2),
            Self::Outcome | Self::Api => Duration::from_secs(5),
        }
    }
}

/// A proposal that is waiting or in flight.
pub struct Job {
    pub lane: Lane,
    pub bytes: usize,
    /// The size without the actor that each command names.
    content_bytes: usize,
    /// How often it was appended and conflicted.
    pub conflicts: u32,
    commands: Arc<[Command]>,
    /// The reply to each command. Commands without one are still to be proposed.
    replies: Vec<Option<Reply>>,
    response: oneshot::Sender<ProposeResponse>,
    /// Set by whichever comes first: the batcher takes the job, or the proposer withdraws it.
    decided: Arc<AtomicBool>,
    taken: bool,
    reservation: Reservation,
}

/// The proposer's end of a job.
pub struct JobHandle {
    pub response: oneshot::Receiver<ProposeResponse>,
    decided: Arc<AtomicBool>,
}

impl JobHandle {
    /// Withdraws the proposal, so that it is never appended. Returns false if it was already taken.
    pub fn withdraw(&self) -> bool {
        !self.decided.swap(true, Ordering::AcqRel)
    }
}

/// Returns the encoded size of the actor in each of these commands. All commands of a proposal have the same actor.
fn actor_bytes(commands: &[Command]) -> usize {
    match commands.first() {
        Some(Command::By(acting)) => codec::encoded_len(std::slice::from_ref(&acting.by)),
        _ => 0,
    }
}

/// Returns the namespace of a proposal, which all its commands share. It is empty for the cluster's internal commands.
fn namespace_of(commands: &[Command]) -> Arc<str> {
    let namespace = commands.last().and_then(Command::audit_action).and_then(|deed| deed.namespace);
    namespace.unwrap_or_default().into()
}

/// Returns the name under which a proposal passes a flood of its namespace, or `None` for a batch, which keeps its place.
fn passing_name(namespace: &str, commands: &[Command], bytes: usize) -> Option<Arc<str>> {
    let is_submission = match commands.first()?.inner() {
        Command::PutTask(_) | Command::TriggerTask(_) | Command::StartRun(_) => true,
        Command::EventAction { action, .. } => matches!(**action, EventAction::Send(_)),
        _ => false,
    };
    let kind = match is_submission {
        false => "controls",
        true if commands.len() == 1 && bytes < BATCH_BYTES => "submissions",
        true => return None,
    };
    // No namespace has a space in its name.
    Some(format!("{namespace} {kind}").into())
}

impl Job {
    /// Creates a job, and the handle on which its response arrives.
    pub fn new(lane: Lane, commands: Arc<[Command]>, bytes: usize, reservation: Reservation) -> (Self, JobHandle) {
        let (response, receiver) = oneshot::channel();
        let decided = Arc::new(AtomicBool::new(false));
        let replies = vec![None; commands.len()];
        let handle = JobHandle { response: receiver, decided: decided.clone() };
        let content_bytes = bytes.saturating_sub(commands.len() * actor_bytes(&commands));
        let conflicts = 0;
        let taken = false;
        (
            Self { lane, bytes, content_bytes, conflicts, commands, replies, response, decided, taken, reservation },
            handle,
        )
    }

    /// Claims the job for appending. Returns false if it was withdrawn.
    fn take(&mut self) -> bool {
        self.taken = self.taken || !self.decided.swap(true, Ordering::AcqRel);
        self.taken
    }

    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// The commands that have no reply yet.
    pub fn pending(&self) -> Vec<Command> {
        let pending = self.commands.iter().zip(&self.replies).filter(|(_, reply)| reply.is_none());
        pending.map(|(command, _)| command.clone()).collect()
    }

    pub fn pending_len(&self) -> usize {
        self.replies.iter().filter(|reply| reply.is_none()).count()
    }

    /// Whether none of the commands has taken effect.
    fn is_untouched(&self) -> bool {
        self.replies.iter().all(|reply| matches!(reply, None | Some(Reply::Rejected(_))))
    }

    /// Rejects some of the pending commands, given by their index among the pending ones.
    pub fn reject_commands(&mut self, rejected: Vec<(usize, Rejection)>) {
        let mut pending: Vec<&mut Option<Reply>> = self.replies.iter_mut().filter(|reply| reply.is_none()).collect();
        for (index, rejection) in rejected {
            if let Some(slot) = pending.get_mut(index) {
                **slot = Some(Reply::Rejected(rejection));
            }
        }
    }

    /// Stores one reply for each pending command, except that those selected by `retry` stay pending. Returns true if
    /// none is pending any more.
    pub fn record_replies(&mut self, replies: Vec<Reply>, retry: impl Fn(&Reply) -> bool) -> bool {
        let pending = self.replies.iter_mut().filter(|reply| reply.is_none());
        for (slot, reply) in pending.zip(replies) {
            *slot = (!retry(&reply)).then_some(reply);
        }
        self.replies.iter().all(Option::is_some)
    }

    /// Responds with the replies, which must be complete.
    pub fn respond_with_replies(mut self) {
        let replies = std::mem::take(&mut self.replies).into_iter().flatten().collect();
        self.respond(ProposeResponse::Replies(replies));
    }

    /// Ends the job without appending its pending commands. If other commands have taken effect, the response reflects
    /// that: it has a reply for each command, or is an unknown outcome.
    pub fn refuse(mut self, response: ProposeResponse) {
        match response {
            ProposeResponse::Rejected(rejection) if self.replies.iter().any(Option::is_some) => {
                self.replies.iter_mut().for_each(|reply| {
                    reply.get_or_insert_with(|| Reply::Rejected(rejection.clone()));
                });
                self.respond_with_replies();
            }
            response if self.is_untouched() => self.respond(response),
            _ => self.respond(ProposeResponse::OutcomeUnknown),
        }
    }

    pub fn respond(self, response: ProposeResponse) {
        // The proposer may have been cancelled.
        drop(self.response.send(response));
    }
}

/// The reserved bytes of a lane, in total and by namespace.
#[derive(Default)]
struct Usage {
    bytes: usize,
    by_namespace: BTreeMap<Arc<str>, usize>,
}

/// The bytes that a proposal reserves in its lane, while it waits and is in flight.
pub struct Reservation {
    usage: Arc<Mutex<Usage>>,
    namespace: Arc<str>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut usage = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        usage.bytes -= self.bytes;
        match usage.by_namespace.get_mut(&self.namespace) {
            Some(bytes) if *bytes > self.bytes => *bytes -= self.bytes,
            _ => drop(usage.by_namespace.remove(&self.namespace)),
        }
    }
}

/// Proposals that are taken together: within the limits on bytes and commands, but at least one.
struct Batch {
    jobs: Vec<Job>,
    bytes: usize,
    commands: usize,
    max_bytes: usize,
    max_commands: usize,
}

impl Batch {
    fn new(max_bytes: usize, max_commands: usize) -> Self {
        Self { jobs: Vec::new(), bytes: 0, commands: 0, max_bytes, max_commands }
    }

    fn has_capacity(&self, job: &Job) -> bool {
        let bytes = self.bytes + job.bytes;
        let commands = self.commands + job.replies.len();
        self.jobs.is_empty() || (bytes <= self.max_bytes && commands <= self.max_commands)
    }

    fn add(&mut self, mut job: Job) {
        self.bytes += job.bytes;
        self.commands += job.replies.len();
        self.jobs.extend(job.take().then_some(job));
    }
}

/// The waiting jobs of a lane, by namespace.
#[derive(Default)]
struct Queue {
    by_namespace: BTreeMap<Arc<str>, VecDeque<Job>>,
    /// The namespace that had the last turn.
    last: Arc<str>,
}

impl Queue {
    fn jobs_of(&mut self, namespace: &Arc<str>) -> &mut VecDeque<Job> {
        self.by_namespace.entry(namespace.clone()).or_default()
    }

    /// Returns the next namespace in round-robin order that `is_eligible` accepts.
    fn next_namespace(&self, is_eligible: impl Fn(&Arc<str>) -> bool) -> Option<Arc<str>> {
        let after = self.by_namespace.range::<Arc<str>, _>((Bound::Excluded(&self.last), Bound::Unbounded));
        let all = after.chain(self.by_namespace.range::<Arc<str>, _>(..=&self.last));
        all.map(|(namespace, _)| namespace).find(|namespace| is_eligible(namespace)).cloned()
    }

    /// Moves a namespace's first jobs into a batch, up to about the batch's limits divided by `turns`. Returns false if
    /// none fitted.
    fn fill_batch(&mut self, namespace: &Arc<str>, batch: &mut Batch, turns: usize) -> bool {
        let jobs = self.jobs_of(namespace);
        let bytes = batch.bytes + batch.max_bytes / turns;
        let commands = batch.commands + batch.max_commands / turns;
        let mut has_added = false;
        while (!has_added || (batch.bytes < bytes && batch.commands < commands))
            && let Some(job) = jobs.pop_front_if(|job| batch.has_capacity(job))
        {
            batch.add(job);
            has_added = true;
        }
        if jobs.is_empty() {
            self.by_namespace.remove(namespace);
        }
        if has_added {
            self.last = namespace.clone();
        }
        has_added
    }
}

struct LaneState {
    /// The bytes that one namespace may reserve if it is alone in the lane.
    bytes: usize,
    usage: Arc<Mutex<Usage>>,
    queue: Mutex<Queue>,
    in_flight: AtomicUsize,
    /// The maximum entries in flight. It is low, so that proposals that arrive meanwhile share the next entry.
    max_in_flight: usize,
}

impl LaneState {
    fn queue(&self) -> std::sync::MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Wakes the task that takes jobs when it is dropped, so also if the job's proposer is cancelled.
pub struct Arrival<'a>(&'a Lanes);

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        self.0.wake();
    }
}

/// All lanes.
pub struct Lanes {
    states: [LaneState; 4],
    arrived: Notify,
}

impl Lanes {
    pub fn new(limits: &Limits) -> Self {
        let state = |bytes: usize, max_in_flight: usize| LaneState {
            bytes,
            usage: Arc::default(),
            queue: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            max_in_flight,
        };
        let share = (limits.entries_in_flight / 4).max(2);
        Self {
            states: [
                state(limits.fire_bytes, 2 * share),
                state(limits.outcome_bytes, share),
                state(limits.api_bytes, share / 2),
                state(limits.backlog_bytes, share),
            ],
            arrived: Notify::new(),
        }
    }

    fn state(&self, lane: Lane) -> &LaneState {
        &self.states[usize::from(lane.number())]
    }

    /// Reserves bytes in a lane for a proposal, or returns `None` if its namespace is at its limit.
    ///
    /// A namespace may hold at most four times the bytes that remain free. Alone, it can thus use the lane's configured
    /// size, which leaves an extra quarter for other namespaces.
    pub fn reserve(&self, lane: Lane, commands: &[Command], bytes: usize) -> Option<Reservation> {
        let state = self.state(lane);
        let total = state.bytes + state.bytes.div_ceil(4);
        // Even a proposal larger than its lane is admitted if it is alone.
        let bytes = bytes.clamp(1, state.bytes.max(1));
        let mut namespace = namespace_of(commands);
        let mut usage = state.usage.lock().unwrap_or_else(PoisonError::into_inner);
        let is_flooded =
            lane == Lane::Api && usage.by_namespace.get(&namespace).is_some_and(|held| *held >= FLOOD_BYTES);
        if is_flooded && let Some(name) = passing_name(&namespace, commands, bytes) {
            namespace = name;
        }
        let own = usage.by_namespace.get(&namespace).copied().unwrap_or_default() + bytes;
        let fits = own <= 4 * total.saturating_sub(usage.bytes + bytes);
        if fits {
            usage.bytes += bytes;
            usage.by_namespace.insert(namespace.clone(), own);
        }
        sometimes!(LaneFull, !fits);
        probe_fill!(lane.gauge(), usage.bytes, total);
        fits.then(|| Reservation { usage: state.usage.clone(), namespace, bytes })
    }

    /// Queues a job. Its arrival is announced when the result is dropped.
    pub fn push(&self, job: Job) -> Arrival<'_> {
        self.state(job.lane).queue().jobs_of(&job.reservation.namespace).push_back(job);
        Arrival(self)
    }

    /// Puts jobs back in front, in their order. It does not announce them.
    pub fn push_front(&self, jobs: Vec<Job>) {
        for job in jobs.into_iter().rev() {
            self.state(job.lane).queue().jobs_of(&job.reservation.namespace).push_front(job);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.states.iter().all(|state| state.queue().by_namespace.is_empty())
    }

    /// Wakes the task that waits in [`Self::arrived`].
    pub fn wake(&self) {
        self.arrived.notify_one();
    }

    /// Waits until a job has arrived since the last wait.
    pub async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Takes the first jobs of a lane, round-robin by namespace: up to about `max_bytes` and `max_commands`, but at
    /// least one. Takes none if the lane has too many entries in flight.
    pub fn take(&self, lane: Lane, max_bytes: usize, max_commands: usize) -> Vec<Job> {
        let state = self.state(lane);
        if state.in_flight.load(Ordering::Relaxed) >= state.max_in_flight {
            return Vec::new();
        }
        let mut queue = state.queue();
        let mut batch = Batch::new(max_bytes, max_commands);
        while let Some(namespace) = queue.next_namespace(|_| true) {
            if !queue.fill_batch(&namespace, &mut batch, TURNS) {
                break;
            }
        }
        batch.jobs
    }

    /// Takes a batch from a single namespace, the next one that `is_eligible` accepts, and returns both.
    pub fn take_from_namespace(
        &self,
        lane: Lane,
        max_bytes: usize,
        max_commands: usize,
        is_eligible: impl Fn(&Arc<str>) -> bool,
    ) -> Option<(Arc<str>, Vec<Job>)> {
        let mut queue = self.state(lane).queue();
        let mut batch = Batch::new(max_bytes, max_commands);
        let namespace = queue.next_namespace(is_eligible)?;
        queue.fill_batch(&namespace, &mut batch, 1);
        Some((namespace, batch.jobs))
    }

    /// Returns the bytes that wait in all lanes, not counting actors, which cause no extra work. Stops early, with a
    /// result of at least `enough`, when the sum reaches `enough` or one proposal is `large`.
    pub fn waiting_bytes(&self, enough: usize, large: usize) -> usize {
        let mut bytes = 0;
        for state in &self.states {
            for job in state.queue().by_namespace.values().flatten() {
                bytes += job.content_bytes;
                if bytes >= enough || job.content_bytes >= large {
                    return bytes.max(enough);
                }
            }
        }
        bytes
    }

    /// Takes all waiting jobs of every lane.
    pub fn take_all(&self) -> Vec<Job> {
        self.states
            .iter()
            .flat_map(|state| std::mem::take(&mut state.queue().by_namespace).into_values().flatten())
            .collect()
    }

    pub fn entries_in_flight(&self, lane: Lane) -> usize {
        self.state(lane).in_flight.load(Ordering::Relaxed)
    }

    pub fn entry_started(&self, lane: Lane) {
        self.state(lane).in_flight.fetch_add(1, Ordering::Relaxed);
    }

    pub fn entry_finished(&self, lane: Lane) {
        self.state(lane).in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use campanile_model::{Actor, Authenticated, Code, Rejection, TaskId, TaskName, TriggerTask};

    use super::*;
    use crate::config::Limits;

    /// Returns a proposal of two commands.
    fn job(lanes: &Lanes) -> (Job, JobHandle) {
        let commands = [1, 2].map(|task| Command::ExpireTask { task: TaskId(task), max_lines: 1 });
        let reservation = lanes.reserve(Lane::Fire, &commands, 10).expect("the lane has capacity");
        Job::new(Lane::Fire, commands.into(), 10, reservation)
    }

    /// Returns a client's write in a namespace, if the lane has capacity for it.
    fn write(lanes: &Lanes, namespace: &str, bytes: usize) -> Option<Job> {
        let task = TaskName { namespace: namespace.into(), name: "a".into() };
        let commands = [Command::TriggerTask(TriggerTask { task, idempotency: None })];
        let reservation = lanes.reserve(Lane::Api, &commands, bytes)?;
        Some(Job::new(Lane::Api, commands.into(), bytes, reservation).0)
    }

    /// Returns the namespace and size of each job.
    fn summary(jobs: &[Job]) -> Vec<(&str, usize)> {
        jobs.iter().map(|job| (&*job.reservation.namespace, job.bytes)).collect()
    }

    #[test]
    fn namespaces_are_served_round_robin() {
        let lanes = Lanes::new(&Limits::default());
        for (namespace, bytes) in (100..120).map(|bytes| ("a", bytes)).chain([("b", 300), ("b", 301), ("c", 10)]) {
            lanes.push(write(&lanes, namespace, bytes).expect("the lane has capacity"));
        }
        let first = lanes.take(Lane::Api, 800, 100);
        assert_eq!(summary(&first), [("a", 100), ("b", 300), ("c", 10), ("a", 101)]);
        // Retried jobs go first in their namespace. Other namespaces still get their turn, however large their jobs
        // are.
        lanes.push_front(first);
        let second = lanes.take(Lane::Api, 800, 100);
        assert_eq!(summary(&second), [("b", 300), ("c", 10), ("a", 100), ("b", 301)]);
        let third = lanes.take(Lane::Api, 310, 100);
        assert_eq!(summary(&third), [("a", 101), ("a", 102), ("a", 103)], "as many jobs as fit");
        let last = lanes.take(Lane::Api, 1 << 20, 3);
        assert_eq!(summary(&last), [("a", 104), ("a", 105), ("a", 106)]);
    }

    #[test]
    fn controls_and_single_writes_pass_a_flood_of_their_namespace() {
        let lanes = Lanes::new(&Limits { api_bytes: 4 * FLOOD_BYTES, ..Limits::default() });
        let push = |commands: Vec<Command>, bytes| {
            let reservation = lanes.reserve(Lane::Api, &commands, bytes)?;
            Some(lanes.push(Job::new(Lane::Api, commands.into(), bytes, reservation).0))
        };
        let task = TaskName { namespace: "a".into(), name: "a".into() };
        let trigger = Command::TriggerTask(TriggerTask { task, idempotency: None });
        for number in 0..4 {
            assert!(push(vec![trigger.clone(); 2], FLOOD_BYTES - number).is_some());
        }
        assert!(push(vec![trigger.clone(); 2], 30).is_none(), "the namespace is at its limit");
        assert!(push(vec![trigger], 10).is_some());
        assert!(push(vec![Command::CancelRun { namespace: "a".into(), run: Default::default() }], 20).is_some());
        let sizes: Vec<usize> = lanes.take(Lane::Api, 8 * FLOOD_BYTES, 100).iter().map(|job| job.bytes).collect();
        assert_eq!(sizes, [FLOOD_BYTES, 20, 10, FLOOD_BYTES - 1, FLOOD_BYTES - 2, FLOOD_BYTES - 3]);
    }

    #[test]
    fn a_forwarded_batch_holds_one_namespace() {
        let lanes = Lanes::new(&Limits::default());
        for (namespace, bytes) in [("a", 1), ("b", 2), ("a", 3), ("a", 4)] {
            lanes.push(write(&lanes, namespace, bytes).expect("the lane has capacity"));
        }
        let next = |excluded: &str| lanes.take_from_namespace(Lane::Api, 4, 100, |namespace| **namespace != *excluded);
        let (namespace, jobs) = next("").expect("two namespaces are waiting");
        assert_eq!((&*namespace, summary(&jobs)), ("a", vec![("a", 1), ("a", 3)]));
        assert!(next("b").is_some_and(|(namespace, _)| *namespace == *"a"), "an excluded namespace is skipped");
        assert!(next("a").is_some_and(|(_, jobs)| summary(&jobs) == [("b", 2)]));
        assert!(next("").is_none());
    }

    #[test]
    fn a_namespace_that_fills_a_lane_leaves_capacity_for_others() {
        let lanes = Lanes::new(&Limits { api_bytes: 1000, ..Limits::default() });
        let fill = |namespace| iter::from_fn(|| write(&lanes, namespace, 10)).collect::<Vec<_>>();
        let all = ["a", "b", "c"].map(fill);
        assert_eq!(all.each_ref().map(Vec::len), [100, 20, 4]);
        drop(all);
        assert_eq!(fill("b").len(), 100, "the reservations were released");
        let huge = write(&lanes, "a", 5000);
        assert!(huge.is_some(), "a proposal larger than its lane is admitted alone");
        assert!(write(&lanes, "a", 1).is_none() && write(&lanes, "b", 1).is_some());
    }

    #[test]
    fn a_job_is_either_withdrawn_or_taken() {
        let lanes = Lanes::new(&Limits::default());
        let (first, handle) = job(&lanes);
        let (second, other) = job(&lanes);
        lanes.push(first);
        lanes.push(second);
        assert!(handle.withdraw());
        let taken = lanes.take(Lane::Fire, 1000, 1000);
        assert_eq!(taken.len(), 1);
        assert!(!other.withdraw());
        // A proposal that conflicted is taken a second time.
        lanes.push_front(taken);
        assert_eq!(lanes.take(Lane::Fire, 1000, 1000).len(), 1);
    }

    #[test]
    fn waiting_bytes_stops_at_the_limit_or_a_large_proposal() {
        let lanes = Lanes::new(&Limits::default());
        for waiting in [10, 20] {
            lanes.push(job(&lanes).0);
            assert_eq!(lanes.waiting_bytes(25, 11), waiting);
        }
        assert_eq!(lanes.waiting_bytes(100, 10), 100);
        assert_eq!(lanes.waiting_bytes(15, 100), 20);
    }

    #[test]
    fn waiting_bytes_ignores_the_actor() {
        let command = Command::ExpireTask { task: TaskId(1), max_lines: 1 };
        let by = Actor { name: "token:ci".into(), from: Some("10.0.0.1".into()), ..Actor::default() };
        let signed = Command::By(Box::new(Authenticated { by, command: command.clone() }));
        let waiting = [command, signed].map(|command| {
            let lanes = Lanes::new(&Limits::default());
            let bytes = codec::encoded_len(std::slice::from_ref(&command));
            let reservation =
                lanes.reserve(Lane::Api, std::slice::from_ref(&command), bytes).expect("the lane has capacity");
            lanes.push(Job::new(Lane::Api, [command].into(), bytes, reservation).0);
            lanes.waiting_bytes(1000, 1000)
        });
        assert!(waiting[0] > 0 && waiting[0] == waiting[1], "{waiting:?}");
    }

    #[test]
    fn a_partly_applied_proposal_is_not_reported_as_unapplied() {
        let lanes = Lanes::new(&Limits::default());
        let conflict = || Reply::Rejected(Rejection::new(Code::Conflict, "changed meanwhile"));
        let refused = |response: ProposeResponse, done: bool| {
            let (mut job, mut handle) = job(&lanes);
            if done {
                assert!(
                    !job.record_replies(vec![Reply::Done, conflict()], |reply| matches!(reply, Reply::Rejected(_)))
                );
            }
            job.refuse(response);
            handle.response.try_recv().expect("the job has a response")
        };
        assert!(matches!(refused(ProposeResponse::NotLeader, false), ProposeResponse::NotLeader));
        assert!(matches!(refused(ProposeResponse::NotLeader, true), ProposeResponse::OutcomeUnknown));
        let rejection = Rejection::new(Code::NotFound, "gone");
        assert!(matches!(refused(ProposeResponse::Rejected(rejection.clone()), false), ProposeResponse::Rejected(_)));
        let ProposeResponse::Replies(replies) = refused(ProposeResponse::Rejected(rejection.clone()), true) else {
            panic!("the first command was done")
        };
        assert_eq!(replies, [Reply::Done, Reply::Rejected(rejection)]);
    }

    #[test]
    fn rejecting_one_command_leaves_the_others_pending() {
        let lanes = Lanes::new(&Limits::default());
        let rejection = |code| Rejection::new(code, "not this one");
        let (mut first, _handle) = job(&lanes);
        first.reject_commands(vec![(1, rejection(Code::NotFound))]);
        assert_eq!(first.pending_len(), 1);
        assert!(first.record_replies(vec![Reply::Done], |_| false));
        let (mut second, mut handle) = job(&lanes);
        second.reject_commands(vec![(0, rejection(Code::NotFound))]);
        second.refuse(ProposeResponse::NotLeader);
        assert!(matches!(handle.response.try_recv(), Ok(ProposeResponse::NotLeader)), "no command took effect");
        let (mut third, mut handle) = job(&lanes);
        third.reject_commands(vec![(0, rejection(Code::NotFound))]);
        third.refuse(ProposeResponse::Rejected(rejection(Code::Conflict)));
        let Ok(ProposeResponse::Replies(replies)) = handle.response.try_recv() else { panic!("each has a reply") };
        assert_eq!(replies, [Code::NotFound, Code::Conflict].map(|code| Reply::Rejected(rejection(code))));
    }
}
