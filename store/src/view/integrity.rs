//! Checks the invariants between the rows of a state: counters match what they count, names resolve to their tasks,
//! everything that is due has a timer, and every run has a ledger entry. `apply` stores much of this redundantly, so
//! that a fire reads only one row; this module recomputes it and compares.
//!
//! Reads every row. Compiled only for tests and the simulator.

mod events;
mod history;
mod jobs;
mod journals;
mod run_sets;
mod work;
mod workflows;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Bound;

use campanile_model::codec;
use campanile_model::{
    AuditRow, Counts, DelayedJob, IdempotencyRow, LedgerRow, LogPosition, NodeId, Origin, Overlap, Rule, Run, RunId,
    RunState, ShardId, TaskId, TaskSpec, TaskState, TaskStatus, Timer, Timestamp, Token, limits,
};
use campanile_seam::knob;

use super::View;
use crate::TaskTimer;
use crate::engine::{Family, KeyValue};
use crate::error::StoreResult;
use crate::schema::{self, AccessCounts, Globals, LedgerKey, Subspace, TimerRow};

/// The rows that are checked against each other.
struct Rows {
    tasks: BTreeMap<TaskId, TaskState>,
    specs: BTreeMap<Vec<u8>, TaskSpec>,
    /// Superseded versions, with the number of ledger entries that use each.
    versions: BTreeMap<Vec<u8>, u32>,
    live: BTreeMap<RunId, Run>,
    finished: BTreeMap<RunId, Run>,
    delayed: BTreeMap<RunId, DelayedJob>,
    ledger: BTreeMap<TaskId, Vec<(LedgerKey, LedgerRow)>>,
    timers: BTreeMap<Timer, Vec<TimerRow>>,
}

/// The violations found so far.
#[derive(Default)]
struct Violations(Vec<String>);

impl Violations {
    fn require<W: Display>(&mut self, condition: bool, message: impl FnOnce() -> W) {
        if !condition {
            self.0.push(message().to_string());
        }
    }
}

impl View {
    /// Returns a description of every broken invariant. The result must always be empty.
    pub fn check_integrity(&self) -> StoreResult<Vec<String>> {
        let rows = self.all_rows()?;
        let mut violations = Violations::default();
        let mut versions = BTreeSet::new();
        let mut superseded = BTreeMap::new();
        for task in rows.tasks.values() {
            self.check_task(task, &rows, &mut violations);
            check_ledger(task, &rows, &mut violations);
            versions.insert(schema::version_key(task.id, task.version));
            let kept = (task.history.oldest_version..task.version).filter(|version| task.history.keeps(*version));
            versions
                .extend(kept.take(limits::VERSIONS_MAX as usize).map(|version| schema::version_key(task.id, version)));
            for (version, entries) in rows.entries_by_version(task) {
                versions.insert(schema::version_key(task.id, version));
                if version == task.version {
                    violations.require(task.version_lines == entries, || {
                        format!(
                            "task {} counts {} ledger entries for its current version, but has {entries}",
                            task.id, task.version_lines
                        )
                    });
                } else {
                    superseded.insert(schema::version_key(task.id, version), entries);
                }
            }
        }
        violations.require(rows.specs.keys().eq(&versions), || {
            format!("{} definitions are stored, but {} are in use", rows.specs.len(), versions.len())
        });
        violations.require(rows.versions == superseded, || {
            format!("reference counts of superseded versions are {:?}, expected {superseded:?}", rows.versions)
        });
        for run in rows.live.values().chain(rows.finished.values()) {
            self.check_run(run, &rows, &mut violations);
        }
        self.check_names(&rows, &mut violations)?;
        self.check_expiring_keys(&mut violations)?;
        self.check_nodes(&mut violations)?;
        self.check_namespaces(&rows, &mut violations)?;
        self.check_queues(&rows, &mut violations)?;
        self.check_wait_queues(&rows, &mut violations)?;
        self.check_audit(&mut violations)?;
        self.check_workflows(&rows, &mut violations)?;
        self.check_history(&rows, &mut violations)?;
        self.check_jobs(&rows, &mut violations)?;
        self.check_run_sets(&rows, &mut violations)?;
        self.check_journals(&rows, &mut violations)?;
        self.check_events(&rows, &mut violations)?;
        let counts = self.counts()?;
        let visible = rows.tasks.values().filter(|task| task.status != TaskStatus::Deleted).count() as u64;
        violations.require(counts.tasks == visible, || {
            format!("the task count is {}, but there are {visible} tasks", counts.tasks)
        });
        let live = rows.live.len() as u64;
        violations.require(counts.live_runs == live, || {
            format!("the live run count is {}, but there are {live} live runs", counts.live_runs)
        });
        Ok(violations.0)
    }

