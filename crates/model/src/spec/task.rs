//! A task's definition: what the user wrote, with every default filled in, so that equal definitions are equal values.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::secrets;
use crate::internal::codec::{Versioned, encoded_len, extended_layout, is_default};
use crate::{
    Broadcast, Concurrency, Dedup, Defaults, HttpTarget, Json, Level, Millis, Part, RateLimit, Ratio, RunContext,
    Schedule, Target, Timestamp, Workflow,
};

/// One version of a task: immutable once written, kept while a run refers to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, remote = "Self")]
pub struct TaskSpec {
    /// What the task is for, in plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Without schedules and triggers, the task fires only when it is triggered by hand.
    #[serde(default)]
    pub schedules: Vec<Schedule>,
    /// The events that fire the task. An event fires it once, by the first trigger that matches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<crate::Trigger>,
    pub target: Target,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Labels that every run of the task has. A job's own label with the same key wins.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub run_labels: BTreeMap<String, String>,
    #[serde(default)]
    pub priority: i8,
    /// The longest time that one attempt may take. Default: 10 minutes for `http`, 30 s for `publish`, and otherwise
    /// one day.
    #[serde(default = "unset_timeout")]
    pub timeout: Millis,
    /// The run ends this long after it fired, even if an attempt is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Millis>,
    #[serde(default)]
    pub overlap: Overlap,
    /// While the last scheduled run still waits to start, further occurrences are missed. Jobs are never dropped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub coalesce: bool,
    #[serde(default)]
    pub catch_up: CatchUp,
    #[serde(default)]
    pub retry: Retry,
    #[serde(default)]
    pub delivery: Delivery,
    /// Occurrences are due up to this long after their nominal time. The offset comes from a stable hash of the task,
    /// not a random number.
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
    /// Pauses the task after this many consecutive failed runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_on_failure: Option<u32>,
    #[serde(default)]
    pub retention: Retention,
    #[serde(default)]
    pub on_finish: OnFinish,
    /// Limits how many runs with the same key are in progress at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<Concurrency>,
    /// Limits how fast attempts with the same key start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<RateLimit>,
    /// Holds back runs while attempts with the same key keep failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub breaker: Option<crate::Breaker>,
    /// Suppresses occurrences whose key has fired recently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedup: Option<Dedup>,
    /// A run that has not started this long after it was due never starts. The ledger records it as missed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_by: Option<Millis>,
    /// The task to trigger when a run succeeds. Its payload is the run's outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_success: Option<String>,
    /// The task to trigger when a run fails, times out or is missed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<String>,
    /// The task to trigger when a run ends in any way, including cancellation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_end: Option<String>,
    /// A webhook that receives each run's outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback: Option<HttpTarget>,
    /// Splits each run into this many parts. Each part receives its index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// Executes each run once on every active worker, instead of on one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broadcast: Option<Broadcast>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub absent_workers: crate::AbsentWorkers,
    /// The fraction of the parts that must succeed for the run to succeed. Default: all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub success_ratio: Option<Ratio>,
    /// How many versions the task's history keeps, including the current one. Default: 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_versions: Option<u32>,
    /// The handler is a durable function: it stores its steps, and can wait without holding a worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<Durable>,
    #[serde(skip)]
    pub carried: Option<Box<RunContext>>,
    /// Set on the task that the leader creates for each part of a run.
    #[serde(skip)]
    pub part: Option<Part>,
    /// For a part of a broadcast: the only worker that may claim it.
    #[serde(skip)]
    pub for_worker: Option<String>,
}

// `keep_versions` and `triggers` belong to level 16, `description` to level 17, the next two groups to level 18, and
// the last to level 20. To add a field, see the header of `codec`.
extended_layout! {
    TaskSpec,
    [
        schedules, target, payload, labels, priority, timeout, deadline, overlap, catch_up, retry, delivery, jitter,
        start_at, end_at, remaining, pause_on_failure, retention, on_finish,
    ],
    [concurrency, rate_limit, dedup, start_by, on_success, on_failure, on_end, callback, carried],
    [shards, success_ratio, part],
    [broadcast, for_worker],
    [keep_versions],
    [triggers],
    [description],
    [coalesce, absent_workers],
    [durable],
    [breaker, run_labels],
}

/// The settings of a durable function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, expecting = "an object with calls, or an empty one")]
#[non_exhaustive]
pub struct Durable {
    /// The tasks that the function may call.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<String>,
}

