//! The rows of the `events` family (level 16) about debounce keys, and about waits for a later event.
//!
//! | Key: namespace, 0, then | Value |
//! |---|---|
//! | 4, `TaskId`, key | `MatchId`: the latest match with a `debounce` key |
//! | 5, listener | `Listener` |
//! | 6, listener, key, first number, waiter | [`Waiter`] |
//! | 7, listener, first number, waiter | [`Waiter`]: a step that has not started has an interest in the listener's events |
//! | 8, listener, key, number | the data of an event that is kept for such steps |
//! | 9, listener, number | [`KeptKey`] of that event |

use std::ops::Range;

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{EventKey, Json, Listener, ListenerId, MatchId, RunId, TaskId};

use super::inbox::{EVENTS, InboxKey};
use super::rows::{RunBlobRow, decode, get, put, put_json, set};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::overlay::Overlay;

const DEBOUNCE: u8 = 4;
const LISTENER: u8 = 5;
const WAITER: u8 = 6;
const INTEREST: u8 = 7;
const KEPT: u8 = 8;
const KEPT_ORDER: u8 = 9;

fn debounce_key(inbox: InboxKey<'_>, task: TaskId, key: EventKey) -> Vec<u8> {
    inbox.key(DEBOUNCE, &[&task.0.to_be_bytes(), &key.0.to_be_bytes()])
}

pub(crate) fn debounced(
    read: &dyn Read,
    inbox: InboxKey<'_>,
    task: TaskId,
    key: EventKey,
) -> StoreResult<Option<MatchId>> {
    get(read, EVENTS, &debounce_key(inbox, task, key))
}

pub(crate) fn set_debounced(
    overlay: &mut Overlay,
    inbox: InboxKey<'_>,
    task: TaskId,
    key: EventKey,
    id: Option<MatchId>,
) {
    set(overlay, EVENTS, debounce_key(inbox, task, key), id.as_ref());
}

/// Identifies a listener's rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListenerKey<'a> {
    pub inbox: InboxKey<'a>,
    pub id: ListenerId,
}

/// What waits for a later event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Waiter {
    Delayed(MatchId),
    Step(RunId, u32),
    /// The interests of a match of a workflow that has not fired yet, and of one that is kept for a replay.
    Pending(TaskId),
    Unfired(TaskId),
}

impl Versioned for Waiter {
    const NAME: &'static str = "event waiter";
}

/// A waiter's or an interest's row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// The value that the event's `match` must have. `None` for an interest.
    pub key: Option<EventKey>,
    /// The number of the first event that counts.
    pub from: u64,
    pub waiter: Waiter,
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct KeptKey(EventKey);

impl Versioned for KeptKey {
    const NAME: &'static str = "kept event";
}

impl ListenerKey<'_> {
    /// Returns what follows the kind in the keys of the listener's rows, or of those about one key.
    fn prefix(self, key: Option<EventKey>) -> Vec<u8> {
        self.id.0.to_be_bytes().into_iter().chain(key.into_iter().flat_map(|key| key.0.to_be_bytes())).collect()
    }

    fn wait_key(self, wait: Wait) -> Vec<u8> {
        // Tasks and runs never share an id.
        let (id, step) = match wait.waiter {
            Waiter::Delayed(delayed) => (delayed.task.0, 0),
            Waiter::Step(run, step) => (run.0, step),
            Waiter::Pending(task) | Waiter::Unfired(task) => (task.0, 0),
        };
        let kind = if wait.key.is_some() { WAITER } else { INTEREST };
        self.inbox
            .key(kind, &[&self.prefix(wait.key), &wait.from.to_be_bytes(), &id.to_be_bytes(), &step.to_be_bytes()])
    }

    fn kept_keys(self, key: EventKey, number: u64) -> [Vec<u8>; 2] {
        [(KEPT, Some(key)), (KEPT_ORDER, None)]
            .map(|(kind, key)| self.inbox.key(kind, &[&self.prefix(key), &number.to_be_bytes()]))
    }
}

