//! [`Apply`], the context of every command handler: the state as the entry has changed it so far, new ids, effects and
//! rejections. Also dispatches commands and arms task timers.

use campanile_model::{
    Code, Command, Level, LogPosition, Millis, Next, NodeId, Partition, Rejection, Reply, Run, ShardId, ShardOwner,
    TaskChange, TaskId, TaskName, TaskReply, TaskState, TaskStatus, Timestamp, Token,
};
use campanile_seam::{planted, probe_row, sometimes};

use super::StateCache;
use crate::database::Database;
use crate::effect::{Effect, RunChange, TaskTimer};
use crate::engine::Read;
use crate::error::{StoreError, StoreResult};
use crate::overlay::{Layered, Overlay};
use crate::tables;

/// The shortest interval at which a paused task wakes to record its skipped occurrences in the ledger.
const PAUSED_MIN_INTERVAL: Millis = Millis::from_secs(5);
/// How many times the interval may double while the task stays paused: up to 43 minutes.
const PAUSED_MAX_DOUBLINGS: u32 = 9;
/// Paused tasks wake this long after a multiple of their interval, when little else is due: most schedules use whole
/// seconds.
const PAUSED_WAKE_OFFSET: Millis = Millis(2700);
/// Roughly the most occurrences that may accumulate between wake-ups, if the leader has to enumerate them one by one.
const PAUSED_MAX_OCCURRENCES: u64 = 500;

/// Returns the wake-up interval of a paused task: about as long as it has been paused, from 5 seconds to 43 minutes.
fn paused_interval(task: &TaskState, next: Next, now: Timestamp) -> Millis {
    let paused_for = task.open_line.map_or(Millis(0), |open| now.since(open.first));
    let spacing = next.scheduled_at.since(task.decided_until);
    let enumeration_cap =
        if task.period.is_some() { u64::MAX } else { spacing.0.saturating_mul(PAUSED_MAX_OCCURRENCES) };
    // Occurrences are still due, so wake soon: a resume has to wait until all of them are decided.
    let max_interval = if next.due_at <= now { 0 } else { paused_for.0.min(enumeration_cap) };
    let doubled = (0..=PAUSED_MAX_DOUBLINGS).map(|times| PAUSED_MIN_INTERVAL.0 << times);
    Millis(doubled.take_while(|interval| *interval <= max_interval).last().unwrap_or(PAUSED_MIN_INTERVAL.0))
}

/// Returns the first wake-up time for paused tasks at or after `from`. Times are aligned so that all paused tasks share
/// a log entry. That includes tasks with longer intervals, because each interval is a multiple of the shorter ones.
fn paused_wake_at(from: Timestamp, interval: Millis) -> Timestamp {
    let interval = interval.0 as i64;
    let delay = (PAUSED_WAKE_OFFSET.0 as i64 - from.as_millis().rem_euclid(interval)).rem_euclid(interval);
    from.saturating_add(Millis(delay as u64))
}

/// Why a handler stops early.
pub(super) enum ApplyError {
    /// The command is rejected, and nothing was written for it.
    Rejected(Rejection),
    /// A storage error, which is fatal to the node.
    Failed(StoreError),
}

impl From<StoreError> for ApplyError {
    fn from(error: StoreError) -> Self {
        Self::Failed(error)
    }
}

/// The result of a command handler.
pub(super) type ApplyResult<T = Reply> = Result<T, ApplyError>;

pub(super) fn reject<T>(code: Code, message: impl Into<String>) -> ApplyResult<T> {
    Err(ApplyError::Rejected(Rejection::new(code, message)))
}

