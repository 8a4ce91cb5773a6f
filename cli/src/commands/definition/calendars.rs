//! The flags that limit a task's schedules by calendars.

use campanile_model::{CalendarRules, Schedule, Shift};
use clap::Args;

use super::super::failure::Failure;
use super::super::words::words;

/// Each flag replaces its rule in all recurring schedules.
#[derive(Clone, Debug, Default, Args)]
pub struct CalendarFlags {
    /// Fire only at times in this calendar; repeatable
    #[arg(long, value_name = "CALENDAR", value_delimiter = ',', help_heading = "Schedule")]
    only_in: Vec<String>,
    /// Do not fire at times in this calendar; repeatable
    #[arg(long, value_name = "CALENDAR", value_delimiter = ',', help_heading = "Schedule")]
    except_in: Vec<String>,
    /// Move an occurrence on an excluded day to the next or the previous working day
    #[arg(long, value_name = "DIRECTION", value_parser = words::<Shift>(&["next", "previous"]))]
    #[arg(help_heading = "Schedule")]
    shift: Option<Shift>,
}

impl CalendarFlags {
    pub fn apply_to(self, schedules: &mut [Schedule]) -> Result<(), Failure> {
        let is_given = !self.only_in.is_empty() || !self.except_in.is_empty() || self.shift.is_some();
        if is_given && schedules.iter().all(Schedule::is_once) {
            let why = "--only-in, --except-in and --shift need a cron, every or repeat schedule, and the task has none";
            return Err(Failure::usage(why));
        }
        edit_rules(schedules, |rules| {
            for (names, given) in [(&mut rules.only_in, &self.only_in), (&mut rules.except_in, &self.except_in)] {
                if !given.is_empty() {
                    names.clone_from(given);
                }
            }
            rules.shift = self.shift.or(rules.shift);
        });
        Ok(())
    }
}

/// Removes a rule from all schedules. Returns whether any had it.
pub fn remove(field: &str, schedules: &mut [Schedule]) -> bool {
    let mut is_removed = false;
    edit_rules(schedules, |rules| {
        is_removed |= match field {
            "only-in" => !std::mem::take(&mut rules.only_in).is_empty(),
            "except-in" => !std::mem::take(&mut rules.except_in).is_empty(),
            "shift" => rules.shift.take().is_some(),
            _ => false,
        };
    });
    is_removed
}

fn edit_rules(schedules: &mut [Schedule], mut edit: impl FnMut(&mut CalendarRules)) {
    for schedule in schedules.iter_mut().filter(|schedule| !schedule.base().is_once()) {
        let mut rules = schedule.calendars().cloned().unwrap_or_default();
        edit(&mut rules);
        *schedule = schedule.clone().with_calendars(rules);
    }
}
