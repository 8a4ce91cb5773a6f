//! Test harness for the state machine: an in-memory disk, a manual clock, and a stand-in for the leader's preparation
//! of writes.

use campanile_model::*;

use crate::engine::mem::MemDisk;
use crate::{Applier, Effect, Store, View};

/// Returns the instant `secs` seconds after an arbitrary start.
pub fn at(secs: i64) -> Timestamp {
    Timestamp::from_millis(1_800_000_000_000 + secs * 1000)
}

/// Returns an occurrence that is scheduled and due at second `secs`.
pub fn next(secs: i64) -> Option<Next> {
    Some(Next { scheduled_at: at(secs), due_at: at(secs) })
}

pub fn named(name: &str) -> TaskName {
    TaskName { namespace: "default".into(), name: name.into() }
}

fn target() -> Target {
    Target::Http(HttpTarget::new("http://127.0.0.1:9000/hook"))
}

/// A task that fires every minute. The tests supply the actual occurrences.
pub fn recurring() -> TaskSpec {
    TaskSpec::plain(vec![Schedule::Every(Millis::from_secs(60))], target())
}

pub fn one_shot(secs: i64) -> TaskSpec {
    TaskSpec::plain(vec![Schedule::At(at(secs))], target())
}

/// A webhook task without schedules.
pub fn manual_task() -> TaskSpec {
    TaskSpec::plain(Vec::new(), target())
}

/// A task without schedules whose runs wait in the queue `mail`.
pub fn queue_task() -> TaskSpec {
    TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("mail")))
}

/// Returns a queue task with more fields.
pub fn task_with(fields: serde_json::Value) -> TaskSpec {
    let mut spec = serde_json::to_value(queue_task()).unwrap();
    spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    serde_json::from_value(spec).unwrap()
}

pub fn worker(name: &str) -> WorkerName {
    WorkerName { namespace: "default".into(), name: name.into() }
}

/// Labels for both sides of a match: a task's selector and a worker's labels.
pub fn gpu() -> Labels {
    [("gpu".to_owned(), "yes".to_owned())].into()
}

pub fn claim_of(name: &str, id: Option<&str>, max: u32) -> Claim {
    let lease = Millis::from_secs(30);
    let about = AboutWorker::default();
    Claim {
        worker: worker(name),
        id: id.map(str::to_owned),
        queues: vec!["mail".into()],
        max,
        lease,
        about,
        confirm: false,
        ahead: 0,
    }
}

pub fn with_overlap(overlap: Overlap) -> TaskSpec {
    TaskSpec { overlap, ..recurring() }
}

/// Returns the commands that raise a state to `level`. Like a leader, a test must apply them as one entry.
pub fn raise_to(level: Level) -> Vec<Command> {
    (Level::FIRST.next().0..=level.0).map(|to| Command::RaiseLevel { to: Level(to) }).collect()
}

/// A store and its applier. Each command is applied as its own log entry and committed at once.
pub struct Machine {
    pub store: Store,
    pub applier: Applier,
    pub index: u64,
    pub now: Timestamp,
    /// Effects of the last entry.
    pub effects: Vec<Effect>,
    /// Every entry so far.
    pub log: Vec<(u64, Entry)>,
}

impl Machine {
    /// An empty state, at second 0, in which node 1 owns all shards.
    pub fn new() -> Self {
        Self::empty().with_node()
    }

