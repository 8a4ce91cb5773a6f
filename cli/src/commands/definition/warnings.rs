//! Warnings about flags of an update that do not take effect as they were typed. The cluster warns of the rest, but it
//! sees only the new definition, and not which of its values were given.

use campanile_definitions::crontab::QUEUE_LABEL;
use campanile_model::{Delivery, Overlap, Retry, TaskSpec};

use super::{Definition, kind};

impl Definition {
    pub fn update_warnings(&self, name: &str, before: &TaskSpec, after: &TaskSpec) -> Vec<String> {
        let mut warnings = Vec::new();
        let has_kind = |spec: &TaskSpec, wanted: &str| spec.schedules.iter().any(|schedule| kind(schedule) == wanted);
        let has_new_kind = after.schedules.iter().any(|schedule| !has_kind(before, kind(schedule)));
        if has_new_kind && self.file.is_none() {
            for old in after.schedules.iter().filter(|schedule| !self.gives(kind(schedule))) {
                warnings.push(format!(
                    "the task also keeps its schedule \"{}\"; `campanile task update {name} --remove {}` removes it",
                    campanile_timer::describe(old),
                    kind(old)
                ));
            }
        }
        let default_attempts = Retry::default().max_attempts;
        if after.delivery == Delivery::AtMostOnce && self.flags.max_attempts == Some(default_attempts) {
            warnings.push(format!(
                "a run gets one attempt, not {default_attempts}, because its delivery is at_most_once; retries need \
                 at_least_once"
            ));
        }
        if after.labels.contains_key(QUEUE_LABEL) && may_outlast_outages(before) && !may_outlast_outages(after) {
            warnings.push(format!(
                "from now on, {name} is killed when its agent reaches no node for a lease, also with --outlast-outages: \
                 that needs at_most_once, and neither `overlap` nor `concurrency`"
            ));
        }
        warnings
    }

    /// Returns whether the flags give a schedule of this kind.
    fn gives(&self, kind: &str) -> bool {
        let flags = &self.flags;
        let given = [
            ("cron", flags.cron.len()),
            ("at", flags.at.len()),
            ("delay", flags.delay.len()),
            ("every", flags.every.len()),
            ("repeat", flags.repeat.len()),
        ];
        given.into_iter().any(|(flag, count)| flag == kind && count > 0)
    }
}

fn may_outlast_outages(spec: &TaskSpec) -> bool {
    spec.delivery == Delivery::AtMostOnce && spec.overlap == Overlap::Allow && spec.concurrency.is_none()
}
