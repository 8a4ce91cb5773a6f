//! Warnings about definitions that are right, but unusual.

use std::collections::BTreeSet;

use campanile_model::api::Warning;
use campanile_model::json::Text;
use campanile_model::{
    CalendarSpec, Join, Millis, Overlap, Schedule, Step, TaskChange, TaskReply, TaskSpec, TaskStatus, Timestamp, limits,
};
use campanile_timer::Calendar;

/// Returns the warnings that need nothing but the definition.
pub fn warnings(spec: &TaskSpec) -> Vec<Warning> {
    let of_schedule = |(position, schedule): (usize, &Schedule)| -> Vec<Warning> {
        if matches!(schedule.base(), Schedule::Repeat(text) if !text.starts_with('R')) {
            let message = "an interval without R fires once, at its start; to fire throughout it, use `every` or `cron` \
                           with `start_at` and `end_at`";
            return vec![Warning::new("fires_once", message).with_field(format!("schedules[{position}].repeat"))];
        }
        let Schedule::Cron { expression, .. } = schedule.base() else { return Vec::new() };
        let warning = |message| Warning {
            code: "as_in_cron".into(),
            message,
            field: Some(format!("schedules[{position}].cron")),
        };
        campanile_timer::cron_warning(expression).into_iter().map(warning).collect()
    };
    let of_schedules = spec.schedules.iter().enumerate().flat_map(of_schedule);
    of_schedules.chain(races_with_undos(spec)).collect()
}

/// Warns of a race between steps that have undos: a loser that succeeds too is not undone.
fn races_with_undos(spec: &TaskSpec) -> Vec<Warning> {
    let Some(workflow) = spec.target.workflow() else { return Vec::new() };
    let with_undo: BTreeSet<&String> =
        workflow.steps.iter().filter(|(_, step)| step.undo.is_some()).map(|(name, _)| name).collect();
    let warning = |(name, step): &(String, Step)| {
        let need = step.needs.iter().find(|need| step.join == Join::First && with_undo.contains(need))?;
        let message = format!(
            "step {need:?} may succeed although another was first, and a run that succeeds undoes nothing; to take \
             that back, add a step with an `if` on its state"
        );
        Some(Warning::new("loser_not_undone", message).with_field(format!("target.workflow.steps.{name}.join")))
    };
    workflow.steps.iter().filter_map(warning).collect()
}

/// Warns about a calendar whose listed days have run out, or soon will.
pub fn calendar_warnings(spec: &CalendarSpec, now: Timestamp) -> Vec<Warning> {
    let Ok(calendar) = Calendar::compile(spec) else { return Vec::new() };
    let warning = |(field, last)| {
        let message = format!(
            "the calendar runs out: the last of its `{field}` is on {last}; add later days, or remove those that have passed"
        );
        Warning::new("calendar_runs_out", message).with_field(field)
    };
    calendar.lists_ending_before(now.saturating_add(limits::CALENDAR_NOTICE)).into_iter().map(warning).collect()
}

/// Warns where `CRON_TZ=` overrides a `time_zone`. Needs the schedules as `written`, because only the raw JSON
/// distinguishes an explicit UTC from the default.
pub(super) fn overridden_zones(written: Option<Text<'_>>) -> Vec<Warning> {
    let warning = |(position, schedule): (usize, Text<'_>)| {
        let fields = schedule.fields()?;
        let text = |name: &str| fields.get(name)?.read::<String>().ok();
        let message = campanile_timer::overridden_zone(&text("cron")?, &text("time_zone")?)?;
        Some(Warning::new("zone_overridden", message).with_field(format!("schedules[{position}].time_zone")))
    };
    let schedules = written.filter(|text| text.as_str().contains("TZ=")).and_then(Text::items);
    schedules.into_iter().flatten().enumerate().filter_map(warning).collect()
}

/// A definition's `at` schedules that were in the past when it was written, and the settings that decide whether they
/// fire.
#[derive(Debug, Default)]
pub struct PastInstants {
    /// The index of each schedule, and its instant.
    instants: Vec<(usize, Timestamp)>,
    start_at: Option<Timestamp>,
    end_at: Option<Timestamp>,
    jitter: Millis,
    remaining: Option<u32>,
    overlap: Overlap,
    has_dedup: bool,
    one_shot: bool,
}

