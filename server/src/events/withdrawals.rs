//! Finds the event of an `unless`, or of a step, among those that were accepted before the match or the run.
//!
//! Sources that catch up deliver in any order, so a payment may be accepted before its order. A replay, too, makes a
//! match after later events.

use std::collections::BTreeMap;
use std::ops::Range;

use campanile_model::{
    EventKey, EventWait, Inbox, Late, ListenerId, LogPosition, Millis, SourceRow, StoredEvent, Timestamp, limits,
    patterns_of,
};
use campanile_store::{StoreResult, View};

/// The longest backlog that is searched for late events. A longer one is taken to have some.
const SEARCHED_BACKLOG: u64 = 1000;

/// A source that does not get a message has reported within this time that it is behind. It asks its broker every second,
/// has two to three seconds of patience, and reports every second.
const TIME_TO_FALL_BEHIND: Millis = Millis::from_secs(5);

/// How far ahead of the cluster's clock an event's `time` may be, and still show which event came later.
const SENDER_CLOCK_MARGIN: Millis = Millis::from_mins(1);
/// The most events that are remembered.
const MAX_EVENTS: usize = 1_000_000;

/// What has been read of one namespace's events, so that a backlog of matches reads each event once.
#[derive(Default)]
pub struct Withdrawals {
    by_listener: BTreeMap<ListenerId, Scanned>,
    /// Whether each event is remembered, and not only the last of its key and source.
    has_every_event: bool,
}

/// A key, the event's number if each event is remembered, and a source.
type Slot = (u128, u64, Option<LogPosition>);

#[derive(Default)]
struct Scanned {
    numbers: Range<u64>,
    /// By key and source, the event that was sent last: when at the latest, its number, and whether that time is exact.
    latest: BTreeMap<Slot, (Timestamp, u64, bool)>,
    /// By key, the latest `time` attribute, and the number of its event.
    latest_time: BTreeMap<u128, (Timestamp, u64)>,
}

/// Describes the events that withdraw a match.
pub struct Wanted<'w> {
    pub wait: &'w EventWait,
    pub key: EventKey,
    pub sent_from: Timestamp,
    /// An event that was sent earlier counts too, if its `time` is after this.
    pub later_than: Option<Timestamp>,
    /// The match's own event, and how late it was.
    pub own: (u64, Option<Late>),
    /// Only events below this number.
    pub before: u64,
    /// Not these events.
    pub taken: &'w [u64],
}

pub enum Found {
    /// The number of such an event.
    Event(u64),
    Nothing,
    /// There are too many events to tell.
    TooMany,
}

impl Withdrawals {
    /// Creates the memory for steps, which take events one by one.
    pub fn of_every_event() -> Self {
        Self { has_every_event: true, ..Self::default() }
    }

