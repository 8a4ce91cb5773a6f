//! Finds the event of an `unless` among those that were accepted before the match that it withdraws.
//!
//! Sources that catch up deliver in any order, so a payment may be accepted before its order. A replay, too, makes a
//! match after later events.

use std::collections::BTreeMap;
use std::ops::Range;

use campanile_model::{EventKey, EventWait, Late, ListenerId, LogPosition, StoredEvent, Timestamp, patterns_of};
use campanile_store::{StoreResult, View};

/// The most events that are remembered.
const MAX_EVENTS: usize = 1_000_000;

/// What has been read of one namespace's events, so that a backlog of matches reads each event once.
#[derive(Default)]
pub struct Withdrawals(BTreeMap<ListenerId, Scanned>);

#[derive(Default)]
struct Scanned {
    numbers: Range<u64>,
    /// By key and source, the event that was sent last: when at the latest, its number, and whether that time is exact.
    latest: BTreeMap<(u128, Option<LogPosition>), (Timestamp, u64, bool)>,
}

/// Describes the events that withdraw a match.
pub struct Wanted<'w> {
    pub wait: &'w EventWait,
    pub key: EventKey,
    pub sent_from: Timestamp,
    /// The match's own event, and how late it was.
    pub own: (u64, Option<Late>),
    /// Only events below this number.
    pub before: u64,
}

pub enum Found {
    /// The number of such an event.
    Event(u64),
    Nothing,
    /// There are too many events to tell.
    TooMany,
}

impl Withdrawals {
    /// `key_of` evaluates the wait's `match`.
    pub fn find(
        &mut self,
        (view, namespace): (&View, &str),
        wanted: &Wanted<'_>,
        mut key_of: impl FnMut(&StoredEvent) -> Option<EventKey>,
    ) -> StoreResult<Found> {
        let (remembered, before) = (self.0.values().map(|scanned| scanned.latest.len()).sum::<usize>(), wanted.before);
        let fresh = || Scanned { numbers: before..before, ..Scanned::default() };
        let Scanned { numbers, latest } = self.0.entry(ListenerId::of(wanted.wait)).or_insert_with(fresh);
        let room = MAX_EVENTS.saturating_sub(remembered - latest.len());
        let mut add = |number, stored: &StoredEvent| {
            let is_selected = patterns_of(&stored.event.kind).any(|pattern| pattern == wanted.wait.kind);
            if let Some(key) = is_selected.then(|| key_of(stored)).flatten() {
                let (earliest, sent_by) =
                    stored.late.map_or((stored.accepted_at, stored.accepted_at), |late| late.sent);
                let found = (sent_by, number, earliest == sent_by);
                let entry = latest.entry((key.0, stored.late.and_then(|late| late.source))).or_insert(found);
                *entry = found.max(*entry);
            }
            latest.len() < room
        };
        let mut has_room = true;
        for row in view.events(namespace, numbers.end..before, false) {
            let (number, stored) = row?;
            (has_room, numbers.end) = (add(number, &stored), number + 1);
            if !has_room {
                return Ok(Found::TooMany);
            }
        }
        for row in view.events(namespace, view.inbox(namespace)?.kept_from..numbers.start, true) {
            let (number, stored) = row?;
            if stored.accepted_at < wanted.sent_from || !has_room {
                break;
            }
            (has_room, numbers.start) = (add(number, &stored), number);
        }
        let (own, late) = wanted.own;
        let withdraws = |source: Option<LogPosition>, (sent_by, number, is_exact): (Timestamp, u64, bool)| {
            // One source keeps the order of its messages, except between partitions, which have exact times.
            let is_later = match late.filter(|late| late.source.is_some() && late.source == source && number < own) {
                Some(Late { sent: (earliest, latest), .. }) => is_exact && earliest == latest && sent_by > latest,
                None => sent_by >= wanted.sent_from,
            };
            is_later && number != own && number < before
        };
        let mut of_key = latest.range((wanted.key.0, None)..).take_while(|((key, _), _)| *key == wanted.key.0);
        Ok(match of_key.find(|((_, source), found)| withdraws(*source, **found)) {
            Some((_, (_, number, _))) => Found::Event(*number),
            None if has_room => Found::Nothing,
            None => Found::TooMany,
        })
    }
}
