//! Finds the moments at which to test a task, and sets its schedules so that a short simulation reaches them.

use campanile_model::{Millis, Schedule, TaskSpec, Timestamp};
use campanile_timer::{Anchors, Calendars, Plan, zone_of};

/// How many of a zone's clock changes are tested.
const CLOCK_CHANGES: usize = 2;
/// How many consecutive occurrences are tested, and among how many they are chosen.
const CONSECUTIVE: usize = 6;
const SEARCHED: usize = 200;

/// Makes the schedules that count from a task's creation due at `moment`.
pub fn anchored(spec: &TaskSpec, moment: Timestamp) -> TaskSpec {
    let mut spec = spec.clone();
    for schedule in &mut spec.schedules {
        match schedule.base() {
            Schedule::Every(_) => _ = spec.start_at.get_or_insert(moment),
            Schedule::Delay(_) => *schedule = Schedule::At(moment),
            _ => {}
        }
    }
    spec
}

/// Takes the schedules from a task that is only there to be triggered.
pub fn without_schedules(spec: &TaskSpec) -> TaskSpec {
    TaskSpec { schedules: Vec::new(), start_at: None, end_at: None, remaining: None, ..spec.clone() }
}

/// The occurrences of a task from some time on.
pub struct Times<'s> {
    spec: &'s TaskSpec,
    plan: Plan,
    from: Timestamp,
}

impl<'s> Times<'s> {
    /// Returns `None` if the task has no occurrence left.
    pub fn new(spec: &'s TaskSpec, from: Timestamp, spread: u64, calendars: &Calendars) -> Option<Self> {
        let plan = Plan::compile(&anchored(spec, from), Anchors::new(from.saturating_sub(Millis(1)), spread)).ok()?;
        Some(Self { spec, plan: plan.with_calendars(&spec.schedules, calendars).ok()?, from })
    }

    fn first_from(&self, at: Timestamp) -> Option<Timestamp> {
        Some(self.plan.next_firing(at.saturating_sub(Millis(1)))?.scheduled_at)
    }

    /// Returns when the task is next due. An `at` that has passed is due at once.
    pub fn next(&self) -> Option<Timestamp> {
        let has_passed = |schedule: &Schedule| matches!(schedule, Schedule::At(at) if *at < self.from);
        self.first_from(self.from).or_else(|| self.spec.schedules.iter().any(has_passed).then_some(self.from))
    }

    /// Returns the first and the last of a few consecutive occurrences, which begin with the two that are closest.
    pub fn consecutive(&self) -> Option<(Timestamp, Timestamp)> {
        let all = std::iter::successors(self.next(), |at| self.first_from(at.saturating_add(Millis(1))));
        let all: Vec<Timestamp> = all.take(SEARCHED).collect();
        let first = (0..all.len().saturating_sub(CONSECUTIVE)).min_by_key(|at| all[at + 1].since(all[*at]));
        let first = first.unwrap_or(0);
        Some((*all.get(first)?, *all[first..].iter().take(CONSECUTIVE).next_back()?))
    }

    /// Returns the moments that the next clock changes of its zones make special: each change, the first occurrence
    /// after it, and both passes of the first time that comes twice.
    pub fn around_clock_changes(&self) -> Vec<Timestamp> {
        let (mut moments, Some(from)) = (Vec::new(), self.from.to_jiff()) else { return Vec::new() };
        for zone in self.spec.schedules.iter().map(zone_of) {
            for change in zone.following(from).take(CLOCK_CHANGES) {
                let at = Timestamp::from_jiff(change.timestamp());
                let Some(before) = at.saturating_sub(Millis::from_secs(1)).to_jiff() else { continue };
                let set_back = zone.to_offset(before).seconds() - change.offset().seconds();
                let set_back = Millis::from_secs(u64::try_from(set_back).unwrap_or(0));
                let first_pass = self.first_from(at.saturating_sub(set_back)).filter(|first| *first < at);
                moments.extend(first_pass.into_iter().flat_map(|first| [first, first.saturating_add(set_back)]));
                moments.extend(self.first_from(at).into_iter().chain([at]));
            }
        }
        // A task that has no occurrence left cannot be created.
        moments.retain(|moment| *moment >= self.from && self.first_from(*moment).is_some());
        moments
    }
}
