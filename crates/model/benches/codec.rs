//! Benchmarks encoding and decoding of log entries, per command or item.

use std::hint::black_box;

use campanile_model::{
    Command, Decision, Entry, FireItem, HttpTarget, Json, Level, Millis, Next, PreparedPut, PutMode, PutTask, Schedule,
    Target, TaskId, TaskName, TaskSpec, TaskStatus, Timestamp, codec,
};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};

const ITEMS: u64 = 512;
const START: Timestamp = Timestamp::from_millis(1_800_000_000_000);

fn next(n: u64) -> Next {
    let at = START.saturating_add(Millis(n));
    Next { scheduled_at: at, due_at: at }
}

/// Builds an entry that fires recurring tasks.
fn fires() -> Entry {
    let item = |n| FireItem {
        task: TaskId(1 << 40 | n),
        version: 1,
        scheduled_at: next(n).scheduled_at,
        decision: Decision::Fire,
        next: Some(next(n + 60_000)),
        calendars: Default::default(),
        covered: Default::default(),
        offsets: Vec::new(),
    };
    Entry { time: START, commands: vec![Command::Fire { lines: (0..ITEMS).map(item).collect() }] }
}

/// Builds an entry that creates one-time webhook tasks.
fn puts() -> Entry {
    let target = Target::Http(HttpTarget::new("http://127.0.0.1:9000/hook"));
    let put = |n| {
        Command::PutTask(Box::new(PutTask {
            task: TaskName { namespace: "default".into(), name: String::new() },
            spec: TaskSpec {
                payload: Some(Json::from_value(&"x".repeat(62).into())),
                ..TaskSpec::plain(vec![Schedule::At(next(n).scheduled_at)], target.clone())
            },
            mode: PutMode::Create,
            begins: TaskStatus::Active,
            idempotency: None,
            prepared: Some(PreparedPut {
                since: Timestamp::from_millis(0),
                expected: None,
                unchanged: false,
                next: Some(next(n)),
                period: None,
                spread: n,
                calendars: Default::default(),
                covered: Default::default(),
                spares_backups: false,
                offsets: Vec::new(),
                dropped: None,
            }),
            author: None,
            rollback_of: None,
        }))
    };
    Entry { time: START, commands: (0..ITEMS).map(put).collect() }
}

fn entries(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec");
    group.throughput(Throughput::Elements(ITEMS));
    for (name, entry) in [("fires", fires()), ("puts", puts())] {
        let bytes = codec::encode(&entry, Level::NEWEST);
        group.bench_function(format!("encode {name}"), |bencher| {
            bencher.iter(|| codec::encode(black_box(&entry), Level::NEWEST))
        });
        group.bench_function(format!("decode {name}"), |bencher| {
            bencher.iter(|| codec::decode::<Entry>(black_box(&bytes)).expect("the encoded entry decodes"));
        });
    }
    group.finish();
}

criterion_group!(benches, entries);
criterion_main!(benches);
