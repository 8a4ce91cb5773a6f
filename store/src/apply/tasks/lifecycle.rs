//! Operators' commands on tasks: pause, resume and delete.

use campanile_model::{
    DELETED_KEPT, DeleteTask, Next, PauseTask, Reason, ResumeTask, Rule, TaskChange, TaskState, TaskStatus,
};
use campanile_seam::knob;

use crate::apply::context::{Apply, ApplyResult, check_version};
use crate::apply::runs::manual::reject_finished;
use crate::effect::Effect;
use crate::schema::{self};

impl Apply<'_> {
    pub fn pause_task(&mut self, pause: &PauseTask) -> ApplyResult {
        let mut task = self.existing_task(&pause.task)?;
        check_version(&task, pause.if_version)?;
        match task.status {
            TaskStatus::Paused => {
                self.record_further_pause(&mut task, pause.author.as_deref())?;
                return Ok(self.task_reply(&task, TaskChange::Unchanged, 0));
            }
            TaskStatus::Finished => return reject_finished(&task),
            TaskStatus::Active | TaskStatus::Deleted => {}
        }
        self.check_settled(&task)?;
        let cancelled = self.set_paused(&mut task, pause.author.as_deref())?;
        self.save_task(&task);
        Ok(self.task_reply(&task, TaskChange::Paused, cancelled))
    }

    /// Pauses the task: from now on its occurrences are skipped, or held if it is a one-shot. Returns the result
    /// of [`Self::cancel_buffered_occurrences`].
    pub fn set_paused(&mut self, task: &mut TaskState, author: Option<&campanile_model::Author>) -> ApplyResult<u32> {
        self.record_pause(task, author)?;
        let cancelled = self.cancel_buffered_occurrences(task)?;
        task.status = TaskStatus::Paused;
        self.note_pause(task, true);
        self.announce_change(task, TaskChange::Paused)?;
        task.open_line = None;
        self.arm_task_timer(task);
        Ok(cancelled)
    }

    /// Records an overdue held occurrence as skipped by the pause. It will never fire.
    pub fn skip_held(&mut self, task: &mut TaskState) -> ApplyResult<()> {
        let Some(held) = task.overdue_held(self.level(), self.time) else { return Ok(()) };
        self.record_skipped(task, held.scheduled_at, held.scheduled_at, 1, Reason::Paused)?;
        task.decided_until = held.scheduled_at;
        task.next = None;
        Ok(())
    }

    /// Resumes a task. An overdue held occurrence becomes due now, so no catch-up policy can miss it. With `skip` it
    /// does not fire.
    pub fn resume_task(&mut self, resume: &ResumeTask, skip: bool) -> ApplyResult {
        let mut task = self.existing_task(&resume.task)?;
        check_version(&task, resume.if_version)?;
        match task.status {
            TaskStatus::Active => return Ok(self.task_reply(&task, TaskChange::Unchanged, 0)),
            TaskStatus::Finished => return reject_finished(&task),
            TaskStatus::Paused | TaskStatus::Deleted => {}
        }
        self.check_nothing_due(&task)?;
        if skip {
            self.skip_held(&mut task)?;
        } else if let Some(held) = task.overdue_held(self.level(), self.time) {
            task.next = Some(Next { due_at: self.time, ..held });
        }
        self.record_resume(&task, resume.author.as_deref())?;
        task.status = TaskStatus::Active;
        task.open_line = None;
        task.failures = 0;
        self.announce_change(&task, TaskChange::Resumed)?;
        self.note_pause(&mut task, false);
        if self.level().has(Rule::BufferedRunsStay) {
            self.start_next_buffered_run(&mut task)?;
        }
        if task.next.is_none() && schema::required_spec(&self.read(), task.id, task.version)?.can_finish() {
            self.finish_task(&mut task);
        }
        self.arm_task_timer(&task);
        self.save_task(&task);
        Ok(self.task_reply(&task, TaskChange::Resumed, 0))
    }

    pub fn delete_task(&mut self, delete: &DeleteTask) -> ApplyResult {
        let mut task = self.existing_task(&delete.task)?;
        check_version(&task, delete.if_version)?;
        self.check_settled(&task)?;
        if !delete.cancel_runs {
            self.check_nothing_discarded(&task)?;
        }
        let takes_steps = delete.cancel_runs && (delete.only_closes || self.has_many_runs(&task)?);
        let is_recorded = takes_steps || (delete.cancel_runs && self.level().has(Rule::ClosingComesFirst));
        if !is_recorded && self.cancel_jobs_of(task.id, delete.cancel_runs)? {
            task = schema::required_task(&self.read(), task.id)?;
        }
        self.skip_held(&mut task)?;
        let mut cancelled = 0;
        if is_recorded {
            self.begin_deletion(&task);
        } else if delete.cancel_runs {
            for id in self.find_live_runs(&task, usize::MAX)? {
                let run = schema::required_live_run(&self.read(), id)?;
                self.end_run_as_cancelled(run, &task.namespace)?;
            }
            task.live.clear();
        } else {
            cancelled = self.cancel_buffered_occurrences(&mut task)?;
        }
        if !is_recorded {
            schema::delete_task_name(self.overlay, &task);
        }
        self.release_calendars(&task)?;
        self.stop_backfill(&task)?;
        self.forget_backup_task(&task)?;
        self.retire_triggers(&mut task)?;
        self.orphan_matches(&task);
        self.announce_change(&task, TaskChange::Deleted)?;
        self.update_counts(&task.namespace, |counts| counts.tasks -= 1);
        task.status = TaskStatus::Deleted;
        task.details.keeps_failures = !delete.cancel_runs && self.level().has(Rule::DeletionsSpareWork);
        task.next = None;
        task.open_line = None;
        self.emit(Effect::TaskDisarmed { task: task.id });
        self.arm_expiry(task.id, knob!(DeletedKept, DELETED_KEPT));
        self.save_task(&task);
        while !takes_steps && self.cached.closed_tasks.contains(&task.id) {
            self.continue_deletion(task.id)?;
        }
        Ok(self.task_reply(&task, TaskChange::Deleted, cancelled))
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::Effect;
    use crate::apply::testing::*;

    #[test]
    fn paused_task_skips_occurrences_until_resumed() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        assert!(matches!(m.pause("a"), Reply::Task(TaskReply { change: TaskChange::Paused, .. })));
        assert!(matches!(&m.effects[..], [Effect::TaskArmed { timer, .. }] if timer.paused));
        assert!(matches!(m.pause("a"), Reply::Task(TaskReply { change: TaskChange::Unchanged, .. })));
        m.now = at(60);
        let fire = m.fire_item(id, Decision::Fire, next(120));
        assert_eq!(m.run(Command::Fire { lines: vec![fire] }), Reply::Lines { done: 0 }, "no fire after a pause");
        assert_eq!(code(&m.resume("a")), Some(Code::Conflict), "the skipped occurrence must be recorded first");
        m.decide(id, Decision::Lapse { last: at(60), count: 1, reason: Reason::Paused }, next(120));
        assert!(matches!(m.resume("a"), Reply::Task(TaskReply { change: TaskChange::Resumed, .. })));
        assert!(m.fire(id, next(180)).is_some());
        assert_eq!(m.task(id).tally.paused, 1);
    }

    #[test]
    fn buffered_runs_wait_for_the_resume() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let first = m.fire(id, next(120)).unwrap();
        let second = m.fire(id, next(180)).unwrap();
        m.pause("a");
        assert!(m.outcome(first, Outcome::Succeeded));
        assert!(m.ready_attempts().is_empty());
        m.resume("a");
        assert_eq!(m.ready_attempts(), [second]);
    }

    #[test]
    fn a_deleted_task_frees_its_name_and_keeps_its_runs_for_a_while() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let run = m.fire(id, next(120)).unwrap();
        let item = m.fire_item(id, Decision::Fire, next(180));
        m.delete("a", false);
        assert_eq!(m.view().find_task(&named("a")).unwrap(), None);
        assert_eq!(m.view().find_task(&named(&id.to_string())).unwrap(), None);
        assert_eq!(code(&m.delete("a", false)), Some(Code::TaskNotFound));
        m.now = at(120);
        assert_eq!(m.run(Command::Fire { lines: vec![item] }), Reply::Lines { done: 0 }, "no fire after a delete");
        assert_ne!(m.create("a", recurring(), next(180)), id);
        assert!(m.outcome(run, Outcome::Succeeded));
    }

    #[test]
    fn a_delete_cancels_runs_if_asked() {
        let mut m = Machine::new();
        let a = m.create("a", recurring(), next(60));
        let b = m.create("b", one_shot(60), next(60));
        let x = m.fire(a, next(120)).unwrap();
        let y = m.fire(b, None).unwrap();
        m.delete("a", true);
        assert_eq!(m.get_run(x).state, RunState::Cancelled);
        assert_eq!(m.get_run(y).state, RunState::Running, "another task's run is left alone");
        m.delete("b", true);
        assert_eq!(m.get_run(y).state, RunState::Cancelled);
    }

    #[test]
    fn delete_cancels_a_run_older_than_the_ledger_limit() {
        let mut m = Machine::new();
        let task = m.create("a", manual_task(), None);
        let stuck = m.trigger("a");
        for _ in 0..limits::LEDGER_LINES + 1 {
            let run = m.trigger("a");
            m.outcome(run, Outcome::Succeeded);
        }
        m.delete("a", true);
        while m.run(Command::ContinueDeletion { task }) != Reply::Done {}
        assert_eq!(m.get_run(stuck).state, RunState::Cancelled);
    }

    #[test]
    fn delete_cancels_runs_fired_in_the_same_entry() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let ended = m.fire(id, next(120)).unwrap();
        m.outcome(ended, Outcome::Succeeded);
        m.now = at(120);
        // As the leader does, decide the due occurrence before the change.
        let fire = Command::Fire { lines: vec![m.fire_item(id, Decision::Fire, next(180))] };
        let delete = Command::DeleteTask(DeleteTask {
            task: named("a"),
            if_version: None,
            cancel_runs: true,
            only_closes: false,
        });
        let replies = m.run_all(vec![fire, delete]);
        assert!(matches!(replies[..], [Reply::Lines { done: 1 }, Reply::Task(_)]));
        let runs = m.view().runs_of(id, &Default::default()).unwrap().items;
        let states: Vec<_> = runs.iter().map(|run| run.state).collect();
        assert_eq!(states, [RunState::Cancelled, RunState::Succeeded], "newest first");
        assert_eq!(m.view().counts().unwrap().live_runs, 0);
    }

    #[test]
    fn version_mismatch_changes_nothing() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let commands = |if_version: Option<u32>| {
            [
                Command::PauseTask(PauseTask { task: named("a"), if_version, author: None }),
                Command::ResumeTask(ResumeTask { task: named("a"), if_version, author: None }),
                Command::DeleteTask(DeleteTask {
                    task: named("a"),
                    if_version,
                    cancel_runs: false,
                    only_closes: false,
                }),
            ]
        };
        let before = m.task(id);
        for command in commands(Some(2)) {
            assert_eq!(code(&m.run(command)), Some(Code::VersionMismatch));
        }
        assert_eq!(m.task(id), before);
        for command in commands(Some(1)) {
            assert_eq!(code(&m.run(command)), None);
        }
    }

    #[test]
    fn resuming_a_task_without_occurrences_finishes_it() {
        let self_deleting = TaskSpec { on_finish: OnFinish::Delete, ..recurring() };
        let cases = [
            (recurring(), TaskStatus::Finished, false),
            (self_deleting, TaskStatus::Finished, true),
            (manual_task(), TaskStatus::Active, false),
        ];
        for (spec, status, expires) in cases {
            let mut m = Machine::new();
            let put = PutTask { begins: TaskStatus::Paused, ..m.prepared_put("a", spec, PutMode::Create, None) };
            m.run(Command::PutTask(Box::new(put)));
            let id = m.view().find_task(&named("a")).unwrap().expect("the task exists").id;
            assert_eq!(m.task(id).status, TaskStatus::Paused, "the task is created paused");
            m.resume("a");
            let expiry = Effect::ExpiryArmed { task: id, wake_at: at(0).saturating_add(FINISHED_KEPT) };
            assert_eq!((m.task(id).status, m.effects.contains(&expiry)), (status, expires));
        }
    }

    #[test]
    fn delete_with_cancel_ends_buffered_runs_so_the_task_can_expire() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let runs = [m.fire(id, next(120)).unwrap(), m.fire(id, next(180)).unwrap()];
        m.delete("a", true);
        assert_eq!(runs.map(|run| m.get_run(run).state), [RunState::Cancelled; 2]);
        assert_eq!(m.run(Command::ExpireTask { task: id, max_lines: 9 }), Reply::Done);
        assert_eq!(m.view().task(id).unwrap(), None);
    }

    #[test]
    fn buffered_runs_outlast_their_task() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let runs = [m.fire(id, next(120)).unwrap(), m.fire(id, next(180)).unwrap()];
        m.delete("a", false);
        assert!(m.outcome(runs[0], Outcome::Succeeded));
        assert_eq!(m.ready_attempts(), [runs[1]]);
    }

    #[test]
    fn change_conflicts_with_an_undecided_due_occurrence() {
        let changes: [fn(&mut Machine) -> Reply; 3] =
            [|m| m.put("a", recurring(), next(120)), |m| m.pause("a"), |m| m.delete("a", true)];
        for (number, change) in changes.into_iter().enumerate() {
            for (secs, rejection) in [(59, None), (60, Some(Code::Conflict))] {
                let mut m = Machine::new();
                m.create("a", recurring(), next(60));
                m.now = at(secs);
                assert_eq!(code(&change(&mut m)), rejection, "change {number} at second {secs}");
            }
        }
    }
}