impl Durable {
    pub fn calling(tasks: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { calls: tasks.into_iter().map(Into::into).collect() }
    }
}

impl Versioned for TaskSpec {
    const NAME: &'static str = "task version";
}

impl Serialize for TaskSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for TaskSpec {
    /// Fills in the default timeout, which depends on the target.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut spec = Self::deserialize(deserializer)?;
        if spec.timeout == unset_timeout() {
            spec.timeout = plain_timeout(&spec.target);
        }
        Ok(spec)
    }
}

impl TaskSpec {
    /// Creates a definition with every policy at its default. Those of `timeout` and `retry` depend on the arguments.
    pub fn new(schedules: Vec<Schedule>, target: Target) -> Self {
        let mut spec = Self::plain(schedules, target);
        spec.set_defaults(Defaults::of(&spec, Level::NEWEST));
        spec
    }

    /// Creates a definition for work that the cluster makes itself, such as a step or a callback. `apply` stores these
    /// values, so they never change.
    #[doc(hidden)]
    pub fn plain(schedules: Vec<Schedule>, target: Target) -> Self {
        Self {
            timeout: plain_timeout(&target),
            schedules,
            target,
            description: None,
            triggers: Vec::new(),
            payload: None,
            labels: BTreeMap::new(),
            run_labels: BTreeMap::new(),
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
            breaker: None,
            dedup: None,
            start_by: None,
            on_success: None,
            on_failure: None,
            on_end: None,
            callback: None,
            shards: None,
            broadcast: None,
            absent_workers: crate::AbsentWorkers::default(),
            coalesce: false,
            success_ratio: None,
            keep_versions: None,
            durable: None,
            carried: None,
            part: None,
            for_worker: None,
        }
    }

    /// Returns the tasks that a durable function may call.
    pub fn calls(&self) -> &[String] {
        self.durable.as_ref().map_or(&[], |durable| &durable.calls)
    }

    /// Returns the names of the calendars that the schedules use.
    pub fn calendars(&self) -> BTreeSet<&str> {
        self.schedules.iter().filter_map(Schedule::calendars).flat_map(crate::CalendarRules::names).collect()
    }

