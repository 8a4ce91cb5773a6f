//! Compiles a task's schedules into a plan, the only place that computes the next occurrence.
//!
//! A plan is a pure function of a definition and its anchors, so every node that compiles the same version gets the
//! same instants.

use campanile_model::{
    CalendarChange, CalendarRules, Code, Covered, Dst, Millis, Next, Rejection, Schedule, TaskSpec, Timestamp, limits,
};
use jiff::tz::TimeZone;
use xxhash_rust::xxh3::xxh3_64_with_seed;

mod legacy;
mod moves;
mod nominal;
mod zone_data;

pub use legacy::NewOccurrences;
pub use moves::Moves;
pub use zone_data::Decided;

use crate::cron::{self, Cron};
use crate::filter::{Calendars, Filter, Nominal, just_before};
use crate::repeat::Repeat;
use crate::zone;

/// The reference points from which a definition's times are computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchors {
    /// When the task was created.
    pub created_at: Timestamp,
    /// When this version of the task was written.
    pub version_at: Timestamp,
    /// The version's occurrences come after this instant, and a `delay` counts from it. It is normally `version_at`. It
    /// is earlier if an update left the schedules unchanged while a delay was running or jitter was holding back an
    /// occurrence.
    pub since: Timestamp,
    /// The task's stable hash, which determines its `jitter` and the values of cron's `~`.
    pub spread: u64,
}

impl Anchors {
    /// Returns the anchors of a task created at this instant.
    pub fn new(created_at: Timestamp, spread: u64) -> Self {
        Self { created_at, version_at: created_at, since: created_at, spread }
    }
}

/// The compiled form of a task's schedules. Compiling cron takes tens of microseconds and a query takes less than one,
/// so keep a plan for as long as its version is current.
#[derive(Clone, Debug)]
pub struct Plan {
    rules: Vec<Rule>,
    /// Present if any schedule names calendars, or has had an occurrence run ahead of its time.
    calendars: Option<Box<PlanCalendars>>,
    version_at: Timestamp,
    since: Timestamp,
    /// The first instant allowed.
    start_at: Timestamp,
    /// The first instant no longer allowed.
    end_at: Timestamp,
    jitter: Millis,
    /// See [`Self::with_old_offsets`].
    old_offsets_until: Timestamp,
}

#[derive(Clone, Debug)]
struct PlanCalendars {
    /// One for each rule.
    filters: Vec<Option<Filter>>,
    change: CalendarChange,
    covered: Covered,
}

/// How many excluded spans of time the search for an occurrence that fires passes. Each is at most a day long, or
/// reaches to the schedule's next occurrence.
const SEARCH_STEPS: usize = 5000;

/// One schedule.
#[derive(Clone, Debug)]
enum Rule {
    /// `at` and `delay`.
    Once(Timestamp),
    Every {
        first: Timestamp,
        period: Millis,
    },
    Cron(Box<Cron>),
    Repeat(Box<Repeat>),
}

impl Plan {
    /// Compiles a definition. A rejection names the field, such as `schedules[0].cron`.
    ///
    /// A cron expression must have an occurrence after the version was written. A new task (`created_at` equals
    /// `version_at`) with schedules must have at least one occurrence; an updated task may have none left.
    pub fn compile(spec: &TaskSpec, anchors: Anchors) -> Result<Self, Rejection> {
        Self::compile_existing(spec, anchors)?.require_occurrence(&spec.schedules, anchors)
    }

    /// Compiles a definition that was accepted earlier. Unlike [`Plan::compile`], allows all its occurrences to be in
    /// the past.
    pub fn compile_existing(spec: &TaskSpec, anchors: Anchors) -> Result<Self, Rejection> {
        if let (Some(start), Some(end)) = (spec.start_at, spec.end_at)
            && end <= start
        {
            let message = format!("end_at {end} is not after start_at {start}");
            return Err(Rejection::new(Code::NeverOccurs, message).with_field("end_at"));
        }
        let start_at = spec.start_at.unwrap_or(Timestamp::MIN);
        let end_at = spec.end_at.unwrap_or(AFTER_LAST);
        let jitter = match spec.jitter {
            Millis(0) => Millis(0),
            Millis(max_jitter) => Millis(xxh3_64_with_seed(b"jitter", anchors.spread) % max_jitter),
        };
        let rules = compile_all(&spec.schedules, spec.start_at, anchors)?;
        let Anchors { version_at, since, .. } = anchors;
        Ok(Self {
            rules,
            calendars: None,
            version_at,
            since,
            start_at,
            end_at,
            jitter,
            old_offsets_until: Timestamp::MIN,
        })
    }

