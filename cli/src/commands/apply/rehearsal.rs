//! Lists the occurrences that a plan gains, loses and moves. They are computed here, with the code that the nodes use.

mod clock_changes;
mod matching;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;

use campanile_model::api::TaskView;
use campanile_model::{HttpTarget, Millis, Schedule, Target, TaskName, TaskSpec, TaskStatus, Timestamp};
use campanile_timer::{Anchors, Calendars, Plan as Schedules, zone_of};
use jiff::tz::TimeZone;
use serde::Serialize;

use super::changes::signed_line;
use super::plan::{Action, Plan};
use campanile_definitions::checks::compile_calendars;
use campanile_definitions::{Kind, now};
use matching::Difference;

/// The most occurrences of one definition that are compared. Every minute for 400 days is 576,000.
const MAX_OCCURRENCES: usize = 1_000_000;

/// By default, the tasks share this many lines under each heading, and each gets at least [`MIN_SHOWN`].
const DEFAULT_SHOWN: usize = 2000;
const MIN_SHOWN: usize = 3;

#[derive(Serialize)]
pub struct Rehearsal {
    until: Timestamp,
    gained: Vec<Listing>,
    lost: Vec<Listing>,
    moved: Vec<Listing>,
    clock_changes: Vec<Listing>,
    /// The tasks with too many occurrences, and up to when they were compared.
    cut_short: BTreeMap<String, Timestamp>,
}

/// One task's entries under one heading.
#[derive(Clone, Default, Serialize)]
struct Listing {
    task: String,
    count: usize,
    /// The first of them.
    items: Vec<String>,
}

/// What decides when one version of a task fires.
#[derive(Debug)]
struct Timing {
    schedules: Vec<Schedule>,
    start_at: Option<Timestamp>,
    end_at: Option<Timestamp>,
    remaining: Option<u32>,
    anchors: Anchors,
    /// Occurrences up to this instant do not fire.
    after: Timestamp,
}

/// A task before and after the change. Tasks with equal cases are computed once.
#[derive(Debug)]
struct Case {
    old: Option<Timing>,
    new: Option<Timing>,
}

struct Outcome {
    /// Gained, lost, moved, and clock changes.
    listings: [Listing; 4],
    cut_at: Option<Timestamp>,
}

struct Context {
    now: Timestamp,
    until: Timestamp,
    shown: usize,
    old_calendars: Calendars,
    new_calendars: Calendars,
}

impl Rehearsal {
    pub fn of(plan: &Plan, namespace: &str, span: Millis, shown: Option<usize>) -> Self {
        let now = now();
        let mut cases = Vec::new();
        let mut known = BTreeMap::new();
        let mut tasks = Vec::new();
        for (name, case) in affected_tasks(plan, namespace, now) {
            let index = *known.entry(format!("{case:?}")).or_insert_with(|| {
                cases.push(case);
                cases.len() - 1
            });
            tasks.push((name, index));
        }
        let until = now.saturating_add(span);
        let context = Context {
            now,
            until,
            shown: shown.unwrap_or((DEFAULT_SHOWN / tasks.len().max(1)).max(MIN_SHOWN)),
            old_calendars: compile_calendars(&plan.current.calendars),
            new_calendars: plan.new_calendars(),
        };
        let outcomes = context.compare_all(&cases);
        let mut headings = <[Vec<Listing>; 4]>::default();
        let mut cut_short = BTreeMap::new();
        for (name, index) in tasks {
            let Outcome { listings, cut_at } = &outcomes[index];
            for (heading, listing) in headings.iter_mut().zip(listings).filter(|(_, listing)| listing.count > 0) {
                heading.push(Listing { task: name.to_owned(), ..listing.clone() });
            }
            cut_short.extend(cut_at.map(|at| (name.to_owned(), at)));
        }
        let [gained, lost, moved, clock_changes] = headings;
        Self { until, gained, lost, moved, clock_changes, cut_short }
    }

    pub fn text(&self) -> String {
        let mut text = format!("\nrehearsal until {}\n", format_time(self.until.minute(), &TimeZone::UTC));
        let headings = [("gained", '+', &self.gained), ("lost", '-', &self.lost), ("moved", '~', &self.moved)];
        let surprises = (!self.clock_changes.is_empty()).then_some(("clock changes", '!', &self.clock_changes));
        for (heading, sign, listings) in headings.into_iter().chain(surprises) {
            text += &format!("\n{heading}: {}\n", listings.iter().map(|listing| listing.count).sum::<usize>());
            for Listing { task, count, items } in listings {
                text.extend(items.iter().map(|item| signed_line("  ", sign, &format!("{task}  {item}"))));
                if *count > items.len() {
                    text += &signed_line("  ", sign, &format!("{task}  and {} more", count - items.len()));
                }
            }
        }
        for (task, at) in &self.cut_short {
            text += &format!("\n{task} has more than {MAX_OCCURRENCES} occurrences, and is compared only until {at}\n");
        }
        text
    }
}

