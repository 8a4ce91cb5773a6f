//! Builds each task's timeline from a history: its versions, their definitions, and the decision for each occurrence.
//!
//! The timeline comes from the log if the history has one. Otherwise it comes from the final state read through the
//! API, and reaches back only as far as that state does.

pub mod coverage;

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::{Change, LedgerView, OriginView, TaskView};
use campanile_model::{Kind, Reason, RunId, Schedule, Tally, TaskId, TaskSpec, TaskStatus, Timestamp};

use crate::checks::operations::operations;
use crate::history::{Action, Event, History, Outcome, TaskRow};
use crate::oracle::{self, Anchors};

/// Everything that a history records about one task.
pub struct TaskTimeline<'h> {
    pub id: TaskId,
    pub namespace: &'h str,
    pub name: String,
    pub created_at: Timestamp,
    /// In ascending order. Without a log, only the last version.
    pub versions: Vec<Version<'h>>,
    /// The decisions for scheduled occurrences, sorted by version and time.
    pub decisions: Vec<Decision>,
    /// The number of manually triggered runs in the history.
    pub triggered: u64,
    pub last: LastState,
    pub ledger: Option<&'h LedgerView>,
    /// Whether the timeline was built from the log.
    pub from_log: bool,
    /// Only occurrences after this instant can be checked.
    pub checkable_after: Timestamp,
}

pub struct Version<'h> {
    pub number: u32,
    pub at: Timestamp,
    /// The definition. There are several candidates if it is unknown which unanswered request wrote it.
    pub specs: Vec<&'h TaskSpec>,
    /// For each candidate definition, the time from which it has occurrences.
    pub since: Vec<Since>,
    /// The highest watermark reached under this version.
    pub decided_until: Timestamp,
    /// Whether its `remaining` fires are used up.
    pub is_exhausted: bool,
    /// Whether it has no occurrences, because the task was restored as finished or its one-time schedule had already
    /// fired.
    pub starts_finished: bool,
    /// The next occurrence at the time the version was written.
    pub next: Option<Timestamp>,
    /// When the next version or the task's deletion ended this version.
    pub ended_at: Option<Timestamp>,
    /// Whether its last row is paused. A paused one-time task keeps its occurrence until `resumed_at`.
    pub is_paused: bool,
    pub resumed_at: Option<Timestamp>,
}

/// See [`Anchors::since`].
#[derive(Clone, Copy, Debug)]
pub struct Since {
    pub at: Timestamp,
    /// Whether the previous version's definition is known.
    pub certain: bool,
}

/// What happened to one occurrence, or to a range of skipped occurrences.
#[derive(Clone, Copy, Debug)]
pub struct Decision {
    pub version: u32,
    pub first: Timestamp,
    pub last: Timestamp,
    pub count: u64,
    pub kind: DecisionKind,
    /// The due time in the run's row, if the occurrence fired.
    pub due_at: Option<Timestamp>,
    /// The time of the decision in the history.
    pub t: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecisionKind {
    Fired(RunId),
    Skipped(Reason),
}

/// The last observed state of a task.
#[derive(Clone, Copy)]
pub struct LastState {
    pub status: TaskStatus,
    pub decided_until: Timestamp,
    pub tally: Tally,
    pub t: u64,
}

impl TaskTimeline<'_> {
    pub fn anchors(&self, version: &Version, spec: &TaskSpec) -> Anchors {
        let position = version.specs.iter().position(|known| std::ptr::eq(*known, spec));
        let since = position.and_then(|position| version.since.get(position)).map_or(version.at, |since| since.at);
        Anchors {
            created_at: self.created_at,
            version_at: version.at,
            since,
            spread: oracle::spread_of(self.namespace, &self.name),
        }
    }

    /// Returns whether a client named the task. A task that the cluster named has a random hash.
    pub fn is_named(&self) -> bool {
        !self.name.is_empty() && self.name.parse::<TaskId>().is_err()
    }

    /// Returns the decisions made under a version.
    pub fn decisions_of(&self, version: u32) -> &[Decision] {
        let from = self.decisions.partition_point(|decision| decision.version < version);
        let to = self.decisions.partition_point(|decision| decision.version <= version);
        &self.decisions[from..to]
    }
}