/// The context for applying one log entry.
pub(super) struct Apply<'a> {
    /// The state before this batch.
    pub base: &'a dyn Read,
    pub overlay: &'a mut Overlay,
    pub cached: &'a mut StateCache,
    effects: &'a mut Vec<Effect>,
    pub partition: Partition,
    index: u64,
    /// The entry's timestamp. Handlers must use no other clock.
    pub time: Timestamp,
    next_position: u32,
    /// The log position behind [`Apply::shared_token`], once allocated.
    pub shared_position: Option<LogPosition>,
    /// How many waiting runs this entry has admitted because a limit was raised or a rate slot came due: see
    /// [`Apply::on_concurrency_changed`].
    pub admitted_in_entry: u32,
    /// Whether the command comes from an authenticated caller rather than from the cluster itself.
    pub is_external: bool,
    /// Whether the command repeated an earlier request, and only got the stored reply.
    pub is_repeated: bool,
}

impl<'a> Apply<'a> {
    pub fn new(
        database: &'a Database,
        overlay: &'a mut Overlay,
        cached: &'a mut StateCache,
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
            shared_position: None,
            admitted_in_entry: 0,
            is_external: false,
            is_repeated: false,
        }
    }

    /// Dispatches a command to its handler. A rejection becomes a reply; only storage errors are returned as errors.
    pub fn command(&mut self, command: &Command) -> StoreResult<Reply> {
        let result = match command {
            Command::PutTask(put) => self.put_task(put),
            Command::PauseTask(pause) => self.pause_task(pause),
            Command::ResumeTask(resume) => self.resume_task(resume, false),
            Command::ResumeSkipping(resume) => self.resume_task(resume, true),
            Command::DeleteTask(delete) => self.delete_task(delete),
            Command::TriggerTask(trigger) => self.trigger_task(trigger),
            Command::CancelRun { namespace, run } => self.cancel_run(namespace, *run),
            Command::Fire { lines: items } => self.fire(items),
            Command::Outcomes { lines: items } => self.handle_outcomes(items),
            Command::Attempts { lines: items } => self.handle_attempts(items),
            Command::NodeUp { node, incarnation, shards } => self.node_up(*node, *incarnation, shards),
            Command::NodeLost { node, shards } => self.node_lost(*node, shards),
            Command::MoveShards { shards } => self.handle_move_shards(shards),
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
            Command::Claim(claim) => self.handle_claim(claim),
            Command::Beat(beat) => self.handle_heartbeat(beat),
            Command::Complete(complete) => self.handle_complete(complete),
            Command::RetryRun(retry) => self.retry_run(retry),
            Command::ForgetDead { namespace, runs } => self.purge_dead_letters(namespace, runs),
            Command::HearWorkers { workers } => self.handle_touch_workers(workers),
            Command::ForgetWorkers { workers } => self.expire_workers(workers),
            Command::OrderWorker { worker, order } => self.set_worker_mode(worker, *order),
            Command::StartRun(start) => self.handle_start_run(start),
            Command::StopRun { namespace, run, within } => self.handle_stop_run(namespace, *run, *within),
            Command::PrioritizeRun { namespace, run, priority } => self.prioritize_run(namespace, *run, *priority),
            Command::RetryNow { namespace, run } => self.retry_now(namespace, *run),
            Command::By(request) => return self.apply_authenticated(request),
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
            Command::SealTask { task, version, sealed } => self.reseal_task_secrets((*task, *version), sealed),
            Command::PutRole { name, role } => self.put_role(name, role),
            Command::DeleteRole { name } => self.delete_role(name),
            Command::Audit { rows } => self.audit(rows),
            Command::TrimAudit { before, kept, max_rows } => self.trim_audit(*before, *kept, *max_rows),
        };
        match result {
            Ok(reply) => Ok(reply),
            Err(ApplyError::Rejected(rejection)) => Ok(Reply::Rejected(rejection)),
            Err(ApplyError::Failed(error)) => Err(error),
        }
    }

    /// The cluster's feature level.
    pub fn level(&self) -> Level {
        self.cached.globals.level
    }

    /// Returns the state, including this entry's changes so far.
    pub fn read(&self) -> Layered<'_> {
        Layered { base: self.base, overlay: self.overlay }
    }

    /// Allocates a unique log position, from which ids and fencing tokens are made.
    pub fn next_log_position(&mut self) -> LogPosition {
        let position = LogPosition::new(self.partition, self.index, self.next_position);
        if !planted!(ReuseRunId) {
            self.next_position += 1;
        }
        position
    }

    pub fn emit(&mut self, effect: Effect) {
        probe_row!(Detail, campanile_seam::sim::Detail::Hint(effect.hint()));
        self.effects.push(effect);
    }

    /// Emits the run's current state for event subscribers.
    pub fn emit_run_changed(&mut self, run: &Run) {
        let Run { id, task, state, attempt, .. } = *run;
        self.emit(Effect::RunChanged(RunChange { index: self.index, at: self.time, run: id, task, state, attempt }));
    }

    pub fn save_task(&mut self, task: &TaskState) {
        tables::put_task(self.overlay, task);
    }

    /// Finds the task that a client names, or rejects the command.
    pub fn existing_task(&self, name: &TaskName) -> ApplyResult<TaskState> {
        self.check_namespace(&name.namespace)?;
        match tables::find_task(&self.read(), self.partition, name)? {
            Some(task) => Ok(task),
            None => reject(Code::TaskNotFound, format!("there is no task {:?}", name.name)),
        }
    }

    /// Rejects a change to a task that has an undecided due occurrence. The leader must decide that occurrence first,
    /// in the same entry.
    pub fn check_nothing_due(&self, task: &TaskState) -> ApplyResult<()> {
        match task.next.filter(|_| !task.is_held(self.level())) {
            Some(next) if next.due_at <= self.time && !planted!(ChangeOvertakes) => {
                sometimes!(NotSettled);
                reject(Code::Conflict, format!("the occurrence due at {} is not decided yet", next.due_at))
            }
            _ => Ok(()),
        }
    }

    /// Arms the timer for the task's next occurrence, if it has one. Paused tasks wake together and less and less
    /// often, and skip their occurrences in ranges: a paused task that is due every 100 ms would otherwise cost ten
    /// entries a second.
    pub fn arm_task_timer(&mut self, task: &TaskState) {
        let Some(next) = task.next else { return };
        if task.is_held(self.level()) {
            return self.emit(Effect::TaskDisarmed { task: task.id });
        }
        let wake_at = next.due_at.max(self.time);
        let wake_at = match task.status {
            TaskStatus::Paused if self.cached.globals.level >= Level::PACE => {
                paused_wake_at(wake_at, paused_interval(task, next, self.time))
            }
            TaskStatus::Paused if self.cached.globals.level >= Level::ROOM => {
                paused_wake_at(wake_at, PAUSED_MIN_INTERVAL)
            }
            // Below `Level::ROOM`, each paused task wakes on its own.
            TaskStatus::Paused => wake_at.max(self.time.saturating_add(PAUSED_MIN_INTERVAL)),
            _ => wake_at,
        };
        self.arm_task_timer_at(task, next, wake_at);
    }

    fn arm_task_timer_at(&mut self, task: &TaskState, next: Next, wake_at: Timestamp) {
        let timer = TaskTimer::of(task, next);
        tables::put_task_timer(self.overlay, wake_at, task.id, &timer);
        self.emit(Effect::TaskArmed { task: task.id, wake_at, timer });
    }

    /// Arms a task's timer for `wake_at`, but not before the task is due. Replies with the number of timers armed: 0 or
    /// 1.
    pub fn postpone_timer(&mut self, id: TaskId, version: u32, wake_at: Timestamp) -> ApplyResult {
        let task = tables::task(&self.read(), id)?.filter(|task| task.version == version);
        let Some((task, next)) = task.and_then(|task| task.next.map(|next| (task, next))) else {
            return Ok(Reply::Lines { done: 0 });
        };
        self.arm_task_timer_at(&task, next, wake_at.max(next.due_at).max(self.time));
        Ok(Reply::Lines { done: 1 })
    }

    pub fn arm_expiry(&mut self, task: TaskId, delay: Millis) {
        let wake_at = self.time.saturating_add(delay);
        tables::put_expiry_timer(self.overlay, wake_at, task);
        self.emit(Effect::ExpiryArmed { task, wake_at });
    }

    /// Builds the reply to a task change that cancelled `cancelled` buffered runs.
    pub fn task_reply(&self, task: &TaskState, change: TaskChange, cancelled: u32) -> Reply {
        let cancelled = if self.level() >= Level::V16 { cancelled } else { 0 };
        let TaskState { id, version, status, next, .. } = *task;
        Reply::Task(TaskReply { id, version, change, status, next, cancelled })
    }

    /// Returns the current owner of the task's shard, which delivers its runs.
    pub fn shard_owner(&self, task: TaskId) -> ShardOwner {
        self.cached.shards.shards[usize::from(ShardId::of(task).0)]
    }

    /// Returns whether no node can still be working on an attempt: its node was fenced after it began, or it never had
    /// one.
    pub fn is_fenced(&self, owner: NodeId, token: Token) -> bool {
        owner == NodeId::default() || self.cached.nodes.get(&owner).is_some_and(|node| token < node.fence)
    }
}