    /// Compiles schedules that belong to no task: unbounded, without jitter.
    pub fn of(schedules: &[Schedule], anchors: Anchors) -> Result<Self, Rejection> {
        let rules = compile_all(schedules, None, anchors)?;
        let start_at = Timestamp::MIN;
        let end_at = AFTER_LAST;
        let jitter = Millis(0);
        let Anchors { version_at, since, .. } = anchors;
        Self { rules, calendars: None, version_at, since, start_at, end_at, jitter, old_offsets_until: Timestamp::MIN }
            .require_occurrence(schedules, anchors)
    }

    /// Applies the calendars that `schedules` name. Until then, the plan ignores them. `schedules` must be those that
    /// the plan was compiled from.
    pub fn with_calendars(mut self, schedules: &[Schedule], calendars: &Calendars) -> Result<Self, Rejection> {
        if schedules.iter().all(|schedule| schedule.calendars().is_none()) {
            return Ok(self);
        }
        let filters = schedules.iter().enumerate().map(|(index, schedule)| {
            let filter = schedule.calendars().map(|rules| Filter::new(rules, zone_of(schedule), calendars));
            filter.transpose().map_err(|rejection| in_schedule(index, rejection))
        });
        let filters = filters.collect::<Result<_, _>>()?;
        self.calendars =
            Some(Box::new(PlanCalendars { filters, change: calendars.change, covered: Covered::default() }));
        Ok(self)
    }

    /// Rejects a plan that has occurrences left, all of which its calendars exclude.
    pub fn require_firing(self) -> Result<Self, Rejection> {
        let has_occurrence = || self.next_after(self.since).is_some();
        if self.calendars.is_some() && has_occurrence() && self.next_firing(self.since).is_none() {
            let message = "the calendars exclude every occurrence from now on: the schedules meet no working day";
            return Err(Rejection::new(Code::NeverOccurs, message).with_field("schedules"));
        }
        Ok(self)
    }

    /// Returns the change after which the plan's calendars were read, if it uses any.
    pub fn calendar_change(&self) -> Option<CalendarChange> {
        let calendars = self.calendars.as_ref().filter(|calendars| calendars.filters.iter().any(Option::is_some));
        calendars.map(|calendars| calendars.change)
    }

    /// Returns whether a cron expression matches every hour of its days.
    pub fn has_every_hour(&self) -> bool {
        self.rules.iter().any(|rule| matches!(rule, Rule::Cron(cron) if cron.has_every_hour()))
    }

    /// Returns whether calendars can add occurrences. Otherwise they only decide which of them fire.
    pub fn has_shift(&self) -> bool {
        (0..self.rules.len()).any(|index| self.filter(index).is_some_and(|filter| filter.shift.is_some()))
    }

    /// Returns the plan as if the task had existed since before `from`. An `every` keeps its phase.
    #[must_use]
    pub fn reaching_back_to(mut self, from: Timestamp) -> Self {
        self = self.with_covered(&Covered::default());
        self.since = self.since.min(just_before(from));
        // An occurrence from before `from` may shift to a time after it.
        let earliest = from.saturating_sub(Millis::from_days(limits::SHIFT_DAYS as u64 + 1)).max(self.start_at);
        for rule in &mut self.rules {
            if let Rule::Every { first, period } = rule {
                *first = first.saturating_sub(Millis(first.since(earliest).0 / period.0 * period.0));
            }
        }
        self
    }

