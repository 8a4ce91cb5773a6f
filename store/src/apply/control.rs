//! What operators do to tasks and runs by hand: pause, resume, delete, trigger, cancel.

use campanile_model::{
    Carried, Code, Counts, DELETED_KEPT, DeleteTask, Fan, Json, Level, Millis, Next, Origin, PauseTask, Reason, Reply,
    ResumeTask, RetryRun, Run, RunId, RunReply, RunState, StartRun, Started, TaskChange, TaskName, TaskState,
    TaskStatus, TriggerTask, templates,
};
use campanile_seam::bound;

use super::context::{Answer, Apply, Stop, check_version, reject};
use super::runs::{Given, Start};
use crate::effect::Effect;
use crate::keys::Left;
use crate::tables;

impl Apply<'_> {
    pub fn pause_task(&mut self, pause: &PauseTask) -> Answer {
        let mut task = self.existing_task(&pause.task)?;
        check_version(&task, pause.if_version)?;
        match task.status {
            TaskStatus::Paused => return Ok(self.changed(&task, TaskChange::Unchanged, 0)),
            TaskStatus::Finished => return finished(&task),
            TaskStatus::Active | TaskStatus::Deleted => {}
        }
        self.check_settled(&task)?;
        let cancelled = self.set_paused(&mut task)?;
        self.put(&task);
        Ok(self.changed(&task, TaskChange::Paused, cancelled))
    }

    /// From here on the task's occurrences are skipped, or held if it is a one-shot. Its buffered runs are cancelled;
    /// returns their number.
    pub fn set_paused(&mut self, task: &mut TaskState) -> Answer<u32> {
        let cancelled = self.discard_waiting(task)?;
        task.status = TaskStatus::Paused;
        task.open_line = None;
        self.arm(task);
        Ok(cancelled)
    }

    /// Records a held occurrence that is overdue as paused: it will never fire.
    pub fn skip_held(&mut self, task: &mut TaskState) -> Answer<()> {
        let Some(held) = task.overdue_held(self.level(), self.time) else { return Ok(()) };
        self.enter_lapsed(task, (held.scheduled_at, held.scheduled_at), 1, Reason::Paused)?;
        (task.decided_until, task.next) = (held.scheduled_at, None);
        Ok(())
    }

    /// An overdue held occurrence is due from now, so no catch-up policy can miss it. With `skip` it does not fire.
    pub fn resume_task(&mut self, resume: &ResumeTask, skip: bool) -> Answer {
        let mut task = self.existing_task(&resume.task)?;
        check_version(&task, resume.if_version)?;
        match task.status {
            TaskStatus::Active => return Ok(self.changed(&task, TaskChange::Unchanged, 0)),
            TaskStatus::Finished => return finished(&task),
            TaskStatus::Paused | TaskStatus::Deleted => {}
        }
        self.check_settled(&task)?;
        if skip {
            self.skip_held(&mut task)?;
        } else if let Some(held) = task.overdue_held(self.level(), self.time) {
            task.next = Some(Next { due_at: self.time, ..held });
        }
        task.status = TaskStatus::Active;
        task.open_line = None;
        task.failures = 0;
        if task.next.is_none() && self.has_schedules(&task)? {
            self.finish_task(&mut task);
        }
        self.arm(&task);
        self.put(&task);
        Ok(self.changed(&task, TaskChange::Resumed, 0))
    }

    fn has_schedules(&self, task: &TaskState) -> Answer<bool> {
        let spec = tables::known_spec(&self.read(), task.id, task.version)?;
        Ok(!spec.schedules.is_empty())
    }

    pub fn delete_task(&mut self, delete: &DeleteTask) -> Answer {
        let mut task = self.existing_task(&delete.task)?;
        check_version(&task, delete.if_version)?;
        self.check_settled(&task)?;
        self.skip_held(&mut task)?;
        let mut cancelled = 0;
        if delete.cancel_runs {
            for id in self.find_live_runs(&task, usize::MAX)? {
                let run = tables::known_live_run(&self.read(), id)?;
                self.cancel(run, &task.namespace)?;
            }
            task.live.clear();
        } else {
            cancelled = self.discard_waiting(&mut task)?;
        }
        tables::delete_name(self.overlay, &task);
        self.count(&task.namespace, |counts| counts.tasks -= 1);
        task.status = TaskStatus::Deleted;
        task.next = None;
        task.open_line = None;
        self.emit(Effect::TaskDisarmed { task: task.id });
        self.arm_expiry(task.id, bound!(DeletedKept, DELETED_KEPT));
        self.put(&task);
        Ok(self.changed(&task, TaskChange::Deleted, cancelled))
    }

    /// Fires a task by hand, whatever its schedule says: also if it is paused or finished.
    /// The operator's wish goes before `overlap: skip`: the run starts beside the live one. Under `buffer_one` and
    /// `buffer_all` it waits like any other, and is refused where a scheduled one would be dropped.
    pub fn trigger_task(&mut self, trigger: &TriggerTask) -> Answer {
        let namespace = &trigger.task.namespace;
        self.check_namespace(namespace)?;
        if let Some(reply) = self.recall(namespace, trigger.idempotency.as_ref())? {
            return Ok(reply);
        }
        let task = self.existing_task(&trigger.task)?;
        let reply = self.start_by_hand(task, &Given::default())?;
        self.remember(namespace, trigger.idempotency.as_ref(), &reply)?;
        Ok(reply)
    }

    /// One whose dedup key is taken is not started: the answer names the run that has it. A run that is wanted again is not
    /// kept from it by one that has ended.
    pub fn start_by_hand(&mut self, mut task: TaskState, given: &Given) -> Answer {
        let flow = given.flow_of(&task);
        self.check_run_keys(&task.namespace, flow.as_ref())?;
        let dedup = flow.and_then(|flow| flow.dedup);
        if let Some(earlier) = self.taken_by(&mut task, dedup.as_ref(), Origin::Manual(0), self.time)?
            && (given.retry_of.is_none() || tables::is_live(&self.read(), earlier.run)?)
        {
            // To builds before this level it is a run like any other.
            let is_told = self.cached.globals.level >= Level::ACCOUNTS;
            return Ok(if is_told { Reply::Deduplicated(earlier) } else { Reply::Run(earlier) });
        }
        self.check_quota(&task.namespace, wanted_by(&task))?;
        let origin = Origin::Manual(task.triggers + 1);
        let start = self.make_room(&mut task, origin)?;
        if let Start::Dropped(_) = start {
            return reject(Code::Overloaded, "the task's buffer of waiting runs is full");
        }
        task.triggers += 1;
        let now = (self.time, self.time);
        let started = self.start_run(&mut task, now, origin, start == Start::Waiting, given)?;
        self.put(&task);
        Ok(Reply::Run(started))
    }

    /// Starts a run that is given something.
    pub fn start_by(&mut self, start: &StartRun) -> Answer {
        let StartRun { namespace, what, payload, carried, idempotency } = start;
        self.check_namespace(namespace)?;
        if let Some(reply) = self.recall(namespace, idempotency.as_ref())? {
            return Ok(reply);
        }
        self.check_payload(namespace, payload.as_ref())?;
        let given = Given { payload: payload.clone(), carried: Some(carried.clone()), ..Given::default() };
        let reply = match what {
            Started::Task(name) => {
                let task = self.existing_task(&TaskName { namespace: namespace.clone(), name: name.clone() })?;
                self.start_by_hand(task, &given)?
            }
            Started::Again(run) => self.start_again(namespace, *run, given, false)?,
            Started::Letter(run) => self.start_again(namespace, *run, given, true)?,
        };
        let remembered = idempotency.as_ref();
        self.remember(namespace, remembered, &reply)?;
        Ok(reply)
    }

    /// Starts a run in the place of one that has finished. What was a dead letter is none any more.
    pub fn retry_run(&mut self, retry: &RetryRun) -> Answer {
        let namespace = &retry.namespace;
        self.check_namespace(namespace)?;
        if let Some(reply) = self.recall(namespace, retry.idempotency.as_ref())? {
            return Ok(reply);
        }
        self.check_payload(namespace, retry.payload.as_ref())?;
        let given = Given { payload: retry.payload.clone(), ..Given::default() };
        let reply = self.start_again(namespace, retry.run, given, false)?;
        self.remember(namespace, retry.idempotency.as_ref(), &reply)?;
        Ok(reply)
    }

    /// One that is given no payload has that of the run in whose place it comes, with the keys that it makes now.
    fn start_again(&mut self, namespace: &str, id: RunId, mut given: Given, as_letter: bool) -> Answer {
        let live = tables::live_run(&self.read(), id)?;
        let is_live = live.is_some();
        let run = match live {
            Some(run) => Some(run),
            None => tables::finished_run(&self.read(), id)?,
        };
        let task = run.as_ref().map(|run| tables::known_task(&self.read(), run.task)).transpose()?;
        let is_there = |task: &TaskState| task.namespace == namespace && task.status != TaskStatus::Deleted;
        let (Some(run), Some(task)) = (run, task.filter(is_there)) else {
            return reject(Code::RunNotFound, format!("there is no run {id}, or its task is gone"));
        };
        // Not before it is known to be of this namespace: others are not told that it is there.
        if is_live {
            return reject(Code::RunLive, format!("run {id} has not finished"));
        }
        if as_letter && !self.is_dead_letter(&run, namespace)? {
            return reject(Code::NoDeadLetter, format!("run {id} is no dead letter any more"));
        }
        let task = self.refresh_part(task)?;
        given.retry_of = Some(id);
        if given.payload.is_none() && run.own_payload {
            given.payload = tables::left(&self.read(), id, Left::Payload)?;
            given.carried = Some(self.keys_of(&task, given.payload.as_ref())?);
        }
        let carried = given.carried.get_or_insert_default();
        carried.trace = carried.trace.take().or_else(|| self.trace_of(&run));
        carried.inherited = self.inheritance(&run, &task);
        if as_letter && let Some(earlier) = self.check_replay(&task, &given)? {
            return Ok(Reply::Deduplicated(earlier));
        }
        let reply = self.start_by_hand(task, &given)?;
        let Reply::Run(started) = &reply else { return Ok(reply) };
        // If its dedup key is taken, it has not come in that place.
        let is_in_its_place = tables::known_live_run(&self.read(), started.run)?.retry_of == Some(id);
        let is_settled = is_in_its_place && self.forget_dead_letter(&run, namespace);
        if is_settled && self.cached.globals.level >= Level::PACE {
            // Who does not hear the answer asks again.
            tables::put_left(self.overlay, id, Left::Successor, &Json::from_value(&started.run.to_string().into()));
        }
        Ok(reply)
    }

    /// What the templates of the task's definition come to for a run that has this payload.
    pub fn keys_of(&self, task: &TaskState, payload: Option<&Json>) -> Answer<Carried> {
        let spec = tables::known_spec(&self.read(), task.id, task.version)?;
        let name = TaskName { namespace: task.namespace.clone(), name: task.display_name() };
        templates::keys(&spec, &name, payload, self.cached.globals.level).map_err(Stop::Rejected)
    }

    /// Cancels a run. The worker that has it, or those that have its parts, may end it by themselves for a while.
    pub fn ask_to_stop(&mut self, namespace: &str, id: RunId, within: Millis) -> Answer {
        let (mut run, _) = self.unfinished_run(namespace, id)?;
        let is_asked = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        if is_asked && within > Millis(0) && self.level() >= Level::V16 {
            // A repeated request leaves the grace of the first.
            return Ok(Reply::Run(RunReply { run: id, occurrence: run.occurrence() }));
        }
        let (has_time, by) = (within > Millis(0) && !is_asked, self.time.saturating_add(within));
        if has_time && run.lease().is_some() {
            self.end_lease_by(&mut run, by);
        } else if !(has_time && self.end_parts_by(&mut run, by)) {
            return self.cancel_run(namespace, id);
        }
        Ok(Reply::Run(RunReply { run: id, occurrence: run.occurrence() }))
    }

    pub fn prioritize_run(&mut self, namespace: &str, id: RunId, priority: i8) -> Answer {
        let (run, _) = self.unfinished_run(namespace, id)?;
        let has_parts = run.shards().is_some() && self.level() >= Level::V16;
        let is_sent = run.state == RunState::Running && run.work.is_none() && !has_parts;
        if is_sent && self.cached.globals.level >= Level::ACCOUNTS {
            return reject(Code::RunLive, format!("run {id} is running: its priority would change nothing any more"));
        }
        let reply = RunReply { run: id, occurrence: run.occurrence() };
        if has_parts {
            self.prioritize_parts(&run, priority)?;
        }
        self.change_priority(run, priority)?;
        Ok(Reply::Run(reply))
    }

    /// Sets the priority of a live run, and moves it in the queues in which it waits.
    pub fn change_priority(&mut self, mut run: Run, priority: i8) -> Answer<()> {
        self.set_priority(&mut run, priority)?;
        tables::put_live_run(self.overlay, &run);
        if run.lacks().is_some() {
            self.look_at_turns(&run)?;
        } else if run.is_slowed() {
            // By its own task's rate its time may come sooner than that of whose turn it was.
            self.look_at_line(run)?;
        }
        Ok(())
    }

    pub fn cancel_run(&mut self, namespace: &str, id: RunId) -> Answer {
        let (run, task) = self.unfinished_run(namespace, id)?;
        let occurrence = run.occurrence();
        let run = self.cancel(run, namespace)?;
        self.tell(task, &run, false)?;
        Ok(Reply::Run(RunReply { run: id, occurrence }))
    }

    /// A run that somebody wants to change, with its task.
    pub fn unfinished_run(&self, namespace: &str, id: RunId) -> Answer<(Run, TaskState)> {
        self.check_namespace(namespace)?;
        let live = tables::live_run(&self.read(), id)?;
        let run = match live {
            Some(run) => Some(run),
            None => tables::finished_run(&self.read(), id)?,
        };
        let task = run.as_ref().map(|run| tables::known_task(&self.read(), run.task)).transpose()?;
        let (Some(run), Some(task)) = (run, task.filter(|task| self.is_task_of(task, namespace))) else {
            return reject(Code::RunNotFound, format!("there is no run {id}"));
        };
        if run.state.is_finished() {
            return reject(Code::RunFinished, format!("run {id} is {} already", run.state.as_str()));
        }
        Ok((run, task))
    }

    /// Whether a task is of this namespace, and not of one that had its name and was deleted.
    fn is_task_of(&self, task: &TaskState, namespace: &str) -> bool {
        // To builds before this level the name says it all.
        let looks = self.cached.globals.level >= Level::ROOM;
        let known = self.cached.namespaces.get(namespace).filter(|_| looks);
        task.namespace == namespace && known.is_none_or(|known| known.row.is_of(task))
    }
}

