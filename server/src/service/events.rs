//! Serves run events to subscribers: recent changes of state, then new ones as they happen.

use std::collections::BTreeMap;
use std::time::Duration;

use campanile_model::api::{EventId, RunEvent, RunEventPage};
use campanile_model::{Code, Millis, RunState, TaskId, TaskName, limits};
use campanile_seam::{self as seam, sometimes};
use campanile_store::RunChange;

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, find_task, op};
use crate::run_feed::EventsGone;

/// How long to wait for an applied entry to reach the event buffer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum time between polls. There may be many subscribers, and every log entry may add events.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A subscriber's filter and position.
#[derive(Clone, Debug, Default)]
pub struct EventQuery {
    pub namespace: String,
    /// Only events of this task.
    pub task: Option<String>,
    /// Only events in which a run entered this state.
    pub state: Option<RunState>,
    /// Start after this event. The default is to start now.
    pub after: Option<EventId>,
}

impl Service {
    /// Returns the next matching events, or an empty page after `wait`.
    pub async fn run_events(&self, by: &Principal, query: &EventQuery, wait: Millis) -> ServiceResult<RunEventPage> {
        self.authorize(&op::RUN_EVENTS, by, Some(&query.namespace)).await?;
        if wait > limits::CLAIM_WAIT {
            let message = format!("the wait is {wait}, the limit is {}", limits::CLAIM_WAIT);
            return Err(ServiceError::field(Code::LimitExceeded, "wait", message));
        }
        // Without a barrier, a partitioned node would report no events forever, and a lagging node would not find the
        // task.
        self.barrier(Consistency::Linearizable).await?;
        let (task, index) = {
            let view = self.view();
            check_namespace(&view, &query.namespace)?;
            let name = |name: &String| TaskName { namespace: query.namespace.clone(), name: name.clone() };
            let task = query.task.as_ref().map(|task| find_task(&view, &name(task))).transpose()?;
            (task.map(|task| task.id), view.index())
        };
        if let Some(after) = query.after.filter(|after| after.index > index) {
            return Err(position_ahead(after, index));
        }
        if let Some(before) = index.checked_sub(1) {
            // Events reach the buffer shortly after their entry is applied.
            self.replica.wait_applied(index, CATCH_UP_TIMEOUT).await;
            let _ = seam::timeout(CATCH_UP_TIMEOUT, self.events.changed(before)).await;
        }
        let deadline = self.clock.instant() + wait.to_std();
        let mut after = query.after.unwrap_or_else(|| self.events.last());
        loop {
            let newest = self.events.last();
            let found = self.events.after(after, limits::PAGE_ITEMS).map_err(events_gone)?;
            let is_caught_up = found.len() < limits::PAGE_ITEMS;
            // More events may have arrived since `newest` was read.
            let last = found.last().map_or(after, |(id, _)| *id);
            after = if is_caught_up { last.max(newest) } else { last };
            let items = self.filter_events(query, task, found)?;
            let left = deadline.saturating_duration_since(self.clock.instant());
            if !items.is_empty() || (is_caught_up && left.is_zero()) || self.events.is_closed() {
                return Ok(RunEventPage { items, next: after });
            }
            if is_caught_up {
                let _ = seam::timeout(left, self.events.changed(newest.index)).await;
                self.clock.sleep(POLL_INTERVAL.min(left)).await;
            }
        }
    }

    /// Filters events by the query, and adds task names. Drops the events of a task that is gone, because its namespace
    /// is unknown.
    fn filter_events(
        &self,
        query: &EventQuery,
        task: Option<TaskId>,
        found: Vec<(EventId, RunChange)>,
    ) -> ServiceResult<Vec<RunEvent>> {
        let is_match = |change: &RunChange| {
            task.is_none_or(|task| change.task == task) && query.state.is_none_or(|state| change.state == state)
        };
        let found: Vec<_> = found.into_iter().filter(|(_, change)| is_match(change)).collect();
        let mut tasks: Vec<TaskId> = found.iter().map(|(_, change)| change.task).collect();
        tasks.sort_unstable();
        tasks.dedup();
        let view = self.view();
        let states = view.tasks(&tasks)?.into_iter().flatten();
        // A leftover task may belong to an earlier namespace of the same name.
        let namespace = view.namespace(&query.namespace)?;
        let names: BTreeMap<TaskId, String> = states
            .filter(|state| state.namespace == query.namespace)
            .filter(|state| {
                let is_current = namespace.as_ref().is_none_or(|namespace| namespace.owns(state));
                sometimes!(OldNamespaceEventsHidden, !is_current);
                is_current
            })
            .map(|state| (state.id, state.display_name()))
            .collect();
        let event = |(id, change): (EventId, RunChange)| {
            let RunChange { run, state, attempt, at, workflow_run, .. } = change;
            Some(RunEvent { id, run, task: names.get(&change.task)?.clone(), state, attempt, at, workflow_run })
        };
        Ok(found.into_iter().filter_map(event).collect())
    }
}

fn events_gone(EventsGone { complete_after }: EventsGone) -> ServiceError {
    let message = format!("this node only has events after {complete_after}; list the runs, and follow from there");
    ServiceError::field(Code::EventsGone, "after", message)
}

/// Builds the error for a position beyond the end of the log. Resuming from there would skip every event up to it.
fn position_ahead(after: EventId, index: u64) -> ServiceError {
    let message = format!(
        "the log ends at {index}, before {after}: that id is from another cluster, or from before this one was \
         restored; list the runs, and follow from there"
    );
    ServiceError::field(Code::EventsGone, "after", message)
}
