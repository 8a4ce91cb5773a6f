//! A task's definition: what the user wrote, with every default filled in, so that equal definitions are equal values.

use std::collections::{BTreeMap, BTreeSet};

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{Extended, Versioned, decode_extended, encode_extended, encoded_len};
use crate::flow::SpecFlowFields;
use crate::{
    Broadcast, Concurrency, Dedup, HttpTarget, Json, Level, Millis, Part, RateLimit, Ratio, RunContext, Schedule,
    Target, Timestamp, secrets,
};

/// One version of a task: immutable once written, kept while a run refers to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, remote = "Self")]
pub struct TaskSpec {
    /// Empty: the task fires only when triggered by hand.
    #[serde(default)]
    pub schedules: Vec<Schedule>,
    pub target: Target,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default)]
    pub priority: i8,
    /// Longest time one attempt may take: 30 s where nothing is said, and a day for one that is not a webhook's.
    #[serde(default = "unset_timeout")]
    pub timeout: Millis,
    /// The run ends this long after it was fired, whatever is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Millis>,
    #[serde(default)]
    pub overlap: Overlap,
    #[serde(default)]
    pub catch_up: CatchUp,
    #[serde(default)]
    pub retry: Retry,
    #[serde(default)]
    pub delivery: Delivery,
    /// Occurrences are due up to this much after their nominal time: a stable hash of the task, not a draw.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub jitter: Millis,
    /// No occurrence before this instant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_at: Option<Timestamp>,
    /// No occurrence at or after this instant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_at: Option<Timestamp>,
    /// Fires left before the task is finished; counted from the version that sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining: Option<u32>,
    /// Pauses the task after this many runs in a row have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_on_failure: Option<u32>,
    #[serde(default)]
    pub retention: Retention,
    #[serde(default)]
    pub on_finish: OnFinish,
    /// How many runs of a key are under way at one time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<Concurrency>,
    /// How fast attempts of a key begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<RateLimit>,
    /// Which occurrences do not fire because another one has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedup: Option<Dedup>,
    /// A run that has not begun so long after it was due never does. It stands in the ledger as missed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_by: Option<Millis>,
    /// The task that is triggered when a run has succeeded, with what became of that as its payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_success: Option<String>,
    /// The same for a run that has failed, timed out or never begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<String>,
    /// The same for every run, also one that was cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_end: Option<String>,
    /// Who is told what became of a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback: Option<HttpTarget>,
    /// Each run is done in so many parts, each of which is told which one it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// Each run is done once by every worker that takes runs, instead of by one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broadcast: Option<Broadcast>,
    /// The share of the parts that has to succeed for the run to succeed: all of them, where nothing is said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub success_ratio: Option<Ratio>,
    #[serde(skip)]
    pub carried: Option<Box<RunContext>>,
    /// The leader makes a task for each part of a run.
    #[serde(skip)]
    pub part: Option<Part>,
    /// Only this worker gets the runs: it is a part of a broadcast.
    #[serde(skip)]
    pub for_worker: Option<String>,
}

/// What a definition had at first.
type SpecBaseFields = (
    (Vec<Schedule>, Target, Option<Json>, BTreeMap<String, String>, i8, Millis, Option<Millis>, Overlap, CatchUp),
    (Retry, Delivery, Millis, Option<Timestamp>, Option<Timestamp>, Option<u32>, Option<u32>, Retention, OnFinish),
);

/// What it has had since [`Level::COMMANDS`], behind [`SpecFlowFields`].
type SpecFanOutFields = (Option<u32>, Option<Ratio>, Option<Part>);

/// What it has had since [`Level::BROADCAST`], behind that.
type SpecBroadcastFields = (Option<Broadcast>, Option<String>);

type SpecExtension = Extended<SpecFlowFields, Extended<SpecFanOutFields, SpecBroadcastFields>>;

