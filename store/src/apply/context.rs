//! What every command handler works with: the state as the entry has left it so far, ids, effects, rejections.

use campanile_model::{
    Code, Command, Level, LogPlace, Millis, Next, NodeId, Partition, Rejection, Reply, Run, ShardId, ShardOwner,
    TaskChange, TaskId, TaskName, TaskReply, TaskState, TaskStatus, Timestamp, Token,
};
use campanile_seam::{planted, sometimes, wrote};

use super::Cached;
use crate::database::Database;
use crate::effect::{Effect, RunChange, TaskTimer};
use crate::engine::Read;
use crate::error::{StoreError, StoreResult};
use crate::overlay::{Layered, Overlay};
use crate::tables;

/// The ledger of a task that was just paused is brought up to date so often, and that of one that is changed then.
const PAUSED_EVERY: Millis = Millis::from_secs(5);
/// That doubles as often, at most, while the task stays paused: to 43 minutes.
const PAUSED_DOUBLES: u32 = 9;
/// So long after a multiple of that, when hardly anything else is due: most schedules name whole seconds.
const PAUSED_AT: Millis = Millis(2700);
/// About so many occurrences come together at most, where the leader has to go through them one by one.
const PAUSED_TOGETHER: u64 = 500;

/// How long a paused task is left alone: about as long as it has been paused, from five seconds to 43 minutes.
fn paused_every(task: &TaskState, next: Next, now: Timestamp) -> Millis {
    let paused_for = task.open_line.map_or(Millis(0), |open| now.since(open.first));
    let apart = next.scheduled_at.since(task.decided_until);
    let countable = if task.period.is_some() { u64::MAX } else { apart.0.saturating_mul(PAUSED_TOGETHER) };
    // If an entry could not decide all that is due, a resume has to wait until others have.
    let most = if next.due_at <= now { 0 } else { paused_for.0.min(countable) };
    let doubled = (0..=PAUSED_DOUBLES).map(|times| PAUSED_EVERY.0 << times);
    Millis(doubled.take_while(|every| *every <= most).last().unwrap_or(PAUSED_EVERY.0))
}

/// When paused tasks are looked at next, from an instant on: all of them together, so that they share an entry. So are
/// those that are looked at more seldom, because each of these times is a multiple of the shorter ones.
fn paused_look(from: Timestamp, every: Millis) -> Timestamp {
    let every = every.0 as i64;
    let left = (PAUSED_AT.0 as i64 - from.as_millis().rem_euclid(every)).rem_euclid(every);
    from.saturating_add(Millis(left as u64))
}

/// Why a handler stops early.
pub(super) enum Stop {
    /// The command is refused; nothing has been written for it.
    Rejected(Rejection),
    /// The node cannot go on.
    Failed(StoreError),
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Failed(error)
    }
}

pub(super) type Answer<T = Reply> = Result<T, Stop>;

pub(super) fn reject<T>(code: Code, message: impl Into<String>) -> Answer<T> {
    Err(Stop::Rejected(Rejection::new(code, message)))
}

/// One entry being applied.
pub(super) struct Apply<'a> {
    /// The state before this batch.
    pub base: &'a dyn Read,
    pub overlay: &'a mut Overlay,
    pub cached: &'a mut Cached,
    effects: &'a mut Vec<Effect>,
    pub partition: Partition,
    index: u64,
    /// The entry's time: the only clock there is.
    pub time: Timestamp,
    next_position: u32,
    /// See [`Apply::shared_token`].
    pub shared_place: Option<LogPlace>,
    /// Runs that it has let in because limits were raised, or times had come: see [`Apply::fill_line`].
    pub filled: u32,
    /// Whether a caller with a token is behind the command, and not the cluster itself.
    pub is_callers: bool,
    /// The command was answered as the first time, and nothing was done.
    pub is_repeated: bool,
}

