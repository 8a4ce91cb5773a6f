//! The `task why` command: says in sentences what became of a task's occurrences in a range of time, and why.
//!
//! It must never claim that nothing was due when the ledger cannot tell.

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::{Client, LedgerQuery, RunQuery};
use campanile_model::api::{LedgerLineView, OriginView, Outage, PauseView, TaskView, VersionInfo};
use campanile_model::{Millis, Reason, RunId, RunState, TaskStatus, Timestamp, limits};
use clap::Args;
use serde_json::json;

use super::super::failure::Failure;
use super::super::output::{Output, excerpt, json_name};
use super::super::steps::{describe_left_out, waited};
use super::super::terminal::sanitize;
use super::super::times::{Clock, When, rounded};
use super::super::words::plural;

/// Beyond this many changes, pauses and outages, the oldest changes are only counted.
const MAX_EVENTS: usize = 20;
/// How late an occurrence must be for that to be mentioned.
const NOTABLY_LATE: Millis = Millis::from_secs(5);

#[derive(Debug, Args)]
pub struct Why {
    /// Task name or id
    name: String,
    /// Start of the range: a duration before now, a date in the task's zone, or an instant
    #[arg(long, value_name = "TIME", default_value = "24h")]
    since: When,
    /// End of the range; a date means that whole day [default: now]
    #[arg(long, value_name = "TIME")]
    until: Option<When>,
}

impl Why {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let task = client.get_task_with_status(&self.name).await?;
        let clock = Clock::of(&task.spec);
        let since = clock.past(self.since);
        let until = self.until.map(|until| clock.past(clock.end_of(until)));
        if since > until.unwrap_or(clock.now) {
            return Err(Failure::usage("--since must be in the past, and before --until"));
        }
        let mut report = Report { client, task: &task, clock, since, until, sentences: Vec::new() };
        report.add_state();
        // A task that is being deleted has only its progress to show.
        if task.state != TaskStatus::Deleted {
            report.add_occurrences().await?;
            let matches = super::super::matches::summary(client, &task).await?;
            report.sentences.extend(matches.map(|text| format!("Events without a run: {text}.")));
            report.add_events().await?;
            report.add_outlook();
        }
        // Ask only with cause: the caller may lack the permission, and a denial enters the audit log.
        let is_due = task.next.is_some_and(|next| next.due_at < report.clock.now);
        if is_due && client.cluster().await.is_ok_and(|cluster| cluster.held) {
            let hold = "The cluster is held after a restore: nothing fires until `campanile cluster resume`.";
            report.sentences.push(hold.into());
        }
        let sentences = report.sentences;
        let document = json!({"task": task.name, "since": since, "until": until, "sentences": sentences});
        output.print(&document, |_| sentences.iter().map(|sentence| sanitize(sentence, false) + "\n").collect())
    }
}

/// Occurrences with the same outcome.
struct Group {
    count: u64,
    first: Timestamp,
    last: Timestamp,
    /// How many of their runs are in each state.
    states: BTreeMap<&'static str, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Fired,
    Triggered,
    Backfilled,
    NotRun(Reason),
}

/// The ledger entries of the range.
#[derive(Default)]
struct Summary {
    /// In the order of their first occurrences.
    groups: Vec<(Outcome, Group)>,
    last_failed: Option<RunId>,
    first_live: Option<RunId>,
}

impl Summary {
    fn add(&mut self, entry: &LedgerLineView) {
        let outcome = match entry.reason {
            Some(reason) => Outcome::NotRun(reason),
            None if entry.backfill => Outcome::Backfilled,
            None if entry.origin == OriginView::Manual => Outcome::Triggered,
            None => Outcome::Fired,
        };
        let index = self.groups.iter().position(|(other, _)| *other == outcome).unwrap_or(self.groups.len());
        if index == self.groups.len() {
            let group = Group { count: 0, first: entry.scheduled_at, last: entry.last, states: BTreeMap::new() };
            self.groups.push((outcome, group));
        }
        let group = &mut self.groups[index].1;
        group.count += entry.count;
        group.last = entry.last;
        let Some(state) = entry.run_state else { return };
        *group.states.entry(state.as_str()).or_default() += 1;
        if matches!(state, RunState::Failed | RunState::TimedOut) {
            self.last_failed = entry.run;
        } else if !state.is_finished() {
            self.first_live = self.first_live.or(entry.run);
        }
    }
}

struct Report<'a> {
    client: &'a Client,
    task: &'a TaskView,
    clock: Clock,
    since: Timestamp,
    until: Option<Timestamp>,
    sentences: Vec<String>,
}