impl PastInstants {
    pub fn of(spec: &TaskSpec, now: Timestamp) -> Self {
        let TaskSpec { start_at, end_at, jitter, remaining, overlap, .. } = *spec;
        let past = spec.schedules.iter().enumerate().filter_map(|(position, schedule)| match schedule {
            Schedule::At(at) if *at < now => Some((position, *at)),
            _ => None,
        });
        let has_dedup = spec.dedup.is_some();
        Self {
            instants: past.collect(),
            start_at,
            end_at,
            jitter,
            remaining,
            overlap,
            has_dedup,
            one_shot: spec.is_one_shot(),
        }
    }

    /// Returns a warning for each instant. The text is derived from the next occurrence in the log's reply, so it
    /// matches what happens.
    ///
    /// A request repeated under its idempotency key gets the original reply. An instant that has passed only since then
    /// gets no warning.
    pub fn warnings(&self, reply: &TaskReply) -> Vec<Warning> {
        let was_past = |at: Timestamp| reply.next.is_none_or(|next| at < next.due_at);
        let past = self.instants.iter().filter(|(_, at)| was_past(*at));
        past.map(|(position, at)| {
            let message = format!("{at} is in the past: {}", self.outcome(*at, reply));
            Warning { code: "past_at".into(), message, field: Some(format!("schedules[{position}].at")) }
        })
        .collect()
    }

    fn outcome(&self, at: Timestamp, reply: &TaskReply) -> String {
        let is_within =
            |at: Timestamp| self.start_at.is_none_or(|from| at >= from) && self.end_at.is_none_or(|to| at < to);
        if !is_within(at) {
            return "it is outside start_at and end_at, so the task does not fire then".into();
        }
        let Some(next) = reply.next.filter(|next| next.scheduled_at <= at) else {
            return "the task has already processed it or is finished, and does not fire then".into();
        };
        let before = |other: &Timestamp| (next.scheduled_at..at).contains(other) && is_within(*other);
        // Two schedules with the same instant are one occurrence.
        let before: BTreeSet<Timestamp> = self.instants.iter().map(|(_, other)| *other).filter(before).collect();
        let is_first = before.is_empty() && reply.change == TaskChange::Created;
        match self.jitter {
            _ if reply.status == TaskStatus::Paused && self.one_shot => {
                "the task is paused, and fires when it is resumed".into()
            }
            Millis(0) if reply.status == TaskStatus::Paused => "the task is paused, and does not fire then".into(),
            jitter if reply.status == TaskStatus::Paused => {
                format!("the task is paused, and fires only if it is resumed within its jitter, {jitter}")
            }
            _ if self.remaining.is_some_and(|remaining| before.len() >= remaining as usize) => {
                "earlier occurrences use up `remaining`, so the task does not fire then".into()
            }
            _ if self.overlap != Overlap::Allow && !is_first => {
                "it is due, and `overlap` decides whether the task fires".into()
            }
            // Another task may hold the dedup key.
            _ if self.has_dedup => "it is due, and `dedup` decides whether the task fires".into(),
            Millis(0) => "the task fires at once".into(),
            jitter => format!("the task fires within its jitter, {jitter}"),
        }
    }
}

/// Warns that updating a finished task does not restart its `delay` schedules. Skips a delay that would reach past
/// `end_at`, because it may never have fired.
pub fn spent_delays(spec: &TaskSpec, now: Timestamp) -> Vec<Warning> {
    let may_fire = |delay: Millis| spec.end_at.is_none_or(|end| now.saturating_add(delay) < end);
    let delays = spec.schedules.iter().enumerate();
    let delays = delays.filter(|(_, schedule)| matches!(schedule, Schedule::Delay(delay) if may_fire(*delay)));
    let message =
        "this delay has already fired; change the schedules to restart it, or trigger the task to run it again";
    let warning = |(position, _): (usize, &Schedule)| Warning {
        code: "has_come".into(),
        message: message.into(),
        field: Some(format!("schedules[{position}].delay")),
    };
    delays.map(warning).collect()
}

