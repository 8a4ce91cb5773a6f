//! The stored state of events: a namespace's inbox, the index of what waits for each type, and delayed matches.
//!
//! A namespace numbers its events from 0. The leader matches them in that order.

use bincode::{Decode, Encode};

use super::codec::{Versioned, extended_layout};
use crate::{
    CloudEvent, EventChain, EventWait, Json, Millis, OccurrenceId, Reason, TaskId, Timestamp, Trigger, WorkCause,
};

/// The progress of a namespace's events. A missing row equals the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inbox {
    /// The number of the next event.
    pub next: u64,
    pub cursor: InboxCursor,
    /// No stored event has a smaller number.
    pub kept_from: u64,
    /// The stored events that came from outside, and those that the cluster made.
    pub sent: u64,
    pub own: u64,
    /// Matches that are delayed or wait for room, and events that are kept for steps that have not started.
    pub pending: u64,
    /// No delayed match is due earlier.
    pub next_due: Option<Timestamp>,
    /// The rows of the index, and those whose patterns select the cluster's own events.
    pub indexed: u64,
    pub indexed_own: u64,
    /// Counts the listeners that were added for events that had already arrived. Matches that were computed before the
    /// last one are incomplete.
    pub revision: u64,
    /// The index has rows to tidy once the cursor has reached this number.
    pub retired_from: Option<u64>,
    /// The cluster's own events that found the inbox full, and events that could not be kept for a step or a replay.
    pub dropped: u64,
    /// The number of the first event after the latest restore, and after the first.
    pub restored_from: u64,
    pub first_restored_from: u64,
    /// The matches that wait for room for their runs, by the times of their events.
    pub waiting: TimedRows,
    /// The matches that are kept for a replay, and the ids that hooks remember, both by the times when they expire.
    pub unfired: TimedRows,
    pub hook_ids: TimedRows,
    /// Where the search for the matches of deleted tasks goes on.
    pub orphans_from: Option<(crate::api::MatchState, MatchId)>,
    /// The latest event for which the `match` of a wait raised an error.
    pub match_failed: Option<u64>,
    /// The workflow runs that a late event has fired, and whose steps may still look for events before it.
    pub late_runs: u64,
}

/// Counts rows that are ordered by a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TimedRows {
    pub count: u64,
    /// No row has an earlier time. `None` if there are no rows.
    pub first: Option<Timestamp>,
}

impl TimedRows {
    pub fn add(&mut self, at: Timestamp) {
        self.count += 1;
        self.first = Some(self.first.map_or(at, |first| first.min(at)));
    }

    pub fn remove(&mut self) {
        self.count -= 1;
        self.first = self.first.filter(|_| self.count > 0);
    }
}

extended_layout! {
    Inbox, [next, cursor, kept_from, sent, own, pending, next_due, indexed, indexed_own, revision, retired_from, dropped],
    [restored_from, first_restored_from, waiting, unfired, hook_ids, orphans_from, match_failed], [late_runs]
}

/// How far the numbers that readers see jump with each restore. The old cluster may have gone on after the backup.
const NUMBER_JUMP: u64 = 1 << 40;

impl Inbox {
    /// Returns the number under which readers see an event, in a cluster that has been restored this many times.
    pub fn shown_number(&self, number: u64, restores: u32) -> u64 {
        number + NUMBER_JUMP * u64::from(restores.saturating_sub((number < self.restored_from).into()))
    }

    /// The inverse of [`Self::shown_number`]. A number that was lost in a restore leads to the first event after it. A
    /// reader that has missed several restores may get events again.
    pub fn stored_number(&self, shown: u64, restores: u32) -> u64 {
        let has_missed_several = shown / NUMBER_JUMP + 1 < u64::from(restores);
        let lost_from = if has_missed_several { self.first_restored_from } else { self.restored_from };
        shown.checked_sub(NUMBER_JUMP * u64::from(restores)).unwrap_or((shown % NUMBER_JUMP).min(lost_from))
    }

    /// Returns how many events have yet to be matched.
    pub fn backlog(&self) -> u64 {
        self.next - self.cursor.event
    }

    /// Returns whether the index has rows that no unmatched event needs, or a deleted task may have matches.
    pub fn has_rows_to_tidy(&self) -> bool {
        self.retired_from.is_some_and(|from| from <= self.cursor.event) || self.orphans_from.is_some()
    }
}

impl Versioned for Inbox {
    const NAME: &'static str = "inbox";
}

/// How far matching has come: all earlier events are done, and so are this event's candidates up to `after`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct InboxCursor {
    pub event: u64,
    pub after: Option<Candidate>,
}

