//! A task's schedules as the user wrote them. The `timer` crate computes their instants.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::calendar::{CalendarRules, Shift};

use crate::{Millis, Timestamp};

/// What happens to a cron time in a daylight-saving gap or fold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Dst {
    /// Debian cron: fixed times in a gap run just after it and once in a fold (the first pass);
    /// wildcards follow the clock.
    #[default]
    Vixie,
    /// Times in a gap do not run; times in a fold run once, the first pass.
    Skip,
    /// Times in a gap do not run; times in a fold run in both passes.
    Twice,
}

/// One schedule of a task.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(try_from = "ScheduleJson", into = "ScheduleJson")]
pub enum Schedule {
    /// Once, at an instant. One in the past fires at once.
    At(Timestamp),
    /// Once, this long after the task's schedules were set.
    Delay(Millis),
    /// At a fixed interval, anchored at the task's `start_at`, else at its creation; the first firing is one interval
    /// after the anchor (at the anchor itself when it is `start_at`), and updates do not move it.
    Every(Millis),
    /// A cron expression of five, six (seconds first) or seven (years last) fields in a time zone.
    Cron { expression: String, time_zone: String, dst: Dst },
    /// ISO 8601: `R[n]/start/period`, `R[n]/start/end`, or a single interval, which occurs at its start.
    Repeat(String),
    /// An `every`, `cron` or `repeat` schedule that calendars limit. See [`Schedule::with_calendars`].
    OnCalendars(Box<Schedule>, Box<CalendarRules>),
}

impl Schedule {
    /// Returns whether the schedule fires at most once.
    pub fn is_once(&self) -> bool {
        matches!(self, Self::At(_) | Self::Delay(_))
    }

    /// Replaces the schedule's calendar rules. Empty rules remove them.
    #[must_use]
    pub fn with_calendars(self, rules: CalendarRules) -> Self {
        let base = if let Self::OnCalendars(base, _) = self { *base } else { self };
        if rules == CalendarRules::default() { base } else { Self::OnCalendars(Box::new(base), Box::new(rules)) }
    }

    /// Returns the schedule without its calendar rules.
    pub fn base(&self) -> &Self {
        if let Self::OnCalendars(base, _) = self { base } else { self }
    }

    /// Like [`Schedule::base`], but mutable.
    pub fn base_mut(&mut self) -> &mut Self {
        if let Self::OnCalendars(base, _) = self { base } else { self }
    }

    pub fn calendars(&self) -> Option<&CalendarRules> {
        if let Self::OnCalendars(_, rules) = self { Some(rules) } else { None }
    }
}

/// The JSON form: an object with exactly one of the kinds as key.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ScheduleJson {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    delay: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    every: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cron: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    repeat: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    time_zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dst: Option<Dst>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    only_in: Option<Names>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    except_in: Option<Names>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shift: Option<Shift>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "expected the name of a calendar, or a list of names")]
enum Names {
    One(String),
    Several(Vec<String>),
}

impl Names {
    fn from_list(mut names: Vec<String>) -> Option<Self> {
        if names.len() > 1 { Some(Self::Several(names)) } else { names.pop().map(Self::One) }
    }

    fn into_list(self) -> Vec<String> {
        match self {
            Self::One(name) => vec![name],
            Self::Several(names) => names,
        }
    }
}

impl TryFrom<ScheduleJson> for Schedule {
    type Error = String;

    fn try_from(json: ScheduleJson) -> Result<Self, String> {
        let ScheduleJson { at, delay, every, cron, repeat, time_zone, dst, only_in, except_in, shift } = json;
        let [only_in, except_in] = [only_in, except_in].map(|names| names.map(Names::into_list).unwrap_or_default());
        if cron.is_none() {
            if time_zone.is_some() {
                return Err("time_zone is only valid in a cron schedule".into());
            }
            if dst.is_some() {
                return Err("dst is only valid in a cron schedule".into());
            }
        }
        let schedule: Result<Self, String> = match (at, delay, every, cron, repeat) {
            (Some(at), None, None, None, None) => Ok(Self::At(at)),
            (None, Some(delay), None, None, None) => Ok(Self::Delay(delay)),
            (None, None, Some(every), None, None) => Ok(Self::Every(every)),
            (None, None, None, Some(expression), None) => Ok(Self::Cron {
                expression,
                time_zone: time_zone.unwrap_or_else(|| "UTC".into()),
                dst: dst.unwrap_or_default(),
            }),
            (None, None, None, None, Some(repeat)) => Ok(Self::Repeat(repeat)),
            _ => Err("a schedule needs exactly one of at, delay, every, cron and repeat".into()),
        };
        Ok(schedule?.with_calendars(CalendarRules { only_in, except_in, shift }))
    }
}

impl From<Schedule> for ScheduleJson {
    fn from(schedule: Schedule) -> Self {
        let mut json = Self::default();
        match schedule {
            Schedule::At(at) => json.at = Some(at),
            Schedule::Delay(delay) => json.delay = Some(delay),
            Schedule::Every(every) => json.every = Some(every),
            Schedule::Cron { expression, time_zone, dst } => {
                json.cron = Some(expression);
                json.time_zone = Some(time_zone);
                json.dst = Some(dst);
            }
            Schedule::Repeat(repeat) => json.repeat = Some(repeat),
            Schedule::OnCalendars(base, rules) => {
                let CalendarRules { only_in, except_in, shift } = *rules;
                let [only_in, except_in] = [only_in, except_in].map(Names::from_list);
                json = Self { only_in, except_in, shift, ..Self::from(*base) };
            }
        }
        json
    }
}