/// Returns the tasks whose times or calendars change, by name.
fn affected_tasks<'a>(plan: &'a Plan, namespace: &str, now: Timestamp) -> Vec<(&'a str, Case)> {
    let changed_calendars = plan.changed_calendars();
    let steps = plan.steps.iter().filter(|step| step.kind == Kind::Task);
    let actions: BTreeMap<&String, Action> = steps.map(|step| (&step.name, step.action)).collect();
    let uses_changed_calendar = |task: &TaskView| !task.spec.calendars().is_disjoint(&changed_calendars);
    let mut names: BTreeSet<&String> = actions.keys().copied().collect();
    names.extend(plan.current.tasks.values().filter(|task| uses_changed_calendar(task)).map(|task| &task.name));
    let mut affected = Vec::new();
    for name in names {
        let spread = campanile_server::spread_of(&TaskName { namespace: namespace.into(), name: name.clone() });
        let fresh = Anchors::new(now, spread);
        let old = plan.current.tasks.get(name);
        let before = || {
            let old = old.filter(|old| old.state != TaskStatus::Finished)?;
            Some(Timing::new(&old.spec, anchors_of(old, spread), old.remaining_fires, now, now))
        };
        let new = match (actions.get(name), old, plan.definitions.tasks.get(name).map(|task| &task.value)) {
            (None, ..) => before(),
            (_, _, None) => None,
            (_, None, Some(new)) => {
                // An `at` in the past fires at once.
                let after = new.decided_until.map_or(Timestamp::MIN, |until| until.min(now));
                let timing = Timing::new(&new.spec, fresh, new.spec.remaining, after, now);
                (new.state != Some(TaskStatus::Finished)).then_some(timing)
            }
            (_, Some(old), Some(new)) => {
                let has_same_times = old.spec.has_same_times(&new.spec);
                // Every new version counts `remaining` from the start.
                if has_same_times && new.spec.remaining == old.remaining_fires && !uses_changed_calendar(old) {
                    continue;
                }
                let changed = Anchors { created_at: old.created_at, ..fresh };
                let anchors = if has_same_times { anchors_of(old, spread) } else { changed };
                Some(Timing::new(&new.spec, anchors, new.spec.remaining, now, now))
            }
        };
        affected.push((name.as_str(), Case { old: before(), new }));
    }
    affected
}

/// Returns the anchors of a task's current version, as far as the API shows them.
fn anchors_of(task: &TaskView, spread: u64) -> Anchors {
    let since = match (&task.spec.schedules[..], task.next) {
        ([Schedule::Delay(delay)], Some(next)) => next.scheduled_at.saturating_sub(*delay),
        _ => task.updated_at,
    };
    Anchors { created_at: task.created_at, version_at: task.updated_at, since, spread }
}

impl Timing {
    /// Drops the anchors that the schedules do not use, so that more tasks have equal timings.
    fn new(spec: &TaskSpec, anchors: Anchors, remaining: Option<u32>, after: Timestamp, now: Timestamp) -> Self {
        let mut used = Anchors::new(now, 0);
        for schedule in &spec.schedules {
            match schedule.base() {
                Schedule::Every(_) => used.created_at = anchors.created_at,
                Schedule::Delay(_) => used.since = anchors.since,
                Schedule::Cron { expression, .. } if expression.contains('~') => used.spread = anchors.spread,
                _ => {}
            }
        }
        let TaskSpec { start_at, end_at, .. } = *spec;
        Self { schedules: spec.schedules.clone(), start_at, end_at, remaining, anchors: used, after }
    }

    /// Compiles `schedules` within this timing's bounds.
    fn compile(&self, schedules: &[Schedule], calendars: &Calendars) -> Option<Schedules> {
        let mut spec = TaskSpec::new(schedules.to_vec(), Target::Http(HttpTarget::new("")));
        spec.start_at = self.start_at;
        spec.end_at = self.end_at;
        Schedules::compile_existing(&spec, self.anchors).ok()?.with_calendars(schedules, calendars).ok()
    }