    /// Rejects schedules that have no occurrence, or a wrong offset. `schedules` must be in the same order as `self.rules`.
    fn require_occurrence(self, schedules: &[Schedule], anchors: Anchors) -> Result<Self, Rejection> {
        for (index, (rule, schedule)) in self.rules.iter().zip(schedules).enumerate() {
            if let Rule::Repeat(repeat) = rule {
                repeat.check_offset().map_err(|rejection| in_schedule(index, rejection.with_field("repeat")))?;
            }
            if let (Rule::Cron(cron), Schedule::Cron { expression, .. }) = (rule, schedule.base())
                && cron.next_after(anchors.version_at).is_none()
            {
                let message = format!("{expression:?} never occurs after {}", anchors.version_at);
                return Err(Rejection::new(Code::NeverOccurs, message).with_field(format!("schedules[{index}].cron")));
            }
        }
        let is_new = anchors.created_at == anchors.version_at;
        if is_new && !self.rules.is_empty() && self.next_after(Timestamp::MIN).is_none() {
            let message = "no schedule has an occurrence from now on, between start_at and end_at";
            return Err(Rejection::new(Code::NeverOccurs, message).with_field("schedules"));
        }
        Ok(self)
    }

    /// Returns the earliest occurrence of any schedule strictly after an instant. Equal instants count as one
    /// occurrence. Only `at` has occurrences at or before [`Anchors::since`]. Those that calendars exclude count too.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let after = after.max(just_before(self.start_at));
        let candidates = (0..self.rules.len()).filter_map(|index| self.next_of_rule(index, after));
        // An occurrence that has run at another time is excluded at its own.
        let covered =
            self.calendars.iter().flat_map(|calendars| &calendars.covered.0).filter(|range| range.last > after);
        let covered =
            covered.filter_map(|range| self.all_own(range.schedule as usize).next_after(after.max(self.since)));
        candidates.chain(covered).min().filter(|next| *next < self.end_at)
    }

    fn filter(&self, index: usize) -> Option<&Filter> {
        self.calendars.as_ref()?.filters[index].as_ref()
    }

    fn next_of_rule(&self, index: usize, after: Timestamp) -> Option<Timestamp> {
        let own = self.own(index);
        match self.filter(index) {
            Some(filter) => filter.next_after(after.max(self.since), &own),
            None if own.has_covered() => own.next_after(after.max(self.since)),
            None => self.rules[index].next_after(after, self.since),
        }
    }

    /// Returns whether calendars exclude an occurrence.
    pub fn excludes(&self, at: Timestamp) -> bool {
        let fires = |index| {
            self.filter(index).is_none_or(|filter| filter.allows(at))
                && self.next_of_rule(index, just_before(at)) == Some(at)
        };
        self.calendars.is_some() && !(0..self.rules.len()).any(fires)
    }

    /// Like [`Plan::next`], but passes over the occurrences that calendars exclude. Gives up after some years.
    pub fn next_firing(&self, after: Timestamp) -> Option<Next> {
        let of_rule = |index| {
            let mut after = after.max(just_before(self.start_at));
            for _ in 0..SEARCH_STEPS {
                let next = self.next_of_rule(index, after).filter(|next| *next < self.end_at)?;
                match self.filter(index).filter(|filter| !filter.allows(next)) {
                    Some(filter) => after = just_before(filter.next_boundary(next)),
                    None => return Some(next),
                }
            }
            None
        };
        (0..self.rules.len()).filter_map(of_rule).min().map(|scheduled_at| self.with_due_time(scheduled_at))
    }

    /// Returns the occurrences after `after` that calendars do not exclude.
    pub fn firings(&self, after: Timestamp) -> impl Iterator<Item = Next> {
        std::iter::successors(self.next_firing(after), |next| self.next_firing(next.scheduled_at))
    }

    /// Returns [`Plan::next_after`] with its due time, which adds the jitter as far as `end_at` allows, and is never
    /// before the version was written.
    pub fn next(&self, after: Timestamp) -> Option<Next> {
        self.next_after(after).map(|scheduled_at| self.with_due_time(scheduled_at))
    }

    fn with_due_time(&self, scheduled_at: Timestamp) -> Next {
        let earliest = scheduled_at.max(self.since);
        let due_at = earliest.saturating_add(self.jitter).min(just_before(self.end_at)).max(earliest);
        Next { scheduled_at, due_at: due_at.max(self.version_at) }
    }

    /// Returns the interval between occurrences, if it is constant and the plan has no end. [`following`] then gives
    /// the same results as the plan.
    pub fn period(&self) -> Option<Millis> {
        match &self.rules[..] {
            _ if self.end_at != AFTER_LAST || self.calendars.is_some() => None,
            // An occurrence that was pending during an update may be due earlier or later than its jitter implies.
            _ if self.since != self.version_at => None,
            [Rule::Every { period, .. }] => Some(*period),
            [Rule::Repeat(repeat)] => repeat.period(),
            _ => None,
        }
    }

    /// Returns the first occurrence of a new version of a task whose occurrences are decided up to and including
    /// `decided_until`. An undecided `at` in the past counts, and is due immediately.
    pub fn first(&self, decided_until: Timestamp) -> Option<Next> {
        self.next(decided_until)
    }
}

