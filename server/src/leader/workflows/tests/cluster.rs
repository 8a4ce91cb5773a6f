//! The real state machine and the leader's real evaluation, without a log, a network or a clock.

use campanile_model::*;
use campanile_store::engine::MemDisk;
use campanile_store::{Applier, Store, View};
use serde_json::Value;

use crate::events::matcher::Matcher;
use crate::expression::Engine;
use crate::leader::workflows::evaluate::Batch;

pub struct Cluster {
    store: Store,
    applier: Applier,
    engine: Engine,
    index: u64,
}

fn task_name(name: &str) -> TaskName {
    TaskName { namespace: DEFAULT_NAMESPACE.into(), name: name.into() }
}

fn put_task(name: &str, spec: TaskSpec, current: Option<TaskState>) -> Command {
    let expected = current.map(|task| (task.id, task.version));
    Command::PutTask(Box::new(PutTask {
        task: task_name(name),
        spec,
        mode: PutMode::Upsert,
        begins: TaskStatus::Active,
        idempotency: None,
        prepared: Some(PreparedPut { expected, ..PreparedPut::default() }),
        author: None,
        rollback_of: None,
    }))
}

impl Cluster {
    pub fn new(level: Level, engine: &Engine, tasks: &[(&str, TaskSpec)]) -> Self {
        let store = Store::open(MemDisk::new().attach()).unwrap();
        let mut cluster = Self { applier: store.applier(), store, engine: engine.clone(), index: 0 };
        let mut commands: Vec<_> =
            (Level::FIRST.next().0..=level.0).map(|to| Command::RaiseLevel { to: Level(to) }).collect();
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(1))).collect();
        commands.push(Command::NodeUp { node: NodeId(1), incarnation: 1, shards });
        commands.extend(tasks.iter().map(|(name, spec)| put_task(name, spec.clone(), None)));
        let reply = cluster.apply(commands);
        assert!(tasks.is_empty() || matches!(reply, Reply::Task(_)));
        cluster
    }

    pub fn view(&self) -> View {
        self.store.view()
    }

    /// Applies one entry, a second after the last. Returns its last reply.
    fn apply(&mut self, commands: Vec<Command>) -> Reply {
        self.index += 1;
        let entry = Entry { time: Timestamp::from_millis(1_800_000_000_000 + 1000 * self.index as i64), commands };
        let mut replies = self.applier.apply(self.index, &entry).unwrap();
        self.applier.commit(self.index, b"").unwrap();
        replies.pop().unwrap()
    }

    /// Applies a command, and the results of all expressions that it leads to.
    pub fn run(&mut self, command: Command) -> Reply {
        let reply = self.apply(vec![command]);
        while let [run, ..] = self.view().runs_to_evaluate(RunId(0), 1).unwrap()[..] {
            let mut batch = Batch::new(self.engine.clone(), self.view(), Default::default());
            batch.add_run(run).unwrap();
            let items = std::mem::take(&mut batch.items);
            drop(batch);
            self.apply(vec![Command::Evaluations { items }]);
        }
        reply
    }

    /// Creates a task, or its next version. Its keys are resolved without a payload.
    pub fn put(&mut self, name: &str, mut spec: TaskSpec) -> Reply {
        let keys = templates::keys(&spec, &task_name(name), None, self.view().level()).unwrap_or_default();
        spec.carried = (keys != RunContext::default()).then(|| Box::new(keys));
        let current = self.view().find_task(&task_name(name)).unwrap();
        self.run(put_task(name, spec, current))
    }

    pub fn act(&mut self, run: RunId, action: WorkflowAction) -> Reply {
        self.run(Command::Workflow(Box::new(WorkflowCommand { namespace: DEFAULT_NAMESPACE.into(), run, action })))
    }

    pub fn start(&mut self, what: RunSource, payload: Option<&Value>) -> Reply {
        let namespace = DEFAULT_NAMESPACE.into();
        let payload = payload.map(Json::from_value);
        let carried = Default::default();
        self.run(Command::StartRun(Box::new(StartRun {
            namespace,
            what,
            payload,
            carried,
            idempotency: None,
            options: None,
        })))
    }

    pub fn send_payment(&mut self, receipt: usize) {
        let mut event = CloudEvent::new("payment", "/shop", receipt.to_string());
        event.data = Some(Json::from_value(&receipt.into()));
        self.run(Command::EventAction {
            namespace: DEFAULT_NAMESPACE.into(),
            action: Box::new(EventAction::Send(vec![event])),
        });
        let inbox = self.view().inbox(DEFAULT_NAMESPACE).unwrap();
        let step = Matcher::new(self.engine.clone(), self.view(), DEFAULT_NAMESPACE).next_step(inbox).unwrap();
        self.run(Command::EventStep { namespace: DEFAULT_NAMESPACE.into(), step: Box::new(step) });
    }
}