    /// Returns the occurrences that fire up to `until`, and the first one after it.
    fn firings(&self, calendars: &Calendars, until: Timestamp) -> Vec<Timestamp> {
        let Some(schedules) = self.compile(&self.schedules, calendars) else { return Vec::new() };
        let max = self.remaining.map_or(usize::MAX, |remaining| remaining as usize).min(MAX_OCCURRENCES);
        let mut times = Vec::new();
        for next in schedules.firings(self.after).take(max) {
            times.push(next.scheduled_at);
            if next.scheduled_at > until {
                break;
            }
        }
        times
    }
}

impl Case {
    /// Returns false if calendars only allow or exclude the same times, so that nothing moves.
    fn may_move(&self) -> bool {
        let (Some(old), Some(new)) = (&self.old, &self.new) else { return false };
        let shifts = |schedule: &Schedule| schedule.calendars().is_some_and(|rules| rules.shift.is_some());
        let has_every = old.schedules.iter().any(|schedule| matches!(schedule.base(), Schedule::Every(_)));
        !old.schedules.iter().map(Schedule::base).eq(new.schedules.iter().map(Schedule::base))
            || (has_every && old.start_at != new.start_at)
            || old.schedules.iter().chain(&new.schedules).any(shifts)
    }
}

impl Context {
    fn compare_all(&self, cases: &[Case]) -> Vec<Outcome> {
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        std::thread::scope(|scope| {
            let mut handles = Vec::new();
            for chunk in cases.chunks(cases.len().div_ceil(threads).max(1)) {
                handles.push(scope.spawn(move || chunk.iter().map(|case| self.compare(case)).collect::<Vec<_>>()));
            }
            let results = handles.into_iter().map(|handle| handle.join());
            results.flat_map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        })
    }

    fn compare(&self, case: &Case) -> Outcome {
        // Look further ahead, so that an occurrence that moves past the end does not count as lost.
        let horizon = self.until.saturating_add(Millis::from_days(1));
        let [mut old, mut new] =
            [(&case.old, &self.old_calendars), (&case.new, &self.new_calendars)].map(|(timing, calendars)| {
                timing.as_ref().map(|timing| timing.firings(calendars, horizon)).unwrap_or_default()
            });
        let last_compared = [&old, &new].into_iter().filter_map(|times| times.get(MAX_OCCURRENCES - 1)).min();
        let cut_at = last_compared.copied().filter(|at| *at < self.until);
        if let Some(cut_at) = cut_at {
            old.retain(|at| *at <= cut_at);
            new.retain(|at| *at <= cut_at);
        }
        let until = cut_at.unwrap_or(self.until);
        let timing = case.new.as_ref().or(case.old.as_ref());
        let zone = timing.and_then(|timing| timing.schedules.first()).map_or(TimeZone::UTC, zone_of);
        let mut listings = <[Listing; 4]>::default();
        for difference in matching::differences(&old, &new, case.may_move().then_some(&zone)) {
            let (heading, from, to) = match difference {
                Difference::Gained(at) => (0, at, None),
                Difference::Lost(at) => (1, at, None),
                Difference::Moved(from, to) => (2, from, Some(to)),
            };
            if to.map_or(from, |to| to.min(from)) <= until {
                listings[heading].add(self.shown, || match to {
                    Some(to) => format!("{} -> {}", format_time(from, &zone), format_time(to, &zone)),
                    None => format_time(from, &zone),
                });
            }
        }
        if let Some(timing) = &case.new {
            let compile = |schedule: &Schedule| timing.compile(std::slice::from_ref(schedule), &self.new_calendars);
            let until =
                if timing.remaining.is_some() { new.last().map_or(self.now, |at| until.min(*at)) } else { until };
            for schedule in &timing.schedules {
                for text in clock_changes::surprises(schedule, self.now, until, compile) {
                    listings[3].add(self.shown, || text);
                }
            }
        }
        Outcome { listings, cut_at }
    }
}

impl Listing {
    fn add(&mut self, shown: usize, item: impl FnOnce() -> String) {
        self.count += 1;
        if self.items.len() < shown {
            self.items.push(item());
        }
    }
}

/// Formats an instant as its weekday and RFC 3339.
fn format_time(at: Timestamp, zone: &TimeZone) -> String {
    let format = if *zone == TimeZone::UTC { "%a %FT%TZ" } else { "%a %FT%T%:z" };
    at.to_jiff().map_or_else(|| at.to_string(), |at| at.to_zoned_datetime(zone.clone()).strftime(format).to_string())
}
