//! What holds between the rows of every state: counters equal what they count, names lead to their tasks, whatever is due
//! has a timer, every run has a ledger line. `apply` keeps much of this twice, so that a fire reads one row; here it is
//! computed from scratch and compared.
//!
//! Reads every row. For tests and for the simulator; in no real build.

mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Bound;

use campanile_model::codec;
use campanile_model::{
    AuditRow, Counts, IdempotencyRow, LedgerRow, LogPlace, NodeId, Origin, Overlap, Run, RunId, RunState, ShardId,
    TaskId, TaskSpec, TaskState, TaskStatus, Timer, Timestamp, Token, limits,
};
use campanile_seam::bound;

use super::View;
use crate::TaskTimer;
use crate::engine::{Family, KeyValue};
use crate::error::StoreResult;
use crate::keys::{self, Beside, LineKey};
use crate::tables::{self, AccessCounts, Globals, TimerRow};

/// Every row that is held against others.
struct Rows {
    tasks: BTreeMap<TaskId, TaskState>,
    specs: BTreeMap<Vec<u8>, TaskSpec>,
    /// Superseded versions, with the number of ledger lines that keep them.
    versions: BTreeMap<Vec<u8>, u32>,
    live: BTreeMap<RunId, Run>,
    finished: BTreeMap<RunId, Run>,
    lines: BTreeMap<TaskId, Vec<(LineKey, LedgerRow)>>,
    timers: BTreeMap<Timer, Vec<TimerRow>>,
}

/// Contradictions found so far.
#[derive(Default)]
struct Found(Vec<String>);

impl Found {
    fn hold<W: Display>(&mut self, held: bool, what: impl FnOnce() -> W) {
        if !held {
            self.0.push(what().to_string());
        }
    }
}

impl View {
    /// What contradicts itself in this state: nothing, ever.
    pub fn contradictions(&self) -> StoreResult<Vec<String>> {
        let rows = self.all_rows()?;
        let mut found = Found::default();
        let mut versions = BTreeSet::new();
        let mut superseded = BTreeMap::new();
        for task in rows.tasks.values() {
            self.check_task(task, &rows, &mut found);
            check_ledger(task, &rows, &mut found);
            versions.insert(keys::version(task.id, task.version));
            for (version, lines) in rows.lines_by_version(task) {
                versions.insert(keys::version(task.id, version));
                if version == task.version {
                    found.hold(task.version_lines == lines, || {
                        format!(
                            "task {} counts {} lines of its version, there are {lines}",
                            task.id, task.version_lines
                        )
                    });
                } else {
                    superseded.insert(keys::version(task.id, version), lines);
                }
            }
        }
        found.hold(rows.specs.keys().eq(&versions), || {
            format!("{} definitions are kept, {} are of use", rows.specs.len(), versions.len())
        });
        found.hold(rows.versions == superseded, || {
            format!("lines of superseded versions are counted as {:?}, and are {superseded:?}", rows.versions)
        });
        for run in rows.live.values().chain(rows.finished.values()) {
            self.check_run(run, &rows, &mut found);
        }
        self.check_names(&rows, &mut found)?;
        self.check_keys(&mut found)?;
        self.check_nodes(&mut found)?;
        self.check_namespaces(&rows, &mut found)?;
        self.check_queues(&rows, &mut found)?;
        self.check_lines(&rows, &mut found)?;
        self.check_audit(&mut found)?;
        let counts = self.counts()?;
        let visible = rows.tasks.values().filter(|task| task.status != TaskStatus::Deleted).count() as u64;
        found.hold(counts.tasks == visible, || format!("{} tasks are counted, there are {visible}", counts.tasks));
        let live = rows.live.len() as u64;
        found
            .hold(counts.live_runs == live, || format!("{} live runs are counted, there are {live}", counts.live_runs));
        Ok(found.0)
    }

