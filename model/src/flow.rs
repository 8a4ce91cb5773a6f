//! Flow: how many runs of one key go at one time, how fast, and which not at all; and what follows the end of a run.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::codec::{Extended, Trailing, Versioned, decode_extended, encode_extended};
use crate::{FanOut, HttpTarget, Millis, Parts, Rate, RunId, TaskId, TaskSpec, Timestamp};

/// Runs of one key are under way at one time, at most so many, whatever tasks they are of.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Concurrency {
    /// A template: `customer-{{ payload.customer }}`.
    pub key: String,
    pub limit: u32,
}

/// Attempts of one key begin so fast, at most, whatever tasks they are of.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RateLimit {
    /// A template: `{{ host }}`.
    pub key: String,
    pub rate: Rate,
}

/// An occurrence does not fire if another one of its key has fired not long ago, whatever task that was of.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Dedup {
    /// A template: `invoice-{{ payload.invoice }}`.
    pub key: String,
    /// How long the key is taken.
    pub ttl: Millis,
    #[serde(default)]
    pub mode: DedupMode,
}

/// What becomes of an occurrence whose key is taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DedupMode {
    /// It does not fire.
    #[default]
    Reject,
    /// It takes the place of the earlier run, if that has not begun. Otherwise it does not fire.
    Replace,
    /// It does not fire, and the key is taken for as long again.
    Extend,
}

/// What goes with a definition, or with a run that is started by hand, and is not shown: the leader fills it in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunContext {
    /// What the templates come to: see [`Concurrency::key`], [`RateLimit::key`], [`Dedup::key`] and
    /// [`crate::QueueTarget::fair_key`].
    pub concurrency: Option<String>,
    pub rate: Option<String>,
    pub dedup: Option<String>,
    pub fair: Option<String>,
    /// The `traceparent` that its client sent (W3C Trace Context). From [`crate::Level::V16`] on, a space and the
    /// `tracestate` may follow.
    pub trace: Option<String>,
    pub inherited: Option<Box<Inherited>>,
}

impl Encode for RunContext {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { concurrency, rate, dedup, fair, trace, inherited } = self;
        (concurrency, rate, dedup, fair, Extended(trace, inherited.as_ref())).encode(encoder)
    }
}

impl<Context> Decode<Context> for RunContext {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (concurrency, rate, dedup, fair, Extended(trace, inherited)) = Decode::decode(decoder)?;
        Ok(Self { concurrency, rate, dedup, fair, trace, inherited })
    }
}

bincode::impl_borrow_decode!(RunContext);

/// What a part or a replay takes over from the run that it works for. Its target sees these values instead of its own.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Inherited {
    /// The name of that run's task.
    pub task: String,
    pub scheduled_at: Timestamp,
}

/// What `apply` needs of a definition to start and to end its runs. Keys are what their templates came to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunPolicy {
    pub concurrency: Option<Concurrency>,
    pub rate: Option<RateLimit>,
    pub dedup: Option<Dedup>,
    /// See [`TaskSpec::start_by`].
    pub start_by: Option<Millis>,
    /// See [`TaskSpec::deadline`]. Only beside something that may hold a run back.
    pub deadline: Option<Millis>,
    pub priority: i8,
    /// Something follows the end of a run.
    pub is_followed: bool,
    pub trace: Option<String>,
    pub fan: Option<FanOut>,
    pub inherited: Option<Box<Inherited>>,
}

impl Encode for RunPolicy {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { concurrency, rate, dedup, start_by, deadline, priority, is_followed, trace, fan, inherited } = self;
        let base =
            (concurrency, rate, dedup, start_by, deadline, priority, is_followed, Extended(trace, inherited.as_ref()));
        encode_extended(encoder, &base, fan.as_ref())
    }
}

impl<Context> Decode<Context> for RunPolicy {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (base, fan) = decode_extended(decoder)?;
        let (concurrency, rate, dedup, start_by, deadline, priority, is_followed, Extended(trace, inherited)) = base;
        Ok(Self { concurrency, rate, dedup, start_by, deadline, priority, is_followed, trace, fan, inherited })
    }
}

bincode::impl_borrow_decode!(RunPolicy);

