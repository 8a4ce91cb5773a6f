//! Warns of an update that takes from an imported task what cron gave it.

use campanile_definitions::crontab::QUEUE_LABEL;
use campanile_model::{Delivery, Overlap, TaskSpec};

pub fn update_warning(name: &str, before: &TaskSpec, after: &TaskSpec) -> Option<String> {
    (after.labels.contains_key(QUEUE_LABEL) && may_outlast_outages(before) && !may_outlast_outages(after)).then(|| {
        format!(
            "from now on, {name} is killed when its agent reaches no node for a lease, also with --outlast-outages: \
             that needs at_most_once, and neither `overlap` nor `concurrency`"
        )
    })
}

fn may_outlast_outages(spec: &TaskSpec) -> bool {
    spec.delivery == Delivery::AtMostOnce && spec.overlap == Overlap::Allow && spec.concurrency.is_none()
}
