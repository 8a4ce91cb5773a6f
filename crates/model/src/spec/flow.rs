//! Flow control: concurrency limits, rate limits and deduplication by key, and the state of a run's successors.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::internal::codec::{Extended, Marked, Trailing, Versioned, decode_extended, encode_extended};
use crate::{Breaker, Cause, FanOut, Millis, Parts, Rate, RunId, TaskId, TaskSpec, Timestamp};

/// Limits how many runs with the same key are in progress at once, across tasks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(try_from = "ConcurrencyFields", into = "ConcurrencyFields")]
pub struct Concurrency {
    /// A template: `customer-{{ payload.customer }}`.
    pub key: String,
    /// Zero stands for [`Self::ordered`]: released programs write out these two fields, so there cannot be a third.
    /// Read [`Self::permits`] instead.
    pub limit: u32,
}

impl Concurrency {
    /// Lets one run with the key proceed at a time, in the order of their arrival, also through retries.
    pub fn ordered(key: impl Into<String>) -> Self {
        Self { key: key.into(), limit: 0 }
    }

    pub fn is_ordered(&self) -> bool {
        self.limit == 0
    }

    /// Returns how many runs with the key may be in progress at once.
    pub fn permits(&self) -> u32 {
        self.limit.max(1)
    }
}

/// Limits how many runs with the same key are in progress at once, across tasks.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, expecting = "struct Concurrency")]
struct ConcurrencyFields {
    /// A template: `customer-{{ payload.customer }}`.
    key: String,
    #[serde(deserialize_with = "positive_limit")]
    limit: u32,
    /// Runs with the same key start in the order of their arrival, and one that waits for a retry keeps its place. The
    /// limit must be 1.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ordered: bool,
}

fn positive_limit<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    match u32::deserialize(deserializer)? {
        0 => Err(serde::de::Error::custom("the limit must be at least 1; to hold a task back, pause it")),
        limit => Ok(limit),
    }
}

impl TryFrom<ConcurrencyFields> for Concurrency {
    type Error = &'static str;

    fn try_from(ConcurrencyFields { key, limit, ordered }: ConcurrencyFields) -> Result<Self, Self::Error> {
        match (ordered, limit) {
            (false, _) => Ok(Self { key, limit }),
            (true, 1) => Ok(Self::ordered(key)),
            (true, _) => Err("ordered needs a limit of 1: runs that are in progress together have no order"),
        }
    }
}

impl From<Concurrency> for ConcurrencyFields {
    fn from(concurrency: Concurrency) -> Self {
        Self { limit: concurrency.permits(), ordered: concurrency.is_ordered(), key: concurrency.key }
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for Concurrency {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        ConcurrencyFields::schema()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for Concurrency {}

/// Limits how fast attempts with the same key start, across tasks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RateLimit {
    /// A template: `{{ host }}`.
    pub key: String,
    pub rate: Rate,
}

/// Suppresses an occurrence if another of the task with the same key has fired recently. Tasks share a key that has
/// `{{ namespace }}`, and one-time tasks share all keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Dedup {
    /// A template: `invoice-{{ payload.invoice }}`.
    pub key: String,
    /// How long the key stays reserved.
    pub ttl: Millis,
    #[serde(default)]
    pub mode: DedupMode,
}

/// What happens to an occurrence whose key is reserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DedupMode {
    /// The occurrence does not fire.
    #[default]
    Reject,
    /// The occurrence fires, and cancels the earlier run if that has not started.
    Replace,
    /// The occurrence does not fire, and the key's `ttl` restarts.
    Extend,
}

/// The resolved keys and trace context of a definition or a manual run. The leader fills them in, and the API does not
/// show them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunContext {
    /// This and the next four fields hold the rendered templates of [`Concurrency::key`], [`Breaker::key`],
    /// [`RateLimit::key`], [`Dedup::key`] and [`crate::QueueTarget::fair_key`].
    pub concurrency: Option<String>,
    pub breaker: Option<String>,
    pub rate: Option<String>,
    pub dedup: Option<String>,
    pub fair: Option<String>,
    /// The `traceparent` that the client sent (W3C Trace Context). From [`crate::Level::V16`] on, a space and the
    /// `tracestate` may follow.
    pub trace: Option<String>,
    pub inherited: Option<Box<Inherited>>,
    pub cause: Option<Box<Cause>>,
}

impl Encode for RunContext {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { concurrency, breaker, rate, dedup, fair, trace, inherited, cause } = self;
        let fair = Extended(fair, cause.as_ref());
        let trace = Extended(trace, inherited.as_ref());
        (concurrency, Marked(breaker.as_ref()), rate, dedup, fair, trace).encode(encoder)
    }
}