impl Encode for TaskSpec {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { schedules, target, payload, labels, priority, timeout, deadline, overlap, catch_up, .. } = self;
        let Self { retry, delivery, jitter, start_at, end_at, remaining, pause_on_failure, retention, .. } = self;
        let Self { on_finish, concurrency, rate_limit, dedup, start_by, .. } = self;
        let Self { on_success, on_failure, on_end, callback, carried, shards, success_ratio, part, .. } = self;
        let Self { broadcast, for_worker, .. } = self;
        let base = (
            (schedules, target, payload, labels, priority, timeout, deadline, overlap, catch_up),
            (retry, delivery, jitter, start_at, end_at, remaining, pause_on_failure, retention, on_finish),
        );
        let extra = ((concurrency, rate_limit, dedup, start_by), (on_success, on_failure, on_end, callback), carried);
        let broadcast_fields = (broadcast, for_worker);
        let fan_out_fields =
            Extended((shards, success_ratio, part), (broadcast_fields != (&None, &None)).then_some(broadcast_fields));
        let extra = Extended(extra, self.fans_out().then_some(fan_out_fields));
        encode_extended(encoder, &base, self.uses_flow().then_some(&extra))
    }
}

impl<Context> Decode<Context> for TaskSpec {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (base, extra): (SpecBaseFields, Option<SpecExtension>) = decode_extended(decoder)?;
        let (schedules, target, payload, labels, priority, timeout, deadline, overlap, catch_up) = base.0;
        let (retry, delivery, jitter, start_at, end_at, remaining, pause_on_failure, retention, on_finish) = base.1;
        let Extended(extra, fan_out_fields) = extra.unwrap_or_default();
        let (limits, on_end_fields, carried) = extra;
        let Extended((shards, success_ratio, part), broadcast_fields) = fan_out_fields.unwrap_or_default();
        let (broadcast, for_worker) = broadcast_fields.unwrap_or_default();
        let (concurrency, rate_limit, dedup, start_by) = limits;
        let (on_success, on_failure, on_end, callback) = on_end_fields;
        Ok(Self {
            schedules,
            target,
            payload,
            labels,
            priority,
            timeout,
            deadline,
            overlap,
            catch_up,
            retry,
            delivery,
            jitter,
            start_at,
            end_at,
            remaining,
            pause_on_failure,
            retention,
            on_finish,
            concurrency,
            rate_limit,
            dedup,
            start_by,
            on_success,
            on_failure,
            on_end,
            callback,
            shards,
            broadcast,
            success_ratio,
            carried,
            part,
            for_worker,
        })
    }
}

bincode::impl_borrow_decode!(TaskSpec);

impl Versioned for TaskSpec {
    const NAME: &'static str = "task version";
}

impl Serialize for TaskSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for TaskSpec {
    /// What a default is may depend on other fields.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut spec = Self::deserialize(deserializer)?;
        if spec.timeout == unset_timeout() {
            spec.timeout = default_timeout(&spec.target);
        }
        Ok(spec)
    }
}

impl TaskSpec {
    /// A definition with every policy at its default.
    pub fn new(schedules: Vec<Schedule>, target: Target) -> Self {
        Self {
            timeout: default_timeout(&target),
            schedules,
            target,
            payload: None,
            labels: BTreeMap::new(),
            priority: 0,
            deadline: None,
            overlap: Overlap::default(),
            catch_up: CatchUp::default(),
            retry: Retry::default(),
            delivery: Delivery::default(),
            jitter: Millis(0),
            start_at: None,
            end_at: None,
            remaining: None,
            pause_on_failure: None,
            retention: Retention::default(),
            on_finish: OnFinish::default(),
            concurrency: None,
            rate_limit: None,
            dedup: None,
            start_by: None,
            on_success: None,
            on_failure: None,
            on_end: None,
            callback: None,
            shards: None,
            broadcast: None,
            success_ratio: None,
            carried: None,
            part: None,
            for_worker: None,
        }
    }

    /// Whether its runs are done in parts, or are such: what definitions could not say before [`Level::COMMANDS`].
    fn fans_out(&self) -> bool {
        self.shards.is_some() || self.success_ratio.is_some() || self.part.is_some() || self.uses_broadcast()
    }

    /// Whether they are done by every worker, or are such a part: since [`Level::BROADCAST`].
    fn uses_broadcast(&self) -> bool {
        self.broadcast.is_some() || self.for_worker.is_some()
    }

    /// Whether it shares limits, or something follows its runs: what definitions could not say before [`Level::FLOW`].
    fn uses_flow(&self) -> bool {
        let limited = self.concurrency.is_some() || self.rate_limit.is_some() || self.dedup.is_some();
        let has_successor = [&self.on_success, &self.on_failure, &self.on_end].into_iter().any(Option::is_some);
        let others = self.start_by.is_some() || self.callback.is_some() || self.carried.is_some();
        limited || has_successor || others || self.fans_out()
    }

