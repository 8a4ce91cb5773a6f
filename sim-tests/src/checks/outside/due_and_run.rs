//! Counts the occurrences that were due against the runs. The oracle lists them, with their calendars.
//!
//! - Every occurrence has one run, or a record of why it has none. That reason must follow from the definition.
//! - Every scheduled run is an occurrence that the calendars allow, and does not start early.
//! - A task that begins paused does not fire.

use std::collections::BTreeMap;

use campanile_model::{Overlap, Reason, TaskSpec, TaskStatus, Timestamp};

use super::{Account, OwnTask};
use crate::checks::report::Report;
use crate::history::{Event, RunCause};
use crate::oracle::calendars::{self, Occurrence, Reach};
use crate::oracle::{self, Anchors, ParseError};
use crate::verdict::Finding;

pub const NAME: &str = "due_and_run";

pub fn check(account: &Account) -> Finding {
    let mut report = Report::new(NAME);
    for task in account.tasks.values().filter(|task| !task.created.spec.schedules.is_empty()) {
        match account.due(task) {
            Ok(due) => check_task(account, task, &due, &mut report),
            Err(error) => report.violated(0, format!("task {:?}: {error}", task.created.name)),
        }
    }
    report.finish_if_any("an occurrence that is due")
}

fn check_task(account: &Account, task: &OwnTask, due: &BTreeMap<Timestamp, Occurrence>, report: &mut Report) {
    let name = &task.created.name;
    let history = account.history;
    let mut undecided = due.clone();
    for (t, at) in account.scheduled(task) {
        let is_paused = task.created.status != TaskStatus::Active && task.changed_at.is_none_or(|changed| t < changed);
        let is_early = history.wall_ms(t) + history.header.clock_error_ms < at.as_millis();
        let fault = match undecided.remove(&at) {
            None if due.contains_key(&at) => Some("which already has a run"),
            None => Some("which is none of its occurrences"),
            Some(Occurrence { is_allowed: false, .. }) => Some("which its calendars exclude"),
            Some(_) if is_paused => Some("although it is paused"),
            Some(_) => is_early.then_some("before that time"),
        };
        report.check(fault.is_none(), t, || format!("task {name:?} fired for {at}, {}", fault.unwrap_or_default()));
    }
    for range in task.skipped.iter().filter(|range| range.first <= range.last) {
        let reason = range.reason;
        let was_paused = task.changed_at.is_some() || task.created.status != TaskStatus::Active;
        for (at, occurrence) in undecided.extract_if(range.first..=range.last, |_, _| true) {
            report.check(is_justified(reason, occurrence, &task.created.spec, was_paused), range.t, || {
                format!("task {name:?} skipped {at} for the reason {reason:?}, which its definition does not allow")
            });
        }
    }
    for at in undecided.keys() {
        report
            .violated(history.end(), format!("task {name:?} was due at {at}, and has no run and no record of a skip"));
    }
}

fn is_justified(reason: Reason, occurrence: Occurrence, spec: &TaskSpec, was_paused: bool) -> bool {
    match reason {
        Reason::Calendar => !occurrence.is_allowed,
        Reason::Paused => was_paused,
        Reason::Overlap | Reason::BufferFull => spec.overlap != Overlap::Allow,
        Reason::Deduplicated => spec.dedup.is_some(),
        // `no_missed` and `max_lateness` judge whether a late cluster is acceptable.
        Reason::BeyondWindow | Reason::PolicySkip | Reason::Coalesced => true,
        _ => false,
    }
}

impl Account<'_> {
    /// Returns when each scheduled run of a task's first version fired, and for which occurrence.
    fn scheduled(&self, task: &OwnTask) -> impl Iterator<Item = (u64, Timestamp)> {
        let runs = task.runs.iter().map(|run| &self.runs[run]);
        let scheduled = runs.filter(|run| run.started.cause == RunCause::Schedule && run.started.version == 1);
        scheduled.map(|run| (run.t, run.started.occurrence.scheduled_at))
    }

    /// Lists the occurrences of a task's first version that the cluster has decided, or had time to decide.
    pub fn due(&self, task: &OwnTask) -> Result<BTreeMap<Timestamp, Occurrence>, ParseError> {
        let created = task.created;
        let header = &self.history.header;
        let is_of_schedule = |reason| is_justified(reason, Occurrence::default(), &created.spec, true);
        let skipped = task.skipped.iter().filter(|range| is_of_schedule(range.reason)).map(|range| range.last);
        let decided = self.scheduled(task).map(|(_, at)| at).chain(skipped).max();

        let healed = self.history.events.iter().find(|timed| matches!(timed.event, Event::Healed { .. }));
        let observed = task.changed_at.unwrap_or(self.history.end());
        let bound = header.lateness_bound_ms;
        let had_time = healed.is_some_and(|healed| healed.t + bound.unsigned_abs() * 1000 <= observed);
        let is_endless = created.status == TaskStatus::Active && created.spec.remaining.is_none();
        let latest = Timestamp::from_millis(self.history.wall_ms(observed) - bound - header.clock_error_ms);
        let demanded =
            Some(latest.saturating_sub(created.spec.jitter)).filter(|at| had_time && is_endless && *at > created.at);

        let Some(until) = decided.max(demanded) else { return Ok(BTreeMap::new()) };
        let at = created.at;
        let spread = oracle::spread_of(&created.namespace, &created.name);
        let anchors = Anchors { created_at: at, version_at: at, since: at, spread };
        let mut limited = created.spec.clone();
        let mut free = created.spec.clone();
        limited.schedules = free.schedules.extract_if(.., |schedule| schedule.calendars().is_some()).collect();
        let mut due = calendars::occurrences(&limited, anchors, Reach::Creation, &self.calendars, until)?;
        // An `at` that has passed fires when its task is created.
        let free = oracle::occurrences(&free, anchors, Timestamp::MIN, until)?;
        due.extend(free.into_iter().map(|at| (at, Occurrence { is_own: true, is_allowed: true })));
        Ok(due)
    }
}