fn compile_all(schedules: &[Schedule], start_at: Option<Timestamp>, anchors: Anchors) -> Result<Vec<Rule>, Rejection> {
    if schedules.len() > limits::SCHEDULES {
        let message = format!("the task has {} schedules; the limit is {}", schedules.len(), limits::SCHEDULES);
        return Err(Rejection::new(Code::LimitExceeded, message).with_field("schedules"));
    }
    let rules = schedules.iter().enumerate().map(|(index, schedule)| {
        Rule::compile(schedule, start_at, anchors).map_err(|rejection| in_schedule(index, rejection))
    });
    rules.collect()
}

/// Makes a rejection's field relative to the task.
fn in_schedule(index: usize, rejection: Rejection) -> Rejection {
    let field = rejection.field.as_deref().map_or(String::new(), |field| format!(".{field}"));
    rejection.with_field(format!("schedules[{index}]{field}"))
}

fn check_calendar_rules(base: &Schedule, rules: &CalendarRules) -> Result<(), Rejection> {
    let count = rules.names().count();
    let max = limits::SCHEDULE_CALENDARS;
    if base.is_once() || base.calendars().is_some() {
        return Err(Rejection::new(Code::InvalidSchedule, "calendars apply only to every, cron and repeat"));
    }
    if count == 0 {
        let message = "shift needs a calendar that says which days are working days: add only_in or except_in";
        return Err(Rejection::new(Code::InvalidSchedule, message).with_field("shift"));
    }
    if count > max {
        let message = format!("the schedule names {count} calendars; the limit is {max}");
        return Err(Rejection::new(Code::LimitExceeded, message));
    }
    Ok(())
}

impl Rule {
    fn compile(schedule: &Schedule, start_at: Option<Timestamp>, anchors: Anchors) -> Result<Self, Rejection> {
        match schedule {
            Schedule::At(at) if *at > Timestamp::LAST => Err(too_late("at")),
            Schedule::At(at) => Ok(Self::Once(*at)),
            // Even a zero delay must fall after `since`, like every occurrence except those of `at`.
            Schedule::Delay(delay) => match anchors.since.saturating_add(Millis(delay.0.max(1))) {
                at if at > Timestamp::LAST => Err(too_late("delay")),
                at => Ok(Self::Once(at)),
            },
            Schedule::Every(period) if *period < limits::EVERY_MIN => {
                let message = format!("every {period} is shorter than {}", limits::EVERY_MIN);
                Err(Rejection::new(Code::LimitExceeded, message).with_field("every"))
            }
            Schedule::Every(period) => {
                let first = start_at.unwrap_or_else(|| anchors.created_at.saturating_add(*period));
                Ok(Self::Every { first, period: *period })
            }
            Schedule::Cron { expression, time_zone, dst } => {
                check_length("cron", expression)?;
                check_length("time_zone", time_zone)?;
                Ok(Self::Cron(Box::new(Cron::compile(expression, time_zone, *dst, anchors.spread)?)))
            }
            Schedule::Repeat(text) => {
                check_length("repeat", text)?;
                let repeat = Repeat::compile(text).map_err(|rejection| rejection.with_field("repeat"))?;
                Ok(Self::Repeat(Box::new(repeat)))
            }
            Schedule::OnCalendars(base, rules) => {
                check_calendar_rules(base, rules)?;
                Self::compile(base, start_at, anchors)
            }
        }
    }