    /// The feature level from which definitions can say all that it says.
    pub fn since(&self) -> Level {
        match &self.target {
            Target::Exec(_) | Target::Handler(_) if self.target.labels().is_some_and(|labels| !labels.is_empty()) => {
                Level::ROOM
            }
            _ if self.reaches_denied() => Level::ROOM,
            _ if self.receivers().into_iter().flatten().any(|http| http.follow_redirects) => Level::TENANCY,
            _ if self.uses_broadcast() => Level::BROADCAST,
            _ if self.fans_out() => Level::COMMANDS,
            Target::Exec(_) | Target::Handler(_) => Level::COMMANDS,
            Target::Queue(queue) if !queue.labels.is_empty() => Level::COMMANDS,
            _ if self.uses_flow() => Level::FLOW,
            Target::Queue(_) => Level::WORK,
            Target::Http(_) => Level::FIRST,
        }
    }

    /// Whether it sends anything into networks that are denied to others.
    pub fn reaches_denied(&self) -> bool {
        self.receivers().into_iter().flatten().any(|http| http.reach_denied)
    }

    /// Those whom it names: of its runs, and of what becomes of them.
    pub fn receivers(&self) -> [Option<&HttpTarget>; 2] {
        let target = if let Target::Http(http) = &self.target { Some(http) } else { None };
        [target, self.callback.as_ref()]
    }

    /// The same, to be changed.
    pub fn receivers_mut(&mut self) -> [Option<&mut HttpTarget>; 2] {
        let target = if let Target::Http(http) = &mut self.target { Some(http) } else { None };
        [target, self.callback.as_mut()]
    }

    /// The texts that are secrets, unless they name one, each with its field: signing secrets, headers that tell who asks, and
    /// variables of a command. Before [`Level::ROOM`] only signing secrets were.
    pub fn secrets_mut(&mut self, level: Level) -> Vec<(String, &mut String)> {
        let (mut found, includes_all) = (Vec::new(), level >= Level::ROOM);
        let target = match &mut self.target {
            Target::Http(http) => Some(http),
            Target::Exec(exec) => {
                let variables =
                    exec.env.iter_mut().filter(|(name, _)| includes_all && secrets::is_secret_variable(name));
                found.extend(variables.map(|(name, text)| (format!("target.exec.env.{name}"), text)));
                None
            }
            Target::Queue(_) | Target::Handler(_) => None,
        };
        for (prefix, http) in [("target.http", target), ("callback", self.callback.as_mut())] {
            let Some(http) = http else { continue };
            found.extend(http.signing_secret.as_mut().map(|text| (format!("{prefix}.signing_secret"), text)));
            let headers =
                http.headers.iter_mut().filter(|(name, _)| includes_all && secrets::is_secret_header(name, level));
            found.extend(headers.map(|(name, text)| (format!("{prefix}.headers.{name}"), text)));
        }
        found
    }

    /// The names of the namespace's secrets that it uses.
    pub fn named_secrets(&self) -> BTreeSet<&str> {
        let (http, variables) = match &self.target {
            Target::Http(http) => (Some(http), None),
            Target::Exec(exec) => (None, Some(exec.env.values())),
            Target::Queue(_) | Target::Handler(_) => (None, None),
        };
        let receivers = [http, self.callback.as_ref()].into_iter().flatten();
        let texts = receivers.flat_map(|http| http.headers.values().chain(&http.signing_secret));
        texts
            .chain(variables.into_iter().flatten())
            .flat_map(|text| secrets::parts(text))
            .filter_map(|(_, name)| name)
            .collect()
    }

    /// See [`crate::TaskState::tracks_runs`].
    pub fn tracks_runs(&self) -> bool {
        crate::state::tracks_runs(self.overlap, self.pause_on_failure, self.on_finish)
    }

    /// How many bytes it has, but for names and numbers: all that a client can make large. Where many definitions are kept or shown
    /// together, their sum is bounded.
    pub fn bytes(&self) -> usize {
        encoded_len(&[(&self.schedules, &self.target, &self.payload, &self.labels, &self.callback)])
    }

    /// Has at most one scheduled occurrence, whose ledger line is then kept in the task's own row.
    pub fn is_one_shot(&self) -> bool {
        self.schedules.len() == 1 && self.schedules[0].is_once()
    }

    /// Whether another definition has the same occurrences.
    pub fn has_same_times(&self, other: &Self) -> bool {
        self.schedules == other.schedules && self.start_at == other.start_at && self.end_at == other.end_at
    }

