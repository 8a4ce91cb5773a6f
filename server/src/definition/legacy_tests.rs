//! Upgrades a task in Havana at each hour of its day.

use std::sync::Arc;

use campanile_model::{Command, Decision, Entry, Level, Partition, PutMode, PutTask, Rule, Schedule, TaskStatus};
use campanile_raft::Prepare;
use campanile_store::Store;
use campanile_store::engine::MemDisk;
use campanile_timer::Anchors;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::*;
use crate::auth::Auth;
use crate::definition::plan_cache::PlanCache;
use crate::leader::prepare::Preparer;
use crate::policy::occurrence::decide;
use crate::secrets::vault::Vault;
use crate::testing::{named, webhook};

fn hour(hours: u64) -> Timestamp {
    "2027-01-04T00:00:00Z".parse::<Timestamp>().unwrap().saturating_add(Millis::from_hours(hours))
}

fn in_zone(expression: &str, zone: &str) -> Vec<Schedule> {
    vec![campanile_timer::parse_expression(expression, zone, Default::default()).unwrap()]
}

/// A cluster at level 18 with one task in Havana. Every decision is that of a new leader.
struct Cluster {
    store: Store,
    index: u64,
    spec: TaskSpec,
    /// Bogota has the offset that release 0.5 gave to Havana's winter.
    old_plan: Plan,
    fires: Vec<Timestamp>,
}

impl Cluster {
    fn new(expression: &str, is_old: bool) -> Self {
        let store = Store::open(MemDisk::new().attach(), Partition::FIRST).unwrap();
        let old_plan = Plan::of(&in_zone(expression, "America/Bogota"), Anchors::new(hour(0), 0)).unwrap();
        let spec = webhook(in_zone(expression, "America/Havana"));
        let mut cluster = Self { store, index: 0, spec, old_plan, fires: Vec::new() };
        cluster.apply(hour(0), (2..=Level::V18.0).map(|to| Command::RaiseLevel { to: Level(to) }).collect());
        cluster.edit(hour(0), is_old);
        cluster
    }

    fn apply(&mut self, time: Timestamp, commands: Vec<Command>) {
        self.index += 1;
        let mut applier = self.store.applier();
        applier.apply(self.index, &Entry { time, commands }).unwrap();
        applier.commit(self.index, b"").unwrap();
    }

    /// Writes a version with the same times.
    fn edit(&mut self, now: Timestamp, is_old: bool) {
        self.spec.labels.insert("edit".into(), self.index.to_string());
        let put = PutTask {
            task: named("a"),
            spec: self.spec.clone(),
            mode: PutMode::Upsert,
            begins: TaskStatus::Active,
            idempotency: None,
            prepared: None,
            author: None,
            rollback_of: None,
        };
        let preparer = Preparer::new(Arc::default(), Auth::default(), Vault::default(), SmallRng::seed_from_u64(1));
        let commands = vec![Command::PutTask(Box::new(put))];
        let mut commands = preparer.prepare(&self.store.view(), now, commands).unwrap().commands;
        let [Command::PutTask(put)] = &mut commands[..] else { panic!("nothing is due") };
        let prepared = put.prepared.as_mut().unwrap();
        assert!(prepared.offsets.is_empty() || self.store.level().has(Rule::ZoneOffsets));
        if is_old {
            prepared.next = self.old_plan.next(now);
        }
        self.apply(now, commands);
    }

    fn run_until(&mut self, end: Timestamp, is_old: bool) {
        loop {
            let view = self.store.view();
            let task = view.find_task(&named("a")).unwrap().unwrap();
            let Some(now) = task.next.map(|next| next.due_at).filter(|now| *now <= end) else { return };
            let compiled = PlanCache::default().get(&view, &task).unwrap();
            let plan = if is_old { &self.old_plan } else { &compiled.plan };
            let lines = decide(&task, &self.spec, plan, now, None, view.level()).lines;
            let fired = lines.iter().filter(|item| item.decision == Decision::Fire);
            self.fires.extend(fired.map(|item| item.scheduled_at));
            self.apply(now, vec![Command::Fire { lines }]);
        }
    }
}

#[test]
fn an_upgrade_during_a_tasks_hours_leaves_it_all_runs_of_that_day() {
    for (expression, daily) in [("0 9-12 * * *", 4), ("0,30 9-10 * * *", 4), ("0 9,10,11,13,14 * * *", 5)] {
        let variants = |at| [(at, true, false), (at, false, false), (at, true, true), (at, false, true)];
        for (upgrade, raises_level, edits) in (14..20).flat_map(variants) {
            let mut cluster = Cluster::new(expression, true);
            cluster.run_until(hour(upgrade), true);
            if edits {
                cluster.edit(hour(upgrade), true);
            }
            if raises_level {
                cluster.apply(hour(upgrade), vec![Command::RaiseLevel { to: Level::NEWEST }]);
            }
            if edits {
                cluster.run_until(hour(upgrade + 1), false);
                cluster.edit(hour(upgrade + 1), false);
            }
            cluster.run_until(hour(48), false);
            let case = format!("{expression} at {upgrade}, raises {raises_level}, edits {edits}: {:?}", cluster.fires);
            assert_eq!(cluster.fires.len(), 2 * daily, "{case}");
            assert_eq!(cluster.fires.last().map(|at| at.since(hour(37))), Some(span(expression)), "{case}");
        }
    }
}

/// Returns the time from a day's first occurrence to its last.
fn span(expression: &str) -> Millis {
    let plan = Plan::of(&in_zone(expression, "UTC"), Anchors::new(hour(0), 0)).unwrap();
    let all = std::iter::successors(plan.next_after(hour(0)), |at| plan.next_after(*at));
    all.take_while(|at| *at < hour(24)).last().unwrap().since(hour(9))
}

#[test]
fn a_day_that_began_with_the_new_zone_data_gets_no_further_run() {
    let mut cluster = Cluster::new("0 9-12 * * *", false);
    cluster.run_until(hour(14), false);
    cluster.edit(hour(14), false);
    cluster.run_until(hour(48), false);
    assert_eq!(cluster.fires, [13, 14, 15, 16, 37, 38, 39, 40].map(hour));
}
