//! Steps that wait for an event.
//!
//! A root run, its child workflows and its retries see the same events. A step skips those that its ancestors have
//! taken, so that two waits in a row need two events.

use std::collections::{BTreeSet, VecDeque};

use campanile_model::{
    EventKey, EventPosition, EventWait, GraphHeader, Json, ListenerId, Rule, Run, RunState, SourceRow, StepKey,
    StepRow, StepStage, StepState, TaskName, TaskState, WorkflowRun, limits,
};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::Apply;
use crate::apply::notice::WorkflowStart;
use crate::error::StoreResult;
use crate::schema::{self, GraphId, Wait, Waiter};

/// The most events that a row lists as taken.
pub(super) const MAX_TAKEN: usize = 256;
/// The most tasks that are searched for the waits of child workflows.
const MAX_TASKS_SEARCHED: usize = 64;

pub(super) fn add_events(taken: &mut Vec<u64>, more: &[u64]) {
    for number in more {
        if taken.len() < MAX_TAKEN && !taken.contains(number) {
            taken.push(*number);
        }
    }
}

/// Returns the row of a step's wait for a key, or of its interest.
fn wait_of(run: &WorkflowRun, step: u32, key: Option<EventKey>) -> Wait {
    Wait { key, from: run.context.events_from, waiter: Waiter::Step(run.id, step) }
}

impl Apply<'_> {
    /// Returns the first event that the steps of a new run see, and what it shares with its children and its retries.
    pub(super) fn event_position(
        &self,
        run: &Run,
        graph: &GraphHeader,
        start: &WorkflowStart,
        retried: Option<&WorkflowRun>,
    ) -> StoreResult<(u64, EventPosition)> {
        let namespace = run.flow.as_ref().map_or("", |flow| &flow.namespace);
        let next = start.events_from.unwrap_or_else(|| self.inbox(namespace).next);
        if !self.level().has(Rule::EventStepPositions) {
            return Ok((if graph.event_steps.is_empty() { 0 } else { next }, EventPosition::default()));
        }
        let is_root = start.ancestors.is_empty() && graph.first_undo.is_some();
        let of_children =
            if is_root { self.waits_of_children(namespace, (run.task, run.version))? } else { Vec::new() };
        let is_passed_on = !start.ancestors.is_empty() && start.events_from.is_some();
        let sees_events = !graph.event_steps.is_empty() || !of_children.is_empty() || is_passed_on;
        let first =
            sees_events.then(|| retried.and_then(|retried| retried.events.first).map_or(next, |first| first.min(next)));
        let taken_before = start.events_taken.clone();
        Ok((first.unwrap_or_default(), EventPosition { first, of_children, taken_before, ..EventPosition::default() }))
    }

    /// Returns what a new run of a task would wait for, in its own steps and in those of its child workflows.
    pub fn event_waits_of(&self, task: &TaskState) -> StoreResult<Vec<EventWait>> {
        if !task.flow.as_ref().is_some_and(|flow| flow.is_workflow) {
            return Ok(Vec::new());
        }
        let graph = (task.id, task.version);
        let mut waits = self.waits_of_children(&task.namespace, graph)?;
        for step in schema::graph_header(&self.read(), graph)?.event_steps {
            waits.extend(schema::compiled_step(&self.read(), graph, step)?.event().cloned());
        }
        waits.sort_by_key(ListenerId::of);
        waits.dedup_by_key(|wait| ListenerId::of(wait));
        Ok(waits)
    }

    /// Returns what the child workflows of a version wait for, directly or through theirs.
    fn waits_of_children(&self, namespace: &str, graph: GraphId) -> StoreResult<Vec<EventWait>> {
        let read = self.read();
        let mut waits = Vec::<EventWait>::new();
        let mut seen = BTreeSet::new();
        let mut to_visit = VecDeque::from_iter(schema::graph_calls(&read, graph)?);
        while let Some(name) = to_visit.pop_front().filter(|_| seen.len() < MAX_TASKS_SEARCHED) {
            if !seen.insert(name.clone()) {
                continue;
            }
            let task = schema::find_task(&read, &TaskName { namespace: namespace.to_owned(), name })?;
            let Some(task) = task.filter(|task| task.flow.as_ref().is_some_and(|flow| flow.is_workflow)) else {
                continue;
            };
            for step in schema::graph_header(&read, (task.id, task.version))?.event_steps {
                let definition = schema::compiled_step(&read, (task.id, task.version), step)?;
                let is_new =
                    |wait: &&EventWait| waits.iter().all(|other| ListenerId::of(other) != ListenerId::of(wait));
                let wait = definition.event().filter(is_new).filter(|_| waits.len() < limits::EVENT_STEPS).cloned();
                waits.extend(wait);
            }
            to_visit.extend(schema::graph_calls(&read, (task.id, task.version))?);
        }
        Ok(waits)
    }

    /// Has events kept for the steps of a run and of its child workflows, or ends that.
    pub fn set_interests(&mut self, run: &WorkflowRun, is_interested: bool) -> StoreResult<()> {
        if run.recovery.late.is_some() && self.cached.namespaces.contains_key(&run.context.namespace) {
            let count = &mut self.inbox_mut(&run.context.namespace).late_runs;
            *count = count.saturating_add_signed(if is_interested { 1 } else { -1 });
        }
        let mut waits = Vec::new();
        for step in &run.graph.event_steps {
            let definition = schema::compiled_step(&self.read(), run.version(), *step)?;
            waits.extend(definition.event().map(|event| (*step, event.clone())));
        }
        for (step, event) in waits.into_iter().chain((run.graph.all_steps..).zip(run.events.of_children.clone())) {
            let namespace = &run.context.namespace;
            let interest = wait_of(run, step, None);
            if is_interested {
                self.add_wait(namespace, &event, interest)?;
            } else {
                self.remove_wait(namespace, ListenerId::of(&event), interest)?;
            }
        }
        Ok(())
    }

    /// Ends the keeping of events for the retry of a finished run. The caller writes the run.
    pub fn stop_keeping_events(&mut self, run: &mut WorkflowRun) -> StoreResult<()> {
        if run.events.kept_until.take().is_some() {
            self.set_interests(run, false)?;
            run.wake_at = None;
        }
        Ok(())
    }
}

