//! Checks backfills.
//!
//! - A backfill selects the occurrences in its range that the oracle lets fire. Without `again`, it leaves out those
//!   that have fired. A fire at a time that the task no longer has stands for one more: the nearest of its day, or one
//!   that `shift` has moved to another day. It leaves out no others unless retention has compacted that part of the
//!   ledger.
//! - It starts each selected time exactly once, in order and no faster than its rate, and none after its cancel.
//! - Unless `overlap` is `allow`, it starts no run beside a live one.
//! - The API reports what it did.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::{BackfillRequest, BackfillState};
use campanile_model::{Millis, Overlap, Schedule, TaskId, Timestamp};

use super::tasks::{Definition, Task, Tasks, events};
use crate::checks::index::Facts;
use crate::checks::report::Report;
use crate::history::{CalendarEvent, StartedBackfill};
use crate::oracle::calendars::{Reach, days_of};
use crate::verdict::Finding;

/// How far a backfill may fall behind its rate and still catch up, in microseconds.
const SLACK: i64 = 100_000;

/// A request, with the state of its task when it was sent.
struct Request {
    request: BackfillRequest,
    /// The position of the current definition in [`Task::definitions`].
    definition: usize,
    decided_until: Timestamp,
}

struct Backfill<'h> {
    selected: &'h StartedBackfill,
    started: usize,
    is_cancelled: bool,
    /// The earliest time for the next run, in microseconds.
    next_slot: i64,
}

impl Backfill<'_> {
    /// Returns the time that the backfill must start next, if it is running.
    fn next_time(&self) -> Option<Timestamp> {
        self.selected.times.get(self.started).copied().filter(|_| !self.is_cancelled)
    }
}

/// What has happened to one task.
#[derive(Default)]
struct Progress<'h> {
    requests: Vec<Request>,
    fired: BTreeSet<Timestamp>,
    backfills: BTreeMap<u32, Backfill<'h>>,
}

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("backfills");
    let mut tasks = Tasks::default();
    let mut all: BTreeMap<TaskId, Progress> = BTreeMap::new();
    for (t, event) in events(facts.history) {
        tasks.apply(event);
        match event {
            CalendarEvent::Decided { task, first, reason: None, .. } => {
                all.entry(*task).or_default().fired.insert(*first);
            }
            CalendarEvent::BackfillRequested { task: id, request } => {
                all.entry(*id).or_default().requests.extend(tasks.get(id).map(|task| Request {
                    request: *request,
                    definition: task.definitions.len() - 1,
                    decided_until: task.decided_until,
                }));
            }
            CalendarEvent::BackfillStarted(selected) => {
                all.entry(selected.task).or_default().start(t, tasks.get(&selected.task), selected, &mut report);
            }
            CalendarEvent::BackfillRun { at, task, scheduled_at, beside } => {
                let may_overlap = tasks.get(task).is_none_or(|task| task.current().spec.overlap == Overlap::Allow);
                report.check(may_overlap || *beside == 0, t, || {
                    format!("a backfill of task {task} starts a run beside {beside} live ones, against its `overlap`")
                });
                all.entry(*task).or_default().run(t, *task, *at, *scheduled_at, &mut report);
            }
            CalendarEvent::BackfillCancelled { task, id } => {
                all.entry(*task).or_default().backfills.entry(*id).and_modify(|backfill| backfill.is_cancelled = true);
            }
            CalendarEvent::BackfillRead { task, backfill: view } => {
                let expected = all.get(task).and_then(|progress| progress.backfills.get(&view.id)).map(|backfill| {
                    let state = match (backfill.selected.times.len() == backfill.started, backfill.is_cancelled) {
                        (true, _) => BackfillState::Finished,
                        (false, true) => BackfillState::Cancelled,
                        (false, false) => BackfillState::Running,
                    };
                    (state, backfill.started as u32, backfill.selected.times.len() as u32)
                });
                report.check(expected == Some((view.state, view.started, view.total)), t, || {
                    format!("task {task} has {view:?}, but by the log its state, started and total are {expected:?}")
                });
            }
            _ => {}
        }
    }
    report.finish_if_any("backfills")
}

impl<'h> Progress<'h> {
    fn start(&mut self, t: u64, task: Option<&Task>, selected: &'h StartedBackfill, report: &mut Report) {
        let StartedBackfill { at, task: task_id, id, from, times, .. } = selected;
        report.check(self.backfills.values().all(|other| other.next_time().is_none()), t, || {
            format!("backfill {id} of task {task_id} starts while another one is running")
        });
        report.check(selected.compacted_until.is_none_or(|until| self.fired.contains(&until)), t, || {
            format!("the ledger of task {task_id} is compacted until {:?}, which never fired", selected.compacted_until)
        });
        // The times were selected at some point between the request and the commit.
        let explains = |request: &Request| {
            let mut definitions = task.iter().flat_map(|task| &task.definitions[request.definition..]);
            request.request.from == *from && definitions.any(|definition| self.explains(request, definition, selected))
        };
        report.check(self.requests.iter().any(explains), t, || {
            let request = self.requests.iter().map(|request| request.request).rfind(|request| request.from == *from);
            format!("backfill {id} of task {task_id} selects {times:?}, which are not the times of {request:?}")
        });
        let backfill = Backfill { selected, started: 0, is_cancelled: false, next_slot: at.as_millis() * 1000 };
        self.backfills.insert(*id, backfill);
    }