    fn next_after(&self, after: Timestamp, since: Timestamp) -> Option<Timestamp> {
        let later = after.max(since);
        let next = match self {
            Self::Once(at) => Some(*at).filter(|at| *at > after),
            Self::Every { first, period } => every_after(*first, *period, later),
            Self::Cron(cron) => cron.next_after(later),
            Self::Repeat(repeat) => repeat.next_after(later),
        };
        next.filter(|next| *next <= Timestamp::LAST)
    }
}

fn every_after(first: Timestamp, period: Millis, after: Timestamp) -> Option<Timestamp> {
    if first > after {
        return Some(first);
    }
    let elapsed = i128::from(after.as_millis()) - i128::from(first.as_millis());
    let period = i128::from(period.0);
    let next = i128::from(first.as_millis()) + (elapsed / period + 1) * period;
    i64::try_from(next).ok().map(Timestamp::from_millis)
}

/// Returns the occurrence after this one, for a plan with a constant period ([`Plan::period`]).
pub fn following(occurrence: Next, period: Millis) -> Option<Next> {
    let scheduled_at = occurrence.scheduled_at.saturating_add(period);
    // The difference is exactly the jitter, because such a plan has no occurrence before its version was written.
    let jitter = occurrence.due_at.since(occurrence.scheduled_at);
    let next = Next { scheduled_at, due_at: scheduled_at.saturating_add(jitter) };
    Some(next).filter(|next| next.scheduled_at <= Timestamp::LAST)
}

/// The first instant after the last one that can be scheduled.
const AFTER_LAST: Timestamp = Timestamp::from_millis(Timestamp::LAST.as_millis() + 1);

fn check_length(field: &str, text: &str) -> Result<(), Rejection> {
    if text.len() <= limits::SCHEDULE_BYTES {
        return Ok(());
    }
    let message = format!("the text has {} bytes; the limit for a schedule is {}", text.len(), limits::SCHEDULE_BYTES);
    Err(Rejection::new(Code::LimitExceeded, message).with_field(field))
}

fn too_late(field: &str) -> Rejection {
    let message = format!("falls after {}, the last instant that can be scheduled", Timestamp::LAST);
    Rejection::new(Code::InvalidSchedule, message).with_field(field)
}

/// Parses a command-line argument as an ISO 8601 interval, or else as a cron expression in `time_zone`. Checks
/// everything that does not depend on the current time.
pub fn parse_expression(text: &str, time_zone: &str, dst: Dst) -> Result<Schedule, Rejection> {
    let text = text.trim();
    check_length("expression", text)?;
    let is_date = |length: usize| text.get(..length).is_some_and(|start| start.parse::<jiff::civil::Date>().is_ok());
    if (text.starts_with('R') || is_date("2026-12-25".len()) || is_date("20261225".len())) && text.contains('/') {
        Repeat::compile(text)?.check_offset()?;
        return Ok(Schedule::Repeat(text.into()));
    }
    Cron::compile(text, time_zone, dst, 0)?;
    Ok(Schedule::Cron { expression: text.into(), time_zone: time_zone.into(), dst })
}

/// Formats an instant as RFC 3339 in its schedule's zone.
pub fn render(schedule: &Schedule, instant: Timestamp) -> String {
    zone::render(instant, &zone_of(schedule))
}

/// Returns a schedule's zone: the cron time zone, the zone or offset of a repeat's start, or else UTC.
pub fn zone_of(schedule: &Schedule) -> TimeZone {
    let zone = match schedule {
        Schedule::OnCalendars(base, _) => Some(zone_of(base)),
        Schedule::Cron { expression, time_zone, .. } => {
            cron::split_zone(expression, time_zone).ok().map(|(zone, _)| zone)
        }
        Schedule::Repeat(text) => Repeat::compile(text).ok().map(|repeat| repeat.zone().clone()),
        Schedule::At(_) | Schedule::Delay(_) | Schedule::Every(_) => None,
    };
    zone.unwrap_or(TimeZone::UTC)
}
