//! Accepts events from outside: recognises duplicates, enforces quotas, and stores the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use campanile_model::codec::Marked;
use campanile_model::{
    Candidate, CloudEvent, Code, Counts, FIRES_AT_INTAKE, IndexRow, Intake, Late, Match, Rejection, Rule, StoredEvent,
    TaskId, limits, triggers_for,
};
use campanile_seam::{knob, sometimes};

use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::error::StoreResult;
use crate::schema::{self, AcceptedEvent, Candidates, InboxKey};

/// The most rows of the index that intake reads for one type.
const ROWS_AT_INTAKE: u64 = 16;

/// What has brought events.
#[derive(Clone, Copy)]
pub(super) enum Sender {
    Caller,
    /// A hook whose sender gives each delivery an id, and may repeat it days later.
    HookWithIds,
    /// A source from level 17 on. It has taken its messages, so their matches wait for room instead of being refused.
    Source,
}

/// What the index has for a type.
struct Found {
    tasks: u64,
    /// `None` if there are too many to read.
    candidates: Option<Candidates>,
}

/// What one command has read of the index. It is valid while the index has this many rows.
#[derive(Default)]
struct IndexCache<'e> {
    indexed: u64,
    by_type: BTreeMap<&'e str, Rc<Found>>,
}

impl Apply<'_> {
    /// Accepts events in order. An event that can never be accepted is refused alone. If the namespace has no room for
    /// the others, all are refused. Each comes with its [`StoredEvent::late`] and [`StoredEvent::delivery`].
    pub(super) fn accept_events<'e>(
        &mut self,
        namespace: &str,
        events: impl Iterator<Item = (&'e CloudEvent, Option<Late>, Option<u128>)>,
        sender: Sender,
    ) -> ApplyResult<Vec<Result<Intake, Rejection>>> {
        self.check_namespace_open(namespace)?;
        let key = InboxKey { namespace };
        let quota = self.cached.namespaces[namespace].row.quota();
        let mut results = Vec::new();
        let mut new = Vec::new();
        let mut identities = BTreeSet::new();
        let mut cache = IndexCache::default();
        for (event, late, delivery) in events {
            if let Some(message) = quota.payload_error(namespace, event.data.as_ref()) {
                results.push(Err(Rejection::new(Code::QuotaExceeded, message).with_field("data")));
                continue;
            }
            let identity = event.identity();
            let is_recent = |earlier: AcceptedEvent| {
                earlier.at.saturating_add(quota.window()) > self.time || *earlier.kept_until > Some(self.time)
            };
            if !identities.insert(identity)
                || schema::accepted_event(&self.read(), key, identity)?.is_some_and(is_recent)
            {
                sometimes!(EventWasDuplicate);
                results.push(Ok(Intake { duplicate: true, matched: 0 }));
                continue;
            }
            let matched = self.look_up(namespace, &event.kind, &mut cache)?.tasks;
            results.push(Ok(Intake { duplicate: false, matched }));
            new.push((event, late, delivery, identity));
        }
        let may_wait = matches!(sender, Sender::Source);
        let matching = results.iter().flatten().filter(|intake| intake.matched > 0 && !may_wait).count();
        self.check_room(namespace, new.len() as u64, matching as u64)?;
        for (event, late, delivery, identity) in new {
            let starters = self.caller.iter().cloned().collect();
            let delivery = delivery.filter(|_| self.level().has(Rule::LastingEventIds));
            let stored =
                StoredEvent { starters, may_wait, late, delivery, ..StoredEvent::new(event.clone(), self.time) };
            let is_next = self.inbox(namespace).backlog() == 0;
            let number = self.store_event(namespace, &stored);
            let kept_until = matches!(sender, Sender::HookWithIds).then(|| self.keep_hook_id(namespace, identity));
            let accepted = AcceptedEvent { kept_until: Marked(kept_until), number, at: self.time };
            schema::set_accepted_event(self.overlay, key, identity, Some(accepted));
            self.inbox_mut(namespace).sent += 1;
            let found = self.look_up(namespace, &event.kind, &mut cache)?;
            let candidates = found.candidates.as_ref().filter(|_| is_next);
            if let Some(tasks) = candidates.and_then(|candidates| plain_matches(candidates, number, &stored)) {
                sometimes!(EventFiredAtIntake, !tasks.is_empty());
                self.inbox_mut(namespace).cursor.event += 1;
                tasks.into_iter().try_for_each(|task| self.apply_match(task, number, &stored, &Match::Fire, &[]))?;
            }
        }
        Ok(results)
    }

    /// Appends an event to the inbox, and returns its number.
    pub(super) fn store_event(&mut self, namespace: &str, stored: &StoredEvent) -> u64 {
        let key = InboxKey { namespace };
        let number = self.inbox(namespace).next;
        schema::put_event(self.overlay, key, number, stored);
        self.inbox_mut(namespace).next += 1;
        number
    }

    /// Rejects `new` events, of which `matching` have tasks, if the namespace has no room for them.
    fn check_room(&self, namespace: &str, new: u64, matching: u64) -> Result<(), ApplyError> {
        let inbox = self.inbox(namespace);
        let quota = self.cached.namespaces[namespace].row.quota();
        let allowed = quota.events.unwrap_or(limits::EVENTS_KEPT);
        if new > 0 && inbox.sent + new > allowed {
            let stored = inbox.sent;
            let window = quota.window();
            let message = format!(
                "namespace {namespace:?} has {stored} events of the last {window} and {new} more were sent, but its \
                 quota is {allowed}"
            );
            return reject(Code::QuotaExceeded, message);
        }
        if new > 0 && inbox.backlog() >= knob!(EventBacklog, limits::EVENT_BACKLOG) {
            let message = format!("namespace {namespace:?} has {} events to match; try again shortly", inbox.backlog());
            return reject(Code::Overloaded, message);
        }
        self.check_quota(namespace, Counts { live_runs: matching, ..Counts::default() })
    }

    fn look_up<'e>(&self, namespace: &str, kind: &'e str, cache: &mut IndexCache<'e>) -> StoreResult<Rc<Found>> {
        // A workflow that an event starts may add a listener for the next event.
        let indexed = self.inbox(namespace).indexed;
        if std::mem::replace(&mut cache.indexed, indexed) != indexed {
            cache.by_type.clear();
        }
        if let Some(found) = cache.by_type.get(kind) {
            return Ok(found.clone());
        }
        let read = self.read();
        let key = InboxKey { namespace };
        let index = schema::type_index(&read, key, kind)?;
        let is_small = index.counts.rows <= ROWS_AT_INTAKE;
        let candidates = is_small.then(|| schema::candidates(&read, key, &index, None, usize::MAX)).transpose()?;
        // A task with two patterns that select the type has two rows.
        let is_current = |row: &IndexRow| matches!(row, IndexRow::Triggers(row) if row.until.is_none());
        let count = |found: &Candidates| found.iter().filter(|(_, rows)| rows.iter().any(is_current)).count() as u64;
        let found = Rc::new(Found { tasks: candidates.as_ref().map_or(index.counts.tasks, count), candidates });
        cache.by_type.insert(kind, found.clone());
        Ok(found)
    }
}

/// Returns the tasks that an event fires, if they are few and no candidate needs the leader.
fn plain_matches(candidates: &Candidates, number: u64, stored: &StoredEvent) -> Option<Vec<TaskId>> {
    let mut tasks = Vec::new();
    for (candidate, rows) in candidates {
        let Candidate::Task(task) = candidate else { return None };
        match triggers_for(rows, number, stored).first() {
            Some(trigger) if trigger.event.condition.is_some() || trigger.wait().is_some() => return None,
            Some(_) => tasks.push(*task),
            None => {}
        }
    }
    (tasks.len() <= FIRES_AT_INTAKE).then_some(tasks)
}