pub(super) fn check_version(task: &TaskState, expected: Option<u32>) -> ApplyResult<()> {
    match expected {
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
    use super::{PAUSED_MIN_INTERVAL, PAUSED_WAKE_OFFSET, paused_wake_at};
    use crate::Effect;

    /// Returns the wake-up time of the task timer that the last entry armed.
    fn armed_at(m: &Machine) -> Option<Timestamp> {
        m.effects.iter().find_map(|effect| match effect {
            Effect::TaskArmed { wake_at, .. } => Some(*wake_at),
            _ => None,
        })
    }

    #[test]
    fn paused_tasks_wake_together_every_few_seconds() {
        let mut m = Machine::new();
        let wake_time = |secs| at(secs).saturating_add(PAUSED_WAKE_OFFSET);
        let id = m.create("a", recurring(), next(1));
        assert_eq!(armed_at(&m), Some(at(1)));
        m.pause("a");
        assert_eq!(armed_at(&m), Some(wake_time(0)));
        m.now = at(1);
        m.create("b", recurring(), next(2));
        m.pause("b");
        assert_eq!(armed_at(&m), Some(wake_time(0)), "they share an entry");
        m.now = wake_time(0);
        m.decide(id, Decision::Lapse { last: at(2), count: 2, reason: Reason::Paused }, next(3));
        assert_eq!(armed_at(&m), Some(wake_time(5)));
        m.now = wake_time(5);
        m.decide(id, Decision::Lapse { last: at(7), count: 5, reason: Reason::Paused }, next(100));
        assert_eq!(armed_at(&m), Some(wake_time(100)), "no occurrence is due earlier");
    }

    #[test]
    fn fifty_paused_tasks_wake_as_often_as_one() {
        // Collects the distinct wake-up times of tasks that are due at any time.
        let wake_times = |interval: Millis| {
            let after = |ms| paused_wake_at(at(0).saturating_add(Millis(ms)), interval);
            let mut times: Vec<Timestamp> = (0..100_000).step_by(100).map(after).collect();
            times.dedup();
            times
        };
        let often = wake_times(PAUSED_MIN_INTERVAL);
        assert_eq!(often[..3], [0, 5, 10].map(|secs| at(secs).saturating_add(PAUSED_WAKE_OFFSET)));
        // Longer intervals wake at a subset of the same times.
        let seldom = wake_times(Millis(PAUSED_MIN_INTERVAL.0 << 3));
        assert!(seldom.len() <= 4 && seldom[..2].iter().all(|wake_time| often.contains(wake_time)), "{seldom:?}");
    }

    /// Returns the seconds between wake-ups of a task that stays paused for two hours.
    fn wake_gaps_while_paused(level: Level, spacing: Millis, schedules: usize) -> Vec<u64> {
        let mut m = Machine::at_level(level).with_node();
        let due = |at: Timestamp| Some(Next { scheduled_at: at, due_at: at });
        let spec = TaskSpec { schedules: vec![Schedule::Every(spacing); schedules], ..recurring() };
        let id = m.create("a", spec, due(at(0).saturating_add(spacing)));
        m.pause("a");
        let (mut gaps, mut wake_time) = (Vec::new(), armed_at(&m).expect("the timer is armed"));
        while wake_time < at(7200) {
            m.now = wake_time;
            let first = m.task(id).next.expect("the task has a next occurrence").scheduled_at;
            let further = wake_time.since(first).0 / spacing.0;
            let last = first.saturating_add(Millis(further * spacing.0));
            let skip = Decision::Lapse { last, count: further + 1, reason: Reason::Paused };
            m.decide(id, skip, due(last.saturating_add(spacing)));
            let after = armed_at(&m).expect("the timer is armed again");
            gaps.push(after.since(wake_time).0 / 1000);
            wake_time = after;
        }
        let task = m.task(id);
        assert_eq!((task.lines, task.tally.paused), (1, task.decided_until.since(at(0)).0 / spacing.0));
        gaps
    }

    #[test]
    fn paused_task_wakes_less_often_over_time() {
        let often = Millis(100);
        let gaps = wake_gaps_while_paused(Level::PACE, often, 1);
        assert!(gaps.len() < 40, "{gaps:?}");
        assert_eq!((gaps[0], gaps.last()), (5, Some(&2560)));
        // With two schedules the leader enumerates occurrences, so few may accumulate.
        assert_eq!(wake_gaps_while_paused(Level::PACE, often, 2).iter().max(), Some(&40));
        assert_eq!(wake_gaps_while_paused(Level::PACE, Millis::from_mins(1), 2).iter().max(), Some(&2560));
        let before = wake_gaps_while_paused(Level::PATIENCE, often, 1);
        assert!(before.iter().all(|secs| *secs == 5), "the interval is fixed at older levels");
    }

    #[test]
    fn paused_task_with_a_backlog_wakes_soon() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.pause("a");
        m.now = at(7200);
        let skip = |last: i64| Decision::Lapse { last: at(last), count: 30, reason: Reason::Paused };
        m.decide(id, skip(1800), next(1860));
        assert!(armed_at(&m).is_some_and(|wake_time| wake_time <= at(7205)));
        m.decide(id, skip(7200), next(7260));
        assert!(armed_at(&m).is_some_and(|wake_time| wake_time > at(7300)), "the backlog is cleared");
    }

    #[test]
    fn pausing_again_resets_the_wake_interval() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.pause("a");
        m.now = at(3600);
        m.decide(id, Decision::Lapse { last: at(3600), count: 60, reason: Reason::Paused }, next(3660));
        m.now = at(3620);
        m.resume("a");
        assert_eq!(armed_at(&m), Some(at(3660)));
        m.pause("a");
        assert!(armed_at(&m).is_some_and(|wake_time| wake_time < at(3665)));
    }

    #[test]
    fn paused_tasks_wake_separately_at_old_levels() {
        for (level, wake_at) in [(Level::TENANCY, at(5)), (Level::ROOM, at(0).saturating_add(PAUSED_WAKE_OFFSET))] {
            let mut m = Machine::at_level(level).with_node();
            m.create("a", recurring(), next(1));
            m.pause("a");
            assert_eq!(armed_at(&m), Some(wake_at), "{level}");
        }
    }

    #[test]
    fn a_timer_is_postponed_and_never_brought_forward() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let by_hand = m.create("b", manual_task(), None);
        let mut postpone = |now, task, version, until| {
            m.now = at(now);
            let reply = m.run(Command::PostponeTimer { task, version, wake_at: at(until) });
            assert_eq!(reply, Reply::Lines { done: u32::from(armed_at(&m).is_some()) });
            armed_at(&m)
        };
        assert_eq!(postpone(0, id, 2, 90), None, "wrong version");
        assert_eq!(postpone(0, by_hand, 1, 90), None, "no next occurrence");
        assert_eq!(postpone(0, id, 1, 90), Some(at(90)));
        assert_eq!(postpone(0, id, 1, 30), Some(at(60)), "not before the due time");
        assert_eq!(postpone(70, id, 1, 65), Some(at(70)), "not in the past");
    }
}
