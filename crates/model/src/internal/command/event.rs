//! The commands on events, hooks, sources, alerts and plug-ins.

use bincode::{Decode, Encode};

use crate::api::MatchState;
use crate::codec::extended_layout;
use crate::{
    BrokerMessage, Candidate, CloudEvent, Delay, EventKey, HookSpec, InboxCursor, LogPosition, MatchId,
    RejectedMessage, Rejection, ShardOwner, SourceGap, SourcePosition, SourceSeek, SourceSpec, Timestamp,
};

/// The delayed matches that one step fires, the waiters that it wakes, and the rows of the index that it tidies.
pub const EVENT_STEP: usize = 1000;
/// The expired events that one step removes.
pub const EVENT_TRIM_STEP: usize = 4000;
/// The most tasks that an event fires in the entry that accepts it.
pub const FIRES_AT_INTAKE: usize = 2;
/// The ids that a fire may allocate, for itself and for the runs that it promotes or replaces.
const FIRE_WEIGHT: usize = 4;

/// A client's command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EventAction {
    /// The reply is [`crate::Reply::Events`].
    Send(Vec<CloudEvent>),
    /// Creates, replaces or, with `None`, deletes a hook. The reply is [`crate::Reply::Stored`].
    SetHook {
        name: String,
        hook: Option<HookSpec>,
    },
    /// The same for a source.
    SetSource {
        name: String,
        source: Option<SourceSpec>,
    },
    /// The same for an alert rule.
    SetAlert {
        name: String,
        spec: Option<crate::AlertSpec>,
    },
    /// Silences a rule for a span from now or, with `None`, ends its silence.
    SilenceAlert {
        name: String,
        span: Option<crate::Millis>,
    },
    /// Makes a version the current version of a plug-in. The reply is [`crate::Reply::Stored`].
    InstallPlugin {
        name: String,
        version: crate::PluginVersion,
        module: crate::PluginModule,
    },
    /// Deletes all versions of a plug-in.
    DeletePlugin {
        name: String,
    },
    /// Accepts the event of a request to a hook, and counts it. With `keeps_id`, its id is recognised beyond the window.
    Receive {
        hook: String,
        event: CloudEvent,
        keeps_id: bool,
    },
    SeekSource {
        name: String,
        seek: SourceSeek,
    },
    /// Removes those of a source's kept messages that still exist, and accepts the events that they come with.
    SettleRejected {
        source: String,
        messages: Vec<(u64, Option<CloudEvent>)>,
    },
    /// Removes those of a task's matches that still exist.
    CancelMatches {
        task: String,
        state: MatchState,
        ids: Vec<MatchId>,
    },
    /// Applies new results to those of a task's unfired matches that still exist. A no-op if the task's version differs.
    ReplayMatches {
        task: String,
        version: u32,
        matches: Vec<(MatchId, Match)>,
    },
    /// Makes room for a new version of a plug-in. A no-op if this one is missing or current.
    DeletePluginVersion {
        name: String,
        version: String,
    },
}

impl EventAction {
    pub(super) fn weight(&self) -> usize {
        2 + match self {
            Self::Send(events) => intake_weight(events.len()),
            Self::Receive { .. } => intake_weight(1),
            Self::SettleRejected { messages, .. } => intake_weight(messages.len()),
            Self::CancelMatches { ids, .. } => ids.len(),
            Self::ReplayMatches { matches, .. } => matches.len() * FIRE_WEIGHT,
            // An audit row for each secret.
            Self::SetAlert { spec: Some(spec), .. } => spec.named_secrets().len(),
            _ => 0,
        }
    }
}

fn intake_weight(events: usize) -> usize {
    events * (1 + FIRES_AT_INTAKE * FIRE_WEIGHT)
}

/// A node's command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(clippy::large_enum_variant, reason = "a command holds it in a box")]
pub enum EventStep {
    /// Applies the matches of consecutive events. A no-op unless the inbox is at `from` and has this `revision`. It may
    /// stop early, and leaves the cursor where it did.
    Match { from: InboxCursor, revision: u64, events: Vec<EventMatches> },
    /// Fires the delayed matches that are due.
    FireDelayed,
    /// Removes expired events and unused rows of the index. The reply counts 1 if more are left.
    Tidy,
    /// Records what a source's holder has read. The reply is [`crate::Reply::Revision`].
    Read(SourceRead),
    /// Fires and resolves the alerts of a rule. A finding that agrees with the stored state changes nothing.
    Alerts { rule: String, findings: Vec<crate::AlertFinding> },
    /// Removes a rule's notifications before the number `next`, and records why that one could not be sent.
    Notified { rule: String, next: u64, error: Option<String> },
    /// Removes alerts without an event or a notification: their one-time tasks are going, and nothing has recovered.
    DropAlerts { rule: String, subjects: Vec<crate::AlertSubject> },
    /// Like [`Self::FireDelayed`], but stops at a match with `unless` that was due after this time. A source that is
    /// catching up may still bring the event that withdraws it.
    FireDelayedHolding { after: Timestamp },
    /// Fires the matches that wait for room, as far as there is some.
    FireWaiting,
    /// Counts requests that a hook has refused.
    HookRefused { hook: String, count: u64, latest: Vec<RejectedMessage> },
    /// Removes the abandoned session of the source with this id.
    SessionEnded { source: LogPosition },
    /// Like `Tidy`, but removes nothing for its age.
    TidyIndex,
    /// Like `Notified`, with the recipients who are past `next`, and with how many notifications were given up and why.
    NotifiedPartly {
        rule: String,
        next: u64,
        error: Option<String>,
        ahead: std::collections::BTreeMap<String, u64>,
        given_up: Option<(u64, String)>,
    },
}

