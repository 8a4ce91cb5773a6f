//! Removes the events that have left their window, what else has expired, and the rows of the index that no event needs any more.

use campanile_model::{Candidate, EVENT_STEP, EVENT_TRIM_STEP};
use campanile_seam::{knob, sometimes};

use super::STEP_BYTES;
use crate::apply::context::Apply;
use crate::error::StoreResult;
use crate::schema::{self, InboxKey};

impl Apply<'_> {
    /// Does one bounded step, and returns whether more is left.
    pub(super) fn tidy_inbox(&mut self, namespace: &str) -> StoreResult<bool> {
        let has_expired = self.remove_expired_events(namespace)?
            | self.remove_expired_matches(namespace)?
            | self.remove_expired_hook_ids(namespace)?;
        Ok(has_expired | self.remove_orphans(namespace)? | self.tidy_index(namespace)?)
    }

    fn remove_expired_events(&mut self, namespace: &str) -> StoreResult<bool> {
        let key = InboxKey { namespace };
        let inbox = self.inbox(namespace);
        let window = self.cached.namespaces[namespace].row.quota().window();
        let mut expired = Vec::new();
        let mut bytes = 0;
        let mut kept_from = inbox.cursor.event;
        let mut has_more = false;
        for row in schema::events(&self.read(), key, inbox.kept_from..inbox.cursor.event, false) {
            let (number, stored) = row?;
            let is_expired = stored.accepted_at.saturating_add(window) <= self.time;
            if !is_expired || expired.len() >= knob!(EventStep, EVENT_TRIM_STEP) || bytes >= STEP_BYTES {
                kept_from = number;
                has_more = is_expired;
                break;
            }
            bytes += stored.event.bytes();
            expired.push((number, (!stored.event.is_own()).then(|| stored.event.identity())));
        }
        for (number, identity) in expired {
            sometimes!(EventExpired);
            schema::delete_event(self.overlay, key, number);
            let inbox = self.inbox_mut(namespace);
            *if identity.is_some() { &mut inbox.sent } else { &mut inbox.own } -= 1;
            // The event may have been sent again since it expired.
            if let Some(identity) = identity
                && schema::accepted_event(&self.read(), key, identity)?
                    .is_some_and(|latest| latest.number == number && latest.kept_until.is_none())
            {
                schema::set_accepted_event(self.overlay, key, identity, None);
            }
        }
        self.inbox_mut(namespace).kept_from = kept_from;
        Ok(has_more)
    }

    pub(super) fn tidy_index(&mut self, namespace: &str) -> StoreResult<bool> {
        let inbox_key = InboxKey { namespace };
        let inbox = self.inbox(namespace);
        let Some(from) = inbox.retired_from else { return Ok(false) };
        let mut rows_left = knob!(EventStep, EVENT_STEP);
        for (until, key) in schema::retired(&self.read(), inbox_key, from, rows_left + 1)? {
            let is_done = match key.candidate {
                _ if until > inbox.cursor.event || rows_left == 0 => false,
                Candidate::Task(_) => self.delete_index_row(namespace, &key).map(|()| true)?,
                Candidate::Listener(id) => self.tidy_listener(namespace, id, &mut rows_left)?,
            };
            if !is_done {
                self.inbox_mut(namespace).retired_from = Some(until);
                return Ok(until <= inbox.cursor.event);
            }
            schema::set_retired(self.overlay, inbox_key, until, &key, false);
            rows_left = rows_left.saturating_sub(1);
        }
        self.inbox_mut(namespace).retired_from = None;
        Ok(false)
    }
}
