//! Operations on backfills, which run a task's past occurrences: preview, start, list and cancel.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use campanile_model::api::{BackfillPreview, BackfillRequest, BackfillView, Warning};
use campanile_model::{
    Code, Command, Covered, Idempotency, Millis, Origin, Rate, Reply, Run, RunState, Schedule, StartBackfill, TaskId,
    TaskName, TaskState, Timestamp, limits,
};
use campanile_store::{LedgerQuery, View};
use jiff::civil::Date;

use super::definitions::undecided_after;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, find_task, op};
use crate::definition::plan_cache::CompiledTask;
use crate::error::unexpected_reply;

const DEFAULT_RATE: Rate = Rate { count: 10, per: Millis::from_secs(1) };
/// The longest day, with a clock change.
const DAY: Millis = Millis::from_hours(25);
/// No occurrence is shifted this far.
const SHIFT_REACH: Millis = Millis::from_days(limits::SHIFT_DAYS as u64 + 2);

/// The times that have fired, each with whether all of its runs have failed.
type Fired = BTreeMap<Timestamp, bool>;

/// The occurrences to run, and the fields of [`StartBackfill`] that go with them.
struct Selection {
    preview: BackfillPreview,
    expected: (TaskId, u32),
    to: Timestamp,
    covered: Option<(u32, Timestamp, Covered)>,
}

impl Service {
    /// Returns the occurrences that a backfill would run.
    pub async fn preview_backfill(
        &self,
        by: &Principal,
        task: &TaskName,
        request: BackfillRequest,
    ) -> ServiceResult<BackfillPreview> {
        self.authorize(&op::PREVIEW_BACKFILL, by, Some(&task.namespace)).await?;
        Ok(self.select_occurrences(task, request).await?.preview)
    }

    pub async fn start_backfill(
        &self,
        by: &Principal,
        task: TaskName,
        request: BackfillRequest,
        idempotency: Option<Idempotency>,
    ) -> ServiceResult<BackfillView> {
        self.authorize(&op::START_BACKFILL, by, Some(&task.namespace)).await?;
        let Selection { expected, to, covered, preview: selected } = self.select_occurrences(&task, request).await?;
        let warnings = selected.warnings;
        let start = StartBackfill {
            task: task.clone(),
            expected,
            from: request.from,
            to,
            left_out: selected.already_fired + selected.unknown,
            times: selected.items,
            rate: request.rate.unwrap_or(DEFAULT_RATE),
            author: Some(by.author()),
            idempotency,
            covered,
        };
        match self.write(by, Command::StartBackfill(Box::new(start))).await? {
            Reply::Lines { done: id } => {
                let mut started = self.changed_backfill(&task, id).await?;
                started.warnings = warnings;
                Ok(started)
            }
            other => Err(unexpected_reply(&other, "a backfill")),
        }
    }