    fn scan_all(&self, family: Family) -> impl Iterator<Item = StoreResult<KeyValue>> + '_ {
        self.read().scan(family, Bound::Unbounded, Bound::Unbounded, false).map(|row| Ok(row?))
    }

    fn all_rows(&self) -> StoreResult<Rows> {
        let runs = |family| -> StoreResult<BTreeMap<RunId, Run>> {
            // Longer keys are run blobs.
            let rows = self.scan_all(family).filter(|row| row.as_ref().map_or(true, |(key, _)| key.len() == 8));
            rows.map(|row| schema::decode::<Run>(&row?.1).map(|run| (run.id, run))).collect()
        };
        let tasks =
            self.scan_all(schema::TASKS).map(|row| schema::decode::<TaskState>(&row?.1).map(|task| (task.id, task)));
        let specs =
            self.scan_all(schema::SPECS).map(|row| row.and_then(|(key, spec)| Ok((key, schema::decode(&spec)?))));
        let versions = self.scan_all(schema::VERSIONS);
        let versions = versions.map(|row| row.and_then(|(key, row)| Ok((key, schema::decode_version_refs(&row)?))));
        let mut rows = Rows {
            tasks: tasks.collect::<StoreResult<_>>()?,
            specs: specs.collect::<StoreResult<_>>()?,
            versions: versions.collect::<StoreResult<_>>()?,
            live: runs(schema::LIVE)?,
            finished: runs(schema::RUNS)?,
            delayed: schema::delayed_jobs(self.read(), RunId(0), RunId(u64::MAX), false)
                .map(|job| job.map(|job| (job.id, job)))
                .collect::<StoreResult<_>>()?,
            ledger: BTreeMap::new(),
            timers: BTreeMap::new(),
        };
        for row in self.scan_all(schema::LEDGER) {
            let (entry, row) = schema::decode_ledger_row(row?)?;
            rows.ledger.entry(entry.task).or_default().push((entry, row));
        }
        for row in self.scan_all(schema::TIME) {
            let row = schema::decode_timer_row(row?)?;
            rows.timers.entry(row.key.timer).or_default().push(row);
        }
        Ok(rows)
    }

    fn check_task(&self, task: &TaskState, rows: &Rows, violations: &mut Violations) {
        let id = task.id;
        let ended = matches!(task.status, TaskStatus::Finished | TaskStatus::Deleted);
        violations.require(!ended || task.next.is_none(), || {
            format!("task {id} is {:?} but has a next occurrence", task.status)
        });
        violations.require(task.remaining != Some(0) || task.next.is_none(), || {
            format!("task {id} has a next occurrence but no remaining ones")
        });
        if let Some(next) = task.next {
            let undecided = next.scheduled_at > task.decided_until && next.due_at >= next.scheduled_at;
            violations.require(undecided, || {
                format!("task {id}: {next:?} is already decided, or is due before its scheduled time")
            });
            let timer = TaskTimer::of(task, next);
            let timers = rows.timers.get(&Timer::Task(id)).map_or(&[][..], Vec::as_slice);
            let armed = timers.iter().any(|row| row.task == Some(timer) && row.key.wake_at >= next.due_at);
            violations.require(armed || task.is_held(self.level()), || format!("task {id} has no timer for {next:?}"));
        }
        let Some(spec) = rows.specs.get(&schema::version_key(id, task.version)) else {
            return violations.require(false, || format!("task {id} has no definition for its current version"));
        };
        let copied = (task.overlap, task.pause_on_failure, task.retention, task.on_finish, task.grace, task.one_shot);
        let defined = (spec.overlap, spec.pause_on_failure, spec.retention, spec.on_finish, spec.catch_up.grace);
        let defined = (defined.0, defined.1, defined.2, defined.3, defined.4, spec.is_one_shot());
        violations.require(copied == defined, || {
            format!("task {id} has settings {copied:?}, but its definition has {defined:?}")
        });
        let is_idle = task.status == TaskStatus::Active && task.next.is_none();
        violations.require(!is_idle || !spec.can_finish(), || {
            format!("task {id} is active and has schedules, but no next occurrence")
        });
        let failing = task.pause_on_failure.is_some_and(|limit| task.failures >= limit);
        violations.require(!failing || task.status != TaskStatus::Active, || {
            format!("task {id} is still active after {} failures", task.failures)
        });
        self.check_live(task, rows, violations);
    }

    /// Checks the task's list of live runs: see [`TaskState::live`].
    fn check_live(&self, task: &TaskState, rows: &Rows, violations: &mut Violations) {
        let id = task.id;
        let mut live: Vec<&Run> =
            rows.live.values().filter(|run| run.task == id && run.owned_step().is_none()).collect();
        let undoes_child = |run: &Run| {
            run.step().is_some() && self.workflow_run(run.id).ok().flatten().is_some_and(|run| run.only_undoes())
        };
        live.retain(|run| !undoes_child(run));
        // Runs that have started come first, in any order. Buffered runs follow in the order of their arrival.
        let listed_at = |run: &Run| task.live.iter().position(|id| *id == run.id);
        live.sort_by_key(|run| {
            if run.is_buffered() { (true, None, run.turn()) } else { (false, listed_at(run), run.turn()) }
        });
        let is_held = |run: &Run| task.status == TaskStatus::Paused && run.origin == Origin::Schedule;
        let waiting = live.iter().filter(|run| run.is_buffered() && !is_held(run)).count();
        violations.require(waiting == 0 || live.iter().any(|run| !run.is_buffered()), || {
            format!("task {id}: {waiting} runs are buffered, but no other run is live")
        });
        if !task.tracks_runs() {
            return violations.require(task.live.is_empty(), || {
                format!("task {id} lists live runs although it does not track them")
            });
        }
        let ids: Vec<RunId> = live.iter().map(|run| run.id).collect();
        let max_tracked = knob!(TrackedRuns, limits::TRACKED_RUNS);
        let listed = if max_tracked == limits::TRACKED_RUNS {
            task.live == ids
        } else {
            // With a lowered limit, some live runs may never have been listed.
            let buffers_runs = task.overlap != Overlap::Allow;
            (buffers_runs || task.live.len() <= max_tracked)
                && ids.iter().filter(|run| task.live.contains(run)).eq(&task.live)
        };
        violations
            .require(listed, || format!("task {id} lists {:?} as live, but its live runs are {ids:?}", task.live));
        // Runs that are cancelled in favour of a newer run do not update their task.
        let ended = rows.finished.values().filter(|run| run.task == id && run.state != RunState::Cancelled);
        let last = ended
            .filter(|run| run.version == task.version && run.owned_step().is_none())
            .filter_map(|run| run.finished_at)
            .max();
        violations.require(last.is_none_or(|last| task.last_ended >= last) && task.last_ended <= self.time(), || {
            format!("task {id}: its last run ended at {last:?}, but the task records {}", task.last_ended)
        });
    }

    fn check_run(&self, run: &Run, rows: &Rows, violations: &mut Violations) {
        let id = run.id;
        let is_live = rows.live.contains_key(&id);
        violations.require(is_live != run.state.is_finished(), || {
            format!("run {id} is {:?} but is in the wrong table", run.state)
        });
        violations.require(is_live != run.finished_at.is_some(), || {
            format!("run {id} has the end time {:?}, which does not match its table", run.finished_at)
        });
        let is_cancelled_job = run.details.submitted_at.is_some() && run.state == RunState::Cancelled;
        let in_time = (run.fired_at >= run.due_at || is_cancelled_job) && run.fired_at <= self.time();
        violations.require(in_time, || {
            format!("run {id} was due at {} but fired at {}, too early or in the future", run.due_at, run.fired_at)
        });
        let may_have_retry_at = run.state == RunState::Retrying
            || (run.state == RunState::Pending && run.flow.as_ref().is_some_and(|flow| flow.is_paced));
        let came_back = run.returns() > 0 || run.work.as_ref().is_some_and(|work| work.released.is_some());
        // From level 17 on, so does a run that has left its buffer or is kept apart from another.
        let may_wait = came_back
            || run.details.journal.is_some()
            || run.breaker().is_some()
            || (self.level().has(Rule::Jobs) && (run.attempt == 0 || run.may_kill_workers()));
        // A deletion holds back the runs that it cancels. It cancels steps, calls and parts through the run above them.
        let is_closed = |task: &TaskState| self.is_closed(run, &task.namespace).unwrap_or_default();
        let may_be_held = self.level().has(Rule::ClosingComesFirst)
            && (run.started_by().is_some() || run.part().is_some() || rows.tasks.get(&run.task).is_some_and(is_closed));
        let may_have_retry_at = may_have_retry_at || (run.state == RunState::Pending && (may_wait || may_be_held));
        let has_retry_at = run.retry_at.is_some();
        violations.require(
            if run.state == RunState::Retrying { has_retry_at } else { !has_retry_at || may_have_retry_at },
            || format!("run {id} is {:?} but has the retry time {:?}", run.state, run.retry_at),
        );
        let timers = rows.timers.get(&Timer::Retry(id)).map_or(&[][..], Vec::as_slice);
        let has_timer = |at: Timestamp| timers.iter().any(|row| row.token == Some(run.token) && row.key.wake_at >= at);
        violations.require(run.expires_at().is_none_or(has_timer), || {
            format!("run {id} has no timer for its deadline at {:?}: {run:?}", run.expires_at())
        });
        violations.require(!run.has_immediate_step() || has_timer(Timestamp::MIN), || {
            format!("run {id} has a pending step but no timer")
        });
        if let Some(retry_at) = run.retry_at {
            let armed = timers.iter().any(|row| row.token == Some(run.token) && row.key.wake_at == retry_at);
            violations.require(armed, || format!("run {id} has no timer for its retry at {retry_at}"));
        }
        // The records must be those of the most recent finished attempts.
        let ended = run.attempt - u32::from(run.state == RunState::Running && run.attempt > 0);
        let recorded = (ended as usize).min(knob!(AttemptHistory, limits::ATTEMPT_HISTORY)) as u32;
        let numbers = run.attempts.iter().map(|attempt| attempt.number);
        violations.require(numbers.eq(ended - recorded + 1..=ended), || {
            format!(
                "run {id} is {:?} in attempt {} but has the attempt records {:?}",
                run.state, run.attempt, run.attempts
            )
        });
        violations.require((run.attempt == 0) == (run.token == Token::default()), || {
            format!("run {id} has attempt {} but token {}", run.attempt, run.token)
        });
        let key = LedgerKey { task: run.task, scheduled_at: run.scheduled_at, origin: run.origin };
        let in_ledger = rows.ledger.get(&run.task).is_some_and(|entries| {
            entries.binary_search_by_key(&key, |(key, _)| *key).is_ok_and(|found| entries[found].1.run() == Some(id))
        });
        let task = rows.tasks.get(&run.task);
        let in_task_row = task.is_some_and(|task| task.one_shot_run == Some((run.scheduled_at, id)));
        violations.require(in_ledger != in_task_row || run.owned_step().is_some(), || {
            format!("run {id} must have exactly one ledger entry, but has none or two")
        });
    }

    /// Checks that `names` has a row for every task whose deletion has not finished, and for no other.
    fn check_names(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let names = self
            .scan_all(schema::NAMES)
            .filter(|row| row.as_ref().map_or(true, |(key, _)| Subspace::of(key).is_none()));
        let names = names.map(|row| row.and_then(|(key, row)| Ok((key, schema::decode_name_row(&row)?))));
        let names: BTreeMap<Vec<u8>, TaskId> = names.collect::<StoreResult<_>>()?;
        let deletions = self.deletions()?;
        let visible =
            rows.tasks.values().filter(|task| task.status != TaskStatus::Deleted || deletions.contains(&task.id));
        let expected = visible.map(|task| (schema::task_name_key(task), task.id)).collect();
        violations.require(names == expected, || {
            format!("names resolve to {:?}, expected {:?}", names.values(), expected.values())
        });
        Ok(())
    }

    fn check_expiring_keys(&self, violations: &mut Violations) -> StoreResult<()> {
        let mut expiries = BTreeSet::new();
        for row in self.scan_all(schema::IDEM) {
            let (key, row) = row?;
            expiries.insert(schema::expiry_key(schema::decode::<IdempotencyRow>(&row)?.expires_at, &key));
        }
        let indexed: BTreeSet<Vec<u8>> =
            self.scan_all(schema::IDEM_EXPIRY).map(|row| Ok(row?.0)).collect::<StoreResult<_>>()?;
        let counted = self.counts()?.idempotency_keys;
        violations.require(counted == expiries.len() as u64, || {
            format!("the idempotency key count is {counted}, but there are {} keys", expiries.len())
        });
        violations.require(indexed == expiries, || {
            format!(
                "the expiry index has {} entries, which do not match the {} idempotency keys",
                indexed.len(),
                expiries.len()
            )
        });
        Ok(())
    }

    /// Checks each namespace's counts, and that the globals use the encoding of the current feature level.
    fn check_namespaces(&self, rows: &Rows, violations: &mut Violations) -> StoreResult<()> {
        let mut counted: BTreeMap<String, Counts> = BTreeMap::new();
        for task in rows.tasks.values() {
            let counts = counted.entry(task.namespace.clone()).or_default();
            counts.tasks += u64::from(task.status != TaskStatus::Deleted);
            counts.live_runs += rows.live.values().filter(|run| run.task == task.id).count() as u64;
        }
        for row in self.scan_all(schema::IDEM) {
            let key = row?.0;
            let namespace = schema::parse_key_namespace(&key).unwrap_or_default();
            counted.entry(namespace.to_owned()).or_default().idempotency_keys += 1;
        }
        let namespaces = self.namespaces()?;
        for (name, namespace) in &namespaces {
            let actual = counted.remove(name).unwrap_or_default();
            violations.require(namespace.counts == actual, || {
                format!("namespace {name} counts {:?}, but has {actual:?}", namespace.counts)
            });
        }
        // Rows of deleted tasks may outlive their namespace, but they count as zero.
        violations.require(counted.values().all(|counts| *counts == Counts::default()), || {
            format!("rows belong to namespaces that do not exist: {counted:?}")
        });
        let globals = self.read().get(schema::META, &schema::meta_key(schema::GLOBALS))?;
        let version = globals.and_then(|row| row.first().copied());
        let expected = codec::version_at::<Globals>(self.level());
        violations.require(version.is_none_or(|version| version == expected), || {
            format!("the globals have encoding version {version:?}, which is wrong for level {}", self.level())
        });
        Ok(())
    }

    /// Checks the audit's index, its total and per-bucket counts, and the token count.
    fn check_audit(&self, violations: &mut Violations) -> StoreResult<()> {
        let scan = |kind| schema::scan_names(self.read(), &schema::subspace_prefix(kind));
        let index: BTreeSet<Vec<u8>> = scan(Subspace::AuditIndex).map(|row| Ok(row?.0)).collect::<StoreResult<_>>()?;
        let mut rows = 0;
        let mut indexed = 0;
        let mut expected = BTreeMap::<u64, u64>::new();
        for row in scan(Subspace::Audit) {
            let (key, row) = row?;
            rows += 1;
            let bucket = schema::decode::<AuditRow>(&row)?.by.audit_bucket();
            // Rows written before the index existed are not in it.
            if index.contains(&schema::audit_index_key(bucket, &key)) {
                indexed += 1;
                *expected.entry(bucket).or_default() += 1;
            }
        }
        violations.require(index.len() == indexed, || {
            format!("the audit index has {} entries, but only {indexed} of them have a row", index.len())
        });
        let counts = schema::audit_counts(self.read())?;
        violations.require(counts == expected, || format!("audit bucket counts are {counts:?}, expected {expected:?}"));
        let AccessCounts { rows: counted, tokens } = schema::access_counts(self.read())?;
        let actual = scan(Subspace::Token).count() as u64;
        violations.require(tokens == actual, || format!("the token count is {tokens}, but there are {actual} tokens"));
        violations.require(counted == rows, || format!("the audit row count is {counted}, but there are {rows} rows"));
        Ok(())
    }

    /// Checks that every shard belongs to a node that is up. Shards may be unowned only while no node is up.
    fn check_nodes(&self, violations: &mut Violations) -> StoreResult<()> {
        let nodes = self.nodes()?;
        let next = Token::at(LogPosition::new(self.index() + 1, 0));
        for node in &nodes {
            violations.require(node.fence < next, || {
                format!("node {} has fence {}, which is beyond the last entry", node.id, node.fence)
            });
        }
        let up: BTreeSet<NodeId> = nodes.iter().filter(|node| node.up).map(|node| node.id).collect();
        let shards = self.shards()?.shards;
        violations.require(shards.len() == usize::from(ShardId::COUNT), || {
            format!("the shard table has the wrong size: {} shards", shards.len())
        });
        let orphaned =
            shards.iter().filter(|shard| !up.contains(&shard.owner) && (!up.is_empty() || shard.owner.0 != 0));
        let orphaned = orphaned.count();
        violations.require(orphaned == 0, || format!("{orphaned} shards belong to nodes that are not up"));
        Ok(())
    }
}