/// Something that an event may match. Listeners come first, so that an event cannot withdraw its own match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Candidate {
    Listener(ListenerId),
    Task(TaskId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    pub event: CloudEvent,
    pub accepted_at: Timestamp,
    /// 0 for an event from outside. An event about a run is one deeper than the event that started the run.
    pub depth: u8,
    /// The caller that sent the event, or the [`crate::RunDetails::starters`] of the run that it is about.
    pub starters: Vec<String>,
    /// For an own event: the run or the missed occurrence that it is about.
    pub about: Option<OccurrenceId>,
    /// For an own event: the runs that led to it.
    pub chain: EventChain,
    /// Whether its matches wait while the quota of runs is full. A source's do, because its message was taken.
    pub may_wait: bool,
    pub late: Option<Late>,
    /// A hash that is the same whenever a stream or a hook delivers this event, and differs if its id is used again.
    pub delivery: Option<u128>,
    /// For an own event: the labels of the run that it is about, which its own runs inherit.
    pub labels: crate::Labels,
}

/// Describes an event that may have been sent long before it was accepted, because its source was catching up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Late {
    /// The source, within which events keep their order. `None` for a message that was rejected at first.
    pub source: Option<crate::LogPosition>,
    /// The earliest and the latest time at which it may have been sent.
    pub sent: (Timestamp, Timestamp),
}

impl StoredEvent {
    /// Creates an event that came from outside.
    pub fn new(event: CloudEvent, accepted_at: Timestamp) -> Self {
        Self {
            event,
            accepted_at,
            depth: 0,
            starters: Vec::new(),
            about: None,
            chain: EventChain::default(),
            may_wait: false,
            late: None,
            delivery: None,
            labels: crate::Labels::new(),
        }
    }

    /// Returns what makes the event's runs the same work as others. `window` is that of its namespace.
    pub fn work_cause(&self, window: Millis) -> WorkCause<'_> {
        let CloudEvent { source, id, kind, attributes, .. } = &self.event;
        match (self.about, attributes.get("time")) {
            (Some(about), _) => WorkCause::OwnEvent { kind, about },
            (None, Some(time)) => WorkCause::Event { source, id, time: time.as_str() },
            (None, None) if let Some(delivery) = self.delivery => WorkCause::Delivery { source, id, delivery },
            (None, None) => {
                let period = self.accepted_at.as_millis().unsigned_abs() / window.0.max(1);
                WorkCause::UntimedEvent { source, id, window, period }
            }
        }
    }
}

extended_layout! {
    StoredEvent, [event, accepted_at, depth], [starters, about, chain, may_wait, late], [delivery], [labels]
}

impl Versioned for StoredEvent {
    const NAME: &'static str = "event";
}

/// The event that caused a run, without its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    pub event: CloudEvent,
    /// See [`StoredEvent::depth`].
    pub depth: u8,
    pub chain: EventChain,
}

extended_layout! { Cause, [event, depth], [chain] }

/// What a task's row holds about its matches, from level 17 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskMatches {
    pub pending: u64,
    pub unfired: u64,
    /// When a match last failed to fire for another reason than a pause.
    pub failed_at: Option<Timestamp>,
}

/// What a task's row holds about its triggers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskTriggers {
    /// The first event that the current triggers apply to. `None` if the task has none.
    pub since: Option<u64>,
    /// Whether each run needs its keys rendered from its payload.
    pub has_templates: bool,
    /// The numbers of the first event of the task's latest pause, and of the first event after it.
    pub paused: (u64, u64),
}

/// A row of the index of event types.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IndexRow {
    Triggers(IndexedTriggers),
    /// A listener's `match`.
    Listener(Option<String>),
}

impl Versioned for IndexRow {
    const NAME: &'static str = "trigger index row";
}

/// The triggers of one task that have one pattern.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IndexedTriggers {
    /// The triggers apply to the events from `since`, and before `until` once the task has changed.
    pub since: u64,
    pub until: Option<u64>,
    /// The task's `start_at` and `end_at`.
    pub start_at: Option<Timestamp>,
    pub end_at: Option<Timestamp>,
    /// Each trigger, with its position in the task.
    pub triggers: Vec<(u8, Trigger)>,
}

/// Returns the triggers of one task's rows that apply to an event, apart from their `if`, in the task's order.
pub fn triggers_for<'r>(rows: &'r [IndexRow], number: u64, stored: &StoredEvent) -> Vec<&'r Trigger> {
    let in_force = rows.iter().filter_map(|row| match row {
        IndexRow::Triggers(row) if row.covers(number, stored.accepted_at) => Some(&row.triggers),
        _ => None,
    });
    let mut triggers: Vec<_> =
        in_force.flatten().filter(|(_, trigger)| trigger.takes_source_of(&stored.event)).collect();
    triggers.sort_by_key(|(position, _)| *position);
    triggers.into_iter().map(|(_, trigger)| trigger).collect()
}

impl IndexedTriggers {
    /// Returns whether the triggers were in force when an event was accepted.
    fn covers(&self, number: u64, accepted_at: Timestamp) -> bool {
        (self.since..self.until.unwrap_or(u64::MAX)).contains(&number)
            && self.start_at.is_none_or(|start| start <= accepted_at)
            && self.end_at.is_none_or(|end| accepted_at < end)
    }
}

/// A hash of a wait's type and `match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ListenerId(pub u64);

