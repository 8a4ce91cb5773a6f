//! Handles `PutTask`: creates a task or gives it a new version.

use campanile_model::codec::Trailing;
use campanile_model::{
    Code, Counts, Next, OnFinish, Overlap, PreparedPut, PutMode, PutTask, QueueBinding, Reason, Rule, Run, RunPolicy,
    Tally, TaskChange, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, ZoneOffsets, limits,
};
use campanile_seam::knob;

use crate::apply::context::{Apply, ApplyResult, reject};
use crate::error::StoreResult;
use crate::schema;

impl Apply<'_> {
    pub fn put_task(&mut self, put: &PutTask) -> ApplyResult {
        let namespace = &put.task.namespace;
        self.check_namespace(namespace)?;
        if let Some(reply) = self.stored_reply(namespace, put.idempotency.as_ref())? {
            return Ok(reply);
        }
        let name = &put.task.name;
        let current = self.task_before_put(put)?;
        let Some(prepared) = &put.prepared else {
            return reject(Code::Conflict, "the leader did not prepare the write; try again");
        };
        let is_current = prepared.expected == current.as_ref().map(|task| (task.id, task.version))
            && self.has_calendar_revision(namespace, prepared.calendars)?;
        if !is_current {
            return reject(
                Code::Conflict,
                format!("task {name:?} changed while the write was being prepared; try again"),
            );
        }
        if let Some(route) = QueueBinding::of(namespace, &put.spec) {
            self.check_queue_fits(namespace, &route.queue, &route.labels)?;
        }
        if !prepared.unchanged {
            self.check_payload(namespace, put.spec.payload.as_ref())?;
            self.check_brokers(namespace, &put.spec)?;
        }
        self.check_no_successor_cycle(put, current.as_ref().map(|task| task.id))?;
        let workflow = self.check_workflow(put, current.as_ref().map(|task| task.id))?;
        let old_policy = current.as_ref().and_then(|task| task.flow.as_deref().cloned()).unwrap_or_default();
        let (mut task, change, cancelled) = match current {
            Some(mut task) if prepared.unchanged => {
                if !prepared.spares_backups && task.details.spares_backups_until == task.version {
                    task.details.spares_backups_until -= 1;
                    self.save_task(&task);
                }
                (task, TaskChange::Unchanged, 0)
            }
            Some(mut task) => {
                let cancelled = self.update_task(&mut task, put, prepared)?;
                (task, TaskChange::Updated, cancelled)
            }
            None => {
                self.check_namespace_open(namespace)?;
                self.check_quota(namespace, Counts { tasks: 1, ..Counts::default() })?;
                (self.create_task(put, prepared), TaskChange::Created, 0)
            }
        };
        if let Some(route) = task.route.as_ref().filter(|_| change != TaskChange::Unchanged) {
            self.ensure_queue(route);
        }
        if let Some(workflow) = workflow.filter(|_| change != TaskChange::Unchanged) {
            self.put_workflow(&task, &put.spec, &workflow);
        }
        if change != TaskChange::Unchanged {
            self.announce_change(&task, change)?;
            self.index_triggers(&mut task, &put.spec)?;
        }
        if change == TaskChange::Updated {
            self.on_concurrency_changed(&task, old_policy.concurrency)?;
            self.on_rate_raised(&task, old_policy.rate)?;
        }
        let reply = self.task_reply(&task, change, cancelled);
        self.store_reply(namespace, put.idempotency.as_ref(), &reply)?;
        Ok(reply)
    }

    /// Returns the task that a put replaces, if its mode allows that, or `None` if it may create one.
    fn task_before_put(&self, put: &PutTask) -> ApplyResult<Option<TaskState>> {
        let name = &put.task.name;
        // A put without a name always creates a new task.
        let current = if name.is_empty() { None } else { self.task_to_replace(&put.task)? };
        match (put.mode, &current) {
            (PutMode::Create, Some(_)) => return reject(Code::TaskExists, format!("task {name:?} already exists")),
            (PutMode::UpdateVersion(expected), Some(task)) => {
                crate::apply::context::check_version(task, Some(expected))?
            }
            (PutMode::UpdateVersion(_) | PutMode::Update, None) => return task_not_found(name),
            // Only `apply` allocates ids, so a put by id never creates a task.
            (_, None) if name.parse::<TaskId>().is_ok() => return task_not_found(name),
            _ => {}
        }
        Ok(current)
    }

    pub fn create_task(&mut self, put: &PutTask, prepared: &PreparedPut) -> TaskState {
        let id = TaskId::at(self.next_log_position());
        let mut task = TaskState {
            id,
            namespace: put.task.namespace.clone(),
            name: put.task.name.clone(),
            status: if put.begins == TaskStatus::Paused { TaskStatus::Paused } else { TaskStatus::Active },
            version: 0,
            created_at: self.time,
            version_at: self.time,
            since: self.time,
            next: None,
            decided_until: Timestamp::MIN,
            details: Default::default(),
            spread: prepared.spread,
            remaining: None,
            triggers: 0,
            failures: 0,
            one_shot: false,
            period: None,
            overlap: put.spec.overlap,
            pause_on_failure: None,
            retention: put.spec.retention,
            on_finish: OnFinish::Keep,
            grace: put.spec.catch_up.grace,
            live: Vec::new(),
            last_ended: self.time,
            one_shot_run: None,
            open_line: None,
            history: Default::default(),
            lines: 0,
            events: Default::default(),
            version_lines: 0,
            tally: Tally::default(),
            folded: Tally::default(),
            route: None,
            flow: Trailing(None),
        };
        schema::put_task_name(self.overlay, &task);
        self.update_counts(&task.namespace, |counts| counts.tasks += 1);
        self.record_version(&mut task, put);
        self.set_version(&mut task, put, prepared, put.spec.remaining);
        task
    }

    /// Gives the task a new version. Returns the number of buffered runs that this cancels.
    pub fn update_task(&mut self, task: &mut TaskState, put: &PutTask, prepared: &PreparedPut) -> ApplyResult<u32> {
        self.check_settled(task)?;
        // A held occurrence stays if the times stay. Otherwise it is recorded as paused.
        let mut decided_until = task.decided_until;
        let mut skips_held = false;
        let overdue = task.next.filter(|next| task.status == TaskStatus::Active && next.due_at <= self.time);
        let dropped = overdue.zip(prepared.dropped).filter(|(first, (last, _))| first.scheduled_at <= *last);
        if let Some((_, (last, _))) = dropped {
            decided_until = last;
        } else if self.is_in_gap()
            && overdue.is_some_and(|first| prepared.next.is_none_or(|next| next.scheduled_at > first.scheduled_at))
        {
            return reject(Code::Conflict, "the task came due while the write was being prepared; try again");
        }
        if let Some(held) = task.overdue_held(self.level(), self.time) {
            let current = schema::required_spec(&self.read(), task.id, task.version)?;
            skips_held = !current.has_same_times(&put.spec) || put.spec.remaining == Some(0);
            if skips_held {
                decided_until = held.scheduled_at;
            } else if prepared.next.is_none_or(|next| next.scheduled_at != held.scheduled_at) {
                return reject(Code::Conflict, "the task was paused while the write was being prepared; try again");
            }
        }
        if prepared.next.is_some_and(|next| next.scheduled_at <= decided_until) {
            return reject(Code::Conflict, format!("occurrences up to {decided_until} are already decided; try again"));
        }
        if skips_held {
            self.skip_held(task)?;
        }
        if let Some((first, (last, count))) = dropped {
            // A one-time task is moved or withdrawn on purpose, so it leaves no dead letter.
            let reason = if task.one_shot { Reason::Paused } else { Reason::PolicySkip };
            self.record_skipped(task, first.scheduled_at, last, count, reason)?;
            task.decided_until = last;
        }
        let remaining = self.remaining_after(task, &put.spec)?;
        self.forget_backup_task(task)?;
        let cancelled = self.cancel_buffered_occurrences(task)?;
        if matches!(self.overlap_of_jobs(put.spec.overlap), Overlap::Allow | Overlap::Skip) {
            self.release_buffered_runs(task)?;
        }
        self.move_one_shot_to_ledger(task);
        self.release_calendars(task)?;
        self.retire_triggers(task)?;
        self.record_version(task, put);
        self.supersede_version(task)?;
        let kept = put.spec.keep_versions.unwrap_or(limits::VERSIONS_DEFAULT).max(1);
        self.drop_versions(task, (task.version + 2).saturating_sub(kept))?;
        if put.spec.tracks_runs() && !task.tracks_runs() {
            // Track the runs that are already live, whichever version fired them.
            let live = self.find_live_runs(task, knob!(TrackedRuns, limits::TRACKED_RUNS))?;
            let mut live: Vec<_> = schema::live_runs(&self.read(), &live)?.into_iter().flatten().collect();
            live.sort_by_key(Run::turn);
            task.live = live.iter().map(|run| run.id).collect();
        }
        self.set_version(task, put, prepared, remaining);
        Ok(cancelled)
    }

    /// Returns how many fires a task has left under a new definition.
    fn remaining_after(&self, task: &mut TaskState, spec: &TaskSpec) -> StoreResult<Option<u32>> {
        let excess = std::mem::take(&mut task.details.excess_fires);
        let Some(allowed) = spec.remaining.filter(|_| self.level().has(Rule::RemainingSurvivesUpdates)) else {
            return Ok(spec.remaining);
        };
        let current = schema::required_spec(&self.read(), task.id, task.version)?;
        if !self.level().has(Rule::FiresCountAcrossVersions) {
            return Ok(if current.has_same_fires(spec) { task.remaining } else { spec.remaining });
        }
        let fired = current.remaining.zip(task.remaining).map_or(0, |(all, left)| all.saturating_sub(left) + excess);
        task.details.excess_fires = fired.saturating_sub(allowed);
        Ok(Some(allowed.saturating_sub(fired)))
    }

    /// Stores the definition as the task's next version, and copies the settings that `apply` needs into the task's
    /// row.
    fn set_version(&mut self, task: &mut TaskState, put: &PutTask, prepared: &PreparedPut, remaining: Option<u32>) {
        let spec = &put.spec;
        task.version += 1;
        task.version_at = self.time;
        task.since = prepared.since;
        task.remaining = remaining;
        task.details.covered.clone_from(&prepared.covered);
        if prepared.spares_backups {
            task.details.spares_backups_until = task.version;
        }
        task.failures = 0;
        task.one_shot = spec.is_one_shot();
        task.period = prepared.period;
        task.overlap = spec.overlap;
        task.details.coalesces = spec.coalesce;
        task.details.run_labels.clone_from(&spec.run_labels);
        task.pause_on_failure = spec.pause_on_failure;
        if task.retention != spec.retention && task.lines > spec.retention.runs {
            self.emit(crate::Effect::TrimDue { task: task.id });
        }
        task.retention = spec.retention;
        task.on_finish = spec.on_finish;
        task.grace = spec.catch_up.grace;
        task.route = QueueBinding::of(&task.namespace, spec);
        task.flow = Trailing(RunPolicy::of(spec));
        task.open_line = None;
        task.next = prepared.next.filter(|_| remaining != Some(0));
        task.details.zone_offsets = ZoneOffsets::new(task.next, &prepared.offsets);
        task.decided_until = task.decided_until.max(initial_watermark(self.time, task.next));
        if !task.tracks_runs() {
            task.live.clear();
        }
        schema::put_spec(self.overlay, task.id, task.version, spec);
        self.set_calendar_user(task, spec, true);
        if spec.backs_up() {
            self.set_backup_task(task.id, true);
        }

        // The schedules have no occurrence left. A task without schedules, or with triggers, stays active.
        let exhausted = task.next.is_none() && spec.can_finish();
        match task.status {
            TaskStatus::Paused => {}
            TaskStatus::Active | TaskStatus::Finished if exhausted => self.finish_task(task),
            TaskStatus::Active | TaskStatus::Finished => task.status = TaskStatus::Active,
            TaskStatus::Deleted => unreachable!("a deleted task is not found by name"),
        }
        self.arm_task_timer(task);
        self.save_task(task);
    }
}

