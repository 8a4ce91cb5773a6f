//! Operations on backfills, which run a task's past occurrences: preview, start, list and cancel.

use std::collections::BTreeSet;

use campanile_model::api::{BackfillPreview, BackfillRequest, BackfillView};
use campanile_model::{
    Code, Command, Idempotency, Millis, Origin, Rate, Reply, StartBackfill, TaskId, TaskName, TaskState, Timestamp,
    limits,
};
use campanile_store::{LedgerQuery, View};

use super::definitions::undecided_after;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, find_task, op};
use crate::definition::plan_cache::PlanCache;
use crate::error::unexpected_reply;

const DEFAULT_RATE: Rate = Rate { count: 10, per: Millis::from_secs(1) };

impl Service {
    /// Returns the occurrences that a backfill would run.
    pub async fn preview_backfill(
        &self,
        by: &Principal,
        task: &TaskName,
        request: BackfillRequest,
    ) -> ServiceResult<BackfillPreview> {
        self.authorize(&op::PREVIEW_BACKFILL, by, Some(&task.namespace)).await?;
        Ok(self.select_occurrences(task, request).await?.2)
    }

    pub async fn start_backfill(
        &self,
        by: &Principal,
        task: TaskName,
        request: BackfillRequest,
        idempotency: Option<Idempotency>,
    ) -> ServiceResult<BackfillView> {
        self.authorize(&op::START_BACKFILL, by, Some(&task.namespace)).await?;
        let (expected, to, selected) = self.select_occurrences(&task, request).await?;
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
        };
        match self.write(by, Command::StartBackfill(Box::new(start))).await? {
            Reply::Lines { done: id } => self.changed_backfill(&task, id).await,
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

    /// Validates a request. Returns [`StartBackfill::expected`], the end of the range, and the occurrences to run.
    async fn select_occurrences(
        &self,
        task: &TaskName,
        request: BackfillRequest,
    ) -> ServiceResult<((TaskId, u32), Timestamp, BackfillPreview)> {
        let past = self.clock.now().saturating_sub(Millis(1));
        check_request(&request, past)?;
        let to = request.to.map_or(past, |to| to.min(past));
        self.barrier(Consistency::Linearizable).await?;
        let (name, plans) = (task.clone(), self.plans.clone());
        self.read(&task.namespace, move |view| {
            let task = find_task(view, &name)?;
            let mut selected = BackfillPreview::default();
            selected.items = occurrences(&plans, view, &task, request.from, to)?;
            if !request.again {
                leave_out_fired(view, &task, &mut selected)?;
            }
            let ended = view.backfills(task.id)?.into_iter().rfind(|backfill| backfill.ended_at.is_some());
            Ok(((task.id, ended.map_or(0, |backfill| backfill.id)), to, selected))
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
    let fastest = Rate { count: limits::BACKFILL_RATE, per: Millis::from_secs(1) };
    match request.rate.filter(|rate| rate.interval_nanos() < fastest.interval_nanos()) {
        Some(rate) => Err(ServiceError::field(Code::LimitExceeded, "rate", format!("{rate} is faster than {fastest}"))),
        None => Ok(()),
    }
}

/// Returns the occurrences that the task's current schedules have in a range, except those that it has yet to decide.
fn occurrences(
    plans: &PlanCache,
    view: &View,
    task: &TaskState,
    from: Timestamp,
    to: Timestamp,
) -> ServiceResult<Vec<Timestamp>> {
    let compiled = plans.get(view, task).map_err(|error| ServiceError::new(Code::Internal, error.to_string()))?;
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
fn leave_out_fired(view: &View, task: &TaskState, selected: &mut BackfillPreview) -> ServiceResult<()> {
    let mut query = LedgerQuery { max: limits::PAGE_ITEMS, ..LedgerQuery::default() };
    let (mut fired, mut skipped, mut first_scheduled) = (BTreeSet::new(), Vec::new(), None);
    loop {
        let page = view.ledger(task.id, &query)?;
        for entry in page.items {
            first_scheduled = first_scheduled.or(Some(entry.scheduled_at).filter(|_| entry.origin == Origin::Schedule));
            match entry.run {
                Some(_) => drop(fired.insert(entry.scheduled_at)),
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
    selected.already_fired = selected.items.extract_if(.., |at| fired.contains(at)).count() as u32;
    selected.unknown = selected.items.extract_if(.., |at| may_have_fired(*at)).count() as u32;
    Ok(())
}
