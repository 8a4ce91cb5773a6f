//! Compares the rounds with a naive evaluator, which knows the whole history, while another namespace has a backlog.

use std::collections::BTreeSet;

use campanile_model::*;
use campanile_raft::Lane;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::memory::Memory;
use super::round::Round;
use super::rules::Rules;
use crate::policy::occurrence::decide;
use crate::testing::{OneNode, at, named, queue_task};

/// More live runs than one round reads.
const BACKLOG: usize = 2100;
/// Enough for two whole passes over the live runs.
const ROUNDS: usize = 5;

/// The rules, each with the task that it watches.
fn rules() -> [(&'static str, Value, Value); 8] {
    let task = |name: &str| json!({"task": name});
    [
        ("streak", task("hook"), json!({"consecutive_failures": 2})),
        ("rate", task("hook"), json!({"failure_rate": {"ratio": 0.5, "runs": 4}})),
        ("slow", task("hook"), json!({"not_finished_within": "30s"})),
        ("quiet", task("hook"), json!({"no_success_for": "40s"})),
        ("unstarted", task("job"), json!({"not_started_within": "20s"})),
        ("old", json!({"queue": "mail"}), json!({"queue_age": "25s"})),
        ("late", task("clock"), json!({"lateness": "2s"})),
        ("missed", task("clock"), json!({"missed": true})),
    ]
}

/// All that has happened, in seconds since the start.
#[derive(Debug, Default)]
struct History {
    now: i64,
    /// The live runs of `hook` and of `job`, with their starts.
    hooks: Vec<(RunId, i64)>,
    jobs: Vec<(RunId, i64)>,
    /// When each run of `hook` has ended, and whether it has failed.
    ends: Vec<(i64, bool)>,
    /// The occurrences of `clock`, and when each has fired.
    occurrences: Vec<(i64, Option<i64>)>,
}

impl History {
    fn firing(&self) -> BTreeSet<&'static str> {
        let failures = |last: usize| {
            let ends = self.ends.len().checked_sub(last).map(|first| &self.ends[first..]);
            ends.map_or(0, |ends| ends.iter().filter(|(_, has_failed)| *has_failed).count())
        };
        let is_older = |runs: &[(RunId, i64)], span| runs.iter().any(|(_, start)| self.now - start > span);
        let success = self.ends.iter().rfind(|(_, has_failed)| !has_failed).map_or(0, |(at, _)| *at);
        let fires = || self.occurrences.iter().filter_map(|(due, fired)| Some((*due, (*fired)?)));
        let settled = fires().rfind(|(_, fired)| self.now - fired >= 5).map_or(0, |(due, _)| due);
        let conditions = [
            ("streak", failures(2) == 2),
            ("rate", failures(4) >= 2),
            ("slow", is_older(&self.hooks, 30)),
            ("quiet", self.now - success > 40),
            ("unstarted", is_older(&self.jobs, 20)),
            ("old", is_older(&self.jobs, 25)),
            ("late", fires().next_back().is_some_and(|(due, fired)| fired - due > 2)),
            ("missed", self.occurrences.iter().any(|(due, fired)| fired.is_none() && *due > settled)),
        ];
        conditions.into_iter().filter(|(_, holds)| *holds).map(|(rule, _)| rule).collect()
    }

    async fn step(&mut self, node: &OneNode, rng: &mut SmallRng) {
        match rng.random_range(0..10) {
            0..=2 => self.hooks.push((node.trigger("hook").await, self.now)),
            3..=5 if !self.hooks.is_empty() => {
                let (run, _) = self.hooks.remove(rng.random_range(0..self.hooks.len()));
                let has_failed = rng.random_bool(0.6);
                node.end(run, if has_failed { Outcome::Failed } else { Outcome::Succeeded }).await;
                self.ends.push((self.now, has_failed));
            }
            6 if self.jobs.is_empty() => self.jobs.push((node.trigger("job").await, self.now)),
            6 => drop(node.write(Command::CancelRun { namespace: "default".into(), run: self.jobs.remove(0).0 }).await),
            _ => self.advance(node, rng.random_range(1..14)).await,
        }
    }

    /// Lets time pass, and then decides what is due.
    async fn advance(&mut self, node: &OneNode, seconds: i64) {
        let due = (self.now + 1..=self.now + seconds).filter(|second| second % 10 == 0);
        self.now += seconds;
        let now = self.now;
        self.occurrences.extend(due.map(|due| (due, (now - due <= 4).then_some(now))));
        node.clock.shift(now * 1000);
        let view = node.replica.store().view();
        let task = view.find_task(&named("clock")).unwrap().unwrap();
        let compiled = node.plans.get(&view, &task).unwrap();
        let lines = decide(&task, &compiled.spec, &compiled.plan, at(now), None).lines;
        if !lines.is_empty() {
            node.write(Command::Fire { lines }).await;
        }
    }
}

