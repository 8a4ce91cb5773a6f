//! Finds the times of a cron schedule that a clock change skips or repeats, and says what the schedule does then.

use campanile_model::{Dst, Millis, Schedule, Timestamp};
use campanile_timer::{Plan, zone_of};

/// Returns a sentence for each clock change that affects the schedule. `compile` compiles a schedule for its task.
pub fn surprises(
    schedule: &Schedule,
    from: Timestamp,
    until: Timestamp,
    compile: impl Fn(&Schedule) -> Option<Plan>,
) -> Vec<String> {
    let (Schedule::Cron { expression, time_zone, .. }, Some(from)) = (schedule.base(), from.to_jiff()) else {
        return Vec::new();
    };
    let zone = zone_of(schedule);
    let changes = zone.following(from).map(|change| change.timestamp());
    let changes: Vec<jiff::Timestamp> = changes.take_while(|at| Timestamp::from_jiff(*at) <= until).collect();
    if changes.is_empty() {
        return Vec::new();
    }
    // In UTC, the expression gives the times on the clock, whether or not the zone has them.
    let on_clock = Schedule::Cron { expression: expression.clone(), time_zone: "UTC".into(), dst: Dst::default() };
    let (Some(on_clock), Some(plan)) = (compile(&on_clock), compile(schedule)) else { return Vec::new() };
    let shifted = |at: Timestamp, millis: i64| Timestamp::from_millis(at.as_millis() + millis);
    let fires_at = |at: Timestamp| plan.next_firing(shifted(at, -1)).is_some_and(|next| next.scheduled_at == at);
    let describe = |change: jiff::Timestamp| {
        let at = Timestamp::from_jiff(change);
        let just_before = at.saturating_sub(Millis(1000)).to_jiff()?;
        let [before, after] = [just_before, change].map(|at| i64::from(zone.to_offset(at).seconds()) * 1000);
        let time = on_clock.next_after(shifted(at, before.min(after) - 1))?;
        if time >= shifted(at, before.max(after)) {
            return None;
        }
        let what = if after < before {
            match [before, after].map(|offset| fires_at(shifted(time, -offset))) {
                [true, true] => "comes twice; the task fires both times".to_owned(),
                [false, false] => return None,
                _ => "comes twice; the task fires only once".to_owned(),
            }
        } else if fires_at(at) {
            format!("does not exist; the task fires at {}", zone.to_datetime(change).strftime("%H:%M"))
        } else {
            "does not exist; the task skips it".to_owned()
        };
        Some(format!("{} in {time_zone} {what}", time.to_jiff()?.strftime("%a %F %H:%M")))
    };
    changes.into_iter().filter_map(describe).collect()
}