/// Returns the schedule watermark of a version written at `time`. That is `time`, or just before the version's first
/// occurrence if that is not in the future (an `at` schedule in the past).
fn initial_watermark(time: Timestamp, next: Option<Next>) -> Timestamp {
    match next {
        Some(next) if next.scheduled_at <= time => {
            Timestamp::from_millis(next.scheduled_at.as_millis().saturating_sub(1))
        }
        _ => time,
    }
}

fn task_not_found<T>(name: &str) -> ApplyResult<T> {
    reject(Code::TaskNotFound, format!("there is no task {name:?}"))
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;

    fn put(m: &mut Machine, name: &str, mode: PutMode) -> Reply {
        let put = m.prepared_put(name, recurring(), mode, next(600));
        m.run(Command::PutTask(Box::new(put)))
    }

    #[test]
    fn put_respects_names_and_modes() {
        let mut m = Machine::new();
        assert_eq!(code(&put(&mut m, "a", PutMode::UpdateVersion(1))), Some(Code::TaskNotFound));
        assert_eq!(code(&put(&mut m, "t77", PutMode::Upsert)), Some(Code::TaskNotFound));
        let id = m.create("a", recurring(), next(60));
        assert_eq!(code(&put(&mut m, "a", PutMode::Create)), Some(Code::TaskExists));
        assert_eq!(code(&put(&mut m, "a", PutMode::UpdateVersion(2))), Some(Code::VersionMismatch));
        let updated = put(&mut m, &id.to_string(), PutMode::UpdateVersion(1));
        assert!(matches!(updated, Reply::Task(TaskReply { version: 2, change: TaskChange::Updated, .. })));
        assert_eq!(code(&put(&mut m, "a", PutMode::Update)), None);
        assert_eq!(code(&put(&mut m, "b", PutMode::Update)), Some(Code::TaskNotFound));
        let mut other_namespace = m.prepared_put("a", recurring(), PutMode::Upsert, None);
        other_namespace.task.namespace = "other".into();
        assert_eq!(code(&m.run(Command::PutTask(Box::new(other_namespace)))), Some(Code::NamespaceNotFound));
        // Each task without a name is a new one.
        let x = m.create("", manual_task(), None);
        let y = m.create("", manual_task(), None);
        assert_ne!(x, y);
        assert_eq!(m.view().find_task(&named(&x.to_string())).unwrap().unwrap().id, x);
        assert_eq!(m.view().counts().unwrap().tasks, 3);
    }

    #[test]
    fn put_prepared_for_another_state_conflicts() {
        let mut m = Machine::new();
        let early = m.prepared_put("a", recurring(), PutMode::Upsert, next(60));
        let id = m.create("a", recurring(), next(60));
        assert_eq!(code(&m.run(Command::PutTask(Box::new(early)))), Some(Code::Conflict));
        let unprepared = PutTask { prepared: None, ..m.prepared_put("a", recurring(), PutMode::Upsert, None) };
        assert_eq!(code(&m.run(Command::PutTask(Box::new(unprepared)))), Some(Code::Conflict));
        // An occurrence that is due has to be decided first.
        m.now = at(60);
        assert_eq!(code(&m.put("a", recurring(), next(120))), Some(Code::Conflict));
        m.fire(id, next(120));
        assert_eq!(
            code(&m.put("a", recurring(), next(60))),
            Some(Code::Conflict),
            "the occurrence at second 60 is already decided"
        );
        assert_eq!(code(&m.put("a", recurring(), next(121))), None);
        let task = m.task(id);
        assert_eq!((task.version, task.version_at, task.decided_until), (2, at(60), at(60)));
    }

    #[test]
    fn an_equal_definition_writes_nothing() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let old_policy = m.task(id);
        let mut put = m.prepared_put("a", recurring(), PutMode::Upsert, next(90));
        put.prepared.as_mut().unwrap().unchanged = true;
        let reply = m.run(Command::PutTask(Box::new(put)));
        assert!(matches!(reply, Reply::Task(TaskReply { version: 1, change: TaskChange::Unchanged, .. })));
        assert_eq!(m.task(id), old_policy);
    }

    #[test]
    fn status_depends_on_the_remaining_occurrences() {
        let mut m = Machine::new();
        let manual = m.create("hand", manual_task(), None);
        assert_eq!(m.task(manual).status, TaskStatus::Active);
        let exhausted = m.create("over", recurring(), None);
        assert_eq!(m.task(exhausted).status, TaskStatus::Finished);
        m.put("over", recurring(), next(60));
        assert_eq!(m.task(exhausted).status, TaskStatus::Active);
        m.pause("over");
        m.put("over", recurring(), next(61));
        assert_eq!(m.task(exhausted).status, TaskStatus::Paused);
    }

    #[test]
    fn new_overlap_policy_counts_runs_that_are_already_live() {
        let mut m = Machine::new();
        let id = m.create("a", one_shot(30), next(30));
        let shot = m.fire(id, None).unwrap();
        m.put("a", recurring(), next(60));
        let ended = m.fire(id, next(120)).unwrap();
        m.outcome(ended, Outcome::Succeeded);
        let running = m.fire(id, next(180)).unwrap();
        m.put("a", with_overlap(Overlap::Skip), next(181));
        assert_eq!(m.task(id).live, [shot, running]);
        assert_eq!(m.fire(id, next(240)), None, "two are live");
        m.outcome(shot, Outcome::Succeeded);
        assert_eq!(m.fire(id, next(300)), None, "one is live");
        m.outcome(running, Outcome::Succeeded);
        assert!(m.fire(id, next(360)).is_some());
        assert_eq!(m.task(id).tally.overlap, 2);
    }

    #[test]
    fn running_runs_do_not_count_against_the_buffer() {
        let mut m = Machine::new();
        let id = m.create("a", manual_task(), None);
        let runs: Vec<_> = (0..limits::TRACKED_RUNS + 2).map(|_| m.trigger("a")).collect();
        m.put("a", TaskSpec { overlap: Overlap::BufferAll, ..manual_task() }, None);
        assert_eq!(m.task(id).live, runs[2..], "only the newest runs are tracked");
        let waiting = m.trigger("a");
        let second = m.trigger("a");
        assert_eq!(m.get_run(second).state, RunState::Pending, "the buffer holds two runs, far below its limit");
        for run in runs {
            assert_eq!(m.get_run(waiting).state, RunState::Pending);
            m.outcome(run, Outcome::Succeeded);
        }
        assert_eq!(m.get_run(waiting).state, RunState::Running);
    }

    #[test]
    fn the_list_of_runs_that_start_beside_each_other_is_bounded() {
        let mut m = Machine::at_level(Level::V19).with_node();
        let spec = TaskSpec { overlap: Overlap::Skip, ..recurring() };
        let id = m.create("a", spec, next(60));
        let runs: Vec<_> = (0..limits::TRACKED_RUNS + 1).map(|_| m.trigger("a")).collect();
        assert_eq!(m.task(id).live, runs[..limits::TRACKED_RUNS]);
        assert_eq!(m.fire(id, next(120)), None);
        for run in runs {
            m.outcome(run, Outcome::Succeeded);
        }
        assert!(m.fire(id, next(180)).is_some());
    }

    #[test]
    fn an_instant_in_the_past_fires_at_once() {
        let mut m = Machine::new();
        m.now = at(100);
        let id = m.create("late", one_shot(10), next(10));
        assert_eq!(m.view().timers(None, at(101), 9).unwrap().last().unwrap().key.wake_at, at(100));
        assert!(m.fire(id, None).is_some());
    }

    #[test]
    fn one_shot_keeps_its_ledger_entry_across_updates() {
        let mut m = Machine::new();
        let id = m.create("a", one_shot(10), next(10));
        let first = m.fire(id, None).unwrap();
        m.put("a", one_shot(20), next(20));
        let second = m.fire(id, None).unwrap();
        let entries = m.view().ledger(id, &Default::default()).unwrap().items;
        let runs: Vec<_> = entries.iter().map(|entry| (entry.scheduled_at, entry.run)).collect();
        assert_eq!(runs, [(at(10), Some(first)), (at(20), Some(second))]);
        let newest_first: Vec<_> =
            m.view().runs_of(id, &Default::default()).unwrap().items.iter().map(|run| run.id).collect();
        assert_eq!(newest_first, [second, first]);
    }

    #[test]
    fn idempotency_key_repeats_the_reply_until_it_expires() {
        let mut m = Machine::new();
        let keyed = |m: &Machine, name: &str, fingerprint| {
            let mut put = m.prepared_put(name, recurring(), PutMode::Create, next(9999));
            put.idempotency = Some(Idempotency { key: "k".into(), fingerprint });
            Command::PutTask(Box::new(put))
        };
        let command = keyed(&m, "a", 1);
        let first = m.run(command.clone());
        assert_eq!(m.run(command), first);
        let other = keyed(&m, "b", 2);
        assert_eq!(code(&m.run(other.clone())), Some(Code::IdempotencyMismatch));
        assert_eq!(m.view().counts().unwrap().idempotency_keys, 1);
        m.now = m.now.saturating_add(limits::IDEMPOTENCY_TTL);
        assert_eq!(code(&m.run(other)), None, "the key is free again at the instant it expires");
        assert_eq!(m.view().counts().unwrap().idempotency_keys, 1);
        // A rejected request leaves no key behind.
        let mut rejected = m.prepared_put("b", recurring(), PutMode::Create, None);
        rejected.idempotency = Some(Idempotency { key: "new".into(), fingerprint: 1 });
        assert_eq!(code(&m.run(Command::PutTask(Box::new(rejected)))), Some(Code::TaskExists));
        assert_eq!(m.view().idempotency("default", "new").unwrap(), None);
    }

    #[test]
    fn new_version_keeps_the_identity_and_counts_of_the_task() {
        let mut m = Machine::new();
        let spec = TaskSpec { pause_on_failure: Some(3), ..recurring() };
        let id = m.create("a", spec.clone(), next(60));
        let run = m.fire(id, next(120)).unwrap();
        m.outcome(run, Outcome::Failed);
        let old_policy = m.task(id);
        assert_eq!((old_policy.failures, old_policy.version_lines, old_policy.tally.fired), (1, 1, 1));
        m.now = at(70);
        let retention = Retention { runs: 7, age: Millis(0) };
        let grace = Millis::from_secs(3);
        let catch_up = CatchUp { grace, ..CatchUp::default() };
        m.put("a", TaskSpec { remaining: Some(5), retention, catch_up, ..spec }, next(130));
        let expected = TaskState {
            version: 2,
            version_at: at(70),
            since: at(70),
            next: next(130),
            decided_until: at(70),
            remaining: Some(5),
            failures: 0,
            retention,
            grace,
            version_lines: 0,
            ..old_policy
        };
        assert_eq!(m.task(id), expected);
    }

    #[test]
    fn watermark_of_a_new_version_stops_before_its_first_occurrence() {
        let old_policy = |secs| at(secs).saturating_sub(Millis(1));
        for (first, decided_until) in [(10, old_policy(10)), (100, old_policy(100)), (101, at(100))] {
            let mut m = Machine::new();
            m.now = at(100);
            let id = m.create("a", one_shot(first), next(first));
            assert_eq!(m.task(id).decided_until, decided_until, "second {first}");
        }
    }

    #[test]
    fn unchanged_put_skips_the_payload_quota_and_creates_no_queue() {
        let mut m = Machine::new();
        let payload = Some(Json::from_value(&"longer than it may be by now".into()));
        let spec = TaskSpec { payload, ..queue_task() };
        m.create("a", spec.clone(), None);
        let namespace = "default".to_owned();
        let queue = "mail".to_owned();
        let quota = Quota { payload_bytes: Some(9), ..Quota::default() };
        assert_eq!(m.run(Command::SetQuota { namespace: namespace.clone(), quota }), Reply::Done);
        assert_eq!(m.run(Command::DeleteQueue { namespace, queue }), Reply::Done);
        let mut put = m.prepared_put("a", spec.clone(), PutMode::Upsert, None);
        put.prepared.as_mut().unwrap().unchanged = true;
        assert_eq!(code(&m.run(Command::PutTask(Box::new(put)))), None);
        assert!(m.view().queue("default", "mail").unwrap().is_none(), "an unchanged put does not recreate the queue");
        assert_eq!(
            code(&m.put("a", spec, None)),
            Some(Code::QuotaExceeded),
            "a new version is checked against the quota"
        );
    }

    #[test]
    fn task_with_zero_remaining_fires_is_finished() {
        let mut m = Machine::new();
        let id = m.create("a", TaskSpec { remaining: Some(0), ..recurring() }, next(60));
        assert_eq!((m.task(id).status, m.task(id).next), (TaskStatus::Finished, None));
    }
}