    /// Returns the task's target or, for a workflow, the targets of its steps and undos.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        let workflow = self.target.workflow();
        workflow.is_none().then_some(&self.target).into_iter().chain(workflow.into_iter().flat_map(Workflow::targets))
    }

    /// Like [`TaskSpec::targets`], but mutable, and with the path of each target's field.
    pub fn targets_mut(&mut self) -> impl Iterator<Item = (Cow<'static, str>, &mut Target)> {
        targets_mut(&mut self.target)
    }

    /// Returns all webhooks: those among [`TaskSpec::targets`], and the callback.
    fn webhooks(&self) -> impl Iterator<Item = &HttpTarget> {
        let targets =
            self.targets().filter_map(|target| if let Target::Http(http) = target { Some(http) } else { None });
        targets.chain(&self.callback)
    }

    /// Returns whether the target or the callback may reach denied networks.
    pub fn reaches_denied(&self) -> bool {
        self.webhooks().any(|http| http.reach_denied)
    }

    /// Returns the task's webhooks: its target, if that is one, and its callback.
    pub fn receivers(&self) -> [Option<&HttpTarget>; 2] {
        let target = if let Target::Http(http) = &self.target { Some(http) } else { None };
        [target, self.callback.as_ref()]
    }

    /// Like [`TaskSpec::receivers`], but mutable.
    pub fn receivers_mut(&mut self) -> [Option<&mut HttpTarget>; 2] {
        let target = if let Target::Http(http) = &mut self.target { Some(http) } else { None };
        [target, self.callback.as_mut()]
    }

    /// Returns the values that are secrets or refer to one, each with its field's path: signing and client secrets,
    /// credential headers and a command's variables. The level decides which headers count.
    pub fn secrets_mut(&mut self, level: Level) -> Vec<(String, &mut String)> {
        let mut found = Vec::new();
        for (path, target) in targets_mut(&mut self.target) {
            match target {
                Target::Http(http) => found.extend(webhook_secrets(http, &path, ".http", level)),
                Target::Exec(exec) => {
                    let variables = exec.env.iter_mut().filter(|(name, _)| secrets::is_secret_variable(name));
                    found.extend(variables.map(|(name, text)| (format!("{path}.exec.env.{name}"), text)));
                }
                Target::Queue(_)
                | Target::Handler(_)
                | Target::Workflow(_)
                | Target::Publish(_)
                | Target::Backup(_)
                | Target::Plugin(_) => {}
            }
        }
        found.extend(self.callback.iter_mut().flat_map(|http| webhook_secrets(http, "callback", "", level)));
        found
    }

    /// Returns the names of the namespace's secrets that the definition refers to.
    pub fn named_secrets(&self) -> BTreeSet<&str> {
        let commands =
            self.targets().filter_map(|target| if let Target::Exec(exec) = target { Some(exec) } else { None });
        let texts = self.webhooks().flat_map(|http| http.headers.values().chain(&http.signing_secret));
        texts
            .chain(self.webhooks().map(|http| &http.url))
            .chain(self.webhooks().flat_map(|http| &http.oauth2).map(|oauth2| &oauth2.client_secret))
            .chain(commands.flat_map(|exec| exec.env.values()))
            .flat_map(|text| secrets::names(text))
            .collect()
    }

    /// Returns each named secret that a webhook sends, with the URL that gets it. A signing secret is not sent.
    #[doc(hidden)]
    pub fn sent_secrets(&self) -> BTreeSet<(&str, &str)> {
        let mut sent = BTreeSet::new();
        for http in self.webhooks() {
            let texts = http.headers.values().chain([&http.url]);
            sent.extend(texts.flat_map(|text| secrets::names(text)).map(|name| (name, http.url.as_str())));
            // The receiver gets the token that the client secret buys.
            if let Some(oauth2) = &http.oauth2 {
                for url in [&oauth2.token_url, &http.url] {
                    sent.extend(secrets::names(&oauth2.client_secret).map(|name| (name, url.as_str())));
                }
            }
        }
        sent
    }

    /// Returns whether the URL of a webhook refers to a secret.
    #[doc(hidden)]
    pub fn has_secret_in_url(&self) -> bool {
        self.webhooks().any(|http| http.url.contains("{{") && secrets::names(&http.url).next().is_some())
    }

    /// See [`crate::TaskState::tracks_runs`].
    pub fn tracks_runs(&self) -> bool {
        crate::internal::state::tracks_runs(self.overlap, self.pause_on_failure, self.on_finish)
    }

    /// Returns the encoded size of the fields that a client can make large. Caches and pages of definitions use it to
    /// bound their total size.
    pub fn bytes(&self) -> usize {
        encoded_len(&[(&self.schedules, &self.target, &self.payload, &self.labels, &self.callback)])
            + self.triggers.first().map_or(0, |_| encoded_len(&self.triggers))
    }

    /// Returns whether the task has one schedule that fires once. Its ledger entry is then kept in the task's own row.
    pub fn is_one_shot(&self) -> bool {
        self.schedules.len() == 1 && self.schedules[0].is_once() && self.triggers.is_empty()
    }

    /// Returns whether two definitions have the same times and the same `remaining`, so that an update keeps the count.
    #[doc(hidden)]
    pub fn has_same_fires(&self, other: &Self) -> bool {
        self.has_same_times(other) && self.remaining == other.remaining
    }

    /// Returns whether `sync` or `apply` maintains the task, and would create it again if it were removed.
    #[doc(hidden)]
    pub fn is_deployed(&self) -> bool {
        [crate::SET_LABEL, crate::APP_LABEL, crate::APPLIED_LABEL].iter().any(|key| self.labels.contains_key(*key))
    }

    /// Returns whether the task or one of its steps writes backups.
    #[doc(hidden)]
    pub fn backs_up(&self) -> bool {
        self.targets().any(|target| matches!(target, Target::Backup(_)))
    }

    /// Returns whether the task is finished once its schedules have no occurrence left.
    pub fn can_finish(&self) -> bool {
        !self.schedules.is_empty() && self.triggers.is_empty()
    }

    /// Returns whether another definition has the same occurrences.
    pub fn has_same_times(&self, other: &Self) -> bool {
        self.schedules == other.schedules && self.start_at == other.start_at && self.end_at == other.end_at
    }

    /// Returns the tasks that are triggered when a run ends, each with the field that names it.
    pub fn successors(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let fields = [("on_success", &self.on_success), ("on_failure", &self.on_failure), ("on_end", &self.on_end)];
        fields.into_iter().filter_map(|(field, name)| Some((field, name.as_ref()?)))
    }

    /// Returns whether all schedules are one-time, and having no next occurrence implies that all of them were due.
    /// With several schedules, `remaining` may have cut some off.
    pub fn has_only_one_time_schedules(&self) -> bool {
        self.schedules.iter().all(Schedule::is_once) && (self.is_one_shot() || self.remaining.is_none())
    }
}