#[cfg(test)]
mod tests {
    use campanile_model::{Dedup, DedupMode, HttpTarget, LogPosition, Next, Target, TaskId};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

    fn ago(seconds: u64) -> Timestamp {
        NOW.saturating_sub(Millis::from_secs(seconds))
    }

    fn at(instants: &[Timestamp]) -> TaskSpec {
        let schedules = instants.iter().copied().map(Schedule::At).collect();
        TaskSpec::plain(schedules, Target::Http(HttpTarget::new("http://a/")))
    }

    /// Builds the reply to a write whose next occurrence is `next`, due at once.
    fn reply(change: TaskChange, next: Option<Timestamp>) -> TaskReply {
        let next = next.map(|scheduled_at| Next { scheduled_at, due_at: NOW });
        let status = if next.is_some() { TaskStatus::Active } else { TaskStatus::Finished };
        TaskReply { id: TaskId::at(LogPosition::new(1, 0)), version: 1, change, status, next, cancelled: 0 }
    }

    /// Returns, in schedule order, whether each warning says that the task fires.
    fn fires(spec: &TaskSpec, reply: &TaskReply) -> Vec<bool> {
        let warnings = PastInstants::of(spec, NOW).warnings(reply);
        warnings.iter().map(|warning| !warning.message.ends_with("does not fire then")).collect()
    }

    #[test]
    fn an_instant_in_the_past_fires_when_the_warning_says() {
        let created = reply(TaskChange::Created, Some(ago(60)));
        let mut spec = at(&[ago(60)]);
        let message =
            |spec: &TaskSpec, reply: &TaskReply| PastInstants::of(spec, NOW).warnings(reply).remove(0).message;
        assert!(message(&spec, &created).ends_with("fires at once"));
        let paused = TaskReply { status: TaskStatus::Paused, ..created.clone() };
        assert!(message(&spec, &paused).ends_with("fires when it is resumed"));
        spec.jitter = Millis::from_hours(1);
        assert!(message(&spec, &created).ends_with("fires within its jitter, 1h"));
        assert!(message(&spec, &paused).ends_with("fires when it is resumed"));
        spec.start_at = Some(NOW);
        assert!(message(&spec, &created).ends_with("does not fire then"));
    }

    #[test]
    fn the_warning_follows_the_next_occurrence() {
        let spec = at(&[ago(10), ago(60), ago(30), ago(30)]);
        for change in [TaskChange::Created, TaskChange::Updated] {
            assert_eq!(fires(&spec, &reply(change, Some(ago(60)))), [true; 4]);
            assert_eq!(fires(&spec, &reply(change, Some(ago(30)))), [true, false, true, true]);
            assert_eq!(fires(&spec, &reply(change, None)), [false; 4]);
        }
        let twice = TaskSpec { remaining: Some(2), ..spec };
        assert_eq!(fires(&twice, &reply(TaskChange::Created, Some(ago(60)))), [false, true, true, true]);
        let alone = TaskSpec { overlap: Overlap::Skip, ..at(&[ago(60), ago(30)]) };
        let warnings = PastInstants::of(&alone, NOW).warnings(&reply(TaskChange::Created, Some(ago(60))));
        assert!(warnings[0].message.ends_with("fires at once"), "{warnings:?}");
        assert!(warnings[1].message.contains("`overlap` decides"), "{warnings:?}");
        let dedup = Some(Dedup { key: "k".into(), ttl: Millis::from_secs(60), mode: DedupMode::Reject });
        let shared = TaskSpec { dedup, ..at(&[ago(60)]) };
        let warnings = PastInstants::of(&shared, NOW).warnings(&reply(TaskChange::Created, Some(ago(60))));
        assert!(warnings[0].message.contains("`dedup` decides"), "{warnings:?}");
    }

    #[test]
    fn an_instant_that_passed_after_the_first_reply_gets_no_warning() {
        let first = |due_at| {
            let next = Some(Next { scheduled_at: ago(60), due_at });
            let reply = TaskReply { next, ..reply(TaskChange::Created, None) };
            PastInstants::of(&at(&[ago(60)]), NOW).warnings(&reply).len()
        };
        assert_eq!((first(NOW), first(ago(60))), (1, 0));
    }
}