impl ListenerId {
    pub fn of(wait: &EventWait) -> Self {
        let matcher = wait.matcher.as_deref().unwrap_or_default();
        Self(xxhash_rust::xxh3::xxh3_64(&[wait.kind.as_bytes(), &[0], matcher.as_bytes()].concat()))
    }
}

/// Stands for all waits with one type and one `match`, so that the expression is evaluated once for each event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Listener {
    pub pattern: String,
    /// The delayed matches and the steps that wait for a key.
    pub waiters: u64,
    /// The steps that have not started, and so do not know their keys. Events are kept for them.
    pub interests: u64,
    /// The number of those events. No such event and no interest has a number below `kept_from`.
    pub kept: u64,
    pub kept_from: u64,
}

impl Listener {
    pub fn is_used(&self) -> bool {
        self.waiters + self.interests > 0
    }
}

impl Versioned for Listener {
    const NAME: &'static str = "listener";
}

/// A hash of the value of a `key` or a `match`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct EventKey(pub u128);

impl EventKey {
    /// Hashes a value, whatever its notation. No value stands for a wait without a key.
    pub fn of(value: Option<&Json>) -> Self {
        value.map_or_else(Self::default, |value| Self(xxhash_rust::xxh3::xxh3_128(value.canonical().as_bytes())))
    }

    /// Returns the hash of `"17"` for `17`, and the reverse. Only an integer has another form.
    pub fn of_other_form(value: Option<&Json>) -> Option<Self> {
        let text = value?.as_str();
        let quoted = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
        let digits = quoted.unwrap_or(text);
        digits.parse::<i128>().ok().filter(|number| number.to_string() == digits)?;
        let other = if quoted.is_some() { digits.to_owned() } else { format!("\"{digits}\"") };
        Some(Self::of(Some(&serde_json::from_str(&other).ok()?)))
    }
}

/// How a match waits before it fires.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    pub wait: Millis,
    pub debounce: Option<EventKey>,
    pub unless: Option<(EventWait, EventKey)>,
    /// The latest [`crate::Gap::restores`] whose gap is part of the match's due time.
    pub restores: u32,
    /// How long after the first event of its series a debounced match fires at the latest, and when that event came.
    pub max_wait: Option<Millis>,
    pub first_at: Option<Timestamp>,
    /// Whether the task was paused when the event came. Later events still withdraw the match, and it does not fire.
    pub is_paused: bool,
    /// Keeps the debounce keys of a task's triggers apart. 0 below level 17.
    pub scope: u64,
    /// See [`KeptMatch::waits`].
    pub waits: Vec<EventWait>,
}

extended_layout! { Delay, [wait, debounce, unless], [restores, max_wait, first_at, is_paused, scope, waits] }

impl Delay {
    /// Returns the key under which the task's latest debounced match is found.
    pub fn debounce_key(&self) -> Option<EventKey> {
        self.debounce.map(|key| EventKey(key.0.wrapping_add(self.scope.into())))
    }
}

/// A match that waits for room for its run, or did not fire and waits for a replay.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeptMatch {
    /// What the task's workflow waits for. Those events are kept, so that a late run misses none.
    pub waits: Vec<EventWait>,
    /// Why it did not fire, and more about that.
    pub unfired: Option<(Reason, String)>,
    /// Whether its delay has passed, and nothing has withdrawn it.
    pub is_due: bool,
    pub event: StoredEvent,
}

impl Versioned for KeptMatch {
    const NAME: &'static str = "kept match";
}

/// Identifies a match among those of one [`crate::api::MatchState`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MatchId {
    /// When it is due, when its event came, or when it expires.
    pub at: Timestamp,
    pub task: TaskId,
    pub event: u64,
}

impl MatchId {
    /// Returns an id that sorts before all matches with this time.
    pub fn first_at(at: Timestamp) -> Self {
        Self { at, task: TaskId::default(), event: 0 }
    }

    /// Returns the id that sorts next.
    #[must_use]
    pub fn successor(self) -> Self {
        Self { event: self.event + 1, ..self }
    }
}

impl Versioned for MatchId {
    const NAME: &'static str = "debounce key";
}

/// A match that waits. It has a copy of its event, which the inbox may drop meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DelayedMatch {
    pub event: StoredEvent,
    pub delay: Delay,
}

impl DelayedMatch {
    /// Returns when a match that is stored under `due_at` fires. One that a later event can cancel does not count the gap
    /// of a restore, in which that event may have been lost.
    pub fn fires_at(&self, due_at: Timestamp, gap: Option<crate::Gap>) -> Timestamp {
        let Delay { debounce, unless, restores, .. } = &self.delay;
        let gap = gap.filter(|gap| *restores < gap.restores && (debounce.is_some() || unless.is_some()));
        gap.map_or(due_at, |gap| due_at.saturating_add(gap.after(self.event.accepted_at)))
    }
}

impl Versioned for DelayedMatch {
    const NAME: &'static str = "delayed match";
}