impl<Context> Decode<Context> for RunContext {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (concurrency, Marked(breaker), rate, dedup, Extended(fair, cause), Extended(trace, inherited)) =
            Decode::decode(decoder)?;
        Ok(Self { concurrency, breaker, rate, dedup, fair, trace, inherited, cause })
    }
}

bincode::impl_borrow_decode!(RunContext);

/// The values that a part, a replay or a step inherits from its original run. The target sees these instead of the run's own.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Inherited {
    /// The name of the original run's task.
    pub task: String,
    pub scheduled_at: Timestamp,
    /// The workflow step that started the run.
    pub step: Option<crate::StepLink>,
}

/// The policies that `apply` needs to start and end a task's runs, copied from the definition. Keys are already
/// rendered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunPolicy {
    pub concurrency: Option<Concurrency>,
    pub breaker: Option<Breaker>,
    pub rate: Option<RateLimit>,
    pub dedup: Option<Dedup>,
    /// See [`TaskSpec::start_by`].
    pub start_by: Option<Millis>,
    /// See [`TaskSpec::deadline`]. A deadline alone does not create a `RunPolicy`.
    pub deadline: Option<Millis>,
    pub priority: i8,
    /// Whether a run's end triggers a successor or a callback, or is reported to a parent run.
    pub is_followed: bool,
    pub trace: Option<String>,
    pub fan: Option<FanOut>,
    pub inherited: Option<Box<Inherited>>,
    /// Whether the target is a workflow.
    pub is_workflow: bool,
    /// Whether the target is a webhook whose response is stored.
    pub captures: bool,
    pub cause: Option<Box<Cause>>,
}

impl Encode for RunPolicy {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { concurrency, rate, dedup, start_by, deadline, priority, is_followed, trace, fan, .. } = self;
        let level_16 = (&self.inherited, self.is_workflow, self.captures);
        let trace = Extended(trace, (level_16 != (&None, false, false)).then_some(level_16));
        let deadline = Extended(deadline, self.cause.as_ref());
        let breaker = Marked(self.breaker.as_ref());
        let base = (concurrency, breaker, rate, dedup, start_by, deadline, priority, is_followed, trace);
        encode_extended(encoder, &base, fan.as_ref())
    }
}

impl<Context> Decode<Context> for RunPolicy {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (base, fan) = decode_extended(decoder)?;
        let (concurrency, Marked(breaker), rate, dedup, start_by, deadline, priority, is_followed, trace) = base;
        let Extended(trace, level_16) = trace;
        let Extended(deadline, cause) = deadline;
        let (inherited, is_workflow, captures) = level_16.unwrap_or_default();
        Ok(Self {
            concurrency,
            breaker,
            rate,
            dedup,
            start_by,
            deadline,
            priority,
            is_followed,
            trace,
            fan,
            inherited,
            is_workflow,
            captures,
            cause,
        })
    }
}

bincode::impl_borrow_decode!(RunPolicy);

impl RunPolicy {
    /// Extracts the policy from a definition. Returns `None` if the definition uses none of these features.
    pub fn of(spec: &TaskSpec) -> Option<Box<Self>> {
        let context = spec.carried.as_deref().cloned().unwrap_or_default();
        let is_followed = [&spec.on_success, &spec.on_failure, &spec.on_end].into_iter().any(Option::is_some)
            || spec.callback.is_some()
            || spec.part.is_some();
        let mut flow = Self {
            concurrency: spec.concurrency.clone(),
            breaker: spec.breaker.clone(),
            rate: spec.rate_limit.clone(),
            dedup: spec.dedup.clone(),
            start_by: spec.start_by,
            is_followed,
            fan: FanOut::of(spec),
            is_workflow: spec.target.workflow().is_some(),
            captures: matches!(&spec.target, crate::Target::Http(http) if http.capture),
            ..Self::default()
        };
        flow.apply_context(&context);
        if flow == Self::default() {
            return None;
        }
        flow.deadline = spec.deadline;
        flow.priority = spec.priority;
        Some(Box::new(flow))
    }

    /// See [`Concurrency::ordered`].
    pub fn is_ordered(&self) -> bool {
        self.concurrency.as_ref().is_some_and(Concurrency::is_ordered)
    }

    /// Returns the keys and trace context, for a run that replaces this one.
    pub fn context(&self) -> RunContext {
        RunContext {
            concurrency: self.concurrency.as_ref().map(|policy| policy.key.clone()),
            breaker: self.breaker.as_ref().map(|policy| policy.key.clone()),
            rate: self.rate.as_ref().map(|policy| policy.key.clone()),
            dedup: self.dedup.as_ref().map(|policy| policy.key.clone()),
            fair: None,
            trace: self.trace.clone(),
            inherited: self.inherited.clone(),
            cause: self.cause.clone(),
        }
    }