impl Report<'_> {
    fn add_state(&mut self) {
        let TaskView { name, spec, .. } = self.task;
        let state = json_name(self.task.state);
        let schedules: Vec<_> = spec.schedules.iter().map(campanile_timer::describe).collect();
        let triggers: Vec<_> = spec.triggers.iter().map(super::show::trigger).collect();
        self.sentences.push(if schedules.is_empty() && !triggers.is_empty() {
            format!("Task {name} is {state}.")
        } else if schedules.is_empty() {
            format!("Task {name} is {state}. It has no schedule, so it runs only when it is triggered.")
        } else {
            format!("Task {name} is {state}. Its schedule: {}.", schedules.join("; "))
        });
        self.sentences.extend((!triggers.is_empty()).then(|| format!("It fires {}.", triggers.join("; "))));
        self.sentences.extend(self.task.problem.as_ref().map(|problem| format!("It does not fire: {problem}.")));
        if let Some(count @ 1..) = self.task.status.as_ref().map(|status| status.deduplicated_jobs) {
            self.sentences.push(format!("Jobs that started no run, because their dedup key was taken: {count}."));
        }
    }

    async fn add_occurrences(&mut self) -> Result<(), Failure> {
        let id = self.task.id.to_string();
        let before = self.until.map(|until| until.saturating_add(Millis(1)));
        let mut query =
            LedgerQuery { after: Some(self.since), before, limit: Some(limits::PAGE_ITEMS), page_token: None };
        let mut summary = Summary::default();
        loop {
            let page = self.client.ledger(&id, &query).await?;
            page.items.iter().for_each(|entry| summary.add(entry));
            query.page_token = page.next_page_token;
            if query.page_token.is_none() {
                break;
            }
        }
        // Retention compacts the oldest entries first, so an entry before the range shows that the range is complete.
        let earlier = self.client.ledger(&id, &LedgerQuery { after: None, before: Some(self.since), ..query }).await?;
        let is_compacted = earlier.folded.total() > 0
            && self.overlaps(self.task.created_at, Timestamp::LAST)
            && earlier.items.iter().all(|entry| entry.backfill);

        let range = match self.until {
            Some(until) => format!("between {} and {}", self.clock.prose(self.since), self.clock.prose(until)),
            None => format!("since {}", self.clock.prose(self.since)),
        };
        let is_undecided = self.task.next.is_some_and(|next| next.scheduled_at <= self.until.unwrap_or(self.clock.now));
        self.sentences.push(if !summary.groups.is_empty() {
            format!("This happened {range}:")
        } else if is_compacted || is_undecided || self.task.state == TaskStatus::Paused {
            format!("The ledger has no occurrence {range}.")
        } else if self.task.spec.triggers.is_empty() {
            format!("Nothing was due {range}.")
        } else {
            format!("Nothing was due {range}. `campanile event list` shows the events that arrived.")
        });
        for (outcome, group) in &summary.groups {
            self.sentences.push(self.describe_group(*outcome, group));
        }
        if is_compacted {
            self.sentences.push(format!(
                "The ledger is compacted: of {} only totals remain, and some of them may be in this range.",
                plural(earlier.folded.total(), "older occurrence")
            ));
        }
        self.add_late_runs().await?;
        self.add_runs(&summary).await;
        Ok(())
    }

    /// Describes those of the newest runs that were late, or left workers out.
    async fn add_late_runs(&mut self) -> Result<(), Failure> {
        let query = RunQuery { limit: Some(limits::PAGE_ITEMS), ..RunQuery::default() };
        let mut runs = self.client.list_runs(&self.task.id.to_string(), &query).await?.items;
        runs.retain(|run| self.overlaps(run.scheduled_at, run.scheduled_at));
        let late: Vec<_> = runs
            .iter()
            .filter(|run| run.origin == OriginView::Schedule)
            .map(|run| (run.fired_at.since(run.due_at), run.id))
            .filter(|(delay, _)| *delay >= NOTABLY_LATE)
            .collect();
        if let Some((delay, id)) = late.iter().max() {
            let count = plural(late.len() as u64, "run");
            self.sentences.push(format!("{count} fired late, by up to {} (run {id}).", rounded(*delay)));
        }
        let waits = runs.iter().filter_map(|run| Some((waited(run).filter(|wait| *wait >= NOTABLY_LATE)?, run.id)));
        if let Some((wait, id)) = waits.clone().max() {
            let count = plural(waits.count() as u64, "run");
            self.sentences.push(format!("{count} waited to start, for up to {} (run {id}).", rounded(wait)));
        }
        let mut partial = runs.iter().filter_map(|run| Some((run.id, run.left_out.as_ref()?)));
        if let Some((id, left_out)) = partial.next() {
            let count = plural(partial.count() as u64 + 1, "run");
            self.sentences
                .push(format!("{count} left workers out; run {id} left out {}.", describe_left_out(left_out)));
        }
        Ok(())
    }

    fn describe_group(&self, outcome: Outcome, group: &Group) -> String {
        let count = plural(group.count, "occurrence");
        let when = if group.first == group.last {
            format!("at {}", self.clock.prose(group.first))
        } else {
            format!("from {} to {}", self.clock.prose(group.first), self.clock.prose(group.last))
        };
        let states: Vec<_> = group.states.iter().map(|(state, count)| format!("{count} {state}")).collect();
        let states =
            if states.is_empty() { String::new() } else { format!(": {}", states.join(", ").replace('_', " ")) };
        match outcome {
            Outcome::Fired => format!("{count} fired, {when}{states}."),
            Outcome::Triggered => format!("It was triggered {}, {when}{states}.", plural(group.count, "time")),
            Outcome::Backfilled => format!("A backfill ran {count}, {when}{states}."),
            Outcome::NotRun(reason) => format!("{count} did not run, {when}, because {}.", self.explain(reason)),
        }
    }

    fn explain(&self, reason: Reason) -> String {
        let spec = &self.task.spec;
        let missed = "the time was missed";
        match reason {
            Reason::Overlap => "an earlier run had not ended (overlap)".into(),
            Reason::BufferFull => "too many runs were already waiting for an earlier one (overlap)".into(),
            Reason::BeyondWindow => format!("{missed} by more than the catch-up window of {}", spec.catch_up.window),
            Reason::PolicySkip => format!("{missed}, and the catch-up policy is skip"),
            Reason::Coalesced if spec.coalesce => {
                "an earlier run still waited to start (coalesce), or the cluster was down".into()
            }
            Reason::Coalesced => format!("{missed}, and the catch-up policy fire_once runs only the latest"),
            Reason::Paused => "the task was paused".into(),
            Reason::Deduplicated => "a run with the same dedup key had fired recently".into(),
            Reason::NotStarted => "no worker or limit let the run start within start_by".into(),
            Reason::Replaced => "a later run with the same dedup key replaced the waiting one".into(),
            Reason::Debounced => "a later event had the same debounce key".into(),
            Reason::Withdrawn => {
                "the event of the trigger's `unless` arrived in time, or a caller cancelled the match".into()
            }
            Reason::FilterError => "an expression of the trigger raised an error, which the ledger shows".into(),
            Reason::ChainTooDeep => "tasks kept triggering each other".into(),
            Reason::Rejected => "a quota or the task's keys refused the event; the ledger has the details".into(),
            Reason::Calendar => {
                let rules = || spec.schedules.iter().filter_map(|schedule| schedule.calendars());
                let names: BTreeSet<_> = rules().flat_map(|rules| rules.names()).collect();
                let names =
                    if names.is_empty() { "of an earlier version".into() } else { Vec::from_iter(names).join(" or ") };
                let shifts = rules().any(|rules| rules.shift.is_some());
                let shift = if shifts { "; an occurrence on a day off is shifted to a working day" } else { "" };
                format!("the calendar {names} excludes the time{shift}")
            }
        }
    }

    /// Describes the runs that need attention. One that retention has just removed is left out.
    async fn add_runs(&mut self, summary: &Summary) {
        if let Some(id) = summary.last_failed
            && let Ok(run) = self.client.get_run(id).await
        {
            let error = run.attempts.last().map(|last| excerpt(last.error.trim())).filter(|error| !error.is_empty());
            let error = error.map(|error| format!(": {error}")).unwrap_or_default();
            let at = self.clock.prose(run.finished_at.unwrap_or(run.fired_at));
            self.sentences.push(format!("Run {id} {} at {at}{error}.", run.state.as_str().replace('_', " ")));
        }
        if let Some(id) = summary.first_live
            && let Ok(why) = self.client.why(id).await
        {
            self.sentences.push(format!("Run {id} has not ended: {}.", why.detail.trim_end_matches('.')));
        }
    }

    /// Adds the task's changes and pauses and the cluster's outages, oldest first.
    async fn add_events(&mut self) -> Result<(), Failure> {
        let client = self.client;
        let id = self.task.id.to_string();
        let versions = client.list_versions(&id).await?;
        let pauses = client.list_pauses(&id).await?;
        let outages = client.list_outages().await?;
        let mut events: Vec<_> = versions.iter().filter_map(|version| self.describe_version(version)).collect();
        if self.task.created_at >= self.since && versions.iter().all(|version| version.version != 1) {
            events
                .push((self.task.created_at, format!("It was created at {}.", self.clock.prose(self.task.created_at))));
        }
        events.extend(pauses.iter().filter_map(|pause| self.describe_pause(pause)));
        events.extend(outages.iter().filter_map(|outage| self.describe_outage(outage)));
        events.sort();
        // Pauses and outages answer the question, so changes are the first to be left out.
        let excess = events.len().saturating_sub(MAX_EVENTS);
        let changes: BTreeSet<_> = versions.iter().map(|version| version.at).collect();
        let mut omitted = 0;
        for (at, sentence) in events {
            if omitted < excess && changes.contains(&at) {
                omitted += 1;
            } else {
                self.sentences.push(sentence);
            }
        }
        if omitted > 0 {
            let count = plural(omitted as u64, "earlier change");
            self.sentences.push(format!("`campanile task history {}` shows {count}.", self.task.name));
        }
        Ok(())
    }

    fn overlaps(&self, from: Timestamp, until: Timestamp) -> bool {
        until >= self.since && self.until.is_none_or(|end| from <= end)
    }

    fn describe_version(&self, info: &VersionInfo) -> Option<(Timestamp, String)> {
        let what = match (info.version, info.rollback_of) {
            (1, _) => "created".to_owned(),
            (version, None) => format!("changed to version {version}"),
            (version, Some(earlier)) => format!("rolled back to version {earlier}, as version {version},"),
        };
        let by = by(info.by.as_deref());
        let at = self.clock.prose(info.at);
        let reason = reason(info.reason.as_deref());
        // A creation after the range explains why nothing was due in it.
        let is_relevant = self.overlaps(info.at, info.at) || (info.version == 1 && info.at >= self.since);
        is_relevant.then(|| (info.at, format!("It was {what}{by} at {at}{reason}.")))
    }

    fn describe_pause(&self, pause: &PauseView) -> Option<(Timestamp, String)> {
        let who = by(pause.paused_by.as_deref());
        let at = self.clock.prose(pause.paused_at);
        let end = pause.resumed_at.map_or_else(String::new, |resumed| {
            format!(", and resumed{} at {}", by(pause.resumed_by.as_deref()), self.clock.prose(resumed))
        });
        let sentence = format!("It was paused{who} at {at}{}{end}.", reason(pause.reason.as_deref()));
        self.overlaps(pause.paused_at, pause.resumed_at.unwrap_or(Timestamp::LAST))
            .then_some((pause.paused_at, sentence))
    }

    fn describe_outage(&self, outage: &Outage) -> Option<(Timestamp, String)> {
        let from = self.clock.prose(outage.from);
        let until = self.clock.prose(outage.until);
        let length = rounded(outage.until.since(outage.from));
        let sentence = format!("The cluster was down for up to {length}, between {from} and {until}.");
        let is_relevant = self.overlaps(outage.from, outage.until) && outage.until > self.task.created_at;
        is_relevant.then_some((outage.from, sentence))
    }

    /// Adds the latest results and what happens next.
    fn add_outlook(&mut self) {
        let task = self.task;
        let clock = &self.clock;
        if let Some(status) = &task.status
            && let Some((state, at)) = status.last_result.zip(status.last_finished_at)
        {
            let state = state.as_str().replace('_', " ");
            self.sentences.push(format!("Its last result is \"{state}\", at {}.", clock.prose(at)));
            if status.consecutive_failures > 0 {
                let success = status.last_success.map(|at| format!("the last success was at {}", clock.prose(at)));
                let success = success.unwrap_or_else(|| "no success is recorded".into());
                let failures = plural(status.consecutive_failures.into(), "run");
                self.sentences.push(format!("{failures} in a row failed; {success}."));
            }
        }
        let last = match task.next {
            _ if task.state == TaskStatus::Paused => {
                format!("No occurrence fires until it is resumed: `campanile task resume {}`.", task.name)
            }
            Some(next) if clock.now.since(next.due_at) >= NOTABLY_LATE => {
                format!(
                    "The occurrence due at {} is overdue; `campanile doctor` checks the cluster.",
                    clock.prose(next.due_at)
                )
            }
            Some(next) => format!("The next occurrence is due at {}.", clock.prose(next.due_at)),
            None if task.spec.schedules.is_empty() => return,
            None if task.remaining_fires == Some(0) => "It has used all its fires, and has no next occurrence.".into(),
            None => match task.spec.end_at {
                Some(end) => format!("It has no next occurrence: its end_at is {}.", clock.prose(end)),
                None => "It has no next occurrence.".into(),
            },
        };
        self.sentences.push(last);
    }
}

fn by(name: Option<&str>) -> String {
    name.map(|name| format!(" by {name}")).unwrap_or_default()
}

fn reason(text: Option<&str>) -> String {
    text.map(|text| format!(", with the reason \"{text}\"")).unwrap_or_default()
}
