//! The `next` command: computes the next occurrences of an expression locally, with the same code that the nodes use.

use campanile_model::{Dst, Schedule, TaskSpec, Timestamp};
use campanile_timer::{Anchors, Plan, cron_ambiguity, cron_warning, describe, parse_expression, render, zone_of};
use clap::Args;
use serde::Serialize;

use super::failure::Failure;
use super::output::Output;
use super::times::{Clock, When};
use super::words::{DST, words};

#[derive(Debug, Args)]
pub struct Next {
    /// A cron expression of 5, 6 (seconds first) or 7 (year last) fields, a nickname such as @daily, or an ISO 8601
    /// interval such as R3/2026-01-31T09:00:00+08:00/P1M, R/START/END or START/END
    #[arg(value_name = "EXPR")]
    expression: String,

    /// Time zone of a cron expression [default: UTC]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,

    /// How many occurrences to show
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    count: u16,

    /// Show occurrences after this time: a date or time in the schedule's zone, a duration from now, or an instant
    /// [default: now]
    #[arg(long, value_name = "TIME")]
    after: Option<When>,

    /// How to treat a time that a clock change skips or repeats
    #[arg(long, value_name = "POLICY", default_value = "vixie", value_parser = words::<Dst>(DST))]
    dst: Dst,
}

/// One occurrence.
#[derive(Debug, Serialize)]
struct Occurrence {
    /// The instant, with the UTC offset of the schedule's time zone.
    at: String,
    utc: Timestamp,
}

impl Next {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        let schedule = parse_expression(&self.expression, self.tz.as_deref().unwrap_or("UTC"), self.dst)?;
        let clock = Clock::new(zone_of(&schedule));
        let after = self.after.map_or(clock.now, |after| clock.future(after));
        if let Some(warning) = self.tz.and_then(|zone| campanile_timer::overridden_zone(&self.expression, &zone)) {
            output.note(&format!("warning: {warning}"));
        }
        let occurrences = upcoming(&schedule, after, usize::from(self.count))?;
        for warning in cron_warning(&self.expression).into_iter().chain(cron_ambiguity(&self.expression)) {
            output.note(&format!("warning: {warning}"));
        }
        // Standard output has only the times, for programs.
        output.note(&describe(&schedule));
        output.print(&occurrences, |occurrences| {
            occurrences.iter().map(|occurrence| format!("{}\n", occurrence.at)).collect()
        })?;
        if occurrences.len() < usize::from(self.count) {
            output.flush()?;
            output.note("no further occurrences");
        }
        Ok(())
    }
}

/// Returns up to `count` occurrences of a schedule, as if its task were created at `after`.
fn upcoming(schedule: &Schedule, after: Timestamp, count: usize) -> Result<Vec<Occurrence>, Failure> {
    let anchors = Anchors::new(after, 0);
    let spec = TaskSpec::new(vec![schedule.clone()], super::definition::http_target(String::new()));
    let plan = Plan::compile(&spec, anchors).map_err(|rejection| {
        // Drop the field path: the user gave an expression, not a task.
        Failure::rejected(rejection.code, rejection.message)
    })?;
    let instants = std::iter::successors(plan.next_after(after), |previous| plan.next_after(*previous));
    Ok(instants.take(count).map(|at| Occurrence { at: render(schedule, at), utc: at }).collect())
}
