//! Turns a line of a crontab into a task.

use campanile_model::{Delivery, HttpTarget, Json, Millis, QueueTarget, Target, TaskSpec};

use super::{Entry, Job};

/// The label with the `--queue` of a task's import, which a webhook's target does not tell. Release 0.4 did not set it.
pub const QUEUE_LABEL: &str = "crontab-queue";

/// Returns the definition that a line gets when it is first imported.
pub fn task_of(entry: &Entry) -> TaskSpec {
    let new = |target| {
        let mut spec = TaskSpec::new(entry.schedules(), target);
        // A line was written for its time of day, and cron makes up for nothing.
        spec.catch_up.window = Millis::from_hours(1);
        spec
    };
    match &entry.job {
        Job::Webhook { url, method } => new(Target::Http(HttpTarget { method: *method, ..HttpTarget::new(url) })),
        Job::Command { exec, input } => {
            let mut spec = new(Target::Exec((**exec).clone()));
            // Cron never retries a command.
            spec.retry.max_attempts = 1;
            spec.payload = input.as_ref().map(|input| Json::from_value(&input.as_str().into()));
            spec
        }
    }
}

/// Like [`task_of`], but the agents of a queue run a command. As under cron, it never starts twice, and a machine that
/// was down does not make up for each occurrence.
pub fn task_for_agents(entry: &Entry, queue: &str) -> TaskSpec {
    let mut spec = task_of(entry);
    if matches!(entry.job, Job::Command { .. }) {
        spec.target = Target::Queue(QueueTarget::new(queue));
        spec.delivery = Delivery::AtMostOnce;
        spec.coalesce = true;
    }
    spec
}