impl RunPolicy {
    /// Of a definition that says anything of it.
    pub fn of(spec: &TaskSpec) -> Option<Box<Self>> {
        let context = spec.carried.as_deref().cloned().unwrap_or_default();
        let is_followed = [&spec.on_success, &spec.on_failure, &spec.on_end].into_iter().any(Option::is_some)
            || spec.callback.is_some()
            || spec.part.is_some();
        let mut flow = Self {
            concurrency: spec.concurrency.clone(),
            rate: spec.rate_limit.clone(),
            dedup: spec.dedup.clone(),
            start_by: spec.start_by,
            is_followed,
            fan: FanOut::of(spec),
            ..Self::default()
        };
        flow.apply_context(&context);
        if flow == Self::default() {
            return None;
        }
        (flow.deadline, flow.priority) = (spec.deadline, spec.priority);
        Some(Box::new(flow))
    }

    /// The keys and the trace, for a run that takes the place of another one.
    pub fn context(&self) -> RunContext {
        RunContext {
            concurrency: self.concurrency.as_ref().map(|policy| policy.key.clone()),
            rate: self.rate.as_ref().map(|policy| policy.key.clone()),
            dedup: self.dedup.as_ref().map(|policy| policy.key.clone()),
            fair: None,
            trace: self.trace.clone(),
            inherited: self.inherited.clone(),
        }
    }

    /// Takes over the keys of a run that has a payload of its own, and its trace.
    pub fn apply_context(&mut self, context: &RunContext) {
        let RunContext { concurrency, rate, dedup, trace, inherited, .. } = context.clone();
        let keys = [
            (self.concurrency.as_mut().map(|policy| &mut policy.key), concurrency),
            (self.rate.as_mut().map(|policy| &mut policy.key), rate),
            (self.dedup.as_mut().map(|policy| &mut policy.key), dedup),
        ];
        for (slot, key) in keys {
            if let (Some(slot), Some(key)) = (slot, key) {
                *slot = key;
            }
        }
        self.trace = trace.or(self.trace.take());
        self.inherited = inherited.or(self.inherited.take());
    }
}

/// What a run has beside the others if its task, or the caller who started it, says anything of its flow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RunPolicyState {
    /// As the version that fired it had it.
    pub flow: RunPolicy,
    /// Its task's.
    pub namespace: String,
    pub gate: Admission,
    /// Its next attempt has its time under the rate.
    pub is_paced: bool,
    /// It was cancelled, and its worker may end it by itself until then.
    pub cancelled_by: Option<Timestamp>,
    /// The run after whose end it was started.
    pub caused_by: Option<RunId>,
    pub followed: OnEndState,
    /// Of one that is done in parts.
    pub parts: Trailing<Parts>,
}

/// Where a run stands before the limit of its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Admission {
    #[default]
    Outside,
    /// In line, since then.
    InLine { since: Timestamp },
    /// It is under way, and counts.
    Through,
    /// In line for its time under the rate, since then. If its key has a limit, it is under way there: so it was before
    /// [`crate::Level::ACCOUNTS`].
    Slowed { since: Timestamp },
    /// It has to have a place and a time, and waits since then. Meanwhile it holds neither.
    Both { since: Timestamp, lacks: BlockedOn },
    /// It has ended: this run of the same `dedup` key took its place.
    Replaced { by: RunId },
}

/// What keeps a run from going that has to have a place and a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BlockedOn {
    /// It stands behind a run with the same two keys, which waits for all of them.
    Turn,
    Time,
    /// The same, and there was a place for it already. When its time comes, it keeps that until there is one again.
    TimeToKeep,
    Place,
}

/// What followed the end of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum OnEndState {
    #[default]
    No,
    /// It has ended, and something is to follow.
    Due,
    Done {
        /// Of the tasks that were to be triggered, as far as they are there.
        runs: Vec<RunId>,
        /// The task that calls back.
        callback: Option<TaskId>,
    },
}

/// The runs of one key: how many are under way, and who is next. Those that wait for a rate have a line of their own, and
/// so have those that share two keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WaitQueue {
    pub under_way: u64,
    pub waiting: u64,
    /// The first in line: its priority, and itself.
    pub first: Option<(i8, RunId)>,
    /// Of those that wait for a rate: what wakes them when the next time comes.
    pub bell: Trailing<WakeTimer>,
}

/// The timer of a line, which is one of these runs' retry timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WakeTimer {
    pub run: RunId,
    pub at: Timestamp,
}

impl Versioned for WaitQueue {
    const NAME: &'static str = "line";
}

/// What [`TaskSpec`] has had since [`crate::Level::FLOW`], in the order in which it is written.
pub(crate) type SpecFlowFields = (
    (Option<Concurrency>, Option<RateLimit>, Option<Dedup>, Option<Millis>),
    (Option<String>, Option<String>, Option<String>, Option<HttpTarget>),
    Option<Box<RunContext>>,
);