impl Rows {
    /// Counts a task's ledger entries by version, including a one-shot's entry.
    fn entries_by_version(&self, task: &TaskState) -> BTreeMap<u32, u32> {
        let run = |id: &RunId| self.live.get(id).or_else(|| self.finished.get(id)).map(|run| run.version);
        let one_shot = task.one_shot_run.as_ref().and_then(|(_, id)| run(id));
        let entries = self.ledger.get(&task.id).into_iter().flatten().filter_map(|(_, row)| match row {
            LedgerRow::Fired { run: id } | LedgerRow::Missed { run: id, .. } => run(id),
            LedgerRow::Range { version, .. } | LedgerRow::Unfired { version, .. } => Some(*version),
        });
        // The task's row counts the current version even if it has no entries.
        let mut counted = BTreeMap::from([(task.version, 0)]);
        one_shot.into_iter().chain(entries).for_each(|version| *counted.entry(version).or_default() += 1);
        counted
    }
}

/// Checks a task's counters against its ledger entries.
fn check_ledger(task: &TaskState, rows: &Rows, violations: &mut Violations) {
    let id = task.id;
    let entries = rows.ledger.get(&id).map_or(&[][..], Vec::as_slice);
    violations.require(task.lines as usize == entries.len(), || {
        format!("task {id} counts {} ledger entries, but has {}", task.lines, entries.len())
    });
    let mut tally = task.folded;
    tally.fired += u64::from(task.one_shot_run.is_some());
    for (entry, row) in entries {
        tally.add_origin(entry.origin);
        match row {
            LedgerRow::Fired { .. } => tally.fired += 1,
            LedgerRow::Unfired { reason, .. } | LedgerRow::Missed { reason, .. } => tally.add(*reason, 1),
            LedgerRow::Range { count, reason, .. } => tally.add(*reason, *count),
        }
    }
    let runs = rows.live.values().chain(rows.finished.values()).filter(|run| run.task == id);
    tally.not_started += runs.filter(|run| run.state == RunState::Missed && !run.is_unfired()).count() as u64;
    violations.require(task.tally == tally, || {
        format!("task {id} has the tally {:?}, but its ledger adds up to {tally:?}", task.tally)
    });
    let delayed = rows.delayed.values().filter(|job| job.task == id).count() as u64;
    let numbered = task.tally.triggered + task.tally.events + delayed;
    violations.require(task.triggers == numbered as u32, || {
        format!("task {id} was triggered {} times, but its ledger has {numbered} triggers", task.triggers)
    });
    // Scheduled entries must be in time order and must not overlap.
    let scheduled = entries.iter().filter(|(entry, _)| entry.origin == Origin::Schedule);
    let spans: Vec<_> = scheduled
        .map(|(entry, row)| match row {
            LedgerRow::Fired { .. } | LedgerRow::Unfired { .. } | LedgerRow::Missed { .. } => {
                (entry.scheduled_at, entry.scheduled_at)
            }
            LedgerRow::Range { last, .. } => (entry.scheduled_at, *last),
        })
        .collect();
    violations.require(spans.is_sorted_by(|a, b| a.1 < b.0), || format!("task {id} has overlapping ledger entries"));
    let last = spans.last().map(|(_, last)| *last).max(task.one_shot_run.map(|(at, _)| at));
    violations.require(last.is_none_or(|last| last <= task.last_decided()), || {
        format!("task {id} is decided until {}, but its ledger reaches {last:?}", task.decided_until)
    });
    if let Some(open) = task.open_line {
        let is_last = spans
            .iter()
            .rfind(|(first, _)| *first <= task.decided_until)
            .is_some_and(|(first, _)| *first == open.first);
        let matches_row = entries.iter().any(|(entry, row)| {
            let LedgerRow::Range { reason, version, .. } = row else { return false };
            entry.scheduled_at == open.first && (*reason, *version) == (open.reason, open.version)
        });
        violations.require(is_last && matches_row, || {
            format!("task {id} has an open range at {} that does not match its last ledger entry", open.first)
        });
    }
}
