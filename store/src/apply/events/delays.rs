//! Matches that wait: `delay`, `debounce` and `unless`.
//!
//! Only the times at which events were accepted decide whether a later event replaces or withdraws a match. The
//! results are therefore the same however far matching has fallen behind. The exception is an event from a source, which may
//! be late: it withdraws any match that has not fired.

use campanile_model::api::MatchState;
use campanile_model::{
    Delay, DelayedMatch, EVENT_STEP, ListenerId, MatchId, Reason, Rule, StoredEvent, TaskState, TaskStatus, Timestamp,
    limits,
};
use campanile_seam::{knob, sometimes};

use super::STEP_BYTES;
use crate::apply::context::{Apply, ApplyResult};
use crate::apply::correction::Correction;
use crate::error::StoreResult;
use crate::schema::{self, InboxKey, Matches, Wait, Waiter};

impl Apply<'_> {
    /// Stores a match until it is due, which is not before `earliest`. The caller writes the task.
    pub(super) fn delay_match(
        &mut self,
        task: &mut TaskState,
        number: u64,
        stored: &StoredEvent,
        mut delay: Delay,
        earliest: Timestamp,
    ) -> StoreResult<()> {
        let namespace = &task.namespace.clone();
        let latest = |key| schema::debounced(&self.read(), InboxKey { namespace }, task.id, key);
        // A match from below level 17 is under its plain key.
        let mut others = delay.debounce_key().into_iter().chain(delay.debounce).map(latest);
        if let Some(other) = others.find_map(Result::transpose).transpose()? {
            // A replayed event may be older than the one that waits.
            if other.event > number {
                self.record_unfired(task, stored, Reason::Debounced, "");
                return Ok(());
            }
            let replaced =
                self.cancel_delayed(task, other, stored, Reason::Debounced)?.filter(|_| delay.max_wait.is_some());
            delay.first_at = replaced.map(|earlier| earlier.delay.first_at.unwrap_or(earlier.event.accepted_at));
        }
        if !self.has_room_to_wait(namespace) {
            let detail = "the namespace has reached its quota of pending events";
            return self.leave_unfired(task, number, stored, Reason::Rejected, detail, false);
        }
        let latest = delay.max_wait.map(|max| delay.first_at.unwrap_or(stored.accepted_at).saturating_add(max));
        let due_at = stored.accepted_at.saturating_add(delay.wait).min(latest.unwrap_or(Timestamp::LAST));
        if self.level().has(Rule::KeptMatches) {
            delay.waits = self.event_waits_of(task)?;
            task.details.matches.pending += 1;
        }
        let id = MatchId { at: due_at.max(earliest), task: task.id, event: number };
        self.store_delayed(namespace, id, DelayedMatch { event: stored.clone(), delay })
    }

    fn store_delayed(&mut self, namespace: &str, mut id: MatchId, mut delayed: DelayedMatch) -> StoreResult<()> {
        let key = InboxKey { namespace };
        id.at = delayed.fires_at(id.at, self.gap());
        delayed.delay.restores = self.gap().map_or(0, |gap| gap.restores);
        delayed_matches(namespace).set(self.overlay, id, Some(&delayed));
        let delay = &delayed.delay;
        delay
            .debounce_key()
            .into_iter()
            .for_each(|debounce| schema::set_debounced(self.overlay, key, id.task, debounce, Some(id)));
        if let Some((unless, value)) = &delay.unless {
            self.add_wait(
                namespace,
                unless,
                Wait { key: Some(*value), from: id.event + 1, waiter: Waiter::Delayed(id) },
            )?;
        }
        self.set_match_interests(namespace, MatchState::Delayed, id, &delay.waits, true)?;
        let inbox = self.inbox_mut(namespace);
        inbox.pending += 1;
        inbox.next_due = inbox.next_due.into_iter().chain([id.at]).min();
        Ok(())
    }

    /// Restarts the delay of a match whose event was accepted by a wrong clock.
    pub fn correct_delayed_match(
        &mut self,
        namespace: &str,
        id: MatchId,
        mut delayed: DelayedMatch,
        clock: Correction,
    ) -> StoreResult<()> {
        self.remove_delayed(namespace, id, &delayed.delay)?;
        let at = clock.restart(id.at, delayed.event.accepted_at);
        delayed.delay.first_at.iter_mut().chain([&mut delayed.event.accepted_at]).for_each(|at| clock.clamp(at));
        self.store_delayed(namespace, MatchId { at, ..id }, delayed)
    }

    pub(super) fn pending_quota(&self, namespace: &str) -> u64 {
        self.cached.namespaces[namespace].row.quota().pending_events.unwrap_or(limits::EVENTS_PENDING)
    }

    pub(super) fn has_room_to_wait(&self, namespace: &str) -> bool {
        self.inbox(namespace).pending < self.pending_quota(namespace)
    }

    /// Returns whether an event may have been sent before a match or a step's timeout that is overdue now.
    pub(super) fn may_be_late(&self, stored: &StoredEvent) -> bool {
        let is_from_source = stored.may_wait;
        stored.late.is_some() || (is_from_source && self.level().has(Rule::SourcesReachOverdueWaits))
    }

    /// Records a delayed match as not fired because of the event `by`, and returns it, unless it was due when that event
    /// arrived. The caller writes the task.
    pub(super) fn cancel_delayed(
        &mut self,
        task: &mut TaskState,
        id: MatchId,
        by: &StoredEvent,
        reason: Reason,
    ) -> StoreResult<Option<DelayedMatch>> {
        let is_in_time = |delayed: &DelayedMatch| {
            by.accepted_at < delayed.fires_at(id.at, self.gap())
                || (self.may_be_late(by) && reason == Reason::Withdrawn)
        };
        let delayed = delayed_matches(&task.namespace).get(&self.read(), id)?.filter(is_in_time);
        if let Some(delayed) = &delayed {
            sometimes!(DelayedMatchCancelled);
            self.remove_delayed(&task.namespace, id, &delayed.delay)?;
            end_pending(task);
            let detail = format!("by event {} from {}", by.event.id, by.event.source);
            self.record_unfired(task, &delayed.event, reason, &detail);
        }
        Ok(delayed)
    }

    pub(super) fn remove_delayed(&mut self, namespace: &str, id: MatchId, delay: &Delay) -> StoreResult<()> {
        let key = InboxKey { namespace };
        delayed_matches(namespace).set::<DelayedMatch>(self.overlay, id, None);
        self.inbox_mut(namespace).pending -= 1;
        if let Some(debounce) = delay.debounce_key()
            && schema::debounced(&self.read(), key, id.task, debounce)? == Some(id)
        {
            schema::set_debounced(self.overlay, key, id.task, debounce, None);
        }
        self.set_match_interests(namespace, MatchState::Delayed, id, &delay.waits, false)?;
        let Some((unless, value)) = &delay.unless else { return Ok(()) };
        let wait = Wait { key: Some(*value), from: id.event + 1, waiter: Waiter::Delayed(id) };
        let listener = ListenerId::of(unless);
        self.remove_wait(namespace, listener, wait)?;
        self.remove_wait(namespace, listener, Wait { key: Some(schema::overdue_key(*value)), ..wait })
    }

    /// Fires matches that are due, and that no unmatched event can still cancel. Stops at a match with `unless` that was
    /// due after `held_after`. Returns their number.
    pub(super) fn fire_delayed(&mut self, namespace: &str, held_after: Timestamp) -> ApplyResult<u32> {
        let key = InboxKey { namespace };
        let inbox = self.inbox(namespace);
        let Some(first) = inbox.next_due else { return Ok(0) };
        let until: Timestamp = match inbox.backlog() {
            0 => self.time,
            _ => schema::unmatched_event(&self.read(), key, inbox.cursor.event)?.accepted_at,
        };
        let mut from = MatchId::first_at(first);
        let max_bytes = self.overlay.bytes() + STEP_BYTES;
        let mut done = 0;
        loop {
            let next = delayed_matches(namespace).next::<DelayedMatch>(&self.read(), from)?;
            self.inbox_mut(namespace).next_due = next.as_ref().map(|(id, _)| id.at);
            let has_room = done < knob!(EventStep, EVENT_STEP) && self.overlay.bytes() < max_bytes;
            let is_due = |(id, delayed): &(MatchId, DelayedMatch)| {
                id.at <= until && (id.at <= held_after || delayed.delay.unless.is_none())
            };
            let Some((id, delayed)) = next.filter(|next| is_due(next) && has_room) else {
                return Ok(done as u32);
            };
            self.remove_delayed(namespace, id, &delayed.delay)?;
            if delayed.fires_at(id.at, self.gap()) > id.at {
                self.store_delayed(namespace, id, delayed)?;
            } else if let Some(mut task) = self.undeleted_task(id.task)? {
                sometimes!(DelayedMatchFired);
                end_pending(&mut task);
                if task.status == TaskStatus::Paused || delayed.delay.is_paused {
                    self.leave_unfired(&mut task, id.event, &delayed.event, Reason::Paused, "", true)?;
                } else {
                    let events_from = if delayed.delay.waits.is_empty() { inbox.cursor.event } else { id.event + 1 };
                    self.fire_or_record(&mut task, id.event, &delayed.event, id.at, events_from)?;
                }
                self.save_task(&task);
            }
            from = id;
            done += 1;
        }
    }
}

/// Counts the end of a pending match. One from below level 17 was never counted.
pub(super) fn end_pending(task: &mut TaskState) {
    task.details.matches.pending = task.details.matches.pending.saturating_sub(1);
}

pub(super) fn delayed_matches(namespace: &str) -> Matches<'_> {
    Matches(InboxKey { namespace }, MatchState::Delayed)
}