    fn all(&self, family: Family) -> impl Iterator<Item = StoreResult<KeyValue>> + '_ {
        self.read().scan(family, Bound::Unbounded, Bound::Unbounded, false).map(|row| Ok(row?))
    }

    fn all_rows(&self) -> StoreResult<Rows> {
        let runs = |family| -> StoreResult<BTreeMap<RunId, Run>> {
            // What a run left lies behind it.
            let rows = self.all(family).filter(|row| row.as_ref().map_or(true, |(key, _)| key.len() == 8));
            rows.map(|row| tables::decode::<Run>(&row?.1).map(|run| (run.id, run))).collect()
        };
        let tasks = self.all(keys::TASKS).map(|row| tables::decode::<TaskState>(&row?.1).map(|task| (task.id, task)));
        let specs = self.all(keys::SPECS).map(|row| row.and_then(|(key, spec)| Ok((key, tables::decode(&spec)?))));
        let versions = self.all(keys::VERSIONS);
        let versions = versions.map(|row| row.and_then(|(key, row)| Ok((key, tables::read_version_lines(&row)?))));
        let mut rows = Rows {
            tasks: tasks.collect::<StoreResult<_>>()?,
            specs: specs.collect::<StoreResult<_>>()?,
            versions: versions.collect::<StoreResult<_>>()?,
            live: runs(keys::LIVE)?,
            finished: runs(keys::RUNS)?,
            lines: BTreeMap::new(),
            timers: BTreeMap::new(),
        };
        for row in self.all(keys::LEDGER) {
            let (line, row) = tables::read_ledger_row(row?)?;
            rows.lines.entry(line.task).or_default().push((line, row));
        }
        for row in self.all(keys::TIME) {
            let row = tables::read_timer(row?)?;
            rows.timers.entry(row.key.timer).or_default().push(row);
        }
        Ok(rows)
    }

    fn check_task(&self, task: &TaskState, rows: &Rows, found: &mut Found) {
        let id = task.id;
        let ended = matches!(task.status, TaskStatus::Finished | TaskStatus::Deleted);
        found.hold(!ended || task.next.is_none(), || format!("task {id} is {:?} and has a next one", task.status));
        found.hold(task.remaining != Some(0) || task.next.is_none(), || format!("task {id} has more than remain"));
        if let Some(next) = task.next {
            let undecided = next.scheduled_at > task.decided_until && next.due_at >= next.scheduled_at;
            found.hold(undecided, || format!("task {id}: {next:?} is decided, or due before it is scheduled"));
            let timer = TaskTimer::of(task, next);
            let timers = rows.timers.get(&Timer::Task(id)).map_or(&[][..], Vec::as_slice);
            let armed = timers.iter().any(|row| row.task == Some(timer) && row.key.wake_at >= next.due_at);
            found.hold(armed || task.is_held(self.level()), || format!("task {id}: nothing wakes {next:?}"));
        }
        let Some(spec) = rows.specs.get(&keys::version(id, task.version)) else {
            return found.hold(false, || format!("task {id} has no definition of its version"));
        };
        let copied = (task.overlap, task.pause_on_failure, task.retention, task.on_finish, task.grace, task.one_shot);
        let said = (spec.overlap, spec.pause_on_failure, spec.retention, spec.on_finish, spec.catch_up.grace);
        let said = (said.0, said.1, said.2, said.3, said.4, spec.is_one_shot());
        found.hold(copied == said, || format!("task {id} has {copied:?}, its definition {said:?}"));
        let waits = task.status == TaskStatus::Active && task.next.is_none();
        found.hold(!waits || spec.schedules.is_empty(), || format!("task {id} is active and never due"));
        let failing = task.pause_on_failure.is_some_and(|limit| task.failures >= limit);
        found.hold(!failing || task.status != TaskStatus::Active, || {
            format!("task {id} is active after {} failures", task.failures)
        });
        self.check_live(task, rows, found);
    }

    /// The list of live runs: see [`TaskState::live`].
    fn check_live(&self, task: &TaskState, rows: &Rows, found: &mut Found) {
        let id = task.id;
        let live: Vec<&Run> = rows.live.values().filter(|run| run.task == id).collect();
        let waiting = live.iter().filter(|run| run.waits_for_its_turn()).count();
        found.hold(waiting == 0 || waiting < live.len(), || format!("task {id}: {waiting} runs wait for nothing"));
        if !task.tracks_runs() {
            return found.hold(task.live.is_empty(), || format!("task {id} lists runs that it does not track"));
        }
        let ids: Vec<RunId> = live.iter().map(|run| run.id).collect();
        let most = bound!(TrackedRuns, limits::TRACKED_RUNS);
        let listed = if most == limits::TRACKED_RUNS {
            task.live == ids
        } else {
            // Where few are listed, some of those that are live now never were.
            let holds_back = !matches!(task.overlap, Overlap::Allow | Overlap::Skip);
            (holds_back || task.live.len() <= most)
                && task.live.is_sorted_by(|a, b| a < b)
                && task.live.iter().all(|run| ids.contains(run))
        };
        found.hold(listed, || format!("task {id} lists {:?} as live, and {ids:?} are", task.live));
        // Those that gave way to others are cancelled without a word to their task.
        let ended = rows.finished.values().filter(|run| run.task == id && run.state != RunState::Cancelled);
        let last = ended.filter(|run| run.version == task.version).filter_map(|run| run.finished_at).max();
        found.hold(last.is_none_or(|last| task.last_ended >= last) && task.last_ended <= self.time(), || {
            format!("task {id}: its last run ended at {last:?}, not at {}", task.last_ended)
        });
    }

    fn check_run(&self, run: &Run, rows: &Rows, found: &mut Found) {
        let id = run.id;
        let is_live = rows.live.contains_key(&id);
        found.hold(is_live != run.state.is_finished(), || format!("run {id} is {:?} in the wrong table", run.state));
        found.hold(is_live != run.finished_at.is_some(), || format!("run {id} ended at {:?}", run.finished_at));
        let in_time = run.fired_at >= run.due_at && run.fired_at <= self.time();
        found.hold(in_time, || format!("run {id} was due at {} and fired at {}", run.due_at, run.fired_at));
        let waits_for_time = run.state == RunState::Retrying
            || (run.state == RunState::Pending && run.flow.as_ref().is_some_and(|flow| flow.is_paced));
        let waits_for_time = waits_for_time || (run.state == RunState::Pending && run.returns() > 0);
        let has_time = run.retry_at.is_some();
        found.hold(if run.state == RunState::Retrying { has_time } else { !has_time || waits_for_time }, || {
            format!("run {id} is {:?} and is tried again at {:?}", run.state, run.retry_at)
        });
        let timers = rows.timers.get(&Timer::Retry(id)).map_or(&[][..], Vec::as_slice);
        let is_woken = |at: Timestamp| timers.iter().any(|row| row.token == Some(run.token) && row.key.wake_at >= at);
        found.hold(run.given_up_at().is_none_or(is_woken), || {
            format!("run {id}: nothing gives it up at {:?}", run.given_up_at())
        });
        found.hold(!run.goes_on_by_itself() || is_woken(Timestamp::MIN), || format!("run {id}: nothing follows it"));
        if let Some(retry_at) = run.retry_at {
            let armed = timers.iter().any(|row| row.token == Some(run.token) && row.key.wake_at == retry_at);
            found.hold(armed, || format!("run {id}: nothing wakes it at {retry_at}"));
        }
        // The records are those of the latest attempts that have ended.
        let ended = run.attempt - u32::from(run.state == RunState::Running && run.attempt > 0);
        let kept = (ended as usize).min(bound!(AttemptHistory, limits::ATTEMPT_HISTORY)) as u32;
        let numbers = run.attempts.iter().map(|attempt| attempt.number);
        found.hold(numbers.eq(ended - kept + 1..=ended), || {
            format!("run {id} is {:?} in attempt {} and has records {:?}", run.state, run.attempt, run.attempts)
        });
        found.hold((run.attempt == 0) == (run.token == Token::default()), || {
            format!("run {id} has attempt {} and token {}", run.attempt, run.token)
        });
        let line = rows.lines.get(&run.task).into_iter().flatten().any(|(line, row)| {
            *row == LedgerRow::Fired { run: id } && (line.scheduled_at, line.origin) == (run.scheduled_at, run.origin)
        });
        let task = rows.tasks.get(&run.task);
        let own = task.is_some_and(|task| task.one_shot_run == Some((run.scheduled_at, id)));
        found.hold(line != own, || format!("run {id} has no ledger line of its own, or two"));
    }

    /// Every visible task has its name, and no other name is there.
    fn check_names(&self, rows: &Rows, found: &mut Found) -> StoreResult<()> {
        let names = self.all(keys::NAMES).filter(|row| row.as_ref().map_or(true, |(key, _)| Beside::of(key).is_none()));
        let names = names.map(|row| row.and_then(|(key, row)| Ok((key, tables::read_name(&row)?))));
        let names: BTreeMap<Vec<u8>, TaskId> = names.collect::<StoreResult<_>>()?;
        let visible = rows.tasks.values().filter(|task| task.status != TaskStatus::Deleted);
        let wanted = visible.map(|task| (tables::name_key(task), task.id)).collect();
        found.hold(names == wanted, || format!("names lead to {:?}, not to {:?}", names.values(), wanted.values()));
        Ok(())
    }

    fn check_keys(&self, found: &mut Found) -> StoreResult<()> {
        let mut expiries = BTreeSet::new();
        for row in self.all(keys::IDEM) {
            let (key, row) = row?;
            expiries.insert(keys::key_expiry(tables::decode::<IdempotencyRow>(&row)?.expires_at, &key));
        }
        let entered: BTreeSet<Vec<u8>> =
            self.all(keys::IDEM_EXPIRY).map(|row| Ok(row?.0)).collect::<StoreResult<_>>()?;
        let counted = self.counts()?.idempotency_keys;
        found.hold(counted == expiries.len() as u64, || {
            format!("{counted} idempotency keys are counted, there are {}", expiries.len())
        });
        found.hold(entered == expiries, || {
            format!("{} idempotency keys are to run out, there are {}", entered.len(), expiries.len())
        });
        Ok(())
    }

    /// Each namespace counts its own, and counters are written as the level has them.
    fn check_namespaces(&self, rows: &Rows, found: &mut Found) -> StoreResult<()> {
        let mut counted: BTreeMap<String, Counts> = BTreeMap::new();
        for task in rows.tasks.values() {
            let counts = counted.entry(task.namespace.clone()).or_default();
            counts.tasks += u64::from(task.status != TaskStatus::Deleted);
            counts.live_runs += rows.live.values().filter(|run| run.task == task.id).count() as u64;
        }
        for row in self.all(keys::IDEM) {
            let key = row?.0;
            let namespace = keys::namespace_of(&key).unwrap_or_default();
            counted.entry(namespace.to_owned()).or_default().idempotency_keys += 1;
        }
        let namespaces = self.namespaces()?;
        for (name, namespace) in &namespaces {
            let there_are = counted.remove(name).unwrap_or_default();
            found.hold(namespace.counts == there_are, || {
                format!("namespace {name} counts {:?}, there are {there_are:?}", namespace.counts)
            });
        }
        // What is left of deleted tasks may outlive their namespace.
        found.hold(counted.values().all(|counts| *counts == Counts::default()), || {
            format!("{counted:?} belong to no namespace")
        });
        let globals = self.read().get(keys::META, &keys::meta(self.partition(), keys::GLOBALS))?;
        let version = globals.and_then(|row| row.first().copied());
        let wanted = codec::version_at::<Globals>(self.level());
        found.hold(version.is_none_or(|version| version == wanted), || {
            format!("the counters are of version {version:?} at level {}", self.level())
        });
        Ok(())
    }

    /// The audit knows how many rows it has, and whose they are. Tokens are counted with them.
    fn check_audit(&self, found: &mut Found) -> StoreResult<()> {
        let there = |kind| tables::beside(self.read(), &keys::beside(self.partition(), kind));
        let told: BTreeSet<Vec<u8>> = there(Beside::AuditOf).map(|row| Ok(row?.0)).collect::<StoreResult<_>>()?;
        let (mut rows, mut known, mut wanted) = (0, 0, BTreeMap::<u64, u64>::new());
        for row in there(Beside::Audit) {
            let (key, row) = row?;
            rows += 1;
            let share = tables::decode::<AuditRow>(&row)?.by.share();
            // Of what was written before anybody counted, nobody knows.
            if told.contains(&keys::audit_of(share, &key)) {
                known += 1;
                *wanted.entry(share).or_default() += 1;
            }
        }
        found.hold(told.len() == known, || {
            format!("{} rows of the audit are somebody's, {known} are there", told.len())
        });
        let counts = tables::audit_counts(self.read(), self.partition())?;
        found.hold(counts == wanted, || format!("rows of the audit are counted as {counts:?}, there are {wanted:?}"));
        let AccessCounts { rows: counted, tokens } = tables::access_counts(self.read(), self.partition())?;
        let there_are = there(Beside::Token).count() as u64;
        found.hold(tokens == there_are, || format!("{tokens} tokens are counted, there are {there_are}"));
        found.hold(counted == rows, || format!("{counted} rows of the audit are counted, there are {rows}"));
        Ok(())
    }

    /// Shards belong to nodes that are up; to nobody only while none is.
    fn check_nodes(&self, found: &mut Found) -> StoreResult<()> {
        let nodes = self.nodes()?;
        let next = Token::at(LogPlace::new(self.partition(), self.index() + 1, 0));
        for node in &nodes {
            found.hold(node.fence < next, || format!("node {} has the fence {} of no entry", node.id, node.fence));
        }
        let up: BTreeSet<NodeId> = nodes.iter().filter(|node| node.up).map(|node| node.id).collect();
        let shards = self.shards()?.shards;
        found.hold(shards.len() == usize::from(ShardId::COUNT), || format!("there are {} shards", shards.len()));
        let strays = shards.iter().filter(|shard| !up.contains(&shard.owner) && (!up.is_empty() || shard.owner.0 != 0));
        let strays = strays.count();
        found.hold(strays == 0, || format!("{strays} shards belong to nodes that are not up"));
        Ok(())
    }
}