fn targets_mut(target: &mut Target) -> impl Iterator<Item = (Cow<'static, str>, &mut Target)> {
    let (own, steps) = match target {
        Target::Workflow(workflow) => (None, workflow.targets_mut()),
        other => (Some((Cow::Borrowed("target"), other)), Vec::new()),
    };
    own.into_iter().chain(steps.into_iter().map(|(path, target)| (Cow::Owned(path), target)))
}

/// Returns a webhook's secrets and credential headers. `owner` and `field` make up the webhook's own path.
fn webhook_secrets<'a>(
    http: &'a mut HttpTarget,
    owner: &str,
    field: &str,
    level: Level,
) -> Vec<(String, &'a mut String)> {
    let signing = http.signing_secret.as_mut().map(|text| (format!("{owner}{field}.signing_secret"), text));
    let headers = http.headers.iter_mut().filter(|(name, _)| secrets::is_secret_header(name, level));
    let client = http.oauth2.as_mut();
    let client = client.map(|oauth2| (format!("{owner}{field}.oauth2.client_secret"), &mut oauth2.client_secret));
    signing
        .into_iter()
        .chain(client)
        .chain(headers.map(|(name, text)| (format!("{owner}{field}.headers.{name}"), text)))
        .collect()
}

pub(super) fn plain_timeout(target: &Target) -> Millis {
    match target {
        Target::Http(_) | Target::Publish(_) => Millis::from_secs(30),
        Target::Queue(_)
        | Target::Exec(_)
        | Target::Handler(_)
        | Target::Workflow(_)
        | Target::Backup(_)
        | Target::Plugin(_) => Millis::from_days(1),
    }
}

/// Marks an absent `timeout`. The value is longer than any valid timeout.
fn unset_timeout() -> Millis {
    Millis(u64::MAX)
}

fn is_zero(span: &Millis) -> bool {
    span.0 == 0
}

/// What happens to an occurrence while a run of the same task is still live.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Overlap {
    /// The new run runs concurrently.
    #[default]
    Allow,
    /// The occurrence is skipped, and the ledger records that.
    Skip,
    /// The new run waits, and replaces any run that is already waiting. The ledger records both as fired, and the
    /// replaced run ends as cancelled.
    BufferOne,
    /// The new run waits. Once [`crate::base::limits::BUFFERED_RUNS`] runs are waiting, further occurrences are skipped.
    BufferAll,
    /// The live run is cancelled, and the new run starts.
    CancelOther,
}

/// What happens to occurrences that could not fire on time because there was no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct CatchUp {
    /// An occurrence that is overdue by less than this fires, whatever the policy.
    pub grace: Millis,
    /// An occurrence that is overdue by more than this is missed, whatever the policy. A definition without it gets
    /// 366 days, or one day under `fire_all`.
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
    /// All overdue occurrences are missed.
    Skip,
}

/// Exponential backoff: `initial * factor^(n-1)`, capped at `max`, plus or minus the fraction `jitter`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Retry {
    /// The maximum number of attempts, including the first.
    pub max_attempts: u32,
    pub initial: Millis,
    pub factor: Ratio,
    pub max: Millis,
    /// A fraction of the delay, from 0 to 1.
    pub jitter: Ratio,
}

impl Retry {
    /// For a receiver that may be down for long: retries last a day, and slow down to one an hour. `apply` stores this
    /// in callbacks, so it never changes.
    #[doc(hidden)]
    pub const FOR_A_DAY: Self = Self {
        max_attempts: 36,
        initial: Millis::from_secs(1),
        factor: Ratio(2000),
        max: Millis::from_hours(1),
        jitter: Ratio(200),
    };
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

/// A finished run is kept while it is one of the task's last `runs` or is younger than `age`. A finished one-shot task
/// and its run are kept for one day.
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
        let mut spec = TaskSpec::plain(Vec::new(), Target::Exec(exec));
        spec.callback = Some(http);
        let mut fields = |level| spec.secrets_mut(level).into_iter().map(|(field, _)| field).collect::<Vec<_>>();
        let all = ["target.exec.env.KEY", "callback.signing_secret", "callback.headers.Authorization"];
        assert_eq!(fields(Level::BASELINE), all);
    }
}