impl<'a> Apply<'a> {
    pub fn new(
        database: &'a Database,
        overlay: &'a mut Overlay,
        cached: &'a mut Cached,
        effects: &'a mut Vec<Effect>,
        index: u64,
        time: Timestamp,
    ) -> Self {
        let (base, partition) = (database.engine(), database.partition);
        Self {
            base,
            overlay,
            cached,
            effects,
            partition,
            index,
            time,
            next_position: 0,
            shared_place: None,
            filled: 0,
            is_callers: false,
            is_repeated: false,
        }
    }

    pub fn command(&mut self, command: &Command) -> StoreResult<Reply> {
        let answer = match command {
            Command::PutTask(put) => self.put_task(put),
            Command::PauseTask(pause) => self.pause_task(pause),
            Command::ResumeTask(resume) => self.resume_task(resume, false),
            Command::ResumeSkipping(resume) => self.resume_task(resume, true),
            Command::DeleteTask(delete) => self.delete_task(delete),
            Command::TriggerTask(trigger) => self.trigger_task(trigger),
            Command::CancelRun { namespace, run } => self.cancel_run(namespace, *run),
            Command::Fire { lines } => self.fire(lines),
            Command::Outcomes { lines } => self.outcomes(lines),
            Command::Attempts { lines } => self.attempts(lines),
            Command::NodeUp { node, incarnation, shards } => self.node_up(*node, *incarnation, shards),
            Command::NodeLost { node, shards } => self.node_lost(*node, shards),
            Command::MoveShards { shards } => self.shards_given(shards),
            Command::NodeRemoved { node } => self.node_removed(*node),
            Command::TrimTimers { before } => self.trim_timers(*before),
            Command::TrimLedger { task, before, max_lines } => self.trim_ledger(*task, *before, *max_lines),
            Command::ExpireTask { task, max_lines } => self.expire_task(*task, *max_lines),
            Command::ExpireKeys { before, max_keys } => self.expire_keys(*before, *max_keys),
            Command::PostponeTimer { task, version, wake_at } => self.postpone_timer(*task, *version, *wake_at),
            Command::RaiseLevel { to } => self.raise_level(*to),
            Command::CreateNamespace { namespace } => self.create_namespace(namespace),
            Command::FinishNamespace { namespace, max_keys } => self.finish_namespace(namespace, *max_keys),
            Command::DeleteNamespace { namespace, force, max_keys } => {
                self.remove_namespace(namespace, *force, *max_keys)
            }
            Command::PutQueue { namespace, queue, settings } => self.put_queue(namespace, queue, *settings),
            Command::DeleteQueue { namespace, queue } => self.delete_queue(namespace, queue),
            Command::Claim(claim) => self.claim(claim),
            Command::Beat(beat) => self.beat(beat),
            Command::Complete(complete) => self.complete(complete),
            Command::RetryRun(retry) => self.retry_run(retry),
            Command::ForgetDead { namespace, runs } => self.forget_dead(namespace, runs),
            Command::HearWorkers { workers } => self.hear_workers(workers),
            Command::ForgetWorkers { workers } => self.forget_workers(workers),
            Command::OrderWorker { worker, order } => self.order_worker(worker, *order),
            Command::StartRun(start) => self.start_by(start),
            Command::StopRun { namespace, run, within } => self.ask_to_stop(namespace, *run, *within),
            Command::PrioritizeRun { namespace, run, priority } => self.prioritize_run(namespace, *run, *priority),
            Command::RetryNow { namespace, run } => self.retry_now(namespace, *run),
            Command::By(acting) => return self.acting(acting),
            Command::CreateToken { name, token } => self.create_token(name, token),
            Command::ReplaceFileToken { name, retired, current } => self.replace_file_token(name, **retired, **current),
            Command::RevokeToken { name } => self.revoke_token(name),
            Command::UseTokens { names } => self.use_tokens(names),
            Command::PutSecret { namespace, name, secret, instead_of } => {
                self.put_secret((namespace, name), secret, instead_of.as_ref())
            }
            Command::DeleteSecret { namespace, name } => self.delete_secret(namespace, name),
            Command::SetQuota { namespace, quota } => self.set_quota(namespace, *quota),
            Command::SetNetworks { namespace, networks } => self.set_networks(namespace, networks),
            Command::SealTask { task, version, sealed } => self.seal_task((*task, *version), sealed),
            Command::PutRole { name, role } => self.put_role(name, role),
            Command::DeleteRole { name } => self.delete_role(name),
            Command::Audit { rows } => self.audit(rows),
            Command::TrimAudit { before, kept, max_rows } => self.trim_audit(*before, *kept, *max_rows),
        };
        match answer {
            Ok(reply) => Ok(reply),
            Err(Stop::Rejected(rejection)) => Ok(Reply::Rejected(rejection)),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// The cluster's feature level.
    pub fn level(&self) -> Level {
        self.cached.globals.level
    }

    /// The state as this entry has left it so far.
    pub fn read(&self) -> Layered<'_> {
        Layered { base: self.base, overlay: self.overlay }
    }

    /// A place of the log that nothing else is named after.
    pub fn next_place(&mut self) -> LogPlace {
        let place = LogPlace::new(self.partition, self.index, self.next_position);
        if !planted!(ReuseRunId) {
            self.next_position += 1;
        }
        place
    }

    pub fn emit(&mut self, effect: Effect) {
        wrote!(Detail, campanile_seam::sim::Detail::Hint(effect.hint()));
        self.effects.push(effect);
    }

    /// For those who follow what happens to runs.
    pub fn announce(&mut self, run: &Run) {
        let Run { id, task, state, attempt, .. } = *run;
        self.emit(Effect::RunChanged(RunChange { index: self.index, at: self.time, run: id, task, state, attempt }));
    }

    pub fn put(&mut self, task: &TaskState) {
        tables::put_task(self.overlay, task);
    }

    /// The task a client names, which must be there.
    pub fn existing_task(&self, name: &TaskName) -> Answer<TaskState> {
        self.check_namespace(&name.namespace)?;
        match tables::find_task(&self.read(), self.partition, name)? {
            Some(task) => Ok(task),
            None => reject(Code::TaskNotFound, format!("there is no task {:?}", name.name)),
        }
    }

    /// No command may overtake an occurrence that is due: preparation decides it first, in the same entry.
    pub fn check_settled(&self, task: &TaskState) -> Answer<()> {
        match task.next.filter(|_| !task.is_held(self.level())) {
            Some(next) if next.due_at <= self.time && !planted!(ChangeOvertakes) => {
                sometimes!(NotSettled);
                reject(Code::Conflict, format!("the occurrence due at {} is not decided yet", next.due_at))
            }
            _ => Ok(()),
        }
    }

    /// Enters the task's next occurrence, if there is one, in the time index. Those of a paused task lapse in ranges, with
    /// those of all other paused tasks, and ever more seldom: one that is due every 100 ms would otherwise cost ten
    /// entries a second, for nothing.
    pub fn arm(&mut self, task: &TaskState) {
        let Some(next) = task.next else { return };
        if task.is_held(self.level()) {
            return self.emit(Effect::TaskDisarmed { task: task.id });
        }
        let wake_at = next.due_at.max(self.time);
        let wake_at = match task.status {
            TaskStatus::Paused if self.cached.globals.level >= Level::PACE => {
                paused_look(wake_at, paused_every(task, next, self.time))
            }
            TaskStatus::Paused if self.cached.globals.level >= Level::ROOM => paused_look(wake_at, PAUSED_EVERY),
            // As builds before this level have it: each by itself.
            TaskStatus::Paused => wake_at.max(self.time.saturating_add(PAUSED_EVERY)),
            _ => wake_at,
        };
        self.arm_at(task, next, wake_at);
    }

    fn arm_at(&mut self, task: &TaskState, next: Next, wake_at: Timestamp) {
        let timer = TaskTimer::of(task, next);
        tables::put_task_timer(self.overlay, wake_at, task.id, &timer);
        self.emit(Effect::TaskArmed { task: task.id, wake_at, timer });
    }

    /// Replies the number of timers entered: one or none.
    pub fn postpone_timer(&mut self, id: TaskId, version: u32, wake_at: Timestamp) -> Answer {
        let task = tables::task(&self.read(), id)?.filter(|task| task.version == version);
        let Some((task, next)) = task.and_then(|task| task.next.map(|next| (task, next))) else {
            return Ok(Reply::Lines { done: 0 });
        };
        self.arm_at(&task, next, wake_at.max(next.due_at).max(self.time));
        Ok(Reply::Lines { done: 1 })
    }

    pub fn arm_expiry(&mut self, task: TaskId, kept: Millis) {
        let wake_at = self.time.saturating_add(kept);
        tables::put_expiry_timer(self.overlay, wake_at, task);
        self.emit(Effect::ExpiryArmed { task, wake_at });
    }

    /// The reply to a change of a task that has cancelled `cancelled` buffered runs.
    pub fn changed(&self, task: &TaskState, change: TaskChange, cancelled: u32) -> Reply {
        let cancelled = if self.level() >= Level::V16 { cancelled } else { 0 };
        let TaskState { id, version, status, next, .. } = *task;
        Reply::Task(TaskReply { id, version, change, status, next, cancelled })
    }

    /// Who delivers the task's runs now.
    pub fn shard_owner(&self, task: TaskId) -> ShardOwner {
        self.cached.shards.shards[usize::from(ShardId::of(task).0)]
    }

    /// Whether nobody can be working on the attempt any more: its node has been fenced since, or it never had one.
    pub fn is_void(&self, owner: NodeId, token: Token) -> bool {
        owner == NodeId::default() || self.cached.nodes.get(&owner).is_some_and(|node| token < node.fence)
    }
}

pub(super) fn check_version(task: &TaskState, wanted: Option<u32>) -> Answer<()> {
    match wanted {
        Some(version) if version != task.version => {
            reject(Code::VersionMismatch, format!("the task is at version {}, not {version}", task.version))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::super::testing::*;
    use super::{PAUSED_AT, PAUSED_EVERY, paused_look};
    use crate::Effect;

    /// When the task's timer rings that the last entry has armed.
    fn rings(m: &Machine) -> Option<Timestamp> {
        m.effects.iter().find_map(|effect| match effect {
            Effect::TaskArmed { wake_at, .. } => Some(*wake_at),
            _ => None,
        })
    }

    #[test]
    fn paused_tasks_are_looked_at_together_every_few_seconds_only() {
        let mut m = Machine::new();
        let look = |secs| at(secs).saturating_add(PAUSED_AT);
        let id = m.create("a", recurring(), next(1));
        assert_eq!(rings(&m), Some(at(1)));
        m.pause("a");
        assert_eq!(rings(&m), Some(look(0)));
        m.now = at(1);
        m.create("b", recurring(), next(2));
        m.pause("b");
        assert_eq!(rings(&m), Some(look(0)), "they share an entry");
        m.now = look(0);
        m.decide(id, Decision::Lapse { last: at(2), count: 2, reason: Reason::Paused }, next(3));
        assert_eq!(rings(&m), Some(look(5)));
        m.now = look(5);
        m.decide(id, Decision::Lapse { last: at(7), count: 5, reason: Reason::Paused }, next(100));
        assert_eq!(rings(&m), Some(look(100)), "there is nothing before that");
    }

    #[test]
    fn fifty_paused_tasks_wake_as_often_as_one() {
        // Whenever each of them is due.
        let looks = |every: Millis| {
            let after = |ms| paused_look(at(0).saturating_add(Millis(ms)), every);
            let mut looks: Vec<Timestamp> = (0..100_000).step_by(100).map(after).collect();
            looks.dedup();
            looks
        };
        let often = looks(PAUSED_EVERY);
        assert_eq!(often[..3], [0, 5, 10].map(|secs| at(secs).saturating_add(PAUSED_AT)));
        // And those that are looked at more seldom join them.
        let seldom = looks(Millis(PAUSED_EVERY.0 << 3));
        assert!(seldom.len() <= 4 && seldom[..2].iter().all(|look| often.contains(look)), "{seldom:?}");
    }

    /// How long after each look the next one is, in seconds, while a task stays paused for two hours.
    fn looks_while_paused(level: Level, apart: Millis, schedules: usize) -> Vec<u64> {
        let mut m = Machine::at_level(level).with_node();
        let due = |at: Timestamp| Some(Next { scheduled_at: at, due_at: at });
        let spec = TaskSpec { schedules: vec![Schedule::Every(apart); schedules], ..recurring() };
        let id = m.create("a", spec, due(at(0).saturating_add(apart)));
        m.pause("a");
        let (mut looks, mut look) = (Vec::new(), rings(&m).expect("it is armed"));
        while look < at(7200) {
            m.now = look;
            let first = m.task(id).next.expect("there is one").scheduled_at;
            let further = look.since(first).0 / apart.0;
            let last = first.saturating_add(Millis(further * apart.0));
            let lapse = Decision::Lapse { last, count: further + 1, reason: Reason::Paused };
            m.decide(id, lapse, due(last.saturating_add(apart)));
            let after = rings(&m).expect("it is armed again");
            looks.push(after.since(look).0 / 1000);
            look = after;
        }
        let task = m.task(id);
        assert_eq!((task.lines, task.tally.paused), (1, task.decided_until.since(at(0)).0 / apart.0));
        looks
    }

    #[test]
    fn the_longer_a_task_is_paused_the_more_seldom_it_is_looked_at() {
        let often = Millis(100);
        let counted = looks_while_paused(Level::PACE, often, 1);
        assert!(counted.len() < 40, "{counted:?}");
        assert_eq!((counted[0], counted.last()), (5, Some(&2560)));
        // Where the leader goes through its occurrences one by one, few of them come together.
        assert_eq!(looks_while_paused(Level::PACE, often, 2).iter().max(), Some(&40));
        assert_eq!(looks_while_paused(Level::PACE, Millis::from_mins(1), 2).iter().max(), Some(&2560));
        let before = looks_while_paused(Level::PATIENCE, often, 1);
        assert!(before.iter().all(|secs| *secs == 5), "as builds before this level have it");
    }

    #[test]
    fn a_paused_task_of_which_more_is_due_is_looked_at_soon() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.pause("a");
        m.now = at(7200);
        let lapse = |last: i64| Decision::Lapse { last: at(last), count: 30, reason: Reason::Paused };
        m.decide(id, lapse(1800), next(1860));
        assert!(rings(&m).is_some_and(|look| look <= at(7205)));
        m.decide(id, lapse(7200), next(7260));
        assert!(rings(&m).is_some_and(|look| look > at(7300)), "all is decided");
    }

    #[test]
    fn who_is_paused_anew_is_looked_at_soon() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.pause("a");
        m.now = at(3600);
        m.decide(id, Decision::Lapse { last: at(3600), count: 60, reason: Reason::Paused }, next(3660));
        m.now = at(3620);
        m.resume("a");
        assert_eq!(rings(&m), Some(at(3660)));
        m.pause("a");
        assert!(rings(&m).is_some_and(|look| look < at(3665)));
    }

    #[test]
    fn until_all_members_know_better_each_paused_task_wakes_by_itself() {
        for (level, wake_at) in [(Level::TENANCY, at(5)), (Level::ROOM, at(0).saturating_add(PAUSED_AT))] {
            let mut m = Machine::at_level(level).with_node();
            m.create("a", recurring(), next(1));
            m.pause("a");
            assert_eq!(rings(&m), Some(wake_at), "{level}");
        }
    }

    #[test]
    fn a_timer_is_postponed_and_never_brought_forward() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let by_hand = m.create("b", by_hand(), None);
        let mut postpone = |now, task, version, until| {
            m.now = at(now);
            let reply = m.run(Command::PostponeTimer { task, version, wake_at: at(until) });
            assert_eq!(reply, Reply::Lines { done: u32::from(rings(&m).is_some()) });
            rings(&m)
        };
        assert_eq!(postpone(0, id, 2, 90), None, "of another version");
        assert_eq!(postpone(0, by_hand, 1, 90), None, "nothing is due");
        assert_eq!(postpone(0, id, 1, 90), Some(at(90)));
        assert_eq!(postpone(0, id, 1, 30), Some(at(60)), "nothing is due before");
        assert_eq!(postpone(70, id, 1, 65), Some(at(70)), "that has passed");
    }
}
