//! Operations on calendars, which limit the schedules that name them.

use std::sync::Arc;

use campanile_model::api::{CalendarView, CalendarWritten, Change, Warning};
use campanile_model::{
    CalendarSpec, Code, Command, Decision, FireItem, LEASE_CLOCK_MARGIN, Millis, Next, Reply, Schedule, TaskId,
    TaskState, TaskStatus, Timestamp,
};
use campanile_raft::Lane;
use campanile_store::View;
use campanile_timer::Calendar;

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::plan_cache::PlanCache;
use crate::definition::{calendar_warnings, check_calendar};
use crate::error::unexpected_reply;

/// The most tasks that the response to a write names.
const MAX_LISTED: usize = 100;
const FIRES_PER_ENTRY: usize = 500;

impl Service {
    /// Lists a namespace's calendars by name.
    pub async fn list_calendars(
        &self,
        by: &Principal,
        namespace: String,
        max: usize,
        after: Option<Vec<u8>>,
        consistency: Consistency,
    ) -> ServiceResult<Listed<CalendarView>> {
        self.authorize(&op::LIST_CALENDARS, by, Some(&namespace)).await?;
        check_page_size(max)?;
        self.barrier(consistency).await?;
        self.read(&namespace.clone(), move |view| {
            check_namespace(view, &namespace)?;
            let page = view.calendars(&namespace, after.as_deref(), max)?;
            Ok((page.items.into_iter().map(|(name, row)| CalendarView::new(name, row)).collect(), page.next))
        })
        .await
    }

