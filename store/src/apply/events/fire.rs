//! Turns a match into an occurrence of its task: a run, or a ledger entry that says why there is none.

use campanile_model::{
    Cause, CloudEvent, LedgerRow, Match, Origin, Reason, RunContext, StoredEvent, TaskId, TaskState, TaskStatus,
    Timestamp, UnfiredEvent, limits, text,
};

use crate::apply::context::{Apply, ApplyError, ApplyResult};
use crate::apply::notice::WorkflowStart;
use crate::apply::runs::{OverlapDecision, RunInput};
use crate::error::StoreResult;
use crate::schema::{self, LedgerKey};

impl Apply<'_> {
    /// Reads a task that has not been deleted.
    pub(super) fn undeleted_task(&self, id: TaskId) -> StoreResult<Option<TaskState>> {
        Ok(schema::task(&self.read(), id)?.filter(|task| task.status != TaskStatus::Deleted))
    }

    pub(super) fn apply_match(&mut self, task: TaskId, event: (u64, &StoredEvent), matched: &Match) -> ApplyResult<()> {
        let Some(mut task) = self.undeleted_task(task)? else { return Ok(()) };
        let ((number, stored), (paused_from, paused_until)) = (event, task.events.paused);
        let is_paused = task.status == TaskStatus::Paused || (paused_from..paused_until).contains(&number);
        match matched {
            Match::Error(error) => self.record_unfired(&mut task, stored, Reason::FilterError, error),
            _ if is_paused => self.record_unfired(&mut task, stored, Reason::Paused, ""),
            _ if stored.depth > limits::EVENT_CHAIN_DEPTH => {
                self.record_unfired(&mut task, stored, Reason::ChainTooDeep, "");
            }
            Match::Delay(delay) => self.delay_match(&mut task, event, delay)?,
            Match::Fire | Match::Key(_) => self.fire_event(&mut task, stored, stored.accepted_at, number + 1)?,
        }
        self.save_task(&task);
        Ok(())
    }

    /// Starts the run of an event, or records why the task's policies do not. The steps of a workflow see the events
    /// from `events_from` on. The caller writes the task.
    pub(super) fn fire_event(
        &mut self,
        task: &mut TaskState,
        stored: &StoredEvent,
        due_at: Timestamp,
        events_from: u64,
    ) -> ApplyResult<()> {
        let mut input = match self.run_input(task, stored) {
            Ok(input) => input,
            Err(ApplyError::Rejected(rejection)) => {
                self.record_unfired(task, stored, Reason::Rejected, &rejection.message);
                return Ok(());
            }
            Err(failed) => return Err(failed),
        };
        input.workflow = WorkflowStart { events_from: Some(events_from), ..WorkflowStart::default() };
        input.details.starters.clone_from(&stored.starters);
        let window = self.cached.namespaces[&task.namespace].row.quota().window();
        input.details.occurrence = self.derived_id(task.id, stored.work_cause(window));
        let has_dedup = task.flow.as_ref().is_some_and(|flow| flow.dedup.is_some());
        let dedup = has_dedup.then(|| input.policy_for(task)?.dedup).flatten();
        let origin = Origin::Event(task.triggers.wrapping_add(1));
        let start = match self.apply_dedup(task, dedup.as_ref(), origin, due_at)? {
            Some(_) => OverlapDecision::Skip(Reason::Deduplicated),
            None => self.apply_overlap(task, origin)?,
        };
        if let OverlapDecision::Skip(reason) = start {
            self.record_unfired(task, stored, reason, "");
            return Ok(());
        }
        task.triggers = task.triggers.wrapping_add(1);
        self.start_run(task, due_at, due_at, origin, start == OverlapDecision::Buffer, &input)?;
        Ok(())
    }

    fn run_input(&self, task: &TaskState, stored: &StoredEvent) -> ApplyResult<RunInput> {
        let (event, payload) = (&stored.event, stored.event.data.clone());
        // A delayed match also fires a task that has lost its triggers since.
        let may_have_templates = task.events.has_templates || !task.has_triggers();
        let keys =
            if may_have_templates { self.resolve_run_keys(task, payload.as_ref())? } else { RunContext::default() };
        let trace = event.attribute("traceparent").filter(|parent| text::is_traceparent(parent)).map(|parent| {
            let is_valid = |state: &String| state.len() <= limits::TRACESTATE_BYTES && state.is_ascii();
            event.attribute("tracestate").filter(is_valid).map_or(parent.clone(), |state| format!("{parent} {state}"))
        });
        let cause = Some(Box::new(Cause { event: event.without_data(), depth: stored.depth }));
        let input = RunInput { payload, carried: Some(RunContext { trace, cause, ..keys }), ..RunInput::default() };
        if task.flow.is_some() {
            self.check_run_keys(&task.namespace, input.policy_for(task).as_ref())?;
        }
        Ok(input)
    }

    /// Records that an event matched and did not fire. The caller writes the task.
    pub(super) fn record_unfired(&mut self, task: &mut TaskState, stored: &StoredEvent, reason: Reason, detail: &str) {
        task.triggers = task.triggers.wrapping_add(1);
        let origin = Origin::Event(task.triggers);
        task.tally.add(reason, 1);
        self.record_activity(&task.namespace, |activity| activity.decided[reason.kind() as usize] += 1);
        task.tally.add_origin(origin);
        task.version_lines += 1;
        let CloudEvent { id, source, kind, .. } = &stored.event;
        let detail = text::shorten(detail.to_owned(), limits::ERROR_BYTES);
        let event = Box::new(UnfiredEvent { event: CloudEvent::new(kind, source, id), detail });
        let key = LedgerKey { task: task.id, scheduled_at: stored.accepted_at, origin };
        self.add_ledger_entry(task, key, &LedgerRow::Unfired { reason, version: task.version, event });
    }
}
