//! Property test: a queue must hand out runs in the same order as a naive model that scans every waiting run.

use std::collections::BTreeMap;

use campanile_model::*;
use proptest::prelude::*;

use crate::apply::testing::*;

const PRIORITIES: [i8; 3] = [-2, 0, 3];
const KEYS: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug)]
enum Step {
    Enqueue { priority: usize, key: usize, needs_labels: bool },
    Claim { has_labels: bool, max: u32, releases: bool },
    Cancel(usize),
    Prioritize { pick: usize, priority: usize },
    Wait(u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..3usize, 0..3usize, any::<bool>())
            .prop_map(|(priority, key, needs_labels)| Step::Enqueue { priority, key, needs_labels }),
        3 => (any::<bool>(), 1..5u32, prop::bool::weighted(0.2))
            .prop_map(|(has_labels, max, releases)| Step::Claim { has_labels, max, releases }),
        1 => any::<usize>().prop_map(Step::Cancel),
        1 => (any::<usize>(), 0..3usize).prop_map(|(pick, priority)| Step::Prioritize { pick, priority }),
        3 => (0..30u64).prop_map(Step::Wait),
    ]
}

#[derive(Clone, Debug)]
struct WaitingRun {
    run: RunId,
    priority: i8,
    bucket: FairnessBucket,
    needs_labels: bool,
    since: Timestamp,
}

#[derive(Default)]
struct NaiveQueue {
    waiting: Vec<WaitingRun>,
    /// For each priority with waiting runs, the fairness bucket that was served last.
    last_served: BTreeMap<i8, FairnessBucket>,
}

impl NaiveQueue {
    fn take(&mut self, has_labels: bool, max: u32, now: Timestamp) -> Vec<WaitingRun> {
        let mut taken = Vec::new();
        while taken.len() < max as usize {
            // For each priority, the oldest run of the next fairness bucket.
            let mut first: BTreeMap<i8, &WaitingRun> = BTreeMap::new();
            let order_key = |queued: &WaitingRun| {
                let last_served = self.last_served.get(&queued.priority).copied().unwrap_or_default();
                (queued.bucket <= last_served, queued.bucket, queued.run)
            };
            for queued in self.waiting.iter().filter(|queued| has_labels || !queued.needs_labels) {
                let before = first.entry(queued.priority).or_insert(queued);
                if order_key(queued) < order_key(before) {
                    *before = queued;
                }
            }
            // Five seconds of waiting equal one priority point. On a tie, the higher priority wins.
            let urgency = |queued: &&WaitingRun| {
                (i64::from(queued.priority) * 5000 + now.millis_from(queued.since), queued.priority)
            };
            let Some(next) = first.into_values().max_by_key(urgency).cloned() else { break };
            self.last_served.insert(next.priority, next.bucket);
            self.waiting.retain(|queued| queued.run != next.run);
            taken.push(next);
        }
        if !taken.is_empty() {
            self.last_served.retain(|priority, _| self.waiting.iter().any(|queued| queued.priority == *priority));
        }
        taken
    }
}

fn labels() -> Labels {
    [("gpu".to_owned(), "yes".to_owned())].into()
}

fn task_name(priority: i8, key: &str, needs_labels: bool) -> String {
    format!("of-{key}-{priority}-{needs_labels}")
}

/// Creates a machine with one task for each combination of priority, fair key and label selector.
fn machine() -> Machine {
    let mut m = Machine::new();
    for (priority, key) in PRIORITIES.into_iter().flat_map(|priority| KEYS.map(|key| (priority, key))) {
        for needs_labels in [false, true] {
            let labels = if needs_labels { labels() } else { Labels::new() };
            let target = QueueTarget { fair_key: Some(key.into()), labels, ..QueueTarget::new("mail") };
            let spec = TaskSpec { priority, target: Target::Queue(target), ..queue_task() };
            m.create(&task_name(priority, key, needs_labels), spec, None);
        }
    }
    m
}

proptest! {
    #[test]
    fn claim_order_matches_the_naive_model(steps in proptest::collection::vec(any_step(), 1..80)) {
        let mut m = machine();
        let mut naive = NaiveQueue::default();
        for (number, step) in steps.into_iter().enumerate() {
            let waiting_count = naive.waiting.len().max(1);
            match step {
                Step::Enqueue { priority, key, needs_labels } => {
                    let priority = PRIORITIES[priority];
                    let key = KEYS[key];
                    let run = m.trigger(&task_name(priority, key, needs_labels));
                    naive.waiting.push(WaitingRun { run, priority, bucket: FairnessBucket::of(key), needs_labels, since: m.now });
                }
                Step::Claim { has_labels, max, releases } => {
                    let labels = if has_labels { labels() } else { Labels::new() };
                    let about = AboutWorker { labels, ..AboutWorker::default() };
                    let name = format!("w{number}");
                    let claimed = m.claim(Claim { about, ..claim_of(&name, None, max) });
                    let taken = naive.take(has_labels, max, m.now);
                    let [got, expected]: [Vec<RunId>; 2] =
                        [claimed.iter().map(|item| item.run).collect(), taken.iter().map(|item| item.run).collect()];
                    prop_assert_eq!(got, expected, "at step {}", number);
                    if releases {
                        for item in claimed {
                            let reply = m.complete(&name, (item.run, item.token), Completion::Released);
                            prop_assert_eq!(reply, CompleteReply::Taken(RunState::Pending));
                        }
                        naive.waiting.extend(taken);
                    }
                }
                Step::Cancel(pick) => {
                    if let Some(run) = naive.waiting.get(pick % waiting_count).map(|queued| queued.run) {
                        m.run(Command::CancelRun { namespace: "default".into(), run });
                        naive.waiting.retain(|queued| queued.run != run);
                    }
                }
                Step::Prioritize { pick, priority } => {
                    if let Some(queued) = naive.waiting.get_mut(pick % waiting_count) {
                        queued.priority = PRIORITIES[priority];
                        let run = queued.run;
                        let priority = queued.priority;
                        m.run(Command::PrioritizeRun { namespace: "default".into(), run, priority });
                    }
                }
                Step::Wait(secs) => m.now = m.now.saturating_add(Millis::from_secs(secs)),
            }
            let row = m.view().queue("default", "mail").unwrap().unwrap();
            prop_assert_eq!(row.waiting, naive.waiting.len() as u64);
        }
    }
}
