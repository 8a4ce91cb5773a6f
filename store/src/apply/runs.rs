//! The life of a run as its task sees it: room is made, it starts or waits, it ends, the next one is let in.
//!
//! A task that tracks its runs lists the live ones in log order. Those that wait for their turn (`buffer_*`) stand at
//! the end of the list: a run starts at once only where none waits.

use campanile_model::codec::Later;
use campanile_model::{
    AttemptRecord, AttemptResult, Carried, FINISHED_KEPT, Fan, Flow, Followed, Json, Level, NodeId, OnFinish, Origin,
    Overlap, Parts, Reason, Run, RunFlow, RunId, RunReply, RunState, Share, Stage, TaskState, TaskStatus, Timestamp,
    Token, Work, WorkerName, limits,
};
use campanile_seam::{bound, sometimes};

use super::context::{Answer, Apply};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::keys::Left;
use crate::{lookups, tables};

/// What the overlap policy makes of an occurrence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Now,
    /// Behind the runs that are live.
    Waiting,
    Dropped(Reason),
}

/// What a run is given that does not come by schedule.
#[derive(Clone, Debug, Default)]
pub(super) struct Given {
    /// In the place of its task's.
    pub payload: Option<Json>,
    pub carried: Option<Carried>,
    /// The run that somebody wanted again.
    pub retry_of: Option<RunId>,
    /// The run after whose end it is started.
    pub caused_by: Option<RunId>,
}

impl Given {
    /// The task's own flow, with the keys that the payload makes.
    pub fn flow_of(&self, task: &TaskState) -> Option<Flow> {
        let mut flow = task.flow.as_deref().cloned();
        if let Some(carried) = &self.carried {
            flow.get_or_insert_default().carry(carried);
        }
        flow.filter(|flow| *flow != Flow::default())
    }
}

/// Whether one more live run is listed. The policies that hold runs back bound the list by themselves, and need all of
/// it.
fn has_room(task: &TaskState) -> bool {
    let holds_back = !matches!(task.overlap, Overlap::Allow | Overlap::Skip);
    holds_back || task.live.len() < bound!(TrackedRuns, limits::TRACKED_RUNS)
}