    pub fn with_node(self) -> Self {
        let mut machine = self;
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(1))).collect();
        machine.run(Command::NodeUp { node: NodeId(1), incarnation: 11, shards });
        machine
    }

    pub fn empty() -> Self {
        Self::at_level(Level::NEWEST)
    }

    /// Creates a state to which no entry has been applied, not even a level change.
    pub fn blank() -> Self {
        let store = Store::open(MemDisk::new().attach()).unwrap();
        let applier = store.applier();
        Self { store, applier, index: 0, now: at(0), effects: Vec::new(), log: Vec::new() }
    }

    /// Creates an empty state at the given feature level.
    pub fn at_level(level: Level) -> Self {
        let mut machine = Self::blank();
        if level > Level::FIRST {
            machine.run_all(raise_to(level));
        }
        machine
    }

    /// Replaces the applier with a new one, which must rebuild its caches from the rows.
    pub fn reloaded(self) -> Self {
        let Self { store, applier, index, now, effects, log } = self;
        drop(applier);
        let applier = store.applier();
        Self { store, applier, index, now, effects, log }
    }

    /// Sets log time back, with every schedule taken to be due each minute, and checks the result's integrity.
    pub fn set_time_back(self, now: Timestamp) -> (Self, crate::ClockReport) {
        let Self { store, applier, index, effects, log, .. } = self;
        drop(applier);
        let mut repair = crate::Repair::new(&store, index);
        let each_minute = |view: &View, task: &TaskState, after: Timestamp| {
            let has_schedules = !view.spec(task.id, task.version)?.unwrap().schedules.is_empty();
            Ok(next((after.millis_from(at(0)).div_euclid(60_000) + 1) * 60).filter(|_| has_schedules))
        };
        let report = repair.set_time_back(now, &each_minute).unwrap();
        let index = repair.finish();
        assert_eq!(store.view().check_integrity().unwrap(), [""; 0]);
        (Self { applier: store.applier(), store, index, now, effects, log }, report)
    }

    pub fn view(&self) -> View {
        self.store.view()
    }

    pub fn run_all(&mut self, commands: Vec<Command>) -> Vec<Reply> {
        self.index += 1;
        let entry = Entry { time: self.now, commands };
        let replies = self.applier.apply(self.index, &entry).unwrap();
        self.log.push((self.index, entry));
        self.effects = self.applier.commit(self.index, b"mark").unwrap().list;
        self.effects.retain(|effect| !matches!(effect, Effect::Activity { .. }));
        replies
    }

    pub fn run(&mut self, command: Command) -> Reply {
        self.run_all(vec![command]).remove(0)
    }

    /// Builds a `PutTask` with the fields that the leader would prepare.
    pub fn prepared_put(&self, name: &str, spec: TaskSpec, mode: PutMode, next: Option<Next>) -> PutTask {
        self.prepared(named(name), spec, mode, next)
    }

    pub fn prepared(&self, task: TaskName, spec: TaskSpec, mode: PutMode, next: Option<Next>) -> PutTask {
        let found = if task.name.is_empty() { None } else { self.view().find_task(&task).unwrap() };
        let expected = found.map(|task| (task.id, task.version));
        let period = match spec.schedules[..] {
            [Schedule::Every(period)] => Some(period),
            _ => None,
        };
        let prepared = PreparedPut {
            expected,
            unchanged: false,
            since: self.now,
            next,
            period,
            spread: 7,
            calendars: Default::default(),
            covered: Default::default(),
            spares_backups: false,
            offsets: Vec::new(),
            dropped: None,
        };
        let begins = TaskStatus::Active;
        PutTask {
            task,
            spec,
            mode,
            begins,
            idempotency: None,
            prepared: Some(prepared),
            author: None,
            rollback_of: None,
        }
    }

    pub fn put(&mut self, name: &str, spec: TaskSpec, next: Option<Next>) -> Reply {
        let put = self.prepared_put(name, spec, PutMode::Upsert, next);
        self.run(Command::PutTask(Box::new(put)))
    }

    /// Creates a task and returns its id. Panics if the put is rejected.
    pub fn create(&mut self, name: &str, spec: TaskSpec, next: Option<Next>) -> TaskId {
        match self.put(name, spec, next) {
            Reply::Task(TaskReply { id, change: TaskChange::Created, .. }) => id,
            reply => panic!("{reply:?}"),
        }
    }

    pub fn task(&self, id: TaskId) -> TaskState {
        self.view().task(id).unwrap().expect("the task exists")
    }

    pub fn get_run(&self, id: RunId) -> Run {
        self.view().run(id).unwrap().expect("the run exists")
    }

    pub fn fire_item(&self, id: TaskId, decision: Decision, next_occurrence: Option<Next>) -> FireItem {
        let task = self.task(id);
        let scheduled_at = task.next.expect("the task has a next occurrence").scheduled_at;
        FireItem {
            task: id,
            version: task.version,
            scheduled_at,
            decision,
            next: next_occurrence,
            calendars: Default::default(),
            covered: Default::default(),
            offsets: Vec::new(),
        }
    }

    /// Advances the clock to the task's next occurrence and fires it. Returns the run, if one was created.
    pub fn fire(&mut self, id: TaskId, next_occurrence: Option<Next>) -> Option<RunId> {
        self.decide(id, Decision::Fire, next_occurrence);
        let index = self.index;
        let runs = self.view().live_runs(None, usize::MAX).unwrap();
        runs.into_iter().map(|run| run.id).find(|id| id.place().index() == index)
    }

    pub fn decide(&mut self, id: TaskId, decision: Decision, next_occurrence: Option<Next>) {
        let item = self.fire_item(id, decision, next_occurrence);
        self.now = self.now.max(self.task(id).next.unwrap().due_at);
        assert_eq!(self.run(Command::Fire { lines: vec![item] }), Reply::Lines { done: 1 });
    }

    pub fn outcome(&mut self, run: RunId, result: Outcome) -> bool {
        let token = self.get_run(run).token;
        self.outcome_with(run, token, result)
    }

    pub fn outcome_with(&mut self, run: RunId, token: Token, result: Outcome) -> bool {
        let item = OutcomeItem { status: Some(200), ..OutcomeItem::new(run, token, result) };
        match self.run(Command::Outcomes { lines: vec![item] }) {
            Reply::Outcomes { accepted } => accepted[0],
            reply => panic!("{reply:?}"),
        }
    }

    pub fn attempt(&mut self, run: RunId, expected: Token, action: AttemptAction) -> bool {
        let items = vec![AttemptItem { run, expected, action }];
        self.run(Command::Attempts { lines: items }) == Reply::Lines { done: 1 }
    }

    /// Triggers a task. Returns the new run, or the existing run that holds the dedup key.
    pub fn trigger(&mut self, name: &str) -> RunId {
        match self.run(Command::TriggerTask(TriggerTask { task: named(name), idempotency: None })) {
            Reply::Run(reply) | Reply::Deduplicated(reply) => reply.run,
            reply => panic!("{reply:?}"),
        }
    }

    pub fn claim(&mut self, claim: Claim) -> Vec<LeasedRun> {
        match self.run(Command::Claim(Box::new(claim))) {
            Reply::Claimed(claiming) => claiming.runs,
            reply => panic!("{reply:?}"),
        }
    }

    pub fn heartbeat(&mut self, worker_name: &str, lease: (RunId, Token), checkpoint: Option<&str>) -> HeartbeatReply {
        let (run, token) = lease;
        let checkpoint = checkpoint.map(|text| Json::from_value(&text.into()));
        let items = vec![HeartbeatItem { progress: Some(500), checkpoint, ..HeartbeatItem::new(run, token) }];
        match self.run(Command::Beat(Box::new(Beat { worker: worker(worker_name), lines: items }))) {
            Reply::Beaten { lines: items } => items[0],
            reply => panic!("{reply:?}"),
        }
    }

    pub fn complete(&mut self, worker_name: &str, lease: (RunId, Token), result: Completion) -> CompleteReply {
        let (run, token) = lease;
        let items = vec![CompleteItem::new(run, token, result)];
        match self.run(Command::Complete(Box::new(Complete { worker: worker(worker_name), lines: items }))) {
            Reply::Completed { lines: items } => items[0],
            reply => panic!("{reply:?}"),
        }
    }

    /// Returns the command with which retention removes a run.
    pub fn compaction_of(&self, run: &Run) -> Command {
        let occurrence = run.occurrence();
        let entries = vec![(occurrence.scheduled_at, occurrence.origin)];
        Command::CompactLedger { task: run.task, entries, before: Timestamp::LAST }
    }

    pub fn pause(&mut self, name: &str) -> Reply {
        self.run(Command::PauseTask(PauseTask { task: named(name), if_version: None, author: None }))
    }

    pub fn resume(&mut self, name: &str) -> Reply {
        self.run(Command::ResumeTask(ResumeTask { task: named(name), if_version: None, author: None }))
    }

    pub fn delete(&mut self, name: &str, cancel_runs: bool) -> Reply {
        let delete = DeleteTask { task: named(name), if_version: None, cancel_runs, only_closes: false };
        self.run(Command::DeleteTask(delete))
    }

    /// Returns the runs for which the last entry started an attempt that a node is to deliver.
    pub fn ready_attempts(&self) -> Vec<RunId> {
        let ready = self.effects.iter().filter_map(|effect| match effect {
            Effect::AttemptReady { run, .. } => Some(run.id),
            _ => None,
        });
        ready.collect()
    }
}

/// Returns the error code of a rejection, or `None` for any other reply.
pub fn code(reply: &Reply) -> Option<Code> {
    match reply {
        Reply::Rejected(rejection) => Some(rejection.code),
        _ => None,
    }
}
