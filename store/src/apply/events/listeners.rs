//! Waits for a later event, by delayed matches (`unless`) and by workflow steps.
//!
//! A step sees the events since its run began, but knows its key only when it starts. Until then it has an *interest*
//! in its listener, and the listener keeps every event under the value of its `match`.

use campanile_model::{
    Candidate, DelayedMatch, EventKey, EventWait, IndexRow, Json, Listener, ListenerId, MatchId, Reason, Rule,
    StoredEvent, Timestamp, limits,
};
use campanile_seam::sometimes;

use super::delays::delayed_matches;
use crate::apply::context::Apply;
use crate::apply::notice::Notice;
use crate::error::StoreResult;
use crate::schema::{self, InboxKey, IndexKey, ListenerKey, Wait, Waiter, overdue_key};

/// Passing this many bytes to a step counts as waking one more waiter.
const BYTES_PER_WAKE: usize = 4 << 10;

fn index_key(id: ListenerId, listener: &Listener) -> IndexKey {
    IndexKey { pattern: listener.pattern.clone(), candidate: Candidate::Listener(id), since: 0 }
}

impl Apply<'_> {
    /// Adds a waiter or an interest, and its listener if that is new.
    pub fn add_wait(&mut self, namespace: &str, event: &EventWait, wait: Wait) -> StoreResult<()> {
        let key = listener_key(namespace, ListenerId::of(event));
        let mut listener = match schema::listener(&self.read(), key)? {
            Some(listener) => listener,
            None => {
                let listener = Listener { pattern: event.kind.clone(), ..Listener::default() };
                self.add_index_row(
                    namespace,
                    &index_key(key.id, &listener),
                    &IndexRow::Listener(event.matcher.clone()),
                )?;
                let inbox = self.inbox_mut(namespace);
                inbox.revision += u64::from(wait.from < inbox.next);
                listener
            }
        };
        if wait.key.is_some() {
            listener.waiters += 1;
        } else {
            let is_first = listener.interests + listener.kept == 0;
            listener.kept_from = if is_first { wait.from } else { listener.kept_from.min(wait.from) };
            listener.interests += 1;
        }
        schema::set_wait(self.overlay, key, wait, true);
        schema::set_listener(self.overlay, key, Some(&listener));
        Ok(())
    }

    /// Removes a waiter or an interest, if it exists.
    pub fn remove_wait(&mut self, namespace: &str, id: ListenerId, wait: Wait) -> StoreResult<()> {
        let key = listener_key(namespace, id);
        let exists = schema::has_wait(&self.read(), key, wait)?;
        let Some(mut listener) = schema::listener(&self.read(), key)?.filter(|_| exists) else { return Ok(()) };
        *if wait.key.is_some() { &mut listener.waiters } else { &mut listener.interests } -= 1;
        schema::set_wait(self.overlay, key, wait, false);
        schema::set_listener(self.overlay, key, Some(&listener));
        if !listener.is_used() || (wait.key.is_none() && listener.kept > 0) {
            self.tidy_later(namespace, &index_key(id, &listener));
        }
        Ok(())
    }

    /// Returns the number and the data of the first event with a key that was kept for a step, and is not in `taken`.
    pub fn kept_event(
        &self,
        namespace: &str,
        id: ListenerId,
        value: EventKey,
        from: u64,
        taken: &[u64],
    ) -> StoreResult<Option<(u64, Json)>> {
        schema::kept_event(&self.read(), listener_key(namespace, id), value, from, taken)
    }

    /// Returns whether an event that was accepted by this time has yet to be matched.
    pub fn has_unmatched_event(&self, namespace: &str, accepted_by: Timestamp) -> StoreResult<bool> {
        let inbox = self.inbox(namespace);
        Ok(inbox.backlog() > 0
            && schema::unmatched_event(&self.read(), InboxKey { namespace }, inbox.cursor.event)?.accepted_at
                <= accepted_by)
    }

    /// Returns whether at least half of the namespace's quota of pending events is used.
    pub fn has_many_pending_events(&self, namespace: &str) -> bool {
        let quota = self.cached.namespaces.get(namespace).and_then(|cached| cached.row.quota().pending_events);
        self.inbox(namespace).pending >= quota.unwrap_or(limits::EVENTS_PENDING) / 2
    }

    /// Gives an event to the waiters for its key, as far as `wakes_left` allows. Returns whether all have it.
    pub(super) fn wake_key(
        &mut self,
        namespace: &str,
        id: ListenerId,
        value: EventKey,
        number: u64,
        stored: &StoredEvent,
        wakes_left: &mut usize,
    ) -> StoreResult<bool> {
        let key = listener_key(namespace, id);
        let data = stored.event.data.clone().unwrap_or_else(Json::null);
        let mut waits = schema::waits(&self.read(), key, Some(value), 0..number + 1, *wakes_left + 1)?;
        if self.may_be_late(stored) {
            waits.extend(schema::waits(&self.read(), key, Some(overdue_key(value)), 0..number + 1, *wakes_left + 1)?);
        }
        for wait in waits {
            if *wakes_left == 0 {
                return Ok(false);
            }
            *wakes_left = wakes_left.saturating_sub(1 + data.len() / BYTES_PER_WAKE);
            self.remove_wait(namespace, id, wait)?;
            match wait.waiter {
                Waiter::Step(run, step) => self.notify(run, Notice::Event { step, number, data: data.clone() }),
                Waiter::Delayed(delayed) => {
                    if let Some(mut task) = self.undeleted_task(delayed.task)? {
                        if self.cancel_delayed(&mut task, delayed, stored, Reason::Withdrawn)?.is_none() {
                            self.wait_for_late_event(namespace, delayed, wait)?;
                        }
                        self.save_task(&task);
                    }
                }
                Waiter::Pending(_) | Waiter::Unfired(_) => {}
            }
        }
        Ok(true)
    }

    /// Like [`Self::wake_key`], and then keeps the event for steps that have yet to wait.
    pub(super) fn wake_waiters(
        &mut self,
        namespace: &str,
        id: ListenerId,
        value: EventKey,
        number: u64,
        stored: &StoredEvent,
        wakes_left: &mut usize,
    ) -> StoreResult<bool> {
        if !self.wake_key(namespace, id, value, number, stored, wakes_left)? {
            return Ok(false);
        }
        let key = listener_key(namespace, id);
        let is_wanted = |listener: &Listener| listener.interests > 0 && listener.kept_from <= number;
        let Some(mut listener) = schema::listener(&self.read(), key)?.filter(is_wanted) else { return Ok(true) };
        if self.level().has(Rule::KeptMatches) && self.has_many_pending_events(namespace) {
            // Events that are kept only for a retry or a replay make room for those of live runs.
            let oldest = schema::waits(&self.read(), key, None, listener.kept_from..u64::MAX, 1)?.pop();
            match oldest {
                Some(Wait { waiter: Waiter::Step(run, _), .. }) => self.notify(run, Notice::Wake),
                Some(wait @ Wait { waiter: Waiter::Unfired(_), .. }) => {
                    self.remove_wait(namespace, id, wait)?;
                    listener.interests -= 1;
                }
                _ => {}
            }
        }
        if !self.has_room_to_wait(namespace) {
            self.inbox_mut(namespace).dropped += 1;
            return Ok(true);
        }
        sometimes!(EventKeptForStep);
        let data = stored.event.data.clone().unwrap_or_else(Json::null);
        schema::put_kept_event(self.overlay, key, value, number, &data);
        listener.kept += 1;
        schema::set_listener(self.overlay, key, Some(&listener));
        self.inbox_mut(namespace).pending += 1;
        Ok(true)
    }

    /// Lets a match that is overdue still be withdrawn by an event that a source reads late.
    fn wait_for_late_event(&mut self, namespace: &str, id: MatchId, wait: Wait) -> StoreResult<()> {
        let delayed: Option<DelayedMatch> = delayed_matches(namespace).get(&self.read(), id)?;
        match delayed.and_then(|delayed| delayed.delay.unless) {
            Some((unless, value)) if self.level().has(Rule::OverdueMatchesListen) => {
                self.add_wait(namespace, &unless, Wait { key: Some(overdue_key(value)), ..wait })
            }
            _ => Ok(()),
        }
    }

    /// Removes the kept events that no step can still see, as far as `rows_left` allows, and then the listener if it is
    /// unused. Returns whether that is done.
    pub(super) fn tidy_listener(
        &mut self,
        namespace: &str,
        id: ListenerId,
        rows_left: &mut usize,
    ) -> StoreResult<bool> {
        let key = listener_key(namespace, id);
        let Some(mut listener) = schema::listener(&self.read(), key)? else { return Ok(true) };
        let oldest_interest = schema::waits(&self.read(), key, None, listener.kept_from..u64::MAX, 1)?.pop();
        let needed_from = oldest_interest.map_or(u64::MAX, |interest| interest.from);
        let mut unneeded = schema::kept_events(&self.read(), key, listener.kept_from..needed_from, *rows_left + 1)?;
        let first_left = (unneeded.len() > *rows_left).then(|| unneeded.pop()).flatten();
        unneeded.iter().for_each(|(number, value)| schema::delete_kept_event(self.overlay, key, *value, *number));
        *rows_left -= unneeded.len();
        listener.kept -= unneeded.len() as u64;
        listener.kept_from = first_left.map_or(needed_from, |(number, _)| number);
        self.inbox_mut(namespace).pending -= unneeded.len() as u64;
        let stays = listener.is_used() || listener.kept > 0;
        schema::set_listener(self.overlay, key, stays.then_some(&listener));
        if !stays {
            self.delete_index_row(namespace, &index_key(id, &listener))?;
        }
        Ok(first_left.is_none())
    }
}

fn listener_key(namespace: &str, id: ListenerId) -> ListenerKey<'_> {
    ListenerKey { inbox: InboxKey { namespace }, id }
}