impl Rows {
    /// How many ledger lines are of each version of a task, a one-shot's own among them.
    fn lines_by_version(&self, task: &TaskState) -> BTreeMap<u32, u32> {
        let run = |id: &RunId| self.live.get(id).or_else(|| self.finished.get(id)).map(|run| run.version);
        let own = task.one_shot_run.as_ref().and_then(|(_, id)| run(id));
        let lines = self.lines.get(&task.id).into_iter().flatten().filter_map(|(_, row)| match row {
            LedgerRow::Fired { run: id } => run(id),
            LedgerRow::Range { version, .. } => Some(*version),
        });
        // The current version is counted in the task's row, none included.
        let mut counted = BTreeMap::from([(task.version, 0)]);
        own.into_iter().chain(lines).for_each(|version| *counted.entry(version).or_default() += 1);
        counted
    }
}

/// The task's counters, held against its lines.
fn check_ledger(task: &TaskState, rows: &Rows, found: &mut Found) {
    let id = task.id;
    let lines = rows.lines.get(&id).map_or(&[][..], Vec::as_slice);
    found.hold(task.lines as usize == lines.len(), || {
        format!("task {id} counts {} ledger lines, there are {}", task.lines, lines.len())
    });
    let mut tally = task.folded;
    tally.fired += u64::from(task.one_shot_run.is_some());
    for (line, row) in lines {
        match row {
            LedgerRow::Fired { .. } => {
                tally.fired += 1;
                tally.triggered += u64::from(line.origin != Origin::Schedule);
            }
            LedgerRow::Range { count, reason, .. } => tally.add(*reason, *count),
        }
    }
    let of_task = rows.live.values().chain(rows.finished.values()).filter(|run| run.task == id);
    tally.not_started += of_task.filter(|run| run.state == RunState::Missed).count() as u64;
    found.hold(task.tally == tally, || format!("task {id} has enumerated {:?}, its lines say {tally:?}", task.tally));
    found.hold(u64::from(task.triggers) == task.tally.triggered, || {
        format!("task {id} was triggered {} times, its ledger has {}", task.triggers, task.tally.triggered)
    });
    // In the order of their instants, and apart.
    let scheduled = lines.iter().filter(|(line, _)| line.origin == Origin::Schedule);
    let spans: Vec<_> = scheduled
        .map(|(line, row)| match row {
            LedgerRow::Fired { .. } => (line.scheduled_at, line.scheduled_at),
            LedgerRow::Range { last, .. } => (line.scheduled_at, *last),
        })
        .collect();
    found.hold(spans.is_sorted_by(|a, b| a.1 < b.0), || format!("task {id} has ledger lines that overlap"));
    let last = spans.last().map(|(_, last)| *last).max(task.one_shot_run.map(|(at, _)| at));
    found.hold(last.is_none_or(|last| last <= task.decided_until), || {
        format!("task {id} is decided until {}, its ledger reaches {last:?}", task.decided_until)
    });
    if let Some(open) = task.open_line {
        let is_last = spans.last().is_some_and(|(first, _)| *first == open.first);
        let is_alike = lines.iter().any(|(line, row)| {
            let LedgerRow::Range { reason, version, .. } = row else { return false };
            line.scheduled_at == open.first && (*reason, *version) == (open.reason, open.version)
        });
        found.hold(is_last && is_alike, || format!("task {id} has no line to go on with at {}", open.first));
    }
}
