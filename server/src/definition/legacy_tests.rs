//! Upgrades a task in Havana at each hour of its day.

use std::sync::Arc;

use campanile_model::{
    CalendarRules, Command, Decision, Entry, Level, PutMode, PutTask, Retention, Schedule, TaskStatus,
};
use campanile_raft::Prepare;
use campanile_store::engine::MemDisk;
use campanile_store::{LedgerExcess, Store, TrimCursor};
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
        let mut cluster = Self::without_task(expression);
        cluster.edit(hour(0), is_old);
        cluster
    }

    fn with_holiday(expression: &str, date: &str) -> Self {
        let mut cluster = Self::without_task(expression);
        cluster.set_holiday(hour(0), date);
        let rules = CalendarRules::new(Vec::new(), vec!["holidays".into()], None);
        cluster.spec.schedules = vec![cluster.spec.schedules[0].clone().with_calendars(rules)];
        cluster.edit(hour(0), true);
        cluster
    }

    fn without_task(expression: &str) -> Self {
        let store = Store::open(MemDisk::new().attach()).unwrap();
        let old_plan = Plan::of(&in_zone(expression, "America/Bogota"), Anchors::new(hour(0), 0)).unwrap();
        let spec = webhook(in_zone(expression, "America/Havana"));
        let mut cluster = Self { store, index: 0, spec, old_plan, fires: Vec::new() };
        cluster.apply(hour(0), (2..=Level::V18.0).map(|to| Command::RaiseLevel { to: Level(to) }).collect());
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
        prepared.offsets.retain(|_| self.records_offsets());
        if is_old {
            prepared.next = self.old_plan.next(now);
        }
        self.apply(now, commands);
    }

    /// The leaders of level 18 did not.
    fn records_offsets(&self) -> bool {
        self.store.level() != Level::V18
    }

    fn task(&self) -> TaskState {
        self.store.view().find_task(&named("a")).unwrap().unwrap()
    }

    fn cancel_runs(&mut self, now: Timestamp) {
        let view = self.store.view();
        let entries = view.oldest_ledger_rows(self.task().id, 1000).unwrap();
        let runs = entries.iter().filter_map(|entry| view.run(entry.run?).unwrap());
        let live = runs.filter(|run| !run.state.is_finished());
        self.apply(now, live.map(|run| Command::CancelRun { namespace: "default".into(), run: run.id }).collect());
    }

    /// Removes all that a retention of no runs removes.
    fn purge(&mut self, now: Timestamp, is_old: bool) {
        self.cancel_runs(now);
        let view = self.store.view();
        let task = TaskState { retention: Retention { runs: 0, age: Millis(0) }, ..self.task() };
        let now = now.saturating_add(Millis(1));
        let excess = if is_old {
            view.ledger_excess(&task, None, TrimCursor::default(), now, 1000)
        } else {
            PlanCache::default().ledger_excess(&view, &task, TrimCursor::default(), now, 1000)
        };
        let LedgerExcess { entries, before, .. } = excess.unwrap();
        self.apply(now, vec![Command::CompactLedger { task: task.id, entries, before }]);
    }

    fn set_holiday(&mut self, now: Timestamp, date: &str) {
        let calendar = serde_json::from_value(serde_json::json!({ "dates": [date] })).unwrap();
        self.apply(now, vec![Command::PutCalendar { namespace: "default".into(), name: "holidays".into(), calendar }]);
    }

    fn decide(&mut self, now: Timestamp, is_old: bool) {
        let view = self.store.view();
        let task = self.task();
        let compiled = PlanCache::default().get(&view, &task).unwrap();
        let plan = if is_old { &self.old_plan } else { &compiled.plan };
        let mut lines = decide(&task, &self.spec, plan, now, None).lines;
        lines.iter_mut().for_each(|item| item.offsets.retain(|_| self.records_offsets()));
        let fired = lines.iter().filter(|item| item.decision == Decision::Fire);
        self.fires.extend(fired.map(|item| item.scheduled_at));
        self.apply(now, vec![Command::Fire { lines }]);
    }

    fn run_until(&mut self, end: Timestamp, is_old: bool) {
        while let Some(now) = self.task().next.map(|next| next.due_at).filter(|now| *now <= end) {
            self.decide(now, is_old);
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
                cluster.apply(hour(upgrade), vec![Command::RaiseLevel { to: Level::V19 }]);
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

#[test]
fn a_purge_changes_no_days_runs() {
    for (upgrade, first_day) in [(0, [13, 14, 15, 16]), (15, [14, 15, 16, 17])] {
        let mut cluster = Cluster::new("0 9-12 * * *", upgrade > 0);
        for now in 1..48 {
            cluster.run_until(hour(now), now <= upgrade);
            cluster.purge(hour(now), now <= upgrade);
        }
        assert_eq!(cluster.fires, [first_day.map(hour), [37, 38, 39, 40].map(hour)].concat());
        assert_eq!(cluster.task().lines, 1, "the day's first entry stays");

        cluster.apply(hour(48), vec![Command::RaiseLevel { to: Level::V19 }]);
        cluster.run_until(hour(61), false);
        cluster.purge(hour(61), false);
        assert_eq!(cluster.task().lines, 0, "the recorded offsets replace it");
    }
}

#[test]
fn a_change_of_calendars_around_an_upgrade_costs_no_run() {
    for (expression, daily) in [("0 9 * * *", 1), ("0 9-12 * * *", 4)] {
        for (change, upgrade) in (12..18).flat_map(|change| [(change, change), (change, change + 1)]) {
            let mut cluster = Cluster::with_holiday(expression, "2027-12-24");
            cluster.run_until(hour(change), true);
            cluster.set_holiday(hour(change).saturating_add(Millis(1)), "2027-12-25");
            cluster.run_until(hour(upgrade), true);
            cluster.run_until(hour(48), false);
            assert_eq!(cluster.fires.len(), 2 * daily, "{expression} at {change}, {upgrade}: {:?}", cluster.fires);
        }
    }
}
