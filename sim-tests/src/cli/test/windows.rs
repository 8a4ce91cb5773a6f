//! Finds the moments at which to test a task, and changes its times so that a short simulation reaches them.

use campanile_model::{Millis, Rate, Retry, Schedule, Target, TaskSpec, Timestamp};
use campanile_timer::{Anchors, Calendars, Plan, zone_of};

/// The longest sleep, jitter and delay of an event in a test. A cancel must still find a sleeping step.
const LONGEST_WAIT: Millis = Millis::from_secs(2);
/// The longest pause between attempts or rounds.
const LONGEST_PAUSE: Millis = Millis::from_secs(1);
/// How many of a zone's clock changes are tested.
const CLOCK_CHANGES: usize = 2;

/// Shortens the waits of a task. Timeouts and deadlines stay.
pub fn shorten_waits(spec: &mut TaskSpec) {
    let shorten = |wait: &mut Millis| *wait = (*wait).min(LONGEST_WAIT);
    let shorten_retry = |retry: &mut Retry| {
        (retry.initial, retry.max) = (retry.initial.min(LONGEST_PAUSE), retry.max.min(LONGEST_WAIT))
    };
    shorten(&mut spec.jitter);
    shorten_retry(&mut spec.retry);
    spec.rate_limit.iter_mut().for_each(|limit| raise(&mut limit.rate));
    for trigger in &mut spec.triggers {
        let debounce = trigger.debounce.iter_mut().flat_map(|it| it.max_wait.iter_mut().chain([&mut it.wait]));
        trigger.delay.iter_mut().chain(debounce).for_each(shorten);
    }
    let Target::Workflow(workflow) = &mut spec.target else { return };
    workflow.defaults.retry.iter_mut().for_each(shorten_retry);
    workflow.defaults.rate_limit.iter_mut().for_each(|limit| raise(&mut limit.rate));
    for (_, step) in workflow.steps.iter_mut().chain(workflow.finally.iter_mut()) {
        step.rate_limit.iter_mut().for_each(|limit| raise(&mut limit.rate));
        step.sleep.iter_mut().for_each(|sleep| *sleep = LONGEST_WAIT);
        step.repeat.iter_mut().for_each(|repeat| repeat.every = repeat.every.min(LONGEST_PAUSE));
        step.retry.iter_mut().chain(step.undo.as_mut().and_then(|undo| undo.retry.as_mut())).for_each(shorten_retry);
        // The expression is still evaluated, so that a mistake in it shows.
        let soon = |time: &String| {
            format!("[timestamp({time}\n), timestamp(run.scheduled_at) + duration('{LONGEST_WAIT}')][1]")
        };
        step.sleep_until = step.sleep_until.as_ref().map(soon);
    }
}

/// Makes a rate per minute, hour or day one per second.
pub fn raise(rate: &mut Rate) {
    rate.per = rate.per.min(LONGEST_PAUSE);
}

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