impl EventStep {
    pub(super) fn weight(&self) -> usize {
        2 + match self {
            Self::Match { events, .. } => {
                EVENT_STEP + events.iter().map(|event| 1 + event.matches.len() * FIRE_WEIGHT).sum::<usize>()
            }
            Self::FireDelayed | Self::FireDelayedHolding { .. } | Self::FireWaiting => EVENT_STEP * FIRE_WEIGHT,
            Self::Tidy | Self::TidyIndex => EVENT_STEP + EVENT_TRIM_STEP,
            Self::Read(read) => intake_weight(read.messages.len()),
            Self::Alerts { findings, .. } => findings.len(),
            Self::DropAlerts { subjects, .. } => subjects.len(),
            Self::Notified { .. }
            | Self::NotifiedPartly { .. }
            | Self::HookRefused { .. }
            | Self::SessionEnded { .. } => 0,
        }
    }
}

/// The matches of one event, in the order of their candidates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct EventMatches {
    pub matches: Vec<(Candidate, Match)>,
    /// The last candidate that was evaluated, if others are left.
    pub stopped_at: Option<Candidate>,
}

/// What an event means for a candidate.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Match {
    /// For a listener: the value of its `match`.
    Key(EventKey),
    Fire,
    Delay(Box<Delay>),
    /// An expression of the trigger raised this error.
    Error(String),
    /// The event of the trigger's `unless` was sent later, but accepted earlier. The text names it. From level 17 on.
    Withdrawn(String),
    /// Like `Key`, for a value that has another form. See [`EventKey::of_other_form`]. From level 20 on.
    Keys {
        own: EventKey,
        other: EventKey,
    },
}

/// A no-op unless `holder` owns the source's shard, and the source is still at `revision`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceRead {
    pub name: String,
    pub holder: ShardOwner,
    pub revision: LogPosition,
    /// Each message as an event, or its id and why it is none.
    pub messages: Vec<Result<CloudEvent, (String, Rejection)>>,
    /// The position after the messages, or why the source cannot be read.
    pub position: Result<SourcePosition, String>,
    /// The name under which the broker knows the source. It is set in every read that uses level 17.
    pub client_id: Option<String>,
    /// Each message that is no event, as it came.
    pub rejected: Vec<BrokerMessage>,
    pub gaps: Vec<SourceGap>,
    /// Why a part of the topic is not being read, or may have been skipped.
    pub warning: Option<String>,
    /// The Raft term, if the holder has come to the end of the topic in it, on this connection, and still keeps up.
    pub caught_up_in: Option<u64>,
    /// When each message was sent, if that is known. The others were not sent before `behind_since`.
    pub sent_at: Vec<Option<Timestamp>>,
    pub behind_since: Timestamp,
    /// The numbers of kept messages that the broker has sent again among `messages`.
    pub superseded: Vec<u64>,
}

extended_layout! {
    SourceRead, [name, holder, revision, messages, position], [client_id, rejected, gaps, warning, caught_up_in, sent_at, behind_since, superseded]
}

impl SourceRead {
    /// Creates a read without messages.
    pub fn new(
        name: &str,
        holder: ShardOwner,
        revision: LogPosition,
        position: Result<SourcePosition, String>,
    ) -> Self {
        let name = name.to_owned();
        Self {
            name,
            holder,
            revision,
            messages: Vec::new(),
            position,
            client_id: None,
            rejected: Vec::new(),
            gaps: Vec::new(),
            warning: None,
            caught_up_in: None,
            sent_at: Vec::new(),
            behind_since: Timestamp::default(),
            superseded: Vec::new(),
        }
    }
}

/// What became of an event that was accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Intake {
    pub duplicate: bool,
    /// The tasks that have a trigger for the event's type.
    pub matched: u64,
}

/// The effect of writing a hook, a broker or a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Stored {
    Created,
    Updated,
    Unchanged,
    Deleted,
}

impl Stored {
    /// Compares a definition before and after a write. Returns `None` for the deletion of one that does not exist.
    pub fn between<T: PartialEq>(before: Option<&T>, after: Option<&T>) -> Option<Self> {
        Some(match (before, after) {
            (None, None) => return None,
            (None, Some(_)) => Self::Created,
            (Some(_), None) => Self::Deleted,
            _ if before == after => Self::Unchanged,
            _ => Self::Updated,
        })
    }
}
