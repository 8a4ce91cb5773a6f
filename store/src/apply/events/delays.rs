//! Matches that wait: `delay`, `debounce` and `unless`.
//!
//! Only the times at which events were accepted decide whether a later event replaces or withdraws a match. The
//! results are therefore the same however far matching has fallen behind.

use campanile_model::{
    Delay, DelayedMatch, EVENT_STEP, ListenerId, Reason, StoredEvent, TaskState, TaskStatus, Timestamp, limits,
};
use campanile_seam::{knob, sometimes};

use super::STEP_BYTES;
use crate::apply::context::{Apply, ApplyResult};
use crate::error::StoreResult;
use crate::schema::{self, DelayedId, Wait, Waiter};

impl Apply<'_> {
    /// Stores a match until it is due. The caller writes the task.
    pub(super) fn delay_match(
        &mut self,
        task: &mut TaskState,
        event: (u64, &StoredEvent),
        delay: &Delay,
    ) -> StoreResult<()> {
        let (namespace, (number, stored)) = (&task.namespace.clone(), event);
        let key = self.inbox_key(namespace);
        if let Some(debounce) = delay.debounce
            && let Some(earlier) = schema::debounced(&self.read(), key, task.id, debounce)?
        {
            self.cancel_delayed(task, earlier, stored, Reason::Debounced)?;
        }
        if !self.has_room_to_wait(namespace) {
            let detail = "the namespace has reached its quota of pending events";
            self.record_unfired(task, stored, Reason::Rejected, detail);
            return Ok(());
        }
        let id = DelayedId { due_at: stored.accepted_at.saturating_add(delay.wait), task: task.id, event: number };
        self.store_delayed(namespace, id, DelayedMatch { event: stored.clone(), delay: delay.clone() })
    }

    fn store_delayed(&mut self, namespace: &str, mut id: DelayedId, mut delayed: DelayedMatch) -> StoreResult<()> {
        let key = self.inbox_key(namespace);
        id.due_at = delayed.fires_at(id.due_at, self.gap());
        delayed.delay.restores = self.gap().map_or(0, |gap| gap.restores);
        schema::set_delayed_match(self.overlay, key, id, Some(&delayed));
        let delay = &delayed.delay;
        delay
            .debounce
            .into_iter()
            .for_each(|debounce| schema::set_debounced(self.overlay, key, id.task, debounce, Some(id)));
        if let Some((unless, value)) = &delay.unless {
            self.add_wait(
                namespace,
                unless,
                Wait { key: Some(*value), from: id.event + 1, waiter: Waiter::Delayed(id) },
            )?;
        }
        let inbox = self.inbox_mut(namespace);
        inbox.pending += 1;
        inbox.next_due = inbox.next_due.into_iter().chain([id.due_at]).min();
        Ok(())
    }

    pub(super) fn has_room_to_wait(&self, namespace: &str) -> bool {
        let quota = self.cached.namespaces[namespace].row.quota();
        self.inbox(namespace).pending < quota.pending_events.unwrap_or(limits::EVENTS_PENDING)
    }

    /// Records a delayed match as not fired because of the event `by`, unless it was due when that event arrived. The
    /// caller writes the task.
    pub(super) fn cancel_delayed(
        &mut self,
        task: &mut TaskState,
        id: DelayedId,
        by: &StoredEvent,
        reason: Reason,
    ) -> StoreResult<()> {
        let delayed = schema::delayed_match(&self.read(), self.inbox_key(&task.namespace), id)?;
        if let Some(delayed) = delayed.filter(|delayed| by.accepted_at < delayed.fires_at(id.due_at, self.gap())) {
            sometimes!(DelayedMatchCancelled);
            self.remove_delayed(&task.namespace, id, &delayed.delay)?;
            let detail = format!("by event {} from {}", by.event.id, by.event.source);
            self.record_unfired(task, &delayed.event, reason, &detail);
        }
        Ok(())
    }

    fn remove_delayed(&mut self, namespace: &str, id: DelayedId, delay: &Delay) -> StoreResult<()> {
        let key = self.inbox_key(namespace);
        schema::set_delayed_match(self.overlay, key, id, None);
        self.inbox_mut(namespace).pending -= 1;
        if let Some(debounce) = delay.debounce
            && schema::debounced(&self.read(), key, id.task, debounce)? == Some(id)
        {
            schema::set_debounced(self.overlay, key, id.task, debounce, None);
        }
        let Some((unless, value)) = &delay.unless else { return Ok(()) };
        let wait = Wait { key: Some(*value), from: id.event + 1, waiter: Waiter::Delayed(id) };
        self.remove_wait(namespace, ListenerId::of(unless), wait)
    }

    /// Fires matches that are due, and that no unmatched event can still cancel. Returns their number.
    pub(super) fn fire_delayed(&mut self, namespace: &str) -> ApplyResult<u32> {
        let (key, inbox) = (self.inbox_key(namespace), self.inbox(namespace));
        let Some(first) = inbox.next_due else { return Ok(0) };
        let until: Timestamp = match inbox.backlog() {
            0 => self.time,
            _ => schema::unmatched_event(&self.read(), key, inbox.cursor.event)?.accepted_at,
        };
        let (mut from, max_bytes, mut done) = (DelayedId::first_at(first), self.overlay.bytes() + STEP_BYTES, 0);
        loop {
            let next = schema::next_delayed_match(&self.read(), key, from)?;
            self.inbox_mut(namespace).next_due = next.as_ref().map(|(id, _)| id.due_at);
            let has_room = done < knob!(EventStep, EVENT_STEP) && self.overlay.bytes() < max_bytes;
            let Some((id, delayed)) = next.filter(|(id, _)| id.due_at <= until && has_room) else {
                return Ok(done as u32);
            };
            self.remove_delayed(namespace, id, &delayed.delay)?;
            if delayed.fires_at(id.due_at, self.gap()) > id.due_at {
                self.store_delayed(namespace, id, delayed)?;
            } else if let Some(mut task) = self.undeleted_task(id.task)? {
                sometimes!(DelayedMatchFired);
                if task.status == TaskStatus::Paused {
                    self.record_unfired(&mut task, &delayed.event, Reason::Paused, "");
                } else {
                    self.fire_event(&mut task, &delayed.event, id.due_at, inbox.cursor.event)?;
                }
                self.save_task(&task);
            }
            (from, done) = (id, done + 1);
        }
    }
}