/// Returns the timelines of all tasks in a history, sorted by task id.
pub fn build_timelines(history: &History) -> Vec<TaskTimeline<'_>> {
    let specs = Specs::gather(history);
    let mut timelines: BTreeMap<TaskId, TaskTimeline> = BTreeMap::new();
    let mut decisions: Vec<(TaskId, Decision)> = Vec::new();
    let mut fired: BTreeSet<RunId> = BTreeSet::new();
    let mut triggered: BTreeMap<TaskId, u64> = BTreeMap::new();
    let mut finals: BTreeMap<TaskId, (&TaskView, u64)> = BTreeMap::new();
    let mut ledgers: BTreeMap<TaskId, &LedgerView> = BTreeMap::new();
    let mut stamps: BTreeMap<u64, Timestamp> = BTreeMap::new();
    for timed in &history.events {
        let t = timed.t;
        match &timed.event {
            Event::Entry { index, time, .. } => {
                stamps.insert(*index, *time);
            }
            Event::Task(row) => {
                let time = stamps.get(&row.index).copied();
                let time = time.unwrap_or_else(|| Timestamp::from_millis(history.wall_ms(t)));
                let timeline = timelines.entry(row.task).or_insert_with(|| TaskTimeline {
                    id: row.task,
                    namespace: &history.header.namespace,
                    name: row.name.clone(),
                    created_at: time,
                    versions: Vec::new(),
                    decisions: Vec::new(),
                    triggered: 0,
                    last: LastState { status: row.status, decided_until: row.decided_until, tally: row.tally, t },
                    ledger: None,
                    from_log: true,
                    checkable_after: Timestamp::MIN,
                });
                add_row(timeline, row, &specs, time, t);
            }
            // The first row of a run is its fire.
            Event::Run(row) if row.index == row.run.place().index() => {
                let task = row.occurrence.task;
                // The entry may write the row again, if a later command in it cancels the run.
                if !fired.insert(row.run) {
                    continue;
                }
                if row.is_scheduled() {
                    let at = row.occurrence.scheduled_at;
                    let kind = DecisionKind::Fired(row.run);
                    let due_at = Some(row.due_at);
                    let version = row.version;
                    decisions.push((task, Decision { version, first: at, last: at, count: 1, kind, due_at, t }));
                } else {
                    *triggered.entry(task).or_default() += 1;
                }
            }
            Event::Skipped { task, version, first, last, count, reason, .. } => {
                let version = *version;
                let first = *first;
                let last = *last;
                let count = *count;
                decisions.push((
                    *task,
                    Decision { version, first, last, count, kind: DecisionKind::Skipped(*reason), due_at: None, t },
                ));
            }
            Event::FinalTask { task } => {
                finals.insert(task.id, (task, t));
            }
            Event::FinalLedger { ledger } => {
                ledgers.insert(ledger.task_id, ledger);
            }
            _ => {}
        }
    }
    for (task, decision) in decisions {
        if let Some(timeline) = timelines.get_mut(&task) {
            timeline.decisions.push(decision);
        }
    }
    for (id, timeline) in &mut timelines {
        timeline.triggered = triggered.get(id).copied().unwrap_or(0);
        timeline.ledger = ledgers.get(id).copied();
        timeline.decisions.sort_by_key(|decision| (decision.version, decision.first));
        find_version_starts(timeline);
    }
    if timelines.is_empty() {
        for (id, (view, t)) in finals {
            if let Some(ledger) = ledgers.get(&id) {
                timelines.insert(id, from_final(view, ledger, t));
            }
        }
    }
    timelines.into_values().collect()
}

/// Adds a row of the task, which the log wrote at `time` and the history recorded at `t`.
fn add_row<'h>(timeline: &mut TaskTimeline<'h>, row: &TaskRow, specs: &Specs<'h>, time: Timestamp, t: u64) {
    let newest = timeline.versions.last().map_or(0, |version| version.number);
    if row.version > newest {
        if let Some(before) = timeline.versions.last_mut() {
            before.ended_at.get_or_insert(time);
        }
        timeline.versions.push(Version {
            number: row.version,
            at: time,
            specs: specs.candidates(row.task, row.version, &row.name, t),
            since: Vec::new(),
            decided_until: row.decided_until,
            is_exhausted: false,
            starts_finished: newest == 0 && row.status == TaskStatus::Finished,
            next: row.next.map(|next| next.scheduled_at),
            ended_at: None,
            is_paused: false,
            resumed_at: None,
        });
    }
    if let Some(version) = timeline.versions.iter_mut().rev().find(|version| version.number == row.version) {
        version.decided_until = version.decided_until.max(row.decided_until);
        version.is_exhausted |= row.remaining == Some(0);
        if version.is_paused && row.status != TaskStatus::Paused {
            version.resumed_at = Some(time);
        }
        version.is_paused = row.status == TaskStatus::Paused;
        if row.status == TaskStatus::Deleted {
            version.ended_at.get_or_insert(time);
        }
    }
    timeline.last = LastState { status: row.status, decided_until: row.decided_until, tally: row.tally, t };
}

/// Finds when each version's occurrences begin, and whether it has any.
fn find_version_starts(timeline: &mut TaskTimeline) {
    for position in 0..timeline.versions.len() {
        let starts_finished = coverage::stays_exhausted(timeline, position);
        timeline.versions[position].starts_finished |= starts_finished;
        let since =
            timeline.versions[position].specs.iter().map(|spec| coverage::since(timeline, position, spec)).collect();
        timeline.versions[position].since = since;
    }
}