async fn set_up() -> OneNode {
    let node = OneNode::start().await;
    node.write(Command::CreateNamespace { namespace: "other".into() }).await;
    let task = TaskName { namespace: "other".into(), name: "bulk".into() };
    let spec = queue_task();
    let mode = PutMode::Create;
    let begins = TaskStatus::Active;
    let put = PutTask {
        task: task.clone(),
        spec,
        mode,
        begins,
        idempotency: None,
        prepared: None,
        author: None,
        rollback_of: None,
    };
    node.write(Command::PutTask(Box::new(put))).await;
    for _ in 0..BACKLOG / 100 {
        let trigger = Command::TriggerTask(TriggerTask { task: task.clone(), idempotency: None });
        node.replica.propose(Lane::Api, vec![trigger; 100]).await.unwrap();
    }
    let webhook = |fields: &str| {
        serde_json::from_str(&format!(r#"{{{fields}, "target": {{"http": {{"url": "http://127.0.0.1:9/"}}}}}}"#))
            .unwrap()
    };
    // The cluster's pause must end no alert.
    node.put("hook", webhook(r#""schedules": [{"every": "24h"}], "pause_on_failure": 3"#)).await;
    let skips = r#""schedules": [{"cron": "*/10 * * * * *"}], "catch_up": {"policy": "skip", "grace": "4500ms"}"#;
    node.put("clock", webhook(skips)).await;
    node.put("job", queue_task()).await;
    for (name, selector, when) in rules() {
        let spec = Some(serde_json::from_value(json!({"match": selector, "when": when})).unwrap());
        let action = Box::new(EventAction::SetAlert { name: name.into(), spec });
        node.write(Command::EventAction { namespace: "default".into(), action }).await;
    }
    node
}

fn firing(node: &OneNode) -> BTreeSet<&'static str> {
    let view = node.replica.store().view();
    let names = rules().map(|(name, ..)| name).into_iter();
    names.filter(|name| !view.alerts("default", name, 1).unwrap().is_empty()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn alerts_follow_a_naive_evaluator_over_random_histories() {
    let node = set_up().await;
    let mut rng = SmallRng::seed_from_u64(1);
    let mut history = History::default();
    let mut memory = Memory::default();
    let mut resolved = BTreeSet::new();
    for _ in 0..150 {
        let before = history.firing();
        history.step(&node, &mut rng).await;
        let expected = history.firing();
        if rng.random_bool(0.1) {
            // Another node leads.
            memory = Memory::default();
        }
        for _ in 0..if before == expected { 1 } else { ROUNDS } {
            let view = node.replica.store().view();
            let namespaces = Rules::read(&view).unwrap();
            for command in Round::new(view, at(history.now), &mut memory).run(&namespaces).unwrap() {
                node.write(command).await;
            }
            let now = firing(&node);
            assert!(now.is_superset(&(&before & &expected)), "{now:?} lacks an alert after {history:?}");
            assert!(now.is_subset(&(&before | &expected)), "{now:?} has a false alert after {history:?}");
        }
        assert_eq!(firing(&node), expected, "{history:?}");
        resolved.extend(&before - &expected);
    }
    assert_eq!(resolved.len(), rules().len(), "only {resolved:?} have fired and resolved");
    node.stop().await;
}