impl Driver<'_, '_> {
    /// Goes on keeping events for a run that has not succeeded, so that its retry misses none.
    pub fn keep_events_for_retry(&mut self) -> StoreResult<()> {
        let waits = !self.run.graph.event_steps.is_empty() || !self.run.events.of_children.is_empty();
        let is_open = self.apply.check_namespace_open(&self.run.context.namespace).is_ok();
        if waits && is_open && self.run.chain.is_some() && self.run.outcome != Some(RunState::Succeeded) {
            self.run.events.kept_until = Some(self.apply.time.saturating_add(limits::EVENTS_KEPT_FOR_RETRY));
            self.apply.set_interests(&self.run, true)?;
        }
        Ok(())
    }

    /// Ends a step that has just started if its event has already arrived, and otherwise makes it wait. `other` is
    /// the other form of its key, if that is known.
    pub fn await_event(&mut self, step: u32, row: &StepRow, key: EventKey, other: Option<EventKey>) -> StoreResult<()> {
        let definition = self.definition(step)?;
        let Some(event) = definition.event() else { return Ok(()) };
        let namespace = &self.run.context.namespace;
        let listener = ListenerId::of(event);
        let taken = [&row.events[..], &self.run.events.taken_before, &self.run.recovery.spent_events].concat();
        let mut found = Vec::new();
        for key in other.filter(|_| self.has(Rule::NumericEventKeys)).into_iter().chain([key]) {
            found.extend(self.apply.kept_event(namespace, listener, key, self.run.context.events_from, &taken)?);
        }
        let kept = found.into_iter().min_by_key(|(number, _)| *number);
        if kept.is_none() {
            self.apply.add_wait(namespace, event, wait_of(&self.run, step, Some(key)))?;
            if self.run.recovery.late.is_some() {
                self.run.evaluating.insert(step);
            }
        }
        // If the step is undone, a retry needs another event.
        if self.run.chain.is_none() || definition.undo.is_none() {
            self.apply.remove_wait(namespace, listener, wait_of(&self.run, step, None))?;
        }
        kept.map_or(Ok(()), |(number, data)| self.on_event(step, number, &data))
    }

    /// Ends a step with the data of its event.
    pub fn on_event(&mut self, step: u32, number: u64, data: &Json) -> StoreResult<()> {
        let key = StepKey::whole(step);
        let mut row = self.row(key)?;
        let StepStage::AwaitingEvent(value) = row.stage else { return Ok(()) };
        // The event may meet the listener of an ancestor in one entry, and this step's in the next.
        if row.events.contains(&number) || self.run.events.taken_before.contains(&number) {
            return self.await_event(step, &row, value, None);
        }
        sometimes!(StepGotEvent);
        if self.has(Rule::EventStepPositions) {
            add_events(&mut row.events, &[number]);
            add_events(&mut self.run.events.taken, &[number]);
        }
        row.history.event = self.run.has_records().then_some(number);
        self.put_output(key, &mut row, Some(data));
        self.end(key, row, StepState::Succeeded, "")
    }

    /// Fails a step whose event has not come in time. If it may be in a source, the leader has the last word.
    pub fn time_out_wait(&mut self, key: StepKey, mut row: StepRow, why: String) -> StoreResult<()> {
        let namespace = Some(self.run.context.namespace.as_str());
        let may_be_late = self.has(Rule::StepsAwaitSources)
            && (self.run.evaluating.contains(key.step)
                || !schema::named_rows::<SourceRow>(&self.apply.read(), namespace)?.is_empty());
        if !may_be_late {
            return self.end(key, row, StepState::Failed, why);
        }
        row.detail = why;
        row.finished_at = Some(self.apply.time);
        self.set_timer(key, &mut row, self.run.cleanup_by);
        self.put_row(key, &row);
        self.run.evaluating.insert(key.step);
        Ok(())
    }

    /// See [`campanile_model::Evaluation::Wait`].
    pub fn on_wait_checked(&mut self, step: u32, event: Option<(u64, Json)>, is_last: bool) -> StoreResult<()> {
        let mut row = self.row(StepKey::whole(step))?;
        match event {
            _ if !matches!(row.stage, StepStage::AwaitingEvent(_)) => {}
            Some((number, data)) => self.on_event(step, number, &data)?,
            None if row.detail.is_empty() => self.run.evaluating.remove(step),
            None if is_last => {
                let why = std::mem::take(&mut row.detail);
                self.end(StepKey::whole(step), row, StepState::Failed, why)?;
            }
            None => {}
        }
        Ok(())
    }

    /// Keeps the steps of this chain from taking these events again.
    pub fn spend_events(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let spent = &mut self.run.recovery.spent_events;
        for number in numbers {
            spent.extend((!spent.contains(&number)).then_some(number));
        }
    }

    /// Ends the wait of a step that is about to end, if it waits for an event.
    pub fn stop_awaiting_event(&mut self, step: u32, row: &StepRow) -> StoreResult<()> {
        let StepStage::AwaitingEvent(key) = row.stage else { return Ok(()) };
        let Some(listener) = self.definition(step)?.event().map(ListenerId::of) else { return Ok(()) };
        self.apply.remove_wait(&self.run.context.namespace, listener, wait_of(&self.run, step, Some(key)))
    }
}