    /// `key_of` evaluates the wait's `match`.
    pub fn find(
        &mut self,
        view: &View,
        namespace: &str,
        wanted: &Wanted<'_>,
        mut key_of: impl FnMut(&StoredEvent) -> Option<(EventKey, Option<EventKey>)>,
    ) -> StoreResult<Found> {
        let remembered = self.by_listener.values().map(|scanned| scanned.latest.len()).sum::<usize>();
        let before = wanted.before;
        let fresh = || Scanned { numbers: before..before, ..Scanned::default() };
        let Scanned { numbers, latest, latest_time } =
            self.by_listener.entry(ListenerId::of(wanted.wait)).or_insert_with(fresh);
        let room = MAX_EVENTS.saturating_sub(remembered - latest.len());
        let mut add = |number, stored: &StoredEvent| {
            let is_selected = patterns_of(&stored.event.kind).any(|pattern| pattern == wanted.wait.kind);
            let keys = is_selected.then(|| key_of(stored)).flatten();
            for key in keys.into_iter().flat_map(|(own, other)| other.into_iter().chain([own])) {
                if let Some(time) = time_of(stored) {
                    let entry = latest_time.entry(key.0).or_insert((time, number));
                    *entry = (time, number).max(*entry);
                }
                let (earliest, sent_by) =
                    stored.late.map_or((stored.accepted_at, stored.accepted_at), |late| late.sent);
                let found = (sent_by, number, earliest == sent_by);
                let entry = latest
                    .entry((
                        key.0,
                        if self.has_every_event { number } else { 0 },
                        stored.late.and_then(|late| late.source),
                    ))
                    .or_insert(found);
                *entry = found.max(*entry);
            }
            latest.len() < room
        };
        let earliest_time =
            wanted.later_than.map(|time| time.min(wanted.sent_from).saturating_sub(SENDER_CLOCK_MARGIN));
        let searched_from = earliest_time.unwrap_or(wanted.sent_from);
        let mut has_room = true;
        for row in view.events(namespace, numbers.end..before, false) {
            let (number, stored) = row?;
            has_room = add(number, &stored);
            numbers.end = number + 1;
            if !has_room {
                return Ok(Found::TooMany);
            }
        }
        for row in view.events(namespace, view.inbox(namespace)?.kept_from..numbers.start, true) {
            let (number, stored) = row?;
            if stored.accepted_at < searched_from || !has_room {
                break;
            }
            has_room = add(number, &stored);
            numbers.start = number;
        }
        let (own, late) = wanted.own;
        let withdraws = |source: Option<LogPosition>, (sent_by, number, is_exact): (Timestamp, u64, bool)| {
            // One source keeps the order of its messages, except between partitions, which have exact times.
            let is_later = match late.filter(|late| late.source.is_some() && late.source == source && number < own) {
                Some(Late { sent: (earliest, latest), .. }) => is_exact && earliest == latest && sent_by > latest,
                // An event of the same millisecond may have been accepted first.
                None if late.is_none() && !self.has_every_event => number > own,
                None => sent_by >= wanted.sent_from,
            };
            is_later && number != own && number < before && !wanted.taken.contains(&number)
        };
        if let Some(((time, number), after)) = latest_time.get(&wanted.key.0).zip(wanted.later_than)
            && *time > after
            && *number != own
            && *number < before
        {
            return Ok(Found::Event(*number));
        }
        let mut of_key = latest.range((wanted.key.0, 0, None)..).take_while(|((key, ..), _)| *key == wanted.key.0);
        Ok(match of_key.find(|((.., source), found)| withdraws(*source, **found)) {
            Some((_, (_, number, _))) => Found::Event(*number),
            None if has_room => Found::Nothing,
            None => Found::TooMany,
        })
    }
}

/// Returns the instant that an event's sender has given it.
pub fn time_of(stored: &StoredEvent) -> Option<Timestamp> {
    stored.event.attribute("time")?.parse().ok()
}

/// Returns how long a match with `unless`, or a step's timeout, waits past its time for an event that a broker may have.
///
/// An event that was accepted within the wait counts only once it is matched, so the matcher's delay is added.
pub fn wait_for_sources(view: &View, namespace: &str, inbox: Inbox, term: u64, now: Timestamp) -> StoreResult<Millis> {
    if is_catching_up(view, namespace, inbox, term)? {
        return Ok(limits::SOURCE_CATCH_UP);
    }
    let sources: Vec<(_, _, SourceRow)> = view.all_named(Some(namespace))?;
    if sources.iter().all(|(.., source)| source.spec.paused) {
        return Ok(Millis(0));
    }
    let unmatched = view.events(namespace, inbox.cursor.event..inbox.next, false).next().transpose()?;
    let delay = unmatched.map_or(Millis(0), |(_, first)| now.since(first.accepted_at));
    Ok(Millis(TIME_TO_FALL_BEHIND.0 + delay.0).min(limits::SOURCE_CATCH_UP))
}

/// Returns whether a source is behind, or whether events that it read while it was may still be unmatched. A source
/// reads faster than the leader matches.
pub fn is_catching_up(view: &View, namespace: &str, inbox: Inbox, term: u64) -> StoreResult<bool> {
    let sources: Vec<(_, _, SourceRow)> = view.all_named(Some(namespace))?;
    if sources.is_empty() {
        return Ok(false);
    }
    let is_behind = |source: &SourceRow| !source.spec.paused && source.details.caught_up_in != Some(term);
    if sources.iter().any(|(.., source)| is_behind(source)) || inbox.backlog() > SEARCHED_BACKLOG {
        return Ok(true);
    }
    for row in view.events(namespace, inbox.cursor.event..inbox.next, false) {
        if row?.1.late.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
