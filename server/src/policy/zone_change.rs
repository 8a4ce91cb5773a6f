//! Continues a task in local time when an update moves its cron schedules to another zone, so that the day of the
//! update is neither repeated nor skipped.

use campanile_model::{Millis, Schedule, TaskSpec, Timestamp};
use campanile_timer::{Anchors, Plan, zone_of};

/// Returns the instant after which the new version's occurrences come, if the update changes only zones.
///
/// For `0 9 * * *` in UTC: moved to New York at 10:00, it has fired today, and next fires tomorrow. Moved to Berlin at
/// 08:30, it has not, and 09:00 has passed there, so it fires at once.
pub fn since(old: &TaskSpec, new: &TaskSpec, anchors: Anchors, decided_until: Timestamp) -> Option<Timestamp> {
    let now = anchors.version_at;
    let ahead = ahead_ms(&old.schedules, &new.schedules, now)?;
    let shift = Millis(ahead.unsigned_abs());
    let from = now.saturating_sub(shift).max(anchors.created_at).max(decided_until);
    let plan = Plan::compile_existing(new, Anchors { since: from, ..anchors }).ok()?;
    // Such a task has no time of day to keep.
    if plan.has_every_hour() {
        return None;
    }
    if ahead < 0 {
        return Some(decided_until.saturating_add(shift).max(now));
    }
    let passed = std::iter::successors(plan.next_after(from), |at| plan.next_after(*at)).take_while(|at| *at <= now);
    Some(passed.last()?.saturating_sub(Millis(1)))
}

/// Returns how far local time moves ahead, if the schedules differ only in their zones, and all by the same amount.
fn ahead_ms(old: &[Schedule], new: &[Schedule], now: Timestamp) -> Option<i64> {
    let now = now.to_jiff().filter(|_| old.len() == new.len())?;
    let mut shifts = old.iter().zip(new).map(|(old, new)| match (old.base(), new.base()) {
        (Schedule::Cron { expression: before, .. }, Schedule::Cron { expression: after, .. }) if before == after => {
            Some(zone_of(new).to_offset(now).seconds() - zone_of(old).to_offset(now).seconds())
        }
        _ => None,
    });
    let seconds = shifts.next()?.filter(|seconds| *seconds != 0)?;
    shifts.all(|other| other == Some(seconds)).then_some(i64::from(seconds) * 1000)
}

#[cfg(test)]
mod tests {
    use campanile_model::Dst;

    use super::*;
    use crate::testing::queue_task;

    /// Returns the first occurrence after a task in UTC, which has last fired at `fired`, has moved to a zone at `now`.
    fn next(expression: &str, zone: &str, fired: &str, now: &str) -> String {
        let at = |text: &str| format!("2027-01-{text}:00Z").parse::<Timestamp>().unwrap();
        let [old, new] = ["UTC", zone].map(|zone| {
            let cron = Schedule::Cron { expression: expression.into(), time_zone: zone.into(), dst: Dst::default() };
            TaskSpec { schedules: vec![cron], ..queue_task() }
        });
        let anchors = Anchors { created_at: at("01T00:00"), ..Anchors::new(at(now), 0) };
        let since = since(&old, &new, anchors, at(fired)).unwrap_or(at(now));
        let next = Plan::compile(&new, Anchors { since, ..anchors }).unwrap().first(at(fired)).unwrap();
        next.scheduled_at.to_string()[8..16].to_owned()
    }

    #[test]
    fn the_day_of_the_change_fires_once() {
        for (expression, zone, fired, now, expected) in [
            ("0 9 * * *", "America/New_York", "05T09:00", "05T10:00", "06T14:00"),
            ("0 9 * * *", "America/New_York", "04T09:00", "05T08:00", "05T14:00"),
            ("0 9 * * *", "Europe/Berlin", "04T09:00", "05T08:30", "05T08:00"),
            ("0 9 * * *", "Europe/Berlin", "04T09:00", "05T07:30", "05T08:00"),
            ("0 9 * * *", "Europe/Berlin", "05T09:00", "05T09:30", "06T08:00"),
            ("0 2 * * *", "Asia/Tokyo", "05T02:00", "05T20:00", "05T17:00"),
            ("0 * * * *", "America/New_York", "05T10:00", "05T10:30", "05T11:00"),
        ] {
            assert_eq!(next(expression, zone, fired, now), expected, "{expression} to {zone} at {now}");
        }
    }
}