/// What comes with one more run of the task. Each of its parts is a task, and has a run.
pub(super) fn wanted_by(task: &TaskState) -> Counts {
    let parts = match task.flow.as_ref().and_then(|flow| flow.fan) {
        Some(Fan::Whole { parts, .. }) => u64::from(parts),
        _ => 0,
    };
    let live_runs = 1 + parts;
    Counts { tasks: parts, live_runs, ..Counts::default() }
}

fn finished<T>(task: &TaskState) -> Answer<T> {
    reject(Code::TaskFinished, format!("task {:?} has no occurrence left", task.display_name()))
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::super::testing::*;
    use crate::{Effect, Left};

    #[test]
    fn a_paused_task_lapses_and_goes_on_when_resumed() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        assert!(matches!(m.pause("a"), Reply::Task(TaskReply { change: TaskChange::Paused, .. })));
        assert!(matches!(&m.effects[..], [Effect::TaskArmed { timer, .. }] if timer.paused));
        assert!(matches!(m.pause("a"), Reply::Task(TaskReply { change: TaskChange::Unchanged, .. })));
        m.now = at(60);
        let fire = m.line(id, Decision::Fire, next(120));
        assert_eq!(m.run(Command::Fire { lines: vec![fire] }), Reply::Lines { done: 0 }, "no fire after a pause");
        assert_eq!(code(&m.resume("a")), Some(Code::Conflict), "what lapsed is entered first");
        m.decide(id, Decision::Lapse { last: at(60), count: 1, reason: Reason::Paused }, next(120));
        assert!(matches!(m.resume("a"), Reply::Task(TaskReply { change: TaskChange::Resumed, .. })));
        assert!(m.fire(id, next(180)).is_some());
        assert_eq!(m.task(id).tally.paused, 1);
    }

    #[test]
    fn pausing_discards_what_waits_and_lets_finish_what_runs() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let first = m.fire(id, next(120)).unwrap();
        let second = m.fire(id, next(180)).unwrap();
        m.pause("a");
        assert_eq!(m.get_run(second).state, RunState::Cancelled);
        assert!(m.outcome(first, Outcome::Succeeded));
        assert!(m.handed_out().is_empty());
    }

    #[test]
    fn a_deleted_task_frees_its_name_and_keeps_its_runs_for_a_while() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let run = m.fire(id, next(120)).unwrap();
        let line = m.line(id, Decision::Fire, next(180));
        m.delete("a", false);
        assert_eq!(m.view().find_task(&named("a")).unwrap(), None);
        assert_eq!(m.view().find_task(&named(&id.to_string())).unwrap(), None);
        assert_eq!(code(&m.delete("a", false)), Some(Code::TaskNotFound));
        m.now = at(120);
        assert_eq!(m.run(Command::Fire { lines: vec![line] }), Reply::Lines { done: 0 }, "no fire after a delete");
        assert_ne!(m.create("a", recurring(), next(180)), id);
        assert!(m.outcome(run, Outcome::Succeeded));
    }

    #[test]
    fn a_delete_cancels_runs_if_asked() {
        let mut m = Machine::new();
        let a = m.create("a", recurring(), next(60));
        let b = m.create("b", one_shot(60), next(60));
        let (x, y) = (m.fire(a, next(120)).unwrap(), m.fire(b, None).unwrap());
        m.delete("a", true);
        assert_eq!(m.get_run(x).state, RunState::Cancelled);
        assert_eq!(m.get_run(y).state, RunState::Running, "another task's run is left alone");
        m.delete("b", true);
        assert_eq!(m.get_run(y).state, RunState::Cancelled);
    }

    #[test]
    fn a_delete_cancels_a_run_that_holds_back_more_lines_than_are_kept() {
        let mut m = Machine::new();
        m.create("a", by_hand(), None);
        let stuck = m.trigger("a");
        for _ in 0..limits::LEDGER_LINES + 1 {
            let run = m.trigger("a");
            m.outcome(run, Outcome::Succeeded);
        }
        m.delete("a", true);
        assert_eq!(m.get_run(stuck).state, RunState::Cancelled);
    }

    #[test]
    fn a_delete_cancels_the_runs_that_are_settled_with_it() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let ended = m.fire(id, next(120)).unwrap();
        m.outcome(ended, Outcome::Succeeded);
        m.now = at(120);
        // As preparation has it: what is due is decided in front of the change.
        let settle = Command::Fire { lines: vec![m.line(id, Decision::Fire, next(180))] };
        let delete = Command::DeleteTask(DeleteTask { task: named("a"), if_version: None, cancel_runs: true });
        let replies = m.run_all(vec![settle, delete]);
        assert!(matches!(replies[..], [Reply::Lines { done: 1 }, Reply::Task(_)]));
        let runs = m.view().runs_of(id, &Default::default()).unwrap().items;
        let states: Vec<_> = runs.iter().map(|run| run.state).collect();
        assert_eq!(states, [RunState::Cancelled, RunState::Succeeded], "newest first");
        assert_eq!(m.view().counts().unwrap().live_runs, 0);
    }

    #[test]
    fn a_trigger_runs_whatever_the_status_says() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::Skip), next(60));
        let first = m.trigger("a");
        assert_eq!(m.get_run(first).origin, Origin::Manual(1));
        let second = m.trigger("a");
        assert_eq!(m.get_run(second).state, RunState::Running, "beside the live one, although overlap is skip");
        m.pause("a");
        m.trigger("a");
        let task = m.task(id);
        assert_eq!((task.triggers, task.tally.triggered, task.lines), (3, 3, 3));
        let done = m.create("b", one_shot(70), next(70));
        m.fire(done, None);
        m.trigger("b");
        assert_eq!(m.task(done).lines, 1);
        assert_eq!(code(&m.pause("b")), Some(Code::TaskFinished));
    }

    #[test]
    fn a_run_is_cancelled_once() {
        let mut m = Machine::new();
        m.create("a", by_hand(), None);
        let run = m.trigger("a");
        assert!(matches!(m.run(Command::CancelRun { namespace: "default".into(), run }), Reply::Run(_)));
        assert!(!m.outcome(run, Outcome::Succeeded));
        assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), Some(Code::RunFinished));
        assert_eq!(
            code(&m.run(Command::CancelRun { namespace: "default".into(), run: RunId(5) })),
            Some(Code::RunNotFound)
        );
        assert_eq!(m.view().counts().unwrap().live_runs, 0);
    }

    #[test]
    fn nothing_is_done_to_another_version_than_was_meant() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let commands = |if_version: Option<u32>| {
            [
                Command::PauseTask(PauseTask { task: named("a"), if_version }),
                Command::ResumeTask(ResumeTask { task: named("a"), if_version }),
                Command::DeleteTask(DeleteTask { task: named("a"), if_version, cancel_runs: false }),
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
    fn a_task_that_goes_on_with_nothing_left_is_finished() {
        let goes = TaskSpec { on_finish: OnFinish::Delete, ..recurring() };
        let cases = [
            (recurring(), TaskStatus::Finished, false),
            (goes, TaskStatus::Finished, true),
            (by_hand(), TaskStatus::Active, false),
        ];
        for (spec, status, expires) in cases {
            let mut m = Machine::new();
            let put = PutTask { begins: TaskStatus::Paused, ..m.prepared_put("a", spec, PutMode::Create, None) };
            m.run(Command::PutTask(Box::new(put)));
            let id = m.view().find_task(&named("a")).unwrap().expect("it is there").id;
            assert_eq!(m.task(id).status, TaskStatus::Paused, "as it was asked for");
            m.resume("a");
            let expiry = Effect::ExpiryArmed { task: id, wake_at: at(0).saturating_add(FINISHED_KEPT) };
            assert_eq!((m.task(id).status, m.effects.contains(&expiry)), (status, expires));
        }
    }

    #[test]
    fn a_run_that_is_wanted_again_has_what_it_was_given() {
        let mut m = Machine::new();
        m.run(Command::CreateNamespace { namespace: "other".into() });
        m.create("a", by_hand(), None);
        let payload = Some(Json::from_value(&"given".into()));
        let (namespace, what) = ("default".into(), Started::Task("a".into()));
        let carried = Carried::default();
        let start = StartRun { namespace, what, payload: payload.clone(), carried, idempotency: None };
        let Reply::Run(first) = m.run(Command::StartRun(Box::new(start))) else { panic!("it starts") };
        m.outcome(first.run, Outcome::Failed);
        let again = |m: &mut Machine, namespace: &str, payload: Option<Json>| {
            let (namespace, run) = (namespace.to_owned(), first.run);
            m.run(Command::RetryRun(Box::new(RetryRun { namespace, run, payload, idempotency: None })))
        };
        assert_eq!(code(&again(&mut m, "other", None)), Some(Code::RunNotFound), "it is of another namespace");
        let Reply::Run(second) = again(&mut m, "default", None) else { panic!("it starts") };
        let run = m.get_run(second.run);
        assert_eq!((run.own_payload, run.retry_of, run.origin), (true, Some(first.run), Origin::Manual(2)));
        assert_eq!(m.view().left(run.id, Left::Payload).unwrap(), payload);
        let other = Some(Json::from_value(&"other".into()));
        let Reply::Run(third) = again(&mut m, "default", other.clone()) else { panic!("it starts") };
        assert_eq!(m.view().left(third.run, Left::Payload).unwrap(), other, "unless it is given something else");
        m.delete("a", true);
        assert_eq!(code(&again(&mut m, "default", None)), Some(Code::RunNotFound), "its task is gone");
    }

    #[test]
    fn a_webhook_that_is_under_way_gets_no_other_priority() {
        for (level, refused) in [(Level::PACE, None), (Level::ACCOUNTS, Some(Code::RunLive))] {
            let mut m = Machine::at_level(level).with_node();
            let concurrency = Some(Concurrency { key: "k".into(), limit: 1 });
            m.create("a", TaskSpec { concurrency, ..by_hand() }, None);
            let [sent, waits] = [m.trigger("a"), m.trigger("a")];
            let urgent = |run| Command::PrioritizeRun { namespace: "default".into(), run, priority: 5 };
            assert_eq!([sent, waits].map(|run| code(&m.run(urgent(run)))), [refused, None], "{level}");
            assert_eq!(m.get_run(waits).priority(), Some(5));
        }
    }

    #[test]
    fn a_run_of_a_namespace_that_had_the_same_name_is_not_there() {
        // To builds before that level the name says it all.
        for (level, refused) in [(Level::ROOM, Code::RunNotFound), (Level::TENANCY, Code::RunFinished)] {
            let mut m = Machine::at_level(level).with_node();
            let namespace = || "x".to_owned();
            let task = TaskName { namespace: namespace(), name: "a".into() };
            m.run(Command::CreateNamespace { namespace: namespace() });
            let put = m.prepared(task.clone(), by_hand(), PutMode::Create, None);
            m.run(Command::PutTask(Box::new(put)));
            let trigger = TriggerTask { task: task.clone(), idempotency: None };
            let Reply::Run(RunReply { run, .. }) = m.run(Command::TriggerTask(trigger)) else { panic!("it starts") };
            m.run(Command::DeleteTask(DeleteTask { task, if_version: None, cancel_runs: true }));
            let asked = [
                Command::CancelRun { namespace: namespace(), run },
                Command::StopRun { namespace: namespace(), run, within: Millis::from_secs(9) },
                Command::PrioritizeRun { namespace: namespace(), run, priority: 5 },
            ];
            let told = |m: &mut Machine| asked.clone().map(|command| code(&m.run(command)));
            assert_eq!(told(&mut m), [Some(Code::RunFinished); 3]);
            // The log's time stands still: it cannot tell the two apart.
            let deleted = m.run(Command::DeleteNamespace { namespace: namespace(), force: false, max_keys: 9 });
            assert_eq!(deleted, Reply::Namespace(NamespaceChange::Deleted));
            m.run(Command::CreateNamespace { namespace: namespace() });
            assert_eq!(told(&mut m), [Some(refused); 3], "{level}");
        }
    }

    #[test]
    fn a_run_of_another_namespace_is_not_there_whatever_is_asked_of_it() {
        let mut m = Machine::new();
        m.run(Command::CreateNamespace { namespace: "other".into() });
        m.create("a", for_workers(), None);
        let run = m.trigger("a");
        let retry = |namespace: &str| {
            let namespace = namespace.to_owned();
            Command::RetryRun(Box::new(RetryRun { namespace, run, payload: None, idempotency: None }))
        };
        let cancel = |namespace: &str| Command::CancelRun { namespace: namespace.into(), run };
        assert_eq!(code(&m.run(retry("default"))), Some(Code::RunLive));
        for _ in ["while it is live", "when it has ended"] {
            assert_eq!(code(&m.run(retry("other"))), Some(Code::RunNotFound));
            assert_eq!(code(&m.run(cancel("other"))), Some(Code::RunNotFound));
            m.run(cancel("default"));
        }
    }

    #[test]
    fn a_delete_cancels_those_who_wait_too_and_nothing_holds_the_task_up() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let runs = [m.fire(id, next(120)).unwrap(), m.fire(id, next(180)).unwrap()];
        m.delete("a", true);
        assert_eq!(runs.map(|run| m.get_run(run).state), [RunState::Cancelled; 2]);
        assert_eq!(m.run(Command::ExpireTask { task: id, max_lines: 9 }), Reply::Done);
        assert_eq!(m.view().task(id).unwrap(), None);
    }

    #[test]
    fn a_deleted_task_lets_finish_what_runs_and_discards_what_waits() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let runs = [m.fire(id, next(120)).unwrap(), m.fire(id, next(180)).unwrap()];
        m.delete("a", false);
        assert_eq!(runs.map(|run| m.get_run(run).state), [RunState::Running, RunState::Cancelled]);
        assert!(m.outcome(runs[0], Outcome::Succeeded));
        assert!(m.handed_out().is_empty());
    }

    #[test]
    fn no_change_overtakes_what_is_due() {
        let changes: [fn(&mut Machine) -> Reply; 3] =
            [|m| m.put("a", recurring(), next(120)), |m| m.pause("a"), |m| m.delete("a", true)];
        for (number, change) in changes.into_iter().enumerate() {
            for (secs, refused) in [(59, None), (60, Some(Code::Conflict))] {
                let mut m = Machine::new();
                m.create("a", recurring(), next(60));
                m.now = at(secs);
                assert_eq!(code(&change(&mut m)), refused, "change {number} at second {secs}");
            }
        }
    }

    #[test]
    fn who_asks_for_a_run_again_gets_the_same_one() {
        let mut m = Machine::new();
        m.create("a", by_hand(), None);
        let ended = m.trigger("a");
        m.outcome(ended, Outcome::Succeeded);
        let namespace = || "default".to_owned();
        let key = |key: &str| Some(Idempotency { key: key.into(), fingerprint: 1 });
        let start = |what, idempotency| {
            let (payload, carried) = (None, Carried::default());
            Command::StartRun(Box::new(StartRun { namespace: namespace(), what, payload, carried, idempotency }))
        };
        let retry = RetryRun { namespace: namespace(), run: ended, payload: None, idempotency: key("retry") };
        let asked = [
            Command::TriggerTask(TriggerTask { task: named("a"), idempotency: key("trigger") }),
            start(Started::Task("a".into()), key("start")),
            start(Started::Again(ended), key("again")),
            Command::RetryRun(Box::new(retry)),
        ];
        for (command, live) in asked.into_iter().zip(1..) {
            let first = m.run(command.clone());
            assert!(matches!(first, Reply::Run(_)), "{first:?}");
            assert_eq!(m.run(command), first);
            assert_eq!(m.view().counts().unwrap().live_runs, live);
        }
    }
}