pub(crate) fn listener(read: &dyn Read, listener: ListenerKey<'_>) -> StoreResult<Option<Listener>> {
    get(read, EVENTS, &listener.inbox.key(LISTENER, &[&listener.prefix(None)]))
}

pub(crate) fn set_listener(overlay: &mut Overlay, listener: ListenerKey<'_>, row: Option<&Listener>) {
    set(overlay, EVENTS, listener.inbox.key(LISTENER, &[&listener.prefix(None)]), row);
}

pub(crate) fn has_wait(read: &dyn Read, listener: ListenerKey<'_>, wait: Wait) -> StoreResult<bool> {
    Ok(read.get(EVENTS, &listener.wait_key(wait))?.is_some())
}

pub(crate) fn set_wait(overlay: &mut Overlay, listener: ListenerKey<'_>, wait: Wait, exists: bool) {
    set(overlay, EVENTS, listener.wait_key(wait), exists.then_some(&wait.waiter));
}

/// Reads at most `max` of the waiters for a key, or of the interests, whose first numbers are in `from`.
pub(crate) fn waits(
    read: &dyn Read,
    listener: ListenerKey<'_>,
    key: Option<EventKey>,
    from: Range<u64>,
    max: usize,
) -> StoreResult<Vec<Wait>> {
    let kind = if key.is_some() { WAITER } else { INTEREST };
    let rows = listener.inbox.scan_numbers(read, kind, &listener.prefix(key), from, false).take(max);
    rows.map(|row| row.and_then(|(from, value)| Ok(Wait { key, from, waiter: decode(&value)? }))).collect()
}

/// Reads the number and the data of the first kept event with a key, from the number `from` on and not in `taken`.
pub(crate) fn kept_event(
    read: &dyn Read,
    listener: ListenerKey<'_>,
    key: EventKey,
    from: u64,
    taken: &[u64],
) -> StoreResult<Option<(u64, Json)>> {
    let mut rows = listener.inbox.scan_numbers(read, KEPT, &listener.prefix(Some(key)), from..u64::MAX, false);
    let row = rows.find(|row| row.as_ref().map_or(true, |(number, _)| !taken.contains(number))).transpose()?;
    row.map(|(number, value)| Ok((number, decode::<RunBlobRow>(&value)?.json))).transpose()
}

/// Reads the numbers and keys of at most `max` kept events.
pub(crate) fn kept_events(
    read: &dyn Read,
    listener: ListenerKey<'_>,
    numbers: Range<u64>,
    max: usize,
) -> StoreResult<Vec<(u64, EventKey)>> {
    let rows = listener.inbox.scan_numbers(read, KEPT_ORDER, &listener.prefix(None), numbers, false).take(max);
    rows.map(|row| row.and_then(|(number, value)| Ok((number, decode::<KeptKey>(&value)?.0)))).collect()
}

pub(crate) fn put_kept_event(
    overlay: &mut Overlay,
    listener: ListenerKey<'_>,
    key: EventKey,
    number: u64,
    data: &Json,
) {
    let [by_key, by_number] = listener.kept_keys(key, number);
    put_json(overlay, EVENTS, by_key, data);
    put(overlay, EVENTS, by_number, &KeptKey(key));
}

pub(crate) fn delete_kept_event(overlay: &mut Overlay, listener: ListenerKey<'_>, key: EventKey, number: u64) {
    listener.kept_keys(key, number).into_iter().for_each(|key| overlay.delete(EVENTS, key));
}

/// Returns whether a step or a delayed match of the namespace waits for an event.
pub(crate) fn has_waiters(read: &dyn Read, inbox: InboxKey<'_>) -> StoreResult<bool> {
    for row in super::rows::scan_prefix(read, EVENTS, &inbox.key(LISTENER, &[]), None) {
        if decode::<Listener>(&row?.1)?.waiters > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the key under which an overdue match waits, from level 18 on. Only late events look there, so others do not
/// visit the match again.
pub fn overdue_key(key: EventKey) -> EventKey {
    EventKey(!key.0)
}
