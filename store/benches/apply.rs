//! Benchmarks of `apply` and of the timer key codec. Each entry becomes one write batch, on the simulated disk (which
//! measures this crate's own cost) and on RocksDB. Throughput is per command or batch item.

use std::hint::black_box;
use std::sync::Arc;

use campanile_model::{
    Command, Decision, Entry, FireItem, HttpTarget, Json, Millis, Next, NodeId, Outcome, OutcomeItem, PreparedPut,
    PutMode, PutTask, Reply, Schedule, ShardId, Target, TaskId, TaskName, TaskSpec, TaskStatus, Timer, Timestamp,
};
use campanile_store::engine::{Disk, FsDisk, MemDisk};
use campanile_store::schema::{self, TimerKey};
use campanile_store::{Applier, Effect, Store};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};

const BATCH_SIZE: usize = 512;
/// Number of recurring tasks. They fire round-robin, one batch at a time.
const TASKS: usize = 20 * BATCH_SIZE;
const START: Timestamp = Timestamp::from_millis(1_800_000_000_000);
const PERIOD: Millis = Millis(60_000);

struct Harness {
    _store: Store,
    applier: Applier,
    index: u64,
    now: Timestamp,
    /// Each recurring task with its next occurrence.
    tasks: Vec<(TaskId, Timestamp)>,
    next_task: usize,
}

impl Harness {
    /// Creates a state with one node that owns all shards, and the recurring tasks.
    fn new(disk: Arc<dyn Disk>) -> Self {
        let store = Store::open(disk).expect("an empty disk");
        let applier = store.applier();
        let mut harness = Self { _store: store, applier, index: 0, now: START, tasks: Vec::new(), next_task: 0 };
        let shards = (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(1))).collect();
        harness.run(vec![Command::NodeUp { node: NodeId(1), incarnation: 1, shards }]);
        while harness.tasks.len() < TASKS {
            let first = START.saturating_add(PERIOD);
            let (replies, _) = harness.put(Schedule::Every(PERIOD), first);
            harness.tasks.extend(replies.into_iter().map(|reply| match reply {
                Reply::Task(task) => (task.id, first),
                other => panic!("{other:?}"),
            }));
        }
        harness
    }

    fn run(&mut self, commands: Vec<Command>) -> (Vec<Reply>, Vec<Effect>) {
        self.index += 1;
        let replies = self.applier.apply(self.index, &Entry { time: self.now, commands }).expect("an entry");
        (replies, self.applier.commit(self.index, b"mark").expect("a batch").list)
    }

    fn put(&mut self, schedule: Schedule, first: Timestamp) -> (Vec<Reply>, Vec<Effect>) {
        let target = Target::Http(HttpTarget::new("http://127.0.0.1:9000/hook"));
        let next = Some(Next { scheduled_at: first, due_at: first });
        let put = PutTask {
            task: TaskName { namespace: "default".into(), name: String::new() },
            spec: TaskSpec {
                payload: Some(Json::from_value(&"x".repeat(62).into())),
                ..TaskSpec::plain(vec![schedule], target)
            },
            mode: PutMode::Create,
            begins: TaskStatus::Active,
            idempotency: None,
            prepared: Some(PreparedPut {
                expected: None,
                unchanged: false,
                since: Timestamp::MIN,
                next,
                period: None,
                spread: 7,
                calendars: Default::default(),
                covered: Default::default(),
                spares_backups: false,
                offsets: Vec::new(),
                dropped: None,
            }),
            author: None,
            rollback_of: None,
        };
        self.run((0..BATCH_SIZE).map(|_| Command::PutTask(Box::new(put.clone()))).collect())
    }

    /// Fires the next batch of tasks and reports their runs as succeeded.
    fn fire(&mut self) {
        let range = self.next_task..self.next_task + BATCH_SIZE;
        self.next_task = (self.next_task + BATCH_SIZE) % TASKS;
        let items = self.tasks[range.clone()].iter().map(|(task, at)| {
            let at = *at;
            let next = at.saturating_add(PERIOD);
            let next = Some(Next { scheduled_at: next, due_at: next });
            FireItem {
                task: *task,
                version: 1,
                scheduled_at: at,
                decision: Decision::Fire,
                next,
                calendars: Default::default(),
                covered: Default::default(),
                offsets: Vec::new(),
            }
        });
        let items: Vec<FireItem> = items.collect();
        for (_, at) in &mut self.tasks[range] {
            self.now = self.now.max(*at);
            *at = at.saturating_add(PERIOD);
        }
        let (_, effects) = self.run(vec![Command::Fire { lines: items }]);
        let outcomes = effects.into_iter().filter_map(|effect| match effect {
            Effect::AttemptReady { run, .. } => {
                let result = Outcome::Succeeded;
                let status = Some(200);
                Some(OutcomeItem {
                    run: run.id,
                    token: run.token,
                    result,
                    status,
                    error: String::new(),
                    output: None,
                    failure: None,
                    breaker_delay: None,
                })
            }
            _ => None,
        });
        let items: Vec<OutcomeItem> = outcomes.collect();
        assert_eq!(items.len(), BATCH_SIZE);
        black_box(self.run(vec![Command::Outcomes { lines: items }]));
    }
}

fn apply(criterion: &mut Criterion) {
    let directory = tempfile::tempdir().expect("a directory");
    let real: Arc<dyn Disk> = Arc::new(FsDisk::open(directory.path()).expect("a disk"));
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(BATCH_SIZE as u64)).sample_size(20);
    for (engine, disk) in [("memory", MemDisk::new().attach()), ("RocksDB", real)] {
        let mut harness = Harness::new(disk);
        group.bench_function(format!("create one-shots, {engine}"), |bencher| {
            let far = START.saturating_add(Millis(u64::from(u32::MAX) * 1000));
            bencher.iter(|| black_box(harness.put(Schedule::At(far), far)));
        });
        group.bench_function(format!("fire recurring tasks and end their runs, {engine}"), |bencher| {
            bencher.iter(|| harness.fire());
        });
    }
    group.finish();
}

fn time_index(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("keys");
    let key = |n: u64| TimerKey { wake_at: START.saturating_add(Millis(n)), timer: Timer::Task(TaskId(n)) };
    group.throughput(Throughput::Elements(BATCH_SIZE as u64));
    group.bench_function("encode timers", |bencher| {
        bencher.iter(|| (0..BATCH_SIZE as u64).map(|n| schema::timer_key(black_box(key(n))).len()).sum::<usize>());
    });
    let encoded: Vec<Vec<u8>> = (0..BATCH_SIZE as u64).map(|n| schema::timer_key(key(n))).collect();
    group.bench_function("decode timers", |bencher| {
        bencher.iter(|| encoded.iter().filter_map(|key| schema::parse_timer_key(black_box(key))).count());
    });
    group.finish();
}

criterion_group!(benches, apply, time_index);
criterion_main!(benches);