    /// Overrides the keys, trace context and inherited values with those that are set in `context`.
    pub fn apply_context(&mut self, context: &RunContext) {
        let RunContext { concurrency, breaker, rate, dedup, trace, inherited, cause, .. } = context.clone();
        let keys = [
            (self.concurrency.as_mut().map(|policy| &mut policy.key), concurrency),
            (self.breaker.as_mut().map(|policy| &mut policy.key), breaker),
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
        self.cause = cause.or(self.cause.take());
    }
}

/// A run's policy and the state that goes with it. A run has this only if its task, or the caller who started it, uses
/// a [`RunPolicy`] feature.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RunPolicyState {
    /// The policy of the task version that fired the run.
    pub flow: RunPolicy,
    /// The task's namespace.
    pub namespace: String,
    pub gate: Admission,
    pub lines: Marked<Lines>,
    /// Whether the next attempt already has its rate slot.
    pub is_paced: bool,
    /// Set if the run was cancelled: its worker has until then to end it.
    pub cancelled_by: Option<Timestamp>,
    /// The run whose end triggered this one.
    pub caused_by: Option<RunId>,
    pub followed: OnEndState,
    /// The progress of the run's parts, if it fans out.
    pub parts: Trailing<Parts>,
}

impl RunPolicyState {
    /// Returns whether the run counts against its concurrency limit.
    pub fn holds_permit(&self) -> bool {
        let is_past_permit = match self.gate {
            Admission::Through | Admission::Slowed { .. } | Admission::Backlogged { .. } => true,
            Admission::Held { .. } => self.flow.is_ordered(),
            _ => false,
        };
        is_past_permit && self.flow.concurrency.is_some()
    }
}

/// The wait queues around the limits of a run for workers. The run waits in each that it names, or counts as under way
/// there. From level 20 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Lines {
    /// The queue of the runs with its limits and its fair key. One of them at a time waits for the limits.
    pub fair: Option<String>,
    /// The queue of the runs with its rate key and its workers. A burst of them at a time waits for a claim.
    pub burst: Option<String>,
}

/// A run's admission state under its concurrency and rate limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Admission {
    /// Neither waiting for a limit nor holding a permit.
    #[default]
    Outside,
    /// Waiting for a concurrency permit.
    InLine { since: Timestamp },
    /// Holding a concurrency permit.
    Through,
    /// Waiting for a rate slot. If the run also has a concurrency limit, it holds a permit meanwhile, which happens
    /// only to ordered runs, and to runs queued before level 15.
    Slowed { since: Timestamp },
    /// Waiting for both a concurrency permit and a rate slot. The run holds no permit meanwhile.
    Both { since: Timestamp, lacks: BlockedOn },
    /// Ended: the run `by`, which has the same `dedup` key, replaced this one.
    Replaced { by: RunId },
    /// Waiting in [`Lines::fair`].
    Behind { since: Timestamp },
    /// Waiting in [`Lines::burst`]. If the run has a concurrency limit, it holds a permit meanwhile.
    Backlogged { since: Timestamp },
    /// Waiting for its breaker. Only an ordered run holds a permit meanwhile.
    Held { since: Timestamp },
}

/// What blocks a run that needs both a concurrency permit and a rate slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BlockedOn {
    /// Queued behind another run with the same two keys. Only the first such run waits for the limits themselves.
    Turn,
    /// Waiting for a rate slot.
    Time,
    /// Waiting for a rate slot, after having to pass up a free permit. The run will keep its slot until a permit is
    /// free again.
    TimeToKeep,
    /// Waiting for a concurrency permit.
    Place,
}

/// The state of the successors and the callback that a run's end triggers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum OnEndState {
    #[default]
    No,
    /// The run has ended, and they have yet to be started.
    Due,
    Done {
        /// The successor runs, for those successor tasks that exist.
        runs: Vec<RunId>,
        /// The task that delivers the callback.
        callback: Option<TaskId>,
    },
}

/// The wait queue of one key: how many runs hold permits, how many wait, and which is next. Concurrency keys, rate keys
/// and pairs of both have separate queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WaitQueue {
    pub under_way: u64,
    pub waiting: u64,
    /// The priority and id of the first waiting run.
    pub first: Option<(i8, RunId)>,
    /// For the key of a rate limit or a breaker: the timer that wakes the queue.
    pub bell: Trailing<WakeTimer>,
}

/// The wake-up timer of a [`WaitQueue`]. It is stored as the retry timer of one of the waiting runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WakeTimer {
    pub run: RunId,
    pub at: Timestamp,
}

impl Versioned for WaitQueue {
    const NAME: &'static str = "line";
}