    /// Lists a task's latest backfills, newest first.
    pub async fn list_backfills(
        &self,
        by: &Principal,
        task: &TaskName,
        consistency: Consistency,
    ) -> ServiceResult<Vec<BackfillView>> {
        self.authorize(&op::LIST_BACKFILLS, by, Some(&task.namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        Ok(view.backfills(find_task(&view, task)?.id)?.into_iter().rev().map(BackfillView::from).collect())
    }

    /// Stops a backfill from starting more runs. Those that have started continue.
    pub async fn cancel_backfill(&self, by: &Principal, task: TaskName, id: u32) -> ServiceResult<BackfillView> {
        self.authorize(&op::CANCEL_BACKFILL, by, Some(&task.namespace)).await?;
        self.write(by, Command::CancelBackfill { task: task.clone(), id }).await?;
        self.changed_backfill(&task, id).await
    }

    /// Reads a backfill after a change. The change is committed, so a failed read must not look like a rejection.
    async fn changed_backfill(&self, task: &TaskName, id: u32) -> ServiceResult<BackfillView> {
        let all = self.list_backfills(&Principal::cluster(), task, Consistency::Linearizable).await;
        let unknown =
            || ServiceError::new(Code::OutcomeUnknown, "the request was accepted, but the backfill cannot be read");
        all.into_iter().flatten().find(|backfill| backfill.id == id).ok_or_else(unknown)
    }

    /// Validates a request, and selects its occurrences.
    async fn select_occurrences(&self, task: &TaskName, request: BackfillRequest) -> ServiceResult<Selection> {
        let past = self.clock.now().saturating_sub(Millis(1));
        check_request(&request, past)?;
        let to = request.to.map_or(past, |to| to.min(past));
        self.barrier(Consistency::Linearizable).await?;
        let name = task.clone();
        let plans = self.plans.clone();
        self.read(&task.namespace, move |view| {
            let task = find_task(view, &name)?;
            let mut selected = BackfillPreview::default();
            let compiled =
                plans.get(view, &task).map_err(|error| ServiceError::new(Code::Internal, error.to_string()))?;
            selected.items = occurrences(&compiled, &task, request.from, to)?;
            if !request.again {
                leave_out_fired(view, &task, &compiled, request.failed, &mut selected)?;
            }
            let ended = view.backfills(task.id)?.into_iter().rfind(|backfill| backfill.ended_at.is_some());
            // A later change of the calendars must not shift these occurrences into the future.
            let may_shift = compiled.plan.calendar_change().is_some();
            let covered = may_shift.then(|| {
                let plan = compiled.plan.clone().reaching_back_to(request.from);
                let mut covered = task.details.covered.clone();
                selected
                    .items
                    .iter()
                    .filter(|at| past.since(**at) < SHIFT_REACH)
                    .for_each(|at| plan.cover(*at, &mut covered));
                (task.version, task.decided_until, covered)
            });
            Ok(Selection {
                expected: (task.id, ended.map_or(0, |backfill| backfill.id)),
                to,
                covered,
                preview: selected,
            })
        })
        .await
    }
}

fn check_request(request: &BackfillRequest, past: Timestamp) -> ServiceResult<()> {
    if request.from > past {
        return Err(ServiceError::field(Code::InvalidField, "from", "a backfill must start in the past"));
    }
    if request.to.is_some_and(|to| to < request.from) {
        return Err(ServiceError::field(Code::InvalidField, "to", "the range ends before it starts"));
    }
    if request.again && request.failed {
        let message = "`again` runs every occurrence, and `failed` only some; choose one";
        return Err(ServiceError::field(Code::InvalidField, "failed", message));
    }
    let fastest = Rate { count: limits::BACKFILL_RATE, per: Millis::from_secs(1) };
    match request.rate.filter(|rate| rate.interval_nanos() < fastest.interval_nanos()) {
        Some(rate) => Err(ServiceError::field(Code::LimitExceeded, "rate", format!("{rate} is faster than {fastest}"))),
        None => Ok(()),
    }
}

/// Returns the occurrences that the task's current schedules have in a range, except those that it has yet to decide.
fn occurrences(
    compiled: &CompiledTask,
    task: &TaskState,
    from: Timestamp,
    to: Timestamp,
) -> ServiceResult<Vec<Timestamp>> {
    if compiled.spec.schedules.is_empty() {
        let message = format!("task {:?} has no schedule, so it has no past occurrences", task.display_name());
        return Err(ServiceError::new(Code::NeverOccurs, message));
    }
    let last = to.min(undecided_after(task, &compiled.plan));
    let plan = compiled.plan.clone().reaching_back_to(from);
    let times = plan.firings(from.saturating_sub(Millis(1))).map(|next| next.scheduled_at).take_while(|at| *at <= last);
    let times: Vec<_> = times.take(limits::BACKFILL_OCCURRENCES + 1).collect();
    if let Some(excess) = times.get(limits::BACKFILL_OCCURRENCES) {
        let limit = limits::BACKFILL_OCCURRENCES;
        let message =
            format!("the range has more than {limit} occurrences, which is the limit; end it before {excess}");
        return Err(ServiceError::field(Code::LimitExceeded, "to", message));
    }
    Ok(times)
}

/// Leaves out the occurrences that have fired, and those that may have fired before retention compacted the ledger.
/// With `only_failed`, keeps instead those that have fired and not succeeded.
fn leave_out_fired(
    view: &View,
    task: &TaskState,
    compiled: &CompiledTask,
    only_failed: bool,
    selected: &mut BackfillPreview,
) -> ServiceResult<()> {
    let Some((&first, &last)) = selected.items.first().zip(selected.items.last()) else { return Ok(()) };
    let shifts = |schedule: &Schedule| schedule.calendars().is_some_and(|rules| rules.shift.is_some());
    let reach = if compiled.spec.schedules.iter().any(shifts) { SHIFT_REACH } else { DAY };
    let near = first.saturating_sub(reach)..=last.saturating_add(reach);
    let mut query = LedgerQuery { max: limits::PAGE_ITEMS, ..LedgerQuery::default() };
    let mut fired = Fired::new();
    let mut skipped = Vec::new();
    let mut first_scheduled = None;
    loop {
        let page = view.ledger(task.id, &query)?;
        for entry in page.items {
            first_scheduled = first_scheduled.or((entry.origin == Origin::Schedule).then_some(entry.scheduled_at));
            match entry.run {
                Some(_) if !near.contains(&entry.scheduled_at) => {}
                Some(run) => {
                    let run = view.run(run)?;
                    if run.as_ref().is_none_or(|run| run.origin == Origin::Schedule || run.is_backfill()) {
                        *fired.entry(entry.scheduled_at).or_insert(true) &= has_failed(view, run)?;
                    }
                }
                None => skipped.push(entry.scheduled_at..=entry.last),
            }
        }
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    // Below level 16, compaction did not record how far it had come.
    let unrecorded = first_scheduled.unwrap_or(task.decided_until);
    let compacted_until = task.history.compacted_until.or((task.folded.fired > 0).then_some(unrecorded));
    let has_lost_fires = task.folded.fired > task.folded.triggered;
    let backfills = view.backfills(task.id)?;
    let may_have_fired = |at: Timestamp| {
        let is_skipped =
            skipped.get(skipped.partition_point(|range| *range.end() < at)).is_some_and(|range| range.contains(&at));
        let by_schedule = has_lost_fires && at >= task.created_at && !is_skipped;
        let by_backfill = backfills.iter().any(|backfill| backfill.from <= at && Some(at) <= backfill.reached);
        Some(at) <= compacted_until && (by_schedule || by_backfill)
    };
    let moved = fired_at_other_times(compiled, &fired, *near.start());
    let fire_of = |at: &Timestamp| fired.get(moved.get(at).unwrap_or(at)).copied();
    let count = |is_counted: &dyn Fn(&Timestamp) -> bool| selected.items.iter().filter(|at| is_counted(at)).count();
    let failed = count(&|at| fire_of(at) == Some(true));
    let other_times = count(&|at| moved.contains_key(at));
    if only_failed {
        selected.already_fired = count(&|at| fire_of(at) == Some(false)) as u32;
        selected.items.retain(|at| fire_of(at) == Some(true));
        return Ok(());
    }
    if other_times > 0 {
        let message = format!(
            "{other_times} of the occurrences are left out, because the task ran them at another time; \
             `again` (--again) includes them"
        );
        selected.warnings.push(Warning::new("ran_at_other_time", message));
    }
    if failed > 0 {
        let message =
            format!("{failed} of the occurrences that are left out have failed; `failed` (--failed) repeats them");
        selected.warnings.push(Warning::new("failed_left_out", message));
    }
    selected.already_fired = selected.items.extract_if(.., |at| fire_of(at).is_some()).count() as u32;
    selected.unknown = selected.items.extract_if(.., |at| may_have_fired(*at)).count() as u32;
    Ok(())
}

/// Returns whether a run, or else the newest of its retries, has ended without success.
fn has_failed(view: &View, mut run: Option<Run>) -> ServiceResult<bool> {
    while let Some(retry) =
        run.as_ref().filter(|run| run.state != RunState::Succeeded).and_then(|run| run.details.retried_as)
    {
        run = view.run(retry)?;
    }
    Ok(run.is_some_and(|run| run.state.is_finished() && run.state != RunState::Succeeded))
}

/// Pairs each fire that the current schedules do not have with an occurrence that has not fired: the one that calendars
/// have since moved elsewhere, or else the nearest of that day. Returns the fires by those occurrences.
fn fired_at_other_times(compiled: &CompiledTask, fired: &Fired, from: Timestamp) -> BTreeMap<Timestamp, Timestamp> {
    let plan = compiled.plan.clone().reaching_back_to(from.saturating_sub(DAY));
    let zone = campanile_timer::zone_of(&compiled.spec.schedules[0]);
    let mut moved = BTreeMap::new();
    let is_occurrence =
        |at: Timestamp| plan.next_firing(at.saturating_sub(Millis(1))).is_some_and(|next| next.scheduled_at == at);
    let mut others: Vec<_> = fired.keys().copied().filter(|at| !is_occurrence(*at)).collect();
    others.retain(|fire| {
        let instead = plan.firing_instead_of(*fire).filter(|at| !fired.contains_key(at) && !moved.contains_key(at));
        moved.extend(instead.map(|at| (at, *fire)));
        instead.is_none()
    });
    let day_of = |at: &Timestamp| at.to_jiff().map(|at| zone.to_datetime(at).date());
    for fires in others.chunk_by(|one, other| day_of(one) == day_of(other)) {
        let midnight =
            |day: Date| day.to_zoned_datetime(zone.clone()).ok().map(|at| Timestamp::from_jiff(at.timestamp()));
        let Some(day) = day_of(&fires[0]).and_then(|day| Some(midnight(day)?..midnight(day.tomorrow().ok()?)?)) else {
            continue;
        };
        let pairs = pair_with_nearest(fires, day, |range| {
            let times = plan.firings(range.start.saturating_sub(Millis(1))).map(|next| next.scheduled_at);
            let times = times.take_while(|at| *at < range.end);
            times.filter(|at| !fired.contains_key(at) && !moved.contains_key(at)).collect()
        });
        moved.extend(pairs);
    }
    moved
}

/// Gives each of a day's sorted fires the nearest free occurrence of that day. A day may have too many to list, so the
/// search widens until nothing beyond it could be nearer. Returns the fires by those occurrences.
fn pair_with_nearest(
    fires: &[Timestamp],
    day: Range<Timestamp>,
    free_in: impl Fn(Range<Timestamp>) -> BTreeSet<Timestamp>,
) -> BTreeMap<Timestamp, Timestamp> {
    let distance = |at: &Timestamp, fire: &Timestamp| at.millis_from(*fire).unsigned_abs();
    let mut reach = Millis::from_secs(1);
    loop {
        let from = fires[0].saturating_sub(reach).max(day.start);
        let until = fires[fires.len() - 1].saturating_add(reach).min(day.end);
        let mut free = free_in(from..until);
        let mut pairs = BTreeMap::new();
        for fire in fires {
            let around = free.range(fire..).next().into_iter().chain(free.range(..fire).next_back());
            if let Some(nearest) = around.copied().min_by_key(|at| distance(at, fire)) {
                free.remove(&nearest);
                pairs.insert(nearest, *fire);
            }
        }
        let are_near = pairs.len() == fires.len() && pairs.iter().all(|(at, fire)| distance(at, fire) < reach.0);
        if are_near || (from..until) == day {
            return pairs;
        }
        reach = Millis(reach.0 * 4);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: i64) -> Timestamp {
        Timestamp::from_millis(number * 1000)
    }

    #[test]
    fn a_fire_takes_the_nearest_occurrence_of_its_day() {
        let free = [31_800, 36_030, 36_060].map(second);
        let free_in = |range: Range<Timestamp>| free.into_iter().filter(|at| range.contains(at)).collect();
        let fires = [32_400, 36_000].map(second);
        let pairs = pair_with_nearest(&fires, second(0)..second(86_400), free_in);
        assert_eq!(pairs, [(free[0], fires[0]), (free[1], fires[1])].into());
        assert_eq!(pair_with_nearest(&fires, second(32_000)..second(36_040), free_in), [(free[1], fires[0])].into());
    }

    #[test]
    fn a_day_with_many_occurrences_is_not_listed() {
        let every_other_second = |range: Range<Timestamp>| {
            assert!(range.end.since(range.start) < Millis::from_mins(1), "{range:?}");
            (0..43_200).map(|nth| second(2 * nth)).filter(|at| range.contains(at)).collect()
        };
        let pairs = pair_with_nearest(&[second(501)], second(0)..second(86_400), every_other_second);
        assert_eq!(pairs, [(second(502), second(501))].into());
    }
}
