//! The `events` family (level 16): each namespace's inbox. `matches` and `waits` declare the family's other rows.
//!
//! | Key: namespace, 0, then | Value |
//! |---|---|
//! | 0 | `Inbox` |
//! | 1, number | `StoredEvent` |
//! | 2, hash of source and id | [`AcceptedEvent`] |
//! | 12, expiry, hash of source and id | Nothing: a hook keeps this id beyond the window (level 17) |

use std::ops::Bound;

use bincode::{Decode, Encode};
use campanile_model::codec::{Marked, Versioned};
use campanile_model::{Inbox, StoredEvent, Timestamp};

use super::keys::{decode_instant, encode_instant, namespaced_key};
use super::rows::{bad_key, decode, delete_prefix, get, put};
use crate::engine::{Family, Read, Rows, is_empty_range};
use crate::error::{StoreError, StoreResult};
use crate::overlay::Overlay;

pub const EVENTS: Family = Family::lazy("events");

const INBOX: u8 = 0;
const EVENT: u8 = 1;
const IDENTITY: u8 = 2;
const HOOK_ID: u8 = 12;

/// Identifies the rows of one namespace's events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InboxKey<'a> {
    pub namespace: &'a str,
}

impl InboxKey<'_> {
    pub(super) fn key(self, kind: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut key = namespaced_key(self.namespace, "");
        key.push(kind);
        parts.iter().for_each(|part| key.extend_from_slice(part));
        key
    }

    /// Scans the rows of a kind that start with `prefix` and continue with a number in `numbers`.
    pub(super) fn scan_numbers<'r>(
        self,
        read: &'r dyn Read,
        kind: u8,
        prefix: &[u8],
        numbers: std::ops::Range<u64>,
        reverse: bool,
    ) -> impl Iterator<Item = StoreResult<(u64, Vec<u8>)>> + use<'r> {
        let [start, end] = [numbers.start, numbers.end].map(|number| self.key(kind, &[prefix, &number.to_be_bytes()]));
        let lower = Bound::Included(&start[..]);
        let upper = Bound::Excluded(&end[..]);
        let at = start.len() - 8;
        let rows: Rows<'r> = if is_empty_range(lower, upper) {
            Box::new(std::iter::empty())
        } else {
            read.scan(EVENTS, lower, upper, reverse)
        };
        rows.map(move |row| {
            let (key, value) = row?;
            let number = key.get(at..).and_then(<[u8]>::first_chunk).ok_or_else(|| bad_key(EVENTS, &key))?;
            Ok((u64::from_be_bytes(*number), value))
        })
    }

    /// Deletes all rows of the namespace from a family.
    pub fn delete_all(self, overlay: &mut Overlay, family: Family) {
        delete_prefix(overlay, family, namespaced_key(self.namespace, ""));
    }
}

/// The latest event that was accepted with a source and an id.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(crate) struct AcceptedEvent {
    /// For an id that a hook keeps: when its row of kind 12 expires.
    pub kept_until: Marked<Option<Timestamp>>,
    pub number: u64,
    pub at: Timestamp,
}

impl Versioned for AcceptedEvent {
    const NAME: &'static str = "event identity";
}

pub(crate) fn inbox(read: &dyn Read, inbox: InboxKey<'_>) -> StoreResult<Inbox> {
    Ok(get(read, EVENTS, &inbox.key(INBOX, &[]))?.unwrap_or_default())
}

pub(crate) fn put_inbox(overlay: &mut Overlay, inbox: InboxKey<'_>, row: &Inbox) {
    put(overlay, EVENTS, inbox.key(INBOX, &[]), row);
}

/// Reads an event that has not been matched, and so must exist.
pub(crate) fn unmatched_event(read: &dyn Read, inbox: InboxKey<'_>, number: u64) -> StoreResult<StoredEvent> {
    let missing = || StoreError::Corrupt(format!("namespace {:?} lacks event {number}", inbox.namespace));
    get(read, EVENTS, &inbox.key(EVENT, &[&number.to_be_bytes()]))?.ok_or_else(missing)
}

/// Iterates over the stored events with these numbers.
pub(crate) fn events<'r>(
    read: &'r dyn Read,
    inbox: InboxKey<'_>,
    numbers: std::ops::Range<u64>,
    reverse: bool,
) -> impl Iterator<Item = StoreResult<(u64, StoredEvent)>> + use<'r> {
    let rows = inbox.scan_numbers(read, EVENT, &[], numbers, reverse);
    rows.map(|row| row.and_then(|(number, value)| Ok((number, decode(&value)?))))
}

pub(crate) fn put_event(overlay: &mut Overlay, inbox: InboxKey<'_>, number: u64, event: &StoredEvent) {
    put(overlay, EVENTS, inbox.key(EVENT, &[&number.to_be_bytes()]), event);
}

pub(crate) fn delete_event(overlay: &mut Overlay, inbox: InboxKey<'_>, number: u64) {
    overlay.delete(EVENTS, inbox.key(EVENT, &[&number.to_be_bytes()]));
}

pub(crate) fn accepted_event(
    read: &dyn Read,
    inbox: InboxKey<'_>,
    identity: u128,
) -> StoreResult<Option<AcceptedEvent>> {
    get(read, EVENTS, &inbox.key(IDENTITY, &[&identity.to_be_bytes()]))
}

pub(crate) fn set_accepted_event(
    overlay: &mut Overlay,
    inbox: InboxKey<'_>,
    identity: u128,
    row: Option<AcceptedEvent>,
) {
    super::rows::set(overlay, EVENTS, inbox.key(IDENTITY, &[&identity.to_be_bytes()]), row.as_ref());
}

pub(crate) fn set_hook_id(overlay: &mut Overlay, inbox: InboxKey<'_>, until: Timestamp, identity: u128, exists: bool) {
    let key = inbox.key(HOOK_ID, &[&encode_instant(until), &identity.to_be_bytes()]);
    if exists { overlay.put(EVENTS, key, Vec::new()) } else { overlay.delete(EVENTS, key) }
}

/// Reads at most `max` of the ids that hooks keep, from those that expire at `from` on.
pub(crate) fn hook_ids(
    read: &dyn Read,
    inbox: InboxKey<'_>,
    from: Timestamp,
    max: usize,
) -> StoreResult<Vec<(Timestamp, u128)>> {
    let lower = inbox.key(HOOK_ID, &[&encode_instant(from)]);
    let upper = inbox.key(HOOK_ID + 1, &[]);
    let rows = read.scan(EVENTS, Bound::Included(&lower), Bound::Excluded(&upper), false).take(max).map(|row| {
        let (key, _) = row?;
        let parts = key[upper.len()..].split_first_chunk().and_then(|(at, rest)| Some((at, rest.first_chunk()?)));
        let (at, identity) = parts.ok_or_else(|| bad_key(EVENTS, &key))?;
        Ok((decode_instant(*at), u128::from_be_bytes(*identity)))
    });
    rows.collect()
}

pub(crate) fn event_prefix(inbox: InboxKey<'_>) -> Vec<u8> {
    inbox.key(EVENT, &[])
}
