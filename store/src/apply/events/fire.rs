//! Turns a match into an occurrence of its task: a run, or a ledger entry that says why there is none.

use std::borrow::Cow;

use campanile_model::{
    Cause, CloudEvent, Delay, EVENT_DATA_ENCODING, LedgerRow, Match, Origin, Reason, Rule, RunContext, StoredEvent,
    TaskId, TaskState, TaskStatus, Timestamp, UnfiredEvent, limits, text,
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

    /// Applies an event's match for a task. For an own event, `tasks` has all that it matches.
    pub(super) fn apply_match(
        &mut self,
        task: TaskId,
        number: u64,
        stored: &StoredEvent,
        matched: &Match,
        tasks: &[TaskId],
    ) -> ApplyResult<()> {
        let Some(mut task) = self.undeleted_task(task)? else { return Ok(()) };
        let (paused_from, paused_until) = task.events.paused;
        let is_paused = task.status == TaskStatus::Paused || (paused_from..paused_until).contains(&number);
        match (matched, self.follow_chain(task.id, stored, tasks)) {
            (Match::Error(error), _) => {
                self.leave_unfired(&mut task, number, stored, Reason::FilterError, error, false)?
            }
            (Match::Withdrawn(by), _) => self.record_unfired(&mut task, stored, Reason::Withdrawn, by),
            // A replay must know whether a later event has withdrawn the match.
            (Match::Delay(delay), Ok(stored)) if !is_paused || self.level().has(Rule::KeptMatches) => {
                self.delay_match(
                    &mut task,
                    number,
                    &stored,
                    Delay { is_paused, ..Delay::clone(delay) },
                    Timestamp::MIN,
                )?;
            }
            _ if is_paused => self.leave_unfired(&mut task, number, stored, Reason::Paused, "", false)?,
            (_, Err(why)) => self.leave_unfired(&mut task, number, stored, Reason::ChainTooDeep, &why, false)?,
            (_, Ok(stored)) if stored.may_wait && !self.has_room_for_match(&task.namespace) => {
                self.wait_for_room(&mut task, number, &stored)?;
            }
            (_, Ok(stored)) => self.fire_or_record(&mut task, number, &stored, stored.accepted_at, number + 1)?,
        }
        self.save_task(&task);
        Ok(())
    }

    /// Returns an event with the chain that a task's run of it has, or why that run would be one too many.
    fn follow_chain<'e>(
        &self,
        task: TaskId,
        stored: &'e StoredEvent,
        tasks: &[TaskId],
    ) -> Result<Cow<'e, StoredEvent>, String> {
        if !self.level().has(Rule::EventChains) || stored.depth == 0 {
            return if stored.depth > limits::EVENT_CHAIN_DEPTH {
                Err(String::new())
            } else {
                Ok(Cow::Borrowed(stored))
            };
        }
        Ok(Cow::Owned(StoredEvent { chain: stored.chain.next(task, tasks, stored.depth)?, ..stored.clone() }))
    }

    /// Like [`Self::fire_event`], and records why there is no run.
    pub(super) fn fire_or_record(
        &mut self,
        task: &mut TaskState,
        number: u64,
        stored: &StoredEvent,
        due_at: Timestamp,
        events_from: u64,
    ) -> ApplyResult<()> {
        match self.fire_event(task, number, stored, due_at, events_from)? {
            Some((Reason::Rejected, why)) => self.leave_unfired(task, number, stored, Reason::Rejected, &why, true)?,
            Some((reason, why)) => self.record_unfired(task, stored, reason, &why),
            None => {}
        }
        Ok(())
    }

    /// Starts the run of an event, or returns why the task's policies do not. The steps of a workflow see the events
    /// from `events_from` on. The caller writes the task.
    pub(super) fn fire_event(
        &mut self,
        task: &mut TaskState,
        number: u64,
        stored: &StoredEvent,
        due_at: Timestamp,
        events_from: u64,
    ) -> ApplyResult<Option<(Reason, String)>> {
        let mut input = match self.run_input(task, stored) {
            Ok(input) => input,
            Err(ApplyError::Rejected(rejection)) => return Ok(Some((Reason::Rejected, rejection.message))),
            Err(failed) => return Err(failed),
        };
        let late = stored.late.map(|late| (number, late));
        input.workflow = WorkflowStart { events_from: Some(events_from), late, ..WorkflowStart::default() };
        input.details.starters.clone_from(&stored.starters);
        input.details.labels.clone_from(&stored.labels);
        let window = self.cached.namespaces[&task.namespace].row.quota().window();
        input.details.occurrence = self.derived_id(task.id, stored.work_cause(window));
        let dedup = self.dedup_of(task, &input)?;
        let origin = Origin::Event(task.triggers.wrapping_add(1));
        let start = match self.apply_dedup(task, dedup.as_ref(), Some(origin), due_at)? {
            Some(_) => OverlapDecision::Skip(Reason::Deduplicated),
            None => self.apply_overlap(task, origin, false)?,
        };
        if let OverlapDecision::Skip(reason) = start {
            return Ok(Some((reason, String::new())));
        }
        task.triggers = task.triggers.wrapping_add(1);
        self.start_run(task, due_at, due_at, origin, start == OverlapDecision::Buffer, &input)?;
        Ok(None)
    }

    fn run_input(&self, task: &TaskState, stored: &StoredEvent) -> ApplyResult<RunInput> {
        let event = &stored.event;
        let payload = stored.event.data.clone();
        // A delayed match also fires a task that has lost its triggers since.
        let may_have_templates = task.events.has_templates || !task.has_triggers();
        let keys =
            if may_have_templates { self.resolve_run_keys(task, payload.as_ref())? } else { RunContext::default() };
        let trace = event.attribute("traceparent").filter(|parent| text::is_traceparent(parent)).map(|parent| {
            let is_valid = |state: &String| state.len() <= limits::TRACESTATE_BYTES && state.is_ascii();
            event.attribute("tracestate").filter(is_valid).map_or(parent.clone(), |state| format!("{parent} {state}"))
        });
        let mut cause = Cause { event: event.without_data(), depth: stored.depth, chain: stored.chain.clone() };
        if event.is_base64 && self.level().has(Rule::BinaryEventData) {
            cause.event = cause.event.with_attribute(EVENT_DATA_ENCODING, "base64");
        }
        let cause = Some(Box::new(cause));
        let input = RunInput { payload, carried: Some(RunContext { trace, cause, ..keys }), ..RunInput::default() };
        if task.flow.is_some() {
            self.check_run_keys(&task.namespace, self.policy_of(task, &input)?.as_ref())?;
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