    /// Returns whether a request under a definition selects these times at this rate.
    fn explains(&self, request: &Request, definition: &Definition, selected: &StartedBackfill) -> bool {
        let BackfillRequest { from, to, again, rate, .. } = request.request;
        let until = to.unwrap_or(selected.at).min(selected.at);
        let Ok(mut expected) = definition.reaching(Reach::Past, from.saturating_sub(Millis(1)), until) else {
            return false;
        };
        expected.retain(|at, occurrence| occurrence.is_allowed && (again || !self.fired.contains(at)));
        // The cluster leaves out what it has yet to decide, and the range ends at the time on the node's clock.
        let certain_until = request.decided_until.min(selected.to);
        let may_have_fired = |at: Timestamp| {
            let by_backfill = self.backfills.values().any(|other| other.selected.from <= at);
            Some(at) <= selected.compacted_until && (by_backfill || at >= definition.created_at)
        };
        let is_required = |at: &&Timestamp| **at <= certain_until && (again || !may_have_fired(**at));
        let left_out: Vec<_> = expected
            .keys()
            .filter(is_required)
            .filter(|at| selected.times.binary_search(at).is_err())
            .copied()
            .collect();
        let is_at_other_time = |at: &&Timestamp| {
            let own = definition.reaching(Reach::Past, at.saturating_sub(Millis(1)), **at);
            !again && own.is_ok_and(|own| own.values().all(|occurrence| !occurrence.is_allowed))
        };
        rate.is_none_or(|rate| rate == selected.rate)
            && selected.times.is_sorted_by(|earlier, later| earlier < later)
            && selected.times.iter().all(|at| expected.contains_key(at))
            && (left_out.is_empty() || {
                let fires: Vec<_> = self.fired.iter().filter(is_at_other_time).copied().collect();
                each_has_a_fire(&definition.spec.schedules, &left_out, &fires, &selected.times)
            })
    }

    fn run(&mut self, t: u64, task: TaskId, at: Timestamp, scheduled_at: Timestamp, report: &mut Report) {
        self.fired.insert(scheduled_at);
        let Some(backfill) = self.backfills.values_mut().next_back() else {
            return report.violated(t, format!("task {task} has no backfill, but starts a run for {scheduled_at}"));
        };
        let StartedBackfill { id, rate, .. } = backfill.selected;
        let next = backfill.next_time();
        let now = at.as_millis() * 1000;
        report.check(next == Some(scheduled_at), t, || {
            format!("backfill {id} of task {task} starts a run for {scheduled_at}, but its next time is {next:?}")
        });
        report.check(now >= backfill.next_slot, t, || {
            format!("backfill {id} of task {task} starts a run at {at}, which is faster than {rate}")
        });
        backfill.started += 1;
        backfill.next_slot = backfill.next_slot.max(now - SLACK) + (rate.per.0 * 1000 / u64::from(rate.count)) as i64;
    }
}

/// Returns whether each occurrence that is left out has a fire of its own that stands for it.
fn each_has_a_fire(
    schedules: &[Schedule],
    left_out: &[Timestamp],
    fires: &[Timestamp],
    selected: &[Timestamp],
) -> bool {
    let Some(Ok(day)) = schedules.first().map(days_of) else { return false };
    let shifts = schedules.iter().any(|schedule| schedule.calendars().is_some_and(|rules| rules.shift.is_some()));
    let stands_for = |fire: Timestamp, at: Timestamp| {
        let distance = |other: Timestamp| other.millis_from(fire).abs();
        let is_nearer = |other: &Timestamp| distance(*other) < distance(at) && day(*other) == day(fire);
        if day(at) == day(fire) { !selected.iter().any(is_nearer) } else { shifts }
    };
    let candidates = |at: &Timestamp| fires.iter().copied().filter(|fire| stands_for(*fire, *at)).collect();
    let candidates: Vec<Vec<_>> = left_out.iter().map(candidates).collect();
    let mut owners = BTreeMap::new();
    (0..left_out.len()).all(|occurrence| assign(occurrence, &candidates, &mut owners, &mut BTreeSet::new()))
}

/// Gives an occurrence one of its candidate fires, whose owner may then need another (bipartite matching).
fn assign(
    occurrence: usize,
    candidates: &[Vec<Timestamp>],
    owners: &mut BTreeMap<Timestamp, usize>,
    tried: &mut BTreeSet<Timestamp>,
) -> bool {
    for &fire in &candidates[occurrence] {
        if tried.insert(fire) && owners.get(&fire).copied().is_none_or(|owner| assign(owner, candidates, owners, tried))
        {
            owners.insert(fire, occurrence);
            return true;
        }
    }
    false
}
