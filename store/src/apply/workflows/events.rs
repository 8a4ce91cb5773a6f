//! Steps that wait for an event.

use campanile_model::{EventKey, EventWait, Json, ListenerId, StepKey, StepRow, StepStage, StepState, WorkflowRun};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema::{self, Wait, Waiter};

/// Returns the row of a step's wait for a key, or of its interest.
fn wait_of(run: &WorkflowRun, step: u32, key: Option<EventKey>) -> Wait {
    Wait { key, from: run.context.events_from, waiter: Waiter::Step(run.id, step) }
}

impl Apply<'_> {
    /// Has events kept for the steps of a new run, or ends that for the steps of a run that is over.
    pub(super) fn set_interests(&mut self, run: &WorkflowRun, is_interested: bool) -> StoreResult<()> {
        for step in &run.graph.event_steps {
            let definition = schema::compiled_step(&self.read(), run.version(), *step)?;
            let (namespace, interest) = (&run.context.namespace, wait_of(run, *step, None));
            match definition.event() {
                Some(event) if is_interested => self.add_wait(namespace, event, interest)?,
                Some(event) => self.remove_wait(namespace, ListenerId::of(event), interest)?,
                None => {}
            }
        }
        Ok(())
    }
}

impl Driver<'_, '_> {
    /// Ends a step that has just started if its event has already arrived, and otherwise makes it wait.
    pub fn await_event(&mut self, step: u32, event: &EventWait, key: EventKey) -> StoreResult<()> {
        let (namespace, listener) = (&self.run.context.namespace, ListenerId::of(event));
        let kept = self.apply.kept_event(namespace, listener, key, self.run.context.events_from)?;
        if kept.is_none() {
            self.apply.add_wait(namespace, event, wait_of(&self.run, step, Some(key)))?;
        }
        self.apply.remove_wait(namespace, listener, wait_of(&self.run, step, None))?;
        kept.map_or(Ok(()), |data| self.on_event(step, &data))
    }

    /// Ends a step with the data of its event.
    pub fn on_event(&mut self, step: u32, data: &Json) -> StoreResult<()> {
        let key = StepKey::whole(step);
        let mut row = self.row(key)?;
        if !matches!(row.stage, StepStage::AwaitingEvent(_)) {
            return Ok(());
        }
        sometimes!(StepGotEvent);
        self.put_output(key, &mut row, Some(data));
        self.end(key, row, StepState::Succeeded, "")
    }

    /// Ends the wait of a step that is about to end, if it waits for an event.
    pub fn stop_awaiting_event(&mut self, step: u32, row: &StepRow) -> StoreResult<()> {
        let StepStage::AwaitingEvent(key) = row.stage else { return Ok(()) };
        let Some(listener) = self.definition(step)?.event().map(ListenerId::of) else { return Ok(()) };
        self.apply.remove_wait(&self.run.context.namespace, listener, wait_of(&self.run, step, Some(key)))
    }
}