impl Apply<'_> {
    /// Applies the overlap policy to the task's live runs before another one comes.
    pub fn make_room(&mut self, task: &mut TaskState, origin: Origin) -> StoreResult<Start> {
        if task.live.is_empty() {
            return Ok(Start::Now);
        }
        Ok(match task.overlap {
            Overlap::Allow => Start::Now,
            Overlap::Skip if origin == Origin::Schedule => Start::Dropped(Reason::Overlap),
            Overlap::Skip => Start::Now,
            Overlap::BufferOne => {
                self.discard_waiting(task)?;
                Start::Waiting
            }
            Overlap::BufferAll if self.buffer_is_full(task)? => {
                sometimes!(BufferFull);
                Start::Dropped(Reason::BufferFull)
            }
            Overlap::BufferAll => Start::Waiting,
            Overlap::CancelOther => {
                for id in std::mem::take(&mut task.live) {
                    let run = tables::known_live_run(&self.read(), id)?;
                    self.cancel(run, &task.namespace)?;
                }
                Start::Now
            }
        })
    }

    /// Those that wait stand at the end of the list.
    pub fn buffer_is_full(&self, task: &TaskState) -> StoreResult<bool> {
        let Some(place) = task.live.len().checked_sub(bound!(BufferedRuns, limits::BUFFERED_RUNS)) else {
            return Ok(false);
        };
        let run = tables::known_live_run(&self.read(), task.live[place])?;
        Ok(run.waits_for_its_turn())
    }

    /// See [`lookups::live_runs_of`].
    pub fn find_live_runs(&self, task: &TaskState, max: usize) -> StoreResult<Vec<RunId>> {
        lookups::live_runs_of(&self.read(), task, max)
    }

    /// Makes the run of an occurrence and its ledger line; the first attempt starts at once unless it is to wait.
    pub fn start_run(
        &mut self,
        task: &mut TaskState,
        (scheduled_at, due_at): (Timestamp, Timestamp),
        origin: Origin,
        waits: bool,
        given: &Given,
    ) -> StoreResult<RunReply> {
        let place = self.next_place();
        let flow = given.flow_of(task).unwrap_or_default();
        let dedup = flow.dedup.clone();
        let is_whole = matches!(flow.fan, Some(Fan::Whole { .. } | Fan::Each(_)));
        let fair = given.carried.as_ref().and_then(|it| it.fair.clone());
        let has_flow = flow != Flow::default() || given.caused_by.is_some();
        let flow = has_flow.then(|| {
            let (namespace, caused_by) = (task.namespace.clone(), given.caused_by);
            let parts = is_whole.then(|| Box::new(Parts { fair: fair.clone(), ..Parts::default() }));
            Box::new(RunFlow { flow, namespace, caused_by, parts: Later(parts), ..RunFlow::default() })
        });
        // Its parts are what waits for workers, who find them by the queue.
        let mut route = task.route.clone().filter(|_| !is_whole);
        if let Some(route) = task.route.as_ref().filter(|_| is_whole) {
            self.make_queue(route);
        }
        if let (Some(route), Some(fair)) = (&mut route, &fair) {
            route.share = Share::of(fair);
        }
        let run = Run {
            id: RunId::at(place),
            task: task.id,
            version: task.version,
            scheduled_at,
            origin,
            due_at,
            fired_at: self.time,
            state: RunState::Pending,
            attempt: 0,
            token: Token::default(),
            owner: NodeId::default(),
            epoch: 0,
            retry_at: None,
            finished_at: None,
            attempts: Vec::new(),
            work: route.map(|route| Box::new(Work::new(route))),
            retry_of: given.retry_of,
            own_payload: given.payload.is_some(),
            flow: Later(flow),
        };
        if let Some(payload) = &given.payload {
            tables::put_left(self.overlay, run.id, Left::Payload, payload);
        }
        let started = RunReply { run: run.id, occurrence: run.occurrence() };
        self.take_key(&task.namespace, dedup.as_ref(), &started, due_at)?;
        self.count(&task.namespace, |counts| counts.live_runs += 1);
        sometimes!(RunNotListed, task.tracks_runs() && !has_room(task));
        if task.tracks_runs() && has_room(task) {
            task.live.push(run.id);
        }
        self.enter_fired(task, &run);
        if waits {
            self.arm_giving_up(&run);
            self.announce(&run);
            tables::put_live_run(self.overlay, &run);
        } else {
            self.hand_out(run, Token::at(place))?;
        }
        Ok(started)
    }

    /// Starts the run's next attempt, if no limit holds it back: the owner of the task's shard delivers it. One for workers
    /// waits for a claim, which gives it a token of its own.
    pub fn hand_out(&mut self, mut run: Run, token: Token) -> StoreResult<()> {
        if run.shards().is_some() {
            return self.split(run, token);
        }
        if !self.admit(&mut run)? {
            return Ok(());
        }
        if run.work.is_some() {
            run.state = RunState::Pending;
            run.retry_at = None;
            self.enqueue(&mut run, self.time);
            tables::put_live_run(self.overlay, &run);
            return Ok(());
        }
        assert!(token > run.token, "run {} has token {} and is given {token}", run.id, run.token);
        let shard = self.shard_owner(run.task);
        run.state = RunState::Running;
        run.attempt += 1;
        run.token = token;
        run.owner = shard.owner;
        run.epoch = shard.epoch;
        run.retry_at = None;
        tables::put_live_run(self.overlay, &run);
        self.announce(&run);
        self.emit(Effect::AttemptReady { run: Box::new(run) });
        Ok(())
    }

    /// Enters how the current attempt ended in the run's history.
    pub fn record_attempt(&self, run: &mut Run, result: AttemptResult, status: Option<i32>, error: String) {
        assert!(run.state == RunState::Running, "an attempt of run {} ends while it is {:?}", run.id, run.state);
        if run.attempts.len() >= bound!(AttemptHistory, limits::ATTEMPT_HISTORY) {
            sometimes!(AttemptForgotten);
            run.attempts.remove(0);
        }
        // To builds before this level, what a node has claimed is nobody's.
        let by_lease = self.cached.globals.level >= Level::ROOM;
        let node = if by_lease { run.node().unwrap_or_default() } else { run.owner };
        run.attempts.push(AttemptRecord {
            number: run.attempt,
            token: run.token,
            node,
            ended_at: self.time,
            result,
            status,
            error,
        });
    }

    /// Ends a run of this namespace. What that means for its task is up to the caller: see [`Self::tell`].
    pub fn end(&mut self, mut run: Run, state: RunState, namespace: &str) -> StoreResult<Run> {
        assert!(!run.state.is_finished(), "run {} ends twice", run.id);
        assert!(state.is_finished(), "run {} ends as {state:?}", run.id);
        self.leave_queue(&run)?;
        self.leave_flow(&mut run)?;
        let has_parts = |flow: &RunFlow| flow.parts.as_ref().is_some_and(|parts| !parts.tasks.is_empty());
        if let Some(flow) = run.flow.as_mut().filter(|flow| flow.flow.is_followed || has_parts(flow)) {
            flow.followed = Followed::Due;
        }
        if let Some(work) = &mut run.work {
            if std::mem::take(&mut work.checkpoint) {
                tables::delete_left(self.overlay, run.id, Left::Checkpoint);
            }
            if matches!(work.stage, Stage::Waiting { .. }) {
                work.stage = Stage::Outside;
            }
        }
        run.state = state;
        run.retry_at = None;
        run.finished_at = Some(self.time);
        self.enter_dead_letter(&run, namespace);
        if run.never_began() && self.level() >= Level::V16 {
            self.free_dedup_key(&run)?;
            self.restore_dead_letter(&run, namespace)?;
        }
        tables::move_finished_run(self.overlay, &run);
        self.count(namespace, |counts| counts.live_runs -= 1);
        self.announce(&run);
        self.emit(Effect::RunEnded { run: run.id, token: run.token, owner: run.owner });
        self.arm_follow_up(&run);
        Ok(run)
    }

    pub fn cancel(&mut self, mut run: Run, namespace: &str) -> StoreResult<Run> {
        if let Some(lease) = run.lease() {
            let worker = WorkerName { namespace: namespace.to_owned(), name: lease.worker.clone() };
            self.emit(Effect::WorkCancelled { worker, run: run.id, token: run.token });
        }
        if run.state == RunState::Running {
            self.record_attempt(&mut run, AttemptResult::Cancelled, None, String::new());
        }
        self.end(run, RunState::Cancelled, namespace)
    }

    /// Cancels the runs that wait for their turn: they were fired, but will not start. Returns their number.
    pub fn discard_waiting(&mut self, task: &mut TaskState) -> StoreResult<u32> {
        let mut cancelled = 0;
        while let Some(id) = task.live.last() {
            let run = tables::known_live_run(&self.read(), *id)?;
            if !run.waits_for_its_turn() {
                break;
            }
            task.live.pop();
            self.cancel(run, &task.namespace)?;
            cancelled += 1;
        }
        Ok(cancelled)
    }

    /// Lets the task know that its run has ended, if that concerns it. With `gone`, the receiver wants no more.
    pub fn tell(&mut self, mut task: TaskState, run: &Run, gone: bool) -> Answer<()> {
        if run.state == RunState::Missed {
            sometimes!(RunMissed);
            task.tally.add(Reason::NotStarted, 1);
            self.put(&task);
        }
        if gone {
            self.pause_task_of_whole(run)?;
        }
        if !task.tracks_runs() && !gone {
            return Ok(());
        }
        task.live.retain(|id| *id != run.id);
        task.last_ended = self.time;
        self.count_failure(&mut task, run, gone)?;
        self.promote(&mut task)?;
        if task.status == TaskStatus::Finished && self.may_expire(&task) && !task.one_shot {
            self.arm_expiry(task.id, bound!(FinishedKept, FINISHED_KEPT));
        }
        self.put(&task);
        Ok(())
    }

    /// Runs of an older version say nothing about the current one, which may go to another place.
    fn count_failure(&mut self, task: &mut TaskState, run: &Run, gone: bool) -> Answer<()> {
        if run.version != task.version {
            return Ok(());
        }
        match run.state {
            RunState::Succeeded => task.failures = 0,
            RunState::Failed | RunState::TimedOut => task.failures = task.failures.saturating_add(1),
            _ => {}
        }
        let limit_met = task.pause_on_failure.is_some_and(|limit| task.failures >= limit);
        if task.status == TaskStatus::Active && (gone || limit_met) {
            self.set_paused(task)?;
        }
        Ok(())
    }

    /// Starts the first waiting run if no other is live.
    fn promote(&mut self, task: &mut TaskState) -> StoreResult<()> {
        let Some(first) = task.live.first() else { return Ok(()) };
        let run = tables::known_live_run(&self.read(), *first)?;
        if run.waits_for_its_turn() {
            let token = Token::at(self.next_place());
            self.hand_out(run, token)?;
        }
        Ok(())
    }

    /// The task has no next occurrence and will get none by itself.
    pub fn finish_task(&mut self, task: &mut TaskState) {
        assert!(task.next.is_none(), "task {} is finished with an occurrence left", task.id);
        task.status = TaskStatus::Finished;
        task.open_line = None;
        self.emit(Effect::TaskDisarmed { task: task.id });
        if self.may_expire(task) {
            self.arm_expiry(task.id, bound!(FinishedKept, FINISHED_KEPT));
        }
    }

    /// Whether a finished task is to go by itself. A one-shot goes, run and all, a day after it was decided, if its run
    /// has ended by then; another task only if it says so, and counted from the end of its last run.
    pub fn may_expire(&self, task: &TaskState) -> bool {
        task.one_shot || (task.on_finish == OnFinish::Delete && task.live.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::super::testing::*;

    #[test]
    fn a_run_says_where_it_comes_from() {
        let mut m = Machine::new();
        let due = Some(Next { scheduled_at: at(60), due_at: at(61) });
        let task = m.create("a", recurring(), due);
        m.now = at(62);
        let id = m.fire(task, next(120)).unwrap();
        let expected = Run {
            id,
            task,
            version: 1,
            scheduled_at: at(60),
            origin: Origin::Schedule,
            due_at: at(61),
            fired_at: at(62),
            state: RunState::Running,
            attempt: 1,
            token: Token(id.0),
            owner: NodeId(1),
            epoch: 1,
            retry_at: None,
            finished_at: None,
            attempts: Vec::new(),
            work: None,
            retry_of: None,
            own_payload: false,
            flow: Default::default(),
        };
        assert_eq!(m.get_run(id), expected);
    }

    #[test]
    fn an_attempt_says_which_node_has_made_it() {
        for (level, expected) in [(Level::TENANCY, NodeId(0)), (Level::ROOM, NodeId(7))] {
            let mut m = Machine::at_level(level).with_node();
            m.create("a", TaskSpec::new(Vec::new(), Target::Exec(ExecTarget::new(vec!["/bin/true".into()]))), None);
            let run = m.trigger("a");
            let claim = Claim { queues: vec![EXEC_QUEUE.to_owned()], ..claim_of("node-7", None, 1) };
            let token = m.claim(claim)[0].token;
            m.complete("node-7", (run, token), Completion::Succeeded { output: None });
            assert_eq!((m.get_run(run).attempts[0].node, m.get_run(run).node()), (expected, Some(NodeId(7))));
        }
    }

    #[test]
    fn who_starts_a_run_may_say_whose_turn_it_takes() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        let (namespace, what) = ("default".into(), Started::Task("a".into()));
        let carried = Carried { fair: Some("b".into()), ..Carried::default() };
        let start = StartRun { namespace, what, payload: None, carried, idempotency: None };
        let Reply::Run(started) = m.run(Command::StartRun(Box::new(start))) else { panic!("it starts") };
        let shares = [started.run, m.trigger("a")].map(|run| m.get_run(run).work.expect("it waits").route.share);
        assert_eq!(shares, [Share::of("b"), Share::of("")]);
    }

    #[test]
    fn who_was_cancelled_in_a_queue_waits_there_no_more() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        let run = m.trigger("a");
        assert!(m.get_run(run).is_in_queue());
        m.run(Command::CancelRun { namespace: "default".into(), run });
        assert!(!m.get_run(run).is_in_queue());
    }

    #[test]
    fn a_task_goes_on_in_whatever_way_its_run_was_ended() {
        let dedup = Some(Dedup { key: "k".into(), ttl: Millis::from_secs(60), mode: DedupMode::Replace });
        let (start_by, pause_on_failure) = (Some(Millis::from_secs(5)), Some(9));
        let spec = TaskSpec { dedup, start_by, pause_on_failure, ..for_workers() };
        let asked_to_stop = |m: &mut Machine, run: RunId| {
            let token = m.claim(claim_of("w", None, 1))[0].token;
            m.beat("w", (run, token), None);
            m.run(Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(9) });
            token
        };
        type End<'a> = &'a dyn Fn(&mut Machine, RunId);
        let ends: [End<'_>; 5] = [
            &|m, run| assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None),
            &|m, run| assert_ne!(m.trigger("a"), run, "it takes its place"),
            &|m, run| {
                m.now = at(6);
                assert!(m.attempt(run, Token::default(), AttemptAction::Expire));
            },
            &|m, run| {
                let token = asked_to_stop(m, run);
                assert_eq!(m.complete("w", (run, token), Completion::Released), Completing::Taken(RunState::Cancelled));
            },
            &|m, run| {
                let token = asked_to_stop(m, run);
                m.now = at(11);
                assert!(m.attempt(run, token, AttemptAction::Cancel));
            },
        ];
        for (number, end) in ends.iter().enumerate() {
            let mut m = Machine::new();
            let id = m.create("a", spec.clone(), None);
            let run = m.trigger("a");
            end(&mut m, run);
            assert_eq!((m.get_run(run).state.is_finished(), m.task(id).status), (true, TaskStatus::Active), "{number}");
            assert!(!m.task(id).live.contains(&run), "{number}: the task knows that it has ended");
        }
    }
}