    pub async fn get_calendar(
        &self,
        by: &Principal,
        namespace: &str,
        name: String,
        consistency: Consistency,
    ) -> ServiceResult<CalendarView> {
        self.authorize(&op::GET_CALENDAR, by, Some(namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        match view.calendar(namespace, &name)? {
            Some(row) => Ok(CalendarView::new(name, row)),
            None => Err(ServiceError::new(Code::CalendarNotFound, format!("there is no calendar {name:?}"))),
        }
    }

    /// Creates or replaces a calendar. Once this returns, no occurrence is decided by its earlier definition. A
    /// dry run changes nothing.
    pub async fn put_calendar(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        spec: CalendarSpec,
        is_dry_run: bool,
    ) -> ServiceResult<CalendarWritten> {
        self.authorize(&op::PUT_CALENDAR, by, Some(&namespace)).await?;
        check_calendar(&name, &spec)?;
        self.barrier(Consistency::Linearizable).await?;
        let (mut written, fires) = {
            let plans = self.plans.clone();
            let now = self.clock.now();
            let own_namespace = namespace.clone();
            let name = name.clone();
            let spec = spec.clone();
            self.read(&namespace, move |view| foresee(view, &plans, &own_namespace, name, &spec, now)).await?
        };
        if is_dry_run {
            return Ok(written);
        }
        self.fire_early(fires).await?;
        written.change =
            match self.write(by, Command::PutCalendar { namespace, name, calendar: Box::new(spec) }).await? {
                Reply::Lines { done: 0 } => Change::Unchanged,
                Reply::Lines { done: 1 } => Change::Created,
                Reply::Lines { .. } => Change::Updated,
                other => return Err(unexpected_reply(&other, "a write of a calendar")),
            };
        Ok(written)
    }

    /// Fires the occurrences that a change of a calendar is about to shift into the past. Doing this first loses none
    /// if the change fails, and the tasks then know that those have run.
    async fn fire_early(&self, items: Vec<FireItem>) -> ServiceResult<()> {
        for items in items.chunks(2 * FIRES_PER_ENTRY) {
            let replies = self.replica.propose(Lane::Api, vec![Command::Fire { lines: items.to_vec() }]).await?;
            if replies != [Reply::Lines { done: items.len() as u32 }] {
                let message = "a task of the calendar changed while the write was being prepared; try again";
                return Err(ServiceError::new(Code::Conflict, message));
            }
        }
        Ok(())
    }

    pub async fn delete_calendar(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_CALENDAR, by, Some(&namespace)).await?;
        self.write(by, Command::DeleteCalendar { namespace, name }).await.map(drop)
    }
}

/// Returns what a write of a calendar would do now, and what has to fire before it.
fn foresee(
    view: &View,
    plans: &PlanCache,
    namespace: &str,
    name: String,
    spec: &CalendarSpec,
    now: Timestamp,
) -> ServiceResult<(CalendarWritten, Vec<FireItem>)> {
    let change = match view.calendar(namespace, &name)? {
        None => Change::Created,
        Some(current) if current.spec == *spec => Change::Unchanged,
        Some(_) => Change::Updated,
    };
    let mut written = CalendarWritten::new(name, change);
    written.warnings = calendar_warnings(spec, now);
    let mut fires = Vec::new();
    if change != Change::Updated {
        return Ok((written, fires));
    }
    let calendar = Arc::new(Calendar::compile(spec)?);
    let users = view.calendar_users(namespace, &written.name, TaskId::default(), usize::MAX)?;
    let mut messages = Vec::new();
    for id in users {
        let Some(task) = view.task(id)?.filter(|task| task.status == TaskStatus::Active) else { continue };
        if let Some((items, message)) = early_fire(view, plans, &task, &written.name, &calendar, now)? {
            fires.extend(items);
            messages.push(message);
        }
    }
    if messages.len() > MAX_LISTED {
        let more = messages.split_off(MAX_LISTED).len();
        messages.push(format!("{more} more tasks fire now"));
    }
    written.warnings.extend(messages.into_iter().map(|message| Warning::new("fires_now", message)));
    Ok((written, fires))
}

/// Returns the items that fire a task now, and says why, if a changed calendar shifts a coming occurrence into the
/// past.
fn early_fire(
    view: &View,
    plans: &PlanCache,
    task: &TaskState,
    name: &str,
    calendar: &Arc<Calendar>,
    now: Timestamp,
) -> ServiceResult<Option<([FireItem; 2], String)>> {
    let (Ok(compiled), Some(stored)) = (plans.get(view, task), task.next) else { return Ok(None) };
    let shifts = |schedule: &&Schedule| schedule.calendars().is_some_and(|rules| rules.shift.is_some());
    let Some(schedule) = compiled.spec.schedules.iter().find(shifts) else { return Ok(None) };
    let plan = compiled.plan.clone().with_covered(&task.details.covered);
    let mut calendars = plans.calendars(view, &task.namespace, &compiled.spec)??;
    calendars.by_name.insert(name.to_owned(), calendar.clone());
    let changed = plan.clone().with_calendars(&compiled.spec.schedules, &calendars)?;
    let dropped = plan.dropped_by(&changed, now);
    let Some(first) = dropped.first() else { return Ok(None) };
    let message = format!(
        "task {:?} fires now, because its occurrence of {} moves to a time that has passed",
        task.display_name(),
        campanile_timer::render(schedule, first.first)
    );
    let mut covered = task.details.covered.clone();
    covered.0.extend(dropped);
    // The leader's clock may be a little behind this node's.
    let due_at = now.saturating_sub(LEASE_CLOCK_MARGIN).max(view.time());
    let scheduled_at = due_at.max(task.decided_until.saturating_add(Millis(1)));
    let rearm = FireItem {
        task: task.id,
        version: task.version,
        scheduled_at: stored.scheduled_at,
        decision: Decision::Rearm,
        next: Some(Next { scheduled_at, due_at }),
        calendars: plan.calendar_change().unwrap_or_default().revision,
        covered: Default::default(),
        offsets: Vec::new(),
    };
    let next = plan.with_covered(&covered).next(scheduled_at);
    let fire = FireItem { scheduled_at, decision: Decision::Fire, next, covered, ..rearm.clone() };
    Ok(Some(([rearm, fire], message)))
}