    /// The tasks that are triggered when a run ends, each with the field that names it.
    pub fn successors(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let fields = [("on_success", &self.on_success), ("on_failure", &self.on_failure), ("on_end", &self.on_end)];
        fields.into_iter().filter_map(|(field, name)| Some((field, name.as_ref()?)))
    }

    /// Whether all of its schedules have come when it has no next occurrence. Of several, `remaining` may have left some out.
    pub fn has_only_one_time_schedules(&self) -> bool {
        self.schedules.iter().all(Schedule::is_once) && (self.is_one_shot() || self.remaining.is_none())
    }
}

fn default_timeout(target: &Target) -> Millis {
    match target {
        Target::Http(_) => Millis::from_secs(30),
        Target::Queue(_) | Target::Exec(_) | Target::Handler(_) => Millis::from_days(1),
    }
}

/// Longer than any timeout.
fn unset_timeout() -> Millis {
    Millis(u64::MAX)
}

fn is_zero(span: &Millis) -> bool {
    span.0 == 0
}

/// What an occurrence does when a run of the same task is still live.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Overlap {
    /// Runs beside it.
    #[default]
    Allow,
    /// Is dropped, with a ledger line.
    Skip,
    /// Waits; a later one takes the waiting one's place. Both have fired and stand in the ledger as such, so the run
    /// that gave way ends as cancelled.
    BufferOne,
    /// Waits in line, up to [`crate::limits::BUFFERED_RUNS`]; beyond that it is skipped.
    BufferAll,
    /// Cancels it and runs.
    CancelOther,
}

/// What becomes of occurrences that could not fire in time because no leader was there to fire them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct CatchUp {
    /// Overdue by less than this: fires, whatever the policy.
    pub grace: Millis,
    /// Overdue by more than this: missed, whatever the policy.
    pub window: Millis,
    pub policy: CatchUpPolicy,
}

impl Default for CatchUp {
    fn default() -> Self {
        Self { grace: Millis::from_secs(10), window: Millis::from_hours(1), policy: CatchUpPolicy::default() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CatchUpPolicy {
    /// The latest overdue occurrence fires; the ones before it are missed.
    #[default]
    FireOnce,
    FireAll,
    /// All are missed.
    Skip,
}

/// Exponential back-off: `initial * factor^(n-1)`, at most `max`, give or take `jitter` of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Retry {
    /// The first attempt included.
    pub max_attempts: u32,
    pub initial: Millis,
    pub factor: Ratio,
    pub max: Millis,
    /// Share of the delay, 0 to 1.
    pub jitter: Ratio,
}

impl Default for Retry {
    fn default() -> Self {
        Self {
            max_attempts: 4,
            initial: Millis::from_secs(1),
            factor: Ratio(2000),
            max: Millis::from_mins(5),
            jitter: Ratio(200),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Delivery {
    #[default]
    AtLeastOnce,
    /// One attempt; a lost owner ends the run as `failed(outcome_unknown)`.
    AtMostOnce,
}

/// A finished run is kept while it is one of the task's last `runs` or younger than `age`;
/// a finished one-shot, task and run, for one day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Retention {
    pub runs: u32,
    pub age: Millis,
}

impl Default for Retention {
    fn default() -> Self {
        Self { runs: 100, age: Millis::from_days(7) }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum OnFinish {
    #[default]
    Keep,
    Delete,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ExecTarget;

    #[test]
    fn secrets_are_listed_with_their_field_paths() {
        let mut http = HttpTarget { signing_secret: Some("a".into()), ..HttpTarget::new("http://a/") };
        http.headers =
            [("X-Team", "b"), ("Authorization", "c")].map(|(name, text)| (name.to_owned(), text.to_owned())).into();
        let mut exec = ExecTarget::new(vec!["/bin/true".into()]);
        exec.env = ["KEY", "PATH"].map(|name| (name.to_owned(), "d".to_owned())).into();
        let mut spec = TaskSpec::new(Vec::new(), Target::Exec(exec));
        spec.callback = Some(http);
        let mut fields = |level| spec.secrets_mut(level).into_iter().map(|(field, _)| field).collect::<Vec<_>>();
        let all = ["target.exec.env.KEY", "callback.signing_secret", "callback.headers.Authorization"];
        assert_eq!(fields(Level::ROOM), all);
        assert_eq!(fields(Level::TENANCY), ["callback.signing_secret"]);
    }
}
