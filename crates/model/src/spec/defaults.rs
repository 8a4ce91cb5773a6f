//! The defaults that depend on the rest of a definition. They are filled in when a definition is parsed, so a stored
//! version keeps its values. Neither `apply` nor a decoder may read them.

use super::task::plain_timeout;
use crate::{
    CatchUp, CatchUpPolicy, Concurrency, Delivery, Level, Millis, Overlap, Retry, Schedule, Target, TaskSpec, Workflow,
};

const WEBHOOK_TIMEOUT: Millis = Millis::from_mins(10);

/// The values that a definition gets for the policies that it leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    pub timeout: Millis,
    /// Of `catch_up`.
    pub window: Millis,
    pub retry: Retry,
}

/// Returns whether a level has today's defaults. A deploy that takes them is an update, which must keep the task's
/// buffered runs and its count of fires.
fn are_current(level: Level) -> bool {
    level >= crate::since!(BufferedRunsStay)
}

impl Defaults {
    pub fn of(spec: &TaskSpec, level: Level) -> Self {
        let mut defaults =
            Self { timeout: plain_timeout(&spec.target), window: CatchUp::default().window, retry: Retry::default() };
        if !are_current(level) {
            return defaults;
        }
        defaults.window = match spec.catch_up.policy {
            CatchUpPolicy::FireAll => Millis::from_days(1),
            CatchUpPolicy::FireOnce | CatchUpPolicy::Skip => Millis::from_days(366),
        };
        if let Target::Http(_) = spec.target {
            defaults.timeout = WEBHOOK_TIMEOUT;
            if may_retry_for_long(spec) {
                defaults.retry = Retry::FOR_A_DAY;
            }
        }
        defaults
    }
}

/// Returns whether no later occurrence does a run's work, and no other run waits for it.
fn may_retry_for_long(spec: &TaskSpec) -> bool {
    spec.schedules.iter().all(Schedule::is_once)
        && !spec.concurrency.as_ref().is_some_and(Concurrency::is_ordered)
        && spec.overlap == Overlap::Allow
        && spec.delivery == Delivery::AtLeastOnce
}

impl TaskSpec {
    #[doc(hidden)]
    pub fn set_defaults(&mut self, defaults: Defaults) {
        self.timeout = defaults.timeout;
        self.catch_up.window = defaults.window;
        self.retry = defaults.retry;
    }

    /// Makes a workflow's `retry` the default of its steps, unless they have one, and gives its webhooks their timeout.
    #[doc(hidden)]
    pub fn fill_in_steps(&mut self, level: Level) {
        let Target::Workflow(workflow) = &mut self.target else { return };
        if !are_current(level) {
            return;
        }
        if self.retry != Retry::default() && workflow.defaults.retry.is_none() {
            workflow.defaults.retry = Some(std::mem::take(&mut self.retry));
        }
        for (_, timeout) in webhook_timeouts(workflow) {
            timeout.get_or_insert(WEBHOOK_TIMEOUT);
        }
    }

    /// Prepares a stored workflow for a file, so that [`Self::fill_in_steps`] leaves its meaning as it is.
    #[doc(hidden)]
    pub fn spell_out_steps(&mut self) {
        let Target::Workflow(workflow) = &mut self.target else { return };
        // A stored workflow does not use these two.
        self.retry = Retry::default();
        self.timeout = plain_timeout(&Target::Workflow(Box::default()));
        for (target, timeout) in webhook_timeouts(workflow) {
            *timeout = Some(timeout.unwrap_or(plain_timeout(target))).filter(|timeout| *timeout != WEBHOOK_TIMEOUT);
        }
    }
}

/// Returns the webhooks among the steps and undos, each with its `timeout`, unless the workflow has a default for it.
fn webhook_timeouts(workflow: &mut Workflow) -> Vec<(&Target, &mut Option<Millis>)> {
    let mut found = Vec::new();
    if workflow.defaults.timeout.is_some() {
        return found;
    }
    for (_, step) in workflow.steps.iter_mut().chain(workflow.finally.iter_mut()) {
        found.extend(step.target.as_ref().zip(Some(&mut step.timeout)));
        if let Some(undo) = &mut step.undo {
            found.extend(undo.target.as_ref().zip(Some(&mut undo.timeout)));
        }
    }
    found.retain(|(target, _)| matches!(target, Target::Http(_)));
    found
}
