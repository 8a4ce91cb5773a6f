//! Checks that no run fires or is delivered before it is due, and that no run is due before its scheduled time.
//!
//! Fires and deliveries are compared with true time, allowing for the clock error that the history declares. A run's
//! `fired_at` must also equal the timestamp of the log entry that fired it.

use campanile_model::Timestamp;

use super::index::Facts;
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("never_early");
    for (id, run) in &facts.runs {
        let mut due = None;
        if let Some(fire) = run.rows.first() {
            let row = fire.value;
            let at = facts.latest_clock(fire.t);
            due = Some(row.due_at);
            report.check(row.fired_at >= row.due_at, fire.t, || {
                format!("run {id} was due at {}, but its fired_at is {}", row.due_at, row.fired_at)
            });
            report.check(row.due_at >= row.occurrence.scheduled_at, fire.t, || {
                format!(
                    "run {id} was scheduled for {}, but was due earlier, at {}",
                    row.occurrence.scheduled_at, row.due_at
                )
            });
            report.check(at >= row.due_at, fire.t, || {
                format!("run {id} was due at {}, but fired when no clock could be past {at}", row.due_at)
            });
            if let Some(entry) = facts.entry(row.index) {
                report.check(entry.time == row.fired_at, fire.t, || {
                    format!(
                        "run {id} has fired_at {}, but its entry {} has timestamp {}",
                        row.fired_at, row.index, entry.time
                    )
                });
            }
        } else if let Some(view) = run.final_view.map(|view| view.value) {
            due = Some(view.due_at);
            report.check(view.fired_at >= view.due_at && view.due_at >= view.scheduled_at, 0, || {
                format!(
                    "run {id} has its times out of order: scheduled_at {}, due_at {}, fired_at {}",
                    view.scheduled_at, view.due_at, view.fired_at
                )
            });
        }
        for delivered in &run.deliveries {
            let due: Timestamp = due.unwrap_or(delivered.event.scheduled_at).max(delivered.event.scheduled_at);
            let at = facts.latest_clock(delivered.t);
            report.check(at >= due, delivered.t, || {
                format!("run {id} was due at {due}, but was delivered when no clock could be past {at}")
            });
        }
    }
    report.finish_if_any("runs")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    const NAME: &str = "never_early";

    #[test]
    fn early_fire_is_a_violation() {
        let on_time = fired(5, 10);
        accepts(NAME, Script::new().at(10_000).entry(5).row(&on_time));
        refuses(NAME, Script::new().at(9_999).row(&on_time));
        accepts(NAME, Script::new().clock_error(1).at(9_999).row(&on_time));
        refuses(NAME, Script::new().at(10_000).row(&changed(&on_time, |row| row.fired_at = second(9))));
        let early_jitter = changed(&on_time, |row| row.due_at = second(9));
        refuses(NAME, Script::new().at(10_000).row(&early_jitter));
        refuses(NAME, Script::new().real().final_run(&early_jitter));
    }

    #[test]
    fn fired_at_must_equal_the_entry_timestamp() {
        refuses(NAME, Script::new().at(11_000).entry(5).row(&fired(5, 10)));
    }

    #[test]
    fn early_delivery_is_a_violation() {
        let run = fired(5, 10);
        refuses(NAME, Script::new().real().at(9_990).deliver(1, &run));
        accepts(NAME, Script::new().real().at(10_000).deliver(1, &run));
        // Jitter is known from the final state.
        let jittered = changed(&run, |row| row.due_at = second(12));
        refuses(NAME, Script::new().real().at(10_000).deliver(1, &jittered).final_run(&jittered));
    }
}