/// Builds a timeline from a task's final state and ledger, for histories without a log.
fn from_final<'h>(view: &'h TaskView, ledger: &'h LedgerView, t: u64) -> TaskTimeline<'h> {
    let scheduled = ledger.items.iter().filter(|entry| entry.origin == OriginView::Schedule);
    let decisions: Vec<Decision> = scheduled
        .filter_map(|entry| {
            let kind = match (entry.kind, entry.reason, entry.run) {
                // A run that did not start in time still fired.
                (Kind::Fired, _, Some(run)) | (_, Some(Reason::NotStarted), Some(run)) => DecisionKind::Fired(run),
                (_, Some(reason), _) => DecisionKind::Skipped(reason),
                _ => return None,
            };
            let first = entry.scheduled_at;
            let last = entry.last;
            let count = entry.count;
            Some(Decision { version: view.version, first, last, count, kind, due_at: None, t })
        })
        .collect();
    let decided_until = ledger.decided_until.unwrap_or(Timestamp::MIN);
    let is_compacted = ledger.folded.total() > ledger.folded.triggered;
    let mut checkable_after = if view.version == 1 { Timestamp::MIN } else { view.updated_at };
    if is_compacted {
        let oldest = decisions.first().map_or(decided_until, |oldest| just_before(oldest.first));
        checkable_after = checkable_after.max(oldest);
    }
    // The task was created as finished, or updated after it finished, so this version decided nothing.
    let starts_finished = view.state == TaskStatus::Finished
        && match view.version {
            1 => ledger.tally.total() == ledger.tally.triggered,
            _ => {
                view.spec.has_only_one_time_schedules()
                    && decisions.iter().all(|decision| decision.last <= checkable_after)
            }
        };
    let has_delay = view.spec.schedules.iter().any(|schedule| matches!(schedule, Schedule::Delay(_)));
    if view.version > 1 && has_delay {
        // It is unknown whether the delay counts from an earlier version.
        checkable_after = Timestamp::LAST;
    }
    TaskTimeline {
        id: view.id,
        namespace: &view.namespace,
        name: view.name.clone(),
        created_at: view.created_at,
        versions: vec![Version {
            number: view.version,
            at: view.updated_at,
            specs: vec![&view.spec],
            since: Vec::new(),
            decided_until,
            is_exhausted: view.remaining_fires == Some(0),
            starts_finished,
            next: view.next.map(|next| next.scheduled_at),
            ended_at: None,
            is_paused: view.state == TaskStatus::Paused,
            // Without a log, the task may have been resumed at any time.
            resumed_at: Some(Timestamp::LAST),
        }],
        decisions: decisions.into_iter().filter(|decision| decision.last > checkable_after).collect(),
        triggered: ledger.tally.triggered,
        last: LastState { status: view.state, decided_until, tally: ledger.tally, t },
        ledger: Some(ledger),
        from_log: false,
        checkable_after,
    }
}

fn just_before(instant: Timestamp) -> Timestamp {
    Timestamp::from_millis(instant.as_millis() - 1)
}

/// The definitions of task versions, as far as requests and responses reveal them.
pub struct Specs<'h> {
    known: BTreeMap<(TaskId, u32), &'h TaskSpec>,
    /// The puts with an unknown outcome, by task name, each with the time at which it was sent.
    unanswered: BTreeMap<&'h str, Vec<(u64, &'h TaskSpec)>>,
}

impl<'h> Specs<'h> {
    pub fn gather(history: &'h History) -> Self {
        let mut known = BTreeMap::new();
        let mut unanswered: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for operation in operations(history) {
            match (operation.action, operation.outcome) {
                (Action::Put { spec, .. }, Some(Outcome::Written { task })) => {
                    if matches!(task.change, Change::Created | Change::Updated | Change::Unchanged) {
                        known.entry((task.id, task.version)).or_insert(&**spec);
                    }
                }
                (Action::Put { name, spec, .. }, None) => {
                    unanswered.entry(name).or_default().push((operation.invoked, &**spec));
                }
                (_, Some(Outcome::Read { task })) => {
                    known.entry((task.id, task.version)).or_insert(&task.spec);
                }
                (_, Some(Outcome::Tasks { items, .. })) => {
                    for task in items {
                        known.entry((task.id, task.version)).or_insert(&task.spec);
                    }
                }
                _ => {}
            }
        }
        for timed in &history.events {
            if let Event::FinalTask { task } = &timed.event {
                known.entry((task.id, task.version)).or_insert(&task.spec);
            }
        }
        Self { known, unanswered }
    }

    /// Returns the candidate definitions of a version written at `t`: the known one, or those of earlier unanswered
    /// puts.
    pub fn candidates(&self, task: TaskId, version: u32, name: &str, t: u64) -> Vec<&'h TaskSpec> {
        if let Some(spec) = self.known.get(&(task, version)) {
            return vec![spec];
        }
        let mut found: Vec<&TaskSpec> = Vec::new();
        // A task whose name is its id may have been created without a name.
        let unnamed = self.unanswered.get("").filter(|_| name.parse::<TaskId>().is_ok());
        for (sent, spec) in self.unanswered.get(name).into_iter().chain(unnamed).flatten() {
            if *sent <= t && !found.contains(spec) {
                found.push(spec);
            }
        }
        found
    }
}
